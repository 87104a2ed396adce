//! JSON types of the health checks: `GET /health/cluster`, `/health/nodes`, `/health/partitions`. All values are as the
//! answering node sees them.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use tumen_core::cluster::health::Status;

/// Response to `GET /health/cluster`. Its status is the worst status of its reasons.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg(feature = "http")]
pub struct ClusterHealth {
    /// `healthy`, `degraded` or `critical`.
    pub status: Status,
    /// Reasons why the cluster is not healthy.
    pub reasons: Vec<HealthReason>,
    /// Version of the snapshot that was checked. 0 if none is known.
    pub version: u64,
    /// Time since the last check, in milliseconds.
    pub looked_ms_ago: u64,
    /// Interval between regular checks, in milliseconds.
    pub interval_ms: u64,
    /// The members.
    pub nodes: HealthTally,
    /// The partitions for application data.
    pub partitions: HealthTally,
    /// The replicas of the partitions for application data.
    pub replicas: ReplicaHealth,
    /// Lag of the replicas behind their primaries.
    pub lag: LagHealth,
    /// Balance of the partitions between the nodes.
    pub balance: BalanceHealth,
}

/// A reason why the cluster, a node or a partition is not healthy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HealthReason {
    /// A machine-readable code, such as `node_lost`, `partitions_lost` or `copies_missing`.
    pub code: String,
    /// Severity for the cluster: `degraded` or `critical`. A notice that changes nothing, such as `effects_held`, is `healthy`.
    pub status: Status,
    /// A human-readable message.
    pub message: String,
    /// Node that the reason concerns. The field is missing if it concerns none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// Partition that the reason concerns. If there are several, it is the first or the worst. The field is missing if it
    /// concerns none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub partition: Option<String>,
    /// Numbers by name: `partitions`, `copies`, `wanted`, `entries`, `limit`, `moves`.
    pub numbers: BTreeMap<String, u64>,
}

/// Number of nodes or partitions by status.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg(feature = "http")]
pub struct HealthTally {
    /// The worst status among the reasons that concern these nodes or partitions. It is at least `degraded`
    /// if any of them is not healthy.
    pub status: Status,
    /// Total number.
    pub total: u64,
    /// Number of healthy ones.
    pub healthy: u64,
    /// Number of degraded ones.
    pub degraded: u64,
    /// Number of critical ones.
    pub critical: u64,
}

/// Number of replicas of the partitions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg(feature = "http")]
pub struct ReplicaHealth {
    /// Desired number of replicas.
    pub total: u64,
    /// Number of replicas that are reachable and count for quorums.
    pub healthy: u64,
}

/// Replication lag. If a partition's primary is on another node, its values date from that node's last
/// report.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg(feature = "http")]
pub struct LagHealth {
    /// Worst status of the reasons that concern the lag.
    pub status: Status,
    /// Highest number of entries by which a reachable replica lags.
    pub entries: u64,
    /// Partition of that replica. `null` if no replica lags.
    pub partition: Option<String>,
    /// The highest number of entries in any one partition that are still waiting for a write quorum of
    /// acknowledgements.
    pub waiting: u64,
    /// The limit for `waiting`. Beyond this limit, the partition rejects writes as overloaded.
    pub limit: u64,
}

/// How evenly the partitions for application data are spread over the nodes, as computed for the assignment's
/// certificate.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg(feature = "http")]
pub struct BalanceHealth {
    /// Worst status of the reasons that concern the balance. An imbalance counts only after a while, because moves take
    /// time.
    pub status: Status,
    /// `true` if the strategy guarantees balance. If `false`, the numbers are computed but do not affect the status.
    pub judged: bool,
    /// Minimum number of primaries that must move for every node to have its share of primaries.
    pub primary_moves: u64,
    /// Minimum number of replicas that must move for every node to have its share of replicas.
    pub copy_moves: u64,
    /// Difference between the highest and the lowest number of primaries on a node.
    pub imbalance_primaries: u32,
    /// Difference between the highest and the lowest number of replicas on a node.
    pub imbalance_copies: u32,
    /// Number of partitions that have more replicas in one zone than necessary.
    pub zone_violations: u32,
}

/// Response to `GET /health/nodes`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg(feature = "http")]
pub struct NodesHealth {
    /// Worst status of the members.
    pub status: Status,
    /// The members, by name.
    pub nodes: Vec<NodeHealth>,
    /// Number of members in the list.
    pub count: usize,
}

/// Health of a member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg(feature = "http")]
pub struct NodeHealth {
    /// Name of the node.
    pub name: String,
    /// Status of the node. It is `critical` if the node is lost. The responding node also reports itself as
    /// `critical` while it has no lease.
    pub status: Status,
    /// State of the node in the cluster: `up`, `silent`, `leaving`, `away` or `lost`. The state is
    /// `unreachable` if the responding node can reach neither this node nor the majority.
    pub state: String,
    /// Boot id of the node, in hexadecimal.
    pub boot: String,
    /// Reasons why the node is not healthy.
    pub reasons: Vec<HealthReason>,
    /// Number of partitions, in all groups, for which the node is the primary.
    pub primaries: u64,
    /// Number of partitions, in all groups, for which the node has a replica other than the primary.
    pub replicas: u64,
}

/// Response to `GET /health/partitions`. `?group=names` returns the partitions that store the name directories.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg(feature = "http")]
pub struct PartitionsHealth {
    /// Worst status of the partitions.
    pub status: Status,
    /// Desired number of replicas, summed over all partitions.
    pub total_replicas: u64,
    /// Number of replicas that are reachable and count for quorums.
    pub healthy_replicas: u64,
    /// The partitions, by index.
    pub partitions: Vec<PartitionHealth>,
    /// Number of partitions in the list.
    pub count: usize,
}

/// Health of a partition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg(feature = "http")]
pub struct PartitionHealth {
    /// Id of the partition.
    pub id: String,
    /// Status at the last check.
    pub status: Status,
    /// `serving`, `releasing`, `opening`, `stalled`, `unserved` or `lost`. See `GET /partitions/{id}`.
    pub state: String,
    /// Desired number of replicas.
    pub total_replicas: u32,
    /// Number of replicas that are reachable and count for quorums.
    pub healthy_replicas: u32,
    /// Number of entries by which the slowest reachable replica lags, as last reported by the primary.
    pub lag_entries: u64,
}
