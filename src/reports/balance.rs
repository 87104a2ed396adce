//! The load of the nodes, and the moves that would balance them.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// The cluster's load over the last 5 to 10 s. A load of 1 corresponds to one handler that runs all the time.
/// This is also the response to `GET /balance/load` and `GET /balance/preview`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct LoadBalance {
    /// The value of the setting `rebalance_by_load` on the responding node.
    pub is_enabled: bool,
    /// True if some node is short of capacity. Otherwise no load-based move is proposed.
    pub is_pressed: bool,
    /// The load of each node that responded.
    pub nodes: BTreeMap<String, f64>,
    /// The first 1,000 moves.
    pub moves: Vec<ProposedMove>,
    /// Number of further moves.
    pub more: usize,
    /// The keys that are too hot for any node.
    pub hot_keys: Vec<HotKey>,
    /// The partitions whose primary was chosen by an operator or by load-based rebalancing, each with the
    /// chosen node.
    pub pinned_primaries: BTreeMap<String, String>,
}

/// One move in a [`LoadBalance`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ProposedMove {
    /// What would move, such as `child billing` or `partition-7`.
    pub subject: String,
    /// The subject's current node, or the nodes of its replicas.
    pub from: String,
    /// The subject's node or nodes after the move.
    pub to: String,
    /// The subject's load. `None` for a move that only balances the counts.
    pub load: Option<f64>,
    /// A human-readable reason for the move.
    pub reason: String,
}

/// An actor that is always busy, and that has more load than any node's share. Moving the actor wouldn't
/// help.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct HotKey {
    /// The key that receives most of the actor's calls. If there is no such key, this is the child or the
    /// partition.
    pub subject: String,
    /// The actor's node.
    pub node: String,
    /// The actor's load, including the calls that were shed.
    pub load: f64,
}
