//! Files on a simulated disk: their cells one after the other, and a checksum. An open file is in memory.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use tumen_core::wire::stable_hash;

use super::{DIR_NAME, Engine, FileWriter, Remains, SortedFile, file_name, id_of, indexed};
use crate::store::{DataDir, DataFile};
use crate::table::cell::{Cell, Cells};
use crate::table::error::{Result, TableError};
use crate::table::waiting::{avoids_disk, missed};

pub(in crate::table) struct SimulatedEngine(pub(in crate::table) DataDir);

struct SimulatedWriter {
    dir: DataDir,
    file: DataFile,
    bytes: Vec<u8>,
}

/// With the number of reads that avoided the disk.
struct SimulatedFile(Arc<[Cell]>, AtomicU64);

impl SimulatedFile {
    /// Every third read misses the cache.
    fn check_cached(&self) -> Result<()> {
        let misses = avoids_disk() && self.1.fetch_add(1, Ordering::Relaxed).is_multiple_of(3);
        if misses { Err(missed()) } else { Ok(()) }
    }
}

impl Engine for SimulatedEngine {
    fn create(&self, id: u64) -> Result<Box<dyn FileWriter>> {
        let file = self.0.create(&path_of(id)).map_err(|_| TableError::closed())?;
        Ok(Box::new(SimulatedWriter { dir: self.0.clone(), file, bytes: Vec::new() }))
    }

    fn open(&self, id: u64, len: u64) -> Result<Box<dyn SortedFile>> {
        let bytes = self.0.read(&path_of(id)).map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => TableError::of_read(path_of(id), &error),
            _ => TableError::closed(),
        })?;
        let is_intact = |(cells, checksum): &(&[u8], &[u8; 8])| {
            bytes.len() as u64 == len && stable_hash(cells).to_le_bytes() == **checksum
        };
        let (mut cells, _) = (bytes.split_last_chunk().filter(is_intact))
            .ok_or_else(|| TableError::of_read(path_of(id), &io::Error::other("a checksum is wrong")))?;
        Ok(Box::new(SimulatedFile(
            std::iter::from_fn(|| Cell::take(&mut cells)).collect(),
            AtomicU64::new(0),
        )))
    }

    fn check(&self, id: u64, len: u64) -> Result<Option<Remains>> {
        match self.open(id, len) {
            Err(error) if error.is_fault() => Ok(Some(Remains::none(error))),
            opened => opened.map(|_| None),
        }
    }

    fn ids(&self) -> io::Result<Vec<u64>> {
        let id = |name: &String| id_of(name.strip_prefix(DIR_NAME)?.strip_prefix('/')?);
        Ok(self.0.names()?.iter().filter_map(id).collect())
    }

    fn remove(&self, id: u64) -> io::Result<()> {
        self.0.remove(&path_of(id))
    }

    fn cached_len(&self) -> u64 {
        0
    }

    fn renew_cache(&self) {}
}

impl FileWriter for SimulatedWriter {
    fn add(&mut self, cell: Cell) -> Result<()> {
        cell.encode(&mut self.bytes);
        Ok(())
    }

    fn finish(mut self: Box<Self>) -> Result<u64> {
        let checksum = stable_hash(&self.bytes);
        self.bytes.extend(checksum.to_le_bytes());
        let written = self.file.write_at(&self.bytes, 0).and_then(|()| self.file.sync());
        written.and_then(|()| self.dir.sync()).map_err(|_| TableError::closed())?;
        Ok(self.bytes.len() as u64)
    }
}

impl SortedFile for SimulatedFile {
    fn key_range(&self) -> (&[u8], &[u8]) {
        (indexed(&self.0[0].key), indexed(&self.0[self.0.len() - 1].key))
    }

    fn get(&self, key: &[u8]) -> Result<Option<Cell>> {
        self.check_cached()?;
        Ok(self.0.binary_search_by(|cell| (*cell.key).cmp(key)).ok().map(|at| self.0[at].clone()))
    }

    fn from(&self, start: &[u8], is_descending: bool) -> Cells {
        if let Err(error) = self.check_cached() {
            return Box::new(std::iter::once(Err(error)));
        }
        let cells = Arc::clone(&self.0);
        let cell_at = move |at: usize| Ok(cells[at].clone());
        match is_descending {
            true => Box::new((0..self.0.partition_point(|cell| *cell.key <= *start)).rev().map(cell_at)),
            false => Box::new((self.0.partition_point(|cell| *cell.key < *start)..self.0.len()).map(cell_at)),
        }
    }

    fn all(&self) -> Cells {
        self.from(&[], false)
    }

    fn reopen(&self) {}
}

fn path_of(id: u64) -> String {
    format!("{DIR_NAME}/{}", file_name(id))
}
