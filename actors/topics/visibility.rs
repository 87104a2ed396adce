//! Waits until the other nodes know this node's subscriptions and members.

use std::time::Duration;

use tokio::time::{Instant, timeout};
use tumen_core::cluster::placement::snapshot::Snapshot;
use tumen_core::ids::NodeName;

use super::Exchange;
use crate::cluster::snapshots::Snapshots;

/// Interval at which the members are checked again while a confirmation is missing, because a snapshot may have removed
/// a member.
const CHECK_EVERY: Duration = Duration::from_millis(50);

impl Exchange {
    /// Waits until each member that may serve knows all that this node has announced so far. Members without a session
    /// count too, because a node that has just started has no sessions yet.
    ///
    /// # Errors
    /// The members that did not confirm in time. The list is empty if this node has not joined a cluster.
    pub async fn await_visible(&self, snapshots: &Snapshots, within: Duration) -> Result<(), Vec<NodeName>> {
        let begun = Instant::now();
        let mut passed = self.shared.passed_barrier.subscribe();
        let barrier = self.set_barrier();

        loop {
            let snapshot = snapshots.newest().filter(|it| it.names(self.shared.transport.local()));
            let missing = snapshot.map(|snapshot| self.members_before(barrier, &snapshot));
            if missing.as_ref().is_some_and(Vec::is_empty) {
                return Ok(());
            }
            if begun.elapsed() >= within {
                return Err(missing.unwrap_or_default());
            }
            drop(timeout(CHECK_EVERY, passed.changed()).await);
        }
    }

    /// Returns a barrier that a node passes once it has all announcements so far.
    pub(super) fn set_barrier(&self) -> u64 {
        self.with_inner(|inner, deferred| {
            let (barrier, actions) = inner.logic.handle_barrier();
            self.perform(inner, actions, deferred);
            barrier
        })
    }

    fn members_before(&self, barrier: u64, snapshot: &Snapshot) -> Vec<NodeName> {
        let inner = self.shared.inner.lock();
        let serving = snapshot.members.iter().filter(|member| member.status.may_serve());
        let missing = serving.filter(|member| !inner.logic.has_passed(member.id(), barrier));
        missing.map(|member| member.name().clone()).collect()
    }
}
