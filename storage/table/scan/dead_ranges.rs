//! Remembers the ranges in which the files have only deleted items, so that scans pass each deletion once.
//!
//! Memory hides a row of the files until the next checkpoint, whatever is written before then. So only a checkpoint can
//! bring a visible row into such a range.

use std::ops::Bound::{Excluded, Included, Unbounded};
use std::sync::Arc;

use tumen_core::table::ranges::successor;
use tumen_core::table::{CollectionId, KeyRange, KeyRanges};

use crate::table::Bounds;
use crate::table::buffer::Buffer;
use crate::table::cell::{self, Cell};
use crate::table::rows::Rows;

/// Number of deleted items in a row that are worth a range. The model of the tests has few keys.
const PASSED_MIN: usize = if cfg!(test) { 1 } else { 16 };
/// Number of ranges of a table. One more replaces them all.
/// Each checkpoint copies and visits all of them under the table's lock.
const RANGES_MAX: usize = 4096;

/// Ranges of cells. Each lies within one collection.
#[derive(Clone, Default)]
pub(in crate::table) struct DeadRanges {
    /// They are valid while the table has this many checkpoints.
    checkpoints: u64,
    ranges: KeyRanges,
}

/// The cells that a scan has read since its last visible item.
pub(super) struct Stretch {
    id: CollectionId,
    /// The cells from that item to the end of the scan.
    rest: KeyRange,
    is_descending: bool,
    /// Number of deleted items in no known range.
    passed: usize,
}

impl DeadRanges {
    /// The ranges after the checkpoint that has written this buffer.
    pub(in crate::table) fn after_checkpoint(&self, written: &Buffer) -> Self {
        let mut ranges = self.ranges.clone();
        for range in self.ranges.as_slice() {
            let Some(id) = cell::collection_of(&range.start) else { continue };
            let Some(collection) = written.collections.by_id.get(&id) else { continue };
            let prefix = cell::items_prefix(id);
            let start = Included(&range.start[prefix.len()..]);
            let end = range.end.strip_prefix(&prefix[..]).map_or(Unbounded, Excluded);
            let mut keys =
                collection.items.range::<[u8], _>((start, end)).map(|it| cell::key(&prefix, it.key()));
            if let Some(first) = keys.next() {
                let end = successor(keys.next_back().as_ref().unwrap_or(&first));
                ranges.remove(&KeyRange { start: first.to_vec(), end });
            }
        }
        Self { checkpoints: self.checkpoints + 1, ranges }
    }

    /// The parts of a scan that it has to read, in its order.
    pub(super) fn parts_to_read(&self, checkpoints: u64, scan: &Stretch) -> Vec<KeyRange> {
        let KeyRange { mut start, end } = scan.rest.clone();
        let all = if checkpoints == self.checkpoints { self.ranges.as_slice() } else { &[] };
        let first = all.partition_point(|dead| dead.end <= start);
        let mut parts = Vec::new();
        for dead in all[first..].iter().take_while(|dead| dead.start < end) {
            parts.push(KeyRange { start, end: dead.start.clone() });
            start = dead.end.clone();
        }
        parts.push(KeyRange { start, end });
        parts.retain(|part| part.start < part.end);
        if scan.is_descending {
            parts.reverse();
        }
        parts
    }

    fn insert(&mut self, checkpoints: u64, range: KeyRange) {
        if checkpoints != self.checkpoints || self.ranges.as_slice().len() >= RANGES_MAX {
            *self = Self { checkpoints, ranges: KeyRanges::default() };
        }
        self.ranges.insert(range);
    }
}

impl Stretch {
    pub(super) fn new(id: CollectionId, (low, high): Bounds<'_>, is_descending: bool) -> Self {
        let prefix = cell::items_prefix(id);
        let start = match low {
            Included(key) => [&prefix[..], key].concat(),
            Excluded(key) => successor(&cell::key(&prefix, key)),
            Unbounded => prefix.to_vec(),
        };
        let end = match high {
            Included(key) => successor(&cell::key(&prefix, key)),
            Excluded(key) => [&prefix[..], key].concat(),
            Unbounded => cell::end_of(&prefix).to_vec(),
        };
        Self { id, rest: KeyRange { start, end }, is_descending, passed: 0 }
    }

    /// Learns from the next cells, which the files had after this many checkpoints. A deletion that is not committed may be
    /// undone, so it doesn't count.
    pub(super) fn handle_read(&mut self, cells: &[Cell], checkpoints: u64, rows: &mut Rows) {
        if rows.stored().is_none_or(|stored| stored.checkpoints != checkpoints) {
            return;
        }
        let prefix_len = cell::items_prefix(self.id).len();
        for cell in cells {
            let is_deleted_in = |buffer: &Arc<Buffer>| {
                let collection = buffer.collections.by_id.get(&self.id);
                collection.is_some_and(|it| it.deleted.rows.contains(&cell.key[prefix_len..]))
            };
            if cell.value.is_none() || rows.buffers().any(is_deleted_in) {
                self.passed += 1;
                continue;
            }
            self.record_until(&cell.key, checkpoints, rows);
            self.passed = 0;
            let edge = if self.is_descending { &mut self.rest.end } else { &mut self.rest.start };
            edge.clear();
            edge.extend_from_slice(&cell.key);
            edge.extend((!self.is_descending).then_some(0));
        }
        // The scan may end here.
        if let Some(last) = cells.last() {
            self.record_until(&last.key, checkpoints, rows);
        }
    }

    /// Records the range before this key, if it is worth that.
    fn record_until(&self, key: &[u8], checkpoints: u64, rows: &mut Rows) {
        if self.passed < PASSED_MIN {
            return;
        }
        let range = match self.is_descending {
            true => KeyRange { start: successor(key), end: self.rest.end.clone() },
            false => KeyRange { start: self.rest.start.clone(), end: key.to_vec() },
        };
        if range.start < range.end {
            Arc::make_mut(rows.dead_ranges.get_or_insert_default()).insert(checkpoints, range);
        }
    }
}
