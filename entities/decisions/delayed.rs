//! Each entity's share of a partition's delayed messages. A message counts for its sender, or else for its receiver.

use std::collections::{BTreeMap, BTreeSet};

use tumen_core::entities::messages::{DELAYED_LEN_MAX, DurableMessage, MESSAGE_LEN_MAX};
use tumen_core::wire::stable_hash;

use crate::decisions::fill::is_within_share;

/// Lengths in bytes, by the hashes of the entities' ids.
#[derive(Debug, Default)]
pub(crate) struct DelayedShares {
    /// A length is negative if a message has left before the stored messages were [counted](Self::merge).
    lens: BTreeMap<u64, isize>,
    /// The few entities that use more than the maximum size of one message.
    large: BTreeSet<u64>,
}

impl DelayedShares {
    /// Counts an encoded message.
    pub(crate) fn add(&mut self, message: &[u8]) {
        self.change(owner_of(message), message.len().cast_signed());
    }

    /// Stops counting an encoded message.
    pub(crate) fn remove(&mut self, message: &[u8]) {
        self.change(owner_of(message), -message.len().cast_signed());
    }

    /// Adds the changes in another count.
    pub(crate) fn merge(&mut self, other: &Self) {
        other.lens.iter().for_each(|(owner, len)| self.change(*owner, *len));
    }

    fn change(&mut self, owner: u64, by: isize) {
        let len = self.lens.remove(&owner).unwrap_or(0) + by;
        if len != 0 {
            self.lens.insert(owner, len);
        }

        if len > MESSAGE_LEN_MAX.cast_signed() {
            self.large.insert(owner);
        } else {
            self.large.remove(&owner);
        }
    }

    /// Returns whether an entity may add `len` bytes to a partition that has `used`.
    pub(crate) fn has_capacity(&self, entity: &str, len: usize, used: usize) -> bool {
        self.fits(stable_hash(entity.as_bytes()), len, used)
    }

    /// Number of entities that have no capacity for a message of the maximum size. At least one, if a new entity would
    /// have none.
    pub(crate) fn full_count(&self, used: usize) -> usize {
        let is_crowded = !self.has_capacity("", MESSAGE_LEN_MAX, used);
        self.large
            .iter()
            .filter(|owner| !self.fits(**owner, MESSAGE_LEN_MAX, used))
            .count()
            .max(is_crowded.into())
    }

    fn fits(&self, owner: u64, len: usize, used: usize) -> bool {
        let own = self.lens.get(&owner).copied().unwrap_or(0).max(0).cast_unsigned();
        is_within_share(own + len, used + len, DELAYED_LEN_MAX)
    }
}

fn owner_of(message: &[u8]) -> u64 {
    let owner =
        DurableMessage::decode(message).map_or("", |it| if it.from.is_empty() { it.to } else { it.from });
    stable_hash(owner.as_bytes())
}
