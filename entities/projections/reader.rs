//! Reads the changes after a projection's [cursor](Cursor), and keeps unread events from being trimmed.

use std::ops::Bound::{Excluded, Unbounded};

use bytes::Bytes;
use tumen_actors::table::{Table, TableError};
use tumen_core::entities::EntityRecord;
use tumen_core::entities::projections::{CHANGES_LEN_MAX, Change, Cursor, ProjectionInfo, Unread};
use tumen_core::entities::watches::events::{EventId, StoredEvent, collection_of};
use tumen_core::partitions::reject_reason::{BACKLOG_FULL, RejectReason};
use tumen_core::partitions::request::CallError;

use crate::kind::EntityKind;
use crate::kind::effect::Batch;
use crate::scope::EntityScope;
use crate::scope::outgoing::SharedMessages;
use crate::watches::events::last_id;

/// An entity's cursor with the options of its projection.
#[derive(Clone)]
pub(crate) struct Reader {
    pub(crate) id: String,
    pub(crate) info: ProjectionInfo,
    pub(crate) cursor: Cursor,
}

impl Reader {
    /// Returns a reader for each projection that has unread changes of this entity.
    fn all(messages: &SharedMessages, kind: &EntityKind, id: &str) -> Vec<Self> {
        let ledger = messages.effects();
        let reader = |info: &ProjectionInfo| {
            let cursor = Cursor::of(&ledger.first_of(id, info.name)?.sent_message());
            Some(Self { id: id.to_owned(), info: *info, cursor })
        };
        kind.projections.iter().filter_map(reader).collect()
    }

    /// Reads the batch of the attempt with this number.
    pub(crate) fn read_batch(&self, table: &Table, attempt: u32) -> Result<Batch, TableError> {
        let limit = self.cursor.limit_of(attempt, self.info.batch) as usize;
        // Deliver the changes of deleted entities in a batch of their own. Delivering them resets the count of
        // attempts, on which the positions of a new start depend (J2).
        if !self.cursor.held.is_empty() {
            return Ok(Batch { changes: self.read_held(limit), state: None });
        }

        let start = self.cursor.range_of(attempt);
        let batch = self.read_stored(table, start, limit)?;
        // A reset makes the read model forget the entity, so all events must be certain to follow (J7).
        let resets = batch.changes.first().is_some_and(|first| first.change == Change::Reset);
        if resets && !self.can_read_stored(table)? {
            let mut from_state = self.clone();
            from_state.info.from_state = true;
            return from_state.read_stored(table, start, limit);
        }
        Ok(batch)
    }

    /// Returns the next changes of deleted entities. Only another version, which starts over, may leave out their events.
    fn read_held(&self, limit: usize) -> Vec<Unread> {
        let mut changes = Vec::new();
        for store_id in self.cursor.held.split_inclusive(|held| held.version.is_some()) {
            match store_id.last() {
                Some(deletion)
                    if deletion.version.is_some_and(|it| it != self.info.version)
                        && !self.can_read(store_id) =>
                {
                    changes.push(Unread { change: Change::DeletedAfterGap, ..deletion.clone() });
                }
                _ => changes.extend(store_id.iter().take(limit).cloned()),
            }
        }
        changes.truncate(limit);
        changes
    }

    /// Returns whether the program can read the events among these changes.
    pub(super) fn can_read(&self, changes: &[Unread]) -> bool {
        changes.iter().all(|unread| match &unread.change {
            Change::Event(event) => (self.info.can_read)(event),
            _ => true,
        })
    }

    fn can_read_stored(&self, table: &Table) -> Result<bool, TableError> {
        let Some(collection) = table.entity(&self.id)?.as_ref().and_then(collection_of) else {
            return Ok(true);
        };
        for row in table.items(collection, (Excluded(&EventId::key_of(0)), Unbounded), false) {
            if StoredEvent::of(&row?).is_some_and(|event| !(self.info.can_read)(event.body)) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Reads up to `limit` changes of the stored entity. If the projection has to start over, they begin at the position `start`.
    pub(super) fn read_stored(&self, table: &Table, start: u64, limit: usize) -> Result<Batch, TableError> {
        let Cursor { position, after, starts_over, .. } = self.cursor;
        let first = |number, change| Unread { position: start, number, change, version: None };
        // A handler may be logged concurrently, so the record and its events are read atomically.
        let Some((record, table)) = table.entity_with_items(&self.id)? else {
            let deletion = (starts_over || after > 0).then(|| first(0, Change::DeletedAfterGap));
            return Ok(Batch { changes: deletion.into_iter().collect(), state: None });
        };

        let last = last_id(&table, Some(&record))?.number();
        if !starts_over {
            let changes = events_after(&table, &record, after, position, limit)?;
            if !changes.is_empty() || after == last {
                return Ok(Batch { changes, state: None });
            }
        }

        if !self.info.from_state {
            let mut changes = events_after(&table, &record, 0, start, limit)?;
            if !changes.is_empty() {
                changes.insert(0, first(0, Change::Reset));
                changes.truncate(limit);
                return Ok(Batch { changes, state: None });
            }
        }
        Ok(Batch { changes: vec![first(last, Change::State)], state: Some((record, table)) })
    }
}

/// Returns the consecutive events after the event number `after`, which has the given position.
fn events_after(
    table: &Table,
    record: &EntityRecord,
    after: u64,
    position: u64,
    limit: usize,
) -> Result<Vec<Unread>, TableError> {
    let mut changes = Vec::new();
    let Some(collection) = collection_of(record) else { return Ok(changes) };

    let mut len = 0;
    let rows = table.items(collection, (Excluded(&EventId::key_of(after)), Unbounded), false);
    for (nth, row) in (1..).zip(rows.take(limit)) {
        let row = row?;
        let Some(event) = StoredEvent::of(&row).filter(|event| event.id.number() == after + nth) else {
            break;
        };
        let change = Change::Event(Bytes::copy_from_slice(event.body));
        let unread = Unread { position: position + nth, number: after + nth, change, version: None };
        len += unread.counted_len();
        changes.push(unread);
        if len > CHANGES_LEN_MAX {
            break;
        }
    }
    Ok(changes)
}

/// Returns how many events an entity keeps when its handler adds `added`: at least `kept`, and all unread ones (J1).
///
/// # Errors
/// A projection would have too many unread events, or the disk has failed.
pub(crate) async fn count_kept(
    kind: &EntityKind,
    scope: &mut EntityScope,
    stored: Option<&EntityRecord>,
    added: usize,
    mut kept: u32,
) -> Result<u32, CallError> {
    let Some(collection) = stored.and_then(collection_of) else { return Ok(kept) };
    for Reader { id, info, cursor } in Reader::all(&scope.outgoing.messages, kind, &scope.id) {
        let stored = stored.cloned();
        let read = move |table: &Table| -> Result<u64, TableError> {
            // If the next event is gone, the projection gets the state instead, and needs no later events.
            let has_next = table.item(collection, &EventId::key_of(cursor.after + 1))?.is_some();
            let reads_events = has_next && !(cursor.starts_over && info.from_state);
            Ok(if reads_events { last_id(table, stored.as_ref())?.number() - cursor.after } else { 0 })
        };

        let unread = scope.table.fetch(read).await?;
        let needed = u32::try_from(unread + added as u64).unwrap_or(u32::MAX);
        if unread > 0 && needed > info.max_unread {
            scope.outgoing.messages.effects().set_full(&id, info.name);
            return Err(too_much_unread(&id, info.name));
        }
        kept = kept.max(needed);
    }
    Ok(kept)
}

/// Brings the unread events of an entity that is being deleted into the caches, because its worker copies them.
pub(crate) async fn prefetch(kind: &EntityKind, scope: &mut EntityScope) {
    let readers = Reader::all(&scope.outgoing.messages, kind, &scope.id);
    let read = move |table: &Table| readers.iter().for_each(|it| drop(it.read_stored(table, 0, usize::MAX)));
    scope.table.fetch(read).await;
}

pub(super) fn too_much_unread(id: &str, name: &str) -> CallError {
    RejectReason::BacklogFull.error(format!(
        "{BACKLOG_FULL}: {name} has too many unread changes of {id:?} or of its partition; nothing changed; retry later, and see `tumen effects list`"
    ))
}
