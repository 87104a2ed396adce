//! The state that an instance of a child shares with its supervisor. The order to stop is part of it, because a message would
//! wait behind the whole mailbox.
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
use tumen_core::names::FencingToken;
use tumen_core::names::children::running_children::ChildStartError;

use super::JobKind;
use super::offers::Offers;
use crate::supervision::Watched;

/// Time in which a moving child still begins waiting messages. The others return to their senders, for the next instance.
const BACKLOG_OF_MOVE_FOR: Duration = Duration::from_millis(100);
/// Time that a stopping node keeps for the report of a child's end.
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

/// The result of an instance, for its supervisor. An actor's own error is only text.
#[derive(Debug, Default)]
pub(crate) struct Outcome {
    /// Reason why it did not start.
    pub(crate) start_error: Option<ChildStartError>,
    /// Data for the next instance.
    pub(crate) handed: Bytes,
    /// True if an operator has ended it.
    pub(crate) is_restarted: bool,
    /// True if its failure passes on a refusal of tumen.
    pub(crate) is_refused: bool,
}

#[derive(Debug)]
pub(crate) struct ChildControl {
    pub(crate) watched: Watched,
    pub(crate) outcome: Mutex<Outcome>,
    /// Set once this node's table has had the claim of the instance.
    pub(crate) fence: OnceLock<FencingToken>,
    pub(crate) offers: Offers,
    /// Set by the order to stop: the time from which no handler begins.
    backlog_until: OnceLock<Instant>,
    node_deadline: NodeDeadline,
    /// Set if the child runs a job: the time for its function to return.
    job_stop_limit: Option<Duration>,
}

impl ChildControl {
    pub(crate) fn new(watched: Watched, node_deadline: NodeDeadline, job: Option<JobKind>) -> Self {
        Self {
            watched,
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
            // The last handler needs time too: if it is dropped, no hook runs.
            limit - limit / 4
        } else if self.offers.is_accepted() {
            // The next handler could be a long one.
            Duration::ZERO
        } else {
            BACKLOG_OF_MOVE_FOR.min(limit / 4)
        };
        self.backlog_until.get_or_init(|| now + backlog_for);
        self.watched.kill_at(now + limit);
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.backlog_until.get().is_some()
    }

    pub(super) fn may_begin_handler(&self) -> bool {
        self.backlog_until.get().is_none_or(|until| Instant::now() < *until) && !self.watched.is_replaced()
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
        self.watched.policy().stop_limit().min(self.node_deadline.time_left())
    }
}
