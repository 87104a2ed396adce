//! Ranges of the keys that a table has in its files. Such a key begins with a tag for its kind of row.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::CollectionId;

/// Tag of an entity's record. Its id follows.
pub const ENTITY: u8 = b'e';
/// Tag of an item. Its collection follows.
pub const ITEM: u8 = b'i';
/// Tag of a value of the key-value store. Its key follows.
pub const VALUE: u8 = b'k';
/// Number of bytes of a key that a text shows.
const SHOWN_LEN: usize = 200;

/// The keys from one up to another.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct KeyRange {
    /// The first key.
    pub start: Vec<u8>,
    /// The first key behind the range.
    pub end: Vec<u8>,
}

/// A set of keys, as sorted ranges that don't touch each other.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyRanges(Vec<KeyRange>);

/// The least key that is greater than this one.
pub fn successor(key: &[u8]) -> Vec<u8> {
    [key, &[0]].concat()
}

impl KeyRange {
    /// The keys of all entities, items and values.
    pub fn of_all_rows() -> Self {
        Self { start: vec![ENTITY], end: vec![VALUE + 1] }
    }

    /// The keys that begin with `prefix`. No key begins with the byte 255.
    pub fn with_prefix(prefix: &[u8]) -> Self {
        let end = match prefix.iter().rposition(|byte| *byte < u8::MAX) {
            Some(at) => [&prefix[..at], &[prefix[at] + 1]].concat(),
            None => vec![u8::MAX],
        };
        Self { start: prefix.to_vec(), end }
    }

    /// The keys of a collection.
    pub fn of_collection(id: CollectionId) -> Self {
        Self::with_prefix(&[&[ITEM][..], &id.0].concat())
    }

    /// Returns whether it has this key.
    pub fn contains(&self, key: &[u8]) -> bool {
        *self.start <= *key && *key < *self.end
    }

    /// The keys that both have, if there are any.
    pub fn intersection(&self, other: &Self) -> Option<Self> {
        let start = std::cmp::max(&self.start, &other.start);
        let end = std::cmp::min(&self.end, &other.end);
        (start < end).then(|| Self { start: start.clone(), end: end.clone() })
    }

    /// Returns whether it can have keys of the key-value store.
    pub fn has_values(&self) -> bool {
        self.intersection(&Self::with_prefix(&[VALUE])).is_some()
    }

    /// Returns whether it can have entities.
    pub fn has_entities(&self) -> bool {
        self.intersection(&Self::with_prefix(&[ENTITY])).is_some()
    }

    /// Returns whether it can have items of this collection.
    pub fn has_items_of(&self, id: CollectionId) -> bool {
        self.intersection(&Self::of_collection(id)).is_some()
    }

    /// Describes its rows with one tag, if it can have any.
    fn describe(&self, tag: u8, noun: &str) -> Option<String> {
        let Self { start, end } = self.intersection(&Self::with_prefix(&[tag]))?;
        let from = match &start[1..] {
            [] => String::new(),
            [key @ .., 0] => format!(" after {}", shown(tag, key)),
            key => format!(" from {}", shown(tag, key)),
        };
        let to = match &end[1..] {
            [] => String::new(),
            [key @ .., 0] => format!(" up to {}", shown(tag, key)),
            key => format!(" before {}", shown(tag, key)),
        };
        Some(if from.is_empty() && to.is_empty() {
            format!("any {noun}")
        } else {
            format!("{noun}{from}{to}")
        })
    }
}

fn shown(tag: u8, key: &[u8]) -> String {
    let quoted = |key: &[u8]| match key.split_at_checked(SHOWN_LEN) {
        Some((first, [_, ..])) => format!("\"{}\"...", first.escape_ascii()),
        _ => format!("\"{}\"", key.escape_ascii()),
    };
    if tag != ITEM {
        return quoted(key);
    }
    match key.split_first_chunk() {
        Some((id, [_, item @ ..])) => format!("{} of collection {}", quoted(item), CollectionId(*id)),
        Some((id, [])) => format!("collection {}", CollectionId(*id)),
        None => quoted(key),
    }
}

impl fmt::Display for KeyRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let parts =
            [self.describe(ENTITY, "entities"), self.describe(ITEM, "items"), self.describe(VALUE, "keys")];
        f.write_str(&parts.into_iter().flatten().collect::<Vec<_>>().join(" and "))
    }
}

impl KeyRanges {
    /// Adds the keys of a range.
    pub fn insert(&mut self, mut range: KeyRange) {
        if range.start >= range.end {
            return;
        }
        let first = self.0.partition_point(|own| own.end < range.start);
        let end = self.0.partition_point(|own| own.start <= range.end);
        for touched in self.0.drain(first..end) {
            range = KeyRange { start: range.start.min(touched.start), end: range.end.max(touched.end) };
        }
        self.0.insert(first, range);
    }

    /// Removes the keys of a range.
    pub fn remove(&mut self, range: &KeyRange) {
        if range.start >= range.end {
            return;
        }
        let first = self.0.partition_point(|own| own.end <= range.start);
        let end = self.0.partition_point(|own| own.start < range.end);
        let touched: Vec<_> = self.0.drain(first..end).collect();
        for KeyRange { start, end } in touched {
            self.insert(KeyRange { start, end: range.start.clone() });
            self.insert(KeyRange { start: range.end.clone(), end });
        }
    }

    /// Returns whether it has this key.
    #[inline]
    pub fn contains(&self, key: &[u8]) -> bool {
        self.0.get(self.0.partition_point(|own| *own.end <= *key)).is_some_and(|own| own.contains(key))
    }

    /// Returns whether it has no key.
    pub const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Its ranges, in order.
    pub fn as_slice(&self) -> &[KeyRange] {
        &self.0
    }

    /// Its keys in a range.
    pub fn within(&self, range: &KeyRange) -> Vec<KeyRange> {
        self.0.iter().filter_map(|own| own.intersection(range)).collect()
    }
}

impl Extend<KeyRange> for KeyRanges {
    fn extend<I: IntoIterator<Item = KeyRange>>(&mut self, ranges: I) {
        ranges.into_iter().for_each(|range| self.insert(range));
    }
}
