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
