//! The children of all nodes below their owners. An owner and its children run on different nodes, so no node's tree can nest them.

use std::collections::BTreeSet;

use tumen_actors::names::children::child::actor_name;
use tumen_actors::supervision::{DEFAULT_LIMIT, ENTRIES_MAX, TreeEntry, TreeQuery, TreeRole};
use tumen_core::names::Name;
use tumen_core::names::children::shards;
use tumen_core::names::children::tree::DEPTH_MAX;
use tumen_core::sorting::SharedSort;

use crate::node::children::supervision::unhealthy::TroubledActor;
use crate::node::handle::Node;

/// Lists children of any node within the limits of a query, the unhealthy ones first.
pub(super) struct Listing<'a> {
    node: &'a Node,
    troubled: Vec<TroubledActor>,
    /// The unhealthy children and all their ancestors.
    listed_first: BTreeSet<Name>,
    limit: usize,
    entries_left: usize,
}

/// Builds the tree from this node's table of names.
pub(super) fn tree(node: &Node, query: &TreeQuery) -> Option<TreeEntry> {
    if query.node.is_some() || query.kind.is_some() {
        return None;
    }

    let table = node.names().table();
    let text = query.name.as_deref().unwrap_or_default();
    let is_wanted = |name: &Name| name.to_string().contains(text);
    let mut roots = table.forest(|forest| forest.owners());
    roots.retain(|name| is_wanted(name) && !table.owner_of(name).is_some_and(|owner| is_wanted(&owner)));
    if roots.is_empty() {
        return None;
    }

    let mut root = TreeEntry::new(TreeRole::Runtime, "", "Owners");
    Listing::new(node, query).list_below(&mut root, roots);
    Some(root)
}

impl<'a> Listing<'a> {
    pub(super) fn new(node: &'a Node, query: &TreeQuery) -> Self {
        let table = node.names().table();
        let unhealthy = TroubledActor::all(node.runtime());
        let mut listed_first = BTreeSet::new();
        for actor in &unhealthy {
            let name = Name::from_shown(&actor.name);
            let upwards = std::iter::successors(name, |name| table.owner_of(name));
            listed_first.extend(upwards.take(DEPTH_MAX as usize + 1));
        }

        let limit = query.limit.unwrap_or(DEFAULT_LIMIT);
        Self { node, troubled: unhealthy, listed_first, limit, entries_left: ENTRIES_MAX }
    }

    pub(super) fn list_below(&mut self, parent: &mut TreeEntry, mut names: Vec<Name>) {
        names.shared_sort_by_cached_key(|name| {
            let index = shards::parse(name).map(|(_, index)| index);
            (!self.listed_first.contains(name), index, name.clone())
        });
        let listed = names.len().min(self.limit).min(self.entries_left);
        self.entries_left -= listed;

        parent.omitted = (names.len() - listed) as u64;
        parent.below = names[..listed].iter().filter_map(|name| self.entry(name)).collect();
        parent.troubled += parent.below.iter().map(|entry| entry.troubled).sum::<u64>();
    }

    fn entry(&mut self, name: &Name) -> Option<TreeEntry> {
        let names = self.node.name_client();
        let child = names.child_info(name)?;
        let mut entry =
            self.node.runtime().lease_guard().actor_tracker().past_of(&actor_name(name, &child.spec));
        entry.node = child.stage.node().map(|host| host.node.to_string());

        if let Some(actor) = self.troubled.iter().find(|actor| actor.is_child(&entry.name)) {
            entry.trouble = Some(actor.trouble);
            entry.troubled = 1;
            entry.last_error = Some(actor.detail.clone());
        }

        self.list_below(&mut entry, names.children_of(name.as_bytes()));
        Some(entry)
    }
}
