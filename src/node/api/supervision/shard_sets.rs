//! The shards of all nodes below their sets.

use tumen_actors::supervision::{TreeEntry, TreeQuery, TreeRole};
use tumen_core::names::Name;

use super::owners::Listing;
use crate::node::handle::Node;
use crate::shards::{ShardSet, ShardStatus};

/// Builds the tree from this node's table of names.
pub(super) fn tree(node: &Node, query: &TreeQuery) -> Option<TreeEntry> {
    if query.node.is_some() {
        return None;
    }

    let mut sets = node.admin().shard_sets();
    sets.retain(|set| query.kind.as_ref().is_none_or(|kind| *kind == set.kind));
    sets.retain(|set| query.name.as_ref().is_none_or(|text| set.name.contains(text)));
    if sets.is_empty() {
        return None;
    }

    let mut listing = Listing::new(node, query);
    let mut root = TreeEntry::new(TreeRole::Runtime, "", "Shards");
    root.below = sets.into_iter().map(|set| set_entry(set, &mut listing)).collect();
    root.troubled = root.below.iter().map(|set| set.troubled).sum();
    Some(root)
}

fn set_entry(set: ShardSet, listing: &mut Listing<'_>) -> TreeEntry {
    let mut entry = TreeEntry::new(TreeRole::Set, &set.kind, &set.name);
    entry.actors = Some(set.count.into());
    entry.handling = state(&set);

    let names = set.shards.into_iter().filter_map(|shard| Name::new(shard.name).ok());
    listing.list_below(&mut entry, names.collect());
    entry
}

/// `None` while all shards run.
fn state(set: &ShardSet) -> Option<String> {
    if let Some(reason) = &set.waits_for {
        return Some(format!("waits: {reason}"));
    }
    if set.is_resizing {
        return Some("resizing".to_owned());
    }
    if set.count == 0 {
        return Some("paused".to_owned());
    }

    let running = set.shards.iter().filter(|shard| shard.status == ShardStatus::Running).count();
    (running < set.count as usize).then(|| format!("{running} running"))
}
