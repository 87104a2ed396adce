//! Runs the handler of a turn under the watchdog, and decides what the caller receives. An entity's handler is part of
//! a transaction, so `entities/handlers/run.rs` runs it instead.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tumen_core::crashes::fingerprint;
use tumen_core::partitions::request::{CallError, MessageId, Reply};
use tumen_core::supervision::Activity;

use super::Turn;
use crate::caller::changes::HandlerChanges;
use crate::calls::cast_run::failure_of;
use crate::calls::delivery::Delivery;
use crate::calls::kept_reply::KeptReply;
use crate::overload::gate::Gate;
use crate::supervision::Interrupted;
use crate::usage::Limit;
use crate::{call_chain, caller};

/// The application's code in a worker, a child or a shard.
pub(crate) trait Handlers: Send {
    /// Starts the handler for a message with this body. A query may run to completion inside this call.
    fn begin(&mut self, delivery: &mut Delivery, body: Bytes) -> BoxFuture<'_, Reply>;

    /// Like `begin`, for a cast that has no `Delivery`.
    fn begin_cast(&mut self, message: MessageId, body: Bytes) -> BoxFuture<'_, Reply>;

    /// Removes the reply that the last handler has kept for later.
    fn take_kept(&mut self) -> Option<Arc<KeptReply>>;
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
        let content = self.content_of(&body);

        let mut changes = HandlerChanges::default();
        let handled = {
            // A query runs inside `begin`, so `begin` has to be part of the supervised future too.
            let handler = pin!(async {
                let handler = handlers.begin(delivery, body);
                call_chain::called_by(&delivery.callers, handler).await
            });
            let handler = caller::scope(caller, &mut changes, handler);
            let mut run = self
                .watched
                .run(Activity::Message(self.method), handler)
                .content(content)
                .behind(gate)
                .arrived_at(arrived_at)
                .answering_by(deadline);
            announcing_wait(&mut run, before_wait).await
        };

        delivery.is_refused = matches!(handled, Err(Interrupted::Refused));
        if delivery.is_refused {
            self.handle_refused_at_gate(delivery);
        }
        delivery.outside = changes.outside();
        handled
    }

    /// Like `run`, for a cast that travels in a group and has neither a caller nor a trace. Returns the handler's
    /// error.
    pub(crate) async fn run_cast(
        self,
        handlers: &mut impl Handlers,
        body: Bytes,
        gate: Option<Box<Gate>>,
        before_wait: impl FnMut(),
    ) -> Result<Option<Box<CallError>>, Interrupted> {
        let content = self.content_of(&body);
        let failure = {
            let handler = pin!(async { failure_of(handlers.begin_cast(self.method, body).await) });
            let mut run =
                self.watched.run(Activity::Message(self.method), handler).content(content).behind(gate);
            announcing_wait(&mut run, before_wait).await?
        };

        if let Some(failure) = &failure
            && let Some(kept) = self.handle_failure(handlers, failure)
        {
            return Ok(failure_of(kept.end_cast()));
        }
        Ok(failure)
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
            self.record_refusal(Limit::Actor);
        }
        kept
    }

    /// Returns a hash that distinguishes a message that crashes the process from other messages of its type. It is
    /// needed only after a crash.
    #[inline]
    fn content_of(self, body: &[u8]) -> u64 {
        if self.watched.overseer().crashes().is_alert() { fingerprint(body) } else { 0 }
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
    poll_fn(move |cx| {
        let polled = future.poll_unpin(cx);
        if polled.is_pending() && !has_waited {
            has_waited = true;
            before_wait();
        }
        polled
    })
}
