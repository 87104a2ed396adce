//! Requests that any node sends to the leader or to a partition's primary, and their responses.

use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::assignment::Certificate;
use crate::cluster::configuration::settings::ClusterSetting;
use crate::cluster::consensus::control::InSyncUpdate;
use crate::cluster::placement::coordinator::{AskError, Departure, Preview};
use crate::cluster::placement::snapshot::Snapshot;
use crate::cluster::recovery::lost_majority::HeldReplica;
use crate::cluster::replication::replica_set::{
    LossNotAccepted, PrimaryReport, Record, ReplicaId, SealProgress,
};
use crate::ids::{ClusterId, Epoch, Generation, LogPosition, NodeName, PartitionId, Version};

/// A request to the leader. A node that does not lead responds with [`AskError::NotLeader`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ClusterRequest {
    /// Create the partitions. Answered by [`ClusterReply::Created`], also if they exist already.
    CreatePartitions,
    /// Rebalance now. Answered by [`ClusterReply::Rebalanced`] once it is done.
    Rebalance,
    /// Compute what a change of members would move. Answered by [`ClusterReply::Preview`].
    Preview {
        /// Number of imagined nodes of the default weight that join.
        add: u32,
        /// The nodes that are imagined to leave.
        remove: Vec<NodeName>,
    },
    /// Record that a node departs gracefully. The response is [`ClusterReply::Done`], once the node has no primaries.
    Depart {
        /// The departing node.
        node: NodeName,
        /// Its kind of departure.
        departure: Departure,
    },
    /// Change the in-sync replicas of these partitions. Answered by [`ClusterReply::Records`] once the outcome is known.
    UpdateInSync(Vec<InSyncUpdate>),
    /// Accept the loss of a partition, as an operator requested: it continues with the replicas that are left. Answered by
    /// [`ClusterReply::LossAccepted`] once the snapshot that accepts it is committed.
    AcceptLoss {
        /// The lost partition.
        partition: PartitionId,
    },
    /// Report the state of this partition. Its primary responds with [`ClusterReply::Report`].
    Report {
        /// The partition.
        partition: PartitionId,
    },
    /// Release a lost partition. The leader sends this to the partition's primary, which releases the epoch if the partition
    /// is lost. Answered by [`ClusterReply::LostReleased`].
    ReleaseLost {
        /// The partition.
        partition: PartitionId,
        /// The epoch to release.
        epoch: Epoch,
    },
    /// Return the current snapshot if it is newer than `known`. Every node responds, with
    /// [`ClusterReply::NewerSnapshot`].
    PullSnapshot {
        /// Version of the snapshot that the sender has.
        known: Version,
    },
    /// Report what this node has of each partition. Every node responds, with [`ClusterReply::Replicas`].
    ListReplicas,
    /// Change a setting of the cluster. Answered by [`ClusterReply::SettingApplied`] once every node applies it.
    ChangeSetting(ClusterSetting),
    /// Raise the cluster's version. Answered by [`ClusterReply::SettingApplied`] once every node applies it.
    Upgrade,
    /// Report what would remain if the loss of this partition were accepted. Its primary responds with
    /// [`ClusterReply::LostReleased`], and releases nothing.
    PreviewLoss {
        /// The partition.
        partition: PartitionId,
    },
    /// Change the lease. `None` lets the cluster choose. Answered by [`ClusterReply::SettingApplied`].
    SetLease(Option<Duration>),
    /// Report the remaining time of this node's own [permit](crate::cluster::arbiter::Permit). Every node with
    /// [`Mark::Arbiter`](crate::cluster::membership::start_marks::Mark::Arbiter) responds, with
    /// [`ClusterReply::PermitLeft`].
    BorrowPermit {
        /// The sender's cluster.
        cluster: ClusterId,
        /// Its generation.
        generation: Generation,
    },
}

/// Reply to a [`ClusterRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ClusterReply {
    /// The snapshot with this version fulfils the request.
    Done {
        /// Version of the current snapshot.
        version: Version,
    },
    /// The partitions exist.
    Created {
        /// Version of the current snapshot.
        version: Version,
        /// True if this request created the partitions. Among concurrent requests at most one receives `true`. None
        /// does if the leader changed during the request, or if the partitions were created automatically.
        changed: bool,
    },
    /// The partitions are balanced as well as possible.
    Rebalanced {
        /// Version of the current snapshot.
        version: Version,
        /// True if anything had to be changed.
        changed: bool,
        /// Cost of the change.
        certificate: Certificate,
    },
    /// The moves that a change of members would cause.
    Preview(Preview),
    /// The committed records of these partitions, with their in-sync replicas.
    Records(Vec<(PartitionId, Record)>),
    /// The loss is accepted.
    LossAccepted(AcceptLossOutcome),
    /// State of the partition. `None` if the answering node is not its primary.
    Report(Option<PrimaryReport>),
    /// The replicas that are left of the partition, whose epoch was released, or the reason why it was not.
    LostReleased(Result<SealProgress, LossNotAccepted>),
    /// The current snapshot. `None` if the sender has it already, or there is none.
    NewerSnapshot(Option<Arc<Snapshot>>),
    /// The replicas of a node.
    Replicas {
        /// True if the node has its lease. Then a majority of the voters works.
        has_lease: bool,
        /// Its replicas with their log positions, one for each partition that it holds.
        replicas: Vec<HeldReplica>,
    },
    /// The setting has the requested value.
    SettingApplied {
        /// Version of the current snapshot.
        version: Version,
        /// True if it had another value before.
        changed: bool,
    },
    /// Time for which nobody can take over from that generation.
    PermitLeft(Duration),
}

/// Result of accepting the loss of a partition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AcceptLossOutcome {
    /// Version of the snapshot that accepts the loss.
    pub version: Version,
    /// The partition.
    pub partition: PartitionId,
    /// The partition's new epoch.
    pub epoch: Epoch,
    /// The replicas with which the partition continues, each with the position of its last log entry. If
    /// there are none, the partition restarts empty.
    pub survivors: Vec<(ReplicaId, LogPosition)>,
    /// The replicas that were in sync before, and no longer are. Log entries that only these replicas have
    /// are discarded.
    pub given_up: Vec<ReplicaId>,
}

/// Result of a [`ClusterRequest`].
pub type RequestResult = Result<ClusterReply, AskError>;
