//! The policy of one kind of actor for restarts, stops and slow handlers.

use std::time::Duration;

/// Longer times count as this one, so that no deadline overflows.
const TIME_MAX: Duration = Duration::from_secs(365 * 86_400);
/// Shorter pauses count as this one, so that an actor that always fails cannot occupy a thread.
const PAUSE_MIN: Duration = Duration::from_millis(1);

/// How the runtime restarts, stops and watches the actors of one kind. A kind sets it as its constant `SUPERVISION`, such as
/// `Supervision::new().restart_after(Duration::from_secs(30))`. Pauses and time limits above a year count as a year.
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
    /// After an instance has run for this time, its next failure has the first pause again.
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

    /// Sets the pauses before restarts. They double with each failure in a row. Default 20 ms to 5 s. `first` is raised to
    /// 1 ms, and `longest` to `first`.
    #[must_use]
    pub const fn pauses(mut self, first: Duration, longest: Duration) -> Self {
        self.first_pause = bounded(first, PAUSE_MIN);
        self.longest_pause = bounded(longest, self.first_pause);
        self
    }

    /// Sets the time after which a start has failed. Default 20 s.
    #[must_use]
    pub const fn start_within(mut self, limit: Duration) -> Self {
        self.start_limit = bounded(limit, Duration::ZERO);
        self
    }

    /// Sets how many children of the kind start at a time on one node, at least 1. By default there is no limit. Children with
    /// waiting calls go first, and the wait doesn't count against [`Self::start_within`]. A start that waits for another child
    /// lends it its place. Workers and entities ignore this.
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

    /// Keeps the kind's children where they run when the nodes are rebalanced, by an operator or by `rebalance_children_after`.
    /// They still leave a node that stops or is drained, and each set of shards stays even. Workers and entities ignore this.
    #[must_use]
    pub const fn never_rebalanced(mut self) -> Self {
        self.is_rebalanced = false;
        self
    }

    /// Deletes the saved state and the schedules that a child of the kind has left, this long after it was given up, failed its
    /// first start or ended with its owner. That includes those of the children that it owned. By default they stay for the next
    /// child with that name. Shards, workers and entities ignore this.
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

    /// Sets the time that a running handler has to return once a stop is wanted, as OTP's `shutdown` does. Each stop hook
    /// has the same time again. Default 8 s.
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

    /// Sets the time after which log, health and metrics report a handler or hook that has not returned. It keeps running.
    /// Default 10 s.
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

    /// Sets the time after which a handler is dropped at its present `await`, and its actor restarts. By default there is no
    /// such limit.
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

    /// Sets the time without a lease after which the kind's handlers, tasks and effects are dropped at their present `await`, so
    /// that they free their connections and locks. Their actor restarts with the next lease. The default is 5 s, or the node's
    /// `silence_grace` plus 2 s if that is longer. The node checks twice a second.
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

    /// Lets linked tasks and ractor actors continue without a lease, until the node learns that their owner is replaced. A node
    /// that is cut off then runs them beside their successors, so they must send the fencing token with each write.
    #[must_use]
    pub const fn run_until_replaced(mut self) -> Self {
        self.runs_without_lease = true;
        self
    }

    /// Returns the pause after this number of failures in a row, counted from 1. `random` takes up to half of it off, so
    /// that actors that failed together do not start together.
    pub const fn pause(&self, failures: u32, random: u64) -> Duration {
        let factor = 2_u64.saturating_pow(failures.saturating_sub(1));
        let grown = (self.first_pause.as_nanos() as u64).saturating_mul(factor);
        let longest = self.longest_pause.as_nanos() as u64;
        let full = if grown < longest { grown } else { longest };
        Duration::from_nanos(full - random % (full / 2))
    }

    /// The first of the [pauses](Self::pauses).
    pub const fn first_pause(&self) -> Duration {
        self.first_pause
    }

    /// The longest of the [pauses](Self::pauses).
    pub const fn longest_pause(&self) -> Duration {
        self.longest_pause
    }

    /// The time of [`Self::start_within`].
    pub const fn start_limit(&self) -> Duration {
        self.start_limit
    }

    /// The number of [`Self::starts_max`], if it is set.
    pub const fn concurrent_starts(&self) -> Option<u32> {
        self.starts_limit
    }

    /// False after [`Self::never_rebalanced`].
    pub const fn is_rebalanced(&self) -> bool {
        self.is_rebalanced
    }

    /// The time of [`Self::keep_state_for`], if it is set.
    pub const fn state_retention(&self) -> Option<Duration> {
        self.state_retention
    }

    /// The time of [`Self::stop_within`].
    pub const fn stop_limit(&self) -> Duration {
        self.stop_limit
    }

    /// The time of [`Self::stuck_after`].
    pub const fn stuck_limit(&self) -> Duration {
        self.stuck_limit
    }

    /// The time of [`Self::drop_paused_after`], if it is set.
    pub const fn paused_limit(&self) -> Option<Duration> {
        self.paused_limit
    }

    /// True after [`Self::run_until_replaced`].
    pub const fn runs_without_lease(&self) -> bool {
        self.runs_without_lease
    }

    /// The time of [`Self::restart_after`], if it is set.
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
