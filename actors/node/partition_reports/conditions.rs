//! Reports the partitions in which a condition holds that only their primary knows. Each condition has a topic.

use std::sync::Arc;
use std::time::Duration;

use tumen_core::cluster::health::{Reason, Troubled};
use tumen_core::ids::PartitionId;

use super::{PartitionReports, REPORTED_MAX, decode_report, topic};
use crate::codec;
use crate::replication::ReplicaTable;
use crate::upkeep;

const CHECK_EVERY: Duration = Duration::from_secs(1);

const CONDITIONS: [Condition; 2] = [
    Condition { topic: "keys", find: ReplicaTable::partitions_with_full_keys, reason: Reason::KeysFull },
    Condition {
        topic: "unknown-data",
        find: ReplicaTable::partitions_with_replays,
        reason: Reason::UnknownData,
    },
];

struct Condition {
    topic: &'static str,
    /// Returns this node's partitions in which it holds.
    find: fn(&ReplicaTable) -> Vec<PartitionId>,
    reason: fn(Troubled) -> Reason,
}

impl PartitionReports {
    /// Reports this node's partitions, and requests a health check when the reports of all nodes change.
    pub(in crate::node) async fn follow_conditions(self: Arc<Self>) {
        let mut published = CONDITIONS.map(|_| Vec::new());
        let mut known = Vec::new();
        loop {
            upkeep::pause(CHECK_EVERY).await;
            for (condition, published) in CONDITIONS.iter().zip(&mut published) {
                let mut own = (condition.find)(self.replication.replicas());
                own.truncate(REPORTED_MAX);
                if own != *published && self.publish_condition(condition, &own) {
                    *published = own;
                }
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
        CONDITIONS.iter().filter_map(|condition| self.troubled_by(condition).map(condition.reason)).collect()
    }

    /// Returns whether the report was published.
    fn publish_condition(&self, condition: &Condition, own: &[PartitionId]) -> bool {
        if own.is_empty() {
            self.hub.release(&topic(condition.topic));
            return true;
        }
        let published = self.hub.retain(&topic(condition.topic), codec::pack(&own));
        published
            .inspect_err(|error| tracing::warn!(%error, topic = condition.topic, "report about partitions not published"))
            .is_ok()
    }

    fn troubled_by(&self, condition: &Condition) -> Option<Troubled> {
        let snapshot = self.view.snapshots.newest()?;
        let mut found = Vec::new();
        for message in self.hub.current(&topic(condition.topic)) {
            let report = decode_report(&message, |report: &Vec<PartitionId>| report.len() <= REPORTED_MAX);
            let is_primary = |id: &PartitionId| {
                snapshot.primary_of(*id).is_some_and(|(node, _)| *node == message.publisher)
            };
            found.extend(report.into_iter().flatten().filter(is_primary));
        }
        Some(Troubled { partitions: found.len() as u64, first: found.into_iter().min()? })
    }
}
