//! The entities of one partition, by id.

use std::sync::OnceLock;

use tumen_core::entities::{EntityRecord, EntityTable};

/// The records of one partition. A clone shares their bytes.
#[derive(Clone, Debug, Default)]
pub(super) struct HashedTable {
    records: foldhash::HashSet<EntityRecord>,
    /// The same records from the first scan on. A tree costs each change about twenty memory accesses.
    sorted: OnceLock<EntityTable>,
    encoded_len: usize,
}

impl HashedTable {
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
        if let Some(sorted) = self.sorted.get_mut() {
            sorted.apply(record.clone());
        }
        let former = if record.is_deletion() {
            self.records.take(&record)
        } else {
            self.encoded_len += EntityTable::encoded_len_of(&record);
            self.records.replace(record)
        };
        self.encoded_len -= former.as_ref().map_or(0, EntityTable::encoded_len_of);
        former
    }

    /// The records whose ids begin with `prefix` and are greater than `after`, in order.
    pub(super) fn scan<'a>(
        &'a self,
        prefix: &'a str,
        after: &str,
    ) -> impl Iterator<Item = &'a EntityRecord> + use<'a> {
        self.sorted.get_or_init(|| self.records.iter().cloned().collect()).scan(prefix, after)
    }

    /// Length of [`Self::encode`]'s result, in bytes.
    pub(super) const fn encoded_len(&self) -> usize {
        self.encoded_len
    }

    /// Serialises all records. Equal tables have equal bytes.
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut records: Vec<_> = self.records.iter().collect();
        records.sort_unstable();
        EntityTable::encode_sorted(records, self.encoded_len)
    }

    /// Reads what [`Self::encode`] wrote. `None`: the bytes are damaged, or have a later format.
    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let mut table = Self::default();
        EntityTable::decode_each(bytes, |record| drop(table.apply(record)))?;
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
        let mut table = HashedTable::default();
        for id in ["b/1", "a/2", "a/1", "ab/1", "a/3", "a/1"] {
            table.apply(record(id));
        }
        assert_eq!(table.scan("a/", "").count(), 3);
        table.apply(record("a/4"));
        assert!(table.apply(EntityRecord::deletion("a/3")).is_some());
        assert!(table.scan("a/", "a/2").map(EntityRecord::id).eq(["a/4"]));
        table.apply(EntityRecord::deletion("a/4"));
        assert_eq!(table.encode().len(), table.encoded_len());
        assert_eq!(EntityTable::decode(&table.encode()).unwrap().encode(), table.encode());
        let table = HashedTable::decode(&table.encode()).unwrap();
        let ids = |prefix, after| table.scan(prefix, after).map(EntityRecord::id).collect::<Vec<_>>();
        assert_eq!(ids("a/", ""), ["a/1", "a/2"]);
        assert_eq!(ids("a/1", "a/"), ["a/1"]);
        assert_eq!(ids("", "a/1"), ["a/2", "ab/1", "b/1"]);
        assert!(ids("a/1", "a/1").is_empty());
    }

    #[test]
    fn damaged_bytes_are_refused_or_usable() {
        let (mut table, mut random) = (HashedTable::default(), SmallRng::seed_from_u64(1));
        table.apply(record("cart/ключ"));
        let mut refused = 0;
        for _ in 0..20_000 {
            let mut bytes = table.encode();
            let at = random.random_range(0..bytes.len());
            bytes[at] = random.random();
            assert!(Envelope::decode(&bytes[at..]).is_none_or(|envelope| !envelope.key.is_empty()));
            match HashedTable::decode(&bytes) {
                Some(read) => {
                    assert!(read.scan("", "").all(|one| !one.id().is_empty() && !one.is_deletion()));
                }
                None => refused += 1,
            }
        }
        assert!(refused > 5000, "{refused}");
    }
}
