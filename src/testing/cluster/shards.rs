//! Waits for sets of shards, and finds their nodes.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::{CHECK_EVERY, SETTLE_WITHIN, TestCluster};
use crate::shards::{ShardSet, index_of};

/// Virtual time for which the sets must stay as they are. The nodes compare them with their declarations twice in it.
const UNCHANGED_FOR: Duration = Duration::from_secs(1);

impl TestCluster {
    /// Lets the cluster settle, and waits until every shard of every set is running and no shard is moving.
    /// Returns the sets.
    ///
    /// ```no_run
    /// # async fn f(cluster: tumen::testing::TestCluster) {
    /// cluster.kill(cluster.owner_of("orders", "ann")).await;
    /// let sets = cluster.wait_for_shards().await;
    /// # }
    /// ```
    ///
    /// # Panics
    /// The wait takes more than 2 minutes of virtual time. The panic message shows the sets.
    pub async fn wait_for_shards(&self) -> Vec<ShardSet> {
        self.settle().await;
        let node = self.any_node();
        let begun = Instant::now();
        let mut sets = Vec::new();
        let mut since = begun;
        loop {
            let previous = std::mem::replace(&mut sets, node.admin().shard_sets());
            if sets != previous || !sets.iter().all(ShardSet::is_running) {
                since = Instant::now();
            }
            if since.elapsed() >= UNCHANGED_FOR {
                return sets;
            }
            assert!(begun.elapsed() < SETTLE_WITHIN, "not all shards run after {SETTLE_WITHIN:?}: {sets:?}");
            sleep(CHECK_EVERY).await;
        }
    }

    /// Returns the number of the node that runs the shard for a key.
    ///
    /// # Panics
    /// That shard has no node: call [`Self::wait_for_shards`] first.
    pub fn owner_of(&self, set: &str, key: impl AsRef<[u8]>) -> usize {
        let found = self.any_node().admin().shard_set(set);
        let owner =
            found.as_ref().and_then(|set| set.shards[index_of(key, set.count)? as usize].node.as_deref());
        let owner = owner.unwrap_or_else(|| panic!("no shard of {set} runs for this key: {found:?}"));
        (0..self.count())
            .find(|number| self.node(*number).name().as_str() == owner)
            .expect("a node of this cluster")
    }
}
