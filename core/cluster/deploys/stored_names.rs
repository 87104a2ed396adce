//! The names in a program's types and of its jobs, and the check that a deploy doesn't lose the data under such a name.
//!
//! ```text
//!  a type of the program ─┬─ the cluster has had this version of it (a rollback) ─▶ it starts
//!                         ├─ its kind has no data, and runs on no member ─────────▶ it starts
//!                         ├─ it has each recorded name, or declares it removed ───▶ it starts
//!                         └─ otherwise ───────────────────────────────────────────▶ Misreading
//! ```
//!
//! Singletons, jobs and sets follow the rule for [kinds](super::stored_kinds).

mod misreading;
mod record;
mod saved;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use self::misreading::Finding;
pub use self::misreading::Misreading;
pub use self::record::{NameRecord, Versions};
pub use self::saved::SavedValue;
use super::stored_kinds::{DataKind, DataKinds};
use crate::encoding::encode;
use crate::encoding::type_names::TypeNames;
use crate::wire::stable_hash;

/// A use of a type by a kind.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Root {
    /// The beginning of its paths in errors and declarations, such as `account` or `account.deposit`.
    pub label: String,
    /// The kind.
    pub owner: Owner,
    /// What the kind uses the type for.
    pub usage: Usage,
}

/// A kind that stores or receives values.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Owner {
    /// An entity or a worker.
    Data(DataKind),
    /// A kind of child.
    Child(String),
}

/// The purpose of a type.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Usage {
    /// The state with this `STATE_VERSION`.
    State(u32),
    /// The items of a collection, which no migration converts.
    Items,
    /// The changes of a replicated worker.
    Changes,
    /// The events of an entity.
    Events,
    /// The parameters of a method or an effect.
    Message,
    /// The arguments with which a child starts.
    Arguments,
    /// The state of a worker that isn't replicated. It has no names, because it is never stored.
    Unreplicated,
}

/// The names of one program.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ProgramNames {
    /// Its types, sorted.
    pub types: Vec<(Root, TypeNames)>,
    /// The singletons, jobs and sets that it declares, each with its previous names.
    pub work: BTreeMap<String, Vec<String>>,
    /// The paths and names that it declares as removed.
    pub removed: BTreeSet<String>,
}

/// What one or more nodes know about the types of their cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TypeHistory {
    /// The versions that members have had.
    pub record: NameRecord,
    /// The replaced versions that run again after a rollback.
    pub restored: NameRecord,
    /// The kinds that have data.
    pub stored: DataKinds,
    /// The kinds that run on members.
    pub running: DataKinds,
}

/// What one or more nodes know about the singletons, jobs and sets of their cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct WorkHistory {
    /// The names that any member has declared.
    pub had: BTreeSet<String>,
    /// Those that have saved state or schedules.
    pub stored: BTreeSet<String>,
}

impl Owner {
    /// The kind's name.
    pub fn name(&self) -> &str {
        match self {
            Self::Data(kind) => kind.name(),
            Self::Child(name) => name,
        }
    }
}

impl ProgramNames {
    /// Returns a number that differs between programs with different names.
    pub fn hash(&self) -> u64 {
        stable_hash(&encode(&(&self.types, &self.work)).expect("plain data"))
    }

    /// Checks that this program reads what the recorded versions have written, and that they read what it writes.
    ///
    /// # Errors
    /// A name has disappeared without a declaration, or a stored struct has a new required field.
    pub fn check_types(&self, history: &TypeHistory) -> Result<(), Misreading> {
        let TypeHistory { record, restored, stored, running } = history;
        let mut findings = BTreeSet::new();
        for (root, names) in self.types.iter().filter(|(root, names)| !record.contains(root, names)) {
            if let Owner::Data(kind) = &root.owner {
                if !stored.contains(kind) && !running.contains(kind) {
                    continue;
                }
                if root.usage == Usage::Unreplicated
                    && stored.contains(kind)
                    && record.has_state_of(&root.owner)
                    && !self.removed.contains(kind.name())
                {
                    findings.insert(Finding::Unreplicated(kind.name().to_owned()));
                }
            }
            for recorded in record.current(root).chain(restored.current(root)) {
                findings.extend(Finding::between(&root.label, names, recorded, &self.removed));
            }
        }
        Misreading::of(findings)
    }

    /// Checks that this program reads the data of a backup. `record` is that of the program's own cluster.
    ///
    /// # Errors
    /// As [`Self::check_types`], for the versions that only the backup has.
    pub fn check_backup(&self, backup: &NameRecord, record: &NameRecord) -> Result<(), Misreading> {
        let mut findings = BTreeSet::new();
        for (root, names) in self.types.iter().filter(|(root, names)| !backup.contains(root, names)) {
            for recorded in backup.current(root).filter(|recorded| !record.contains(root, recorded)) {
                findings.extend(Finding::between(&root.label, names, recorded, &self.removed));
            }
        }
        Misreading::of(findings)
    }

    /// Returns whether a singleton, job or set continues none of these names.
    pub fn is_new_work(&self, name: &str, had: &BTreeSet<String>) -> bool {
        let former = self.work.get(name);
        former.is_some_and(|former| !had.contains(name) && !former.iter().any(|name| had.contains(name)))
    }

    /// Returns whether that is so for any of them.
    pub fn has_new_work(&self, had: &BTreeSet<String>) -> bool {
        self.work.keys().any(|name| self.is_new_work(name, had))
    }

    /// Returns whether this program declares that it has renamed or removed a singleton, job or set.
    pub fn has_retired(&self, name: &str) -> bool {
        self.removed.contains(name) || self.work.values().flatten().any(|former| former == name)
    }

    /// Checks that this program doesn't leave the progress of a singleton, job or set behind.
    ///
    /// # Errors
    /// The program looks as if it had renamed one.
    pub fn check_work(&self, history: &WorkHistory) -> Result<(), Misreading> {
        let is_declared = |name: &String| self.work.contains_key(name) || self.has_retired(name);
        let missing: Vec<String> = history.stored.iter().filter(|name| !is_declared(name)).cloned().collect();
        let new = self.work.keys().filter(|name| self.is_new_work(name, &history.had));
        let new: Vec<String> = new.cloned().collect();

        if missing.is_empty() || new.is_empty() {
            return Ok(());
        }
        Misreading::of(BTreeSet::from([Finding::Work { missing, new }]))
    }
}
