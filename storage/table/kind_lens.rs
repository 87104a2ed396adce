//! The size of each kind of entity in a table: its records, and the collections that they own.

use std::collections::BTreeMap;
use std::sync::Arc;

use tumen_core::entities::EntityRecord;
use tumen_core::entities::indexes::is_index;
use tumen_core::table::CollectionId;

use super::row_set::AnyRow;

/// The kind under which all indexes count.
pub(super) const INDEXES: &str = "tumen.indexes";

#[derive(Clone, Default)]
pub(super) struct KindLens {
    /// In bytes.
    pub(super) lens: BTreeMap<Arc<str>, u64>,
    /// The kind of each collection's entity. The collections of sent messages have none.
    owners: foldhash::HashMap<CollectionId, Arc<str>>,
}

impl KindLens {
    /// A record replaces another one. `len_of` returns the present length of a collection.
    #[inline]
    pub(super) fn handle_record(
        &mut self,
        previous: Option<&EntityRecord>,
        record: &EntityRecord,
        len_of: impl Fn(CollectionId) -> usize,
    ) {
        let removed = previous.map_or(0, AnyRow::stored_len);
        let added = if record.is_deletion() { 0 } else { record.stored_len() };
        let has_collections = record.has_collections() || previous.is_some_and(EntityRecord::has_collections);
        if removed == added && !has_collections {
            return;
        }
        let kind = record.kind_and_key().0;
        let mut growth = added as i64 - removed as i64;
        for id in previous.into_iter().flat_map(EntityRecord::collections).filter(|id| !record.owns(*id)) {
            growth -= self.owners.remove(&id).map_or(0, |_| len_of(id) as i64);
        }
        for id in record.collections().filter(|id| !previous.is_some_and(|previous| previous.owns(*id))) {
            let owner =
                self.lens.get_key_value(kind).map_or_else(|| kind.into(), |(kind, _)| Arc::clone(kind));
            growth += if self.owners.insert(id, owner).is_none() { len_of(id) as i64 } else { 0 };
        }
        add(&mut self.lens, kind, growth);
    }

    /// Returns whether one of these records owns a collection.
    pub(super) fn is_owned(&self, id: CollectionId) -> bool {
        self.owners.contains_key(&id)
    }

    /// The items of a collection have grown by this many bytes.
    pub(super) fn handle_items(&mut self, id: CollectionId, growth: i64) {
        if let Some(kind) = self.owners.get(&id) {
            add(&mut self.lens, kind, growth);
        } else if is_index(id) {
            add(&mut self.lens, INDEXES, growth);
        }
    }
}

fn add(lens: &mut BTreeMap<Arc<str>, u64>, kind: &str, growth: i64) {
    match lens.get_mut(kind) {
        Some(len) => *len = len.saturating_add_signed(growth),
        None => drop(lens.insert(kind.into(), growth.max(0) as u64)),
    }
}
