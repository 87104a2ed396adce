//! Reads rows in order, in steps of growing size. A step reads the files without the lock, and then merges memory under it.
//!
//! So each step shows one moment. A scan is exact for the rows that don't change while it runs.

mod dead_ranges;

use std::collections::VecDeque;
use std::ops::Bound::{self, Excluded, Included};
use std::sync::Arc;

use tumen_core::entities::EntityRecord;
use tumen_core::table::{CollectionId, Row};

pub(super) use self::dead_ranges::DeadRanges;
use self::dead_ranges::Stretch;
use super::cell::{self, Cell, Cells, Key};
use super::error::{Result, TableError};
use super::layer::{self, Layers};
use super::reader::Reader;
use super::row_set::AnyRow;
use super::stored::Stored;
use super::{Bounds, Table};

/// Number of rows in the largest step. A step holds the table's lock while it collects them.
const STEP_MAX: usize = 1024;
/// Length of the rows after which a step reads no further one from the files, in bytes.
const STEP_LEN: usize = 256 << 10;

/// The rows that a scan reads.
pub(super) trait Keyspace: Copy + Send + 'static {
    type Row: AnyRow + Send;

    fn prefix(self) -> Key;

    fn layers<'a>(self, reader: &'a Reader<'_>) -> Layers<'a, Self::Row>;

    fn row_of(key: &[u8], value: &[u8]) -> Option<Self::Row>;

    fn collection(self) -> Option<CollectionId> {
        None
    }
}

#[derive(Clone, Copy)]
pub(super) struct Entities;

#[derive(Clone, Copy)]
pub(super) struct Values;

/// A scan, which stops after an error.
pub(super) struct Scan<K: Keyspace> {
    table: Table,
    space: K,
    /// The keys that are left. `None`: there are none.
    bounds: Option<OwnedBounds>,
    is_descending: bool,
    step: usize,
    /// Factor by which each step is longer than the one before.
    growth: usize,
    ready: std::vec::IntoIter<K::Row>,
    in_files: Option<InFiles<K::Row>>,
}

struct OwnedBounds {
    low: Bound<Key>,
    high: Bound<Key>,
}

/// The rows that are left in the files.
struct InFiles<R> {
    /// They are valid while the table has this many checkpoints.
    checkpoints: u64,
    read: VecDeque<R>,
    /// `None` once all are read.
    unread: Option<Cells>,
    /// Set in a scan of items.
    stretch: Option<Stretch>,
}

impl<K: Keyspace> Scan<K> {
    pub(super) fn new(table: &Table, space: K, (low, high): Bounds<'_>, is_descending: bool) -> Self {
        let bounds = Some(OwnedBounds { low: low.map(Key::from), high: high.map(Key::from) });
        let table = table.clone();
        let ready = Vec::new().into_iter();
        Self { table, space, bounds, is_descending, step: 1, growth: 8, ready, in_files: None }
    }

    /// Sizes the steps for a caller that wants this many rows.
    pub(super) fn expecting(self, count: usize) -> Self {
        Self { step: count.clamp(1, STEP_MAX), growth: 2, ..self }
    }

    fn run_step(&mut self) -> Result<()> {
        let Some(OwnedBounds { low, high }) = self.bounds.take() else { return Ok(()) };
        let bounds = (low.as_ref().map(|key| &**key), high.as_ref().map(|key| &**key));
        if is_empty(bounds) {
            return Ok(());
        }

        let table = self.table.clone();
        let reader = loop {
            let reader = table.read();
            let mut stored = reader.stored();
            if stored.is_some() && self.space.collection().is_some_and(|id| !reader.has_items_in_files(id)) {
                stored = None;
            }
            self.in_files
                .take_if(|known| stored.is_none_or(|stored| stored.checkpoints != known.checkpoints));
            let is_read = self.in_files.as_ref().is_some_and(|it| !it.read.is_empty() || it.unread.is_none());
            if is_read {
                break reader;
            }

            let Some(stored) = stored.cloned() else { break reader };
            // Writes must not wait for the disk. The next round discards these rows if a checkpoint completes during
            // the read.
            drop(reader);
            self.read_files(&stored, bounds)?;
        };

        let read = self.in_files.iter().flat_map(|in_files| &in_files.read);
        // Memory may have rows beyond it, but the files may have others before those.
        let last_read = self.in_files.as_ref().filter(|it| it.unread.is_some()).and_then(|it| it.read.back());
        let known = match last_read.map(|row| Included(row.key())) {
            Some(last) if self.is_descending => (last, bounds.1),
            Some(last) => (bounds.0, last),
            None => bounds,
        };
        let rows = layer::visible(&self.space.layers(&reader), Box::new(read), known, self.is_descending);
        let rows: Vec<_> = rows.take(self.step).cloned().collect();
        drop(reader);

        let last = if rows.len() == self.step { rows.last() } else { None };
        if let Some(last) = last.or(last_read).map(|row| Key::from(row.key())) {
            let is_left = |row: &mut K::Row| cell::is_reached(row.key(), Excluded(&last), self.is_descending);
            while self.in_files.as_mut().and_then(|it| it.read.pop_front_if(|row| !is_left(row))).is_some() {}
            self.bounds = Some(if self.is_descending {
                OwnedBounds { low, high: Excluded(last) }
            } else {
                OwnedBounds { low: Excluded(last), high }
            });
        }

        self.ready = rows.into_iter();
        // Steps begin small, because many scans want only the first row.
        self.step = STEP_MAX.min(self.growth * self.step);
        Ok(())
    }

    fn read_files(&mut self, stored: &Arc<Stored>, bounds: Bounds<'_>) -> Result<()> {
        let mut in_files = match self.in_files.take() {
            Some(in_files) => in_files,
            None => self.open_files(stored, bounds)?,
        };
        let mut cells = Vec::new();
        let read = in_files.read_cells(self.step, &mut cells);
        // Also after an error, so that reads from the caches get further each time.
        if let Some(stretch) = &mut in_files.stretch {
            stretch.handle_read(&cells, in_files.checkpoints, &mut self.table.shared.lock().rows);
        }
        read?;
        let prefix_len = self.space.prefix().len();
        for Cell { key, value } in cells {
            let Some(value) = value else { continue };
            in_files
                .read
                .push_back(K::row_of(&key[prefix_len..], &value).ok_or_else(TableError::unreadable)?);
        }
        self.in_files = Some(in_files);
        Ok(())
    }

    fn open_files(&self, stored: &Arc<Stored>, bounds: Bounds<'_>) -> Result<InFiles<K::Row>> {
        let checkpoints = stored.checkpoints;
        let is_descending = self.is_descending;
        let prefix = self.space.prefix();
        let collection = self.space.collection();
        let runs = collection.map_or(Ok(&*stored.runs), |id| stored.runs_of(id))?;
        let stretch = match collection {
            Some(id) if stored.readable.is_none() => Some(Stretch::new(id, bounds, is_descending)),
            _ => None,
        };
        let dead_ranges = self.table.shared.lock().rows.dead_ranges.clone();
        let unread: Cells = match dead_ranges.zip(stretch.as_ref()) {
            None => stored.range_with_deletions(runs, &prefix, bounds, is_descending),
            Some((dead_ranges, stretch)) => {
                let runs = runs.to_vec();
                let stored = Arc::clone(stored);
                Box::new(dead_ranges.parts_to_read(checkpoints, stretch).into_iter().flat_map(move |part| {
                    let bounds = (Included(&part.start[..]), Excluded(&part.end[..]));
                    stored.range_with_deletions(&runs, &[], bounds, is_descending)
                }))
            }
        };
        Ok(InFiles { checkpoints, read: VecDeque::new(), unread: Some(unread), stretch })
    }
}

impl<R> InFiles<R> {
    /// Reads up to `count` rows, and the deletions between them.
    fn read_cells(&mut self, mut count: usize, into: &mut Vec<Cell>) -> Result<()> {
        let mut len = 0;
        while count > 0 && len < STEP_LEN {
            let Some(cell) = self.unread.as_mut().and_then(Iterator::next).transpose()? else {
                self.unread = None;
                break;
            };
            count -= usize::from(cell.value.is_some());
            len += cell.len() as usize;
            into.push(cell);
        }
        Ok(())
    }
}

impl<K: Keyspace> Iterator for Scan<K> {
    type Item = Result<K::Row>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            if let Some(row) = self.ready.next() {
                return Some(Ok(row));
            }
            self.bounds.as_ref()?;
            if let Err(error) = self.run_step() {
                return Some(Err(error));
            }
        }
    }
}

/// Returns whether no key can be in a range. `BTreeSet::range` panics for some of those.
pub fn is_empty(bounds: Bounds<'_>) -> bool {
    match bounds {
        (Included(low), Included(high)) => low > high,
        (Included(low) | Excluded(low), Included(high) | Excluded(high)) => low >= high,
        _ => false,
    }
}

impl Keyspace for Entities {
    type Row = EntityRecord;

    fn prefix(self) -> Key {
        Key::from(&[cell::ENTITY])
    }

    fn layers<'a>(self, reader: &'a Reader<'_>) -> Layers<'a, EntityRecord> {
        reader.layers()
    }

    fn row_of(_: &[u8], value: &[u8]) -> Option<EntityRecord> {
        EntityRecord::decode(value)
    }
}

impl Keyspace for Values {
    type Row = Row;

    fn prefix(self) -> Key {
        Key::from(&[cell::VALUE])
    }

    fn layers<'a>(self, reader: &'a Reader<'_>) -> Layers<'a, Row> {
        reader.layers()
    }

    fn row_of(key: &[u8], value: &[u8]) -> Option<Row> {
        Some(Row::put(key, &[value]))
    }
}

impl Keyspace for CollectionId {
    type Row = Row;

    fn prefix(self) -> Key {
        cell::items_prefix(self)
    }

    fn layers<'a>(self, reader: &'a Reader<'_>) -> Layers<'a, Row> {
        reader.item_layers(self).collect()
    }

    fn row_of(key: &[u8], value: &[u8]) -> Option<Row> {
        Some(Row::put(key, &[value]))
    }

    fn collection(self) -> Option<CollectionId> {
        Some(self)
    }
}
