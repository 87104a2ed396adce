//! The [record](super::records) of a singleton that a builder has declared, and the steps of its rename.
//!
//! ```text
//!  former name:  Retire ─▶ its instance ends, its records stay ─┐           ┌─▶ Retire: its records go
//!  new name:                                                    └─▶ Inherit ┘
//! ```
//!
//! The previous name keeps pointing to the new one. So a program that is rolled back finds its singleton, and renames
//! it back.

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::ids::NodeBoot;
use crate::names::children::ending::{self, Cause};
use crate::names::children::records::Records;
use crate::names::children::saved::Saved;
use crate::names::children::tree::ClaimStage;
use crate::names::children::{records, schedules};
use crate::names::registry::directory::{Change, Refused};
use crate::names::{Claim, Directory, FencingToken, Meta, Name, Specification};
use crate::reserved::MetaKey;

/// Prefix of the records' keys.
pub const KEY_PREFIX: &str = MetaKey::Declared.name();

/// Number of successive renames that are followed.
const RENAMES_MAX: usize = 16;

/// A name that a builder has declared.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Declaration {
    /// The name.
    pub name: Name,
    /// The singleton's next name. While it is set, no child starts under this one.
    pub renamed_to: Option<Name>,
}

/// A singleton that continues under a new name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Heir {
    /// The new name.
    pub name: Name,
    /// Its specification.
    pub spec: Arc<Specification>,
    /// The requesting node.
    pub from: NodeBoot,
    /// Version of this name's record before the previous names were retired. Of two opposite renames, only one finds it
    /// unchanged.
    pub version: Option<FencingToken>,
    /// No instance under a previous name had a larger fencing token.
    pub last_token: FencingToken,
    /// The record of its schedules.
    pub schedules: Option<Bytes>,
    /// Its saved state.
    pub state: Option<Bytes>,
}

impl Declaration {
    /// Reads a record.
    pub fn read(meta: Option<&Meta>) -> Option<Self> {
        records::decode(meta)
    }
}

/// Returns the key of a name's record.
pub fn key_of(name: &Name) -> Name {
    records::key_of(KEY_PREFIX, name)
}

/// Returns whether this is the previous name of a singleton.
pub fn is_renamed(directory: &Directory, name: &Name) -> bool {
    directory.has_meta_under(KEY_PREFIX)
        && Declaration::read(directory.meta(&key_of(name))).is_some_and(|it| it.renamed_to.is_some())
}

/// Returns the names that a singleton has had since this one, in order.
pub fn later_names(records: &dyn Records, name: &Name) -> Vec<Name> {
    let next = |name: &Name| Declaration::read(records.meta_of(KEY_PREFIX, name).as_ref())?.renamed_to;
    std::iter::successors(next(name), next).take(RENAMES_MAX).collect()
}

/// Records that a builder declares the child with this name.
pub fn validate_declare(directory: &Directory, name: &Name) -> Vec<Change> {
    match ClaimStage::of(directory.get(name).and_then(Claim::child)) {
        ClaimStage::Gone | ClaimStage::Ending => Vec::new(),
        _ => vec![put(name, None)],
    }
}

/// Stops the child under a previous name. Once its state `is_inherited`, removes the records that it has left.
pub fn validate_retire(directory: &Directory, name: &Name, to: &Name, is_inherited: bool) -> Vec<Change> {
    let mut changes = vec![put(name, Some(to.clone()))];
    match directory.validate_terminate(name) {
        Ok(end) => changes.extend(end),
        Err(_) if is_inherited => changes.extend(ending::end(directory, name, Cause::Inherited)),
        Err(_) => {}
    }
    changes
}

/// Adds the singleton under its new name. An outdated request has no changes.
///
/// # Errors
/// The directory is full.
pub fn validate_inherit(directory: &Directory, heir: &Heir) -> Result<Vec<Change>, Refused> {
    let name = &heir.name;
    let version = directory.meta(&key_of(name)).map(|meta| meta.number);
    if version != heir.version || directory.get(name).is_some() {
        return Ok(Vec::new());
    }

    let mut changes = directory.validate_keep_running(name, &heir.spec, &Bytes::new(), &heir.from)?;
    changes.push(put(name, None));
    // A previous name has only what an unfinished rename has left.
    if heir.state.is_some() && !is_renamed(directory, name) {
        changes.extend(ending::end(directory, name, Cause::Replaced));
    }
    if let Some(record) = &heir.schedules {
        let key = schedules::key_of(name);
        directory.validate_put_meta(&key, record)?;
        changes.push(Change::MetaPut { key, value: record.clone() });
    }
    if let Some(state) = &heir.state {
        changes.push(Saved::brought(name.clone(), state.clone()).validate_put(directory)?);
    }
    Ok(changes)
}

/// Removes the record of a singleton that a program starts by a call. A builder that declares it writes the record again.
pub fn withdrawal(directory: &Directory, name: &Name) -> Vec<Change> {
    records::removals(directory, name, &[KEY_PREFIX])
}

fn put(name: &Name, renamed_to: Option<Name>) -> Change {
    records::put(key_of(name), &Declaration { name: name.clone(), renamed_to })
}
