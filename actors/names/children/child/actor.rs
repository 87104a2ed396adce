//! One running child: a plain tokio task around the object that a factory made. It handles one message at a time.
//!
//! ```text
//!  start ─▶ ChildHost ◀─ Deliver ─ in time? leased? ─▶ handle ─▶ still leased? ─▶ reply
//!               └─ Stop{moves} ─▶ hand_over ─▶ stop
//! ```
//!
//! If a handler was interrupted, the instance's state may be half changed. Such an instance exits without running its
//! hooks.

mod batches;
mod job;
mod tasks;

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;

use tokio_util::task::AbortOnDropHandle;
use tumen_core::MonotonicTime;
use tumen_core::call_chain::{ActorLabel, CallChain, child_label};
use tumen_core::ids::{Epoch, Kind};
use tumen_core::names::Name;
use tumen_core::names::children::running_children::ChildStartError;
use tumen_core::names::registry::claim::Blameless;
use tumen_core::overload::CastPace;
use tumen_core::partitions::request::{CallError, MessageId, Reply};
use tumen_core::supervision::{Exit, HandlerKind};

use self::batches::Lease;
use super::{ChildControl, ChildFactory, ChildHost, ChildStartInfo, FactoryError};
use crate::alarm::{Alarm, is_timer_due};
use crate::calls::cast_order::BATCH_WITHIN;
use crate::calls::delivery::Delivery;
use crate::calls::inbox::{Inbox, InboxEntry, Receiver};
use crate::calls::local_reply::LocalReply;
use crate::cluster::LeaseGuard;
use crate::names::NameTable;
use crate::names::children::handovers::Handovers;
use crate::names::children::start_gate::{StartGate, StartSlot};
use crate::names::delivery::messenger::CastBatch;
use crate::supervision::{Failure, Interrupted, catch_panic, panic_text};
use crate::tasks::{Owner, Tasks};
use crate::{call_chain, task};

/// Interval at which a child checks whether a deferred start or timer may run now.
const CHECK_AGAIN_EVERY: Duration = Duration::from_secs(1);

/// The error with which an instance crashes. Its text is the reason that the supervisor reports.
type Crash = Box<dyn std::error::Error + Send + Sync>;

/// The entries of a child's inbox.
pub(crate) enum ChildMsg {
    /// The next batch of messages.
    Deliver(Vec<Arrival>),
    /// A timer may be due, or an operator wants a restart.
    Alarm,
    /// The child must stop. If `moves` is true, it continues on another node.
    Stop { moves: bool },
}

impl InboxEntry for ChildMsg {
    type Message = Arrival;

    #[inline]
    fn from_batch(batch: Vec<Arrival>) -> Self {
        Self::Deliver(batch)
    }

    #[inline]
    fn as_batch(&mut self) -> Option<&mut Vec<Arrival>> {
        if let Self::Deliver(batch) = self { Some(batch) } else { None }
    }
}

/// How the task of an instance has completed.
pub(crate) enum ChildExit {
    /// Its start failed for this reason.
    NotStarted(String),
    /// It had started.
    Exited(Exit),
}

/// The sending side of a child's mailbox.
pub(crate) type ChildInbox = Inbox<ChildMsg>;

impl ChildInbox {
    /// Adds an [unsent](Delivery::unsent) call from this node.
    #[inline(always)]
    pub(crate) fn call_child(&self, delivery: Delivery) -> LocalReply {
        LocalReply::of_inbox(self.call(|sender| Arrival::Delivery(delivery.replying_to(sender))))
    }
}

/// A message in a child's inbox.
pub(crate) enum Arrival {
    /// A message. It gets exactly one response.
    Delivery(Delivery),
    /// Consecutive casts from one node.
    Casts(CastBatch),
}

/// What an instance does after a message or a timer.
enum Next {
    Continue,
    /// An operator has requested a restart.
    Restart,
    /// A handler or a task has requested this exit.
    Exit(Result<(), Failure>),
    Interrupted(Interrupted),
    /// The supervisor has sent [`ChildMsg::Stop`].
    Stop {
        moves: bool,
    },
}

/// One running child.
pub(crate) struct ChildActor {
    pub(crate) inbox: ChildInbox,
    pub(crate) name: Name,
    pub(crate) kind: Kind,
    pub(crate) gate: StartGate,
    pub(crate) lease_guard: LeaseGuard,
    pub(crate) factory: ChildFactory,
    pub(crate) control: Arc<ChildControl>,
    pub(crate) tasks: Tasks,
    pub(crate) table: NameTable,
    pub(crate) handovers: Arc<Handovers>,
    /// The directory's epoch when it sent the start command.
    pub(crate) epoch: Epoch,
}

/// State of a running child.
pub(crate) struct ChildState {
    host: Box<dyn ChildHost>,
    deferred: Option<Box<DeferredStart>>,
    label: ActorLabel,
    alarm: Alarm,
    /// True once a message was returned to its sender. All later messages must be returned too, or they would overtake
    /// it.
    returns_messages: bool,
    cast_pace: CastPace,
    /// Time from which a due timer runs between two messages. Its alarm waits behind all queued messages.
    timers_from: MonotonicTime,
}

/// A start that waits for a restore.
struct DeferredStart {
    start_info: ChildStartInfo,
    _waker: AbortOnDropHandle<()>,
}

/// A placeholder for a child whose start is waiting for a restore. The child keeps its name while it waits.
struct NotStarted;

impl ChildHost for NotStarted {
    fn handle(&mut self, _: MessageId, _: Bytes) -> BoxFuture<'_, Reply> {
        Box::pin(async { Err(CallError::NotReady) })
    }
}

impl ChildActor {
    /// Runs the instance from its start to its exit. Calls `on_started` once the start has succeeded.
    ///
    /// An idle child keeps this future, so all its large parts are boxed.
    pub(crate) async fn run(
        &self,
        receiver: Receiver<ChildMsg>,
        start_info: Box<ChildStartInfo>,
        on_started: impl FnOnce(),
    ) -> ChildExit {
        let fence = start_info.number.0.into();
        let mut state = match catch_crash(Box::pin(call_chain::fenced(fence, self.begin(*start_info)))).await
        {
            Ok(state) => state,
            Err(error) => return ChildExit::NotStarted(error.to_string()),
        };

        let result = match &self.control.job {
            // A start that waits for a restore keeps its name as any other child does.
            Some(job) if state.deferred.is_none() => {
                Box::pin(self.serve_job(job, self.serve_in_scope(&receiver, &mut state, fence), on_started))
                    .await
            }
            _ => {
                on_started();
                self.serve_in_scope(&receiver, &mut state, fence).await
            }
        };
        let result = match result {
            Ok(next) => catch_crash(Box::pin(self.end(&mut state, fence, next))).await,
            Err(error) => Err(error),
        };

        // The queued messages return to their senders before the application's destructors run, which may be slow.
        drop(receiver);
        drop(catch_panic(|| drop(state)));
        ChildExit::Exited(result.map_or_else(|error| Exit::Failed(error.to_string()), |()| Exit::Normal))
    }

    fn serve_in_scope<'a>(
        &'a self,
        receiver: &'a Receiver<ChildMsg>,
        state: &'a mut ChildState,
        fence: u128,
    ) -> impl Future<Output = Result<Next, Crash>> + 'a {
        let served = call_chain::scope(state.label.clone(), CallChain::EMPTY, self.serve(receiver, state));
        catch_crash(call_chain::fenced(fence, served))
    }

    async fn begin(&self, start_info: ChildStartInfo) -> Result<ChildState, Crash> {
        let label = child_label(&self.name);
        // Until a start has consumed the handover data, the data is still valid for the next instance.
        self.control.outcome.lock().handover_state = start_info.handover_state.clone();
        let inbox = self.inbox.clone();
        let mut alarm = Alarm::with(move || {
            inbox.send(ChildMsg::Alarm);
        });
        self.tasks.attach(Owner {
            supervised: self.control.supervised.clone(),
            label: label.clone(),
            fence: start_info.number.0.into(),
            entity_policy: None,
            waker: alarm.context().waker().clone(),
        });
        let mut deferred = None;
        let mut host: Box<dyn ChildHost> = if self.lease_guard.restore_pause().blocks_calls() {
            deferred = Some(self.defer_start(start_info));
            Box::new(NotStarted)
        } else {
            let started = self.start(&label, start_info).await;
            started.inspect_err(|err| self.control.outcome.lock().start_error = Some(err.clone()))?
        };
        host.handle_started(alarm.context().waker().clone());
        alarm.set(host.next_timer());
        Ok(ChildState {
            host,
            deferred,
            label,
            alarm,
            returns_messages: false,
            cast_pace: CastPace::default(),
            timers_from: MonotonicTime::default(),
        })
    }

    /// Handles the entries of the inbox until the instance has to exit.
    async fn serve(&self, receiver: &Receiver<ChildMsg>, state: &mut ChildState) -> Result<Next, Crash> {
        loop {
            let next = match receiver.next().await {
                Some(ChildMsg::Deliver(batch)) => {
                    task::boxed_in_place(|| self.handle_batch(state, batch)).await?
                }
                Some(ChildMsg::Alarm) => Box::pin(self.wake_up(state)).await?,
                Some(ChildMsg::Stop { moves }) => Next::Stop { moves },
                None => return Ok(Next::Continue),
            };
            if !matches!(next, Next::Continue) {
                return Ok(next);
            }
        }
    }

    async fn wake_up(&self, state: &mut ChildState) -> Result<Next, Crash> {
        self.start_if_deferred(state).await?;
        state.alarm.handle_received();
        let handled = self.run_due_timer(state).await;
        Ok(self.end_turn(state, handled, &mut Lease::default()).await)
    }

    /// Gives the timers and tasks their turn after a message or a timer.
    async fn end_turn(
        &self,
        state: &mut ChildState,
        handled: Result<(), Interrupted>,
        lease: &mut Lease,
    ) -> Next {
        let mut exit = handled.map(|()| state.host.exit_request());
        if lease.read_at > state.timers_from && matches!(exit, Ok(None)) {
            state.timers_from = lease.read_at + BATCH_WITHIN;
            if is_timer_due(state.host.next_timer(), &self.lease_guard) {
                *lease = Lease::default();
                exit = Box::pin(self.run_due_timer(state)).await.map(|()| state.host.exit_request());
            }
        }
        if matches!(exit, Ok(None)) && self.tasks.has_news() {
            *lease = Lease::default();
            exit = Box::pin(self.serve_tasks(state)).await;
        }
        if self.control.offers.is_open() && matches!(exit, Ok(None)) {
            *lease = Lease::default();
            Box::pin(self.control.offers.consider(&self.control.supervised, &self.tasks)).await;
        }

        match exit {
            Err(err) => Next::Interrupted(err),
            Ok(Some(result)) => Next::Exit(result),
            Ok(None) if self.control.is_stopping() => Next::Continue,
            Ok(None) if self.control.supervised.take_restart() => Next::Restart,
            Ok(None) => {
                self.set_alarm(state);
                Next::Continue
            }
        }
    }

    /// Takes the last steps of an instance. `Next::Continue` means that its inbox was told to stop, so no hook runs.
    async fn end(&self, state: &mut ChildState, fence: u128, next: Next) -> Result<(), Crash> {
        let supervised = &self.control.supervised;
        match next {
            Next::Continue => Ok(()),
            Next::Stop { moves } => {
                call_chain::as_part_of(state.label.clone(), fence, self.stop(state, moves)).await
            }
            Next::Restart => {
                supervised.request_stop();
                self.run_hooks(&mut *state.host, false).await;
                self.end_tasks().await;
                Err(self.end_with(&Interrupted::Restarted))
            }
            Next::Exit(Ok(())) => {
                self.end_tasks().await;
                Ok(())
            }
            Next::Exit(Err(Failure { text: reason, is_runtime_rejection })) => {
                self.control.outcome.lock().is_rejected = is_runtime_rejection;
                self.end_tasks().await;
                supervised.actor_tracker().record_failure(supervised.actor(), &reason);
                supervised.record_restart(&Failure { text: reason.clone(), is_runtime_rejection }.into());
                Err(Blameless::escape(reason).into())
            }
            Next::Interrupted(reason) => {
                supervised.record_restart(&reason);
                self.end_tasks().await;
                Err(self.end_with(&reason))
            }
        }
    }

    /// Runs a start that was deferred until a restore had finished. Returns whether there was such a start.
    async fn start_if_deferred(&self, state: &mut ChildState) -> Result<bool, Crash> {
        if self.lease_guard.restore_pause().blocks_calls() || self.control.is_stopping() {
            return Ok(false);
        }
        let Some(deferred) = state.deferred.take() else { return Ok(false) };

        match Box::pin(self.start(&state.label, deferred.start_info)).await {
            Ok(started) => {
                state.host = started;
                state.host.handle_started(state.alarm.context().waker().clone());
            }
            Err(ChildStartError::Ignored) => self.inbox.request_stop(),
            Err(err) => {
                self.control.outcome.lock().is_rejected = matches!(err, ChildStartError::Refused(_));
                return Err(err.into());
            }
        }
        Ok(true)
    }

    async fn start(
        &self,
        label: &ActorLabel,
        start_info: ChildStartInfo,
    ) -> Result<Box<dyn ChildHost>, ChildStartError> {
        let supervised = &self.control.supervised;
        let _place = match supervised.policy().concurrent_starts() {
            Some(limit) => Some(Box::pin(self.wait_for_slot(label, limit)).await?),
            None => None,
        };

        let number = start_info.number;
        let made = async {
            // The command to start may arrive before its log entry.
            let fence = self.table.wait_for_claim(&self.name, number, self.epoch).await;
            let fence = fence.ok_or_else(|| FactoryError::Failed(Interrupted::Replaced.to_string()))?;
            self.control.fence.get_or_init(|| fence);

            let fetched = Box::pin(self.handovers.fetch(supervised.actor(), &self.name)).await;
            let handover_state = fetched.unwrap_or_else(|| start_info.handover_state.clone());
            (self.factory)(ChildStartInfo { fence, handover_state, ..start_info }).await
        };
        let made = Box::pin(call_chain::scope(label.clone(), CallChain::EMPTY, made));
        let reason = match supervised.run(HandlerKind::Start, made).await {
            Ok(Ok(host)) => {
                self.control.outcome.lock().handover_state = Bytes::new();
                if self.control.job.is_none() {
                    supervised.actor_tracker().own_starts().handle_started(&self.kind, &self.name);
                }
                self.tasks.handle_owner_started();
                Box::pin(self.handovers.handle_started(&self.name)).await;
                return Ok(host);
            }
            Ok(Err(FactoryError::Ignored)) => return Err(ChildStartError::Ignored),
            // A start that fails because the child is being stopped is not the child's fault.
            Ok(Err(FactoryError::Failed(reason) | FactoryError::Rejected(reason)))
                if self.control.is_stopping() =>
            {
                return Err(ChildStartError::Failed(Blameless::escape(reason)));
            }
            Ok(Err(FactoryError::Failed(reason))) | Err(Interrupted::Failed(reason)) => {
                ChildStartError::Failed(Blameless::escape(reason))
            }
            Ok(Err(FactoryError::Rejected(reason))) => ChildStartError::Refused(reason),
            Err(Interrupted::TimedOut(_)) => ChildStartError::TimedOut,
            Err(reason) => {
                self.control.outcome.lock().is_restarted = reason == Interrupted::Restarted;
                ChildStartError::Failed(reason.to_string())
            }
        };
        // A start that the cluster has aborted reveals nothing about this node's program.
        let is_current = self.table.claim(&self.name).is_none_or(|claim| claim.number <= number);
        if is_current && self.lease_guard.is_open() && !self.control.is_stopping() {
            supervised.actor_tracker().own_starts().handle_failed(
                &self.kind,
                &self.name,
                &reason.to_string(),
            );
        }
        supervised.actor_tracker().record_failed_start(supervised.actor(), &reason.to_string());
        Err(reason)
    }

    async fn wait_for_slot(&self, label: &ActorLabel, limit: u32) -> Result<StartSlot, ChildStartError> {
        tokio::select! {
            biased;
            () = self.control.supervised.stop_signal().stopping() => {
                // Like an operator's restart, this counts as no failure.
                self.control.outcome.lock().is_restarted = true;
                Err(ChildStartError::Failed("it was stopped before its turn to start".to_owned()))
            }
            place = self.gate.clone().enter(self.kind.clone(), limit as usize, label.clone()) => Ok(place),
        }
    }

    fn defer_start(&self, start_info: ChildStartInfo) -> Box<DeferredStart> {
        let inbox = self.inbox.clone();
        let pause = self.lease_guard.restore_pause().clone();
        let waker = task::spawn(async move {
            loop {
                pause.wait_for_calls().await;
                // Keep sending the alarm, because another restore may begin before the child has received it.
                if !inbox.send(ChildMsg::Alarm) {
                    return;
                }
                tokio::time::sleep(CHECK_AGAIN_EVERY).await;
            }
        });
        Box::new(DeferredStart { start_info, _waker: AbortOnDropHandle::new(waker) })
    }

    async fn run_due_timer(&self, state: &mut ChildState) -> Result<(), Interrupted> {
        let supervised = &self.control.supervised;
        if !is_timer_due(state.host.next_timer(), &self.lease_guard)
            || self.control.is_stopping()
            || supervised.is_suspended(HandlerKind::Timer)
        {
            return Ok(());
        }
        let gate = supervised.gate_of_timer(state.host.limit_of_next_timer());
        let timer = state.host.name_of_next_timer();
        let handled = supervised.run(HandlerKind::Timer, state.host.handle_timer()).behind(gate).await;
        if let Some(timer) = timer {
            supervised.record_timer(&timer, &handled);
        }

        let reply = match handled {
            Err(err @ Interrupted::Failed(_)) => Err(err.call_error()),
            handled => handled?,
        };
        if let Err(err) = reply {
            tracing::warn!(name = %self.name, error = %err, "timer of a child failed");
        }
        self.finish_work(&mut *state.host).await?;
        self.stop_if_requested(&mut *state.host).await;
        Ok(())
    }

    /// Runs the part of a handler that follows its reply.
    async fn finish_work(&self, host: &mut dyn ChildHost) -> Result<(), Interrupted> {
        let Some(work) = host.remaining_work() else { return Ok(()) };
        // Run it as `HandlerKind::Other`. As a message, it would be admitted and counted a second time.
        match Box::pin(self.control.supervised.run(HandlerKind::Other, work)).await {
            // The work was not polled, because of a crash or an injected error. The message has its reply.
            Err(Interrupted::Failed(_)) => Ok(()),
            result => result,
        }
    }

    fn set_alarm(&self, state: &mut ChildState) {
        let due = state.host.next_timer();
        if due.is_some() && self.control.supervised.is_suspended(HandlerKind::Timer) {
            state.alarm.set_on_maintenance_timer(CHECK_AGAIN_EVERY);
        } else {
            state.alarm.set_for_timer(due, &self.lease_guard);
        }
    }

    async fn stop(&self, state: &mut ChildState, moves: bool) -> Result<(), Crash> {
        let exit = self.finish_tasks(state).await;
        if matches!(exit, Ok(None)) {
            self.run_hooks(&mut *state.host, moves).await;
        }
        self.end_tasks().await;
        Ok(exit.map_err(|err| self.end_with(&err))?.unwrap_or(Ok(()))?)
    }

    async fn stop_if_requested(&self, host: &mut dyn ChildHost) {
        if host.wants_to_stop() {
            Box::pin(self.run_hooks(host, false)).await;
        }
    }

    /// Runs the stop hooks. The watchdog logs a hook that panics or times out.
    async fn run_hooks(&self, host: &mut dyn ChildHost, moves: bool) {
        let supervised = &self.control.supervised;
        self.tasks.close();
        // A successor must not continue with memory from before a restore.
        if moves && !supervised.is_replaced() && !self.lease_guard.restore_pause().blocks_calls() {
            match supervised
                .run(HandlerKind::HandOver, host.hand_over())
                .within(self.control.stop_limit())
                .await
            {
                Ok(Some(handover_state)) => {
                    let within = self.control.stop_limit();
                    let logged =
                        Box::pin(self.handovers.send(supervised.actor(), &self.name, handover_state, within))
                            .await;
                    self.control.outcome.lock().handover_state = logged;
                }
                Ok(None) | Err(Interrupted::Failed(_)) => {}
                Err(_) => return,
            }
        }
        drop(
            supervised
                .run(HandlerKind::Stop, Box::pin(self.tasks.stop_after(host.stop())))
                .within(self.control.stop_limit())
                .await,
        );
    }

    fn end_with(&self, reason: &Interrupted) -> Crash {
        self.control.outcome.lock().is_restarted = *reason == Interrupted::Restarted;
        match reason {
            Interrupted::Panicked(text) => Blameless::escape(text.clone()).into(),
            other => other.to_string().into(),
        }
    }
}

/// Turns a panic outside the guard of a handler into a crash of the instance.
fn catch_crash<T>(future: impl Future<Output = Result<T, Crash>>) -> impl Future<Output = Result<T, Crash>> {
    AssertUnwindSafe(future)
        .catch_unwind()
        .map(|result| result.unwrap_or_else(|panic| Err(panic_text(&*panic).into())))
}
