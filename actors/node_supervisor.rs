//! Starts a node's actors in order, restarts them by the policy, and stops them in reverse order.
//!
//! ```text
//!  start ─▶ child 0 ─▶ child 1 ─▶ … ─▶ running
//!             exit ─▶ Supervisor (core) ─▶ ignore │ stop the rest, wait, start again │ give up: stop all, and fail
//!  stop  ─▶ … ─▶ child 1 ─▶ child 0, all within the deadline; a child that exceeds it is killed
//! ```
//!
//! A supervisor is an actor and can be the child of another one, which handles its failure.

#[cfg(test)]
mod tests;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use ractor::{Actor, ActorCell, ActorId, ActorProcessingErr, ActorRef, SupervisionEvent};
use tokio::sync::oneshot;
use tokio::task::AbortHandle;
use tumen_core::SortedMap;
use tumen_core::supervision::{
    ChildId, Exit, PolicyError, Restart, RestartPolicy, Supervisor, TooManyRestarts, Verdict,
};

use crate::clock::Clock;
use crate::task;
use crate::watch;

/// Time that the supervisor gives a killed child to exit. Only a child that blocks its thread takes longer, and such a
/// child is abandoned.
const KILLED_WITHIN: Duration = Duration::from_secs(1);

/// Starts a child under the given supervisor with `Actor::spawn_linked`, and returns once it runs.
pub type ChildStarter =
    Arc<dyn Fn(ActorCell) -> BoxFuture<'static, Result<ActorCell, ActorProcessingErr>> + Send + Sync>;

/// Specification of a child.
#[derive(Clone)]
pub struct ChildSpec {
    name: String,
    restart: Restart,
    start: ChildStarter,
}

impl ChildSpec {
    /// Specifies a child that is always restarted.
    pub fn new<F, Fut>(name: impl Into<String>, start: F) -> Self
    where
        F: Fn(ActorCell) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<ActorCell, ActorProcessingErr>> + Send + 'static,
    {
        let start = Arc::new(move |supervisor| -> BoxFuture<'static, _> { Box::pin(start(supervisor)) });
        Self { name: name.into(), restart: Restart::Permanent, start }
    }

    /// Restarts the child only as `restart` allows.
    #[must_use]
    pub fn restart(mut self, restart: Restart) -> Self {
        self.restart = restart;
        self
    }
}

impl fmt::Debug for ChildSpec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Child")
            .field("name", &self.name)
            .field("restart", &self.restart)
            .finish_non_exhaustive()
    }
}

/// Why a supervisor did not start. Nothing runs.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The policy contradicts itself.
    #[error(transparent)]
    Policy(#[from] PolicyError),
    /// A child could not be started. The children before it were stopped again.
    #[error("{child} did not start: {reason}")]
    Child {
        /// The child.
        child: String,
        /// The child's error.
        reason: String,
    },
    /// The supervisor's own supervisor is stopping.
    #[error("the supervisor did not start: {0}")]
    Spawn(String),
}

/// How a supervisor has exited.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SupervisorExit {
    /// It was stopped on request.
    Stopped {
        /// Names of the children that had to be killed because they exceeded the deadline.
        killed: Vec<String>,
    },
    /// It could not keep its children running, and stopped them all.
    TooManyRestarts(TooManyRestarts),
    /// It was killed, and its children with it.
    Killed,
}

/// A running supervisor. Cheap to clone; dropping it stops nothing.
#[derive(Clone, Debug)]
pub struct NodeSupervisor {
    actor: ActorRef<NodeSupervisorMsg>,
    ended: watch::Receiver<Option<SupervisorExit>>,
    stop_within: Duration,
}

impl NodeSupervisor {
    /// Starts a supervisor and its children, one after the other, and returns once all of them run.
    ///
    /// # Errors
    /// See [`StartError`]; children that were started are stopped again.
    pub async fn start(spec: SupervisorSpec) -> Result<Self, StartError> {
        Self::start_under(None, spec).await
    }

    /// Starts a supervisor as a child of another one.
    ///
    /// # Errors
    /// See [`StartError`]; children that were started are stopped again.
    pub async fn start_under(
        supervisor: Option<ActorCell>,
        spec: SupervisorSpec,
    ) -> Result<Self, StartError> {
        let names = spec.children.iter().map(|child| (child.name.clone(), child.restart));
        let logic = Supervisor::new(spec.policy, names)?;
        let (ended, ended_receiver) = watch::channel(None);
        let stop_within = spec.stop_within;
        let (error_sender, mut error_receiver) = oneshot::channel();
        let starting = StartArguments { spec, logic, ended, error_sender };
        let spawned = match supervisor {
            Some(supervisor) => Actor::spawn_linked(None, NodeSupervisorActor, starting, supervisor).await,
            None => Actor::spawn(None, NodeSupervisorActor, starting).await,
        };
        match spawned {
            Ok((actor, _)) => Ok(Self { actor, ended: ended_receiver, stop_within }),
            Err(error) => {
                Err(error_receiver.try_recv().unwrap_or_else(|_| StartError::Spawn(error.to_string())))
            }
        }
    }

    /// Stops all children in reverse order, within the spec's `stop_within`, and returns how the supervisor exited. A
    /// second call has no further effect.
    pub async fn stop(&self) -> SupervisorExit {
        // If the supervisor has already exited, `ended` has the result.
        drop(self.actor.cast(NodeSupervisorMsg::Stop { within: self.stop_within }));
        self.ended().await
    }

    /// Waits until the supervisor exits, for whatever reason.
    pub async fn ended(&self) -> SupervisorExit {
        let mut ended = self.ended.clone();
        let result = match ended.wait_for(Option::is_some).await {
            Ok(ended) => ended.clone(),
            Err(_) => None,
        };
        result.unwrap_or(SupervisorExit::Killed)
    }

    /// Returns the supervisor's actor cell, to link it to another supervisor.
    pub fn cell(&self) -> ActorCell {
        self.actor.get_cell()
    }

    /// Returns each child's name, and its actor id if it runs, in start order.
    pub async fn children(&self) -> Vec<(String, Option<ActorId>)> {
        let (reply, response) = oneshot::channel();
        drop(self.actor.cast(NodeSupervisorMsg::Children { reply }));
        response.await.unwrap_or_default()
    }
}

/// Specification of a supervisor.
#[derive(Clone, Debug)]
pub struct SupervisorSpec {
    /// Restart strategy, restart limit and back-off.
    pub policy: RestartPolicy,
    /// The children, in start order.
    pub children: Vec<ChildSpec>,
    /// Deadline for the start of a child. Default 30 s. A child that takes longer has failed.
    pub start_within: Duration,
    /// Deadline for stopping all children. Default 10 s. Children that still run then are killed.
    pub stop_within: Duration,
    /// The clock.
    pub clock: Clock,
}

impl SupervisorSpec {
    /// These children, in start order, with the default policy and deadlines.
    pub fn new(clock: Clock, children: Vec<ChildSpec>) -> Self {
        let start_within = Duration::from_secs(30);
        let stop_within = Duration::from_secs(10);
        Self { policy: RestartPolicy::default(), children, start_within, stop_within, clock }
    }
}

/// Message to a supervisor.
pub enum NodeSupervisorMsg {
    /// Stop all children, and exit.
    Stop {
        /// Time until the remaining children are killed.
        within: Duration,
    },
    /// The back-off is over: start the pending children. Ignored if a later verdict has replaced this one.
    StartPending {
        /// Number of the verdict that scheduled the start.
        directive: u64,
    },
    /// Return each child's name, and its actor id if it runs.
    Children {
        /// Channel for the response.
        reply: oneshot::Sender<Vec<(String, Option<ActorId>)>>,
    },
}

impl ractor::Message for NodeSupervisorMsg {}

struct NodeSupervisorActor;

struct StartArguments {
    spec: SupervisorSpec,
    logic: Supervisor,
    ended: watch::Sender<Option<SupervisorExit>>,
    error_sender: oneshot::Sender<StartError>,
}

struct NodeSupervisorState {
    spec: SupervisorSpec,
    logic: Supervisor,
    running: SortedMap<ChildId, ActorCell>,
    directive_count: u64,
    restart_timer: Option<AbortHandle>,
    ended: watch::Sender<Option<SupervisorExit>>,
}

#[cfg_attr(feature = "async-trait", ractor::async_trait)]
impl Actor for NodeSupervisorActor {
    type Msg = NodeSupervisorMsg;
    type State = NodeSupervisorState;
    type Arguments = StartArguments;

    async fn pre_start(
        &self,
        myself: ActorRef<NodeSupervisorMsg>,
        starting: StartArguments,
    ) -> Result<NodeSupervisorState, ActorProcessingErr> {
        let StartArguments { spec, logic, ended, error_sender } = starting;
        let mut state = NodeSupervisorState {
            spec,
            logic,
            running: SortedMap::new(),
            directive_count: 0,
            restart_timer: None,
            ended,
        };
        for id in state.logic.pending() {
            if let Err(err) = state.start_child(&myself, id).await {
                let child = state.logic.name(id).to_owned();
                state.stop_all().await;
                // If the caller has stopped waiting, the error below has the same text.
                drop(error_sender.send(StartError::Child { child: child.clone(), reason: err.clone() }));
                return Err(format!("{child} did not start: {err}").into());
            }
        }
        Ok(state)
    }

    async fn handle(
        &self,
        myself: ActorRef<NodeSupervisorMsg>,
        message: NodeSupervisorMsg,
        state: &mut NodeSupervisorState,
    ) -> Result<(), ActorProcessingErr> {
        match message {
            NodeSupervisorMsg::Stop { within } => {
                state.spec.stop_within = within;
                let killed = state.stop_all().await;
                state.ended.send_replace(Some(SupervisorExit::Stopped { killed }));
                myself.stop(None);
                Ok(())
            }
            NodeSupervisorMsg::StartPending { directive } if directive == state.directive_count => {
                state.start_pending(&myself).await
            }
            NodeSupervisorMsg::StartPending { .. } => Ok(()),
            NodeSupervisorMsg::Children { reply } => {
                // The caller may have stopped waiting.
                drop(reply.send(state.children()));
                Ok(())
            }
        }
    }

    async fn handle_supervisor_evt(
        &self,
        myself: ActorRef<NodeSupervisorMsg>,
        event: SupervisionEvent,
        state: &mut NodeSupervisorState,
    ) -> Result<(), ActorProcessingErr> {
        let (actor, exit) = match event {
            SupervisionEvent::ActorFailed(actor, cause) => (actor, Exit::Failed(cause.to_string())),
            SupervisionEvent::ActorTerminated(actor, _, reason) => match reason.as_deref() {
                // The node never kills an actor that it could stop, so this was a failure.
                Some("killed" | "actor_task_cancelled") => (actor, Exit::Failed("killed".into())),
                Some(_) | None => (actor, Exit::Normal),
            },
            SupervisionEvent::ActorStarted(_)
            | SupervisionEvent::ProcessGroupChanged(_)
            | SupervisionEvent::PidLifecycleEvent(_) => return Ok(()),
        };
        // A child that was stopped on purpose is no longer in `running` when this event arrives.
        let is_child = |(_, cell): &(&ChildId, &ActorCell)| cell.get_id() == actor.get_id();
        let Some(id) = state.running.iter().find(is_child).map(|(id, _)| *id) else { return Ok(()) };
        state.running.remove(&id);
        state.handle_exit(&myself, id, &exit).await
    }

    async fn post_stop(
        &self,
        _myself: ActorRef<NodeSupervisorMsg>,
        state: &mut NodeSupervisorState,
    ) -> Result<(), ActorProcessingErr> {
        // The supervisor was stopped as an actor, by its own supervisor. Its children still stop in order.
        if state.ended.borrow().is_none() {
            let killed = state.stop_all().await;
            state.ended.send_replace(Some(SupervisorExit::Stopped { killed }));
        }
        Ok(())
    }
}

impl NodeSupervisorState {
    async fn handle_exit(
        &mut self,
        myself: &ActorRef<NodeSupervisorMsg>,
        id: ChildId,
        exit: &Exit,
    ) -> Result<(), ActorProcessingErr> {
        let child = self.logic.name(id).to_owned();
        match self.logic.handle_exit(self.spec.clock.now(), id, exit) {
            Verdict::Ignore => {
                tracing::info!(%child, %exit, "child exited, not restarted");
                Ok(())
            }
            Verdict::Restart { stop, at, start } => {
                let wait = self.spec.clock.until(at);
                tracing::warn!(%child, %exit, retry_in = ?wait, restarting = start.len(), "child exited, restarting");
                self.stop_children(&stop).await;

                self.directive_count += 1;
                self.restart_timer.take().inspect(AbortHandle::abort);
                let myself = myself.clone();
                let directive = self.directive_count;
                let clock = self.spec.clock;
                let timer = task::spawn(async move {
                    tokio::time::sleep(clock.until(at)).await;
                    // If the supervisor has exited, nothing needs to start.
                    drop(myself.cast(NodeSupervisorMsg::StartPending { directive }));
                });
                self.restart_timer = Some(timer.abort_handle());
                Ok(())
            }
            Verdict::Escalate { stop, reason } => {
                tracing::error!(error = %reason, "too many restarts, stopping the node's supervisor");
                self.restart_timer.take().inspect(AbortHandle::abort);
                self.stop_children(&stop).await;
                self.ended.send_replace(Some(SupervisorExit::TooManyRestarts(reason.clone())));
                Err(Box::new(reason))
            }
        }
    }

    async fn start_pending(
        &mut self,
        myself: &ActorRef<NodeSupervisorMsg>,
    ) -> Result<(), ActorProcessingErr> {
        for id in self.logic.pending() {
            if let Err(err) = self.start_child(myself, id).await {
                // The children after it stay pending, and start with it after the back-off.
                return self.handle_exit(myself, id, &Exit::Failed(format!("did not start: {err}"))).await;
            }
        }
        Ok(())
    }

    async fn start_child(&mut self, myself: &ActorRef<NodeSupervisorMsg>, id: ChildId) -> Result<(), String> {
        let Some(child) = self.spec.children.get(id.0) else { return Ok(()) };
        let within = self.spec.start_within;
        let starting = tokio::time::timeout(within, (child.start)(myself.get_cell()));
        let started = starting.await.map_err(|_| format!("not within {within:?}"))?;
        let cell = started.map_err(|error| error.to_string())?;
        tracing::debug!(child = %child.name, "child started");
        self.running.insert(id, cell);
        self.logic.handle_started(self.spec.clock.now(), id);
        Ok(())
    }

    async fn stop_all(&mut self) -> Vec<String> {
        self.restart_timer.take().inspect(AbortHandle::abort);
        let order = self.logic.handle_stop();
        self.stop_children(&order).await
    }

    /// Stops these children one after the other, within `stop_within`, and returns the names of those that were killed.
    async fn stop_children(&mut self, order: &[ChildId]) -> Vec<String> {
        let deadline = tokio::time::Instant::now() + self.spec.stop_within;
        let mut killed = Vec::new();
        for (at, id) in order.iter().enumerate() {
            let Some(cell) = self.running.remove(id) else { continue };
            // A slow child uses at most half of the remaining time, so that the children after it have some too.
            let left = deadline.saturating_duration_since(tokio::time::Instant::now());
            let within = if at + 1 < order.len() { left / 2 } else { left };
            if tokio::time::timeout(within, stop_and_wait(&cell)).await.is_err() {
                let name = self.logic.name(*id).to_owned();
                tracing::warn!(child = %name, "child did not stop in time, killed");
                cell.kill();
                if cell.wait(Some(KILLED_WITHIN)).await.is_err() {
                    tracing::error!(
                        child = %name,
                        "killed child still blocks its thread, it continues in the background"
                    );
                }
                killed.push(name);
            }
        }
        killed
    }

    fn children(&self) -> Vec<(String, Option<ActorId>)> {
        let child = |(at, child): (usize, &ChildSpec)| {
            let cell = if self.logic.is_running(ChildId(at)) { self.running.get(&ChildId(at)) } else { None };
            (child.name.clone(), cell.map(ActorCell::get_id))
        };
        self.spec.children.iter().enumerate().map(child).collect()
    }
}

async fn stop_and_wait(cell: &ActorCell) {
    // An actor that has already exited accepts no stop message.
    if cell.stop_and_wait(None, None).await.is_err() {
        cell.wait(None).await.unwrap_or_default();
    }
}
