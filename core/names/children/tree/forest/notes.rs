//! The [notes about exited children](crate::names::children::ending) of all directories, indexed by parent.

use std::collections::BTreeSet;

use super::ClaimStage;
use crate::SortedMap;
use crate::names::children::ending::{Note, Register};
use crate::names::children::tree::{Action, TreeCommand};
use crate::names::{FencingToken, Name};

/// One note in its directory.
#[derive(Clone, Debug)]
pub struct NoteEntry {
    /// The note.
    pub note: Note,
    /// Version of the note's record.
    pub version: FencingToken,
    /// Stage of the claim under its name.
    pub stage: ClaimStage,
}

impl NoteEntry {
    /// Returns a command that applies only while the note is unchanged.
    pub(super) fn order(&self, action: Action) -> TreeCommand {
        TreeCommand { name: self.note.child.clone(), version: self.version, action }
    }

    /// Returns whether the child's state is kept, or will be once it has stopped.
    fn is_in_force(&self) -> bool {
        self.stage == ClaimStage::Gone || (self.stage == ClaimStage::Ending && self.note.cause.keeps())
    }
}

#[derive(Debug, Default)]
pub(super) struct Notes {
    suspended: SortedMap<Name, NoteEntry>,
    /// Names of the suspended children, by their owner.
    by_owner: SortedMap<Name, BTreeSet<Name>>,
    ended: SortedMap<Name, NoteEntry>,
}

impl Notes {
    pub(super) fn insert(&mut self, register: Register, entry: NoteEntry) {
        let name = entry.note.child.clone();
        match register {
            Register::Suspended => {
                if let Some(owner) = &entry.note.owner {
                    self.by_owner.entry(owner.clone()).or_default().insert(name.clone());
                }
                self.suspended.insert(name, entry);
            }
            Register::Ended => drop(self.ended.insert(name, entry)),
            Register::Dropped => {}
        }
    }

    /// Removes a note. Returns the parent, if that was its last suspended child.
    pub(super) fn remove(&mut self, register: Register, name: &Name) -> Option<Name> {
        if register == Register::Ended {
            self.ended.remove(name);
        }
        if register != Register::Suspended {
            return None;
        }

        let owner = self.suspended.remove(name)?.note.owner?;
        let siblings = self.by_owner.get_mut(&owner)?;
        siblings.remove(name);
        if !siblings.is_empty() {
            return None;
        }
        self.by_owner.remove(&owner);
        Some(owner)
    }

    pub(super) fn set_stage(&mut self, name: &Name, stage: ClaimStage) {
        if let Some(entry) = self.suspended.get_mut(name) {
            entry.stage = stage;
        }
    }

    pub(super) fn suspended(&self, name: &Name) -> Option<&NoteEntry> {
        self.suspended.get(name).filter(|entry| entry.is_in_force())
    }

    pub(super) fn suspended_below(&self, owner: &Name) -> impl Iterator<Item = &NoteEntry> + use<'_> {
        self.by_owner.get(owner).into_iter().flatten().filter_map(|name| self.suspended(name))
    }

    /// The notes in force, sorted by name.
    pub(super) fn all_suspended(&self) -> impl Iterator<Item = &NoteEntry> {
        self.suspended.values().filter(|entry| entry.is_in_force())
    }

    pub(super) const fn ended(&self) -> &SortedMap<Name, NoteEntry> {
        &self.ended
    }
}
