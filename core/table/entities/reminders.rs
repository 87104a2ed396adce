//! The reminders of one entity. They use wall-clock time, because they outlive processes and move between machines.
//!
//! ```text
//!  each: due (u64, ms since 1970) · period (u64, ms; 0: once) · failures (u8) · length of the name (u8) · name
//! ```
//!
//! That is the [`short_form`]. An entry without a name belongs to the reminder before it, and is followed by that reminder's
//! [`plan`], whose length stands in place of the period. A reminder gets a plan when it first needs one.

mod plan;
mod sent;
mod short_form;

use std::time::Duration;

use serde::{Deserialize, Serialize};

pub use self::plan::{Calendar, Cron, ReminderRule};
use self::plan::{Plan, ReminderTimes};
use self::sent::SentReminder;
use crate::schedules::{Progress, SKEW_MAX_MS};
use crate::table::attempts::FailedAttempts;
use crate::time::UnixMillis;

/// Maximum number of reminders that one entity can have.
pub const REMINDERS_MAX: usize = 256;
/// Length of an entry without its name.
const HEAD_LEN: usize = 18;

/// One reminder.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "SentReminder", into = "SentReminder")]
pub struct Reminder {
    /// Name, unique for its entity.
    pub name: String,
    /// Time at which it fires next.
    pub due: UnixMillis,
    period_ms: u64,
    /// Number of the retry that `due` is the time of, or 0.
    failures: u8,
    plan: Option<Box<Plan>>,
}

impl Reminder {
    /// Returns whether it fires at a period, or at the times of a cron expression.
    pub fn repeats(&self) -> bool {
        self.period_ms > 0 || self.cron().is_some()
    }

    /// Its cron expression.
    pub fn cron(&self) -> Option<&str> {
        self.plan.as_ref()?.cron.as_deref()
    }

    /// The time that identifies its next run. It stays the same through the retries of that run.
    pub fn run_time(&self) -> UnixMillis {
        self.plan.as_ref().map_or_else(|| self.regular_time(), |plan| UnixMillis(plan.progress.due_ms()))
    }

    /// The failed attempts of its next run, if they have left anything. The reminder is paused if they have diverged.
    pub fn attempts(&self) -> Option<&FailedAttempts> {
        Some(&self.plan.as_ref()?.attempts).filter(|attempts| !attempts.is_empty())
    }

    /// Returns whether both have the same name, and fire at the same times from now on.
    pub fn has_times_of(&self, other: &Self) -> bool {
        (&self.name, self.due, self.period_ms, self.cron())
            == (&other.name, other.due, other.period_ms, other.cron())
    }

    /// A time that the wall clock had reached when it scheduled this reminder, if that is known.
    fn scheduled_at(&self) -> Option<UnixMillis> {
        self.scheduled_with(self.plan.as_ref().map(|plan| plan.changed_at))
    }

    /// The same, given the time at which its plan was changed, if it has a plan.
    fn scheduled_with(&self, changed_at: Option<UnixMillis>) -> Option<UnixMillis> {
        match changed_at {
            Some(at) => Some(UnixMillis(at.0.saturating_sub(SKEW_MAX_MS))),
            None => self.earliest_setting(),
        }
    }
}

/// What has to happen to a reminder that is due.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReminderTurn {
    /// Its handler runs.
    Runs,
    /// It has changed, for example because its run is too late. Store it, and look at the first reminder again.
    Changed,
    /// It has a cron expression, and this program can't read those.
    LacksCron,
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
    /// All dates of the cron expression have passed.
    #[error("the schedule was not set, because it would never run")]
    NoDate,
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
        let delay = millis(delay).max(1);
        let due = UnixMillis(now.0.saturating_add(delay));
        let period_ms = if repeats { delay } else { 0 };
        self.insert(Reminder { name: name.to_owned(), due, period_ms, failures: 0, plan: None });
        Ok(())
    }

    /// Sets a repeating reminder in place of the one that is called `replaced`. With a cron expression or `runs_immediately`,
    /// it continues the runs of that one, so that setting it again neither skips a run nor repeats one.
    ///
    /// # Errors
    /// See [`ReminderError`].
    pub fn set_rule(
        &mut self,
        calendar: Calendar,
        name: &str,
        replaced: Option<&str>,
        rule: ReminderRule,
    ) -> Result<(), ReminderError> {
        let now = calendar.now;
        let period_ms = millis(rule.period);
        if period_ms == 0 && rule.cron.is_none() {
            return Err(ReminderError::Period);
        }

        let previous = replaced.and_then(|name| self.get(name));
        let continues = rule.cron.is_some() || rule.runs_immediately;
        let times = ReminderTimes {
            period_ms,
            cron: rule.cron.as_deref().and_then(calendar.read_cron),
            lateness_max_ms: millis(rule.lateness_max),
            runs_immediately: rule.runs_immediately && previous.is_none(),
        };
        let mut progress = Progress::new(&times, now.0);
        if let Some(previous) = previous.filter(|it| continues && it.repeats())
            && let Some(plan) = &previous.plan
        {
            progress = plan.progress.clone();
            if previous.period_ms != period_ms || plan.cron != rule.cron {
                progress.change_times(&times, now.0);
            }
        }
        if rule.cron.is_some() && progress.due_ms() == u64::MAX {
            return Err(ReminderError::NoDate);
        }

        // If there is a previous reminder, `set` can no longer fail.
        replaced.and_then(|name| self.take(name));
        self.set(now, name, rule.period, period_ms > 0)?;
        if rule.needs_plan()
            && let Some(reminder) = self.take(name)
        {
            let due = UnixMillis(progress.ready_at(&times));
            let attempts = FailedAttempts::default();
            let plan = Plan {
                changed_at: now,
                lateness_max_ms: times.lateness_max_ms,
                progress,
                cron: rule.cron,
                attempts,
            };
            self.insert(Reminder { due, plan: Some(Box::new(plan)), ..reminder });
        }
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

    /// Decides about the first reminder, which is due.
    pub fn take_turn(&mut self, calendar: Calendar) -> ReminderTurn {
        let Some(Reminder { period_ms, plan: Some(plan), .. }) = self.first() else {
            return ReminderTurn::Runs;
        };
        let times = plan.times(*period_ms, calendar);
        if plan.cron.is_some() && times.cron.is_none() {
            return ReminderTurn::LacksCron;
        }
        let Some(corrected) = plan.correction(&times, calendar.now.0) else { return ReminderTurn::Runs };

        if let Some(mut first) = self.take_first() {
            first.change_plan(calendar, |progress, _| *progress = corrected);
            self.insert_unless_over(first);
        }
        ReminderTurn::Changed
    }

    /// The first reminder fires. If it repeats, it is due at its next time after now, so missed times count as one.
    pub fn handle_fired(&mut self, calendar: Calendar) {
        if let Some(fired) = self.take_first() {
            self.finish_run(fired, calendar);
        }
    }

    /// Puts a reminder back with its following run, if it has one.
    fn finish_run(&mut self, mut fired: Reminder, calendar: Calendar) {
        if !fired.repeats() {
            return;
        }
        if let Some(plan) = &mut fired.plan {
            plan.attempts = FailedAttempts::default();
        }

        let now = calendar.now;
        fired.change_plan(calendar, |progress, times| {
            progress.handle_ended(times, progress.due_ms());
            if progress.due_ms() <= now.0 {
                progress.skip_missed(times, now.0);
                progress.handle_ended(times, progress.due_ms());
            }
        });
        self.insert_unless_over(fired);
    }

    /// Skips the runs that are due, and returns the names of their reminders. One that repeats continues after now.
    pub fn skip_overdue(&mut self, calendar: Calendar) -> Vec<String> {
        let overdue: Vec<String> =
            self.iter().take_while(|it| it.due <= calendar.now).map(|it| it.name.clone()).collect();
        overdue.iter().for_each(|_| self.handle_fired(calendar));
        overdue
    }

    /// The handler of the first reminder failed. The reminder fires again after a growing delay.
    pub fn handle_failed(&mut self, calendar: Calendar) {
        let Some(mut failed) = self.take_first() else { return };
        failed.change_plan(calendar, |progress, _| progress.count_attempt(calendar.now.0));
        self.insert(failed);
    }

    /// Stores the failed attempts of the next run of the reminder with this name.
    pub fn set_attempts(&mut self, calendar: Calendar, name: &str, attempts: FailedAttempts) {
        if let Some(mut reminder) = self.take(name) {
            reminder.set_attempts(calendar, attempts);
            self.insert(reminder);
        }
    }

    /// Resumes the paused reminder whose failed attempts have this id, if there is one. Its run is retried after `attempts`, or
    /// skipped if they are empty.
    pub fn resume(&mut self, calendar: Calendar, id: Option<u128>, attempts: FailedAttempts) {
        let is_meant = |it: &Reminder| it.attempts().is_some_and(|past| past.has_diverged && past.id == id);
        let Some(mut paused) = self.0.iter().position(is_meant).map(|at| self.0.remove(at)) else { return };
        if attempts.is_empty() {
            return self.finish_run(paused, calendar);
        }
        paused.set_attempts(calendar, FailedAttempts { has_diverged: false, ..attempts });
        self.insert(paused);
    }

    /// Resumes all paused reminders, so that their runs are retried.
    pub fn resume_all(&mut self, calendar: Calendar) {
        let all: Vec<FailedAttempts> = self.iter().filter_map(Reminder::attempts).cloned().collect();
        for attempts in all {
            self.resume(calendar, attempts.id, attempts);
        }
    }

    /// A time that the wall clock had reached when it scheduled these reminders. A clock that shows an earlier time is behind.
    pub fn scheduled_at(&self) -> Option<UnixMillis> {
        self.0.iter().filter_map(Reminder::scheduled_at).max()
    }

    /// The wall clock is before [`Self::scheduled_at`]. Each reminder that is due too late moves to its first time after
    /// `since` whose run hasn't finished. Returns true if one still has to wait for the clock.
    pub fn handle_clock_behind(&mut self, since: UnixMillis, calendar: Calendar) -> bool {
        let now = calendar.now;
        let mut waits = false;
        for late in self.0.iter_mut().filter(|one| one.scheduled_at().is_some_and(|at| at > now)) {
            if late.plan.is_none() && late.period_ms == 0 {
                late.due = now;
                continue;
            }
            waits |= late.change_plan(calendar, |progress, times| {
                progress.adjust(times, since.0);
                progress.is_clock_behind(times, now.0)
            });
        }
        self.0.sort_by_key(|reminder| reminder.due);
        waits
    }

    fn insert_unless_over(&mut self, reminder: Reminder) {
        if reminder.due.0 < u64::MAX {
            self.insert(reminder);
        }
    }

    fn take_first(&mut self) -> Option<Reminder> {
        (!self.0.is_empty()).then(|| self.0.remove(0))
    }

    /// Adds a reminder. The caller has taken the one that it replaces.
    pub fn insert(&mut self, reminder: Reminder) {
        self.0.insert(self.0.partition_point(|other| other.due <= reminder.due), reminder);
    }

    pub(super) fn encode(&self, into: &mut Vec<u8>) {
        for Reminder { name, due, period_ms, failures, plan } in &self.0 {
            into.extend(due.0.to_le_bytes());
            into.extend(period_ms.to_le_bytes());
            into.extend([*failures, name.len() as u8]);
            into.extend_from_slice(name.as_bytes());

            if let Some(plan) = plan {
                let head_at = into.len();
                into.extend([0; HEAD_LEN]);
                plan.encode(into);
                let len = (into.len() - head_at - HEAD_LEN) as u64;
                into[head_at + 8..head_at + 16].copy_from_slice(&len.to_le_bytes());
            }
        }
    }

    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let mut reminders = Vec::new();
        read_each(bytes, |Encoded { short, name, plan }| {
            let name = std::str::from_utf8(name).ok()?.to_owned();
            let plan = if let Some(plan) = plan { Some(Box::new(Plan::decode(plan)?)) } else { None };
            reminders.push(Reminder { name, plan, ..short });
            Some(())
        })?;
        Some(Self(reminders))
    }

    /// Returns whether [`Self::decode`] can read these bytes.
    pub(super) fn are_valid(bytes: &[u8]) -> bool {
        let check = |Encoded { name, plan, .. }| {
            let is_text = name.is_ascii() || std::str::from_utf8(name).is_ok();
            (is_text && plan.is_none_or(|plan| Plan::decode(plan).is_some())).then_some(())
        };
        read_each(bytes, check).is_some()
    }

    /// Returns when the first of these encoded reminders is due, and their [`Self::scheduled_at`].
    pub(super) fn times(bytes: &[u8]) -> [Option<UnixMillis>; 2] {
        let [mut first, mut scheduled_at] = [None; 2];
        read_each(bytes, |Encoded { short, plan, .. }| {
            first.get_or_insert(short.due);
            scheduled_at = scheduled_at.max(short.scheduled_with(plan.and_then(Plan::changed_at_in)));
            Some(())
        });
        [first, scheduled_at]
    }
}

/// A reminder whose name and plan are still encoded, so that reading it allocates nothing.
struct Encoded<'a> {
    /// The reminder without these two.
    short: Reminder,
    name: &'a [u8],
    plan: Option<&'a [u8]>,
}

/// Passes each reminder to `visit`. `None`: the bytes are invalid, or `visit` has failed.
fn read_each<'a>(mut bytes: &'a [u8], mut visit: impl FnMut(Encoded<'a>) -> Option<()>) -> Option<()> {
    // A record with more reminders is unreadable, so raising the limit changes the format.
    for _ in 0..REMINDERS_MAX {
        let Some((short, name_len)) = split_head(bytes) else { break };
        let name = bytes.split_off(..HEAD_LEN + name_len).filter(|_| name_len > 0)?;

        let mut plan = None;
        if let Some((head, 0)) = split_head(bytes) {
            bytes = &bytes[HEAD_LEN..];
            plan = Some(bytes.split_off(..usize::try_from(head.period_ms).ok()?)?);
        }
        visit(Encoded { short, name: &name[HEAD_LEN..], plan })?;
    }
    bytes.is_empty().then_some(())
}

/// Reads the numbers of an entry, and the length of its name.
#[inline]
fn split_head(bytes: &[u8]) -> Option<(Reminder, usize)> {
    let &[ref times @ .., failures, name_len] = bytes.first_chunk::<HEAD_LEN>()?;
    let [due, period_ms] = [0, 1].map(|nth| u64::from_le_bytes(times.as_chunks().0[nth]));
    Some((
        Reminder { name: String::new(), due: UnixMillis(due), period_ms, failures, plan: None },
        name_len.into(),
    ))
}

/// Rounds up to whole milliseconds.
fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX)
}
