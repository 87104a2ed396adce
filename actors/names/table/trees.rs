//! The table's index of trees. It changes under the lock of a directory's shard, so the order of locks is shard, forest.

use std::ops::Bound;

use parking_lot::RwLock;
use tumen_core::names::tree::{self, Entry, Forest, Record, Stage};
use tumen_core::names::{Meta, Name};

use super::{NameEntry, NameTable, ShardState, Step};
use crate::watch;

#[derive(Default)]
pub(super) struct TreeIndex {
    forest: RwLock<Forest>,
    /// Notified after each change that leaves the forest unsettled.
    unsettled: watch::Sender<()>,
}

impl TreeIndex {
    /// Follows a step. The shard has its claims already, but not its metadata.
    pub(super) fn handle_step(&self, shard: &ShardState, step: &Step) {
        if shard.tree_meta().next().is_none() && !step.meta.iter().any(|(key, _)| tree::is_key(key)) {
            return;
        }
        self.update(|forest| {
            for (key, _) in &step.meta {
                // A step may change a key twice.
                let last = step.meta.iter().rfind(|(other, _)| other == key).and_then(|(_, it)| it.as_ref());
                if let Some(entry) = last.and_then(|meta| shard.tree_entry(key, meta)) {
                    forest.insert(entry);
                } else if let Some(former) = shard.meta.get(key).and_then(|it| Record::decode(key, &it.value))
                {
                    forest.remove(&former.name);
                }
            }
            for (name, _) in &step.claims {
                forest.set_stage(name, shard.stage_of(name));
            }
        });
    }

    /// Follows a replacement of the shard's contents, which readers of the forest see as one change.
    pub(super) fn replace<T>(&self, shard: &mut ShardState, replace: impl FnOnce(&mut ShardState) -> T) -> T {
        let former = shard.tree_entries();
        let result = replace(shard);
        let present = shard.tree_entries();
        self.update(|forest| {
            for entry in former {
                forest.remove(&entry.record.name);
            }
            present.into_iter().for_each(|entry| forest.insert(entry));
        });
        result
    }

    fn update(&self, change: impl FnOnce(&mut Forest)) {
        let mut forest = self.forest.write();
        change(&mut forest);
        if !forest.is_settled() {
            self.unsettled.send_replace(());
        }
    }
}

impl ShardState {
    fn tree_meta(&self) -> impl Iterator<Item = (&Name, &Meta)> {
        let from = (Bound::Included(tree::KEY_PREFIX.as_bytes()), Bound::Unbounded);
        self.meta.range::<[u8], _>(from).take_while(|(key, _)| tree::is_key(key))
    }

    fn tree_entries(&self) -> Vec<Entry> {
        self.tree_meta().filter_map(|(key, meta)| self.tree_entry(key, meta)).collect()
    }

    fn tree_entry(&self, key: &Name, meta: &Meta) -> Option<Entry> {
        let record = Record::decode(key, &meta.value)?;
        Some(Entry { stage: self.stage_of(&record.name), version: meta.number, record })
    }

    fn stage_of(&self, name: &Name) -> Stage {
        Stage::of(self.entries.get(name).and_then(NameEntry::child))
    }
}

impl NameTable {
    /// Reads the trees. `look` must not use the table.
    pub fn forest<T>(&self, look: impl FnOnce(&Forest) -> T) -> T {
        look(&self.shared.trees.forest.read())
    }

    /// Returns the child with this name, if it is in a tree.
    pub fn tree_entry(&self, name: &Name) -> Option<Entry> {
        self.forest(|forest| forest.get(name).cloned())
    }

    /// Returns the name of a child's owner.
    pub fn owner_of(&self, name: &Name) -> Option<Name> {
        Some(self.tree_entry(name)?.record.link?.owner)
    }

    pub(in crate::names) fn subscribe_unsettled(&self) -> watch::Receiver<()> {
        self.shared.trees.unsettled.subscribe()
    }
}
