//! Reports between nodes about the partitions that they are primary of: their health, losses, and replicas that cannot be
//! read. Each kind of report has a topic, which retains every node's last report.
//!
//! ```text
//!  replicas here ─ differ from the snapshot ────────▶ topic `health` ─────▶ every node: HealthMonitor
//!                ─ lost: too few are left ──────────▶ topic `lost` ───────▶ every node: PartitionLost, PartitionFound
//!                ─ of another application version ──▶ topic `unreadable` ─▶ every node: AssignmentCoordinator
//! ```
//!
//! Only a partition's primary knows how many of its replicas are up to date. The snapshot does not show it, because in-sync
//! updates follow the snapshot. A report counts while the snapshot has that primary under the same epoch. A partition that
//! matches the snapshot is not reported, so a cluster at rest sends no reports.

mod conditions;
mod damage;
mod departure;
mod directories;
mod lagging;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use self::departure::OwnDeparture;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tumen_core::MonotonicTime;
use tumen_core::cluster::configuration::Configuration;
use tumen_core::cluster::health::{Reason, Told};
use tumen_core::cluster::membership::member::Status;
use tumen_core::cluster::placement::coordinator::UnreadableReplicas;
use tumen_core::cluster::placement::pins::Pins;
use tumen_core::cluster::placement::snapshot::Snapshot;
use tumen_core::ids::{Epoch, NodeBoot, NodeName, PartitionId};
use tumen_core::partitions::replication::PartitionState;
use tumen_core::sorting::SharedSort;

pub(crate) use self::conditions::nodes_with_read_only_workers;
pub(crate) use self::directories::UnservedDirectories;
use super::events::Event;
use super::retained_report::RetainedReport;
use crate::actor_port::ActorPort;
use crate::clock::Clock;
use crate::cluster::LeaseGuard;
use crate::cluster::assignment_coordinator::AssignmentCoordinatorMsg;
use crate::cluster::health_monitor::{HealthInputs, Source};
use crate::cluster::pubsub::Hub;
use crate::extension::{Extension, HealthReports};
use crate::maintenance_timer;
use crate::node::membership::cluster_view::{ClusterView, LostPartitions};
use crate::replication::Replication;
use crate::restore_pause::RestorePause;

/// Interval between checks for lost partitions, and for unreadable replicas.
const CHECK_EVERY: Duration = Duration::from_millis(250);
/// The most partitions in one node's health report. Partitions in the worst state come first.
const HEALTH_REPORTED_MAX: usize = 8_192;
/// The most partitions in one node's report about lost partitions, and about unreadable replicas.
const REPORTED_MAX: usize = 16_384;
/// A partition counts as found only after it has not been lost for this long. Otherwise a partition that is lost again
/// under the next epoch would be reported as found in between.
const FOUND_AFTER: Duration = Duration::from_secs(2);

/// Report on the topic `health`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct HealthReport {
    /// At most [`HEALTH_REPORTED_MAX`].
    partitions: Vec<(PartitionId, Told)>,
}

/// Report on the topic `lost`.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct LossReport {
    /// At most [`REPORTED_MAX`].
    lost: Vec<(PartitionId, Epoch)>,
}

/// Report on the topic `unreadable`.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct UnreadableReport {
    /// At most [`REPORTED_MAX`].
    partitions: Vec<PartitionId>,
}

/// Publishes this node's reports, and collects those of all nodes.
pub(crate) struct PartitionReports {
    id: NodeBoot,
    clock: Clock,
    view: Arc<ClusterView>,
    replication: Replication,
    restore_pause: RestorePause,
    departure: OwnDeparture,
    directories: UnservedDirectories,
    extension: Option<Box<dyn HealthReports>>,
    health: RetainedReport<HealthReport>,
    lost: RetainedReport<LossReport>,
    unreadable: RetainedReport<UnreadableReport>,
    lagging: RetainedReport<lagging::LaggingReport>,
    damage: RetainedReport<damage::Reports>,
    conditions: Vec<conditions::Condition>,
    replica_problems: [conditions::ReplicaProblem; 2],
    /// True if a replicated worker would reject every change.
    read_only: RetainedReport<bool>,
}

impl PartitionReports {
    pub(crate) fn new(
        id: NodeBoot,
        hub: &Hub,
        view: Arc<ClusterView>,
        replication: Replication,
        lease_guard: &LeaseGuard,
        directories: UnservedDirectories,
        extension: Option<&dyn Extension>,
    ) -> Self {
        let restore_pause = lease_guard.restore_pause().clone();
        let extension = extension.map(|it| it.health_reports(hub, &restore_pause));
        Self {
            departure: OwnDeparture::new(id.clone()),
            id,
            clock: lease_guard.clock(),
            view,
            replication,
            restore_pause,
            directories,
            extension,
            health: RetainedReport::new(hub, "health").warn_on_failure(),
            lost: RetainedReport::new(hub, "lost").warn_on_failure(),
            unreadable: RetainedReport::new(hub, "unreadable").warn_on_failure(),
            lagging: RetainedReport::new(hub, "lagging"),
            damage: RetainedReport::new(hub, "damage").warn_on_failure(),
            conditions: conditions::all(hub),
            replica_problems: conditions::replica_problems(hub),
            read_only: conditions::read_only_reports(hub),
        }
    }

    /// Returns this node's view of the cluster's health, and reports the state of its own partitions.
    pub(crate) fn collect_health(&self, configuration: &Configuration) -> HealthInputs {
        let snapshot = self.view.snapshots.newest();
        let reports = match &snapshot {
            Some(snapshot) => {
                let mut own = self
                    .replication
                    .replicas()
                    .health_reports(snapshot, |node| self.is_rejoining(snapshot, node));
                self.directories.amend_reports(&mut own);
                self.publish_health_report(snapshot, &own);
                self.collect_health_reports(snapshot, own)
            }
            None => BTreeMap::new(),
        };

        let connectivity = self.view.connectivity.current();
        let lost = self.view.lost_partitions.current();
        let leader = self.view.leader.current();
        let leader = match &snapshot {
            Some(snapshot) => connectivity.view(snapshot, &lost).leader(&self.id.node, leader),
            None => leader,
        };

        let restore = self
            .restore_pause
            .restore()
            .map(|it| Reason::RestoreUnfinished { stage: it.stage, source: it.source });
        let restore =
            restore.or_else(|| Some(Reason::RestoreAbandoned { missing: self.restore_pause.abandoned()? }));
        let has_left = snapshot
            .as_ref()
            .is_some_and(|it| self.departure.has_left(it, configuration, connectivity.cut_off));

        // These reasons depend on the snapshot or on the time, so each check computes them again.
        let health = &self.view.health;
        health.record(Source::new("restore"), restore);
        health.record(Source::new("departure"), has_left.then_some(Reason::NodeLeft));
        health.record(conditions::SOURCE, self.conditions());
        health.record(damage::SOURCE, self.collect_damage());
        if let Some(extension) = &self.extension {
            health.record(Source::new("extension"), extension.reasons(self.clock.unix()));
        }

        let pins = snapshot.as_ref().map(|it| Pins::of(configuration, &it.members)).unwrap_or_default();
        let has_pinned_primaries = pins.partitions().next().is_some();

        HealthInputs {
            has_pinned_primaries,
            snapshot,
            has_leader: leader.is_some(),
            has_lease: !connectivity.cut_off,
            reachable: connectivity.reached.clone(),
            lost,
            reports,
            lag_limit: self.replication.lag_max(),
        }
    }

    fn publish_health_report(&self, snapshot: &Snapshot, own: &BTreeMap<PartitionId, Told>) {
        let limit = self.replication.lag_max();
        let differs = |(id, report): &(&PartitionId, &Told)| !report.is_as_planned(snapshot, **id, limit);
        let mut partitions: Vec<(PartitionId, Told)> =
            own.iter().filter(differs).map(|(id, report)| (*id, *report)).collect();
        if partitions.len() > HEALTH_REPORTED_MAX {
            partitions.shared_sort_by_key(|(id, report)| (rank(report.state), *id));
            partitions.truncate(HEALTH_REPORTED_MAX);
        }
        self.health.publish(HealthReport { partitions });
    }

    /// Returns the reports of all primaries, including this node's own.
    fn collect_health_reports(
        &self,
        snapshot: &Snapshot,
        own: BTreeMap<PartitionId, Told>,
    ) -> BTreeMap<PartitionId, Told> {
        let mut reports = BTreeMap::new();
        for (publisher, report) in collect_or_warn(&self.health, |it| *it != self.id) {
            if report.partitions.len() <= HEALTH_REPORTED_MAX {
                add_health_reports(snapshot, &publisher, report.partitions, &mut reports);
            }
        }
        add_health_reports(snapshot, &self.id, own, &mut reports);
        reports
    }

    /// Reports this node's lost partitions, collects the reports of other nodes, and publishes changes as events.
    pub(crate) async fn follow_lost(self: Arc<Self>) {
        let mut own = Vec::new();
        let mut logged = Vec::new();
        let mut published = BTreeMap::new();
        let mut ticks = maintenance_timer::Ticks::every(CHECK_EVERY);

        loop {
            ticks.tick().await;
            let Some(snapshot) = self.view.snapshots.newest() else {
                self.view.lost_partitions.set(LostPartitions::new());
                continue;
            };

            let mut current = self
                .replication
                .replicas()
                .lost_partitions(&snapshot, |node| self.is_rejoining(&snapshot, node));
            current.truncate(REPORTED_MAX);
            if current != own {
                self.lost.publish(LossReport { lost: current.clone() });
                own = current;
            }
            if !own.is_empty() || !logged.is_empty() {
                logged = self.log_lost(&snapshot, &logged);
            }

            let mut lost = LostPartitions::new();
            add_losses(&snapshot, &self.id, &own, &mut lost);
            for (publisher, report) in collect_or_warn(&self.lost, |it| *it != self.id) {
                if report.lost.len() <= REPORTED_MAX {
                    add_losses(&snapshot, &publisher, &report.lost, &mut lost);
                }
            }

            for event in loss_events(self.clock.now(), &lost, &mut published) {
                self.view.events.publish(event);
            }
            let have_directories_changed = self.directories.check(&snapshot, &self.id, self.clock.now());
            if self.view.lost_partitions.set(lost) || have_directories_changed {
                self.view.health.request_check();
            }
        }
    }

    /// Returns whether a member has restarted, and its new boot is connected but not yet in the snapshot.
    fn is_rejoining(&self, snapshot: &Snapshot, node: &NodeName) -> bool {
        let peers = &self.view.peers;
        peers.has_session_with(node)
            && snapshot.member(node.as_str()).is_some_and(|it| !peers.is_connected(it.id()))
    }

    /// Logs a change of the partitions that this node is primary of, and that are lost even once the expected nodes are back.
    /// Returns those partitions. Health reports the others, together with the nodes for which they wait.
    fn log_lost(&self, snapshot: &Snapshot, before: &[(PartitionId, Epoch)]) -> Vec<(PartitionId, Epoch)> {
        let is_expected = |node: &NodeName| {
            let is_away = snapshot.member(node.as_str()).is_some_and(|it| it.status == Status::Away);
            is_away || self.is_rejoining(snapshot, node)
        };
        let mut now = self.replication.replicas().lost_partitions(snapshot, is_expected);
        now.truncate(REPORTED_MAX);

        for (partition, epoch) in now.iter().filter(|one| !before.contains(one)) {
            let replicas =
                self.replication.replicas().report(snapshot, *partition).map(|report| report.copies);
            tracing::error!(
                %partition, %epoch, replicas = ?replicas,
                "partition is lost and not served, too few replicas are left: start a node that has its data, or \
                 continue without the missing entries by `tumen partition accept-loss`"
            );
        }
        for (partition, epoch) in before.iter().filter(|one| !now.contains(one)) {
            tracing::info!(%partition, %epoch, "partition is no longer lost");
        }
        now
    }

    /// Reports the unreadable replicas of this node, and passes the reports of all nodes to the coordinator. Also follows
    /// the extension's reports.
    pub(crate) async fn follow_unreadable(self: Arc<Self>, coordinator: ActorPort<AssignmentCoordinatorMsg>) {
        let mut own = BTreeMap::new();
        let mut reported = UnreadableReplicas::new();
        let mut ticks = maintenance_timer::Ticks::every(CHECK_EVERY);

        loop {
            ticks.tick().await;
            let current = self.replication.repairs().unfit_to_lead();
            if current != own {
                self.report_unreadable(&own, &current);
                own = current;
            }

            let mut all: UnreadableReplicas =
                own.keys().map(|partition| (*partition, self.id.node.clone())).collect();
            let Some(snapshot) = self.view.snapshots.newest() else { continue };
            if self.extension.as_ref().is_some_and(|it| it.refresh(&snapshot, self.clock.unix())) {
                self.view.health.request_check();
            }

            for (publisher, report) in collect_or_warn(&self.unreadable, |_| true) {
                if snapshot.names(&publisher) {
                    let partitions = report.partitions.into_iter().take(REPORTED_MAX);
                    all.extend(partitions.map(|partition| (partition, publisher.node.clone())));
                }
            }

            // Resend the reports, because a restarted coordinator has none.
            if all != reported || !all.is_empty() {
                coordinator.cast(AssignmentCoordinatorMsg::Unreadable(all.clone()));
                reported = all;
            }
        }
    }

    /// Logs and reports a change of the unreadable replicas on this node.
    fn report_unreadable(&self, before: &BTreeMap<PartitionId, String>, now: &BTreeMap<PartitionId, String>) {
        let mut new: Vec<_> = now.iter().filter(|(partition, _)| !before.contains_key(partition)).collect();
        // Damaged replicas have their own log message.
        let unreadable = self.replication.replicas().unreadable();
        new.retain(|(partition, _)| unreadable.contains_key(partition));
        if let Some((partition, reason)) = new.first() {
            tracing::error!(
                %partition, error = reason, replicas = new.len(),
                "this program cannot read replicas that another version of the application wrote: their data is \
                 kept, but not served from this node; start a version that reads them, see \
                 docs/guide/new-versions.md"
            );
        }
        if now.is_empty() {
            tracing::info!("all replicas on this node are readable again");
        }
        let report = UnreadableReport { partitions: now.keys().copied().take(REPORTED_MAX).collect() };
        self.unreadable.publish(report);
    }
}

/// Rank of a state. Worse states have lower ranks.
const fn rank(state: PartitionState) -> u8 {
    match state {
        PartitionState::Lost => 0,
        PartitionState::Stalled => 1,
        PartitionState::Opening => 2,
        PartitionState::Releasing | PartitionState::Serving => 3,
    }
}

/// Returns the well-formed reports of the boots that count, and logs the malformed ones.
fn collect_or_warn<R: PartialEq + Serialize + DeserializeOwned>(
    retained: &RetainedReport<R>,
    counts: impl Fn(&NodeBoot) -> bool,
) -> impl Iterator<Item = (NodeBoot, R)> {
    retained.decode(counts).filter_map(|(publisher, report)| match report {
        Ok(report) => Some((publisher, report)),
        Err(error) => {
            tracing::warn!(from = %publisher, kind = std::any::type_name::<R>(), %error, "malformed partition report dropped");
            None
        }
    })
}

/// Adds a node's reports about the partitions that it is primary of, and ignores the others.
fn add_health_reports(
    snapshot: &Snapshot,
    publisher: &NodeBoot,
    reports: impl IntoIterator<Item = (PartitionId, Told)>,
    all: &mut BTreeMap<PartitionId, Told>,
) {
    let is_primary =
        |(id, report): &(PartitionId, Told)| snapshot.primary_of(*id) == Some((publisher, report.epoch));
    all.extend(reports.into_iter().filter(is_primary));
}

/// Adds a node's reports about the partitions that it is primary of, and ignores the others.
fn add_losses(
    snapshot: &Snapshot,
    publisher: &NodeBoot,
    reports: &[(PartitionId, Epoch)],
    lost: &mut LostPartitions,
) {
    let is_primary = |(partition, epoch): &&(PartitionId, Epoch)| {
        snapshot.primary_of(*partition) == Some((publisher, *epoch))
    };
    lost.extend(reports.iter().filter(is_primary).copied());
}

/// Returns the events to publish. `published` contains the partitions that were published as lost, each with the last time when
/// it was so.
fn loss_events(
    now: MonotonicTime,
    lost: &LostPartitions,
    published: &mut BTreeMap<PartitionId, MonotonicTime>,
) -> Vec<Event> {
    let mut events = Vec::new();
    for (partition, epoch) in lost {
        if published.insert(*partition, now).is_none() {
            events.push(Event::PartitionLost { partition: *partition, epoch: *epoch });
        }
    }
    published.retain(|partition, until| {
        let found = now.since(*until) >= FOUND_AFTER;
        if found {
            events.push(Event::PartitionFound { partition: *partition });
        }
        !found
    });
    events
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_partition_that_is_lost_again_soon_was_not_found_in_between() {
        let at = MonotonicTime::from_millis;
        let partition = PartitionId::user(3);
        let lost = LostPartitions::from([(partition, Epoch(2))]);
        let none = LostPartitions::new();
        let mut published = BTreeMap::new();
        let events = loss_events(at(0), &lost, &mut published);
        assert!(matches!(events[..], [Event::PartitionLost { epoch: Epoch(2), .. }]), "{events:?}");
        assert!(loss_events(at(1_000), &lost, &mut published).is_empty(), "it is known");
        assert!(
            loss_events(at(2_000), &none, &mut published).is_empty(),
            "it may be lost under the next epoch too"
        );
        assert!(
            loss_events(at(2_500), &LostPartitions::from([(partition, Epoch(3))]), &mut published).is_empty()
        );
        assert!(loss_events(at(4_000), &none, &mut published).is_empty());
        let events = loss_events(at(4_500), &none, &mut published);
        assert!(matches!(events[..], [Event::PartitionFound { .. }]), "{events:?}");
        assert!(loss_events(at(9_000), &none, &mut published).is_empty());
    }
}
