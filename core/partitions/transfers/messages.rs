//! Messages between nodes about state transfers and the comparison of replicas.

use serde::{Deserialize, Serialize};

use super::Handover;
use super::progress::Outgoing;
use crate::ids::{Generation, NodeName, PartitionId};
use crate::partitions::anti_entropy::{StateReply, StateRequest};
use crate::partitions::damage::{LostRows, RowsReply};
use crate::partitions::identity::LogPosition;
use crate::partitions::replica_check::{Found, Report};
use crate::partitions::replication::wire::StateSnapshotHeader;
use crate::table::KeyRange;

/// A request from node to node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReplicaRequest {
    /// Requests admission for a state snapshot. The sender writes the snapshot only after it was admitted. The reply is
    /// [`ReplicaRequestReply::Admission`].
    Admit(StateSnapshotHeader),
    /// Requests the list of transfers from and to the receiver. The reply is [`ReplicaRequestReply::Transfers`].
    ListTransfers,
    /// Requests a short pause in the application of this partition's log, and the present position. The reply is
    /// [`ReplicaRequestReply::AppliedThrough`].
    PauseApply(PartitionId),
    /// Requests the hash of the state at this position of the partition's log. An [`ReplicaRequest::PauseApply`] must
    /// precede it. The reply is [`ReplicaRequestReply::StateHash`].
    Hash {
        /// The partition.
        partition: PartitionId,
        /// The position.
        at: LogPosition,
    },
    /// Requests that the receiver updates and compares the replicas of all partitions that it leads. The reply is
    /// [`ReplicaRequestReply::Report`].
    FullSync,
    /// Same as [`ReplicaRequest::FullSync`], for one partition, if the receiver leads it.
    SyncPartition(PartitionId),
    /// Requests the progress of the transfers that the receiver sends.
    /// The reply is [`ReplicaRequestReply::Outgoing`].
    ListOutgoing,
    /// Requests which rows of this partition's table the receiver has.
    /// The reply is
    /// [`ReplicaRequestReply::Held`].
    HeldRows(PartitionId),
    /// No longer sent. It keeps the numbers of the later variants.
    DeleteDamaged(PartitionId),
    /// Requests the first rows of a range, for a repair.
    /// The reply is [`ReplicaRequestReply::Rows`].
    ReadRows {
        /// The partition.
        partition: PartitionId,
        /// The sender's generation. In another generation, the same positions mean other entries.
        generation: Generation,
        /// The keys.
        range: KeyRange,
    },
    /// Requests the damaged rows that the receiver can get from no replica.
    /// The reply is [`ReplicaRequestReply::LostRows`].
    LostRows {
        /// The partition.
        partition: PartitionId,
        /// True if an operator accepts the loss of these rows.
        #[serde(rename = "gives_up")]
        accepts_loss: bool,
    },
    /// Requests that the receiver quarantines a copy of its replica, because rows are about to be abandoned.
    /// The reply is
    /// [`ReplicaRequestReply::SetAside`].
    SetAside(PartitionId),
    /// Requests the replicas whose table files are damaged.
    /// The reply is
    /// [`ReplicaRequestReply::Damaged`].
    ListDamaged,
    /// Requests the state of a worker, or its hash. The reply is [`ReplicaRequestReply::WorkerState`].
    WorkerState(StateRequest),
}

/// A reply to a [`ReplicaRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReplicaRequestReply {
    /// Decision about a state snapshot.
    Admission(TransferDecision),
    /// Transfers from and to the replying node.
    Transfers(Vec<Shown>),
    /// Position up to which the log was applied. `None`: the node has no usable replica.
    AppliedThrough(Option<LogPosition>),
    /// Result for the requested position.
    StateHash(Found),
    /// Result of the comparison.
    Report(Report),
    /// Too many requests of this kind are running. Nothing was done.
    Busy,
    /// Progress of the transfers that the replying node sends, by receiver.
    Outgoing(Vec<(NodeName, Outgoing)>),
    /// The rows that the replying node has.
    Held(HeldRows),
    /// The reply to [`ReplicaRequest::DeleteDamaged`].
    Deleted(bool),
    /// The requested rows.
    Rows(RowsReply),
    /// The lost rows. `None`: the node has no damaged replica.
    LostRows(Option<LostRows>),
    /// `Ok`: the copy is durable, or the node has nothing to copy.
    SetAside(Result<(), String>),
    /// The partitions of the damaged replicas.
    Damaged(Vec<PartitionId>),
    /// The requested facts about the state of a worker.
    WorkerState(StateReply),
}

/// The rows of a table that a node need not receive.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeldRows {
    /// Position of the node's own table. `None` if changes can't be added to that table.
    pub applied: Option<LogPosition>,
    /// A transfer that was interrupted.
    pub interrupted: Option<InterruptedCopy>,
}

/// An interrupted transfer of a table, which can be resumed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct InterruptedCopy {
    /// Id of the transfer.
    pub id: u64,
    /// The last key that has arrived.
    pub last_key: Vec<u8>,
}

/// Opens the transfer of a state snapshot whose table is a stream of rows.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RowsHeader {
    /// Destination and position.
    pub snapshot: StateSnapshotHeader,
    /// Random id of the transfer. A resumed transfer keeps its id.
    pub copy: u64,
    /// The rows are the changes since this position. `None`: they are the whole table.
    pub since: Option<LogPosition>,
    /// The rows up to this key have arrived in an earlier transfer.
    pub after: Option<Vec<u8>>,
    /// Newest version of the key-value store.
    pub version: u64,
    /// Estimated length of what follows, before compression, in bytes.
    pub len: u64,
}

/// Decision about a state snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TransferDecision {
    /// The snapshot is admitted. Its place is reserved for a few seconds.
    Admitted,
    /// The limit of concurrent transfers to this node is reached. Retry later.
    Busy,
    /// The snapshot is useless: the replica that it is for no longer exists, or has sealed a newer primary's fence.
    Obsolete,
}

/// The progress of one partition transfer, as nodes report it to each other. It contains durations instead of
/// timestamps, because the nodes' clocks differ.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Shown {
    /// The transfer.
    pub handover: Handover,
    /// True if the transfer is still queued.
    pub waits: bool,
    /// Milliseconds since the request, or since the start on the receiving side.
    pub age_ms: u64,
    /// Number of bytes that were sent or have arrived.
    pub bytes_done: u64,
    /// Total number of bytes. `None` while the transfer waits, because the state snapshot is written when it starts.
    pub bytes_total: Option<u64>,
}
