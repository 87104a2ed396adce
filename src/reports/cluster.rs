//! A cluster as one of its nodes knows it.

use serde::{Deserialize, Serialize};

/// Response to `GET /cluster`: the cluster as the responding node knows it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cluster {
    /// Name of the cluster. All its nodes are configured with it.
    pub name: String,
    /// Random identity of the cluster, 16 hexadecimal digits. It distinguishes two clusters with the same name. `null`
    /// before the first snapshot.
    pub id: Option<String>,
    /// Version of the newest snapshot (the committed partition assignment) that the responding node knows. 0
    /// before the first snapshot.
    pub version: u64,
    /// Term of the leader that the responding node follows.
    pub term: u64,
    /// Name of the leader. `null` if there is none.
    pub leader: Option<String>,
    /// Durability mode, which defines what the acknowledgement of a write guarantees: `async`, `sync` or `strong`.
    pub mode: String,
    /// The nodes, ordered by the bytes of their names.
    pub nodes: Vec<Node>,
}

/// A node of a [`Cluster`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Node {
    /// Name of the node. It survives restarts.
    pub name: String,
    /// State of the node: `up`, `silent`, `leaving`, `away`, `lost`, or `joining` before the node is a
    /// committed member. The state is `unreachable` if the responding node can reach neither this node nor a
    /// majority of the voters. It is `restarted` if the node has a new process, which the leader has not
    /// admitted yet.
    pub state: String,
    /// `true` if the node is a voter, as last reported by the leader.
    pub votes: bool,
    /// Boot id, which identifies one run of the node's process. It is a hexadecimal string, because many JSON
    /// parsers would lose digits of such a large number.
    pub boot: String,
    /// Address of the node's cluster port, as `host:port`.
    pub address: String,
    /// Address of the node's HTTP interface, as `host:port`. `null` if the node has none.
    pub http: Option<String>,
    /// The node's failure domain. `null` if none is configured.
    pub zone: Option<String>,
    /// The node's share of the partitions, relative to the weights of the other nodes.
    pub weight: u32,
    /// The kinds of worker that the node hosts, sorted.
    pub services: Vec<String>,
}

/// Response to `GET /cluster/address`, with which a node finds the cluster port of an HTTP seed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ClusterAddress {
    /// The cluster's name.
    pub(crate) name: String,
    /// The address of the responding node's cluster port.
    pub(crate) address: String,
}
