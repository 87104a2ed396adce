//! Stores the request of a replicated handler in a task-local, so that its calls get
//! [derived keys](tumen_core::partitions::session::nested).

use std::cell::RefCell;
use std::pin::Pin;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::task::futures::TaskLocalFuture;
use tokio::time::Instant;
use tumen_core::ids::{ClusterId, PartitionId};
use tumen_core::partitions::identity::KeyDigest;
use tumen_core::partitions::session::nested::{NestedCalls, OuterRequest, is_lasting};

use super::HANDLER;

tokio::task_local! {
    static RUN: Option<Run>;
    /// Set in the code of a scheduled run of a job or a child.
    static KEY_LIFETIME: Duration;
}

/// A request that may run again.
#[derive(Clone, Copy)]
pub struct Outer {
    /// The request from which the keys of nested calls are derived.
    pub request: OuterRequest,
    /// `None` unless a caller waits.
    pub deadline: Option<Instant>,
}

/// One run of a handler.
pub struct Run {
    outer: Outer,
    /// Created for its first call.
    calls: RefCell<Option<Box<(NestedCalls, DerivedKeys)>>>,
}

/// The lasting keys that one run of a handler has used.
#[derive(Default)]
pub struct DerivedKeys {
    pub(crate) keys: Vec<(PartitionId, KeyDigest)>,
    /// True if the handler won't run again for its request.
    pub is_final: bool,
}

impl Outer {
    /// Adapts the request to a handler that releases no keys. They then expire like those of a client.
    pub(crate) fn without_release(self) -> Self {
        match self.request {
            OuterRequest::Keyed(key, lifetime) if is_lasting(lifetime) => {
                Self { request: OuterRequest::Keyed(key, None), ..self }
            }
            _ => self,
        }
    }
}

/// Runs a handler once. An activation isn't part of it, because only some runs need one.
#[inline]
pub fn scope<F: Future>(outer: Option<Outer>, handler: F) -> TaskLocalFuture<Option<Run>, F> {
    RUN.scope(outer.map(|outer| Run { outer, calls: RefCell::default() }), handler)
}

/// Returns the lasting keys of a handler that has ended, if it has used any.
#[inline]
pub fn take_keys<F: Future>(
    handler: Pin<&mut TaskLocalFuture<Option<Run>, F>>,
    is_final: bool,
) -> Option<Box<DerivedKeys>> {
    let (_, DerivedKeys { keys, .. }) = *handler.take_value()??.calls.into_inner()?;
    (!keys.is_empty()).then(|| Box::new(DerivedKeys { keys, is_final }))
}

/// Returns true if a call that is made now gets a key.
#[inline]
pub(crate) fn is_in_scope() -> bool {
    RUN.try_with(Option::is_some).unwrap_or(false)
}

/// Returns the key of the running handler's next call to this receiver, with its lifetime.
pub(crate) fn next_key(
    cluster: ClusterId,
    partition: PartitionId,
    receiver: u128,
) -> Option<(KeyDigest, Option<Duration>)> {
    let actor = HANDLER.try_with(|(actor, _)| actor.clone()).ok()??;
    let derive = |run: &Option<Run>| {
        let Run { outer: Outer { request, deadline }, calls } = run.as_ref()?;
        let remaining = deadline.map(|at| at.saturating_duration_since(Instant::now())).unwrap_or_default();
        let lifetime = request.key_lifetime(remaining);

        let mut calls = calls.borrow_mut();
        let (numbers, derived) = &mut **calls.get_or_insert_default();
        let key = numbers.next_key(*request, cluster, &actor, receiver);
        if is_lasting(lifetime) {
            derived.keys.push((partition, key));
        }
        Some((key, lifetime))
    };
    RUN.try_with(derive).ok()?
}

/// Runs code whose own idempotency keys have to last this long, because tumen may retry it.
pub fn keeping_keys<F: Future>(lifetime: Duration, code: F) -> impl Future<Output = F::Output> {
    KEY_LIFETIME.scope(lifetime, code)
}

/// Returns the lifetime that [`keeping_keys`] has set.
pub(crate) fn key_lifetime() -> Option<Duration> {
    KEY_LIFETIME.try_get().ok()
}

/// Passes that lifetime on to a task.
pub(crate) fn inheriting_key_lifetime<'a, T: 'a>(task: BoxFuture<'a, T>) -> BoxFuture<'a, T> {
    match key_lifetime() {
        Some(lifetime) => Box::pin(keeping_keys(lifetime, task)),
        None => task,
    }
}
