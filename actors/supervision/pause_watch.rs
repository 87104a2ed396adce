//! Aborts application code that has been paused without a lease for too long, because it may hold a connection, a lock
//! or a permit. The successor on another node may be waiting for those. So may the arbiter, without which the lease
//! never returns.

use std::time::Duration;

use super::actor_tracker::ActorTracker;
use super::jobs::DROP_AFTER;
use super::supervised_instance::{Instance, InterruptReason};
use super::watchdog::Watchdog;

/// The default limit, unless the grace of silent nodes needs a longer one.
const DEFAULT_LIMIT_MIN: Duration = Duration::from_secs(5);
/// Time in which a node that returns at the end of its grace gets a lease.
const RETURN_WITHIN: Duration = Duration::from_secs(2);

/// Follows the time for which one node has had no lease.
pub(crate) struct PauseWatch {
    actor_tracker: ActorTracker,
    /// The limit of the kinds that set none.
    default_limit: Duration,
    paused_for: Duration,
}

impl PauseWatch {
    pub(crate) fn new(actor_tracker: ActorTracker, silence_grace: Duration) -> Self {
        let default_limit = DEFAULT_LIMIT_MIN.max(silence_grace + RETURN_WITHIN);
        Self { actor_tracker, default_limit, paused_for: Duration::ZERO }
    }

    /// Call it with each check of the [`Watchdog`].
    pub(crate) fn check(&mut self) {
        // Counted in checks, because a process that was frozen may have its lease back in a moment.
        self.paused_for =
            self.actor_tracker.time_without_lease().min(self.paused_for + Watchdog::CHECK_EVERY);
        if self.paused_for.is_zero() {
            return;
        }

        // All handlers count from when the lease expired. Otherwise the waiters of a connection pool would hold its
        // connections in turn.
        abort_paused(&self.actor_tracker, |limit| self.paused_for >= limit.unwrap_or(self.default_limit));
    }
}

/// Aborts the paused code of jobs, and other code whose limit is as short.
pub(super) fn abort_paused_jobs(actor_tracker: &ActorTracker) {
    abort_paused(actor_tracker, |limit| limit.is_some_and(|limit| limit <= DROP_AFTER));
}

/// `is_due` receives the limit that the code's kind has declared.
fn abort_paused(actor_tracker: &ActorTracker, is_due: impl Fn(Option<Duration>) -> bool) {
    for instance in actor_tracker.instances(Instance::is_busy) {
        for (_, waiter) in &mut instance.waiting.lock().waiters {
            if waiter.may_hold && is_due(waiter.paused_limit) {
                waiter.order = Some(InterruptReason::Drop);
                waiter.waker.wake_by_ref();
            }
        }
    }
}
