//! Reports the partitions in which a condition holds that only their primary knows. Each condition has a topic.

use std::sync::Arc;
use std::time::Duration;

use tumen_core::cluster::health::{Reason, Troubled};
use tumen_core::ids::PartitionId;

use super::{PartitionReports, REPORTED_MAX, collect_or_warn};
use crate::cluster::pubsub::Hub;
use crate::maintenance_timer;
use crate::node::health::retained_report::RetainedReport;
use crate::replication::ReplicaTable;

const CHECK_EVERY: Duration = Duration::from_secs(1);

/// The reports about one condition.
pub(super) struct Condition {
    topic: &'static str,
    /// Returns this node's partitions in which it holds.
    find: fn(&ReplicaTable) -> Vec<PartitionId>,
    reason: fn(Troubled) -> Reason,
    retained: RetainedReport<Vec<PartitionId>>,
}

pub(super) fn all(hub: &Hub) -> Vec<Condition> {
    let condition =
        |topic, find, reason| Condition { topic, find, reason, retained: RetainedReport::new(hub, topic) };
    vec![
        condition("keys", ReplicaTable::partitions_with_full_keys, Reason::KeysFull),
        condition("unknown-data", ReplicaTable::partitions_with_replays, Reason::UnknownData),
    ]
}

impl PartitionReports {
    /// Reports this node's partitions, and requests a health check when the reports of all nodes change.
    pub(crate) async fn follow_conditions(self: Arc<Self>) {
        let mut known = Vec::new();
        loop {
            maintenance_timer::pause(CHECK_EVERY).await;
            for condition in &self.conditions {
                let mut own = (condition.find)(self.replication.replicas());
                own.truncate(REPORTED_MAX);
                if let Err(error) = condition.retained.publish(own) {
                    tracing::warn!(%error, topic = condition.topic, "report about partitions not published");
                }
            }
            if let Err(error) = self.snapshots.publish(self.replication.replicas().snapshot_problems()) {
                tracing::warn!(%error, "report about state snapshots not published");
            }

            let reasons = self.conditions();
            if reasons != known {
                known = reasons;
                self.view.health.request_check();
            }
        }
    }

    /// Returns a reason for each condition that a present primary reports.
    pub(super) fn conditions(&self) -> Vec<Reason> {
        self.conditions
            .iter()
            .filter_map(|condition| self.affected_by(condition).map(condition.reason))
            .chain(self.failing_snapshots())
            .collect()
    }

    /// Returns the report of the first member whose replicas get no state snapshots. Usually all have the same cause.
    fn failing_snapshots(&self) -> Option<Reason> {
        let snapshot = self.view.snapshots.newest()?;
        let reports = collect_or_warn(&self.snapshots, |boot| snapshot.names(boot));
        reports.into_iter().find_map(|(boot, report)| {
            let (troubled, cause) = report?;
            Some(Reason::SnapshotsFailing { node: boot.node, troubled, cause })
        })
    }

    fn affected_by(&self, condition: &Condition) -> Option<Troubled> {
        let snapshot = self.view.snapshots.newest()?;
        let mut found = Vec::new();
        for (publisher, partitions) in collect_or_warn(&condition.retained, |_| true) {
            let is_primary =
                |id: &PartitionId| snapshot.primary_of(*id).is_some_and(|(node, _)| *node == publisher);
            if partitions.len() <= REPORTED_MAX {
                found.extend(partitions.into_iter().filter(is_primary));
            }
        }
        Some(Troubled { partitions: found.len() as u64, first: found.into_iter().min()? })
    }
}
