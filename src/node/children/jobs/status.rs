//! Describes a job for operators, from its record, its children and the cluster's health.

use std::collections::BTreeSet;
use std::fmt;

use serde::{Deserialize, Serialize};
use tumen_core::names::children::declared::DeclaredJob;
use tumen_core::names::children::job_run::{JobRun, RunOutcome};
use tumen_core::names::children::jobs::{JobForm, JobRecord, is_named_like};
use tumen_core::names::children::schedules::ScheduleProgress;
use tumen_core::names::children::shards;
use tumen_core::names::{ChildStatus, Claim, Name};
use tumen_core::supervision::{FailingWork, Trouble};

use crate::node::children::supervision::unhealthy::TroubledActor;
use crate::node::handle::Node;

/// A function that is declared with `singleton_task`, `sharded_task` or `scheduled_task`. All times are milliseconds
/// since 1970.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Job {
    /// The name under which the job is declared.
    pub name: String,
    /// The form in which the job runs. During a deploy, some nodes may already declare another form.
    pub form: JobForm,
    /// The cron expression or the period of a scheduled job.
    pub schedule: Option<String>,
    /// The number of shards of a sharded job.
    pub shards: Option<u32>,
    /// What the job is doing.
    pub state: JobState,
    /// True while an operator has paused the job. The function may still be stopping.
    pub is_paused: bool,
    /// The nodes on which the job is placed, sorted by name.
    pub nodes: Vec<String>,
    /// The end of the last successful run. An endless job has none.
    pub last_success_ms: Option<u64>,
    /// The due time of the oldest run that hasn't finished. A time in the past means that the run is late, running or
    /// being retried.
    pub due_ms: Option<u64>,
    /// The time of the next attempt. `None` while a run is in progress or the job is paused.
    pub next_run_ms: Option<u64>,
    /// The error of a job that is failing or waiting for a retry, or another reason why the job doesn't run.
    pub last_error: Option<String>,
    /// The last ten runs of a scheduled job, or the last ten invocations of an endless job. The oldest comes first.
    pub history: Vec<JobRun>,
    /// The id of a request from [`Admin::run_job`](crate::Admin::run_job) whose attempt has not begun yet.
    pub pending_request: Option<u64>,
    /// The attempt for the last such request that has begun.
    pub manual_run: Option<JobRun>,
    /// The time of this description, by the clock of the node that made it.
    pub now_ms: u64,
}

/// What a [`Job`] is doing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum JobState {
    /// The function is running, and works. For a sharded job, all shards do.
    Running,
    /// A scheduled job is waiting for its next run.
    Idle,
    /// An attempt has failed or was interrupted, and the run will be retried.
    Retrying,
    /// The health check reports the job's failures.
    Failing,
    /// The job, or one of its shards, is waiting for a node or [doesn't work yet](crate::tasks::TaskContext::ready).
    Starting,
    /// The function, or one of its shards, has been asked to stop and has not returned yet.
    Stopping,
    /// An operator has paused the job.
    Paused,
    /// A restore, or a pause of all background work, keeps the function from beginning. An invocation that had begun
    /// before the pause may continue.
    Held,
    /// The job has no child, because a version before 0.2.0 has terminated the child.
    Stopped,
    /// No member declares the job any more.
    Undeclared,
    /// A state of a later version of tumen.
    #[serde(other)]
    Unknown,
}

/// Describes jobs with the problems that the cluster has at one moment.
pub(crate) struct JobSurvey<'a> {
    node: &'a Node,
    unhealthy: Vec<TroubledActor>,
    failing: Vec<FailingWork>,
}

impl<'a> JobSurvey<'a> {
    pub(crate) fn new(node: &'a Node) -> Self {
        let unhealthy = TroubledActor::all(node.runtime());
        Self { node, unhealthy, failing: node.runtime().health().failing_work() }
    }

    /// Describes the jobs that have a record or that this node declares, sorted by name.
    pub(crate) fn all(&self) -> Vec<Job> {
        let stored = self.node.names().table().jobs().into_iter().filter_map(|it| Name::new(it.name).ok());
        let own = self.node.declarations().own().work.values();
        let declared = own.filter(|work| work.job.is_some()).map(|work| work.name.clone());
        let mut names = BTreeSet::new();
        names.extend(stored.chain(declared));
        names.iter().filter_map(|name| self.describe(name)).collect()
    }

    pub(crate) fn describe(&self, name: &Name) -> Option<Job> {
        let table = self.node.names().table();
        // A job has no record until its directory has stored one.
        let record = table.job(name).or_else(|| {
            let declared = self.declaration(name)?;
            Some(JobRecord::new(name, declared.form, declared.times.clone()))
        })?;

        let set =
            self.node.shard_client().sets.get(name).filter(|it| is_named_like(&it.record.spec.kind, name));
        let claims: Vec<Claim> = match &set {
            Some(set) => set.names.iter().filter_map(|shard| table.claim(shard)).collect(),
            None => table.claim(name).into_iter().collect(),
        };
        let mut nodes = BTreeSet::new();
        nodes.extend(claims.iter().filter_map(Claim::node).map(|boot| boot.node.to_string()));

        let mut job = Job {
            name: record.name,
            form: record.form,
            schedule: record.times,
            shards: set.as_ref().map(|set| set.record.resumes_with().unwrap_or(set.record.wanted)),
            state: JobState::Running,
            is_paused: record.is_paused || set.is_some_and(|set| set.record.paused_from.is_some()),
            nodes: nodes.into_iter().collect(),
            last_success_ms: None,
            due_ms: None,
            next_run_ms: None,
            last_error: None,
            history: record.invocations,
            pending_request: record.is_run_requested.then_some(record.last_request),
            manual_run: None,
            now_ms: self.node.runtime().lease_guard().clock().unix().0,
        };
        if job.form == JobForm::Scheduled {
            job.state = JobState::Idle;
            job.history.clear();
            table.job_progress(name).into_iter().for_each(|progress| job.add_progress(&progress));
        }
        self.add_problems(&mut job, &claims);
        Some(job)
    }

    fn declaration(&self, name: &Name) -> Option<&DeclaredJob> {
        self.node.declarations().own().work.get(name)?.job.as_ref()
    }

    /// Replaces the state with any that an operator has to know first.
    fn add_problems(&self, job: &mut Job, claims: &[Claim]) {
        let problems: Vec<_> =
            self.unhealthy.iter().filter(|it| it.kind == job.name && !it.trouble.is_notice()).collect();
        let has_problem = |problem| problems.iter().any(|it| it.trouble == problem);
        let has_status = |is_wanted: fn(&ChildStatus) -> bool| {
            claims.iter().filter_map(Claim::child).any(|child| is_wanted(&child.status))
        };

        // The failures of a schedule are stored, and so they are newer than the health check.
        let failing = self.failing.iter().find(|it| it.kind == job.name && job.form != JobForm::Scheduled);
        if job.last_error.is_none() {
            let describe = |it: &&TroubledActor| match it.trouble {
                // The detail of these names only the code that is running.
                Trouble::Blocking | Trouble::Stuck => format!("it {}: {}", it.trouble, it.detail),
                _ => it.detail.clone(),
            };
            job.last_error = failing
                .map(|it| with_shard(it.keys.last().map_or("", String::as_str), &it.error))
                .or_else(|| problems.first().map(|it| with_shard(&it.name, &describe(it))));
        }

        let is_declared = Name::new(&job.name).is_ok_and(|name| self.declaration(&name).is_some());
        let pause = self.node.runtime().lease_guard().restore_pause();
        let has_fault =
            [Trouble::KeepsFailing, Trouble::FailsToStart, Trouble::Blocking].into_iter().any(has_problem);
        if has_problem(Trouble::Undeclared) || (claims.is_empty() && !is_declared && !job.is_paused) {
            job.state = JobState::Undeclared;
            job.last_error =
                Some(format!("no node declares the job; `tumen jobs remove {}` deletes it", job.name));
            job.next_run_ms = None;
        } else if has_status(|status| matches!(status, ChildStatus::Stopping { .. })) {
            job.state = JobState::Stopping;
        } else if job.is_paused {
            job.state = JobState::Paused;
        } else if has_problem(Trouble::Stopped) {
            job.state = JobState::Stopped;
        } else if pause.blocks_timers() || pause.holds_work() {
            job.state = JobState::Held;
            job.next_run_ms = None;
        } else if job.state == JobState::Failing || failing.is_some() || has_fault {
            job.state = JobState::Failing;
        } else if claims.is_empty() || has_status(|status| !matches!(status, ChildStatus::Running { .. })) {
            job.state = JobState::Starting;
            let last = job.history.last().filter(|run| run.outcome == RunOutcome::Failed);
            job.last_error = job.last_error.take().or_else(|| last?.detail.clone());
        }
    }
}

/// Adds the index to the error of a child that is a shard.
fn with_shard(child: &str, error: &str) -> String {
    match Name::from_shown(child).as_ref().and_then(shards::parse) {
        Some((_, index)) => format!("shard {index}: {error}"),
        None => error.to_owned(),
    }
}

impl Job {
    fn add_progress(&mut self, progress: &ScheduleProgress) {
        let results = &progress.results;
        self.history = results.history();
        self.manual_run = results.manual().cloned();
        self.last_success_ms = results.job.as_ref().and_then(|job| job.succeeded_ms);
        self.last_error = results.failures.as_ref().map(|failures| failures.error.clone());

        self.due_ms = Some(progress.runs.due_ms()).filter(|due| *due < u64::MAX);
        if results.running.is_none() && !self.is_paused {
            self.next_run_ms = self.due_ms.map(|_| progress.runs.next_attempt_ms());
        }

        if results.failures.as_ref().is_some_and(|failures| failures.are_lasting()) {
            self.state = JobState::Failing;
        } else if results.running.is_some() {
            self.state = JobState::Running;
        } else if progress.runs.attempts() > 0 {
            self.state = JobState::Retrying;
        }
    }

    /// Returns the finished attempt that has served a request from [`Admin::run_job`](crate::Admin::run_job). Requests
    /// that wait together share one attempt.
    pub fn result_of(&self, request: u64) -> Option<&JobRun> {
        let runs = self.history.iter().chain(&self.manual_run);
        let first = runs.filter(|run| run.request >= Some(request)).min_by_key(|run| run.request)?;
        (first.outcome != RunOutcome::Running).then_some(first)
    }

    /// Returns whether such a request is still waiting, or its attempt is still running.
    pub fn is_serving(&self, request: u64) -> bool {
        let running = self.manual_run.as_ref().filter(|run| run.outcome == RunOutcome::Running);
        self.pending_request >= Some(request) || running.is_some_and(|run| run.request >= Some(request))
    }
}

impl fmt::Display for JobState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Running => "running",
            Self::Idle => "idle",
            Self::Retrying => "retrying",
            Self::Failing => "failing",
            Self::Starting => "starting",
            Self::Stopping => "stopping",
            Self::Paused => "paused",
            Self::Held => "held",
            Self::Stopped => "stopped",
            Self::Undeclared => "undeclared",
            Self::Unknown => "unknown",
        })
    }
}
