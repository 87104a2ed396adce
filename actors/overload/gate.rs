//! A *gate* makes a handler wait for a concurrency permit and for a thread, after the handler has reached the front of
//! its actor's queue.
//!
//! ```text
//!  turn ─▶ waits for a permit ─▶ waits for a thread ─▶ step ─▶ waits for a thread ─▶ step ─▶ …
//!            └─ too late: refused    └─ too late: refused
//! ```

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_util::FutureExt;
use tokio::sync::oneshot;
use tokio::time::{Instant, Sleep, sleep_until};
use tumen_core::call_chain::CallChain;
use tumen_core::overload::{Request, Sort, Tenant, overdue_after};

use super::backlog::Backlog;
use super::limits::{DeclaredLimit, LimitedMethod, Permit};
use super::threads::{RunQueueId, Threads};
use crate::caller::{Caller, Callers};

/// The wait before a handler's next step. A *step* is one poll of the handler.
#[derive(Default)]
pub struct Gate {
    /// Set until a call's first step. Casts, timers and later steps are never shed.
    caller: Option<Caller>,
    /// True if the call is shed as soon as it would finish too late, instead of only at its deadline.
    sheds: bool,
    claim: Option<Claim>,
    /// The request for a permit, with its time.
    permit: Option<(Permit, Instant)>,
    timer: Option<Pin<Box<Sleep>>>,
    stop: Option<Pin<Box<dyn Future<Output = ()> + Send + Sync>>>,
    thread: Option<(oneshot::Receiver<()>, Instant)>,
}

/// A handler's need for a permit.
#[derive(Clone)]
pub struct Claim {
    limit: Arc<DeclaredLimit>,
    /// Set for a call.
    method: Option<Arc<LimitedMethod>>,
    request: Request,
    /// True if another handler waits for this one.
    is_nested: bool,
    /// The backlog of the handler's actor.
    backlog: Arc<Backlog>,
}

/// The permit of a handler that runs.
pub(crate) struct Held {
    pub(crate) permit: Permit,
    method: Option<Arc<LimitedMethod>>,
    since: Instant,
}

impl Claim {
    /// Creates the claim of a call to the actor with this key.
    pub(crate) fn of_call(
        method: &Arc<LimitedMethod>,
        key: Option<&str>,
        callers: &CallChain,
        backlog: &Arc<Backlog>,
    ) -> Self {
        let tenant = method.limit.tenant(key, callers.identity()).unwrap_or(Tenant::Anonymous);
        Self {
            limit: Arc::clone(&method.limit),
            method: Some(Arc::clone(method)),
            request: Request { tenant, depth: callers.holders(), work: callers.work(), sort: Sort::Handler },
            is_nested: !callers.actors().is_empty(),
            backlog: Arc::clone(backlog),
        }
    }

    /// Creates the claim of a cast, a timer or a sent message.
    pub fn without_caller(limit: &Arc<DeclaredLimit>, key: Option<&str>, backlog: &Arc<Backlog>) -> Self {
        Self {
            limit: Arc::clone(limit),
            method: None,
            request: limit.request_without_caller(key),
            is_nested: false,
            backlog: Arc::clone(backlog),
        }
    }
}

impl Gate {
    /// Creates the gate before the first step of a call.
    pub(crate) fn of_call(caller: Caller, sheds: bool, claim: Option<Claim>) -> Box<Self> {
        Box::new(Self { caller: Some(caller), sheds, claim, ..Self::default() })
    }

    /// Creates the gate of a handler that waits for as long as it takes.
    pub fn of_claim(claim: Claim) -> Box<Self> {
        Box::new(Self { claim: Some(claim), ..Self::default() })
    }

    /// Returns a further gate for the same message. A hook before its handler needs no permit.
    pub fn duplicate(&self, is_handler: bool) -> Box<Self> {
        let claim = self.claim.clone().filter(|_| is_handler);
        Box::new(Self { caller: self.caller, sheds: self.sheds, claim, ..Self::default() })
    }

    pub(crate) const fn has_caller(&self) -> bool {
        self.caller.is_some()
    }

    /// The deadline of its call.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.caller.map(|caller| caller.deadline)
    }

    /// Waits for the handler's permit, if it needs one. Yields `false` if the call is shed.
    pub(crate) fn poll_permit(&mut self, cx: &mut Context<'_>) -> Poll<bool> {
        let Some(claim) = &self.claim else { return Poll::Ready(true) };
        let now = Instant::now();
        let is_new = self.permit.is_none();
        let (permit, asked_at) =
            self.permit.get_or_insert_with(|| (claim.limit.permits.request(claim.request.clone()), now));
        if is_new && permit.is_granted() {
            return Poll::Ready(true);
        }

        // Inherit the depth of the queued calls. A permit holder that is waiting in this actor's mailbox would
        // otherwise keep its permit until this handler has got one.
        permit.deepen(claim.backlog.deepest_holder(cx.waker()));
        let Some((caller, method)) = self.caller.zip(claim.method.as_ref()) else {
            return permit.poll(cx).map(|()| true);
        };

        let mut late_at = caller.deadline;
        let mut begins_at = now;
        if self.sheds {
            let within = caller.deadline.saturating_duration_since(*asked_at);
            let own = permit.usually_held();
            let longest_wait = method.durations.lock().longest_wait_of(own, within);
            late_at = *asked_at + longest_wait.min(overdue_after(within));
            begins_at += if is_new { permit.expected_wait() } else { Duration::ZERO };
        }

        if begins_at < late_at {
            if permit.poll(cx).is_ready() {
                return Poll::Ready(true);
            }
            let timer = self.timer.get_or_insert_with(|| Box::pin(sleep_until(late_at)));
            timer.as_mut().reset(late_at);
            ready!(timer.poll_unpin(cx));
        }
        claim.limit.permits.count_rejection();
        Poll::Ready(false)
    }

    /// Cancels the wait for a permit once the future from `stopping` completes. A nested call keeps waiting, because
    /// the stop may be waiting for its caller.
    pub(crate) fn poll_stop<F: Future<Output = ()> + Send + Sync + 'static>(
        &mut self,
        cx: &mut Context<'_>,
        stopping: impl FnOnce() -> F,
    ) -> Poll<()> {
        if self.claim.as_ref().is_none_or(|claim| claim.is_nested) {
            return Poll::Pending;
        }
        ready!(self.stop.get_or_insert_with(|| Box::pin(stopping())).as_mut().poll(cx));
        self.claim = None;
        self.permit = None;
        Poll::Ready(())
    }

    /// Returns the permit, once [`Self::poll_permit`] has let the handler pass. Later calls of `poll_permit` pass
    /// immediately.
    pub(crate) fn take_permit(&mut self) -> Option<Box<Held>> {
        let method = self.claim.take()?.method;
        let (permit, _) = self.permit.take()?;
        Some(Box::new(Held { permit, method, since: Instant::now() }))
    }

    /// Waits until the step may run. Yields `false` if the call is shed.
    pub fn poll_thread(
        &mut self,
        cx: &mut Context<'_>,
        threads: &Arc<Threads>,
        line: RunQueueId,
    ) -> Poll<bool> {
        let now = Instant::now();
        let deadline = self.deadline().filter(|_| self.sheds);
        // This is checked both before and after the wait, which uses up some of the call's timeout.
        if deadline.is_some_and(|deadline| threads.rejects_beginning(line, deadline - now)) {
            return Poll::Ready(false);
        }

        let (turn, since) = match &mut self.thread {
            Some(waiting) => waiting,
            None => match threads.enter(line, deadline.map(|deadline| deadline - now)) {
                Ok(Some(turn)) => self.thread.insert((turn, now)),
                entered => return Poll::Ready(entered.is_ok()),
            },
        };

        // The channel only ever closes.
        let _closed = ready!(turn.poll_unpin(cx));
        Poll::Ready(deadline.is_none_or(|deadline| now - *since <= overdue_after(deadline - *since)))
    }

    /// Returns whether the call is of no use any more, after its waits.
    pub(crate) fn is_unwanted(&self, callers: &Callers) -> bool {
        let Some(caller) = self.caller else { return false };
        Instant::now() >= caller.deadline || (caller.ends_handler && callers.is_gone(caller))
    }
}

impl Held {
    /// Records the duration once the handler has finished.
    pub(crate) fn record(&self) {
        if let Some(method) = &self.method {
            method.durations.lock().add(self.since.elapsed());
        }
    }
}
