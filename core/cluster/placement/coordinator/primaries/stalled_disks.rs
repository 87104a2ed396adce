//! Nodes whose disk is stalled, or that are full. They keep their replicas and their lease, and other replicas become primary.

use std::borrow::Cow;
use std::collections::BTreeSet;

use crate::cluster::placement::snapshot::Snapshot;
use crate::ids::NodeName;

/// Removes the replicas on full nodes from a snapshot for choosing primaries, where the others are a write quorum.
pub(crate) fn without_full_nodes<'a>(
    full_nodes: &BTreeSet<NodeName>,
    mut snapshot: Cow<'a, Snapshot>,
) -> Cow<'a, Snapshot> {
    if full_nodes.is_empty() {
        return snapshot;
    }
    let serving = snapshot.members.iter().filter(|member| member.status.may_serve());
    let with_room: BTreeSet<NodeName> =
        serving.map(|member| member.name().clone()).filter(|node| !full_nodes.contains(node)).collect();
    for assignment in snapshot.to_mut().groups.iter_mut().flat_map(|group| &mut group.assignments) {
        let others = assignment.members.iter().filter(|replica| with_room.contains(&replica.node));
        if others.count() >= assignment.record().write_quorum() {
            assignment.members.retain(|replica| !full_nodes.contains(&replica.node));
        }
    }
    snapshot
}

/// Removes the replicas on stalled disks from a snapshot for choosing primaries, in each partition that can
/// continue without them.
pub(crate) fn without_stalled_disks<'a>(
    stalled_disks: &BTreeSet<NodeName>,
    mut snapshot: Cow<'a, Snapshot>,
) -> Cow<'a, Snapshot> {
    if stalled_disks.is_empty() {
        return snapshot;
    }
    for assignment in snapshot.to_mut().groups.iter_mut().flat_map(|group| &mut group.assignments) {
        let works = |node: &NodeName| !stalled_disks.contains(node);
        let working = assignment.members.iter().filter(|replica| works(&replica.node)).count();
        if 2 * working >= assignment.members.len() {
            assignment.members.retain(|replica| works(&replica.node));
        }
    }
    snapshot
}
