//! The format of a table's files. A file has sorted cells, and never changes once it is written.

mod lsm;
mod remains;
mod simulated;

use std::io;

pub(super) use self::lsm::LsmEngine;
pub(super) use self::remains::Remains;
pub(super) use self::simulated::SimulatedEngine;
use super::cell::{Cell, Cells};
use super::error::Result;

/// Directory of the files in a data directory.
pub(crate) const DIR_NAME: &str = "tables";
/// Number of bytes of a key by which a file is indexed. Longer keys that share them are searched one by one.
/// It is part of the format: with another value, the long keys in existing files would be misread.
pub(super) const INDEXED_LEN: usize = 2048;

/// Creates, opens and removes files.
pub(super) trait Engine: Send + Sync {
    fn create(&self, id: u64) -> Result<Box<dyn FileWriter>>;

    /// Opens a file, and checks that it has this id and this length.
    fn open(&self, id: u64, len: u64) -> Result<Box<dyn SortedFile>>;

    /// Reads every block of a file from the disk. Returns `None` if the file is intact. An error proves nothing about
    /// the file.
    fn check(&self, id: u64, len: u64) -> Result<Option<Remains>>;

    /// The ids of all files, whether they are complete or not.
    fn ids(&self) -> io::Result<Vec<u64>>;

    fn remove(&self, id: u64) -> io::Result<()>;

    /// Memory of the cached blocks in bytes, those of removed files included.
    fn cached_len(&self) -> u64;

    /// Begins an empty cache. The previous cache is freed once each file is [reopened](SortedFile::reopen).
    fn renew_cache(&self);
}

pub(super) trait FileWriter {
    /// Adds a cell whose key is greater than the last one.
    fn add(&mut self, cell: Cell) -> Result<()>;

    /// Waits until the disk has the file and its name, and returns its length. It must have a cell.
    fn finish(self: Box<Self>) -> Result<u64>;
}

/// Each read checks what it takes from the disk. [`Self::get`] and [`Self::from`] heed [`from_caches`](super::from_caches).
pub(super) trait SortedFile: Send + Sync {
    /// The [indexed](indexed) parts of the first and the last key.
    fn key_range(&self) -> (&[u8], &[u8]);

    fn get(&self, key: &[u8]) -> Result<Option<Cell>>;

    /// The cells from about `start` on. They may begin a little before it.
    fn from(&self, start: &[u8], is_descending: bool) -> Cells;

    /// All cells, read from the disk and past the cache.
    fn all(&self) -> Cells;

    /// Continues with the engine's present cache, and with the file that has its name now.
    fn reopen(&self);
}

/// The part of a key by which a file is indexed.
pub(super) fn indexed(key: &[u8]) -> &[u8] {
    &key[..key.len().min(INDEXED_LEN)]
}

pub(super) fn file_name(id: u64) -> String {
    format!("{id:016x}")
}

pub(super) fn id_of(name: &str) -> Option<u64> {
    u64::from_str_radix(name, 16).ok().filter(|id| file_name(*id) == name)
}
