//! The [record](crate::names::children::records) of a changed declaration, until an instance works with it.
//!
//! ```text
//!  Trying ─ an instance works ─▶ no record
//!     └ all fail ─▶ Reverted ─┬─ an instance works ─▶ Rejected ─ an operator, or another release ─▶ Trying
//!                             └─ all fail ─▶ Final ─▶ no record
//! ```
//!
//! If both versions fail, the cause lies elsewhere, as in an outage of a database. The previous version must not be the one
//! that runs after that outage.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::programs::DeclaredWork;
use crate::encoding;
use crate::names::children::records::{self, Records};
use crate::names::children::shards;
use crate::names::children::specification::is_same_child;
use crate::names::registry::directory::Change;
use crate::names::registry::request::Request;
use crate::names::{ChildStatus, Directory, Name, Specification};
use crate::reserved::MetaKey;

/// Prefix of the records' keys.
pub const KEY_PREFIX: &str = MetaKey::Trial.name();

/// What a deploy can change. The counts of a singleton are 1.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Version {
    pub(super) spec: Arc<Specification>,
    /// The declared number of children.
    pub(super) count: u32,
    /// Their number after an operator's resize.
    pub(super) wanted: u32,
}

/// The change of one singleton or set.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Trial {
    /// Name of the singleton or set.
    pub name: Name,
    pub(super) previous: Version,
    pub(super) tried: Version,
    /// The release of the program that declared the tried version.
    pub(super) release: u64,
    pub(super) stage: Stage,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Stage {
    Trying,
    /// The tried version has failed with this error.
    Reverted(String),
    /// The previous version has worked since then.
    Rejected(String),
    Final,
}

impl Version {
    pub(super) fn of(work: &DeclaredWork) -> Self {
        Self { spec: Arc::clone(&work.spec), count: work.count(), wanted: work.count() }
    }

    /// Returns the version of the set or the singleton that has this name.
    pub(super) fn in_force(records: &dyn Records, name: &Name) -> Option<Self> {
        if let Some(set) = shards::Record::read(records, name) {
            let wanted = set.resumes_with().unwrap_or(set.wanted);
            return Some(Self { spec: set.spec, count: set.declared, wanted });
        }
        Some(Self { spec: Arc::clone(&records.claim(name)?.child()?.spec), count: 1, wanted: 1 })
    }

    pub(super) fn matches(&self, other: &Self) -> bool {
        self.count == other.count && is_same_child(&self.spec, &other.spec)
    }
}

impl Trial {
    /// Reads the record of a name.
    pub fn read(records: &dyn Records, name: &Name) -> Option<Self> {
        Self::decode(&records.meta_of(KEY_PREFIX, name)?.value)
    }

    /// Reads a value of the metadata.
    pub fn decode(value: &[u8]) -> Option<Self> {
        encoding::decode(value).ok()
    }

    /// The version that has to be in force at this stage.
    pub(super) const fn target(&self) -> &Version {
        match self.stage {
            Stage::Trying | Stage::Final => &self.tried,
            Stage::Reverted(_) | Stage::Rejected(_) => &self.previous,
        }
    }

    pub(super) fn into_request(self) -> Request {
        let value = encoding::encode(&self).expect("plain data").into();
        Request::PutMeta { key: key_of(&self.name), value }
    }
}

/// Returns the key of a name's record.
pub fn key_of(name: &Name) -> Name {
    records::key_of(KEY_PREFIX, name)
}

/// Returns whether a key of the metadata is reserved for these records. They contain two specifications, so they may be longer
/// than other values.
pub fn is_key(key: &Name) -> bool {
    key.as_bytes().starts_with(KEY_PREFIX.as_bytes())
}

/// Returns the change that is logged together with `change`. The entry that records that an instance works also decides its
/// trial, so no later failure of that instance can revert the declaration.
pub fn change_for(directory: &Directory, change: &Change) -> Option<Change> {
    let Change::Started { name: child, claim_number, .. } = change else { return None };
    if !directory.has_meta_under(KEY_PREFIX) {
        return None;
    }
    let claim = directory.get(child).filter(|claim| claim.number == *claim_number)?;
    if !matches!(claim.child()?.status, ChildStatus::Starting { .. }) {
        return None;
    }

    let name = shards::set_of(child).map_or_else(|| child.clone(), |(set, _)| set);
    let mut trial = Trial::read(directory, &name)?;
    if !Version::in_force(directory, &name)?.matches(trial.target()) {
        return None;
    }
    match trial.stage {
        Stage::Trying | Stage::Final => directory.validate_remove_meta(&key_of(&name)).ok(),
        Stage::Reverted(error) => {
            trial.stage = Stage::Rejected(error);
            Some(records::put(key_of(&name), &trial))
        }
        Stage::Rejected(_) => None,
    }
}

/// Returns whether a set or a singleton exists with another version than this declaration.
pub fn is_outdated(records: &dyn Records, work: &DeclaredWork) -> bool {
    Version::in_force(records, &work.name).is_some_and(|present| !present.matches(&Version::of(work)))
}
