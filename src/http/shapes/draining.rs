//! JSON types of `/nodes/{name}/drain` and `/nodes/{name}/weight`.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// Body of `POST /nodes/{name}/drain`, for a client that may not want to wait until the drain completes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OrderDrain {
    /// `true` if the node should leave the cluster once its replicas have moved to other nodes.
    #[serde(default)]
    pub leave: bool,
    /// If `true`, the node responds with a [`Draining`](super::Draining) once the drain is complete. If
    /// `false`, it responds with a [`DrainProgress`] as soon as the decision to drain is committed. A node
    /// with an older version always waits.
    #[serde(default = "wait_by_default")]
    pub wait: bool,
}

impl Default for OrderDrain {
    fn default() -> Self {
        Self { leave: false, wait: true }
    }
}

const fn wait_by_default() -> bool {
    true
}

/// Response to `GET /nodes/{name}/drain`: the progress of moving all replicas away from a node, including those of the name
/// directories. `DELETE` cancels the drain.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct DrainProgress {
    /// Version of the newest snapshot that the responding node knows.
    pub version: u64,
    /// Name of the node.
    pub node: String,
    /// `none` (the node is not being drained), `draining`, `drained`, `leaving`, `left` or `stopping`.
    pub state: String,
    /// `true` if no further replica or child will move.
    pub done: bool,
    /// `true` if the node leaves the cluster once it holds no replicas.
    pub leave: bool,
    /// Number of the node's primaries that another node can take over.
    pub primaries: u32,
    /// Number of the node's other replicas that another node can take over.
    pub replicas: u32,
    /// Number of the node's replicas that stay, because no other node can store them.
    pub staying: u32,
    /// Number of replicas, including primaries, that have moved away since the drain began. `null` if it is not known.
    pub moved: Option<u32>,
    /// Number of bytes that were sent to create the replacements.
    pub bytes_done: u64,
    /// Total number of bytes of the replacements whose transfer has begun.
    pub bytes_total: u64,
    /// Number of the node's children and singletons that aren't running on another node yet.
    #[serde(default)]
    pub children: u32,
    /// Number of the node's children and singletons that no other node can run.
    #[serde(default)]
    pub children_staying: u32,
    /// The first five children for which the drain waits, each with the reason.
    #[serde(default)]
    pub waits_for: Vec<String>,
}

/// Response to `DELETE /nodes/{name}/drain`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Undrained {
    /// Version of the newest snapshot that the responding node knows.
    pub version: u64,
    /// Name of the node.
    pub node: String,
    /// `true` if the node was being drained.
    pub changed: bool,
}

/// Body of `PUT /nodes/{name}/weight`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetWeight {
    /// New weight of the node, from 1 to 1,000,000. It determines the node's share of the partitions, relative to the
    /// weights of the other nodes.
    pub weight: u32,
}

/// Response to `PUT /nodes/{name}/weight`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct WeightSet {
    /// Version of the newest snapshot that the responding node knows.
    pub version: u64,
    /// Name of the node.
    pub node: String,
    /// Current weight of the node.
    pub weight: u32,
    /// `true` if the node had a different weight before.
    pub changed: bool,
}

/// Additional fields in the response to `GET /cluster`, about nodes that were asked to leave. They supplement
/// [`Cluster`](super::Cluster). Empty fields are omitted.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Departed {
    /// Members that are being drained, by name: `draining` or `drained`. Their `state` in the list of nodes is `leaving`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub drains: BTreeMap<String, String>,
    /// Nodes that have left the cluster and still run. Their `state` is `left`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub left: Vec<super::Node>,
}
