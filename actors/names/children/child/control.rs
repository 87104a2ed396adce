//! The state that a child's instance shares with its supervisor. It includes the stop command, because a message would
//! have to wait behind the whole mailbox.
//!
//! ```text
//!  order ─▶ waiting messages ─▶ the last handler ends, or is dropped ─▶ on_handover ─▶ on_stop ─▶ report
//!           └──────────────── stop limit ─────────────────────────┘    stop limit     stop limit
//! ```

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::time::Instant;
use tumen_core::names::children::running_children::ChildStartError;
use tumen_core::names::{FencingToken, Name};

use super::JobKind;
use super::offers::Offers;
use crate::supervision::SupervisedInstance;
use crate::supervision::jobs::JobInstance;

/// A moving child keeps starting queued messages for this long. The rest are returned to their senders, which pass them
/// to the next instance.
const BACKLOG_OF_MOVE_FOR: Duration = Duration::from_millis(100);
/// Time that a stopping node reserves for reporting a child's exit.
const REPORT_WITHIN: Duration = Duration::from_millis(250);

/// The time at which a stopping node stops waiting for its children.
#[derive(Clone, Debug, Default)]
pub(crate) struct NodeDeadline(Arc<OnceLock<Instant>>);

impl NodeDeadline {
    pub(crate) fn set(&self, until: Instant) {
        self.0.get_or_init(|| until);
    }

    fn time_left(&self) -> Duration {
        let Some(until) = self.0.get() else { return Duration::MAX };
        let left = until.saturating_duration_since(Instant::now());
        left - REPORT_WITHIN.min(left / 2)
    }
}

/// The result of an instance, for its supervisor. It is shared here because ractor passes an actor's error only as
/// text.
#[derive(Debug, Default)]
pub(crate) struct InstanceOutcome {
    /// Reason why it did not start.
    pub(crate) start_error: Option<ChildStartError>,
    /// Data for the next instance.
    pub(crate) handover_state: Bytes,
    /// True if an operator has restarted the instance.
    pub(crate) is_restarted: bool,
    /// True if the failure only passes on a rejection by tumen.
    pub(crate) is_rejected: bool,
}

#[derive(Debug)]
pub(crate) struct ChildControl {
    pub(crate) supervised: SupervisedInstance,
    pub(crate) outcome: Mutex<InstanceOutcome>,
    /// Set once the instance's claim has appeared in this node's name table.
    pub(crate) fence: OnceLock<FencingToken>,
    pub(crate) offers: Offers,
    /// Set by the stop command. No handler starts after this time.
    backlog_until: OnceLock<Instant>,
    node_deadline: NodeDeadline,
    /// Set if the child runs a job: the time for its function to return.
    job_stop_limit: Option<Duration>,
    pub(crate) job: Option<JobInstance>,
}

impl Drop for ChildControl {
    fn drop(&mut self) {
        self.job.iter().for_each(JobInstance::handle_exited);
    }
}

impl ChildControl {
    pub(crate) fn new(
        name: &Name,
        supervised: SupervisedInstance,
        node_deadline: NodeDeadline,
        job: Option<JobKind>,
    ) -> Self {
        Self {
            job: job.map(|_| supervised.actor_tracker().jobs().add(name.clone(), supervised.clone())),
            supervised,
            outcome: Mutex::default(),
            fence: OnceLock::new(),
            offers: Offers::default(),
            backlog_until: OnceLock::new(),
            node_deadline,
            job_stop_limit: job.map(|job| job.stop_within),
        }
    }

    /// Raises the stop signal, and limits the time of the handlers.
    pub(crate) fn order_stop(&self, moves: bool) {
        let now = Instant::now();
        let limit = self.stop_limit();
        let backlog_for = if !moves {
            // Leave a quarter of the time for the last handler. If that handler is aborted, no hook runs.
            limit - limit / 4
        } else if self.offers.is_accepted() {
            // An optional move starts no further handler, because the next one could take long.
            Duration::ZERO
        } else {
            BACKLOG_OF_MOVE_FOR.min(limit / 4)
        };
        self.backlog_until.get_or_init(|| now + backlog_for);
        self.supervised.kill_at(now + limit);
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.backlog_until.get().is_some()
    }

    pub(super) fn is_node_stopping(&self) -> bool {
        self.node_deadline.0.get().is_some()
    }

    pub(super) fn may_begin_handler(&self) -> bool {
        self.backlog_until.get().is_none_or(|until| Instant::now() < *until) && !self.supervised.is_replaced()
    }

    /// Time for the tasks to return, from now on.
    pub(super) fn task_limit(&self) -> Duration {
        match self.job_stop_limit {
            // A job has no handlers or hooks, so a stopping node needs the last quarter only for its own handover.
            Some(limit) => limit.min(self.node_deadline.time_left() / 4 * 3),
            None => self.stop_limit() / 2,
        }
    }

    /// Time for a step of the stop that begins now.
    pub(super) fn stop_limit(&self) -> Duration {
        self.supervised.policy().stop_limit().min(self.node_deadline.time_left())
    }
}
