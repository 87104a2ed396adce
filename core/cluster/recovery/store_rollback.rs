//! Detects stores that went back in time, by comparing them with what other nodes remember.
//!
//! ```text
//!  a store's file: store id · boot id · number of writes ─ sent while the node runs ─▶ KnownStores of every other node
//!  the node restarts ─ greets ─▶ peers send their memory ─ newer than its file ─▶ it sets its votes aside and restarts
//! ```
//!
//! A data directory that was replaced by an older copy of itself, for example from a volume snapshot, looks intact. But
//! it is missing the votes and acknowledgements that its node has given since, and other nodes rely on those. The boot
//! id alone does not reveal this, because a volume snapshot of a running node has the current boot id. So nodes
//! remember each other's *marks*, which state how far a store has progressed.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use crate::SortedMap;
use crate::cluster::placement::snapshot::Snapshot;
use crate::ids::{Boot, NodeBoot, NodeName, StoreId};
use crate::sorting::{CollectOrdered, SharedSort};
use crate::storage::StoreMark;

/// Maximum number of stores that a node remembers.
const STORES_MAX: usize = 1024;

/// The greatest mark received for each store.
///
/// Both this table and a greeting have limited space. The stores on which the cluster relies come first, however long
/// ago their nodes started, and then those whose nodes started last.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KnownStores {
    stores: SortedMap<StoreId, KnownStore>,
    /// The members, and the previous members whose replicas still count.
    needed_nodes: BTreeSet<NodeName>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct KnownStore {
    mark: StoreMark,
    /// The node that runs with this store. `None`: it is unknown, or has another store by now.
    node: Option<NodeName>,
}

impl KnownStores {
    /// Restores the memory from the results of [`Self::marks`] and [`Self::needed_stores`].
    pub fn restored(marks: Vec<StoreMark>, needed: Vec<(StoreId, NodeName)>) -> Self {
        let stores = marks.into_iter().map(|mark| (mark.store_id, KnownStore { mark, node: None }));
        let mut memory = Self { stores: stores.collect(), needed_nodes: BTreeSet::new() };

        for (store_id, node) in needed {
            if let Some(known) = memory.stores.get_mut(&store_id) {
                known.node = Some(node.clone());
                memory.needed_nodes.insert(node);
            }
        }
        memory
    }

    /// Records the progress that a node reports for one of its stores. Returns whether anything is new.
    pub fn record(&mut self, from: &NodeBoot, mark: StoreMark) -> bool {
        let previous = self.stores.get(&mark.store_id);
        if previous.is_some_and(|it| it.mark > mark || (it.mark == mark && it.node.is_some())) {
            return false;
        }

        // A node that keeps returning with a new empty disk must not displace the needed stores.
        if previous.is_none() {
            for (_, known) in self.stores.iter_mut().filter(|(_, known)| known.mark.boot < from.boot) {
                known.node.take_if(|node| *node == from.node);
            }
        }

        self.stores.insert(mark.store_id, KnownStore { mark, node: Some(from.node.clone()) });
        if self.stores.len() > STORES_MAX
            && let Some(last) = self.stores.values().min_by_key(|known| self.rank(known))
        {
            let store_id = last.mark.store_id;
            self.stores.remove(&store_id);
        }
        true
    }

    /// Takes the nodes on which the cluster relies from a snapshot. Returns whether they have changed.
    pub fn handle_snapshot(&mut self, snapshot: &Snapshot) -> bool {
        let mut needed = snapshot.servers().map(|member| member.name().clone()).collect_set();
        for replica in snapshot.partitions().flat_map(|(_, assignment)| &assignment.members) {
            if !needed.contains(&replica.node) {
                needed.insert(replica.node.clone());
            }
        }

        let has_changed = needed != self.needed_nodes;
        self.needed_nodes = needed;
        has_changed
    }

    /// All remembered marks, the most important first.
    pub fn marks(&self) -> Vec<StoreMark> {
        let mut stores: Vec<&KnownStore> = self.stores.values().collect();
        stores.shared_sort_by_cached_key(|known| Reverse(self.rank(known)));
        stores.into_iter().map(|known| known.mark).collect()
    }

    /// The stores on which the cluster relies, each with its node.
    pub fn needed_stores(&self) -> Vec<(StoreId, NodeName)> {
        let needed = self.stores.values().filter(|known| self.is_needed(known));
        needed.filter_map(|known| Some((known.mark.store_id, known.node.clone()?))).collect()
    }

    fn is_needed(&self, known: &KnownStore) -> bool {
        known.node.as_ref().is_some_and(|node| self.needed_nodes.contains(node))
    }

    fn rank(&self, known: &KnownStore) -> (bool, Boot, StoreId) {
        (self.is_needed(known), known.mark.boot, known.mark.store_id)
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
        StoreMark { store_id: StoreId(store_id), boot: Boot(boot), writes }
    }

    #[test]
    fn the_greatest_mark_of_each_store_is_remembered() {
        let mut memory = KnownStores::default();
        let from = NodeBoot::new(NodeName::new("a").unwrap(), Boot::ZERO);
        assert!(memory.record(&from, mark(1, 5, 10)));
        assert!(!memory.record(&from, mark(1, 5, 9)) && !memory.record(&from, mark(1, 4, 99)));
        assert!(memory.record(&from, mark(1, 6, 1)));
        assert_eq!(memory.marks(), [mark(1, 6, 1)]);
        for store_id in 0..2 * STORES_MAX as u64 {
            memory.record(&from, mark(store_id + 2, store_id, 1));
        }
        assert_eq!(memory.marks().len(), STORES_MAX);
        assert!(memory.marks().iter().all(|mark| mark.boot.0 >= STORES_MAX as u64));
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
