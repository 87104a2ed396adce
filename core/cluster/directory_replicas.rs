//! The number of replicas of each name directory. It grows with the cluster as the voters do, so that names and children
//! survive the loss of as many nodes as the voters can.

use super::snapshot::GroupSpec;
use super::voters::VOTERS_MAX;
use crate::ids::GroupId;
use crate::names::DIRECTORY_REPLICAS;

/// Returns the number of replicas that a group should have if `holders` nodes can store them.
pub(super) fn wanted(group: GroupId, spec: &GroupSpec, holders: usize) -> u32 {
    match group {
        GroupId::Users => spec.replication,
        // Four nodes have three voters, which survive the loss of one voter and of the fourth node. So do four replicas.
        GroupId::Names => (holders.min(VOTERS_MAX) as u32).max(DIRECTORY_REPLICAS),
    }
}
