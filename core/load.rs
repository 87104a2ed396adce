//! Placement by load: decides which children and primaries leave a busy node.
//!
//! ```text
//!  a Report of each node ─▶ costs ─▶ Balancer: averages, and the evidence ─▶ plan ─▶ moves of children, and pins of primaries
//! ```
//!
//! The unit of load is one handler that runs all the time. The tolerance, the price of a move and the base load are ideas of
//! Databricks' Dicer.
//!
//! A node gives actors away if its load exceeds its fair share by more than 8 %. The share is calculated from the
//! whole cluster, so a small group of labelled nodes may remain unbalanced. The 15 s of evidence start again whenever
//! a measurement finds spare capacity on all nodes, so pools that hover at about 70 % may cause no move for minutes. A
//! partition doesn't move while its handlers take more than 0.5 s on average.
//!
//! On a crowded node, handlers take longer because they wait for a connection pool or a thread. That makes their
//! actors look heavier than they are. The cluster corrects for this by comparing the typical actor of each kind across
//! nodes. The correction can be wrong in three cases:
//!
//! - If most actors of a kind on one node really are heavier than on other nodes, the cluster underestimates their
//!   load.
//! - Two actors on one node that each wait for a slow external service look as if they competed for one pool. The
//!   cluster moves them apart.
//! - If all nodes are crowded, no node shows how fast a handler could be, so all loads are overestimated. But the load
//!   of a single actor always stays below 1.7. So if all nodes are overloaded, a hot actor looks too light compared
//!   with the others, and the cluster may leave other actors on its node, or even add some. In that situation, add
//!   nodes first.

mod balancer;
mod costs;
pub mod plan;

use serde::{Deserialize, Serialize};

pub use self::balancer::{Balancer, HotSpot, LoadMove, Proposal, SURVEY_EVERY, Surroundings};
use crate::SortedMap;
use crate::names::Name;
use crate::sorting::SharedSort;

/// The smallest thing that can move.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum MovableUnit {
    /// A child or a shard.
    Child(Name),
    /// A users' partition, with all its workers and entities.
    Partition(u32),
    /// The actors that don't fit into a report. They don't move.
    #[default]
    Others,
}

/// The recent work of one actor.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Work {
    /// What has to move for the actor to move.
    pub subject: MovableUnit,
    /// Its kind.
    pub kind: String,
    /// Handlers a second.
    pub handled: f64,
    /// Rejected calls per second.
    #[serde(rename = "refused")]
    pub rejected: f64,
    /// Mean number of running handlers.
    pub busy: f64,
    /// Mean number of waiting messages.
    pub waiting: f64,
    /// The load that a child states itself. It replaces the measured one.
    pub reported: Option<f64>,
}

/// The calls to one key, as one node has counted them.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct KeyCalls {
    /// The partition or shard that has the key.
    pub subject: MovableUnit,
    /// The key and its kind, for people.
    pub key: String,
    /// Calls a second.
    pub calls: f64,
}

/// The recent work of one node. Nodes send it with the names of its fields.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct LoadReport {
    /// The actors that have any.
    pub actors: Vec<Work>,
    /// The keys with the most calls.
    pub keys: Vec<KeyCalls>,
    /// Number of its children and primaries, with the idle ones.
    pub count: usize,
    /// Share of its threads' time that is in use.
    pub fullness: f64,
}

impl LoadReport {
    /// Keeps the busiest actors, and sums up the others by kind.
    pub fn shorten(&mut self, len: usize) {
        let size = |work: &Work| work.reported.unwrap_or(work.busy);
        self.actors.shared_sort_by(|one, other| size(other).total_cmp(&size(one)));

        let mut sums: SortedMap<(String, bool), Work> = SortedMap::new();
        for work in self.actors.split_off(len.min(self.actors.len())) {
            let sum = sums.entry((work.kind.clone(), work.reported.is_some())).or_default();
            sum.kind = work.kind;
            sum.handled += work.handled;
            sum.rejected += work.rejected;
            sum.busy += work.busy;
            sum.waiting += work.waiting;
            sum.reported = work.reported.map(|load| load + sum.reported.unwrap_or(0.0));
        }
        self.actors.extend(sums.values().cloned());
    }

    fn sum(&self, part: fn(&Work) -> f64) -> f64 {
        self.actors.iter().map(part).sum()
    }
}
