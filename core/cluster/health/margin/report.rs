//! The answers about the margin, as the API and JSON have them.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::ids::NodeName;

/// What the cluster can lose and still serve everything. Response to `GET /cluster/margin`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Margin {
    /// The failures that the cluster survives.
    pub survives: Tolerance,
    /// The same for people, with what sets the limit if nothing may fail.
    pub message: String,
    /// Set while the margin is smaller than these nodes allow, or than they allowed before a loss.
    pub shortfall: Option<Shortfall>,
    /// The voters that are no longer members. They count for the majority until other nodes take their votes.
    pub missing_voters: Vec<NodeName>,
    /// Descriptions of missing zones, and of zones with nearly equal names. The margin is only as true as the zones.
    pub zone_mistakes: Vec<String>,
}

/// The numbers of nodes and of zones that may fail at the same moment, whichever they are. Each is at most 2, which is
/// what five voters survive.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Tolerance {
    /// Number of nodes.
    pub nodes: usize,
    /// Number of zones. 0 if the nodes have none.
    pub zones: usize,
}

/// A margin that is too small.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Shortfall {
    /// The failures that the cluster should survive.
    pub expected: Tolerance,
    /// True if the present nodes allow less than that, because others were lost.
    pub after_loss: bool,
    /// Time for which the margin has been too small, in milliseconds.
    pub age_ms: u64,
    /// The same for people.
    pub message: String,
}

/// What would happen without some nodes. Response to `GET /cluster/ok-to-stop`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct StopCheck {
    /// True if the cluster would continue to serve everything.
    pub ok: bool,
    /// The nodes that were assumed to end, sorted.
    pub nodes: Vec<NodeName>,
    /// What would stop or be lost. This includes what has stopped already.
    pub consequences: Vec<Consequence>,
}

/// One result of the end of some nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Consequence {
    /// What would happen.
    pub code: ConsequenceKind,
    /// Number of the partitions, name directories, kinds, labels or links to which it applies. Otherwise 1.
    pub count: usize,
    /// The same for people.
    pub message: String,
}

/// What the end of some nodes can cause, the worst first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum ConsequenceKind {
    /// No node that can hold partitions is left.
    NoNode,
    /// No majority of the voters is left, so the cluster serves nothing.
    NoMajority,
    /// Partitions keep too few replicas to know their last writes.
    PartitionsLost,
    /// Name directories do.
    DirectoriesLost,
    /// Partitions keep their writes, but too few replicas for the next one.
    PartitionsStalled,
    /// Name directories do.
    DirectoriesStalled,
    /// No node with a kind of worker, entity or child is left.
    KindsWithoutNode,
    /// No node with a label is left.
    LabelsWithoutNode,
    /// Two nodes whose link is cut lose the last one that relays their messages.
    LinksWithoutRelay,
    /// The cluster pauses, and then continues by its arbiter, or as one side of a split. This alone is [ok](StopCheck::ok).
    Takeover,
}

impl Tolerance {
    /// The largest figure.
    const LIMIT: usize = crate::cluster::consensus::voters::VOTERS_MAX / 2;
    pub(super) const MAX: Self = Self { nodes: Self::LIMIT, zones: Self::LIMIT };

    pub(super) fn min(self, other: Self) -> Self {
        Self { nodes: self.nodes.min(other.nodes), zones: self.zones.min(other.zones) }
    }

    pub(super) fn max(self, other: Self) -> Self {
        Self { nodes: self.nodes.max(other.nodes), zones: self.zones.max(other.zones) }
    }

    /// Returns whether either figure is below that of `other`.
    pub(super) const fn is_below(self, other: Self) -> bool {
        self.nodes < other.nodes || self.zones < other.zones
    }
}

impl fmt::Display for Tolerance {
    /// Completes the sentence "The cluster survives …".
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.nodes {
            0 => return f.write_str("no failure for certain"),
            1 => f.write_str("any 1 node")?,
            nodes => write!(f, "any {nodes} nodes")?,
        }
        match self.zones {
            0 => Ok(()),
            1 => f.write_str(", or any 1 zone"),
            zones => write!(f, ", or any {zones} zones"),
        }
    }
}
