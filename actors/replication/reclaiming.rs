//! Frees the logs of this node's replicas when its disk or memory runs short.
//!
//! ```text
//!  logs too long, or node full ─▶ for each replica: state snapshot, whole log cut ─▶ old states and segments freed
//! ```

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use tumen_core::cluster::replication::capacity::{CHECK_EVERY, Level};
use tumen_core::sorting::SharedSort;

use super::capacity_guard::CapacityGuard;
use super::driver::Driver;
use super::local_node::LocalNode;
use super::perform::Perform;
use super::replica_table::ReplicaTable;
use super::store::states::StateWriter;
use super::store::storage::ReplicaStorage;
use crate::store::StoreError;

/// Minimum delay between two rounds that only reclaim the space that deletions have freed.
const PAUSE_MIN: Duration = Duration::from_secs(1);

/// The task that frees logs.
pub(super) struct Reclaimer {
    local: Arc<LocalNode>,
    replicas: Arc<ReplicaTable>,
    capacity: Arc<CapacityGuard>,
    storage: Arc<ReplicaStorage>,
    driver: Arc<Driver>,
    state_writer: Arc<StateWriter>,
}

impl Reclaimer {
    pub(super) fn new(
        local: &Arc<LocalNode>,
        replicas: &Arc<ReplicaTable>,
        capacity: &Arc<CapacityGuard>,
        storage: &Arc<ReplicaStorage>,
        driver: &Arc<Driver>,
        state_writer: &Arc<StateWriter>,
    ) -> Self {
        Self {
            local: Arc::clone(local),
            replicas: Arc::clone(replicas),
            capacity: Arc::clone(capacity),
            storage: Arc::clone(storage),
            driver: Arc::clone(driver),
            state_writer: Arc::clone(state_writer),
        }
    }

    /// Frees logs for as long as the node runs. A round is never interrupted while it trims.
    pub(super) async fn run_reclaiming(&self) {
        let stopping = &self.local.stopping;
        let mut next = Instant::now();
        while stopping.run_until_cancelled(self.capacity.wait_for_shortage()).await.is_some() {
            let begun = Instant::now();
            let usage = self.capacity.usage();
            let is_urgent = usage.budgets.iter().any(|budget| budget.are_logs_too_long);
            if !is_urgent && begun < next {
                continue;
            }
            let is_full = usage.budgets.iter().any(|budget| budget.level == Level::Full);
            if let (Err(error), Some(disk)) = (self.reclaim(is_urgent || is_full).await, self.storage.disk())
            {
                return self.storage.handle_disk_failed(disk, &error);
            }
            next = Instant::now() + PAUSE_MIN + 4 * begun.elapsed();
            // The next round needs a measurement that has seen this one.
            tokio::time::sleep(2 * CHECK_EVERY).await;
        }
    }

    /// Trims the logs of all replicas, or only of those whose tables have shrunk.
    async fn reclaim(&self, trims_all: bool) -> Result<(), StoreError> {
        let mut replicas = self.replicas.all().to_vec();
        replicas.retain(|replica| trims_all || replica.has_shrunk());
        // Replicas that have shrunk go first, because they free space for the others.
        replicas.shared_sort_by_cached_key(|replica| !replica.has_shrunk());

        let disk = self.storage.disk();
        let mut replaced_len = 0;
        for replica in &replicas {
            if self.local.stopping.is_cancelled() {
                return Ok(());
            }

            let usage = replica.disk_usage();
            if let Some(disk) = disk
                && usage.can_trim_log
                && replica.request_state_write()
            {
                self.state_writer.write_state(disk, replica).await;
                replaced_len += usage.state_len;
            }
            self.driver.drive(replica, |out| replica.drop_saved_entries(self.local.now(), 0, out));
            if let Some(disk) = disk.filter(|disk| replaced_len >= disk.replaced_len_max()) {
                disk.free_space(&self.replicas, false).await?;
                replaced_len = 0;
            }
        }

        match disk {
            Some(disk) if !replicas.is_empty() => disk.free_space(&self.replicas, trims_all).await,
            _ => Ok(()),
        }
    }
}
