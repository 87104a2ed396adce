//! Cluster-wide metadata under keys, such as the schema version in force. A key is not a name and has no holder. Its
//! value stays until it is removed.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::names::registry::claim::FencingToken;

/// Maximum number of metadata keys in one directory. All directories together hold 262,144 keys. They do not count
/// against the limit for names.
pub const META_MAX: usize = 1 << 14;

/// Metadata under one key. Keys follow the rules of names, in a separate key space.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Meta {
    /// Number of the write. Each later write of the key has a larger one.
    pub number: FencingToken,
    /// The value.
    pub value: Bytes,
}
