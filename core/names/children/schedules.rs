//! The stored record of a child's schedules. Only the present instance can write it, and it [ends](super::ending) with the saved state.
//!
//! It is metadata under a reserved key in the child's directory, so replicas and backups of every version keep it.

mod progress;

use bytes::Bytes;

pub use self::progress::{Progress, Times, Turn};
use crate::names::children::records;
use crate::names::registry::directory::{Change, Refused};
use crate::names::{Directory, FencingToken, Name};
use crate::reserved::MetaKey;

pub(crate) const KEY_PREFIX: &str = MetaKey::Schedules.name();

/// Returns the key of a child's record.
pub fn key_of(child: &Name) -> Name {
    records::key_of(KEY_PREFIX, child)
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
    records::check_instance(directory, child, number)?;
    directory.validate_put_meta(&key_of(child), value)
}
