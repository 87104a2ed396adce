//! The stored state of one schedule of a child: its [progress](crate::schedules), and the results of its attempts.

use serde::{Deserialize, Serialize};

use super::results::ScheduleResults;
use crate::names::children::job_run::{AttemptResult, JobRun, RunOutcome};
use crate::schedules::{Progress, Times, Turn};

/// See the module.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScheduleProgress {
    /// A text that changes when the times do.
    times: String,
    /// When the runs are due.
    #[serde(flatten)]
    pub runs: Progress,
    /// The results of the attempts.
    #[serde(default, skip_serializing_if = "ScheduleResults::is_empty")]
    pub results: ScheduleResults,
}

impl ScheduleProgress {
    /// Begins the wait for the first run. `text` identifies the times.
    pub fn new(text: &str, times: &impl Times, now: u64) -> Self {
        Self { times: text.to_owned(), runs: Progress::new(times, now), results: ScheduleResults::default() }
    }

    /// Follows changed times, and a clock that was set back. A run that is due or has begun stays.
    pub fn adjust(&mut self, text: &str, times: &impl Times, now: u64) {
        if self.times != text {
            text.clone_into(&mut self.times);
            self.runs.change_times(times, now);
        }
        self.runs.adjust(times, now);
    }

    /// See [`Progress::is_clock_behind`]. Other times say nothing about the clock.
    pub fn is_clock_behind(&self, text: &str, times: &impl Times, now: u64) -> bool {
        self.times == text && self.runs.is_clock_behind(times, now)
    }

    /// Decides about the next run, and records the runs that it passes over. `now` is at least [`Progress::ready_at`].
    pub fn take_turn(&mut self, times: &impl Times, now: u64) -> Turn {
        self.finish_unreported_attempt(now);
        let first_ms = self.runs.due_ms();
        self.runs.skip_missed(times, now);
        let due_ms = self.runs.due_ms();
        if due_ms != first_ms {
            self.results.omit(first_ms, RunOutcome::Missed, Some(due_ms));
        }

        let attempts = self.runs.attempts();
        let turn = self.runs.take_turn(times, now);
        match turn {
            Turn::Skipped => self.results.omit(due_ms, RunOutcome::Skipped, None),
            Turn::Abandoned => self.results.abandon(due_ms, attempts, now),
            Turn::Begun { .. } => {}
        }
        turn
    }

    /// Decides which run serves an operator's request, while the next turn is still ahead. A run that has failed is
    /// retried with its due time, so that its work isn't done twice under two ids. Any other run is an extra one.
    pub fn take_manual_turn(&mut self, now: u64) -> Turn {
        self.finish_unreported_attempt(now);
        if self.runs.attempts() > 0 {
            return self.runs.count_attempt(now);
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
            self.runs.handle_ended(times, due_ms);
        }
    }

    /// Completes the attempt in progress, if there is one.
    pub(crate) fn finish_attempt(&mut self, result: &AttemptResult) {
        let Some(run) = self.results.finish_attempt(result) else { return };
        // Only the next run of the schedule is retried, and not an extra run.
        if let Some(due_ms) = run.due_ms
            && due_ms != self.runs.due_ms()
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
}
