//! The children that a drained or stopping node has to hand over, by this node's table of names.

use tumen_core::cluster::placement::snapshot::Snapshot;
use tumen_core::ids::{NodeBoot, NodeName};
use tumen_core::names::children::commands::{MemberFacts, allowed_hosts};
use tumen_core::names::{Child, ChildStatus, Claim, Name};

use super::directory_agent::member_facts;
use crate::names::registry::table::{NameEntry, NameTable};

/// Maximum number of children that are listed.
const LISTED_MAX: usize = 5;

/// The children of a node that departs.
#[derive(Clone, Debug, Default)]
pub struct DepartingChildren {
    /// Number of those that do not run on another node yet.
    pub moving: usize,
    /// The first of them, by name.
    pub first: Vec<(Name, Claim)>,
    /// Number of those that no other node takes.
    pub staying: usize,
}

impl DepartingChildren {
    /// Finds the children that run on a node, or ran there last.
    pub fn of(table: &NameTable, snapshot: &Snapshot, node: &NodeName) -> Self {
        let members = member_facts(snapshot);
        let is_own = |_: &Name, entry: &NameEntry| {
            entry.child().is_some() && entry.last_node().is_some_and(|last| last.node == *node)
        };
        let is_moving = |name: &Name, entry: &NameEntry| {
            is_own(name, entry) && entry.child().is_some_and(|child| moves(&members, child, node))
        };
        let is_staying = |name: &Name, entry: &NameEntry| is_own(name, entry) && !is_moving(name, entry);
        Self {
            moving: table.count(b"", is_moving),
            first: table.select(b"", LISTED_MAX, is_moving),
            staying: table.count(b"", is_staying),
        }
    }
}

/// Returns whether a node still has an instance of a child that will run on another one, apart from those that `stays` names.
pub fn has_children_for_others(
    table: &NameTable,
    snapshot: &Snapshot,
    node: &NodeBoot,
    stays: impl Fn(&Name) -> bool,
) -> bool {
    let members = member_facts(snapshot);
    table.has_entry(|name, entry| {
        entry.node() == Some(node)
            && entry.child().is_some_and(|child| moves(&members, child, &node.node))
            && !stays(name)
    })
}

fn moves(members: &[MemberFacts], child: &Child, from: &NodeName) -> bool {
    matches!(child.status, ChildStatus::Stopping { .. })
        || allowed_hosts(members, &child.spec).iter().any(|host| host.node.node != *from)
}
