//! Stores the request of a replicated handler in a task-local, so that its calls get
//! [derived keys](tumen_core::partitions::session::nested).

use std::cell::RefCell;
use std::pin::Pin;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::task::futures::TaskLocalFuture;
use tokio::time::Instant;
use tumen_core::ids::ClusterId;
use tumen_core::partitions::identity::KeyDigest;
use tumen_core::partitions::request::Reply;
use tumen_core::partitions::session::attempts::Attempt;
use tumen_core::partitions::session::nested::{OuterRequest, is_lasting};
use tumen_core::table::attempts::{DerivedCall, FailedAttempts};

use super::HANDLER;

tokio::task_local! {
    static SCOPE: Scope;
    /// Set in the code of a scheduled run of a job or a child.
    static KEY_LIFETIME: Duration;
}

/// The handler that is running.
pub struct Scope {
    run: Option<Run>,
    /// True if a failure of the handler rolls back its own changes and the messages that it sends.
    is_transaction: bool,
}

/// One run of a handler for a request that may run again.
pub struct Run {
    /// The request from which the keys of nested calls are derived.
    request: OuterRequest,
    /// `None` unless a caller waits.
    deadline: Option<Instant>,
    /// Created for its first call, unless earlier attempts have left something.
    attempt: RefCell<Option<Box<Attempt>>>,
}

/// The key of a nested call.
pub(crate) struct DerivedKey {
    pub(crate) key: KeyDigest,
    pub(crate) lifetime: Option<Duration>,
    /// For [`end_call`].
    pub(crate) index: Option<usize>,
    /// True if a route makes the call, so that other content is a mistake of its client.
    pub(crate) is_of_route: bool,
}

impl Run {
    /// Begins the run that follows these attempts.
    #[inline]
    pub fn new(mut request: OuterRequest, deadline: Option<Instant>, past: FailedAttempts) -> Self {
        let mut attempt = None;
        if let Some(id) = past.id {
            request.set_id(id);
            attempt = Some(Box::new(Attempt::new(request, past)));
        }
        Self { request, deadline, attempt: RefCell::new(attempt) }
    }

    /// Returns a run that derives the same keys, and whose calls aren't checked.
    #[must_use]
    pub fn duplicate(&self) -> Self {
        Self { request: self.request, deadline: self.deadline, attempt: RefCell::default() }
    }

    /// See [`OuterRequest::has_lasting_keys`].
    #[inline]
    pub fn has_lasting_keys(&self) -> bool {
        self.request.has_lasting_keys()
    }

    /// Adapts the request to a handler that releases no keys. They then expire like those of a client.
    pub(crate) fn without_release(mut self) -> Self {
        if let OuterRequest::Keyed(_, lifetime) = &mut self.request
            && is_lasting(*lifetime)
        {
            *lifetime = None;
        }
        self
    }

    /// Returns the calls of a handler that has ended, if it or an earlier attempt has made any.
    #[inline]
    pub fn into_attempt(self) -> Option<Box<Attempt>> {
        self.attempt.into_inner()
    }
}

/// Runs a handler once. An activation isn't part of it, because only some runs need one.
#[inline]
pub fn scope<F: Future>(run: Option<Run>, handler: F) -> TaskLocalFuture<Scope, F> {
    SCOPE.scope(Scope { run, is_transaction: false }, handler)
}

/// Like [`scope`], for a handler whose failure rolls back its own changes and the messages that it sends.
#[inline]
pub fn transaction<F: Future>(run: Option<Run>, handler: F) -> TaskLocalFuture<Scope, F> {
    SCOPE.scope(Scope { run, is_transaction: true }, handler)
}

/// Takes the run back from a handler that has ended.
#[inline]
pub fn take_run<F: Future>(handler: Pin<&mut TaskLocalFuture<Scope, F>>) -> Option<Run> {
    handler.take_value()?.run
}

/// Returns true if a call that is made now gets a key.
#[inline]
pub fn is_in_scope() -> bool {
    SCOPE.try_with(|scope| scope.run.is_some()).unwrap_or(false)
}

/// Returns true if the running code is the handler of a [`transaction`].
pub fn is_in_transaction() -> bool {
    SCOPE.try_with(|scope| scope.is_transaction).unwrap_or(false)
}

/// Records that the running handler is returning an error with which it declares that it has undone its calls.
pub fn declare_undone() {
    change_attempt(|attempt| attempt.is_undone = true);
}

/// Returns the key of the running handler's next call to this receiver. `describe` returns that call with its key.
pub(crate) fn begin_call(
    cluster: ClusterId,
    receiver: u128,
    may_store: bool,
    describe: impl FnOnce(u128) -> DerivedCall,
) -> Option<DerivedKey> {
    // Code that has named a client itself has its actor at the end of the chain. A route has no actor.
    let actor = HANDLER.try_with(|(actor, callers)| actor.as_ref().or(callers.actors().last()).cloned());
    let actor = actor.ok().flatten();

    let derive = |scope: &Scope| {
        let Run { request, deadline, attempt } = scope.run.as_ref()?;
        let remaining = deadline.map(|at| at.saturating_duration_since(Instant::now())).unwrap_or_default();
        let (request, actor) = match *request {
            OuterRequest::Route(key) => (OuterRequest::Route(super::scoped_to_client(key)), ""),
            other => (other, actor.as_deref()?),
        };

        let mut attempt = attempt.borrow_mut();
        let attempt =
            attempt.get_or_insert_with(|| Box::new(Attempt::new(request, FailedAttempts::default())));
        let key = attempt.numbers.next_key(request, cluster, actor, receiver);
        Some(DerivedKey {
            key,
            lifetime: request.key_lifetime(remaining),
            index: attempt.begin_call(describe(key.0), may_store),
            is_of_route: matches!(request, OuterRequest::Route(_)),
        })
    };
    SCOPE.try_with(derive).ok()?
}

/// See [`Attempt::end_call`].
pub(crate) fn end_call(key: &DerivedKey, reply: &Reply, has_lost_runs: bool) {
    if let Some(index) = key.index {
        change_attempt(|attempt| attempt.end_call(index, key.key, reply, has_lost_runs));
    }
}

fn change_attempt(change: impl FnOnce(&mut Attempt)) {
    let _ = SCOPE.try_with(|scope| scope.run.as_ref()?.attempt.borrow_mut().as_deref_mut().map(change));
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
