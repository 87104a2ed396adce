//! Fencing tokens that keep rising when a directory's numbers begin again.
//!
//! ```text
//!  token = number of the claim + the offset that was in force when the number was assigned
//! ```
//!
//! Each primary raises the offset, so that its tokens begin at the time of its snapshot in microseconds. The offsets are
//! metadata, because replicas of every version must assign the same numbers.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::cluster::placement::snapshot::Snapshot;
use crate::ids::PartitionId;
use crate::names::children::{records, tree};
use crate::names::registry::directory::Change;
use crate::names::registry::era::Era;
use crate::names::{Directory, FencingToken, Meta, Name};
use crate::reserved::MetaKey;

pub(crate) const KEY_PREFIX: &str = MetaKey::Fences.name();
/// Beyond this number of offsets, lookups show the oldest claims with the next offset.
const OFFSETS_MAX: usize = 512;

/// The offsets of one directory, the oldest first.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Fences(Vec<Offset>);

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct Offset {
    /// The first number to which it applies.
    from: FencingToken,
    added: u64,
}

impl Fences {
    /// Reads the record of a directory.
    pub fn read(meta: Option<&Meta>) -> Self {
        records::decode(meta).unwrap_or_default()
    }

    /// Returns the token of a claim's number.
    #[inline]
    pub fn token(&self, claim_number: FencingToken) -> FencingToken {
        FencingToken(
            claim_number.0.saturating_add(self.offset_of(claim_number).map_or(0, |offset| offset.added)),
        )
    }

    #[inline]
    fn offset_of(&self, claim_number: FencingToken) -> Option<&Offset> {
        self.0[..self.0.partition_point(|offset| offset.from <= claim_number)].last()
    }
}

impl Snapshot {
    /// The fencing token of the primaries that this snapshot starts. The token is the snapshot's timestamp in
    /// microseconds.
    pub const fn fencing_token(&self) -> FencingToken {
        FencingToken(self.computed_at.0.saturating_mul(1000))
    }
}

/// Returns the change with which a primary begins. A directory may have no offsets, and gets them once it loses data.
pub fn opening(directory: &Directory, id: PartitionId, snapshot: &Snapshot) -> Option<Change> {
    let may_repeat_numbers = directory.last_number().0 == 0 || Era::of(snapshot, id) != Era::FIRST;
    if !may_repeat_numbers && directory.meta(&key_of(id)).is_none() {
        return None;
    }
    raise(directory, id, snapshot.fencing_token())
}

/// Returns the change after which all new tokens exceed `floor`, unless they do so already.
pub fn raise(directory: &Directory, id: PartitionId, floor: FencingToken) -> Option<Change> {
    let key = key_of(id);
    let fences = Fences::read(directory.meta(&key));
    let last = directory.last_number();
    if fences.token(last) >= floor {
        return None;
    }

    let mut used = BTreeSet::new();
    for (_, claim) in directory.iter() {
        used.extend(fences.offset_of(claim.number).map(|offset| offset.from));
    }
    let Fences(mut offsets) = fences;
    offsets.retain(|offset| used.contains(&offset.from));

    offsets.push(Offset { from: FencingToken(last.0 + 1), added: floor.0 - last.0 });
    if offsets.len() > OFFSETS_MAX {
        let oldest = offsets.remove(0);
        offsets[0].from = oldest.from;
    }
    Some(records::put(key, &Fences(offsets)))
}

/// Returns the key of a directory's record.
pub fn key_of(id: PartitionId) -> Name {
    tree::key_in(id, KEY_PREFIX.to_owned())
}

/// Returns whether a key of the metadata is reserved for these records.
pub fn is_key(key: &Name) -> bool {
    key.as_bytes().starts_with(KEY_PREFIX.as_bytes())
}
