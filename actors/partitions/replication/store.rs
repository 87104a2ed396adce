//! The store of this node's replicas. Writes the changes of all replicas together, and each state separately.
//!
//! ```text
//!  partition 3 ─ dirty ─┐               ┌ batch ┐
//!  partition 7 ─ dirty ─┼─▶ take_write ─┼ batch ┼─▶ one fsync ─▶ handle_written ─▶ answers that waited for it leave
//!  partition 9 ─ dirty ─┘               └ batch ┘
//!  partition 3 ─ log is long ─▶ state, in chunks ─▶ the next write names it, and the log is cut
//! ```
//!
//! [`records`] has the format, [`journal`] the changes that a killed process must not lose, and [`loading`] reads both
//! when the node starts.

mod backlog;
mod journal;
pub(super) mod loading;
pub(super) mod records;

use std::collections::VecDeque;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{Notify, Semaphore};
use tumen_core::cluster::disk_stalls::Writes;
use tumen_core::cluster::feature::Feature;
use tumen_core::cluster::kinds::Numbering;
use tumen_core::cluster::snapshot::Snapshot;
use tumen_core::cluster::store_rollback::StoreMark;
use tumen_core::ids::{ClusterId, PartitionId};
use tumen_core::partitions::replication::WriteNumber;

use self::backlog::{Backlog, Unsynced};
use self::journal::{Journal, JournalRotation};
use self::records::{OlderVersions, RECORD_LEN_MAX, StateRecord};
use super::leadership::local_replica::{LocalReplica, ReplicaActions};
use super::shared::Replication;
use crate::store::{Batch, Store, StoreError};
use crate::task;

/// Maximum number of batches that are on their way to the disk. While one is being written, the next one fills.
const BATCHES_MAX: usize = 2;
/// Maximum delay of changes for which no answer waits, so that they share a batch.
const LINGER: Duration = Duration::from_millis(50);
/// Number of bytes of a state that go to the store in one batch.
const STATE_PART_LEN: usize = 1 << 20;

/// Writes to this node's store for replicas.
pub(crate) struct Disk {
    store: Store,
    /// Changes that the store doesn't have yet. Without a journal, a killed process counts as a power cut.
    journal: Option<Journal>,
    queue: Mutex<Queue>,
    backlog: Backlog,
    wake: Notify,
    urgent_wake: Notify,
    state_queue: Mutex<VecDeque<Arc<LocalReplica>>>,
    state_wake: Notify,
    batches: Arc<Semaphore>,
    /// Held by the task that takes changes, until the store has received them.
    write_lock: tokio::sync::Mutex<()>,
    /// Number of the last written state.
    last_state_number: AtomicU64,
    /// Number of replicas that were damaged when the node started.
    pub(super) rebuilt: u64,
    failed: OnceLock<StoreError>,
    /// The store is older than other nodes remember. Nothing that depends on it may leave this node.
    is_distrusted: AtomicBool,
    failure_signal: Notify,
}

#[derive(Default)]
struct Queue {
    /// Replicas with changes.
    dirty: VecDeque<Arc<LocalReplica>>,
    /// Time of the first of these changes.
    since: Option<Unsynced>,
    /// Deleted replicas.
    deleted: Vec<PartitionId>,
    /// Cluster of the replicas, if the store doesn't have it yet.
    cluster: Option<ClusterId>,
    /// The newest snapshot, if the store doesn't have it yet.
    snapshot: Option<Arc<Snapshot>>,
    /// Whether versions before 0.1.2 may open the store, if the store doesn't have that yet.
    older_versions: Option<OlderVersions>,
    /// True if an answer waits for one of these changes.
    is_urgent: bool,
}

impl Disk {
    /// `newest` must be at least the number of every state in the store.
    fn new(store: Store, journal: Option<Journal>, newest: u64, rebuilt: u64) -> Self {
        Self {
            store,
            journal,
            queue: Mutex::default(),
            backlog: Backlog::default(),
            wake: Notify::new(),
            urgent_wake: Notify::new(),
            state_queue: Mutex::default(),
            state_wake: Notify::new(),
            batches: Arc::new(Semaphore::new(BATCHES_MAX)),
            write_lock: tokio::sync::Mutex::default(),
            last_state_number: AtomicU64::new(newest),
            rebuilt,
            failed: OnceLock::new(),
            is_distrusted: AtomicBool::new(false),
            failure_signal: Notify::new(),
        }
    }

    fn with_queue<T>(&self, act: impl FnOnce(&mut Queue) -> T) -> T {
        act(&mut self.queue.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Queues a replica with changes. `is_urgent`: an answer waits for them.
    pub(super) fn queue_write(&self, replica: &Arc<LocalReplica>, is_urgent: bool) {
        let becomes_urgent = self.with_queue(|queue| {
            queue.dirty.push_back(Arc::clone(replica));
            queue.since.get_or_insert_with(|| self.backlog.begin_batch());
            is_urgent && !std::mem::replace(&mut queue.is_urgent, true)
        });
        self.wake.notify_one();
        if becomes_urgent {
            self.urgent_wake.notify_one();
        }
    }

    /// Queues the deletion of a replica. Later writes for the partition belong to a new one.
    pub(super) fn queue_deletion(&self, partition: PartitionId) {
        self.with_queue(|queue| queue.deleted.push(partition));
        self.wake.notify_one();
    }

    /// Stores the cluster to which all later writes belong.
    pub(super) fn store_cluster(&self, cluster: ClusterId) {
        self.with_queue(|queue| queue.cluster = Some(cluster));
        self.wake.notify_one();
    }

    /// Queues a replica whose log has become so long that its state must be written.
    pub(super) fn queue_state_write(&self, replica: &Arc<LocalReplica>) {
        self.state_queue.lock().unwrap_or_else(PoisonError::into_inner).push_back(Arc::clone(replica));
        self.state_wake.notify_one();
    }

    /// Reason why the disk accepts no further writes, if that has happened.
    pub(super) fn failed(&self) -> Option<&StoreError> {
        self.failed.get()
    }

    /// Writes the bytes of a state. They are used once the replica's record names them.
    pub(super) async fn write_state(
        &self,
        partition: PartitionId,
        mut bytes: Bytes,
    ) -> Result<StateRecord, StoreError> {
        let number = self.last_state_number.fetch_add(1, Ordering::SeqCst) + 1;
        let state = StateRecord { number, len: bytes.len() as u64 };
        let mut chunk = 0;
        let mut written = None;
        while !bytes.is_empty() {
            let mut batch = Batch::new();
            while !bytes.is_empty() && batch.size() < STATE_PART_LEN {
                let part = bytes.split_to(bytes.len().min(RECORD_LEN_MAX));
                batch = records::put_chunk(partition, number, chunk, part, batch);
                chunk += 1;
            }
            // Each part is a batch of its own, so that other writes can go in between.
            written = Some(self.store.write(batch).await);
            if let Some(Err(error)) = written {
                return Err(error);
            }
        }
        drop(written);
        Ok(state)
    }

    /// Takes all queued changes as one batch.
    fn take_batch(&self) -> Result<PreparedBatch, StoreError> {
        let Queue { dirty, since, deleted, cluster, snapshot, older_versions, .. } =
            self.with_queue(std::mem::take);
        // The journal comes first, because the store must never contain a change that the journal lacks.
        let rotated = self.journal.as_ref().map(|journal| journal.rotate(&dirty)).transpose();
        let (ahead_of_store, rotation) = rotated.map_err(|error| self.journal_error(&error))?.unzip();
        let delete = |batch, partition| records::delete(partition, batch);
        let mut batch = deleted.into_iter().fold(Batch::new(), delete);
        if let Some(cluster) = cluster {
            batch = records::put_cluster(cluster, batch);
        }
        if let Some(snapshot) = snapshot {
            batch = records::put_snapshot(&snapshot, batch);
        }
        if let Some(older_versions) = older_versions {
            batch = records::put_older_versions(older_versions, batch);
        }
        let mut writes = Vec::with_capacity(dirty.len());
        for replica in ahead_of_store.into_iter().flatten().chain(dirty) {
            let (ticket, must_queue);
            (batch, ticket, must_queue) = replica.take_write(self.journal.is_some(), batch);
            if must_queue {
                self.queue_write(&replica, false);
            }
            writes.extend(ticket.map(|ticket| (replica, ticket)));
        }
        if let Some(journal) = &self.journal {
            journal.wait_for_writer();
        }
        if let Some(rotation) = rotation.filter(|_| !batch.is_empty()) {
            batch = self.store.put_journal_position(Some(rotation.followed), batch);
        }
        Ok(PreparedBatch { batch, writes, rotation, since })
    }

    /// Writes the changes of these replicas to the journal. This has to happen before anything that depends on them
    /// leaves the node.
    fn write_journal<'a>(
        &self,
        replicas: impl IntoIterator<Item = &'a Arc<LocalReplica>>,
    ) -> Result<(), StoreError> {
        let Some(journal) = &self.journal else { return Ok(()) };
        journal.write_changes(replicas).map_err(|error| self.journal_error(&error))
    }

    fn journal_error(&self, error: &std::io::Error) -> StoreError {
        let path = self.store.path().map(Path::to_owned).unwrap_or_default();
        StoreError::Failed { path, reason: format!("the journal beside it cannot be written: {error}") }
    }

    /// The store has everything that the journal recorded before `rotation`.
    fn trim_journal(&self, rotation: Option<JournalRotation>) {
        if let (Some(journal), Some(rotation)) = (&self.journal, rotation) {
            journal.remove_before(rotation);
        }
    }

    /// Waits until there are changes to write.
    async fn wait_for_changes(&self) {
        self.wake.notified().await;
        if !self.with_queue(|queue| queue.is_urgent) {
            drop(tokio::time::timeout(LINGER, self.urgent_wake.notified()).await);
        }
        // Tasks that are about to queue changes run first, so that these go into the same batch.
        tokio::task::yield_now().await;
    }
}

/// One batch for the store.
struct PreparedBatch {
    batch: Batch,
    /// The replicas in the batch, each with its last write.
    writes: Vec<(Arc<LocalReplica>, WriteNumber)>,
    rotation: Option<JournalRotation>,
    since: Option<Unsynced>,
}

impl Replication {
    /// Writes the changes of these replicas to the journal, so that they survive a killed process. Callers do this
    /// before anything that depends on them leaves the node. `false`: the disk accepts no further writes, and nothing may
    /// leave.
    pub(super) fn write_journal<'a>(
        &self,
        replicas: impl IntoIterator<Item = &'a Arc<LocalReplica>>,
    ) -> bool {
        let Some(disk) = &self.shared.disk else { return true };
        if disk.is_distrusted.load(Ordering::Acquire) {
            return false;
        }
        let result = disk.write_journal(replicas);
        if let Err(error) = &result {
            self.handle_disk_failed(disk, error);
        }
        result.is_ok()
    }

    /// The store of the replicas, if there is a disk.
    pub fn store(&self) -> Option<&Store> {
        self.shared.disk.as_ref().map(|disk| &disk.store)
    }

    /// Progress of each writer to the disk. It never waits for the disk.
    pub fn disk_writes(&self) -> Vec<Writes> {
        self.store().map(Store::writes).into_iter().collect()
    }

    /// Age of the oldest change of a replica that the disk lacks.
    pub fn unsynced_age(&self) -> Duration {
        self.shared.disk.as_ref().map_or(Duration::ZERO, |disk| disk.backlog.age())
    }

    /// Returns whether the disk lags so far that acknowledgements have to wait for it.
    pub(super) fn check_disk_lag(&self) -> bool {
        self.shared.disk.as_ref().is_some_and(|disk| disk.backlog.check())
    }

    /// Stores the newest snapshot with the cluster's numbering. A node that isn't a voter has no other copy of it, and
    /// needs it to recover its cluster.
    pub(super) fn store_snapshot(&self, snapshot: &Arc<Snapshot>, numbering: Option<&Numbering>) {
        let Some(disk) = &self.shared.disk else { return };
        let mut snapshot = Arc::clone(snapshot);
        if let Some(numbering) = numbering.filter(|_| Numbering::recorded_in(&snapshot).is_none()) {
            let mut completed = Snapshot::clone(&snapshot);
            numbering.record_in(completed.members.iter_mut().map(|member| &mut member.info));
            snapshot = Arc::new(completed.sealed());
        }
        // An older version with the kinds of this program would read the data as other kinds. A deploy can still be taken
        // back while it has not replaced all older nodes.
        let is_witness = snapshot.member(self.shared.me.as_str()).is_some_and(|me| me.info.weight == 0);
        let older_versions = match numbering {
            _ if snapshot.switch_stage().refuses_older_nodes() => Some(OlderVersions::Refused),
            Some(numbering) if is_witness || *numbering == self.cluster_kinds().known().own_numbering() => {
                Some(OlderVersions::Allowed)
            }
            Some(_) if snapshot.all_have(Feature::KindNames) => Some(OlderVersions::Refused),
            Some(_) | None => None,
        };
        disk.with_queue(|queue| {
            queue.snapshot = Some(snapshot);
            queue.older_versions = older_versions.or(queue.older_versions);
        });
        disk.wake.notify_one();
    }

    /// The newest snapshot that was stored for the cluster of these replicas.
    pub fn stored_snapshot(&self) -> Option<Arc<Snapshot>> {
        let cluster = (*self.shared.replicas.cluster())?;
        records::read_snapshot(&self.shared.disk.as_ref()?.store, cluster)
    }

    /// Progress mark of the store. Everything up to it is on disk.
    pub fn store_mark(&self) -> Option<StoreMark> {
        self.store().and_then(Store::mark)
    }

    /// The node's stores are older than other nodes remember. From now on nothing that depends on a replica leaves this
    /// node.
    pub fn distrust(&self) {
        if let Some(disk) = &self.shared.disk {
            disk.is_distrusted.store(true, Ordering::Release);
        }
    }

    /// Makes the next run give new store ids to all replicas that it reads from this disk.
    ///
    /// # Errors
    /// As [`Store::write`].
    pub async fn distrust_after_restart(&self) -> Result<(), StoreError> {
        match self.store() {
            Some(store) => store.write(records::put_distrusted(Batch::new())).await,
            None => Ok(()),
        }
    }

    /// Writes the changes of all replicas for as long as the node runs. Each batch waits for further changes, also under
    /// load, because it costs an fsync and a new file of the journal.
    pub(super) async fn run_disk_writer(&self, disk: Arc<Disk>) {
        let stopping = self.shared.stopping.clone();
        let _writing = disk.write_lock.lock().await;
        while stopping.run_until_cancelled(disk.wait_for_changes()).await.is_some() {
            let Ok(permit) = Arc::clone(&disk.batches).acquire_owned().await else { return };
            let PreparedBatch { batch, writes, rotation, since } = match disk.take_batch() {
                Ok(prepared) => prepared,
                Err(error) => return self.handle_disk_failed(&disk, &error),
            };
            if batch.is_empty() {
                continue;
            }
            let written = disk.store.submit(batch).await;
            let (this, disk) = (self.clone(), Arc::clone(&disk));
            task::spawn(self.shared.stopping.clone().run_until_cancelled_owned(async move {
                let result = written.done().await;
                drop((permit, since));
                match result {
                    Ok(()) => {
                        disk.trim_journal(rotation);
                        this.handle_written(writes);
                    }
                    Err(error) => this.handle_disk_failed(&disk, &error),
                }
            }));
        }
    }

    fn handle_written(&self, writes: Vec<(Arc<LocalReplica>, WriteNumber)>) {
        let now = self.now();
        for (replica, ticket) in writes {
            let mut out = ReplicaActions::default();
            replica.handle_written(now, ticket, &mut out);
            self.perform(&replica, out);
        }
    }

    /// Waits until the disk accepts no further writes, and returns the reason. Later requests receive an error that says
    /// whether the outcome is unknown or nothing changed. Earlier promises hold: the next run or other nodes have these
    /// changes.
    pub async fn disk_failed(&self) -> StoreError {
        let Some(disk) = &self.shared.disk else { return std::future::pending().await };
        loop {
            let failure = disk.failure_signal.notified();
            if let Some(error) = disk.failed.get() {
                return error.clone();
            }
            failure.await;
        }
    }

    /// Records that the disk accepts no further writes.
    pub(super) fn handle_disk_failed(&self, disk: &Disk, error: &StoreError) {
        if self.shared.stopping.is_cancelled() || disk.failed.set(error.clone()).is_err() {
            return;
        }
        tracing::error!(%error, "replica store failed, it accepts no further writes");
        for replica in self.replicas() {
            replica.end_writes();
        }
        disk.failure_signal.notify_waiters();
    }

    /// Writes the states of replicas whose logs have become long. It writes one at a time, so that only one is in
    /// memory.
    pub(super) async fn run_state_writer(&self, disk: Arc<Disk>) {
        loop {
            let next = disk.state_queue.lock().unwrap_or_else(PoisonError::into_inner).pop_front();
            let Some(replica) = next else {
                disk.state_wake.notified().await;
                continue;
            };
            self.write_state(&disk, &replica).await;
        }
    }

    async fn write_state(&self, disk: &Disk, replica: &Arc<LocalReplica>) {
        let partition = replica.partition;
        replica.begin_state_write();
        let (position, bytes) = match self.serialise_state(replica, |parts| parts.join()).await {
            Ok(state) => state,
            Err(why) => {
                tracing::error!(%partition, error = %why, "replica state cannot be serialised");
                return replica.handle_state_failed();
            }
        };
        let len = bytes.len();
        match disk.write_state(partition, bytes).await {
            Ok(state) => {
                tracing::debug!(%partition, %position, len, "state snapshot written to disk");
                let mut out = ReplicaActions::default();
                replica.handle_state_written(self.now(), position, state, &mut out);
                self.perform(replica, out);
            }
            Err(error) => self.handle_disk_failed(disk, &error),
        }
    }

    /// Writes all queued changes and copies the store's file into `dir`. No other write runs meanwhile.
    ///
    /// # Errors
    /// The error of the disk. Nothing changed here.
    pub async fn copy_to(&self, dir: &Path) -> Result<(), StoreError> {
        let Some(disk) = self.shared.disk.clone() else { return Ok(()) };
        // A writer holds a permit from the moment at which it takes changes. With all permits taken, no write is in
        // progress.
        let permits = Arc::clone(&disk.batches).acquire_many_owned(BATCHES_MAX as u32).await;
        let _permits = permits.map_err(|_| StoreError::Closed)?;
        loop {
            let PreparedBatch { batch, writes, rotation, since: _since } = disk.take_batch()?;
            if batch.is_empty() {
                break;
            }
            disk.store.write(batch).await?;
            disk.trim_journal(rotation);
            self.handle_written(writes);
        }
        let dir = dir.to_owned();
        let copying = tokio::task::spawn_blocking(move || disk.store.copy_to(&dir));
        copying.await.unwrap_or(Err(StoreError::Closed))
    }

    /// Writes all changes that aren't on disk yet, and closes the store in good order. There must be no further
    /// requests.
    pub async fn close(&self) {
        let Some(disk) = &self.shared.disk else { return };
        // Changes that `run_disk_writer` has already taken must reach the store first.
        let _written = disk.write_lock.lock().await;
        for replica in self.replicas() {
            disk.queue_write(&replica, false);
        }
        loop {
            let written = match disk.take_batch() {
                Ok(prepared) if prepared.batch.is_empty() => break,
                Ok(prepared) => disk.store.write(prepared.batch).await,
                Err(error) => Err(error),
            };
            if let Err(error) = written {
                // Without this last write the next run sees a crash, and that is correct.
                return tracing::warn!(
                    %error,
                    "last replica changes were not written, the next start recovers as after a crash"
                );
            }
        }
        match disk.store.close().await {
            Ok(()) => disk.journal.iter().for_each(Journal::remove_all),
            Err(error) => {
                tracing::warn!(
                    %error,
                    "replica store was not closed cleanly, the next start recovers as after a crash"
                );
            }
        }
    }
}
