//! Waits for the reply of an actor on this node.
//!
//! Nearly all such calls complete within microseconds, and a tokio timer for each would be a large part of their cost. So
//! new calls share one timer. It wakes the few that still wait, and each of those then sets a timer for its own deadline.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use futures_util::FutureExt;
use parking_lot::{Mutex, MutexGuard};
use slab::Slab;
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::task::coop;
use tokio::time::{Sleep, sleep, sleep_until};
use tumen_core::partitions::request::CallError;

use super::delivery::{AttemptOutcome, LocalOutcome};
use super::inbox::{Replies, ReplyReceiver};
use crate::striped::{Striped, own_stripe};
use crate::task;
use crate::transport::Deadline;

/// Longest time for which a call relies on the shared timer.
const SHARED_FOR: Duration = Duration::from_millis(100);
/// A call with a shorter timeout has its own timer from the start.
const SHARES_FROM: Duration = SHARED_FOR.saturating_mul(5);

/// The timer that the new calls of a thread share.
pub(crate) struct SharedTimer {
    callers: Arc<Striped<Mutex<Callers>>>,
    /// The runtime of the control threads, which no handler blocks.
    runtime: Handle,
}

#[derive(Default)]
struct Callers {
    /// The inboxes that have had a call in this round. Each joins once for all its callers.
    inboxes: Vec<Replies>,
    /// The callers that wait on a channel.
    wakers: Slab<Waker>,
    /// Number of times that the timer has expired. It wraps around.
    round: u32,
    is_set: bool,
}

/// Wakes the callers of one stripe when it is dropped, so also if its runtime shuts down.
struct WakeCallers {
    callers: Arc<Striped<Mutex<Callers>>>,
    stripe: usize,
}

/// The outcome of one attempt of a call to this node. It is part of the future of every call, so its fields are narrow.
pub(crate) struct LocalReply {
    source: Source,
    timer: Timer,
}

enum Source {
    /// A child or a worker.
    Inbox(ReplyReceiver),
    /// A receiver without an inbox, such as a hosted actor.
    Channel(oneshot::Receiver<AttemptOutcome>),
    /// The call was rejected before it reached a queue.
    Rejected(Option<Box<LocalOutcome>>),
}

enum Timer {
    Unset,
    /// The shared timer wakes all callers of the inbox.
    OfInbox,
    /// The caller's waker is in the shared timer. If the call is dropped, the waker stays until the end of the round.
    Shared {
        round: u32,
        key: u32,
        stripe: u8,
    },
    /// Boxed, because a timer is large and would enlarge the future of every call.
    Own(Pin<Box<Sleep>>),
}

impl SharedTimer {
    pub(crate) fn new(runtime: Handle) -> Self {
        Self { callers: Arc::default(), runtime }
    }

    #[inline(never)]
    fn add_inbox(&self, inbox: Replies) {
        let stripe = own_stripe();
        let mut callers = self.callers.get(stripe).lock();
        callers.inboxes.push(inbox);
        self.start(callers, stripe);
    }

    fn add_waker(&self, waker: &Waker) -> Timer {
        let stripe = own_stripe();
        let mut callers = self.callers.get(stripe).lock();
        let key = callers.wakers.insert(waker.clone()) as u32;
        let round = callers.round;
        self.start(callers, stripe);
        Timer::Shared { round, key, stripe: stripe as u8 }
    }

    fn remove_waker(&self, round: u32, key: u32, stripe: u8) {
        let mut callers = self.callers.get(stripe.into()).lock();
        if callers.round == round {
            callers.wakers.try_remove(key as usize);
        }
    }

    /// Starts the timer of a stripe, unless it is running.
    fn start(&self, mut callers: MutexGuard<'_, Callers>, stripe: usize) {
        if std::mem::replace(&mut callers.is_set, true) {
            return;
        }

        // A runtime that has shut down drops the task immediately, and `WakeCallers` then takes this lock.
        drop(callers);
        let wake_callers = WakeCallers { callers: Arc::clone(&self.callers), stripe };
        task::spawn_on(&self.runtime, async move {
            sleep(SHARED_FOR).await;
            drop(wake_callers);
        });
    }
}

impl Drop for WakeCallers {
    fn drop(&mut self) {
        let mut callers = self.callers.get(self.stripe).lock();
        callers.round = callers.round.wrapping_add(1);
        callers.is_set = false;
        let inboxes = std::mem::take(&mut callers.inboxes);
        let wakers = std::mem::take(&mut callers.wakers);
        drop(callers);

        inboxes.iter().for_each(Replies::wake_callers);
        for (_, waker) in wakers {
            waker.wake();
        }
    }
}

impl LocalReply {
    #[inline]
    pub(crate) const fn of_inbox(reply: ReplyReceiver) -> Self {
        Self { source: Source::Inbox(reply), timer: Timer::Unset }
    }

    pub(super) const fn of_channel(reply: oneshot::Receiver<AttemptOutcome>) -> Self {
        Self { source: Source::Channel(reply), timer: Timer::Unset }
    }

    pub(super) fn of_rejection(outcome: LocalOutcome) -> Self {
        Self { source: Source::Rejected(Some(Box::new(outcome))), timer: Timer::Unset }
    }

    /// Only a call whose `deadline` has just been set may pass the `shared` timer.
    #[inline]
    pub(crate) fn poll(
        &mut self,
        shared: Option<&SharedTimer>,
        deadline: Deadline,
        cx: &mut Context<'_>,
    ) -> Poll<LocalOutcome> {
        let may_share = matches!(self.timer, Timer::Unset) && deadline.within() >= SHARES_FROM;
        let Source::Inbox(reply) = &mut self.source else {
            return self.poll_without_inbox(shared, may_share, deadline, cx);
        };

        // A reply uses a unit of the task's budget. Otherwise a loop of calls that all fail immediately would never yield.
        let budget = ready!(coop::poll_proceed(cx));
        let shared = if may_share { shared } else { None };
        if let Poll::Ready(outcome) =
            reply.poll(cx.waker(), shared.map(|timer| |inbox| timer.add_inbox(inbox)))
        {
            budget.made_progress();
            return Poll::Ready(outcome);
        }
        drop(budget);

        if shared.is_some() {
            self.timer = Timer::OfInbox;
            return Poll::Pending;
        }
        self.poll_own_timer(deadline, cx)
    }

    #[inline(never)]
    fn poll_without_inbox(
        &mut self,
        shared: Option<&SharedTimer>,
        may_share: bool,
        deadline: Deadline,
        cx: &mut Context<'_>,
    ) -> Poll<LocalOutcome> {
        if let Timer::Shared { round, key, stripe } = self.timer
            && let Some(shared) = shared
        {
            shared.remove_waker(round, key, stripe);
        }

        if let Source::Rejected(outcome) = &mut self.source {
            ready!(coop::poll_proceed(cx)).made_progress();
            return Poll::Ready(*outcome.take().expect("a reply is not polled after it has arrived"));
        }
        if let Source::Channel(reply) = &mut self.source
            && let Poll::Ready(outcome) = reply.poll_unpin(cx)
        {
            return Poll::Ready(outcome.unwrap_or(AttemptOutcome::Reply(Err(CallError::NotReady))).into());
        }

        if may_share && let Some(shared) = shared {
            self.timer = shared.add_waker(cx.waker());
            return Poll::Pending;
        }
        self.poll_own_timer(deadline, cx)
    }

    #[inline(never)]
    fn poll_own_timer(&mut self, deadline: Deadline, cx: &mut Context<'_>) -> Poll<LocalOutcome> {
        if !matches!(self.timer, Timer::Own(_)) {
            self.timer = Timer::Own(Box::pin(sleep_until(deadline.instant())));
        }
        if let Timer::Own(timer) = &mut self.timer {
            ready!(timer.poll_unpin(cx));
        }
        Poll::Ready(AttemptOutcome::Reply(Err(CallError::Timeout { maybe_applied: true })).into())
    }
}
