//! Timers for the work that an idle node does too: heartbeats, leases and periodic checks.
//!
//! On a real node they are tokio's timers. A simulation can stop them together with [`Clock::now`](crate::clock::Clock::now),
//! while tokio's clock continues. The application then sees hours pass, and the protocols see no time at all.
//!
//! A loop that never ends must wait here. With tokio's timers it makes `TestCluster::advance` slow.

use std::cell::Cell;
use std::pin::pin;
use std::time::Duration;

use futures_util::future::{Either, select};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;
use tokio::time::Instant;

/// A tick that is later than this shifts the following ones.
const LATE_AFTER: Duration = Duration::from_millis(5);

thread_local! {
    /// `None` on a thread that has never run a simulation.
    static SIMULATED: Cell<Option<&'static Standstills>> = const { Cell::new(None) };
}

/// The times during which the upkeep of one thread's simulated nodes stands still.
#[derive(Debug, Default)]
pub struct Standstills {
    times: Mutex<Times>,
    ended: Notify,
}

#[derive(Debug, Default)]
struct Times {
    /// Length of all that have ended.
    ended: Duration,
    /// Start of the present one.
    since: Option<Instant>,
}

impl Standstills {
    /// Returns those of this thread. They are never freed, so that a clock stays `Copy`.
    pub fn of_thread() -> &'static Self {
        let standstills = SIMULATED.get().unwrap_or_else(|| Box::leak(Box::default()));
        SIMULATED.set(Some(standstills));
        standstills
    }

    /// Begins a standstill, unless there is one.
    pub fn begin(&self) {
        self.lock().since.get_or_insert_with(Instant::now);
    }

    /// Ends the standstill, if there is one.
    pub fn end(&self) {
        let mut times = self.lock();
        let Some(since) = times.since.take() else { return };
        times.ended += since.elapsed();
        drop(times);
        self.ended.notify_waiters();
    }

    /// Length of all standstills so far.
    pub(crate) fn total(&self) -> Duration {
        let times = self.lock();
        times.ended + times.since.map_or(Duration::ZERO, |since| since.elapsed())
    }

    async fn sleep_until(&self, at: Instant) {
        let mut total = self.total();
        loop {
            tokio::time::sleep_until(at + total).await;
            while self.lock().since.is_some() {
                self.ended.notified().await;
            }
            let before = std::mem::replace(&mut total, self.total());
            if before == total {
                return;
            }
        }
    }

    fn lock(&self) -> MutexGuard<'_, Times> {
        self.times.lock()
    }
}

/// Returns the time that has passed for the application and not for the upkeep. It is zero on a real node.
#[inline]
pub fn skipped() -> Duration {
    SIMULATED.get().map_or(Duration::ZERO, Standstills::total)
}

/// Returns the present time, for [`sleep_until`] and [`timeout_at`].
#[inline]
pub fn now() -> Instant {
    Instant::now() - skipped()
}

/// Waits for this time.
pub fn sleep(duration: Duration) -> impl Future<Output = ()> + Send + Sync {
    sleep_until(after(duration))
}

/// Waits until [`now`] has reached `at`.
pub async fn sleep_until(at: Instant) {
    match SIMULATED.get() {
        Some(standstills) => standstills.sleep_until(at).await,
        None => tokio::time::sleep_until(at).await,
    }
}

/// Waits for a future for at most this time.
pub fn timeout<F: Future>(duration: Duration, future: F) -> impl Future<Output = Option<F::Output>> {
    timeout_at(after(duration), future)
}

/// Waits for a future until [`now`] has reached `at`.
pub async fn timeout_at<F: Future>(at: Instant, future: F) -> Option<F::Output> {
    match select(pin!(future), pin!(sleep_until(at))).await {
        Either::Left((output, _)) => Some(output),
        Either::Right(_) => None,
    }
}

/// A longer wait than ten years ends early, so that the sum cannot overflow.
#[inline]
fn after(duration: Duration) -> Instant {
    now() + duration.min(Duration::from_secs(10 * 365 * 86_400))
}

/// Ticks at an interval. Missed ticks count as one.
pub struct Ticks {
    period: Duration,
    next: Instant,
}

impl Ticks {
    /// The first tick comes after one period.
    pub fn after_each(period: Duration) -> Self {
        Self { period, next: after(period) }
    }

    /// The first tick comes immediately.
    pub fn every(period: Duration) -> Self {
        Self { period, next: now() }
    }

    /// Waits for the next tick. A wait that is cancelled loses none.
    pub async fn tick(&mut self) {
        sleep_until(self.next).await;
        let now = now();
        self.next = if now > self.next + LATE_AFTER { now } else { self.next } + self.period;
    }
}
