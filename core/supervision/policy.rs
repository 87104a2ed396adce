//! The policy of one kind of actor for restarts, stops and slow handlers.

use std::time::Duration;

/// Longer durations are capped at this one, so that no deadline overflows.
const TIME_MAX: Duration = Duration::from_secs(365 * 86_400);
/// Shorter delays are raised to this one, so that an actor that always crashes cannot occupy a thread.
const PAUSE_MIN: Duration = Duration::from_millis(1);

/// How the runtime restarts, stops and monitors the actors of one kind (actor type).
///
/// Set the policy in the kind's constant `SUPERVISION`, for example to
/// `Supervision::new().restart_after(Duration::from_secs(30))`. Delays and timeouts longer than a year are
/// capped at one year.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Supervision {
    first_pause: Duration,
    longest_pause: Duration,
    start_limit: Duration,
    stop_limit: Duration,
    stuck_limit: Duration,
    handler_limit: Option<Duration>,
    paused_limit: Option<Duration>,
    runs_without_lease: bool,
    starts_limit: Option<u32>,
    is_rebalanced: bool,
    state_retention: Option<Duration>,
}

impl Supervision {
    /// Once an instance has run for this long, the restart backoff is reset to the first delay.
    pub const STABLE_AFTER: Duration = Duration::from_secs(30);

    /// Returns the default policy.
    pub const fn new() -> Self {
        Self {
            first_pause: Duration::from_millis(20),
            longest_pause: Duration::from_secs(5),
            start_limit: Duration::from_secs(20),
            stop_limit: Duration::from_secs(8),
            stuck_limit: Duration::from_secs(10),
            handler_limit: None,
            paused_limit: None,
            runs_without_lease: false,
            starts_limit: None,
            is_rebalanced: true,
            state_retention: None,
        }
    }

    /// Sets the backoff before restarts. The delay starts at `first`, and doubles with each consecutive crash up to
    /// `longest`. The default is 20 ms to 5 s.
    ///
    /// A `first` below 1 ms is raised to 1 ms, and a `longest` below `first` is raised to `first`.
    #[must_use]
    pub const fn pauses(mut self, first: Duration, longest: Duration) -> Self {
        self.first_pause = bounded(first, PAUSE_MIN);
        self.longest_pause = bounded(longest, self.first_pause);
        self
    }

    /// Sets the timeout after which a start counts as failed. The default is 20 s.
    #[must_use]
    pub const fn start_within(mut self, limit: Duration) -> Self {
        self.start_limit = bounded(limit, Duration::ZERO);
        self
    }

    /// Sets how many children of this kind may start concurrently on one node. The minimum is 1, and by
    /// default there is no limit. Workers and entities ignore this setting.
    ///
    /// Children that have calls waiting for them start first. Time in the queue doesn't count against
    /// [`Self::start_within`]. If a starting child waits for another child, it lends its slot to that child.
    ///
    /// ```
    /// # use tumen_core::supervision::Supervision;
    /// const SUPERVISION: Supervision = Supervision::new().starts_max(5);
    /// ```
    #[must_use]
    pub const fn starts_max(mut self, limit: u32) -> Self {
        self.starts_limit = Some(if limit == 0 { 1 } else { limit });
        self
    }

    /// Keeps the children of this kind on their nodes when the cluster is rebalanced, whether by an operator
    /// or by `rebalance_children_after`.
    ///
    /// The children still move off a node that stops or is drained, and each set of shards is still spread
    /// evenly.
    ///
    /// Workers and entities move with their partition. For them, this setting makes a rebalance wait for as long as
    /// the actor has a task, instead of asking the task to stop. Tasks that a worker's `on_start` spawned don't count.
    #[must_use]
    pub const fn never_rebalanced(mut self) -> Self {
        self.is_rebalanced = false;
        self
    }

    /// Sets how long the cluster keeps the saved state and the schedules of a child that is gone. The period
    /// begins when the child exceeds its restart limit, fails its first start, or stops together with its
    /// parent. The cluster then deletes this data, and also the data of the child's own children.
    ///
    /// By default, the data is kept for the next child with the same name. Shards, workers and entities
    /// ignore this setting.
    ///
    /// ```
    /// # use {std::time::Duration, tumen_core::supervision::Supervision};
    /// const SUPERVISION: Supervision = Supervision::new().keep_state_for(Duration::from_secs(7 * 86_400));
    /// ```
    #[must_use]
    pub const fn keep_state_for(mut self, retention: Duration) -> Self {
        self.state_retention = Some(retention);
        self
    }

    /// Sets how long a running handler may take to return once the actor has been asked to stop, like
    /// `shutdown` in OTP. Each stop hook gets the same time again. The default is 8 s.
    ///
    /// ```
    /// # use {std::time::Duration, tumen_core::supervision::Supervision};
    /// const SUPERVISION: Supervision = Supervision::new().stop_within(Duration::from_secs(30));
    /// ```
    #[must_use]
    pub const fn stop_within(mut self, limit: Duration) -> Self {
        self.stop_limit = bounded(limit, Duration::ZERO);
        self
    }

    /// Sets the time after which a handler or hook that has not returned is reported as stuck in the log, the
    /// health check and the metrics. The handler keeps running. The default is 10 s.
    ///
    /// ```
    /// # use {std::time::Duration, tumen_core::supervision::Supervision};
    /// const SUPERVISION: Supervision = Supervision::new().stuck_after(Duration::from_secs(600));
    /// ```
    #[must_use]
    pub const fn stuck_after(mut self, limit: Duration) -> Self {
        self.stuck_limit = bounded(limit, Duration::ZERO);
        self
    }

    /// Sets a timeout for handlers. When it expires, the handler is cancelled at its current `await`, and the
    /// actor restarts. By default there is no timeout.
    ///
    /// ```
    /// # use {std::time::Duration, tumen_core::supervision::Supervision};
    /// const SUPERVISION: Supervision = Supervision::new().restart_after(Duration::from_secs(2));
    /// ```
    #[must_use]
    pub const fn restart_after(mut self, limit: Duration) -> Self {
        self.handler_limit = Some(bounded(limit, Duration::ZERO));
        self
    }

    /// Sets how long this kind's handlers, tasks and effects stay paused while their node has no lease. After
    /// that time, they are cancelled at their current `await`, so that they free their connections and locks.
    /// Their actor restarts when the node has a lease again.
    ///
    /// The default is 5 s, or the node's `silence_grace` plus 2 s if that is longer. The node checks this
    /// limit twice per second.
    ///
    /// ```
    /// # use {std::time::Duration, tumen_core::supervision::Supervision};
    /// const SUPERVISION: Supervision = Supervision::new().drop_paused_after(Duration::from_secs(600));
    /// ```
    #[must_use]
    pub const fn drop_paused_after(mut self, limit: Duration) -> Self {
        self.paused_limit = Some(bounded(limit, Duration::ZERO));
        self
    }

    /// Lets linked tasks and ractor actors keep running while their node has no lease, until the node learns
    /// that the actor that spawned them has been replaced.
    ///
    /// On an isolated node, they then run concurrently with their successors on another node. They must
    /// therefore send the fencing token with each write.
    #[must_use]
    pub const fn run_until_replaced(mut self) -> Self {
        self.runs_without_lease = true;
        self
    }

    /// Returns the restart delay after this number of consecutive crashes, counted from 1. `random` adds jitter by
    /// shortening the delay by up to half, so that actors that crashed together do not restart together.
    pub const fn pause(&self, failures: u32, random: u64) -> Duration {
        let factor = 2_u64.saturating_pow(failures.saturating_sub(1));
        let grown = (self.first_pause.as_nanos() as u64).saturating_mul(factor);
        let longest = self.longest_pause.as_nanos() as u64;
        let full = if grown < longest { grown } else { longest };
        Duration::from_nanos(full - random % (full / 2))
    }

    /// The first restart delay, as set with [`pauses`](Self::pauses).
    pub const fn first_pause(&self) -> Duration {
        self.first_pause
    }

    /// The longest restart delay, as set with [`pauses`](Self::pauses).
    pub const fn longest_pause(&self) -> Duration {
        self.longest_pause
    }

    /// The timeout that was set with [`Self::start_within`], or its default.
    pub const fn start_limit(&self) -> Duration {
        self.start_limit
    }

    /// The limit that was set with [`Self::starts_max`], if any.
    pub const fn concurrent_starts(&self) -> Option<u32> {
        self.starts_limit
    }

    /// Returns `false` if [`Self::never_rebalanced`] was called.
    pub const fn is_rebalanced(&self) -> bool {
        self.is_rebalanced
    }

    /// The period that was set with [`Self::keep_state_for`], if any.
    pub const fn state_retention(&self) -> Option<Duration> {
        self.state_retention
    }

    /// The timeout that was set with [`Self::stop_within`], or its default.
    pub const fn stop_limit(&self) -> Duration {
        self.stop_limit
    }

    /// The threshold that was set with [`Self::stuck_after`], or its default.
    pub const fn stuck_limit(&self) -> Duration {
        self.stuck_limit
    }

    /// The timeout that was set with [`Self::drop_paused_after`], if any.
    pub const fn paused_limit(&self) -> Option<Duration> {
        self.paused_limit
    }

    /// Returns `true` if [`Self::run_until_replaced`] was called.
    pub const fn runs_without_lease(&self) -> bool {
        self.runs_without_lease
    }

    /// The timeout that was set with [`Self::restart_after`], if any.
    pub const fn handler_limit(&self) -> Option<Duration> {
        self.handler_limit
    }
}

impl Default for Supervision {
    fn default() -> Self {
        Self::new()
    }
}

const fn bounded(time: Duration, least: Duration) -> Duration {
    if time.as_nanos() < least.as_nanos() {
        least
    } else if time.as_nanos() > TIME_MAX.as_nanos() {
        TIME_MAX
    } else {
        time
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_double_up_to_the_longest_and_jitter_takes_at_most_half() {
        let policy = Supervision::new();
        let pauses = [1, 2, 3, 9, u32::MAX].map(|failures| policy.pause(failures, 0).as_millis());
        assert_eq!(pauses, [20, 40, 80, 5000, 5000]);
        for random in [1, 2_499_999_999, u64::MAX] {
            assert!((2500..5000).contains(&policy.pause(9, random).as_millis()));
        }
    }

    #[test]
    fn extreme_times_are_bounded() {
        assert_eq!(Supervision::new().pauses(Duration::ZERO, Duration::ZERO).pause(7, 0), PAUSE_MIN);
        assert_eq!(Supervision::new().pauses(Duration::MAX, Duration::ZERO).pause(70, 0), TIME_MAX);
        assert_eq!(Supervision::new().stop_within(Duration::MAX).stop_limit(), TIME_MAX);
    }
}
