//! Files in the table format of `lsm-tree`: blocks with checksums, a two-level index and Bloom filters, behind one cache.
//!
//! The format has keys of at most 65,535 bytes. A long key is therefore stored as its indexed part and a counter, and the
//! whole cell as the value.
//!
//! The engine has no way to read cached blocks only. So a file has a second handle, with the same cache and a
//! descriptor on which every read fails.

mod check;

use std::fs;
use std::io;
use std::ops::Bound::{Included, Unbounded};
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use arc_swap::ArcSwap;
use lsm_tree::table::Writer;
use lsm_tree::table::filter::standard_bloom;
use lsm_tree::{
    Cache, Checksum, DescriptorTable, GlobalTableId, InternalValue, Metrics, SeqNo, Slice, Table, ValueType,
};
use rustix::process::{Resource, getrlimit};
use tumen_base::private_files;

use super::{Engine, FileWriter, INDEXED_LEN, Remains, SortedFile, file_name, id_of, indexed};
use crate::table::cell::{self, Cell, Cells};
use crate::table::error::{Result, TableError};
use crate::table::waiting::{avoids_disk, missed};

/// Number of files that stay open, unless that is more than a quarter of what the process may open. Connections and the journal
/// need descriptors too.
const OPEN_FILES_MAX: u64 = 2048;
/// A file has far fewer sections.
const SECTIONS_MAX: u32 = 64;
/// Length of a block with short keys, in bytes.
const BLOCK_LEN: usize = 4096;
/// A block of cells, and one of the index, is at least this many times as long as its last key.
const KEYS_PER_BLOCK: usize = 32;
const KEYS_PER_INDEX_BLOCK: usize = 64;

type ToError = fn(&Path, lsm_tree::Error) -> TableError;

pub(in crate::table) struct LsmEngine {
    dir: PathBuf,
    shared: Arc<Shared>,
}

/// What all files use.
struct Shared {
    cache: ArcSwap<Cache>,
    descriptors: Arc<DescriptorTable>,
    /// Has `unreadable` for each file with a second handle. It has no limit, because the engine opens the real file
    /// for an evicted entry.
    refusing: Arc<DescriptorTable>,
    /// It is open only for writing, so every read fails immediately.
    unreadable: Option<Arc<fs::File>>,
    metrics: Arc<Metrics>,
}

struct LsmWriter {
    path: PathBuf,
    /// `None` only while its sizes change.
    writer: Option<Writer>,
    /// The length of keys for which its blocks are sized.
    key_len: usize,
    long_keys: u64,
}

struct LsmFile {
    id: GlobalTableId,
    first_key: Slice,
    last_key: Slice,
    handles: ArcSwap<Handles>,
    shared: Arc<Shared>,
}

struct Handles {
    on_disk: Table,
    /// Opened by the first read that may wait for the disk. Until then the cache has no block of the file.
    in_cache: OnceLock<Table>,
}

impl LsmEngine {
    /// The directory is created with the first file.
    pub(in crate::table) fn new(dir: PathBuf, cache_len: u64) -> Self {
        let open_max = getrlimit(Resource::Nofile).current.map_or(u64::MAX, |limit| limit / 4);
        let shared = Shared {
            cache: ArcSwap::from_pointee(Cache::with_capacity_bytes(cache_len)),
            descriptors: Arc::new(DescriptorTable::new(open_max.clamp(1, OPEN_FILES_MAX) as usize)),
            refusing: Arc::new(DescriptorTable::new(u32::MAX as usize)),
            unreadable: fs::File::options().write(true).open("/dev/null").ok().map(Arc::new),
            metrics: Arc::default(),
        };
        Self { dir, shared: Arc::new(shared) }
    }
}

impl Engine for LsmEngine {
    fn create(&self, id: u64) -> Result<Box<dyn FileWriter>> {
        let path = self.dir.join(file_name(id));
        let failed = |error: io::Error| TableError::of_write(path.display(), &error);
        private_files::create_dir_all(&self.dir).map_err(failed)?;
        let writer = Writer::new(path.clone(), id, 0).map_err(|error| failed(io_error(error)))?;
        fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).map_err(failed)?;
        Ok(Box::new(LsmWriter {
            path,
            writer: Some(writer.use_partitioned_index().use_partitioned_filter()),
            key_len: 0,
            long_keys: 0,
        }))
    }

    fn open(&self, id: u64, len: u64) -> Result<Box<dyn SortedFile>> {
        let path = self.dir.join(file_name(id));
        check_len(&path, len)?;
        let on_disk = self.shared.open(&path, self.shared.cache.load_full(), &self.shared.descriptors)?;
        check_id(&on_disk, id)?;
        let range = &on_disk.metadata.key_range;
        Ok(Box::new(LsmFile {
            id: (0, id).into(),
            first_key: Slice::new(indexed(range.min())),
            last_key: Slice::new(indexed(range.max())),
            handles: ArcSwap::from_pointee(Handles { on_disk, in_cache: OnceLock::new() }),
            shared: Arc::clone(&self.shared),
        }))
    }

    fn check(&self, id: u64, len: u64) -> Result<Option<Remains>> {
        check::check(self, id, len)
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

    fn cached_len(&self) -> u64 {
        self.shared.cache.load().size()
    }

    fn renew_cache(&self) {
        let cache = &self.shared.cache;
        cache.store(Arc::new(Cache::with_capacity_bytes(cache.load().capacity())));
    }
}

impl Shared {
    fn open(&self, path: &Path, cache: Arc<Cache>, descriptors: &Arc<DescriptorTable>) -> Result<Table> {
        check_section_count(path).map_err(|error| TableError::of_read(path.display(), &error))?;
        let checksum = Checksum::from_raw(0);
        let descriptors = Some(Arc::clone(descriptors));
        Table::recover(
            path.into(),
            checksum,
            0,
            0,
            cache,
            descriptors,
            false,
            false,
            Arc::clone(&self.metrics),
        )
        .map_err(|error| read_error(path, error))
    }
}

impl LsmWriter {
    /// The writer, with blocks that suit a key of this length. The last key of each block of the index stays in memory, outside
    /// the budget. With these sizes that is at most a 2,048th of the file.
    fn sized_for(&mut self, key_len: usize) -> &mut Writer {
        let key_len = key_len.clamp(BLOCK_LEN / KEYS_PER_INDEX_BLOCK, INDEXED_LEN);
        if std::mem::replace(&mut self.key_len, key_len) != key_len {
            let block_len = (KEYS_PER_BLOCK * key_len).max(BLOCK_LEN) as u32;
            let index_len = (KEYS_PER_INDEX_BLOCK * key_len) as u32;
            self.writer = self
                .writer
                .take()
                .map(|it| it.use_data_block_size(block_len).use_meta_partition_size(index_len));
        }
        self.writer.as_mut().expect("the writer was put back")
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
        let written = self.sized_for(cell.key.len()).write(InternalValue::from_components(
            cell.key,
            cell.value.unwrap_or_default(),
            0,
            value_type,
        ));
        written.map_err(|error| TableError::of_write(self.path.display(), &io_error(error)))
    }

    fn finish(self: Box<Self>) -> Result<u64> {
        let writer = self.writer.expect("the writer was put back");
        let len = writer.finish().map_err(io_error).and_then(|_| fs::metadata(&self.path));
        len.map(|found| found.len()).map_err(|error| TableError::of_write(self.path.display(), &error))
    }
}

impl LsmFile {
    /// The handle for a read on this thread, and the meaning of its errors.
    fn handle<'a>(&self, Handles { on_disk, in_cache }: &'a Handles) -> Result<(&'a Table, ToError)> {
        if avoids_disk() {
            return Ok((in_cache.get().ok_or_else(missed)?, |_, _| missed()));
        }
        if in_cache.get().is_none()
            && let Some(unreadable) = &self.shared.unreadable
            && let Ok(table) =
                self.shared.open(&on_disk.path, Arc::clone(&on_disk.cache), &self.shared.refusing)
            && table.id() == on_disk.id()
        {
            // The descriptor comes first. Without it, a read that must avoid the disk would open the real file.
            self.shared.refusing.insert_for_table(self.id, Arc::clone(unreadable));
            drop(in_cache.set(table));
        }
        Ok((on_disk, read_error))
    }
}

impl SortedFile for LsmFile {
    fn key_range(&self) -> (&[u8], &[u8]) {
        (&self.first_key, &self.last_key)
    }

    fn get(&self, key: &[u8]) -> Result<Option<Cell>> {
        if key.len() >= INDEXED_LEN {
            let next = self.from(key, false).find(|cell| !cell.as_ref().is_ok_and(|cell| *cell.key < *key));
            return Ok(next.transpose()?.filter(|cell| *cell.key == *key));
        }
        let handles = self.handles.load();
        let (table, to_error) = self.handle(&handles)?;
        let item = table.get(key, SeqNo::MAX, standard_bloom::Builder::get_hash(key));
        item.map_err(|error| to_error(&table.path, error))?.map(cell_of).transpose()
    }

    /// The engine gets only one bound, which is within the file.
    fn from(&self, start: &[u8], is_descending: bool) -> Cells {
        let start = indexed(start);
        let (first, last) = self.key_range();
        let handles = self.handles.load();
        let (table, to_error) = match self.handle(&handles) {
            Ok(handle) => handle,
            Err(error) => return Box::new(std::iter::once(Err(error))),
        };
        if !is_descending {
            let start = if start <= first { Unbounded } else { Included(Slice::new(start)) };
            return cells(table, to_error, table.range((start, Unbounded)));
        }
        let counter: &[u8] = if start.len() == INDEXED_LEN { &[u8::MAX; 8] } else { &[] };
        let start = if start >= last { Unbounded } else { Included(Slice::new(&cell::key(start, counter))) };
        cells(table, to_error, table.range((Unbounded, start)).rev())
    }

    fn all(&self) -> Cells {
        let table = &self.handles.load().on_disk;
        match table.scan() {
            Ok(items) => cells(table, read_error, items),
            Err(error) => cells(table, read_error, std::iter::once(Err(error))),
        }
    }

    /// After an error the file keeps the previous cache.
    fn reopen(&self) {
        let path = Arc::clone(&self.handles.load().on_disk.path);
        let opened = self.shared.open(&path, self.shared.cache.load_full(), &self.shared.descriptors);
        if let Some(on_disk) = opened.ok().filter(|table| table.id() == self.id.table_id()) {
            self.shared.descriptors.remove_for_table(&self.id);
            self.handles.store(Arc::new(Handles { on_disk, in_cache: OnceLock::new() }));
        }
    }
}

/// The disk keeps the bytes of a removed file while its descriptor is open.
impl Drop for LsmFile {
    fn drop(&mut self) {
        self.shared.descriptors.remove_for_table(&self.id);
        self.shared.refusing.remove_for_table(&self.id);
    }
}

fn cells(
    table: &Table,
    to_error: ToError,
    items: impl Iterator<Item = lsm_tree::Result<InternalValue>> + Send + 'static,
) -> Cells {
    let path = Arc::clone(&table.path);
    Box::new(items.map(move |item| cell_of(item.map_err(|error| to_error(&path, error))?)))
}

fn check_len(path: &Path, len: u64) -> Result<()> {
    let error = match fs::metadata(path).map(|found| found.len()) {
        Ok(found) if found == len => return Ok(()),
        Ok(found) => io::Error::other(format!("it has {found} bytes, expected {len}")),
        Err(error) => error,
    };
    Err(TableError::of_read(path.display(), &error))
}

fn check_id(table: &Table, id: u64) -> Result<()> {
    if table.id() == id {
        return Ok(());
    }
    Err(TableError::of_read(table.path.display(), &io::Error::other("it has the contents of another file")))
}

/// The engine allocates memory for the list of sections before it checks it, so a damaged count would abort the process.
fn check_section_count(path: &Path) -> io::Result<()> {
    let file = fs::File::open(path)?;
    let mut list_at = [0; 8];
    let mut count = [0; 4];
    let len = file.metadata()?.len();
    // The trailer of a file has the position and the length of that list, whose count follows a marker of four bytes.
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_open_file_keeps_little_in_memory_with_keys_of_any_length() {
        let dir = tempfile::tempdir().unwrap();
        let engine = LsmEngine::new(dir.path().into(), 1 << 20);
        for (id, key_len) in (0..).zip([200, 1000, 2000, 5000]) {
            let key = |nth: usize| [&nth.to_be_bytes()[..], &vec![7; key_len]].concat();
            let count = (8 << 20) / key_len;
            let mut writer = engine.create(id).unwrap();
            (0..count).for_each(|nth| writer.add(Cell::new(&key(nth), Some(b"value"))).unwrap());
            let len = writer.finish().unwrap();
            let shared = &engine.shared;
            let table =
                shared.open(&dir.path().join(file_name(id)), shared.cache.load_full(), &shared.descriptors);
            let in_memory = table.unwrap().pinned_block_index_size() as u64;
            assert!((1..len / 1000).contains(&in_memory), "{key_len}: {in_memory} of {len} bytes");
            let file = engine.open(id, len).unwrap();
            assert!((0..count).step_by(97).all(|nth| file.get(&key(nth)).unwrap().is_some()));
        }
    }
}
