//! Items with consecutive numbers, which are their keys. Lists and queues are stored in this form.

use std::fmt;
use std::marker::PhantomData;
use std::ops::{Bound, Range, RangeBounds};

use serde::de::{self, DeserializeOwned, SeqAccess, Visitor};
use serde::ser::{self, SerializeSeq};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use tumen_core::encoding::rewrite;
use tumen_core::table::Row;

use super::binding::{self, Binding};
use super::handle::Shape;
use super::items::{Encoded, Items, encode_item};
use crate::error::{Error, Result};

const SHAPE: Shape = Shape::List;
/// Length of the change that deletes one item, in bytes.
const DELETION_LEN: usize = 17;

pub(super) struct Sequence<T> {
    pub(super) items: Items,
    item: PhantomData<fn() -> T>,
}

impl<T> Default for Sequence<T> {
    fn default() -> Self {
        Self { items: Items::default(), item: PhantomData }
    }
}

impl<T> Sequence<T> {
    pub(super) const fn len(&self) -> usize {
        self.items.len as usize
    }

    /// Keeps only these items, which are the first or the last ones.
    pub(super) fn retain(&mut self, kept: Range<usize>) -> Result<()> {
        if kept.is_empty() {
            *self = Self::default();
            return Ok(());
        }
        // One check covers all deletions, so that a rejection leaves the sequence unchanged.
        self.items.check_capacity((self.len() - kept.len()).saturating_mul(DELETION_LEN))?;
        for index in (0..kept.start).chain(kept.end..self.len()) {
            self.items.write_unchecked(Row::deletion(&self.key(index)));
        }
        self.items.head += kept.start as u64;
        self.items.len = kept.len() as u64;
        Ok(())
    }

    const fn key(&self, index: usize) -> [u8; 8] {
        (self.items.head + index as u64).to_be_bytes()
    }

    /// The rows in a range, as far as it is within the sequence.
    async fn rows(&self, start: Bound<usize>, end: Bound<usize>) -> Result<Vec<Row>> {
        let index = |bound: Bound<usize>, is_end: bool| match bound {
            Bound::Included(index) => index.saturating_add(is_end.into()).min(self.len()),
            Bound::Excluded(index) => index.saturating_add((!is_end).into()).min(self.len()),
            Bound::Unbounded => self.len() * usize::from(is_end),
        };
        let start = index(start, false);
        let end = index(end, true);
        let first = self.key(start);
        let after = self.key(end);
        let rows = match end.saturating_sub(start) {
            1 => Vec::from_iter(self.items.get(&first).await?),
            count => {
                self.items.read_numbered((Bound::Included(&first), Bound::Excluded(&after)), count).await?
            }
        };
        if rows.len() < end.saturating_sub(start) {
            return Err(Error::runtime_rejection(
                "items of this collection are missing, because its restore was not finished; restore the backup again",
            ));
        }
        Ok(rows)
    }
}

impl<T: Serialize + DeserializeOwned> Sequence<T> {
    pub(super) fn push(&mut self, item: &T) -> Result<()> {
        self.items.write(encode_item(&self.key(self.len()), item)?)?;
        self.items.len += 1;
        Ok(())
    }

    pub(super) async fn set(&mut self, index: usize, item: &T) -> Result<()> {
        let previous =
            self.rows(Bound::Included(index), Bound::Included(index)).await?.pop().ok_or_else(|| {
                Error::invalid(format!("the list has {} items, and none with the index {index}", self.len()))
            })?;
        let row = encode_item(previous.key(), item)?;
        self.items.replace::<T>(SHAPE, previous, row)
    }

    pub(super) async fn range(&self, range: impl RangeBounds<usize>) -> Result<Vec<T>> {
        self.rows(range.start_bound().cloned(), range.end_bound().cloned())
            .await?
            .iter()
            .map(|row| self.items.decode(SHAPE, row))
            .collect()
    }

    pub(super) async fn get(&self, index: usize) -> Result<Option<T>> {
        Ok(self.range(index..=index).await?.pop())
    }
}

impl<T: Serialize + DeserializeOwned> Serialize for Sequence<T> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        match self.items.encode(SHAPE, rewrite::<T>).map_err(ser::Error::custom)? {
            Encoded::Handle(handle) => to.serialize_str(&handle),
            Encoded::Items(rows) => {
                let mut items = to.serialize_seq(Some(rows.len()))?;
                for row in &rows {
                    items.serialize_element(
                        &self.items.decode::<T>(SHAPE, row).map_err(ser::Error::custom)?,
                    )?;
                }
                items.end()
            }
        }
    }
}

impl<'de, T: Serialize + DeserializeOwned> Deserialize<'de> for Sequence<T> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        // Only a stored state can have a handle, and the positional encoding has no `deserialize_any`.
        match binding::current(|binding| matches!(binding, Binding::None)) {
            true => from.deserialize_seq(Self::default()),
            false => from.deserialize_any(Self::default()),
        }
    }
}

impl<'de, T: Serialize + DeserializeOwned> Visitor<'de> for Sequence<T> {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a list")
    }

    fn visit_str<E: de::Error>(self, handle: &str) -> Result<Self, E> {
        Ok(Self { items: Items::from_handle::<E>(SHAPE, handle)?, item: PhantomData })
    }

    fn visit_seq<A: SeqAccess<'de>>(mut self, mut items: A) -> Result<Self, A::Error> {
        while let Some(item) = items.next_element::<T>()? {
            self.items.write_unchecked(encode_item(&self.key(self.len()), &item).map_err(de::Error::custom)?);
            self.items.len += 1;
        }
        Ok(self)
    }

    /// A `Vec<u8>` is stored as bytes.
    fn visit_bytes<E: de::Error>(self, bytes: &[u8]) -> Result<Self, E> {
        self.visit_seq(de::value::SeqDeserializer::new(bytes.iter().copied()))
    }
}
