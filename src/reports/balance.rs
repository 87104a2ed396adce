//! The load of the nodes, and the moves that would balance them.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// The load of the last 5 to 10 s. A load of 1 is one handler that runs all the time. Also the response to `GET /balance/load` and
/// `GET /balance/preview`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct LoadBalance {
    /// The setting `rebalance_by_load` of the node that answers.
    pub is_enabled: bool,
    /// True if some node is short of capacity. Otherwise no load-based move is proposed.
    pub is_pressed: bool,
    /// The load of each node that has answered.
    pub nodes: BTreeMap<String, f64>,
    /// The first 1,000 moves.
    pub moves: Vec<ProposedMove>,
    /// Number of further moves.
    pub more: usize,
    /// The keys that are too hot for any node.
    pub hot_keys: Vec<HotKey>,
    /// The partitions whose primary an operator or the load has chosen, with that node.
    pub pinned_primaries: BTreeMap<String, String>,
}

/// One move in a [`LoadBalance`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ProposedMove {
    /// What would move, such as `child billing` or `partition-7`.
    pub subject: String,
    /// Its present node, or the nodes of its replicas.
    pub from: String,
    /// The same after the move.
    pub to: String,
    /// Its load. `None` for a move that balances the counts.
    pub load: Option<f64>,
    /// Why, for people.
    pub reason: String,
}

/// An actor that is always busy, and has more load than any node's share. No move can help it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct HotKey {
    /// The key that gets most of its calls, or else the child or the partition.
    pub subject: String,
    /// Its node.
    pub node: String,
    /// Its load, with the refused calls.
    pub load: f64,
}
