//! Remembers the workers that failed to start on this node. The leader reads the node's report, to move their
//! partitions to nodes where they can run.
//!
//! ```text
//!  New ─▶ Lasting ─ the leader moves the partition ─▶ Moved ─ pause ─▶ trial: the leader returns one partition
//!   ▲                                                                     │
//!   └──────────── it fails again, and the pause doubles ──────────────────┴─ it starts: the node gets its share again
//! ```
//!
//! Only a primary may start a worker. So the only way to learn that a node has recovered is a *trial*, in which the
//! node gets one partition back. The node itself keeps this state, so it survives a change of leader and is cleared by
//! a restart.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::SortedMap;
use crate::ids::{Kind, NodeBoot};
use crate::sorting::{CollectOrdered, SharedSort};
use crate::time::MonotonicTime;

/// Time for the other nodes to report a failure that occurs on all of them. No partition moves before this time has
/// passed.
const LASTING_AFTER: Duration = Duration::from_millis(750);
/// Pause before the first trial.
const FIRST_PAUSE: Duration = Duration::from_secs(10);
/// Longest pause between two trials.
const LONGEST_PAUSE: Duration = Duration::from_secs(120);
/// Time after which a node forgets its failures if it didn't get the partition for its trial, for example because it is
/// drained.
const TRIAL_WITHIN: Duration = Duration::from_secs(600);
/// Time without a failure after which the pause is reset to its first length.
const FORGIVEN_AFTER: Duration = Duration::from_secs(600);
/// Maximum number of workers in a report, which must fit into one message.
const REPORTED_MAX: usize = 4096;

/// The worker of one kind in one of the users' partitions.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct WorkerId {
    /// Its kind.
    pub kind: Kind,
    /// Index of its partition.
    pub partition: u32,
}

/// State of a failure on one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum FailureStage {
    /// The worker keeps failing, and its partition should move.
    Lasting,
    /// The worker has just begun to fail.
    New,
    /// The partition has another primary.
    Moved,
}

/// One node's report.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailedStartsReport {
    /// The workers that didn't start.
    pub workers: BTreeMap<WorkerId, FailureStage>,
    /// The partition that the node requests for a trial.
    pub trial: Option<u32>,
}

impl FailedStartsReport {
    /// Returns whether a worker fails to start on this node at present, so that it runs nowhere.
    pub fn has_worker_down(&self) -> bool {
        self.workers.values().any(|stage| *stage != FailureStage::Moved)
    }
}

/// The reports of all nodes that have failures.
pub type Reports = BTreeMap<NodeBoot, FailedStartsReport>;

/// State of a worker whose start isn't failing here at present.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Whereabouts {
    /// It has started on this node.
    Running,
    /// This node is the worker's primary, and is starting the worker or releasing its partition.
    Undecided,
    /// This node isn't the worker's primary.
    Elsewhere,
}

/// The failures on one node.
#[derive(Debug, Default)]
pub struct FailedStarts {
    failures: SortedMap<WorkerId, Failure>,
    trial: Option<Trial>,
    /// Number of recent trials.
    trials: u32,
    last_failure_at: Option<MonotonicTime>,
    is_trial_requested: bool,
}

#[derive(Clone, Copy, Debug)]
struct Failure {
    stage: FailureStage,
    began_at: MonotonicTime,
    /// Last time at which the worker failed on any node.
    seen_at: MonotonicTime,
}

#[derive(Clone, Copy, Debug)]
struct Trial {
    partition: u32,
    ends_at: MonotonicTime,
}

impl FailedStarts {
    /// Runs one check. `failing` are the workers whose starts fail here now, and `others` the reports of the other nodes.
    pub fn handle_check(
        &mut self,
        now: MonotonicTime,
        failing: &BTreeSet<WorkerId>,
        whereabouts: impl Fn(&WorkerId) -> Whereabouts,
        others: &Reports,
    ) {
        self.record(now, failing, others);
        self.forget_cured(now, failing, whereabouts);
        self.end_trial(now, failing);
        self.begin_trial(now);
    }

    /// An operator requests the next trial without the remaining pause.
    pub const fn handle_trial_request(&mut self) {
        self.is_trial_requested = true;
    }

    /// The report for the leader. Present failures come first, so that all partitions move in turn.
    pub fn report(&self) -> FailedStartsReport {
        let mut workers: Vec<_> =
            self.failures.iter().map(|(worker, failure)| (worker.clone(), failure.stage)).collect();
        workers.shared_sort_by_key(|(_, stage)| *stage);
        workers.truncate(REPORTED_MAX);
        FailedStartsReport {
            workers: workers.into_iter().collect_map(),
            trial: self.trial.map(|trial| trial.partition),
        }
    }

    /// The kinds whose partitions have left this node.
    pub fn moved_kinds(&self) -> BTreeSet<&Kind> {
        let moved = self.failures.iter().filter(|(_, failure)| failure.stage == FailureStage::Moved);
        moved.map(|(worker, _)| &worker.kind).collect_set()
    }

    fn record(&mut self, now: MonotonicTime, failing: &BTreeSet<WorkerId>, others: &Reports) {
        if self.last_failure_at.take_if(|at| now.since(*at) >= FORGIVEN_AFTER).is_some() {
            self.trials = 0;
        }
        for worker in failing {
            let new = Failure { stage: FailureStage::New, began_at: now, seen_at: now };
            let failure = self.failures.entry(worker.clone()).or_insert(new);
            failure.seen_at = now;
            if now.since(failure.began_at) >= LASTING_AFTER {
                failure.stage = FailureStage::Lasting;
            }
            self.last_failure_at = Some(now);
        }
        for (worker, stage) in others.values().flat_map(|report| &report.workers) {
            if *stage != FailureStage::Moved
                && let Some(failure) = self.failures.get_mut(worker)
            {
                failure.seen_at = now;
            }
        }
    }

    fn forget_cured(
        &mut self,
        now: MonotonicTime,
        failing: &BTreeSet<WorkerId>,
        whereabouts: impl Fn(&WorkerId) -> Whereabouts,
    ) {
        let mut cured = BTreeSet::new();
        self.failures.retain(|worker, failure| {
            match whereabouts(worker) {
                _ if failing.contains(worker) => {}
                Whereabouts::Undecided => {}
                Whereabouts::Elsewhere => failure.stage = FailureStage::Moved,
                Whereabouts::Running => {
                    cured.insert(worker.kind.clone());
                    return false;
                }
            }
            true
        });
        // A worker that still fails somewhere is remembered, or its partition would come back.
        self.failures.retain(|worker, failure| !cured.contains(&worker.kind) || failure.seen_at == now);
    }

    fn end_trial(&mut self, now: MonotonicTime, failing: &BTreeSet<WorkerId>) {
        let Some(trial) = self.trial else { return };
        let is_tried = |worker: &WorkerId| worker.partition == trial.partition;
        if now >= trial.ends_at {
            self.failures.retain(|_, failure| failure.seen_at == now);
            self.trial = None;
        } else if failing.iter().any(is_tried) {
            // The next pause applies to all partitions. Otherwise they would be tried one after the other.
            self.failures.values_mut().for_each(|failure| failure.seen_at = now);
            self.trial = None;
        } else if !self.failures.keys().any(is_tried) {
            self.trial = None;
        }
    }

    fn begin_trial(&mut self, now: MonotonicTime) {
        let is_requested = std::mem::take(&mut self.is_trial_requested);
        let pause = FIRST_PAUSE.saturating_mul(2_u32.saturating_pow(self.trials)).min(LONGEST_PAUSE);
        // A worker that also fails on its new primary is never due for a trial, so its partition doesn't move in
        // circles.
        let is_due = |failure: &Failure| {
            failure.stage == FailureStage::Moved && (is_requested || now.since(failure.seen_at) >= pause)
        };
        if self.trial.is_none()
            && let Some((worker, _)) = self.failures.iter().find(|(_, failure)| is_due(failure))
        {
            self.trial = Some(Trial { partition: worker.partition, ends_at: now + TRIAL_WITHIN });
            self.trials = self.trials.saturating_add(1);
        }
    }
}
