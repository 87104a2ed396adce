//! Metrics of the sets of shards, from this node's table of names.

use super::page::{Kind, Page};
use crate::node::Node;
use crate::shards::{ShardInfo, ShardSet, ShardStatus};

pub(super) fn put(page: &mut Page, node: &Node) {
    let sets = node.admin().shard_sets();
    let mut put = |name, help, read: &dyn Fn(&ShardSet) -> usize| {
        page.family(name, Kind::Gauge, help);
        for set in &sets {
            page.sample(&[("set", &set.name)], read(set));
        }
    };
    let is_running = |shard: &&ShardInfo| shard.status == ShardStatus::Running;
    let is_here = |shard: &&ShardInfo| shard.node.as_deref() == Some(node.name().as_str());

    put("tumen_shards_wanted", "Shards that a set should have.", &|set| set.count as usize);
    put("tumen_shards_running", "Shards of a set that run on any node.", &|set| {
        set.shards.iter().filter(is_running).count()
    });
    put("tumen_shards_held", "Shards of a set that run on this node.", &|set| {
        set.shards.iter().filter(is_running).filter(is_here).count()
    });
    put("tumen_shards_resizing", "1 while a set changes its count.", &|set| usize::from(set.is_resizing));
    put("tumen_shards_removed_with_state", "Removed shards whose saved state is kept.", &|set| {
        set.removed_with_state.len()
    });
}
