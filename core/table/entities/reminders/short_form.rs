//! The times of a reminder that is stored without a [plan](super::plan): one that hasn't run yet, or one from before 0.2.0.
//!
//! Those versions have retried a repeating reminder at fixed distances from its regular time. So `due` and `failures` together
//! give its phase.

use super::Reminder;
use crate::time::UnixMillis;

/// Delay after a reminder's first failure, in milliseconds. It doubles up to [`RETRY_DELAY_MAX_MS`].
const RETRY_DELAY_MS: u64 = 1000;
const RETRY_DELAY_MAX_MS: u64 = 300_000;
/// Number of retries whose delay is below the maximum.
const DOUBLING_RETRIES: u8 = 9;
/// A clock may be behind by this fraction of a period without a correction. Otherwise a daily reminder would fire twice after
/// a failover to a node whose clock is a few seconds behind.
const SKEW_PER_PERIOD: u64 = 100;

impl Reminder {
    /// The regular time of a repeating reminder, or the time of the next attempt of another one.
    pub(super) fn regular_time(&self) -> UnixMillis {
        let offset_ms = if self.period_ms > 0 { self.retry_offset_ms(self.failures) } else { 0 };
        UnixMillis(self.due.0.saturating_sub(offset_ms))
    }

    /// The earliest time at which it can have been scheduled. `None`: any, because the delay of a single reminder isn't stored.
    pub(super) fn earliest_setting(&self) -> Option<UnixMillis> {
        let delay_max = match (self.period_ms, self.failures) {
            (0, 0) => return None,
            (0, _) => RETRY_DELAY_MAX_MS,
            (period, _) => period.saturating_add(period / SKEW_PER_PERIOD),
        };
        Some(UnixMillis(self.due.0.saturating_sub(delay_max)))
    }

    /// Time from the regular time of a repeating reminder to its retry with this number. The last retry is at the end
    /// of the period.
    fn retry_offset_ms(&self, retry: u8) -> u64 {
        // The phase of a stored retry is computed from these delays, so changing one shifts that reminder.
        let doubling = retry.min(DOUBLING_RETRIES);
        let step = RETRY_DELAY_MAX_MS.max(self.period_ms / u64::from(u8::MAX - DOUBLING_RETRIES));
        (step * u64::from(retry - doubling)).saturating_add(RETRY_DELAY_MS * ((1 << doubling) - 1))
    }
}
