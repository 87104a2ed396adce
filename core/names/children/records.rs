//! What the records about a child have in common. Each is metadata under a reserved key in the child's own directory, so
//! replicas of every version keep it, and it shares a log with the claim.

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::encoding;
use crate::names::children::tree;
use crate::names::name::NAME_LEN_MAX;
use crate::names::registry::directory::{Change, Refused};
use crate::names::{Claim, Directory, FencingToken, Meta, Name, directory_of};
use crate::reserved::MetaKey;
use crate::wire::stable_hash;

/// Reads claims and records, from one directory or from a node's table of all directories.
pub trait Records {
    /// Returns the claim of a name.
    fn claim(&self, name: &Name) -> Option<Claim>;

    /// Returns the metadata of a key.
    fn meta(&self, key: &Name) -> Option<Meta>;

    /// Returns a child's record with this prefix.
    fn meta_of(&self, prefix: &str, child: &Name) -> Option<Meta> {
        self.meta(&key_of(prefix, child))
    }

    /// Returns whether any child below this parent has saved state. Only a table of all directories knows that.
    fn owns_saved_state(&self, _parent: &Name) -> bool {
        false
    }

    /// See [`StartLog::repeated_failure`](super::start_log::StartLog::repeated_failure). Only a table knows that.
    fn repeated_failure(&self, _child: &Name, _since: FencingToken) -> Option<String> {
        None
    }
}

impl Records for Directory {
    fn claim(&self, name: &Name) -> Option<Claim> {
        self.get(name).cloned()
    }

    fn meta(&self, key: &Name) -> Option<Meta> {
        Self::meta(self, key).cloned()
    }

    fn meta_of(&self, prefix: &str, child: &Name) -> Option<Meta> {
        // Most directories have no such records, and the search for a key takes some time.
        self.has_meta_under(prefix).then(|| Records::meta(self, &key_of(prefix, child)))?
    }
}

/// Returns whether a key belongs to a record that has a meaning only in this cluster. Lists and backups omit those.
pub fn is_internal(key: &[u8]) -> bool {
    !MetaKey::carriers_of(key).backup
}

pub(crate) fn removals(directory: &Directory, child: &Name, prefixes: &[&str]) -> Vec<Change> {
    // Most directories have no such records, and the search for a key takes some time.
    let used = prefixes.iter().filter(|prefix| directory.has_meta_under(prefix));
    used.filter_map(|prefix| directory.validate_remove_meta(&key_of(prefix, child)).ok()).collect()
}

/// Rejects the write of an instance that has been replaced.
pub(crate) fn check_instance(
    directory: &Directory,
    child: &Name,
    number: FencingToken,
) -> Result<(), Refused> {
    match directory.get(child) {
        Some(claim) if claim.number == number && claim.node().is_some() => Ok(()),
        _ => Err(Refused::NotFound(child.clone())),
    }
}

/// The key's last part makes it belong to the child's own directory.
pub(crate) fn key_of(prefix: &str, child: &Name) -> Name {
    let stem = match std::str::from_utf8(child.as_bytes()) {
        Ok(text) if text.len() <= NAME_LEN_MAX / 2 => format!("{prefix}{text}/"),
        _ => format!("{prefix}{:016x}-", stable_hash(child.as_bytes())),
    };
    tree::key_in(directory_of(child), stem)
}

/// Reverses [`key_of`]. `None`: the key contains only a hash of the name, which is long or not UTF-8.
pub fn child_in_key(prefix: &str, key: &Name) -> Option<Name> {
    let (child, _) = std::str::from_utf8(key.as_bytes()).ok()?.strip_prefix(prefix)?.rsplit_once('/')?;
    Name::new(child).ok()
}

pub(crate) fn put(key: Name, record: &impl Serialize) -> Change {
    Change::MetaPut { key, value: encoding::encode(record).expect("plain data").into() }
}

pub(crate) fn decode<T: DeserializeOwned>(meta: Option<&Meta>) -> Option<T> {
    encoding::decode(&meta?.value).ok()
}
