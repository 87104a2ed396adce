//! The rows of indexes. They are items of collections that no entity owns, so every node with tables replicates them.
//!
//! | Collection | Key | Value |
//! |---|---|---|
//! | one for each index | a value, then its entity's key | length of the value (u16) |
//! | [`MARKS`] | `index:`, then that collection | [`IndexProgress`] |
//! | [`MARKS`] | [`STAMP`] | [`Stamp`] |
//! | [`MARKS`] | [`CHECKS`] | [`Checks`] |
//! | [`MARKS`] | [`UNSAMPLED`] | nothing |

mod checks;
pub mod found;
mod parts;
pub mod requests;
mod stamp;

use bytes::Buf;

pub use self::checks::Checks;
pub use self::parts::PartType;
pub use self::stamp::Stamp;
#[cfg(doc)]
use super::messages::MARKS;
use crate::table::{CollectionId, Row};
use crate::wire::StableHasher;

/// Maximum length of a value in an index, in bytes. A number or a `bool` takes 9 bytes, and a timestamp
/// takes 13. A string or an enum variant takes 3 bytes more than its length.
pub const VALUE_LEN_MAX: usize = 512;
/// Maximum number of values that one entity can have in one index.
pub const VALUES_MAX: usize = 64;
/// Maximum number of indexes for one kind of entity. Together with the other limits, this ensures that the
/// rows of a write fit into one log entry.
pub const INDEXES_MAX: usize = 16;
/// Key of the stamp.
pub const STAMP: &[u8] = b"index.stamp";
/// Key of the row with the [`Checks`].
pub const CHECKS: &[u8] = b"index.checks";
/// Key of a row that exists while a primary has changed indexes whose samples are not complete.
pub const UNSAMPLED: &[u8] = b"index.unsampled";

const PROGRESS: &[u8] = b"index:";
const COLLECTION_PREFIX: &[u8; 8] = b"tumen.ix";

/// An index as a program declares it.
#[derive(Clone, Copy, Debug)]
pub struct IndexInfo {
    /// Its name, which is unique in its kind.
    pub name: &'static str,
    /// Its doc comment.
    pub description: &'static str,
    /// The types of a value's parts. Only a tuple has several.
    pub parts: &'static [PartType],
    /// True if HTTP offers it.
    pub is_http: bool,
    /// True if its function only returns fields, so that the fingerprint covers all of its code.
    pub is_plain: bool,
    /// Its [`fingerprint`]. A lookup needs the same one on every primary.
    pub fingerprint: u64,
    /// The `STATE_VERSION` of its kind.
    pub state_version: u32,
}

/// How far one partition has built an index.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum IndexProgress {
    /// Some entities may not have their rows yet.
    Building {
        /// The id up to which all entities have them.
        after: String,
        /// Number of the entities that the build has passed.
        indexed: u64,
    },
    /// All entities have their rows.
    Ready {
        /// The log entry that completed the build. It distinguishes two builds.
        sequence: u64,
    },
}

impl IndexInfo {
    /// The collection of its rows.
    pub const fn collection(&self) -> CollectionId {
        collection_of(self.fingerprint)
    }

    /// Its fingerprint without the version of the states.
    pub const fn unversioned(&self) -> u64 {
        self.fingerprint.wrapping_sub(self.state_version as u64)
    }

    /// Returns whether a collection has this index for another version of the states.
    pub fn is_other_version(&self, collection: CollectionId) -> bool {
        let fingerprint = u128::from_be_bytes(collection.0) as u64;
        fingerprint != self.fingerprint && u32::try_from(fingerprint.wrapping_sub(self.unversioned())).is_ok()
    }
}

impl IndexProgress {
    /// The progress of an index without rows.
    pub const NONE: Self = Self::Building { after: String::new(), indexed: 0 };

    /// The key of an index's progress.
    pub fn key_of(index: CollectionId) -> Vec<u8> {
        [PROGRESS, &index.0].concat()
    }

    /// The index whose progress has this key.
    pub fn index_of(key: &[u8]) -> Option<CollectionId> {
        key.strip_prefix(PROGRESS)?.try_into().ok().map(CollectionId)
    }

    /// Reads what [`Self::to_row`] wrote.
    pub fn decode(row: &Row) -> Option<Self> {
        let (tag, mut rest) = row.value().split_first()?;
        let number = rest.try_get_u64().ok()?;
        match tag {
            b'b' => Some(Self::Building { after: std::str::from_utf8(rest).ok()?.into(), indexed: number }),
            b'r' => Some(Self::Ready { sequence: number }),
            _ => None,
        }
    }

    /// The row that stores it for an index.
    pub fn to_row(&self, index: CollectionId) -> Row {
        let key = Self::key_of(index);
        match self {
            Self::Building { after, indexed } => {
                Row::put(&key, &[b"b", &indexed.to_be_bytes(), after.as_bytes()])
            }
            Self::Ready { sequence } => Row::put(&key, &[b"r", &sequence.to_be_bytes()]),
        }
    }
}

/// Computes [`IndexInfo::fingerprint`]. Nodes compare and store it, so it must never change.
pub fn fingerprint(
    kind: &str,
    name: &str,
    parts: &[PartType],
    version: u32,
    source: &str,
    state_version: u32,
) -> u64 {
    let mut hasher = StableHasher::new();
    [kind, name, source].into_iter().for_each(|text| hasher.write_str(text));
    hasher.write_u64(version.into());
    parts.iter().for_each(|part| hasher.write_u64(part.number()));
    // A migration can change any value.
    hasher.finish().wrapping_add(state_version.into())
}

/// The number by which a request names an index. It differs from [`IndexInfo::unversioned`], so a primary recognises a caller
/// that has taken no sample.
pub const fn address_of(fingerprint: u64) -> u64 {
    !fingerprint
}

/// The collection of the index with this fingerprint.
pub const fn collection_of(fingerprint: u64) -> CollectionId {
    let prefix = u64::from_be_bytes(*COLLECTION_PREFIX) as u128;
    CollectionId((prefix << 64 | fingerprint as u128).to_be_bytes())
}

/// Returns whether a collection has the rows of an index.
pub fn is_index(collection: CollectionId) -> bool {
    collection.0.starts_with(COLLECTION_PREFIX)
}

/// The row for one value of an entity.
pub fn row_of(value: &[u8], key: &str) -> Row {
    Row::put(&[value, key.as_bytes()].concat(), &[&(value.len() as u16).to_be_bytes()])
}

/// The value and the entity's key in a row.
pub fn split_row(row: &Row) -> Option<(&[u8], &str)> {
    let len = row.value().try_get_u16().ok()?;
    let (value, key) = row.key().split_at_checked(len.into())?;
    Some((value, std::str::from_utf8(key).ok()?))
}

/// Returns a key that is greater than the rows of the value `low`, and less than those of `high`. It stops at the first
/// byte in which they differ, so repeated splits separate the first parts of tuples before the later ones. `None` if
/// the values are equal.
pub fn split_between(low: &[u8], high: &[u8], chance: u64) -> Option<Vec<u8>> {
    let at = low.iter().zip(high).position(|(low, high)| low != high)?;
    let step = chance.checked_rem(high[at].saturating_sub(low[at]).into())?;
    Some([&low[..at], &[low[at] + 1 + step as u8]].concat())
}
