//! The rows of a replica's table, and the changes by which log entries put and delete them.
//!
//! | Part | Rows | A change is |
//! |---|---|---|
//! | entities | [records](EntityRecord), and the items of their collections | a record, or a [`collections`] change |
//! | values | the keys of the built-in key-value store | a [`Row`], or a change of format 2 ([`values`]) |
//! | runtime | [idempotency keys](crate::partitions::session::key_rows) | a [`Row`] |
//!
//! A replica applies a change without reading another row, and without the application's code.

pub mod attempts;
pub mod collections;
pub mod entities;
mod history;
pub mod merging;
mod payload;
pub mod ranges;
mod row;
pub mod values;

use std::cmp::Ordering;

use bytes::{Buf, BufMut};
pub use collections::CollectionId;
pub use history::History;
pub use payload::{Payload, TableChange};
pub use ranges::{KeyRange, KeyRanges};
pub use row::Row;

use self::entities::EntityRecord;

/// Kind under which a state snapshot has the rows of the runtime. No worker may have it.
pub const RUNTIME_KIND: &str = "tumen.rows";

/// The rows that one writer changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Part {
    /// Entities and their collections.
    Entities,
    /// The key-value store.
    Values,
    /// Rows that belong to no kind of worker.
    Runtime,
}

/// One put or deletion.
#[derive(Clone, Debug)]
pub enum Write {
    /// The record of an entity.
    Entity(EntityRecord),
    /// An item of a collection.
    Item(CollectionId, Row),
    /// Deletes all items of a collection.
    Clear(CollectionId),
    /// A key of the key-value store.
    Value(Row),
    /// A row of the runtime.
    Runtime(Row),
}

impl Part {
    /// Passes the writes of one change to `write`. `version` is the newest version of the key-value store, before and after.
    /// `None`: the change is damaged, or has a later format.
    #[inline]
    pub fn decode(self, change: &[u8], version: &mut u64, mut write: impl FnMut(Write)) -> Option<()> {
        match self {
            Self::Entities if collections::is_change(change) => collections::decode(change, write)?,
            Self::Entities => write(Write::Entity(EntityRecord::decode(change)?)),
            Self::Values => write(Write::Value(values::decode(change, version)?)),
            Self::Runtime => write(Write::Runtime(Row::decode(change)?)),
        }
        Some(())
    }
}

/// Appends bytes after their length. State snapshots are lists of changes in this form.
pub fn put_sized(into: &mut impl BufMut, bytes: &[u8]) {
    into.put_u32_le(bytes.len() as u32);
    into.put_slice(bytes);
}

/// Takes what [`put_sized`] wrote from the beginning of `bytes`. `None`: it is truncated.
pub fn take_sized<'a>(bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
    let len = bytes.try_get_u32_le().ok()? as usize;
    bytes.split_off(..len)
}

/// Merges two sequences that are sorted in the same direction. Of two equal rows it yields the newer one.
pub fn merge<R: Ord>(
    older: impl Iterator<Item = R>,
    newer: impl Iterator<Item = R>,
    is_descending: bool,
) -> impl Iterator<Item = R> {
    let mut older = older.peekable();
    let mut newer = newer.peekable();
    std::iter::from_fn(move || {
        let order = match (older.peek(), newer.peek()) {
            (Some(old), Some(new)) if is_descending => new.cmp(old),
            (Some(old), Some(new)) => old.cmp(new),
            (Some(_), None) => Ordering::Less,
            (None, _) => Ordering::Greater,
        };
        if order == Ordering::Equal {
            older.next();
        }
        if order == Ordering::Less { older.next() } else { newer.next() }
    })
}

/// Joins slices in one allocation.
pub(crate) fn join<'a>(parts: impl Iterator<Item = &'a [u8]> + Clone) -> std::sync::Arc<[u8]> {
    let mut joined: std::sync::Arc<[u8]> =
        std::iter::repeat_n(0, parts.clone().map(<[u8]>::len).sum()).collect();
    let mut rest = std::sync::Arc::get_mut(&mut joined).expect("it is not shared yet");
    for part in parts {
        rest.split_off_mut(..part.len()).expect("the lengths were added up").copy_from_slice(part);
    }
    joined
}
