//! Rejects the messages that a set can't take, and explains why. All others are delivered like messages to names.

use std::time::Duration;

use tokio::time::Instant;
use tumen_actors::names::children::child::actor_name;
use tumen_core::names::Name;
use tumen_core::names::children::shards::Target;
use tumen_core::wire::stable_hash;

use super::Sets;
use crate::error::{Error, Result};
use crate::node::membership::unavailability;
use crate::shards::Shard;

/// The part of a node that knows which shard a message is for.
pub(crate) struct ShardClient {
    pub(crate) sets: Sets,
}

impl ShardClient {
    pub(crate) fn new(sets: Sets) -> Self {
        for declared in &sets.declared {
            sets.runtime.names().expect_set(declared.name.clone());
        }
        Self { sets }
    }

    /// Returns whether the cluster has this set, or this node declares it, with shards of this kind.
    #[cfg(feature = "http")]
    pub(crate) fn has_set(&self, set: &Name, kind: &str) -> bool {
        match self.sets.get(set) {
            Some(known) => known.record.spec.kind.as_str() == kind,
            None => self.sets.declaration(set).is_some_and(|declared| declared.spec.kind.as_str() == kind),
        }
    }

    /// Returns the place of a starting shard in its set. An error is the reason why it may not start.
    pub(crate) fn place_in(&self, set: &Name, index: u32) -> Result<Shard, String> {
        let known = self.sets.get(set).filter(|known| index < known.record.count);
        let known = known.ok_or_else(|| format!("the set {set} has no shard {index}"))?;
        Ok(Shard {
            set: set.to_string().into(),
            index,
            count: known.record.count,
            mapping: known.record.mapping,
        })
    }

    /// As [`Self::find`]. Another node may have changed the set a moment ago, so this queries the directory before it
    /// rejects a call, and takes the time for that from `within`.
    pub(crate) async fn find_for_call(
        &self,
        set: &Name,
        target: Target,
        within: &mut Duration,
    ) -> Result<Option<Name>> {
        if let Ok(found) = self.find(set, target) {
            return Ok(found);
        }

        let begun = Instant::now();
        drop(Box::pin(self.sets.catch_up(set, *within)).await);
        *within = within.saturating_sub(begun.elapsed());
        self.find(set, target)
    }

    /// Returns the name of a shard by this node's table. `None`: the set is starting or resizing.
    ///
    /// # Errors
    /// There is no such set or index, or the set doesn't run until an operator acts.
    pub(crate) fn find(&self, set: &Name, target: Target) -> Result<Option<Name>> {
        let not_started =
            || self.sets.obstacle(set).map_or(Ok(None), |reason| Err(self.halted(set, &reason)));
        let Some(known) = self.sets.get(set) else {
            let may_come = self.sets.declaration(set).is_some() || self.sets.table().awaits_copy();
            return if may_come { not_started() } else { Err(self.blame(set, self.sets.not_found(set))) };
        };

        let record = &known.record;
        if record.wanted == 0 {
            return Err(self
                .halted(set, "it is paused, because its count is 0; `tumen shards resume` starts it again"));
        }
        let index = target.index(record.wanted_layout());
        if index >= record.wanted {
            let reason =
                format!("the set {set} has {} shards, and none with the index {index}", record.wanted);
            return Err(self.blame(set, Error::NotFound(reason)));
        }
        if record.count != record.wanted {
            return not_started();
        }
        Ok(Some(known.names[index as usize].clone()))
    }

    /// Counts a message to a shard for the list of the busiest keys.
    pub(crate) fn count_key(&self, set: &Name, key: &[u8]) {
        self.sets.runtime.lease_guard().actor_tracker().usage().count_key(key, || {
            let shard = self.find(set, Target::Key(stable_hash(key))).ok()??;
            Some(actor_name(&shard, &self.sets.get(set)?.record.spec))
        });
    }

    /// Returns the error of a message that no instance has taken.
    pub(crate) fn not_running(&self, set: &Name, err: &str) -> Error {
        self.blame(set, Error::NotRunning(format!("{err}; nothing changed; retry later").into()))
    }

    fn halted(&self, set: &Name, err: &str) -> Error {
        self.not_running(set, &format!("the set of shards {set} does not run: {err}"))
    }

    /// Replaces an error if this node's own state is the cause.
    fn blame(&self, set: &Name, error: Error) -> Error {
        if self.sets.runtime.is_ending() || self.sets.runtime.names().has_stopped() {
            return Error::Stopped;
        }
        unavailability::check_name(&self.sets.runtime, set).err().unwrap_or(error)
    }
}
