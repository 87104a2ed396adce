//! Detects stores that went back in time, by comparing them with what other nodes remember.
//!
//! ```text
//!  a store's file: store id · boot id · number of writes ─ sent while the node runs ─▶ KnownStores of every other node
//!  the node restarts ─ greets ─▶ peers send their memory ─ newer than its file ─▶ it sets its votes aside and restarts
//! ```
//!
//! A data directory that was replaced by an older copy of itself, for example from a volume snapshot, looks intact. But it
//! lacks the votes and acknowledgements that its node gave since, and other nodes rely on those. The boot id alone does not
//! reveal this: a snapshot of a running node has the present one.

use crate::SortedMap;
use crate::ids::{Boot, Life};
use crate::storage::StoreMark;

/// Maximum number of stores that a node remembers. It keeps those whose nodes started last.
const STORES_MAX: usize = 1024;

/// The greatest mark received for each store.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KnownStores(SortedMap<Life, StoreMark>);

impl KnownStores {
    /// Records the progress that a node reports for its store. Returns whether the mark is new.
    pub fn record(&mut self, mark: StoreMark) -> bool {
        if self.0.get(&mark.store_id).is_some_and(|known| *known >= mark) {
            return false;
        }
        self.0.insert(mark.store_id, mark);
        if self.0.len() > STORES_MAX
            && let Some(oldest) =
                self.0.values().min_by_key(|known| (known.boot, known.store_id)).map(|known| known.store_id)
        {
            self.0.remove(&oldest);
        }
        true
    }

    /// All remembered marks.
    pub fn marks(&self) -> impl Iterator<Item = StoreMark> {
        self.0.values().copied()
    }
}

/// Returns whether `remembered` proves that a store has lost writes. `found` is the mark in its file when this `boot` of its
/// node opened it. Marks of this boot itself prove nothing.
pub fn is_rolled_back(found: StoreMark, boot: Boot, remembered: StoreMark) -> bool {
    remembered.store_id == found.store_id && remembered.boot != boot && remembered > found
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mark(store_id: u64, boot: u64, writes: u64) -> StoreMark {
        StoreMark { store_id: Life(store_id), boot: Boot(boot), writes }
    }

    #[test]
    fn the_greatest_mark_of_each_store_is_remembered() {
        let mut memory = KnownStores::default();
        assert!(memory.record(mark(1, 5, 10)));
        assert!(!memory.record(mark(1, 5, 9)) && !memory.record(mark(1, 4, 99)));
        assert!(memory.record(mark(1, 6, 1)));
        assert_eq!(memory.marks().collect::<Vec<_>>(), [mark(1, 6, 1)]);
        for store_id in 0..2 * STORES_MAX as u64 {
            memory.record(mark(store_id + 2, store_id, 1));
        }
        assert_eq!(memory.marks().count(), STORES_MAX);
        assert!(memory.marks().all(|mark| mark.boot.0 >= STORES_MAX as u64));
    }

    #[test]
    fn a_store_is_rolled_back_if_another_node_remembers_more_than_its_file_has() {
        // The file was last written by run 5, ten times, and is opened by run 7.
        let found = mark(1, 5, 10);
        let boot = Boot(7);
        for remembered in [mark(1, 5, 11), mark(1, 6, 0)] {
            assert!(is_rolled_back(found, boot, remembered), "{remembered:?}");
        }
        for remembered in [mark(1, 5, 10), mark(1, 4, 99), mark(1, 7, 1), mark(2, 6, 99)] {
            assert!(!is_rolled_back(found, boot, remembered), "{remembered:?}");
        }
    }
}
