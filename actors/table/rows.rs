//! The committed rows of a replica, with the indexes and counters that follow from them.

use std::collections::{BTreeMap, BTreeSet};

use tumen_core::entities::EntityRecord;
use tumen_core::partitions::session::key_rows;
use tumen_core::table::values::ValueRow;
use tumen_core::table::{CollectionId, Part, Row, Write, collections, put_sized, take_sized};

use super::Lens;
use super::kind_lens::KindLens;
use super::reminders::ReminderIndex;
use super::space::{AnyRow, Space};

/// A deleted collection with more items is freed on another thread.
const FREED_AT_ONCE: usize = 1024;
/// Length of a collection in a state snapshot without its items, in bytes.
const COLLECTION_LEN: usize = 21;

/// The committed rows of a replica. A clone shares their bytes.
#[derive(Clone, Default)]
pub struct Rows {
    pub(super) entities: Space<EntityRecord>,
    pub(super) reminders: ReminderIndex,
    /// Number of entities by kind.
    pub(super) counts: BTreeMap<Box<str>, u64>,
    pub(super) collections: foldhash::HashMap<CollectionId, Collection>,
    collections_len: usize,
    kind_lens: KindLens,
    pub(super) values: Space<Row>,
    /// Newest version of any value.
    version: u64,
    pub(super) runtime: Space<Row>,
    /// Idempotency keys by the time of their rows.
    pub(super) keys_by_time: BTreeSet<(u64, Row)>,
    /// Newest time in the row of a key or of their clock.
    pub(super) key_time: u64,
}

#[derive(Clone, Default)]
pub(super) struct Collection {
    pub(super) items: BTreeSet<Row>,
    pub(super) stored_len: usize,
}

impl Rows {
    pub(super) fn apply(&mut self, write: Write) {
        match write {
            Write::Entity(record) => self.apply_entity(&record),
            Write::Item(id, item) => self.apply_item(id, item),
            Write::Clear(id) => self.clear(id),
            Write::Value(row) => {
                self.raise_version(ValueRow::of(&row).unwrap_or_default().version);
                self.values.apply(row);
            }
            Write::Runtime(row) => self.apply_runtime(row),
        }
    }

    fn apply_entity(&mut self, record: &EntityRecord) {
        let former = self.entities.apply(record.clone());
        former.iter().for_each(|former| self.reminders.remove(former));
        self.reminders.insert(record);
        let len_of = |id| self.collections.get(&id).map_or(0, |collection| collection.stored_len);
        self.kind_lens.handle_record(former.as_ref(), record, len_of);
        if former.is_some() == record.is_deletion() {
            let kind = record.kind_and_key().0;
            match self.counts.get_mut(kind) {
                Some(count) if record.is_deletion() => *count -= 1,
                Some(count) => *count += 1,
                None => drop(self.counts.insert(kind.into(), 1)),
            }
        }
    }

    fn apply_item(&mut self, id: CollectionId, item: Row) {
        let collection = self.collections.entry(id).or_default();
        let (added, former) = match item.is_deletion() {
            true => (0, collection.items.take(&item)),
            false => (item.stored_len(), collection.items.replace(item)),
        };
        let removed = former.as_ref().map_or(0, Row::stored_len);
        collection.stored_len = collection.stored_len + added - removed;
        self.collections_len = self.collections_len + added - removed;
        self.kind_lens.handle_items(id, added as i64 - removed as i64);
        if collection.items.is_empty() {
            self.collections.remove(&id);
        }
    }

    fn clear(&mut self, id: CollectionId) {
        let Some(collection) = self.collections.remove(&id) else { return };
        self.collections_len -= collection.stored_len;
        self.kind_lens.handle_items(id, -(collection.stored_len as i64));
        if collection.items.len() > FREED_AT_ONCE && tokio::runtime::Handle::try_current().is_ok() {
            crate::task::spawn_blocking(move || drop(collection));
        }
    }

    fn apply_runtime(&mut self, row: Row) {
        if let Some(former) = self.runtime.apply(row.clone())
            && let Some(time) = key_rows::time_of_key(&former)
        {
            self.keys_by_time.remove(&(time, former));
        }
        self.key_time = self.key_time.max(key_time_in(&row));
        self.keys_by_time.extend(key_rows::time_of_key(&row).map(|time| (time, row)));
    }

    /// Newest version of any value of the key-value store.
    pub const fn version(&self) -> u64 {
        self.version
    }

    pub(super) fn raise_version(&mut self, version: u64) {
        self.version = self.version.max(version);
    }

    pub(super) fn take_values(&mut self) -> (Space<Row>, u64) {
        (std::mem::take(&mut self.values), self.version)
    }

    pub(super) fn set_values(&mut self, values: (Space<Row>, u64)) {
        (self.values, self.version) = values;
    }

    /// The rows of the key-value store, in order.
    pub fn sorted_values(&self) -> Vec<&Row> {
        self.values.to_sorted()
    }

    /// Approximate length of one part in a state snapshot, in bytes.
    pub(super) fn stored_len(&self, part: Part) -> usize {
        match part {
            Part::Entities => {
                self.entities.stored_len() + self.collections_len + COLLECTION_LEN * self.collections.len()
            }
            // Their snapshot has longer lengths than their rows.
            Part::Values => self.values.stored_len() + 11 * self.values.len(),
            Part::Runtime => self.runtime.stored_len(),
        }
    }

    /// The size of each kind that has rows.
    pub(super) fn lens(&self) -> Lens {
        let entities = self.kind_lens.lens.iter().map(|(kind, len)| (kind.clone(), *len));
        let owned: u64 = self.kind_lens.lens.values().sum();
        let built_in = [
            ("kv", self.stored_len(Part::Values) as u64),
            (
                "tumen.messages",
                ((self.entities.stored_len() + self.collections_len) as u64).saturating_sub(owned),
            ),
            ("tumen.keys", self.runtime.stored_len() as u64),
        ];
        let built_in = built_in.into_iter().filter(|(_, len)| *len > 0).map(|(kind, len)| (kind.into(), len));
        entities.filter(|(_, len)| *len > 0).chain(built_in).collect()
    }

    /// Serialises entities and collections as a list of changes. Equal rows have equal bytes. Without collections this is
    /// the format of 0.1.1.
    pub(crate) fn encode_entities(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(self.stored_len(Part::Entities));
        self.entities.to_sorted().into_iter().for_each(|record| put_sized(&mut bytes, record.as_bytes()));
        for (id, collection) in self.collections.iter().collect::<BTreeMap<_, _>>() {
            bytes.extend(((COLLECTION_LEN - 4 + collection.stored_len) as u32).to_le_bytes());
            collections::put_items(&mut bytes, *id, &collection.items);
        }
        bytes
    }

    /// As [`Self::encode_entities`], for the rows of the runtime.
    pub(crate) fn encode_runtime(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(self.stored_len(Part::Runtime));
        self.runtime.to_sorted().into_iter().for_each(|row| put_sized(&mut bytes, row.as_bytes()));
        bytes
    }

    /// Applies a list of changes. `None`: it is damaged, or has a later format.
    pub(super) fn load(&mut self, part: Part, mut bytes: &[u8]) -> Option<()> {
        let mut version = self.version;
        while !bytes.is_empty() {
            part.decode(take_sized(&mut bytes)?, &mut version, |write| self.apply(write))?;
        }
        Some(())
    }
}

/// The time in the row of an idempotency key or of their clock, otherwise 0.
pub(super) fn key_time_in(row: &Row) -> u64 {
    let time = if row.key() == key_rows::CLOCK { key_rows::time_in(row) } else { key_rows::time_of_key(row) };
    time.unwrap_or(0)
}
