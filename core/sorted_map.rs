//! An ordered map with little generic code.
//!
//! The standard library's `BTreeMap` is compiled anew for each pair of key and value, and a node has hundreds of such pairs.
//! This map keeps its entries in short sorted vectors, which need a fraction of that code:
//!
//! ```text
//!  chunks ─▶ [ a b c ] [ f g ] [ k m p q ]      a full chunk splits in two, and an empty one is removed
//! ```
//!
//! A lookup takes logarithmic time. An insertion or a removal moves the entries of one chunk, and now and then the list of
//! chunks. That list has 30,000 items for a million entries, so maps that can grow further stay `BTreeMap`s. So do those of
//! the API, of stored formats, and those that change with each message.

mod entry;
mod iter;
#[cfg(test)]
mod tests;

use std::borrow::Borrow;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::ops::Index;

pub use self::entry::{Entry, OccupiedEntry, VacantEntry};
pub use self::iter::{IntoIter, Iter, IterMut};

/// Maximum number of entries in a chunk.
const CHUNK_LEN_MAX: usize = 64;

/// A map in the order of its keys. Its methods have the meaning of those of [`std::collections::BTreeMap`].
#[derive(Clone)]
pub struct SortedMap<K, V> {
    /// No chunk is empty, and the keys rise within each chunk and from one to the next.
    chunks: Vec<Vec<(K, V)>>,
    len: usize,
}

/// The position of an entry, or the one that it would get.
#[derive(Clone, Copy)]
struct Position {
    chunk: usize,
    at: usize,
}

impl<K, V> SortedMap<K, V> {
    /// Creates an empty map, without allocating.
    pub const fn new() -> Self {
        Self { chunks: Vec::new(), len: 0 }
    }

    /// Inserts an entry, and returns the previous value of its key.
    pub fn insert(&mut self, key: K, value: V) -> Option<V>
    where
        K: Ord,
    {
        match self.find(&key) {
            Ok(place) => Some(std::mem::replace(self.value_at(place), value)),
            Err(place) => {
                self.insert_at(place, key, value);
                None
            }
        }
    }

    /// Returns the place of a key, to read, insert or remove its value.
    pub fn entry(&mut self, key: K) -> Entry<'_, K, V>
    where
        K: Ord,
    {
        match self.find(&key) {
            Ok(place) => Entry::Occupied(OccupiedEntry { map: self, place }),
            Err(place) => Entry::Vacant(VacantEntry { map: self, place, key }),
        }
    }

    /// Returns the value of a key, to change it.
    pub fn get_mut<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<&mut V>
    where
        K: Borrow<Q>,
    {
        let Ok(place) = self.find(key) else { return None };
        Some(self.value_at(place))
    }

    /// Removes an entry, and returns its value.
    pub fn remove<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        let Ok(place) = self.find(key) else { return None };
        Some(self.remove_at(place).1)
    }

    /// Removes the entry with the least key.
    pub fn pop_first(&mut self) -> Option<(K, V)> {
        if self.is_empty() {
            return None;
        }
        Some(self.remove_at(Position { chunk: 0, at: 0 }))
    }

    /// Keeps the entries for which `keep` returns true. It visits them in their order.
    pub fn retain(&mut self, mut keep: impl FnMut(&K, &mut V) -> bool) {
        self.retain_with(&mut keep);
    }

    /// Removes all entries.
    pub fn clear(&mut self) {
        *self = Self::new();
    }

    /// Returns the value of a key.
    pub fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        let Ok(Position { chunk, at }) = self.find(key) else { return None };
        Some(&self.chunks[chunk][at].1)
    }

    /// Returns the stored key and the value of a key.
    pub fn get_key_value<Q: Ord + ?Sized>(&self, key: &Q) -> Option<(&K, &V)>
    where
        K: Borrow<Q>,
    {
        let Ok(Position { chunk, at }) = self.find(key) else { return None };
        let (key, value) = &self.chunks[chunk][at];
        Some((key, value))
    }

    /// Returns whether the map has this key.
    pub fn contains_key<Q: Ord + ?Sized>(&self, key: &Q) -> bool
    where
        K: Borrow<Q>,
    {
        self.find(key).is_ok()
    }

    /// Returns the entry with the least key.
    pub fn first_key_value(&self) -> Option<(&K, &V)> {
        self.iter().next()
    }

    /// Returns the entry with the greatest key.
    pub fn last_key_value(&self) -> Option<(&K, &V)> {
        let (key, value) = self.chunks.last()?.last()?;
        Some((key, value))
    }

    /// Returns the number of entries.
    pub const fn len(&self) -> usize {
        self.len
    }

    /// Returns whether the map has no entries.
    pub const fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Returns the place of the key, or as the error the place at which to insert it.
    fn find<Q: Ord + ?Sized>(&self, key: &Q) -> Result<Position, Position>
    where
        K: Borrow<Q>,
    {
        if self.is_empty() {
            return Err(Position { chunk: 0, at: 0 });
        }

        // The first chunk also takes the keys below its own.
        let later = &self.chunks[1..];
        let chunk = count_leading(later.len(), |chunk| later[chunk][0].0.borrow() <= key);
        let entries = &self.chunks[chunk][..];
        let at = count_leading(entries.len(), |at| entries[at].0.borrow() < key);

        if at < entries.len() && entries[at].0.borrow().cmp(key).is_eq() {
            return Ok(Position { chunk, at });
        }
        Err(Position { chunk, at })
    }

    fn value_at(&mut self, Position { chunk, at }: Position) -> &mut V {
        &mut self.chunks[chunk][at].1
    }

    fn insert_at(&mut self, Position { mut chunk, mut at }: Position, key: K, value: V) -> &mut V {
        const HALF: usize = CHUNK_LEN_MAX / 2;

        if self.is_empty() {
            self.chunks.insert(0, Vec::new());
        } else if self.chunks[chunk].len() == CHUNK_LEN_MAX {
            let upper = self.chunks[chunk].split_off(HALF);
            self.chunks.insert(chunk + 1, upper);
            if at > HALF {
                chunk += 1;
                at -= HALF;
            }
        }

        self.chunks[chunk].insert(at, (key, value));
        self.len += 1;
        self.value_at(Position { chunk, at })
    }

    fn remove_at(&mut self, Position { chunk, at }: Position) -> (K, V) {
        let entries = &mut self.chunks[chunk];
        let entry = entries.remove(at);
        self.len -= 1;

        if entries.is_empty() {
            self.chunks.remove(chunk);
        } else if entries.len() * 8 <= entries.capacity() {
            // Otherwise a map that has lost most of its entries would keep their memory.
            entries.shrink_to_fit();
        }
        entry
    }

    /// Takes no generic closure, so that it is compiled once for each type of map.
    fn retain_with(&mut self, keep: &mut dyn FnMut(&K, &mut V) -> bool) {
        let mut place = Position { chunk: 0, at: 0 };
        while place.chunk < self.chunks.len() {
            let entries = &mut self.chunks[place.chunk];
            if place.at == entries.len() {
                place = Position { chunk: place.chunk + 1, at: 0 };
                continue;
            }

            let (key, value) = &mut entries[place.at];
            if keep(key, value) {
                place.at += 1;
            } else {
                // The next entry moves to this place, also if that removes the chunk.
                self.remove_at(place);
            }
        }
    }
}

/// Returns the number of leading indices below `len` for which the predicate is true. They must precede all other
/// indices.
fn count_leading(len: usize, is_leading: impl Fn(usize) -> bool) -> usize {
    let mut low = 0;
    let mut high = len;
    while low < high {
        let middle = low.midpoint(high);
        if is_leading(middle) {
            low = middle + 1;
        } else {
            high = middle;
        }
    }
    low
}

impl<K, V> Default for SortedMap<K, V> {
    fn default() -> Self {
        Self::new()
    }
}

impl<K: fmt::Debug, V: fmt::Debug> fmt::Debug for SortedMap<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self).finish()
    }
}

/// Equal maps can be divided into different chunks.
impl<K: PartialEq, V: PartialEq> PartialEq for SortedMap<K, V> {
    fn eq(&self, other: &Self) -> bool {
        self.len == other.len && self.iter().eq(other)
    }
}

impl<K: Eq, V: Eq> Eq for SortedMap<K, V> {}

impl<K: Hash, V: Hash> Hash for SortedMap<K, V> {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.len.hash(state);
        for entry in self {
            entry.hash(state);
        }
    }
}

impl<K: Borrow<Q>, Q: Ord + ?Sized, V> Index<&Q> for SortedMap<K, V> {
    type Output = V;

    fn index(&self, key: &Q) -> &V {
        self.get(key).expect("the map has this key")
    }
}

impl<K: Ord, V> Extend<(K, V)> for SortedMap<K, V> {
    fn extend<I: IntoIterator<Item = (K, V)>>(&mut self, entries: I) {
        for (key, value) in entries {
            self.insert(key, value);
        }
    }
}

impl<K: Ord, V, const N: usize> From<[(K, V); N]> for SortedMap<K, V> {
    fn from(entries: [(K, V); N]) -> Self {
        Self::from_iter(entries)
    }
}

impl<K: Ord, V> FromIterator<(K, V)> for SortedMap<K, V> {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(entries: I) -> Self {
        let mut map = Self::new();
        map.extend(entries);
        map
    }
}
