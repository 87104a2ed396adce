//! A run is the result of one checkpoint or merge: files whose keys follow each other. Runs are read as one sequence.

use std::cmp::Ordering;
use std::ops::Bound::{self, Excluded, Included, Unbounded};
use std::sync::Arc;

use tumen_core::table::merging::RunSize;
use tumen_core::table::{CollectionId, KeyRanges};

use super::cell::{self, Cell, Cells, Key};
use super::engine::indexed;
use super::error::Result;
use super::file::File;
use super::files::TableFiles;

#[derive(Clone)]
pub(super) struct Run {
    /// In the order of their keys.
    pub(super) files: Vec<Arc<File>>,
    /// Sequence number of the last log entry whose changes it has.
    pub(super) sequence: u64,
    pub(super) size: RunSize,
    /// True if it clears a collection.
    pub(super) has_clears: bool,
    /// The keys for which neither it nor an older run counts, since a [repair](super::mending).
    pub(super) superseded: KeyRanges,
}

impl Run {
    /// Writes sorted cells. The run has no garbage yet, and no file if there are none.
    pub(super) fn write(
        files: &TableFiles,
        sequence: u64,
        cells: impl Iterator<Item = Result<Cell>>,
    ) -> Result<Self> {
        let mut len = 0;
        let mut has_clears = false;
        let files = files.create(cells.inspect(|cell| {
            len += cell.as_ref().map_or(0, Cell::len);
            has_clears |= cell.as_ref().is_ok_and(|cell| cell.cleared().is_some());
        }))?;
        Ok(Self {
            files,
            sequence,
            size: RunSize { len, garbage: 0 },
            has_clears,
            superseded: KeyRanges::default(),
        })
    }

    /// Returns whether all its keys come before those of another run.
    pub(super) fn precedes(&self, other: &Self) -> bool {
        let ends = self.files.last().zip(other.files.first());
        ends.is_some_and(|(last, first)| last.key_range().1 < first.key_range().0)
    }

    /// Adds a run that it [precedes](Self::precedes).
    pub(super) fn append(&mut self, other: Self) {
        self.files.extend(other.files);
        self.size =
            RunSize { len: self.size.len + other.size.len, garbage: self.size.garbage + other.size.garbage };
        self.has_clears |= other.has_clears;
    }

    pub(super) fn get(&self, key: &[u8]) -> Result<Option<Cell>> {
        let candidates =
            self.files_from(key, false).iter().take_while(|file| file.key_range().0 <= indexed(key));
        let mut absent = Ok(None);
        for file in candidates {
            match file.get(key) {
                Ok(None) => {}
                // A run has each key once, so the next file may still decide.
                Err(error) if error.is_damage() => absent = Err(error),
                found => return found,
            }
        }
        absent
    }

    /// Returns whether it hides the collection's items in older runs.
    pub(super) fn clears(&self, id: CollectionId) -> Result<bool> {
        Ok(self.has_clears && self.get(&cell::clear_key(id))?.is_some())
    }

    /// The cells from `start` on, through the cache. It reads no file that lies beyond `end`.
    pub(super) fn range(&self, start: Bound<&[u8]>, end: &[u8], is_descending: bool) -> Cells {
        let (Included(first) | Excluded(first)) = start else { return self.all(Unbounded) };
        let is_before_end = |file: &&Arc<File>| match is_descending {
            true => file.key_range().1 >= indexed(end),
            false => file.key_range().0 <= indexed(end),
        };
        let mut files: Vec<_> =
            self.files_from(first, is_descending).iter().filter(is_before_end).cloned().collect();
        if is_descending {
            files.reverse();
        }
        let first = Key::from(first);
        let cells = files.into_iter().flat_map(move |file| file.cells(Some(&first), is_descending));
        skip_to(cells, start, is_descending)
    }

    /// The cells from `start` on, past the cache. It reads their first file from its beginning.
    pub(super) fn all(&self, start: Bound<&[u8]>) -> Cells {
        let files = match start {
            Included(first) | Excluded(first) => self.files_from(first, false),
            Unbounded => &self.files,
        };
        skip_to(Vec::from(files).into_iter().flat_map(|file| file.cells(None, false)), start, false)
    }

    /// The files that can have this key, or those that follow it in this direction.
    pub(super) fn files_from(&self, key: &[u8], is_descending: bool) -> &[Arc<File>] {
        match is_descending {
            true => &self.files[..self.files.partition_point(|file| file.key_range().0 <= indexed(key))],
            false => &self.files[self.files.partition_point(|file| file.key_range().1 < indexed(key))..],
        }
    }
}

pub(super) fn skip_to(
    cells: impl Iterator<Item = Result<Cell>> + Send + 'static,
    start: Bound<&[u8]>,
    is_descending: bool,
) -> Cells {
    let start = start.map(Key::from);
    Box::new(cells.skip_while(move |cell| {
        cell.as_ref()
            .is_ok_and(|cell| !cell::is_reached(&cell.key, start.as_ref().map(|key| &**key), is_descending))
    }))
}

/// The newest cell of each key in some sequences, with deletions. Going up, it leaves out the items that a newer sequence
/// clears.
pub(super) struct Merged {
    /// The newest first, each with its next cell. `None`: that is not read yet.
    sources: Vec<(Option<Cell>, Option<Cells>)>,
    is_descending: bool,
    /// The collection that was cleared last, and the source that did it.
    cleared: Option<Cleared>,
}

#[derive(Clone, Copy)]
struct Cleared {
    id: CollectionId,
    by: usize,
}

impl Merged {
    /// `sources` begins with the newest.
    pub(super) fn new(sources: impl IntoIterator<Item = Cells>, is_descending: bool) -> Self {
        let sources = sources.into_iter().map(|cells| (None, Some(cells))).collect();
        Self { sources, is_descending, cleared: None }
    }

    /// Takes the next cell, and returns it with its source.
    fn take_next(&mut self) -> Result<Option<(Cell, usize)>> {
        for (next, rest) in self.sources.iter_mut().filter(|(next, _)| next.is_none()) {
            *next = rest.as_mut().and_then(Iterator::next).transpose()?;
            if next.is_none() {
                *rest = None;
            }
        }
        let mut best: Option<(usize, Cell)> = None;
        for at in 0..self.sources.len() {
            let Some(cell) = &self.sources[at].0 else { continue };
            let order = best.as_ref().map_or(Ordering::Less, |(_, best)| match self.is_descending {
                true => (*best.key).cmp(&cell.key),
                false => (*cell.key).cmp(&best.key),
            });
            if order != Ordering::Greater
                && let Some(cell) = self.sources[at].0.take()
                && order == Ordering::Less
                && let Some((previous_at, previous)) = best.replace((at, cell))
            {
                self.sources[previous_at].0 = Some(previous);
            }
        }
        Ok(best.map(|(at, cell)| (cell, at)))
    }
}

impl Iterator for Merged {
    type Item = Result<Cell>;

    fn next(&mut self) -> Option<Result<Cell>> {
        loop {
            let (cell, source) = match self.take_next() {
                Ok(next) => next?,
                Err(error) => {
                    self.sources.clear();
                    return Some(Err(error));
                }
            };
            if let Some(id) = cell.cleared() {
                self.cleared = Some(Cleared { id, by: source });
            }
            if !self
                .cleared
                .is_some_and(|Cleared { id, by }| source > by && cell::collection_of(&cell.key) == Some(id))
            {
                return Some(Ok(cell));
            }
        }
    }
}
