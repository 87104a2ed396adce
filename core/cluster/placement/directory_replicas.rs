//! The replicas of each name directory: on every node of a small cluster, and on the voters of a larger one. So names and
//! children survive every loss of nodes that the voters survive.

use super::snapshot::{GroupPlan, GroupSpec, Snapshot};
use crate::cluster::consensus::voters::VOTERS_MAX;
use crate::cluster::membership::member::Member;
use crate::ids::GroupId;

/// Wanted number of replicas of each directory in a cluster of up to three nodes. A larger one has up to five.
pub const DIRECTORY_REPLICAS: u32 = 3;

/// Returns the number of replicas that a group should have if `holders` nodes can store them.
pub(crate) fn wanted(group: GroupId, spec: &GroupSpec, holders: usize) -> u32 {
    match group {
        GroupId::Users => spec.replication,
        // Four nodes have three voters, which survive the loss of one voter and of the fourth node. So do four replicas.
        GroupId::Names => (holders.min(VOTERS_MAX) as u32).max(DIRECTORY_REPLICAS),
    }
}

/// Returns whether a group's replicas belong on the voters only.
pub(crate) fn follow_voters(group: GroupId, spec: &GroupSpec) -> bool {
    group == GroupId::Names && spec.replication as usize == VOTERS_MAX
}

/// Returns the number of a group's replicas that a snapshot wants on a member.
pub(crate) fn held_by(snapshot: &Snapshot, group: &GroupPlan, member: &Member) -> usize {
    let replicas = group.assignments.iter().flat_map(|assignment| &assignment.copies);
    replicas.filter(|at| snapshot.members[**at as usize].name() == member.name()).count()
}
