//! Merges runs, which drops replaced rows and keeps lookups short. [`merging`] chooses them.

use std::ops::Bound::Unbounded;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};

use tumen_core::table::merging::{self, Cleaning};

use super::Table;
use super::error::{Result, TableError};
use super::files::TableFiles;
use super::run::{Merged, Run};
use super::stored::Stored;
use crate::store::TableWork;

/// Passing a deletion in a scan costs as much as merging this many bytes.
const SKIPPED_LEN: u64 = 32;

/// Runs that one thread merges. No other one takes them until this is dropped.
pub struct Merge {
    table: Table,
    files: Arc<TableFiles>,
    /// The newest first.
    runs: Vec<Arc<Run>>,
    /// True if no run is older, so that deletions have nothing to hide.
    is_oldest: bool,
    _hold: Hold,
}

/// Keeps merges away from the runs up to a sequence number, and keeps all deletions after it, until it is dropped.
pub struct Hold(#[expect(dead_code, reason = "the table has the weak end")] Arc<u64>);

impl Table {
    /// See [`Hold`].
    pub fn hold(&self, sequence: u64) -> Hold {
        let hold = Arc::new(sequence);
        self.shared.lock().holds.push(Arc::downgrade(&hold));
        Hold(hold)
    }

    /// Takes the runs that should be merged next, unless the result would have more than `len_max` bytes.
    pub fn begin_merge(&self, is_eager: bool, len_max: u64) -> Option<Merge> {
        let mut contents = self.shared.lock();
        contents.holds.retain(|hold| hold.strong_count() > 0);
        let held = contents.holds.iter().filter_map(Weak::upgrade).map(|hold| *hold).max();
        let stored = contents.rows.stored.as_ref()?;
        // A merge of the damaged run or older ones could fail at a gap, or bring back superseded rows.
        let held = held.max(stored.newest_damaged().map(|at| stored.runs[at].sequence));
        let free = stored.runs.iter().take_while(|run| held.is_none_or(|held| run.sequence > held));
        let sizes: Vec<_> = free.map(|run| run.size).collect();
        let has_wasted_scans = stored.skipped.load(Ordering::Relaxed) * SKIPPED_LEN
            > sizes.iter().map(|size| size.len).sum::<u64>().max(1 << 20);
        let cleaning = match held {
            Some(_) => Cleaning::Never,
            None if is_eager || has_wasted_scans => Cleaning::Eager,
            None => Cleaning::Usual,
        };
        let is_oldest = |chosen: &std::ops::Range<usize>| held.is_none() && chosen.end == sizes.len();
        let fits = |chosen: &std::ops::Range<usize>| {
            let (len, garbage) =
                sizes[chosen.clone()].iter().fold((0, 0), |sum, it| (sum.0 + it.len, sum.1 + it.garbage));
            u64::saturating_sub(len, if is_oldest(chosen) { garbage } else { 0 }) <= len_max
        };
        let chosen = [cleaning, Cleaning::Never]
            .into_iter()
            .find_map(|it| merging::choose(&sizes, it).filter(fits))?;
        let files = Arc::clone(&stored.files);
        let is_oldest = is_oldest(&chosen);
        let runs = stored.runs[chosen].to_vec();
        // Choice and hold share one lock, so that two merges never take the same run.
        let hold = Arc::new(runs[0].sequence);
        contents.holds.push(Arc::downgrade(&hold));
        Some(Merge { table: self.clone(), files, runs, is_oldest, _hold: Hold(hold) })
    }

    /// Takes all runs, so that the result has no replaced or deleted row. `None`: there is no run. It fails without a change
    /// while any run is held or damaged.
    pub fn begin_full_merge(&self) -> Result<Option<Merge>> {
        let mut contents = self.shared.lock();
        let Some(stored) = contents.rows.stored.clone() else { return Ok(None) };
        let Some(newest) = stored.runs.first() else { return Ok(None) };
        if stored.newest_damaged().is_some() || contents.holds.iter().any(|hold| hold.strong_count() > 0) {
            return Err(TableError::Postponed("a merge, a copy or a repair uses its files".into()));
        }

        let hold = Arc::new(newest.sequence);
        contents.holds.push(Arc::downgrade(&hold));
        let files = Arc::clone(&stored.files);
        Ok(Some(Merge {
            table: self.clone(),
            files,
            runs: stored.runs.to_vec(),
            is_oldest: true,
            _hold: Hold(hold),
        }))
    }

    /// The ids of its present files.
    pub fn file_ids(&self) -> Vec<u64> {
        self.shared
            .lock()
            .rows
            .stored
            .iter()
            .flat_map(|stored| stored.all_files())
            .map(|file| file.id)
            .collect()
    }
}

impl Merge {
    /// Length of its runs in bytes.
    pub fn input_len(&self) -> u64 {
        self.runs.iter().map(|run| run.size.len).sum()
    }

    /// Writes the merged run, and puts it in the place of the others. After an error nothing has changed.
    pub fn run(self) -> Result<()> {
        self.files.announce(TableWork::Merge);
        let cells = Merged::new(self.runs.iter().map(|run| run.all(Unbounded)), false);
        let cells =
            cells.filter(|cell| !(self.is_oldest && cell.as_ref().is_ok_and(|cell| cell.value.is_none())));
        let mut merged = Run::write(&self.files, self.runs[0].sequence, cells)?;
        if !self.is_oldest {
            let garbage: u64 = self.runs.iter().map(|run| run.size.garbage).sum();
            merged.size.garbage = garbage.saturating_sub(self.input_len() - merged.size.len);
        }
        let rows = &mut self.table.shared.lock().rows;
        let Some(stored) = &mut rows.stored else { return Ok(()) };
        // Checkpoints may have added runs in front during the merge, and a rewrite may have replaced all of them.
        let Some(first) = stored.runs.iter().position(|run| Arc::ptr_eq(run, &self.runs[0])) else {
            return Ok(());
        };
        if stored.runs[first..].iter().take(self.runs.len()).any(|run| !run.superseded.is_empty()) {
            // A repair has begun during the merge. The merged run doesn't have the repaired ranges, and would bring
            // back superseded rows.
            return Ok(());
        }
        let mut next = Stored::clone(stored);
        if self.is_oldest {
            // The deletions up to here are gone, so a replica at an earlier position needs the whole table.
            next.totals.complete_after = next.totals.complete_after.max(merged.sequence);
            next.skipped = Arc::default();
        }
        next.runs
            .splice(first..first + self.runs.len(), (!merged.files.is_empty()).then(|| Arc::new(merged)));
        *stored = Arc::new(next);
        Ok(())
    }
}
