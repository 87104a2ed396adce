//! Decides how the sides of a split cluster continue and merge, if availability has priority over consistency. A side is the
//! set of nodes on one side of a network partition.
//!
//! ```text
//!  majority    a side without a majority of the voters pauses until it can reach one          (the default)
//!  available   such a side continues as a cluster of its own: its first node founds one, and the others join it.
//!              Sides that meet again merge node by node: each node of the lower-ranked side leaves it and joins the other
//! ```
//!
//! Sides are ranked only by facts that stay the same while nodes change sides. Lowest is a side without a lease, then a
//! single node, then the side that was bootstrapped in a later generation. Of two sides of one generation the one with
//! the higher id is lower. So a side that kept the majority stays.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::cluster::membership::greeting::{ClusterSummary, MeetingOutcome};
use crate::cluster::membership::member::Status;
use crate::cluster::placement::snapshot::Snapshot;
use crate::ids::{ClusterId, Generation, NodeBoot, NodeName};

/// What the cluster does during a network partition. All nodes of a cluster have the same policy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SplitPolicy {
    /// A side without a majority of the voters pauses, so nothing ever runs twice.
    #[default]
    Majority,
    /// All sides continue. When the sides reconnect, names that exist twice are merged one by one.
    Available,
}

impl SplitPolicy {
    /// Returns whether every side of a network partition continues.
    pub const fn is_available(self) -> bool {
        matches!(self, Self::Available)
    }
}

impl fmt::Display for SplitPolicy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Majority => "majority",
            Self::Available => "available",
        })
    }
}

impl ClusterSummary {
    /// Decides the outcome when a node of the side `self` meets one of the side `theirs`. Both nodes reach the same
    /// decision.
    pub fn meet_as_side(&self, theirs: &Self) -> MeetingOutcome {
        // A side without a lease offers nothing to join, and one of the two bootstraps a cluster sooner or later.
        if self.id == theirs.id || (self.stranded && theirs.stranded) {
            return MeetingOutcome::Compatible;
        }
        let rank = |side: &Self| (side.stranded, side.members <= 1, side.generation, side.id);
        if rank(self) < rank(theirs) { MeetingOutcome::TheyYield } else { MeetingOutcome::Yield }
    }
}

/// Returns the generation of a side that bootstraps its own cluster. It is later than the side's previous generation
/// and differs from every other side's, so that a receiver recognises messages with a fencing token of another side.
/// The upper 32 bits are a counter, and the lower 32 bits come from the side's random id.
pub const fn next_generation(previous: Generation, id: ClusterId) -> Generation {
    let count = (previous.0 >> 32) + 1;
    let random_bits = id.0 & 0xFFFF_FFFF;
    Generation((count << 32) | random_bits)
}

/// Returns whether `snapshot` removes a node that was up in the snapshot before, or marks it as lost. The node's side
/// does so when it cannot reach the node.
pub fn is_evicted(me: &NodeBoot, before: Option<&Snapshot>, snapshot: &Snapshot) -> bool {
    let status = |snapshot: &Snapshot| {
        snapshot.member(me.node.as_str()).filter(|member| member.id() == me).map(|member| member.status)
    };
    before.and_then(status) == Some(Status::Up) && matches!(status(snapshot), None | Some(Status::Lost))
}

/// Another node, as seen by the node that checks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Neighbour {
    /// Its name.
    pub name: NodeName,
    /// The side that it belongs to, if any.
    pub side: Option<ClusterSummary>,
}

/// Next action of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The node serves, is about to, or belongs to no cluster.
    Fine,
    /// The node has been without a lease for long. Another node has to act.
    Stranded,
    /// The node bootstraps a cluster for its side.
    Bootstrap,
}

/// Number of checks after which a node without a lease counts as stranded: two seconds.
pub const STRANDED_AFTER_CHECKS: u32 = 20;
/// Interval between the checks, in milliseconds.
pub const CHECK_EVERY_MS: u64 = 100;
/// Number of checks after which a node no longer waits for the first node of its side.
const FIRST_WITHIN_CHECKS: u32 = 4 * STRANDED_AFTER_CHECKS;

/// Decides when a node without a lease bootstraps a cluster for its side. It counts its own checks instead of time,
/// because a frozen process has not been checking.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SideMonitor {
    checks: u32,
}

impl SideMonitor {
    /// Runs one check. `ours` is the side that the node belongs to, if any.
    pub fn check(
        &mut self,
        me: &NodeName,
        has_lease: bool,
        ours: Option<&ClusterSummary>,
        neighbours: &[Neighbour],
    ) -> Verdict {
        if has_lease || ours.is_none() {
            self.checks = 0;
            return Verdict::Fine;
        }
        self.checks = self.checks.saturating_add(1);
        if self.checks < STRANDED_AFTER_CHECKS {
            return Verdict::Fine;
        }
        let mut sides = neighbours.iter().filter_map(|it| Some((&it.name, it.side.as_ref()?)));
        // A neighbour serves: it accepts this node, or this node joins its side.
        if sides.clone().any(|(_, side)| !side.stranded) {
            return Verdict::Stranded;
        }
        let first = sides.all(|(name, _)| me < name);
        if first || self.checks >= FIRST_WITHIN_CHECKS { Verdict::Bootstrap } else { Verdict::Stranded }
    }

    /// The node left its side for another, and restarts the count.
    pub const fn handle_left(&mut self) {
        self.checks = 0;
    }
}

#[cfg(test)]
mod tests;
