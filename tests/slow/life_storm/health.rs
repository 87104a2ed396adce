//! Health never stays `healthy` while calls keep failing, and is `healthy` again afterwards.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::sleep;
use tumen::health::Status;
use tumen::prelude::*;
use tumen::testing::Injection;

use super::Life;
use super::application::Cache;
use super::clients::Target;
use super::model::{Model, model};
use super::promises::Verdict;
use super::rest::within;
use crate::SECOND;

/// Calls keep failing once this many have failed in a row, over [`SHOWS_WITHIN`] or more.
const FAILURES_MIN: u32 = 5;
const SHOWS_WITHIN: Duration = Duration::from_secs(5);
/// A longer pause between two failures begins a new run.
const GAP_MAX: Duration = Duration::from_secs(3);
const RETURNS_WITHIN: Duration = Duration::from_secs(10);

/// The reasons that rightly outlast their step: notices of losses and risks, and what waits for time or for an operator.
const NOTICES: [&str; 6] = [
    "arbiter_takeover",
    "arbiter_former_copy",
    "arbiter_data_at_risk",
    "arbiter_went_back",
    "writes_maybe_lost",
    "failback_paused",
];

/// The present runs of failures, by calling node and target.
pub(super) type Failures = BTreeMap<String, Run>;

#[derive(Debug)]
pub(super) struct Run {
    count: u32,
    first: Duration,
    last: Duration,
}

impl Life {
    /// Checks the health of a node whose call has just completed.
    pub(super) fn check_health(&self, node: &Node, target: Target, sent_at: Duration, sent: &Result<()>) {
        let reasons = &node.health().reasons;
        assert!(
            reasons.iter().all(|it| it.code() != "work_failing"),
            "the application is correct: {reasons:?}"
        );

        let client = format!("{target:?} through {}", node.name());
        let mut failures = self.failures.borrow_mut();
        let previous = failures.remove(&client).filter(|run| sent_at <= run.last + GAP_MAX);
        let Err(err) = sent else { return };
        if matches!(err, Error::NotFound(_)) || node.not_ready().is_some() {
            return;
        }

        let now = self.begun.elapsed();
        let mut run = previous.unwrap_or(Run { count: 0, first: sent_at, last: now });
        run.count += 1;
        run.last = now;
        if run.count >= FAILURES_MIN && now - run.first >= SHOWS_WITHIN {
            assert_ne!(node.health().status, Status::Healthy, "{client} keeps failing: {run:?}: {err}");
        }
        failures.insert(client, run);
    }

    pub(super) async fn health_returns(&self) -> Verdict {
        within(RETURNS_WITHIN, async || self.has_no_reason(|code| code == "calls_failing")).await
    }

    /// Ends a life with a fault that no other reason of health names: a worker is slower than its callers allow.
    pub(super) async fn live_through_unknown_fault(&self) {
        let node = self.cluster.any_node();
        let fault = self.cluster.inject(Injection::slow(SECOND / 4).kind("cache"));
        for _ in 0..10 {
            let cache = node.worker::<Cache>("cache").within(SECOND / 10);
            cache.note(model(Model::next_stamp)).await.unwrap_err();
            sleep(SECOND * 4 / 10).await;
        }
        for node in self.cluster.ready_nodes() {
            let reasons = &node.health().reasons;
            assert!(reasons.iter().any(|it| it.code() == "calls_failing"), "{}: {reasons:?}", node.name());
        }

        fault.end();
        self.health_returns().await.unwrap();
        within(90 * SECOND, async || self.has_no_reason(|code| !NOTICES.contains(&code))).await.unwrap();
    }

    fn has_no_reason(&self, is_wrong: fn(&str) -> bool) -> Verdict {
        for node in self.cluster.ready_nodes() {
            if let Some(reason) = node.health().reasons.iter().find(|it| is_wrong(it.code())) {
                return Err(format!("{} still reports {}: {reason}", node.name(), reason.code()));
            }
        }
        Ok(())
    }
}
