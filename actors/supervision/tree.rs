//! A node's supervision tree, as the observer shows it.

use serde::{Deserialize, Serialize};
use tumen_core::supervision::{Role, Trouble};

/// The role of an entry in a supervision tree.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum TreeRole {
    /// One of tumen's own actors, such as `Membership`.
    Runtime,
    /// A linked task.
    Task,
    /// A linked ractor actor.
    Linked,
    /// A set of shards.
    Set,
    /// A worker, child, singleton or other actor of the application.
    #[serde(untagged)]
    Actor(Role),
}

/// An actor, a task, or the group of a node's actors of one kind.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct TreeEntry {
    /// Its role, or that of the group's actors.
    pub role: TreeRole,
    /// Its kind. Empty for tumen's own actors, linked actors and tasks.
    pub kind: String,
    /// Its name, or a worker's partition. Empty for the group of a kind.
    pub name: String,
    /// Number of a group's actors, or the count of a set. `None`: this is no group.
    pub actors: Option<u64>,
    /// The child that owns this child, or the entity that has spawned this task.
    pub owner: Option<String>,
    /// The node of a child in the tree of owners or of shards, if it has one now.
    pub node: Option<String>,
    /// Number of messages in its mailbox, or in all of the group. `None`: it does not run, or tumen does not count them.
    pub mailbox: Option<u64>,
    /// The handler or hook that has run longest, or why not all shards of a set run, for people.
    pub handling: Option<String>,
    /// Time for which that handler or a task has run, in milliseconds.
    pub handling_ms: Option<u64>,
    /// Number of its restarts on this node. For a child, those on any node since this node has started. A move is none.
    pub restarts: u64,
    /// Its last error.
    pub last_error: Option<String>,
    /// What is wrong with it now.
    pub trouble: Option<Trouble>,
    /// Number of troubled actors in this entry and below it.
    pub troubled: u64,
    /// The entries below it. In a group the troubled ones come first.
    pub below: Vec<TreeEntry>,
    /// Number of entries that are left out of `below`.
    pub omitted: u64,
}

impl TreeEntry {
    #[doc(hidden)]
    pub fn new(role: TreeRole, kind: &str, name: &str) -> Self {
        Self {
            role,
            kind: kind.to_owned(),
            name: name.to_owned(),
            actors: None,
            owner: None,
            node: None,
            mailbox: None,
            handling: None,
            handling_ms: None,
            restarts: 0,
            last_error: None,
            trouble: None,
            troubled: 0,
            below: Vec::new(),
            omitted: 0,
        }
    }

    /// Returns the first entry with this name, which may be this one.
    pub fn find(&self, name: &str) -> Option<&Self> {
        if self.name == name {
            return Some(self);
        }
        self.below.iter().find_map(|entry| entry.find(name))
    }
}

/// Selects a part of the supervision trees. Its fields are the parameters of `GET /cluster/tree`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct TreeQuery {
    /// Only this node.
    pub node: Option<String>,
    /// Only actors of this kind.
    pub kind: Option<String>,
    /// Only actors whose name contains this text, and the children whose owner has this name.
    pub name: Option<String>,
    /// Number of actors of each kind that a node lists. Default 5. A node lists at most 5,000 in all.
    pub limit: Option<usize>,
}
