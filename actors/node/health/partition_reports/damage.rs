//! Reports on the topic `damage`: the replicas whose table files have a fault.

use std::collections::BTreeMap;
use std::sync::Arc;

use tumen_core::cluster::health::{Reason, Troubled};
use tumen_core::ids::{NodeName, PartitionId};
use tumen_core::partitions::damage::Stage;

use super::{CHECK_EVERY, PartitionReports, REPORTED_MAX, collect_or_warn};
use crate::cluster::health_monitor::Source;
use crate::maintenance_timer;
use crate::replication::{ClusterDamage, DamageReport};

/// Number of a node's replicas at one stage whose details it publishes.
const DETAILED_MAX: usize = 8;

pub(super) const SOURCE: Source = Source::new("damage");

pub(super) type Reports = Vec<(PartitionId, DamageReport)>;

impl PartitionReports {
    /// Reports this node's replicas, and requests a health check when the reports of all nodes change.
    pub(crate) async fn follow_damage(self: Arc<Self>) {
        loop {
            maintenance_timer::pause(CHECK_EVERY).await;
            self.damage.publish(self.own_damage());
            self.view.health.report(SOURCE, self.collect_damage());
        }
    }

    /// Returns a reason for each node and stage, and passes the partitions on to the replication.
    pub(super) fn collect_damage(&self) -> Vec<Reason> {
        let Some(snapshot) = self.view.snapshots.newest() else { return Vec::new() };
        let mut groups = BTreeMap::<(NodeName, Stage), Reports>::new();
        let mut damage = ClusterDamage::default();
        for (publisher, reports) in collect_or_warn(&self.damage, |it| snapshot.names(it)) {
            if reports.len() > REPORTED_MAX {
                continue;
            }
            for (partition, report) in reports {
                let counts = snapshot.assignment(partition).is_some_and(|it| it.is_in_sync(&publisher.node));
                damage.counted.extend(counts.then_some(partition));
                damage.lost.extend((report.stage == Stage::Lost).then_some(partition));
                groups.entry((publisher.node.clone(), report.stage)).or_default().push((partition, report));
            }
        }
        self.replication.repairs().handle_cluster_damage(damage);

        let reason = |((node, stage), reports): ((NodeName, Stage), Reports)| {
            let leads =
                |partition| snapshot.primary_of(partition).is_some_and(|(primary, _)| primary.node == node);
            let fails_requests =
                stage != Stage::Repairing && reports.iter().any(|(partition, _)| leads(*partition));
            let unhealthy = Troubled { partitions: reports.len() as u64, first: reports[0].0 };
            let details = reports
                .iter()
                .take(DETAILED_MAX)
                .map(|(partition, it)| format!("in {partition} {}", it.detail));
            Reason::TablesDamaged {
                node,
                stage,
                troubled: unhealthy,
                details: details.collect(),
                fails_requests,
            }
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
}
