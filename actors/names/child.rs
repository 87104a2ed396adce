//! One running child: an actor around the object that a factory made. It handles one message at a time.
//!
//! ```text
//!  StartChild ─▶ ChildHost ◀─ Deliver ─ in time? leased? ─▶ handle ─▶ still leased? ─▶ reply
//!                    └─ Stop{moves} ─▶ stop ─▶ data for the next instance
//! ```

use std::collections::BTreeMap;
use std::fmt;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use ractor::{Actor, ActorProcessingErr, ActorRef};
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;
use tumen_core::call_chain::{ActorLabel, CallChain, child_label};
use tumen_core::ids::{Kind, NodeBoot};
use tumen_core::names::directory::VALUE_LEN_MAX;
use tumen_core::names::running_children::ChildStartError;
use tumen_core::names::{FencingToken, Name};
use tumen_core::partitions::request::{CallError, MessageId, Reply};

use crate::alarm::{Alarm, is_timer_due};
use crate::call_chain;
use crate::partitions::LeaseGuard;
use crate::partitions::delivery::Delivery;
use crate::task;

/// Maximum duration of a factory call.
pub const START_WITHIN: Duration = Duration::from_secs(20);
/// Maximum duration of a child's `stop` hook.
pub const STOP_WITHIN: Duration = Duration::from_secs(5);
/// Number of messages that can wait for one child. Further ones return `Overloaded`.
pub const MAILBOX_LEN_MAX: usize = 16_384;

/// Prefix of a kind of child in a node's list of services.
const SERVICE_PREFIX: &str = tumen_core::cluster::kinds::CHILD_PREFIX;

/// Service name by which a node announces a factory for this kind of child.
pub(crate) fn child_service(kind: &Kind) -> String {
    format!("{SERVICE_PREFIX}{kind}")
}

/// Kind of child that a service name announces.
pub(super) fn child_kind(service: &str) -> Option<Kind> {
    Kind::new(service.strip_prefix(SERVICE_PREFIX)?).ok()
}

/// Name, node and fencing token of a running child.
#[derive(Clone, Debug)]
pub struct ChildStartInfo {
    /// Name of the child.
    pub name: Name,
    /// Number of this start, which is the child's fencing token. A system outside the cluster can refuse writes with a
    /// lower number.
    pub number: FencingToken,
    /// Boot of the node on which it runs.
    pub node: NodeBoot,
    /// Arguments of the child.
    pub args: Bytes,
    /// Data that the last instance handed over; empty if there is none.
    pub handed: Bytes,
}

/// The runtime's view of a running child: bytes in, bytes out.
pub trait ChildHost: Send + 'static {
    /// Handles one message completely. The runtime never runs two handlers of a child at the same time.
    fn handle<'a>(&'a mut self, message: MessageId, body: Bytes) -> BoxFuture<'a, Reply>;

    /// Returns `Some` if the child wants to end after the last message: `Ok` in good order, `Err` with the reason of a
    /// failure.
    fn exit_request(&mut self) -> Option<Result<(), String>> {
        None
    }

    /// Time at which the child's first timer is due.
    fn next_timer(&self) -> Option<Instant> {
        None
    }

    /// Runs the handler of the first timer.
    fn handle_timer(&mut self) -> BoxFuture<'_, Reply> {
        Box::pin(async { Ok(Bytes::new()) })
    }

    /// The child must end. If it `moves`, the next instance receives the returned data.
    fn stop(&mut self, moves: bool) -> BoxFuture<'_, Option<Bytes>> {
        let _ = moves;
        Box::pin(async { None })
    }
}

/// Reason why a factory made no child.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FactoryError {
    /// The child should not run. Nothing is recorded.
    Ignored,
    /// The factory failed, for this reason.
    Failed(String),
}

/// Factory for the children of one kind.
pub type ChildFactory =
    Arc<dyn Fn(ChildStartInfo) -> BoxFuture<'static, Result<Box<dyn ChildHost>, FactoryError>> + Send + Sync>;

/// The factories of a node, by kind of child.
#[derive(Clone, Default)]
pub struct ChildKinds {
    kinds: Arc<BTreeMap<Kind, ChildFactory>>,
}

/// A kind of child is registered twice. The node doesn't start.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("child kind {0} is registered twice: rename one of them")]
pub struct ChildTwice(pub Kind);

impl ChildKinds {
    /// Creates the list of these kinds.
    ///
    /// # Errors
    /// A kind is registered twice.
    pub fn new(kinds: Vec<(Kind, ChildFactory)>) -> Result<Self, ChildTwice> {
        let mut by_kind = BTreeMap::new();
        for (kind, factory) in kinds {
            if by_kind.insert(kind.clone(), factory).is_some() {
                return Err(ChildTwice(kind));
            }
        }
        Ok(Self { kinds: Arc::new(by_kind) })
    }

    /// The kinds, sorted.
    pub fn iter(&self) -> impl Iterator<Item = &Kind> {
        self.kinds.keys()
    }

    pub(super) fn get(&self, kind: &Kind) -> Option<ChildFactory> {
        self.kinds.get(kind).cloned()
    }
}

impl fmt::Debug for ChildKinds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.iter()).finish()
    }
}

/// Messages of a child's actor.
#[derive(Debug)]
pub enum ChildMsg {
    /// A message. It receives exactly one answer.
    Deliver(Delivery),
    /// A timer may be due.
    Alarm,
    /// The child must end.
    Stop {
        /// True if the child continues on another node.
        moves: bool,
    },
}

impl ractor::Message for ChildMsg {}

/// Returns the function that puts messages into the mailbox of a child. `mailbox_len` counts the messages there.
pub(super) fn mailbox(
    child: ActorRef<ChildMsg>,
    mailbox_len: Arc<AtomicUsize>,
) -> impl Fn(Delivery) + Send + Sync + 'static {
    move |delivery| {
        if mailbox_len.fetch_add(1, Ordering::Relaxed) >= MAILBOX_LEN_MAX {
            mailbox_len.fetch_sub(1, Ordering::Relaxed);
            return delivery.reply(Err(CallError::Overloaded));
        }
        // A child that just stopped drops the delivery, which then answers.
        drop(child.cast(ChildMsg::Deliver(delivery)));
    }
}

/// Data that a child leaves for its next instance.
#[derive(Clone, Debug, Default)]
pub(super) struct HandoverData(Arc<Mutex<Option<Bytes>>>);

impl HandoverData {
    fn set(&self, bytes: Bytes) {
        *self.0.lock() = Some(bytes);
    }

    pub(super) fn take(&self) -> Option<Bytes> {
        self.0.lock().take()
    }
}

/// One running child.
pub(super) struct ChildActor {
    /// Name of the child, for the log.
    pub(super) name: Name,
    pub(super) lease_guard: LeaseGuard,
    pub(super) mailbox_len: Arc<AtomicUsize>,
    pub(super) handover_data: HandoverData,
    pub(super) factory: ChildFactory,
    /// Reason why the child did not start. Its supervisor reads it here, because an actor's own error is only text.
    pub(super) start_error: Arc<Mutex<Option<ChildStartError>>>,
}

/// State of a running child.
pub(super) struct ChildState {
    host: Box<dyn ChildHost>,
    /// Set if the start waits for a restore, with the task that wakes the child afterwards.
    deferred: Option<Box<(ChildStartInfo, AbortOnDropHandle<()>)>>,
    label: ActorLabel,
    alarm: Alarm,
}

/// Takes the place of a child whose start waits for a restore. The child keeps its name meanwhile.
struct NotStarted {
    handed: Bytes,
}

impl ChildHost for NotStarted {
    fn handle(&mut self, _: MessageId, _: Bytes) -> BoxFuture<'_, Reply> {
        Box::pin(async { Err(CallError::NotReady) })
    }

    fn stop(&mut self, _: bool) -> BoxFuture<'_, Option<Bytes>> {
        Box::pin(async { Some(self.handed.clone()).filter(|handed| !handed.is_empty()) })
    }
}

impl ChildActor {
    async fn start(
        &self,
        label: &ActorLabel,
        start_info: ChildStartInfo,
    ) -> Result<Box<dyn ChildHost>, ChildStartError> {
        let made = AssertUnwindSafe(async { (self.factory)(start_info).await }).catch_unwind();
        let made = call_chain::scope(label.clone(), CallChain::EMPTY, made);
        match tokio::time::timeout(START_WITHIN, made).await {
            Ok(Ok(Ok(host))) => Ok(host),
            Ok(Ok(Err(FactoryError::Ignored))) => Err(ChildStartError::Ignored),
            Ok(Ok(Err(FactoryError::Failed(why)))) => Err(ChildStartError::Failed(why)),
            Ok(Err(panic)) => {
                let why = crate::partitions::partition_worker::panic_text(&*panic);
                Err(ChildStartError::Failed(format!("it panicked: {why}")))
            }
            Err(_) => Err(ChildStartError::TimedOut),
        }
    }

    fn fail(&self, why: ChildStartError) -> ActorProcessingErr {
        let text = why.to_string();
        *self.start_error.lock() = Some(why);
        text.into()
    }

    async fn handle_delivery(
        &self,
        host: &mut Box<dyn ChildHost>,
        mut delivery: Delivery,
    ) -> Result<(), ActorProcessingErr> {
        if Instant::now() >= delivery.deadline {
            delivery.reply(Err(CallError::Timeout { maybe_applied: false }));
            return Ok(());
        }
        if !self.lease_guard.is_open() {
            delivery.reply(Err(self.lease_guard.refusal()));
            return Ok(());
        }
        if self.lease_guard.restore_pause().blocks_calls() {
            delivery.reply(Err(CallError::NotReady));
            return Ok(());
        }
        let message = delivery.message;
        let body = delivery.take_body();
        let handler = call_chain::called_by(&delivery.callers, host.handle(message, body));
        match AssertUnwindSafe(handler).catch_unwind().await {
            // The value is taken first, and the lease is checked afterwards.
            Ok(reply) if self.lease_guard.is_open() => {
                delivery.reply(reply);
                Ok(())
            }
            Ok(reply) => {
                let maybe_applied = reply.as_ref().map_or_else(CallError::maybe_changed, |_| true);
                delivery.reply(Err(CallError::Timeout { maybe_applied }));
                Ok(())
            }
            Err(panic) => {
                let why = crate::partitions::partition_worker::panic_text(&*panic);
                delivery.reply(Err(CallError::WorkerFailed(format!("it panicked: {why}"))));
                Err(why.into())
            }
        }
    }
}

impl Actor for ChildActor {
    type Msg = ChildMsg;
    type State = ChildState;
    type Arguments = ChildStartInfo;

    async fn pre_start(
        &self,
        myself: ActorRef<Self::Msg>,
        start_info: ChildStartInfo,
    ) -> Result<Self::State, ActorProcessingErr> {
        let label = child_label(&self.name);
        let pause = self.lease_guard.restore_pause().clone();
        let (host, deferred): (Box<dyn ChildHost>, _) = if pause.blocks_calls() {
            let myself = myself.clone();
            let waker = AbortOnDropHandle::new(task::spawn(async move {
                loop {
                    pause.wait_for_calls().await;
                    // Another restore may begin before the child has read this, so it is repeated.
                    if myself.cast(ChildMsg::Alarm).is_err() {
                        return;
                    }
                    tokio::time::sleep(START_WITHIN).await;
                }
            }));
            (Box::new(NotStarted { handed: start_info.handed.clone() }), Some(Box::new((start_info, waker))))
        } else {
            (self.start(&label, start_info).await.map_err(|why| self.fail(why))?, None)
        };
        let mut alarm = Alarm::new(myself, || ChildMsg::Alarm);
        alarm.set(host.next_timer());
        Ok(ChildState { host, deferred, label, alarm })
    }

    async fn handle(
        &self,
        myself: ActorRef<Self::Msg>,
        message: Self::Msg,
        ChildState { host, deferred, label, alarm }: &mut Self::State,
    ) -> Result<(), ActorProcessingErr> {
        let may_start =
            || !self.lease_guard.restore_pause().blocks_calls() && !matches!(message, ChildMsg::Stop { .. });
        if let Some(deferred) = deferred.take_if(|_| may_start()) {
            match Box::pin(self.start(label, deferred.0)).await {
                Ok(started) => *host = started,
                Err(ChildStartError::Ignored) => myself.stop(None),
                Err(why) => return Err(why.to_string().into()),
            }
        }
        match message {
            ChildMsg::Deliver(delivery) => {
                self.mailbox_len.fetch_sub(1, Ordering::Relaxed);
                call_chain::scope(label.clone(), CallChain::EMPTY, self.handle_delivery(host, delivery))
                    .await?;
            }
            ChildMsg::Alarm => {
                alarm.handle_received();
                if is_timer_due(host.next_timer(), &self.lease_guard)
                    && let Err(why) =
                        call_chain::scope(label.clone(), CallChain::EMPTY, host.handle_timer()).await
                {
                    tracing::warn!(name = %self.name, error = %why, "timer of a child failed");
                }
            }
            ChildMsg::Stop { moves } => {
                let stopping = AssertUnwindSafe(host.stop(moves)).catch_unwind();
                match tokio::time::timeout(STOP_WITHIN, stopping).await {
                    Ok(Ok(Some(handed))) if moves && handed.len() <= VALUE_LEN_MAX => {
                        self.handover_data.set(handed);
                    }
                    Ok(Ok(Some(handed))) if moves => {
                        let len = handed.len();
                        tracing::warn!(
                            name = %self.name, len, limit = VALUE_LEN_MAX,
                            "state of a moving child is too long, dropped"
                        );
                    }
                    Ok(Ok(_)) => {}
                    Ok(Err(_)) => tracing::warn!(name = %self.name, "child panicked while it stopped"),
                    Err(_) => {
                        tracing::warn!(name = %self.name, within = ?STOP_WITHIN, "child did not stop in time");
                    }
                }
                myself.stop(None);
                return Ok(());
            }
        }
        match host.exit_request() {
            None => alarm.set_for_timer(host.next_timer(), &self.lease_guard),
            Some(Ok(())) => myself.stop(None),
            Some(Err(why)) => return Err(why.into()),
        }
        Ok(())
    }
}
