//! The stored results of one schedule's attempts. Health reads them, so a failure outlives the node on which it happened.
//!
//! For example, a nightly run fails at 03:00:00 and again at 03:00:32. The schedule is failing from then on, through
//! all moves and restarts, until an attempt succeeds.

use serde::{Deserialize, Serialize};

use crate::ids::Kind;
use crate::names::Name;
use crate::names::children::job_run::{self, AttemptResult, JobRun, RunOutcome};
use crate::supervision::{FailingWork, LASTING, Work, shortened};
use crate::time::UnixMillis;

/// The results of one schedule. Versions before 0.1.14 ignore them, and drop them when they write the progress.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ScheduleResults {
    /// The attempt in progress.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub running: Option<JobRun>,
    /// The failures since the last success.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failures: Option<ScheduleFailures>,
    /// Set for the schedule of a job.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub job: Option<JobHistory>,
}

/// The failures of a schedule since its last success. All times are milliseconds since 1970.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ScheduleFailures {
    /// The time of the first failure.
    pub first_ms: u64,
    /// The time of the last failure.
    pub last_ms: u64,
    /// Number of failures.
    pub count: u64,
    /// The last error.
    pub error: String,
    /// The node on which the attempts failed, unless they failed on several nodes.
    pub node: Option<String>,
    /// The due time and the number of attempts of the last run that was abandoned. An operator can retry that run.
    #[serde(rename = "given_up")]
    pub abandoned: Option<(u64, u32)>,
}

/// The results that only jobs store, because a cluster can have very many other schedules.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct JobHistory {
    /// The last runs, the oldest first.
    pub runs: Vec<JobRun>,
    /// The end of the last successful run, in milliseconds since 1970.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub succeeded_ms: Option<u64>,
    /// The last attempt that an operator requested. A frequent job soon drops it from `runs`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub manual: Option<JobRun>,
}

impl ScheduleResults {
    /// Returns whether there is nothing to store.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Returns the last runs of a job, including the run in progress. The oldest comes first.
    pub fn history(&self) -> Vec<JobRun> {
        let mut runs = self.job.as_ref().map(|job| job.runs.clone()).unwrap_or_default();
        if let Some(running) = &self.running {
            replace_in(&mut runs, running.clone());
        }
        runs
    }

    /// Returns the attempt for the operator's last request, which may still be running.
    pub fn manual(&self) -> Option<&JobRun> {
        let running = self.running.as_ref().filter(|run| run.request.is_some());
        running.or_else(|| self.job.as_ref()?.manual.as_ref())
    }

    /// Completes the attempt in progress, and returns that attempt.
    pub(super) fn finish_attempt(&mut self, result: &AttemptResult) -> Option<JobRun> {
        let mut run = self.running.take()?;
        run.finish(result);

        if run.outcome == RunOutcome::Succeeded {
            self.failures = None;
        } else if run.outcome.is_failure() {
            self.add_failure(result.end_ms, run.detail.clone().unwrap_or_default(), run.node.as_deref());
        }

        if let Some(job) = &mut self.job {
            if run.outcome == RunOutcome::Succeeded {
                job.succeeded_ms = run.end_ms;
            }
            if run.request.is_some() {
                job.manual = Some(run.clone());
            }
            replace_in(&mut job.runs, run.clone());
        }
        Some(run)
    }

    /// Records that a run which had begun gets no further attempt.
    pub(super) fn abandon(&mut self, due_ms: u64, attempts: u32, now: u64) {
        if self.failures.is_none() {
            self.add_failure(now, "the run was interrupted, and may not be retried".to_owned(), None);
        }
        if let Some(failures) = &mut self.failures {
            failures.abandoned = Some((due_ms, attempts));
        }

        let Some(job) = &mut self.job else { return };
        let known = job.runs.iter().find(|run| run.due_ms == Some(due_ms)).cloned().unwrap_or_default();
        replace_in(
            &mut job.runs,
            JobRun { due_ms: Some(due_ms), attempts, outcome: RunOutcome::GivenUp, ..known },
        );
    }

    /// Records a run that never began.
    pub(super) fn omit(&mut self, due_ms: u64, outcome: RunOutcome, replaced_by_ms: Option<u64>) {
        if let Some(job) = &mut self.job {
            let run = JobRun { due_ms: Some(due_ms), outcome, replaced_by_ms, ..JobRun::default() };
            replace_in(&mut job.runs, run);
        }
    }

    fn add_failure(&mut self, now: u64, error: String, node: Option<&str>) {
        let first = || ScheduleFailures {
            first_ms: now,
            node: node.map(str::to_owned),
            ..ScheduleFailures::default()
        };
        let failures = self.failures.get_or_insert_with(first);
        failures.last_ms = now;
        failures.count = failures.count.saturating_add(1);
        failures.error = error;
        if failures.node.as_deref() != node {
            failures.node = None;
        }
    }
}

impl ScheduleFailures {
    /// Returns whether the schedule counts as failing.
    pub fn are_lasting(&self) -> bool {
        self.abandoned.is_some()
            || u128::from(self.last_ms.saturating_sub(self.first_ms)) >= LASTING.as_millis()
    }

    /// Describes the failures of this schedule of a child, for health.
    pub fn describe(&self, kind: &Kind, child: &Name, schedule: &str, now: UnixMillis) -> FailingWork {
        FailingWork {
            work: Work::Schedule.as_str().to_owned(),
            kind: kind.to_string(),
            method: schedule.to_owned(),
            count: self.count,
            seconds: now.0.saturating_sub(self.first_ms) / 1000,
            keys: vec![shortened(&child.to_string())],
            error: self.error.clone(),
            node: self.node.clone(),
            is_intermittent: false,
        }
    }
}

/// All attempts of one run share one entry.
fn replace_in(runs: &mut Vec<JobRun>, run: JobRun) {
    runs.retain(|other| other.due_ms != run.due_ms);
    job_run::append(runs, run);
}
