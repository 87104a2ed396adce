//! The long form of a reminder, which follows the [rule of all schedules](crate::schedules).
//!
//! ```text
//!  time of the last change (u64) · longest lateness (u64, ms) · progress · cron expression, if any
//! ```
//!
//! From the cluster version 0.3.0 on, the byte 0xff and the [`FailedAttempts`] of the next run may follow.
//!
//! A child stores each attempt before it begins, and an entity doesn't. So a failover runs an entity's handler again under the
//! same due time, and that is always the first of the missed ones.

use std::time::Duration;

use bytes::{Buf, BufMut};

use super::Reminder;
use crate::schedules::{Progress, Times, Turn, next_of_period};
use crate::table::attempts::FailedAttempts;
use crate::time::UnixMillis;

/// Precedes the failed attempts. No text has this byte.
const ATTEMPTS: u8 = 0xff;
/// The time at which a paused reminder is due: the end of the year 9999.
const PAUSED_UNTIL: UnixMillis = UnixMillis(253_402_300_799_000);

/// Returns the first match of a cron expression after a time, or `u64::MAX`. Both are milliseconds since 1970.
pub type Cron = Box<dyn Fn(u64) -> u64>;

/// What a node needs to compute the times of reminders.
#[derive(Clone, Copy)]
pub struct Calendar {
    /// The present time.
    pub now: UnixMillis,
    /// Reads a cron expression. It returns `None` if the program has no support for them.
    pub read_cron: fn(&str) -> Option<Cron>,
}

/// When a repeating reminder fires.
#[derive(Clone, Debug)]
pub struct ReminderRule {
    /// Its period, unless it has a cron expression.
    pub period: Duration,
    /// Its cron expression.
    pub cron: Option<Box<str>>,
    /// See [`Times::lateness_max`].
    pub lateness_max: Duration,
    /// See [`Times::runs_immediately`].
    pub runs_immediately: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Plan {
    /// What the wall clock showed at the last change.
    pub(super) changed_at: UnixMillis,
    pub(super) lateness_max_ms: u64,
    pub(super) progress: Progress,
    pub(super) cron: Option<Box<str>>,
    /// Those of the next run. The reminder is paused if they have diverged.
    pub(super) attempts: FailedAttempts,
}

/// The times of a reminder. One that fires once has neither a period nor an expression.
pub(super) struct ReminderTimes {
    pub(super) period_ms: u64,
    pub(super) cron: Option<Cron>,
    pub(super) lateness_max_ms: u64,
    pub(super) runs_immediately: bool,
}

impl Times for ReminderTimes {
    fn after(&self, phase: u64, time: u64) -> u64 {
        match &self.cron {
            Some(cron) => cron(time),
            None if self.period_ms > 0 => next_of_period(self.period_ms, phase, time),
            None => u64::MAX,
        }
    }

    fn lateness_max(&self) -> Duration {
        Duration::from_millis(self.lateness_max_ms)
    }

    fn runs_immediately(&self) -> bool {
        self.runs_immediately
    }
}

impl ReminderRule {
    /// A rule with only a period.
    pub const fn every(period: Duration) -> Self {
        Self { period, cron: None, lateness_max: Duration::MAX, runs_immediately: false }
    }

    /// Returns whether a reminder with this rule needs the long form from the start.
    pub fn needs_plan(&self) -> bool {
        self.cron.is_some() || self.runs_immediately || self.lateness_max != Duration::MAX
    }
}

impl Reminder {
    /// Changes the progress, and moves the reminder to its next turn.
    pub(super) fn change_plan<T>(
        &mut self,
        calendar: Calendar,
        change: impl FnOnce(&mut Progress, &ReminderTimes) -> T,
    ) -> T {
        let next_ms = self.regular_time().0;
        let plan = self.plan.get_or_insert_with(|| {
            self.failures = 0;
            let progress = Progress::between(next_ms.saturating_sub(self.period_ms.max(1)), next_ms);
            let attempts = FailedAttempts::default();
            Box::new(Plan {
                changed_at: calendar.now,
                lateness_max_ms: u64::MAX,
                progress,
                cron: None,
                attempts,
            })
        });

        let times = plan.times(self.period_ms, calendar);
        let result = change(&mut plan.progress, &times);
        plan.changed_at = calendar.now;
        self.due = plan.due(&times);
        result
    }

    /// Replaces the failed attempts of the next run.
    pub(super) fn set_attempts(&mut self, calendar: Calendar, attempts: FailedAttempts) {
        // The first change creates the plan, and the second one computes the due time.
        self.change_plan(calendar, |_, _| {});
        if let Some(plan) = &mut self.plan {
            plan.attempts = attempts;
        }
        self.change_plan(calendar, |_, _| {});
    }
}

impl Plan {
    pub(super) fn times(&self, period_ms: u64, calendar: Calendar) -> ReminderTimes {
        let cron = self.cron.as_deref().and_then(calendar.read_cron);
        ReminderTimes { period_ms, cron, lateness_max_ms: self.lateness_max_ms, runs_immediately: false }
    }

    /// True if the next run has changed other actors. It is then never skipped, because a later run would change them again.
    const fn is_half_done(&self) -> bool {
        !self.attempts.calls.is_empty()
    }

    fn due(&self, times: &ReminderTimes) -> UnixMillis {
        if self.attempts.has_diverged {
            PAUSED_UNTIL
        } else if self.is_half_done() {
            UnixMillis(self.progress.next_attempt_ms())
        } else {
            UnixMillis(self.progress.ready_at(times))
        }
    }

    /// Returns the progress that has to be stored first, unless the handler may run now.
    pub(super) fn correction(&self, times: &ReminderTimes, now: u64) -> Option<Progress> {
        if self.is_half_done() {
            return None;
        }

        let mut progress = self.progress.clone();
        progress.adjust(times, now);
        if progress.ready_at(times) <= now {
            // Only the last of the missed runs can still be early enough.
            if self.lateness_max_ms < u64::MAX {
                progress.skip_missed(times, now);
            }
            let mut tried = progress.clone();
            if !matches!(tried.take_turn(times, now), Turn::Begun { .. }) {
                return Some(tried);
            }
        }
        (progress != self.progress).then_some(progress)
    }

    pub(super) fn encode(&self, into: &mut Vec<u8>) {
        into.put_u64_le(self.changed_at.0);
        into.put_u64_le(self.lateness_max_ms);
        self.progress.encode(into);
        into.put_slice(self.cron.as_deref().unwrap_or_default().as_bytes());
        if !self.attempts.is_empty() {
            into.put_u8(ATTEMPTS);
            into.put_slice(&self.attempts.encode());
        }
    }

    /// Reads only [`Self::changed_at`] of an encoded plan.
    pub(super) fn changed_at_in(mut bytes: &[u8]) -> Option<UnixMillis> {
        bytes.try_get_u64_le().ok().map(UnixMillis)
    }

    pub(super) fn decode(mut bytes: &[u8]) -> Option<Self> {
        let changed_at = UnixMillis(bytes.try_get_u64_le().ok()?);
        let lateness_max_ms = bytes.try_get_u64_le().ok()?;
        let progress = Progress::decode(&mut bytes)?;

        let mut parts = bytes.splitn(2, |byte| *byte == ATTEMPTS);
        let cron =
            Some(std::str::from_utf8(parts.next()?).ok()?).filter(|text| !text.is_empty()).map(Box::from);
        let attempts = parts.next().map(FailedAttempts::decode).unwrap_or_default();
        Some(Self { changed_at, lateness_max_ms, progress, cron, attempts })
    }
}
