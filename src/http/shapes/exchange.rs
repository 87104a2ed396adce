//! JSON types of the users' topics and groups. If a name is not valid UTF-8, each byte that is not printable ASCII is
//! written as `\xNN`.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// A topic, as the responding node knows it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Topic {
    /// Name of the topic.
    pub name: String,
    /// Number of subscribers on the responding node.
    pub local: usize,
    /// Number of subscribers on all other nodes.
    pub remote: u64,
    /// Number of subscribers on each of the other nodes.
    pub nodes: BTreeMap<String, u32>,
    /// Nodes that retain a value of the topic, as far as the responding node knows.
    pub retained_by: Vec<String>,
}

/// Response to `GET /topics`: all topics with a subscriber or a retained value.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Topics {
    /// The topics, by name.
    pub topics: Vec<Topic>,
    /// Number of topics.
    pub count: usize,
}

/// Response to `POST /topics/{name}`, which publishes the request's body as JSON. With `?retain=true`, the
/// value is kept for later subscribers. With `?local=true`, only subscribers on the responding node receive
/// it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Said {
    /// Number of subscribers on the responding node. The message has been queued for each of them.
    pub local: usize,
    /// Number of subscribers on other nodes to which the message is being sent.
    pub remote: usize,
    /// Number of nodes to which the message is being sent.
    pub nodes: usize,
    /// Number of subscribers on other nodes to which the message was not sent, because the queues for their nodes are full.
    pub lost: usize,
}

/// A group, as the responding node knows it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Group {
    /// Name of the group.
    pub name: String,
    /// Number of members on all nodes.
    pub members: usize,
    /// Number of members on the responding node.
    pub local: usize,
}

/// Response to `GET /groups`: all groups with members.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Groups {
    /// The groups, ordered by the bytes of their names.
    pub groups: Vec<Group>,
    /// Number of groups.
    pub count: usize,
}

/// Response to `GET /groups/{name}`: the members of a group. An unknown group is returned as an empty one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupMembers {
    /// Name of the group.
    pub name: String,
    /// The members, by node and number.
    pub members: Vec<GroupMember>,
    /// Number of members.
    pub count: usize,
}

/// A member of a group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupMember {
    /// Node on which the actor runs.
    pub node: String,
    /// Boot id of that node, in hexadecimal.
    pub boot: String,
    /// Number of the actor. It is unique for this boot of the node.
    pub actor: u64,
}
