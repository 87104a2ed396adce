//! One entry in the history of a job.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::names::registry::claim::{Blameless, Reason};
use crate::supervision::shortened;

/// Number of runs in the history of a job.
pub const HISTORY_LEN: usize = 10;
/// Maximum length of a stored error in bytes. A whole history has to fit into one value of metadata.
const DETAIL_LEN_MAX: usize = 400;

/// One run of a scheduled job, or one invocation of an endless job. All times are milliseconds since 1970.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct JobRun {
    /// The time at which the run was due. `None` for an endless job.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub due_ms: Option<u64>,
    /// The index of the shard, if the job is sharded.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub shard: Option<u32>,
    /// The start of the last attempt. `None` if there was no attempt, or if its start is no longer in the history.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub start_ms: Option<u64>,
    /// The end of the last attempt. If the node was lost, this is the time at which the cluster noticed that.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub end_ms: Option<u64>,
    /// The node of the last attempt.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// Number of attempts so far.
    pub attempts: u32,
    /// The result so far.
    pub outcome: RunOutcome,
    /// The error, or another reason for the outcome, in human-readable form.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub detail: Option<String>,
    /// The id of the operator's request that caused the last attempt. Later requests have larger ids.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub request: Option<u64>,
    /// For [`RunOutcome::Missed`], the due time of the run that took place instead. All runs from `due_ms` until
    /// just before this time were missed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub replaced_by_ms: Option<u64>,
}

/// The result of a [`JobRun`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum RunOutcome {
    /// The function is still running.
    Running,
    /// The function returned `Ok`.
    Succeeded,
    /// The function returned an error, panicked, or was stopped by its watchdog.
    Failed,
    /// A move, a deploy or an operator stopped the function.
    Interrupted,
    /// The function's node crashed or lost its lease.
    NodeLost,
    /// The run began, but never succeeded, and tumen no longer retries it.
    GivenUp,
    /// The run never began, because it was later than its schedule allows.
    Skipped,
    /// The run never began, because a later run was already due.
    Missed,
    /// An outcome of a later version of tumen.
    #[default]
    #[serde(other)]
    Unknown,
}

/// The result of an attempt or an invocation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AttemptResult {
    /// The outcome.
    pub outcome: RunOutcome,
    /// See [`JobRun::detail`].
    pub detail: Option<String>,
    /// The time of the end, in milliseconds since 1970.
    pub end_ms: u64,
}

impl JobRun {
    /// Returns the duration of the last attempt in milliseconds, if that attempt has finished.
    pub fn duration_ms(&self) -> Option<u64> {
        Some(self.end_ms?.saturating_sub(self.start_ms?))
    }

    pub(crate) fn finish(&mut self, result: &AttemptResult) {
        self.outcome = result.outcome;
        self.detail.clone_from(&result.detail);
        self.end_ms = Some(result.end_ms);
    }
}

impl RunOutcome {
    /// Returns whether the outcome is evidence that the work fails. An orderly interruption is none.
    pub(crate) const fn is_failure(self) -> bool {
        matches!(self, Self::Failed | Self::NodeLost | Self::GivenUp)
    }
}

impl fmt::Display for RunOutcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Running => "running",
            Self::Succeeded => "succeeded",
            Self::Failed => "failed",
            Self::Interrupted => "interrupted",
            Self::NodeLost => "node lost",
            Self::GivenUp => "given up",
            Self::Skipped => "skipped",
            Self::Missed => "missed",
            Self::Unknown => "unknown",
        })
    }
}

impl AttemptResult {
    /// Creates a result, with a detail that is short enough to be stored.
    pub fn new(outcome: RunOutcome, detail: Option<&str>, end_ms: u64) -> Self {
        let mut detail = detail.map(shortened);
        if let Some(text) = &mut detail {
            text.truncate(text.floor_char_boundary(DETAIL_LEN_MAX));
        }
        Self { outcome, detail, end_ms }
    }

    /// Returns the result of work that was still running when its instance exited for this reason.
    pub(crate) fn of_exit(reason: &Reason, end_ms: u64) -> Self {
        let (outcome, detail) = match (reason, reason.blameless()) {
            (Reason::NodeDown, _) => {
                (RunOutcome::NodeLost, "its node crashed, was isolated, or stopped first")
            }
            (_, Some(Blameless::LeaseLost)) => (RunOutcome::NodeLost, "its node lost its lease"),
            (_, Some(Blameless::Restarted)) => (RunOutcome::Interrupted, "an operator restarted it"),
            (Reason::Crashed(error) | Reason::StartFailed(error) | Reason::GivenUp(error), None) => {
                (RunOutcome::Failed, error.as_str())
            }
            _ => (RunOutcome::Interrupted, "it was stopped for a move, a deploy or a pause"),
        };
        Self::new(outcome, Some(detail), end_ms)
    }
}

/// Appends a run to a history, and drops the oldest runs beyond [`HISTORY_LEN`].
pub(crate) fn append(history: &mut Vec<JobRun>, run: JobRun) {
    history.push(run);
    history.drain(..history.len().saturating_sub(HISTORY_LEN));
}
