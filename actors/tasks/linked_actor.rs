//! Runs an unchanged ractor actor below an owner. A wrapper with the same types passes each of its functions through
//! [`SupervisedInstance::run`], so it pauses without a lease.
//!
//! The actors that the linked actor spawns itself have no such wrapper. So if it has any, it is killed together with
//! them when the lease expires.

mod registry;

use std::pin::pin;
use std::sync::{Arc, OnceLock};

use futures_util::future::{AbortHandle, BoxFuture};
use parking_lot::Mutex;
use ractor::message::SerializedMessage;
use ractor::{Actor, ActorCell, ActorProcessingErr, ActorRef, SpawnErr, SupervisionEvent};
use tokio::sync::oneshot;
use tokio_util::task::AbortOnDropHandle;
use tumen_core::call_chain::ActorLabel;
use tumen_core::sorting::SharedSort;
use tumen_core::supervision::HandlerKind;

use self::registry::{NamedActors, wait_until_free};
use super::inbox::SENDER;
use super::{Owner, SpawnError};
use crate::alarm::LEASE_CHECK_EVERY;
use crate::call_chain::as_part_of;
use crate::supervision::{Count, Failure, Interrupted, NamedCell, Part, StopSignal, SupervisedInstance};
use crate::{maintenance_timer, task};

type Exit = Result<(), Interrupted>;

/// A running ractor actor below an owner.
pub struct LinkedActor<M> {
    /// The actor.
    pub actor: ActorRef<M>,
    shared: Arc<LinkState>,
}

/// The owner's hold on a linked actor.
pub(super) struct ActorKeeper {
    pub(super) actor: KillOnDrop,
    pub(super) ended: BoxFuture<'static, Exit>,
    /// True if the owner exists only to run this actor.
    pub(super) is_owner: bool,
}

pub(super) struct KillOnDrop {
    cell: ActorCell,
    shared: Arc<LinkState>,
}

struct LinkState {
    name: Arc<str>,
    owner: SupervisedInstance,
    owner_label: ActorLabel,
    owner_fence: u128,
    /// Set by the start, which is the first to know the cell.
    supervised: OnceLock<SupervisedInstance>,
    /// Stays empty if the actor is killed.
    exit: OnceLock<Exit>,
    named_below: NamedActors,
    /// Cancels its calls that wait for the owner.
    calls: AbortHandle,
}

struct Wrapper<A> {
    actor: A,
    read_error: fn(&ActorProcessingErr) -> Failure,
    shared: Arc<LinkState>,
    /// The failure of an actor below this one, if that was the last event. By default, ractor then stops this actor
    /// normally.
    failure_below: Mutex<Option<Failure>>,
    lease_watch: OnceLock<AbortOnDropHandle<()>>,
}

impl<M: ractor::Message> LinkedActor<M> {
    pub(super) async fn start<A: Actor<Msg = M>>(
        owner: Owner,
        name: &str,
        registry_name: Option<String>,
        actor: A,
        arguments: A::Arguments,
        read_error: fn(&ActorProcessingErr) -> Failure,
    ) -> Result<Self, SpawnError> {
        if let Some(registry_name) = &registry_name {
            wait_until_free(registry_name).await?;
        }

        let shared = Arc::new(LinkState {
            name: name.into(),
            owner: owner.supervised,
            owner_label: owner.label,
            owner_fence: owner.fence,
            supervised: OnceLock::new(),
            exit: OnceLock::new(),
            named_below: NamedActors::default(),
            calls: AbortHandle::new_pair().0,
        });
        let wrapper = Wrapper {
            actor,
            read_error,
            shared: Arc::clone(&shared),
            failure_below: Mutex::default(),
            lease_watch: OnceLock::new(),
        };
        let text = match Actor::spawn(registry_name, wrapper, arguments).await {
            Ok((actor, _)) => return Ok(Self { actor, shared }),
            Err(SpawnErr::StartupFailed(err)) => err.to_string(),
            Err(err) => err.to_string(),
        };
        shared.named_below.wait_until_ended().await;
        let is_runtime_rejection = matches!(shared.exit(), Err(Interrupted::PassedOn(_)));
        Err(SpawnError::Failed(Failure { text, is_runtime_rejection }))
    }

    /// Returns a channel that closes once the actor has handled the messages that are in its mailbox now, or has
    /// exited. Returns `None` if it has already exited.
    pub fn send_marker(&self) -> Option<oneshot::Receiver<Vec<u8>>> {
        send_marker(&self.actor.get_cell())
    }

    /// Returns whether the actor is handling messages now: it has not exited, is not replaced, and its node has a
    /// lease.
    pub fn is_active(&self) -> bool {
        let owner = &self.shared.owner;
        self.exit().is_none() && !owner.is_replaced() && !owner.actor_tracker().lease_left().is_zero()
    }

    /// Returns how the actor has exited, if it has.
    pub fn exit(&self) -> Option<Result<(), Interrupted>> {
        let has_ended =
            self.shared.exit.get().is_some() || self.actor.get_status() >= ractor::ActorStatus::Stopping;
        has_ended.then(|| self.shared.exit())
    }

    pub(super) fn keeper(&self, is_owner: bool) -> ActorKeeper {
        let actor = KillOnDrop { cell: self.actor.get_cell(), shared: Arc::clone(&self.shared) };
        let cell = self.actor.get_cell();
        let shared = Arc::clone(&self.shared);
        let ended = Box::pin(async move {
            // Without a timeout the wait can't fail.
            let _ = cell.wait(None).await;
            shared.named_below.wait_until_ended().await;
            shared.exit()
        });
        ActorKeeper { actor, ended, is_owner }
    }
}

impl KillOnDrop {
    /// Lets the actor handle its mailbox if the lease allows that, and stops it.
    pub(super) fn stop(&self) -> impl Future<Output = ()> + Send + use<> {
        let cell = self.cell.clone();
        let shared = Arc::clone(&self.shared);
        async move {
            if shared.owner.is_replaced() || shared.owner.actor_tracker().lease_left().is_zero() {
                // This aborts a handler that is waiting for the lease.
                shared.supervised(&cell).replace();
            } else {
                wait_until_handled(cell.clone()).await;
            }
            cell.stop(None);
            let _ = cell.wait(None).await;
        }
    }
}

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        self.shared.calls.abort();
        self.shared.named_below.record(&self.cell);
        kill_tree(&self.cell);
    }
}

impl LinkState {
    fn supervised(&self, cell: &ActorCell) -> &SupervisedInstance {
        self.supervised.get_or_init(|| {
            self.owner.watch_part(
                Part::Linked(NamedCell { name: Arc::clone(&self.name), cell: cell.clone() }),
                StopSignal::default(),
            )
        })
    }

    fn exit(&self) -> Exit {
        self.exit.get().cloned().unwrap_or_else(|| Err(Interrupted::Failed("it was killed".into())))
    }

    /// Kills the actor the first time that a lease expires while it has actors below it and another node may take over.
    async fn guard_lease(&self, cell: &ActorCell) {
        if self.owner.policy().runs_without_lease() {
            return;
        }
        loop {
            let left = self.owner.actor_tracker().lease_left();
            if !left.is_zero() {
                maintenance_timer::sleep(left).await;
            } else if cell.get_children().is_empty() || self.owner.actor_tracker().is_alone() {
                maintenance_timer::sleep(LEASE_CHECK_EVERY).await;
            } else {
                self.exit.get_or_init(|| Err(Interrupted::LeaseLost));
                let actor = self.owner.actor();
                self.owner.actor_tracker().count(actor, Count::LeaseDrop);
                tracing::warn!(%actor, name = &*self.name, "lease lost, linked actor killed: the actors below it cannot pause");
                self.named_below.record(cell);
                return kill_tree(cell);
            }
        }
    }
}

impl<A> Wrapper<A> {
    async fn run<T>(
        &self,
        cell: ActorCell,
        handler_kind: HandlerKind,
        function: impl Future<Output = Result<T, ActorProcessingErr>>,
    ) -> Result<T, ActorProcessingErr> {
        let function = as_part_of(self.shared.owner_label.clone(), self.shared.owner_fence, function);
        let mut function = pin!(SENDER.scope(self.shared.calls.clone(), function));
        let guarded = std::future::poll_fn(|cx| {
            let polled = function.as_mut().poll(cx);
            self.guard_actors_below(&cell);
            polled
        });
        let result = self.shared.supervised(&cell).run(handler_kind, guarded).linked().await;

        // The record of the start serves if the application kills the actor, which runs no further function.
        if handler_kind != HandlerKind::Other || !matches!(result, Ok(Ok(_))) {
            self.shared.named_below.record(&cell);
        }

        let reason = match result {
            Ok(Ok(value)) => return Ok(value),
            Ok(Err(reason)) => (self.read_error)(&reason).into(),
            Err(reason) => reason,
        };
        self.shared.exit.get_or_init(|| Err(reason.clone()));
        Err(reason.into())
    }

    /// Only an actor that has ever had actors below it pays for a timer.
    fn guard_actors_below(&self, cell: &ActorCell) {
        if self.lease_watch.get().is_none() && !cell.get_children().is_empty() {
            let cell = cell.clone();
            let shared = Arc::clone(&self.shared);
            let watch = async move { shared.guard_lease(&cell).await };
            self.lease_watch.get_or_init(|| AbortOnDropHandle::new(task::spawn(watch)));
        }
    }
}

#[cfg_attr(feature = "async-trait", ractor::async_trait)]
impl<A: Actor> Actor for Wrapper<A> {
    type Msg = A::Msg;
    type State = A::State;
    type Arguments = A::Arguments;

    async fn pre_start(
        &self,
        myself: ActorRef<A::Msg>,
        arguments: A::Arguments,
    ) -> Result<A::State, ActorProcessingErr> {
        self.run(myself.get_cell(), HandlerKind::Start, async {
            self.actor.pre_start(myself, arguments).await
        })
        .await
    }

    async fn post_start(
        &self,
        myself: ActorRef<A::Msg>,
        state: &mut A::State,
    ) -> Result<(), ActorProcessingErr> {
        self.run(myself.get_cell(), HandlerKind::Other, async { self.actor.post_start(myself, state).await })
            .await
    }

    async fn handle(
        &self,
        myself: ActorRef<A::Msg>,
        message: A::Msg,
        state: &mut A::State,
    ) -> Result<(), ActorProcessingErr> {
        *self.failure_below.lock() = None;
        self.run(myself.get_cell(), HandlerKind::Other, async {
            self.actor.handle(myself, message, state).await
        })
        .await
    }

    async fn handle_supervisor_evt(
        &self,
        myself: ActorRef<A::Msg>,
        event: SupervisionEvent,
        state: &mut A::State,
    ) -> Result<(), ActorProcessingErr> {
        *self.failure_below.lock() = match &event {
            SupervisionEvent::ActorFailed(_, reason) => Some(Failure {
                text: format!("an actor below it failed: {reason}"),
                ..(self.read_error)(reason)
            }),
            _ => None,
        };
        self.run(myself.get_cell(), HandlerKind::Other, async {
            self.actor.handle_supervisor_evt(myself, event, state).await
        })
        .await
    }

    async fn post_stop(
        &self,
        myself: ActorRef<A::Msg>,
        state: &mut A::State,
    ) -> Result<(), ActorProcessingErr> {
        self.run(myself.get_cell(), HandlerKind::Stop, async { self.actor.post_stop(myself, state).await })
            .await?;
        let failure = self.failure_below.lock().take();
        self.shared.exit.get_or_init(|| failure.map_or(Ok(()), |reason| Err(reason.into())));
        Ok(())
    }
}

/// Sends a serialised call without a variant. ractor drops it when its turn comes, because no actor can decode it, and
/// that closes the returned channel. `None`: the actor accepts no messages.
pub(crate) fn send_marker(cell: &ActorCell) -> Option<oneshot::Receiver<Vec<u8>>> {
    let (port, marker) = oneshot::channel();
    // The proxy of a remote actor would forward the marker.
    if cell.get_id().is_local() {
        let reply = port.into();
        let call =
            SerializedMessage::Call { variant: String::new(), args: Vec::new(), reply, metadata: None };
        cell.send_serialized(call).ok()?;
    }
    Some(marker)
}

async fn wait_until_handled(cell: ActorCell) {
    if let Some(marker) = send_marker(&cell) {
        drop(marker.await);
    }
}

/// ractor kills the actors below one only when that one is polled again.
fn kill_tree(cell: &ActorCell) {
    let mut below = cell.get_children();
    below.shared_sort_by_key(ActorCell::get_id);
    cell.kill();
    below.iter().for_each(kill_tree);
}
