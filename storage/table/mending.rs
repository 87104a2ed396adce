//! Repairs a damaged table: finds its *gaps*, the key ranges that can't be read, and fills them with the rows of
//! another replica.
//!
//! ```text
//!  write buffer   ◀── the other replica's rows, unless the buffer or a newer run has their keys
//!  newer runs
//!  the newest damaged run, and older ones   ◀── the range is superseded: lookups end here
//! ```
//!
//! A key that no newer run or buffer has is unchanged since the damaged run. So the other replica may be at any
//! position between that run and this table, and neither replica pauses. No file changes. A restart forgets which
//! ranges are superseded, and they are fetched again.

use std::sync::Arc;

use tumen_core::partitions::damage::RowsPage;
use tumen_core::partitions::identity::LogPosition;
use tumen_core::table::{KeyRange, KeyRanges, Write};

use super::Table;
use super::buffer::Buffer;
use super::cell::Cell;
use super::collections::is_resident;
use super::error::{Result, TableError};
use super::file::{File, Outlook};
use super::readable::Readable;
use super::row_set::AnyRow;
use super::run::Run;
use super::stored::{self, Stored};

/// Number of times that a page is looked up, if checkpoints and merges complete during the lookup.
const TRIES_MAX: usize = 8;

/// What a table can't read.
#[derive(Debug, Default)]
pub struct Gaps {
    /// The ranges in which the page may be missing rows.
    pub missing: Vec<KeyRange>,
    /// True if reads from the disk have failed, so that these ranges may become readable.
    pub has_read_errors: bool,
}

impl Table {
    /// The fault that was found in one of its files.
    pub fn damage(&self) -> Option<String> {
        self.fault().map(|error| error.to_string())
    }

    /// As [`Self::damage`].
    pub fn fault(&self) -> Option<TableError> {
        self.stored()?.all_files().find_map(|file| file.fault()).map(|fault| fault.error)
    }

    /// See [`Outlook::Lasting`].
    pub fn has_lasting_fault(&self) -> bool {
        self.stored().is_some_and(|stored| stored.has_lasting_fault())
    }

    /// Reads every block of its files. [`Self::damage`] has the result.
    pub fn check_files(&self) -> Result<()> {
        self.stored().map_or(Ok(()), |stored| stored.check_files(|_| true))
    }

    /// As [`Self::check_files`], for the files with a fault.
    pub fn check_faults(&self) -> Result<()> {
        self.stored().map_or(Ok(()), |stored| stored.check_files(|file| file.fault().is_some()))
    }

    /// Returns whether a read has failed in a way that no check has explained.
    pub fn has_suspected_files(&self) -> bool {
        self.stored().is_some_and(|stored| stored.all_files().any(|file| file.is_suspected()))
    }

    /// Returns whether its files have a fault, or the traces of one.
    pub fn needs_repair(&self) -> bool {
        self.stored().is_some_and(|stored| stored.newest_damaged().is_some() || stored.totals.is_inexact())
    }

    /// Sets what errors say about the repair of its damage.
    pub fn set_outlook(&self, outlook: Outlook) {
        let Some(stored) = self.stored() else { return };
        stored.all_files().for_each(|file| file.set_outlook(outlook));
    }

    /// Makes scans read the files again, because rows that they have left out may be readable now.
    pub fn restart_scans(&self) {
        if let Some(stored) = &mut self.shared.lock().rows.stored {
            Arc::make_mut(stored).checkpoints += 1;
        }
    }

    /// It may wait for the disk.
    pub fn gaps(&self) -> Result<Gaps> {
        let Some(stored) = self.stored() else { return Ok(Gaps::default()) };
        let readable = Readable::of(&stored)?;
        Ok(Gaps { missing: readable.missing(), has_read_errors: readable.has_read_errors() })
    }

    /// Fills gaps with the rows of a table at `position`. This one has applied at least `applied`. `false`: they may be
    /// outdated or belong to another log, and nothing changed.
    pub fn mend(&self, page: &RowsPage, position: LogPosition, applied: LogPosition) -> Result<bool> {
        // A table at any other position may have rows that this log never wrote, or has not written yet (T6).
        if position != applied && !self.shared.lock().rows.history.contains(position, applied) {
            return Ok(false);
        }
        self.supersede(page, position.sequence)
    }

    /// Continues without the unreadable rows at the beginning of a range. Returns the first key behind that part.
    pub fn abandon(&self, range: &KeyRange) -> Result<Vec<u8>> {
        let rows = self.committed();
        let sequence = rows.stored().and_then(|stored| stored.runs.first()).map_or(0, |run| run.sequence);
        let mut page = rows.read_page(range)?;
        // While this clone lives, a write would copy the whole write buffer.
        drop(rows);
        // Rows behind a read error may be intact, so they are never abandoned (T8).
        if page.has_read_errors {
            return Err(TableError::Unavailable("the disk refuses reads".into()));
        }
        page.missing.clear();
        match self.supersede(&page, sequence)? {
            true => Ok(page.range.end),
            false => Err(TableError::Postponed("a further file is damaged".into())),
        }
    }

    /// `false`: a damaged run is newer than `sequence`.
    fn supersede(&self, page: &RowsPage, sequence: u64) -> Result<bool> {
        let mut complete = KeyRanges::default();
        complete.insert(page.range.clone());
        page.missing.iter().for_each(|range| complete.remove(range));
        for _ in 0..TRIES_MAX {
            let Some(stored) = self.stored() else { return Ok(true) };
            let Some(damaged) = stored.newest_damaged() else { return Ok(true) };
            if sequence < stored.runs[damaged].sequence {
                return Ok(false);
            }
            // This reads files, so it runs without the lock. Its result counts only if the runs are still the same.
            let writes = absent_from(&stored.runs[..damaged], page)?;
            let rows = &mut self.shared.lock().rows;
            if !rows.stored.as_ref().is_some_and(|present| Arc::ptr_eq(present, &stored)) {
                continue;
            }
            // The buffers are checked and written under one lock, or a fetched row could replace a newer write (T6).
            for write in writes {
                if !rows.buffers().any(|buffer| decides(buffer, &write)) {
                    rows.apply(write);
                }
            }
            if !complete.is_empty() {
                let mut next = Stored::clone(&stored);
                Arc::make_mut(&mut next.runs[damaged]).superseded.extend(complete.as_slice().iter().cloned());
                rows.stored = Some(Arc::new(next));
            }
            return Ok(true);
        }
        Err(TableError::Postponed("its files change too often".into()))
    }

    pub(super) fn stored(&self) -> Option<Arc<Stored>> {
        self.shared.lock().rows.stored.clone()
    }
}

impl Stored {
    /// The place of the newest run with a fault or with superseded rows. Merges leave it and all older ones alone.
    pub(super) fn newest_damaged(&self) -> Option<usize> {
        let has_fault = |run: &Run| run.files.iter().any(|file| file.fault().is_some());
        self.runs.iter().position(|run| !run.superseded.is_empty() || has_fault(run))
    }

    pub(super) fn has_lasting_fault(&self) -> bool {
        self.all_files().filter_map(|file| file.fault()).any(|fault| fault.outlook != Outlook::Unknown)
    }

    pub(super) fn check_files(&self, is_chosen: impl Fn(&File) -> bool) -> Result<()> {
        self.all_files().filter(|file| is_chosen(file)).try_for_each(|file| self.files.check(file))
    }
}

/// The rows of a page whose keys these runs neither put nor delete.
fn absent_from(runs: &[Arc<Run>], page: &RowsPage) -> Result<Vec<Write>> {
    let malformed = || TableError::Postponed("the rows of another replica are malformed".into());
    let mut bytes = &*page.cells;
    let mut writes = Vec::new();
    while !bytes.is_empty() {
        let cell =
            Cell::take(&mut bytes).filter(|cell| page.range.contains(&cell.key)).ok_or_else(malformed)?;
        if stored::newest_cell(runs, &cell.key, true)?.is_none() {
            writes.push(cell.to_write().ok_or_else(malformed)?);
        }
    }
    Ok(writes)
}

/// Returns whether the files don't count for the key of this write.
fn decides(buffer: &Buffer, write: &Write) -> bool {
    match write {
        Write::Entity(record) => buffer.entities.find(record.key()).is_some(),
        Write::Value(row) => buffer.values.find(row.key()).is_some(),
        Write::Item(id, item) => {
            let collection = buffer.collections.by_id.get(id);
            is_resident(*id) || collection.is_some_and(|it| it.is_cleared || it.find(item.key()).is_some())
        }
        Write::Clear(_) | Write::Runtime(_) => true,
    }
}
