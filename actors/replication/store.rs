//! The store of this node's replicas. Writes the changes of all replicas together, and each state separately.
//!
//! ```text
//!  partition 3 ─ dirty ─┐
//!  partition 7 ─ dirty ─┼─▶ one append to the journal ─▶ one fsync ─▶ handle_written ─▶ answers that waited for it leave
//!  partition 9 ─ dirty ─┘
//!  partition 3 ─ log is long ─▶ rows to files, the rest to copies.redb ─▶ the next write names it, and the log is cut
//! ```
//!
//! [`records`] has the format, [`journal`] has the files, and [`trimming`] frees them. [`states`] writes state
//! snapshots, and [`tables`] decides about checkpoints and merges. [`loading`] reads
//! everything when the node starts. [`writer`] runs the writes, and [`storage`]
//! is the interface for the rest of the node. After damage, loading uses [`setting_aside`], [`rebuilding`] and
//! [`remnants`].

pub(crate) mod lag;
pub(super) mod loading;
pub mod offline;
pub(super) mod purging;
mod rebuilding;
mod remnants;
mod scrubbing;
mod setting_aside;
mod snapshot;
pub(super) mod states;
pub(super) mod storage;
mod tables;
#[cfg(test)]
mod tests;
mod trimming;
pub(super) mod writer;

use std::collections::VecDeque;
use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tumen_core::cluster::deploys::kinds::KindIdTable;
use tumen_core::cluster::deploys::release::Release;
use tumen_core::cluster::placement::snapshot::Snapshot;
use tumen_core::ids::{ClusterId, PartitionId};
use tumen_core::storage::StoreMark;
use tumen_storage::journal;
pub(super) use tumen_storage::journal::records;

use self::lag::{DiskLag, Unsynced};
use self::states::NamedFiles;
pub(super) use self::tables::{SMALL_MERGE_LEN, TableMaintenance};
use self::trimming::{Limits, Trimming};
use super::replica::LocalReplica;
use crate::store::{Batch, Store, StoreError};
use crate::table::TableFiles;

type Journal = journal::Journal<LocalReplica>;
pub(crate) type SyncedWrites = journal::segments::SyncedWrites<LocalReplica>;

/// Maximum delay for changes that no response is waiting for, so that they share a batch.
const LINGER: Duration = Duration::from_millis(50);

/// Writes to this node's store for replicas.
pub(crate) struct Disk {
    pub(crate) store: Store,
    pub(crate) journal: Arc<Journal>,
    pub(super) files: Arc<TableFiles>,
    named_files: NamedFiles,
    /// Signals that the journal has grown, and that a table has another run.
    checkpoint_wake: Notify,
    merge_wake: Notify,
    /// Held while segments are begun, freed or copied.
    trimming: tokio::sync::Mutex<Trimming>,
    trim_wake: Notify,
    limits: Limits,
    /// Number of bytes that the node may use of its disk. It lowers the limits.
    capacity: AtomicU64,
    queue: Mutex<Queue>,
    lag: DiskLag,
    wake: Notify,
    urgent_wake: Notify,
    state_queue: Mutex<VecDeque<Arc<LocalReplica>>>,
    state_wake: Notify,

    /// Number of the last written state.
    last_state_number: AtomicU64,
    /// Number of replicas that were found damaged since the node started.
    pub(super) rebuilt: AtomicU64,
    failed: OnceLock<StoreError>,
    /// The store is older than other nodes remember. Nothing that depends on it may leave this node.
    is_distrusted: AtomicBool,
    failure_signal: Notify,
}

#[derive(Default)]
pub(crate) struct Queue {
    /// Replicas with changes.
    pub(crate) dirty: VecDeque<Arc<LocalReplica>>,
    /// Time of the first of these changes.
    pub(crate) since: Option<Unsynced>,
    /// The states of deleted replicas, by their numbers.
    pub(crate) deleted: Vec<(PartitionId, RangeInclusive<u64>)>,
    /// Cluster of the replicas, if the store doesn't have it yet.
    cluster: Option<ClusterId>,
    /// The newest snapshot, if the store doesn't have it yet.
    snapshot: Option<Arc<Snapshot>>,
    /// True if a response is waiting for one of these changes.
    is_urgent: bool,
}

impl Queue {
    /// Adds what the queue has about the cluster to a batch.
    pub(crate) fn put_cluster(&self, mut batch: Batch) -> Batch {
        if let Some(cluster) = self.cluster {
            batch = records::put_cluster(cluster, batch);
        }
        if let Some(snapshot) = &self.snapshot {
            batch = snapshot::put(snapshot, batch);
        }
        batch
    }
}

impl Disk {
    /// `newest` must be at least the number of every state in the store.
    fn new(
        store: Store,
        journal: Journal,
        trimming: Trimming,
        files: Arc<TableFiles>,
        named_files: NamedFiles,
        newest: u64,
        rebuilt: u64,
    ) -> Self {
        Self {
            store,
            journal: Arc::new(journal),
            files,
            named_files,
            checkpoint_wake: Notify::new(),
            merge_wake: Notify::new(),
            trimming: tokio::sync::Mutex::new(trimming),
            trim_wake: Notify::new(),
            limits: Limits::default(),
            capacity: AtomicU64::new(u64::MAX),
            queue: Mutex::default(),
            lag: DiskLag::default(),
            wake: Notify::new(),
            urgent_wake: Notify::new(),
            state_queue: Mutex::default(),
            state_wake: Notify::new(),

            last_state_number: AtomicU64::new(newest),
            rebuilt: rebuilt.into(),
            failed: OnceLock::new(),
            is_distrusted: AtomicBool::new(false),
            failure_signal: Notify::new(),
        }
    }

    pub(crate) fn with_queue<T>(&self, act: impl FnOnce(&mut Queue) -> T) -> T {
        act(&mut self.queue.lock())
    }

    /// Queues a replica with changes. `is_urgent` means that a response is waiting for them.
    pub(crate) fn queue_write(&self, replica: &Arc<LocalReplica>, is_urgent: bool) {
        let becomes_urgent = self.with_queue(|queue| {
            queue.dirty.push_back(Arc::clone(replica));
            queue.since.get_or_insert_with(|| self.lag.begin_batch());
            is_urgent && !std::mem::replace(&mut queue.is_urgent, true)
        });
        self.wake.notify_one();
        if becomes_urgent {
            self.urgent_wake.notify_one();
        }
    }

    /// Queues the deletion of a replica. Later writes for the partition belong to a new one.
    pub(super) fn queue_deletion(&self, partition: PartitionId) {
        // Delete nothing after a disk failure, because this may be a replica that could not be quarantined.
        if self.failed().is_some() {
            return;
        }
        // The record comes first, so that the trimming syncs it before it deletes the states that older records name.
        self.journal.add_deletion(partition);
        self.with_queue(|queue| {
            // The range is bounded, because the partition's next replica may write a state before the deletion runs.
            queue.deleted.push((partition, 0..=self.last_state_number.load(Ordering::SeqCst)));
        });
        self.wake.notify_one();
    }

    /// Stores the cluster to which all later writes belong.
    pub(super) fn store_cluster(&self, cluster: ClusterId) {
        self.with_queue(|queue| queue.cluster = Some(cluster));
        self.wake.notify_one();
    }

    /// Reason why the disk accepts no further writes, if that has happened.
    pub(super) fn failed(&self) -> Option<&StoreError> {
        self.failed.get()
    }

    /// Brings all queued changes to the disk. No other task may do that meanwhile.
    async fn save(&self) -> Result<SyncedWrites, StoreError> {
        self.save_batch(self.take_batch()).await
    }

    fn take_batch(&self) -> Queue {
        // The states of deleted replicas are left to the trimming.
        self.with_queue(|queue| {
            let deleted = std::mem::take(&mut queue.deleted);
            std::mem::replace(queue, Queue { deleted, ..Queue::default() })
        })
    }

    /// Returns whether the next batch may begin while this one is being saved. It must not pass a batch that also writes to
    /// the store.
    fn may_overlap(&self, queue: &Queue) -> bool {
        queue.cluster.is_none() && queue.snapshot.is_none() && self.journal.is_slow()
    }

    async fn save_batch(&self, mut queue: Queue) -> Result<SyncedWrites, StoreError> {
        // The rest of `queue` must live until the fsync has finished, because the batch counts as lag only while
        // `since` exists.
        let dirty = Vec::from(std::mem::take(&mut queue.dirty));
        if let Some(snapshot) = &queue.snapshot {
            self.mark_version(snapshot).await?;
        }
        let writes = self.journal.run(|journal| journal.save(dirty)).await?;

        if self.journal.present_len() >= self.limits().segment_len {
            self.trim_wake.notify_one();
        }
        self.checkpoint_wake.notify_one();

        // A previous cluster's replicas are deleted by now, and this cluster's replicas have not responded yet.
        let mut batch = queue.put_cluster(Batch::new());
        if queue.cluster.is_some() {
            batch = records::put_cluster_since(self.journal.synced(), batch);
        }
        if !batch.is_empty() {
            self.store.write(batch).await?;
        }
        Ok(writes)
    }

    /// Keeps older versions from opening the files of a cluster that rejects them. The mark must be durable before the
    /// records that follow this snapshot.
    async fn mark_version(&self, snapshot: &Snapshot) -> Result<(), StoreError> {
        let is_raised = snapshot.cluster_version().oldest_admitted >= Release::V0_3_0;
        let batch = self.store.put_raised(is_raised, Batch::new());
        if !batch.is_empty() {
            self.store.write(batch).await?;
        }
        Ok(())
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

    /// Stores the newest snapshot with the cluster's numbering. A node that isn't a voter has no other copy of it, and
    /// needs it to recover its cluster.
    pub(super) fn store_snapshot(&self, snapshot: &Arc<Snapshot>, kind_ids: Option<&KindIdTable>) {
        if self.failed().is_some() {
            return;
        }

        let mut snapshot = Arc::clone(snapshot);
        if let Some(kind_ids) = kind_ids
            && KindIdTable::recorded_in(&snapshot).is_none()
        {
            let mut completed = Snapshot::clone(&snapshot);
            kind_ids.record_in(completed.members.iter_mut().map(|member| &mut member.info));
            snapshot = Arc::new(completed.sealed());
        }

        self.with_queue(|queue| queue.snapshot = Some(snapshot));
        self.wake.notify_one();
    }
}

/// Adds the records that the segments have on disk to the writes of the store.
fn with_records(mark: StoreMark, journal: &Journal) -> StoreMark {
    StoreMark { writes: mark.writes + journal.synced(), ..mark }
}
