//! Keeps a task that calls local actors in a loop from waking an idle thread.
//!
//! tokio runs a woken task next on the same thread, but only three times in a row. The fourth goes to the thread's queue, and wakes an
//! idle thread, which finds no work. That costs more than a call. Once the thread's budget is used up, tokio queues the task and wakes
//! nobody. So a small task sends such a reply, and uses up the budget. Only the speed depends on these rules of tokio.

use std::cell::Cell;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::task::coop;
use tokio::time::Instant;

/// Number of calls in a row that make a loop. If other callers wait for the thread, a task makes only two.
const LOOP_FROM: u8 = 4;
/// Longest time between two calls of a loop.
const NEXT_WITHIN: Duration = Duration::from_micros(50);
/// Number of operations in a budget of tokio.
const BUDGET: usize = 128;

thread_local! {
    static LAST_CALL: Cell<Option<LastCall>> = const { Cell::new(None) };
}

/// The last local call that began on this thread.
#[derive(Clone, Copy)]
struct LastCall {
    /// The address in its caller's waker.
    task: usize,
    /// It identifies the call, and saves a reading of the clock.
    deadline: Instant,
    in_a_row: u8,
    is_answered: bool,
}

/// Sends a reply when it is dropped, so also if its runtime ends. A closed channel would claim that the handler never ran.
struct SendOnDrop<T>(Option<(oneshot::Sender<T>, T)>);

/// A task begins to wait for a local call.
#[inline]
pub(super) fn note_call(waker: &Waker, deadline: Instant) {
    let task = waker.data().addr();
    let in_a_row = match LAST_CALL.get() {
        Some(last) if last.task == task && last.is_answered && deadline - last.deadline < NEXT_WITHIN => {
            last.in_a_row.saturating_add(1)
        }
        _ => 1,
    };
    LAST_CALL.set(Some(LastCall { task, deadline, in_a_row, is_answered: false }));
}

/// Sends the reply to the local call with this deadline.
#[inline]
pub(super) fn reply<T: Send + 'static>(to: oneshot::Sender<T>, deadline: Instant, reply: T) {
    if note_reply(deadline)
        && let Ok(runtime) = Handle::try_current()
        && has_idle_thread(&runtime)
    {
        let reply = SendOnDrop(Some((to, reply)));
        runtime.spawn(async move {
            drop(reply);
            use_up_budget();
        });
        return;
    }
    // A caller that stopped waiting has closed the channel.
    drop(to.send(reply));
}

/// Returns whether the call belongs to a loop on this thread.
#[inline]
fn note_reply(deadline: Instant) -> bool {
    let Some(last) = LAST_CALL.get() else { return false };
    if last.deadline != deadline {
        return false;
    }
    LAST_CALL.set(Some(LastCall { is_answered: true, ..last }));
    last.in_a_row >= LOOP_FROM
}

fn has_idle_thread(runtime: &Handle) -> bool {
    let metrics = runtime.metrics();
    let threads = metrics.num_workers();
    // tokio counts each start and each end of a sleep.
    threads > 1 && (0..threads).any(|thread| !metrics.worker_park_unpark_count(thread).is_multiple_of(2))
}

fn use_up_budget() {
    let mut cx = Context::from_waker(Waker::noop());
    for _ in 0..BUDGET {
        let Poll::Ready(unit) = coop::poll_proceed(&mut cx) else { return };
        // It owns nothing, and its destructor would return the unit.
        std::mem::forget(unit);
    }
}

impl<T> Drop for SendOnDrop<T> {
    fn drop(&mut self) {
        if let Some((to, reply)) = self.0.take() {
            drop(to.send(reply));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Begins calls at this interval, and answers all but the last. Returns the deadline of that one.
    fn call_in_a_row(count: u8, interval: Duration) -> Instant {
        LAST_CALL.set(None);
        let mut deadline = Instant::now();
        for _ in 0..count {
            note_reply(deadline);
            deadline += interval;
            note_call(Waker::noop(), deadline);
        }
        deadline
    }

    #[test]
    fn a_loop_needs_quick_calls_in_a_row() {
        assert!(note_reply(call_in_a_row(LOOP_FROM, NEXT_WITHIN / 2)));
        assert!(!note_reply(call_in_a_row(LOOP_FROM - 1, NEXT_WITHIN / 2)));
        assert!(!note_reply(call_in_a_row(LOOP_FROM, NEXT_WITHIN)));
    }

    #[test]
    fn concurrent_calls_are_no_loop() {
        let first = call_in_a_row(LOOP_FROM, NEXT_WITHIN / 2);
        let second = first + NEXT_WITHIN / 2;
        note_call(Waker::noop(), second);

        assert!(!note_reply(first));
        assert!(!note_reply(second));
    }

    #[tokio::test]
    async fn the_whole_budget_is_used_up() {
        use_up_budget();
        assert!(!coop::has_budget_remaining());
    }

    #[test]
    fn a_reply_outlives_its_runtime() {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).build().unwrap();
        let entered = runtime.enter();
        let begun_at = Instant::now();
        while !has_idle_thread(runtime.handle()) {
            assert!(begun_at.elapsed() < Duration::from_secs(60), "no thread sleeps");
            std::thread::yield_now();
        }

        let (to, mut received) = oneshot::channel();
        reply(to, call_in_a_row(LOOP_FROM, NEXT_WITHIN / 2), 7);
        drop(entered);
        drop(runtime);
        assert_eq!(received.try_recv(), Ok(7));
    }
}
