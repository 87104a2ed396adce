//! The intact blocks of a file that has failed its check, and the gaps between them. It needs no index of the file.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tumen_core::table::KeyRange;

use crate::table::cell::{Cell, Cells};
use crate::table::error::{Result, TableError};
use crate::table::waiting::{avoids_disk, missed};

/// Reads the cells of the block at an offset.
pub(super) type ReadBlock = Box<dyn Fn(u64) -> Result<Vec<Cell>> + Send + Sync>;

pub(in crate::table) struct Remains {
    /// The error of reads in a gap.
    pub(in crate::table) error: TableError,
    pieces: Vec<Piece>,
    read_block: ReadBlock,
    /// True once a block has failed that the check found intact.
    is_outdated: AtomicBool,
}

/// The keys behind those of the piece before it.
pub(super) struct Piece {
    /// The first key behind it.
    pub(super) end: Vec<u8>,
    /// The place of its block. `None`: it is a gap.
    pub(super) offset: Option<u64>,
}

impl Piece {
    /// A gap that may have any further key.
    pub(super) fn open_gap() -> Self {
        Self { end: vec![u8::MAX], offset: None }
    }
}

impl Remains {
    pub(super) fn new(error: TableError, pieces: Vec<Piece>, read_block: ReadBlock) -> Self {
        Self { error, pieces, read_block, is_outdated: AtomicBool::new(false) }
    }

    /// Those of a file of which nothing can be read.
    pub(super) fn none(error: TableError) -> Self {
        Self::new(error.clone(), vec![Piece::open_gap()], Box::new(move |_| Err(error.clone())))
    }

    pub(in crate::table) fn is_outdated(&self) -> bool {
        self.is_outdated.load(Ordering::Relaxed)
    }

    pub(in crate::table) fn gaps(&self) -> impl Iterator<Item = KeyRange> {
        let starts = std::iter::once(&[][..]).chain(self.pieces.iter().map(|piece| &*piece.end));
        let gaps = starts.zip(&self.pieces).filter(|(_, piece)| piece.offset.is_none());
        gaps.map(|(start, piece)| KeyRange { start: start.to_vec(), end: piece.end.clone() })
    }

    pub(in crate::table) fn get(&self, key: &[u8]) -> Result<Option<Cell>> {
        Ok(self.read(self.place_of(key))?.into_iter().find(|cell| *cell.key == *key))
    }

    /// The cells from about `start` on, with an error for each gap.
    pub(in crate::table) fn cells(self: Arc<Self>, start: &[u8], is_descending: bool) -> Cells {
        let first = self.place_of(start);
        match is_descending {
            true => Box::new((0..=first).rev().flat_map(move |place| self.results(place).rev())),
            false => Box::new((first..self.pieces.len()).flat_map(move |place| self.results(place))),
        }
    }

    /// The cells of the intact blocks from about `start` on.
    pub(in crate::table) fn intact_cells(self: Arc<Self>, start: &[u8]) -> Cells {
        let places = self.place_of(start)..self.pieces.len();
        Box::new(
            places.filter_map(move |place| self.pieces[place].offset.map(|_| self.results(place))).flatten(),
        )
    }

    fn place_of(&self, key: &[u8]) -> usize {
        self.pieces.partition_point(|piece| *piece.end <= *key)
    }

    fn results(&self, place: usize) -> std::vec::IntoIter<Result<Cell>> {
        let results = match self.read(place) {
            Ok(cells) => cells.into_iter().map(Ok).collect(),
            Err(error) => vec![Err(error)],
        };
        results.into_iter()
    }

    fn read(&self, place: usize) -> Result<Vec<Cell>> {
        let Some(piece) = self.pieces.get(place) else { return Ok(Vec::new()) };
        if avoids_disk() {
            return Err(missed());
        }
        let offset = piece.offset.ok_or_else(|| self.error.clone())?;
        (self.read_block)(offset).inspect_err(|_| self.is_outdated.store(true, Ordering::Relaxed))
    }
}
