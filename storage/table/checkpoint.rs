//! Moves the write buffer into a new run.
//!
//! ```text
//!  freeze ─▶ look up the rows that it replaces ─▶ totals, derived cells, cache ─▶ files ─▶ the run replaces the buffer
//! ```
//!
//! So only this thread reads the rows that writes replace, in the order of their keys. A replica applies its log
//! without reading from disk.

use std::collections::BTreeMap;
use std::ops::Bound::{Included, Unbounded};
use std::sync::Arc;

use bytes::Buf;
use tumen_core::UnixMillis;
use tumen_core::entities::EntityRecord;
use tumen_core::entities::indexes::is_index;
use tumen_core::partitions::identity::LogPosition;
use tumen_core::table::{CollectionId, History, Row, Write};

use super::buffer::{Buffer, VALUE_OVERHEAD, cell_of};
use super::cell::{self, Cell, Key};
use super::error::{Result, TableError};
use super::files::TableFiles;
use super::kind_lens::INDEXES;
use super::row_set::AnyRow;
use super::rows::Frozen;
use super::run::Run;
use super::stored::{self, Stored, Totals};
use super::{Contents, Table};
use crate::store::TableWork;

/// Number of bytes by which a row is longer in a state snapshot than its key and value.
const ROW_OVERHEAD: usize = 9;

impl Table {
    /// Begins a checkpoint with the rows up to this position. The table has files from now on. It fails without a change if
    /// the last checkpoint is not written yet.
    pub fn freeze(&self, files: &Arc<TableFiles>, position: LogPosition) -> Result<()> {
        let rows = &mut self.shared.lock().rows;
        if rows.frozen.is_some() {
            return Err(TableError::Postponed("the last checkpoint is not written yet".into()));
        }
        if rows.stored.is_none() {
            // So far the buffer has kept no deletions.
            rows.stored = Some(Arc::new(Stored::empty(files)));
            rows.history = History::starting_at(position);
        }
        let buffer = std::mem::take(&mut rows.buffer);
        let history = rows.history.clone();
        rows.frozen = Some(Frozen { buffer, sequence: position.sequence, version: rows.version, history });
        Ok(())
    }

    /// Writes the frozen buffer, if there is one, and returns the table's files. Only one thread may do this at a time.
    /// After an error the buffer stays frozen.
    pub fn write_frozen(&self) -> Result<Option<Arc<Stored>>> {
        let contents = self.shared.lock();
        let frozen = contents.rows.frozen.clone();
        let stored = contents.rows.stored.clone();
        let cache_number = contents.cache_number;
        let work = match &stored {
            _ if contents.is_arriving => TableWork::Copy,
            Some(stored) if stored.runs.is_empty() => TableWork::Migration,
            _ => TableWork::Checkpoint,
        };
        // The frozen buffer and the files never change, so the table stays usable while the disk works.
        drop(contents);
        let (Some(frozen), Some(below)) = (frozen, &stored) else { return Ok(stored) };
        below.files.announce(work);
        let (run, totals) = Checkpoint::write(below, cache_number, &frozen)?;
        // The frozen buffer still hides these entries, so no reader meets an outdated one.
        if let Some(table) = cache_number {
            frozen.buffer.entities.writes().for_each(|record| below.files.cache.replace(table, record));
            frozen.buffer.values.writes().for_each(|row| below.files.cache.replace(table, row));
        }
        let Contents { rows, is_arriving, .. } = &mut *self.shared.lock();
        // A merge may have completed while the lock was released.
        let mut next = Stored::clone(rows.stored.as_ref().unwrap_or(below));
        next.totals = Totals { complete_after: next.totals.complete_after, ..totals };
        next.checkpoints += 1;
        match next.runs.first_mut() {
            _ if run.files.is_empty() => {}
            // A transfer arrives in key order, and so becomes one run without a merge.
            Some(newest) if *is_arriving && newest.sequence == run.sequence && newest.precedes(&run) => {
                Arc::make_mut(newest).append(run);
            }
            _ => next.runs.insert(0, Arc::new(run)),
        }
        // The run replaces the frozen buffer under one lock, so that a reader finds the rows in exactly one of them.
        rows.stored = Some(Arc::new(next));
        rows.dead_ranges = rows.dead_ranges.take().map(|it| Arc::new(it.after_checkpoint(&frozen.buffer)));
        rows.frozen = None;
        Ok(rows.stored.clone())
    }
}

/// The size of a collection in the files.
#[derive(Clone, Default, PartialEq, Eq)]
struct CollectionSize {
    count: u64,
    len: u64,
    /// Kind of its entity. Empty: none.
    kind: String,
}

/// The effect of a buffer on the files below it.
struct Checkpoint<'a> {
    below: &'a Stored,
    /// The table's number in the cache, whose entries equal the files.
    cache_number: Option<u64>,
    totals: Totals,
    garbage: u64,
    derived: BTreeMap<Key, Option<Vec<u8>>>,
    /// The collections that change, as they were and as they will be.
    sizes: BTreeMap<CollectionId, (CollectionSize, CollectionSize)>,
    /// The collection of the last item, and the runs in which its items count.
    last_runs: Option<CollectionRuns<'a>>,
}

struct CollectionRuns<'a> {
    id: CollectionId,
    runs: &'a [Arc<Run>],
}

impl<'a> Checkpoint<'a> {
    fn write(below: &'a Stored, cache_number: Option<u64>, frozen: &Frozen) -> Result<(Run, Totals)> {
        let totals =
            Totals { version: frozen.version, history: frozen.history.clone(), ..below.totals.clone() };
        let mut checkpoint = Self {
            below,
            cache_number,
            totals,
            garbage: 0,
            derived: BTreeMap::new(),
            sizes: BTreeMap::new(),
            last_runs: None,
        };
        if below.runs.iter().any(|run| !run.superseded.is_empty()) {
            checkpoint.totals.set_inexact();
        }
        let writes = frozen.buffer.to_sorted();
        for write in &writes {
            below.files.check_open()?;
            match write {
                Write::Entity(record) => checkpoint.add_entity(record)?,
                Write::Clear(id) => checkpoint.add_clear(*id)?,
                Write::Item(id, item) => checkpoint.add_item(*id, item)?,
                Write::Value(row) => checkpoint.add_value(row)?,
                Write::Runtime(_) => {}
            }
        }
        checkpoint.add_sizes(&frozen.buffer);
        checkpoint.find_first_due()?;
        let Self { totals, mut garbage, derived, .. } = checkpoint;
        let derived = derived.iter().map(|(key, value)| Cell::new(key, value.as_deref()));
        // Files need sorted keys. The chain is sorted because the tags of derived cells follow those of all rows.
        let cells = writes.iter().filter_map(cell_of).chain(derived);
        let cells = cells.inspect(|cell| garbage += if cell.value.is_none() { cell.len() } else { 0 });
        let mut run = Run::write(&below.files, frozen.sequence, cells.map(Ok))?;
        run.size.garbage = garbage;
        Ok((run, totals))
    }

    /// Treats an unreadable row as absent. Otherwise one bad block would keep all further writes in memory.
    fn unless_damaged<T: Default>(&mut self, read: Result<T>) -> Result<T> {
        match read {
            Err(error) if error.is_damage() || error.is_fault() && self.below.has_lasting_fault() => {
                self.totals.set_inexact();
                Ok(T::default())
            }
            read => read,
        }
    }

    fn add_entity(&mut self, record: &EntityRecord) -> Result<()> {
        let cache = &self.below.files.cache;
        let previous =
            match self.cache_number.and_then(|table| cache.get::<EntityRecord>(table, record.key())) {
                Some(cached) => (!cached.is_deletion()).then_some(cached),
                None => self.unless_damaged(self.below.entity(record.key()))?,
            };
        let kind = record.kind_and_key().0;
        let removed = previous.as_ref().map_or(0, AnyRow::stored_len) as u64;
        let added = if record.is_deletion() { 0 } else { record.stored_len() as u64 };
        self.garbage += removed;
        self.totals.entities_len = (self.totals.entities_len + added).saturating_sub(removed);
        change(&mut self.totals.kind_lens, kind, added, removed);
        super::recount(&mut self.totals.counts, record, previous.is_some());
        let times = times_of(record);
        let previous_times = previous.as_ref().map(times_of).unwrap_or_default();
        for ((tag, time), previous_time) in
            [cell::DUE, cell::SCHEDULED].into_iter().zip(times).zip(previous_times)
        {
            if time != previous_time {
                let key_at = |time| cell::time_key(tag, time, record.id());
                self.garbage += previous_time.map_or(0, |time| key_at(time).len() as u64);
                self.derived.extend(previous_time.map(|time| (key_at(time), None)));
                self.derived.extend(time.map(|time| (key_at(time), Some(Vec::new()))));
            }
        }
        self.totals.scheduled_max = self.totals.scheduled_max.max(times[1]);
        for id in previous.iter().flat_map(EntityRecord::collections).filter(|id| !record.owns(*id)) {
            self.size_of(id)?.kind.clear();
        }
        for id in
            record.collections().filter(|id| !previous.as_ref().is_some_and(|previous| previous.owns(*id)))
        {
            kind.clone_into(&mut self.size_of(id)?.kind);
        }
        Ok(())
    }

    fn add_clear(&mut self, id: CollectionId) -> Result<()> {
        let size = self.size_of(id)?;
        size.count = 0;
        self.garbage += std::mem::take(&mut size.len);
        self.last_runs = Some(CollectionRuns { id, runs: &[] });
        Ok(())
    }

    fn add_item(&mut self, id: CollectionId, item: &Row) -> Result<()> {
        let is_empty = self.size_of(id)?.count == 0;
        let runs = match &self.last_runs {
            Some(last) if last.id == id => last.runs,
            _ if is_empty => &[],
            _ => self.unless_damaged(self.below.runs_of(id))?,
        };
        self.last_runs = Some(CollectionRuns { id, runs });
        let previous =
            self.unless_damaged(stored::newest(runs, &cell::key(&cell::items_prefix(id), item.key())))?;
        let removed = previous.map_or(0, |value| ROW_OVERHEAD + item.key().len() + value.len()) as u64;
        let added = if item.is_deletion() { 0 } else { item.stored_len() as u64 };
        self.garbage += removed;
        let size = self.size_of(id)?;
        size.count = (size.count + u64::from(added > 0)).saturating_sub(u64::from(removed > 0));
        size.len = (size.len + added).saturating_sub(removed);
        Ok(())
    }

    fn add_value(&mut self, row: &Row) -> Result<()> {
        let previous = self.unless_damaged(self.below.get(&cell::key(&[cell::VALUE], row.key())))?;
        let removed = previous.map(|value| row.key().len() + value.len());
        let added = (!row.is_deletion()).then(|| row.key().len() + row.value().len());
        self.garbage += removed.unwrap_or(0) as u64;
        let [added, removed] =
            [added, removed].map(|len| len.map_or(0, |len| len + ROW_OVERHEAD + VALUE_OVERHEAD));
        self.totals.values_len = (self.totals.values_len + added as u64).saturating_sub(removed as u64);
        Ok(())
    }

    /// The size that a collection will have.
    fn size_of(&mut self, id: CollectionId) -> Result<&mut CollectionSize> {
        if !self.sizes.contains_key(&id) {
            let stored = self.unless_damaged(self.below.get(&cell::key(&[cell::SIZE], &id.0)))?;
            let size = stored.map_or(Some(CollectionSize::default()), |bytes| CollectionSize::decode(&bytes));
            let size = size.ok_or_else(TableError::unreadable)?;
            self.sizes.insert(id, (size.clone(), size));
        }
        Ok(&mut self.sizes.entry(id).or_default().1)
    }

    fn add_sizes(&mut self, buffer: &Buffer) {
        for (id, (previous, mut size)) in std::mem::take(&mut self.sizes) {
            if is_index(id) {
                INDEXES.clone_into(&mut size.kind);
            }
            self.totals.entities_len = (self.totals.entities_len + size.len).saturating_sub(previous.len);
            change(&mut self.totals.kind_lens, &previous.kind, 0, previous.len);
            change(&mut self.totals.kind_lens, &size.kind, size.len, 0);
            if super::is_message_location(id) {
                self.totals.trays.remove(&id.0);
                self.totals.trays.extend((size.count > 0).then_some((id.0, (size.count, size.len))));
            }
            // An empty collection with an owner is about to receive the items of a backup or a copy.
            let stays = size.count > 0 || buffer.kind_lens.is_owned(id);
            if stays && size != previous || !stays && previous != CollectionSize::default() {
                self.derived.insert(cell::key(&[cell::SIZE], &id.0), stays.then(|| size.encode()));
            }
        }
    }

    /// The search begins at the previous first reminder, so it passes each deletion once.
    fn find_first_due(&mut self) -> Result<()> {
        let time_of = |key: &[u8]| {
            let (time, _) = cell::time_and_id(key)?;
            if key[0] == cell::DUE { Some(time) } else { None }
        };
        let added =
            self.derived.iter().filter(|(_, value)| value.is_some()).find_map(|(key, _)| time_of(key));
        let mut kept = None;
        if let Some(first) = self.totals.first_due {
            let bounds = (Included(&first.0.to_be_bytes()[..]), Unbounded);
            let mut cells = self.below.range(&self.below.runs, &[cell::DUE], bounds, false);
            let is_deleted = |cell: &Cell| self.derived.contains_key(&*cell.key);
            let next = cells.find(|cell| !cell.as_ref().is_ok_and(is_deleted)).transpose();
            kept = match self.unless_damaged(next.map(Some))? {
                Some(next) => next.and_then(|cell| time_of(&cell.key)),
                None => Some(first),
            };
        }
        self.totals.first_due = added.into_iter().chain(kept).min();
        if self.totals.first_due.is_none() {
            self.totals.scheduled_max = None;
        }
        Ok(())
    }
}

impl CollectionSize {
    fn encode(&self) -> Vec<u8> {
        [&self.count.to_le_bytes(), &self.len.to_le_bytes(), self.kind.as_bytes()].concat()
    }

    fn decode(mut bytes: &[u8]) -> Option<Self> {
        let count = bytes.try_get_u64_le().ok()?;
        let len = bytes.try_get_u64_le().ok()?;
        Some(Self { count, len, kind: std::str::from_utf8(bytes).ok()?.to_owned() })
    }
}

/// The times at which an entity's first reminder is due, and at which its reminders were scheduled.
/// `ReminderOrder` indexes the result, so both must keep this order.
pub(super) fn times_of(record: &EntityRecord) -> [Option<UnixMillis>; 2] {
    record.reminder_times()
}

fn change(lens: &mut BTreeMap<String, u64>, kind: &str, added: u64, removed: u64) {
    match lens.get_mut(kind) {
        Some(len) => *len = (*len + added).saturating_sub(removed),
        None if kind.is_empty() => {}
        None => drop(lens.insert(kind.to_owned(), added)),
    }
}
