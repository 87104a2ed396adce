//! A node-wide cache of decoded entity states for queries, for the kinds that opt in.
//!
//! A cached state is used only if the query's record has the same bytes from which the state was decoded. So writes,
//! failovers and restores never have to invalidate the cache, and a query never sees anything that isn't in its own
//! record.

use std::any::Any;
use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use foldhash::fast::FixedState;
use quick_cache::sync::{Cache, DefaultLifecycle};
use quick_cache::{OptionsBuilder, Weighter};
use tumen_actors::clock::random_u64;
use tumen_core::entities::EntityRecord;

/// Memory of a copy besides its record and its state, in bytes.
const ENTRY_LEN: u64 = 256;
/// The cache remembers as many evicted ids as if each copy had this many bytes.
const TYPICAL_LEN: u64 = 16 << 10;

/// The state of an entity as an object.
type DecodedState = Arc<dyn Any + Send + Sync>;

/// The decoded states that a node keeps for queries.
#[derive(Default)]
pub struct DecodedStates {
    len_max: AtomicU64,
    /// Created lazily, because most programs never use the cache.
    copies: OnceLock<Cache<String, Kept, ByLength, FixedState>>,
}

#[derive(Clone)]
struct Kept {
    record: EntityRecord,
    state: DecodedState,
}

#[derive(Clone)]
struct ByLength;

impl DecodedStates {
    /// Sets the memory for all copies, in bytes, before the first query.
    pub(crate) fn set_len_max(&self, len_max: u64) {
        self.len_max.store(len_max, Ordering::Relaxed);
    }

    /// Estimate of the memory of all copies, in bytes.
    #[inline]
    pub(crate) fn len(&self) -> u64 {
        self.copies.get().map_or(0, Cache::weight)
    }

    /// Returns the copy of this record's state, if there is one.
    pub fn get(&self, record: &EntityRecord) -> Option<DecodedState> {
        let kept = self.copies.get()?.get(record.id())?;
        let is_same = std::ptr::eq(kept.record.as_bytes(), record.as_bytes())
            || (kept.record.version() == record.version() && kept.record.state() == record.state());
        is_same.then_some(kept.state)
    }

    /// Caches the state that was decoded from this record, and evicts the least used states if necessary.
    pub fn keep(&self, record: &EntityRecord, state: DecodedState) {
        let copies = self.copies.get_or_init(|| new_cache(self.len_max.load(Ordering::Relaxed)));
        copies.insert(record.id().to_owned(), Kept { record: record.clone(), state });
    }

    /// Drops the copy of an entity.
    pub fn remove(&self, id: &str) {
        if let Some(copies) = self.copies.get() {
            copies.remove(id);
        }
    }
}

fn new_cache(len_max: u64) -> Cache<String, Kept, ByLength, FixedState> {
    let mut options = OptionsBuilder::new();
    // Use a single shard, because each cached state must fit into one shard.
    options.shards(1).weight_capacity(len_max).estimated_items_capacity((len_max / TYPICAL_LEN) as usize);
    let options = options.build().expect("both capacities are set");
    // A simulation evicts the same copies in each run.
    Cache::with_options(options, ByLength, FixedState::with_seed(random_u64()), DefaultLifecycle::default())
}

impl Weighter<String, Kept> for ByLength {
    /// As with an active entity, the object takes about as much memory as its record.
    fn weight(&self, _: &String, kept: &Kept) -> u64 {
        ENTRY_LEN + 2 * kept.record.as_bytes().len() as u64
    }
}

impl fmt::Debug for DecodedStates {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DecodedStates").field("len", &self.len()).finish()
    }
}
