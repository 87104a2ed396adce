//! Adds up the sizes of this node's replicas, and frees their logs when its disk or memory runs short.
//!
//! ```text
//!  logs too long, or node full ─▶ for each replica: state snapshot, whole log cut ─▶ old states and segments freed
//! ```

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use tumen_core::cluster::capacity::{CHECK_EVERY, Level, Resource};
use tumen_core::ids::PartitionId;
use tumen_core::storage::MemoryBudget;

use super::shared::Replication;
use crate::capacity::{Stored, Usage, WriteGate};
use crate::store::StoreError;

/// Minimum pause between two rounds that only look for the room that deletions have made.
const PAUSE_MIN: Duration = Duration::from_secs(1);

impl Replication {
    /// The node's last measurement. It is at most a second old, unless the disk is stalled.
    pub fn usage(&self) -> Arc<Usage> {
        self.shared.capacity.usage()
    }

    /// The node's memory for caches, write buffers, logs and active entities.
    pub fn memory_budget(&self) -> MemoryBudget {
        self.shared.capacity.budget()
    }

    pub(crate) fn write_gate(&self) -> &WriteGate {
        self.shared.capacity.write_gate()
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
        self.shared.capacity.handle_usage(usage);
    }

    /// Frees logs for as long as the node runs. A round is never interrupted while it trims.
    pub(super) async fn run_reclaiming(&self) {
        let stopping = &self.shared.stopping;
        let mut next = Instant::now();
        while stopping.run_until_cancelled(self.shared.capacity.wait_for_shortage()).await.is_some() {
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
            self.drive(replica, |out| replica.drop_saved_entries(self.now(), 0, out));
            if let Some(disk) = disk.filter(|disk| replaced_len >= disk.replaced_len_max()) {
                disk.free_space(&self.shared.replicas, false).await?;
                replaced_len = 0;
            }
        }
        match disk {
            Some(disk) if !replicas.is_empty() => disk.free_space(&self.shared.replicas, cuts_all).await,
            _ => Ok(()),
        }
    }
}
