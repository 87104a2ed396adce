//! Shard sets. A shard set is a number of children (supervised actors) of one kind that divide keys or queues between
//! them. The cluster spreads each set evenly over the nodes, and can resize it while it runs.
//!
//! ```no_run
//! # use tumen::prelude::*;
//! #[derive(Default)]
//! struct Consumer;
//!
//! #[tumen::child("consumer")]
//! impl Consumer {
//!     fn index(&self, cx: &mut ChildContext<Self>) -> Option<u32> {
//!         cx.shard().map(|shard| shard.index())
//!     }
//! }
//!
//! # async fn f(builder: tumen::Builder) -> Result<()> {
//! let node = builder.register::<Consumer>().shards::<Consumer>("orders", 12, ()).start().await?;
//! let index = node.shard::<Consumer>("orders", "ann").index().await?;
//! node.admin().resize("orders", 16).await?;
//! # Ok(()) }
//! ```
//!
//! # Placement
//! A node gets shards only if it has registered the set's kind, and has the set's required labels. If the set also prefers
//! labels or a zone, the set runs on the eligible nodes that meet the most preferences.
//!
//! A new node gets its shards immediately, or after `rebalance_children_after` if you have set that. Shards can also be
//! placed by load, or pinned to a node.
//!
//! If `move_child` would unbalance the sets, the cluster moves another shard in exchange. If no exchange is possible, the
//! cluster rejects the move.
//!
//! You can't terminate a single shard. `terminate_child` rejects the request, and `Error::ignore()` from a shard's `start`
//! counts as a failed start.
//!
//! By default, a shard is always restarted. If you limit its restarts and it exceeds the limit, calls for its keys fail
//! until you restart the shard or change the set's declaration.
//!
//! # Deploys, pauses and restores
//! | Event | What happens to the set |
//! |---|---|
//! | A deploy or a rollback changes the declared count | The set takes the new count, even if you have resized it. A paused set stays paused, and resumes with the new count |
//! | A deploy changes the declared arguments | The shards restart with the new arguments, and the set keeps its count |
//! | A deploy changes the set's name | The result is a different set, which doesn't have the saved state |
//! | The shards can't start with the new count, arguments or labels | The set keeps its previous declaration |
//! | The count is 0 | The set is paused. Calls and new casts fail with `NotRunning`, and casts that were already accepted wait |
//! | A child or a hosted ractor actor already has the set's name | The set doesn't start, and the health check reports that. Conversely, no actor can take the name of an existing set |
//! | A backup is restored | The set gets the count and the saved states from the backup. If the declared count has changed since the backup, the set then takes the declared count |
//!
//! # Mappings
//! | `tumen::shards::Mapping` | How the index follows from the key's 64-bit XXH3 hash | A resize from 12 to 13 shards moves |
//! |---|---|---|
//! | `Ranges`, the default | `hash × count / 2⁶⁴`, as computed by `tumen::shards::index_of` | 50 % of the keys |
//! | `Consistent` | jump consistent hashing | 8 % of the keys, all to the new shard |
//!
//! A set never changes its mapping, because each shard's saved state would then belong to different keys. To use a
//! different mapping, declare a set with a new name. If a deploy declares a different mapping for an existing set, the set
//! keeps its mapping, and the health check reports `actor_fails_to_start`. tumen also rejects a backup in which the set
//! has a different mapping.
//!
//! # Messages during a resize
//! - The sending nodes forward each unhandled message, in order, to the shard that now owns its key.
//! - The sending nodes drop casts that address a removed shard by its index.
//! - Calls from a shard to its own set fail, because the call and the resize would otherwise wait for each other.

use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
pub use tumen_core::names::children::shards::{COUNT_MAX, Mapping};

/// Returns the index of the shard that owns a key in a set of `count` shards, or `None` if `count` is 0. The
/// result is the same on every platform and in every version, so a producer can use it to pick a queue. For a
/// set with a non-default mapping, use [`Mapping::index_of`].
///
/// ```
/// assert_eq!(tumen::shards::index_of("ann", 1), Some(0));
/// ```
pub fn index_of(key: impl AsRef<[u8]>, count: u32) -> Option<u32> {
    Mapping::Ranges.index_of(key, count)
}

/// The position of one shard in its set, from [`ChildContext::shard`](crate::ChildContext::shard). It never changes,
/// because a resize stops the instance.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Shard {
    pub(crate) set: Arc<str>,
    pub(crate) index: u32,
    pub(crate) count: u32,
    pub(crate) mapping: Mapping,
}

impl Shard {
    /// Returns the name of the set.
    pub fn set(&self) -> &str {
        &self.set
    }

    /// Returns the index of this shard, which is less than [`Self::count`].
    pub const fn index(&self) -> u32 {
        self.index
    }

    /// Returns the number of shards in the set.
    pub const fn count(&self) -> u32 {
        self.count
    }

    /// Returns whether [`Node::shard`](crate::Node::shard) routes this key to this shard.
    pub fn owns(&self, key: impl AsRef<[u8]>) -> bool {
        self.mapping.index_of(key, self.count) == Some(self.index)
    }
}

/// The state of a set, as one node knows it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ShardSet {
    /// Name of the set.
    pub name: String,
    /// Kind of the set's children.
    pub kind: String,
    /// Number of shards, as set by the last deploy or command. 0 means that the set is paused.
    pub count: u32,
    /// The most recent count that all declaring nodes agreed on.
    pub declared: u32,
    /// How the set maps keys to shards.
    #[serde(default)]
    pub mapping: Mapping,
    /// The count that [`Admin::resume_shards`](crate::Admin::resume_shards) will set, or `None` if the set is
    /// not paused.
    pub resumes_with: Option<u32>,
    /// True while instances with the previous count are stopping.
    pub is_resizing: bool,
    /// The reason why no shard can run, such as a name that is taken.
    pub waits_for: Option<String>,
    /// The shards, by index.
    pub shards: Vec<ShardInfo>,
    /// The indexes of removed shards (`count` and above) that still have saved state or schedules, or whose
    /// children do. See [`Admin::purge_shards`](crate::Admin::purge_shards).
    pub removed_with_state: Vec<u32>,
}

impl ShardSet {
    /// Returns whether all shards run with the set's count.
    pub fn is_running(&self) -> bool {
        !self.is_resizing && self.shards.iter().all(|shard| shard.status == ShardStatus::Running)
    }
}

/// The state of one shard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ShardInfo {
    /// The shard's index.
    pub index: u32,
    /// The shard's name as a child.
    pub name: String,
    /// The node of the shard's instance. `None` while the shard is waiting.
    pub node: Option<String>,
    /// The shard's status.
    pub status: ShardStatus,
}

/// The status of a shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum ShardStatus {
    /// The shard is not assigned to a node.
    Waiting,
    /// The shard's node is starting it.
    Starting,
    /// The shard is handling messages.
    Running,
    /// The shard's node is stopping it.
    Stopping,
}

impl fmt::Display for ShardStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Waiting => "waiting",
            Self::Starting => "starting",
            Self::Running => "running",
            Self::Stopping => "stopping",
        })
    }
}
