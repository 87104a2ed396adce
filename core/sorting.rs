//! Sorts, and builds ordered collections, with little generic code.
//!
//! The standard library's sort is compiled anew for each closure, and each copy adds over 100 kB to a user's debug
//! program. `collect` hides such a sort: one for each call that builds a `BTreeMap`, and one for each type of
//! `BTreeSet`.
//!
//! These methods are slower. Code that runs for each message or row, or for each partition or name in a failover, uses
//! those of the standard library.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};

/// Builds ordered collections by insertion, which needs no sort.
pub trait CollectOrdered: Iterator + Sized {
    /// Collects pairs into a map. If a key occurs twice, its last value remains, as with `collect`.
    fn collect_map<K: Ord, V>(self) -> BTreeMap<K, V>
    where
        Self: Iterator<Item = (K, V)>,
    {
        let mut map = BTreeMap::new();
        for (key, value) in self {
            map.insert(key, value);
        }
        map
    }

    /// Collects the items into a set.
    fn collect_set(self) -> BTreeSet<Self::Item>
    where
        Self::Item: Ord,
    {
        let mut set = BTreeSet::new();
        for item in self {
            set.insert(item);
        }
        set
    }
}

impl<I: Iterator> CollectOrdered for I {}

/// Stable sorts that share one compiled copy of the algorithm.
pub trait SharedSort<T> {
    /// Has the same result as [`slice::sort_by`].
    fn shared_sort_by(&mut self, compare: impl FnMut(&T, &T) -> Ordering);

    /// Has the same result as [`slice::sort_by_key`].
    fn shared_sort_by_key<K: Ord>(&mut self, key: impl FnMut(&T) -> K);

    /// Computes each key only once, like [`slice::sort_by_cached_key`].
    fn shared_sort_by_cached_key<K: Ord>(&mut self, key: impl FnMut(&T) -> K);
}

impl<T> SharedSort<T> for [T] {
    fn shared_sort_by(&mut self, mut compare: impl FnMut(&T, &T) -> Ordering) {
        let sources = sorted_indices(self.len(), &mut |a, b| compare(&self[a], &self[b]));
        permute(sources, &mut |a, b| self.swap(a, b));
    }

    fn shared_sort_by_key<K: Ord>(&mut self, mut key: impl FnMut(&T) -> K) {
        self.shared_sort_by(|a, b| key(a).cmp(&key(b)));
    }

    fn shared_sort_by_cached_key<K: Ord>(&mut self, mut key: impl FnMut(&T) -> K) {
        let mut keys = Vec::with_capacity(self.len());
        for item in self.iter() {
            keys.push(key(item));
        }
        let sources = sorted_indices(keys.len(), &mut |a, b| keys[a].cmp(&keys[b]));
        permute(sources, &mut |a, b| self.swap(a, b));
    }
}

fn sorted_indices(len: usize, compare: &mut dyn FnMut(usize, usize) -> Ordering) -> Vec<usize> {
    let mut indices: Vec<usize> = (0..len).collect();
    indices.sort_by(|a, b| compare(*a, *b));
    indices
}

/// Moves the item at `sources[at]` to `at`, for each index, one cycle of the permutation at a time.
fn permute(mut sources: Vec<usize>, swap: &mut dyn FnMut(usize, usize)) {
    for start in 0..sources.len() {
        let mut at = start;
        loop {
            // A finished index becomes its own source, so that no cycle is followed twice.
            let source = std::mem::replace(&mut sources[at], at);
            if source == start {
                break;
            }
            swap(at, source);
            at = source;
        }
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::SmallRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    /// Lists of each length below 200. Keys repeat, and the values tell equal keys apart.
    fn lists() -> impl Iterator<Item = Vec<(u8, usize)>> {
        let mut rng = SmallRng::seed_from_u64(7);
        (0..200).map(move |len| (0..len).map(|at| (rng.random_range(0..30), at)).collect())
    }

    #[test]
    fn sorts_equal_the_standard_stable_sort() {
        for list in lists() {
            let mut expected = list.clone();
            expected.sort_by_key(|(key, _)| *key);

            let mut by_comparison = list.clone();
            by_comparison.shared_sort_by(|a, b| a.0.cmp(&b.0));
            assert_eq!(by_comparison, expected);

            let mut by_key = list.clone();
            by_key.shared_sort_by_key(|(key, _)| *key);
            assert_eq!(by_key, expected);

            let mut by_cached_key = list;
            by_cached_key.shared_sort_by_cached_key(|(key, _)| *key);
            assert_eq!(by_cached_key, expected);
        }
    }

    #[test]
    fn maps_and_sets_equal_those_of_collect() {
        for list in lists() {
            let pairs = || list.iter().copied();
            assert_eq!(pairs().collect_map(), pairs().collect::<BTreeMap<_, _>>());

            let keys = || pairs().map(|(key, _)| key);
            assert_eq!(keys().collect_set(), keys().collect::<BTreeSet<_>>());
        }
    }
}
