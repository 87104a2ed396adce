//! Reports between nodes about the projections that they run. A topic retains every node's last report.
//!
//! A node can't know that its program should have a projection. Only the reports of the others show that.

use std::time::Duration;

use parking_lot::Mutex;
use tumen_actors::cluster::pubsub::Hub;
use tumen_actors::node::health::retained_report::RetainedReport;
use tumen_core::cluster::health::Reason;
use tumen_core::cluster::membership::member::Member;
use tumen_core::cluster::membership::start_marks::Mark;
use tumen_core::cluster::placement::snapshot::Snapshot;
use tumen_core::entities::projections::{Missing, short_name};
use tumen_core::{GroupId, NodeBoot, NodeName, UnixMillis};

use crate::kind::EntityKinds;

/// Age at which a waiting message or change is stuck. A failover takes far less.
pub(crate) const STUCK_AFTER: Duration = Duration::from_secs(30);

/// The name of each projection of a node. A stuck one has the time of its oldest unread change.
type Report = Vec<(String, Option<UnixMillis>)>;

pub(crate) struct ProjectionReports {
    kinds: EntityKinds,
    retained: RetainedReport<Report>,
    /// The projections that have missed deletions, each with the time of its removal.
    missed_deletions: RetainedReport<Vec<(String, UnixMillis)>>,
    stuck: Mutex<Vec<Stuck>>,
}

#[derive(PartialEq)]
struct Stuck {
    name: String,
    node: NodeName,
    since: UnixMillis,
    is_missing: bool,
}

impl ProjectionReports {
    pub(crate) fn new(kinds: EntityKinds, hub: &Hub) -> Self {
        Self {
            kinds,
            retained: RetainedReport::new(hub, "projections"),
            missed_deletions: RetainedReport::new(hub, "projections.missed"),
            stuck: Mutex::default(),
        }
    }

    /// Publishes this node's report and collects those of the members. Returns true if the reasons have changed.
    pub(crate) fn refresh(&self, snapshot: &Snapshot, now: UnixMillis, are_held: bool) -> bool {
        let is_stuck = |since: &UnixMillis| {
            !are_held && Duration::from_millis(now.0.saturating_sub(since.0)) >= STUCK_AFTER
        };
        let backlogs = &self.kinds.per_node.backlogs;
        let infos = self.kinds.all.iter().flat_map(|kind| &kind.projections);
        let missed = backlogs.missed_deletions();
        // A missed deletion is a change that the projection has not read.
        let stuck_since = |name: &str| {
            let missed_since = missed.iter().find(|(missed, _)| missed == name).map(|(_, since)| *since);
            missed_since.or_else(|| backlogs.lag_of(name).oldest.filter(is_stuck))
        };
        let own = infos.map(|info| (info.name.to_owned(), stuck_since(info.name))).collect();
        if self.retained.publish(own) {
            self.missed_deletions.publish(missed);
        }

        let projects = |member: &Member| member.status.may_serve() && member.info.shows(Mark::Projects);
        let counts = |boot: &NodeBoot| snapshot.members.iter().any(|it| it.id() == boot && projects(it));
        let reports: Vec<_> = self.retained.collect(counts).collect();
        let missing = find_missing(snapshot, &reports, &backlogs.missing(), now);
        backlogs.set_missing(missing.clone());
        backlogs.set_missed_in_cluster(
            self.missed_deletions.collect(counts).flat_map(|(_, missed)| missed).collect(),
        );

        let mut stuck = Vec::new();
        for Missing { name, node, since } in missing.into_iter().filter(|it| is_stuck(&it.since)) {
            stuck.push(Stuck { name, node, since, is_missing: true });
        }
        for (boot, report) in reports {
            for (name, since) in report {
                stuck.extend(since.map(|since| Stuck {
                    name,
                    node: boot.node.clone(),
                    since,
                    is_missing: false,
                }));
            }
        }
        let mut previous = self.stuck.lock();
        std::mem::replace(&mut *previous, stuck) != *previous
    }

    /// The reasons for the health monitor.
    pub(crate) fn reasons(&self, now: UnixMillis) -> Vec<Reason> {
        let reason = |stuck: &Stuck| Reason::ProjectionStuck {
            name: short_name(&stuck.name).to_owned(),
            node: stuck.node.clone(),
            seconds: now.0.saturating_sub(stuck.since.0) / 1000,
            is_missing: stuck.is_missing,
        };
        self.stuck.lock().iter().map(reason).collect()
    }
}

/// Finds each projection that some member has, but a primary doesn't. Those that are already `known` keep their
/// timestamps.
fn find_missing(
    snapshot: &Snapshot,
    reports: &[(NodeBoot, Report)],
    known: &[Missing],
    now: UnixMillis,
) -> Vec<Missing> {
    let mut names: Vec<&String> =
        reports.iter().flat_map(|(_, report)| report).map(|(name, _)| name).collect();
    names.sort_unstable();
    names.dedup();

    let mut missing = Vec::new();
    for member in &snapshot.members {
        let report = reports.iter().find(|(boot, _)| boot == member.id());
        let lacks = |name: &&&String| match report {
            Some((_, report)) => report.iter().all(|(own, _)| own != **name),
            // An older release sends no report, so its projections are unknown unless it has none.
            None => !member.info.shows(Mark::Projects),
        };
        for &name in names.iter().filter(lacks).take_while(|_| leads_entities(snapshot, member)) {
            let node = member.name().clone();
            let since =
                known.iter().find(|it| it.name == *name && it.node == node).map_or(now, |it| it.since);
            missing.push(Missing { name: name.clone(), node, since });
        }
    }
    missing
}

fn leads_entities(snapshot: &Snapshot, member: &Member) -> bool {
    let mut users = snapshot.partitions().filter(|(id, _)| id.group == GroupId::Users);
    users.any(|(_, assignment)| snapshot.primary(assignment).is_some_and(|it| it.id() == member.id()))
}
