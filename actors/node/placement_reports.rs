//! Reports on what this node can't run: to the leader, which places partitions elsewhere, and to the overseer.
//!
//! ```text
//!  workers that don't start ─▶ topic `failed-starts` ─▶ every node: AssignmentCoordinator
//!  kinds that a member lacks, by the snapshot ────────▶ Overseer, if calls fail
//! ```

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tumen_core::SortedMap;
use tumen_core::cluster::failed_starts::{FailedStarts, Report, Reports, Whereabouts, WorkerId};
use tumen_core::cluster::feature::Feature;
use tumen_core::cluster::member::{Member, Status};
use tumen_core::cluster::programs::{PartitionKind, Programs};
use tumen_core::cluster::snapshot::Snapshot;
use tumen_core::cluster::topics::Topic;
use tumen_core::entities::WORKER_KIND;
use tumen_core::ids::{GroupId, Kind, PartitionId};
use tumen_core::supervision::{ActorName, Role, Trouble};

use super::parts::NodeParts;
use crate::cluster::assignment_coordinator::AssignmentCoordinatorMsg;
use crate::names::has_children_for_others;
use crate::opaque::Opaque;
use crate::supervision::Reported;
use crate::{codec, transport, upkeep};

/// Interval between checks.
const CHECK_EVERY: Duration = Duration::from_millis(250);

/// Runs the checks until the node stops.
pub(super) async fn follow(parts: Arc<Opaque<NodeParts>>) {
    let mut starts = StartReports::default();
    let mut lacks = LackReports::default();
    let mut checked = None;
    let mut ticks = upkeep::Ticks::every(CHECK_EVERY);
    loop {
        ticks.tick().await;
        let Some(snapshot) = parts.view.snapshots.newest() else { continue };
        starts.refresh(&parts, &snapshot);
        let is_new = checked.replace(snapshot.hash) != Some(snapshot.hash);
        if is_new {
            lacks.refresh(&parts, &snapshot);
        }
        report_moved_children(&parts, &snapshot, is_new);
    }
}

/// Lets the leader remove the leaving members whose children have moved. An earlier removal would end their handlers.
fn report_moved_children(parts: &NodeParts, snapshot: &Snapshot, is_new: bool) {
    // The check scans all names, so only the leader makes it.
    let is_leader = parts.view.leader().as_ref() == Some(&parts.id.node);
    let leaving = || snapshot.members.iter().filter(|member| is_leader && member.status == Status::Leaving);
    if is_new || leaving().next().is_some() {
        let table = parts.runtime.names.table();
        let moved = leaving().map(Member::id).filter(|id| !has_children_for_others(table, snapshot, id));
        parts
            .runtime
            .ports
            .coordinator
            .cast(AssignmentCoordinatorMsg::ChildrenMoved(moved.cloned().collect()));
    }
}

/// The members' reports about workers that don't start, this node's included.
pub(super) fn failed_starts(parts: &NodeParts, snapshot: &Snapshot) -> Reports {
    let mut reports = Reports::new();
    for message in parts.hub.current(&topic()) {
        if snapshot.names(&message.publisher)
            && let Ok(report) = codec::decode(&message.body, transport::CONTROL_LEN_MAX)
        {
            reports.insert(message.publisher.clone(), report);
        }
    }
    reports
}

fn topic() -> Topic {
    Topic::new("failed-starts").expect("a short name")
}

/// The exchange of reports about workers that don't start.
#[derive(Default)]
struct StartReports {
    own: FailedStarts,
    /// The last error of each kind.
    errors: SortedMap<Kind, String>,
    published: Report,
    had_reports: bool,
    /// The kinds whose partitions have left. Their workers no longer exist, and can't report themselves.
    troubles: SortedMap<Kind, Reported>,
    is_trial_requested: Arc<AtomicBool>,
}

impl StartReports {
    fn refresh(&mut self, parts: &NodeParts, snapshot: &Snapshot) {
        let mut reports = failed_starts(parts, snapshot);
        reports.remove(&parts.id);
        self.check_own(parts, snapshot, &reports);
        self.publish(parts, &topic());
        self.report_troubles(parts);
        if !self.published.workers.is_empty() {
            reports.insert(parts.id.clone(), self.published.clone());
        }
        // A restarted coordinator has no reports, so they are repeated.
        if std::mem::replace(&mut self.had_reports, !reports.is_empty()) || self.had_reports {
            parts.runtime.ports.coordinator.cast(AssignmentCoordinatorMsg::FailedStarts(reports));
        }
    }

    fn check_own(&mut self, parts: &NodeParts, snapshot: &Snapshot, others: &Reports) {
        let mut failing = BTreeSet::new();
        for (kind, errors) in &parts.runtime.progress.borrow().failed_starts {
            let users = errors.keys().filter(|partition| partition.group == GroupId::Users);
            failing
                .extend(users.map(|partition| WorkerId { kind: kind.clone(), partition: partition.index }));
            self.errors.extend(errors.values().next().map(|error| (kind.clone(), error.clone())));
        }
        let whereabouts = |worker: &WorkerId| {
            let partition = PartitionId::user(worker.partition);
            if snapshot.primary_of(partition).is_none_or(|(primary, _)| *primary != parts.id) {
                Whereabouts::Elsewhere
            } else if parts.runtime.worker_table.slot(partition).is_some_and(|slot| slot.runs(&worker.kind)) {
                Whereabouts::Running
            } else {
                Whereabouts::Undecided
            }
        };
        if self.is_trial_requested.swap(false, Ordering::Relaxed) {
            self.own.handle_trial_request();
        }
        self.own.handle_check(parts.clock.now(), &failing, whereabouts, others);
    }

    fn publish(&mut self, parts: &NodeParts, topic: &Topic) {
        let report = self.own.report();
        if report == self.published {
            return;
        }
        if report.workers.is_empty() {
            parts.hub.release(topic);
        } else if let Err(error) = parts.hub.retain(topic, codec::pack(&report)) {
            return tracing::debug!(%error, "report about failed starts not published, retrying");
        }
        if let Some(partition) = report.trial
            && self.published.trial.is_none()
        {
            tracing::info!(partition, "requesting one partition, to try the start of its workers again");
        }
        self.published = report;
    }

    fn report_troubles(&mut self, parts: &NodeParts) {
        let moved = self.own.moved_kinds();
        // A trial that fails is no cure, although its partition is back for a moment.
        self.troubles.retain(|kind, _| {
            moved.contains(kind) || self.published.workers.keys().any(|it| it.kind == *kind)
        });
        for kind in moved {
            self.troubles.entry(kind.clone()).or_insert_with(|| {
                let error = self.errors.get(kind).map_or("", String::as_str);
                let detail = format!("{error}; its partitions have moved to other nodes, and this node tries one again after growing pauses");
                let is_requested = Arc::clone(&self.is_trial_requested);
                let actor = ActorName::new(Role::Worker, kind.as_str(), "");
                let reported = parts.runtime.lease_guard.overseer().report(actor, Trouble::FailsToStart, detail);
                reported.on_restart(move || is_requested.store(true, Ordering::Relaxed))
            });
        }
    }
}

/// The kinds that this node lacks. The first member of this version also reports for those of older versions.
#[derive(Default)]
struct LackReports {
    troubles: Vec<Reported>,
    /// The kinds that the log last named.
    logged: Vec<ActorName>,
}

impl LackReports {
    fn refresh(&mut self, parts: &NodeParts, snapshot: &Snapshot) {
        if !Programs::differ(&snapshot.members) {
            self.troubles.clear();
            self.logged.clear();
            return;
        }

        let programs = Programs::of(&snapshot.members);
        let serving = || snapshot.servers().filter(|member| member.status.may_serve());
        let deputy = serving().find(|member| member.info.has(Feature::Supervision));
        let mut details: SortedMap<ActorName, Vec<String>> = SortedMap::new();
        for member in serving().filter(|member| member.info.weight > 0) {
            let reporter = if member.info.has(Feature::Supervision) { Some(member) } else { deputy };
            if reporter.is_none_or(|reporter| *reporter.id() != parts.id) {
                continue;
            }

            let mut lacking = programs.lacking_on(&member.info);
            if lacking.iter().any(|kind| matches!(kind, PartitionKind::Entity(_))) {
                lacking.retain(|kind| *kind != PartitionKind::Worker(WORKER_KIND));
            }
            for kind in &lacking {
                if let Some(calls) = snapshot.calls_failing_without(member, *kind) {
                    let detail = format!("the program of {} doesn't register it, so {calls}", member.name());
                    details.entry(actor_name(*kind)).or_default().push(detail);
                }
            }
            if *member.id() == parts.id {
                self.log(lacking.into_iter().map(actor_name).collect());
            }
        }

        let overseer = parts.runtime.lease_guard.overseer();
        let report = |(actor, details): (ActorName, Vec<String>)| {
            overseer.report(actor, Trouble::LacksKind, details.join("; "))
        };
        self.troubles = details.into_iter().map(report).collect();
    }

    fn log(&mut self, lacking: Vec<ActorName>) {
        if !lacking.is_empty() && lacking != self.logged {
            let kinds: Vec<&str> = lacking.iter().map(|actor| actor.kind.as_str()).collect();
            tracing::warn!(
                ?kinds,
                "this program lacks kinds that other nodes have, so partitions avoid this node; outside a deploy, register \
                 them, or set `caller` if the node only calls"
            );
        }
        self.logged = lacking;
    }
}

fn actor_name(kind: PartitionKind<'_>) -> ActorName {
    match kind {
        PartitionKind::Worker(name) => ActorName::new(Role::Worker, name, ""),
        PartitionKind::Entity(name) => ActorName::new(Role::Entity, name, ""),
    }
}
