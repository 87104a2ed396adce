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
    /// The actor's role. For a group, the role of its actors.
    pub role: TreeRole,
    /// The actor's kind. Empty for tumen's own actors, linked actors and tasks.
    pub kind: String,
    /// The actor's name, or a worker's partition. Empty for a group.
    pub name: String,
    /// The number of actors in a group, or of shards in a set. `None` if the entry is not a group.
    pub actors: Option<u64>,
    /// The parent of this child, or the entity that spawned this task.
    pub owner: Option<String>,
    /// The node on which the child currently runs, if any. Set in the tree of parents and children, and in
    /// the tree of shards.
    pub node: Option<String>,
    /// Number of messages in the actor's mailbox, or in all mailboxes of the group. `None` if the actor is
    /// not running, or tumen does not count its messages.
    pub mailbox: Option<u64>,
    /// A human-readable description of the longest-running handler or hook. For a set, the reason why some
    /// shards are not running.
    pub handling: Option<String>,
    /// How long that handler or the task has been running, in milliseconds.
    pub handling_ms: Option<u64>,
    /// Number of the actor's restarts on this node. For a child, this counts the restarts on any node since
    /// this node started. A move does not count as a restart.
    pub restarts: u64,
    /// The actor's last error.
    pub last_error: Option<String>,
    /// The actor's current problem, if any.
    pub trouble: Option<Trouble>,
    /// Number of actors with a problem, in this entry and below it.
    pub troubled: u64,
    /// The entries below this entry. In a group, the actors with a problem come first.
    pub below: Vec<TreeEntry>,
    /// Number of entries that were omitted from `below`.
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
    /// Only actors whose name contains this text, and children whose parent has this name.
    pub name: Option<String>,
    /// Maximum number of actors of each kind that a node lists. The default is 5. A node lists at most 5,000
    /// actors in total.
    pub limit: Option<usize>,
}
