//! The store of a node with `data_dir`: a redb file, written by one thread.
//!
//! ```text
//!                                     ┌─ waits for the disk ┐
//! thread:  ── take all waiting jobs ─ one transaction ─ fsync ─ answer all of them ── take all waiting jobs ─ ··
//! ```

mod rewriting;

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::fs;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::JoinHandle;

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use redb::{
    Database, DatabaseError, Durability, ReadTransaction, ReadableDatabase, ReadableTable, StorageBackend,
    StorageError, TableDefinition, TableError,
};
use tokio::sync::{mpsc, oneshot};
use tumen_base::histogram::{BUCKET_BOUNDS_US, Histogram};
use tumen_base::private_files;
use tumen_base::task;
use tumen_core::ids::Boot;

use super::commit_mark::MarkWriter;
use super::error::{StoreError, io_error};
use super::file_creation::{self, Unfinished};
use super::record::{self, Batch, Change, Keyspace, ScannedRecord};
use super::write_counters::WriteCounters;
use super::{DataDir, FailedSync, NodeRecord, REPLICAS_FILE_NAME, rollback};

/// Maximum number of batches that wait for the thread. Further callers wait for capacity.
const WAITING_MAX: usize = 1024;
/// The most bytes in one transaction, unless a single batch has more.
const TRANSACTION_SIZE_MAX: usize = 8 << 20;
/// Size of the page cache, in bytes.
const CACHE_SIZE: usize = 16 << 20;

pub(super) fn table(space: Keyspace) -> TableDefinition<'static, &'static [u8], &'static [u8]> {
    TableDefinition::new(space.name())
}

/// Method by which the transactions of a file are committed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CommitMode {
    /// One fsync. A crash during it leaves a torn state, and the previous state counts. redb also goes back if the disk
    /// damaged the newest state later, which [`rollback`] finds.
    OnePhase,
    /// Two fsyncs: the new state is on disk before the file refers to it. A power cut cannot tear it, so a torn state was
    /// acknowledged.
    TwoPhase,
}

#[derive(Debug)]
pub(super) struct Disk {
    path: PathBuf,
    jobs: mpsc::Sender<Job>,
    /// `None` once the store is closed. Transactions share the read lock, because redb orders them itself. Only closing and rewriting take
    /// the write lock.
    database: Arc<RwLock<Option<Database>>>,
    committer: Arc<Committer>,
    rolled_back: bool,
    /// Number of writes that are on disk.
    writes: Arc<AtomicU64>,
    pub(super) write_counters: Arc<WriteCounters>,
    /// Temporary name of the file, until [`Disk::finish`].
    unfinished: Option<Unfinished>,
    thread: Mutex<Option<JoinHandle<()>>>,
}

#[derive(Debug)]
enum Job {
    /// Write the batch. Notify `done`, if it exists, once the batch is on disk.
    Write { batch: Batch, done: Option<oneshot::Sender<Result<(), StoreError>>> },
    /// Write the batch, and then close the file.
    Close { batch: Batch, done: oneshot::Sender<Result<(), StoreError>> },
}

impl Disk {
    /// Opens the file, or creates one. After its first commit, a new file needs a call of [`Disk::finish`].
    pub(super) fn open(
        data_dir: &Path,
        file: &str,
        commit_mode: CommitMode,
        boot: Boot,
    ) -> Result<Self, StoreError> {
        private_files::create_dir_all(data_dir).map_err(|e| io_error(data_dir, &e))?;
        let path = data_dir.join(file);

        rewrite_after_failure(data_dir, file)?;
        let (database, rolled_back, unfinished) = match open_existing(&path, commit_mode)? {
            Some((database, rolled_back)) => {
                file_creation::remove_unfinished(&path).map_err(|error| io_error(&path, &error))?;
                if private_files::is_open_to_others(&path) {
                    tracing::warn!(
                        file = %path.display(),
                        "every user of this machine can read this file; `chmod -R o= {}` keeps them out",
                        data_dir.display()
                    );
                }
                (database, rolled_back, None)
            }
            None => {
                let unfinished = Unfinished::begin(&path, boot)?;
                private_files::create(&unfinished.path)
                    .map_err(|error| io_error(&unfinished.path, &error))?;
                (open_database(&unfinished.path)?, false, Some(unfinished))
            }
        };

        let database = Arc::new(RwLock::new(Some(database)));
        let committer =
            Arc::new(Committer { mode: commit_mode, marks: Mutex::default(), turn: Mutex::default() });
        let (jobs, waiting) = mpsc::channel(WAITING_MAX);
        let writes = Arc::new(AtomicU64::new(0));
        let write_counters = Arc::<WriteCounters>::default();

        let writer = Writer {
            write_counters: Arc::clone(&write_counters),
            path: path.clone(),
            database: Arc::clone(&database),
            committer: Arc::clone(&committer),
            written: 0,
            writes: Arc::clone(&writes),
            failed: None,
        };
        let thread = std::thread::Builder::new()
            .name("tumen-store".into())
            .spawn(move || writer.run(waiting))
            .map_err(|e| io_error(&path, &e))?;
        let thread = Mutex::new(Some(thread));
        Ok(Self { path, jobs, database, committer, rolled_back, writes, write_counters, unfinished, thread })
    }

    /// Marks the commits from now on. The next one must contain this record.
    pub(super) fn begin_marks(&self, node: &NodeRecord) {
        *self.committer.marks.lock() = Some(MarkWriter::new(&self.path, node));
    }

    /// Completes the creation of a new file after its first commit. From then on the next start finds it.
    pub(super) fn finish(&self) -> Result<(), StoreError> {
        self.unfinished.as_ref().map_or(Ok(()), Unfinished::finish)
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Returns true if the file was opened without a commit that may have been acknowledged.
    pub(super) const fn was_rolled_back(&self) -> bool {
        self.rolled_back
    }

    /// Returns the number of writes of this boot that are on disk. Writes of only the store's own records about its node do
    /// not count.
    pub(super) fn writes(&self) -> u64 {
        self.writes.load(Ordering::Acquire)
    }

    pub(super) async fn submit(
        &self,
        batch: Batch,
    ) -> Result<oneshot::Receiver<Result<(), StoreError>>, StoreError> {
        let (done, written) = oneshot::channel();
        let job = Job::Write { batch, done: Some(done) };
        self.jobs.send(job).await.map_err(|_| StoreError::Closed)?;
        Ok(written)
    }

    /// Only for the opening of the store, before any async code uses it.
    pub(super) fn write_blocking(&self, batch: &Batch) -> Result<(), StoreError> {
        let guard = self.database.read();
        let database = guard.as_ref().ok_or(StoreError::Closed)?;
        self.committer
            .commit(database, vec![batch], Durability::Immediate)
            .map_err(|fault| fault.of_write(&self.path))
    }

    pub(super) fn write_soon(&self, batch: Batch) {
        // If the queue is full or closed, the batch may be dropped.
        let _ = self.jobs.try_send(Job::Write { batch, done: None });
    }

    pub(super) async fn close(&self, last: Batch) -> Result<(), StoreError> {
        let (done, closed) = oneshot::channel();
        if self.jobs.send(Job::Close { batch: last, done }).await.is_err() {
            return Ok(());
        }
        let result = closed.await.unwrap_or(Err(StoreError::Closed));
        let thread = self.thread.lock().take();
        if let Some(thread) = thread {
            // The thread has responded, and returns immediately.
            let _ = task::spawn_blocking_io(move || thread.join()).await;
        }
        result
    }

    pub(super) fn read(&self, space: Keyspace, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.with(space, |table| {
            let Some(found) = table.get(key)? else { return Ok(None) };
            Ok(Some(self.unseal(space, key, found.value())?))
        })
    }

    pub(super) fn scan(
        &self,
        space: Keyspace,
        keys: Range<Vec<u8>>,
        size_max: usize,
    ) -> Result<Vec<(Vec<u8>, Bytes)>, StoreError> {
        self.scan_with(space, keys, size_max, |key, bytes| self.unseal(space, key, bytes))
    }

    pub(super) fn scan_damaged(
        &self,
        space: Keyspace,
        keys: Range<Vec<u8>>,
        size_max: usize,
    ) -> Result<Vec<ScannedRecord>, StoreError> {
        let unseal =
            |key: &[u8], bytes: &[u8]| Ok(record::unseal(space, key, bytes).map(Bytes::copy_from_slice));
        self.scan_with(space, keys, size_max, unseal)
    }

    fn scan_with<T>(
        &self,
        space: Keyspace,
        keys: Range<Vec<u8>>,
        size_max: usize,
        unseal: impl Fn(&[u8], &[u8]) -> Result<T, Fault>,
    ) -> Result<Vec<(Vec<u8>, T)>, StoreError> {
        if keys.start >= keys.end {
            return Ok(Vec::new());
        }
        let found = self.with(space, |table| {
            let mut found = Vec::new();
            let mut size = 0;
            for entry in table.range(keys.start.as_slice()..keys.end.as_slice())? {
                let (key, value) = entry?;
                size += value.value().len().saturating_sub(record::CHECKSUM_LEN);
                if size > size_max && !found.is_empty() {
                    break;
                }
                found.push((key.value().to_vec(), unseal(key.value(), value.value())?));
            }
            Ok(Some(found))
        })?;
        Ok(found.unwrap_or_default())
    }

    pub(super) fn last(&self, space: Keyspace) -> Result<Option<(Vec<u8>, Bytes)>, StoreError> {
        self.with(space, |table| {
            let Some((key, value)) = table.last()? else { return Ok(None) };
            Ok(Some((key.value().to_vec(), self.unseal(space, key.value(), value.value())?)))
        })
    }

    pub(super) fn verify_file(&self) -> Result<(), StoreError> {
        let guard = self.database.read();
        let database = guard.as_ref().ok_or(StoreError::Closed)?;
        let read = without_panic(|| {
            // This keeps other transactions from changing the file during the read.
            let _writing = database.begin_write()?;
            fs::read(&self.path).map_err(|error| match error.kind() {
                io::ErrorKind::NotFound => Fault::Damaged("it is missing".into()),
                _ => Fault::Failed(error.to_string()),
            })
        });
        // The check works on a copy, so closing the store need not wait for it.
        drop(guard);
        read.and_then(|bytes| without_panic(|| verify(&bytes))).map_err(|fault| self.error(fault))
    }

    /// Reads from one table. `None`: the table does not exist yet.
    fn with<T>(
        &self,
        space: Keyspace,
        read: impl FnOnce(redb::ReadOnlyTable<&'static [u8], &'static [u8]>) -> Result<Option<T>, Fault>,
    ) -> Result<Option<T>, StoreError> {
        let guard = self.database.read();
        let database = guard.as_ref().ok_or(StoreError::Closed)?;
        let opened = || -> Result<_, Fault> {
            let transaction: ReadTransaction = database.begin_read()?;
            match transaction.open_table(table(space)) {
                Ok(table) => Ok(Some(table)),
                Err(TableError::TableDoesNotExist(_)) => Ok(None),
                Err(error) => Err(error.into()),
            }
        };
        without_panic(|| opened()?.map_or(Ok(None), read)).map_err(|e| self.error(e))
    }

    fn unseal(&self, space: Keyspace, key: &[u8], bytes: &[u8]) -> Result<Bytes, Fault> {
        let value = record::unseal(space, key, bytes)
            .ok_or_else(|| Fault::Damaged(format!("a record of {} has a wrong checksum", space.name())))?;
        Ok(Bytes::copy_from_slice(value))
    }

    fn error(&self, fault: Fault) -> StoreError {
        fault.at(&self.path)
    }
}

/// Commits the transactions of one file, and marks those that reach the disk.
#[derive(Debug)]
struct Committer {
    mode: CommitMode,
    /// `None` in a copy of a store. The lock keeps the marks in the order of the commits.
    marks: Mutex<Option<MarkWriter>>,
    /// Held by the thread while it commits, and during a rewrite. It is taken before the lock of the database.
    turn: Mutex<()>,
}

impl Committer {
    fn commit(&self, database: &Database, batches: Vec<&Batch>, durability: Durability) -> Result<(), Fault> {
        match &mut *self.marks.lock() {
            Some(marks) if matches!(durability, Durability::Immediate) => {
                let number = marks.next_number();
                commit(database, batches.into_iter().chain([&number]), durability, self.mode)?;
                marks.handle_committed();
                Ok(())
            }
            _ => commit(database, batches, durability, self.mode),
        }
    }
}

struct Writer {
    write_counters: Arc<WriteCounters>,
    path: PathBuf,
    database: Arc<RwLock<Option<Database>>>,
    committer: Arc<Committer>,
    /// Number of writes of this boot.
    written: u64,
    /// Number of writes that are on disk.
    writes: Arc<AtomicU64>,
    /// Set after the disk has failed. The effect of a failed fsync is unknown, so the store acknowledges nothing from then
    /// on.
    failed: Option<StoreError>,
}

impl Writer {
    fn run(mut self, mut waiting: mpsc::Receiver<Job>) {
        while let Some(first) = waiting.blocking_recv() {
            let jobs = take_jobs(first, &mut waiting);
            if self.execute(jobs) {
                break;
            }
        }
        // Closing the file writes to it too. This thread does it, because here no other code waits for the lock.
        self.close();
    }

    fn close(&self) {
        let database = self.database.write().take();
        // The next start finds the damage.
        drop(without_panic(|| {
            drop(database);
            Ok(())
        }));
    }

    /// Writes the jobs' batches in one transaction. Returns true if the store must be closed.
    fn execute(&mut self, jobs: Vec<Job>) -> bool {
        let closing = jobs.iter().any(|job| matches!(job, Job::Close { .. }));
        let awaited = closing || jobs.iter().any(|job| matches!(job, Job::Write { done: Some(_), .. }));
        let durability = if awaited { Durability::Immediate } else { Durability::None };
        let result = self.commit(&jobs, durability);
        // The file is closed before the response, so that the caller can open it again immediately.
        if closing {
            self.close();
        }
        for job in jobs {
            let done = match job {
                Job::Write { done, .. } => done,
                Job::Close { done, .. } => Some(done),
            };
            if let Some(done) = done {
                // The caller may have stopped waiting.
                let _ = done.send(result.clone());
            }
        }
        closing
    }

    fn commit(&mut self, jobs: &[Job], durability: Durability) -> Result<(), StoreError> {
        if let Some(failed) = &self.failed {
            return Err(failed.clone());
        }
        let _turn = self.committer.turn.lock();
        let guard = self.database.read();
        let database = guard.as_ref().ok_or(StoreError::Closed)?;
        let batches = jobs.iter().map(|job| match job {
            Job::Write { batch, .. } | Job::Close { batch, .. } => batch,
        });
        let counts = batches.clone().any(Batch::is_counted);
        self.written += u64::from(counts);
        // The count shares the transaction, so that any copy of the file shows exactly which writes it has (V7).
        let count = counts.then(|| super::written_batch(self.written));
        let running = self.write_counters.begin();
        let begun = std::time::Instant::now();
        let result = self.committer.commit(database, batches.chain(&count).collect(), durability);
        drop(running);
        let result = result.map_err(|fault| fault.of_write(&self.path));
        drop(guard);
        // Other nodes remember this count. If it ran ahead of the disk, a crash would look like a restored volume (V7).
        if result.is_ok() && matches!(durability, Durability::Immediate) {
            self.writes.store(self.written, Ordering::Release);
            self.write_counters.times.lock().record(begun.elapsed());
        }
        if let Err(error) = &result {
            tracing::error!(%error, "store write failed, the store accepts no further writes");
            self.failed = Some(error.clone());
        }
        result
    }
}

/// Returns the waiting jobs, within the size limit. A job that closes the store is the last one.
fn take_jobs(first: Job, waiting: &mut mpsc::Receiver<Job>) -> Vec<Job> {
    let mut size = 0;
    let mut jobs = Vec::new();
    let mut next = Some(first);
    while let Some(job) = next {
        let (Job::Write { batch, .. } | Job::Close { batch, .. }) = &job;
        size += batch.size;
        let last = matches!(job, Job::Close { .. }) || size >= TRANSACTION_SIZE_MAX;
        jobs.push(job);
        next = if last { None } else { waiting.try_recv().ok() };
    }
    jobs
}

/// Opens the bytes of a file as a database in memory, with all checks.
fn verify(bytes: &[u8]) -> Result<(), Fault> {
    if bytes.is_empty() {
        return Err(Fault::Damaged("it is empty".into()));
    }
    let copy = redb::backends::InMemoryBackend::new();
    let copied = copy.set_len(bytes.len() as u64).and_then(|()| copy.write(0, bytes));
    copied.map_err(|error| Fault::Failed(error.to_string()))?;
    let opened = Database::builder().set_check_integrity_on_open(true).create_with_backend(copy);
    opened.map(drop).map_err(|error| Fault::Damaged(error.to_string()))
}

/// redb checks its pages only when it opens a file, and may panic on one that has changed since.
fn without_panic<T>(act: impl FnOnce() -> Result<T, Fault>) -> Result<T, Fault> {
    std::panic::catch_unwind(std::panic::AssertUnwindSafe(act))
        .unwrap_or_else(|_| Err(Fault::Damaged("the database cannot read one of its pages".into())))
}

pub(super) fn commit<'a>(
    database: &Database,
    batches: impl IntoIterator<Item = &'a Batch>,
    durability: Durability,
    commit_mode: CommitMode,
) -> Result<(), Fault> {
    without_panic(|| run_transaction(database, batches, durability, commit_mode))
}

fn run_transaction<'a>(
    database: &Database,
    batches: impl IntoIterator<Item = &'a Batch>,
    durability: Durability,
    commit_mode: CommitMode,
) -> Result<(), Fault> {
    let mut transaction = database.begin_write()?;
    transaction.set_two_phase_commit(commit_mode == CommitMode::TwoPhase);
    transaction.set_durability(durability).map_err(|e| Fault::Failed(e.to_string()))?;
    let mut tables = BTreeMap::new();
    for change in batches.into_iter().flat_map(|batch| &batch.changes) {
        let (Change::Put { space, .. } | Change::Remove { space, .. }) = change;
        let table = match tables.entry(*space) {
            Entry::Occupied(open) => open.into_mut(),
            Entry::Vacant(new) => new.insert(transaction.open_table(table(*space))?),
        };
        match change {
            Change::Put { space, key, value } => {
                table.insert(key.as_slice(), &*record::seal(*space, key, value))?;
            }
            Change::Remove { keys, .. } if keys.start < keys.end => {
                table.retain_in(keys.start.as_slice()..keys.end.as_slice(), |_, _| false)?;
            }
            Change::Remove { .. } => {}
        }
    }
    // Open tables borrow the transaction.
    drop(tables);
    let begun = std::time::Instant::now();
    let committed = transaction.commit().map_err(|e| Fault::Failed(e.to_string()));
    COMMIT_DURATIONS.record(begun.elapsed());
    committed
}

/// Durations of the commits of all stores in this process, with their fsyncs.
pub static COMMIT_DURATIONS: Histogram = Histogram::new(&BUCKET_BOUNDS_US);

/// Writes the file again if a write of the last run failed. This must precede redb's repair, which would otherwise commit on
/// top of pages that only the page cache has.
fn rewrite_after_failure(data_dir: &Path, name: &str) -> Result<(), StoreError> {
    let path = data_dir.join(name);
    let of_file = |error: io::Error| io_error(&path, &error);
    let dir = DataDir::Real(data_dir.to_owned());
    let failed = FailedSync::of(&dir, name);
    if !failed.is_set().map_err(of_file)? || !path.try_exists().map_err(of_file)? {
        return Ok(());
    }

    // The process whose write has failed may still be running.
    let file = fs::File::open(&path).map_err(of_file)?;
    if matches!(file.try_lock(), Err(fs::TryLockError::WouldBlock)) {
        return Err(StoreError::Locked { path });
    }
    tracing::warn!(file = name, "a write of the last run failed, writing the file again");
    // The mark is removed last, so that if this start is interrupted, the next one writes the file again (K3).
    let rewritten = dir.rewrite(name).and_then(|()| failed.clear());
    // Closing would leave the lock with a child process that another thread is starting.
    let _ = file.unlock();
    rewritten.map_err(of_file)
}

fn remember_failure(path: &Path) {
    if let Some((dir, file)) = path.parent().zip(path.file_name()) {
        FailedSync::of(&DataDir::Real(dir.to_owned()), &file.to_string_lossy()).set();
    }
}

/// Returns whether this is a file of replicas before the format switch. It can't be rebuilt, so rejecting it for one
/// changed record would cost all replicas instead of one.
fn has_logs(path: &Path) -> bool {
    let is_segment = |file: &PathBuf| file.extension().is_some_and(|extension| extension == "segment");
    let files = || super::set_aside::paths_in(path.parent()?).ok();
    path.ends_with(REPLICAS_FILE_NAME) && files().is_some_and(|files| !files.iter().any(is_segment))
}

/// Opens the file, if anything was ever committed in it.
fn open_existing(path: &Path, commit_mode: CommitMode) -> Result<Option<(Database, bool)>, StoreError> {
    let blank = || file_creation::is_blank(path).map_err(|error| io_error(path, &error));
    match fs::metadata(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(io_error(path, &error)),
        Ok(found) if found.len() > 0 => match open_checked(path, commit_mode) {
            Err(StoreError::Damaged { .. }) if blank()? => {}
            Err(failed @ StoreError::Failed { .. }) => {
                // Opening writes to the file too.
                remember_failure(path);
                return Err(failed);
            }
            opened => return opened.map(Some),
        },
        Ok(_) => {}
    }
    tracing::info!(file = %path.display(), "store file is empty, creating a new one");
    fs::remove_file(path).map_err(|error| io_error(path, &error))?;
    Ok(None)
}

/// Opens the file. Returns true with it if an acknowledged commit may be missing. A file that commits in two phases never
/// goes back; it stays as it is, and this is an error.
fn open_checked(path: &Path, commit_mode: CommitMode) -> Result<(Database, bool), StoreError> {
    let is_rolled_back = rollback::lock_and_check(path)?;
    if is_rolled_back && commit_mode == CommitMode::TwoPhase {
        return Err(StoreError::Damaged { path: path.to_owned(), reason: rollback::REASON.into() });
    }
    Ok((open_database(path)?, is_rolled_back))
}

/// Opens the file for writing, and lets redb repair it.
pub(super) fn open_database(path: &Path) -> Result<Database, StoreError> {
    let mut builder = Database::builder();
    builder.set_cache_size(CACHE_SIZE);
    builder.set_check_integrity_on_open(!has_logs(path));

    // The database may panic on a torn file.
    let opened = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| builder.create(path)));
    let damaged = |reason: String| StoreError::Damaged { path: path.to_owned(), reason };
    match opened {
        Ok(Ok(database)) => Ok(database),
        Ok(Err(DatabaseError::DatabaseAlreadyOpen)) => Err(StoreError::Locked { path: path.to_owned() }),
        Ok(Err(DatabaseError::Storage(StorageError::Io(error)))) => Err(io_error(path, &error)),
        Ok(Err(DatabaseError::Storage(StorageError::Corrupted(reason)))) => Err(damaged(reason)),
        Ok(Err(DatabaseError::Storage(error @ StorageError::PreviousIo))) => {
            Err(StoreError::Failed { path: path.to_owned(), reason: error.to_string() })
        }
        Ok(Err(other)) => Err(damaged(other.to_string())),
        Err(_panic) => Err(damaged("the database cannot open it".into())),
    }
}

/// An error without the path of its file.
pub(super) enum Fault {
    Damaged(String),
    Failed(String),
}

impl Fault {
    /// The error of a write, which the next start has to know of.
    fn of_write(self, path: &Path) -> StoreError {
        remember_failure(path);
        self.at(path)
    }

    pub(super) fn at(self, path: &Path) -> StoreError {
        let path = path.to_owned();
        match self {
            Self::Damaged(reason) => StoreError::Damaged { path, reason },
            Self::Failed(reason) => StoreError::Failed { path, reason },
        }
    }
}

impl<E: Into<redb::Error>> From<E> for Fault {
    fn from(error: E) -> Self {
        match error.into() {
            redb::Error::Corrupted(reason) => Self::Damaged(reason),
            other => Self::Failed(other.to_string()),
        }
    }
}
