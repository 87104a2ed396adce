//! The messages with which a node reads and writes the parts of a backup.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
pub(crate) use tumen_core::cluster::backup::restore::{read_id, write_id};
use tumen_core::encoding::{self, Encoding};
use tumen_core::partitions::identity::LogPosition;

use super::{EncodeError, decode, encode};

/// Encoding of all data in a backup, regardless of the cluster's members.
pub(crate) const ENCODING: Encoding = Encoding::Named;

/// Why a restore is rejected if it would lose data that the program doesn't know.
pub(crate) const UNKNOWN_FIELDS: &str = "it has fields or variants that this version doesn't know; deploy a version that knows them, or \
    restore without them with --drop-unknown-fields";

/// Requests the parts after a key from a worker.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ReadParts {
    /// The key. Empty to start at the first part.
    pub(crate) after: Bytes,
    /// Approximate limit for the total length of the parts in bytes. At least one part is returned.
    pub(crate) len_max: u32,
    /// `true` if the caller reads [`Parts::missing`]. For an older one, lost rows are an error.
    #[serde(default)]
    pub(crate) accepts_gaps: bool,
    /// The partition's [keys](super::pieces::place_of), which a state that isn't split by key needs.
    #[serde(default)]
    pub(crate) place: Option<String>,
}

/// Some parts of a worker's state, in ascending order of their keys.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Parts {
    pub(crate) parts: Vec<Part>,
    /// `true` if further parts follow.
    pub(crate) more: bool,
    /// Rows of this partition that no replica can read, and data that this version doesn't know, for people.
    #[serde(default)]
    pub(crate) missing: Vec<String>,
    /// Position of the log at which a worker's parts were read. The node that asked sets it.
    #[serde(skip)]
    #[cfg_attr(not(feature = "http"), expect(dead_code, reason = "only the HTTP interface reads it"))]
    pub(crate) position: LogPosition,
    /// The place after which further parts follow. The node that asked sets it.
    #[serde(skip)]
    #[cfg_attr(not(feature = "http"), expect(dead_code, reason = "only the HTTP interface reads it"))]
    pub(crate) next: Option<Bytes>,
}

/// A part of a worker's state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Part {
    pub(crate) key: Bytes,
    /// The change, encoded with [`ENCODING`].
    pub(crate) change: Bytes,
}

/// Commits these changes on a worker. Each is encoded with [`ENCODING`].
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct WriteParts {
    pub(crate) changes: Vec<Bytes>,
    /// `true` if the worker may leave out the data that its program doesn't know. Otherwise it rejects such changes.
    #[serde(default)]
    pub(crate) drops_unknown_fields: bool,
}

/// Encodes [`ReadParts`], [`WriteParts`] and [`Parts`].
pub(crate) fn encode_backup<T: Serialize>(value: &T) -> Result<Bytes, EncodeError> {
    encode(value, ENCODING)
}

/// Decodes the output of [`encode_backup`].
pub(crate) fn decode_backup<T: serde::de::DeserializeOwned>(bytes: &[u8]) -> Result<T, encoding::Error> {
    decode(bytes, ENCODING)
}
