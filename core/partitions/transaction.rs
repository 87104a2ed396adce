//! The writes of one handler to its partition's table. Entities and the key-value store both collect them here.

use super::entry::{Changes, KindId};
use super::reject_reason::{invalid, runtime_rejection};
use super::request::CallError;
use crate::table::entities::EntityRecord;
use crate::table::{CollectionId, Part, Payload, Row, collections};

/// Upper bound of the bytes that one handler's message moves add to an entry, excluding the messages themselves.
const MOVES_OVERHEAD: usize = 512;
/// Number of bytes that count as deleted if an entry deletes an entity or items. This lets the entry also send a short
/// message.
const DELETED_LEN: usize = 512;

/// Collects the writes of one log entry, within the limits of the entry and of the partition. Drop it after an error.
#[derive(Debug)]
pub struct Transaction<'a> {
    kind: &'a KindId,
    /// Number of bytes by which the partition may still grow. The transactions of a batch share it, because the table sees
    /// none of them until the batch is logged.
    room: &'a mut usize,
    changes: Changes,
    /// Number of bytes that the writes add, and an estimate of those that they delete.
    added: usize,
    deleted: usize,
}

impl<'a> Transaction<'a> {
    /// Begins the writes of this kind of worker. Their bytes are deducted from `capacity`.
    #[inline]
    pub fn begin(kind: &'a KindId, capacity: &'a mut usize) -> Self {
        Self { kind, room: capacity, changes: Changes::default(), added: 0, deleted: 0 }
    }

    /// Replaces a record, and deletes the collections that it no longer owns.
    #[inline]
    pub fn replace_entity(
        &mut self,
        previous: Option<&EntityRecord>,
        record: &EntityRecord,
    ) -> Result<(), CallError> {
        if previous.is_some_and(|previous| previous.as_bytes() == record.as_bytes()) {
            return Ok(());
        }

        self.clear(previous.into_iter().flat_map(EntityRecord::collections).filter(|id| !record.owns(*id)))?;

        let len = if record.is_deletion() { 0 } else { record.as_bytes().len() };
        let previous_len = previous.map_or(0, |previous| previous.as_bytes().len());
        self.deleted += previous_len.saturating_sub(len);
        if len == 0 && previous_len > 0 {
            self.deleted += DELETED_LEN;
        }

        self.add(Part::Entities, Payload::Entity(record.clone()), len.saturating_sub(previous_len))
    }

    /// Replaces or deletes a key of the key-value store.
    #[inline]
    pub fn replace_value(&mut self, previous: Option<&Row>, row: Row) -> Result<(), CallError> {
        let len = if row.is_deletion() { 0 } else { row.as_bytes().len() };
        let previous_len = previous.map_or(0, |previous| previous.as_bytes().len());
        self.add(Part::Values, Payload::Value(row), len.saturating_sub(previous_len))
    }

    /// Writes items, by which the partition grows by at most `growth` bytes. Without growth they are only deleted.
    pub fn write_items(&mut self, items: Payload, growth: usize) -> Result<(), CallError> {
        if growth == 0 {
            self.deleted += DELETED_LEN;
        }
        self.add(Part::Entities, items, growth)
    }

    /// Deletes all items of these collections.
    pub fn clear(&mut self, ids: impl IntoIterator<Item = CollectionId>) -> Result<(), CallError> {
        collections::clear(ids).map_or(Ok(()), |change| self.write_items(Payload::Encoded(change.into()), 0))
    }

    /// Counts a message of this length that the entry deletes. Call this first, so that the writes may use the freed
    /// space.
    pub const fn count_deleted_message(&mut self, len: usize) {
        self.deleted += len + DELETED_LEN;
        *self.room = self.room.saturating_add(len + DELETED_LEN);
    }

    /// Reserves `growth` bytes for messages, which get their numbers when the entry is logged. No write may follow.
    pub fn reserve(&mut self, growth: usize) -> Result<(), CallError> {
        self.grow(Part::Entities, growth)?;
        if self.changes.has_capacity(growth + MOVES_OVERHEAD) { Ok(()) } else { Err(too_long()) }
    }

    /// True if the transaction adds more than it deletes. A full node rejects only such writes, so that users can still
    /// free space.
    pub const fn needs_room(&self) -> bool {
        self.added > self.deleted
    }

    /// Returns the changes for the log.
    #[inline]
    pub fn finish(self) -> Changes {
        self.changes
    }

    #[inline]
    fn add(&mut self, part: Part, payload: Payload, growth: usize) -> Result<(), CallError> {
        self.grow(part, growth)?;
        self.changes.push_payload(self.kind.clone(), payload).map_err(|_| too_long())
    }

    #[inline]
    fn grow(&mut self, part: Part, growth: usize) -> Result<(), CallError> {
        self.added += growth;
        *self.room = self.room.checked_sub(growth).ok_or_else(|| partition_full(part))?;
        Ok(())
    }
}

/// Other nodes recognise these texts by their beginnings.
#[cold]
fn partition_full(part: Part) -> CallError {
    let reason = match part {
        Part::Values => "the key's partition is full; delete keys",
        Part::Entities | Part::Runtime => {
            "the entities of this partition have reached their largest size, or its table is full; nothing changed; delete entities"
        }
    };
    runtime_rejection(format!("{reason}, or restore a backup into a cluster with more partitions"))
}

fn too_long() -> CallError {
    let reason = "a handler may write at most 8 MiB: state, items, messages and events together; nothing changed; write them \
               in several calls";
    invalid(reason)
}
