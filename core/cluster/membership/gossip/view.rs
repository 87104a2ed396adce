//! One node's view of all nodes, at one moment.

use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::cluster::membership::member::NodeInfo;
use crate::ids::{NodeBoot, NodeName};
use crate::time::MonotonicTime;

/// Liveness of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Liveness {
    /// The node responds.
    Alive,
    /// The node did not respond, or its session was closed. It counts as alive until the suspicion expires.
    Suspected,
    /// The node counts as dead, but is still dialled, and returns as soon as it responds. An operator can also mark a
    /// node as down. Such a node is not dialled.
    Down,
    /// The node announced that it left. It is not dialled.
    Left,
}

impl Liveness {
    /// Returns whether a node in this state counts as alive.
    pub const fn is_alive(self) -> bool {
        matches!(self, Self::Alive | Self::Suspected)
    }
}

impl fmt::Display for Liveness {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Alive => "alive",
            Self::Suspected => "suspected",
            Self::Down => "down",
            Self::Left => "left",
        })
    }
}

/// Source of a state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Source {
    /// The node itself.
    Itself,
    /// Another node's report.
    Gossip,
    /// Probes without a response.
    Probe,
    /// The end of the session with the node.
    Session,
    /// An operator, or a program for one, on this node.
    Operator,
}

/// One node, as seen by another.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ObservedNode {
    /// The node's description of itself.
    pub info: Arc<NodeInfo>,
    /// Its liveness.
    pub state: Liveness,
    /// Time at which that was learned, on the observing node's clock.
    pub since: MonotonicTime,
    /// Source of the state.
    pub source: Source,
}

impl ObservedNode {
    /// The node's name.
    pub fn name(&self) -> &NodeName {
        self.info.name()
    }

    /// Name and boot id of the node.
    pub fn id(&self) -> &NodeBoot {
        &self.info.id
    }
}

/// All nodes that one node knows, sorted by name. The node itself is always among those alive.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct View {
    /// The node that has this view.
    pub this: NodeBoot,
    /// Incremented with each view of this node's membership. Numbers of different nodes cannot be compared.
    pub number: u64,
    /// The nodes known, those that are down included, sorted and unique by name.
    pub nodes: Vec<ObservedNode>,
    /// A newer boot of this very node, if one was seen. Then two processes have this node's name, and this is the older one.
    pub superseded_by: Option<NodeBoot>,
}

impl View {
    /// The view of a node that knows no other node.
    pub fn alone(info: Arc<NodeInfo>, now: MonotonicTime) -> Self {
        let this = info.id.clone();
        let me = ObservedNode { info, state: Liveness::Alive, since: now, source: Source::Itself };
        Self { this, number: 0, nodes: vec![me], superseded_by: None }
    }

    /// The nodes that count as alive, sorted by name. Never empty, because the node itself is among them.
    pub fn alive(&self) -> impl Iterator<Item = &ObservedNode> {
        self.nodes.iter().filter(|node| node.state.is_alive())
    }

    /// The names of the nodes that count as alive, sorted. Never empty.
    pub fn live_nodes(&self) -> Vec<NodeName> {
        self.alive().map(|node| node.name().clone()).collect()
    }

    /// The entry of a node, if it is known.
    pub fn node(&self, name: &NodeName) -> Option<&ObservedNode> {
        let at = self.nodes.binary_search_by(|node| node.name().cmp(name)).ok()?;
        self.nodes.get(at)
    }

    /// Returns whether this boot of the node counts as alive.
    pub fn is_alive(&self, id: &NodeBoot) -> bool {
        self.node(&id.node).is_some_and(|node| node.id() == id && node.state.is_alive())
    }
}
