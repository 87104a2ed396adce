//! Adds up the sizes of this node's replicas, and frees their logs when its disk or memory runs short.
//!
//! ```text
//!  logs too long, or node full ─▶ for each replica: state snapshot, whole log cut ─▶ old states and segments freed
//! ```

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;
use tumen_core::cluster::capacity::{Budget, CHECK_EVERY, Level, MemoryBudget, Resource};
use tumen_core::ids::{GroupId, PartitionId};
use tumen_core::partitions::replication::wire::Request;

use super::replica::ReplicaActions;
use super::shared::Replication;
use crate::capacity::{Stored, Usage, WriteGate};
use crate::store::StoreError;

/// Minimum pause between two rounds that only look for the room that deletions have made.
const PAUSE_MIN: Duration = Duration::from_secs(1);

impl Replication {
    /// The node's last measurement. It is at most a second old, unless the disk is stalled.
    pub fn usage(&self) -> Arc<Usage> {
        self.shared.usage.load_full()
    }

    /// The node's memory for caches, write buffers, logs and active entities.
    pub fn memory_budget(&self) -> MemoryBudget {
        self.shared.budget
    }

    pub(crate) fn write_gate(&self) -> &WriteGate {
        &self.shared.write_gate
    }

    /// Adds up the counters of the replicas.
    pub(crate) fn stored(&self) -> Stored {
        let segments = self.shared.disk.as_ref().and_then(|disk| disk.segments_len());
        let files = self.shared.disk.as_ref().map(|disk| disk.files.stats()).unwrap_or_default();
        let mut stored = Stored { segments, files, ..Stored::default() };
        self.replicas().iter().for_each(|replica| replica.add_to_stored(&mut stored));
        stored
    }

    /// Size of the rows of this node's replica, in bytes.
    pub(crate) fn table_len(&self, partition: PartitionId) -> u64 {
        self.replica(partition).map_or(0, |replica| replica.table().lens().iter().map(|(_, len)| len).sum())
    }

    /// Records a measurement.
    pub(crate) fn handle_usage(&self, usage: Usage) {
        let on_disk = usage.budgets.iter().find(|budget| budget.resource == Resource::Disk);
        if let (Some(disk), Some(budget)) = (&self.shared.disk, on_disk) {
            disk.set_capacity(budget.limit);
        }
        let is_short = usage.budgets.iter().any(|it| it.are_logs_too_long || it.level > Level::Enough);
        self.shared.usage.store(Arc::new(usage));
        if is_short {
            self.shared.shortage.notify_one();
        }
    }

    /// Returns whether the node is full, and so accepts no replica that it doesn't have yet.
    pub(super) fn is_full(&self) -> bool {
        self.shared.usage.load().budgets.iter().any(|budget| budget.level == Level::Full)
    }

    /// Returns whether a request has entries that must wait, for the checkpoints or for room.
    pub(super) fn lacks_room_for(&self, request: &Request<Bytes>) -> bool {
        let Request::Append { fence, entries, in_sync_store_id, .. } = request else { return false };
        // Nothing paces the writes for a replica that doesn't count.
        let would_overflow = || in_sync_store_id.is_none() && !self.has_room_for_copy();
        !entries.is_empty()
            && fence.partition.group == GroupId::Users
            && (self.shared.write_gate.is_critical() || would_overflow())
    }

    /// The sizes of the write buffer with which a table gets its first files, in bytes.
    pub(super) fn lens_for_first_files(&self) -> RangeInclusive<u64> {
        self.shared.budget.small_table_len(self.shared.replicas.len())..=self.room_for_files()
    }

    /// Returns whether a table may continue to arrive. It may take the reserve, because it can replace a larger one.
    pub(super) fn has_room_for_copy(&self) -> bool {
        self.shared
            .usage
            .load()
            .budgets
            .iter()
            .all(|budget| budget.room_for_files() > budget.limit.min(1 << 30) / 32)
    }

    /// Number of bytes that new files may take without endangering the journal.
    pub(super) fn room_for_files(&self) -> u64 {
        let usage = self.shared.usage.load();
        let on_disk = usage.budgets.iter().find(|budget| budget.resource == Resource::Disk);
        on_disk.map_or(u64::MAX, Budget::room_for_files)
    }

    /// Frees logs for as long as the node runs. A round is never interrupted while it trims.
    pub(super) async fn run_reclaiming(&self) {
        let stopping = &self.shared.stopping;
        let mut next = Instant::now();
        while stopping.run_until_cancelled(self.shared.shortage.notified()).await.is_some() {
            let begun = Instant::now();
            let usage = self.usage();
            let is_urgent = usage.budgets.iter().any(|budget| budget.are_logs_too_long);
            if !is_urgent && begun < next {
                continue;
            }
            let is_full = usage.budgets.iter().any(|budget| budget.level == Level::Full);
            if let (Err(error), Some(disk)) = (self.reclaim(is_urgent || is_full).await, &self.shared.disk) {
                return self.handle_disk_failed(disk, &error);
            }
            next = Instant::now() + PAUSE_MIN + 4 * begun.elapsed();
            // The next round needs a measurement that has seen this one.
            tokio::time::sleep(2 * CHECK_EVERY).await;
        }
    }

    /// Cuts the logs of all replicas, or only of those whose tables have shrunk.
    async fn reclaim(&self, cuts_all: bool) -> Result<(), StoreError> {
        let mut replicas = self.replicas();
        replicas.retain(|replica| cuts_all || replica.has_shrunk());
        // Replicas that have shrunk make room for the others.
        replicas.sort_by_cached_key(|replica| !replica.has_shrunk());
        let disk = self.shared.disk.as_ref();
        let mut replaced_len = 0;
        for replica in &replicas {
            if self.shared.stopping.is_cancelled() {
                return Ok(());
            }
            let usage = replica.disk_usage();
            if let Some(disk) = disk.filter(|_| usage.can_cut_log && replica.request_state_write()) {
                self.write_state(disk, replica).await;
                replaced_len += usage.state_len;
            }
            let mut out = ReplicaActions::default();
            replica.drop_saved_entries(self.now(), 0, &mut out);
            self.perform(replica, out);
            if let Some(disk) = disk.filter(|disk| replaced_len >= disk.replaced_len_max()) {
                self.free_space(disk, false).await?;
                replaced_len = 0;
            }
        }
        match disk {
            Some(disk) if !replicas.is_empty() => self.free_space(disk, cuts_all).await,
            _ => Ok(()),
        }
    }
}
