//! Files in the table format of `lsm-tree`: blocks with checksums, a two-level index and Bloom filters, behind one cache.
//!
//! The format has keys of at most 65,535 bytes. A long key is therefore stored as its indexed part and a counter, and the
//! whole cell as the value.

use std::fs;
use std::io;
use std::ops::Bound::{Included, Unbounded};
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use lsm_tree::table::Writer;
use lsm_tree::table::filter::standard_bloom;
use lsm_tree::{Cache, Checksum, DescriptorTable, InternalValue, Metrics, SeqNo, Slice, Table, ValueType};
use rustix::process::{Resource, getrlimit};

use super::{Engine, FileWriter, INDEXED_LEN, SortedFile, file_name, id_of, indexed};
use crate::private_files;
use crate::table::cell::{self, Cell, Cells};
use crate::table::error::{Result, TableError};

/// Number of files that stay open, unless that is more than a quarter of what the process may open.
const OPEN_FILES_MAX: u64 = 2048;
/// A file has far fewer sections.
const SECTIONS_MAX: u32 = 64;

pub(in crate::table) struct LsmEngine {
    dir: PathBuf,
    cache: Arc<Cache>,
    descriptors: Arc<DescriptorTable>,
    metrics: Arc<Metrics>,
}

struct LsmWriter {
    path: PathBuf,
    writer: Writer,
    long_keys: u64,
}

struct LsmFile(Table);

impl LsmEngine {
    /// The directory is created with the first file.
    pub(in crate::table) fn new(dir: PathBuf, cache_len: u64) -> Self {
        let open_max = getrlimit(Resource::Nofile).current.map_or(u64::MAX, |limit| limit / 4);
        Self {
            dir,
            cache: Arc::new(Cache::with_capacity_bytes(cache_len)),
            descriptors: Arc::new(DescriptorTable::new(open_max.clamp(1, OPEN_FILES_MAX) as usize)),
            metrics: Arc::default(),
        }
    }

    fn create_dir(&self) -> io::Result<()> {
        if !self.dir.try_exists()? {
            private_files::create_dir_all(&self.dir)?;
            self.dir.parent().map_or(Ok(()), |parent| fs::File::open(parent)?.sync_all())?;
        }
        Ok(())
    }
}

impl Engine for LsmEngine {
    fn create(&self, id: u64) -> Result<Box<dyn FileWriter>> {
        let path = self.dir.join(file_name(id));
        let failed = |error: io::Error| TableError::of_write(path.display(), &error);
        self.create_dir().map_err(failed)?;
        let writer = Writer::new(path.clone(), id, 0).map_err(|error| failed(io_error(error)))?;
        fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).map_err(failed)?;
        Ok(Box::new(LsmWriter {
            path,
            writer: writer.use_partitioned_index().use_partitioned_filter(),
            long_keys: 0,
        }))
    }

    fn open(&self, id: u64, len: u64) -> Result<Box<dyn SortedFile>> {
        let path = self.dir.join(file_name(id));
        let found = fs::metadata(&path).map_err(|error| TableError::of_read(path.display(), &error))?.len();
        let damaged = |why: String| TableError::of_read(path.display(), &io::Error::other(why));
        if found != len {
            return Err(damaged(format!("it has {found} bytes, expected {len}")));
        }
        check_section_count(&path, len).map_err(|error| TableError::of_read(path.display(), &error))?;
        let (cache, descriptors) = (Arc::clone(&self.cache), Some(Arc::clone(&self.descriptors)));
        let (checksum, metrics) = (Checksum::from_raw(0), Arc::clone(&self.metrics));
        let table = Table::recover(path.clone(), checksum, 0, 0, cache, descriptors, false, false, metrics);
        let table = table.map_err(|error| read_error(&path, error))?;
        if table.id() != id {
            return Err(damaged("it has the contents of another file".into()));
        }
        Ok(Box::new(LsmFile(table)))
    }

    fn ids(&self) -> io::Result<Vec<u64>> {
        match fs::read_dir(&self.dir) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
            entries => entries?
                .filter_map(|entry| entry.map(|it| id_of(it.file_name().to_str()?)).transpose())
                .collect(),
        }
    }

    fn remove(&self, id: u64) -> io::Result<()> {
        fs::remove_file(self.dir.join(file_name(id)))
    }
}

impl FileWriter for LsmWriter {
    fn add(&mut self, mut cell: Cell) -> Result<()> {
        if cell.key.len() >= INDEXED_LEN {
            let mut whole = Vec::new();
            cell.encode(&mut whole);
            self.long_keys += 1;
            cell = Cell::new(&cell::key(indexed(&cell.key), &self.long_keys.to_be_bytes()), Some(&whole));
        }
        let value_type = if cell.value.is_some() { ValueType::Value } else { ValueType::Tombstone };
        let written = self.writer.write(InternalValue::from_components(
            cell.key,
            cell.value.unwrap_or_default(),
            0,
            value_type,
        ));
        written.map_err(|error| TableError::of_write(self.path.display(), &io_error(error)))
    }

    fn finish(self: Box<Self>) -> Result<u64> {
        let len = self.writer.finish().map_err(io_error).and_then(|_| fs::metadata(&self.path));
        len.map(|found| found.len()).map_err(|error| TableError::of_write(self.path.display(), &error))
    }
}

impl LsmFile {
    fn cells(&self, items: impl Iterator<Item = lsm_tree::Result<InternalValue>> + Send + 'static) -> Cells {
        let path = Arc::clone(&self.0.path);
        Box::new(items.map(move |item| cell_of(item.map_err(|error| read_error(&path, error))?)))
    }
}

impl SortedFile for LsmFile {
    fn key_range(&self) -> (&[u8], &[u8]) {
        let range = &self.0.metadata.key_range;
        (indexed(range.min()), indexed(range.max()))
    }

    fn get(&self, key: &[u8]) -> Result<Option<Cell>> {
        if key.len() >= INDEXED_LEN {
            let next = self.from(key, false).find(|cell| !cell.as_ref().is_ok_and(|cell| *cell.key < *key));
            return Ok(next.transpose()?.filter(|cell| *cell.key == *key));
        }
        let item = self.0.get(key, SeqNo::MAX, standard_bloom::Builder::get_hash(key));
        item.map_err(|error| read_error(&self.0.path, error))?.map(cell_of).transpose()
    }

    /// The engine gets only one bound, which is within the file.
    fn from(&self, start: &[u8], is_descending: bool) -> Cells {
        let (start, (first, last)) = (indexed(start), self.key_range());
        if !is_descending {
            let start = if start <= first { Unbounded } else { Included(Slice::new(start)) };
            return self.cells(self.0.range((start, Unbounded)));
        }
        let counter: &[u8] = if start.len() == INDEXED_LEN { &[u8::MAX; 8] } else { &[] };
        let start = if start >= last { Unbounded } else { Included(Slice::new(&cell::key(start, counter))) };
        self.cells(self.0.range((Unbounded, start)).rev())
    }

    fn all(&self) -> Cells {
        match self.0.scan() {
            Ok(items) => self.cells(items),
            Err(error) => self.cells(std::iter::once(Err(error))),
        }
    }

    /// Only this closes its descriptor, without which the disk keeps the bytes.
    fn release(&self) {
        self.0.is_deleted.store(true, Ordering::Release);
    }
}

/// The engine allocates memory for the list of sections before it checks it, so a damaged count would abort the process.
fn check_section_count(path: &Path, len: u64) -> io::Result<()> {
    let (file, mut list_at, mut count) = (fs::File::open(path)?, [0; 8], [0; 4]);
    // A file ends with the position and the length of that list, whose count follows a mark of four bytes.
    file.read_exact_at(&mut list_at, len.saturating_sub(16))?;
    file.read_exact_at(&mut count, u64::from_le_bytes(list_at).min(len) + 4)?;
    if u32::from_le_bytes(count) > SECTIONS_MAX {
        return Err(io::Error::other("its list of sections is damaged"));
    }
    Ok(())
}

fn cell_of(item: InternalValue) -> Result<Cell> {
    if item.key.user_key.len() >= INDEXED_LEN {
        return Cell::take(&mut &*item.value).ok_or_else(TableError::unreadable);
    }
    Ok(Cell { value: (!item.is_tombstone()).then_some(item.value), key: item.key.user_key })
}

fn io_error(error: lsm_tree::Error) -> io::Error {
    match error {
        lsm_tree::Error::Io(error) => error,
        lsm_tree::Error::ChecksumMismatch { .. } => io::Error::other("a checksum is wrong"),
        other => io::Error::other(other),
    }
}

fn read_error(path: &Path, error: lsm_tree::Error) -> TableError {
    TableError::of_read(path.display(), &io_error(error))
}
