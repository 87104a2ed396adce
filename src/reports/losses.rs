//! What a cluster would lose with a partition.

use serde::{Deserialize, Serialize};

/// Response to `GET /partitions/{id}/accept-loss`: which data would be kept and which would be discarded if
/// you accepted the loss.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct LossPreview {
    /// Id of the partition.
    pub partition: String,
    /// What the partition is missing.
    pub state: LossState,
    /// The replicas with the newest log. If a lost partition has no such replica, it starts empty.
    pub continues_from: Vec<FoundReplica>,
    /// Other replicas, which are behind and will catch up.
    pub behind: Vec<FoundReplica>,
    /// Nodes whose replicas count for quorums and would be abandoned, because the nodes are away or have lost
    /// their data.
    pub given_up: Vec<String>,
    /// Nodes that are currently absent, and that may have a better replica.
    pub absent: Vec<String>,
    /// Ranges of rows that would be discarded, because no replica can read them.
    pub given_up_rows: Vec<String>,
}

/// The state of a partition whose loss can be accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum LossState {
    /// Too few of the replicas that count for quorums are left to know the partition's last writes.
    Lost,
    /// The partition has all its writes, but too few replicas to accept another write.
    Stalled,
    /// Some of the partition's rows can't be read on any replica.
    Damaged,
}

/// A replica on a node that is currently present.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct FoundReplica {
    /// Name of the node.
    pub node: String,
    /// `true` if the replica counts for quorums.
    pub counted: bool,
    /// Epoch of the replica's last log entry.
    pub epoch: u64,
    /// Sequence number of that entry.
    pub sequence: u64,
}
