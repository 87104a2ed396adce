//! The table's index of trees. It changes under the lock of a directory's shard, so the order of locks is shard, forest.

use std::ops::Bound;

use parking_lot::RwLock;
use tumen_core::names::children::ending::{Note, Register};
use tumen_core::names::children::schedules;
use tumen_core::names::children::tree::{self, ClaimStage, Forest, ForestEntry, NoteEntry, Record};
use tumen_core::names::{Meta, Name, directories};
use tumen_core::sorting::SharedSort;

use super::watchers::Watchers;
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
    pub(super) fn handle_step(&self, shard: &ShardState, step: &Step, watchers: &Watchers) {
        let is_indexed = |key| tree::is_key(key) || Register::of(key).is_some();
        if shard.tree_meta().next().is_none() && !step.meta.iter().any(|(key, _)| is_indexed(key)) {
            return;
        }
        self.update(|forest| {
            for (key, _) in &step.meta {
                // A step may change a key twice.
                let last = step.meta.iter().rfind(|(other, _)| other == key).and_then(|(_, it)| it.as_ref());
                if let Some(meta) = last {
                    shard.index(forest, key, meta, watchers);
                } else if let Some(previous) = shard.meta.get(key) {
                    unindex(forest, key, previous, watchers);
                }
            }
            for (name, _) in &step.claims {
                forest.set_stage(name, shard.stage_of(name));
            }
        });
    }

    /// Follows a replacement of the shard's contents, which readers of the forest see as one change.
    pub(super) fn replace<T>(
        &self,
        shard: &mut ShardState,
        watchers: &Watchers,
        replace: impl FnOnce(&mut ShardState) -> T,
    ) -> T {
        let previous: Vec<_> = shard.tree_meta().map(|(key, meta)| (key.clone(), meta.clone())).collect();
        let result = replace(shard);
        self.update(|forest| {
            previous.iter().for_each(|(key, meta)| unindex(forest, key, meta, watchers));
            shard.tree_meta().for_each(|(key, meta)| shard.index(forest, key, meta, watchers));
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

fn unindex(forest: &mut Forest, key: &Name, meta: &Meta, watchers: &Watchers) {
    if let Some((register, note)) = Note::decode(key, &meta.value) {
        watchers.wake(&note.child);
        forest.remove_note(register, &note.child);
    } else if let Some(record) = Record::decode(key, &meta.value) {
        watchers.wake(&record.name);
        forest.remove(&record.name);
    }
}

impl ShardState {
    fn tree_meta(&self) -> impl Iterator<Item = (&Name, &Meta)> {
        self.meta_under(tree::KEY_PREFIX).chain(self.meta_under(Register::Suspended.prefix()))
    }

    pub(super) fn meta_under(&self, prefix: &'static str) -> impl Iterator<Item = (&Name, &Meta)> {
        let from = (Bound::Included(prefix.as_bytes()), Bound::Unbounded);
        self.meta
            .range::<[u8], _>(from)
            .take_while(move |(key, _)| key.as_bytes().starts_with(prefix.as_bytes()))
    }

    fn index(&self, forest: &mut Forest, key: &Name, meta: &Meta, watchers: &Watchers) {
        let version = meta.number;
        if let Some((register, note)) = Note::decode(key, &meta.value) {
            watchers.wake(&note.child);
            forest.insert_note(register, NoteEntry { stage: self.stage_of(&note.child), version, note });
        } else if let Some(record) = Record::decode(key, &meta.value) {
            watchers.wake(&record.name);
            forest.insert(ForestEntry { stage: self.stage_of(&record.name), version, record });
        }
    }

    fn stage_of(&self, name: &Name) -> ClaimStage {
        ClaimStage::of(self.entries.get(name).and_then(NameEntry::child))
    }
}

impl NameTable {
    /// Reads the trees. `look` must not use the table.
    pub fn forest<T>(&self, look: impl FnOnce(&Forest) -> T) -> T {
        look(&self.shared.trees.forest.read())
    }

    /// Returns the child with this name, if it is in a tree.
    pub fn tree_entry(&self, name: &Name) -> Option<ForestEntry> {
        self.forest(|forest| forest.get(name).cloned())
    }

    /// Returns the name of a child's owner.
    pub fn owner_of(&self, name: &Name) -> Option<Name> {
        Some(self.tree_entry(name)?.record.link?.owner)
    }

    /// Returns the notes of a register, sorted by the names of their children.
    pub fn notes(&self, register: Register) -> Vec<Note> {
        let mut notes = Vec::new();
        for directory in directories() {
            self.read(directory, |shard| {
                let stored = shard.meta_under(register.prefix());
                notes.extend(stored.filter_map(|(key, meta)| Some(Note::decode(key, &meta.value)?.1)));
            });
        }
        notes.shared_sort_by(|one, other| one.child.cmp(&other.child));
        notes
    }

    /// Returns whether a name has saved state or schedules.
    pub fn has_state(&self, name: &Name) -> bool {
        self.saved_state(name).is_some() || self.meta(&schedules::key_of(name)).is_some()
    }

    /// Returns whether a running or suspended child below an owner has saved state or schedules.
    pub fn has_state_below(&self, owner: &Name) -> bool {
        self.forest(|forest| forest.all_below(owner)).keys().any(|name| self.has_state(name))
    }

    pub(crate) fn subscribe_unsettled(&self) -> watch::Receiver<()> {
        self.shared.trees.unsettled.subscribe()
    }
}
