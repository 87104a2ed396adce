//! Waits for the response from an actor on this node without setting a timer for each call. Nearly all local calls
//! complete within microseconds, so at first they share one timer. That timer wakes the few calls that are still
//! waiting, and each of them then sets a timer for its own deadline.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use futures_util::FutureExt;
use parking_lot::Mutex;
use slab::Slab;
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::time::{Sleep, sleep, sleep_until};
use tumen_core::partitions::request::CallError;

use super::delivery::AttemptOutcome;
use crate::striped::{Striped, own_stripe};
use crate::task;
use crate::transport::Deadline;

/// Longest time for which a call relies on the shared timer.
const SHARED_FOR: Duration = Duration::from_millis(100);
/// A call with a shorter timeout uses its own timer from the start.
const SHARES_FROM: Duration = SHARED_FOR.saturating_mul(5);

/// The timer that the new calls of a thread share.
pub(crate) struct SharedTimer {
    callers: Arc<Striped<Mutex<Callers>>>,
    /// The runtime of the control threads, which handlers can't block.
    runtime: Handle,
}

#[derive(Default)]
struct Callers {
    wakers: Slab<Waker>,
    /// Number of times that the timer has fired.
    round: u64,
    is_set: bool,
}

/// Wakes the callers of one stripe when dropped, so they are also woken if the timer's runtime shuts down.
struct WakeCallers {
    callers: Arc<Striped<Mutex<Callers>>>,
    stripe: usize,
}

/// The response to one attempt of a call to this node.
pub(crate) struct LocalReply {
    outcome: oneshot::Receiver<AttemptOutcome>,
    timer: Timer,
}

enum Timer {
    Unset,
    /// Waiting on the shared timer. If the call is dropped, its slot stays occupied until the timer fires.
    Shared {
        round: u64,
        place: usize,
        stripe: u8,
    },
    /// Boxed, because a timer is large and would enlarge the future of every call.
    Own(Pin<Box<Sleep>>),
}

impl SharedTimer {
    pub(crate) fn new(runtime: Handle) -> Self {
        Self { callers: Arc::default(), runtime }
    }

    fn join(&self, waker: &Waker) -> Timer {
        let stripe = own_stripe();
        let mut callers = self.callers.get(stripe).lock();
        let place = callers.wakers.insert(waker.clone());
        let round = callers.round;
        let was_set = std::mem::replace(&mut callers.is_set, true);
        drop(callers);

        if !was_set {
            let wake_callers = WakeCallers { callers: Arc::clone(&self.callers), stripe };
            task::spawn_on(&self.runtime, async move {
                sleep(SHARED_FOR).await;
                drop(wake_callers);
            });
        }
        Timer::Shared { round, place, stripe: stripe as u8 }
    }

    fn leave(&self, round: u64, place: usize, stripe: u8) {
        let mut callers = self.callers.get(stripe.into()).lock();
        if callers.round == round {
            callers.wakers.try_remove(place);
        }
    }
}

impl Drop for WakeCallers {
    fn drop(&mut self) {
        let mut callers = self.callers.get(self.stripe).lock();
        callers.round += 1;
        callers.is_set = false;
        let wakers = std::mem::take(&mut callers.wakers);
        drop(callers);

        for (_, waker) in wakers {
            waker.wake();
        }
    }
}

impl LocalReply {
    pub(crate) const fn new(outcome: oneshot::Receiver<AttemptOutcome>) -> Self {
        Self { outcome, timer: Timer::Unset }
    }

    /// Only a call whose `deadline` has just been set may pass the `shared` timer.
    #[inline]
    pub(crate) fn poll(
        &mut self,
        shared: Option<&SharedTimer>,
        deadline: Deadline,
        cx: &mut Context<'_>,
    ) -> Poll<AttemptOutcome> {
        if let Timer::Shared { round, place, stripe } = self.timer
            && let Some(shared) = shared
        {
            shared.leave(round, place, stripe);
        }

        let failure = match self.outcome.poll_unpin(cx) {
            Poll::Ready(Ok(outcome)) => return Poll::Ready(outcome),
            Poll::Ready(Err(_)) => CallError::NotReady,
            Poll::Pending => {
                ready!(self.poll_timer(shared, deadline, cx));
                CallError::Timeout { maybe_applied: true }
            }
        };
        Poll::Ready(AttemptOutcome::Reply(Err(failure)))
    }

    fn poll_timer(
        &mut self,
        shared: Option<&SharedTimer>,
        deadline: Deadline,
        cx: &mut Context<'_>,
    ) -> Poll<()> {
        match (&mut self.timer, shared) {
            (Timer::Own(timer), _) => timer.poll_unpin(cx),
            (Timer::Unset, Some(shared)) if deadline.within() >= SHARES_FROM => {
                self.timer = shared.join(cx.waker());
                Poll::Pending
            }
            (Timer::Unset | Timer::Shared { .. }, _) => {
                let mut timer = Box::pin(sleep_until(deadline.instant()));
                let polled = timer.poll_unpin(cx);
                self.timer = Timer::Own(timer);
                polled
            }
        }
    }
}
