//! Lists, runs, pauses and removes jobs.

use std::time::Duration;

use tokio::time::{Instant, sleep};
use tumen_core::names::children::job_run::JobRun;
use tumen_core::names::children::jobs::{JobForm, JobOrder};
use tumen_core::names::{Name, directory_of};

use super::admin::Admin;
use crate::audit;
use crate::error::{Error, Result};
use crate::node::children::jobs;
use crate::node::children::jobs::status::{Job, JobState, JobSurvey};
use crate::node::membership::unavailability::{self, Explained};

/// Interval between the checks while a caller waits for a job.
const CHECK_EVERY: Duration = Duration::from_millis(50);

/// # Jobs
impl Admin<'_> {
    /// Returns all functions that are declared with [`singleton_task`](crate::Builder::singleton_task), `sharded_task` or
    /// `scheduled_task`, sorted by name. This is a local read.
    ///
    /// ```
    /// # fn example(node: tumen::Node) {
    /// for job in node.admin().jobs() {
    ///     println!("{} is {}", job.name, job.state);
    /// }
    /// # }
    /// ```
    pub fn jobs(&self) -> Vec<Job> {
        JobSurvey::new(self.node).all()
    }

    /// Returns the job with this name, including its last ten runs. This is a local read.
    ///
    /// The history survives moves, restarts and an arbiter's takeover. The shards of a job share one history. All attempts
    /// of one run share an entry, which shows the last attempt. Anyone with the role `read` can see the errors in it.
    pub fn job(&self, name: impl AsRef<str>) -> Option<Job> {
        JobSurvey::new(self.node).describe(&Name::new(name.as_ref()).ok()?)
    }

    /// Requests one attempt of a scheduled job, and returns the id of the request. The attempt begins immediately, or
    /// after the run in progress. The schedule stays as it is.
    ///
    /// If the job's last run has failed, the attempt retries that run with its due time and id. Otherwise it is an
    /// extra run, which is due now and is not retried.
    ///
    /// If an extra run fails or is interrupted, the job is `failing` until a later run succeeds. Several requests that
    /// wait together cause one attempt.
    ///
    /// ```no_run
    /// # async fn f(node: tumen::Node) -> tumen::Result<()> {
    /// let request = node.admin().run_job("report").await?;
    /// println!("{}", node.admin().wait_for_run("report", request).await?.outcome);
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Nothing was requested if the job doesn't exist, isn't scheduled, or is paused, held or no longer declared.
    /// After a timeout, the run may have been requested.
    pub async fn run_job(&self, name: impl AsRef<str>) -> Result<u64> {
        let name = Name::new(name.as_ref())?;
        let requested = self.request_run(&name).await;
        audit::record_program_call(self.node.name(), &format!("run the job {name}"), &requested);
        requested
    }

    /// Waits until the attempt for a request from [`Self::run_job`] has finished, and returns that attempt.
    ///
    /// # Errors
    /// A pause or a deploy cancelled the request before its attempt began, or this node has stopped.
    pub async fn wait_for_run(&self, name: impl AsRef<str>, request: u64) -> Result<JobRun> {
        let name = Name::new(name.as_ref())?;
        while !self.node.runtime().is_ending() {
            // A node that is loading the names can't tell that the request is gone.
            if unavailability::check_name(self.node.runtime(), &name).is_ok() {
                let job = self.find_job(&name)?;
                if let Some(run) = job.result_of(request) {
                    return Ok(run.clone());
                }
                if !job.is_serving(request) {
                    return Err(Error::NotFound(format!(
                        "the request to run {name} was cancelled by a pause or a deploy; check the job's history"
                    )));
                }
            }
            sleep(CHECK_EVERY).await;
        }
        Err(Error::Stopped)
    }

    /// Pauses a job until [`Self::resume_job`]. The function is asked to stop, as in a deploy, and isn't called again.
    /// The job keeps its saved state, and the pause survives deploys and restarts.
    ///
    /// The call waits for the function to stop, for up to the start deadline. If the function takes longer, the returned
    /// job has the state [`JobState::Stopping`].
    ///
    /// A paused job doesn't affect health, but appears in `tumen doctor` and in the metric `tumen_paused`. A scheduled job
    /// that was failing before its pause is still reported until a run succeeds.
    ///
    /// ```no_run
    /// # async fn f(node: tumen::Node) -> tumen::Result<()> {
    /// node.admin().pause_job("importer").await?;
    /// node.admin().resume_job("importer").await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Nothing changed if the job doesn't exist. After a timeout, retry the call.
    pub async fn pause_job(&self, name: impl AsRef<str>) -> Result<Job> {
        let name = Name::new(name.as_ref())?;
        let paused = self.set_paused(&name, true).await;
        audit::record_program_call(self.node.name(), &format!("pause the job {name}"), &paused);
        paused
    }

    /// Resumes a paused job. A scheduled job catches up on its last missed run, as it does after an outage.
    ///
    /// # Errors
    /// As [`Self::pause_job`].
    pub async fn resume_job(&self, name: impl AsRef<str>) -> Result<Job> {
        let name = Name::new(name.as_ref())?;
        let resumed = self.set_paused(&name, false).await;
        audit::record_program_call(self.node.name(), &format!("resume the job {name}"), &resumed);
        resumed
    }

    /// Deletes a job that no member declares any more, with its history and the saved state of all its forms.
    ///
    /// # Errors
    /// Nothing changed if the job doesn't exist, or if a member may still declare it. After any other error, a part of the
    /// job may have been deleted, so retry the call.
    pub async fn remove_job(&self, name: impl AsRef<str>) -> Result<()> {
        let name = Name::new(name.as_ref())?;
        let removed = self.delete_job(&name).await;
        audit::record_program_call(self.node.name(), &format!("remove the job {name}"), &removed);
        removed
    }

    async fn request_run(&self, name: &Name) -> Result<u64> {
        let job = self.changeable_job(name).await?;
        check_runnable(&job)?;

        // The id must exceed all earlier ones, also if this node's clock is behind.
        let stored = self.node.names().table().job(name).map_or(0, |record| record.last_request);
        let served = job.manual_run.as_ref().and_then(|run| run.request).unwrap_or(0);
        let request = job.now_ms.max(stored.max(served).saturating_add(1));
        self.order_job(name, JobOrder::Run(request)).await?;

        // The directory ignores the request if a pause or a deploy came first.
        let job = self.find_job(name)?;
        if !job.is_serving(request) && job.result_of(request).is_none() {
            check_runnable(&job)?;
        }
        Ok(request)
    }

    async fn set_paused(&self, name: &Name, is_paused: bool) -> Result<Job> {
        self.changeable_job(name).await?;
        self.order_job(name, JobOrder::SetPaused(is_paused)).await?;

        let deadline = Instant::now() + self.node.config().start_deadline;
        loop {
            let job = self.find_job(name)?;
            if !matches!(job.state, JobState::Stopping | JobState::Starting) || Instant::now() >= deadline {
                return Ok(job);
            }
            sleep(CHECK_EVERY).await;
        }
    }

    async fn delete_job(&self, name: &Name) -> Result<()> {
        self.changeable_job(name).await?;
        let declarations = self.node.declarations();
        let deadline = Instant::now() + self.node.config().start_deadline;
        let mut changed = "nothing changed";
        loop {
            // Each step checks this again, because a rollback may bring the job back.
            let programs = declarations.collect().await;
            if !programs.are_complete() || programs.declarers(name).next().is_some() {
                return Err(Error::runtime_rejection(format!(
                    "a member declares the job {name}, or does not respond; {changed}; deploy without the job first"
                )));
            }

            changed = "the job is stopped, and a part of its state may be deleted";
            self.order_job(name, JobOrder::Remove).await?;
            if self.node.names().table().job(name).is_none() {
                return Ok(());
            }
            if Instant::now() >= deadline {
                return Err(Error::failed(format!("the job {name} is still stopping; retry the removal")));
            }
            sleep(CHECK_EVERY).await;
        }
    }

    /// Returns the newest state of a job that an operator may change now.
    async fn changeable_job(&self, name: &Name) -> Result<Job> {
        let node = self.node;
        node.partition_client().check_not_restoring()?;
        node.names()
            .catch_up(directory_of(name), node.config().call_deadline)
            .await
            .explained(node.runtime())?;

        // The directory may not have created the record yet, if this node has only just become ready.
        let declared = node.declarations().own().work.get(name).and_then(|work| work.job.clone());
        if let Some(job) = declared.filter(|_| node.names().table().job(name).is_none()) {
            self.order_job(name, JobOrder::Declare(job.form, job.times)).await?;
        }
        self.find_job(name)
    }

    fn find_job(&self, name: &Name) -> Result<Job> {
        let job = JobSurvey::new(self.node).describe(name);
        job.ok_or_else(|| Error::NotFound(format!("there is no job {name}; `tumen jobs` lists the jobs")))
    }

    async fn order_job(&self, name: &Name, order: JobOrder) -> Result<()> {
        jobs::send(self.node, name, order).await.explained(self.node.runtime())
    }
}

fn check_runnable(job: &Job) -> Result<()> {
    let name = &job.name;
    let (problem, advice) = match job.state {
        _ if job.form != JobForm::Scheduled => {
            ("has no schedule, and runs all the time", "to restart it, pause and resume it".to_owned())
        }
        JobState::Undeclared => ("is declared by no node", "deploy it first".to_owned()),
        JobState::Held => {
            ("is held with all background work", "run `tumen effects release` first".to_owned())
        }
        _ if job.is_paused => ("is paused", format!("run `tumen jobs resume {name}` first")),
        _ => return Ok(()),
    };
    Err(Error::invalid(format!("the job {name} {problem}; no run was requested; {advice}")))
}
