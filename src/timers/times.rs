//! The times of a schedule, and one of its runs.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

#[cfg(feature = "entities")]
use tumen_core::entities::{Cron, ReminderRule};
use tumen_core::names::Name;
use tumen_core::schedules::{Times, next_of_period};
use tumen_core::wire::stable_hash;

#[cfg(feature = "cron")]
use crate::timers::cron::{CronTimes, InvalidCron};
use crate::timers::log::{RUNS_SHOWN, Remark, show_wait};

/// Suffix of the stored text of a cron expression whose meaning once changed. Without it, a stored next run would count as
/// that of other times.
const CHANGED_MARK: &str = " (as of 0.1.8)";

/// Shortest period and lateness. Each run costs two replicated writes.
const PERIOD_MIN: Duration = Duration::from_millis(100);
const EXPRESSION_LEN_MAX: usize = 200;

/// The times at which the schedule of a job, a child or an entity runs. A `Duration` converts to
/// a period, and a `&str` to a cron expression.
///
/// | Event | What happens |
/// |---|---|
/// | A run's handler keeps its `ReplyTo` to reply later | The run lasts until the reply is sent, without a time limit, even if the schedule is set again. The health check reports the run once it has taken a minute and the next run is due |
/// | All dates of a cron expression are in the past | The child still starts, and executes the last missed run once. A new schedule or `cx.cron` timer with such an expression never runs, and the node logs a warning |
/// | The wall clock jumps forward | Within 5 s, the child treats the runs in the skipped interval as missed |
/// | The wall clock is set back | A run that has finished never runs again. The node logs each step of more than 5 s. After a step back over several runs, it continues with the first due time that hasn't run. So a clock that was far ahead doesn't stall the schedule. Health reports a schedule that waits because all such times have run |
/// | The network is partitioned, with `consistency = "available"` | Each side runs the schedule |
#[derive(Clone, Debug)]
pub struct Schedule {
    source: Source,
    policy: RunPolicy,
}

/// The rules of a schedule besides its times.
#[derive(Clone, Copy, Debug)]
struct RunPolicy {
    lateness_max: Duration,
    attempts_max: u32,
    runs_immediately: bool,
}

impl RunPolicy {
    const DEFAULT: Self =
        Self { lateness_max: Duration::MAX, attempts_max: u32::MAX, runs_immediately: false };
}

#[derive(Clone, Debug)]
enum Source {
    Every(Duration),
    Cron(String),
    /// A time zone with a space. In front of an expression, its second word would become a field.
    SplitZone(String),
}

impl Schedule {
    /// Runs periodically. The period must be at least 100 ms, and is counted from the time at which the child
    /// first set the schedule.
    pub const fn every(period: Duration) -> Self {
        Self { source: Source::Every(period), policy: RunPolicy::DEFAULT }
    }

    /// Runs according to a cron expression, in UTC. For example, `"30 4 * * MON"` means every Monday at
    /// 04:30. An optional sixth field at the front gives the second. This method requires the Cargo feature
    /// `cron`.
    ///
    /// The syntax is that of Vixie cron, so Sunday is 0 or 7, and you can use steps such as `0/15`. Write
    /// weekdays by name, because Quartz numbers them differently. The node logs the times of the next three
    /// runs.
    ///
    /// ```
    /// let mondays = tumen::Schedule::cron("30 4 * * MON");
    /// ```
    ///
    /// # Rare syntax
    /// | Example | When it runs |
    /// |---|---|
    /// | `*/15 * * * *`, `0/15 * * * *` | Every 15 minutes. A step without an upper bound continues to the field's last value, so `MON/2` means Monday, Wednesday, Friday and Sunday |
    /// | `0 22-6 * * FRI-MON` | At every hour from 22:00 to 06:00 that falls on one of those days. Ranges wrap around in every field except the year |
    /// | `0 0 */2 * MON`, `0 0 1/2 * MON` | On Mondays with an odd date. Both day fields must match if one of them begins with `*`, or is a step from the field's first value, such as `1/2` |
    /// | `0 0 L * *`, `0 0 LW * *`, `0 0 15W * *` | On the last day of the month, on the last working day, and on the working day nearest to the 15th |
    /// | `0 0 12 ? * 2-6 *` | Monday to Friday. In an expression with seven fields and a `?`, Sunday is 1, as in Quartz. However, if the weekdays contain a 0, which Quartz rejects, Sunday is 0 |
    /// | `@hourly`, `@daily`, `@midnight`, `@weekly`, `@monthly`, `@yearly`, `@annually` | At the beginning of each hour, day, week, month or year |
    ///
    /// # Expressions that tumen rejects
    /// A stored schedule that already has such an expression keeps running at the same times as before, with a warning.
    ///
    /// | Rejected expression | Reason | Use instead |
    /// |---|---|---|
    /// | `0 0 12 ? * 2-6`, `0 0 12 * * 2-6 *` | Libraries disagree on how these weekdays are numbered | `MON-FRI` |
    /// | `0 0 9 1-7 * MON` | With a field for seconds, Spring needs both day fields to match, and Vixie cron only one | `0 0 9 1-7 * +MON` for both, `0 9 1-7 * MON` for either |
    /// | `0 9 1-31 * MON` | One matching day field is enough, so `1-31` would make the schedule run daily, and `MON` would have no effect | `*` as the day of the month |
    /// | `0 9 */20 * MON#2` | No day matches both fields | two schedules |
    /// | `0 0 30 2 *` | No such date exists | |
    /// | `*/90 * * * *` | The minutes restart at 0 each hour, so the schedule would run every 60 minutes instead of every 90 | a period |
    ///
    /// # Differences from other libraries
    /// | Library | In that library | In tumen |
    /// |---|---|---|
    /// | robfig/cron | `0 0 */2 * MON` runs on odd dates, and also on Mondays | The expression runs only on Mondays with an odd date |
    /// | robfig/cron | A fixed time doesn't run if daylight saving time skips its hour, and runs twice if its hour is repeated | The time runs once in both cases |
    /// | Cronos | Both day fields must always match | One matching day field is usually enough. To require both, write `+` before the weekday |
    /// | Cronos | With a step or `*`, a run in the skipped hour takes place afterwards. A range runs twice in the repeated hour | The skipped run doesn't take place, and the range runs once |
    /// | Cronos | `L-3` (also in Quartz), `H`, `@every_second`, `@every_minute`, and `?` outside the day fields are accepted | These are rejected |
    /// | Cronos | `*/60` as minutes, `*/24` as hours, `W` in a list, and a seventh field are rejected | These are accepted |
    ///
    /// # The log
    /// The line `schedule set` is rate-limited. To see the suppressed lines, use the log filter `tumen::schedules=debug`.
    pub fn cron(expression: impl Into<String>) -> Self {
        Self { source: Source::Cron(expression.into()), policy: RunPolicy::DEFAULT }
    }

    /// Like [`Self::cron`], but in a time zone from the IANA database, such as `"Europe/Berlin"`. Starting
    /// the expression with `CRON_TZ=Europe/Berlin` has the same effect.
    ///
    /// When daylight saving time starts or ends, a fixed time of day still runs once. If the time falls into a skipped
    /// hour, it runs at the end of that hour. If it falls into a repeated hour, it runs the first time. An expression
    /// with `*` or a step in its second, minute or hour runs whenever the local clock matches it.
    ///
    /// ```
    /// let mornings = tumen::Schedule::cron_in("Europe/Berlin", "0 8 * * *");
    /// ```
    pub fn cron_in(zone: &str, expression: &str) -> Self {
        let zone = zone.trim();
        if zone.contains(char::is_whitespace) {
            return Self { source: Source::SplitZone(zone.to_owned()), policy: RunPolicy::DEFAULT };
        }
        Self::cron(format!("CRON_TZ={zone} {expression}"))
    }

    /// Skips a run that can't start within this time after it was due, and doesn't retry a run after that time. By
    /// default, tumen catches up on the last missed run. The time must be at least 100 ms. Allow a few seconds for a
    /// failover.
    ///
    /// ```
    /// # use std::time::Duration;
    /// let before_nine = tumen::Schedule::cron("0 8 * * *").skip_if_later_than(Duration::from_secs(3600));
    /// ```
    #[must_use]
    pub fn skip_if_later_than(self, lateness: Duration) -> Self {
        Self { policy: RunPolicy { lateness_max: lateness, ..self.policy }, ..self }
    }

    /// Also runs once when the schedule is first set, instead of waiting for its first due time. For a
    /// [`scheduled_task`](crate::Builder::scheduled_task), that is when a node first declares the job. Restarts, deploys and changed
    /// times cause no further such run.
    ///
    /// ```
    /// let nightly = tumen::Schedule::cron("0 3 * * *").first_run_immediately();
    /// ```
    #[must_use]
    #[doc(alias = "@reboot", alias = "run_at_start")]
    pub fn first_run_immediately(self) -> Self {
        Self { policy: RunPolicy { runs_immediately: true, ..self.policy }, ..self }
    }

    pub(crate) const fn limit_attempts(&mut self, limit: u32) {
        self.policy.attempts_max = limit;
    }

    /// Returns the cron expression or the period, for people.
    pub(crate) fn describe(&self) -> String {
        let millis = match &self.source {
            Source::Cron(text) | Source::SplitZone(text) => return text.clone(),
            Source::Every(period) => period.as_millis(),
        };
        let units = [(3_600_000, "h"), (60_000, "min"), (1000, "s")];
        let (len, unit) = units.into_iter().find(|(len, _)| millis % len == 0).unwrap_or((1, "ms"));
        format!("every {} {unit}", millis / len)
    }

    /// Checks the times before a child has set them. Returns `false` if only a stored schedule may keep them.
    pub(crate) fn validate(&self) -> Result<bool, String> {
        let as_stored = self.clone().check(&|| Some(self.describe())).map_err(|err| err.to_string())?;
        Ok(!matches!(as_stored.remark(), Some(Remark::Rejected(_))))
    }

    /// Returns the times in the form that an entity stores.
    #[cfg(feature = "entities")]
    pub(crate) fn into_rule(self) -> Result<ReminderRule, String> {
        let RunPolicy { lateness_max, runs_immediately, .. } = self.policy;
        if lateness_max < PERIOD_MIN {
            return Err(InvalidTimes::Lateness.to_string());
        }
        let (period, cron) = match &self.source {
            // An entity's run costs one write, so its period may be short.
            Source::Every(period) => (*period, None),
            Source::Cron(_) | Source::SplitZone(_) => {
                let times = self.check(&|| None).map_err(|err| err.to_string())?;
                (Duration::ZERO, Some(times.as_written().into()))
            }
        };
        Ok(ReminderRule { period, cron, lateness_max, runs_immediately })
    }

    /// `stored` returns the text with which the schedule is stored, if it is.
    #[cfg_attr(not(feature = "cron"), expect(unused_variables, reason = "a period has one reading"))]
    pub(crate) fn check(self, stored: &dyn Fn() -> Option<String>) -> Result<CheckedTimes, InvalidTimes> {
        let policy = self.policy;
        if policy.lateness_max < PERIOD_MIN {
            return Err(InvalidTimes::Lateness);
        }

        match self.source {
            Source::Every(period) if period < PERIOD_MIN => Err(InvalidTimes::Period),
            Source::Every(period) => {
                let millis = period.as_millis().try_into().unwrap_or(u64::MAX);
                Ok(CheckedTimes { text: format!("every {millis} ms"), rule: Rule::Every { millis }, policy })
            }
            Source::Cron(text) if text.len() > EXPRESSION_LEN_MAX => Err(InvalidTimes::TooLong),
            #[cfg(feature = "cron")]
            Source::Cron(mut text) => {
                let cron = CronTimes::parse(&text)?;
                if let Err(err) = cron.check_unambiguous()
                    && stored().as_ref() != Some(&text)
                {
                    return Err(err.into());
                }
                if matches!(cron.remark(), Some(Remark::Changed(_))) {
                    text.push_str(CHANGED_MARK);
                }
                Ok(CheckedTimes { text, rule: Rule::Cron(Box::new(cron)), policy })
            }
            #[cfg(feature = "cron")]
            Source::SplitZone(zone) => Err(InvalidCron::Zone(zone).into()),
            #[cfg(not(feature = "cron"))]
            Source::Cron(_) | Source::SplitZone(_) => Err(InvalidTimes::NoCron),
        }
    }
}

/// Reads the cron expression of an entity's schedule.
#[cfg(feature = "cron")]
pub(crate) fn read_cron(expression: &str) -> Option<Cron> {
    let times = CronTimes::parse(expression).ok()?;
    Some(Box::new(move |time| times.next_after_ms(time)))
}

#[cfg(all(not(feature = "cron"), feature = "entities"))]
pub(crate) fn read_cron(_: &str) -> Option<Cron> {
    None
}

impl From<Duration> for Schedule {
    fn from(period: Duration) -> Self {
        Self::every(period)
    }
}

impl From<&str> for Schedule {
    fn from(expression: &str) -> Self {
        Self::cron(expression)
    }
}

impl From<String> for Schedule {
    fn from(expression: String) -> Self {
        Self::cron(expression)
    }
}

/// Why a schedule is rejected. The text continues a sentence about the schedule.
#[derive(Debug, thiserror::Error)]
pub(crate) enum InvalidTimes {
    #[error("it would skip runs that are on time; allow a lateness of at least {PERIOD_MIN:?}")]
    Lateness,
    #[error("its period is below {PERIOD_MIN:?}; use a timer")]
    Period,
    #[error("a cron expression has at most {EXPRESSION_LEN_MAX} bytes")]
    TooLong,
    #[cfg(feature = "cron")]
    #[error(transparent)]
    Cron(#[from] InvalidCron),
    #[cfg(not(feature = "cron"))]
    #[error("cron expressions need tumen's feature `cron`; enable it in Cargo.toml")]
    NoCron,
}

/// A valid schedule.
pub(crate) struct CheckedTimes {
    text: String,
    rule: Rule,
    policy: RunPolicy,
}

enum Rule {
    Every {
        millis: u64,
    },
    #[cfg(feature = "cron")]
    Cron(Box<CronTimes>),
}

impl CheckedTimes {
    /// Returns a text that changes when the times do.
    pub(crate) fn text(&self) -> &str {
        &self.text
    }

    /// Returns the times as the program wrote them.
    pub(crate) fn as_written(&self) -> &str {
        self.text.strip_suffix(CHANGED_MARK).unwrap_or(&self.text)
    }

    pub(crate) fn remark(&self) -> Option<&Remark> {
        match &self.rule {
            Rule::Every { .. } => None,
            #[cfg(feature = "cron")]
            Rule::Cron(cron) => cron.remark(),
        }
    }

    /// Shows the next runs, of which the first may be overdue.
    pub(crate) fn show_runs(&self, first: u64, now: u64) -> String {
        let runs = std::iter::successors(Some(first), |time| Some(self.after(first, now.max(*time))));
        let shown = runs.take(RUNS_SHOWN).take_while(|time| *time != u64::MAX).map(|time| match &self.rule {
            Rule::Every { .. } => show_wait(Duration::from_millis(time.saturating_sub(now))),
            #[cfg(feature = "cron")]
            Rule::Cron(cron) => cron.show((time / 1000) as i64),
        });
        shown.collect::<Vec<_>>().join(", ")
    }
}

impl Times for CheckedTimes {
    fn after(&self, phase: u64, time: u64) -> u64 {
        match &self.rule {
            Rule::Every { millis } => next_of_period(*millis, phase, time),
            #[cfg(feature = "cron")]
            Rule::Cron(cron) => cron.next_after_ms(time),
        }
    }

    fn lateness_max(&self) -> Duration {
        self.policy.lateness_max
    }

    fn attempts_max(&self) -> u32 {
        self.policy.attempts_max
    }

    fn runs_immediately(&self) -> bool {
        self.policy.runs_immediately
    }
}

/// One run of a schedule. See [`ChildContext::scheduled_run`](crate::ChildContext::scheduled_run).
#[derive(Clone, Debug)]
pub struct ScheduledRun {
    id: String,
    schedule: String,
    pub(crate) due_ms: u64,
    attempt: u32,
    /// Time for which partitions keep the idempotency keys of its calls.
    pub(crate) key_lifetime: Duration,
}

impl ScheduledRun {
    pub(crate) fn new(
        child: &Name,
        schedule: &str,
        due_ms: u64,
        attempt: u32,
        key_lifetime: Duration,
    ) -> Self {
        let id = format!("{schedule}-{due_ms}-{:016x}", stable_hash(child.as_bytes()));
        Self { id, schedule: schedule.to_owned(), due_ms, attempt, key_lifetime }
    }

    /// Returns an id that is the same for all attempts of this run, and differs for other runs, schedules and children. It can
    /// serve as an idempotency key.
    ///
    /// Entities and replicated workers keep the idempotency keys of a run's calls until the next run is due, for at most 32
    /// days. That covers the calls of the function or handler and of `cx.spawn`, but not those of `tokio::spawn`.
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # async fn f(run: &tumen::tasks::ScheduledRun) -> Result<()> {
    /// let header = ("Idempotency-Key", run.id());
    /// # Ok(()) }
    /// ```
    pub fn id(&self) -> &str {
        &self.id
    }

    /// Returns the name of the schedule.
    pub fn schedule(&self) -> &str {
        &self.schedule
    }

    /// Returns the time at which the run was due. It is the same for all attempts.
    ///
    /// ```no_run
    /// # use {std::time::Duration, tumen::prelude::*};
    /// # async fn f(run: &tumen::tasks::ScheduledRun) -> Result<()> {
    /// let reported_day = run.due() - Duration::from_secs(86_400)..run.due();
    /// # Ok(()) }
    /// ```
    pub fn due(&self) -> SystemTime {
        UNIX_EPOCH + Duration::from_millis(self.due_ms)
    }

    /// Returns the number of this attempt, starting at 1. Earlier attempts may have done none, some or all of
    /// the work.
    pub const fn attempt(&self) -> u32 {
        self.attempt
    }
}

#[cfg(test)]
mod pinned {
    #[test]
    fn the_stored_suffix_never_changes() {
        assert_eq!(super::CHANGED_MARK, " (as of 0.1.8)");
    }
}
