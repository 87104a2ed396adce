//! The rebalance follow-up, the second step of a rebalance. It moves primaries to new replicas once these are in sync.
//!
//! ```text
//!  snapshot ─▶ replicas are built ─▶ steps: they are in sync ─┬─ all of them ───────▶ follow-up ─▶ primaries move
//!                                                             └─ some, for a while ─▶ follow-up
//! ```
//!
//! The follow-up balances the primaries if the first snapshot balanced. Otherwise it only completes the replacements
//! that the first snapshot began.

use std::time::Duration;

use crate::cluster::placement::snapshot::Snapshot;
use crate::time::MonotonicTime;

/// Time that the first in-sync replicas wait for the others, so that one snapshot moves many primaries.
const BATCH_DELAY: Duration = Duration::from_secs(1);

/// State of the rebalance follow-up: whether it is needed, and since when some new replicas are in sync.
#[derive(Debug, Default)]
pub(crate) struct RebalanceFollowUp {
    is_needed: bool,
    /// True if the follow-up balances.
    balances: bool,
    in_sync_since: Option<MonotonicTime>,
}

impl RebalanceFollowUp {
    /// A snapshot that places replicas is being made, and needs a follow-up.
    pub(crate) const fn schedule(&mut self, balancing: bool) {
        self.is_needed = true;
        self.balances |= balancing;
        self.in_sync_since = None;
    }

    /// A move that had to wait may be possible now.
    pub(crate) fn repeat(&mut self, now: MonotonicTime, balancing: bool) {
        self.is_needed = true;
        self.balances |= balancing;
        self.handle_replicas_in_sync(now);
    }

    /// A node that was full or had a stalled disk has recovered, and should receive its share of the primaries again.
    pub(crate) fn handle_recovery(&mut self, now: MonotonicTime) {
        self.schedule(true);
        self.handle_replicas_in_sync(now);
    }

    /// New replicas are in sync, or a new leader checks for itself.
    pub(crate) fn handle_replicas_in_sync(&mut self, now: MonotonicTime) {
        self.in_sync_since = self.in_sync_since.or(Some(now));
    }

    /// A new leader continues the previous leader's follow-up.
    pub(crate) fn handle_elected(&mut self, now: MonotonicTime, balances: bool) {
        *self = Self { is_needed: true, balances, in_sync_since: Some(now) };
    }

    /// Completes a one-time rebalance once all replicas of its snapshot are in sync. Replicas that come into sync later
    /// cause no follow-up.
    pub(crate) fn end_once_settled(&mut self, snapshot: &Snapshot) {
        self.is_needed = !self.is_settled(snapshot);
        self.balances &= self.is_needed;
    }

    /// Returns whether the follow-up balances.
    pub(crate) const fn balances(&self) -> bool {
        self.balances
    }

    /// Returns whether the follow-up is due.
    pub(crate) fn is_due(&self, now: MonotonicTime, snapshot: &Snapshot) -> bool {
        self.is_needed
            && self.in_sync_since.is_some_and(|since| now >= since + BATCH_DELAY || is_complete(snapshot))
    }

    /// Returns whether no follow-up is pending.
    pub(crate) fn is_settled(&self, snapshot: &Snapshot) -> bool {
        !self.is_needed || (self.in_sync_since.is_none() && is_complete(snapshot))
    }

    /// Time at which the follow-up is due, if no event comes first.
    pub(crate) fn due_at(&self) -> Option<MonotonicTime> {
        if !self.is_needed {
            return None;
        }
        self.in_sync_since.map(|since| since + BATCH_DELAY)
    }
}

/// Returns whether every planned replica on a present member is in sync.
fn is_complete(snapshot: &Snapshot) -> bool {
    snapshot.groups.iter().filter(|group| group.spec.replicated).all(|group| {
        group.assignments.iter().all(|assignment| {
            let wanted = assignment.copies.iter().map(|at| &snapshot.members[*at as usize]);
            wanted
                .filter(|member| member.status.may_serve())
                .all(|member| assignment.is_in_sync(member.name()))
        })
    })
}
