//! Estimates the cost of the casts in a queue, so that a call behind too many of them can be shed.

use std::time::Duration;

use super::{CASTS_REPORTED_WITHIN, SLOW_FROM};
use crate::ids::MessageId;

/// Number of slow casts in a row from which a method has a cost.
const STREAK_MIN: u32 = 8;

/// The methods whose last casts were all slow. Thousands of casts multiply any error, so a method's cost is that of the
/// fastest of those casts, and zero after one fast cast.
#[derive(Debug, Default)]
pub struct CastPace {
    streaks: Vec<Streak>,
    /// Time in slow casts since [`Self::handle_ended`] returned true.
    unreported: Duration,
}

#[derive(Debug)]
struct Streak {
    method: MessageId,
    len: u32,
    quickest: Duration,
}

impl CastPace {
    /// A cast has taken this long. Returns true if it is time to add up the waiting casts again.
    #[inline]
    pub fn handle_ended(&mut self, method: MessageId, took: Duration) -> bool {
        if took >= SLOW_FROM {
            return self.handle_slow(method, took);
        }
        if !self.streaks.is_empty() {
            self.streaks.retain(|streak| streak.method != method);
        }
        false
    }

    #[cold]
    fn handle_slow(&mut self, method: MessageId, took: Duration) -> bool {
        match self.streaks.iter_mut().find(|streak| streak.method == method) {
            Some(streak) => {
                streak.len = streak.len.saturating_add(1);
                streak.quickest = streak.quickest.min(took);
            }
            None => self.streaks.push(Streak { method, len: 1, quickest: took }),
        }

        // A sum visits each waiting cast, so several short handlers share one.
        self.unreported += took;
        if self.unreported < CASTS_REPORTED_WITHIN / 2 || !self.has_costs() {
            return false;
        }
        self.unreported = Duration::ZERO;
        true
    }

    /// Returns whether any method has a cost.
    pub fn has_costs(&self) -> bool {
        self.streaks.iter().any(|streak| streak.len >= STREAK_MIN)
    }

    /// Expected duration of one cast. Zero if it is quick or unknown.
    #[inline]
    pub fn cost(&self, method: MessageId) -> Duration {
        let streak = self.streaks.iter().find(|streak| streak.method == method && streak.len >= STREAK_MIN);
        streak.map_or(Duration::ZERO, |streak| streak.quickest)
    }
}
