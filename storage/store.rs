//! Durable storage of a node: files in `data_dir`, or memory without one.
//!
//! ```text
//! raft ─────┐            ┌ batch ┐
//! replica ──┼─ write() ─▶│ batch │─▶ one transaction ─ fsync ─▶ every waiting write() returns
//! replica ──┘            └ batch ┘
//! ```
//!
//! A node opens each file once, and all its users share it. One thread writes the file. While it waits for the disk further
//! batches gather, and the next transaction writes all of them (*group commit*). A batch is atomic, and batches take effect
//! in the order of their submission.
//!
//! Every record carries a checksum of its key and its bytes. A record that the disk changed, or returned for another key, is
//! therefore an error and never a result.
//!
//! The store also records the node's *boot id* and its own *store id*. A store in a file keeps its store id over restarts
//! and crashes, because nothing is acknowledged before it is on disk. A new file, and a store in memory, get a new store id.

use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;
use tumen_base::clock::{self, Clock};
use tumen_base::codec;
use tumen_core::ids::{Boot, NodeName, StoreId};
use tumen_core::storage::{StoreMark, Writes};
use tumen_core::table::ranges::successor;

pub(crate) mod boot_marks;
mod commit_mark;
mod data_dir;
mod disk;
mod error;
mod failed_sync;
mod file_creation;
mod memory;
mod new_file;
mod offline;
mod pages;
mod preview;
mod record;
mod replacement;
mod rollback;
pub mod set_aside;
mod simulated;
pub(crate) mod write_counters;

pub use self::data_dir::DataDir;
pub use self::data_dir::DataFile;
pub use self::disk::COMMIT_DURATIONS;
pub use self::failed_sync::FailedSync;
pub use self::new_file::NewReplicasFile;
pub use self::offline::{StoreCopy, is_unraised};
pub use self::pages::Pages;
pub use self::simulated::{SimulatedDisk, TableWork};
use boot_marks::BootMarks;
use disk::CommitMode;
pub use error::StoreError;
pub use record::{Batch, Keyspace, ScannedRecord};

/// A submitted batch that may not be on disk yet.
#[derive(Debug)]
pub struct PendingWrite(WriteState);

#[derive(Debug)]
enum WriteState {
    Done(Result<(), StoreError>),
    Pending(oneshot::Receiver<Result<(), StoreError>>),
}

impl PendingWrite {
    /// Waits until this batch, and all that were submitted before it, are on disk.
    ///
    /// # Errors
    /// As [`Store::write`].
    pub async fn done(self) -> Result<(), StoreError> {
        match self.0 {
            WriteState::Done(result) => result,
            WriteState::Pending(written) => written.await.map_err(|_| StoreError::Closed)?,
        }
    }
}

/// The store's record about its node. It is the first record of every file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct NodeRecord {
    format: u32,
    node: NodeName,
    store_id: StoreId,
    boot: Boot,
    /// True if the boot that wrote this record shut down gracefully.
    clean: bool,
}

/// Position of the replicas' file in a journal: the boot that wrote the journal, and the number of records applied from it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JournalPosition {
    /// The boot that wrote the journal.
    pub boot: Boot,
    /// Number of records.
    pub records: u64,
}

/// [`JournalPosition`] as it is stored. It is valid only if no program without journals has opened the file since.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct JournalRecord {
    opened: Boot,
    position: JournalPosition,
}

/// Format of the records. It rises when a build can no longer read what another one wrote.
const FORMAT: u32 = 1;
/// Format of a file of replicas that 0.2.0 can read, and no earlier version. Opening a file gives it this format at least.
const REPLICAS_FORMAT: u32 = 4;
/// Format of a file of replicas whose cluster has raised its version to 0.3.0.
const RAISED_FORMAT: u32 = 5;
const NODE_KEY: &[u8] = b"node";
const JOURNAL_KEY: &[u8] = b"journal";
const PROBE_KEY: &[u8] = b"probe";
const WRITTEN_KEY: &[u8] = b"written";
/// A key that is greater than every key in use.
pub(crate) const KEY_MAX: [u8; 64] = [0xff; 64];
/// Number of bytes that [`Store::check`] reads at a time.
const CHECKED_AT_ONCE: usize = 1 << 20;
/// The file's name in `data_dir`.
pub const FILE_NAME: &str = "tumen.redb";
/// Name of the file with the partitions' replicas. It is separate from the votes for two reasons: damage to it costs only
/// replicas, which other nodes have too, and not this node's votes; and votes do not wait behind megabytes of state.
pub const REPLICAS_FILE_NAME: &str = "copies.redb";

/// How the previous boot exited.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PreviousExit {
    /// There was no previous boot, or it left no data.
    None,
    /// Gracefully: everything that was written is here.
    Clean,
    /// By a crash: everything that was *acknowledged* is here.
    Crashed,
    /// The file commits in one phase, and has gone back to an earlier state. Acknowledged writes may be missing.
    RolledBack,
}

/// Durable storage of a node. Cheap to clone; all clones share the same store.
#[derive(Clone, Debug)]
pub struct Store {
    inner: Arc<Inner>,
}

#[derive(Debug)]
struct Inner {
    backing: Backing,
    /// The simulated disk of a store in memory, if it has one.
    simulated: Option<SimulatedDisk>,
    node: NodeRecord,
    /// The present format. [`Self::node`] has that of the start.
    format: AtomicU32,
    previous: PreviousExit,
    previous_boot: Option<Boot>,
    journal_position: Option<JournalPosition>,
    boot_marks: Mutex<BootMarks>,
    /// Lock of the store's voter. It ensures that only one Raft node at a time uses this store id.
    voter: Arc<tokio::sync::Mutex<()>>,
}

#[derive(Debug)]
enum Backing {
    Memory(Arc<memory::Memory>),
    Disk(disk::Disk),
}

impl Backing {
    fn read(&self, space: Keyspace, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        match self {
            Self::Memory(memory) => memory.read(space, key),
            Self::Disk(disk) => disk.read(space, key),
        }
    }

    fn write_blocking(&self, batch: &Batch) -> Result<(), StoreError> {
        match self {
            Self::Memory(memory) => memory.write(batch.clone()),
            Self::Disk(disk) => disk.write_blocking(batch),
        }
    }
}

impl Store {
    /// Creates a store in memory, with a new store id.
    pub fn memory(node: &NodeName, clock: &Clock) -> Self {
        let boot = clock::new_boot(clock);
        let store_id = clock::new_store_id(clock);
        let node = NodeRecord { format: FORMAT, node: node.clone(), store_id, boot, clean: false };
        Self::new(Backing::Memory(Arc::default()), node, PreviousExit::None, None)
    }

    /// Opens the file with this node's votes in `data_dir`, or creates it and the directory. The call blocks while the disk
    /// works, and it reads the whole file. Either the file has everything that was ever acknowledged, or this is
    /// an error: the store id stays the same, and a node that lost a vote would vote twice.
    ///
    /// # Errors
    /// Every [`StoreError`] except [`StoreError::Closed`]. After an error nothing was changed.
    pub fn open(data_dir: &Path, node: &NodeName, clock: &Clock) -> Result<Self, StoreError> {
        Self::open_with(data_dir, FILE_NAME, CommitMode::TwoPhase, node, clock)
    }

    /// Opens the file with this node's replicas. [`Self::previous`] reports whether it may have gone back to an earlier
    /// state.
    ///
    /// # Errors
    /// As [`Self::open`].
    pub fn open_replicas(data_dir: &Path, node: &NodeName, clock: &Clock) -> Result<Self, StoreError> {
        Self::open_with(data_dir, REPLICAS_FILE_NAME, CommitMode::OnePhase, node, clock)
    }

    /// Opens the store with this node's votes on a simulated disk.
    ///
    /// # Errors
    /// The disk belongs to another node.
    pub fn open_simulated(disk: &SimulatedDisk, node: &NodeName, clock: &Clock) -> Result<Self, StoreError> {
        Self::open_on_simulated(disk, FILE_NAME, node, clock)
    }

    /// Opens the store with this node's replicas in either kind of data directory.
    pub fn open_replicas_in(dir: &DataDir, node: &NodeName, clock: &Clock) -> Result<Self, StoreError> {
        match dir {
            DataDir::Real(path) => Self::open_replicas(path, node, clock),
            DataDir::Simulated(disk) => Self::open_on_simulated(disk, REPLICAS_FILE_NAME, node, clock),
        }
    }

    fn open_on_simulated(
        disk: &SimulatedDisk,
        file: &'static str,
        node: &NodeName,
        clock: &Clock,
    ) -> Result<Self, StoreError> {
        let backing = Backing::Memory(disk.open_store(file));
        let inner = Self::begin_boot(backing, Path::new(file), node, clock::new_boot(clock), clock)?;
        Ok(Self { inner: Arc::new(Inner { simulated: Some(disk.clone()), ..inner }) })
    }

    fn open_with(
        data_dir: &Path,
        file: &str,
        commit_mode: CommitMode,
        node: &NodeName,
        clock: &Clock,
    ) -> Result<Self, StoreError> {
        let new_boot = clock::new_boot(clock);
        let disk = disk::Disk::open(data_dir, file, commit_mode, new_boot)?;
        let path = disk.path().to_owned();
        let inner = Self::begin_boot(Backing::Disk(disk), &path, node, new_boot, clock)?;
        // A new file gets its name only after this first commit, so that no start finds one without its node's record.
        if let Backing::Disk(disk) = &inner.backing {
            disk.finish()?;
        }
        Ok(Self { inner: Arc::new(inner) })
    }

    /// Reads the records of the previous boot, and writes those of this one.
    fn begin_boot(
        disk: Backing,
        path: &Path,
        node: &NodeName,
        new_boot: Boot,
        clock: &Clock,
    ) -> Result<Inner, StoreError> {
        let was_rolled_back = matches!(&disk, Backing::Disk(disk) if disk.was_rolled_back());
        let last_record = match disk.read(Keyspace::Node, NODE_KEY)? {
            Some(bytes) => Some(read_node(path, &bytes, node)?),
            None => None,
        };
        let oldest = if path.ends_with(REPLICAS_FILE_NAME) { REPLICAS_FORMAT } else { FORMAT };
        let format = last_record.as_ref().map_or(oldest, |last| last.format.max(oldest));
        let last_boot = last_record.as_ref().map(|last| last.boot);

        let (store_id, boot, previous) = match last_record {
            None => (clock::new_store_id(clock), new_boot, PreviousExit::None),
            Some(last) => {
                let previous = match (last.clean, was_rolled_back) {
                    (_, true) => PreviousExit::RolledBack,
                    (true, false) => PreviousExit::Clean,
                    (false, false) => PreviousExit::Crashed,
                };
                // If the wall clock was set back, the new boot id must still be greater than the last one.
                (last.store_id, new_boot.max(last.boot.next()), previous)
            }
        };
        let record = NodeRecord { format, node: node.clone(), store_id, boot, clean: false };

        let journal_position = disk.read(Keyspace::Node, JOURNAL_KEY)?;
        let journal_position =
            journal_position.and_then(|bytes| codec::decode::<JournalRecord>(&bytes, 256).ok());
        let journal_position =
            journal_position.filter(|known| last_boot == Some(known.opened)).map(|known| known.position);

        let written = disk.read(Keyspace::Node, WRITTEN_KEY)?;
        let written =
            written.and_then(|bytes| <[u8; 8]>::try_from(&bytes[..]).ok()).map_or(0, u64::from_le_bytes);
        let boot_marks = match last_boot {
            Some(last) => {
                BootMarks::at_open(&disk, StoreMark { store_id, boot: last, writes: written }, boot)?
            }
            None => BootMarks::new(boot),
        };

        // The marks and the journal's position count only with the boot that stored them, so one batch writes all.
        let batch =
            boot_marks.put(node_batch(&record)).put(Keyspace::Node, WRITTEN_KEY, Bytes::from_static(&[0; 8]));
        if let Backing::Disk(disk) = &disk {
            disk.begin_marks(&record);
        }
        disk.write_blocking(&put_journal_position(boot, journal_position, batch))?;

        let simulated = None;
        let voter = Arc::default();
        Ok(Inner {
            backing: disk,
            simulated,
            format: format.into(),
            node: record,
            previous,
            previous_boot: last_boot,
            journal_position,
            boot_marks: Mutex::new(boot_marks),
            voter,
        })
    }

    fn new(
        backing: Backing,
        node: NodeRecord,
        previous: PreviousExit,
        journal_position: Option<JournalPosition>,
    ) -> Self {
        Self {
            inner: Arc::new(Inner {
                backing,
                simulated: None,
                format: node.format.into(),
                boot_marks: Mutex::new(BootMarks::new(node.boot)),
                node,
                previous,
                previous_boot: None,
                journal_position,
                voter: Arc::default(),
            }),
        }
    }

    /// Returns the boot id of this process run.
    pub fn boot(&self) -> Boot {
        self.inner.node.boot
    }

    /// Returns the store id, by which Raft identifies this node's voter.
    pub fn store_id(&self) -> StoreId {
        self.inner.node.store_id
    }

    /// Returns the name of the node that owns the store.
    pub fn node(&self) -> &NodeName {
        &self.inner.node.node
    }

    /// Returns the boot that had this store open before. It has exited, because a boot locks its store.
    pub fn previous_boot(&self) -> Option<Boot> {
        self.inner.previous_boot
    }

    /// Returns how the previous boot exited.
    pub fn previous(&self) -> PreviousExit {
        self.inner.previous
    }

    /// Returns the file's current mark, which counts only writes that are on disk. `None`: there is no file.
    pub fn mark(&self) -> Option<StoreMark> {
        match &self.inner.backing {
            Backing::Memory(_) => None,
            Backing::Disk(disk) => {
                Some(StoreMark { store_id: self.store_id(), boot: self.boot(), writes: disk.writes() })
            }
        }
    }

    /// Returns the position in the journal that the file followed when it was opened, if the last program kept a journal.
    pub fn journal_position(&self) -> Option<JournalPosition> {
        self.inner.journal_position
    }

    /// Adds to a batch the journal that the file follows from then on.
    pub fn put_journal_position(&self, journal_position: Option<JournalPosition>, batch: Batch) -> Batch {
        put_journal_position(self.boot(), journal_position, batch)
    }

    /// Adds to a batch whether the cluster has raised its version to 0.3.0. Older versions reject the file while it has.
    /// The mark is removed only if the node gives up a cluster that it has just bootstrapped, and joins an older one.
    pub fn put_raised(&self, is_raised: bool, batch: Batch) -> Batch {
        let format = if is_raised { RAISED_FORMAT } else { REPLICAS_FORMAT };
        if self.inner.format.swap(format, Ordering::SeqCst) == format {
            return batch;
        }
        batch.put(Keyspace::Node, NODE_KEY, codec::encode(&self.node_record(false)))
    }

    fn node_record(&self, clean: bool) -> NodeRecord {
        NodeRecord { format: self.inner.format.load(Ordering::SeqCst), clean, ..self.inner.node.clone() }
    }

    /// Returns the path of the file, if there is one.
    pub fn path(&self) -> Option<&Path> {
        match &self.inner.backing {
            Backing::Memory(_) => None,
            Backing::Disk(disk) => Some(disk.path()),
        }
    }

    /// Writes a batch. `Ok` means that this batch, and all that were submitted before it, are on disk.
    ///
    /// # Errors
    /// [`StoreError::Failed`] or [`StoreError::Closed`]. It is then unknown whether the batch was stored, until the store is
    /// opened again.
    pub async fn write(&self, batch: Batch) -> Result<(), StoreError> {
        let pending = self.submit(batch).await;
        if let Some(disk) = &self.inner.simulated {
            disk.delay().await;
        }
        pending.done().await
    }

    /// Submits a batch, and returns as soon as the queue has capacity for it. Batches that are submitted later take
    /// effect later.
    pub async fn submit(&self, batch: Batch) -> PendingWrite {
        if let Some(disk) = &self.inner.simulated {
            disk.record_write();
        }
        PendingWrite(match &self.inner.backing {
            Backing::Memory(memory) => {
                let submitted = memory.submit(batch);
                self.inner.simulated.iter().for_each(SimulatedDisk::handle_durable_write);
                submitted
            }
            Backing::Disk(disk) => match disk.submit(batch).await {
                Ok(written) => WriteState::Pending(written),
                Err(error) => WriteState::Done(Err(error)),
            },
        })
    }

    /// Writes a batch, and blocks the thread until it is on disk. Only for use before the store is shared.
    ///
    /// # Errors
    /// As [`Self::write`].
    pub fn write_blocking(&self, batch: &Batch) -> Result<(), StoreError> {
        self.inner.backing.write_blocking(batch)
    }

    /// Returns the progress of the store's writes. It never waits for the disk.
    pub fn writes(&self) -> Writes {
        match &self.inner.backing {
            Backing::Memory(memory) => memory.writes(),
            Backing::Disk(disk) => disk.write_counters.writes(),
        }
    }

    /// Returns the time that a durable write usually takes at present. Zero without a disk.
    pub fn write_time(&self) -> Duration {
        match &self.inner.backing {
            Backing::Memory(_) => {
                self.inner.simulated.as_ref().map_or(Duration::ZERO, SimulatedDisk::write_time)
            }
            Backing::Disk(disk) => disk.write_counters.times.lock().usual(),
        }
    }

    /// Submits a write that only tests the disk, unless another write is in progress. [`Self::writes`] shows its
    /// progress.
    pub async fn probe(&self) {
        if !self.writes().is_waiting {
            drop(self.submit(Batch::new().put(Keyspace::Node, PROBE_KEY, Bytes::new())).await);
        }
    }

    /// Submits a batch without waiting. A crash may lose it, and a full queue drops it.
    pub fn write_soon(&self, batch: Batch) {
        match &self.inner.backing {
            // A closed store drops the batch, which this method permits.
            Backing::Memory(memory) => drop(memory.submit(batch)),
            Backing::Disk(disk) => disk.write_soon(batch),
        }
    }

    /// Reads one record, as the last batch that took effect left it.
    pub fn read(&self, space: Keyspace, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.inner.backing.read(space, key)
    }

    /// Reads the records whose keys are in the range, in order. The end is exclusive. The result stops after `size_max`
    /// bytes, but has at least one record.
    pub fn scan(
        &self,
        space: Keyspace,
        keys: Range<Vec<u8>>,
        size_max: usize,
    ) -> Result<Vec<(Vec<u8>, Bytes)>, StoreError> {
        match &self.inner.backing {
            Backing::Memory(memory) => memory.scan(space, keys, size_max),
            Backing::Disk(disk) => disk.scan(space, keys, size_max),
        }
    }

    /// As [`Self::scan`], but returns a damaged record without a value instead of an error.
    pub fn scan_damaged(
        &self,
        space: Keyspace,
        keys: Range<Vec<u8>>,
        size_max: usize,
    ) -> Result<Vec<ScannedRecord>, StoreError> {
        match &self.inner.backing {
            Backing::Memory(memory) => {
                let found = memory.scan(space, keys, size_max)?;
                Ok(found.into_iter().map(|(key, value)| (key, Some(value))).collect())
            }
            Backing::Disk(disk) => disk.scan_damaged(space, keys, size_max),
        }
    }

    /// Reads every record of a space, to verify the checksums.
    ///
    /// # Errors
    /// [`StoreError::Damaged`] if a record is damaged.
    pub fn check(&self, space: Keyspace) -> Result<(), StoreError> {
        let mut from = Vec::new();
        loop {
            let found = self.scan(space, from..KEY_MAX.to_vec(), CHECKED_AT_ONCE)?;
            let Some((last, _)) = found.last() else { return Ok(()) };
            from = successor(last);
        }
    }

    /// Verifies every page of a small file as the next start would, past the cache. Writes wait while it is read into memory.
    pub fn verify_file(&self) -> Result<(), StoreError> {
        match &self.inner.backing {
            Backing::Memory(_) => Ok(()),
            Backing::Disk(disk) => disk.verify_file(),
        }
    }

    /// Replaces the file by one with only its present records, because free pages keep the deleted ones. It blocks while the
    /// disk works, and writes wait.
    ///
    /// # Errors
    /// The disk's error. No record is lost.
    pub fn rewrite(&self) -> Result<(), StoreError> {
        match &self.inner.backing {
            Backing::Memory(_) => Ok(()),
            Backing::Disk(disk) => disk.rewrite(),
        }
    }

    /// Reads the record with the greatest key.
    pub fn last(&self, space: Keyspace) -> Result<Option<(Vec<u8>, Bytes)>, StoreError> {
        match &self.inner.backing {
            Backing::Memory(memory) => memory.last(space),
            Backing::Disk(disk) => disk.last(space),
        }
    }

    /// Waits until no Raft node uses this store as its voter, and reserves it for the caller.
    pub async fn claim_voter(&self) -> tokio::sync::OwnedMutexGuard<()> {
        Arc::clone(&self.inner.voter).lock_owned().await
    }

    /// Closes the store gracefully: writes everything that was submitted, and marks the file as clean. Later writes are
    /// rejected.
    pub async fn close(&self) -> Result<(), StoreError> {
        let last = node_batch(&self.node_record(true));
        match &self.inner.backing {
            Backing::Memory(memory) => {
                // The only error is that the store is closed already.
                drop(self.write(last).await);
                memory.close();
                Ok(())
            }
            Backing::Disk(disk) => disk.close(last).await,
        }
    }
}

/// Batch with the number of writes of the current boot.
fn written_batch(writes: u64) -> Batch {
    Batch::new().put(Keyspace::Node, WRITTEN_KEY, Bytes::copy_from_slice(&writes.to_le_bytes()))
}

fn put_journal_position(opened: Boot, journal_position: Option<JournalPosition>, batch: Batch) -> Batch {
    match journal_position {
        Some(position) => {
            batch.put(Keyspace::Node, JOURNAL_KEY, codec::encode(&JournalRecord { opened, position }))
        }
        None => batch.remove(Keyspace::Node, JOURNAL_KEY.to_vec()..successor(JOURNAL_KEY)),
    }
}

fn node_batch(record: &NodeRecord) -> Batch {
    Batch::new().put(Keyspace::Node, NODE_KEY, codec::encode(record))
}

fn read_node(path: &Path, bytes: &[u8], node: &NodeName) -> Result<NodeRecord, StoreError> {
    let damaged = |reason: String| StoreError::Damaged { path: path.to_owned(), reason };
    let record: NodeRecord = codec::decode(bytes, 4096).map_err(|e| damaged(format!("node record: {e}")))?;
    let newest = if path.ends_with(REPLICAS_FILE_NAME) { RAISED_FORMAT } else { FORMAT };
    if !(FORMAT..=newest).contains(&record.format) {
        return Err(StoreError::Format { path: path.to_owned(), ours: newest, theirs: record.format });
    }
    if record.node != *node {
        let ours = node.clone();
        let theirs = record.node;
        return Err(StoreError::OtherNode { path: path.to_owned(), ours, theirs });
    }
    Ok(record)
}

#[cfg(test)]
mod tests;
