//! Lists, pauses, resizes and removes sets.

use std::sync::Arc;

use tokio::time::{Instant, sleep};
use tumen_actors::names::is_called_by_set;
use tumen_core::names::Name;
use tumen_core::names::children::shards::{COUNT_MAX, SetCommand, SetProgress, name_of};

use super::admin::Admin;
use crate::audit;
use crate::error::{Error, Result};
use crate::node::children::shards::Sets;
use crate::node::children::shards::sets::{FOLLOW_EVERY, KnownSet};
use crate::shards::ShardSet;

/// # Shards
impl Admin<'_> {
    /// Returns all [sets of shards](crate::shards), sorted by name. This is a local read.
    pub fn shard_sets(&self) -> Vec<ShardSet> {
        self.sets().names().iter().filter_map(|set| self.sets().describe(set)).collect()
    }

    /// Returns the set of shards with this name. This is a local read.
    pub fn shard_set(&self, set: impl AsRef<str>) -> Option<ShardSet> {
        self.sets().describe(&Name::new(set.as_ref()).ok()?)
    }

    /// Changes the number of shards in a set, and waits until they are running. All shards first stop gracefully, and
    /// messages are queued in the meantime. A count of 0 [pauses](Self::pause_shards) the set. Each index keeps its
    /// saved state, and the state of removed shards and their children is retained.
    ///
    /// The new count applies until a deploy changes the declared count. If a shard makes this call itself, the call
    /// returns without waiting for the restart.
    ///
    /// ```no_run
    /// # async fn f(node: tumen::Node) -> tumen::Result<()> {
    /// node.admin().resize("orders", 16).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Nothing changed if there is no such set, or the count exceeds [`COUNT_MAX`]. If the shards
    /// don't run within the start deadline, the cluster keeps trying.
    pub async fn resize(&self, set: impl AsRef<str>, count: u32) -> Result<ShardSet> {
        let set = Name::new(set.as_ref())?;
        let resized = self.resize_set(&set, count).await;
        audit::record_program_call(self.node.name(), &format!("resize {set} to {count} shards"), &resized);
        resized
    }

    /// Stops all shards of a set and their children, until you call [`Self::resume_shards`] or set another count. The
    /// set keeps all saved state and schedules, and remembers its count. The pause survives deploys. For a sharded job, it
    /// is the same pause as that of [`Self::pause_job`].
    ///
    /// ```no_run
    /// # async fn f(node: tumen::Node) -> tumen::Result<()> {
    /// node.admin().pause_shards("orders").await?;
    /// node.admin().resume_shards("orders").await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// As [`Self::resize`].
    pub async fn pause_shards(&self, set: impl AsRef<str>) -> Result<ShardSet> {
        self.resize(set, 0).await
    }

    /// Resumes a paused set with its previous count, and waits until its shards are running. A set that isn't paused
    /// keeps its count.
    ///
    /// # Errors
    /// As [`Self::resize`], or the set has never had a shard.
    pub async fn resume_shards(&self, set: impl AsRef<str>) -> Result<ShardSet> {
        let set = set.as_ref();
        let known = self.changeable(&Name::new(set)?).await?;
        match known.record.resumes_with().unwrap_or(known.record.wanted) {
            0 => {
                Err(Error::invalid(format!("the set {set} has no former count; nothing changed; resize it")))
            }
            count => self.resize(set, count).await,
        }
    }

    /// Deletes the saved state and the schedules of the shards that a resize has removed, and of those
    /// shards' children. For a paused set, this applies to all shards. Returns the indexes of the shards that
    /// had state.
    ///
    /// # Errors
    /// The set doesn't exist, it is being resized, or its name directory (a shard of the registry) doesn't
    /// respond.
    pub async fn purge_shards(&self, set: impl AsRef<str>) -> Result<Vec<u32>> {
        let set = Name::new(set.as_ref())?;
        let known = self.changeable(&set).await?;
        if known.record.is_resizing() {
            return Err(Error::runtime_rejection(format!(
                "the set {set} is resizing; nothing changed; retry later"
            )));
        }

        let indexes = self.sets().indexes_with_state(&set, known.record.wanted);
        let purged = self.delete(&set, &indexes, SetCommand::Purge).await;
        audit::record_program_call(self.node.name(), &format!("purge the removed shards of {set}"), &purged);
        purged.map(|()| indexes)
    }

    /// Stops a set that no member declares any more, and deletes it with all its saved state and schedules.
    ///
    /// # Errors
    /// The set doesn't exist, or a member may still declare it. After any other error, the set may have been
    /// paused, so retry the call.
    pub async fn remove_shard_set(&self, set: impl AsRef<str>) -> Result<()> {
        let set = Name::new(set.as_ref())?;
        self.changeable(&set).await?;
        if !self.node.declarations().collect().await.none_declares(&set, true) {
            return Err(Error::runtime_rejection(format!(
                "a member declares the set {set}, or does not answer; nothing changed; deploy without it first"
            )));
        }

        self.resize_set(&set, 0).await?;
        let removed = self.delete(&set, &self.sets().indexes_with_state(&set, 0), SetCommand::Remove).await;
        audit::record_program_call(self.node.name(), &format!("remove the set {set}"), &removed);
        removed.map_err(|err| err.after("the set is paused"))?;
        match self.sets().get(&set) {
            Some(_) => {
                Err(Error::failed(format!("the set {set} was resized or declared meanwhile, and stays")))
            }
            None => Ok(()),
        }
    }

    /// Sends an order that deletes the state of these shards, and waits until that has reached the children below them.
    async fn delete(&self, set: &Name, indexes: &[u32], order: SetCommand) -> Result<()> {
        let sets = self.sets();
        let trees = self.node.names().trees();
        let shards: Vec<Name> = indexes.iter().map(|index| name_of(set, *index)).collect();

        let below: Vec<_> =
            sets.table().forest(|forest| shards.iter().map(|it| forest.all_below(it)).collect());
        sets.send(set, order).await?;

        let deadline = Instant::now() + self.node.config().call_deadline;
        for children in below {
            trees.wait_for_end(children, deadline).await;
        }
        Ok(())
    }

    async fn resize_set(&self, set: &Name, count: u32) -> Result<ShardSet> {
        if count > COUNT_MAX {
            return Err(Error::invalid(format!(
                "a set has at most {COUNT_MAX} shards, and {count} is more; nothing changed"
            )));
        }
        let sets = self.sets();
        self.changeable(set).await?;
        let is_own = is_called_by_set(set);
        sets.send(set, SetCommand::Resize(count)).await?;

        let within = self.node.config().start_deadline;
        let begun = Instant::now();
        loop {
            let known = sets.get(set).filter(|known| known.record.wanted == count).ok_or_else(|| {
                Error::failed(format!("the set {set} was changed again before it ran with {count} shards"))
            })?;
            let progress = sets.progress(&known);
            let down = known.names.iter().find(|name| sets.table().reachable_holder(name).is_none());
            if is_own || (progress == SetProgress::Complete && down.is_none()) {
                return sets.describe(set).ok_or_else(|| sets.not_found(set));
            }

            if begun.elapsed() >= within || self.node.runtime().is_ending() {
                let reason = down.and_then(|it| self.node.name_client().reason_not_running(it));
                let reason = sets.obstacle(set).or(reason).unwrap_or_else(|| "see `tumen doctor`".to_owned());
                return Err(Error::failed(format!(
                    "the set {set} has the count {count} now, but not all its shards run yet; the cluster keeps trying: {reason}"
                )));
            }
            if progress == SetProgress::Due {
                // The count is stored, so a failure only delays the resize.
                drop(sets.send(set, SetCommand::Advance).await);
            }
            sleep(FOLLOW_EVERY).await;
        }
    }

    /// Returns the newest record of a set that an operator may change now.
    async fn changeable(&self, set: &Name) -> Result<Arc<KnownSet>> {
        let sets = self.sets();
        self.node.partition_client().check_not_restoring()?;
        if let Some(reason) = sets.obstacle(set) {
            return Err(Error::runtime_rejection(format!("the set {set} was not changed: {reason}")));
        }

        sets.catch_up(set, self.node.config().call_deadline).await?;
        // This node has only just become ready.
        if sets.get(set).is_none()
            && let Some(declared) = sets.declaration(set)
        {
            sets.send(set, declared.set_creation()).await?;
        }
        sets.get(set).ok_or_else(|| sets.not_found(set))
    }

    fn sets(&self) -> &Sets {
        &self.node.shard_client().sets
    }
}
