//! The pause of a declared name. It is one fact, whether an operator addresses the name as a job, a set or a singleton. It keeps
//! all saved state, and survives deploys and restarts.
//!
//! | The name of | is paused if | and then |
//! |---|---|---|
//! | a job | its record says so | its child doesn't call the function. A sharded job has no shards |
//! | a set | its count is 0 | it has no shards |
//! | another singleton | it has a [`Paused`] record | it has no child, and none can start |
//!
//! One log entry changes all of these that apply.

use serde::{Deserialize, Serialize};

use crate::encoding;
use crate::ids::Kind;
use crate::names::children::ending::{self, Cause, Note};
use crate::names::children::jobs::{self, JobRecord};
use crate::names::children::records::{self, Records};
use crate::names::children::shards;
use crate::names::registry::directory::{Change, Refused};
use crate::names::{Claim, Directory, Name};
use crate::reserved::MetaKey;

/// Prefix of the records' keys.
pub const KEY_PREFIX: &str = MetaKey::Paused.name();

/// The [record](records) of a paused singleton that runs no job.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Paused {
    /// Name of the singleton.
    pub name: Name,
    /// Its kind.
    pub kind: Kind,
}

impl Paused {
    /// Reads the record of a name.
    pub fn read(records: &dyn Records, name: &Name) -> Option<Self> {
        Self::decode(&records.meta_of(KEY_PREFIX, name)?.value)
    }

    /// Reads a value of the metadata.
    pub fn decode(value: &[u8]) -> Option<Self> {
        encoding::decode(value).ok()
    }
}

/// Returns the key of a singleton's record.
pub fn key_of(name: &Name) -> Name {
    records::key_of(KEY_PREFIX, name)
}

/// Returns the changes that pause or resume a name.
///
/// # Errors
/// No job, set or singleton has the name, or the directory is full.
pub fn validate(directory: &Directory, name: &Name, is_paused: bool) -> Result<Vec<Change>, Refused> {
    if let Some(set) = shards::Record::read(directory, name) {
        let count = if is_paused { 0 } else { set.resumes_with().unwrap_or(set.wanted) };
        let mut changes = shards::set_count(directory, set, count)?;
        changes.extend(jobs::set_paused(directory, name, is_paused)?);
        return Ok(changes);
    }
    if JobRecord::read(directory, name).is_some() {
        return jobs::set_paused(directory, name, is_paused);
    }

    let key = key_of(name);
    let kind = match (directory.get(name).and_then(Claim::kind), Paused::read(directory, name)) {
        (Some(kind), _) => kind.clone(),
        (None, Some(paused)) => paused.kind,
        // The singleton is between two starts, after it has exceeded its restart limit.
        (None, None) => {
            let kind = Note::suspended(directory, name).and_then(|note| note.kind);
            kind.ok_or_else(|| Refused::NotFound(name.clone()))?
        }
    };
    if !is_paused {
        return Ok(directory.validate_remove_meta(&key).into_iter().collect());
    }

    let value = encoding::encode(&Paused { name: name.clone(), kind }).expect("plain data").into();
    let mut changes = Vec::from_iter(directory.validate_put_meta(&key, &value)?);
    changes.extend(ending::stop(directory, name, Cause::Suspended));
    Ok(changes)
}
