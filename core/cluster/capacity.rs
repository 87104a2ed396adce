//! Decides when a node's disk or memory counts as full, and what the primaries do about it.
//!
//! ```text
//!  usage ─▶ Budget ─▶ Report ─ topic ─▶ every node ─┬─▶ health
//!              │                                    └─▶ WriteLimits: writes wait, or are refused
//!              └─▶ the node cuts its logs
//! ```

mod budget;
mod memory_budget;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

pub use self::budget::{Budget, DiskUsage, MemoryUsage, MemoryWatch};
pub use self::memory_budget::{MemoryBudget, Pressure};
use super::health::Reason;
use super::snapshot::Snapshot;
use crate::ids::{GroupId, NodeName, PartitionId};

/// Beginning of the text with which a primary refuses a write that needs room on a full node.
pub const NODE_FULL: &str = "a node is full";
/// Interval at which primaries read the reports, and a node that has little room measures it.
pub const CHECK_EVERY: Duration = Duration::from_millis(100);
/// A node with less slack than this reports it, so that primaries pace their writes. In bytes.
const PACED_BELOW: u64 = 1 << 30;
/// Number of checks in which all primaries together can use up a node's slack. It covers the delay of reports, and that a
/// written byte takes memory twice.
const CHECKS_FOR_SLACK: u64 = 6;
/// Number of bytes that a node may write in each check without any slack, so that deletions continue.
const ALLOWANCE_MIN: u64 = 32 << 10;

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
    /// Only the reserve: writes that need room are refused.
    Full,
}

/// What other nodes know about one resource of a node. Sizes are in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// The resource.
    pub resource: Resource,
    /// How much of it is left.
    pub level: Level,
    /// The amount that the node may use.
    pub limit: u64,
    /// See [`Budget::room`].
    pub room: u64,
    /// See [`Budget::slack`].
    pub slack: u64,
}

/// What the primaries of one node may write.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WriteLimits {
    /// The partitions whose writes are paced. Those with a replica on a full node have the text of the refusal.
    pub partitions: BTreeMap<PartitionId, Option<Arc<str>>>,
    /// Number of bytes that all of them together may write in each check.
    pub allowance: u64,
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

impl Report {
    /// Returns whether other nodes have to know it.
    pub fn is_needed(&self) -> bool {
        self.level > Level::Enough || self.slack < PACED_BELOW
    }

    /// Returns whether it differs so much from the last published one that it replaces it.
    pub fn outdates(&self, published: &Self) -> bool {
        let differs = |new: u64, old: u64| new.abs_diff(old) > (old / 8).max(256 << 10);
        (self.resource, self.level) != (published.resource, published.level)
            || differs(self.slack, published.slack)
            || differs(self.room, published.room)
    }

    /// The reason for the health monitor, if the resource is short.
    pub fn reason(&self, node: &NodeName) -> Option<Reason> {
        let Self { resource, level, limit, room, .. } = *self;
        (level > Level::Enough).then(|| Reason::ShortOfRoom {
            node: node.clone(),
            resource,
            is_full: level == Level::Full,
            room,
            limit,
        })
    }
}

impl WriteLimits {
    /// Computes the limits from the reports of the present members. Directories of names have none, because children
    /// must be able to restart.
    pub fn new(snapshot: &Snapshot, reports: &[(NodeName, Report)]) -> Self {
        let mut by_member = BTreeMap::<usize, (u64, Option<Arc<str>>)>::new();
        for (node, report) in reports {
            let Some(at) = snapshot.member_index(node.as_str()) else { continue };
            let (slack, refusal) = by_member.entry(at).or_insert((u64::MAX, None));
            *slack = report.slack.min(*slack);
            if report.level == Level::Full {
                *refusal = Some(refusal_text(node, report.resource).into());
            }
        }
        let (mut partitions, mut least) = (BTreeMap::<_, Option<Arc<str>>>::new(), u64::MAX);
        for (partition, assignment) in snapshot.partitions().filter(|(it, _)| it.group == GroupId::Users) {
            // A replica that moves away receives writes for as long as it counts.
            let holders = by_member.iter().filter(|(at, _)| {
                assignment.copies.contains(&(**at as u32))
                    || assignment.is_in_sync(snapshot.members[**at].name())
            });
            for (_, (slack, refusal)) in holders {
                least = least.min(*slack);
                let first = partitions.entry(partition).or_default();
                *first = first.take().or_else(|| refusal.clone());
            }
        }
        let writers = snapshot.members.len().max(1) as u64;
        Self { partitions, allowance: (least / CHECKS_FOR_SLACK / writers).max(ALLOWANCE_MIN) }
    }
}

fn refusal_text(node: &NodeName, resource: Resource) -> String {
    format!(
        "{NODE_FULL}: {node} has a replica of this partition, and no {} left for further data; nothing changed; reads and \
         deletions continue; {}",
        resource.name(),
        resource.advice()
    )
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
