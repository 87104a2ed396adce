//! The part of a table that is in memory, under its lock: first the overlay, then the write buffers and the cache.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::Unbounded;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use parking_lot::MutexGuard;
use tumen_core::UnixMillis;
use tumen_core::entities::EntityRecord;
use tumen_core::partitions::session::key_rows;
use tumen_core::sorting::CollectOrdered;
use tumen_core::table::{CollectionId, Part, Row, merge};

use super::buffer::Buffer;
use super::cache::Cacheable;
use super::collections::is_resident;
use super::layer::{self, Layers};
use super::overlay::Overlay;
use super::reminders::{ByTime, ReminderIndex};
use super::row_set::{AnyRow, RowSet};
use super::rows::Rows;
use super::stored::Stored;
use super::{Bounds, Contents, TABLE_LEN_MAX};

/// A locked table. The replica applies nothing until it is dropped. It never waits for the disk.
#[allow(missing_debug_implementations, reason = "it has users' data")]
pub struct Reader<'a> {
    pub(super) contents: MutexGuard<'a, Contents>,
    /// Number of the overlay that it should read.
    overlay: Option<u64>,
}

/// The result of a lookup in memory.
#[derive(Clone, Debug)]
pub enum Lookup<R> {
    /// The row, or that there is none.
    Found(Option<R>),
    /// Only the files can tell.
    InFiles,
}

/// How much of the log a read depends on.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Seen {
    /// Only rows that are committed, and that no logged entry changes. The reply need not wait for the log (R9).
    Committed,
    /// Anything up to the end of the log.
    #[default]
    Logged,
}

/// Entities or values.
pub(super) trait Keyed: Cacheable {
    fn logged(overlay: &Overlay) -> &foldhash::HashSet<Self>;

    fn buffered(buffer: &Buffer) -> &RowSet<Self>;
}

impl<'a> Reader<'a> {
    #[inline]
    pub(super) const fn new(contents: MutexGuard<'a, Contents>, overlay: Option<u64>) -> Self {
        Self { contents, overlay }
    }

    /// True if its primary's epoch is over. It then reads the committed rows, which another primary changes.
    #[inline]
    pub fn is_fenced(&self) -> bool {
        self.overlay.is_some() && self.logged().is_none()
    }

    /// True if rows may be in files. Once true, this stays true.
    #[inline]
    pub fn has_files(&self) -> bool {
        self.rows().stored.is_some()
    }

    /// Rises whenever rows move from memory into files.
    #[inline]
    pub fn checkpoints(&self) -> u64 {
        self.stored().map_or(0, |stored| stored.checkpoints)
    }

    /// The record of an entity.
    #[inline]
    pub fn entity(&self, id: &str) -> Lookup<EntityRecord> {
        self.find(id.as_bytes())
    }

    /// What a read of an entity and its collections sees. `stored` is the record that was found under this lock.
    #[inline]
    pub fn seen_in_entity(&self, id: &str, stored: Option<&EntityRecord>) -> Seen {
        self.seen(|logged| {
            let has_items = |record: &EntityRecord| {
                !logged.collections.is_empty()
                    && record.collections().any(|id| logged.collections.contains_key(&id))
            };
            logged.entities.contains(id.as_bytes()) || stored.is_some_and(has_items)
        })
    }

    /// What a read of one key of the key-value store sees.
    #[inline]
    pub(super) fn seen_in_value(&self, key: &[u8]) -> Seen {
        self.seen(|logged| logged.values.contains(key))
    }

    #[inline]
    fn seen(&self, is_written: impl FnOnce(&Overlay) -> bool) -> Seen {
        match self.logged() {
            Some(logged) if !is_written(logged) => Seen::Committed,
            // Without its overlay, a reader can't tell whether the committed rows are the newest.
            Some(_) | None => Seen::Logged,
        }
    }

    /// Lets the processor load the committed records of entities, ahead of their lookups or their next writes.
    pub fn warm_up_entities(&self, ids: &[&[u8]]) {
        self.rows().buffer.entities.warm_up(ids);
    }

    /// Returns whether a key of the key-value store can be looked up without files.
    pub fn has_value_in_memory(&self, key: &[u8]) -> bool {
        let is_cached = |stored: &Arc<Stored>| {
            self.contents
                .cache_number
                .is_some_and(|table| stored.files.cache.get::<Row>(table, key).is_some())
        };
        self.unsaved::<Row>(key).is_some() || self.stored().is_none_or(is_cached)
    }

    #[inline]
    pub(super) fn find<R: Keyed>(&self, key: &[u8]) -> Lookup<R> {
        let row = match (self.unsaved::<R>(key), self.stored()) {
            (Some(row), _) => row.clone(),
            (None, None) => return Lookup::Found(None),
            (None, Some(stored)) => {
                let cached =
                    self.contents.cache_number.and_then(|table| stored.files.cache.get::<R>(table, key));
                let Some(row) = cached else { return Lookup::InFiles };
                stored.files.hits.fetch_add(1, Ordering::Relaxed);
                row
            }
        };
        Lookup::Found((!row.is_deletion()).then_some(row))
    }

    /// The row or the deletion that hides the files.
    #[inline]
    pub(super) fn unsaved<R: Keyed>(&self, key: &[u8]) -> Option<&R> {
        let logged = self.logged().and_then(|logged| R::logged(logged).get(key));
        logged.or_else(|| self.rows().buffers().find_map(|buffer| R::buffered(buffer).find(key)))
    }

    /// Returns whether an entity has changed since the last checkpoint.
    #[inline]
    pub fn is_unsaved(&self, id: &str) -> bool {
        self.unsaved::<EntityRecord>(id.as_bytes()).is_some()
    }

    /// One item of a collection.
    pub fn item(&self, id: CollectionId, key: &[u8]) -> Lookup<Row> {
        let found = self.item_layers(id).find_map(|layer| layer.find(key).map(Option::<&Row>::cloned));
        match found {
            None if self.has_items_in_files(id) => Lookup::InFiles,
            found => Lookup::Found(found.flatten()),
        }
    }

    /// The items in a range that memory has. Files may have others between them.
    pub fn items_in_memory(&self, id: CollectionId, bounds: Bounds<'_>) -> Vec<Row> {
        let layers: Layers<'_, Row> = self.item_layers(id).collect();
        layer::visible(&layers, Box::new(std::iter::empty()), bounds, false).cloned().collect()
    }

    /// The last of a collection's items that memory has.
    pub fn last_item_in_memory(&self, id: CollectionId) -> Option<Row> {
        let layers: Layers<'_, Row> = self.item_layers(id).collect();
        layer::visible(&layers, Box::new(std::iter::empty()), (Unbounded, Unbounded), true).next().cloned()
    }

    /// Returns whether a scan of a collection has to read files.
    pub fn has_items_in_files(&self, id: CollectionId) -> bool {
        let is_empty_location = |stored: &Stored| {
            super::is_message_location(id)
                && !stored.totals.trays.contains_key(&id.0)
                && !stored.totals.is_inexact()
        };
        self.stored().is_some_and(|stored| !is_resident(id) && !is_empty_location(stored))
            && !self.item_layers(id).any(|layer| layer.is_cleared())
    }

    /// Number of committed entities in a table without files.
    pub fn entity_places(&self) -> usize {
        self.rows().buffer.entities.len()
    }

    /// The entity at this place. A cursor that counts down from [`Self::entity_places`] meets all that were committed then.
    pub fn entity_at(&self, place: usize) -> Option<&EntityRecord> {
        let id = self.rows().buffer.entities.at(place)?.key();
        self.unsaved::<EntityRecord>(id).filter(|record| !record.is_deletion())
    }

    /// The records and deletions that no checkpoint has. An entity's newest one comes first.
    pub fn unsaved_entities(&self) -> Vec<EntityRecord> {
        let logged = self.logged().into_iter().flat_map(|logged| &logged.entities);
        logged.chain(self.rows().buffers().flat_map(|buffer| buffer.entities.writes())).cloned().collect()
    }

    /// Number of entities by kind. If the table has files, it is the number at the last checkpoint.
    pub fn entity_counts(&self) -> BTreeMap<String, u64> {
        if let Some(stored) = self.stored() {
            return stored.totals.counts.clone();
        }
        let buffer = &self.rows().buffer;
        let mut counts: BTreeMap<String, u64> =
            buffer.counts.iter().map(|(kind, count)| (kind.to_string(), *count)).collect_map();
        for record in self.logged().into_iter().flat_map(|logged| &logged.entities) {
            super::recount(&mut counts, record, buffer.entities.get(record.key()).is_some());
        }
        counts
    }

    /// The entities in memory that have reminders, with the time of their first one, the earliest first.
    pub fn reminders(&self) -> impl Iterator<Item = &(UnixMillis, EntityRecord)> {
        let [logged, buffered, frozen] =
            self.by_time(|index| &index.due).map(|index| index.into_iter().flatten());
        let is_newest = |(_, record): &&(UnixMillis, EntityRecord)| self.is_newest(record);
        merge(merge(frozen.filter(is_newest), buffered.filter(is_newest), false), logged, false)
    }

    /// The entities in memory with a reminder that was scheduled after this time by the wall clock.
    pub fn scheduled_after(&self, time: UnixMillis) -> impl Iterator<Item = &EntityRecord> {
        let indexes = self.by_time(|index| &index.scheduled).into_iter().flatten();
        let late = indexes.flat_map(move |index| index.iter().rev().take_while(move |(at, _)| *at > time));
        late.map(|(_, record)| record).filter(|record| self.is_newest(record))
    }

    /// The time of the first reminder in files, and one after which none of them was scheduled.
    pub fn stored_reminder_times(&self) -> Option<(UnixMillis, UnixMillis)> {
        let totals = &self.stored()?.totals;
        Some((totals.first_due?, totals.scheduled_max.unwrap_or(UnixMillis(0))))
    }

    fn by_time(&self, order: fn(&ReminderIndex) -> &ByTime) -> [Option<&ByTime>; 3] {
        let rows = self.rows();
        let logged = self.logged().map(|logged| &logged.reminders);
        [logged, Some(&rows.buffer.reminders), rows.frozen.as_ref().map(|it| &it.buffer.reminders)]
            .map(|index| index.map(order))
    }

    fn is_newest(&self, record: &EntityRecord) -> bool {
        self.unsaved::<EntityRecord>(record.key()).is_some_and(|newest| newest.is(record))
    }

    /// Number of delayed messages or dead letters in this collection.
    #[inline]
    pub fn message_count(&self, location: CollectionId) -> usize {
        let logged = self.logged().and_then(|logged| logged.collections.get(&location));
        let committed =
            if logged.is_some_and(|it| it.clears > 0) { 0 } else { self.rows().location_size(location).0 };
        let (deleted, added): (Vec<_>, Vec<_>) =
            logged.into_iter().flat_map(|it| &it.items).partition(|item| item.is_deletion());
        (committed + added.len()).saturating_sub(deleted.len())
    }

    /// Length of the committed messages in that collection, in bytes.
    #[inline]
    pub fn messages_len(&self, location: CollectionId) -> usize {
        self.rows().location_size(location).1
    }

    /// Newest version of any value of the key-value store.
    #[inline]
    pub fn version(&self) -> u64 {
        self.logged().map_or_else(|| self.rows().version(), |logged| logged.version)
    }

    /// A row of the runtime.
    #[inline]
    pub fn runtime_row(&self, key: &[u8]) -> Option<&Row> {
        let logged = self.logged().and_then(|logged| logged.runtime.get(key));
        logged.or_else(|| self.rows().keys.rows.get(key)).filter(|row| !row.is_deletion())
    }

    /// The committed idempotency keys that no logged entry changes, with their times, the oldest first.
    pub fn keys_by_time(&self) -> impl Iterator<Item = &(u64, Row)> {
        let is_logged = |row: &Row| self.logged().is_some_and(|logged| logged.runtime.contains(row));
        self.rows().keys.by_time.iter().filter(move |(_, row)| !is_logged(row))
    }

    /// The rows of all idempotency keys, the logged ones included.
    pub fn keys_at_end(&self) -> impl Iterator<Item = &Row> {
        let logged = self.logged().into_iter().flat_map(|logged| &logged.runtime);
        // A hash set has them, and a simulated run must not depend on its order.
        let logged: BTreeSet<&Row> = logged.filter(|row| key_rows::time_of_key(row).is_some()).collect();
        self.keys_by_time().map(|(_, row)| row).chain(logged)
    }

    /// The rows of this owner's idempotency keys, at least those with an erasable reply.
    pub fn replies_of(&self, owner: u64) -> BTreeSet<&Row> {
        let committed = self.rows().keys.by_owner.range((owner, Row::deletion(&[]))..);
        let committed =
            committed.take_while(|(of, _)| *of == owner).filter_map(|(_, row)| self.runtime_row(row.key()));
        let logged = self.logged().into_iter().flat_map(|logged| &logged.runtime);
        committed.chain(logged).filter(|row| key_rows::has_owner(row, owner)).collect()
    }

    /// Newest time of the idempotency keys' clock.
    #[inline]
    pub fn key_time(&self) -> u64 {
        self.logged().map_or(self.rows().keys.time, |logged| logged.key_time)
    }

    /// Length of a part in bytes. A row that is logged and replaces another one counts in addition to it.
    #[inline]
    pub fn stored_len(&self, part: Part) -> usize {
        self.rows().stored_len(part) + self.logged_len(part)
    }

    /// Number of bytes by which a part may still grow, if it has at most `len_max`. If every member has a disk, rows that can
    /// move into files do not count.
    #[inline]
    pub fn free_capacity(&self, part: Part, len_max: usize) -> usize {
        let is_lifted = self.stored().is_some_and(|stored| stored.files.lifts_limit());
        let len = |part| match is_lifted {
            true => self.rows().resident_len(part) + self.logged_len(part),
            false => self.stored_len(part),
        };
        let all: usize = [Part::Entities, Part::Values, Part::Runtime].map(len).iter().sum();
        len_max.saturating_sub(len(part)).min(TABLE_LEN_MAX.saturating_sub(all))
    }

    fn logged_len(&self, part: Part) -> usize {
        self.logged().map_or(0, |logged| logged.stored_len(part))
    }

    #[inline]
    pub(super) fn rows(&self) -> &Rows {
        &self.contents.rows
    }

    #[inline]
    pub(super) fn stored(&self) -> Option<&Arc<Stored>> {
        self.rows().stored.as_ref()
    }

    #[inline]
    pub(super) fn logged(&self) -> Option<&Overlay> {
        Some(&self.contents.overlay).filter(|overlay| Some(overlay.number) == self.overlay)
    }
}

impl Keyed for EntityRecord {
    fn logged(overlay: &Overlay) -> &foldhash::HashSet<Self> {
        &overlay.entities
    }

    fn buffered(buffer: &Buffer) -> &RowSet<Self> {
        &buffer.entities
    }
}

impl Keyed for Row {
    fn logged(overlay: &Overlay) -> &foldhash::HashSet<Self> {
        &overlay.values
    }

    fn buffered(buffer: &Buffer) -> &RowSet<Self> {
        &buffer.values
    }
}
