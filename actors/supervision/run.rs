//! Runs one handler or hook under supervision. Before each poll, the run checks the lease and any commands to stop. It
//! also enforces the time limit, and catches panics.
//!
//! ```text
//!  first poll ─ ready ─▶ done, without a clock or an allocation
//!      └ waits ─▶ at each wake: lease? ─▶ replaced, restarted or paused too long? ─▶ poll ─▶ over its limit?
//! ```
//!
//! A handler that needs a permit first passes its gate, and so does each poll of a handler while the threads are
//! saturated. That wait counts against none of the handler's time limits.

#[cfg(feature = "testing")]
pub(super) mod explored;
mod function;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::time::{Instant, Sleep};
use tumen_core::crashes::Work;
use tumen_core::names::registry::claim::Blameless;
use tumen_core::partitions::request::{CallError, MessageId};
use tumen_core::supervision::{HandlerKind, Supervision, shortened};

use super::actor_tracker::{Fault, Injector};
use super::failure::{Failure, Panic};
use super::ledger::Count;
use super::supervised_instance::{InterruptReason, SupervisedInstance, Waiter};
use crate::overload::gate::{Gate, Held};
use crate::overload::threads::{Handler, RunQueueId};
use crate::usage::{COUNTED_FROM, Receiver, Sample};

/// Why a handler or hook did not return.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Interrupted {
    /// It panicked with this text.
    #[error("it panicked: {0}")]
    Panicked(String),
    /// It exceeded this limit.
    #[error("it did not return within {0:?}")]
    TimedOut(Duration),
    /// An operator restarted its actor.
    #[error("an operator restarted it")]
    Restarted,
    /// The code was not run, because it crashes the process or because a test has injected this error.
    #[error("{0}")]
    Failed(String),
    /// A linked task or actor has failed with this [rejection by tumen](Failure::is_runtime_rejection).
    #[error("{0}")]
    PassedOn(String),
    /// The code was not run, because the node's threads are saturated or its concurrency limit is reached.
    #[error("its node is overloaded")]
    Rejected,
    /// The instance was replaced, so another instance may be running.
    #[error("another instance has replaced it")]
    Replaced,
    /// The actor's stop timeout has passed.
    #[error("it was killed, because it did not stop in time")]
    Killed,
    /// The code was paused without a lease for too long. The actor is not at fault.
    #[error("{}", Blameless::LeaseLost)]
    LeaseLost,
}

impl Interrupted {
    /// Returns whether the application's code has failed. A move, a failover or an operator causes the other interruptions.
    pub(crate) const fn is_fault(&self) -> bool {
        matches!(self, Self::Panicked(_) | Self::TimedOut(_) | Self::Failed(_))
    }

    /// The error for the handler's caller.
    pub fn call_error(&self) -> CallError {
        match self {
            Self::Replaced | Self::Killed | Self::LeaseLost => CallError::Timeout { maybe_applied: true },
            Self::Failed(reason) | Self::PassedOn(reason) => CallError::Rejected(reason.clone().into()),
            Self::Rejected => CallError::Overloaded,
            Self::Panicked(_) | Self::TimedOut(_) | Self::Restarted => {
                CallError::WorkerFailed(self.to_string().into())
            }
        }
    }
}

impl From<Failure> for Interrupted {
    fn from(Failure { text, is_runtime_rejection }: Failure) -> Self {
        if is_runtime_rejection { Self::PassedOn(text) } else { Self::Failed(text) }
    }
}

impl From<Interrupted> for Failure {
    fn from(reason: Interrupted) -> Self {
        Self { text: reason.to_string(), is_runtime_rejection: matches!(reason, Interrupted::PassedOn(_)) }
    }
}

/// The future of [`SupervisedInstance::run`].
#[must_use = "a future does nothing unless it is polled"]
pub struct Run<'a, F> {
    /// `None` after an interruption.
    future: Option<F>,
    guard: Guard<'a>,
}

/// The part of a run that does not depend on the future's type.
struct Guard<'a> {
    supervised: &'a SupervisedInstance,
    activity: HandlerKind,
    entity: Option<&'a Arc<str>>,
    limit: Option<Duration>,
    policy: &'a Supervision,
    needs_lease: bool,
    /// True if its future may own a connection or a lock. Before its first poll, that of a handler or hook owns none.
    has_begun: bool,
    call_deadline: Option<Instant>,
    arrived_at: Option<Instant>,
    /// Set if it is measured. Few runs are, so the box keeps all futures smaller.
    sample: Option<Box<Sample>>,
    /// Set until its next poll may run.
    gate: Option<Box<Gate>>,
    /// Set if the run's method uses a concurrency limit.
    held: Option<Box<Held>>,
    /// Set if the run's later polls may have to wait for saturated threads.
    handler: Option<Box<Handler>>,
    /// Set if its next poll is timed.
    line: Option<RunQueueId>,
    content: u64,
    /// Its key among the instance's waiters.
    waiter: Option<usize>,
    timer: Option<Pin<Box<Sleep>>>,
    injected_wait: Option<BoxFuture<'static, ()>>,
    #[cfg(feature = "testing")]
    explored: explored::Explored,
}

/// What a run may do at one wake.
struct Turn {
    may_poll: bool,
    limit_at: Option<Instant>,
    kill_at: Option<Instant>,
}

impl<'a, F: Future + Unpin> Run<'a, F> {
    #[inline]
    pub(super) fn new(supervised: &'a SupervisedInstance, handler_kind: HandlerKind, future: F) -> Self {
        let guard = Guard {
            supervised,
            activity: handler_kind,
            entity: None,
            limit: limit_of(handler_kind, supervised.policy()),
            policy: supervised.policy(),
            needs_lease: true,
            has_begun: false,
            call_deadline: None,
            arrived_at: None,
            sample: None,
            gate: None,
            held: None,
            handler: None,
            line: None,
            content: 0,
            waiter: None,
            timer: None,
            injected_wait: None,
            #[cfg(feature = "testing")]
            explored: explored::Explored::default(),
        };
        Self { future: Some(future), guard }
    }

    /// Makes it the run of one of the actor's entities, with the limits of that entity's kind.
    #[inline]
    pub fn of_entity(mut self, id: &'a Arc<str>, policy: &'a Supervision) -> Self {
        self.guard.entity = Some(id);
        self.guard.limit = limit_of(self.guard.activity, policy);
        self.guard.policy = policy;
        self
    }

    /// Distinguishes this message from others of its type, so that they are not blamed if it crashes the process.
    #[inline]
    pub fn content(mut self, fingerprint: u64) -> Self {
        self.guard.content = fingerprint;
        self
    }

    /// Replaces the policy's time limit.
    #[inline]
    pub fn within(mut self, limit: Duration) -> Self {
        self.guard.limit = Some(limit);
        self
    }

    /// Sets the deadline of its call. Health reports handlers that keep missing it.
    #[inline]
    pub fn answering_by(mut self, deadline: Instant) -> Self {
        self.guard.call_deadline = Some(deadline);
        self
    }

    /// Sets the time at which its message reached this node, for the measurement of its wait.
    #[inline]
    pub fn arrived_at(mut self, at: Option<Instant>) -> Self {
        self.guard.arrived_at = at;
        self
    }

    /// Sets the message's gate, which may fail the run with [`Interrupted::Rejected`] before its first poll.
    #[inline]
    pub fn behind(mut self, gate: Option<Box<Gate>>) -> Self {
        self.guard.gate = gate;
        self
    }

    /// Makes it the run of a linked task or actor, which its owner's kind may allow without a lease.
    pub(crate) fn linked(self) -> Self {
        if self.guard.supervised.policy().runs_without_lease() { self.without_lease() } else { self }
    }

    /// Makes it the run of a linked task. That has no time limit, and owns what its handler has moved into it.
    pub(crate) fn task(mut self) -> Self {
        self.guard.has_begun = true;
        self.linked().within(Duration::MAX)
    }

    /// Polls it without a lease too.
    #[inline]
    pub fn without_lease(mut self) -> Self {
        self.guard.needs_lease = false;
        self
    }

    #[inline]
    fn poll_guarded(&mut self, cx: &mut Context<'_>) -> Poll<Result<F::Output, Interrupted>> {
        #[cfg(feature = "testing")]
        if self.guard.is_frozen() {
            let polled = self.poll_future(cx);
            if polled.is_ready() || self.guard.is_frozen() {
                return polled;
            }
        }

        let may_begin = self.guard.waiter.is_none() && self.guard.begin()?;
        let has_gate =
            self.guard.gate.is_some() || self.guard.supervised.actor_tracker().threads().are_full();
        let is_open = !has_gate || self.guard.pass_gate(cx)?;
        let polls_at_once = may_begin && is_open;
        if polls_at_once && let Poll::Ready(output) = self.poll_future(cx) {
            return Poll::Ready(output);
        }
        self.guard.has_begun |= polls_at_once;
        let turn = self.guard.take_turn(cx, is_open)?;
        if turn.may_poll
            && !polls_at_once
            && let Poll::Ready(output) = self.poll_future(cx)
        {
            return Poll::Ready(output);
        }
        self.guard.poll_deadlines(&turn, cx).map(Err)
    }

    #[inline]
    fn poll_future(&mut self, cx: &mut Context<'_>) -> Poll<Result<F::Output, Interrupted>> {
        let guard = &mut self.guard;
        #[cfg(feature = "testing")]
        guard.explore_step()?;
        if let Some(wait) = &mut guard.injected_wait {
            ready!(wait.poll_unpin(cx));
            guard.injected_wait = None;
        }

        let timed = guard.line.take().map(|line| (line, Instant::now()));
        let _holding = guard.held.as_ref().map(|held| held.permit.hold());
        let future = self.future.as_mut().expect("a run is not polled after its end");
        let attributed = || match guard.work() {
            Some(work) => {
                guard.supervised.actor_tracker().crashes().attribute(&work, || future.poll_unpin(cx))
            }
            None => future.poll_unpin(cx),
        };
        let poll = || catch_panic(attributed);
        let polled = guard.supervised.instance().polls.record(guard.activity, guard.entity, poll);
        if let Some((line, begun_at)) = timed {
            guard.record_step(line, begun_at.elapsed());
        }
        #[cfg(feature = "testing")]
        if matches!(polled, Ok(Poll::Ready(_))) {
            guard.explore_end()?;
        }
        match polled {
            Ok(polled) => polled.map(Ok),
            Err(Panic(reason)) => Poll::Ready(Err(Interrupted::Panicked(reason))),
        }
    }
}

impl<F: Future + Unpin> Future for Run<'_, F> {
    type Output = Result<F::Output, Interrupted>;

    #[inline]
    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let output = ready!(self.poll_guarded(cx));
        if let Err(err) = &output {
            self.guard.record(err);
            // Destructors are the application's code too.
            drop(catch_panic(|| self.future = None));
        }
        self.guard.end();
        Poll::Ready(output)
    }
}

impl Guard<'_> {
    /// Returns whether the first poll needs no further check of the lease.
    #[inline]
    fn begin(&mut self) -> Result<bool, Interrupted> {
        let may_poll = match self.activity {
            _ if !self.needs_lease => true,
            HandlerKind::Message(_) | HandlerKind::Timer => true,
            // Entities start by the thousand and rarely wait, so they become waiters only when they do.
            HandlerKind::Start => {
                self.entity.is_some() && self.supervised.actor_tracker().has_or_awaits_lease()
            }
            HandlerKind::HandOver | HandlerKind::Stop | HandlerKind::Other => false,
        };

        // Check for a replacement after the lease, because an instance is replaced before the next lease becomes valid.
        self.check_replaced()?;
        if self.supervised.actor_tracker().crashes().is_alert() {
            self.check_crashes()?;
        }

        if let Some(injector) = self.supervised.actor_tracker().0.injector.get() {
            self.inject(injector)?;
        }
        if matches!(self.activity, HandlerKind::Message(_) | HandlerKind::Timer)
            && let Some(sample) = self.supervised.actor_tracker().usage().sample(self.activity)
        {
            self.sample = Some(Box::new(sample));
        }
        Ok(may_poll)
    }

    /// Returns whether the next poll may run.
    #[cold]
    fn pass_gate(&mut self, cx: &mut Context<'_>) -> Result<bool, Interrupted> {
        // The runtime's own actors never wait.
        if self.entity.is_none() && self.supervised.actor().is_built_in() {
            self.gate = None;
            return Ok(true);
        }
        let method = match self.activity {
            HandlerKind::Message(method) => method,
            HandlerKind::Timer => MessageId(0),
            HandlerKind::Start if self.entity.is_some() => MessageId(1),
            HandlerKind::Start | HandlerKind::HandOver | HandlerKind::Stop | HandlerKind::Other => {
                return Ok(true);
            }
        };

        let line = RunQueueId::of(method, self.has_begun);
        let turn = self.poll_gate(cx, line);
        self.record_turn(line, turn);
        match turn {
            Poll::Pending => Ok(false),
            Poll::Ready(false) => {
                // A shed call must not also be measured as a handler.
                self.sample = None;
                self.held = None;
                if let Some(key) = self.waiter.take() {
                    self.supervised.instance().remove_waiter(key);
                }
                Err(Interrupted::Rejected)
            }
            Poll::Ready(true) => {
                self.gate = None;
                self.line = Some(line);
                // The time at the gate belongs to the message's wait.
                if !self.has_begun
                    && let Some(sample) = &mut self.sample
                {
                    sample.begun_at = Instant::now();
                }
                Ok(true)
            }
        }
    }

    /// Tells the threads that the handler begins, or that one of its later steps waits.
    fn record_turn(&mut self, line: RunQueueId, turn: Poll<bool>) {
        // The handler may have begun before the threads became saturated.
        if self.handler.is_none() && (self.has_begun || turn == Poll::Ready(true)) {
            let deadline = self.gate.as_ref().and_then(|gate| gate.deadline());
            self.handler = self.supervised.actor_tracker().threads().count_handler(line, deadline);
        }
        if self.has_begun
            && turn.is_pending()
            && let Some(handler) = &mut self.handler
        {
            handler.wait();
        }
    }

    #[cold]
    fn record_step(&mut self, line: RunQueueId, took: Duration) {
        self.supervised.actor_tracker().threads().record(line, took);
        if let Some(handler) = &mut self.handler {
            handler.record(line, took);
        }
    }

    /// Waits for the permit, and then for a thread. `false`: the handler never begins.
    fn poll_gate(&mut self, cx: &mut Context<'_>, line: RunQueueId) -> Poll<bool> {
        let actor_tracker = self.supervised.actor_tracker();
        let signal = self.supervised.stop_signal();
        let gate = self.gate.get_or_insert_default();

        match gate.poll_permit(cx) {
            Poll::Ready(true) => self.held = self.held.take().or_else(|| gate.take_permit()),
            Poll::Ready(false) => return Poll::Ready(false),
            Poll::Pending => {
                // A stop cancels the wait. The next primary runs an entity's message, but another actor's cast or timer
                // would be lost, so it still runs.
                ready!(gate.poll_stop(cx, || signal.stopping()));
                return Poll::Ready(self.entity.is_none() && !gate.has_caller());
            }
        }

        // For the same reason, a worker or a child that stops waits for no thread.
        let waits_for_thread = self.entity.is_some() || !signal.is_stopping();
        if waits_for_thread && !ready!(gate.poll_thread(cx, actor_tracker.threads(), line)) {
            return Poll::Ready(false);
        }
        Poll::Ready(!gate.is_unwanted(actor_tracker.callers()))
    }

    #[cold]
    fn check_crashes(&self) -> Result<(), Interrupted> {
        let Some(work) = self.work() else { return Ok(()) };
        self.supervised
            .actor_tracker()
            .crashes()
            .check(&work)
            .map_err(|err| Interrupted::Failed(err.to_string()))
    }

    /// Returns the work while the node looks for the cause of a crash. The worker of entities does that itself.
    #[inline]
    fn work(&self) -> Option<Work<'_>> {
        let actor = self.supervised.actor();
        (self.supervised.actor_tracker().crashes().is_alert() && !actor.is_built_in())
            .then(|| Work::of(actor, self.activity, self.content))
    }

    #[inline]
    fn check_replaced(&self) -> Result<(), Interrupted> {
        if self.supervised.is_replaced() && !self.outlasts_replacement() {
            return Err(Interrupted::Replaced);
        }
        Ok(())
    }

    /// `on_stop` is skipped only on a node that has lost the actor together with its lease.
    #[cold]
    fn outlasts_replacement(&self) -> bool {
        self.activity == HandlerKind::Stop
            && self.entity.is_none()
            && self.supervised.instance().has_kept_lease()
    }

    #[cold]
    fn inject(&mut self, injector: &Injector) -> Result<(), Interrupted> {
        let actor = self.supervised.instance().name_of(self.entity);
        if actor.is_built_in() {
            return Ok(());
        }
        match injector(&actor, self.activity) {
            Some(Fault::Panic(reason)) => return Err(Interrupted::Panicked(reason)),
            Some(Fault::Fail(reason)) => return Err(Interrupted::Failed(reason)),
            Some(Fault::Wait(wait)) => self.injected_wait = Some(wait),
            None => {}
        }
        Ok(())
    }

    /// Registers the waker for later commands, and reads the current commands.
    fn take_turn(&mut self, cx: &Context<'_>, is_open: bool) -> Result<Turn, Interrupted> {
        let instance = self.supervised.instance();
        let key = *self.waiter.get_or_insert_with(|| {
            instance.add_waiter(Waiter {
                activity: self.activity,
                entity: self.entity.cloned(),
                since: Instant::now(),
                held_since: None,
                stuck_limit: self.policy.stuck_limit(),
                paused_limit: self.policy.paused_limit(),
                may_hold: false,
                order: None,
                waker: cx.waker().clone(),
            })
        });

        let is_stop_hook = self.activity.is_stop_hook();
        let mut waiting = instance.waiting.lock();
        let kill_at = if is_stop_hook { None } else { waiting.kill_at };
        let waiter = &mut waiting.waiters[key];
        waiter.waker.clone_from(cx.waker());

        // Check for a replacement after the lease, because an instance is replaced before the next lease becomes valid.
        let may_poll =
            is_open && (!self.needs_lease || self.supervised.actor_tracker().has_or_awaits_lease());
        self.check_replaced()?;
        match waiter.order {
            Some(InterruptReason::Restart) => return Err(Interrupted::Restarted),
            Some(InterruptReason::Drop) => return Err(Interrupted::LeaseLost),
            None => {}
        }
        if !is_stop_hook && self.entity.is_none() && self.supervised.take_restart() {
            return Err(Interrupted::Restarted);
        }

        self.has_begun |= may_poll;
        if !waiter.may_hold && self.has_begun && self.needs_lease {
            waiter.may_hold = self.entity.is_some() || !self.supervised.actor().is_built_in();
        }

        // Time without a lease or at the gate doesn't count against the handler's limit. A stop must still finish in
        // time.
        if !may_poll && !is_stop_hook {
            waiter.held_since.get_or_insert_with(Instant::now);
            return Ok(Turn { may_poll, limit_at: None, kill_at });
        }
        if let Some(held_since) = waiter.held_since.take() {
            waiter.since += held_since.elapsed();
        }
        Ok(Turn { may_poll, limit_at: self.limit.and_then(|limit| waiter.since.checked_add(limit)), kill_at })
    }

    fn poll_deadlines(&mut self, turn: &Turn, cx: &mut Context<'_>) -> Poll<Interrupted> {
        let Some(at) = turn.limit_at.into_iter().chain(turn.kill_at).min() else { return Poll::Pending };
        let timer = self.timer.get_or_insert_with(|| Box::pin(tokio::time::sleep_until(at)));
        if timer.deadline() != at {
            timer.as_mut().reset(at);
        }
        // A handler that uses up the task's budget at each poll would otherwise hide the timer.
        ready!(tokio::task::coop::unconstrained(timer).poll_unpin(cx));
        Poll::Ready(match self.limit {
            Some(limit) if turn.limit_at == Some(at) => Interrupted::TimedOut(limit),
            _ => Interrupted::Killed,
        })
    }

    /// Logs and counts an interruption.
    #[cold]
    fn record(&self, reason: &Interrupted) {
        #[cfg(feature = "testing")]
        if self.explored.is_dropped {
            return;
        }

        let count = match reason {
            Interrupted::Failed(_) | Interrupted::PassedOn(_) | Interrupted::Rejected => return,
            // It has never begun.
            Interrupted::Replaced if self.waiter.is_none() => return,
            Interrupted::Panicked(_) => Count::Panic,
            Interrupted::TimedOut(_) => Count::Timeout,
            Interrupted::LeaseLost => Count::LeaseDrop,
            Interrupted::Restarted | Interrupted::Replaced | Interrupted::Killed => Count::Kill,
        };

        let actor_tracker = self.supervised.actor_tracker();
        let actor = self.supervised.instance().name_of(self.entity);
        let running = actor_tracker.describe(self.activity);
        let error = shortened(&reason.to_string());

        // A failed stop fails no call, and a supervisor reports a failed start itself. An entity has no supervisor.
        let is_reported = self.activity == HandlerKind::Start && self.entity.is_none();
        let is_failure = matches!(count, Count::Panic | Count::Timeout);
        if is_failure && !self.activity.is_stop_hook() && !is_reported {
            actor_tracker.record_failure(&actor, &format!("in {running}, {error}"));
        }

        if !actor_tracker.count_for_log(&actor, count, 1) {
            return;
        }
        match count {
            Count::Panic => tracing::warn!(%actor, running, error, "handler panicked"),
            Count::LeaseDrop => {
                tracing::warn!(%actor, running, "paused code dropped, its node has had no lease for too long");
            }
            _ => tracing::warn!(%actor, running, error, "handler killed"),
        }
    }

    #[inline]
    fn end(&mut self) {
        if let Some(key) = self.waiter.take() {
            self.end_wait(key);
        }
        if self.sample.is_some() {
            self.end_sample();
        }
        if let Some(held) = self.held.take() {
            held.record();
        }
        self.handler = None;
    }

    #[cold]
    fn end_sample(&mut self) {
        let Some(sample) = self.sample.take() else { return };
        let entity = self.entity.map(|id| &**id);
        let receiver = Receiver { actor: Some(self.supervised.actor()), entity, method: self.activity };
        self.supervised.actor_tracker().usage().record(receiver, *sample, self.arrived_at);
    }

    #[inline(never)]
    fn end_wait(&mut self, key: usize) {
        let since = self.supervised.instance().remove_waiter(key).since;
        let now = Instant::now();
        if self.has_begun && now - since >= COUNTED_FROM {
            let begun_at = self.sample.as_ref().map_or(since, |sample| sample.begun_at);
            self.sample = Some(Box::new(Sample { weight: 1, begun_at }));
        }

        if self.call_deadline.is_some_and(|deadline| now > deadline) && !self.supervised.is_replaced() {
            self.supervised.actor_tracker().record_late_reply(self.supervised.actor());
        }
    }
}

impl Drop for Guard<'_> {
    #[inline]
    fn drop(&mut self) {
        self.end();
    }
}

/// Calls the application's code.
///
/// # Errors
/// It panicked with this text.
#[inline]
pub fn catch_panic<T>(function: impl FnOnce() -> T) -> Result<T, Panic> {
    catch_unwind(AssertUnwindSafe(function)).map_err(|panic| Panic(panic_text(&*panic)))
}

/// The message of a panic.
pub fn panic_text(panic: &(dyn std::any::Any + Send)) -> String {
    let text = panic.downcast_ref::<&str>().map(|text| (*text).to_owned());
    text.or_else(|| panic.downcast_ref::<String>().cloned()).unwrap_or_else(|| "(no message)".to_owned())
}

#[inline]
const fn limit_of(handler_kind: HandlerKind, policy: &Supervision) -> Option<Duration> {
    match handler_kind {
        HandlerKind::Start => Some(policy.start_limit()),
        HandlerKind::HandOver | HandlerKind::Stop => Some(policy.stop_limit()),
        HandlerKind::Message(_) | HandlerKind::Timer | HandlerKind::Other => policy.handler_limit(),
    }
}
