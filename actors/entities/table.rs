//! The entities of one partition, by id.

use std::collections::BTreeSet;
use std::ops::Bound;
use std::sync::OnceLock;

use bytes::Buf;
use tumen_core::entities::EntityRecord;

/// Bytes before each record in a state snapshot: its length.
const PREFIX_LEN: usize = 4;

/// The records of one partition. A clone shares their bytes.
#[derive(Clone, Debug, Default)]
pub(super) struct EntityTable {
    records: foldhash::HashSet<EntityRecord>,
    /// The same records from the first scan on. A tree costs each change about twenty memory accesses.
    sorted: OnceLock<BTreeSet<EntityRecord>>,
    encoded_len: usize,
}

impl EntityTable {
    /// The record with this id.
    pub(super) fn get(&self, id: &str) -> Option<&EntityRecord> {
        self.records.get(id.as_bytes())
    }

    /// All records, in random order.
    pub(super) fn unordered(&self) -> impl Iterator<Item = &EntityRecord> {
        self.records.iter()
    }

    /// Stores or deletes an entity, and returns its former record.
    pub(super) fn apply(&mut self, record: EntityRecord) -> Option<EntityRecord> {
        match self.sorted.get_mut() {
            Some(sorted) if record.is_deletion() => drop(sorted.take(&record)),
            Some(sorted) => drop(sorted.replace(record.clone())),
            None => {}
        }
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
    pub(super) fn scan<'a>(
        &'a self,
        prefix: &'a str,
        after: &str,
    ) -> impl Iterator<Item = &'a EntityRecord> + use<'a> {
        let start = if after < prefix {
            Bound::Included(prefix.as_bytes())
        } else {
            Bound::Excluded(after.as_bytes())
        };
        let sorted = self.sorted.get_or_init(|| self.records.iter().cloned().collect());
        let records = sorted.range::<[u8], _>((start, Bound::Unbounded));
        records.take_while(move |record| record.id().starts_with(prefix))
    }

    /// Length of [`Self::encode`]'s result, in bytes.
    pub(super) const fn encoded_len(&self) -> usize {
        self.encoded_len
    }

    /// Share of one record in [`Self::encoded_len`], in bytes.
    fn encoded_len_of(record: &EntityRecord) -> usize {
        PREFIX_LEN + record.as_bytes().len()
    }

    /// Serialises all records. Equal tables have equal bytes.
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(self.encoded_len);
        let mut records: Vec<_> = self.records.iter().collect();
        records.sort_unstable();
        for record in records {
            bytes.extend((record.as_bytes().len() as u32).to_le_bytes());
            bytes.extend_from_slice(record.as_bytes());
        }
        bytes
    }

    /// Reads what [`Self::encode`] wrote. `None`: the bytes are damaged, or have a later format.
    pub(super) fn decode(mut bytes: &[u8]) -> Option<Self> {
        let mut table = Self::default();
        while !bytes.is_empty() {
            let len = bytes.try_get_u32_le().ok()? as usize;
            table.apply(EntityRecord::decode(bytes.split_off(..len)?)?);
        }
        Some(table)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use rand::rngs::SmallRng;
    use rand::{Rng, SeedableRng};
    use tumen_core::UnixMillis;
    use tumen_core::entities::Reminders;
    use tumen_core::entities::requests::Envelope;

    use super::*;

    fn record(id: &str) -> EntityRecord {
        let mut reminders = Reminders::default();
        reminders.set(UnixMillis(1), "r", Duration::from_millis(2), true).unwrap();
        EntityRecord::new(id, 7, b"state", &reminders)
    }

    #[test]
    fn a_table_is_scanned_by_prefix_and_reads_back() {
        let mut table = EntityTable::default();
        for id in ["b/1", "a/2", "a/1", "ab/1", "a/3", "a/1"] {
            table.apply(record(id));
        }
        assert_eq!(table.scan("a/", "").count(), 3);
        table.apply(record("a/4"));
        assert!(table.apply(EntityRecord::deletion("a/3")).is_some());
        assert!(table.scan("a/", "a/2").map(EntityRecord::id).eq(["a/4"]));
        table.apply(EntityRecord::deletion("a/4"));
        assert_eq!(table.encode().len(), table.encoded_len());
        let table = EntityTable::decode(&table.encode()).unwrap();
        let ids = |prefix, after| table.scan(prefix, after).map(EntityRecord::id).collect::<Vec<_>>();
        assert_eq!(ids("a/", ""), ["a/1", "a/2"]);
        assert_eq!(ids("a/1", "a/"), ["a/1"]);
        assert_eq!(ids("", "a/1"), ["a/2", "ab/1", "b/1"]);
        assert!(ids("a/1", "a/1").is_empty());
    }

    #[test]
    fn damaged_bytes_are_refused_or_usable() {
        let (mut table, mut random) = (EntityTable::default(), SmallRng::seed_from_u64(1));
        table.apply(record("cart/ключ"));
        let mut refused = 0;
        for _ in 0..20_000 {
            let mut bytes = table.encode();
            let at = random.random_range(0..bytes.len());
            bytes[at] = random.random();
            assert!(Envelope::decode(&bytes[at..]).is_none_or(|envelope| !envelope.key.is_empty()));
            match EntityTable::decode(&bytes) {
                Some(read) => {
                    assert!(read.scan("", "").all(|one| !one.id().is_empty() && !one.is_deletion()));
                }
                None => refused += 1,
            }
        }
        assert!(refused > 5000, "{refused}");
    }
}
