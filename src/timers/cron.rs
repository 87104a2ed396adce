//! Schedules from cron expressions, in UTC or in a time zone.

mod dialect;
#[cfg(test)]
mod tests;
mod wrapping;

use std::time::Duration;

use croner::errors::CronError;
use croner::{Cron, JobType};
use jiff::Timestamp;
use jiff::tz::{TimeZone, TimeZoneDatabase};
use tumen_actors::clock::Clock;

use self::dialect::Reading;
use super::log::{ChildSchedule, RUNS_SHOWN, Remark, ScheduleLog};
use crate::error::{Error, Result};

#[derive(Clone)]
pub(crate) struct CronSchedule {
    times: CronTimes,
    clock: Clock,
    /// The last scheduled time, in seconds since 1970. It doesn't fire again if the wall clock is slightly behind the timer.
    last: i64,
}

impl CronSchedule {
    pub(crate) fn new(expression: &str, clock: Clock) -> Result<Self> {
        let rejected = |reason| Error::runtime_rejection(format!("the timer was not set: {reason}"));
        let times = CronTimes::parse(expression).map_err(rejected)?;
        times.check_unambiguous().map_err(rejected)?;
        if times.next_after(0).is_none() {
            return Err(rejected(InvalidCron::NoDate));
        }
        Ok(Self { times, clock, last: 0 })
    }

    /// Logs that a child has set this timer.
    pub(crate) fn log(&self, log: &ScheduleLog, child: &str, timer: &str, expression: &str) {
        let set = ChildSchedule { child, schedule: timer, times: expression, remark: self.times.remark() };
        log.warn_of_remark(&set, false);
        log.child_has_set(&set, &|| {
            let first = self.times.next_after((self.clock.unix().0 / 1000) as i64);
            let runs = std::iter::successors(first, |time| self.times.next_after(*time));
            runs.take(RUNS_SHOWN).map(|time| self.times.show(time)).collect::<Vec<_>>().join(", ")
        });
    }

    /// Returns the time until the next match, if there is one.
    pub(super) fn next_delay(&mut self) -> Option<Duration> {
        let now = Duration::from_millis(self.clock.unix().0);
        let next = self.times.next_after(now.as_secs().try_into().ok()?)?;
        self.last = if next == self.last { self.times.next_after(next)? } else { next };
        Some(Duration::from_secs(self.last.try_into().ok()?).saturating_sub(now))
    }
}

/// Why an expression was not read.
#[derive(Debug, thiserror::Error)]
pub(crate) enum InvalidCron {
    #[error(
        "{expression:?} is not a cron expression: {reason}; \"30 4 * * MON\" and \"CRON_TZ=Asia/Tokyo 0 8 * * *\" are examples"
    )]
    Fields { expression: String, reason: CronError },
    #[error("{0:?} is not a time zone; use a name of the IANA database, such as \"Europe/Berlin\"")]
    Zone(String),
    #[error("its cron expression is ambiguous: {0}")]
    Ambiguous(String),
    #[error("it would never fire")]
    NoDate,
}

/// The times that an expression matches.
#[derive(Clone)]
pub(crate) struct CronTimes {
    cron: Cron,
    zone: TimeZone,
    remark: Option<Remark>,
}

impl CronTimes {
    /// Reads an expression, which may begin with `CRON_TZ=Europe/Berlin`. It accepts `0/15` for `0-59/15`.
    pub(crate) fn parse(expression: &str) -> Result<Self, InvalidCron> {
        let (zone, fields) = split_zone(expression)?;
        let Reading { cron, remark } = dialect::read(fields)
            .map_err(|reason| InvalidCron::Fields { expression: expression.to_owned(), reason })?;
        Ok(Self { cron, zone, remark })
    }

    /// Rejects an expression that only a stored schedule may keep.
    pub(crate) fn check_unambiguous(&self) -> Result<(), InvalidCron> {
        match &self.remark {
            Some(Remark::Rejected(reason)) => Err(InvalidCron::Ambiguous(reason.clone())),
            _ => Ok(()),
        }
    }

    pub(crate) const fn remark(&self) -> Option<&Remark> {
        self.remark.as_ref()
    }

    /// Shows a time in the expression's zone, with its weekday.
    pub(crate) fn show(&self, seconds: i64) -> String {
        let Ok(time) = Timestamp::from_second(seconds) else { return "never".to_owned() };
        time.to_zoned_datetime(self.zone.clone()).strftime("%a %Y-%m-%d %H:%M:%S %Z").to_string()
    }

    /// Like [`Self::next_after`], in milliseconds. Returns `u64::MAX` if there is no match.
    pub(crate) fn next_after_ms(&self, time: u64) -> u64 {
        self.next_after((time / 1000) as i64).map_or(u64::MAX, |seconds| seconds as u64 * 1000)
    }

    /// Returns the first match after a time, both in seconds since 1970.
    pub(crate) fn next_after(&self, seconds: i64) -> Option<i64> {
        let next = self.next_in(&self.zone, seconds);
        if self.cron.determine_job_type() != JobType::FixedTime {
            return next;
        }

        // croner moves a fixed time to the end of its gap only if that is on a matching day, but a gap may end at midnight.
        let changes = self.zone.following(Timestamp::from_second(seconds).ok()?);
        let until = next.unwrap_or(seconds + 366 * 86_400);
        for change in changes.take_while(|change| change.timestamp().as_second() < until) {
            let end = change.timestamp().as_second();
            let before = self.zone.to_offset(Timestamp::from_second(end - 1).ok()?);
            let gap = i64::from(change.offset().seconds() - before.seconds());
            if self.next_in(&TimeZone::fixed(before), end - 1).is_some_and(|time| time < end + gap) {
                return Some(end);
            }
        }
        next
    }

    fn next_in(&self, zone: &TimeZone, seconds: i64) -> Option<i64> {
        let time = Timestamp::from_second(seconds).ok()?.to_zoned_datetime(zone.clone());
        Some(self.cron.find_next_occurrence(&time, false).ok()?.timestamp().as_second())
    }
}

fn split_zone(expression: &str) -> Result<(TimeZone, &str), InvalidCron> {
    let text = expression.trim_start();
    let Some(rest) = text.strip_prefix("CRON_TZ=").or_else(|| text.strip_prefix("TZ=")) else {
        return Ok((TimeZone::UTC, expression));
    };
    let (name, fields) = rest.split_once(char::is_whitespace).unwrap_or((rest, ""));

    // The system's database may be missing, or differ between the nodes.
    match TimeZoneDatabase::bundled().get(name) {
        Ok(zone) if !zone.is_unknown() => Ok((zone, fields)),
        _ => Err(InvalidCron::Zone(name.to_owned())),
    }
}
