//! JSON types of `/cluster/set-aside`.

use serde::{Deserialize, Serialize};

/// Response to `GET /cluster/set-aside`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
#[cfg(feature = "http")]
pub struct SetAsideList {
    /// The entries, by node and name.
    pub entries: Vec<SetAside>,
    /// The live nodes that sent no list, for example because their version is too old to have one.
    pub unanswered: Vec<String>,
}

/// Quarantined data: data that a node stopped using although it had no durable replacement.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct SetAside {
    /// Name of the node.
    pub node: String,
    /// Name of the entry on that node.
    pub name: String,
    /// Path of the entry on that node's machine.
    pub path: String,
    /// Size of the entry's files. Files that the node still uses take up disk space only once.
    pub bytes: u64,
    /// The reason, if one was recorded.
    pub why: Option<String>,
}

/// A node's answer to the order to remove an entry.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum SetAsideRemoval {
    Removed,
    Unknown,
    Failed(String),
}
