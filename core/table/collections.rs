//! Changes of the collections that entities own.
//!
//! ```text
//!  `c` · collection (16 bytes) · each item: length (u32) · row          puts and deletes items
//!  `x` · collections (16 bytes each)                                    deletes all their items
//! ```

use std::fmt;

use bytes::BufMut;
use smallvec::SmallVec;

use super::{Row, Write, put_sized, take_sized};

const ITEMS: u8 = b'c';
const CLEAR: u8 = b'x';

/// Identity of a collection. It is random, so it stays unique when a restore joins partitions.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct CollectionId(pub [u8; 16]);

impl CollectionId {
    /// Reads what `Display` wrote.
    pub fn parse(text: &str) -> Option<Self> {
        u128::from_str_radix(text, 16).ok().map(|number| Self(number.to_be_bytes()))
    }
}

impl fmt::Display for CollectionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", u128::from_be_bytes(self.0))
    }
}

impl fmt::Debug for CollectionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// The change that puts and deletes items of one collection.
#[derive(Clone, Debug)]
pub struct ItemChanges {
    id: CollectionId,
    rows: SmallVec<Row, 2>,
}

impl ItemChanges {
    /// Begins the change.
    pub fn new(id: CollectionId) -> Self {
        Self::of(id, [])
    }

    /// The change that writes these rows.
    pub fn of(id: CollectionId, rows: impl IntoIterator<Item = Row>) -> Self {
        Self { id, rows: rows.into_iter().collect() }
    }

    /// Its collection.
    pub const fn id(&self) -> CollectionId {
        self.id
    }

    /// Puts an item.
    pub fn put(&mut self, key: &[u8], value: &[u8]) {
        self.rows.push(Row::put(key, &[value]));
    }

    /// Deletes an item.
    pub fn delete(&mut self, key: &[u8]) {
        self.rows.push(Row::deletion(key));
    }

    /// Upper bound of the number of bytes by which the collection grows.
    pub fn growth(&self) -> usize {
        self.rows.iter().filter(|row| !row.is_deletion()).map(sized_len).sum()
    }

    pub(super) fn writes(&self) -> impl Iterator<Item = Write> {
        self.rows.iter().map(|row| Write::Item(self.id, row.clone()))
    }

    pub(super) fn encoded_len(&self) -> usize {
        size_of_val(&ITEMS) + self.id.0.len() + self.rows.iter().map(sized_len).sum::<usize>()
    }

    pub(super) fn encode(&self, into: &mut impl BufMut) {
        put_items(into, self.id, &self.rows);
    }

    pub(super) fn to_vec(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(self.encoded_len());
        self.encode(&mut bytes);
        bytes
    }
}

fn sized_len(row: &Row) -> usize {
    size_of::<u32>() + row.as_bytes().len()
}

/// Appends the change that writes these items.
pub fn put_items<'a>(into: &mut impl BufMut, id: CollectionId, items: impl IntoIterator<Item = &'a Row>) {
    into.put_u8(ITEMS);
    into.put_slice(&id.0);
    items.into_iter().for_each(|item| put_sized(into, item.as_bytes()));
}

/// Returns the change that deletes all items of these collections. `None`: there are none.
pub fn clear(ids: impl IntoIterator<Item = CollectionId>) -> Option<Vec<u8>> {
    let mut ids = ids.into_iter().peekable();
    ids.peek()?;
    Some([CLEAR].into_iter().chain(ids.flat_map(|id| id.0)).collect())
}

/// Reads what [`put_items`] wrote. `None`: the bytes are something else.
pub fn decode_items(change: &[u8], mut item: impl FnMut(CollectionId, Row)) -> Option<CollectionId> {
    let (id, mut rest) = change.strip_prefix(&[ITEMS])?.split_first_chunk()?;
    while !rest.is_empty() {
        item(CollectionId(*id), Row::decode(take_sized(&mut rest)?)?);
    }
    Some(CollectionId(*id))
}

pub(super) const fn is_change(change: &[u8]) -> bool {
    matches!(change, [ITEMS | CLEAR, ..])
}

pub(super) fn decode(change: &[u8], mut write: impl FnMut(Write)) -> Option<()> {
    let Some(ids) = change.strip_prefix(&[CLEAR]) else {
        return decode_items(change, |id, row| write(Write::Item(id, row))).map(drop);
    };
    let (ids, rest) = ids.as_chunks();
    ids.iter().for_each(|id| write(Write::Clear(CollectionId(*id))));
    rest.is_empty().then_some(())
}
