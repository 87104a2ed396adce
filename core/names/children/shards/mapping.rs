//! The rules that lead a key to its shard. Their results never change.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::wire::stable_hash;

/// The rule by which a set divides keys between its shards. A set keeps the mapping with which it was created.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Mapping {
    /// Each shard owns one range of hashes. A resize from 12 to 13 shards moves half of the keys.
    #[default]
    Ranges,
    /// Jump consistent hashing. Keys move only to added shards, and only from removed shards. A resize from
    /// 12 to 13 shards moves 8 % of the keys.
    Consistent,
}

/// All that decides the shard of a key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Layout {
    /// Number of shards.
    pub count: u32,
    /// The set's rule.
    pub mapping: Mapping,
}

/// Selects one shard of a set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    /// Its index.
    Index(u32),
    /// The [hash](stable_hash) of a key.
    Key(u64),
}

impl Mapping {
    /// Returns the index of the shard that owns a key in a set of `count` shards, or `None` for a count of 0. The result is the
    /// same on every platform and in every version, so a producer can use it to pick a queue.
    pub fn index_of(self, key: impl AsRef<[u8]>, count: u32) -> Option<u32> {
        let target = Target::Key(stable_hash(key.as_ref()));
        (count > 0).then(|| target.index(Layout { count, mapping: self }))
    }
}

impl fmt::Display for Mapping {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Ranges => "ranges",
            Self::Consistent => "consistent",
        })
    }
}

impl Target {
    /// Returns the index of the shard. The layout may not have that shard.
    #[inline]
    pub fn index(self, layout: Layout) -> u32 {
        match (self, layout.mapping) {
            (Self::Index(index), _) => index,
            (Self::Key(hash), Mapping::Ranges) => index_of_hash(hash, layout.count),
            (Self::Key(hash), Mapping::Consistent) => jump(hash, layout.count),
        }
    }
}

/// Returns the index of the shard that owns the keys with this [hash](stable_hash) by [`Mapping::Ranges`].
pub const fn index_of_hash(hash: u64, count: u32) -> u32 {
    ((hash as u128 * count as u128) >> 64) as u32
}

/// The function of Lamping and Veach. It keeps their floating-point steps, so that libraries in other languages agree.
fn jump(mut hash: u64, count: u32) -> u32 {
    let mut index = 0;
    let mut next = 0;
    while next < count {
        index = next;
        hash = hash.wrapping_mul(2_862_933_555_777_941_757).wrapping_add(1);
        let stride = f64::from(1_u32 << 31) / f64::from((hash >> 33) as u32 + 1);
        next = (f64::from(index + 1) * stride) as u32;
    }
    index
}
