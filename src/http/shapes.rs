//! The JSON types of the HTTP interface. The server writes them, and the command line reads them.
//!
//! Your programs can rely on the field names and their order. All of these types ignore unknown fields, so an
//! older command line works with a newer node.
//!
//! These terms appear throughout the module:
//!
//! - The *responding node* is the node that received the request.
//! - A *snapshot* is the committed partition assignment, and a *state snapshot* is a replica's serialised
//!   state.
//! - A *child* is a supervised actor, and a *kind* is an actor type.
//! - A *boot* is one run of a node's process.
//! - A *name directory* is a shard of the registry.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use tumen_core::GroupId;

use crate::state::KvEntry;

mod actors;
mod backup;
mod catching_up;
mod configuration;
mod draining;
mod exchange;
mod format;
mod jobs;
mod losses;
#[cfg(feature = "entities")]
mod messages;
mod names;
mod process;
mod recovery;
mod seeds;
mod settings;
mod shards;

/// Response to `POST /children/{name}/echo`, sent by a child of the built-in kind `echo`.
pub use crate::names::echo::Echoed;
pub use crate::reports::cluster::{Cluster, Node};
pub use crate::reports::error::{Error, ErrorBody};
pub use crate::reports::events::{Event, Rejoined};
pub use crate::reports::gaps::{Gaps, MissingData};
pub use crate::reports::health::{
    BalanceHealth, ClusterHealth, HealthReason, HealthTally, LagHealth, NodeHealth, NodesHealth,
    PartitionHealth, PartitionsHealth, ReplicaHealth,
};
pub use crate::reports::losses::{FoundReplica, LossPreview, LossState};
pub use crate::reports::purge::{ClusterPurge, NodePurge};
pub use crate::reports::set_aside::{SetAside, SetAsideList};
pub use crate::reports::storage::{ClusterStorage, NodeStorage, ResourceRoom};
pub use crate::reports::views::{NodeView, NodeViews, RecentCalls};
pub use actors::{ActorRestarted, TroubledActors};
pub use backup::{
    BackupContents, BackupKind, BackupNames, BackupSettings, BeginRestore, Cleared, CompleteBackup,
    ConsistentSnapshot, EarlierIds, EndOfRecords, KeptByKind, LastBackup, RestoreMissing, RestoreStage,
    RestoreStatus, RestoreSupport, Restored, UnfinishedRestore, UnregisteredKinds,
};
pub use catching_up::{CatchingUp, NodeCatchUp};
pub use configuration::{ConfigEntries, ConfigEntry, ConfigNews, ConfigWritten};
pub use draining::{Departed, DrainProgress, OrderDrain, SetWeight, Undrained, WeightSet};
pub use exchange::{Group, GroupMember, GroupMembers, Groups, Said, Topic, Topics};
pub use format::{ClusterFormat, ClusterUpgraded};
pub use jobs::{JobRequested, Jobs};
pub use losses::{LossReport, PartitionIds};
#[cfg(feature = "entities")]
pub use messages::UndeliveredMessages;
pub use names::{
    AllMeta, Child, ChildStates, Children, Meta, Moving, Registered, RegisteredWorker, Registry, StartChild,
    StatesDeleted, Workers,
};
pub use process::{LogLevel, Reloaded, SetLogLevel};
pub use seeds::{Seeds, UnreachedSeed};
pub use settings::{
    ClusterArbiter, ClusterLease, ClusterSetting, ClusterSettingChanged, ClusterSettings, FormerCopies,
    FormerCopy, SetClusterSetting,
};
pub use shards::{ShardSets, ShardsPurged};

/// Response to `GET /ledger`: the outcomes of all requests that the responding node's partitions have
/// received since the node started, including requests from client sessions.
/// `sent = answered + rejected + expired + open` is true both in total and for each partition. `open` is 0
/// while no requests are in flight.
pub use tumen_core::partitions::request_stats::RequestStats;

pub use recovery::{Recover, Recovered, Recovery, RemainingPartition};

/// Response to `GET /invariants`: the invariants that the responding node has checked since it started.
/// `violations` is 0 unless tumen has a bug. The response lists each invariant, and describes the first
/// violations.
pub use tumen_core::partitions::invariants::Report as Invariants;
/// The result of comparing a replica with the primary.
pub use tumen_core::partitions::replica_check::Verdict;

/// A partition. Response to `GET /partitions/{id}` and `GET /partitions/key?key=K`, and element of [`Partitions`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Partition {
    /// Id of the partition, such as `partition-7`.
    pub id: String,
    /// Name of the primary node. `null` if no node can serve the partition, or if the responding node can't
    /// tell because it is isolated from the majority of the voters.
    pub primary_node: Option<String>,
    /// Names of the nodes that hold the other replicas.
    pub replica_nodes: Vec<String>,
    /// Epoch of the partition, which increases each time the primary changes.
    pub epoch: u64,
    /// `true` if the partition is lost: too few of its replicas are left to know its last writes. The field is missing if it
    /// is `false`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub lost: bool,
}

/// Response to `GET /partitions/{id}`: the partition, and its state as reported by the primary.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionDetail {
    /// The fields that every list of partitions contains.
    #[serde(flatten)]
    pub partition: Partition,
    /// State of the partition:
    ///
    /// - `serving`: the primary is serving requests.
    /// - `opening`: the primary is waiting for replicas that may still come back.
    /// - `stalled`: the primary is serving, but fewer than `write_quorum` replicas are reachable, so no write
    ///   is acknowledged.
    /// - `releasing`: the primary is handing the partition over.
    /// - `lost`: too few replicas are left.
    /// - `unserved`: no node can be the primary, or the responding node is isolated from the majority.
    /// - `unknown`: the primary sent no report.
    pub state: String,
    /// The nodes whose replicas the partition is waiting for. Empty if the partition isn't waiting.
    pub waits_for: Vec<String>,
    /// Number of times that the set of replicas that count for quorums has changed in this epoch.
    pub revision: u64,
    /// Highest number of replicas that have counted for quorums.
    pub high: u32,
    /// Number of replicas that must store a write before it is acknowledged. 0 if the partition is not replicated.
    pub write_quorum: usize,
    /// Number of replicas that must respond to a new primary. 0 if the partition is not replicated.
    pub seal_quorum: usize,
    /// Replicas that count for quorums.
    pub copies: Vec<CopyDetail>,
}

/// A replica that counts for the quorums of its partition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyDetail {
    /// Name of the node.
    pub node: String,
    /// Store id of the replica, in hexadecimal. It changes if the node has lost the stored data.
    pub life: String,
    /// State of the replica:
    ///
    /// - `here`: the replica has responded.
    /// - `awaited`: the node is reachable, but has not responded yet.
    /// - `away`: the node is not reachable.
    /// - `gone`: the node came back without its stored data.
    /// - `unknown`: the primary sent no report.
    pub state: String,
    /// Sequence number up to which the replica is known to have the log. `null` if that number is unknown.
    pub sequence: Option<u64>,
}

/// Query parameters of `GET /partitions`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionsQuery {
    /// Return only lost partitions.
    #[serde(default)]
    pub lost: bool,
    /// Group of partitions: `users` (the default), or `names` for the partitions that store the name directories.
    #[serde(default)]
    pub group: GroupId,
}

/// Response to `POST /partitions/{id}/accept-loss`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LossAccepted {
    /// Id of the partition.
    pub partition: String,
    /// Version of the snapshot that contains the change.
    pub version: u64,
    /// New epoch of the partition.
    pub epoch: u64,
    /// Replicas with which the partition continues.
    pub survivors: Vec<CopyDetail>,
    /// Replicas that no longer count for quorums. Any data that only these replicas have is permanently lost.
    pub given_up: Vec<CopyDetail>,
    /// `true` if no replica was left, so that the partition starts empty.
    pub empty: bool,
    /// Always `true`.
    pub changed: bool,
}

/// A list of partitions. Response to `GET /partitions`, and to `GET /nodes/{name}/partitions` for the partitions of which
/// the node holds a replica.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Partitions {
    /// The partitions, by index.
    pub partitions: Vec<Partition>,
    /// Number of partitions in the list.
    pub count: usize,
}

impl Partitions {
    /// Creates a list with its count.
    pub fn new(partitions: Vec<Partition>) -> Self {
        Self { count: partitions.len(), partitions }
    }
}

/// Response to `GET /partitions/stats`. Nodes without replicas are listed with 0.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionStats {
    /// Number of partitions.
    pub total_partitions: u32,
    /// For each node, the number of partitions for which it is the primary. These numbers add up to the
    /// number of served partitions, so lost partitions don't count. A node that is isolated from the majority
    /// of the voters counts no partitions.
    pub partitions_per_node: BTreeMap<String, u32>,
    /// Number of partitions of which each node holds a replica without being the primary.
    pub replicas_per_node: BTreeMap<String, u32>,
}

/// Additional fields in the response to `GET /cluster`, alongside those of [`Cluster`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct NodeLabels {
    /// The labels of each node that has any, by node name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, Vec<String>>,
}

/// Response to `POST /partitions`. The request is idempotent, even if several nodes receive it at the same time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Created {
    /// Version of the snapshot that contains the partitions.
    pub version: u64,
    /// Number of partitions.
    pub count: u32,
    /// `true` if this request created the partitions, `false` if they existed before.
    pub changed: bool,
}

/// Response to `POST /partitions/rebalance`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rebalanced {
    /// Version of the current snapshot.
    pub version: u64,
    /// Number of replicas that were assigned to another node.
    pub moved: u32,
    /// A lower bound on the number of moves that any equally balanced assignment would need.
    pub lower_bound: u32,
    /// `true` if there is a new snapshot, `false` if nothing had to change.
    pub changed: bool,
}

/// Response to `GET /plan?add=N&remove=NODE`: the moves that such a change would cause. The request changes nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Plan {
    /// Partitions whose replicas would change, by index.
    pub moves: Vec<Move>,
    /// Number of replicas that would be assigned to another node.
    pub moved: u32,
    /// A lower bound on the number of moves that any equally balanced assignment would need.
    pub lower_bound: u32,
}

/// A partition in a [`Plan`]. The first name of each list is the primary.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Move {
    /// Id of the partition.
    pub partition: String,
    /// Nodes that hold the partition now.
    pub from: Vec<String>,
    /// Nodes that would hold the partition.
    pub to: Vec<String>,
}

/// Query parameters of `GET /plan`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlanQuery {
    /// Number of nodes that would be added. Missing means none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub add: Option<u32>,
    /// Name of the node that would be removed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub remove: Option<String>,
}

/// Query parameters of `GET /partitions/key`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyQuery {
    /// The key. The response to a request without a key is 400.
    pub key: Option<String>,
}

/// Body of `POST /nodes/{name}/drain`. [`OrderDrain`] has an additional field that controls whether the
/// request waits for the result.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Drain {
    /// `true` if the node should leave the cluster once its replicas have moved to other nodes.
    #[serde(default)]
    pub leave: bool,
}

/// Body of `POST /state`: a part of an exported state, at most 12 MiB long. The response is an
/// [`Imported`](crate::state::Imported).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Import {
    /// Format of the state that the part belongs to.
    #[serde(default)]
    pub format: u32,
    /// Entries to write into the cluster.
    pub entries: Vec<KvEntry>,
    /// `true` if existing values may be replaced. If `false` and any of the keys has a value, nothing is written, and the
    /// response is 409 with the code `exists`.
    #[serde(default)]
    pub overwrite: bool,
    /// Only check whether any of the keys has a value.
    #[serde(default)]
    pub dry_run: bool,
}

/// Response to `POST /nodes/{name}/drain` if the request waits for the result.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Draining {
    /// Version of the newest snapshot after the node was drained.
    pub version: u64,
}

/// Response to `GET /moves`: the cluster's transfers, both in progress and queued. The response also has the
/// fields of [`CatchingUp`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Moves {
    /// The transfers, by partition.
    pub moves: Vec<Copying>,
    /// Number of transfers in the list.
    pub count: usize,
    /// Names of the members that did not report their transfers.
    pub unreachable: Vec<String>,
}

/// The transfer of one state snapshot, or of the log entries that one replica has missed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Copying {
    /// Id of the partition.
    pub partition: String,
    /// The sending node.
    pub from: String,
    /// The receiving node.
    pub to: String,
    /// `waiting` or `copying`.
    pub state: String,
    /// Number of bytes that were sent.
    pub bytes_done: u64,
    /// Total number of bytes. `null` while the transfer is queued.
    pub bytes_total: Option<u64>,
    /// Time since the transfer was requested, in milliseconds.
    pub age_ms: u64,
}

/// Response to `POST /partitions/full-sync`, and to `POST /partitions/{id}/push` for a single partition.
/// Every replica was brought up to date and then compared with the primary.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FullSync {
    /// `true` if all replicas were compared and are equal.
    pub equal: bool,
    /// `true` if a replica differs from the primary at the same log position, which means that one of the two
    /// is wrong.
    pub differs: bool,
    /// The results, by partition. Partitions without a primary are omitted.
    pub partitions: Vec<Compared>,
    /// Names of the members that did not respond. The partitions for which they are the primary were not
    /// compared.
    pub unreachable: Vec<String>,
}

/// Result for one partition of a [`FullSync`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Compared {
    /// Id of the partition.
    pub id: String,
    /// Name of the primary node, which made the comparison.
    pub primary_node: String,
    /// Epoch of the log position at which the replicas were compared.
    pub epoch: u64,
    /// Sequence number of that log position.
    pub sequence: u64,
    /// XXH3-64 hash of the primary's state at that position, 16 hexadecimal digits. `null` if it could not be computed.
    pub hash: Option<String>,
    /// `true` if all replicas were compared and are equal.
    pub equal: bool,
    /// The other replicas, by node.
    pub copies: Vec<ComparedCopy>,
}

/// Result for one replica in [`Compared`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ComparedCopy {
    /// Name of the node.
    pub node: String,
    /// `equal`, `differs`, `behind` (the replica did not reach the position in time, so nothing is known about its data),
    /// `missing` or `unreachable`.
    pub state: Verdict,
    /// Epoch of the replica's own log position. `null` if it is not known.
    pub epoch: Option<u64>,
    /// Sequence number of the replica's own log position. `null` if it is not known.
    pub sequence: Option<u64>,
    /// Hash of the replica's state, if it was computed.
    pub hash: Option<String>,
}

/// Response to `GET /health`, which only shows that the process is running. For the state of the cluster, see
/// [`Ready`] and [`ClusterHealth`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Health {
    /// Always `alive`.
    pub status: String,
    /// Name of the node.
    pub name: String,
    /// Boot id of the node, in hexadecimal.
    pub boot: String,
}

/// Response to `GET /ready` with status 200. A node that is not ready responds with 503 and an [`ErrorBody`] with the code
/// `not_ready` and the reason.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ready {
    /// Always `true`.
    pub ready: bool,
}

/// Response to two requests. After `POST /cluster/found`, the node bootstraps a cluster without the members
/// that it was waiting for. After `POST /cluster/rejoin`, the node leaves its cluster and joins the other
/// cluster that has the same name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GivenUp {
    /// Always `true`.
    pub changed: bool,
}

#[cfg(test)]
mod tests;
