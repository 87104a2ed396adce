//! The reminders of one entity. They use wall-clock time, because they outlive processes and move between machines.
//!
//! ```text
//!  each: due (u64, ms since 1970) · period (u64, ms; 0: once) · failures (u8) · length of the name (u8) · name
//! ```
//!
//! The retries of a repeating reminder have fixed distances from its regular time. So `due` and `failures` together give its
//! phase, and the format needs no further field.

use std::time::Duration;

use bytes::Buf;
use serde::{Deserialize, Serialize};

use crate::backoff::Backoff;
use crate::time::UnixMillis;

/// Maximum number of reminders that one entity can have.
pub const REMINDERS_MAX: usize = 256;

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

/// One reminder.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reminder {
    /// Name, unique for its entity.
    pub name: String,
    /// Time at which it fires next.
    pub due: UnixMillis,
    period_ms: u64,
    /// Number of the retry that `due` is the time of, or 0.
    failures: u8,
}

impl Reminder {
    /// Returns whether it fires at a period.
    pub const fn repeats(&self) -> bool {
        self.period_ms > 0
    }

    /// The time that identifies its next run. A repeating reminder keeps it through its retries.
    pub fn run_time(&self) -> UnixMillis {
        let offset_ms = if self.period_ms > 0 { self.retry_offset_ms(self.failures) } else { 0 };
        UnixMillis(self.due.0.saturating_sub(offset_ms))
    }

    /// Time from the regular time of a repeating reminder to its retry with this number. The last retry is at the end
    /// of the period.
    fn retry_offset_ms(&self, retry: u8) -> u64 {
        // The phase of a stored retry is computed from these delays, so changing one shifts that reminder.
        let doubling = retry.min(DOUBLING_RETRIES);
        let step = RETRY_DELAY_MAX_MS.max(self.period_ms / u64::from(u8::MAX - DOUBLING_RETRIES));
        (step * u64::from(retry - doubling)).saturating_add(RETRY_DELAY_MS * ((1 << doubling) - 1))
    }

    /// The first regular time of a repeating reminder after `time`.
    fn regular_time_after(&self, time: UnixMillis) -> UnixMillis {
        UnixMillis(time.0.saturating_add(self.period_ms - self.time_into_period_ms(time)))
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

    /// The earliest time at which it can have been scheduled. `None`: any, because the delay of a single reminder isn't stored.
    fn scheduled_at(&self) -> Option<UnixMillis> {
        let delay_max = match (self.period_ms, self.failures) {
            (0, 0) => return None,
            (0, _) => RETRY_DELAY_MAX_MS,
            (period, _) => period.saturating_add(period / SKEW_PER_PERIOD),
        };
        Some(UnixMillis(self.due.0.saturating_sub(delay_max)))
    }
}

/// Reason why a reminder was not set. The other reminders are unchanged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReminderError {
    /// The name has this invalid length.
    #[error("the name of a reminder must have 1 to 255 bytes, not {0}; the reminder was not set")]
    Name(usize),
    /// The period is zero.
    #[error("the period of a reminder must not be zero; the reminder was not set")]
    Period,
    /// The entity has too many reminders.
    #[error(
        "an entity has at most {REMINDERS_MAX} reminders; the reminder was not set; keep the times in the state, and set one reminder for the earliest"
    )]
    TooMany,
}

/// Reminders in the order in which they fire.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reminders(Vec<Reminder>);

impl Reminders {
    /// Sets a reminder that fires after `delay`, and at this interval if it `repeats`. It replaces one with the same name.
    ///
    /// # Errors
    /// See [`ReminderError`].
    pub fn set(
        &mut self,
        now: UnixMillis,
        name: &str,
        delay: Duration,
        repeats: bool,
    ) -> Result<(), ReminderError> {
        // The stored length of a name has one byte.
        if !(1..=255).contains(&name.len()) {
            return Err(ReminderError::Name(name.len()));
        }
        if repeats && delay.is_zero() {
            return Err(ReminderError::Period);
        }
        // The existing reminder is removed first, so that an entity at the limit can still replace a reminder.
        if self.take(name).is_none() && self.0.len() >= REMINDERS_MAX {
            return Err(ReminderError::TooMany);
        }
        // This rounds up, because a period of zero would mean that the reminder fires once. Nor may a reminder that has just
        // fired be due at the same time again: its effects would get the same ids.
        let delay = u64::try_from(delay.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX).max(1);
        let due = UnixMillis(now.0.saturating_add(delay));
        let period_ms = if repeats { delay } else { 0 };
        self.insert(Reminder { name: name.to_owned(), due, period_ms, failures: 0 });
        Ok(())
    }

    /// The reminder with this name.
    pub fn get(&self, name: &str) -> Option<&Reminder> {
        self.0.iter().find(|reminder| reminder.name == name)
    }

    /// Removes the reminder with this name.
    pub fn take(&mut self, name: &str) -> Option<Reminder> {
        let at = self.0.iter().position(|reminder| reminder.name == name)?;
        Some(self.0.remove(at))
    }

    /// The reminder that fires first.
    pub fn first(&self) -> Option<&Reminder> {
        self.0.first()
    }

    /// All reminders.
    pub fn iter(&self) -> impl Iterator<Item = &Reminder> {
        self.0.iter()
    }

    /// The first reminder fires. If it repeats, it is due at its next time after `now`, so missed times count as one.
    pub fn handle_fired(&mut self, now: UnixMillis) {
        let Some(fired) = self.take_first().filter(|fired| fired.period_ms > 0) else { return };
        self.insert(Reminder { due: fired.regular_time_after(now), failures: 0, ..fired });
    }

    /// Skips the runs that are due, and returns the names of their reminders. One that repeats continues after `now`.
    pub fn skip_overdue(&mut self, now: UnixMillis) -> Vec<String> {
        let overdue: Vec<String> =
            self.iter().take_while(|it| it.due <= now).map(|it| it.name.clone()).collect();
        overdue.iter().for_each(|_| self.handle_fired(now));
        overdue
    }

    /// The handler of the first reminder failed. The reminder fires again after a growing delay. One that repeats keeps its
    /// phase, and fires at its next regular time at the latest.
    pub fn handle_failed(&mut self, now: UnixMillis) {
        let Some(mut failed) = self.take_first() else { return };
        if failed.period_ms > 0 {
            failed.retry_after(now);
        } else {
            failed.failures = failed.failures.saturating_add(1);
            let delay = RETRY_DELAY.after(failed.failures.into());
            failed.due = UnixMillis(now.0.saturating_add(delay.as_millis() as u64));
        }
        self.insert(failed);
    }

    /// A time that the wall clock had reached when it scheduled these reminders. A clock that shows an earlier time is behind.
    pub fn scheduled_at(&self) -> Option<UnixMillis> {
        self.0.iter().filter_map(Reminder::scheduled_at).max()
    }

    /// The wall clock shows `now`, which is before [`Self::scheduled_at`]. Each reminder that is due too late moves to its
    /// first time after `since`, which is not after `now`.
    pub fn handle_clock_behind(&mut self, since: UnixMillis, now: UnixMillis) {
        for late in self.0.iter_mut().filter(|one| one.scheduled_at().is_some_and(|at| at > now)) {
            match (late.period_ms, late.failures) {
                (0, _) => late.due = now,
                (_, 0) => late.due = late.regular_time_after(since),
                _ => late.retry_after(since),
            }
        }
        self.0.sort_by_key(|reminder| reminder.due);
    }

    fn take_first(&mut self) -> Option<Reminder> {
        (!self.0.is_empty()).then(|| self.0.remove(0))
    }

    /// Adds a reminder. The caller has taken the one that it replaces.
    pub fn insert(&mut self, reminder: Reminder) {
        self.0.insert(self.0.partition_point(|other| other.due <= reminder.due), reminder);
    }

    pub(super) fn encode(&self, into: &mut Vec<u8>) {
        for Reminder { name, due, period_ms, failures } in &self.0 {
            into.extend(due.0.to_le_bytes());
            into.extend(period_ms.to_le_bytes());
            into.extend([*failures, name.len() as u8]);
            into.extend_from_slice(name.as_bytes());
        }
    }

    pub(super) fn decode(mut bytes: &[u8]) -> Option<Self> {
        let mut reminders = Vec::new();
        // A record with more reminders is unreadable, so raising the limit changes the format.
        while !bytes.is_empty() && reminders.len() < REMINDERS_MAX {
            let due = UnixMillis(bytes.try_get_u64_le().ok()?);
            let period_ms = bytes.try_get_u64_le().ok()?;
            let failures = bytes.try_get_u8().ok()?;
            let len = bytes.try_get_u8().ok()?;
            let name = std::str::from_utf8(bytes.split_off(..usize::from(len))?).ok()?.to_owned();
            reminders.push(Reminder { name, due, period_ms, failures });
        }
        bytes.is_empty().then_some(Self(reminders))
    }
}
