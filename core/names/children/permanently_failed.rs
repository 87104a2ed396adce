//! The record of a child that has failed permanently. It stays until the name has a holder again, or an operator
//! dismisses it.
//!
//! It is metadata under a reserved key in the child's directory, so replicas of every version keep it.

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::encoding;
use crate::names::children::tree;
use crate::names::registry::directory::VALUE_LEN_MAX;
use crate::names::{Name, Specification, directory_of};
use crate::reserved::MetaKey;
use crate::wire::stable_hash;

/// Prefix of the records' keys.
pub const KEY_PREFIX: &str = MetaKey::GivenUp.name();

/// Maximum number of records in one directory. Further children are only logged and counted.
pub const RECORDS_MAX: usize = 256;

/// A child that has failed permanently.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PermanentlyFailed {
    /// Name of the child.
    pub name: Name,
    /// Its specification.
    pub spec: Arc<Specification>,
    /// Its public value.
    pub value: Bytes,
    /// Its last failure.
    pub why: String,
    /// False if arguments and value did not fit into the record. The child cannot be started from it then.
    pub is_complete: bool,
}

impl PermanentlyFailed {
    /// Encodes the record as a value of metadata.
    pub fn encode(&self) -> Option<Bytes> {
        let whole = encoding::encode(self).ok()?;
        if whole.len() <= VALUE_LEN_MAX {
            return Some(whole.into());
        }
        let spec = Arc::new(Specification { args: Bytes::new(), ..Specification::clone(&self.spec) });
        let short = Self { spec, value: Bytes::new(), is_complete: false, ..self.clone() };
        encoding::encode(&short).ok().map(Bytes::from)
    }

    /// Reads an entry of the metadata, if it is such a record.
    pub fn decode(key: &Name, value: &[u8]) -> Option<Self> {
        if !is_key(key) {
            return None;
        }
        let record: Self = encoding::decode(value).ok()?;
        (key_of(&record.name) == *key).then_some(record)
    }
}

/// Returns the key of a child's record. Its last part makes it belong to the child's own directory.
pub fn key_of(child: &Name) -> Name {
    tree::key_in(directory_of(child), format!("{KEY_PREFIX}{:016x}/", stable_hash(child.as_bytes())))
}

/// Returns whether a key of the metadata is reserved for these records.
pub fn is_key(key: &Name) -> bool {
    key.as_bytes().starts_with(KEY_PREFIX.as_bytes())
}
