//! Replicas that their node's program cannot read, because another version of the application wrote them.
//!
//! ```text
//!  node: "I cannot read partition 3" ─▶ can another in-sync replica be read? ─ yes ─▶ it becomes primary
//!                                                                            └ no ──▶ nothing moves, no data is lost
//! ```
//!
//! Such a replica keeps the bytes of log and state, and acknowledges entries, so written data stays as safe as before. It
//! cannot serve, so it becomes primary only if no other replica could serve either.

use std::borrow::Cow;
use std::collections::BTreeSet;

use super::{Coordinator, Effect, LeaderTerm, Now, PendingDraft};
use crate::cluster::draft::Draft;
use crate::cluster::snapshot::Snapshot;
use crate::ids::{NodeName, PartitionId};

/// Partitions and members whose replica cannot be read there.
pub type UnreadableReplicas = BTreeSet<(PartitionId, NodeName)>;

impl Coordinator {
    /// Replaces the list of replicas that cannot be read.
    pub fn handle_unreadable(&mut self, now: Now, unreadable: UnreadableReplicas) -> Vec<Effect> {
        if self.unreadable == unreadable {
            return Vec::new();
        }
        self.unreadable = unreadable;
        self.checked_for_unreadable = None;
        self.decide(now)
    }

    /// Returns the snapshot for choosing primaries: without replicas that cannot be read, unless a partition has no others.
    pub(super) fn readable_snapshot<'a>(&self, snapshot: &'a Snapshot) -> Cow<'a, Snapshot> {
        self.without_full_nodes(self.without_stalled_disks(without_unreadable(&self.unreadable, snapshot)))
    }

    /// Moves partitions away from primaries that cannot read them, if another in-sync replica can be read.
    pub(super) fn replace_unreadable_primaries(
        &mut self,
        now: Now,
        leading: LeaderTerm,
        snapshot: &Snapshot,
    ) -> Vec<Effect> {
        let checked = self.checked_for_unreadable == Some(snapshot.order());
        let all_may_lead =
            self.unreadable.is_empty() && self.stalled_disks.is_empty() && self.full_nodes.is_empty();
        if all_may_lead || checked || now.moment < self.planning_paused_until {
            return Vec::new();
        }
        let mut draft = Draft::new(snapshot, snapshot.members.clone());
        self.promote(&mut draft, snapshot, |_| true);
        if draft.matches(snapshot) {
            self.checked_for_unreadable = Some(snapshot.order());
            return Vec::new();
        }
        let unreleased = self.still_serving(now.moment, draft.handovers(snapshot));
        let deadline = now.moment + self.config.release_within;
        self.pending_draft =
            Some(PendingDraft { draft, unreleased, interim_at: None, requested_at: now.moment, deadline });
        let mut effects = self.request_releases();
        effects.extend(self.advance_draft(now, leading, snapshot));
        effects
    }
}

fn without_unreadable<'a>(unreadable: &UnreadableReplicas, snapshot: &'a Snapshot) -> Cow<'a, Snapshot> {
    if unreadable.is_empty() {
        return Cow::Borrowed(snapshot);
    }
    let mut readable = snapshot.clone();
    for group in &mut readable.groups {
        for (index, assignment) in (0..).zip(&mut group.assignments) {
            let partition = PartitionId { group: group.id, index };
            let can_read = |node: &NodeName| !unreadable.contains(&(partition, node.clone()));
            if assignment.members.iter().any(|replica| can_read(&replica.node)) {
                assignment.members.retain(|replica| can_read(&replica.node));
            }
        }
    }
    Cow::Owned(readable)
}
