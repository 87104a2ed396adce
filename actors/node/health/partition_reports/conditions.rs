//! Reports the partitions in which a condition holds that only their primary or one replica knows. Each condition has a topic.

use std::sync::Arc;
use std::time::Duration;

use tumen_core::cluster::health::{Reason, Troubled};
use tumen_core::ids::{NodeBoot, NodeName, PartitionId};

use super::{PartitionReports, REPORTED_MAX, collect_or_warn};
use crate::cluster::health_monitor::Source;
use crate::cluster::pubsub::Hub;
use crate::maintenance_timer;
use crate::node::health::retained_report::RetainedReport;
use crate::replication::{ReplicaTable, Replication};

const CHECK_EVERY: Duration = Duration::from_secs(1);

pub(super) const SOURCE: Source = Source::new("conditions");

/// The reports about one condition.
pub(super) struct Condition {
    /// Returns this node's partitions in which it holds.
    find: fn(&ReplicaTable) -> Vec<PartitionId>,
    reason: fn(Troubled) -> Reason,
    retained: RetainedReport<Vec<PartitionId>>,
}

pub(super) fn all(hub: &Hub) -> Vec<Condition> {
    let condition = |topic, find, reason| Condition {
        find,
        reason,
        retained: RetainedReport::new(hub, topic).warn_on_failure(),
    };
    vec![
        condition("keys", ReplicaTable::partitions_with_full_keys, Reason::KeysFull),
        condition("unknown-data", ReplicaTable::partitions_with_replays, Reason::UnknownData),
    ]
}

/// The reports about a problem that any replica can have.
pub(super) struct ReplicaProblem {
    /// Returns this node's partitions that have it, with the cause for the first one.
    find: fn(&Replication) -> Option<(Troubled, String)>,
    reason: fn(NodeName, Troubled, String) -> Reason,
    retained: RetainedReport<Option<(Troubled, String)>>,
}

pub(super) fn replica_problems(hub: &Hub) -> [ReplicaProblem; 2] {
    let problem = |topic, find, reason| ReplicaProblem {
        find,
        reason,
        retained: RetainedReport::new(hub, topic).warn_on_failure(),
    };
    [
        problem(
            "snapshots",
            |it| it.replicas().snapshot_problems(),
            |node, troubled, cause| Reason::SnapshotsFailing { node, troubled, cause },
        ),
        problem(
            "differences",
            |it| it.anti_entropy().differences(),
            |node, troubled, cause| Reason::ReplicasDiffered { node, troubled, cause },
        ),
    ]
}

/// The reports that a replicated worker would reject every change.
pub(super) fn read_only_reports(hub: &Hub) -> RetainedReport<bool> {
    RetainedReport::new(hub, "read-only").warn_on_failure()
}

/// Returns the nodes that have published such a report.
pub(crate) fn nodes_with_read_only_workers(hub: &Hub) -> Vec<NodeBoot> {
    read_only_reports(hub).collect(|_| true).map(|(boot, _)| boot).collect()
}

impl PartitionReports {
    /// Reports this node's partitions, and requests a health check when the reports of all nodes change.
    pub(crate) async fn follow_conditions(self: Arc<Self>) {
        loop {
            maintenance_timer::pause(CHECK_EVERY).await;
            for condition in &self.conditions {
                let mut own = (condition.find)(self.replication.replicas());
                own.truncate(REPORTED_MAX);
                condition.retained.publish(own);
            }
            for problem in &self.replica_problems {
                problem.retained.publish((problem.find)(&self.replication));
            }
            self.read_only.publish(self.replication.write_obstacle().is_some());

            self.view.health.report(SOURCE, self.conditions());
        }
    }

    /// Returns a reason for each condition that a present primary reports.
    pub(super) fn conditions(&self) -> Vec<Reason> {
        self.conditions
            .iter()
            .filter_map(|condition| self.affected_by(condition).map(condition.reason))
            .chain(self.replica_problems.iter().filter_map(|problem| self.first_report(problem)))
            .collect()
    }

    /// Returns the report of the first member that has the problem. Usually all have the same cause.
    fn first_report(&self, problem: &ReplicaProblem) -> Option<Reason> {
        let snapshot = self.view.snapshots.newest()?;
        let reports = collect_or_warn(&problem.retained, |boot| snapshot.names(boot));
        reports.into_iter().find_map(|(boot, report)| {
            let (troubled, cause) = report?;
            Some((problem.reason)(boot.node, troubled, cause))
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
