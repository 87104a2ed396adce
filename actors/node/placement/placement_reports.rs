//! Reports what this node can't run, both to the leader, which places partitions elsewhere, and to the watchdog.
//!
//! ```text
//!  workers that don't start ─▶ topic `failed-starts` ─▶ every node: AssignmentCoordinator
//!  workers that have started ─▶ topic `starts` ───────▶ the same
//!  kinds that a member lacks, by the snapshot ────────▶ Watchdog, if calls fail
//!  effects may finish in place ─▶ topic `in-place` ───▶ the leader and stopping nodes, which wait until they have ended
//! ```

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tumen_core::SortedMap;
use tumen_core::cluster::deploys::programs::{PartitionKind, Programs};
use tumen_core::cluster::membership::member::{Member, Status};
use tumen_core::cluster::membership::start_marks::Mark;
use tumen_core::cluster::placement::failed_starts::{
    FailedStarts, FailedStartsReport, Reports, Whereabouts, WorkerId,
};
use tumen_core::cluster::placement::snapshot::Snapshot;
use tumen_core::ids::{GroupId, Kind, NodeBoot, PartitionId, Version};
use tumen_core::supervision::{ActorName, Role, Trouble};

use crate::actor_port::ActorPort;
use crate::clock::Clock;
use crate::cluster::assignment_coordinator::AssignmentCoordinatorMsg;
use crate::cluster::pubsub::Hub;
use crate::cluster::snapshots::Snapshots;
use crate::extension::InPlace;
use crate::names::{NameTable, has_children_for_others};
use crate::node::health::retained_report::RetainedReport;
use crate::node::membership::cluster_view::KnownLeader;
use crate::partitions::WorkerTable;
use crate::partitions::partition_manager::SnapshotProgress;
use crate::supervision::{ActorTracker, Reported};
use crate::{maintenance_timer, watch};

const TOPIC: &str = "failed-starts";
pub(crate) const IN_PLACE_TOPIC: &str = "in-place";
/// Interval between checks.
const CHECK_EVERY: Duration = Duration::from_millis(250);

/// The handles that these reports need.
pub(crate) struct PlacementReports {
    pub(crate) id: NodeBoot,
    pub(crate) clock: Clock,
    pub(crate) hub: Hub,
    pub(crate) snapshots: Snapshots,
    pub(crate) leader: KnownLeader,
    pub(crate) has_effects: bool,
    pub(crate) in_place: Arc<InPlace>,
    pub(crate) name_table: NameTable,
    pub(crate) worker_table: WorkerTable,
    pub(crate) progress: watch::Sender<SnapshotProgress>,
    pub(crate) actor_tracker: ActorTracker,
    pub(crate) coordinator: ActorPort<AssignmentCoordinatorMsg>,
}

impl PlacementReports {
    /// Runs until the node stops.
    pub(crate) async fn follow(self) {
        tokio::join!(biased; self.check(), self.follow_starts());
    }

    /// Passes each successful start to the leader immediately, because further moves wait for it.
    async fn follow_starts(&self) {
        let retained: RetainedReport<Version> = RetainedReport::new(&self.hub, "starts");
        let mut reports = retained.changes();
        let mut progress = self.progress.subscribe();
        loop {
            tokio::select! {
                biased;
                Ok(()) = progress.changed() => {
                    let snapshot = self.snapshots.newest();
                    let me = snapshot.as_ref().and_then(|it| it.member(self.id.node.as_str()));
                    let started = progress.borrow().started;
                    if me.is_some_and(|me| me.info.shows(Mark::StartsCanFail)) {
                        retained.publish(started);
                    }
                }
                Some(_) = reports.recv() => {
                    let Some(snapshot) = self.snapshots.newest() else { continue };
                    if self.leader.current().as_ref() == Some(&self.id.node)
                        && let Some(newest) = retained.collect(|it| snapshot.names(it)).map(|(_, it)| it).max()
                    {
                        self.coordinator.cast(AssignmentCoordinatorMsg::Started(newest));
                    }
                }
                else => return,
            }
        }
    }

    async fn check(&self) {
        let mut starts = StartReports::new(&self.hub);
        let mut lacks = LackReports::default();
        let in_place = RetainedReport::new(&self.hub, IN_PLACE_TOPIC);
        let mut checked = None;
        let mut ticks = maintenance_timer::Ticks::every(CHECK_EVERY);
        loop {
            ticks.tick().await;
            let Some(snapshot) = self.snapshots.newest() else { continue };
            starts.refresh(self, &snapshot);
            let is_new = checked.replace(snapshot.hash) != Some(snapshot.hash);
            if is_new {
                lacks.refresh(self, &snapshot);
            }

            in_place.publish(self.may_run_in_place(&snapshot));
            self.report_moved_children(&snapshot, &in_place, is_new);
        }
    }

    /// Returns whether an attempt of an effect runs on this node, or can still begin. A report of only the running
    /// ones could reach the leader after it has removed the node.
    fn may_run_in_place(&self, snapshot: &Snapshot) -> bool {
        if !self.has_effects || self.in_place.is_closed() {
            return false;
        }

        let is_leaving =
            snapshot.member(self.id.node.as_str()).is_some_and(|it| it.status == Status::Leaving);
        let mut primaries = snapshot.partitions().filter_map(|(_, assignment)| snapshot.primary(assignment));
        !is_leaving || primaries.any(|it| *it.id() == self.id) || self.in_place.has_attempts()
    }

    /// Lets the leader remove the leaving members whose children have moved, and whose effects have finished. An
    /// earlier removal would interrupt both.
    fn report_moved_children(&self, snapshot: &Snapshot, in_place: &RetainedReport<bool>, is_new: bool) {
        // The check scans all names, so only the leader makes it.
        let is_leader = self.leader.current().as_ref() == Some(&self.id.node);
        let leaving =
            || snapshot.members.iter().filter(|member| is_leader && member.status == Status::Leaving);
        if is_new || leaving().next().is_some() {
            let table = &self.name_table;
            let has_effects = |id: &NodeBoot| in_place.collect(|it| it == id).next().is_some();
            let moved = leaving()
                .map(Member::id)
                .filter(|id| !has_effects(id) && !has_children_for_others(table, snapshot, id, |_| false));
            self.coordinator.cast(AssignmentCoordinatorMsg::ChildrenMoved(moved.cloned().collect()));
        }
    }
}

/// The members' reports about workers that don't start, this node's included.
pub(crate) fn failed_starts(hub: &Hub, snapshot: &Snapshot) -> Reports {
    let mut reports = Reports::new();
    reports.extend(RetainedReport::new(hub, TOPIC).collect(|it| snapshot.names(it)));
    reports
}

/// The exchange of reports about workers that don't start.
struct StartReports {
    retained: RetainedReport<FailedStartsReport>,
    own: FailedStarts,
    /// The last error of each kind.
    errors: SortedMap<Kind, String>,
    published: FailedStartsReport,
    had_reports: bool,
    /// The kinds whose partitions have left. Their workers no longer exist, and can't report themselves.
    problems: SortedMap<Kind, Reported>,
    is_trial_requested: Arc<AtomicBool>,
}

impl StartReports {
    fn new(hub: &Hub) -> Self {
        Self {
            retained: RetainedReport::new(hub, TOPIC),
            own: FailedStarts::default(),
            errors: SortedMap::new(),
            published: FailedStartsReport::default(),
            had_reports: false,
            problems: SortedMap::new(),
            is_trial_requested: Arc::default(),
        }
    }

    fn refresh(&mut self, node: &PlacementReports, snapshot: &Snapshot) {
        let mut reports = failed_starts(&node.hub, snapshot);
        reports.remove(&node.id);
        self.check_own(node, snapshot, &reports);
        self.publish();
        self.report_problems(node);
        if !self.published.workers.is_empty() {
            reports.insert(node.id.clone(), self.published.clone());
        }
        // Resend the reports, because a restarted coordinator has none.
        if std::mem::replace(&mut self.had_reports, !reports.is_empty()) || self.had_reports {
            node.coordinator.cast(AssignmentCoordinatorMsg::FailedStarts(reports));
        }
    }

    fn check_own(&mut self, node: &PlacementReports, snapshot: &Snapshot, others: &Reports) {
        let mut failing = BTreeSet::new();
        for (kind, errors) in &node.progress.borrow().failed_starts {
            let users = errors.keys().filter(|partition| partition.group == GroupId::Users);
            failing
                .extend(users.map(|partition| WorkerId { kind: kind.clone(), partition: partition.index }));
            self.errors.extend(errors.values().next().map(|error| (kind.clone(), error.clone())));
        }
        let whereabouts = |worker: &WorkerId| {
            let partition = PartitionId::user(worker.partition);
            if snapshot.primary_of(partition).is_none_or(|(primary, _)| *primary != node.id) {
                Whereabouts::Elsewhere
            } else if node.worker_table.slot(partition).is_some_and(|slot| slot.runs(&worker.kind)) {
                Whereabouts::Running
            } else {
                Whereabouts::Undecided
            }
        };
        if self.is_trial_requested.swap(false, Ordering::Relaxed) {
            self.own.handle_trial_request();
        }
        self.own.handle_check(node.clock.now(), &failing, whereabouts, others);
    }

    fn publish(&mut self) {
        let report = self.own.report();
        if report == self.published {
            return;
        }
        if !self.retained.replace((!report.workers.is_empty()).then(|| report.clone())) {
            return;
        }
        if let Some(partition) = report.trial
            && self.published.trial.is_none()
        {
            tracing::info!(partition, "requesting one partition, to try the start of its workers again");
        }
        self.published = report;
    }

    fn report_problems(&mut self, node: &PlacementReports) {
        let moved = self.own.moved_kinds();
        // Keep reporting a kind during a trial start. Its partition is briefly back, but the trial may fail too.
        self.problems.retain(|kind, _| {
            moved.contains(kind) || self.published.workers.keys().any(|it| it.kind == *kind)
        });
        for kind in moved {
            self.problems.entry(kind.clone()).or_insert_with(|| {
                let error = self.errors.get(kind).map_or("", String::as_str);
                let detail = format!("{error}; its partitions have moved to other nodes, and this node tries one again after growing pauses");
                let is_requested = Arc::clone(&self.is_trial_requested);
                let actor = ActorName::new(Role::Worker, kind.as_str(), "");
                let reported = node.actor_tracker.report(actor, Trouble::FailsToStart, detail);
                reported.on_restart(move || is_requested.store(true, Ordering::Relaxed))
            });
        }
    }
}

/// Reports the kinds that this node doesn't have. The first member with this version also reports for members with
/// older versions.
#[derive(Default)]
struct LackReports {
    problems: Vec<Reported>,
    /// The kinds that the log last named.
    logged: Vec<ActorName>,
}

impl LackReports {
    fn refresh(&mut self, node: &PlacementReports, snapshot: &Snapshot) {
        if !Programs::differ(&snapshot.members) {
            self.problems.clear();
            self.logged.clear();
            return;
        }

        let programs = Programs::of(&snapshot.members);
        let serving = || snapshot.servers().filter(|member| member.status.may_serve());
        let mut details: SortedMap<ActorName, Vec<String>> = SortedMap::new();
        for member in serving().filter(|member| member.info.weight > 0 && *member.id() == node.id) {
            let mut lacking = programs.lacking_on(&member.info);
            if lacking.iter().any(|kind| matches!(kind, PartitionKind::Entity(_))) {
                lacking.retain(|kind| *kind != PartitionKind::ENTITY_WORKER);
            }
            for kind in &lacking {
                if let Some(calls) = snapshot.calls_failing_without(member, *kind) {
                    let detail = format!("the program of {} doesn't register it, so {calls}", member.name());
                    details.entry(actor_name(*kind)).or_default().push(detail);
                }
            }
            if *member.id() == node.id {
                self.log(lacking.into_iter().map(actor_name).collect());
            }
        }

        let actor_tracker = &node.actor_tracker;
        let report = |(actor, details): (ActorName, Vec<String>)| {
            actor_tracker.report(actor, Trouble::LacksKind, details.join("; "))
        };
        self.problems = details.into_iter().map(report).collect();
    }

    fn log(&mut self, lacking: Vec<ActorName>) {
        if !lacking.is_empty() && lacking != self.logged {
            let kinds: Vec<&str> = lacking.iter().map(|actor| actor.kind.as_str()).collect();
            tracing::warn!(
                ?kinds,
                "this program is missing kinds that other nodes have, so partitions avoid this node; outside a deploy, register \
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
