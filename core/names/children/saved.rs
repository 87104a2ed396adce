//! The [record](super::records) with the state that a child has saved.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::encoding;
use crate::names::children::records;
use crate::names::registry::directory::{Change, Refused};
use crate::names::{ActorAddress, Directory, FencingToken, Name};
use crate::reserved::MetaKey;

/// Prefix of the records' keys.
pub const KEY_PREFIX: &str = MetaKey::Saved.name();
/// The sequence number after which an instance can save no more.
const OVERRULED: u64 = u64::MAX;

/// One saved state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Saved {
    /// Name of the child.
    pub name: Name,
    /// Fencing token of the instance that wrote the state.
    pub number: FencingToken,
    /// Rises with each save of that instance, so that a delayed one overwrites no later one.
    pub sequence: u64,
    /// The state, with named fields. Empty if it was deleted.
    pub state: Bytes,
}

impl Saved {
    /// Creates a record that no instance in this directory has written.
    pub const fn brought(name: Name, state: Bytes) -> Self {
        Self { name, number: FencingToken(0), sequence: 0, state }
    }

    /// Reads an entry of the metadata, if it is such a record.
    pub fn decode(key: &Name, value: &[u8]) -> Option<Self> {
        is_key(key).then(|| encoding::decode(value).ok())?
    }

    /// Encodes the record as a value of metadata.
    pub fn encode(&self) -> Bytes {
        encoding::encode(self).expect("plain data").into()
    }

    pub(crate) fn validate_put(&self, directory: &Directory) -> Result<Change, Refused> {
        let key = key_of(&self.name);
        directory.validate_put_meta(&key, &self.state)?;
        Ok(Change::MetaPut { key, value: self.encode() })
    }
}

/// Returns the key of a child's record.
pub fn key_of(child: &Name) -> Name {
    records::key_of(KEY_PREFIX, child)
}

/// Returns whether a key of the metadata is reserved for these records.
pub fn is_key(key: &Name) -> bool {
    key.as_bytes().starts_with(KEY_PREFIX.as_bytes())
}

/// Checks the save of an instance.
///
/// # Errors
/// [`Refused::NotFound`]: the instance or its state has been replaced. Otherwise as for metadata.
pub fn validate_save(
    directory: &Directory,
    saved: &Saved,
    holder: &ActorAddress,
) -> Result<Vec<Change>, Refused> {
    records::check_instance(directory, &saved.name, saved.number)?;
    // After a loss, a successor may have the same fencing token.
    if let Some(claim) = directory.get(&saved.name)
        && (claim.node() != Some(&holder.node) || claim.holder().is_some_and(|present| present != holder))
    {
        return Err(Refused::NotFound(saved.name.clone()));
    }

    if let Some(present) = records::decode::<Saved>(directory.meta(&key_of(&saved.name)))
        && present.number == saved.number
    {
        if present.sequence == OVERRULED {
            return Err(Refused::NotFound(saved.name.clone()));
        }
        if present.sequence >= saved.sequence {
            return Ok(Vec::new());
        }
    }
    Ok(vec![saved.validate_put(directory)?])
}

/// Checks a record that a node brings from before a loss, or from another side of the cluster.
///
/// # Errors
/// The value is no record for this key, or as for metadata.
pub fn validate_transfer(directory: &Directory, key: &Name, value: &[u8]) -> Result<Vec<Change>, Refused> {
    Ok(vec![read_brought(key, value)?.validate_put(directory)?])
}

/// Checks the write of a restore.
///
/// # Errors
/// As [`validate_transfer`].
pub fn validate_restore(directory: &Directory, key: &Name, value: &[u8]) -> Result<Vec<Change>, Refused> {
    overrule(directory, read_brought(key, value)?)
}

/// Checks a deletion by a restore or an operator.
///
/// # Errors
/// The key has no value.
pub fn validate_removal(directory: &Directory, key: &Name) -> Result<Vec<Change>, Refused> {
    match records::decode::<Saved>(directory.meta(key)) {
        Some(present) if directory.get(&present.name).is_some() => {
            overrule(directory, Saved::brought(present.name, Bytes::new()))
        }
        _ => Ok(vec![directory.validate_remove_meta(key)?]),
    }
}

fn read_brought(key: &Name, value: &[u8]) -> Result<Saved, Refused> {
    match Saved::decode(key, value) {
        Some(saved) if key_of(&saved.name) == *key => Ok(Saved::brought(saved.name, saved.state)),
        _ => Err(Refused::NotFound(key.clone())),
    }
}

/// The current instance has the previous state in its memory. So it restarts, and can't save until then.
fn overrule(directory: &Directory, mut saved: Saved) -> Result<Vec<Change>, Refused> {
    if let Some(claim) = directory.get(&saved.name) {
        saved.number = claim.number;
        saved.sequence = OVERRULED;
    }
    let mut changes = vec![saved.validate_put(directory)?];
    changes.extend(directory.validate_move(&saved.name));
    Ok(changes)
}
