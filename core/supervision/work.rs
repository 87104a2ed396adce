//! Decides whether background work keeps failing. No caller waits for such work, so nothing else would report it.
//!
//! ```text
//!  failure ─▶ WorkStreak ─ repeats for 30 s ─▶ FailingWork ─▶ health, metrics, doctor
//!                └ a success ends it, and so does a long time without a further failure
//! ```
//!
//! For example, a nightly job that fails on Monday and on Tuesday is reported on Tuesday, until it succeeds.

use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::shortened;
use crate::cluster::health::Reason;
use crate::time::Moment;

/// Failures count once they span this time, which outlasts a failover.
const LASTING: Duration = Duration::from_secs(30);
/// Work that was cancelled never succeeds. So a streak also ends after three of its longest gaps, but not before this time.
const QUIET_MIN: Duration = Duration::from_secs(60);
/// The owner of a task may have ended for good, and no node would learn that.
const TASK_QUIET_MAX: Duration = Duration::from_secs(3600);
/// An actor, or a task without a watchdog, has succeeded once it has run for this time.
pub const SUCCEEDED_AFTER: Duration = Duration::from_secs(600);
/// Number of rejections in a row from which they are reported.
const REJECTIONS_MIN: u64 = 10;
/// Number of failing keys that are told apart. Alerts page from this number on.
pub const KEYS_MAX: usize = 3;
/// Number of works that the reason of health names.
const NAMED_MAX: usize = 8;

/// A sort of background work.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Work {
    /// A run of a schedule, or a reminder.
    Schedule,
    /// The handler of a timer.
    Timer,
    /// A linked task.
    Task,
    /// An attempt of an effect.
    Effect,
    /// An attempt of a projection.
    Projection,
    /// The handler of a sent message.
    Message,
    /// An instance of a worker or a child. It fails if it has to be restarted.
    Restart,
}

impl Work {
    /// Its label in metrics.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Schedule => "schedule",
            Self::Timer => "timer",
            Self::Task => "task",
            Self::Effect => "effect",
            Self::Projection => "projection",
            Self::Message => "message",
            Self::Restart => "restart",
        }
    }
}

/// The failures, or the rejections, since the last success.
#[derive(Clone, Debug)]
pub struct WorkStreak {
    work: Work,
    first: Moment,
    last: Moment,
    longest_gap: Duration,
    count: u64,
    /// The one that failed last comes last.
    keys: Vec<String>,
    error: String,
}

impl WorkStreak {
    /// Creates a streak without a failure.
    pub const fn new(work: Work, now: Moment) -> Self {
        let keys = Vec::new();
        Self {
            work,
            first: now,
            last: now,
            longest_gap: Duration::ZERO,
            count: 0,
            keys,
            error: String::new(),
        }
    }

    /// Adds a failure of the actor with this key.
    pub fn handle_failure(&mut self, now: Moment, key: &str, error: &str) {
        if self.work == Work::Restart && now.since(self.last) >= SUCCEEDED_AFTER {
            *self = Self::new(self.work, now);
        }
        self.longest_gap = self.longest_gap.max(now.since(self.last));
        self.last = now;
        self.count += 1;
        self.error = shortened(error);

        let key = shortened(key);
        self.keys.retain(|other| *other != key);
        if self.keys.len() == KEYS_MAX {
            self.keys.remove(0);
        }
        self.keys.push(key);
    }

    /// Returns whether the failures seem to have ended.
    pub fn is_quiet(&self, now: Moment) -> bool {
        let quiet_max = match self.work {
            Work::Task => TASK_QUIET_MAX,
            Work::Restart => SUCCEEDED_AFTER,
            _ => Duration::MAX,
        };
        now.since(self.last) >= self.longest_gap.saturating_mul(3).clamp(QUIET_MIN, quiet_max)
    }

    /// Describes a streak of failures, if it is to be reported.
    pub fn as_failures(&self, now: Moment, kind: &str, method: &str) -> Option<FailingWork> {
        // A restart has no success that could lie between two unrelated failures.
        let count_min = if self.work == Work::Restart { 3 } else { 2 };
        self.lasts(now, count_min).then(|| self.describe(now, kind, method))
    }

    /// The same for a streak of rejections. A few of those in a row are normal.
    pub fn as_rejections(&self, now: Moment, kind: &str, method: &str) -> Option<FailingWork> {
        self.lasts(now, REJECTIONS_MIN).then(|| self.describe(now, kind, method))
    }

    fn lasts(&self, now: Moment, count_min: u64) -> bool {
        self.count >= count_min && self.last.since(self.first) >= LASTING && !self.is_quiet(now)
    }

    fn describe(&self, now: Moment, kind: &str, method: &str) -> FailingWork {
        FailingWork {
            work: self.work.as_str().to_owned(),
            kind: kind.to_owned(),
            method: method.to_owned(),
            count: self.count,
            seconds: now.since(self.first).as_secs(),
            keys: self.keys.clone(),
            error: self.error.clone(),
        }
    }
}

/// Work that keeps failing. Other nodes decode this type, so its fields never change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailingWork {
    /// See [`Work::as_str`].
    pub work: String,
    /// Kind of its actors.
    pub kind: String,
    /// Name of its method, schedule, timer or task. Empty for restarts.
    pub method: String,
    /// Number of failures since the last success.
    pub count: u64,
    /// Time since the first of them.
    pub seconds: u64,
    /// Up to [`KEYS_MAX`] of the keys that fail. The last one had `error`.
    pub keys: Vec<String>,
    /// The last error.
    pub error: String,
}

impl FailingWork {
    /// Names a work for people, such as `effect order.charge`.
    pub fn name_of(work: &str, kind: &str, method: &str) -> String {
        if method.is_empty() { format!("{work} {kind}") } else { format!("{work} {kind}.{method}") }
    }

    /// Adds up the entries about the same work, such as those of several nodes.
    pub fn merge(all: impl IntoIterator<Item = Self>) -> Vec<Self> {
        let mut merged: Vec<Self> = Vec::new();
        for next in all {
            let is_same =
                |it: &&mut Self| it.work == next.work && it.kind == next.kind && it.method == next.method;
            let Some(same) = merged.iter_mut().find(is_same) else {
                merged.push(next);
                continue;
            };

            same.count = same.count.saturating_add(next.count);
            same.seconds = same.seconds.max(next.seconds);
            for key in next.keys {
                if same.keys.len() < KEYS_MAX && !same.keys.contains(&key) {
                    same.keys.insert(0, key);
                }
            }
        }
        merged
    }

    /// Returns the reason of health for the work of all nodes, unless nothing fails.
    pub fn reason(all: &[Self]) -> Option<Reason> {
        Some(Reason::WorkFailing {
            seconds: all.iter().map(|it| it.seconds).max()?,
            failures: all.iter().map(|it| it.count).fold(0, u64::saturating_add),
            details: all.iter().take(NAMED_MAX).map(ToString::to_string).collect(),
        })
    }
}

impl fmt::Display for FailingWork {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { work, kind, method, count, seconds, keys, error } = self;
        write!(f, "{} ({count} times in {seconds} s, ", Self::name_of(work, kind, method))?;

        let key = keys.last().map_or("", String::as_str);
        match keys.len() {
            0 | 1 => write!(f, "only for {key:?}): {error}"),
            _ => write!(f, "for several keys, such as {key:?}): {error}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: u64 = 86_400;

    fn at(second: u64) -> Moment {
        Moment::from_millis(1000 * second)
    }

    fn streak(work: Work, failures: &[u64]) -> WorkStreak {
        let mut streak = WorkStreak::new(work, at(failures[0]));
        failures.iter().for_each(|second| streak.handle_failure(at(*second), &second.to_string(), "401"));
        streak
    }

    fn is_reported(work: Work, failures: &[u64], now: u64) -> bool {
        streak(work, failures).as_failures(at(now), "order", "charge").is_some()
    }

    #[test]
    fn a_short_burst_is_not_reported() {
        assert!(!is_reported(Work::Effect, &[0, 1, 2, 29], 40));
        assert!(is_reported(Work::Effect, &[0, 1, 2, 30], 40));
    }

    #[test]
    fn rare_work_is_reported_from_its_second_failure_until_past_its_next_run() {
        assert!(!is_reported(Work::Timer, &[0], 3600));
        assert!(is_reported(Work::Timer, &[0, DAY], 2 * DAY + 1));
        assert!(!is_reported(Work::Timer, &[0, DAY], 4 * DAY));
    }

    #[test]
    fn slow_restarts_count_unless_an_instance_ran_for_ten_minutes() {
        assert!(!is_reported(Work::Restart, &[0, 31], 31));
        assert!(is_reported(Work::Restart, &[0, 31, 62], 100));
        assert!(!is_reported(Work::Restart, &[0, 31, 62], 160));
        assert!(!is_reported(Work::Restart, &[0, 31, 631], 631));
    }

    #[test]
    fn the_keys_of_all_nodes_count_together() {
        let report = |failures| streak(Work::Effect, failures).as_failures(at(50), "order", "charge");
        let merged = FailingWork::merge([report(&[0, 40]), report(&[10, 45])].into_iter().flatten());

        assert_eq!(merged.len(), 1);
        assert_eq!(merged[0].keys.len(), KEYS_MAX);
        let text = "effect order.charge (4 times in 50 s, for several keys, such as \"40\"): 401";
        assert_eq!(merged[0].to_string(), text);
    }
}
