//! Reports on the topic `lagging`: a node's counted replicas that are still missing data. The leader avoids making them
//! primaries.
//!
//! An empty report is retained too, because a boot without one is taken to lag everywhere.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use tumen_core::cluster::placement::coordinator::LaggingReplicas;
use tumen_core::ids::PartitionId;

use super::{CHECK_EVERY, PartitionReports, REPORTED_MAX, collect_or_warn};
use crate::actor_port::ActorPort;
use crate::cluster::assignment_coordinator::AssignmentCoordinatorMsg;
use crate::maintenance_timer;

/// Interval between checks while replicas lag.
const CHECK_LAGGING_EVERY: Duration = Duration::from_millis(50);
/// Minimum interval between reports that only show progress, so that one snapshot moves many primaries.
const PROGRESS_EVERY: Duration = Duration::from_secs(1);
/// Interval at which the coordinator receives the reports again, because it may have restarted.
const REPEAT_EVERY: Duration = Duration::from_secs(2);

/// A list that would be too long is `None`, which counts like a missing report.
pub(super) type LaggingReport = Option<Vec<PartitionId>>;

impl PartitionReports {
    /// Reports this node's replicas that lag.
    pub(crate) async fn report_lagging(self: Arc<Self>) {
        let mut published: Option<(Vec<PartitionId>, Instant)> = None;
        loop {
            let is_complete = published.as_ref().is_some_and(|(lagging, _)| lagging.is_empty());
            maintenance_timer::pause(if is_complete { CHECK_EVERY } else { CHECK_LAGGING_EVERY }).await;
            let Some(snapshot) = self.view.snapshots.newest() else { continue };
            // The node must notice that it has caught up even if nobody checks its readiness.
            self.replication.completeness().check_caught_up(&snapshot);
            let lagging = self.replication.completeness().lagging(&snapshot);
            let is_due = published.as_ref().is_none_or(|(before, at)| {
                let has_new = lagging.iter().any(|partition| before.binary_search(partition).is_err());
                lagging != *before && (has_new || lagging.is_empty() || at.elapsed() >= PROGRESS_EVERY)
            });
            if is_due && self.publish_lagging(&lagging) {
                published = Some((lagging, Instant::now()));
            }
        }
    }

    /// Passes the reports of all nodes to the coordinator, and keeps them for the margin.
    pub(crate) async fn follow_lagging(self: Arc<Self>, coordinator: ActorPort<AssignmentCoordinatorMsg>) {
        let mut changes = self.lagging.changes();
        loop {
            let mut reports = LaggingReplicas::new();
            for (publisher, report) in collect_or_warn(&self.lagging, |_| true) {
                if let Some(lagging) = report {
                    reports.insert(publisher, lagging.into_iter().collect());
                }
            }
            self.view.lagging.set(&reports);
            coordinator.cast(AssignmentCoordinatorMsg::Lagging(reports));
            if matches!(maintenance_timer::timeout(REPEAT_EVERY, changes.recv()).await, Some(None)) {
                return;
            }
        }
    }

    /// Returns whether the report was published.
    fn publish_lagging(&self, lagging: &[PartitionId]) -> bool {
        let report = (lagging.len() <= REPORTED_MAX).then(|| lagging.to_vec());
        self.lagging.replace(Some(report))
    }
}
