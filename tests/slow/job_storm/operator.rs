//! The operator's part in the storm of jobs.

use std::cell::RefCell;
use std::convert::Infallible;
use std::ops::Range;

use tokio::time::sleep;
use tumen::tasks::{JobForm, JobState, RunOutcome};
use tumen::testing::TestCluster;

use crate::SECOND;

#[derive(Default)]
pub(super) struct Operator {
    /// The due times for which the history has given a final reason.
    explained: RefCell<Vec<Range<u64>>>,
}

impl Operator {
    /// Reads the history more often than its ten entries change.
    pub(super) async fn watch_history(&self, cluster: &TestCluster) -> Infallible {
        loop {
            sleep(SECOND).await;
            let job = cluster.ready_nodes().into_iter().find_map(|node| node.admin().job("job"));
            for run in job.into_iter().flat_map(|job| job.history) {
                let Some(due) = run.due_ms else { continue };
                let times = due..run.replaced_by_ms.unwrap_or(due + 1);
                let is_final =
                    matches!(run.outcome, RunOutcome::GivenUp | RunOutcome::Missed | RunOutcome::Skipped);
                if is_final && !self.explained.borrow().contains(&times) {
                    self.explained.borrow_mut().push(times);
                }
            }
        }
    }

    pub(super) fn has_seen_reason(&self, due: u64) -> bool {
        self.explained.borrow().iter().any(|times| times.contains(&due))
    }

    /// Returns the due time of the oldest run that has not finished.
    pub(super) fn last_due(&self, cluster: &TestCluster) -> Option<u64> {
        cluster.any_node().admin().job("job")?.due_ms
    }

    /// Returns whether the job is paused afterwards.
    pub(super) async fn set_paused(&self, cluster: &TestCluster, is_paused: bool) -> bool {
        let node = cluster.any_node();
        let admin = node.admin();
        let job = if is_paused { admin.pause_job("job").await } else { admin.resume_job("job").await };
        job.unwrap().is_paused
    }

    /// Pauses or resumes the job with the commands for its singleton or its set. Returns whether it is paused afterwards.
    pub(super) async fn toggle_in_other_ways(&self, cluster: &TestCluster, is_paused: bool) -> bool {
        let node = cluster.any_node();
        let admin = node.admin();
        let job = admin.job("job").unwrap();
        match (job.form, is_paused) {
            // Stopping a singleton that no member declares would delete it.
            _ if job.state == JobState::Undeclared => return is_paused,
            (JobForm::Sharded, false) => drop(admin.pause_shards("job").await.unwrap()),
            (JobForm::Sharded, true) => drop(admin.resume_shards("job").await.unwrap()),
            (_, false) => node.terminate_child("job").await.unwrap(),
            (_, true) => admin.resume_singleton("job").await.unwrap(),
        }
        !is_paused
    }

    pub(super) async fn request_run(&self, cluster: &TestCluster) {
        if let Err(error) = cluster.any_node().admin().run_job("job").await {
            assert!(error.to_string().contains("no run was requested"), "{error}");
        }
    }
}
