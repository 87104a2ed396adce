//! Runs the children that the directories place on this node, and the agents of the directories that this node leads.
//!
//! ```text
//!  commands ─▶ RunningChildren (core) ─ Spawn, Stop ─▶ ChildActor × n
//!  reports ◀──────────┘   ▲──────────── started, ended ────┘
//!
//!  snapshot ─▶ DirectoryAgent × directories led here
//! ```
//!
//! The record of running children (`RunningChildren`) belongs to the node, so a restarted supervisor still knows the
//! commands that it has received. The children themselves exit with the supervisor, and their directories restart them.

mod child_tasks;
mod offers;
mod strays;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use ractor::{Actor, ActorId, ActorProcessingErr, ActorRef, SupervisionEvent};
use tokio::sync::oneshot;

use tokio::time::Instant;

use tumen_core::SortedMap;
use tumen_core::cluster::placement::snapshot::Snapshot;
use tumen_core::ids::{GroupId, PartitionId};
use tumen_core::names::children::running_children::{
    Action, ChildCommand, ChildStartError, CommandBatch, InstanceId, NodeReport, RunningChildren,
};
use tumen_core::names::{Name, Reason, Specification, directory_of};
use tumen_core::partitions::fence::Fence;
use tumen_core::supervision::Exit;

use self::child_tasks::ChildTasks;
use super::child::{
    ChildActor, ChildControl, ChildFactory, ChildInbox, ChildKinds, ChildMsg, ChildStartInfo,
    InstanceOutcome, NodeDeadline, actor_name,
};
use super::child_reports::ReportSender;
use super::directory_agent::{DirectoryAgent, SupervisionContext};
use super::supervision_link::{DirectoryAgentMsg, DistributedSupervisorMsg, SupervisionLink};
use crate::actor_port::ActorPort;
use crate::calls::inbox;
use crate::maintenance_timer;
use crate::names::registry::local_actors::{LocalActor, LocalActors};
use crate::names::registry::pending_reclaims::PendingReclaims;
use crate::supervision::StopSignal;
use crate::task;
use crate::tasks::Tasks;

/// Interval at which unacknowledged messages are resent.
const RESEND_EVERY: Duration = Duration::from_millis(500);
/// Interval at which the running children are compared with their directories.
const CHECK_INSTANCES_EVERY: Duration = Duration::from_secs(2);
/// Delay before a failed agent is restarted.
const AGENT_RESTART_AFTER: Duration = Duration::from_millis(100);

/// Called when this node's names and children match a snapshot.
pub(crate) type AppliedCallback = Arc<dyn Fn(&Arc<Snapshot>) + Send + Sync>;

/// The actor that supervises this node's children. Its clones share the record of running children.
#[derive(Clone)]
pub struct DistributedSupervisor {
    shared: Arc<SupervisorParts>,
}

struct SupervisorParts {
    running_children: Arc<Mutex<RunningChildren>>,
    kinds: ChildKinds,
    actors: LocalActors,
    reclaims: Arc<PendingReclaims>,
    link: Arc<SupervisionLink>,
    context: SupervisionContext,
    on_applied: AppliedCallback,
    /// True if each side of a network partition keeps serving.
    each_side_serves: bool,
    node_deadline: NodeDeadline,
    /// The children of the supervisor's present run.
    child_tasks: Mutex<ChildTasks>,
}

struct Instance {
    inbox: ChildInbox,
    /// Number of the child's actor on this boot of the node.
    actor: u64,
    control: Arc<ChildControl>,
    name: Name,
    tasks: Tasks,
}

impl Instance {
    fn stop(&self, moves: bool) {
        self.control.order_stop(moves);
        // A child that has just exited drops the message.
        self.inbox.send(ChildMsg::Stop { moves });
    }

    fn take_outcome(&self) -> InstanceOutcome {
        std::mem::take(&mut *self.control.outcome.lock())
    }
}

struct Agent {
    fence: Fence,
    actor: ActorRef<DirectoryAgentMsg>,
}

/// State of the supervisor.
pub struct DistributedSupervisorState {
    snapshot: Option<Arc<Snapshot>>,
    instances: SortedMap<InstanceId, Instance>,
    by_actor: SortedMap<u64, InstanceId>,
    child_tasks: ChildTasks,

    agents: SortedMap<PartitionId, Agent>,
    /// Instances that had no claim in the name table at the last check.
    suspects: BTreeSet<InstanceId>,
    /// Reports that are not sent yet.
    reports: SortedMap<PartitionId, Vec<NodeReport>>,
    /// True once the node has stopped its children.
    is_node_stopping: bool,
}

/// The children must not outlive a supervisor that crashes or is killed.
impl Drop for DistributedSupervisorState {
    fn drop(&mut self) {
        self.child_tasks.abort_all();
    }
}

type Myself = ActorRef<DistributedSupervisorMsg>;

impl DistributedSupervisor {
    /// Creates the supervisor of this node.
    pub(crate) fn new(
        running_children: Arc<Mutex<RunningChildren>>,
        kinds: ChildKinds,
        actors: LocalActors,
        reclaims: Arc<PendingReclaims>,
        context: SupervisionContext,
        on_applied: AppliedCallback,
        each_side_serves: bool,
    ) -> Self {
        let link = Arc::clone(&context.link);
        let shared = SupervisorParts {
            running_children,
            kinds,
            actors,
            reclaims,
            link,
            context,
            on_applied,
            each_side_serves,
            node_deadline: NodeDeadline::default(),
            child_tasks: Mutex::default(),
        };
        Self { shared: Arc::new(shared) }
    }

    /// Port of this actor.
    pub(crate) fn port(&self) -> &ActorPort<DistributedSupervisorMsg> {
        &self.shared.link.supervisor
    }

    /// Called when this node begins to stop. From now on, stopping children must exit before `until`.
    pub(crate) fn set_node_deadline(&self, until: Instant) {
        self.shared.node_deadline.set(until);
    }

    /// Aborts all children of this node immediately, so that none of their hooks runs.
    pub(crate) fn kill_children(&self) {
        self.shared.child_tasks.lock().abort_all();
    }

    /// Number of children that run here, and of the singletons among them.
    pub(crate) fn running_counts(&self) -> (usize, usize) {
        self.with_children(|children| children.running_counts())
    }

    /// Actor of a child that continues to run here without a directory, if there is one.
    pub(crate) fn orphaned_actor(&self, name: &Name) -> Option<u64> {
        self.with_children(|children| children.orphaned_actor(name))
    }

    fn with_children<T>(&self, act: impl FnOnce(&mut RunningChildren) -> T) -> T {
        act(&mut self.shared.running_children.lock())
    }

    /// Reports the snapshot as applied. If the snapshot doesn't let this node serve, first waits for the pending claims
    /// to complete.
    fn report_applied(&self, snapshot: &Arc<Snapshot>) {
        if self.may_serve(snapshot) {
            return (self.shared.on_applied)(snapshot);
        }
        let shared = Arc::clone(&self.shared);
        let snapshot = Arc::clone(snapshot);
        task::spawn(async move {
            shared.actors.wait_for_claims().await;
            (shared.on_applied)(&snapshot);
        });
    }

    /// Returns whether this boot may serve by a snapshot.
    fn may_serve(&self, snapshot: &Snapshot) -> bool {
        let me = &self.shared.link.me;
        snapshot.member(me.node.as_str()).is_some_and(|member| member.id() == me && member.status.may_serve())
    }

    fn perform(&self, myself: &Myself, state: &mut DistributedSupervisorState, actions: Vec<Action>) {
        self.perform_without_sending(myself, state, actions);
        self.send_reports(state);
    }

    /// Reports a child's start together with those of the children that start at the same time.
    fn handle_started(&self, myself: &Myself, state: &mut DistributedSupervisorState, actor: u64) {
        let Some(instance) = state.by_actor.get(&actor).copied() else { return };
        let Some(running) = state.instances.get(&instance) else { return };
        let actions = self.with_children(|children| children.handle_started(instance, running.actor));
        if state.reports.is_empty() {
            let myself = myself.clone();
            task::spawn(async move {
                tokio::task::yield_now().await;
                // The supervisor may have exited by now.
                drop(myself.cast(DistributedSupervisorMsg::SendReports));
            });
        }
        self.perform_without_sending(myself, state, actions);
    }

    /// Performs the state machine's actions, but only collects the resulting reports instead of sending them.
    fn perform_without_sending(
        &self,
        myself: &Myself,
        state: &mut DistributedSupervisorState,
        actions: Vec<Action>,
    ) {
        let mut actions = std::collections::VecDeque::from(actions);
        while let Some(action) = actions.pop_front() {
            match action {
                Action::Spawn { instance, name, spec, handover_state } => {
                    let Some(factory) = self.shared.kinds.factory_of(&spec.kind, &name) else {
                        let more = self.with_children(|children| {
                            children.handle_not_started(instance, ChildStartError::NoSuchKind)
                        });
                        actions.extend(more);
                        continue;
                    };

                    let stop_signal = StopSignal::default();
                    let start_info = ChildStartInfo {
                        name,
                        number: instance.number,
                        fence: instance.number,
                        node: self.shared.link.me.clone(),
                        actor: self.shared.actors.next_number(),
                        args: spec.args.clone(),
                        handover_state,
                        tasks: Tasks::new(stop_signal.clone()),
                        stop_signal,
                        job: None,
                    };
                    self.spawn(myself, state, instance, &spec, start_info, factory);
                }
                Action::Stop { instance, moves, .. } => {
                    let Some(running) = state.instances.get(&instance) else { continue };
                    let reason = if moves { Reason::Moved } else { Reason::Normal };
                    self.shared.actors.remove(running.actor, reason);
                    running.stop(moves);
                }
                Action::Report { directory, report } => {
                    state.reports.entry(directory).or_default().push(report);
                }
                Action::Renumber { .. } => drop(self.renumber(state, vec![action])),
                Action::AllStopped => {
                    if let Some(snapshot) = &state.snapshot {
                        self.report_applied(snapshot);
                    }
                }
            }
        }
    }

    fn send_reports(&self, state: &mut DistributedSupervisorState) {
        let sender = ReportSender { context: &self.shared.context, kinds: &self.shared.kinds };
        sender.send(std::mem::take(&mut state.reports));
    }

    fn spawn(
        &self,
        myself: &Myself,
        state: &mut DistributedSupervisorState,
        instance: InstanceId,
        spec: &Specification,
        mut start_info: ChildStartInfo,
        factory: ChildFactory,
    ) {
        let lease_guard = self.shared.context.lease_guard.clone();
        let name = start_info.name.clone();
        let policy = self.shared.kinds.policy(&spec.kind);
        let supervised = lease_guard.actor_tracker().watch_with(
            actor_name(&name, spec),
            policy,
            start_info.stop_signal.clone(),
        );
        let job = self.shared.kinds.job(&spec.kind);
        let control = Arc::new(ChildControl::new(&name, supervised, self.shared.node_deadline.clone(), job));
        start_info.job.clone_from(&control.job);
        let tasks = start_info.tasks.clone();
        let table = self.shared.context.table.clone();
        let epoch = self.with_children(|children| children.epoch_of(instance.directory));
        let gate = self.shared.link.start_gate.clone();
        let kind = spec.kind.clone();
        let (inbox, receiver) = inbox::channel();
        let child = ChildActor {
            inbox: inbox.clone(),
            gate,
            kind,
            tasks: tasks.clone(),
            table,
            handovers: Arc::clone(&self.shared.context.handovers),
            epoch,
            name: name.clone(),
            lease_guard,
            factory,
            control: Arc::clone(&control),
        };
        let actor = start_info.actor;

        let woken = inbox.clone();
        control.supervised.on_restart(move |_| {
            woken.send(ChildMsg::Alarm);
        });

        // The child becomes a local actor before its task runs, because its start may join a group.
        let local = LocalActor::of_child(inbox.clone(), self.shared.context.clock.unix());
        self.shared.actors.add(actor, local.watched_by(&control.supervised));
        state.child_tasks.spawn(myself, instance, child, receiver, start_info);

        state.by_actor.insert(actor, instance);
        state.instances.insert(instance, Instance { inbox, actor, control, name, tasks });
    }

    fn remove_instance(
        &self,
        state: &mut DistributedSupervisorState,
        instance: InstanceId,
        reason: Reason,
    ) -> Option<Instance> {
        let running = state.instances.remove(&instance)?;
        state.by_actor.remove(&running.actor);
        self.shared.actors.remove(running.actor, reason);
        Some(running)
    }

    fn handle_commands(
        &self,
        myself: &Myself,
        state: &mut DistributedSupervisorState,
        mut batch: CommandBatch,
    ) {
        // A child that started now would be killed without running its hooks. It waits for another node instead.
        if state.is_node_stopping {
            batch.commands.retain(|command| !matches!(command, ChildCommand::Start { .. }));
        }

        let stopped = batch.commands.iter().filter_map(|command| match command {
            ChildCommand::Stop { claim_number, .. } => {
                Some(InstanceId { directory: batch.directory, number: *claim_number })
            }
            _ => None,
        });
        let stopped: Vec<InstanceId> = stopped.collect();

        let holds = |name: &Name, actor| self.shared.actors.holds(name, actor);
        let actions = self.with_children(|children| children.handle_commands(batch, holds));
        self.perform(myself, state, actions);

        // Stop children that are still starting, too. A start sees the stop signal, and gets no more time than a
        // handler.
        for id in stopped {
            if let Some(moves) = self.with_children(|children| children.pending_stop(id))
                && let Some(starting) = state.instances.get(&id)
            {
                starting.control.order_stop(moves);
            }
        }
    }

    fn handle_start_failed(
        &self,
        myself: &Myself,
        state: &mut DistributedSupervisorState,
        instance: InstanceId,
        cause: ChildStartError,
    ) {
        let outcome = state.instances.get(&instance).map(Instance::take_outcome).unwrap_or_default();
        let cause = outcome.start_error.unwrap_or(cause);
        let reason = match &cause {
            ChildStartError::Ignored => Reason::Ignored,
            cause => Reason::StartFailed(cause.to_string()),
        };

        self.remove_instance(state, instance, reason);

        let actions = self.with_children(|children| match outcome.is_restarted {
            true => children.handle_restarted(instance, outcome.handover_state),
            false => children.handle_not_started(instance, cause),
        });
        self.perform(myself, state, actions);
    }

    /// Aborts the handlers and starts of all children that their directories will replace.
    fn replace_all(&self, state: &DistributedSupervisorState) {
        for (id, running) in &state.instances {
            if !self.with_children(|children| children.is_orphan(*id)) {
                running.control.supervised.replace();
            }
        }
    }

    fn handle_exited(&self, myself: &Myself, state: &mut DistributedSupervisorState, actor: u64, exit: Exit) {
        let Some(instance) = state.by_actor.get(&actor).copied() else { return };
        let reason = match &exit {
            Exit::Normal => Reason::Normal,
            Exit::Failed(cause) => Reason::Crashed(cause.clone()),
        };
        let running = self.remove_instance(state, instance, reason);
        let jobs = self.shared.context.lease_guard.actor_tracker().jobs();
        if running.as_ref().is_some_and(|it| it.control.job.is_some() && jobs.is_withheld(&it.name)) {
            return;
        }

        let InstanceOutcome { handover_state, is_restarted, is_rejected, .. } =
            running.map(|it| it.take_outcome()).unwrap_or_default();
        let actions = self.with_children(|children| match exit {
            _ if is_restarted => children.handle_restarted(instance, handover_state),
            Exit::Failed(cause) if is_rejected => children.handle_rejected(instance, cause, handover_state),
            // Even empty data is reported. An older primary would otherwise keep the data of an earlier move.
            exit => children.handle_ended(instance, exit, Some(handover_state)),
        });
        self.perform(myself, state, actions);
    }

    fn handle_agent_exited(
        &self,
        myself: &Myself,
        state: &mut DistributedSupervisorState,
        actor: ActorId,
        exit: Exit,
    ) {
        let agent = state.agents.iter().find(|(_, agent)| agent.actor.get_id() == actor);
        if let Some(directory) = agent.map(|(directory, _)| *directory) {
            if let Exit::Failed(reason) = exit {
                tracing::warn!(
                    %directory, error = reason, retry_in = ?AGENT_RESTART_AFTER,
                    "directory agent failed, restarting"
                );
            }
            state.agents.remove(&directory);
            self.shared.link.agents.remove(&directory);
            drop(myself.send_after(AGENT_RESTART_AFTER, || DistributedSupervisorMsg::RestartAgents));
        }
    }

    fn handle_snapshot(
        &self,
        myself: &Myself,
        state: &mut DistributedSupervisorState,
        snapshot: &Arc<Snapshot>,
    ) {
        if state.snapshot.as_ref().is_some_and(|known| known.version >= snapshot.version) {
            return;
        }
        state.snapshot = Some(Arc::clone(snapshot));

        if !self.shared.each_side_serves {
            self.end_previous_eras(myself, state, snapshot);
        }

        let serves = self.may_serve(snapshot);
        self.shared.actors.set_may_claim(serves);
        if serves {
            self.shared.reclaims.handle_arrived();
        }

        let actions = self.with_children(|children| children.handle_membership(snapshot.version, serves));
        let is_stopping = self.with_children(|children| children.is_stopping_all());
        if is_stopping {
            self.replace_all(state);
        }
        self.perform(myself, state, actions);

        // If children have to stop first, the snapshot counts as applied only once they have exited.
        if !is_stopping {
            self.report_applied(snapshot);
        }
        self.update_agents(myself, state);
    }

    /// Stops all children of the previous cluster, and tells their watchers the reason.
    fn handle_cluster_left(&self, myself: &Myself, state: &mut DistributedSupervisorState) {
        state.snapshot = None;
        // The next cluster uses the same numbers for other children.
        state.reports.clear();
        self.shared.actors.set_may_claim(false);
        for (directory, agent) in std::mem::take(&mut state.agents) {
            agent.actor.stop(None);
            self.shared.link.agents.remove(&directory);
        }

        let actions = if self.shared.each_side_serves {
            self.with_children(|children| children.handle_side_changed())
        } else {
            self.with_children(|children| children.handle_cluster_left())
        };
        let actions = self.renumber(state, actions);
        self.replace_all(state);
        for (id, running) in &state.instances {
            if !self.with_children(|children| children.is_orphan(*id)) {
                self.shared.actors.remove(running.actor, Reason::Dropped);
            }
        }
        self.perform(myself, state, actions);
    }

    /// Performs the `Renumber` actions, which give running children their new ids. Returns the other actions.
    fn renumber(&self, state: &mut DistributedSupervisorState, actions: Vec<Action>) -> Vec<Action> {
        let mut carry_out = |action: &Action| {
            let Action::Renumber { from, to } = action else { return false };
            if let Some(running) = state.instances.remove(from) {
                state.by_actor.insert(running.actor, *to);
                state.instances.insert(*to, running);
            }
            true
        };
        actions.into_iter().filter(|action| !carry_out(action)).collect()
    }

    /// Stops a child whose name now has another holder.
    fn end_lost_children(
        &self,
        myself: &Myself,
        state: &mut DistributedSupervisorState,
        actions: Vec<Action>,
        reason: &Reason,
    ) {
        for action in &actions {
            if let Action::Stop { instance, actor, .. } = action {
                if let Some(running) = state.instances.get(instance) {
                    running.control.supervised.replace();
                }
                // Tell the watchers the reason before the child exits.
                self.shared.actors.remove(*actor, reason.clone());
            }
        }
        self.perform(myself, state, actions);
    }

    /// Stops the children with outdated claim numbers, whose names belong to another side of the cluster.
    fn end_outdated_children(&self, myself: &Myself, state: &mut DistributedSupervisorState) {
        let table = &self.shared.context.table;
        let outdated = |(name, id, _): (&Name, InstanceId, u64)| {
            Some((id, Reason::Conflict(table.newer_holder(name, id.number)?)))
        };
        let outdated: Vec<_> =
            self.with_children(|children| children.running_instances().filter_map(outdated).collect());
        for (id, reason) in outdated {
            let actions = self.with_children(|children| children.handle_superseded(id));
            self.end_lost_children(myself, state, actions, &reason);
        }
    }

    /// Starts an agent for each directory whose primary is this boot, and stops all others.
    fn update_agents(&self, myself: &Myself, state: &mut DistributedSupervisorState) {
        let Some(snapshot) = state.snapshot.clone() else { return };
        let me = &self.shared.link.me;
        let led = snapshot.partitions().filter_map(|(partition, assignment)| {
            let is_directory = partition.group == GroupId::Names;
            let is_primary =
                is_directory && snapshot.primary(assignment).is_some_and(|primary| primary.id() == me);
            is_primary.then(|| Fence { generation: snapshot.generation, partition, epoch: assignment.epoch })
        });
        let led: SortedMap<PartitionId, Fence> = led.map(|fence| (fence.partition, fence)).collect();

        state.agents.retain(|directory, agent| {
            let stays = led.get(directory) == Some(&agent.fence);
            if stays {
                drop(agent.actor.cast(DirectoryAgentMsg::Snapshot(Arc::clone(&snapshot))));
            } else {
                agent.actor.stop(None);
                self.shared.link.agents.remove(directory);
            }
            stays
        });

        for (directory, fence) in led {
            if state.agents.contains_key(&directory) {
                continue;
            }

            let agent = DirectoryAgent::new(self.shared.context.clone(), fence);
            let cell = myself.get_cell();
            match ractor::ActorRuntime::spawn_linked_instant(None, agent, Arc::clone(&snapshot), cell) {
                Ok((actor, _)) => {
                    self.shared.link.agents.insert(directory, actor.clone());
                    state.agents.insert(directory, Agent { fence, actor });
                }
                Err(error) => tracing::error!(%directory, %error, "directory agent not spawned"),
            }
        }
    }
}

/// Stops all children, and drops `done` when they have exited. The exits are not reported to the directories: a child
/// that exited normally might not be restarted, whereas a child whose node is gone is.
fn stop_unreported(state: &mut DistributedSupervisorState, done: oneshot::Sender<()>) {
    state.is_node_stopping = true;

    // A child that is stopping already still reports the data that it hands over.
    for running in state.instances.values().filter(|running| !running.control.is_stopping()) {
        state.by_actor.remove(&running.actor);
        running.stop(false);
    }

    let child_tasks = state.child_tasks.clone();
    task::spawn(async move {
        child_tasks.wait_for_exits().await;
        drop(done);
    });
}

#[cfg_attr(feature = "async-trait", ractor::async_trait)]
impl Actor for DistributedSupervisor {
    type Msg = DistributedSupervisorMsg;
    type State = DistributedSupervisorState;
    type Arguments = ();

    async fn pre_start(&self, myself: Myself, (): ()) -> Result<Self::State, ActorProcessingErr> {
        // The timer stops when this actor exits.
        maintenance_timer::send_every(myself.clone(), RESEND_EVERY, || DistributedSupervisorMsg::Tick);
        if !self.shared.each_side_serves {
            maintenance_timer::send_every(myself.clone(), CHECK_INSTANCES_EVERY, || {
                DistributedSupervisorMsg::CheckInstances
            });
        }
        let mut state = DistributedSupervisorState {
            suspects: BTreeSet::new(),
            snapshot: None,
            instances: SortedMap::new(),
            by_actor: SortedMap::new(),
            child_tasks: ChildTasks::default(),
            agents: SortedMap::new(),
            reports: SortedMap::new(),
            is_node_stopping: false,
        };
        self.shared.link.agents.clear();
        *self.shared.child_tasks.lock() = state.child_tasks.clone();

        // The children of this actor's previous instance exited together with it.
        let failed = Exit::Failed("the supervisor failed".into());
        let previous = self.with_children(|children| children.instance_ids());
        for instance in previous {
            let actions =
                self.with_children(|children| children.handle_ended(instance, failed.clone(), None));
            self.perform(&myself, &mut state, actions);
        }
        Ok(state)
    }

    async fn handle(
        &self,
        myself: Myself,
        message: Self::Msg,
        state: &mut Self::State,
    ) -> Result<(), ActorProcessingErr> {
        match message {
            DistributedSupervisorMsg::Snapshot(snapshot) => self.handle_snapshot(&myself, state, &snapshot),
            DistributedSupervisorMsg::NodeStopping(done) => stop_unreported(state, done),
            DistributedSupervisorMsg::LeftCluster => self.handle_cluster_left(&myself, state),
            DistributedSupervisorMsg::DirectoryLost(directory) => {
                let actions = self.with_children(|children| children.handle_directory_lost(directory));
                self.perform(&myself, state, actions);
            }
            DistributedSupervisorMsg::Adopted(name, number) => {
                let action = self
                    .with_children(|children| children.handle_adopted(&name, directory_of(&name), number));
                self.perform(&myself, state, action.into_iter().collect());
            }
            DistributedSupervisorMsg::NameLost(name, reason) => {
                let action = self.with_children(|children| children.handle_orphan_rejected(&name));
                self.end_lost_children(&myself, state, action.into_iter().collect(), &reason);
            }
            DistributedSupervisorMsg::CheckConflicts => self.end_outdated_children(&myself, state),
            DistributedSupervisorMsg::Commands(batch) => self.handle_commands(&myself, state, batch),
            DistributedSupervisorMsg::ChildStarted(actor) => self.handle_started(&myself, state, actor),
            DistributedSupervisorMsg::ChildExited(actor, exit) => {
                self.handle_exited(&myself, state, actor, exit);
            }
            DistributedSupervisorMsg::StartFailed(instance, reason) => {
                self.handle_start_failed(&myself, state, instance, reason);
            }
            DistributedSupervisorMsg::Offers(orders) => self.handle_offers(state, orders),
            DistributedSupervisorMsg::ListBusy(reply) => drop(reply.send(self.busy_children(state))),
            DistributedSupervisorMsg::CheckInstances => self.check_instances(&myself, state),
            DistributedSupervisorMsg::Tick => {
                let actions = self.with_children(|children| children.handle_tick());
                self.perform(&myself, state, actions);
                if self.shared.each_side_serves {
                    self.end_outdated_children(&myself, state);
                }
            }
            DistributedSupervisorMsg::RestartAgents => self.update_agents(&myself, state),
            DistributedSupervisorMsg::SendReports => self.send_reports(state),
        }
        Ok(())
    }

    async fn post_stop(&self, _: Myself, state: &mut Self::State) -> Result<(), ActorProcessingErr> {
        // ractor passes the state on to the node's supervisor, which may drop it much later.
        state.child_tasks.abort_all();
        Ok(())
    }

    async fn handle_supervisor_evt(
        &self,
        myself: Myself,
        event: SupervisionEvent,
        state: &mut Self::State,
    ) -> Result<(), ActorProcessingErr> {
        match event {
            SupervisionEvent::ActorFailed(actor, cause) => {
                self.handle_agent_exited(&myself, state, actor.get_id(), Exit::Failed(cause.to_string()));
            }
            SupervisionEvent::ActorTerminated(actor, _, reason) => {
                let exit = match reason.as_deref() {
                    Some(cause @ ("killed" | "actor_task_cancelled")) => {
                        Exit::Failed(format!("it was {cause}"))
                    }
                    Some(_) | None => Exit::Normal,
                };
                self.handle_agent_exited(&myself, state, actor.get_id(), exit);
            }
            SupervisionEvent::ActorStarted(_)
            | SupervisionEvent::ProcessGroupChanged(_)
            | SupervisionEvent::PidLifecycleEvent(_) => {}
        }
        Ok(())
    }
}
