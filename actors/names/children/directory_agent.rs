//! The actor that makes the nodes run the children that a directory has recorded. It runs alongside the directory's
//! primary.
//!
//! ```text
//!  NameTable ─── committed steps ───▶ StartCommands (core) ─ Send ─▶ DistributedSupervisor of a node ─ reports ─┐
//!  snapshots ─────── members ───────▶       │   ▲───────────────────────────────────────────────────────────────┘
//!                                           └ Commit ─▶ the directory's worker ─▶ log
//! ```

use std::collections::VecDeque;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use ractor::{Actor, ActorProcessingErr, ActorRef, ActorStatus};
use tokio::sync::oneshot;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;
use tumen_core::MonotonicTime;
use tumen_core::cluster::membership::labels::NodeTraits;
use tumen_core::cluster::membership::member::child_kinds_of;
use tumen_core::cluster::placement::snapshot::Snapshot;
use tumen_core::ids::{Kind, NodeBoot};
use tumen_core::names::Directory;
use tumen_core::names::children::commands::{Action, Config, MemberFacts, StartCommands};
use tumen_core::names::children::placement_registry::PlacementRegistry;
use tumen_core::names::children::running_children::CommandBatch;
use tumen_core::names::registry::directory::Change;
use tumen_core::partitions::fence::Fence;

use super::child_problems::ChildProblems;
use super::handovers::Handovers;
use super::roll_call::RollCall;
use super::supervision_link::{DirectoryAgentMsg, SupervisionLink, SupervisionMessage};
use crate::alarm::Alarm;
use crate::calls::delivery::Delivery;
use crate::calls::invariant_monitor::InvariantMonitor;
use crate::clock::Clock;
use crate::cluster::LeaseGuard;
use crate::names::delivery::messenger::Messenger;
use crate::names::registry::directory_worker::{encode_body, log_message};
use crate::names::registry::table::{NameTable, Step};
use crate::partitions::{Router, WorkerTable};
use crate::{maintenance_timer, task};

/// Number of steps (committed log entries) that can wait for the agent. If the agent falls further behind, it restarts
/// from the directory's current contents.
const STEPS_MAX: usize = 65_536;
/// Number of steps that the agent applies before it acts on them together.
const STEPS_TOGETHER_MAX: usize = 256;
/// Maximum number of changes in one log request.
const CHANGES_MAX: usize = 256;
/// Maximum wait until a change is logged.
const LOG_WITHIN: Duration = Duration::from_secs(5);
/// Interval between checks whether the arbiter's copy is restored.
const CHECK_RESTORE_EVERY: Duration = Duration::from_millis(20);
/// Maximum number of commands in a batch. This many fit into one message even with the longest arguments.
const BATCH_COMMANDS_MAX: usize = 128;

/// The parts of a node that its distributed supervisor and its agents use. Cheap to clone.
#[derive(Clone)]
pub(crate) struct SupervisionContext {
    pub(crate) link: Arc<SupervisionLink>,
    pub(crate) table: NameTable,
    pub(crate) placements: PlacementRegistry,
    pub(crate) router: Router,
    pub(crate) worker_table: WorkerTable,
    pub(crate) lease_guard: LeaseGuard,
    pub(crate) clock: Clock,
    pub(crate) roll_call: RollCall,
    pub(crate) handovers: Arc<Handovers>,
    pub(crate) messenger: Messenger,
    pub(crate) invariant_monitor: InvariantMonitor,
}

/// The agent of one directory under one epoch.
pub struct DirectoryAgent {
    context: SupervisionContext,
    fence: Fence,
}

/// The state machine, and the committed contents of its directory.
struct Active {
    commands: StartCommands,
    directory: Directory,
}

/// State of the agent.
pub struct DirectoryAgentState {
    snapshot: Arc<Snapshot>,
    /// Set once the agent has begun.
    active: Option<Active>,
    queued_steps: StepQueue,
    alarm: Alarm,
    problems: ChildProblems,
    _opening: AbortOnDropHandle<()>,
}

/// Steps that wait for the agent. While the queue isn't empty, a [`DirectoryAgentMsg::Steps`] is in flight.
type StepQueue = Arc<Mutex<VecDeque<Arc<Step>>>>;

/// Logs where a child is started, and why it needs another start.
fn log_placement(change: &Change) {
    match change {
        Change::Assigned { name, node, .. } => tracing::debug!(%name, %node, "child placed"),
        Change::Unassigned { name, reason, .. } => {
            tracing::debug!(%name, %reason, "child exited, selecting a node for its next start");
        }
        _ => {}
    }
}

impl DirectoryAgent {
    /// Creates the agent for a directory whose primary is this boot.
    pub(crate) const fn new(context: SupervisionContext, fence: Fence) -> Self {
        Self { context, fence }
    }

    fn now(&self) -> MonotonicTime {
        self.context.clock.now()
    }

    /// Starts with the directory's contents on this node, all of which are committed.
    fn begin(&self, myself: &ActorRef<DirectoryAgentMsg>, state: &mut DirectoryAgentState) {
        state.queued_steps = StepQueue::default();
        let forwarder = StepForwarder { agent: myself.clone(), queue: Arc::clone(&state.queued_steps) };
        let follower = move |step: &Arc<Step>| forwarder.forward(step);
        let contents = self.context.table.follow(self.fence.partition, Box::new(follower));
        let Some((directory, position)) = contents else { return };
        if position.epoch != self.fence.epoch {
            tracing::debug!(partition = %self.fence.partition, "newer primary found, directory agent stops");
            return myself.stop(None);
        }

        let directory = directory.indexed();
        let config = Config { batch_commands_max: BATCH_COMMANDS_MAX, ..Config::default() };
        let now = self.now();
        let Fence { partition, epoch, .. } = self.fence;
        let placements = self.context.placements.clone();
        let mut commands = StartCommands::new(now, partition, epoch, config, placements, &directory);

        let facts = member_facts(&state.snapshot);
        let actions = commands.handle_members(now, &directory, state.snapshot.version, facts);
        self.context.table.offer_chooser(partition, commands.chooser());
        state.active = Some(Active { commands, directory });
        self.perform(myself, state, actions);
    }

    fn perform(
        &self,
        myself: &ActorRef<DirectoryAgentMsg>,
        state: &mut DirectoryAgentState,
        actions: Vec<Action>,
    ) {
        if let Some(Active { commands, directory }) = &mut state.active {
            state.problems.update(commands, directory);
        }

        let mut changes = Vec::new();
        let mut wake = None;
        for action in actions {
            match action {
                Action::Commit(change) => {
                    log_placement(&change);
                    changes.push(change);
                }
                Action::Send { to, batch } => self.send(to, batch),
                Action::WakeAt(at) => wake = Some(at),
                Action::DefaultPlacementUsed { name, reason } => {
                    tracing::warn!(%name, error = %reason, "placement failed, child placed by its name instead");
                }
            }
        }

        while !changes.is_empty() {
            let rest = changes.split_off(changes.len().min(CHANGES_MAX));
            self.log(myself, std::mem::replace(&mut changes, rest));
        }

        let Some(wait) = wake.map(|at| self.context.clock.until(at)) else { return };
        if state.active.as_ref().is_some_and(|active| active.commands.awaits_only_audits(self.now())) {
            state.alarm.set_on_maintenance_timer(wait);
        } else {
            state.alarm.set(Some(Instant::now() + wait));
        }
    }

    /// Sends commands to a node. They may be lost; commands without a report are sent again.
    fn send(&self, to: NodeBoot, batch: CommandBatch) {
        let Some(cluster) = self.context.link.cluster() else { return };
        self.context.link.send(&to.clone(), SupervisionMessage::Commands { cluster, to, batch });
    }

    /// Tells the directory's worker to log changes, in the given order.
    fn log(&self, myself: &ActorRef<DirectoryAgentMsg>, changes: Vec<Change>) {
        let slot = self.context.worker_table.slot(self.fence.partition);
        let slot = slot.filter(|slot| slot.fence() == self.fence && slot.is_open());
        let (done, reply) = oneshot::channel();
        let deadline = Instant::now() + LOG_WITHIN;
        let delivery = Delivery::local(log_message(), encode_body(&changes), deadline, None, done);
        if let Some(mailbox) = slot.as_ref().and_then(|slot| slot.workers().first()) {
            // If the mailbox is full, the dropped delivery reports the failure.
            drop(mailbox.deliver(vec![delivery]));
        }

        let myself = myself.clone();
        task::spawn(async move {
            let reply = tokio::time::timeout_at(deadline, reply).await;
            if !matches!(reply, Ok(Ok(result)) if result.clone().into_reply().is_ok()) {
                drop(myself.cast(DirectoryAgentMsg::CommitFailed(changes)));
            }
        });
    }
}

/// Forwards a directory's steps to an agent. Dropping it informs the agent that no further steps will arrive.
struct StepForwarder {
    agent: ActorRef<DirectoryAgentMsg>,
    queue: StepQueue,
}

impl StepForwarder {
    fn forward(&self, step: &Arc<Step>) -> ControlFlow<()> {
        let mut queue = self.queue.lock();
        let is_ended = match queue.len() {
            0 => self.agent.cast(DirectoryAgentMsg::Steps).is_err(),
            // An agent that has stopped never empties its queue.
            len => len >= STEPS_MAX || self.agent.get_status() >= ActorStatus::Stopping,
        };
        if is_ended {
            return ControlFlow::Break(());
        }
        queue.push_back(Arc::clone(step));
        ControlFlow::Continue(())
    }
}

impl Drop for StepForwarder {
    fn drop(&mut self) {
        // The agent may have stopped.
        drop(self.agent.cast(DirectoryAgentMsg::StepsMissed));
    }
}

/// Takes the next steps out of the agent's queue.
fn take_steps(agent: &ActorRef<DirectoryAgentMsg>, queue: &StepQueue) -> Vec<Arc<Step>> {
    let mut queue = queue.lock();
    if queue.len() > STEPS_TOGETHER_MAX {
        // The agent may be stopping.
        drop(agent.cast(DirectoryAgentMsg::Steps));
    }
    let count = queue.len().min(STEPS_TOGETHER_MAX);
    queue.drain(..count).collect()
}

/// Facts about the members of a snapshot that matter for placing children.
pub(crate) fn member_facts(snapshot: &Snapshot) -> Vec<MemberFacts> {
    let facts = snapshot.members.iter().map(|member| {
        let mut kinds: Vec<Kind> =
            child_kinds_of(&member.info).filter_map(|name| Kind::new(name).ok()).collect();
        kinds.sort();
        MemberFacts {
            node: member.id().clone(),
            weight: member.info.weight,
            kinds,
            traits: NodeTraits::from(&member.info),
            serves: member.status.may_serve(),
            accepts_children: member.status.may_lead(),
            unbalanced_kinds: member.info.unbalanced_kinds(),
        }
    });
    facts.collect()
}

#[cfg_attr(feature = "async-trait", ractor::async_trait)]
impl Actor for DirectoryAgent {
    type Msg = DirectoryAgentMsg;
    type State = DirectoryAgentState;
    type Arguments = Arc<Snapshot>;

    async fn pre_start(
        &self,
        myself: ActorRef<Self::Msg>,
        snapshot: Arc<Snapshot>,
    ) -> Result<Self::State, ActorProcessingErr> {
        let positions = self.context.table.positions(self.fence.partition);
        let mut positions = positions.ok_or("no such directory")?;
        let fence = self.fence;
        let alarm = Alarm::new(myself.clone(), || DirectoryAgentMsg::Wake);
        let problems = ChildProblems::new(self.context.lease_guard.actor_tracker().clone(), myself.clone());

        let roll_call = self.context.roll_call.clone();
        let table = self.context.table.clone();
        let first_snapshot = Arc::clone(&snapshot);
        let opening = task::spawn(async move {
            // The opening entry of this epoch is in the table, so all entries before it are committed.
            if positions.wait_for(|known| known.epoch >= fence.epoch).await.is_ok() {
                roll_call.run(&first_snapshot, fence).await;
                // A start may read the names and the metadata of any directory.
                while table.awaits_copy() {
                    maintenance_timer::sleep(CHECK_RESTORE_EVERY).await;
                }
                drop(myself.cast(DirectoryAgentMsg::Begin));
            }
        });
        Ok(DirectoryAgentState {
            snapshot,
            active: None,
            queued_steps: Arc::default(),
            alarm,
            problems,
            _opening: AbortOnDropHandle::new(opening),
        })
    }

    async fn handle(
        &self,
        myself: ActorRef<Self::Msg>,
        message: Self::Msg,
        state: &mut Self::State,
    ) -> Result<(), ActorProcessingErr> {
        let now = self.now();
        if let DirectoryAgentMsg::Snapshot(snapshot) = &message
            && snapshot.version > state.snapshot.version
        {
            state.snapshot = Arc::clone(snapshot);
        }
        if matches!(message, DirectoryAgentMsg::Wake) {
            state.alarm.handle_received();
        }

        let Some(Active { commands, directory }) = &mut state.active else {
            if matches!(message, DirectoryAgentMsg::Begin) {
                self.begin(&myself, state);
            }
            return Ok(());
        };

        let actions = match message {
            DirectoryAgentMsg::Begin => Vec::new(),
            DirectoryAgentMsg::Steps => {
                for step in take_steps(&myself, &state.queued_steps) {
                    self.context.table.counters().count_restarts(&step);
                    for change in &step.changes {
                        state.problems.count(directory, change);
                        directory.apply(change);
                        commands.record_applied(now, directory, change);
                    }
                }
                commands.handle_tick(now, directory)
            }
            DirectoryAgentMsg::StepsMissed => {
                state.active = None;
                state.problems.clear();
                drop(myself.cast(DirectoryAgentMsg::Begin));
                Vec::new()
            }
            DirectoryAgentMsg::Snapshot(_) => {
                let facts = member_facts(&state.snapshot);
                let actions = commands.handle_members(now, directory, state.snapshot.version, facts);
                self.context.table.offer_chooser(self.fence.partition, commands.chooser());
                actions
            }
            DirectoryAgentMsg::Reports(from, reports) => {
                let mut actions = Vec::new();
                for report in reports {
                    actions.extend(commands.handle_report(now, directory, &from, report));
                }
                actions
            }
            DirectoryAgentMsg::CommitFailed(changes) => {
                changes.iter().for_each(|change| commands.handle_commit_failed(now, change));
                commands.handle_tick(now, directory)
            }
            DirectoryAgentMsg::Moves(orders) => {
                orders.into_iter().flat_map(|order| commands.handle_move(directory, order)).collect()
            }
            DirectoryAgentMsg::Restart(name) => commands.handle_restart(now, directory, &name),
            DirectoryAgentMsg::Wake => commands.handle_tick(now, directory),
        };

        self.perform(&myself, state, actions);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::mpsc;
    use tumen_core::partitions::identity::LogPosition;

    use super::*;

    /// Stands in for the agent, and passes its messages on.
    struct Probe(mpsc::UnboundedSender<DirectoryAgentMsg>);

    #[cfg_attr(feature = "async-trait", ractor::async_trait)]
    impl Actor for Probe {
        type Msg = DirectoryAgentMsg;
        type State = ();
        type Arguments = ();

        async fn pre_start(&self, _: ActorRef<Self::Msg>, (): ()) -> Result<(), ActorProcessingErr> {
            Ok(())
        }

        async fn handle(
            &self,
            _: ActorRef<Self::Msg>,
            message: Self::Msg,
            (): &mut (),
        ) -> Result<(), ActorProcessingErr> {
            Ok(self.0.send(message)?)
        }
    }

    #[tokio::test]
    async fn steps_arrive_in_batches_until_the_queue_is_full_or_the_agent_has_stopped() {
        let (sender, mut messages) = mpsc::unbounded_channel();
        let (agent, ended) = Actor::spawn(None, Probe(sender), ()).await.unwrap();
        let step = Step {
            position: LogPosition::ZERO,
            changes: vec![],
            claims: vec![],
            meta: vec![],
            events: vec![],
        };
        let queue = StepQueue::default();
        let step = Arc::new(step);
        let forwarder = StepForwarder { agent: agent.clone(), queue: Arc::clone(&queue) };
        assert!((0..STEPS_MAX).all(|_| forwarder.forward(&step).is_continue()));
        assert!(forwarder.forward(&step).is_break());
        for _ in 0..STEPS_MAX / STEPS_TOGETHER_MAX {
            assert!(matches!(messages.recv().await, Some(DirectoryAgentMsg::Steps)));
            assert_eq!(take_steps(&agent, &queue).len(), STEPS_TOGETHER_MAX);
        }
        agent.cast(DirectoryAgentMsg::Wake).unwrap();
        assert!(matches!(messages.recv().await, Some(DirectoryAgentMsg::Wake)), "no message is left over");

        assert!(forwarder.forward(&step).is_continue());
        agent.stop(None);
        ended.await.unwrap();
        assert!(forwarder.forward(&step).is_break());
    }
}
