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

use crate::cluster::placement::snapshot::Snapshot;
use crate::ids::{NodeName, PartitionId};

/// Partitions and members whose replica cannot be read there.
pub type UnreadableReplicas = BTreeSet<(PartitionId, NodeName)>;

/// Removes the replicas that cannot be read from a snapshot for choosing primaries, unless a partition has no others.
pub(crate) fn without_unreadable<'a>(
    unreadable: &UnreadableReplicas,
    snapshot: &'a Snapshot,
) -> Cow<'a, Snapshot> {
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
