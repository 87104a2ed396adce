//! Schedules from cron expressions, in UTC.

use std::time::Duration;

use chrono::DateTime;
use croner::Cron;
use croner::errors::CronError;
use croner::parser::CronParser;
use tumen_actors::clock::Clock;

use crate::error::{Error, Result};

#[derive(Clone)]
pub(crate) struct CronSchedule {
    cron: Cron,
    clock: Clock,
    /// The last scheduled time, in seconds since 1970. It doesn't fire again if the wall clock is slightly behind the timer.
    last: i64,
}

impl CronSchedule {
    pub(crate) fn new(expression: &str, clock: Clock) -> Result<Self> {
        let cron = parse(expression).map_err(|why| {
            Error::refused(format!(
                "{expression:?} is no cron expression: {why}; the timer was not set; \"30 4 * * MON\" is an example"
            ))
        })?;
        Ok(Self { cron, clock, last: 0 })
    }

    /// Returns the time until the next match, if there is one.
    pub(super) fn next_delay(&mut self) -> Option<Duration> {
        let now = Duration::from_millis(self.clock.unix().0);
        let next = next_after(&self.cron, now.as_secs().try_into().ok()?)?;
        self.last = if next == self.last { next_after(&self.cron, next)? } else { next };
        Some(Duration::from_secs(self.last.try_into().ok()?).saturating_sub(now))
    }
}

/// Reads an expression. It accepts `0/15` for `0-59/15`.
pub(crate) fn parse(expression: &str) -> Result<Cron, CronError> {
    CronParser::builder().sloppy_ranges(true).build().parse(expression)
}

/// Returns the first match after a time, both in seconds since 1970.
pub(crate) fn next_after(cron: &Cron, seconds: i64) -> Option<i64> {
    Some(cron.find_next_occurrence(&DateTime::from_timestamp(seconds, 0)?, false).ok()?.timestamp())
}
