//! The attempts of one node that finish in place. Its stop waits for them.

use std::time::Duration;

use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tokio_util::task::task_tracker::TaskTrackerToken;

use crate::alarm::LEASE_CHECK_EVERY;
use crate::cluster::LeaseGuard;
use crate::{task, watch};

/// Attempts pause without a lease. A stopping node that had none for this long no longer waits for them.
const LEASE_RETURNS_WITHIN: Duration = Duration::from_secs(3);

/// See the module.
#[derive(Debug, Default)]
pub struct InPlace {
    attempts: TaskTracker,
    /// Time at which they are dropped. `None` until the node stops.
    deadline: watch::Sender<Option<Instant>>,
    node_ended: CancellationToken,
}

impl InPlace {
    /// The node stops. No further attempt begins, and the running ones end by this time.
    pub(crate) fn end_by(&self, deadline: Instant) {
        self.deadline.send_replace(Some(deadline));
    }

    /// Returns whether any attempt runs, or its outcome is on the way to its primary.
    pub(crate) fn has_attempts(&self) -> bool {
        !self.attempts.is_empty()
    }

    /// Waits until the attempts have ended and their primaries have the outcomes.
    pub(crate) async fn wait(&self, lease_guard: &LeaseGuard, until: Instant) {
        if !self.attempts.is_empty() {
            tracing::info!(
                attempts = self.attempts.len(),
                "stopping, waiting for effects that finish in place"
            );
        }
        while !self.attempts.is_empty()
            && Instant::now() < until
            && lease_guard.closed_for().is_none_or(|time| time < LEASE_RETURNS_WITHIN)
        {
            sleep(LEASE_CHECK_EVERY).await;
        }
    }

    /// Returns a future that never ends. Dropping it drops the detached attempts.
    pub(crate) fn keep_alive(&self) -> impl Future<Output = ()> + Send + use<> {
        let guard = self.node_ended.clone().drop_guard();
        async move {
            let _guard = guard;
            std::future::pending::<()>().await;
        }
    }

    /// Counts an attempt for as long as the result lives.
    pub(crate) fn enter(&self) -> TaskTrackerToken {
        self.attempts.token()
    }

    pub(crate) fn spawn(&self, attempt: impl Future<Output = ()> + Send + 'static) {
        task::spawn(self.node_ended.clone().run_until_cancelled_owned(attempt));
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.deadline.borrow().is_some()
    }

    /// Waits until the node stops, and returns the time at which attempts are dropped.
    pub(crate) async fn deadline(&self) -> Instant {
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
