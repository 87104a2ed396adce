//! State of one partition as its primary knows it, for display.

use serde::{Deserialize, Serialize};

use super::{Record, ReplicaId};

/// A primary's report about its partition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PrimaryReport {
    /// State of the partition.
    pub state: PartitionState,
    /// Replica set, as far as the primary knows.
    pub record: Record,
    /// Write quorum W: number of members that must hold a write.
    pub write_quorum: usize,
    /// Seal quorum S: number of members that must respond to a new primary.
    pub seal_quorum: usize,
    /// The members of the replica set.
    pub copies: Vec<CopyReport>,
}

/// State of a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum PartitionState {
    /// The primary waits for other replicas before it serves, and enough of them may still respond.
    Opening,
    /// The partition is served.
    Serving,
    /// The primary has all entries, but no write is acknowledged, because fewer than W members are available.
    Stalled,
    /// The primary releases the partition.
    Releasing,
    /// Fewer members remain than a new primary needs, and no available node can change that.
    Lost,
}

/// One member of the replica set.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyReport {
    /// Id of the replica.
    pub id: ReplicaId,
    /// State of the replica.
    pub state: CopyState,
    /// Sequence number up to which it certainly has the log. If the partition is not open, the one that it reported.
    pub sequence: Option<u64>,
}

/// State of a member, as far as the primary knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum CopyState {
    /// The replica has responded.
    Here,
    /// The replica's node is available, but has not responded yet.
    Awaited,
    /// Its node is not available.
    Away,
    /// The replica's node responded with another store id, so some or all of the replica's data is lost.
    Gone,
}
