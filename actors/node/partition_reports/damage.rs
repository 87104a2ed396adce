//! Reports on the topic `damage`: the replicas whose table files have a fault.

use std::collections::BTreeMap;
use std::sync::Arc;

use tumen_core::cluster::health::{Reason, Troubled};
use tumen_core::ids::{NodeName, PartitionId};
use tumen_core::partitions::damage::Stage;

use super::{CHECK_EVERY, PartitionReports, REPORTED_MAX, decode_report, topic};
use crate::replication::{ClusterDamage, DamageReport};
use crate::{codec, upkeep};

const TOPIC: &str = "damage";
/// Number of a node's replicas at one stage whose details it publishes.
const DETAILED_MAX: usize = 8;

type Reports = Vec<(PartitionId, DamageReport)>;

impl PartitionReports {
    /// Reports this node's replicas, and requests a health check when the reports of all nodes change.
    pub(in crate::node) async fn follow_damage(self: Arc<Self>) {
        let mut published = Reports::new();
        let mut known = Vec::new();
        loop {
            upkeep::pause(CHECK_EVERY).await;
            let own = self.own_damage();
            if own != published && self.publish_damage(&own) {
                published = own;
            }
            let reasons = self.collect_damage();
            if reasons != known {
                known = reasons;
                self.view.health.request_check();
            }
        }
    }

    /// Returns a reason for each node and stage, and passes the partitions on to the replication.
    pub(super) fn collect_damage(&self) -> Vec<Reason> {
        let Some(snapshot) = self.view.snapshots.newest() else { return Vec::new() };
        let mut groups = BTreeMap::<(NodeName, Stage), Reports>::new();
        let mut damage = ClusterDamage::default();
        for message in self.hub.current(&topic(TOPIC)).iter().filter(|it| snapshot.names(&it.publisher)) {
            let reports = decode_report(message, |reports: &Reports| reports.len() <= REPORTED_MAX);
            for (partition, report) in reports.into_iter().flatten() {
                let counts =
                    snapshot.assignment(partition).is_some_and(|it| it.is_in_sync(&message.publisher.node));
                damage.counted.extend(counts.then_some(partition));
                damage.lost.extend((report.stage == Stage::Lost).then_some(partition));
                groups
                    .entry((message.publisher.node.clone(), report.stage))
                    .or_default()
                    .push((partition, report));
            }
        }
        self.replication.repairs().handle_cluster_damage(damage);

        let reason = |((node, stage), reports): ((NodeName, Stage), Reports)| {
            let leads =
                |partition| snapshot.primary_of(partition).is_some_and(|(primary, _)| primary.node == node);
            let fails_requests =
                stage != Stage::Repairing && reports.iter().any(|(partition, _)| leads(*partition));
            let troubled = Troubled { partitions: reports.len() as u64, first: reports[0].0 };
            let details = reports
                .iter()
                .take(DETAILED_MAX)
                .map(|(partition, it)| format!("in {partition} {}", it.detail));
            Reason::TablesDamaged { node, stage, troubled, details: details.collect(), fails_requests }
        };
        groups.into_iter().map(reason).collect()
    }

    fn own_damage(&self) -> Reports {
        let mut reports: Reports =
            self.replication.repairs().damage_reports().into_iter().take(REPORTED_MAX).collect();
        let mut counts = BTreeMap::<Stage, usize>::new();
        for (_, report) in &mut reports {
            let count = counts.entry(report.stage).or_default();
            *count += 1;
            if *count > DETAILED_MAX {
                report.detail.clear();
            }
        }
        reports
    }

    /// Returns whether the report was published.
    fn publish_damage(&self, own: &Reports) -> bool {
        if own.is_empty() {
            self.hub.release(&topic(TOPIC));
            return true;
        }
        let published = self.hub.retain(&topic(TOPIC), codec::pack(own));
        published
            .inspect_err(|error| tracing::warn!(%error, "report about damaged replicas not published"))
            .is_ok()
    }
}
