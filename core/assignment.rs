//! Partition assignment: computes the next layout of partitions from the members and the previous layout.
//!
//! ```text
//!   candidates ─┐                     ┌─▶ check        rejects an illegal layout, also of a user's strategy
//!   previous ───┼─▶ Problem ─▶ Strategy ─▶ Layout
//!   ghosts ─────┘                     └─▶ certificate  moved replicas, lower bound, balance
//! ```
//!
//! A strategy is a pure function: no clock, no randomness, no floats, and the order of the candidates has no effect.
//! The cluster commits the layout and not the formula, so the strategy may change later.

mod balanced;
pub mod certificate;
mod check;
mod consistent_hash;
mod layout;
mod live_nodes;
mod quota;
mod rendezvous;
mod rotation;
pub mod scenarios;
pub mod strategies;
pub(crate) mod weights;

use crate::assignment::weights::WEIGHT_DEFAULT;
use crate::ids::{NodeName, Zone};
use crate::partitioner::PARTITIONS_MAX;

pub use balanced::Balanced;
pub use certificate::{Certificate, certify};
pub use check::{Illegal, check};
pub use consistent_hash::ConsistentHash;
pub use layout::{Layout, LayoutError};
pub use rendezvous::Rendezvous;
pub use rotation::Rotation;

/// Maximum number of replicas of a partition.
pub const REPLICATION_MAX: u32 = 64;

/// A strategy that places partitions on nodes. Implement this trait for a custom strategy.
///
/// ```
/// use tumen_core::assignment::{AssignError, Layout, Problem, Strategy};
///
/// /// Everything on the first nodes of the list.
/// struct First;
///
/// impl Strategy for First {
///     fn name(&self) -> &str {
///         "first"
///     }
///
///     fn assign(&self, problem: &Problem<'_>) -> Result<Layout, AssignError> {
///         let nodes = problem.live()?;
///         let row: Vec<u32> = (0..problem.replication.min(nodes.len() as u32)).collect();
///         let mut layout = Layout::new(nodes.iter().map(|node| node.name.clone()).collect());
///         (0..problem.partitions).for_each(|_| layout.push_row(&row));
///         Ok(layout)
///     }
/// }
/// ```
pub trait Strategy: Send + Sync {
    /// Name of the strategy in the configuration.
    fn name(&self) -> &str;

    /// Computes the next layout. The result must be a pure function of `problem`, because two leaders must
    /// compute the same layout. The caller validates the layout with [`check`](fn@check) before the layout
    /// takes effect.
    ///
    /// # Errors
    /// The problem is invalid, or the strategy finds no placement.
    fn assign(&self, problem: &Problem<'_>) -> Result<Layout, AssignError>;
}

/// A node that may host replicas.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Candidate {
    /// The node's name.
    pub name: NodeName,
    /// The node's failure domain. A node without a zone is a failure domain of its own.
    pub zone: Option<Zone>,
    /// The node's weight relative to the other nodes. A node of weight zero gets no replicas, and its
    /// existing replicas move away.
    pub weight: u32,
}

impl Candidate {
    /// Creates a node with the default weight and no zone.
    pub const fn new(name: NodeName) -> Self {
        Self { name, zone: None, weight: WEIGHT_DEFAULT }
    }
}

/// Input of a strategy.
#[derive(Clone, Copy, Debug)]
pub struct Problem<'a> {
    /// The members that may host replicas, in any order and without duplicate names.
    pub nodes: &'a [Candidate],
    /// Number of partitions, 0 to [`PARTITIONS_MAX`].
    pub partitions: u32,
    /// The desired number of replicas of each partition, from 1 to [`REPLICATION_MAX`]. If there are fewer
    /// nodes, there are fewer replicas.
    pub replication: u32,
    /// The previously committed layout. It may contain nodes that are gone, and have another number of partitions.
    pub previous: Option<&'a Layout>,
    /// An earlier layout, whose nodes may still have most of the data. Those nodes are preferred if all else
    /// is equal.
    pub ghosts: Option<&'a Layout>,
    /// The replicas that have the complete state of each partition. If this is `None`, all replicas in
    /// `previous` count as in sync.
    pub in_sync: Option<&'a Layout>,
    /// Nodes that keep their replicas but cannot be primary: they are away, or lost and not yet replaced.
    pub copies_only: &'a [NodeName],
    /// True if only a member with the complete state may become the primary, as long as there is such a
    /// member. Primaries are then rebalanced only after new replicas have caught up.
    pub warm_only: bool,
}

impl<'a> Problem<'a> {
    /// Creates the problem of a first placement, without a previous layout.
    pub const fn new(nodes: &'a [Candidate], partitions: u32, replication: u32) -> Self {
        Self {
            nodes,
            partitions,
            replication,
            previous: None,
            ghosts: None,
            in_sync: None,
            copies_only: &[],
            warm_only: false,
        }
    }

    /// Returns the same problem with a previous layout.
    #[must_use]
    pub const fn after(mut self, previous: &'a Layout) -> Self {
        self.previous = Some(previous);
        self
    }

    /// Returns the candidates that may host replicas, sorted by name.
    ///
    /// # Errors
    /// A setting is outside of its limits, or two candidates have the same name.
    pub fn live(&self) -> Result<Vec<&'a Candidate>, AssignError> {
        if self.partitions > PARTITIONS_MAX {
            return Err(AssignError::Partitions(self.partitions));
        }
        if self.replication == 0 || self.replication > REPLICATION_MAX {
            return Err(AssignError::Replication(self.replication));
        }
        let mut nodes: Vec<&Candidate> = self.nodes.iter().collect();
        nodes.sort_by(|a, b| a.name.cmp(&b.name));
        if let Some(pair) = nodes.windows(2).find(|pair| pair[0].name == pair[1].name) {
            return Err(AssignError::Twice(pair[0].name.clone()));
        }
        nodes.retain(|node| node.weight > 0);
        Ok(nodes)
    }

    /// The actual number of replicas of each partition. This is the desired number, limited to one replica on
    /// each node with a weight above zero.
    pub fn copies(&self) -> u32 {
        let live = self.nodes.iter().filter(|node| node.weight > 0).count();
        self.replication.min(u32::try_from(live).unwrap_or(u32::MAX))
    }
}

/// Why no layout was computed. The current layout stays in effect.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AssignError {
    /// Too many partitions.
    #[error("partitions is {0}, expected at most {PARTITIONS_MAX}; nothing was changed")]
    Partitions(u32),
    /// The number of replicas is zero or too large.
    #[error("replication is {0}, expected 1 to {REPLICATION_MAX} replicas; nothing was changed")]
    Replication(u32),
    /// Two candidates have the same name.
    #[error("node {0} is listed twice; nothing was changed")]
    Twice(NodeName),
    /// A custom strategy found no placement.
    #[error("the strategy returned no placement: {0}; nothing was changed")]
    Refused(String),
}
