//! The entities of one partition, sorted by id.

use std::collections::BTreeSet;
use std::ops::Bound;

use bytes::Buf;

use super::record::EntityRecord;

/// Bytes before each record in a state snapshot: its length.
const PREFIX_LEN: usize = 4;

/// The records of one partition. A clone shares their bytes.
#[derive(Clone, Debug, Default)]
pub struct EntityTable {
    records: BTreeSet<EntityRecord>,
    encoded_len: usize,
}

impl EntityTable {
    /// The record with this id.
    pub fn get(&self, id: &str) -> Option<&EntityRecord> {
        self.records.get(id.as_bytes())
    }

    /// Stores or deletes an entity, and returns its former record.
    pub fn apply(&mut self, record: EntityRecord) -> Option<EntityRecord> {
        let former = if record.is_deletion() {
            self.records.take(&record)
        } else {
            self.encoded_len += Self::encoded_len_of(&record);
            self.records.replace(record)
        };
        self.encoded_len -= former.as_ref().map_or(0, Self::encoded_len_of);
        former
    }

    /// The records whose ids begin with `prefix` and are greater than `after`, in order.
    pub fn scan<'a>(
        &'a self,
        prefix: &'a str,
        after: &str,
    ) -> impl Iterator<Item = &'a EntityRecord> + use<'a> {
        let start = if after < prefix {
            Bound::Included(prefix.as_bytes())
        } else {
            Bound::Excluded(after.as_bytes())
        };
        let records = self.records.range::<[u8], _>((start, Bound::Unbounded));
        records.take_while(move |record| record.id().starts_with(prefix))
    }

    /// Length of [`Self::encode`]'s result, in bytes.
    pub const fn encoded_len(&self) -> usize {
        self.encoded_len
    }

    /// Share of one record in [`Self::encoded_len`], in bytes.
    pub fn encoded_len_of(record: &EntityRecord) -> usize {
        PREFIX_LEN + record.as_bytes().len()
    }

    /// Serialises all records. Equal tables have equal bytes.
    pub fn encode(&self) -> Vec<u8> {
        Self::encode_sorted(&self.records, self.encoded_len)
    }

    /// Like [`Self::encode`], for sorted records outside a table. It reserves `capacity` bytes at once.
    pub fn encode_sorted<'a>(
        records: impl IntoIterator<Item = &'a EntityRecord>,
        capacity: usize,
    ) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(capacity);
        for record in records {
            bytes.extend((record.as_bytes().len() as u32).to_le_bytes());
            bytes.extend_from_slice(record.as_bytes());
        }
        bytes
    }

    /// Reads what [`Self::encode`] wrote. `None`: the bytes are damaged, or have a later format.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let mut table = Self::default();
        Self::decode_each(bytes, |record| drop(table.apply(record)))?;
        Some(table)
    }

    /// Like [`Self::decode`], but passes each record to `store`. After `None` it has received only some of them.
    pub fn decode_each(mut bytes: &[u8], mut store: impl FnMut(EntityRecord)) -> Option<()> {
        while !bytes.is_empty() {
            let len = bytes.try_get_u32_le().ok()? as usize;
            store(EntityRecord::decode(bytes.split_off(..len)?)?);
        }
        Some(())
    }
}

impl FromIterator<EntityRecord> for EntityTable {
    fn from_iter<I: IntoIterator<Item = EntityRecord>>(records: I) -> Self {
        let records: BTreeSet<_> = records.into_iter().filter(|record| !record.is_deletion()).collect();
        Self { encoded_len: records.iter().map(Self::encoded_len_of).sum(), records }
    }
}
