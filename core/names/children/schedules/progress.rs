//! Decides when the next run of one schedule begins. All times are milliseconds since 1970.
//!
//! ```text
//!  waiting ─ due ─▶ attempt 1 ─ error or crash, pause ─▶ attempt 2 … ─ success, or given up ─▶ waiting
//!              └─ too late ─▶ skipped
//! ```

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::results::ScheduleResults;
use crate::backoff::Backoff;
use crate::names::children::job_run::{AttemptResult, JobRun, RunOutcome};

/// Times from the beginning of one attempt to that of the next.
const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(600));
/// A run has this many attempts before a later one that is due takes its place.
const ATTEMPTS_MIN: u32 = 5;
/// A clock that is this much behind the last node's counts as right.
const SKEW_MAX_MS: u64 = 5000;

/// The times of a schedule.
pub trait Times {
    /// A text that changes when the times do.
    fn text(&self) -> &str;
    /// The first time after `time`, or `u64::MAX`. A period counts from `phase`.
    fn after(&self, phase: u64, time: u64) -> u64;
    /// No attempt begins later than this after its run was due.
    fn lateness_max(&self) -> Duration;
    /// A run is abandoned after this many attempts, even if no later run is due.
    fn attempts_max(&self) -> u32 {
        u32::MAX
    }
}

/// The stored state of one schedule.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScheduleProgress {
    times: String,
    /// Due time of the last run that has finished, or the time at which the schedule was first set.
    last_ms: u64,
    /// Due time of the next run. It is final once that has begun, so it identifies the run.
    next_ms: u64,
    /// Number of times that this run has begun.
    attempts: u32,
    attempted_ms: u64,
    /// The results of the attempts.
    #[serde(default, skip_serializing_if = "ScheduleResults::is_empty")]
    pub results: ScheduleResults,
}

/// What happens to a run when its time has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Turn {
    /// Its handler runs, once the progress is stored.
    Begun {
        /// Due time of the run.
        due_ms: u64,
        /// Number of the attempt, from 1.
        attempt: u32,
    },
    /// It is too late for its first attempt.
    Skipped,
    /// None of its attempts has succeeded, and it gets no further one.
    Abandoned,
}

impl ScheduleProgress {
    /// Begins the wait for the first run.
    pub fn new(times: &impl Times, now: u64) -> Self {
        let next_ms = times.after(now, now);
        let results = ScheduleResults::default();
        Self { times: times.text().to_owned(), last_ms: now, next_ms, attempts: 0, attempted_ms: 0, results }
    }

    /// Follows changed times, and a clock that was set back. A run that is due or has begun stays.
    pub fn adjust(&mut self, times: &impl Times, now: u64) {
        let is_waiting = self.attempts == 0 && self.next_ms > now;
        if self.times != times.text() {
            times.text().clone_into(&mut self.times);
            if is_waiting {
                self.next_ms = times.after(self.last_ms, now.max(self.last_ms));
            }
        }
        self.attempted_ms = self.attempted_ms.min(now);
        let finished = &self.results.finished;
        if is_waiting && self.is_clock_behind(times, now) {
            // The clock may have been far ahead before, and then the schedule would stall.
            self.next_ms = self.next_ms.min(finished.first_open(times, times.after(self.last_ms, now)));
        } else if self.attempts == 0 && self.next_ms <= now {
            // A clock that has come back from the past has missed nothing.
            let latest = self.latest_due(times, now);
            if finished.contains(latest) {
                self.next_ms = finished.first_open(times, latest);
            } else if latest <= self.last_ms && self.last_ms <= now {
                self.next_ms = finished.first_open(times, times.after(self.last_ms, self.last_ms));
            }
        }
    }

    /// Returns true if the clock is several runs behind the run for which the schedule waits. A smaller step passes by itself.
    pub fn is_clock_behind(&self, times: &impl Times, now: u64) -> bool {
        let first = times.after(self.last_ms, now);
        self.attempts == 0
            && self.times == times.text()
            && self.next_ms > times.after(first, first).saturating_add(SKEW_MAX_MS)
    }

    /// Decides about the next run. `now` is at least [`Self::ready_at`].
    pub fn take_turn(&mut self, times: &impl Times, now: u64) -> Turn {
        self.finish_unreported_attempt(now);
        if self.attempts == 0 {
            let latest = self.latest_due(times, now);
            if latest != self.next_ms {
                self.results.omit(self.next_ms, RunOutcome::Missed, Some(latest));
            }
            self.next_ms = latest;
        }

        let due_ms = self.next_ms;
        let is_late = Duration::from_millis(now.saturating_sub(due_ms)) > times.lateness_max();
        let is_displaced = self.attempts >= ATTEMPTS_MIN && times.after(due_ms, due_ms) <= now;
        if !is_late && !is_displaced && self.attempts < times.attempts_max() {
            return self.count_attempt(now);
        }

        if self.attempts == 0 {
            self.results.omit(due_ms, RunOutcome::Skipped, None);
            self.wait_from(times, due_ms);
            return Turn::Skipped;
        }
        self.results.abandon(due_ms, self.attempts, now);
        self.handle_ended(times, due_ms);
        Turn::Abandoned
    }

    /// Decides which run serves an operator's request, while the next turn is still ahead. A run that has failed is
    /// retried with its due time, so that its work isn't done twice under two ids. Any other run is an extra one.
    pub fn take_manual_turn(&mut self, now: u64) -> Turn {
        self.finish_unreported_attempt(now);
        if self.attempts > 0 {
            return self.count_attempt(now);
        }
        let abandoned = self.results.failures.as_ref().and_then(|failures| failures.abandoned);
        let (due_ms, attempts) = abandoned.unwrap_or((now, 0));
        Turn::Begun { due_ms, attempt: attempts.saturating_add(1) }
    }

    /// Records the attempt that a turn has begun on this node. `request` is the operator's request that it serves.
    pub fn start_attempt(&mut self, due_ms: u64, attempt: u32, node: &str, request: Option<u64>, now: u64) {
        self.results.running = Some(JobRun {
            due_ms: Some(due_ms),
            start_ms: Some(now),
            node: Some(node.to_owned()),
            attempts: attempt,
            outcome: RunOutcome::Running,
            request,
            ..JobRun::default()
        });
    }

    /// An attempt of the run with this due time has finished. The record may have been restored since the attempt
    /// began.
    pub fn handle_result(&mut self, times: &impl Times, due_ms: u64, result: &AttemptResult) {
        if self.results.running.as_ref().is_some_and(|run| run.due_ms == Some(due_ms)) {
            self.finish_attempt(result);
        }
        if result.outcome == RunOutcome::Succeeded {
            self.handle_ended(times, due_ms);
        }
    }

    /// Completes the attempt in progress, if there is one.
    pub(crate) fn finish_attempt(&mut self, result: &AttemptResult) {
        let Some(run) = self.results.finish_attempt(result) else { return };
        // Only the next run of the schedule is retried, and not an extra run.
        if let Some(due_ms) = run.due_ms
            && due_ms != self.next_ms
            && run.outcome != RunOutcome::Succeeded
        {
            self.results.abandon(due_ms, run.attempts, result.end_ms);
        }
    }

    /// Completes an attempt whose result will never arrive.
    pub fn finish_unreported_attempt(&mut self, now: u64) {
        let detail = "the attempt ended without a result, as in a crash";
        self.finish_attempt(&AttemptResult::new(RunOutcome::Failed, Some(detail), now));
    }

    /// The run with this due time has finished. No effect if it isn't the next run.
    pub fn handle_ended(&mut self, times: &impl Times, due_ms: u64) {
        if due_ms == self.next_ms {
            self.results.finished.add(times, due_ms);
            self.wait_from(times, due_ms);
        }
    }

    /// Time of the next turn.
    pub fn ready_at(&self, times: &impl Times) -> u64 {
        if self.attempts >= times.attempts_max() {
            return self.attempted_ms;
        }
        if self.attempts >= ATTEMPTS_MIN {
            return self.next_attempt_ms().min(times.after(self.next_ms, self.next_ms));
        }
        self.next_attempt_ms()
    }

    /// Due time of the oldest run that hasn't finished, or `u64::MAX` if there will be no further run.
    pub const fn due_ms(&self) -> u64 {
        self.next_ms
    }

    /// Time of that run's next attempt. A later run may take its place earlier.
    pub fn next_attempt_ms(&self) -> u64 {
        if self.attempts == 0 {
            return self.next_ms;
        }
        self.attempted_ms.saturating_add(RETRY_BACKOFF.after(self.attempts).as_millis() as u64)
    }

    /// Returns whether that run has begun.
    pub const fn has_begun(&self) -> bool {
        self.attempts > 0
    }

    fn count_attempt(&mut self, now: u64) -> Turn {
        self.attempts = self.attempts.saturating_add(1);
        self.attempted_ms = now;
        Turn::Begun { due_ms: self.next_ms, attempt: self.attempts }
    }

    fn wait_from(&mut self, times: &impl Times, time: u64) {
        *self = Self { results: std::mem::take(&mut self.results), ..Self::new(times, time) };
        self.next_ms = self.results.finished.first_open(times, self.next_ms);
    }

    /// The last of the missed times. It is found by bisection, because there may be millions.
    fn latest_due(&self, times: &impl Times, now: u64) -> u64 {
        let mut latest = self.next_ms;
        let mut upto = now;
        while latest < upto && times.after(latest, latest) <= now {
            let middle = latest.midpoint(upto);
            match times.after(latest, middle) {
                later if middle < later && later <= now => latest = later,
                _ => upto = middle,
            }
        }
        latest
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    const DAY: u64 = 86_400_000;
    const START: u64 = 1000 * DAY + 17;

    struct Daily;

    impl Times for Daily {
        fn text(&self) -> &'static str {
            "daily"
        }

        fn after(&self, phase: u64, time: u64) -> u64 {
            time + DAY - (time + DAY - phase % DAY) % DAY
        }

        fn lateness_max(&self) -> Duration {
            Duration::MAX
        }
    }

    /// Returns the days whose runs happen while the clock shows noon of each of these days.
    fn runs(days: impl IntoIterator<Item = i64>) -> Vec<i64> {
        let mut progress = ScheduleProgress::new(&Daily, START);
        let mut ran = Vec::new();
        for day in days {
            let now = (START + DAY / 2).saturating_add_signed(day * DAY.cast_signed());
            progress.adjust(&Daily, now);
            if progress.ready_at(&Daily) <= now
                && let Turn::Begun { due_ms, .. } = progress.take_turn(&Daily, now)
            {
                assert_eq!(due_ms % DAY, START % DAY, "the period keeps its phase");
                ran.push((due_ms.cast_signed() - START.cast_signed()) / DAY.cast_signed());
                progress.handle_ended(&Daily, due_ms);
            }
        }
        ran
    }

    #[test]
    fn a_step_of_the_clock_neither_repeats_a_run_nor_stalls_the_schedule() {
        assert_eq!(runs([1, 2, 3, 4, 1, 4, 5]), [1, 2, 3, 4, 5]);
        assert_eq!(runs([1, -3, 1, 2]), [1, 2]);
        assert_eq!(runs([0, -3, 0, 1]), [1]);
        assert_eq!(runs([1, 365, 1, 2, 3]), [1, 365, 2, 3]);
        assert_eq!(runs([1, 4, 1, 2, 3, 4, 5]), [1, 4, 2, 3, 5]);
    }

    proptest! {
        #[test]
        fn no_run_happens_twice_whatever_the_clock_does(days in prop::collection::vec(-20..40_i64, 0..60)) {
            let ran = runs(days);
            prop_assert_eq!(ran.iter().collect::<BTreeSet<_>>().len(), ran.len(), "{:?}", ran);
        }
    }
}
