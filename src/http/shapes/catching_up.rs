//! The progress of nodes that receive replicas.

use serde::{Deserialize, Serialize};

/// Further fields of the response to `GET /moves`. They are absent in the answer of an older node.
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
    /// Number of partitions that it receives or waits for.
    pub partitions: u64,
    /// Estimated number of bytes that it lacks.
    pub bytes_left: u64,
    /// Rate of the last 5 to 10 s.
    pub bytes_per_second: u64,
    /// Estimated time until it has caught up. `null` if nothing was sent lately.
    pub seconds_left: Option<u64>,
}
