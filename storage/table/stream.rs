//! A table as a stream of cells, for a transfer to another replica or a comparison with it. Both need constant memory.
//!
//! A stream has the whole table, or only the runs and buffers since a position. The receiver writes those over its own table at
//! that position: no write depends on the row that it replaces, so repeating some of them changes nothing.

use std::iter::Peekable;
use std::ops::Bound::{Excluded, Included, Unbounded};
use std::sync::Arc;

use tumen_core::partitions::identity::LogPosition;
use tumen_core::table::{History, Write};
use tumen_core::wire::StableHasher;

use super::Table;
use super::cell::{self, Cell, Cells, Key};
use super::collections::is_resident;
use super::error::{Result, TableError};
use super::files::TableFiles;
use super::rows::Rows;
use super::run::{self, Merged, Run};

/// Length of a block without its last cell, in bytes.
const BLOCK_LEN: usize = 240 << 10;

/// The cells of a table in blocks.
pub struct Blocks(Peekable<Cells>);

/// The place on disk for an [`Arriving`] table.
pub struct Destination {
    /// The node's files.
    pub files: Arc<TableFiles>,
    /// Memory in bytes at which the buffer is written to them.
    pub buffer_len: usize,
}

/// A table that is arriving from another replica.
pub struct Arriving {
    table: Table,
    position: LogPosition,
    /// `None`: the node has no disk.
    files: Option<Destination>,
    last_key: Option<Key>,
}

impl Rows {
    /// Returns whether it can tell the changes since `position`. It is at `applied` itself.
    pub fn has_changes_since(&self, position: LogPosition, applied: LogPosition) -> bool {
        self.stored.as_ref().is_some_and(|stored| stored.totals.complete_after <= position.sequence)
            && self.history.contains(position, applied)
    }

    /// Upper bound of the length of [`Self::blocks`] after no key, in bytes.
    pub fn stream_len(&self, since: Option<LogPosition>) -> u64 {
        let buffered: usize = self.buffers().map(|buffer| buffer.entities_len() + buffer.values_len()).sum();
        let (len, garbage) =
            self.runs_since(since).fold((0, 0), |sum, run| (sum.0 + run.size.len, sum.1 + run.size.garbage));
        buffered as u64 + u64::saturating_sub(len, if since.is_none() { garbage } else { 0 })
    }

    /// The cells after this key: all of them, or the changes since a position.
    pub fn blocks(&self, since: Option<LogPosition>, after: Option<&[u8]>) -> Blocks {
        // The merge has to meet the cell that clears a collection before its items.
        let start = after.map(|key| cell::collection_of(key).map_or_else(|| key.into(), cell::clear_key));
        let cells = self.cells(since, start.as_deref());
        Blocks(run::skip_to(cells, after.map_or(Unbounded, Excluded), false).peekable())
    }

    /// Adds all cells to a hash. Equal rows give the same one, wherever they are. It reads and checks every file.
    pub fn hash(&self, hasher: &mut StableHasher) -> Result<()> {
        hasher.write_u64(self.version);
        for cell in self.cells(None, None) {
            let Cell { key, value } = cell?;
            hasher.write_bytes(&key);
            hasher.write_bytes(&value.unwrap_or_default());
        }
        Ok(())
    }

    fn cells(&self, since: Option<LogPosition>, start: Option<&[u8]>) -> Cells {
        let start = start.map_or(Unbounded, Included);
        let buffers = self.buffers().map(|buffer| run::skip_to(Arc::clone(buffer).cells(), start, false));
        let cells = Merged::new(buffers.chain(self.runs_since(since).map(|run| run.all(start))), false);
        let cells = cells.take_while(|cell| cell.iter().all(|cell| cell.key[0] < cell::SIZE));
        Box::new(cells.filter(move |cell| since.is_some() || cell.iter().all(|cell| cell.value.is_some())))
    }

    fn runs_since(&self, since: Option<LogPosition>) -> impl Iterator<Item = &Arc<Run>> {
        let runs = self.stored.iter().flat_map(|stored| &stored.runs);
        runs.take_while(move |run| since.is_none_or(|since| run.sequence > since.sequence))
    }
}

impl Blocks {
    pub(super) fn of(cells: Cells) -> Self {
        Self(cells.peekable())
    }

    /// The next block. `None`: there is no further cell.
    pub fn next_block(&mut self) -> Result<Option<Vec<u8>>> {
        let mut block = Vec::with_capacity(if self.0.peek().is_some() { BLOCK_LEN + (16 << 10) } else { 0 });
        while block.len() < BLOCK_LEN
            && let Some(cell) = self.0.next().transpose()?
        {
            cell.encode(&mut block);
        }
        Ok((!block.is_empty()).then_some(block))
    }
}

impl Arriving {
    /// Begins the table at `position`. `rows` are those that the stream changes. Without `files` it stays in memory.
    pub fn new(rows: Rows, position: LogPosition, files: Option<Destination>) -> Self {
        let table = Table::of(rows.without_resident());
        table.shared.lock().is_arriving = true;
        Self { table, position, files, last_key: None }
    }

    /// The last key that has arrived.
    pub fn last_key(&self) -> Option<&[u8]> {
        self.last_key.as_deref()
    }

    /// Adds the next block. It may wait for the disk. After an error the table is useless.
    pub fn add(&mut self, mut block: &[u8]) -> Result<()> {
        let malformed = || TableError::Damaged("the rows of a copy are malformed".into());
        while !block.is_empty() {
            let cell = Cell::take(&mut block)
                .filter(|cell| self.last_key() < Some(&cell.key))
                .ok_or_else(malformed)?;
            match cell.to_write().ok_or_else(malformed)? {
                Write::Item(id, _) | Write::Clear(id) if is_resident(id) => return Err(malformed()),
                write => self.table.write(write),
            }
            self.last_key = Some(Key::from(&cell.key[..]));
        }
        let buffered = self.table.shared.lock().rows.buffer.memory_len();
        if self.files.as_ref().is_some_and(|to| buffered >= to.buffer_len) {
            self.save()?;
            while let Some(merge) = self.table.begin_merge(false, u64::MAX) {
                merge.run()?;
            }
        }
        Ok(())
    }

    /// Returns the rows, all in files if the node has a disk. `version` is the newest one of the key-value store.
    pub fn finish(self, version: u64) -> Result<Rows> {
        // Version and history come before the last checkpoint, which records them with the files.
        self.table.raise_version(version);
        self.table.shared.lock().rows.history = History::starting_at(self.position);
        self.save()?;
        Ok(self.table.committed())
    }

    fn save(&self) -> Result<()> {
        if let Some(Destination { files, .. }) = &self.files {
            // The replica's own checkpoint may have been in progress.
            self.table.write_frozen()?;
            self.table.freeze(files, self.position)?;
            self.table.write_frozen()?;
        }
        Ok(())
    }
}
