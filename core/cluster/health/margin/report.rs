//! The results about the margin, as they appear in the API and in JSON.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::ids::NodeName;

/// How many failures the cluster can tolerate and still serve everything. This is the response to
/// `GET /cluster/margin`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Margin {
    /// The failures that the cluster survives.
    pub survives: Tolerance,
    /// A human-readable description of the margin. If nothing may fail, it also gives the limiting factor.
    pub message: String,
    /// Set while the margin is smaller than the current nodes allow, or than the nodes allowed before some
    /// were lost.
    pub shortfall: Option<Shortfall>,
    /// The voters that are no longer members. They still count toward the size of the majority until other
    /// nodes replace them as voters.
    pub missing_voters: Vec<NodeName>,
    /// Descriptions of missing zones, and of zones with nearly identical names. The margin is only accurate
    /// if the zones are configured correctly.
    pub zone_mistakes: Vec<String>,
}

/// How many nodes, and how many zones, may fail simultaneously, whichever ones they are. Each number is at
/// most 2, because five voters survive two failures.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Tolerance {
    /// Number of nodes.
    pub nodes: usize,
    /// Number of zones, or 0 if the nodes have no zones.
    pub zones: usize,
}

/// A margin that is too small.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Shortfall {
    /// The failures that the cluster should survive.
    pub expected: Tolerance,
    /// True if the remaining nodes can't provide the expected tolerance, because other nodes were lost.
    pub after_loss: bool,
    /// How long the margin has been too small, in milliseconds.
    pub age_ms: u64,
    /// A human-readable description of the shortfall.
    pub message: String,
}

/// What would happen if some nodes stopped. This is the response to `GET /cluster/ok-to-stop`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct StopCheck {
    /// True if the cluster would continue to serve everything.
    pub ok: bool,
    /// The nodes that were assumed to stop, sorted.
    pub nodes: Vec<NodeName>,
    /// What would stop or be lost. This includes what has stopped already.
    pub consequences: Vec<Consequence>,
}

/// One consequence of stopping some nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Consequence {
    /// What would happen.
    pub code: ConsequenceKind,
    /// Number of affected partitions, name directories, kinds, labels or links. For other consequences, this
    /// is 1.
    pub count: usize,
    /// A human-readable description of the consequence.
    pub message: String,
}

/// The possible consequences of stopping some nodes, from the most to the least severe.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum ConsequenceKind {
    /// No node that can host partitions is left.
    NoNode,
    /// No majority of the voters is left, so the cluster serves nothing.
    NoMajority,
    /// Some partitions have too few replicas left to determine their last writes.
    PartitionsLost,
    /// Some name directories (shards of the registry) have too few replicas left to determine their last
    /// writes.
    DirectoriesLost,
    /// Some partitions keep their data, but have too few replicas left to accept new writes.
    PartitionsStalled,
    /// Some name directories keep their data, but have too few replicas left to accept new writes.
    DirectoriesStalled,
    /// No remaining node can run a certain kind of worker, entity or child.
    KindsWithoutNode,
    /// No remaining node has a certain label.
    LabelsWithoutNode,
    /// Two nodes that cannot connect to each other lose the last node that relays their messages.
    LinksWithoutRelay,
    /// The cluster pauses, and then continues with the help of its arbiter, or as one side of a network
    /// partition. If this is the only consequence, the check is still [ok](StopCheck::ok).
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
