//! JSON types of `/cluster/purge`.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// Response to `POST` and `GET /cluster/purge`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ClusterPurge {
    /// The last purge of each node.
    pub nodes: BTreeMap<String, NodePurge>,
}

/// The last purge of one node. It is complete if it doesn't run and nothing is left.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct NodePurge {
    /// True until it has ended.
    pub running: bool,
    /// The places that may still have deleted data, each with the reason.
    pub left: Vec<String>,
    /// Number of idempotency keys in the node's replicas that keep their reply.
    pub kept_replies: u64,
    /// Number of delayed messages and dead letters in them.
    pub kept_messages: u64,
}
