//! JSON types for the recovery of a cluster from one surviving node: `GET /cluster/recovery` and `POST /cluster/recovery`.

use serde::{Deserialize, Serialize};
use tumen_core::cluster::recovery::lost_majority::Kept;

/// Response to `GET /cluster/recovery`: which data would be kept and which would be lost if the cluster were
/// recovered from the responding node alone.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Recovery {
    /// Name of the responding node.
    pub node: String,
    /// Name of the cluster.
    pub cluster: String,
    /// Number of earlier recoveries of the cluster.
    pub generation: u64,
    /// Version of the newest snapshot that the node knows.
    pub version: u64,
    /// Members that cannot be reached. `POST` requires a confirmation that all of them are stopped.
    pub missing: Vec<String>,
    /// Other nodes that can be reached. After a recovery, they discard their data and rejoin the cluster.
    pub reachable: Vec<String>,
    /// A reachable node that would keep more data, so you should recover the cluster from that node instead.
    /// `null` if there is no such node.
    pub better_node: Option<String>,
    /// `true` if the node knows the cluster-wide configuration (`GET /config/`). If `false`, the recovered cluster starts
    /// with an empty one.
    pub knows_configuration: bool,
    /// All replicated partitions.
    pub partitions: Vec<RemainingPartition>,
}

/// A partition in a [`Recovery`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemainingPartition {
    /// Id of the partition, such as `partition-7`, or `names-7` for one that stores name directories.
    pub id: String,
    /// Which acknowledged writes are kept:
    ///
    /// - `all`: all of them.
    /// - `most`: the last writes before the other replicas were lost may be missing.
    /// - `some`: this replica had fallen behind or was replaced.
    /// - `nothing`: the partition starts empty.
    pub kept: Kept,
    /// Sequence number of the last entry that is kept. `null` if there is none.
    pub sequence: Option<u64>,
    /// Reachable node that has more entries. `null` if there is none.
    pub newer_on: Option<String>,
    /// Sequence number of the last entry on that node.
    pub newer_sequence: Option<u64>,
}

/// Body of `POST /cluster/recovery`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Recover {
    /// Members that are stopped. The list must contain all members in [`Recovery::missing`].
    #[serde(default)]
    pub stopped: Vec<String>,
    /// `true` to recover from this node even if another reachable node has newer data.
    #[serde(default)]
    pub give_up_newer: bool,
}

/// Response to `POST /cluster/recovery`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Recovered {
    /// Number of recoveries of the cluster, including this one.
    pub generation: u64,
    /// Version of the first snapshot after the recovery.
    pub version: u64,
    /// Always `true`.
    pub changed: bool,
}
