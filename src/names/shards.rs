//! References to the shards of a [set](crate::shards).

use tumen_core::names::children::shards::Target;
use tumen_core::wire::stable_hash;

use super::{Child, ChildClient};
use crate::error::Result;
use crate::node::Node;

/// # Shards
impl Node {
    /// Returns a reference to the shard that owns a key in a set. Each message is routed to the owner at the time of
    /// delivery, so the reference stays valid through a resize. During a resize, messages are queued.
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # #[derive(Default)] struct Consumer;
    /// # #[tumen::child("consumer")] impl Consumer { fn lag(&self) -> u64 { 0 } }
    /// # async fn f(node: Node) -> Result<()> {
    /// let lag = node.shard::<Consumer>("orders", "ann").lag().await?;
    /// # Ok(()) }
    /// ```
    pub fn shard<C: Child>(&self, set: impl AsRef<str>, key: impl AsRef<[u8]>) -> ChildClient<C> {
        ChildClient::of_shard(self, set.as_ref(), Target::Key(stable_hash(key.as_ref())), key.as_ref())
    }

    /// Returns a reference to the shard of a set that has this index. Its calls fail while the set has no such shard.
    pub fn shard_at<C: Child>(&self, set: impl AsRef<str>, index: u32) -> ChildClient<C> {
        ChildClient::of_shard(self, set.as_ref(), Target::Index(index), &[])
    }

    /// Returns a reference to each shard of a set, based on the number of shards that this node currently
    /// knows of.
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # #[derive(Default)] struct Consumer;
    /// # #[tumen::child("consumer")] impl Consumer { fn lag(&self) -> u64 { 0 } }
    /// # async fn f(node: Node) -> Result<()> {
    /// let mut lag = 0;
    /// for shard in node.shards::<Consumer>("orders")? {
    ///     lag += shard.lag().await?;
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// The set doesn't exist, or this node can't tell yet whether it exists.
    pub fn shards<C: Child>(&self, set: impl AsRef<str>) -> Result<Vec<ChildClient<C>>> {
        let set = set.as_ref();
        let count = self.shard_client().sets.count_of(set)?;
        Ok((0..count).map(|index| self.shard_at(set, index)).collect())
    }
}
