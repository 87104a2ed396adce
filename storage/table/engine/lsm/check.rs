//! Reads every block of a file, past the cache.
//!
//! ```text
//!  data · data · .. │ index │ filters │ metadata │ list of sections        a block: header with its length · bytes
//! ```
//!
//! The next block follows from an intact header or from the index. It is never searched for, because a value may contain
//! bytes that look like a block.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;

use lsm_tree::coding::Decode;
use lsm_tree::table::block::decoder::ParsedItem;
use lsm_tree::table::block::{BlockType, Header};
use lsm_tree::table::{Block, BlockHandle, BlockOffset, DataBlock, IndexBlock, KeyedBlockHandle};
use lsm_tree::{CompressionType, Table};
use tumen_core::table::ranges::successor;

use super::{LsmEngine, cell_of, check_id, check_len, read_error};
use crate::table::cell::Cell;
use crate::table::engine::remains::{Piece, Remains};
use crate::table::engine::{INDEXED_LEN, file_name};
use crate::table::error::{Result, TableError};

const HEADER_LEN: usize = Header::serialized_len();

/// An open file.
#[derive(Clone, Copy)]
struct Blocks<'a> {
    path: &'a Path,
    file: &'a fs::File,
}

/// The error that describes a file best.
#[derive(Default)]
struct Fault(Option<TableError>);

/// See [`Engine::check`](crate::table::engine::Engine::check).
pub(super) fn check(engine: &LsmEngine, id: u64, len: u64) -> Result<Option<Remains>> {
    let shared = &engine.shared;
    let path = engine.dir.join(file_name(id));
    let mut fault = Fault::default();
    fault.note(check_len(&path, len))?;
    let table = fault.note(shared.open(&path, shared.cache.load_full(), &shared.descriptors))?;
    if let Some(Err(error)) = table.as_ref().map(|table| check_id(table, id)) {
        return Ok(Some(Remains::none(error)));
    }
    let opened = fault.note(open(&path))?;
    // A file that somebody has removed keeps its bytes while it is open.
    let removed = if opened.is_none() { shared.descriptors.access_for_table(&(0, id).into()) } else { None };
    let Some(file) = opened.as_ref().or(removed.as_ref()) else { return Ok(fault.0.map(Remains::none)) };
    let pieces = Blocks { path: &path, file }.check(table.as_ref(), &mut fault)?;
    let read_block = move |offset| {
        let file = removed.clone().map_or_else(|| open(&path), Ok)?;
        let blocks = Blocks { path: &path, file: &file };
        blocks.cells(handle_of(offset, &blocks.header(offset)?))
    };
    Ok(fault.0.map(|error| Remains::new(error, pieces, Box::new(read_block))))
}

impl Blocks<'_> {
    /// `table` is `None` if the end of the file is unreadable.
    fn check(self, table: Option<&Table>, fault: &mut Fault) -> Result<Vec<Piece>> {
        let mut index = BTreeMap::new();
        let Some(table) = table else { return self.check_data(&index, u64::MAX, fault) };
        let regions = &table.regions;
        for part in fault.note(self.handles(regions.tli))?.unwrap_or_default() {
            let handles = fault.note(self.handles(part.into_inner()))?.unwrap_or_default();
            index.extend(handles.into_iter().map(|handle| (handle.offset().0, handle)));
        }
        if let Some(filters) = regions.filter_tli {
            for filter in fault.note(self.handles(filters))?.unwrap_or_default() {
                fault.note(self.block(filter.into_inner(), BlockType::Filter))?;
            }
        }
        self.check_data(&index, regions.index.unwrap_or(regions.tli).offset().0, fault)
    }

    fn check_data(
        self,
        index: &BTreeMap<u64, KeyedBlockHandle>,
        end: u64,
        fault: &mut Fault,
    ) -> Result<Vec<Piece>> {
        let mut pieces = Vec::new();
        let mut is_in_gap = false;
        let mut offset = 0;
        while offset < end {
            let indexed = index.get(&offset);
            let handle = match indexed {
                Some(indexed) => indexed.clone().into_inner(),
                None => match fault.note(self.header(offset))? {
                    Some(header) if header.block_type == BlockType::Data => handle_of(offset, &header),
                    Some(_) => break,
                    None => {
                        is_in_gap = true;
                        offset = index.range(offset..).next().map_or(end, |(next, _)| *next);
                        continue;
                    }
                },
            };
            let cells = fault.note(self.cells(handle))?.unwrap_or_default();
            if let Some((first, last)) = cells.first().zip(cells.last()) {
                pieces.extend(is_in_gap.then(|| Piece { end: first.key.to_vec(), offset: None }));
                pieces.push(Piece { end: successor(&last.key), offset: Some(offset) });
                is_in_gap = false;
            } else {
                // The index has only a part of a long key.
                let last = indexed.map(KeyedBlockHandle::end_key).filter(|key| key.len() < INDEXED_LEN);
                pieces.extend(last.map(|last| Piece { end: successor(last), offset: None }));
                is_in_gap = last.is_none();
            }
            offset += u64::from(handle.size());
        }
        pieces.extend(is_in_gap.then(Piece::open_gap));
        Ok(pieces)
    }

    fn cells(self, handle: BlockHandle) -> Result<Vec<Cell>> {
        let block = DataBlock::new(self.block(handle, BlockType::Data)?);
        block.iter().map(|item| cell_of(item.materialize(block.as_slice()))).collect()
    }

    fn handles(self, handle: BlockHandle) -> Result<Vec<KeyedBlockHandle>> {
        let block = IndexBlock::new(self.block(handle, BlockType::Index)?);
        Ok(block.iter().map(|item| item.materialize(block.as_slice())).collect())
    }

    fn block(self, handle: BlockHandle, expected: BlockType) -> Result<Block> {
        match Block::from_file(self.file, handle, CompressionType::None) {
            Ok(block) if block.header.block_type == expected => Ok(block),
            Ok(_) => Err(read_error(self.path, io::Error::other("a block has the wrong type").into())),
            Err(error) => Err(read_error(self.path, error)),
        }
    }

    fn header(self, offset: u64) -> Result<Header> {
        let mut bytes = [0; HEADER_LEN];
        self.file.read_exact_at(&mut bytes, offset).map_err(|error| read_error(self.path, error.into()))?;
        Header::decode_from(&mut &bytes[..]).map_err(|error| read_error(self.path, error))
    }
}

impl Fault {
    /// Keeps the error of a read. It fails only if the error proves nothing about the file.
    fn note<T>(&mut self, read: Result<T>) -> Result<Option<T>> {
        match read {
            Ok(value) => return Ok(Some(value)),
            // This error takes precedence, so that nothing that may become readable is abandoned.
            Err(error @ TableError::Unavailable(_)) => self.0 = Some(error),
            Err(error) if error.is_damage() => _ = self.0.get_or_insert(error),
            Err(error) => return Err(error),
        }
        Ok(None)
    }
}

fn open(path: &Path) -> Result<Arc<fs::File>> {
    fs::File::open(path).map(Arc::new).map_err(|error| TableError::of_read(path.display(), &error))
}

fn handle_of(offset: u64, header: &Header) -> BlockHandle {
    BlockHandle::new(BlockOffset(offset), header.data_length.saturating_add(HEADER_LEN as u32))
}
