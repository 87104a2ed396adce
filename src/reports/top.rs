//! JSON types of `/cluster/top`. Nodes also send them to each other, so a new field needs a default.

use serde::{Deserialize, Serialize};
use tumen_core::NodeName;
use tumen_core::supervision::Role;

use super::limits::TopLimit;

/// Selects and sorts the lists of a [`ClusterTop`]. Its fields are the parameters of `GET /cluster/top`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct TopQuery {
    /// Includes only what runs on this node.
    pub node: Option<String>,
    /// Includes only actors of this kind.
    pub kind: Option<String>,
    /// The metric by which the lists are sorted, in descending order.
    pub sort: TopOrder,
    /// Length of each list. Default 10, at most 1,000.
    pub limit: Option<usize>,
}

/// A metric of a [`TopEntry`] to sort by.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum TopOrder {
    /// [`TopEntry::busy`].
    #[default]
    Busy,
    /// [`TopEntry::per_second`].
    Rate,
    /// [`TopEntry::wait_ms`].
    Wait,
    /// [`TopEntry::refused_per_second`].
    Refused,
}

/// The busiest actors, keys and methods of the last 5 to 10 s. As JSON it is the response to `GET /cluster/top`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ClusterTop {
    /// The members, sorted by name. If a member has an error, its work is missing from the other lists.
    pub nodes: Vec<TopNode>,
    /// Entities, workers, children, shards and hosted actors.
    pub actors: Vec<TopEntry>,
    /// The keys of workers and shards. An actor's figures are attributed to its keys in proportion to their
    /// messages.
    pub keys: Vec<TopEntry>,
    /// The methods of each kind, over all nodes.
    pub methods: Vec<TopEntry>,
    /// The concurrency limits of each node. The list is empty if the query selects a kind.
    #[serde(default)]
    pub limits: Vec<TopLimit>,
}

/// The utilisation of one node. The figures are `None` if the node has not responded.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct TopNode {
    /// The node.
    pub node: NodeName,
    /// The share of the node's threads or CPU limit that is in use. While the node as a whole is shedding load, the
    /// value is between 1 and 2.
    pub fullness: Option<f64>,
    /// Messages per second that the node's actors handle.
    pub per_second: Option<f64>,
    /// Messages per second that the node sheds.
    pub refused_per_second: Option<f64>,
    /// A human-readable reason why the node did not respond.
    pub error: Option<String>,
}

/// The load of an actor, a key or a method. At high rates the figures are estimated from samples.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct TopEntry {
    /// The role of the actor's kind.
    pub role: Role,
    /// The actor's kind.
    pub kind: String,
    /// The key or the method. For an actor: a worker's partition, a child's name or an entity's key.
    pub name: String,
    /// For a key, the name of the actor that owns it.
    pub actor: Option<String>,
    /// The node that handled most of the messages. `None` if no message was handled.
    pub node: Option<NodeName>,
    /// Handled messages per second.
    pub per_second: f64,
    /// Seconds spent in handlers per second, including the time for which the handlers await. A value of 1
    /// means that an actor is never idle.
    pub busy: f64,
    /// Mean time between the arrival of a call and the start of its handler, in milliseconds. If an actor has
    /// queued casts, the value is at least the time that those casts will take.
    pub wait_ms: Option<f64>,
    /// Messages per second that were shed, or that expired in the queue.
    pub refused_per_second: f64,
}
