//! The [records of permanently failed children](crate::names::children::permanently_failed) in one directory, as its primary
//! keeps them.

use std::collections::BTreeSet;

use crate::SortedMap;
use crate::names::children::permanently_failed::{PermanentlyFailed, RECORDS_MAX, is_key, key_of};
use crate::names::name::Name;
use crate::names::registry::directory::{Change, Directory};

#[derive(Debug, Default)]
pub(super) struct PermanentlyFailedChildren {
    /// The committed records, by the name of the child.
    records: SortedMap<Name, PermanentlyFailed>,
    /// Names of the children by key, also for records that are still being logged.
    names: SortedMap<Name, Name>,
    /// Keys of the records whose names have a holder again.
    obsolete: BTreeSet<Name>,
}

impl PermanentlyFailedChildren {
    pub(super) fn of(directory: &Directory) -> Self {
        let mut all = Self::default();
        for (key, meta) in directory.all_meta() {
            if let Some(name) = all.insert(key, &meta.value)
                && directory.get(&name).is_some_and(|claim| claim.holder().is_some())
            {
                all.handle_held(&name);
            }
        }
        all
    }

    /// Returns the change that records a child, if the directory has capacity for it.
    pub(super) fn record(&mut self, child: &PermanentlyFailed) -> Option<Change> {
        let key = key_of(&child.name);
        if self.names.len() >= RECORDS_MAX && !self.names.contains_key(&key) {
            return None;
        }
        self.names.insert(key.clone(), child.name.clone());
        self.obsolete.remove(&key);
        Some(Change::MetaPut { key, value: child.encode()? })
    }

    /// Follows a committed change. Returns the child whose record it has added or removed.
    pub(super) fn handle_applied(&mut self, directory: &Directory, change: &Change) -> Option<Name> {
        match change {
            Change::MetaPut { key, value } => return self.insert(key, value),
            Change::MetaRemoved { key, .. } if directory.meta(key).is_none() => {
                let name = self.names.remove(key)?;
                self.records.remove(&name);
                return Some(name);
            }
            Change::Started { name, .. } | Change::Claimed { name, .. } => self.handle_held(name),
            Change::Transferred { transferred, .. } => self.handle_held(&transferred.name),
            _ => {}
        }
        None
    }

    pub(super) fn handle_removal_failed(&mut self, key: &Name) {
        if is_key(key) {
            self.obsolete.insert(key.clone());
        }
    }

    /// Returns the changes that remove the obsolete records.
    pub(super) fn take_removals(&mut self, directory: &Directory) -> Vec<Change> {
        let keys = std::mem::take(&mut self.obsolete);
        keys.iter().filter_map(|key| directory.validate_remove_meta(key).ok()).collect()
    }

    pub(super) fn get(&self, name: &Name) -> Option<&PermanentlyFailed> {
        self.records.get(name)
    }

    pub(super) fn names(&self) -> impl Iterator<Item = &Name> {
        self.records.keys()
    }

    fn insert(&mut self, key: &Name, value: &[u8]) -> Option<Name> {
        let record = PermanentlyFailed::decode(key, value)?;
        let name = record.name.clone();
        self.names.insert(key.clone(), name.clone());
        self.records.insert(name.clone(), record);
        Some(name)
    }

    fn handle_held(&mut self, name: &Name) {
        if self.records.contains_key(name) {
            self.obsolete.insert(key_of(name));
        }
    }
}
