//! The progress of nodes that receive replicas.

use serde::{Deserialize, Serialize};

/// Additional fields in the response to `GET /moves`. A node with an older version omits them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct CatchingUp {
    /// The nodes that receive replicas, by name.
    pub catching_up: Vec<NodeCatchUp>,
}

/// Progress of one node that receives replicas.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct NodeCatchUp {
    /// Name of the node.
    pub node: String,
    /// Number of partitions that the node is receiving or waiting for.
    pub partitions: u64,
    /// Estimated number of bytes that the node has yet to receive.
    pub bytes_left: u64,
    /// Transfer rate over the last 5 to 10 s.
    pub bytes_per_second: u64,
    /// Estimated time until the node has caught up. `null` if nothing was sent recently.
    pub seconds_left: Option<u64>,
}
