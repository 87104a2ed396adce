//! Exponential backoff.

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// Wait between attempts. It doubles after each failure up to a limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backoff {
    /// The wait after the first failure. Default 10 ms.
    pub first: Duration,
    /// The longest wait. Default 1 s.
    pub longest: Duration,
}

impl Default for Backoff {
    fn default() -> Self {
        Self { first: Duration::from_millis(10), longest: Duration::from_secs(1) }
    }
}

impl Backoff {
    /// Creates a backoff from its first and its longest wait.
    pub const fn new(first: Duration, longest: Duration) -> Self {
        Self { first, longest }
    }

    /// Returns the wait after `failures` consecutive failures. Zero counts as one.
    pub fn after(&self, failures: u32) -> Duration {
        let doublings = failures.saturating_sub(1).min(31);
        self.first.saturating_mul(1 << doublings).min(self.longest)
    }

    /// Returns the wait that follows `wait`.
    pub fn next(&self, wait: Duration) -> Duration {
        wait.saturating_mul(2).min(self.longest)
    }

    /// Like [`Self::after`], but `random` shortens the wait by up to a quarter, so that nodes that lost the same peer don't all
    /// return together.
    pub fn delay(&self, failures: u32, random: u64) -> Duration {
        let full = self.after(failures);
        let quarter = u64::try_from(full.as_nanos() / 4).unwrap_or(u64::MAX);
        full - Duration::from_nanos(random % quarter.saturating_add(1))
    }
}
