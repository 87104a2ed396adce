//! Writes a repaired table into new files, as if it arrived from another replica. That derives its totals and indexes
//! anew.
//!
//! ```text
//!  all readable rows ─▶ the runs of checkpoints that ended meanwhile ─ none is left ─▶ the new runs replace the old ones
//! ```
//!
//! The old files stay until a state snapshot names the new ones.

use std::ops::Bound::Unbounded;
use std::sync::Arc;

use tumen_core::partitions::identity::LogPosition;

use super::Table;
use super::cell::{self, Cells};
use super::error::{Result, TableError};
use super::merge::Hold;
use super::readable::Readable;
use super::rows::Rows;
use super::run::Merged;
use super::stored::Stored;
use super::stream::{Arriving, Blocks, Destination};

/// New files that aren't in use yet. The table must not be repaired while they exist.
pub struct Rewrite {
    table: Table,
    /// The files whose rows it has.
    source: Arc<Stored>,
    written: Rows,
    /// Memory of its write buffer in bytes.
    buffer_len: usize,
    _hold: Hold,
}

impl Rewrite {
    /// Writes the rows that a table has in files. It fails if any is missing.
    pub fn begin(table: &Table, buffer_len: usize) -> Result<Self> {
        let stored = || table.stored().ok_or_else(|| TableError::Postponed("the table has no files".into()));
        // The hold comes first, so that no merge drops a deletion that the source doesn't have.
        let hold = table.hold(sequence_of(&*stored()?));
        let source = stored()?;
        let readable = Readable::of(&source)?;
        if let Some(range) = readable.missing().first() {
            return Err(TableError::Postponed(format!("it lacks {range}")));
        }
        let mut rewrite =
            Self { table: table.clone(), source, written: Rows::default(), buffer_len, _hold: hold };
        rewrite
            .add(Box::new(readable.cells(&[]).filter(|cell| cell.iter().all(|cell| cell.value.is_some()))))?;
        Ok(rewrite)
    }

    /// Adds the newer runs, and replaces the table's files. It returns itself if a checkpoint is in the way.
    pub fn finish(mut self) -> Result<Option<Self>> {
        let Some(present) = self.table.stored() else { return Ok(None) };
        let previous = std::mem::replace(&mut self.source, Arc::clone(&present));
        if let Some(last) =
            present.runs.iter().rposition(|run| !previous.runs.iter().any(|it| Arc::ptr_eq(it, run)))
        {
            self.add(Box::new(Merged::new(
                present.runs[..=last].iter().map(|run| run.all(Unbounded)),
                false,
            )))?;
        }
        let table = self.table.clone();
        let mut contents = table.shared.lock();
        let is_unchanged =
            contents.rows.stored.as_ref().is_some_and(|it| it.checkpoints == present.checkpoints);
        // A running checkpoint has computed its totals from the old files.
        if !is_unchanged || contents.rows.frozen.is_some() {
            return Ok(Some(self));
        }
        let Some(written) = &self.written.stored else { return Ok(Some(self)) };

        let mut next = Stored::clone(written);
        // A higher count makes lookups and scans discard what they have read from the old files.
        next.checkpoints = present.checkpoints + 1;
        next.totals.history = present.totals.history.clone();
        // The new files don't have the deletions of the old ones, so a replica at an earlier position needs the whole
        // table.
        next.totals.complete_after = sequence_of(&present);
        contents.rows.stored = Some(Arc::new(next));
        // The cache may have rows that were abandoned.
        contents.cache_number = None;
        Ok(None)
    }

    fn add(&mut self, cells: Cells) -> Result<()> {
        let position = LogPosition { sequence: sequence_of(&self.source), ..LogPosition::ZERO };
        let files = Some(Destination { files: Arc::clone(&self.source.files), buffer_len: self.buffer_len });
        let mut arriving = Arriving::new(std::mem::take(&mut self.written), position, files);
        let mut blocks =
            Blocks::of(Box::new(cells.take_while(|cell| cell.iter().all(|it| it.key[0] < cell::SIZE))));
        while let Some(block) = blocks.next_block()? {
            arriving.add(&block)?;
        }
        self.written = arriving.finish(self.source.totals.version)?;
        Ok(())
    }
}

/// The last log entry that has changed these files.
fn sequence_of(stored: &Stored) -> u64 {
    stored.runs.first().map_or(0, |run| run.sequence).max(stored.totals.complete_after)
}
