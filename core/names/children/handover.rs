//! The [record](super::records) of a handover that is too large for the log. The log reaches every node, so it records
//! only where the data is.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::encoding;
use crate::ids::NodeBoot;
use crate::names::children::records;
use crate::names::{FencingToken, Meta, Name};
use crate::reserved::MetaKey;

/// Maximum number of bytes that a child can hand over to its next instance.
pub const HANDOVER_LEN_MAX: usize = 1 << 20;
/// Prefix of the records' keys.
pub const KEY_PREFIX: &str = MetaKey::Handover.name();

/// States where the bytes are. The record exists from the exit of an instance until another one has started.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    /// The node that keeps them.
    pub node: NodeBoot,
    /// Fencing token of the instance that has handed the bytes over.
    pub number: FencingToken,
    /// Number of bytes. Above [`HANDOVER_LEN_MAX`] they were dropped.
    pub len: usize,
}

impl Record {
    /// Reads a record.
    pub fn decode(meta: &Meta) -> Option<Self> {
        records::decode(Some(meta))
    }

    /// Encodes the record as a value of metadata.
    pub fn encode(&self) -> Bytes {
        encoding::encode(self).expect("plain data").into()
    }
}

/// Returns the key of a child's record.
pub fn key_of(child: &Name) -> Name {
    records::key_of(KEY_PREFIX, child)
}
