//! The entities and values that were read from files, or found missing there. All tables of a node share the cache.
//!
//! An entry always equals the files of its table: a checkpoint replaces it while the write buffer still hides it.

use std::hash::BuildHasher;
use std::sync::atomic::{AtomicU64, Ordering};

use foldhash::fast::FixedState;
use quick_cache::sync::{Cache, DefaultLifecycle};
use quick_cache::{OptionsBuilder, Weighter};
use tumen_base::clock;
use tumen_core::entities::EntityRecord;
use tumen_core::table::Row;

use super::row_set::AnyRow;

/// Memory of an entry besides its row, in bytes.
const ENTRY_LEN: u64 = 128;
/// The cache remembers as many evicted keys as if each entry had this many bytes.
const TYPICAL_LEN: u64 = 1024;
const SHARDS: usize = 4;

/// A row, or its deletion if the files don't have it.
#[derive(Clone)]
pub(super) enum Cached {
    Entity(EntityRecord),
    Value(Row),
}

/// A row that the cache can hold.
pub(super) trait Cacheable: AnyRow {
    /// Tag of its cells.
    const TAG: u8;

    fn wrap(self) -> Cached;

    fn unwrap(cached: Cached) -> Option<Self>;
}

/// A table with the type of row, and the hash of the key.
type Key = (u64, u64);

#[derive(Clone)]
struct ByLength;

pub(super) struct RowCache {
    rows: Cache<Key, Cached, ByLength, FixedState>,
    hasher: FixedState,
    last_table: AtomicU64,
}

impl RowCache {
    pub(super) fn new(len_max: u64) -> Self {
        // A simulation evicts the same rows in each run.
        let hasher = FixedState::with_seed(clock::random_u64());
        let mut options = OptionsBuilder::new();
        options
            .shards(SHARDS)
            .weight_capacity(len_max)
            .estimated_items_capacity((len_max / TYPICAL_LEN) as usize);
        let options = options.build().expect("both capacities are set");
        let rows = Cache::with_options(options, ByLength, hasher.clone(), DefaultLifecycle::default());
        Self { rows, hasher, last_table: AtomicU64::new(0) }
    }

    /// Returns a number under which no table has entries.
    pub(super) fn new_table(&self) -> u64 {
        self.last_table.fetch_add(1, Ordering::Relaxed) + 1
    }

    #[inline]
    pub(super) fn get<R: Cacheable>(&self, table: u64, key: &[u8]) -> Option<R> {
        // Entries are found by a hash, which two keys can share.
        R::unwrap(self.rows.get(&self.key::<R>(table, key))?).filter(|row| row.key() == key)
    }

    pub(super) fn insert<R: Cacheable>(&self, table: u64, row: R) {
        self.rows.insert(self.key::<R>(table, row.key()), row.wrap());
    }

    /// Replaces the entry of a row, if there is one.
    pub(super) fn replace<R: Cacheable>(&self, table: u64, row: &R) {
        let key = self.key::<R>(table, row.key());
        if row.is_deletion() || self.rows.replace(key, row.clone().wrap(), true).is_err() {
            self.rows.remove(&key);
        }
    }

    /// Memory of all entries in bytes.
    pub(super) fn len(&self) -> u64 {
        self.rows.weight()
    }

    #[inline]
    fn key<R: Cacheable>(&self, table: u64, key: &[u8]) -> Key {
        (table << 8 | u64::from(R::TAG), self.hasher.hash_one(key))
    }
}

impl Weighter<Key, Cached> for ByLength {
    fn weight(&self, _: &Key, cached: &Cached) -> u64 {
        let bytes = match cached {
            Cached::Entity(record) => record.as_bytes(),
            Cached::Value(row) => row.as_bytes(),
        };
        ENTRY_LEN + bytes.len() as u64
    }
}

impl Cacheable for EntityRecord {
    const TAG: u8 = super::cell::ENTITY;

    fn wrap(self) -> Cached {
        Cached::Entity(self)
    }

    fn unwrap(cached: Cached) -> Option<Self> {
        if let Cached::Entity(record) = cached { Some(record) } else { None }
    }
}

impl Cacheable for Row {
    const TAG: u8 = super::cell::VALUE;

    fn wrap(self) -> Cached {
        Cached::Value(self)
    }

    fn unwrap(cached: Cached) -> Option<Self> {
        if let Cached::Value(row) = cached { Some(row) } else { None }
    }
}
