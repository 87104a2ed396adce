//! JSON types of `/cluster/purge`.

#[cfg(feature = "http")]
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// Response to `POST` and `GET /cluster/purge`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
#[cfg(feature = "http")]
pub struct ClusterPurge {
    /// The last purge of each node.
    pub nodes: BTreeMap<String, NodePurge>,
}

/// The last purge on one node. The purge is complete if `running` is `false` and `left` is empty.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct NodePurge {
    /// `true` while the purge is in progress.
    pub running: bool,
    /// The locations that may still contain deleted data, each with the reason.
    pub left: Vec<String>,
    /// Number of idempotency keys in the node's replicas whose replies are still stored.
    pub kept_replies: u64,
    /// Number of delayed messages and dead letters in the node's replicas.
    pub kept_messages: u64,
}
