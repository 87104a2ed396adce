//! Reads the runs, buffers and log entries of several sources together, key by key.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use tumen_core::cluster::recovery::accepted_losses::Branch;
use tumen_core::table::{CollectionId, KeyRange, KeyRanges, Part};

use crate::table::cell::{self, Cell, Cells, Slice};
use crate::table::error::Result;
use crate::table::readable::Readable;
use crate::table::{OlderRows, Rows, Stored, Table, TableFiles};

/// The point in the log at which a source knew a value. A later point is greater, and abandoned entries come last.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Origin {
    /// `None`: the entry is in the cluster's log.
    pub branch: Option<Branch>,
    /// Sequence number of the last entry before it.
    pub sequence: u64,
    /// Number of the source.
    pub source: usize,
}

/// What is left of one table.
#[derive(Default)]
pub struct Layers {
    /// What each layer knows.
    pub(super) spans: Vec<Span>,
    /// The ranges that a source's replica has abandoned, by source.
    pub(super) abandoned: BTreeMap<usize, KeyRanges>,
    /// The sources that an earlier restore has used since the last loss of entries, and the rows that it wrote.
    pub(super) used: BTreeMap<usize, OlderRows>,
    cursors: Vec<Cursor>,
    logged: BTreeMap<Slice, Vec<Version>>,
    /// The collection that is being read, and the places at which it was cleared.
    clears: Option<Clears>,
}

struct Clears {
    id: CollectionId,
    at: Vec<Origin>,
}

/// Log entries all of whose writes a layer has.
pub(super) struct Span {
    /// Sequence number of the entry before them.
    pub(super) after: u64,
    pub(super) until: Origin,
    /// The keys whose writes the layer may be missing.
    pub(super) gaps: KeyRanges,
    /// True if the layer is a whole table, so that a key which it doesn't contain had no value.
    is_whole: bool,
}

/// The value or the absence of a key at one place.
pub(super) struct Version {
    pub(super) origin: Origin,
    pub(super) value: Option<Slice>,
}

struct Cursor {
    origin: Origin,
    next: Option<Cell>,
    rest: Cells,
}

impl Layers {
    /// Adds the table of a state snapshot, which has the entries up to `applied`.
    ///
    /// # Errors
    /// Its files cannot be checked.
    pub fn add_table(&mut self, table: &Table, applied: u64, origin: impl Fn(u64) -> Origin) -> Result<()> {
        table.check_files()?;
        let rows = table.committed();
        let mut after = 0;
        if let Some(stored) = rows.stored() {
            // The runs of one copy share their sequence number.
            for runs in stored.runs.chunk_by(|a, b| a.sequence == b.sequence).rev() {
                let only_these = Stored { runs: runs.to_vec(), ..Stored::empty(&stored.files) };
                let readable = Readable::with(&only_these, OlderRows::Include)?;
                let until = origin(runs[0].sequence);
                self.add_cursor(until, readable.cells(&[cell::ENTITY]))?;
                self.spans.push(Span {
                    after,
                    until,
                    gaps: set_of(readable.missing()),
                    is_whole: after == 0,
                });
                after = until.sequence;
            }
        }
        let until = origin(applied);
        self.spans.push(Span { after, until, gaps: KeyRanges::default(), is_whole: after == 0 });
        self.add_cursor(until, rows.buffer.cells())
    }

    /// Adds files whose state snapshot is lost. They prove no absence, because further files may be gone.
    ///
    /// # Errors
    /// They cannot be checked.
    pub fn add_unnamed(&mut self, rows: &Rows, origin: Origin) -> Result<()> {
        let Some(stored) = rows.stored() else { return Ok(()) };
        self.add_cursor(origin, Readable::with(stored, OlderRows::Include)?.cells(&[cell::ENTITY]))
    }

    /// Adds a log entry, unless its changes cannot be read. Those of one source come in their order.
    pub fn add_entry(&mut self, files: &Arc<TableFiles>, origin: Origin, changes: &[(Part, Vec<u8>)]) {
        // Only the buffer of a table with files keeps deletions.
        let table = Table::of(Rows::of(Arc::new(Stored::empty(files))));
        if table.apply(None, changes.iter().map(|(part, bytes)| (*part, bytes.as_slice()))).is_err() {
            return;
        }
        for Cell { key, value } in table.committed().buffer.cells().flatten() {
            self.logged.entry(key).or_default().push(Version { origin, value });
        }
        let before = Origin { sequence: origin.sequence.saturating_sub(1), ..origin };
        match self.spans.last_mut().filter(|last| last.until == before && !last.is_whole) {
            Some(last) => last.until = origin,
            None => self.spans.push(Span {
                after: before.sequence,
                until: origin,
                gaps: KeyRanges::default(),
                is_whole: false,
            }),
        }
    }

    /// The replica of this source has abandoned the rows that it could not read in these ranges.
    pub fn add_abandoned(&mut self, source: usize, ranges: Vec<KeyRange>) {
        self.abandoned.insert(source, set_of(ranges));
    }

    /// An earlier restore has used this source.
    pub fn add_use(&mut self, source: usize, older_rows: OlderRows) {
        self.used.insert(source, older_rows);
    }

    /// Returns whether any source may have rows that the cluster is missing.
    pub fn has_losses(&self) -> bool {
        let mut origins = self.spans.iter().map(|it| it.until).chain(self.cursors.iter().map(|it| it.origin));
        !self.abandoned.is_empty() || origins.any(|origin| origin.branch.is_some())
    }

    /// The least key that is not taken yet.
    pub(super) fn next_key(&self) -> Option<Slice> {
        let in_tables = self.cursors.iter().filter_map(|cursor| Some(&cursor.next.as_ref()?.key));
        in_tables.chain(self.logged.keys().next()).min().cloned()
    }

    /// The versions of a key, the latest first. All lesser keys must be taken.
    pub(super) fn take(&mut self, key: &Slice) -> Result<Vec<Version>> {
        let mut versions = self.logged.remove(key).unwrap_or_default();
        for cursor in &mut self.cursors {
            if let Some(cell) = cursor.next.take_if(|cell| *cell.key == **key) {
                versions.push(Version { origin: cursor.origin, value: cell.value });
                cursor.next = cursor.rest.next().transpose()?;
            }
        }
        let collection = cell::collection_of(key);
        if let Some(id) = collection.filter(|id| *cell::clear_key(*id) == **key) {
            self.clears = Some(Clears { id, at: versions.iter().map(|version| version.origin).collect() });
        }
        let clears = self.clears.iter().filter(|it| Some(it.id) == collection).flat_map(|it| &it.at);
        let whole = self.spans.iter().filter(|span| span.is_whole && !span.gaps.contains(key));
        for &origin in clears.chain(whole.map(|span| &span.until)) {
            if versions.iter().all(|version| version.origin != origin) {
                versions.push(Version { origin, value: None });
            }
        }
        // Of two versions at one place, the absence stems from a replica that has given the row up.
        versions.sort_by_key(|it| Reverse((it.origin.branch, it.origin.sequence, it.value.is_some())));
        Ok(versions)
    }

    fn add_cursor(&mut self, origin: Origin, mut rest: Cells) -> Result<()> {
        self.cursors.push(Cursor { origin, next: rest.next().transpose()?, rest });
        Ok(())
    }
}

fn set_of(ranges: Vec<KeyRange>) -> KeyRanges {
    let mut set = KeyRanges::default();
    set.extend(ranges);
    set
}
