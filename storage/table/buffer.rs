//! The write buffer: the rows that no checkpoint has, with their indexes and counters. Without files it is the whole table.

use std::collections::BTreeMap;
use std::sync::Arc;

use tumen_core::entities::EntityRecord;
use tumen_core::table::{CollectionId, Row, Write};

use super::cell::{self, Cell, Cells};
use super::collections::Collections;
use super::kind_lens::KindLens;
use super::reminders::ReminderIndex;
use super::row_set::RowSet;

/// The write buffer. Its counters don't account for the rows in files that it replaces. The next checkpoint finds those
/// rows.
#[derive(Clone, Default)]
pub(super) struct Buffer {
    pub(super) entities: RowSet<EntityRecord>,
    pub(super) reminders: ReminderIndex,
    /// Number of entities by kind.
    pub(super) counts: BTreeMap<Box<str>, u64>,
    pub(super) collections: Collections,
    pub(super) kind_lens: KindLens,
    pub(super) values: RowSet<Row>,
}

impl Buffer {
    pub(super) fn apply_entity(&mut self, record: &EntityRecord, has_files: bool) {
        let previous = self.entities.apply(record.clone(), has_files);
        previous.iter().for_each(|previous| self.reminders.remove(previous));
        self.reminders.insert(record);
        self.kind_lens.handle_record(previous.as_ref(), record, |id| self.collections.len_of(id));
        if previous.is_some() == record.is_deletion() {
            let kind = record.kind_and_key().0;
            match self.counts.get_mut(kind) {
                Some(count) if record.is_deletion() => *count -= 1,
                Some(count) => *count += 1,
                None => drop(self.counts.insert(kind.into(), 1)),
            }
        }
    }

    pub(super) fn apply_item(&mut self, id: CollectionId, item: Row, has_files: bool) {
        self.kind_lens.handle_items(id, self.collections.apply(id, item, has_files));
    }

    pub(super) fn clear(&mut self, id: CollectionId, has_files: bool) {
        self.kind_lens.handle_items(id, self.collections.clear(id, has_files));
    }

    /// Length of its entities and collections in a state snapshot, in bytes.
    pub(super) fn entities_len(&self) -> usize {
        self.entities.stored_len() + self.collections.stored_len()
    }

    /// Length of its values in a state snapshot, in bytes. The snapshot has longer length prefixes than the rows.
    pub(super) fn values_len(&self) -> usize {
        self.values.stored_len() + VALUE_OVERHEAD * self.values.len()
    }

    /// Estimate of its memory in bytes. It is 0 only without any write.
    pub(super) fn memory_len(&self) -> usize {
        self.entities.memory_len() + self.collections.memory_len() + self.values.memory_len()
    }

    /// Its rows and deletions as writes, in the order of their cells.
    pub(super) fn to_sorted(&self) -> Vec<Write> {
        let mut writes: Vec<_> = self.entities.to_sorted().into_iter().cloned().map(Write::Entity).collect();
        for (id, collection) in self.collections.by_id.iter().collect::<BTreeMap<_, _>>() {
            writes.extend(collection.is_cleared.then_some(Write::Clear(*id)));
            writes.extend(collection.to_sorted().into_iter().map(|item| Write::Item(*id, item.clone())));
        }
        writes.extend(self.values.to_sorted().into_iter().cloned().map(Write::Value));
        writes
    }

    /// Its cells. They are sorted when the first one is taken.
    pub(super) fn cells(self: Arc<Self>) -> Cells {
        Box::new(
            [self]
                .into_iter()
                .flat_map(|buffer| buffer.to_sorted())
                .filter_map(|write| cell_of(&write))
                .map(Ok),
        )
    }
}

/// Number of bytes by which a value is longer in a state snapshot than its row.
pub(super) const VALUE_OVERHEAD: usize = 11;

/// `None`: such rows never reach a file.
pub(super) fn cell_of(write: &Write) -> Option<Cell> {
    match write {
        Write::Entity(record) => Some(Cell::of_entity(record)),
        Write::Clear(id) => Some(Cell::new(&cell::clear_key(*id), None)),
        Write::Item(id, item) => Some(Cell::of_row(&cell::items_prefix(*id), item)),
        Write::Value(row) => Some(Cell::of_row(&[cell::VALUE], row)),
        Write::Runtime(_) => None,
    }
}
