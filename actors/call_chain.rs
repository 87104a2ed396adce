//! Stores the running handler's call chain (the actors that are waiting for it) and trace in a task-local. Outgoing
//! calls read them from there, so handlers don't have to pass them on. A task that a handler spawns inherits only the
//! trace.

mod causes;
pub mod nested;

use std::panic::{AssertUnwindSafe, resume_unwind};
use std::sync::Arc;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use sha2::{Digest, Sha256};
use tracing::instrument::Instrumented;
use tracing::{Instrument, Span};
use tumen_core::call_chain::{ActorLabel, CallChain};
use tumen_core::partitions::request::Reply;
use tumen_core::topics::Retainer;
use tumen_core::trace_context::TraceContext;
use tumen_core::wire::stable_hash;

pub use self::causes::{cause, cause_of_timer, caused_by, for_timer, within};
pub use self::nested::keeping_keys;
use crate::overload::limits;
use crate::trace::{self, Outcome, Step};

tokio::task_local! {
    /// The actor whose handler is running, if any, and the chain of the call that it handles.
    static HANDLER: (Option<ActorLabel>, CallChain);
    /// Set while application code has specified the client itself. Such code may pass on that client's idempotency
    /// keys.
    static NAMED_BY_CODE: ();
    /// The actor whose task, linked actor or stop hook is running.
    static PART_OF: ActorLabel;
    /// The fencing token of the instance whose code is running.
    static FENCE: u128;
}

/// Returns the chain for a call that is made now.
#[inline]
pub fn current() -> CallChain {
    let chain = HANDLER.try_with(|(actor, callers)| match actor {
        Some(actor) => {
            let mut chain = callers.then(actor);
            if let Some(holders) = limits::holders() {
                chain.set_holders(holders);
            }
            chain
        }
        None => callers.clone(),
    });
    chain.unwrap_or_default()
}

/// Runs `work` on behalf of `actor`. The work is not a handler, but stopping the actor waits for it.
pub(crate) fn as_part_of<F: Future>(
    actor: ActorLabel,
    fence: u128,
    work: F,
) -> impl Future<Output = F::Output> {
    PART_OF.scope(actor, fenced(fence, work))
}

/// Runs the code of an actor's instance with this fencing token.
pub fn fenced<F: Future>(fence: u128, code: F) -> impl Future<Output = F::Output> {
    FENCE.scope(fence, code)
}

/// Returns the instance whose handler, hook or task is running.
pub fn retainer() -> Option<Retainer> {
    let handling = HANDLER.try_with(|(actor, _)| actor.clone()).ok().flatten();
    let actor = handling.or_else(|| PART_OF.try_with(Clone::clone).ok())?;
    Some(Retainer { actor: stable_hash(actor.as_bytes()), fence: FENCE.try_get().ok()? })
}

/// Returns whether a stop of `actor` would wait for the running code.
pub(crate) fn delays_stop_of(actor: &ActorLabel) -> bool {
    current().actors().contains(actor) || PART_OF.try_with(|own| own == actor).unwrap_or(false)
}

/// Returns the span of the handler that is running, if it is traced.
#[inline]
pub fn current_trace() -> Option<TraceContext> {
    HANDLER.try_with(|(_, callers)| callers.trace().cloned()).ok()?
}

/// Returns the client for which the running handler works.
pub fn identity() -> Option<Arc<str>> {
    HANDLER.try_with(|(_, callers)| callers.identity().cloned()).ok()?
}

/// Runs `work`, whose calls carry this client's identity.
pub fn for_client<F: Future>(identity: Arc<str>, work: F) -> impl Future<Output = F::Output> {
    HANDLER.scope((None, current().with_identity(identity)), work)
}

/// Like [`for_client`], but also scopes the idempotency keys of these calls to the client.
pub async fn for_client_with_keys<F: Future>(identity: Arc<str>, work: F) -> F::Output {
    NAMED_BY_CODE.scope((), for_client(identity, work)).await
}

/// Returns a key that no other client's key equals. Without an [`identity`], that is the key itself.
pub(crate) fn scoped_to_client(key: [u8; 16]) -> [u8; 16] {
    let Some(identity) = identity() else { return key };
    // Use a cryptographic hash, because users may choose both their name and the key.
    let hash = Sha256::new().chain_update(key).chain_update(identity.as_bytes()).finalize();
    std::array::from_fn(|at| hash[at])
}

/// Returns whether the caller runs in [`for_client_with_keys`].
pub(crate) fn has_client_keys() -> bool {
    NAMED_BY_CODE.try_with(|()| ()).is_ok()
}

/// Returns a chain with only the trace and the client's identity, for a call that is exempt from cycle detection.
pub fn without_actors() -> CallChain {
    identity().map_or_else(cause, |identity| cause().with_identity(identity))
}

/// Runs a query. A query makes no calls, so only the client's identity is put in scope. Without an identity, this costs
/// nothing.
#[inline]
pub fn answering<T>(callers: &CallChain, query: impl FnOnce() -> T) -> T {
    if callers.identity().is_none() {
        return query();
    }
    HANDLER.sync_scope((None, callers.clone()), query)
}

/// Runs a handler of `actor`. `callers` are the actors that are waiting for the handler.
pub fn scope<F: Future>(
    actor: ActorLabel,
    mut callers: CallChain,
    handler: F,
) -> Instrumented<impl Future<Output = F::Output>> {
    let mut span = Span::none();
    if callers.trace().is_some() && trace::is_enabled() {
        let context;
        (span, context) = trace::begin(Step::Handle, &actor, callers.trace());
        callers = callers.with_trace(context);
    }
    HANDLER.scope((Some(actor), callers), handler).instrument(span)
}

/// Like `scope`, for the actor that is already in scope. If `callers` is empty, this costs nothing.
#[inline]
pub(crate) fn called_by<'a>(callers: &CallChain, handler: BoxFuture<'a, Reply>) -> BoxFuture<'a, Reply> {
    if callers.is_empty() {
        return handler;
    }
    let Ok(Some(actor)) = HANDLER.try_with(|(actor, _)| actor.clone()) else { return handler };

    let handler = scope(actor, callers.clone(), handler);
    if handler.span().is_none() {
        return Box::pin(handler);
    }

    let span = handler.span().clone();
    Box::pin(AssertUnwindSafe(handler).catch_unwind().map(move |ended| {
        let outcome = ended.as_ref().map_or(Outcome::Failed, |reply| Outcome::of(reply.as_ref().err()));
        trace::end(&span, Step::Handle, outcome);
        ended.unwrap_or_else(|panic| resume_unwind(panic))
    }))
}

/// As [`called_by`], for a handler that never waits. `callers` has no trace, so no span is needed.
#[inline(always)]
pub(crate) fn function_called_by<T>(callers: &CallChain, function: impl FnOnce() -> T) -> T {
    if callers.is_empty() {
        return function();
    }
    let actor = HANDLER.try_with(|(actor, _)| actor.clone()).ok().flatten();
    HANDLER.sync_scope((actor, callers.clone()), function)
}

/// Runs `work` in a new span, whose context is passed to the calls that `work` makes. The span's parent is `remote`, or
/// else the current span.
pub fn traced<'a, T: 'a>(
    step: Step,
    name: &str,
    remote: Option<&TraceContext>,
    work: impl Future<Output = T> + Send + 'a,
    outcome: fn(&T) -> Outcome,
) -> BoxFuture<'a, T> {
    let (actor, callers) = HANDLER.try_with(Clone::clone).unwrap_or_default();
    let (span, context) = trace::begin(step, name, remote.or(callers.trace()));
    let callers = callers.with_trace(context);
    Box::pin(async move {
        let result = HANDLER.scope((actor, callers), work).instrument(span.clone()).await;
        trace::end(&span, step, outcome(&result));
        result
    })
}
