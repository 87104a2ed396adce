//! Reads fencing tokens, and the records about children.

use std::ops::Bound;

use bytes::Bytes;
use tumen_core::ids::{Epoch, PartitionId};
use tumen_core::names::children::declaration::{self, Declaration};
use tumen_core::names::children::records::Records;
use tumen_core::names::children::saved::{self, Saved};
use tumen_core::names::registry::directory::{DirectoryEvent, NAMES_MAX};
use tumen_core::names::registry::fences::Fences;
use tumen_core::names::registry::meta::META_MAX;
use tumen_core::names::{ActorAddress, Claim, FencingToken, Meta, Name, directories, directory_of};

use super::NameTable;

/// The utilisation of the fullest directories, from 0 to 1.
#[derive(Clone, Copy, Debug, Default)]
pub struct UsedRatios {
    /// Utilisation of the limit on names.
    pub names: f64,
    /// Utilisation of the limit on metadata keys.
    pub meta: f64,
}

impl NameTable {
    /// Returns how full the directories are.
    pub fn used_ratios(&self) -> UsedRatios {
        let mut used = UsedRatios::default();
        for directory in directories() {
            self.read(directory, |shard| {
                used.names = used.names.max(shard.entries.len() as f64 / NAMES_MAX as f64);
                used.meta = used.meta.max(shard.meta.len() as f64 / META_MAX as f64);
            });
        }
        used
    }

    /// Returns the fencing token for a number in the directory of this name.
    pub fn token(&self, name: &Name, number: FencingToken) -> FencingToken {
        self.read(directory_of(name), |shard| shard.fences.token(number)).unwrap_or(number)
    }

    /// Returns the largest token that a directory has assigned.
    pub fn last_token(&self, directory: PartitionId) -> FencingToken {
        self.read(directory, |shard| shard.fences.token(shard.last)).unwrap_or_default()
    }

    /// Waits for the entry that assigned a number in this epoch or before it. The table then has all that earlier instances
    /// saved. Returns the token, unless the name has another claim by now.
    pub(crate) async fn wait_for_claim(
        &self,
        name: &Name,
        number: FencingToken,
        epoch: Epoch,
    ) -> Option<FencingToken> {
        let directory = directory_of(name);
        let mut positions = self.positions(directory)?;
        while self.read(directory, |shard| shard.position.epoch < epoch || shard.last < number)? {
            positions.changed().await.ok()?;
        }
        self.read(directory, |shard| {
            (shard.entries.get(name)?.number == number).then(|| shard.fences.token(number))
        })?
    }

    /// Returns the holder of a name, unless its node is silent or no longer a member.
    pub fn reachable_holder(&self, name: &Name) -> Option<ActorAddress> {
        let holder = self.read(directory_of(name), |shard| shard.entries.get(name)?.reachable_holder())??;
        (!self.is_silent(&holder.node)).then_some(holder)
    }

    /// Returns the state that a child has saved.
    pub fn saved_state(&self, child: &Name) -> Option<Bytes> {
        let key = saved::key_of(child);
        let state = Saved::decode(&key, &self.meta(&key)?.value)?.state;
        if state.is_empty() { None } else { Some(state) }
    }

    /// Returns the record of a name that a builder has declared.
    pub fn declaration(&self, name: &Name) -> Option<Declaration> {
        Declaration::read(self.meta(&declaration::key_of(name)).as_ref())
    }

    /// Returns all such records of a directory.
    pub fn declarations(&self, directory: PartitionId) -> Vec<Declaration> {
        let found = self.meta_under(directory, declaration::KEY_PREFIX);
        found.iter().filter_map(|(_, meta)| Declaration::read(Some(meta))).collect()
    }

    /// Returns the metadata of one directory whose keys have this prefix, including internal records.
    pub fn meta_under(&self, directory: PartitionId, prefix: &str) -> Vec<(Name, Meta)> {
        let prefix = prefix.as_bytes();
        let found = self.read(directory, |shard| {
            let following = shard.meta.range::<[u8], _>((Bound::Included(prefix), Bound::Unbounded));
            let records = following.take_while(|(key, _)| key.as_bytes().starts_with(prefix));
            records.map(|(key, meta)| (key.clone(), meta.clone())).collect()
        });
        found.unwrap_or_default()
    }

    /// Returns the names that a singleton has had since this one, in order.
    pub fn later_names(&self, name: &Name) -> Vec<Name> {
        declaration::later_names(self, name)
    }

    /// Returns an event as [`with_token`] does.
    pub(super) fn for_listeners(&self, event: &DirectoryEvent) -> Option<DirectoryEvent> {
        let (DirectoryEvent::Registered { name, .. }
        | DirectoryEvent::Updated { name, .. }
        | DirectoryEvent::Unregistered { name, .. }) = event;
        self.read(directory_of(name), |shard| with_token(&shard.fences, event))
    }
}

impl Records for NameTable {
    fn claim(&self, name: &Name) -> Option<Claim> {
        Self::claim(self, name)
    }

    fn meta(&self, key: &Name) -> Option<Meta> {
        Self::meta(self, key)
    }

    fn owns_saved_state(&self, parent: &Name) -> bool {
        self.forest(|forest| forest.all_below(parent)).keys().any(|name| self.saved_state(name).is_some())
    }

    fn repeated_failure(&self, child: &Name, since: FencingToken) -> Option<String> {
        self.start_log().repeated_failure(child, since).map(str::to_owned)
    }
}

/// Returns the event with the claim's number replaced by the fencing token, which is what listeners expect.
pub(super) fn with_token(fences: &Fences, event: &DirectoryEvent) -> DirectoryEvent {
    let mut event = event.clone();
    let (DirectoryEvent::Registered { claim_number: number, .. }
    | DirectoryEvent::Updated { claim_number: number, .. }
    | DirectoryEvent::Unregistered { claim_number: number, .. }) = &mut event;
    *number = fences.token(*number);
    event
}
