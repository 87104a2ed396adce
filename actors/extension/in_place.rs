//! Tracks the attempts that finish on this node although their partitions move. The node's shutdown waits for them.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tokio_util::task::task_tracker::TaskTrackerToken;

use crate::alarm::LEASE_CHECK_EVERY;
use crate::cluster::LeaseGuard;
use crate::{task, watch};

/// Attempts are paused while there is no lease. A stopping node no longer waits for them once it has been without a
/// lease for this long.
const LEASE_RETURNS_WITHIN: Duration = Duration::from_secs(3);

/// The attempts of an extension that finish on this node although their partitions move.
#[derive(Debug, Default)]
pub struct InPlace {
    attempts: TaskTracker,
    /// When the attempts are aborted. `None` until the node begins to stop.
    deadline: watch::Sender<Option<Instant>>,
    /// Set once the stopping node has waited for its attempts.
    is_closed: AtomicBool,
    node_ended: CancellationToken,
}

impl InPlace {
    /// Called when the node begins to stop. No new attempt starts, and running attempts must finish by `deadline`.
    pub(crate) fn end_by(&self, deadline: Instant) {
        self.deadline.send_replace(Some(deadline));
    }

    /// Called after [`Self::wait`]. No other stopping node has to stay for these attempts any longer.
    pub(crate) fn close(&self) {
        self.is_closed.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::Relaxed)
    }

    /// Returns whether any attempt is running, or is still reporting its outcome to its primary.
    pub(crate) fn has_attempts(&self) -> bool {
        !self.attempts.is_empty()
    }

    /// Waits until the attempts have finished and their primaries have the outcomes.
    pub(crate) async fn wait(&self, lease_guard: &LeaseGuard, until: Instant) {
        if !self.attempts.is_empty() {
            tracing::info!(attempts = self.attempts.len(), "stopping, waiting for running effects");
        }
        while !self.attempts.is_empty()
            && Instant::now() < until
            && lease_guard.closed_for().is_none_or(|time| time < LEASE_RETURNS_WITHIN)
        {
            sleep(LEASE_CHECK_EVERY).await;
        }
    }

    /// Returns a future that never completes. Dropping it aborts the detached attempts.
    pub(crate) fn keep_alive(&self) -> impl Future<Output = ()> + Send + use<> {
        let guard = self.node_ended.clone().drop_guard();
        async move {
            let _guard = guard;
            std::future::pending::<()>().await;
        }
    }

    /// Counts an attempt for as long as the result lives.
    pub fn enter(&self) -> TaskTrackerToken {
        self.attempts.token()
    }

    /// Runs an attempt as a task of the node, which aborts the task when the node has stopped.
    pub fn spawn(&self, attempt: impl Future<Output = ()> + Send + 'static) {
        task::spawn(self.node_ended.clone().run_until_cancelled_owned(attempt));
    }

    /// Returns whether the node has begun to stop.
    pub fn is_stopping(&self) -> bool {
        self.deadline.borrow().is_some()
    }

    /// Waits until the node stops, and returns the time at which attempts are dropped.
    pub async fn deadline(&self) -> Instant {
        let mut changes = self.deadline.subscribe();
        loop {
            let known = *changes.borrow_and_update();
            if let Some(deadline) = known {
                return deadline;
            }
            // The sender lives as long as `self`.
            let _ = changes.changed().await;
        }
    }
}
