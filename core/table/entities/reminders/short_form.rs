//! The times of a reminder that is stored without a [plan](super::plan), as 0.1.14 stores all.
//!
//! The retries of a repeating reminder have fixed distances from its regular time. So `due` and `failures` together give its
//! phase.

use std::time::Duration;

use super::Reminder;
use crate::backoff::Backoff;
use crate::time::UnixMillis;

/// Delay after a reminder's first failure, in milliseconds. It doubles up to [`RETRY_DELAY_MAX_MS`].
const RETRY_DELAY_MS: u64 = 1000;
const RETRY_DELAY_MAX_MS: u64 = 300_000;
const RETRY_DELAY: Backoff =
    Backoff::new(Duration::from_millis(RETRY_DELAY_MS), Duration::from_millis(RETRY_DELAY_MAX_MS));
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

    /// Moves a repeating reminder to its first regular time after `time`.
    pub(super) fn repeat_after(&mut self, time: UnixMillis) {
        self.due = UnixMillis(time.0.saturating_add(self.period_ms - self.time_into_period_ms(time)));
        self.failures = 0;
    }

    /// Moves a failed reminder to its next attempt.
    pub(super) fn postpone(&mut self, now: UnixMillis) {
        if self.period_ms > 0 {
            return self.retry_after(now);
        }
        self.failures = self.failures.saturating_add(1);
        self.due =
            UnixMillis(now.0.saturating_add(RETRY_DELAY.after(self.failures.into()).as_millis() as u64));
    }

    /// Moves a reminder to its first time after `since`, because the clock has gone back.
    pub(super) fn move_back(&mut self, since: UnixMillis, now: UnixMillis) {
        match (self.period_ms, self.failures) {
            (0, _) => self.due = now,
            (_, 0) => self.repeat_after(since),
            _ => self.retry_after(since),
        }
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

    fn time_into_period_ms(&self, time: UnixMillis) -> u64 {
        let regular = i128::from(self.due.0) - i128::from(self.retry_offset_ms(self.failures));
        (i128::from(time.0) - regular).rem_euclid(self.period_ms.into()) as u64
    }

    /// Schedules a repeating reminder for its first retry after `time`, or for its regular time if that comes first.
    fn retry_after(&mut self, time: UnixMillis) {
        let passed = self.time_into_period_ms(time);
        let retries = (1..=u8::MAX).map(|retry| (retry, self.retry_offset_ms(retry)));
        let mut retries = retries.take_while(|(_, offset)| *offset < self.period_ms);
        let (retry, offset) = retries.find(|(_, offset)| *offset > passed).unwrap_or((0, self.period_ms));
        self.due = UnixMillis(time.0.saturating_add(offset - passed));
        self.failures = retry;
    }
}
