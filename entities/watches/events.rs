//! Appends to and reads the [stored events](tumen_core::entities::watches::events) of an entity.

use std::ops::Bound::{Excluded, Unbounded};

use bytes::Bytes;
use tumen_actors::clock::random_u64;
use tumen_actors::table::{Table, TableError};
use tumen_core::entities::EntityRecord;
use tumen_core::entities::watches::events::{EventId, EventPage, StoredEvent, collection_of};
use tumen_core::table::CollectionId;
use tumen_core::table::collections::ItemChanges;

/// Length of a page without its last event, in bytes.
const PAGE_LEN: usize = 256 << 10;
/// Number of old events that a handler deletes beyond as many as it adds. That matters after a deploy that keeps fewer.
const TRIMMED_AT_ONCE: usize = 1024;

/// Id of an entity's last event.
pub(crate) fn last_id(table: &Table, stored: Option<&EntityRecord>) -> Result<EventId, TableError> {
    let last = stored.and_then(collection_of).and_then(|id| {
        // Events are only appended, so the files have no later one.
        let in_memory = table.read().last_item_in_memory(id);
        in_memory.map(Ok).or_else(|| table.items(id, (Unbounded, Unbounded), true).next())
    });
    Ok(last.transpose()?.as_ref().and_then(StoredEvent::of).map_or(EventId::START, |event| event.id))
}

/// Returns the change that appends these events to an entity's collection, and leaves the last `kept`.
pub(crate) fn append(
    table: &Table,
    stored: Option<&EntityRecord>,
    collection: CollectionId,
    events: &[Bytes],
    kept: u32,
) -> Result<ItemChanges, TableError> {
    let mut id = last_id(table, stored)?;
    let mut change = ItemChanges::new(collection);
    let tag = random_u64() as u32;
    let previous_last = id.number();
    for event in events {
        let (next, start) = id.next(tag);
        id = next;
        change.put(&EventId::key_of(id.number()), &[&start[..], event].concat());
    }

    let oldest_kept = id.number().saturating_sub(kept.into()) + 1;
    let is_stored = |number: u64| -> Result<bool, TableError> {
        Ok((1..=previous_last).contains(&number)
            && table.item(collection, &EventId::key_of(number))?.is_some())
    };
    let expired = oldest_kept.saturating_sub(events.len() as u64).max(1)..oldest_kept;
    if is_stored(expired.start - 1)? {
        // The oldest go first, so that the rest has no gap.
        let older = table.items(collection, (Unbounded, Excluded(&EventId::key_of(oldest_kept))), false);
        for row in older.take(events.len() + TRIMMED_AT_ONCE) {
            change.delete(row?.key());
        }
    } else {
        for number in expired {
            if is_stored(number)? {
                change.delete(&EventId::key_of(number));
            }
        }
    }
    Ok(change)
}

/// The events after this one. If they aren't kept, or that event isn't the entity's, the page begins with the oldest.
pub(crate) fn page(table: &Table, id: &str, after: Option<EventId>) -> Result<EventPage, TableError> {
    let stored = table.entity(id)?;
    let mut page = EventPage { after: last_id(table, stored.as_ref())?, events: Vec::new() };
    let Some(after) = after.filter(|after| *after != page.after) else { return Ok(page) };
    let Some(collection) = stored.as_ref().and_then(collection_of) else { return Ok(page) };
    let next = table.item(collection, &EventId::key_of(after.number().saturating_add(1)))?;
    let follows = next.as_ref().and_then(StoredEvent::of).is_some_and(|next| next.previous == after);
    let key = EventId::key_of(after.number());
    let mut len = 0;
    for row in
        table.items(collection, (if follows { Excluded(&key[..]) } else { Unbounded }, Unbounded), false)
    {
        let row = row?;
        let Some(event) = StoredEvent::of(&row) else { continue };
        if page.events.is_empty() {
            page.after = event.previous;
        }
        page.events.push((event.id, Bytes::copy_from_slice(event.body)));
        len += event.body.len() + 20;
        if len >= PAGE_LEN {
            break;
        }
    }
    Ok(page)
}
