//! Writes the state snapshots of replicas. If a replica's table has files, its snapshot refers to them.
//!
//! ```text
//!  new files ─▶ state with their manifest ─▶ journal names it ─▶ former state deleted ─▶ files that only it named removed
//! ```

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;
use tumen_core::ids::PartitionId;

use super::Disk;
use super::records::{self, StateRecord};
use super::storage::ReplicaStorage;
use crate::codec::STATE_LEN_MAX;
use crate::replication::capacity_guard::CapacityGuard;
use crate::replication::driver::Driver;
use crate::replication::leadership::state::StateError;
use crate::replication::local_node::LocalNode;
use crate::replication::perform::{Perform, serialise_state};
use crate::replication::replica::{Checkpoint, DiskState, LocalReplica, ReplicaActions};
use crate::replication::replica_table::ReplicaTable;
use crate::replication::state_parts::StateParts;
use crate::store::{Batch, StoreError};
use crate::table::{Stored, TableError};

/// Number of bytes of a state that go to the store in one batch.
const STATE_PART_LEN: usize = 1 << 20;
/// Number of bytes of a state in one record. redb rounds a record with its head up to a power of two.
pub(super) const STATE_CHUNK_LEN: usize = (64 << 10) - 256;
/// Number of small states that are written at the same time, so that their fsyncs overlap.
const SMALL_AT_ONCE: usize = 4;
/// Delay after a checkpoint for which the node had no space.
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// The files that each state in the store names. A restart may return to any of these states.
#[derive(Default)]
pub(super) struct NamedFiles(Mutex<BTreeMap<(PartitionId, u64), Arc<Stored>>>);

impl NamedFiles {
    pub(super) fn insert(&self, partition: PartitionId, state: u64, stored: Arc<Stored>) {
        self.0.lock().insert((partition, state), stored);
    }

    /// Releases the files of states that the store has deleted.
    pub(super) fn release(&self, partition: PartitionId, states: RangeInclusive<u64>) {
        let keys = (partition, *states.start())..=(partition, *states.end());
        self.0.lock().extract_if(keys, |_, _| true).for_each(drop);
    }

    pub(super) fn get(&self, partition: PartitionId, state: u64) -> Option<Arc<Stored>> {
        self.0.lock().get(&(partition, state)).cloned()
    }

    /// The files of a partition's newest state.
    pub(super) fn newest(&self, partition: PartitionId) -> Option<Arc<Stored>> {
        self.0
            .lock()
            .range((partition, 0)..=(partition, u64::MAX))
            .next_back()
            .map(|(_, stored)| Arc::clone(stored))
    }

    pub(super) fn all(&self) -> Vec<Arc<Stored>> {
        self.0.lock().values().cloned().collect()
    }
}

impl Disk {
    /// Queues the writes that a replica has requested. The replica requests each of them only once.
    pub(in super::super) fn queue_requested(
        &self,
        replica: &Arc<LocalReplica>,
        disk_write: Option<bool>,
        needs_state_write: bool,
    ) {
        if let Some(is_urgent) = disk_write {
            self.queue_write(replica, is_urgent);
        }
        if needs_state_write {
            self.queue_state_write(replica);
        }
    }

    /// Queues a replica whose state must be written.
    pub(in super::super) fn queue_state_write(&self, replica: &Arc<LocalReplica>) {
        self.state_queue.lock().push_back(Arc::clone(replica));
        self.state_wake.notify_one();
    }

    /// Writes a state, and the manifest of its files. They are used once the replica's record names them.
    pub(in super::super) async fn write_state(
        &self,
        partition: PartitionId,
        StateParts(parts): StateParts,
        stored: Option<Arc<Stored>>,
    ) -> Result<StateRecord, StoreError> {
        let number = self.last_state_number.fetch_add(1, Ordering::SeqCst) + 1;
        let mut batch = Batch::new();
        let parts = StateParts(stored.iter().map(|stored| stored.manifest()).chain(parts).collect());
        if let Some(stored) = stored {
            // A restart may return to this state, so its files must stay even after a merge has replaced them (T2).
            self.named_files.insert(partition, number, stored);
        }
        let state = StateRecord { number, len: parts.len() as u64 };
        for (chunk, bytes) in (0..).zip(parts.into_chunks(STATE_CHUNK_LEN)) {
            // Each part is a batch of its own, so that other writes can go in between.
            if batch.size() >= STATE_PART_LEN {
                self.store.write(std::mem::replace(&mut batch, Batch::new())).await?;
            }
            batch = records::put_chunk(partition, number, chunk, bytes, batch);
        }
        self.store.write(batch).await.map(|()| state)
    }

    /// Queues the deletion of a state that no replica will name.
    pub(in super::super) fn discard_state(&self, partition: PartitionId, state: StateRecord) {
        self.with_queue(|queue| queue.deleted.push((partition, state.number..=state.number)));
    }

    pub(super) async fn remove_unused_files(&self) {
        if self.files.has_unused() {
            let files = Arc::clone(&self.files);
            let removing = self.files.write(move || {
                files.remove_unused();
                Ok(())
            });
            // The next round tries again.
            drop(removing.await);
        }
    }

    /// The error with which the node shuts down.
    pub(in super::super) fn failure_of(&self, err: String) -> StoreError {
        StoreError::Failed { path: self.journal.dir.path_of(""), reason: err }
    }
}

/// Takes the checkpoints of replicas, and trims their logs afterwards.
pub(in crate::replication) struct StateWriter {
    local: Arc<LocalNode>,
    replicas: Arc<ReplicaTable>,
    capacity: Arc<CapacityGuard>,
    storage: Arc<ReplicaStorage>,
    driver: Arc<Driver>,
}

impl StateWriter {
    pub(in crate::replication) fn new(
        local: &Arc<LocalNode>,
        replicas: &Arc<ReplicaTable>,
        capacity: &Arc<CapacityGuard>,
        storage: &Arc<ReplicaStorage>,
        driver: &Arc<Driver>,
    ) -> Self {
        Self {
            local: Arc::clone(local),
            replicas: Arc::clone(replicas),
            capacity: Arc::clone(capacity),
            storage: Arc::clone(storage),
            driver: Arc::clone(driver),
        }
    }

    /// Writes the queued states. Only one large state is in memory at a time.
    pub(in super::super) async fn run_state_writer(&self, disk: Arc<Disk>) {
        let mut running = FuturesUnordered::new();
        loop {
            let next = disk.state_queue.lock().pop_front();
            let Some(replica) = next else {
                tokio::select! {
                    biased;
                    Some(()) = running.next() => {}
                    () = disk.state_wake.notified() => {}
                }
                continue;
            };
            let is_small = replica.table_usage().is_some_and(|usage| {
                let new_len =
                    if usage.table.runs.is_some() { 0 } else { usage.table.buffered + usage.log_len };
                usage.state_len + new_len < STATE_PART_LEN as u64
            });
            let disk = &disk;
            running.push(async move { self.write_state(disk, &replica).await });
            while running.len() >= if is_small { SMALL_AT_ONCE } else { 1 } {
                running.next().await;
            }
        }
    }

    pub(in super::super) async fn write_state(&self, disk: &Disk, replica: &Arc<LocalReplica>) {
        let partition = replica.partition;
        let files = Arc::clone(&disk.files);
        let first_lens = self.capacity.lens_for_first_files(self.replicas.len());
        let abandon = || {
            replica.with_disk_state(DiskState::end_state_write);
        };

        replica.with_disk_state(DiskState::begin_state_write);
        files.wait_for_disk().await;
        let checkpoint = serialise_state(&self.driver, replica, move |replica, out| {
            replica.checkpoint(&files, &first_lens, out)
        });
        let Checkpoint { position, parts, stored } = match checkpoint.await {
            Ok(Checkpoint { parts, .. }) if parts.len() > STATE_LEN_MAX => {
                tracing::error!(%partition, len = parts.len(), "replica state is too long for a snapshot, its log stays");
                return abandon();
            }
            Ok(state) => state,
            Err(StateError::Files(TableError::Failed(err))) => {
                return self.storage.handle_disk_failed(disk, &disk.failure_of(err));
            }
            Err(StateError::Files(error)) => {
                if !self.local.stopping.is_cancelled() {
                    tracing::warn!(%partition, %error, "checkpoint not written, retrying");
                    tokio::time::sleep(RETRY_AFTER).await;
                }
                return abandon();
            }
            Err(err) => {
                tracing::error!(%partition, error = %err, "replica state cannot be serialised");
                return abandon();
            }
        };

        match disk.write_state(partition, parts, stored).await {
            Ok(state) => {
                tracing::debug!(%partition, %position, len = state.len, "state snapshot written to disk");
                let mut out = ReplicaActions::default();
                if !replica.handle_state_written(self.local.now(), position, state, &mut out) {
                    disk.discard_state(partition, state);
                }
                self.driver.perform(replica, out);
                self.handle_checkpoint(disk, replica);
            }
            Err(error) => self.storage.handle_disk_failed(disk, &error),
        }
    }

    /// Called after a replica's state was written. The log keeps its share of the earlier entries, unless a copy of the
    /// state would be shorter.
    fn handle_checkpoint(&self, disk: &Disk, replica: &Arc<LocalReplica>) {
        let share = self.capacity.budget().kept_logs() / self.replicas.len().max(1) as u64;
        self.driver.drive(replica, |out| {
            replica.drop_saved_entries(self.local.now(), share.min(replica.state_len()) as usize, out);
        });
        disk.checkpoint_wake.notify_one();
        // Two tasks merge, and `notify_one` might wake the one for which the merge is too large.
        disk.merge_wake.notify_waiters();
    }
}
