//! JSON types of `/cluster/storage`. All sizes are in bytes.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// Response to `GET /cluster/storage`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
#[cfg(feature = "http")]
pub struct ClusterStorage {
    /// The nodes that responded, by name. Nodes whose version is too old to report their storage are omitted.
    pub nodes: BTreeMap<String, NodeStorage>,
}

/// What the replicas of one node store, and how much free space the node has.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct NodeStorage {
    /// Size of all states.
    pub stored_bytes: u64,
    /// Size of all logs.
    pub log_bytes: u64,
    /// Size of the tables' files.
    #[serde(default)]
    pub file_bytes: u64,
    /// Size of the cached rows.
    #[serde(default)]
    pub cache_bytes: u64,
    /// Number of lookups in file-backed tables that were served from memory.
    #[serde(default)]
    pub cache_hits: u64,
    /// Number of lookups that had to read the files.
    #[serde(default)]
    pub cache_misses: u64,
    /// The part of the states that is in memory.
    #[serde(default)]
    pub memory_bytes: u64,
    /// Memory for caches, write buffers, logs and active entities.
    #[serde(default)]
    pub memory_budget_bytes: u64,
    /// The size of each entity kind including its collections, and the sizes of `kv`, sent (durable) messages
    /// (`tumen.messages`), idempotency keys (`tumen.keys`) and indexes (`tumen.indexes`).
    pub kinds: BTreeMap<String, u64>,
    /// Size of the 16 largest partitions, by name.
    pub largest_partitions: BTreeMap<String, u64>,
    /// `disk` and `memory`, if the node knows their limit.
    pub resources: BTreeMap<String, ResourceRoom>,
}

/// The disk or the memory of a node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ResourceRoom {
    /// The amount that the node may use.
    pub limit_bytes: u64,
    /// The part of that amount that is unused.
    pub free_bytes: u64,
    /// The amount by which data may grow before writes are rejected.
    pub room_bytes: u64,
    /// `true` while writes that need more space are rejected.
    pub full: bool,
}
