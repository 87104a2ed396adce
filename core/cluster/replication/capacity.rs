//! Decides when a node's disk or memory counts as full, and what the primaries do about it.
//!
//! ```text
//!  usage ─▶ Budget ─▶ Report ─ topic ─▶ every node ─┬─▶ health
//!              │                                    ├─▶ partitions continue without a full minority
//!              │                                    └─▶ WriteLimits: writes wait, or are refused
//!              └─▶ the node cuts its logs
//! ```

mod ballast;
mod budget;
mod shortages;

use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

pub use self::ballast::BallastNeeds;
pub use self::budget::{Budget, DiskUsage, MemoryUsage, MemoryWatch};
pub use self::shortages::{LeftOut, Remedies, Shortages, TableLens, WriteLimits};

/// Start of the text with which a primary rejects a write that needs space on a full node.
pub const NODE_FULL: &str = "a node is full";
/// Error text for a new key in a partition that has no capacity for it.
pub const KEYS_FULL: &str = "the partition stores as many idempotency keys as it may: 256 MiB with their replies, or 65,536 keys and 64 MiB before \
    `tumen cluster upgrade`";
/// Default limit on a partition's idempotency keys that are not stored as rows.
pub(crate) const KEYS_MAX: usize = 1 << 16;
/// Default of the total length of the replies that a partition keeps for its sessions, and again for those keys, in bytes.
pub(crate) const REPLIES_LEN_MAX: usize = 64 << 20;
/// Interval at which primaries read the reports, and at which a node with little free space measures it.
pub const CHECK_EVERY: Duration = Duration::from_millis(100);
/// A node with less slack than this reports it, so that primaries pace their writes. In bytes.
const PACED_BELOW: u64 = 1 << 30;

/// Something of which a node has a limited amount.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Resource {
    /// The disk of the data directory.
    Disk,
    /// The memory of the process.
    Memory,
}

/// How much of a resource is left.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Level {
    /// Enough.
    #[default]
    Enough,
    /// Little: health warns.
    Low,
    /// Only the reserve is left, so writes that need space are rejected.
    Full,
}

/// What other nodes know about one resource of a node. Sizes are in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResourceReport {
    /// The resource.
    pub resource: Resource,
    /// How much of the resource is left.
    pub level: Level,
    /// The amount that the node may use.
    pub limit: u64,
    /// See [`Budget::room`].
    pub room: u64,
    /// See [`Budget::slack`].
    pub slack: u64,
}

/// A number of bytes, for people.
#[derive(Clone, Copy, Debug)]
pub struct ByteSize(pub u64);

impl Resource {
    /// Its name in texts and metrics.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Disk => "disk",
            Self::Memory => "memory",
        }
    }

    /// What an operator can do if it runs short.
    pub const fn advice(self) -> &'static str {
        match self {
            Self::Disk => "delete data, enlarge the disk or `disk_limit`, or add nodes",
            Self::Memory => "delete data, give the node more memory or raise `memory_limit`, or add nodes",
        }
    }
}

impl ResourceReport {
    /// Returns whether other nodes need this report.
    pub fn is_needed(&self) -> bool {
        self.level > Level::Enough || self.slack < PACED_BELOW
    }

    /// Returns whether this report differs enough from the last published one to replace it.
    pub fn outdates(&self, published: &Self) -> bool {
        let differs = |new: u64, old: u64| new.abs_diff(old) > (old / 8).max(256 << 10);
        (self.resource, self.level) != (published.resource, published.level)
            || differs(self.slack, published.slack)
            || differs(self.room, published.room)
    }
}

impl fmt::Display for ByteSize {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let units = [(1_000_000_000, "GB"), (1_000_000, "MB"), (1_000, "kB")];
        match units.into_iter().find(|(factor, _)| self.0 >= *factor) {
            Some((factor, unit)) => write!(f, "{}.{} {unit}", self.0 / factor, self.0 % factor * 10 / factor),
            None => write!(f, "{} B", self.0),
        }
    }
}
