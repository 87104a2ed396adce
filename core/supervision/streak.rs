//! Decides when single failures add up to a problem that is worth reporting, and when that problem is over.

use std::time::Duration;

use crate::time::MonotonicTime;

/// Number of failures from which a streak is a problem.
const FAILURES_MIN: u64 = 3;
/// A failure after a longer gap begins a new streak.
const GAP_MAX: Duration = Duration::from_secs(30);
/// The problem is over after this time without a failure, or after twice the last gap between failures if that is
/// longer.
const CALM_AFTER: Duration = Duration::from_secs(10);

/// Failures that follow each other closely.
#[derive(Clone, Copy, Debug)]
pub struct Streak {
    first: MonotonicTime,
    last: MonotonicTime,
    last_gap: Duration,
    failures: u64,
}

impl Streak {
    /// Begins a streak with its first failure.
    pub const fn new(now: MonotonicTime) -> Self {
        Self { first: now, last: now, last_gap: Duration::ZERO, failures: 1 }
    }

    /// Adds a failure.
    pub fn handle_failure(&mut self, now: MonotonicTime) {
        let last_gap = now.since(self.last);
        *self = if last_gap > GAP_MAX {
            Self::new(now)
        } else {
            Self { first: self.first, last: now, last_gap, failures: self.failures + 1 }
        };
    }

    /// Returns the age of the streak while it is a problem.
    pub fn unhealthy_for(&self, now: MonotonicTime) -> Option<Duration> {
        (self.failures >= FAILURES_MIN && !self.is_calm(now)).then(|| now.since(self.first))
    }

    /// Returns whether the failures seem to have stopped.
    pub fn is_calm(&self, now: MonotonicTime) -> bool {
        now.since(self.last) >= (2 * self.last_gap).clamp(CALM_AFTER, GAP_MAX)
    }

    /// Number of its failures.
    pub const fn failures(&self) -> u64 {
        self.failures
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_problem(failures: &[u64], now: u64) -> bool {
        let at = |second: u64| MonotonicTime::from_millis(1000 * second);
        let mut streak = Streak::new(at(failures[0]));
        failures[1..].iter().for_each(|second| streak.handle_failure(at(*second)));
        streak.unhealthy_for(at(now)).is_some()
    }

    #[test]
    fn three_close_failures_are_a_trouble_until_it_is_calm() {
        assert!(!is_problem(&[1, 2], 2));
        assert!(is_problem(&[1, 2, 3], 12));
        assert!(!is_problem(&[1, 2, 3], 13));
        assert!(!is_problem(&[1, 2, 40], 40));
        assert!(is_problem(&[0, 20, 40], 59), "regular failures do not flap");
    }
}
