//! Runs the handler of a turn under the watchdog, and decides what the caller receives. An entity's handler is part of
//! a transaction, so `entities/handlers/run.rs` runs it instead.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tumen_core::call_chain::CallChain;
use tumen_core::crashes::fingerprint;
use tumen_core::partitions::request::{CallError, MessageId, Reply};
use tumen_core::partitions::session::attempts::Attempt;
use tumen_core::supervision::HandlerKind;

use super::Turn;
use crate::call_chain::nested::{self, Run};
use crate::caller::changes::HandlerChanges;
use crate::calls::body::{Input, PlainBody};
use crate::calls::cast_run::failure_of;
use crate::calls::delivery::Delivery;
use crate::calls::kept_reply::KeptReply;
use crate::calls::worker::FunctionIndex;
use crate::overload::gate::Gate;
use crate::supervision::Interrupted;
use crate::usage::Limit;
use crate::{call_chain, caller};

/// The application's code in a worker, a child or a shard.
pub(crate) trait Handlers: Send {
    /// Begins the handler of a delivery. A query may run immediately.
    fn begin<'a>(&'a mut self, request: Request<'_>, input: Input<'a>) -> BoxFuture<'a, Reply>;

    /// Like `begin`, for a cast that has no `Delivery`.
    fn begin_cast<'a>(&'a mut self, message: MessageId, input: Input<'a>) -> BoxFuture<'a, Reply>;

    /// Returns the handler of a message if it never waits.
    fn function(&self, message: MessageId) -> Option<FunctionIndex>;

    /// Runs such a handler. Only a worker's message may have a key.
    fn call(
        &mut self,
        function: FunctionIndex,
        input: Input<'_>,
        key: Option<Box<Bytes>>,
        is_cast: bool,
    ) -> Reply;

    /// Removes the reply that the last handler has kept for later.
    fn take_kept(&mut self) -> Option<Arc<KeptReply>>;
}

/// The parts of a delivery that its handler needs, apart from the body.
pub(crate) struct Request<'a> {
    pub(crate) message: MessageId,
    pub(crate) key: Option<Box<Bytes>>,
    pub(crate) callers: &'a CallChain,
    pub(crate) is_cast: bool,
}

/// The body of a cast whose handler begins, and its key.
pub(crate) struct CastInput<'a> {
    pub(crate) encoded: Bytes,
    pub(crate) plain: Option<&'a mut PlainBody>,
    pub(crate) key: Option<Box<Bytes>>,
}

impl Delivery {
    /// Begins the present cast of a run.
    #[inline]
    pub(crate) fn take_cast(&mut self) -> CastInput<'_> {
        CastInput { encoded: self.take_body(), plain: self.plain.as_mut(), key: self.key.take() }
    }
}

/// Casts that have arrived together: a worker's run, or a child's batch.
pub(crate) trait Casts {
    /// Begins the next cast, and passes it to `handle`.
    fn begin_with<T>(&mut self, handle: impl FnOnce(CastInput<'_>) -> T) -> T;

    /// If a cast of this type follows, completes the present one as succeeded, and returns true.
    fn continue_with(&mut self, message: MessageId) -> bool;
}

impl Casts for Delivery {
    #[inline(always)]
    fn begin_with<T>(&mut self, handle: impl FnOnce(CastInput<'_>) -> T) -> T {
        handle(self.take_cast())
    }

    #[inline(always)]
    fn continue_with(&mut self, message: MessageId) -> bool {
        self.continue_run(|next| next == message)
    }
}

/// Whether a reply may be sent. An actor checks this after its handler, because the process may have frozen during the
/// handler.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Permission {
    Granted,
    Fenced,
    NoLease,
}

impl Turn<'_> {
    /// Returns the handler if it can run as a function now, which costs much less than [`Self::run`].
    #[inline]
    pub(crate) fn function(self, handlers: &impl Handlers, callers: &CallChain) -> Option<FunctionIndex> {
        let function = handlers.function(self.method)?;
        (callers.trace().is_none() && self.supervised.allows_function(self.method)).then_some(function)
    }

    /// Runs the handler that [`Self::function`] has returned.
    #[inline(always)]
    pub(crate) fn call(
        self,
        handlers: &mut impl Handlers,
        function: FunctionIndex,
        delivery: &mut Delivery,
    ) -> Result<Reply, Interrupted> {
        let caller = delivery.caller();
        let arrived_at = caller.and(delivery.arrived_at);
        let input = Input::new(delivery.take_body(), delivery.plain.as_mut());
        let handler = || handlers.call(function, input, delivery.key.take(), delivery.is_cast);

        let mut changes = HandlerChanges::default();
        let handled = self.supervised.run_function(self.method, arrived_at, || {
            caller::sync_scope(caller, &mut changes, || {
                call_chain::function_called_by(&delivery.callers, handler)
            })
        });
        delivery.outside = changes.outside();
        handled
    }

    /// Runs consecutive casts of this function while they succeed and `may_continue` accepts their number so far. Counts
    /// them in `count`, and returns the error of the last one, which the caller completes like a single cast.
    ///
    /// The others skip the precise clock and the actor's own checks. So `may_continue` must fail as soon as either could
    /// matter.
    #[inline(always)]
    pub(crate) fn call_casts<H: Handlers>(
        self,
        handlers: &mut H,
        function: FunctionIndex,
        casts: &mut impl Casts,
        count: &mut u32,
        may_continue: impl Fn(&H, u32) -> bool,
    ) -> Result<Option<Box<CallError>>, Interrupted> {
        loop {
            let failure = casts.begin_with(|CastInput { encoded, plain, key }| {
                let handler = || failure_of(handlers.call(function, Input::new(encoded, plain), key, true));
                self.supervised.run_function(self.method, None, handler)
            })?;
            let failure = self.unless_kept(handlers, failure);
            if failure.is_some() || !may_continue(handlers, *count) || !casts.continue_with(self.method) {
                return Ok(failure);
            }
            *count += 1;
        }
    }

    /// Runs the handler. If the handler has to wait, `before_wait` first sends whatever the actor is withholding for
    /// its batch.
    pub(crate) async fn run(
        self,
        handlers: &mut impl Handlers,
        delivery: &mut Delivery,
        before_wait: impl FnMut(),
    ) -> Result<Reply, Interrupted> {
        let caller = delivery.caller();
        let deadline = delivery.deadline;
        // `None` for a cast, because a cast also spends time waiting on the sender's node.
        let arrived_at = caller.and(delivery.arrived_at);
        let gate = self.gate(delivery);
        let body = delivery.take_body();
        let content = self.content_of(&body, delivery.plain.as_mut());

        let mut changes = HandlerChanges::default();
        let mut attempt = None;
        let mut handled = {
            // A query runs inside `begin`, so `begin` has to be part of the supervised future too.
            let handler = pin!(async {
                let run = delivery.begin_run().map(Run::without_release);
                let callers = &delivery.callers;
                let request = Request {
                    message: delivery.message,
                    key: delivery.key.take(),
                    callers,
                    is_cast: delivery.is_cast,
                };
                let handler = handlers.begin(request, Input::new(body, delivery.plain.as_mut()));
                let mut handler = pin!(nested::scope(run, call_chain::called_by(callers, handler)));
                let reply = handler.as_mut().await;
                attempt = nested::take_run(handler).and_then(Run::into_attempt);
                reply
            });
            let handler = caller::scope(caller, &mut changes, handler);
            let mut run = self
                .supervised
                .run(HandlerKind::Message(self.method), handler)
                .content(content)
                .behind(gate)
                .arrived_at(arrived_at)
                .answering_by(deadline);
            announcing_wait(&mut run, before_wait).await
        };

        delivery.is_rejected = matches!(handled, Err(Interrupted::Rejected));
        if delivery.is_rejected {
            self.handle_rejected_at_gate(delivery);
        }
        if let (Some(attempt), Ok(reply)) = (&mut attempt, &mut handled) {
            self.check_calls(attempt, reply, changes.count(), delivery);
        }
        delivery.outside = changes.outside();
        handled
    }

    /// Compares a handler's calls with those of its failed attempts. A worker commits while its handler runs, so only its reply
    /// can report a difference.
    fn check_calls(
        self,
        attempt: &mut Attempt,
        reply: &mut Reply,
        change_count: u32,
        delivery: &mut Delivery,
    ) {
        let is_rejection =
            matches!(reply, Err(CallError::Rejected(failure)) if failure.rejection().is_none());
        attempt.handle_ended(reply, reply.is_ok() || is_rejection, change_count);
        if attempt.has_diverged() {
            *reply = Err(attempt.error(&|method| self.supervised.actor_tracker().message_name(method)));
        }
        if reply.is_err() {
            delivery.record_failed(attempt);
        }
    }

    /// Like `run`, for a cast that travels in a group and has neither a caller nor a trace. Returns the handler's
    /// error.
    pub(crate) async fn run_cast(
        self,
        handlers: &mut impl Handlers,
        encoded: Bytes,
        mut plain: Option<&mut PlainBody>,
        gate: Option<Box<Gate>>,
        before_wait: impl FnMut(),
    ) -> Result<Option<Box<CallError>>, Interrupted> {
        let content = self.content_of(&encoded, plain.as_deref_mut());
        let failure = {
            let handler = pin!(async {
                failure_of(handlers.begin_cast(self.method, Input::new(encoded, plain)).await)
            });
            let mut run =
                self.supervised.run(HandlerKind::Message(self.method), handler).content(content).behind(gate);
            announcing_wait(&mut run, before_wait).await?
        };

        Ok(self.unless_kept(handlers, failure))
    }

    /// Returns the error of a cast. If the handler has kept its reply for later, that reply decides instead.
    #[inline]
    fn unless_kept(
        self,
        handlers: &mut dyn Handlers,
        failure: Option<Box<CallError>>,
    ) -> Option<Box<CallError>> {
        match self.handle_failure(handlers, failure.as_deref()?) {
            Some(kept) => failure_of(kept.end_cast()),
            None => failure,
        }
    }

    /// Handles an error from the handler. If the handler has kept its reply for later, the error is ignored and the
    /// kept reply is returned.
    #[cold]
    pub(crate) fn handle_failure(
        self,
        handlers: &mut dyn Handlers,
        failure: &CallError,
    ) -> Option<Arc<KeptReply>> {
        let kept = handlers.take_kept();
        if kept.is_none() && *failure == CallError::Overloaded {
            self.record_rejection(Limit::Actor);
        }
        kept
    }

    /// Returns a hash that distinguishes a message that crashes the process from other messages of its type. It is
    /// needed only after a crash.
    #[inline]
    fn content_of(self, encoded: &[u8], plain: Option<&mut PlainBody>) -> u64 {
        if !self.supervised.actor_tracker().crashes().is_alert() {
            return 0;
        }
        // All nodes must compute the same fingerprint, also those that receive the message encoded.
        plain.map_or_else(|| fingerprint(encoded), |plain| fingerprint(&plain.message.encode()))
    }
}

impl Permission {
    /// Returns the reply, or the error that replaces it.
    #[inline]
    pub(crate) fn apply<T>(self, reply: Result<T, CallError>) -> Result<T, CallError> {
        let has_changed = || reply.as_ref().map_or_else(CallError::maybe_changed, |_| true);
        match self {
            Self::Granted => reply,
            Self::Fenced => Err(CallError::Fenced { changed: has_changed() }),
            Self::NoLease => Err(CallError::Timeout { maybe_applied: has_changed() }),
        }
    }
}

/// Awaits `future`, and calls `before_wait` once if it isn't ready at its first poll.
#[inline]
fn announcing_wait<F: Future + Unpin>(
    future: &mut F,
    mut before_wait: impl FnMut(),
) -> impl Future<Output = F::Output> {
    let mut has_waited = false;
    poll_fn(
        #[inline(always)]
        move |cx| {
            let polled = future.poll_unpin(cx);
            if polled.is_pending() && !has_waited {
                has_waited = true;
                before_wait();
            }
            polled
        },
    )
}
