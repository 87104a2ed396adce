//! The rows that a table has in files, at its last checkpoint. A checkpoint or a merge replaces the whole value.
//!
//! ```text
//!  a state snapshot in the store:   2⁶⁴ − 1 (u64) · length (u32) · manifest · the snapshot without these rows
//! ```
//!
//! So the store names the files together with the position, in one atomic write.

use std::collections::BTreeMap;
use std::io;
use std::ops::Bound::{self, Excluded, Included};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::{Buf, Bytes};
use serde::{Deserialize, Serialize};
use tumen_base::codec;
use tumen_core::UnixMillis;
use tumen_core::entities::EntityRecord;
use tumen_core::table::merging::RunSize;
use tumen_core::table::{CollectionId, History, KeyRanges, put_sized};

use super::cell::{self, Cell, Cells, Key, Slice};
use super::error::{Result, TableError};
use super::file::File;
use super::files::TableFiles;
use super::readable::Readable;
use super::run::{self, Merged, Run};

/// Begins a state snapshot with a manifest. No other one begins with so great a length.
const HAS_MANIFEST: [u8; 8] = [u8::MAX; 8];
/// Marks inexact totals as a kind without rows, so that the manifest keeps its format.
const INEXACT: &str = "tumen.inexact";

/// The rows that a table has in files.
#[derive(Clone)]
pub struct Stored {
    pub(super) files: Arc<TableFiles>,
    /// The newest first.
    pub(super) runs: Vec<Arc<Run>>,
    pub(super) totals: Totals,
    /// Rises with each checkpoint. A merge changes no row.
    pub(super) checkpoints: u64,
    /// Number of deletions that scans have passed since all runs were merged.
    pub(super) skipped: Arc<AtomicU64>,
    /// Set in a copy whose scans pass the gaps.
    pub(super) readable: Option<Arc<Readable>>,
}

/// The facts about the rows that a replica knows without reading them. Lengths are those in a state snapshot.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Totals {
    /// Number of entities by kind.
    pub(super) counts: BTreeMap<String, u64>,
    /// Length of each kind of entity with its collections.
    pub(super) kind_lens: BTreeMap<String, u64>,
    /// Length of all entities and items.
    pub(super) entities_len: u64,
    pub(super) values_len: u64,
    /// Number and length of the items of each message collection that has any.
    pub(super) trays: BTreeMap<[u8; 16], (u64, u64)>,
    /// Time of the first reminder.
    pub(super) first_due: Option<UnixMillis>,
    /// No reminder was scheduled after this time.
    pub(super) scheduled_max: Option<UnixMillis>,
    /// Newest version of the key-value store.
    pub(super) version: u64,
    pub(super) history: History,
    /// The runs have all deletions of the log entries after this sequence number.
    pub(super) complete_after: u64,
}

#[derive(Serialize, Deserialize)]
struct Manifest {
    totals: Totals,
    runs: Vec<RunRecord>,
}

#[derive(Serialize, Deserialize)]
struct RunRecord {
    /// Id and length of each file.
    files: Vec<(u64, u64)>,
    sequence: u64,
    len: u64,
    garbage: u64,
    has_clears: bool,
}

impl Totals {
    /// Returns whether a checkpoint could not read a row that it replaced. The totals and the derived cells may be wrong then,
    /// until the table is [written again](super::rewrite).
    pub(super) fn is_inexact(&self) -> bool {
        self.kind_lens.contains_key(INEXACT)
    }

    pub(super) fn set_inexact(&mut self) {
        self.kind_lens.insert(INEXACT.to_owned(), 0);
    }
}

fn foreign_manifest() -> TableError {
    TableError::Failed("another program wrote the list of a table's files".into())
}

impl Stored {
    pub(super) fn empty(files: &Arc<TableFiles>) -> Self {
        Self {
            files: Arc::clone(files),
            runs: Vec::new(),
            totals: Totals::default(),
            checkpoints: 0,
            skipped: Arc::default(),
            readable: None,
        }
    }

    /// The bytes that precede a state snapshot in the store.
    pub fn manifest(&self) -> Bytes {
        let record = |run: &Arc<Run>| RunRecord {
            files: run.files.iter().map(|file| (file.id, file.len)).collect(),
            sequence: run.sequence,
            len: run.size.len,
            garbage: run.size.garbage,
            has_clears: run.has_clears,
        };
        let manifest = Manifest { totals: self.totals.clone(), runs: self.runs.iter().map(record).collect() };
        let mut bytes = HAS_MANIFEST.to_vec();
        put_sized(&mut bytes, &codec::encode_state(&manifest).expect("a manifest is short"));
        bytes.into()
    }

    /// Takes the manifest from the beginning of a state snapshot, if it has one, and opens its files. One that doesn't open
    /// counts as [damage](super::Table::damage).
    pub fn open(files: &Arc<TableFiles>, state: &mut Bytes) -> Result<Option<Arc<Self>>> {
        let Some(manifest) = Self::take_manifest(state)? else { return Ok(None) };
        let Manifest { totals, runs } = codec::read_state(&manifest).map_err(|_| foreign_manifest())?;
        let open = |RunRecord { files: named, sequence, len, garbage, has_clears }| {
            let files = files.open_named(&named)?;
            Ok(Arc::new(Run {
                files,
                sequence,
                size: RunSize { len, garbage },
                has_clears,
                superseded: KeyRanges::default(),
            }))
        };
        let runs = runs.into_iter().map(open).collect::<Result<_>>()?;
        Ok(Some(Arc::new(Self { runs, totals, ..Self::empty(files) })))
    }

    /// Takes the bytes of the manifest from the beginning of a state snapshot, if it has one.
    pub fn take_manifest(state: &mut Bytes) -> Result<Option<Bytes>> {
        if !state.starts_with(&HAS_MANIFEST) {
            return Ok(None);
        }
        state.advance(HAS_MANIFEST.len());
        let len = state.try_get_u32_le().ok().map(|len| len as usize).filter(|len| *len <= state.len());
        Ok(Some(state.split_to(len.ok_or_else(foreign_manifest)?)))
    }

    /// Links or copies its files into another data directory.
    pub fn copy_to(&self, data_dir: &Path) -> io::Result<()> {
        self.files.copy_to(self.all_files(), data_dir)
    }

    pub(super) fn all_files(&self) -> impl Iterator<Item = &Arc<File>> {
        self.runs.iter().flat_map(|run| &run.files)
    }

    /// The value of a key.
    pub(super) fn get(&self, key: &[u8]) -> Result<Option<Slice>> {
        newest(&self.runs, key)
    }

    pub(super) fn entity(&self, id: &[u8]) -> Result<Option<EntityRecord>> {
        let bytes = self.get(&cell::key(&[cell::ENTITY], id))?;
        bytes.map(|bytes| EntityRecord::decode(&bytes).ok_or_else(TableError::unreadable)).transpose()
    }

    /// The runs whose items of a collection count.
    pub(super) fn runs_of(&self, id: CollectionId) -> Result<&[Arc<Run>]> {
        // Neither a scan that passes gaps nor the oldest run depends on this.
        let deciding = if self.readable.is_some() { 0 } else { self.runs.len().saturating_sub(1) };
        for (at, run) in self.runs[..deciding].iter().enumerate() {
            if run.clears(id)? {
                return Ok(&self.runs[..=at]);
            }
        }
        Ok(&self.runs)
    }

    /// The rows in these runs whose keys begin with `prefix`. The bounds are without it, and the cells with it.
    pub(super) fn range(
        &self,
        runs: &[Arc<Run>],
        prefix: &[u8],
        bounds: super::Bounds<'_>,
        is_descending: bool,
    ) -> Cells {
        let cells = self.range_with_deletions(runs, prefix, bounds, is_descending);
        Box::new(cells.filter(|cell| cell.iter().all(|cell| cell.value.is_some())))
    }

    pub(super) fn range_with_deletions(
        &self,
        runs: &[Arc<Run>],
        prefix: &[u8],
        (low, high): super::Bounds<'_>,
        is_descending: bool,
    ) -> Cells {
        let whole = |bound: Bound<&[u8]>, otherwise: Edge| match bound {
            Included(key) => Edge { key: cell::key(prefix, key), is_included: true },
            Excluded(key) => Edge { key: cell::key(prefix, key), is_included: false },
            Bound::Unbounded => otherwise,
        };
        let low = whole(low, Edge { key: prefix.into(), is_included: true });
        let high = whole(high, Edge { key: cell::end_of(prefix), is_included: false });
        let (start, end) = if is_descending { (high, low) } else { (low, high) };
        let sources = runs.iter().map(|run| run.range(start.bound(), &end.key, is_descending));
        let cells: Cells = match &self.readable {
            None => Box::new(Merged::new(sources, is_descending)),
            Some(readable) if !is_descending => {
                run::skip_to(readable.cells(&start.key), start.bound(), false)
            }
            Some(_) => Box::new(std::iter::once(Err(TableError::unreadable()))),
        };
        let skipped = Arc::clone(&self.skipped);
        let is_within = move |cell: &Result<Cell>| {
            cell.iter().all(|cell| cell::is_reached(&cell.key, end.bound(), !is_descending))
        };
        Box::new(cells.take_while(is_within).inspect(move |cell| {
            if cell.as_ref().is_ok_and(|cell| cell.value.is_none()) {
                skipped.fetch_add(1, Ordering::Relaxed);
            }
        }))
    }
}

/// The value of a key in the newest of these runs that has the key.
pub(super) fn newest(runs: &[Arc<Run>], key: &[u8]) -> Result<Option<Slice>> {
    Ok(newest_cell(runs, key, false)?.and_then(|cell| cell.value))
}

/// The cell that decides about a key. It reads no run that is older than that cell. `has_older_runs`: further runs follow these.
pub(super) fn newest_cell(runs: &[Arc<Run>], key: &[u8], has_older_runs: bool) -> Result<Option<Cell>> {
    for (at, run) in runs.iter().enumerate() {
        // This comes before the read, which would fail in a gap that a repair has filled.
        if run.superseded.contains(key) {
            return Ok(Some(Cell::new(key, None)));
        }
        // An error aborts the lookup, because an older run may have a row that the unreadable one has replaced (T3).
        if let Some(cell) = run.get(key)? {
            return Ok(Some(cell));
        }
        // This comes after the read, because a run's items are newer than its cell that clears their collection.
        if let Some(id) = cell::collection_of(key)
            && (has_older_runs || at + 1 < runs.len())
            && run.clears(id)?
        {
            return Ok(Some(Cell::new(key, None)));
        }
    }
    Ok(None)
}

/// One end of a range.
struct Edge {
    key: Key,
    is_included: bool,
}

impl Edge {
    fn bound(&self) -> Bound<&[u8]> {
        if self.is_included { Included(&self.key) } else { Excluded(&self.key) }
    }
}
