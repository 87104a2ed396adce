//! Evaluates the cluster's health periodically, and stores the last assessment for readers.
//!
//! ```text
//!  interval ──────┐                      ┌─▶ Health: the last assessment, read without waiting
//!  new snapshot ──┼─▶ check ─▶ Monitor ──┤
//!  a loss ────────┘           (core)     └─▶ each change, once: log, subscribers
//! ```
//!
//! Other components add their reasons with [`Health::report`], each under its own [`Source`]. A check includes the last
//! reasons of every source.
//!
//! The assessment belongs to the node, and not to this actor. After a crash the actor continues from it, and reports no
//! change twice.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use ractor::{Actor, ActorProcessingErr, ActorRef};
use tokio::sync::Notify;
use tokio::task::AbortHandle;
use tokio_util::task::AbortOnDropHandle;
use tracing::field::display;
use tumen_core::cluster::health::{Assessment, Change, Config, Monitor, Reason, Seen, Status, Told};
use tumen_core::cluster::placement::snapshot::Snapshot;
use tumen_core::ids::{Epoch, Generation, NodeBoot, NodeName, PartitionId};
use tumen_core::supervision::{FailingWork, ProblemReport};
use tumen_core::{MonotonicTime, SortedMap};

use crate::clock::Clock;
use crate::maintenance_timer;
use crate::task;
use crate::watch;

/// Delay after an event, so that related events are evaluated together.
const BATCH_DELAY: Duration = Duration::from_millis(50);

/// A node's information at the time of a check.
#[derive(Clone, Debug, Default)]
pub struct HealthInputs {
    /// The newest snapshot, if the node has one.
    pub snapshot: Option<Arc<Snapshot>>,
    /// True if the node knows the leader.
    pub has_leader: bool,
    /// True if the node has a lease, or has been without one for less time than an election takes.
    pub has_lease: bool,
    /// The boots with which the node has a session, and the node's own boot.
    pub reachable: BTreeSet<NodeBoot>,
    /// The partitions that are lost.
    pub lost: Arc<BTreeMap<PartitionId, Epoch>>,
    /// Reports of the primaries about their partitions.
    pub reports: BTreeMap<PartitionId, Told>,
    /// Number of entries that may wait for other replicas.
    pub lag_limit: u64,
    /// True if an operator or placement by load has pinned some primaries.
    pub has_pinned_primaries: bool,
}

/// Returns the node's present information. `None`: the node is stopping, and needs no further checks.
pub type ReadInputs = Arc<dyn Fn() -> Option<HealthInputs> + Send + Sync>;

/// Receives each change.
pub type ChangeListener = Arc<dyn Fn(Change) + Send + Sync>;

/// Time and result of a check.
pub type CheckResult = (MonotonicTime, Arc<Assessment>);

/// A component that finds health reasons, such as the check of the node's certificate.
///
/// Any crate can define a source. A node identifies its sources by their names, so each needs a name of its own.
#[derive(Clone, Copy, Debug)]
pub struct Source {
    name: &'static str,
    ignores_figures: bool,
}

impl Source {
    /// Creates a source that causes a check whenever its reasons change.
    pub const fn new(name: &'static str) -> Self {
        Self { name, ignores_figures: false }
    }

    /// Creates a source whose numbers and texts change all the time. It causes a check only when a reason appears or
    /// clears, or changes its status.
    pub const fn ignoring_figures(name: &'static str) -> Self {
        Self { name, ignores_figures: true }
    }

    fn has_changed(self, previous: &[Reason], reasons: &[Reason]) -> bool {
        if !self.ignores_figures {
            return previous != reasons;
        }
        let subject = |reason: &Reason| (reason.code(), reason.status(), reason.node().cloned());
        previous.iter().map(subject).ne(reasons.iter().map(subject))
    }
}

/// The last assessment, shared by all readers. Cheap to clone.
#[derive(Clone)]
pub struct Health {
    shared: Arc<HealthParts>,
}

struct HealthParts {
    me: NodeBoot,
    clock: Clock,
    config: Config,
    monitor: Mutex<Monitor>,
    last: watch::Sender<Option<CheckResult>>,
    check_requested: Notify,
    /// The last reasons of each source, by its name.
    sources: Mutex<SortedMap<&'static str, Vec<Reason>>>,
    /// The background work that keeps failing on any member.
    work: Mutex<Vec<FailingWork>>,
    /// The reports of the members that have unhealthy actors.
    actors: Mutex<BTreeMap<NodeName, Arc<ProblemReport>>>,
    /// True for a development node that has seen no other member.
    is_meant_to_be_alone: AtomicBool,
    /// The cluster's intended number of nodes, if that is fewer than the default number of replicas.
    small_size: Option<u32>,
}

impl Health {
    /// Creates the health of a node before its first check.
    pub fn new(
        me: NodeBoot,
        config: Config,
        clock: Clock,
        is_for_development: bool,
        small_size: Option<u32>,
    ) -> Self {
        Self {
            shared: Arc::new(HealthParts {
                me,
                clock,
                config,
                monitor: Mutex::new(Monitor::new(config)),
                last: watch::Sender::default(),
                check_requested: Notify::new(),
                sources: Mutex::default(),
                work: Mutex::default(),
                actors: Mutex::default(),
                is_meant_to_be_alone: AtomicBool::new(is_for_development),
                small_size,
            }),
        }
    }

    /// Returns the last assessment and its age. `None`: there was no check yet.
    pub fn last(&self) -> Option<(Arc<Assessment>, Duration)> {
        let (at, assessment) = self.shared.last.borrow().clone()?;
        Some((assessment, self.shared.clock.now().since(at)))
    }

    /// Subscribes to the results of the checks. A slow subscriber sees only the last one.
    pub fn subscribe(&self) -> watch::Receiver<Option<CheckResult>> {
        self.shared.last.subscribe()
    }

    /// Returns the interval between checks without events.
    pub fn interval(&self) -> Duration {
        self.shared.config.interval
    }

    /// Requests a check soon, because something has changed.
    pub fn request_check(&self) {
        self.shared.check_requested.notify_one();
    }

    /// Replaces the reasons of a source, and requests a check if the source's rule counts that as a change.
    pub fn report(&self, source: Source, reasons: impl IntoIterator<Item = Reason>) {
        if self.replace(source, Vec::from_iter(reasons)) {
            self.request_check();
        }
    }

    /// Replaces the reasons of a source without requesting a check. The next check reads them.
    pub fn record(&self, source: Source, reasons: impl IntoIterator<Item = Reason>) {
        self.replace(source, Vec::from_iter(reasons));
    }

    /// Returns true if the reasons have changed, by the source's rule.
    fn replace(&self, source: Source, reasons: Vec<Reason>) -> bool {
        let mut sources = self.shared.sources.lock();
        let present = sources.entry(source.name).or_default();
        let previous = std::mem::replace(present, reasons);
        source.has_changed(&previous, present)
    }

    /// Returns the last reasons of a source.
    pub fn reasons_of(&self, source: Source) -> Vec<Reason> {
        self.shared.sources.lock().get(source.name).cloned().unwrap_or_default()
    }

    /// Sets the background work that keeps failing, and requests a check if the number of entries or keys has changed.
    pub fn report_work(&self, failing: Vec<FailingWork>) {
        self.record(Source::new("work"), FailingWork::reason(&failing));
        let mut present = self.shared.work.lock();
        if present.iter().map(|it| it.keys.len()).ne(failing.iter().map(|it| it.keys.len())) {
            self.request_check();
        }
        *present = failing;
    }

    /// Returns the background work that keeps failing on any member.
    pub fn failing_work(&self) -> Vec<FailingWork> {
        self.shared.work.lock().clone()
    }

    /// Sets the members' unhealthy actors, and requests a check unless only ages and details have changed.
    pub fn report_actors(&self, reports: BTreeMap<NodeName, Arc<ProblemReport>>) {
        self.record(Source::new("actors"), reports.iter().flat_map(|(node, report)| report.reasons(node)));
        let mut present = self.shared.actors.lock();
        let is_similar = present.keys().eq(reports.keys())
            && present.values().zip(reports.values()).all(|(one, other)| one.resembles(other));
        *present = reports;
        if !is_similar {
            self.request_check();
        }
    }

    /// Returns the reports of the members that have unhealthy actors.
    pub fn actor_reports(&self) -> BTreeMap<NodeName, Arc<ProblemReport>> {
        self.shared.actors.lock().clone()
    }

    /// Performs a check. Returns the changes, and the delay until the next check.
    fn check(&self, inputs: &HealthInputs) -> (Vec<Change>, Duration) {
        let now = self.shared.clock.now();
        let reported: Vec<Reason> = self.shared.sources.lock().values().flatten().cloned().collect();
        let small = inputs.snapshot.as_deref().and_then(|snapshot| self.with_fewer_replicas(snapshot));

        let mut monitor = self.shared.monitor.lock();
        monitor.set_pinned_primaries(inputs.has_pinned_primaries);
        let (assessment, changes) = monitor.look_with(
            &Seen {
                now,
                me: &self.shared.me,
                plan: small.as_ref().or(inputs.snapshot.as_deref()),
                led: inputs.has_leader,
                leased: inputs.has_lease,
                reached: &inputs.reachable,
                lost: &inputs.lost,
                told: &inputs.reports,
                lag_limit: inputs.lag_limit,
            },
            &reported,
        );

        self.shared.last.send_replace(Some((now, assessment)));
        (changes, monitor.next_look())
    }

    /// For a cluster that is meant to be small, returns a snapshot with a lower replica count to assess it against. The
    /// user wants no more replicas than there are nodes, so no replica is missing.
    fn with_fewer_replicas(&self, snapshot: &Snapshot) -> Option<Snapshot> {
        let holders = snapshot.servers().filter(|it| it.info.weight > 0).count() as u32;
        let replicas = self.intended_size(snapshot)?.max(holders);

        let mut small = snapshot.clone();
        for group in &mut small.groups {
            group.spec.replication = group.spec.replication.min(replicas);
        }
        Some(small)
    }

    /// Returns the number of nodes that a deliberately small cluster is meant to have. A development node is meant to
    /// be alone. That stops for good once there is a second member, or after a recovery, which implies that members
    /// were lost.
    fn intended_size(&self, snapshot: &Snapshot) -> Option<u32> {
        let is_alone = snapshot.servers().count() == 1 && snapshot.generation == Generation::ZERO;
        let was_alone = self.shared.is_meant_to_be_alone.fetch_and(is_alone, Ordering::Relaxed);
        if was_alone && is_alone { Some(1) } else { self.shared.small_size }
    }
}

impl fmt::Debug for Health {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Health").field("config", &self.shared.config).finish_non_exhaustive()
    }
}

/// Message to the actor.
#[derive(Clone, Copy, Debug)]
pub enum HealthMonitorMsg {
    /// Perform a check.
    Check,
}

crate::supervision::counted_message!(HealthMonitorMsg);

/// The actor.
pub struct HealthMonitor {
    health: Health,
    read_inputs: ReadInputs,
    listener: ChangeListener,
}

impl HealthMonitor {
    /// Creates the monitor. It reads the node's information with `read_inputs`, stores assessments in `health`, and passes
    /// changes to `listener`.
    pub fn new(health: Health, read_inputs: ReadInputs, listener: ChangeListener) -> Self {
        Self { health, read_inputs, listener }
    }

    /// Logs a change, at error level if its status is critical and no restart explains it.
    fn log_change(change: &Change) {
        let (node, was, status, raised, cleared) = match change {
            Change::Cluster { from, to, raised, cleared } => {
                (None, *from, Some(*to), raised, listed(cleared))
            }
            Change::Node { node, from, to, reasons } => {
                (Some(display(node)), Some(*from), *to, reasons, None)
            }
        };

        // A node is critical until it has joined, and its first assessment doesn't indicate a problem.
        let is_routine = raised.iter().all(is_part_of_restart);
        let is_unexpected = was.is_some() && !is_routine;
        let was = was.map(display);
        let subject = if node.is_some() { "node" } else { "cluster" };
        let reasons = listed(raised);

        match status {
            Some(Status::Critical) if !is_routine => {
                tracing::error!(node, status = "critical", was, reasons, cleared, "{subject} health changed");
            }
            Some(Status::Degraded) if is_unexpected => {
                tracing::warn!(node, status = "degraded", was, reasons, cleared, "{subject} health changed");
            }
            Some(status) => {
                tracing::info!(node, %status, was, reasons, cleared, "{subject} health changed");
            }
            None => tracing::info!(node, was, "unhealthy node is no longer a member"),
        }
    }
}

/// Returns whether a graceful stop or start also causes this reason. After a crash, the separate reason about the node
/// itself triggers the warning.
const fn is_part_of_restart(reason: &Reason) -> bool {
    matches!(
        reason,
        Reason::NoPlan
            | Reason::NotMember
            | Reason::NodeLeft
            | Reason::NodeAway { .. }
            | Reason::CopiesMissing { .. }
            | Reason::CopiesJoining { .. }
            | Reason::PartitionsOpening(_)
    )
}

/// The reasons as one text. `None` if there are none.
fn listed(reasons: &[Reason]) -> Option<String> {
    let texts: Vec<String> = reasons.iter().map(ToString::to_string).collect();
    (!texts.is_empty()).then(|| texts.join("; "))
}

/// State of the actor.
#[derive(Debug)]
pub struct HealthMonitorState {
    next_check: Option<AbortHandle>,
    /// Aborted on drop, because the task may wait forever and a killed actor doesn't run `post_stop`.
    _listening: AbortOnDropHandle<()>,
}

#[cfg_attr(feature = "async-trait", ractor::async_trait)]
impl Actor for HealthMonitor {
    type Msg = HealthMonitorMsg;
    type State = HealthMonitorState;
    type Arguments = ();

    async fn pre_start(
        &self,
        myself: ActorRef<HealthMonitorMsg>,
        (): (),
    ) -> Result<HealthMonitorState, ActorProcessingErr> {
        // The first check follows immediately.
        myself.cast(HealthMonitorMsg::Check)?;
        let health = self.health.clone();
        let listening = task::spawn(async move {
            loop {
                health.shared.check_requested.notified().await;
                tokio::time::sleep(BATCH_DELAY).await;
                if myself.cast(HealthMonitorMsg::Check).is_err() {
                    return;
                }
            }
        });
        Ok(HealthMonitorState { next_check: None, _listening: AbortOnDropHandle::new(listening) })
    }

    async fn handle(
        &self,
        myself: ActorRef<HealthMonitorMsg>,
        HealthMonitorMsg::Check: HealthMonitorMsg,
        state: &mut HealthMonitorState,
    ) -> Result<(), ActorProcessingErr> {
        state.next_check.take().inspect(AbortHandle::abort);
        let Some(inputs) = (self.read_inputs)() else { return Ok(()) };
        let (changes, again) = self.health.check(&inputs);
        for change in changes {
            Self::log_change(&change);
            (self.listener)(change);
        }
        let next_check = task::spawn(async move {
            maintenance_timer::sleep(again).await;
            // If the actor has exited, its next instance performs a check when it starts.
            drop(myself.cast(HealthMonitorMsg::Check));
        });
        state.next_check = Some(next_check.abort_handle());
        Ok(())
    }

    async fn post_stop(
        &self,
        _myself: ActorRef<HealthMonitorMsg>,
        state: &mut HealthMonitorState,
    ) -> Result<(), ActorProcessingErr> {
        state.next_check.take().inspect(AbortHandle::abort);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_source_decides_whether_new_figures_are_a_change() {
        let before = [Reason::DirectoryLow { percent: 80 }];
        let after = [Reason::DirectoryLow { percent: 81 }];
        assert!(Source::new("test").has_changed(&before, &after));
        assert!(!Source::new("test").has_changed(&before, &before));

        let source = Source::ignoring_figures("test");
        assert!(!source.has_changed(&before, &after));
        assert!(source.has_changed(&before, &[]));
        assert!(source.has_changed(&before, &[Reason::NoLease]));
    }
}
