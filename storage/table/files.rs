//! The files of all tables on one node, their caches, and the threads that read them.
//!
//! A file is removed once nothing holds it: no table, no reader, and no state snapshot in the store.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tumen_base::{clock, durable, private_files, task};
use tumen_core::storage::MemoryBudget;

use super::cache::RowCache;
use super::cell::{Cell, Slice};
use super::engine::{DIR_NAME, Engine, LsmEngine, SimulatedEngine, SortedFile, file_name};
use super::error::{Result, TableError};
use super::file::{File, KeyBounds};
use crate::store::{DataDir, TableWork};

/// Number of threads that read files for requests.
const READERS: usize = 8;
/// Length of the cells after which a run continues in another file. A file's index is in memory while it is written.
const FILE_LEN: u64 = 64 << 20;
/// Memory that a cell takes in the writer of its file, as a length of cells.
const CELL_LEN_MIN: u64 = 64;
/// Fewer bytes of removed files stay in the cache.
const STALE_LEN_MIN: u64 = 1 << 20;

/// The files of all tables on one node.
pub struct TableFiles {
    dir: DataDir,
    engine: Box<dyn Engine>,
    pub(super) cache: RowCache,
    open: Mutex<BTreeMap<u64, Arc<File>>>,
    readers: Arc<Semaphore>,
    /// Length of all open files in bytes.
    len: AtomicU64,
    /// True if every member has a disk, so that a partition may outgrow a state snapshot.
    lifts_limit: AtomicBool,
    is_closed: AtomicBool,
    /// True once any file was found damaged.
    has_damage: Arc<AtomicBool>,
    /// Lookups in tables with files that memory could and could not answer.
    pub(super) hits: AtomicU64,
    pub(super) misses: AtomicU64,
}

/// Figures about the files of a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FileStats {
    /// Length of all files in bytes.
    pub len: u64,
    /// Memory of the cached rows and blocks in bytes.
    pub cached_len: u64,
    /// Number of lookups that the cache of rows answered.
    pub hits: u64,
    /// Number of lookups that went to the files.
    pub misses: u64,
}

impl TableFiles {
    /// Creates the caches for the tables in this directory.
    pub fn new(dir: DataDir, budget: MemoryBudget) -> Self {
        let engine: Box<dyn Engine> = match &dir {
            DataDir::Real(path) => Box::new(LsmEngine::new(path.join(DIR_NAME), budget.blocks())),
            DataDir::Simulated(_) => Box::new(SimulatedEngine(dir.clone())),
        };
        Self {
            dir,
            engine,
            cache: RowCache::new(budget.rows()),
            open: Mutex::default(),
            readers: Arc::new(Semaphore::new(READERS)),
            len: AtomicU64::new(0),
            lifts_limit: AtomicBool::new(false),
            is_closed: AtomicBool::new(false),
            has_damage: Arc::default(),
            hits: AtomicU64::new(0),
            misses: AtomicU64::new(0),
        }
    }

    /// Counters for metrics.
    pub fn stats(&self) -> FileStats {
        let [len, hits, misses] =
            [&self.len, &self.hits, &self.misses].map(|count| count.load(Ordering::Relaxed));
        FileStats { len, cached_len: self.cache.len() + self.engine.cached_len(), hits, misses }
    }

    /// Records whether every member has a disk.
    pub fn set_lifts_limit(&self, lifts_limit: bool) {
        self.lifts_limit.store(lifts_limit, Ordering::Relaxed);
    }

    pub(super) fn lifts_limit(&self) -> bool {
        self.lifts_limit.load(Ordering::Relaxed)
    }

    /// Returns whether any file was ever found damaged.
    pub fn has_damage(&self) -> bool {
        self.has_damage.load(Ordering::Relaxed)
    }

    /// Stops all writing, and the removal of files, because the next run may need them.
    pub fn close(&self) {
        self.is_closed.store(true, Ordering::SeqCst);
    }

    pub(super) fn check_open(&self) -> Result<()> {
        if self.is_closed.load(Ordering::SeqCst) { Err(TableError::closed()) } else { Ok(()) }
    }

    /// Runs a job that reads for a request.
    pub(super) async fn read<T: Send + 'static>(&self, job: impl FnOnce() -> T + Send + 'static) -> T {
        let permit = Arc::clone(&self.readers).acquire_owned().await;
        let reading = task::spawn_blocking(move || {
            // The job keeps the permit, because it continues if its caller is dropped.
            let _permit = permit;
            job()
        });
        match reading.await.map_err(tokio::task::JoinError::try_into_panic) {
            Ok(result) => result,
            Err(Ok(panic)) => std::panic::resume_unwind(panic),
            // The runtime is shutting down.
            Err(Err(_)) => std::future::pending().await,
        }
    }

    /// Runs a job that writes files, without blocking the runtime.
    pub async fn write<T: Send + 'static>(
        &self,
        job: impl FnOnce() -> Result<T> + Send + 'static,
    ) -> Result<T> {
        self.wait_for_disk().await;
        task::spawn_blocking(job).await.unwrap_or_else(|ended| match ended.is_panic() {
            true => Err(TableError::Failed(format!("a table file cannot be written: {ended}"))),
            false => Err(TableError::closed()),
        })
    }

    /// Waits for the end of a simulated disk's stall.
    pub async fn wait_for_disk(&self) {
        if let DataDir::Simulated(disk) = &self.dir {
            disk.working().await;
        }
    }

    /// Opens the files of a run, by id and length. One with a fault keeps its place, and so the other files of its table.
    pub(super) fn open_named(&self, named: &[(u64, u64)]) -> Result<Vec<Arc<File>>> {
        let open = |&(id, len): &(u64, u64)| match self.engine.open(id, len) {
            Err(error) if !error.is_fault() => Err(error),
            opened => Ok(opened),
        };
        let opened = named.iter().map(open).collect::<Result<Vec<_>>>()?;
        let bounds = |at: usize| match &opened[at] {
            Ok(sorted) => KeyBounds::of(&**sorted),
            Err(_) => KeyBounds {
                first: Slice::new(
                    opened[..at].iter().flatten().next_back().map_or(&[][..], |it| it.key_range().1),
                ),
                last: Slice::new(
                    opened[at..].iter().flatten().next().map_or(&[u8::MAX][..], |it| it.key_range().0),
                ),
            },
        };
        let bounds: Vec<_> = (0..opened.len()).map(bounds).collect();
        let files = named.iter().zip(bounds).zip(opened);
        Ok(files.map(|((&(id, len), keys), opened)| self.add(id, len, keys, opened)).collect())
    }

    /// The ids of the open files, in order.
    pub fn ids(&self) -> Vec<u64> {
        self.open.lock().keys().copied().collect()
    }

    /// The ids of the files in the directory, whether they are open or not. It blocks while the disk works.
    pub fn ids_on_disk(&self) -> io::Result<Vec<u64>> {
        self.engine.ids()
    }

    /// Checks a file, unless it was removed. Returns the number of bytes that it has read.
    pub fn scrub(&self, id: u64) -> Result<u64> {
        // The lock is released at the end of this statement. The clone keeps the file from being removed during the
        // check.
        let file = self.open.lock().get(&id).cloned();
        // Cached pages would hide the damage until the machine restarts. The check reports a file that doesn't open.
        if let DataDir::Real(dir) = &self.dir
            && let Ok(opened) = std::fs::File::open(dir.join(DIR_NAME).join(file_name(id)))
        {
            tumen_base::platform::drop_cached(&opened);
        }
        file.map_or(Ok(0), |file| self.check(&file).map(|()| file.len))
    }

    /// See [`File::check`].
    pub(super) fn check(&self, file: &File) -> Result<()> {
        file.check(&*self.engine)
    }

    fn add(&self, id: u64, len: u64, keys: KeyBounds, opened: Result<Box<dyn SortedFile>>) -> Arc<File> {
        let file = Arc::new(File::new(id, len, keys, opened, Arc::clone(&self.has_damage)));
        self.len.fetch_add(len, Ordering::Relaxed);
        self.open.lock().insert(id, Arc::clone(&file));
        file
    }

    /// Tells a simulated disk which work begins, so that a test can interrupt it.
    pub(super) fn announce(&self, work: TableWork) {
        if let DataDir::Simulated(disk) = &self.dir {
            disk.handle_work(work);
        }
    }

    /// Writes sorted cells into new files. After an error they are removed.
    pub(super) fn create(&self, cells: impl Iterator<Item = Result<Cell>>) -> Result<Vec<Arc<File>>> {
        let mut cells = cells.peekable();
        let mut files = Vec::new();
        while cells.peek().is_some() {
            // A random id never meets a file of an earlier run, or of a directory that was put back.
            let id = clock::random_u64();
            let file = self.create_file(id, &mut cells).and_then(|len| {
                // The table's own files are intact, whatever this one is.
                let opened = self.engine.open(id, len).map_err(|error| match error {
                    TableError::Damaged(reason) => TableError::Failed(reason),
                    other => other,
                })?;
                Ok(self.add(id, len, KeyBounds::of(&*opened), Ok(opened)))
            });
            files.push(file.inspect_err(|_| drop(self.engine.remove(id)))?);
        }
        Ok(files)
    }

    fn create_file(&self, id: u64, cells: &mut impl Iterator<Item = Result<Cell>>) -> Result<u64> {
        self.check_open()?;
        let mut writer = self.engine.create(id)?;
        let mut len = 0;
        while len < FILE_LEN
            && let Some(cell) = cells.next().transpose()?
        {
            self.check_open()?;
            len += cell.len().max(CELL_LEN_MIN);
            writer.add(cell)?;
        }
        writer.finish()
    }

    /// Returns whether [`Self::remove_unused`] has anything to do.
    pub fn has_unused(&self) -> bool {
        self.open.lock().values().any(|file| Arc::strong_count(file) == 1)
    }

    /// Removes the files that nothing holds.
    pub fn remove_unused(&self) {
        let mut open = self.open.lock();
        // Files that the next run needs lose their holders only after the node has closed.
        let is_unused =
            |_: &u64, file: &mut Arc<File>| Arc::get_mut(file).is_some() && self.check_open().is_ok();
        let unused: Vec<_> = open.extract_if(.., is_unused).collect();
        // Checkpoints and merges need the lock for their new files, and must not wait for the removals.
        drop(open);
        for (id, file) in unused {
            self.remove(id);
            self.len.fetch_sub(file.len, Ordering::Relaxed);
        }
        // The cache keeps the blocks of removed files until other blocks need the space.
        if self.engine.cached_len() > 2 * self.len.load(Ordering::Relaxed) + STALE_LEN_MIN {
            self.engine.renew_cache();
            let open: Vec<_> = self.open.lock().values().cloned().collect();
            open.iter().for_each(|file| file.reopen());
        }
    }

    /// Removes the files that a crash has left. All states must be open, and nothing may be written yet.
    pub fn remove_unopened(&self) -> io::Result<()> {
        let open = self.open.lock();
        self.engine.ids()?.into_iter().filter(|id| !open.contains_key(id)).for_each(|id| self.remove(id));
        Ok(())
    }

    /// Returns whether [`Self::remove_unopened`] has anything to do.
    pub fn has_unopened(&self) -> io::Result<bool> {
        let open = self.open.lock();
        Ok(self.engine.ids()?.iter().any(|id| !open.contains_key(id)))
    }

    /// Links or copies the files of a table into another data directory.
    pub(super) fn copy_to<'a>(
        &self,
        files: impl Iterator<Item = &'a Arc<File>>,
        data_dir: &Path,
    ) -> io::Result<()> {
        let from = self.dir.path_of(DIR_NAME);
        let to = data_dir.join(DIR_NAME);
        private_files::create_dir_all(&to)?;
        for name in files.map(|file| file_name(file.id)) {
            let from = from.join(&name);
            let to = to.join(&name);
            // A file of a damaged table may be missing.
            if from.try_exists()? && !to.try_exists()? {
                crate::store::set_aside::link(&from, &to)?;
            }
        }
        durable::sync(&to)
    }

    fn remove(&self, id: u64) {
        if let Err(error) = self.engine.remove(id) {
            // The next run tries again.
            tracing::debug!(file = file_name(id), %error, "old table file not removed");
        }
    }
}
