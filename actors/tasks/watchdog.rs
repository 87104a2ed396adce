//! Tells a task that hangs from one that is idle, as systemd's `WatchdogSec` does for a service.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crate::supervision::Failure;

/// Number of checks within the limit. Time is counted in checks, so a pause without a lease or a frozen process costs only one.
const CHECKS: u32 = 8;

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
    /// eighth of `limit` longer. Time during which tumen pauses the task doesn't count.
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

    /// Runs a task until it ends or hangs. It calls `on_progress` at each check that finds progress.
    pub(super) async fn watch(
        &self,
        task: impl Future<Output = Result<(), Failure>>,
        is_stopping: impl Fn() -> bool,
        on_progress: impl Fn(),
    ) -> Result<(), Failure> {
        tokio::select! {
            biased;
            result = task => result?,
            () = self.expire(on_progress) => {
                return Err(Failure::of(format!("it reported no progress to its watchdog for {:?}", self.limit)));
            }
        }

        if self.is_endless && !is_stopping() {
            return Err(Failure::of("it returned, although its watchdog declares it endless"));
        }
        Ok(())
    }

    async fn expire(&self, on_progress: impl Fn()) {
        let mut idle_checks = 0;
        while idle_checks < CHECKS {
            // A task that uses up its budget at each poll would otherwise hide the timer.
            tokio::task::coop::unconstrained(tokio::time::sleep(self.limit / CHECKS)).await;
            idle_checks += 1;
            if self.has_progress.swap(false, Ordering::Relaxed) {
                idle_checks = 0;
                on_progress();
            }
        }
    }
}
