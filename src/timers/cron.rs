//! Schedules from cron expressions, in UTC or in a time zone.

use std::time::Duration;

use croner::Cron;
use croner::errors::CronError;
use croner::parser::{CronParser, FixedTimeRule};
use jiff::Timestamp;
use jiff::tz::{TimeZone, TimeZoneDatabase};
use tumen_actors::clock::Clock;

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
        let times = CronTimes::parse(expression)
            .map_err(|why| Error::refused(format!("the timer was not set: {why}")))?;
        Ok(Self { times, clock, last: 0 })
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
        "{expression:?} is no cron expression: {why}; \"30 4 * * MON\" and \"CRON_TZ=Asia/Tokyo 0 8 * * *\" are examples"
    )]
    Fields { expression: String, why: CronError },
    #[error("{0:?} is no time zone; use a name of the IANA database, such as \"Europe/Berlin\"")]
    Zone(String),
}

/// The times that an expression matches.
#[derive(Clone)]
pub(crate) struct CronTimes {
    cron: Cron,
    zone: TimeZone,
}

impl CronTimes {
    /// Reads an expression, which may begin with `CRON_TZ=Europe/Berlin`. It accepts `0/15` for `0-59/15`.
    pub(crate) fn parse(expression: &str) -> Result<Self, InvalidCron> {
        let (zone, fields) = split_zone(expression)?;
        // Under croner's default rule, `30 2,14 * * *` would run twice in the doubled hour.
        let parser = CronParser::builder().sloppy_ranges(true).fixed_time_rule(FixedTimeRule::NoWildcard);
        let cron = parser
            .build()
            .parse(fields)
            .map_err(|why| InvalidCron::Fields { expression: expression.to_owned(), why })?;
        Ok(Self { cron, zone })
    }

    /// Returns the first match after a time, both in seconds since 1970.
    pub(crate) fn next_after(&self, seconds: i64) -> Option<i64> {
        let time = Timestamp::from_second(seconds).ok()?.to_zoned_datetime(self.zone.clone());
        Some(self.cron.find_next_occurrence(&time, false).ok()?.timestamp().as_second())
    }
}

fn split_zone(expression: &str) -> Result<(TimeZone, &str), InvalidCron> {
    let Some(rest) = expression.trim_start().strip_prefix("CRON_TZ=") else {
        return Ok((TimeZone::UTC, expression));
    };
    let (name, fields) = rest.split_once(char::is_whitespace).unwrap_or((rest, ""));

    // The system's database may be missing, or differ between the nodes.
    match TimeZoneDatabase::bundled().get(name) {
        Ok(zone) if !zone.is_unknown() => Ok((zone, fields)),
        _ => Err(InvalidCron::Zone(name.to_owned())),
    }
}
