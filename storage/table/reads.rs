//! Reads that may wait for the disk. They never hold the table's lock while they wait. [`Table::run`] moves them off
//! the runtime.

use std::collections::BTreeMap;
use std::ops::Bound::{self, Excluded, Included, Unbounded};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use parking_lot::Mutex;
use tumen_core::UnixMillis;
use tumen_core::entities::{EntityRecord, split_id};
use tumen_core::table::{CollectionId, Row};

use super::buffer::Buffer;
use super::checkpoint::times_of;
use super::error::{Result, TableError};
use super::reader::{Keyed, Lookup, Reader, Seen};
use super::row_set::AnyRow;
use super::rows::Rows;
use super::scan::{Entities, Scan, Values};
use super::stored::Stored;
use super::{Bounds, Contents, Table, cell};

/// An order of the entities with reminders.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReminderOrder {
    /// By the time of their first reminder.
    Due,
    /// By the time at which they were scheduled.
    Scheduled,
}

impl Table {
    /// The record of an entity.
    #[inline]
    pub fn entity(&self, id: &str) -> Result<Option<EntityRecord>> {
        self.find_entity(id, |_, record| record)
    }

    /// The record of an entity, and what a read of it and its collections sees.
    pub fn entity_for_query(&self, id: &str) -> Result<(Option<EntityRecord>, Seen)> {
        self.find_entity(id, |reader, record| {
            let seen = reader.seen_in_entity(id, record.as_ref());
            (record, seen)
        })
    }

    /// A row of the key-value store.
    #[inline]
    pub fn value(&self, key: &[u8]) -> Result<Option<Row>> {
        self.find_value(key, |_, row| row)
    }

    /// A row of the key-value store, and what that read has seen.
    #[inline]
    pub fn value_for_query(&self, key: &[u8]) -> Result<(Option<Row>, Seen)> {
        self.find_value(key, |reader, row| (row, reader.seen_in_value(key)))
    }

    #[inline]
    fn find_value<T>(&self, key: &[u8], then: impl FnOnce(&Reader<'_>, Option<Row>) -> T) -> Result<T> {
        let read = |stored: &Stored| {
            let value = stored.get(&cell::key(&[cell::VALUE], key))?;
            Ok(value.map_or_else(|| Row::deletion(key), |value| Row::put(key, &[&value])))
        };
        self.find(key, read, then)
    }

    /// An entity, and a table that keeps the items of its collections as they are at that moment.
    pub fn entity_with_items(&self, id: &str) -> Result<Option<(EntityRecord, Self)>> {
        self.find_entity(id, |reader, record| Some(self.with_items(reader, record?)))
    }

    /// As [`Self::entity_with_items`], together with what a read of both sees.
    pub fn entity_with_items_for_query(&self, id: &str) -> Result<(Option<(EntityRecord, Self)>, Seen)> {
        self.find_entity(id, |reader, record| {
            let seen = reader.seen_in_entity(id, record.as_ref());
            (record.map(|record| self.with_items(reader, record)), seen)
        })
    }

    fn with_items(&self, reader: &Reader<'_>, record: EntityRecord) -> (EntityRecord, Self) {
        let items = if record.has_collections() { self.items_of(reader, &record) } else { self.clone() };
        (record, items)
    }

    #[inline]
    fn find_entity<T>(
        &self,
        id: &str,
        then: impl FnOnce(&Reader<'_>, Option<EntityRecord>) -> T,
    ) -> Result<T> {
        // The cache notes an absent entity as a deletion, and no record can have such an id.
        if id.len() > usize::from(u16::MAX) || split_id(id).is_none() {
            return Ok(then(&self.read(), None));
        }
        let read =
            |stored: &Stored| Ok(stored.entity(id.as_bytes())?.unwrap_or_else(|| EntityRecord::deletion(id)));
        self.find(id.as_bytes(), read, then)
    }

    /// Passes a row to `then` under the lock, at a moment at which it is the present one. `read` returns the row in the
    /// files, or its deletion.
    #[inline]
    fn find<R: Keyed, T>(
        &self,
        key: &[u8],
        read: impl Fn(&Stored) -> Result<R>,
        then: impl FnOnce(&Reader<'_>, Option<R>) -> T,
    ) -> Result<T> {
        let mut in_files: Option<(u64, R)> = None;
        loop {
            let mut reader = self.read();
            let stored = match (reader.find(key), reader.stored()) {
                (Lookup::InFiles, Some(stored)) => Arc::clone(stored),
                (Lookup::InFiles, None) => return Ok(then(&reader, None)),
                (Lookup::Found(row), _) => return Ok(then(&reader, row)),
            };
            if let Some((_, row)) = in_files.take_if(|(checkpoints, _)| *checkpoints == stored.checkpoints) {
                // No buffer has the key, so no checkpoint is about to change it.
                if !reader.contents.is_copy {
                    let cache = &stored.files.cache;
                    cache.insert(
                        *reader.contents.cache_number.get_or_insert_with(|| cache.new_table()),
                        row.clone(),
                    );
                }
                return Ok(then(&reader, (!row.is_deletion()).then_some(row)));
            }
            // Writes must not wait for the disk. A checkpoint may complete during the read, so the result carries the
            // number of checkpoints.
            drop(reader);
            in_files = Some((stored.checkpoints, read(&stored)?));
            stored.files.misses.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// One item of a collection.
    pub fn item(&self, id: CollectionId, key: &[u8]) -> Result<Option<Row>> {
        let reader = self.read();
        let stored = match (reader.item(id, key), reader.stored()) {
            (Lookup::InFiles, Some(stored)) => Arc::clone(stored),
            (Lookup::InFiles, None) => return Ok(None),
            (Lookup::Found(item), _) => return Ok(item),
        };
        // Writes must not wait for the disk. These files never change, so the result is the item of this moment.
        drop(reader);
        let value = stored.get(&cell::key(&cell::items_prefix(id), key))?;
        Ok(value.map(|value| Row::put(key, &[&value])))
    }

    /// The items of a collection in a range.
    pub fn items(
        &self,
        id: CollectionId,
        bounds: Bounds<'_>,
        is_descending: bool,
    ) -> impl Iterator<Item = Result<Row>> + Send + use<> {
        Scan::new(self, id, bounds, is_descending)
    }

    /// The first `count` of those items. It reads few further ones from the files.
    pub fn first_items(
        &self,
        id: CollectionId,
        bounds: Bounds<'_>,
        is_descending: bool,
        count: usize,
    ) -> Result<Vec<Row>> {
        Scan::new(self, id, bounds, is_descending).expecting(count).take(count).collect()
    }

    /// All items of a collection, in order.
    pub fn all_items(&self, id: CollectionId) -> impl Iterator<Item = Result<Row>> + Send + use<> {
        self.items(id, (Unbounded, Unbounded), false)
    }

    /// The entities whose ids begin with `prefix` and are greater than `after`, in order.
    pub fn entities(
        &self,
        prefix: &str,
        after: &str,
    ) -> impl Iterator<Item = Result<EntityRecord>> + Send + use<> {
        let start = if after < prefix { Included(prefix.as_bytes()) } else { Excluded(after.as_bytes()) };
        // No text has the byte 255.
        let end = cell::key(prefix.as_bytes(), &[u8::MAX]);
        Scan::new(self, Entities, (start, Excluded(&end)), false)
    }

    /// The rows of the key-value store from this key on, in order.
    pub fn values(&self, start: Bound<&[u8]>) -> impl Iterator<Item = Result<Row>> + Send + use<> {
        Scan::new(self, Values, (start, Unbounded), false)
    }

    /// The entities that the files have after this id, in order. Memory may have newer records.
    pub fn stored_entities(&self, after: &str) -> impl Iterator<Item = Result<EntityRecord>> + use<> {
        let stored = self.read().stored().cloned();
        let bounds = (Excluded(after.as_bytes()), Unbounded);
        let cells = stored.map(|stored| stored.range(&stored.runs, &[cell::ENTITY], bounds, false));
        let decode = |cell: cell::Cell| EntityRecord::decode(&cell.value?);
        cells.into_iter().flatten().map(move |cell| decode(cell?).ok_or_else(TableError::unreadable))
    }

    /// Number of entities by kind.
    pub fn entity_counts(&self) -> Result<BTreeMap<String, u64>> {
        self.entity_counter()()
    }

    /// Returns a job that counts the entities as they are now. It looks up each one that has changed since the last checkpoint.
    pub fn entity_counter(&self) -> impl FnOnce() -> Result<BTreeMap<String, u64>> + Send + use<> {
        // One lock covers counts and records, because a checkpoint in between would move entities from one to the other.
        let reader = self.read();
        let stored = reader.stored().cloned();
        let mut counts = reader.entity_counts();
        let mut unsaved = if stored.is_some() { reader.unsaved_entities() } else { Vec::new() };
        move || {
            let Some(stored) = stored else { return Ok(counts) };
            // The newest write of an entity stays in front of the others.
            unsaved.sort();
            unsaved.dedup();
            for record in &unsaved {
                let existed = stored.get(&cell::key(&[cell::ENTITY], record.key()))?.is_some();
                super::recount(&mut counts, record, existed);
            }
            Ok(counts)
        }
    }

    /// The entities with reminders as the files have them, in this order, after this time and id. The first result is the
    /// number of checkpoints for which they are valid.
    pub fn stored_reminders(
        &self,
        order: ReminderOrder,
        time: UnixMillis,
        id: &str,
    ) -> (u64, impl Iterator<Item = Result<(UnixMillis, EntityRecord)>> + use<>) {
        let stored = self.read().stored().cloned();
        let table = self.clone();
        let checkpoints = stored.as_ref().map_or(0, |stored| stored.checkpoints);
        let tag = if order == ReminderOrder::Due { cell::DUE } else { cell::SCHEDULED };
        let cells = stored.as_ref().map(|stored| {
            stored.range(
                &stored.runs,
                &[tag],
                (Excluded(&cell::time_key(tag, time, id)[1..]), Unbounded),
                false,
            )
        });
        let is_exact = stored.as_ref().is_none_or(|stored| !stored.totals.is_inexact());
        let read = move |cell: cell::Cell| {
            let (time, id) = cell::time_and_id(&cell.key).ok_or_else(TableError::unreadable)?;
            if table.read().is_unsaved(id) {
                return Ok(None);
            }
            let record = match table.entity(id) {
                // The other reminders must not wait for an operator. A repair makes the scan begin again.
                Err(TableError::Lost(_)) => None,
                record => record?,
            };
            let is_current =
                |record: &EntityRecord| is_exact || times_of(record)[order as usize] == Some(time);
            Ok(record.filter(is_current).map(|record| (time, record)))
        };
        (checkpoints, cells.into_iter().flatten().filter_map(move |cell| cell.and_then(&read).transpose()))
    }

    /// A table that keeps the rows as they are now, without the idempotency keys. The next write copies the write buffer.
    #[must_use]
    pub fn copy(&self) -> Self {
        let reader = self.read();
        let rows = Rows { keys: Arc::default(), ..reader.rows().clone() };
        self.detached(Contents { rows, overlay: reader.contents.overlay.clone(), ..Contents::default() })
    }

    fn items_of(&self, reader: &Reader<'_>, record: &EntityRecord) -> Self {
        let mut buffer = Buffer::default();
        let rows = reader.rows();
        let shared = |id| Some((id, Arc::clone(rows.buffer.collections.by_id.get(&id)?)));
        buffer.collections.by_id.extend(record.collections().filter_map(shared));
        let frozen = rows.frozen.clone();
        let stored = rows.stored.clone();
        let dead_ranges = rows.dead_ranges.clone();
        let rows = Rows { buffer: Arc::new(buffer), frozen, stored, dead_ranges, ..Rows::default() };
        let overlay = reader.contents.overlay.with_only(record.collections());
        self.detached(Contents { rows, overlay, ..Contents::default() })
    }

    fn detached(&self, contents: Contents) -> Self {
        Self { shared: Arc::new(Mutex::new(Contents { is_copy: true, ..contents })), overlay: self.overlay }
    }
}
