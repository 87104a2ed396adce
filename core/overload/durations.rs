//! How long the last handlers have taken, and so how long a call can afford to wait.

use std::collections::VecDeque;
use std::time::Duration;

use super::spare;

/// Number of handlers that are remembered.
pub(super) const SAMPLES: usize = 64;

/// Fewer handlers are no evidence for the next one: two long polls would get a fast call shed.
const SAMPLES_MIN: usize = 4;

/// The durations of the last handlers.
#[derive(Debug, Default)]
pub struct Durations {
    /// The newest last.
    micros: VecDeque<u32>,
}

impl Durations {
    /// A handler has taken this long.
    pub fn add(&mut self, took: Duration) {
        if self.micros.len() == SAMPLES {
            self.micros.pop_front();
        }
        self.micros.push_back(u32::try_from(took.as_micros()).unwrap_or(u32::MAX));
    }

    /// The mean duration without the longest, which may be a stall. Zero until a few handlers have finished.
    pub fn usual(&self) -> Duration {
        if self.micros.len() < SAMPLES_MIN {
            return Duration::ZERO;
        }
        let sum = Duration::from_micros(self.micros.iter().copied().map(u64::from).sum());
        (sum - self.longest()) / (self.micros.len() - 1) as u32
    }

    /// Returns the wait after which a call with this timeout would get its reply too late. It is at least a fifth of
    /// the timeout, so that a method that has become fast is measured again.
    pub fn longest_wait(&self, within: Duration) -> Duration {
        self.longest_wait_of(Duration::ZERO, within)
    }

    /// Like `longest_wait`, for a tenant whose own handlers usually take `own`. That may be the time of its other
    /// methods, so it counts only as far as one of the recorded handlers has taken as long.
    pub fn longest_wait_of(&self, own: Duration, within: Duration) -> Duration {
        // A quarter is added for the delivery of the reply.
        let usual = self.usual().max(own.min(self.longest())) * 5 / 4;
        let longest = self.longest() * 5 / 4;

        let needed = usual.max(longest.min(spare(within)));
        within.saturating_sub(needed).max(spare(within))
    }

    fn longest(&self) -> Duration {
        Duration::from_micros(self.micros.iter().copied().max().unwrap_or(0).into())
    }
}
