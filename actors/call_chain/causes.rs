//! Propagates a trace into work that nobody waits for: casts, tasks and timers. The *cause* of such work is a call
//! chain that contains only the trace. Without a trace the cause is empty, and nothing is allocated or wrapped.

use futures_util::future::BoxFuture;
use tracing::Instrument;
use tumen_core::call_chain::CallChain;
use tumen_core::partitions::request::Reply;

use super::{HANDLER, called_by, current_trace};
use crate::trace::{self, Step};

tokio::task_local! {
    /// Set in the handler of a traced timer.
    static IN_TIMER: ();
}

/// Returns the cause for work that is being requested now. A trace that is not recorded yields an empty cause, so that
/// casts stay fast.
#[inline]
pub fn cause() -> CallChain {
    match current_trace() {
        Some(trace) if trace.is_sampled => CallChain::EMPTY.with_trace(trace),
        _ => CallChain::EMPTY,
    }
}

/// Runs `work` with this cause in place of the present chain.
pub fn within<F: Future>(cause: CallChain, work: F) -> impl Future<Output = F::Output> {
    HANDLER.scope((None, cause), work)
}

/// Runs `work` in a new span called `name`, as a child of `cause`. If `cause` is empty, no span is created.
pub fn caused_by<'a, T: 'a>(cause: &CallChain, name: &str, work: BoxFuture<'a, T>) -> BoxFuture<'a, T> {
    if cause.is_empty() {
        return work;
    }
    if !trace::is_enabled() {
        return Box::pin(within(cause.clone(), work));
    }
    let (span, context) = trace::begin(Step::Task, name, cause.trace());
    Box::pin(within(cause.with_trace(context), work).instrument(span))
}

/// Returns the cause for a timer that is being set now. A timer doesn't pass its cause on to another timer, because a
/// timer loop would otherwise stay in one trace forever.
pub fn cause_of_timer() -> CallChain {
    if IN_TIMER.try_with(|()| ()).is_ok() { CallChain::EMPTY } else { cause() }
}

/// Runs the handler of a timer of the present actor.
pub fn for_timer<'a>(cause: &CallChain, handler: BoxFuture<'a, Reply>) -> BoxFuture<'a, Reply> {
    if cause.is_empty() {
        return handler;
    }
    called_by(cause, Box::pin(IN_TIMER.scope((), handler)))
}
