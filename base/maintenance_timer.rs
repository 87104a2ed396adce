//! Maintenance timers, for the work that an idle node does too: heartbeats, leases and periodic checks.
//!
//! On a real node they are tokio's timers. A simulation can stop them together with [`Clock::now`](crate::clock::Clock::now),
//! while tokio's clock continues. The application then sees hours pass, and the protocols see no time at all.
//!
//! An endless loop must use these timers. With tokio's timers it makes `TestCluster::advance` slow.
//!
//! Waking a thread costs more than most checks do. So [`Ticks`] and [`pause`] are aligned to a *beat* that the whole
//! process shares.

use std::cell::Cell;
use std::pin::pin;
use std::sync::LazyLock;
use std::time::Duration;

use futures_util::future::{Either, select};
use parking_lot::Mutex;
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::sync::Notify;
use tokio::time::Instant;

/// A tick that is later than this shifts the following ones.
const LATE_AFTER: Duration = Duration::from_millis(5);
/// Distance between the moments at which periodic checks run.
const BEAT: Duration = Duration::from_millis(50);

static FIRST_BEAT: LazyLock<Instant> = LazyLock::new(Instant::now);

thread_local! {
    /// `None` on a thread that has never run a simulation.
    static SIMULATED: Cell<Option<&'static Standstills>> = const { Cell::new(None) };
}

/// The periods, called *standstills*, during which the maintenance timers of one thread's simulated nodes are frozen.
#[derive(Debug, Default)]
pub struct Standstills {
    times: Mutex<Times>,
    ended: Notify,
}

#[derive(Debug, Default)]
struct Times {
    /// Total length of all past standstills.
    ended: Duration,
    /// Start of the current standstill.
    since: Option<Instant>,
}

impl Standstills {
    /// Returns the standstills of this thread. They are never freed, so that a clock stays `Copy`.
    pub fn of_thread() -> &'static Self {
        let standstills = SIMULATED.get().unwrap_or_else(|| Box::leak(Box::default()));
        SIMULATED.set(Some(standstills));
        standstills
    }

    /// Begins a standstill, unless there is one.
    pub fn begin(&self) {
        self.times.lock().since.get_or_insert_with(Instant::now);
    }

    /// Finishes the current standstill, if there is one.
    pub fn end(&self) {
        let mut times = self.times.lock();
        let Some(since) = times.since.take() else { return };
        times.ended += since.elapsed();
        drop(times);
        self.ended.notify_waiters();
    }

    /// Length of all standstills so far.
    pub(crate) fn total(&self) -> Duration {
        let times = self.times.lock();
        times.ended + times.since.map_or(Duration::ZERO, |since| since.elapsed())
    }

    async fn sleep_until(&self, at: Instant) {
        let mut total = self.total();
        loop {
            tokio::time::sleep_until(at + total).await;
            while self.times.lock().since.is_some() {
                self.ended.notified().await;
            }
            let before = std::mem::replace(&mut total, self.total());
            if before == total {
                return;
            }
        }
    }
}

/// Returns the time that has passed for the application and not for the maintenance timers. It is zero on a real node.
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

/// Waits between two rounds of a periodic check: for this time, give or take 25 ms.
pub fn pause(period: Duration) -> impl Future<Output = ()> + Send + Sync {
    sleep_until(on_beat(after(period), period))
}

/// Moves the end of a period to the nearest beat, if the period lasts several whole beats.
fn on_beat(end: Instant, period: Duration) -> Instant {
    if period <= BEAT || !period.as_nanos().is_multiple_of(BEAT.as_nanos()) {
        return end;
    }
    // The clock of a single-threaded runtime may be virtual, and a test must not depend on the real one.
    if !Handle::try_current().is_ok_and(|runtime| runtime.runtime_flavor() == RuntimeFlavor::MultiThread) {
        return end;
    }

    let latest = end + BEAT / 2;
    let since_beat = latest.duration_since(*FIRST_BEAT).as_nanos() % BEAT.as_nanos();
    latest - Duration::from_nanos(since_beat as u64)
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

/// A wait is capped at ten years, so that the sum cannot overflow.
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
        let last = if now > self.next + LATE_AFTER { now } else { self.next };
        self.next = on_beat(last + self.period, self.period);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn periods_of_several_beats_end_on_the_nearest_one() {
        let at = |millis| *FIRST_BEAT + Duration::from_millis(millis);
        for (end, period, expected) in
            [(100, 100, 100), (124, 100, 100), (126, 250, 150), (124, 50, 124), (124, 120, 124)]
        {
            assert_eq!(on_beat(at(end), Duration::from_millis(period)), at(expected), "{end}, {period}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_pause_in_virtual_time_is_exact() {
        for _ in 0..3 {
            sleep(Duration::from_millis(7)).await;
            let begun = Instant::now();
            pause(2 * BEAT).await;
            assert_eq!(begun.elapsed(), 2 * BEAT);
        }
    }
}
