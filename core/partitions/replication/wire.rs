//! Messages between a primary and the replicas of its partition.
//!
//! Every message begins with the fence of the requesting primary, whose partition selects the replica. State snapshots
//! are sent in chunks on a connection of their own. The state machine receives the header once all chunks of a snapshot
//! have arrived.

use serde::{Deserialize, Serialize};

use super::{LogPosition, ReplicaId, ReplicatedEntry};
use crate::ids::StoreId;
use crate::partitions::fence::Fence;

/// A request from a primary to one node's replica.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Request<E> {
    /// Accept nothing from older epochs any longer, and report the log. The reply is [`Reply::Sealed`].
    Seal {
        /// Fence of the new primary.
        fence: Fence,
        /// Store id of the member on the receiving node, if there is one.
        in_sync_store_id: Option<StoreId>,
    },
    /// Accept these entries. The reply is [`Reply::Acked`], or [`Reply::Behind`] if they do not fit.
    Append {
        /// Fence of the primary. The replica checks it when it accepts the entries.
        fence: Fence,
        /// Expected store id of the replica.
        store_id: StoreId,
        /// Store id of the member on the receiving node, if there is one.
        in_sync_store_id: Option<StoreId>,
        /// Position of the entry before the first one.
        prev: LogPosition,
        /// Consecutive entries. Empty: only the commit index.
        entries: Vec<ReplicatedEntry<E>>,
        /// Commit index.
        commit_index: u64,
    },
    /// Return the entries after this position. The new primary's own log is older. The reply is [`Reply::Tail`] or
    /// [`Reply::StateSnapshot`].
    Fetch {
        /// Fence of the new primary.
        fence: Fence,
        /// Expected store id of the replica.
        store_id: StoreId,
        /// Store id of the requesting node's replica.
        requester_store_id: StoreId,
        /// Position of the last entry in the requesting node's log.
        last: LogPosition,
        /// Position of its last entry that the best log certainly contains too.
        shared: LogPosition,
    },
}

/// A reply from one node's replica to the requesting primary.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Reply<E> {
    /// The replica accepts nothing older than `fence` any longer.
    Sealed {
        /// Fence of the request.
        fence: Fence,
        /// The replying replica.
        replica: ReplicaId,
        /// Previous store ids whose data this replica continues, the newest last. Entries that those stores had not
        /// written to disk are missing.
        former_store_ids: Vec<StoreId>,
        /// Position of the last entry in its log.
        last: LogPosition,
        /// Position of the last committed entry that it knows of.
        commit_position: LogPosition,
    },
    /// The replica has all entries of the primary's log up to here, on disk if required.
    Acked {
        /// Fence of the request.
        fence: Fence,
        /// The replying replica.
        replica: ReplicaId,
        /// Sequence number of the last entry that certainly matches the primary's log.
        end: u64,
    },
    /// The entries or the state snapshot do not fit the replica's log. Nothing changed.
    Behind {
        /// Fence of the request.
        fence: Fence,
        /// The replying replica.
        replica: ReplicaId,
        /// Position that the entries should have followed, or that of the state snapshot.
        prev: LogPosition,
        /// Position of the last entry in its log.
        last: LogPosition,
        /// Position of the last committed entry that it knows of.
        commit_position: LogPosition,
    },
    /// A newer primary has contacted the replica. Nothing changed, and the replica accepts nothing from the older one
    /// any longer.
    #[serde(rename = "Refused")]
    Rejected {
        /// Fence of the request.
        fence: Fence,
        /// The replying replica.
        replica: ReplicaId,
        /// The newer fence.
        sealed_fence: Fence,
    },
    /// A part of the replica's log.
    Tail {
        /// Fence of the request.
        fence: Fence,
        /// The replying replica.
        replica: ReplicaId,
        /// Position of the entry before the first one.
        prev: LogPosition,
        /// Consecutive entries.
        entries: Vec<ReplicatedEntry<E>>,
    },
    /// The log no longer contains the requested entries. Its state snapshot follows in chunks.
    StateSnapshot {
        /// Header of the state snapshot.
        header: StateSnapshotHeader,
        /// The replying replica.
        replica: ReplicaId,
    },
}

impl<E> Request<E> {
    /// Fence of the requesting primary.
    pub const fn fence(&self) -> &Fence {
        match self {
            Self::Seal { fence, .. } | Self::Append { fence, .. } | Self::Fetch { fence, .. } => fence,
        }
    }
}

impl<E> Reply<E> {
    /// Fence of the request.
    pub const fn fence(&self) -> &Fence {
        match self {
            Self::Sealed { fence, .. }
            | Self::Acked { fence, .. }
            | Self::Behind { fence, .. }
            | Self::Rejected { fence, .. }
            | Self::Tail { fence, .. } => fence,
            Self::StateSnapshot { header, .. } => &header.fence,
        }
    }

    /// The replying replica.
    pub const fn replica(&self) -> &ReplicaId {
        match self {
            Self::Sealed { replica, .. }
            | Self::Acked { replica, .. }
            | Self::Behind { replica, .. }
            | Self::Rejected { replica, .. }
            | Self::Tail { replica, .. }
            | Self::StateSnapshot { replica, .. } => replica,
        }
    }
}

/// Header of a state snapshot, which is the complete state of a replica at one position. It precedes the chunks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct StateSnapshotHeader {
    /// Fence of the primary that sends or fetches it.
    pub fence: Fence,
    /// Expected store id of the receiving replica.
    pub store_id: StoreId,
    /// Store id of the member on the receiving node, if there is one.
    pub in_sync_store_id: Option<StoreId>,
    /// Position of the last entry that the state includes. It is committed.
    pub position: LogPosition,
}
