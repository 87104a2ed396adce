//! Phase "fill": each replica without a place goes to the legal node that is furthest below its target.

use crate::assignment::balanced::draft::LayoutDraft;
use crate::assignment::balanced::underfilled::UnderfilledNodes;
use crate::random::mix;

/// Fills the holes in the order of the partitions. Replicas without a legal node are left to the next phases.
pub(super) fn fill(draft: &mut LayoutDraft<'_>) {
    let mut underfilled = UnderfilledNodes::of(draft);
    for partition in 0..draft.partitions {
        for _ in 0..draft.missing_replicas(partition) {
            if underfilled.is_empty() {
                return;
            }
            let salt = mix(u64::from(partition), draft.missing_replicas(partition) as u64);
            let ghost = (draft.ghosts.row(partition).iter().copied())
                .filter(|node| underfilled.free_capacity(*node) > 0 && draft.can_place(partition, *node))
                .max_by_key(|node| underfilled.free_capacity(*node));
            let legal = |node| draft.can_place(partition, node);
            let Some(node) = ghost.or_else(|| underfilled.pick(salt, usize::MAX, legal)) else { break };
            draft.place(partition, node);
            underfilled.record_replica(node);
        }
    }
}
