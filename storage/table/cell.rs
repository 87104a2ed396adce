//! Rows as files and streams have them: one sorted sequence of keys, each with a value or a deletion.
//!
//! ```text
//!  `e` · id                        record of an entity
//!  `i` · collection · 0            always a deletion: it hides the collection's items in older runs
//!  `i` · collection · 1 · key      item
//!  `k` · key                       value of the key-value store
//!
//!  `n` · collection                length and number of its items, and its entity's kind
//!  `r` · time · id                 empty: the entity's first reminder is due then
//!  `s` · time · id                 empty: its reminders were scheduled then
//! ```
//!
//! Each replica derives the last three when it writes a checkpoint. They never leave their node. Times are big-endian.

use std::ops::Bound;

use bytes::{Buf, BufMut};
pub(super) use lsm_tree::Slice;
use smallvec::SmallVec;
use tumen_core::UnixMillis;
use tumen_core::entities::EntityRecord;
use tumen_core::table::ranges::ITEM;
pub(super) use tumen_core::table::ranges::{ENTITY, VALUE};
use tumen_core::table::{CollectionId, Row, Write, put_sized, take_sized};

use super::error::Result;

/// The first tag of the derived cells. Streams end here, so the tag of every row must be less.
pub(super) const SIZE: u8 = b'n';
pub(super) const DUE: u8 = b'r';
pub(super) const SCHEDULED: u8 = b's';
/// Length of the tag and the collection.
const COLLECTION_LEN: usize = 17;
/// Takes the place of a value's length in a deletion.
const DELETED: u32 = u32::MAX;

pub(super) type Key = SmallVec<u8, 64>;

/// Cells in ascending or descending key order. The iterator stops after an error.
pub(super) type Cells = Box<dyn Iterator<Item = Result<Cell>> + Send>;

/// A key with its value, or the deletion of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Cell {
    pub(super) key: Slice,
    pub(super) value: Option<Slice>,
}

pub(super) fn key(prefix: &[u8], rest: &[u8]) -> Key {
    let mut key = Key::from(prefix);
    key.extend_from_slice_copy(rest);
    key
}

pub(super) fn items_prefix(id: CollectionId) -> Key {
    let mut prefix = key(&[ITEM], &id.0);
    prefix.push(1);
    prefix
}

pub(super) fn clear_key(id: CollectionId) -> Key {
    let mut key = key(&[ITEM], &id.0);
    key.push(0);
    key
}

pub(super) fn time_key(tag: u8, time: UnixMillis, id: &str) -> Key {
    key(&key(&[tag], &time.0.to_be_bytes()), id.as_bytes())
}

/// Reads a [`time_key`].
pub(super) fn time_and_id(key: &[u8]) -> Option<(UnixMillis, &str)> {
    let (time, id) = key.get(1..)?.split_first_chunk()?;
    Some((UnixMillis(u64::from_be_bytes(*time)), std::str::from_utf8(id).ok()?))
}

/// The first key after all that begin with `prefix`, whose last byte is not 255.
pub(super) fn end_of(prefix: &[u8]) -> Key {
    let mut end = Key::from(prefix);
    end.last_mut().into_iter().for_each(|last| *last += 1);
    end
}

/// The collection of an item's key, or of the key that clears it.
pub(super) fn collection_of(key: &[u8]) -> Option<CollectionId> {
    key.strip_prefix(&[ITEM])?.first_chunk().copied().map(CollectionId)
}

/// Returns whether a scan that begins at `start` reaches this key.
pub(super) fn is_reached(key: &[u8], start: Bound<&[u8]>, is_descending: bool) -> bool {
    match start {
        Bound::Unbounded => true,
        Bound::Included(start) if key == start => true,
        Bound::Included(start) | Bound::Excluded(start) if is_descending => key < start,
        Bound::Included(start) | Bound::Excluded(start) => key > start,
    }
}

impl Cell {
    pub(super) fn new(key: &[u8], value: Option<&[u8]>) -> Self {
        Self { key: Slice::new(key), value: value.map(Slice::new) }
    }

    pub(super) fn of_entity(record: &EntityRecord) -> Self {
        Self::new(&key(&[ENTITY], record.id().as_bytes()), (!record.is_deletion()).then(|| record.as_bytes()))
    }

    pub(super) fn of_row(prefix: &[u8], row: &Row) -> Self {
        Self::new(&key(prefix, row.key()), (!row.is_deletion()).then(|| row.value()))
    }

    /// Length of key and value in bytes.
    pub(super) fn len(&self) -> u64 {
        (self.key.len() + self.value.as_ref().map_or(0, |value| value.len())) as u64
    }

    /// The collection whose older items it hides.
    pub(super) fn cleared(&self) -> Option<CollectionId> {
        if self.key.get(COLLECTION_LEN..) != Some(&[0]) {
            return None;
        }
        collection_of(&self.key)
    }

    /// The write that has the same effect. `None`: the cell is derived, damaged, or has a later format.
    pub(super) fn to_write(&self) -> Option<Write> {
        let row =
            |key| self.value.as_ref().map_or_else(|| Row::deletion(key), |value| Row::put(key, &[value]));
        match (&*self.key, &self.value) {
            ([ENTITY, id @ ..], Some(record)) => {
                EntityRecord::decode(record).filter(|record| record.id().as_bytes() == id).map(Write::Entity)
            }
            ([ENTITY, id @ ..], None) => {
                let id =
                    std::str::from_utf8(id).ok().filter(|id| tumen_core::entities::split_id(id).is_some())?;
                Some(Write::Entity(EntityRecord::deletion(id)))
            }
            ([VALUE, key @ ..], _) => Some(Write::Value(row(key))),
            (key, _) => match key.get(COLLECTION_LEN..)? {
                [0] => collection_of(key).map(Write::Clear),
                [1, item @ ..] => Some(Write::Item(collection_of(key)?, row(item))),
                _ => None,
            },
        }
    }

    /// Appends the key and the value, each after its length.
    pub(super) fn encode(&self, into: &mut Vec<u8>) {
        put_sized(into, &self.key);
        match &self.value {
            Some(value) => put_sized(into, value),
            None => into.put_u32_le(DELETED),
        }
    }

    /// Takes what [`Self::encode`] wrote from the beginning of `bytes`. `None`: it is truncated.
    pub(super) fn take(bytes: &mut &[u8]) -> Option<Self> {
        let key = take_sized(bytes)?;
        let value = match bytes.try_get_u32_le().ok()? {
            DELETED => None,
            len => Some(bytes.split_off(..len as usize)?),
        };
        Some(Self::new(key, value))
    }
}
