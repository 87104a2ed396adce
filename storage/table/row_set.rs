//! Rows of one type. Lookups use a hash table, which touches less memory than a tree.

use std::borrow::Borrow;
use std::collections::BTreeSet;
use std::hash::Hash;
use std::ops::Bound;
use std::sync::OnceLock;

use indexmap::{Equivalent, IndexSet};
use smallvec::SmallVec;
use tumen_base::cache_hint::will_use;
use tumen_core::entities::EntityRecord;
use tumen_core::table::Row;

/// Memory of a row besides its bytes.
pub(super) const ROW_OVERHEAD: usize = 56;

/// The usual batch of lookups needs no allocation.
type Batch<T> = SmallVec<T, 64>;

/// A row: it borrows as its key, and `as_ref` returns all its bytes.
pub(super) trait AnyRow: Borrow<[u8]> + AsRef<[u8]> + Clone + Hash + Ord {
    fn is_deletion(&self) -> bool;

    fn key(&self) -> &[u8] {
        self.borrow()
    }

    /// Its length in a state snapshot, in bytes.
    fn stored_len(&self) -> usize {
        4 + self.as_ref().len()
    }

    /// True if both are the same write, and not only of the same key.
    fn is(&self, other: &Self) -> bool {
        std::ptr::eq(self.as_ref(), other.as_ref())
    }
}

impl AnyRow for Row {
    fn is_deletion(&self) -> bool {
        Self::is_deletion(self)
    }
}

impl AnyRow for EntityRecord {
    fn is_deletion(&self) -> bool {
        Self::is_deletion(self)
    }
}

#[derive(Clone)]
pub(super) struct RowSet<R> {
    /// A deletion moves the last row into its place, so a cursor that counts down misses none.
    rows: IndexSet<R, foldhash::fast::RandomState>,
    /// The same rows from the first scan on. A tree costs each change about twenty memory accesses.
    sorted: OnceLock<BTreeSet<R>>,
    stored_len: usize,
    /// The deletions that hide rows in files. They are apart, so that no scan has to pass them.
    deleted: Deletions<R>,
}

impl<R> Default for RowSet<R> {
    fn default() -> Self {
        Self {
            rows: IndexSet::default(),
            sorted: OnceLock::new(),
            stored_len: 0,
            deleted: Deletions::default(),
        }
    }
}

impl<R: AnyRow> RowSet<R> {
    /// Stores or deletes a row, and returns the previous one. `has_files` is true if the key may have an older row
    /// elsewhere.
    pub(super) fn apply(&mut self, row: R, has_files: bool) -> Option<R> {
        if has_files {
            self.deleted.apply(&row);
        }
        let previous = if row.is_deletion() {
            self.sorted.get_mut().map(|sorted| sorted.remove(row.key()));
            let previous = self.rows.swap_take(row.key());
            // This frees the memory of deleted rows. The distance between the two factors keeps the set from resizing all the
            // time.
            if self.rows.capacity() > 8 * self.rows.len().max(16) {
                self.rows.shrink_to(2 * self.rows.len());
            }
            previous
        } else {
            self.sorted.get_mut().map(|sorted| sorted.replace(row.clone()));
            self.stored_len += row.stored_len();
            self.rows.replace(row)
        };
        self.stored_len -= previous.as_ref().map_or(0, R::stored_len);
        previous
    }

    #[inline]
    pub(super) fn get(&self, key: &[u8]) -> Option<&R> {
        self.rows.get(key)
    }

    /// Lets the processor load the rows of these keys.
    pub(super) fn warm_up(&self, keys: &[&[u8]]) {
        // Each pass needs what the previous pass loads. Within a pass the loads overlap, because no branch has to wait
        // for them.
        let indexes: Batch<usize> =
            keys.iter().filter_map(|key| self.rows.get_index_of(&SameHash(key))).collect();
        let rows: Batch<&[u8]> = indexes.iter().map(|index| self.rows[*index].as_ref()).collect();
        rows.iter().copied().for_each(will_use);
    }

    /// The row of a key, or its deletion.
    #[inline]
    pub(super) fn find(&self, key: &[u8]) -> Option<&R> {
        self.rows.get(key).or_else(|| self.deleted.rows.get(key))
    }

    /// Estimate of its memory in bytes.
    pub(super) fn memory_len(&self) -> usize {
        self.stored_len + ROW_OVERHEAD * self.len() + self.deleted.memory_len
    }

    /// All rows and deletions, in no particular order.
    pub(super) fn writes(&self) -> impl Iterator<Item = &R> {
        self.rows.iter().chain(&self.deleted.rows)
    }

    pub(super) fn len(&self) -> usize {
        self.rows.len()
    }

    /// The row at this place, in no particular order.
    pub(super) fn at(&self, index: usize) -> Option<&R> {
        self.rows.get_index(index)
    }

    pub(super) const fn stored_len(&self) -> usize {
        self.stored_len
    }

    /// The rows from this key on, in order.
    pub(super) fn from<'a>(&'a self, start: Bound<&[u8]>) -> impl Iterator<Item = &'a R> + use<'a, R> {
        let sorted = self.sorted.get_or_init(|| self.rows.iter().cloned().collect());
        sorted.range::<[u8], _>((start, Bound::Unbounded))
    }

    /// All rows and deletions in order, without keeping a tree.
    pub(super) fn to_sorted(&self) -> Vec<&R> {
        sorted(self.writes().collect())
    }
}

/// Finds the row that a lookup of this key would compare first. That is almost always the key's own.
#[derive(Hash)]
struct SameHash<'a>(&'a [u8]);

impl<R: AnyRow> Equivalent<R> for SameHash<'_> {
    fn equivalent(&self, _: &R) -> bool {
        true
    }
}

/// Sorts by the first bytes in which the keys differ, so that few comparisons have to fetch the rows from memory.
fn sorted<R: AnyRow>(rows: Vec<&R>) -> Vec<&R> {
    let first = rows.first().map_or(&[][..], |row| row.key());
    let common = rows.iter().fold(first.len(), |common, row| {
        first[..common].iter().zip(row.key()).take_while(|(ours, theirs)| ours == theirs).count()
    });
    let head = |row: &R| {
        let mut bytes = [0; 8];
        bytes.iter_mut().zip(&row.key()[common..]).for_each(|(into, byte)| *into = *byte);
        u64::from_be_bytes(bytes)
    };
    let mut rows: Vec<_> = rows.into_iter().map(|row| (head(row), row)).collect();
    rows.sort_unstable();
    rows.into_iter().map(|(_, row)| row).collect()
}

/// The keys whose last write is a deletion.
#[derive(Clone)]
pub(super) struct Deletions<R> {
    pub(super) rows: foldhash::HashSet<R>,
    /// Estimate of their memory in bytes.
    pub(super) memory_len: usize,
}

impl<R> Default for Deletions<R> {
    fn default() -> Self {
        Self { rows: foldhash::HashSet::default(), memory_len: 0 }
    }
}

impl<R: AnyRow> Deletions<R> {
    #[inline]
    pub(super) fn apply(&mut self, row: &R) {
        if row.is_deletion() {
            if self.rows.insert(row.clone()) {
                self.memory_len += row.stored_len() + ROW_OVERHEAD;
            }
        } else if !self.rows.is_empty()
            && let Some(previous) = self.rows.take(row.key())
        {
            self.memory_len -= previous.stored_len() + ROW_OVERHEAD;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_are_sorted_by_their_whole_keys() {
        let ends: [&[u8]; 8] = [b"b", b"", b"\0\0", b"12345678b", b"\0", b"12345678", b"\xff", b"12345678a"];
        for prefix in [&b""[..], b"a long common prefix"] {
            let rows = ends.map(|end| Row::put(&[prefix, end].concat(), &[]));
            let mut expected: Vec<_> = rows.iter().map(Row::key).collect();
            expected.sort_unstable();
            assert_eq!(sorted(rows.iter().collect()).into_iter().map(Row::key).collect::<Vec<_>>(), expected);
        }
        assert!(sorted::<Row>(Vec::new()).is_empty());
    }
}
