//! Distinguishes a hanging task from an idle one, as systemd's `WatchdogSec` does for a service.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use tokio::time::Instant;

use crate::supervision::Failure;

/// Number of checks within the limit.
const CHECKS: u32 = 8;
/// Longest interval between the checks until the first progress, which tells health that a failing task has recovered.
const FIRST_CHECKS_EVERY: Duration = Duration::from_secs(30);

/// Restarts the actor that spawned a task if the task reports no progress for too long. Cheap to clone.
///
/// Pass the watchdog to `cx.spawn_watched`, and call [`Self::progress`] from the task's loop. Use a separate
/// watchdog for each task.
#[derive(Clone, Debug)]
pub struct Watchdog {
    limit: Duration,
    is_endless: bool,
    has_progress: Arc<AtomicBool>,
}

impl Watchdog {
    /// Creates a watchdog that fails its task after `limit` without progress. Detection can take up to an
    /// eighth of `limit` longer. Time during which tumen pauses the task doesn't count. A task that blocks its
    /// thread fails at its next `await`.
    pub fn new(limit: Duration) -> Self {
        Self { limit, is_endless: false, has_progress: Arc::default() }
    }

    /// Declares that the task must run until its actor stops. If the task returns `Ok` earlier, that also
    /// counts as a failure.
    #[must_use]
    pub const fn endless(mut self) -> Self {
        self.is_endless = true;
        self
    }

    /// Reports that the task has done some work, or has checked that there is no work to do. This call costs
    /// one atomic write.
    pub fn progress(&self) {
        self.has_progress.store(true, Ordering::Relaxed);
    }

    /// Runs a task until it finishes or hangs. Calls `on_progress` at each check that finds progress.
    pub(super) async fn watch(
        &self,
        task: impl Future<Output = Result<(), Failure>>,
        is_stopping: impl Fn() -> bool,
        on_progress: impl Fn(),
    ) -> Result<(), Failure> {
        let polled_nanos = AtomicU64::new(0);
        let mut task = pin!(task);
        let task = poll_fn(|cx| {
            let begun = Instant::now();
            let polled = task.as_mut().poll(cx);
            polled_nanos.fetch_add(begun.elapsed().as_nanos() as u64, Ordering::Relaxed);
            polled
        });

        tokio::select! {
            biased;
            result = task => result?,
            () = self.expire(&polled_nanos, on_progress) => {
                return Err(Failure::of(format!("it reported no progress to its watchdog for {:?}", self.limit)));
            }
        }

        if self.is_endless && !is_stopping() {
            return Err(Failure::of("it returned, although its watchdog declares it endless"));
        }
        Ok(())
    }

    /// A check comes late if the task has blocked its thread, but also after a pause without a lease, or in a process that
    /// was frozen. Only the first is the task's fault. So a check counts as its interval, or as the time in the task's polls.
    async fn expire(&self, polled_nanos: &AtomicU64, on_progress: impl Fn()) {
        // Rounded up, so that the checks add up to the limit.
        let usual_interval =
            self.limit / CHECKS + Duration::from_nanos((self.limit.subsec_nanos() % CHECKS).min(1).into());
        let mut interval = usual_interval.min(FIRST_CHECKS_EVERY);
        let mut idle = Duration::ZERO;
        loop {
            // A task that uses up its budget at each poll would otherwise hide the timer.
            tokio::task::coop::unconstrained(tokio::time::sleep(interval)).await;
            let polled = Duration::from_nanos(polled_nanos.swap(0, Ordering::Relaxed));

            if self.has_progress.swap(false, Ordering::Relaxed) {
                idle = Duration::ZERO;
                interval = usual_interval;
                on_progress();
                continue;
            }
            idle = idle.saturating_add(interval.max(polled));
            if idle >= self.limit {
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_time_for_which_a_task_blocks_its_thread_counts() {
        let steps = AtomicU64::new(0);
        let task = async {
            loop {
                steps.fetch_add(1, Ordering::Relaxed);
                std::thread::sleep(Duration::from_millis(200));
                tokio::task::yield_now().await;
            }
        };

        let watchdog = Watchdog::new(Duration::from_millis(300));
        assert!(watchdog.watch(task, || false, || ()).await.is_err());
        // Each of the eight checks would wait for at least one step.
        assert!(steps.into_inner() < u64::from(CHECKS));
    }
}
