//! What a cluster would lose with a partition.

use serde::{Deserialize, Serialize};

/// Response to `GET /partitions/{id}/accept-loss`: what accepting the loss would keep and give up.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct LossPreview {
    /// Id of the partition.
    pub partition: String,
    /// What the partition lacks.
    pub state: LossState,
    /// The replicas with the newest log. A lost partition without any starts empty.
    pub continues_from: Vec<FoundReplica>,
    /// Further replicas, which have less and catch up.
    pub behind: Vec<FoundReplica>,
    /// Nodes whose counted replicas are given up, because they are away or have lost their data.
    pub given_up: Vec<String>,
    /// Nodes that are not present, and may have a better replica.
    pub absent: Vec<String>,
    /// Ranges of rows that are given up, because no replica can read them.
    pub given_up_rows: Vec<String>,
}

/// What a partition lacks whose loss can be accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum LossState {
    /// Too few counted replicas are left to know its last writes.
    Lost,
    /// It has all writes, and too few replicas for the next one.
    Stalled,
    /// No replica can read some of its rows.
    Damaged,
}

/// A replica on a present node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct FoundReplica {
    /// Name of the node.
    pub node: String,
    /// `true` if the replica counts for quorums.
    pub counted: bool,
    /// Epoch of its last log entry.
    pub epoch: u64,
    /// Sequence number of that entry.
    pub sequence: u64,
}
