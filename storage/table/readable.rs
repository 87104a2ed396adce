//! Scans of a damaged table that skip its gaps, the key ranges that can't be read.
//!
//! A gap may have had a newer row, a deletion, or the cell that clears a collection. So a row whose key lies in any gap counts
//! only if a lookup returns it.

use std::collections::BTreeMap;
use std::ops::Bound::Included;
use std::sync::Arc;

use tumen_core::partitions::damage::RowsPage;
use tumen_core::sorting::CollectOrdered;
use tumen_core::table::ranges::successor;
use tumen_core::table::{KeyRange, KeyRanges};

use super::Table;
use super::cell::{self, Cell, Cells};
use super::engine::Remains;
use super::error::{Result, TableError};
use super::file::File;
use super::rows::Rows;
use super::run::{self, Merged, Run};
use super::stored::{self, Stored};

/// Length of a page without its last cell, in bytes.
const PAGE_LEN: usize = 1 << 20;

/// The part of a table that can be read.
#[derive(Debug)]
pub struct ReadableTable {
    /// A copy whose ascending scans leave out the unreadable rows. They still fail at damage that was unknown so far.
    pub table: Table,
    /// The ranges in which the table may be missing rows.
    pub missing: Vec<KeyRange>,
}

/// What a scan does with an intact row that a gap in a newer run may have replaced or deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OlderRows {
    /// It is left out, so every row of the scan is current.
    Omit,
    /// The row is returned. Only a salvage may do that, on an operator's command.
    Include,
}

/// Runs with the gaps that they had at one moment. A later check never makes a scan pass more than it reports.
pub(super) struct Readable {
    runs: Vec<Arc<Run>>,
    /// By the ids of their files.
    remains: BTreeMap<u64, Arc<Remains>>,
    /// The keys in gaps, and the superseded ones.
    doubtful: KeyRanges,
    /// The keys in gaps that are not superseded.
    missing: KeyRanges,
    older_rows: OlderRows,
}

impl Table {
    /// Returns the rows that can be read, as they are now. It may wait for the disk.
    pub fn readable(&self) -> Result<ReadableTable> {
        self.readable_with(OlderRows::Omit)
    }

    /// As [`Self::readable`], with a choice about the rows that may be outdated.
    pub fn readable_with(&self, older_rows: OlderRows) -> Result<ReadableTable> {
        let table = self.copy();
        let stored = table.read().stored().cloned();
        let Some(stored) = stored.filter(|stored| stored.newest_damaged().is_some()) else {
            return Ok(ReadableTable { table, missing: Vec::new() });
        };
        let readable = Readable::with(&stored, older_rows)?;
        let missing = readable.missing();
        table.shared.lock().rows.stored =
            Some(Arc::new(Stored { readable: Some(readable), ..Stored::clone(&stored) }));
        Ok(ReadableTable { table, missing })
    }
}

impl Rows {
    /// The first readable rows of a range. It may wait for the disk.
    pub fn read_page(&self, range: &KeyRange) -> Result<RowsPage> {
        let readable = self.stored.as_deref().map(Readable::of).transpose()?;
        // The merge has to meet the cell that clears a collection before its items.
        let buffers = self.buffers().map(|buffer| Arc::clone(buffer).cells());
        let merged = Merged::new(buffers.chain(readable.iter().map(|it| it.cells(&range.start))), false);
        let mut range = range.clone();
        let mut cells = Vec::new();
        for cell in run::skip_to(merged, Included(&range.start), false) {
            let cell = cell?;
            if !range.contains(&cell.key) {
                break;
            }
            if cell.value.is_some() {
                cell.encode(&mut cells);
            }
            if cells.len() >= PAGE_LEN {
                range.end = successor(&cell.key);
                break;
            }
        }
        let missing = readable.as_ref().map(|it| it.missing.within(&range)).unwrap_or_default();
        let has_read_errors = !missing.is_empty() && readable.is_some_and(|it| it.has_read_errors());
        Ok(RowsPage { range, cells: cells.into(), missing, has_read_errors })
    }
}

impl Readable {
    /// It checks the suspected files first.
    pub(super) fn of(stored: &Stored) -> Result<Arc<Self>> {
        Self::with(stored, OlderRows::Omit)
    }

    pub(super) fn with(stored: &Stored, older_rows: OlderRows) -> Result<Arc<Self>> {
        stored.check_files(File::is_suspected)?;
        let remains = stored.all_files().filter_map(|file| Some((file.id, file.remains()?))).collect_map();
        let mut doubtful = KeyRanges::default();
        let mut missing = KeyRanges::default();
        for (older_runs, run) in stored.runs.iter().rev().enumerate() {
            for file in &run.files {
                let gaps = remains.get(&file.id).into_iter().flat_map(|remains| remains.gaps());
                for gap in gaps.filter_map(|gap| gap.intersection(&file.keys())) {
                    let gap = if older_runs > 0 { with_cleared_items(run, gap) } else { gap };
                    doubtful.insert(gap.clone());
                    missing.insert(gap);
                }
            }
            for range in run.superseded.as_slice() {
                doubtful.insert(range.clone());
                missing.remove(range);
            }
        }
        Ok(Arc::new(Self { runs: stored.runs.clone(), remains, doubtful, missing, older_rows }))
    }

    /// The ranges in which rows may be missing. Derived cells don't count.
    pub(super) fn missing(&self) -> Vec<KeyRange> {
        self.missing.within(&KeyRange::of_all_rows())
    }

    /// Returns whether a gap may be readable later.
    pub(super) fn has_read_errors(&self) -> bool {
        self.remains.values().any(|remains| !remains.error.is_damage())
    }

    /// The cells from `start` on. An unreadable row looks like a deleted one.
    pub(super) fn cells(self: &Arc<Self>, start: &[u8]) -> Cells {
        let sources =
            self.runs.iter().enumerate().map(|(at, run)| self.cells_of(run, start, at + 1 < self.runs.len()));
        let merged = run::skip_to(Merged::new(sources, false), Included(start), false);
        let this = Arc::clone(self);
        Box::new(merged.map(move |cell| this.confirm(cell?)))
    }

    fn cells_of(self: &Arc<Self>, run: &Run, start: &[u8], has_older_runs: bool) -> Cells {
        let cleared =
            cell::collection_of(start).filter(|id| has_older_runs && *cell::clear_key(*id) < *start);
        let clear = cleared.and_then(|id| match run.clears(id) {
            Ok(clears) => clears.then(|| Ok(Cell::new(&cell::clear_key(id), None))),
            Err(_)
                if self
                    .is_all_doubtful(&KeyRange { start: start.to_vec(), ..KeyRange::of_collection(id) }) =>
            {
                None
            }
            Err(error) => Some(Err(error)),
        });
        let this = Arc::clone(self);
        let first = start.to_vec();
        let cells = Vec::from(run.files_from(start, false)).into_iter().flat_map(move |file| {
            match this.remains.get(&file.id) {
                Some(remains) => Arc::clone(remains).intact_cells(&first),
                None => file.cells(Some(&first), false),
            }
        });
        Box::new(clear.into_iter().chain(run::skip_to(cells, Included(start), false)))
    }

    fn is_all_doubtful(&self, range: &KeyRange) -> bool {
        self.doubtful.within(range).first() == Some(range)
    }

    fn confirm(&self, cell: Cell) -> Result<Cell> {
        if !self.doubtful.contains(&cell.key) {
            return Ok(cell);
        }
        let is_expected =
            |error: &TableError| error.is_damage() || error.is_fault() && self.has_read_errors();
        let value = match stored::newest(&self.runs, &cell.key) {
            Err(error) if is_expected(&error) && self.missing.contains(&cell.key) => {
                if self.older_rows == OlderRows::Include { cell.value } else { None }
            }
            value => value?,
        };
        Ok(Cell { key: cell.key, value })
    }
}

/// Extends a gap over its last collection, if it may have had the cell that clears that one.
fn with_cleared_items(run: &Run, gap: KeyRange) -> KeyRange {
    let last = cell::collection_of(&gap.end).filter(|id| gap.contains(&cell::clear_key(*id)));
    match last.filter(|id| run.clears(*id) != Ok(false)) {
        Some(id) => KeyRange { end: KeyRange::of_collection(id).end, ..gap },
        None => gap,
    }
}
