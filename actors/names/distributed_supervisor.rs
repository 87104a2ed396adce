//! Runs the children that the directories place on this node, and the agents of the directories that this node leads.
//!
//! ```text
//!  commands ─▶ RunningChildren (core) ─ Spawn, Stop ─▶ ChildActor × n
//!  reports ◀──────────┘   ▲──────────── started, ended ────┘
//!
//!  snapshot ─▶ DirectoryAgent × directories led here
//! ```
//!
//! The record of running children (`RunningChildren`) belongs to the node, so a restarted supervisor still knows its
//! commands. The children themselves end with the supervisor, and their directories start them again.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use ractor::{Actor, ActorId, ActorProcessingErr, ActorRef, SpawnErr, SupervisionEvent};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tumen_core::cluster::snapshot::Snapshot;
use tumen_core::ids::{GroupId, NodeBoot, PartitionId};
use tumen_core::names::running_children::{ChildStartError, Effect, InstanceId, NodeReport, RunningChildren};
use tumen_core::names::{Name, Reason, directory_of};
use tumen_core::partitions::fence::Fence;
use tumen_core::supervision::Exit;

use super::child::{
    self, ChildActor, ChildFactory, ChildKinds, ChildMsg, ChildStartInfo, HandoverData, STOP_WITHIN,
};
use super::directory_agent::{DirectoryAgent, SupervisionContext};
use super::local_actors::{LocalActor, LocalActors};
use super::pending_reclaims::PendingReclaims;
use super::supervision_link::{
    DirectoryAgentMsg, DistributedSupervisorMsg, SupervisionLink, SupervisionMessage,
};
use crate::actor_port::ActorPort;
use crate::task;
use crate::upkeep;

/// Interval at which unanswered messages are repeated.
const RESEND_EVERY: Duration = Duration::from_millis(500);
/// Approximate maximum length of a message with reports.
const REPORTS_LEN: usize = 1 << 20;
/// Pause before a failed agent is restarted.
const AGENT_RESTART_AFTER: Duration = Duration::from_millis(100);

/// Called when this node's names and children match a snapshot.
pub(crate) type AppliedCallback = Arc<dyn Fn(&Arc<Snapshot>) + Send + Sync>;

/// The actor that supervises this node's children. Its clones share the record of running children.
#[derive(Clone)]
pub struct DistributedSupervisor {
    shared: Arc<Shared>,
}

struct Shared {
    running_children: Mutex<RunningChildren>,
    kinds: ChildKinds,
    actors: LocalActors,
    reclaims: Arc<PendingReclaims>,
    link: Arc<SupervisionLink>,
    context: SupervisionContext,
    on_applied: AppliedCallback,
    /// True if each side of a network partition keeps serving.
    each_side_serves: bool,
}

struct Instance {
    child: ActorRef<ChildMsg>,
    /// Number of the child's actor on this boot of the node.
    actor: u64,
    handover_data: HandoverData,
}

struct Agent {
    fence: Fence,
    actor: ActorRef<DirectoryAgentMsg>,
}

/// State of the supervisor.
pub struct DistributedSupervisorState {
    snapshot: Option<Arc<Snapshot>>,
    instances: BTreeMap<InstanceId, Instance>,
    by_actor: BTreeMap<ActorId, InstanceId>,
    agents: BTreeMap<PartitionId, Agent>,
    /// Reports that are not sent yet.
    reports: BTreeMap<PartitionId, Vec<NodeReport>>,
}

type Myself = ActorRef<DistributedSupervisorMsg>;

impl DistributedSupervisor {
    /// Creates the supervisor of this node.
    pub(super) fn new(
        kinds: ChildKinds,
        actors: LocalActors,
        reclaims: Arc<PendingReclaims>,
        context: SupervisionContext,
        on_applied: AppliedCallback,
        each_side_serves: bool,
    ) -> Self {
        let running_children = Mutex::default();
        let link = Arc::clone(&context.link);
        let shared =
            Shared { running_children, kinds, actors, reclaims, link, context, on_applied, each_side_serves };
        Self { shared: Arc::new(shared) }
    }

    /// Port of this actor.
    pub(super) fn port(&self) -> &ActorPort<DistributedSupervisorMsg> {
        &self.shared.link.supervisor
    }

    /// Number of children that run here, and of the singletons among them.
    pub(super) fn running_counts(&self) -> (usize, usize) {
        self.with_children(|children| children.running_counts())
    }

    /// Actor of a child that continues to run here without a directory, if there is one.
    pub(super) fn orphaned_actor(&self, name: &Name) -> Option<u64> {
        self.with_children(|children| children.orphaned_actor(name))
    }

    fn with_children<T>(&self, act: impl FnOnce(&mut RunningChildren) -> T) -> T {
        act(&mut self.shared.running_children.lock())
    }

    /// Reports the snapshot as applied. A node that may not serve by it waits until its pending claims are answered.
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

    fn perform(&self, myself: &Myself, state: &mut DistributedSupervisorState, effects: Vec<Effect>) {
        self.perform_without_sending(myself, state, effects);
        self.send_reports(std::mem::take(&mut state.reports));
    }

    /// Reports a child's start together with those of the children that start at the same time.
    fn handle_started(&self, myself: &Myself, state: &mut DistributedSupervisorState, actor: ActorId) {
        let Some(instance) = state.by_actor.get(&actor).copied() else { return };
        let Some(running) = state.instances.get(&instance) else { return };
        let effects = self.with_children(|children| children.handle_started(instance, running.actor));
        if state.reports.is_empty() {
            let myself = myself.clone();
            task::spawn(async move {
                tokio::task::yield_now().await;
                // The supervisor may have ended by now.
                drop(myself.cast(DistributedSupervisorMsg::SendReports));
            });
        }
        self.perform_without_sending(myself, state, effects);
    }

    /// Carries out effects, and only collects their reports.
    fn perform_without_sending(
        &self,
        myself: &Myself,
        state: &mut DistributedSupervisorState,
        effects: Vec<Effect>,
    ) {
        let mut effects = std::collections::VecDeque::from(effects);
        while let Some(effect) = effects.pop_front() {
            match effect {
                Effect::Spawn { instance, name, spec, handed } => {
                    let Some(factory) = self.shared.kinds.get(&spec.kind) else {
                        let more = self.with_children(|children| {
                            children.handle_not_started(instance, ChildStartError::NoSuchKind)
                        });
                        effects.extend(more);
                        continue;
                    };
                    let start_info = ChildStartInfo {
                        name,
                        number: instance.number,
                        node: self.shared.link.me.clone(),
                        args: spec.args.clone(),
                        handed,
                    };
                    self.spawn(myself, state, instance, start_info, factory);
                }
                Effect::Stop { instance, moves, .. } => {
                    let Some(running) = state.instances.get(&instance) else { continue };
                    let reason = if moves { Reason::Moved } else { Reason::Normal };
                    self.shared.actors.remove(running.actor, reason);
                    // A child that just ended drops the message.
                    drop(running.child.cast(ChildMsg::Stop { moves }));
                    let id = running.child.get_id();
                    let myself = myself.clone();
                    task::spawn(async move {
                        // The child has this time twice: for its `stop` hook, and for the message that it is handling.
                        tokio::time::sleep(2 * STOP_WITHIN).await;
                        drop(myself.cast(DistributedSupervisorMsg::StopOverdue(instance, id)));
                    });
                }
                Effect::Report { directory, report } => {
                    state.reports.entry(directory).or_default().push(report);
                }
                Effect::Renumber { .. } => drop(self.renumber(state, vec![effect])),
                Effect::AllStopped => {
                    if let Some(snapshot) = &state.snapshot {
                        self.report_applied(snapshot);
                    }
                }
            }
        }
    }

    /// Sends these reports to the primary of each directory, as far as this node knows it. Lost reports are repeated.
    fn send_reports(&self, reports: BTreeMap<PartitionId, Vec<NodeReport>>) {
        if reports.is_empty() {
            return;
        }
        let mut by_node: BTreeMap<NodeBoot, Vec<(PartitionId, NodeReport)>> = BTreeMap::new();
        let Some(cluster) = self.shared.link.cluster() else { return };
        let table = self.shared.context.router.routing_table();
        for (directory, reports) in reports {
            if let Ok(located) = table.primary_of(directory) {
                let reports = reports.into_iter().map(|report| (directory, report));
                by_node.entry(located.primary.clone()).or_default().extend(reports);
            }
        }
        drop(table);
        for (node, reports) in by_node {
            let mut batch = Vec::new();
            let mut len = 0;
            for (directory, report) in reports {
                len += len_of(&report);
                // The data that many children hand over together may exceed the limit of one message, and such a
                // message would never arrive.
                if len > REPORTS_LEN && !batch.is_empty() {
                    let reports = std::mem::take(&mut batch);
                    self.shared.link.send(&node, SupervisionMessage::Reports { cluster, reports });
                    len = len_of(&report);
                }
                match batch.last_mut() {
                    Some((of, reports)) if *of == directory => reports.push(report),
                    _ => batch.push((directory, vec![report])),
                }
            }
            self.shared.link.send(&node, SupervisionMessage::Reports { cluster, reports: batch });
        }
    }

    fn spawn(
        &self,
        myself: &Myself,
        state: &mut DistributedSupervisorState,
        instance: InstanceId,
        start_info: ChildStartInfo,
        factory: ChildFactory,
    ) {
        let mailbox_len = Arc::new(AtomicUsize::new(0));
        let handover_data = HandoverData::default();
        let start_error = Arc::new(Mutex::new(None));
        let child = ChildActor {
            name: start_info.name.clone(),
            lease_guard: self.shared.context.lease_guard.clone(),
            mailbox_len: Arc::clone(&mailbox_len),
            handover_data: handover_data.clone(),
            factory,
            start_error: Arc::clone(&start_error),
        };
        // `spawn_linked_instant` doesn't wait for the start, so a slow child doesn't delay the others.
        match ractor::ActorRuntime::spawn_linked_instant(None, child, start_info, myself.get_cell()) {
            Ok((child, started)) => {
                let actor = self.shared.actors.next_number();
                let deliver = child::mailbox(child.clone(), mailbox_len);
                let local = LocalActor::new(Arc::new(deliver), self.shared.context.clock.unix());
                self.shared.actors.add(actor, local);
                state.by_actor.insert(child.get_id(), instance);
                state.instances.insert(instance, Instance { child, actor, handover_data });
                task::spawn(report_not_started(myself.clone(), instance, started, start_error));
            }
            Err(error) => {
                let why = ChildStartError::Failed(error.to_string());
                drop(myself.cast(DistributedSupervisorMsg::StartFailed(instance, why)));
            }
        }
    }

    fn remove_instance(
        &self,
        state: &mut DistributedSupervisorState,
        instance: InstanceId,
        why: Reason,
    ) -> Option<Instance> {
        let running = state.instances.remove(&instance)?;
        state.by_actor.remove(&running.child.get_id());
        self.shared.actors.remove(running.actor, why);
        Some(running)
    }

    fn handle_ended(
        &self,
        myself: &Myself,
        state: &mut DistributedSupervisorState,
        actor: ActorId,
        exit: Exit,
    ) {
        if let Some(instance) = state.by_actor.get(&actor).copied() {
            let why = match &exit {
                Exit::Normal => Reason::Normal,
                Exit::Failed(why) => Reason::Crashed(why.clone()),
            };
            let handed =
                self.remove_instance(state, instance, why).and_then(|running| running.handover_data.take());
            let effects = self.with_children(|children| children.handle_ended(instance, exit, handed));
            return self.perform(myself, state, effects);
        }
        let agent = state.agents.iter().find(|(_, agent)| agent.actor.get_id() == actor);
        if let Some(directory) = agent.map(|(directory, _)| *directory) {
            if let Exit::Failed(why) = exit {
                tracing::warn!(
                    %directory, error = why, retry_in = ?AGENT_RESTART_AFTER,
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
        let serves = self.may_serve(snapshot);
        self.shared.actors.set_may_claim(serves);
        if serves {
            self.shared.reclaims.handle_arrived();
        }
        let effects = self.with_children(|children| children.handle_membership(snapshot.version, serves));
        let is_stopping = self.with_children(|children| children.is_stopping_all());
        self.perform(myself, state, effects);
        // If children have to end first, the snapshot counts as applied once they have ended.
        if !is_stopping {
            self.report_applied(snapshot);
        }
        self.update_agents(myself, state);
    }

    /// Ends all children of the former cluster and informs their watchers of the reason.
    fn handle_cluster_left(&self, myself: &Myself, state: &mut DistributedSupervisorState) {
        state.snapshot = None;
        // The next cluster uses the same numbers for other children.
        state.reports.clear();
        self.shared.actors.set_may_claim(false);
        for (directory, agent) in std::mem::take(&mut state.agents) {
            agent.actor.stop(None);
            self.shared.link.agents.remove(&directory);
        }
        let effects = if self.shared.each_side_serves {
            self.with_children(|children| children.handle_side_changed())
        } else {
            self.with_children(|children| children.handle_cluster_left())
        };
        let effects = self.renumber(state, effects);
        for (id, running) in &state.instances {
            if !self.with_children(|children| children.is_orphan(*id)) {
                self.shared.actors.remove(running.actor, Reason::Dropped);
            }
        }
        self.perform(myself, state, effects);
    }

    /// Carries out the `Renumber` effects, which give running children their new ids. Returns the other effects.
    fn renumber(&self, state: &mut DistributedSupervisorState, effects: Vec<Effect>) -> Vec<Effect> {
        let mut carry_out = |effect: &Effect| {
            let Effect::Renumber { from, to } = effect else { return false };
            if let Some(running) = state.instances.remove(from) {
                state.by_actor.insert(running.child.get_id(), *to);
                state.instances.insert(*to, running);
            }
            true
        };
        effects.into_iter().filter(|effect| !carry_out(effect)).collect()
    }

    /// Ends a child whose name has another holder.
    fn end_lost_children(
        &self,
        myself: &Myself,
        state: &mut DistributedSupervisorState,
        effects: Vec<Effect>,
        why: &Reason,
    ) {
        for effect in &effects {
            if let Effect::Stop { actor, .. } = effect {
                // Watchers learn the reason before the child ends.
                self.shared.actors.remove(*actor, why.clone());
            }
        }
        self.perform(myself, state, effects);
    }

    /// Ends the children with outdated claim numbers, because another side of the cluster has their names.
    fn end_outdated_children(&self, myself: &Myself, state: &mut DistributedSupervisorState) {
        let table = &self.shared.context.table;
        let outdated = |(name, id, _): (&Name, InstanceId, u64)| {
            Some((id, Reason::Conflict(table.newer_holder(name, id.number)?)))
        };
        let outdated: Vec<_> =
            self.with_children(|children| children.running_instances().filter_map(outdated).collect());
        for (id, why) in outdated {
            let effects = self.with_children(|children| children.handle_superseded(id));
            self.end_lost_children(myself, state, effects, &why);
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
        let led: BTreeMap<PartitionId, Fence> = led.map(|fence| (fence.partition, fence)).collect();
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

/// Ends all children, and drops `done` when they have ended. Their directories receive no report: a child that ended in good
/// order might not be started again, but one whose node has gone is.
fn stop_unreported(state: &mut DistributedSupervisorState, done: oneshot::Sender<()>) {
    let children: Vec<_> = state.instances.values().map(|running| running.child.clone()).collect();
    for child in &children {
        state.by_actor.remove(&child.get_id());
        // A child that just ended drops the message.
        drop(child.cast(ChildMsg::Stop { moves: false }));
    }
    task::spawn(async move {
        futures_util::future::join_all(children.iter().map(|child| child.wait(Some(2 * STOP_WITHIN)))).await;
        drop(done);
    });
}

/// Approximate length of an encoded report.
fn len_of(report: &NodeReport) -> usize {
    let name = |name: &Name| 64 + name.as_bytes().len();
    match report {
        NodeReport::Started { name: of, .. } | NodeReport::HolderGone { name: of, .. } => name(of),
        NodeReport::NotStarted { name: of, why, .. } => name(of) + why.to_string().len(),
        NodeReport::Ended { name: of, exit, handed, .. } => {
            let why = match exit {
                Some(Exit::Failed(why)) => why.len(),
                Some(Exit::Normal) | None => 0,
            };
            name(of) + why + handed.as_ref().map_or(0, Bytes::len)
        }
        NodeReport::Audited => 16,
    }
}

/// Waits until a child has started, and reports to its supervisor if that failed.
async fn report_not_started<T>(
    supervisor: Myself,
    instance: InstanceId,
    started: JoinHandle<Result<T, SpawnErr>>,
    why: Arc<Mutex<Option<ChildStartError>>>,
) {
    let text = match started.await {
        Ok(Ok(_)) => return,
        Ok(Err(error)) => error.to_string(),
        Err(error) => error.to_string(),
    };
    let why = why.lock().take();
    let why = why.unwrap_or(ChildStartError::Failed(text));
    // The supervisor may have ended by now.
    drop(supervisor.cast(DistributedSupervisorMsg::StartFailed(instance, why)));
}

impl Actor for DistributedSupervisor {
    type Msg = DistributedSupervisorMsg;
    type State = DistributedSupervisorState;
    type Arguments = ();

    async fn pre_start(&self, myself: Myself, (): ()) -> Result<Self::State, ActorProcessingErr> {
        // The timer ends with this actor.
        upkeep::send_every(myself.clone(), RESEND_EVERY, || DistributedSupervisorMsg::Tick);
        let mut state = DistributedSupervisorState {
            snapshot: None,
            instances: BTreeMap::new(),
            by_actor: BTreeMap::new(),
            agents: BTreeMap::new(),
            reports: BTreeMap::new(),
        };
        self.shared.link.agents.clear();
        // The children of a former run of this actor ended with it.
        let failed = Exit::Failed("the supervisor failed".into());
        let former = self.with_children(|children| children.instance_ids());
        for instance in former {
            let effects =
                self.with_children(|children| children.handle_ended(instance, failed.clone(), None));
            self.perform(&myself, &mut state, effects);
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
                let effects = self.with_children(|children| children.handle_directory_lost(directory));
                self.perform(&myself, state, effects);
            }
            DistributedSupervisorMsg::Adopted(name, number) => {
                let effect = self
                    .with_children(|children| children.handle_adopted(&name, directory_of(&name), number));
                self.perform(&myself, state, effect.into_iter().collect());
            }
            DistributedSupervisorMsg::NameLost(name, why) => {
                let effect = self.with_children(|children| children.handle_orphan_rejected(&name));
                self.end_lost_children(&myself, state, effect.into_iter().collect(), &why);
            }
            DistributedSupervisorMsg::CheckConflicts => self.end_outdated_children(&myself, state),
            DistributedSupervisorMsg::Commands(frame) => {
                let actors = &self.shared.actors;
                let effects = self.with_children(|children| {
                    children.handle_commands(frame, |name, actor| actors.holds(name, actor))
                });
                self.perform(&myself, state, effects);
            }
            DistributedSupervisorMsg::StartFailed(instance, why) => {
                let reason = match &why {
                    ChildStartError::Ignored => Reason::Ignored,
                    why => Reason::StartFailed(why.to_string()),
                };
                if let Some(running) = self.remove_instance(state, instance, reason) {
                    running.child.kill();
                }
                let effects = self.with_children(|children| children.handle_not_started(instance, why));
                self.perform(&myself, state, effects);
            }
            DistributedSupervisorMsg::StopOverdue(instance, actor) => {
                let running = state.instances.get(&instance).filter(|it| it.child.get_id() == actor);
                if let Some(running) = running {
                    let InstanceId { directory, number } = instance;
                    tracing::warn!(%directory, %number, "child did not stop in time, killed");
                    running.child.kill();
                }
            }
            DistributedSupervisorMsg::Tick => {
                let effects = self.with_children(|children| children.handle_tick());
                self.perform(&myself, state, effects);
                if self.shared.each_side_serves {
                    self.end_outdated_children(&myself, state);
                }
            }
            DistributedSupervisorMsg::RestartAgents => self.update_agents(&myself, state),
            DistributedSupervisorMsg::SendReports => self.send_reports(std::mem::take(&mut state.reports)),
        }
        Ok(())
    }

    async fn handle_supervisor_evt(
        &self,
        myself: Myself,
        event: SupervisionEvent,
        state: &mut Self::State,
    ) -> Result<(), ActorProcessingErr> {
        match event {
            SupervisionEvent::ActorStarted(actor) => self.handle_started(&myself, state, actor.get_id()),
            SupervisionEvent::ActorFailed(actor, why) => {
                self.handle_ended(&myself, state, actor.get_id(), Exit::Failed(why.to_string()));
            }
            SupervisionEvent::ActorTerminated(actor, _, reason) => {
                let exit = match reason.as_deref() {
                    Some(why @ ("killed" | "actor_task_cancelled")) => Exit::Failed(format!("it was {why}")),
                    Some(_) | None => Exit::Normal,
                };
                self.handle_ended(&myself, state, actor.get_id(), exit);
            }
            SupervisionEvent::ProcessGroupChanged(_) | SupervisionEvent::PidLifecycleEvent(_) => {}
        }
        Ok(())
    }
}
