//! Decides whether background work keeps failing. No caller waits for such work, so nothing else would report it.
//!
//! ```text
//!  failure ─▶ WorkStreak ─ repeats for 30 s ─▶ FailingWork ─▶ health, metrics, doctor
//!                └ a success ends it, and so does a long time without a further failure
//! ```
//!
//! For example, a nightly timer that fails on Monday and on Tuesday is reported on Tuesday, until it succeeds. An endless
//! task has no successes, so it is reported only while its failures keep coming. The schedules of children need no
//! streak, because their [results](crate::names::children::schedules::ScheduleResults) are stored.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::shortened;
use crate::cluster::health::Reason;
use crate::time::MonotonicTime;

/// Failures count once they span this time, which outlasts a failover.
pub(crate) const LASTING: Duration = Duration::from_secs(30);
/// Work that was cancelled never succeeds. So a streak also expires after three times its longest gap, but not before
/// this time.
const QUIET_MIN: Duration = Duration::from_secs(60);
/// Limits how long the streak of a task is kept, because its owner may have exited permanently without any node
/// learning that.
const TASK_QUIET_MAX: Duration = Duration::from_secs(3600);
/// Failures within this time belong to one outage, which makes an actor crash many times in a row.
const OUTAGE_LEN: Duration = Duration::from_secs(10);
/// Number of outages from which work without successes is reported. Two can be unrelated.
const OUTAGES_MIN: u32 = 3;
/// Work without successes is failing *now* for this time after a failure. That is shorter than the minute for which an
/// alert waits, so only repeated failures can page.
const RECENT: Duration = Duration::from_secs(45);
/// An actor, or a task without a watchdog, has succeeded once it has run for this time.
pub const SUCCEEDED_AFTER: Duration = Duration::from_secs(600);
/// Number of consecutive rejections from which they are reported.
const REJECTIONS_MIN: u64 = 10;
/// Number of distinct failing keys that are tracked. Alerts page an operator from this number on.
pub const KEYS_MAX: usize = 3;
/// Maximum number of failing items that the health reason lists.
const NAMED_MAX: usize = 8;

/// A sort of background work.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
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

/// What shows that some work has recovered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Recovery {
    /// A success. Until then the work is failing, however long ago its last failure was.
    Success,
    /// The failures have stopped. This applies to work that can run forever without reporting a success.
    Silence,
}

/// The failures, or the rejections, since the last success. Other nodes decode this type, so its fields never change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkStreak {
    work: Work,
    recovery: Recovery,
    /// Age of the last failure at `measured_at`. Nodes have no common clock, so they exchange only ages.
    age: Duration,
    #[serde(skip)]
    measured_at: MonotonicTime,
    /// Time from the first failure to the last.
    span: Duration,
    longest_gap: Duration,
    count: u64,
    outages: u32,
    /// Time from the beginning of the last outage to the last failure.
    outage_span: Duration,
    /// Times between the beginnings of the last three outages.
    outage_gaps: [Duration; 2],
    /// The failing keys, ordered by their last failure.
    keys: Vec<String>,
    error: String,
    /// The node of all failures, unless they happened on several.
    node: Option<String>,
}

impl WorkStreak {
    /// Creates a streak without a failure.
    pub const fn new(work: Work, recovery: Recovery, now: MonotonicTime) -> Self {
        Self {
            work,
            recovery,
            age: Duration::ZERO,
            measured_at: now,
            span: Duration::ZERO,
            longest_gap: Duration::ZERO,
            count: 0,
            outages: 0,
            outage_span: Duration::ZERO,
            outage_gaps: [Duration::ZERO; 2],
            keys: Vec::new(),
            error: String::new(),
            node: None,
        }
    }

    /// Adds a failure of the actor with this key.
    pub fn handle_failure(&mut self, now: MonotonicTime, key: &str, error: &str, node: Option<&str>) {
        if self.is_over(now) {
            *self = Self::new(self.work, self.recovery, now);
        }

        let gap = self.age(now);
        self.age = Duration::ZERO;
        self.measured_at = now;
        self.span = self.span.saturating_add(gap);
        self.longest_gap = self.longest_gap.max(gap);
        self.outage_span = self.outage_span.saturating_add(gap);
        if self.count == 0 || self.outage_span >= OUTAGE_LEN {
            self.outages = self.outages.saturating_add(1);
            self.outage_gaps = [self.outage_gaps[1], std::mem::take(&mut self.outage_span)];
        }

        let is_same_node = self.count == 0 || self.node.as_deref() == node;
        self.node = node.filter(|_| is_same_node).map(str::to_owned);
        self.count = self.count.saturating_add(1);
        self.error = shortened(error);

        let key = shortened(key);
        self.keys.retain(|other| *other != key);
        if self.keys.len() >= KEYS_MAX {
            self.keys.remove(0);
        }
        self.keys.push(key);
    }

    /// Returns the streak for other nodes.
    #[must_use]
    pub fn sent_at(&self, now: MonotonicTime) -> Self {
        Self { age: self.age(now), ..self.clone() }
    }

    /// Returns another node's streak for this node.
    #[must_use]
    pub fn received_at(self, now: MonotonicTime) -> Self {
        Self { measured_at: now, ..self }
    }

    /// Returns whether the failures seem to have stopped.
    pub fn is_quiet(&self, now: MonotonicTime) -> bool {
        let quiet_after = match self.recovery {
            Recovery::Success if self.work == Work::Task => {
                self.longest_gap.saturating_mul(3).clamp(QUIET_MIN, TASK_QUIET_MAX)
            }
            Recovery::Success => self.longest_gap.saturating_mul(3).max(QUIET_MIN),
            // The shorter gap counts, so that a past outage doesn't prolong the report of a recent one.
            Recovery::Silence => {
                self.outage_gaps[0].min(self.outage_gaps[1]).saturating_mul(3).clamp(RECENT, SUCCEEDED_AFTER)
            }
        };
        self.age(now) >= quiet_after
    }

    /// Returns whether the work has recovered without a success, so that its next failure begins a new streak.
    pub fn is_over(&self, now: MonotonicTime) -> bool {
        if self.work == Work::Restart && self.age(now) >= SUCCEEDED_AFTER {
            return true;
        }
        self.recovery == Recovery::Silence && self.lasts() && self.is_quiet(now)
    }

    /// Describes a streak of failures, if it is to be reported.
    pub fn as_failures(&self, now: MonotonicTime, kind: &str, method: &str) -> Option<FailingWork> {
        (self.lasts() && !self.is_quiet(now)).then(|| self.describe(now, kind, method))
    }

    /// Describes a streak of rejections, if it is to be reported. A few consecutive rejections are normal.
    pub fn as_rejections(&self, now: MonotonicTime, kind: &str, method: &str) -> Option<FailingWork> {
        self.as_failures(now, kind, method).filter(|_| self.count >= REJECTIONS_MIN)
    }

    fn lasts(&self) -> bool {
        self.span >= LASTING && (self.recovery == Recovery::Success || self.outages >= OUTAGES_MIN)
    }

    fn age(&self, now: MonotonicTime) -> Duration {
        self.age.saturating_add(now.since(self.measured_at))
    }

    fn describe(&self, now: MonotonicTime, kind: &str, method: &str) -> FailingWork {
        FailingWork {
            work: self.work.as_str().to_owned(),
            kind: kind.to_owned(),
            method: method.to_owned(),
            count: self.count,
            seconds: self.span.saturating_add(self.age(now)).as_secs(),
            keys: self.keys.clone(),
            error: self.error.clone(),
            node: self.node.clone(),
            is_intermittent: self.recovery == Recovery::Silence && self.age(now) >= RECENT,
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
    /// The node of all failures, unless they happened on several. It isn't sent, because a report names its sender.
    #[serde(skip)]
    pub node: Option<String>,
    /// True if the work runs between its failures. That deserves a warning, but should not page an operator. It isn't
    /// sent either.
    #[serde(skip)]
    pub is_intermittent: bool,
}

impl FailingWork {
    /// A human-readable name for the work, such as `effect order.charge`.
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

            // Only the keys that are failing now count towards paging an operator.
            if same.is_intermittent != next.is_intermittent {
                if same.is_intermittent {
                    *same = next;
                }
                continue;
            }

            if same.node != next.node {
                same.node = None;
            }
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

    /// Removes the restarts of kinds whose tasks or schedules are listed, because such a failure also restarts its actor.
    pub fn remove_repetitions(all: &mut Vec<Self>) {
        let is_cause = |it: &&Self| it.work == Work::Task.as_str() || it.work == Work::Schedule.as_str();
        let kinds: BTreeSet<String> = all.iter().filter(is_cause).map(|it| it.kind.clone()).collect();
        all.retain(|it| it.work != Work::Restart.as_str() || !kinds.contains(&it.kind));
    }

    /// Number of keys, up to [`KEYS_MAX`], that count towards paging an operator.
    pub const fn failing_keys(&self) -> usize {
        if self.is_intermittent { 1 } else { self.keys.len() }
    }

    /// Returns the health reason for the work of all nodes, or `None` if nothing fails.
    pub fn reason(all: &[Self]) -> Option<Reason> {
        let mut details: Vec<String> = all.iter().take(NAMED_MAX).map(ToString::to_string).collect();
        if all.len() > NAMED_MAX {
            let more = all.len() - NAMED_MAX;
            details
                .push(format!("and {more} more (see `tumen jobs`, or the metric tumen_work_failing_keys)"));
        }

        Some(Reason::WorkFailing {
            seconds: all.iter().map(|it| it.seconds).max()?,
            failures: all.iter().map(|it| it.count).fold(0, u64::saturating_add),
            details,
        })
    }
}

impl fmt::Display for FailingWork {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { work, kind, method, count, seconds, keys, error, node, .. } = self;
        write!(f, "{} ({count} times in {seconds} s", Self::name_of(work, kind, method))?;
        if let Some(node) = node {
            write!(f, ", only on {node}")?;
        }

        match keys.as_slice() {
            // The key of a job is its name.
            [key] if key == kind => {}
            [] => {}
            [key] => write!(f, ", only for {key:?}")?,
            [.., key] => write!(f, ", for several keys, such as {key:?}")?,
        }
        write!(f, "): {error}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: u64 = 86_400;

    fn at(second: u64) -> MonotonicTime {
        MonotonicTime::from_millis(1000 * second)
    }

    fn streak(work: Work, failures: &[u64]) -> WorkStreak {
        let recovery = if work == Work::Restart { Recovery::Silence } else { Recovery::Success };
        let mut streak = WorkStreak::new(work, recovery, at(failures[0]));
        for second in failures {
            streak.handle_failure(at(*second), &second.to_string(), "401", None);
        }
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
    fn two_short_outages_are_not_reported() {
        assert!(!is_reported(Work::Restart, &[0, 1, 2, 300, 301, 302], 303));
    }

    #[test]
    fn only_recent_restarts_count_towards_a_page() {
        let keys = |now| {
            let failing = streak(Work::Restart, &[0, 200, 400]).as_failures(at(now), "feed", "");
            failing.map(|it| it.failing_keys())
        };
        assert_eq!(keys(444), Some(KEYS_MAX));
        assert_eq!(keys(445), Some(1));
        assert_eq!(keys(1000), None);
    }

    #[test]
    fn a_past_outage_does_not_prolong_the_report_of_a_recent_one() {
        assert!(is_reported(Work::Restart, &[0, 300, 310, 320], 364));
        assert!(!is_reported(Work::Restart, &[0, 300, 310, 320], 365));
    }

    #[test]
    fn health_counts_the_work_that_it_does_not_name() {
        let failing = streak(Work::Effect, &[0, 40]).as_failures(at(50), "order", "charge").unwrap();
        let text = FailingWork::reason(&vec![failing; 12]).unwrap().to_string();
        assert!(text.contains("and 4 more"), "{text}");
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
