//! The stored record of a child's schedules. Only the present instance can write it, and it ends when the name becomes free.
//!
//! It is metadata under a reserved key in the child's directory, so replicas and backups of every version keep it.

mod progress;

use bytes::Bytes;

pub use self::progress::{Progress, Times, Turn};
use crate::names::directory::{Change, Refused};
use crate::names::name::NAME_LEN_MAX;
use crate::names::tree::key_in;
use crate::names::{Directory, FencingToken, Name, directory_of};
use crate::wire::stable_hash;

const KEY_PREFIX: &str = "tumen:schedules/";

/// Returns the key of a child's record. Its last part makes it belong to the child's own directory.
pub fn key_of(child: &Name) -> Name {
    let stem = match std::str::from_utf8(child.as_bytes()) {
        Ok(text) if text.len() <= NAME_LEN_MAX / 2 => format!("{KEY_PREFIX}{text}/"),
        _ => format!("{KEY_PREFIX}{:016x}-", stable_hash(child.as_bytes())),
    };
    key_in(directory_of(child), stem)
}

/// Returns whether a key of the metadata is reserved for these records.
pub fn is_key(key: &Name) -> bool {
    key.as_bytes().starts_with(KEY_PREFIX.as_bytes())
}

/// Checks a write of the instance with this number.
///
/// # Errors
/// [`Refused::NotFound`]: that instance has been replaced. Otherwise as for metadata.
pub fn validate_put(
    directory: &Directory,
    child: &Name,
    number: FencingToken,
    value: &Bytes,
) -> Result<Option<Change>, Refused> {
    match directory.get(child) {
        Some(claim) if claim.number == number && claim.node().is_some() => {
            directory.validate_put_meta(&key_of(child), value)
        }
        _ => Err(Refused::NotFound(child.clone())),
    }
}

/// Returns the change that removes the record of a former child, if it had one.
pub fn removal(directory: &Directory, child: &Name) -> Option<Change> {
    // Most directories have no metadata, and the search for the key takes some time.
    directory.all_meta().next()?;
    directory.validate_remove_meta(&key_of(child)).ok()
}
