//! Fencing tokens: the right to write to one partition, valid until a newer token exists.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::ids::{Epoch, Generation, PartitionId};

/// The fencing token of a partition's primary. The fences of one partition are ordered, and the greater fence
/// always wins.
///
/// Send the fence with your writes to systems outside of tumen. Such a system should remember the greatest
/// fence that it has seen, and reject smaller ones. It is then safe from a stale primary that was suspended
/// while another node replaced it. (See Burrows' sequencers in Chubby, 2006, and Kleppmann's fencing tokens.)
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Fence {
    /// The cluster's generation. It increases only if an operator forces the cluster to continue without a
    /// quorum.
    pub generation: Generation,
    /// The partition's epoch. It increases each time the primary changes.
    pub epoch: Epoch,
    /// The partition. Fences of different partitions cannot be compared.
    pub partition: PartitionId,
}

impl Fence {
    /// The generation and the epoch as one number, which is greater for each later fence of the partition.
    pub fn rank(&self) -> u128 {
        u128::from(self.generation.0) << 64 | u128::from(self.epoch.0)
    }

    /// True if this fence invalidates `other`.
    pub fn supersedes(&self, other: &Self) -> bool {
        self.partition == other.partition && (self.generation, self.epoch) > (other.generation, other.epoch)
    }
}

impl fmt::Display for Fence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{}.{}", self.partition, self.generation, self.epoch)
    }
}
