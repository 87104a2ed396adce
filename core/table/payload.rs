//! The contents of one change. On their primary, rows stay typed: the log encodes them, and the table shares them.

use std::borrow::Cow;
use std::hash::{Hash, Hasher};

use bytes::{Bytes, BytesMut};

use super::collections::ItemChanges;
use super::entities::EntityRecord;
use super::values::ValueRow;
use super::{Part, Row, Write};

/// The contents of one change. Payloads with the same bytes are equal, whatever their form.
#[derive(Clone, Debug)]
pub enum Payload {
    /// Bytes of a worker, or bytes that came from another node, a disk or a backup.
    Encoded(Bytes),
    /// The record of an entity.
    Entity(EntityRecord),
    /// Items of one collection.
    Items(Box<ItemChanges>),
    /// A key of the key-value store.
    Value(Row),
    /// A row of the runtime.
    Runtime(Row),
}

impl Payload {
    /// The bytes that a log entry has for it.
    #[inline]
    pub fn bytes(&self) -> Cow<'_, [u8]> {
        match self {
            Self::Encoded(bytes) => Cow::Borrowed(bytes),
            Self::Entity(record) => Cow::Borrowed(record.as_bytes()),
            Self::Items(items) => Cow::Owned(items.to_vec()),
            Self::Value(row) | Self::Runtime(row) => Cow::Borrowed(row.as_bytes()),
        }
    }

    /// The length of these bytes.
    #[inline]
    pub fn encoded_len(&self) -> usize {
        match self {
            Self::Items(items) => items.encoded_len(),
            _ => self.bytes().len(),
        }
    }

    /// Appends these bytes.
    #[inline]
    pub fn encode(&self, into: &mut BytesMut) {
        match self {
            Self::Items(items) => items.encode(into),
            _ => into.extend_from_slice(&self.bytes()),
        }
    }
}

/// A change that a table can apply.
pub trait TableChange {
    /// Passes its writes to `write`, as [`Part::decode`] does.
    fn writes(&self, part: Part, version: &mut u64, write: impl FnMut(Write)) -> Option<()>;
}

impl TableChange for [u8] {
    #[inline]
    fn writes(&self, part: Part, version: &mut u64, write: impl FnMut(Write)) -> Option<()> {
        part.decode(self, version, write)
    }
}

impl TableChange for Payload {
    #[inline]
    fn writes(&self, part: Part, version: &mut u64, mut write: impl FnMut(Write)) -> Option<()> {
        match self {
            Self::Encoded(bytes) => part.decode(bytes, version, write)?,
            Self::Entity(record) => write(Write::Entity(record.clone())),
            Self::Items(items) => items.writes().for_each(write),
            Self::Value(row) => {
                if !row.is_deletion() {
                    *version = ValueRow::of(row)?.version.max(*version);
                }
                write(Write::Value(row.clone()));
            }
            Self::Runtime(row) => write(Write::Runtime(row.clone())),
        }
        Some(())
    }
}

impl From<ItemChanges> for Payload {
    fn from(items: ItemChanges) -> Self {
        Self::Items(Box::new(items))
    }
}

impl PartialEq for Payload {
    fn eq(&self, other: &Self) -> bool {
        self.bytes() == other.bytes()
    }
}

impl Eq for Payload {}

impl Hash for Payload {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        self.bytes().hash(hasher);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::table::CollectionId;

    /// The bytes of each written row, and the version afterwards.
    fn applied(change: &(impl TableChange + ?Sized), part: Part) -> (Vec<String>, u64) {
        let mut rows = Vec::new();
        let mut version = 3;
        let write = |write: Write| match &write {
            Write::Item(_, row) | Write::Value(row) | Write::Runtime(row) => {
                rows.push(format!("{write:?} {:?}", row.as_bytes()));
            }
            Write::Entity(_) | Write::Clear(_) => unreachable!(),
        };
        change.writes(part, &mut version, write).unwrap();
        (rows, version)
    }

    #[test]
    fn a_secondary_decodes_the_rows_that_its_primary_shares() {
        let mut items = ItemChanges::new(CollectionId([7; 16]));
        items.put(b"a", b"1");
        items.delete(b"b");
        let value = ValueRow { version: 9, content_type: "text/plain", bytes: b"v" }.to_row(b"k");
        for (part, payload) in [
            (Part::Entities, items.into()),
            (Part::Values, Payload::Value(value)),
            (Part::Values, Payload::Value(Row::deletion(b"k"))),
            (Part::Runtime, Payload::Runtime(Row::put(b"k", &[b"v"]))),
        ] {
            let mut bytes = BytesMut::new();
            payload.encode(&mut bytes);
            assert_eq!(bytes.len(), payload.encoded_len());
            assert_eq!(applied(&payload, part), applied(&bytes[..], part));
        }
    }
}
