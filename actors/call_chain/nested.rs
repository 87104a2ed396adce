//! Stores the request of a replicated handler in a task-local, so that its calls get
//! [derived keys](tumen_core::partitions::session::nested).

use std::cell::RefCell;
use std::time::Duration;

use tokio::time::Instant;
use tumen_core::ids::ClusterId;
use tumen_core::partitions::identity::KeyDigest;
use tumen_core::partitions::session::nested::{NestedCalls, OuterRequest};

use super::HANDLER;

tokio::task_local! {
    static RUN: Option<(Outer, RefCell<NestedCalls>)>;
}

/// A request that may run again.
#[derive(Clone, Copy)]
pub(crate) struct Outer {
    pub(crate) request: OuterRequest,
    /// `None` for a cast.
    pub(crate) deadline: Option<Instant>,
}

/// Runs a handler once. An activation isn't part of it, because only some runs need one.
#[inline]
pub(crate) fn scope<F: Future>(outer: Option<Outer>, handler: F) -> impl Future<Output = F::Output> {
    RUN.scope(outer.map(|outer| (outer, RefCell::default())), handler)
}

/// Returns true if a call that is made now gets a key.
#[inline]
pub(crate) fn is_in_scope() -> bool {
    RUN.try_with(Option::is_some).unwrap_or(false)
}

/// Returns the key of the running handler's next call to this receiver, with its lifetime.
pub(crate) fn next_key(cluster: ClusterId, receiver: u128) -> Option<(KeyDigest, Option<Duration>)> {
    let actor = HANDLER.try_with(|(actor, _)| actor.clone()).ok()??;
    let derive = |run: &Option<(Outer, RefCell<NestedCalls>)>| {
        let (Outer { request, deadline }, calls) = run.as_ref()?;
        let remaining = deadline.map(|at| at.saturating_duration_since(Instant::now())).unwrap_or_default();
        Some((
            calls.borrow_mut().next_key(*request, cluster, &actor, receiver),
            request.key_lifetime(remaining),
        ))
    };
    RUN.try_with(derive).ok()?
}
