//! The writes of a primary that are logged and not yet applied. Deletions stay here as rows, to hide the committed ones.

use std::collections::{BTreeSet, VecDeque};

use tumen_core::entities::EntityRecord;
use tumen_core::partitions::identity::LogPosition;
use tumen_core::partitions::session::key_rows::clock_time_in;
use tumen_core::table::{CollectionId, Part, Row, Write};

use super::reminders::ReminderIndex;
use super::row_set::AnyRow;
use super::rows::Rows;

/// Number of writes for which an idle overlay keeps its memory. Every primary has an overlay, and each would keep the memory of
/// its largest burst.
const KEPT_CAPACITY: usize = 256;

#[derive(Clone, Default)]
pub(super) struct Overlay {
    /// Rises whenever an overlay is created or discarded.
    pub(super) number: u64,
    /// In the order of the log.
    writes: VecDeque<(LogPosition, Write)>,
    /// Their length in bytes, by [`Part`].
    lens: [usize; 3],
    // The newest write of each key.
    pub(super) entities: foldhash::HashSet<EntityRecord>,
    pub(super) reminders: ReminderIndex,
    pub(super) collections: foldhash::HashMap<CollectionId, LoggedItems>,
    pub(super) values: foldhash::HashSet<Row>,
    pub(super) runtime: foldhash::HashSet<Row>,
    /// Newest version of the key-value store.
    pub(super) version: u64,
    /// Newest time of the idempotency keys' clock.
    pub(super) key_time: u64,
}

#[derive(Clone, Default)]
pub(super) struct LoggedItems {
    /// Number of writes that delete all items. While there is one, the committed items are hidden.
    pub(super) clears: usize,
    /// The writes after the last of them.
    pub(super) items: BTreeSet<Row>,
}

impl Overlay {
    /// An empty overlay with the next number.
    pub(super) fn next(&self, rows: &Rows) -> Self {
        Self { number: self.number + 1, version: rows.version(), key_time: rows.keys.time, ..Self::default() }
    }

    /// An overlay with the same number that has only these collections.
    pub(super) fn with_only(&self, ids: impl Iterator<Item = CollectionId>) -> Self {
        let collections = ids.filter_map(|id| Some((id, self.collections.get(&id)?.clone()))).collect();
        Self { number: self.number, collections, ..Self::default() }
    }

    #[inline]
    pub(super) fn push(&mut self, position: LogPosition, write: Write) {
        match &write {
            Write::Entity(record) => {
                self.entities
                    .replace(record.clone())
                    .iter()
                    .for_each(|previous| self.reminders.remove(previous));
                self.reminders.insert(record);
            }
            Write::Item(id, item) => {
                drop(self.collections.entry(*id).or_default().items.replace(item.clone()));
            }
            Write::Clear(id) => {
                let logged = self.collections.entry(*id).or_default();
                *logged = LoggedItems { clears: logged.clears + 1, items: BTreeSet::new() };
            }
            Write::Value(row) => drop(self.values.replace(row.clone())),
            Write::Runtime(row) => {
                self.key_time = self.key_time.max(clock_time_in(row));
                self.runtime.replace(row.clone());
            }
        }
        let (part, len) = part_and_len(&write);
        self.lens[part as usize] += len;
        self.writes.push_back((position, write));
    }

    /// Position of the oldest write.
    #[inline]
    pub(super) fn first_position(&self) -> Option<LogPosition> {
        self.writes.front().map(|(position, _)| *position)
    }

    /// Takes out the oldest write. Its key stays if a later write has it too.
    #[inline]
    pub(super) fn pop(&mut self) -> Option<Write> {
        let (_, write) = self.writes.pop_front()?;
        match &write {
            Write::Entity(record) if remove(&mut self.entities, record) => self.reminders.remove(record),
            Write::Entity(_) => {}
            Write::Item(id, item) => self.change_items(*id, |logged| {
                if logged.items.get(item).is_some_and(|newest| newest.is(item)) {
                    logged.items.remove(item);
                }
            }),
            Write::Clear(id) => self.change_items(*id, |logged| logged.clears -= 1),
            Write::Value(row) => drop(remove(&mut self.values, row)),
            Write::Runtime(row) => drop(remove(&mut self.runtime, row)),
        }
        let (part, len) = part_and_len(&write);
        self.lens[part as usize] -= len;
        if self.writes.is_empty() && self.writes.capacity() > KEPT_CAPACITY {
            *self = Self {
                number: self.number,
                version: self.version,
                key_time: self.key_time,
                ..Self::default()
            };
        }
        Some(write)
    }

    fn change_items(&mut self, id: CollectionId, change: impl FnOnce(&mut LoggedItems)) {
        let Some(logged) = self.collections.get_mut(&id) else { return };
        change(logged);
        if logged.clears == 0 && logged.items.is_empty() {
            self.collections.remove(&id);
        }
    }

    pub(super) const fn stored_len(&self, part: Part) -> usize {
        self.lens[part as usize]
    }
}

/// Removes a write if it is the newest of its key.
fn remove<R: AnyRow>(newest: &mut foldhash::HashSet<R>, row: &R) -> bool {
    let Some(found) = newest.take(row.key()) else { return false };
    found.is(row) || !newest.insert(found)
}

fn part_and_len(write: &Write) -> (Part, usize) {
    match write {
        Write::Entity(record) => (Part::Entities, record.stored_len()),
        Write::Item(_, item) => (Part::Entities, item.stored_len()),
        Write::Clear(_) => (Part::Entities, 0),
        Write::Value(row) => (Part::Values, row.stored_len()),
        Write::Runtime(row) => (Part::Runtime, row.stored_len()),
    }
}
