//! Appends to and reads the [stored events](tumen_core::entities::events) of an entity.

use std::ops::Bound::{Excluded, Unbounded};

use bytes::Bytes;
use tumen_core::entities::EntityRecord;
use tumen_core::entities::events::{EventId, EventPage, StoredEvent, collection_of, new_collection};
use tumen_core::table::CollectionId;
use tumen_core::table::collections::ItemChanges;

use crate::clock::random_u64;
use crate::table::Reader;

/// Length of a page without its last event, in bytes.
const PAGE_LEN: usize = 256 << 10;
/// Number of old events that a handler deletes beyond as many as it adds. That matters after a deploy that keeps fewer.
const TRIMMED_AT_ONCE: usize = 1024;

/// Id of an entity's last event.
pub(super) fn last_id(reader: &Reader<'_>, stored: Option<&EntityRecord>) -> EventId {
    let last =
        stored.and_then(collection_of).and_then(|id| reader.items(id, (Unbounded, Unbounded), true).next());
    last.and_then(StoredEvent::of).map_or(EventId::START, |event| event.id)
}

/// Returns the collection of an entity's events, and the change that appends these and leaves the last `kept`.
pub(super) fn append(
    reader: &Reader<'_>,
    stored: Option<&EntityRecord>,
    events: &[Bytes],
    kept: u32,
) -> (CollectionId, Bytes) {
    let random = || u128::from(random_u64()) << 64 | u128::from(random_u64());
    let collection = stored.and_then(collection_of).unwrap_or_else(|| new_collection(random()));
    let (mut id, mut change) = (last_id(reader, stored), ItemChanges::new(collection));
    let (tag, former_last) = (random_u64() as u32, id.number());
    for event in events {
        let start;
        (id, start) = id.next(tag);
        change.put(&EventId::key_of(id.number()), &[&start[..], event].concat());
    }
    let oldest_kept = id.number().saturating_sub(kept.into()) + 1;
    let is_stored =
        |number: u64| number <= former_last && reader.item(collection, &EventId::key_of(number)).is_some();
    let expired = oldest_kept.saturating_sub(events.len() as u64).max(1)..oldest_kept;
    if is_stored(expired.start - 1) {
        // The oldest go first, so that the rest has no gap.
        let older = reader.items(collection, (Unbounded, Excluded(&EventId::key_of(oldest_kept))), false);
        older.take(events.len() + TRIMMED_AT_ONCE).for_each(|row| change.delete(row.key()));
    } else {
        expired
            .filter(|number| is_stored(*number))
            .for_each(|number| change.delete(&EventId::key_of(number)));
    }
    (collection, change.finish())
}

/// The events after this one. If they aren't kept, or that event isn't the entity's, the page begins with the oldest.
pub(super) fn page(reader: &Reader<'_>, id: &str, after: Option<EventId>) -> EventPage {
    let stored = reader.entity(id);
    let last = last_id(reader, stored);
    let (Some(after), Some(collection)) =
        (after.filter(|after| *after != last), stored.and_then(collection_of))
    else {
        return EventPage { after: last, events: Vec::new() };
    };
    let next =
        reader.item(collection, &EventId::key_of(after.number().saturating_add(1))).and_then(StoredEvent::of);
    let key = EventId::key_of(after.number());
    let start = if next.is_some_and(|next| next.previous == after) { Excluded(&key[..]) } else { Unbounded };
    let mut events =
        reader.items(collection, (start, Unbounded), false).filter_map(StoredEvent::of).peekable();
    let (after, mut len) = (events.peek().map_or(last, |first| first.previous), 0);
    let events = events.take_while(|event| {
        let fits = len < PAGE_LEN;
        len += event.body.len() + 20;
        fits
    });
    EventPage { after, events: events.map(|event| (event.id, Bytes::copy_from_slice(event.body))).collect() }
}
