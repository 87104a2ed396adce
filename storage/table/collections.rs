//! The items of collections in memory.

use std::collections::BTreeSet;
use std::sync::Arc;

use tumen_core::entities::messages::{MARKS, MessageLocation};
use tumen_core::table::{CollectionId, Row, collections};

use super::row_set::{AnyRow, Deletions, ROW_OVERHEAD};

/// A deleted collection with more items is freed on another thread. The caller holds the table's lock.
const FREED_AT_ONCE: usize = 1024;
/// Length of a collection in a state snapshot without its items, in bytes.
const COLLECTION_LEN: usize = 21;
/// Memory of a collection without its items, in bytes.
const COLLECTION_OVERHEAD: usize = 320;

/// Returns whether a collection stays in memory and in the state snapshot. Messages leave such collections within
/// moments, their primary has them in memory anyway, and a deletion in a file would outlast them by far.
#[inline]
pub(super) fn is_resident(id: CollectionId) -> bool {
    [MessageLocation::OUTBOX, MessageLocation::INBOX, MARKS].contains(&id)
}

#[derive(Clone, Default)]
pub(super) struct Collections {
    /// A copy of a table shares each one until it changes.
    pub(super) by_id: foldhash::HashMap<CollectionId, Arc<Collection>>,
    /// Length of all items in bytes.
    pub(super) items_len: usize,
    items_memory_len: usize,
}

#[derive(Clone, Default)]
pub(super) struct Collection {
    pub(super) items: BTreeSet<Row>,
    pub(super) stored_len: usize,
    /// The deletions that hide items in files.
    pub(super) deleted: Deletions<Row>,
    /// Number of those that found no item here.
    pub(super) deleted_elsewhere: usize,
    /// True if it hides all items in files.
    pub(super) is_cleared: bool,
}

impl Collection {
    /// The item of a key, or its deletion.
    pub(super) fn find(&self, key: &[u8]) -> Option<&Row> {
        self.items.get(key).or_else(|| self.deleted.rows.get(key))
    }

    /// All items and deletions in order.
    pub(super) fn to_sorted(&self) -> Vec<&Row> {
        let mut rows: Vec<_> = self.items.iter().chain(&self.deleted.rows).collect();
        rows.sort();
        rows
    }

    fn memory_len(&self) -> usize {
        self.stored_len + ROW_OVERHEAD * self.items.len() + self.deleted.memory_len
    }
}

impl Collections {
    /// Stores or deletes an item, and returns the growth in bytes. `has_files`: it may have an older row elsewhere.
    pub(super) fn apply(&mut self, id: CollectionId, item: Row, has_files: bool) -> i64 {
        let collection = Arc::make_mut(self.by_id.entry(id).or_default());
        let memory_len = collection.memory_len();
        if has_files {
            collection.deleted.apply(&item);
        }
        let (added, previous) = match item.is_deletion() {
            true => (0, collection.items.take(&item)),
            false => (item.stored_len(), collection.items.replace(item)),
        };
        let removed = previous.as_ref().map_or(0, Row::stored_len);
        collection.deleted_elsewhere += usize::from(added == 0 && removed == 0);
        collection.stored_len = collection.stored_len + added - removed;
        self.items_len = self.items_len + added - removed;
        self.items_memory_len = self.items_memory_len + collection.memory_len() - memory_len;
        if collection.items.is_empty() && !has_files {
            self.by_id.remove(&id);
        }
        added as i64 - removed as i64
    }

    /// Deletes all items, and returns the growth in bytes.
    pub(super) fn clear(&mut self, id: CollectionId, has_files: bool) -> i64 {
        let previous = match has_files {
            true => self.by_id.insert(id, Arc::new(Collection { is_cleared: true, ..Collection::default() })),
            false => self.by_id.remove(&id),
        };
        let Some(previous) = previous else { return 0 };
        let len = previous.stored_len;
        self.items_len -= len;
        self.items_memory_len -= previous.memory_len();
        if previous.items.len() > FREED_AT_ONCE && tokio::runtime::Handle::try_current().is_ok() {
            tumen_base::task::spawn_blocking(move || drop(previous));
        }
        -(len as i64)
    }

    /// Length of one collection's items in bytes.
    pub(super) fn len_of(&self, id: CollectionId) -> usize {
        self.by_id.get(&id).map_or(0, |collection| collection.stored_len)
    }

    /// Length in a state snapshot, in bytes.
    pub(super) fn stored_len(&self) -> usize {
        self.items_len + COLLECTION_LEN * self.by_id.len()
    }

    /// Estimate of its memory in bytes.
    pub(super) fn memory_len(&self) -> usize {
        self.items_memory_len + COLLECTION_OVERHEAD * self.by_id.len()
    }
}

/// Appends collections in the order of their ids, each as one change after its length.
pub(super) fn encode<'a>(all: impl IntoIterator<Item = &'a Collections>, into: &mut Vec<u8>) {
    let mut all: Vec<_> = all.into_iter().flat_map(|collections| &collections.by_id).collect();
    all.sort_unstable_by_key(|(id, _)| **id);
    for (id, collection) in all {
        into.extend(((COLLECTION_LEN - 4 + collection.stored_len) as u32).to_le_bytes());
        collections::put_items(into, *id, &collection.items);
    }
}
