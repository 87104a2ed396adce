//! Reads entities with their collections, page by page. Each entity is copied at one moment, however many pages it fills.

use std::collections::BTreeMap;
use std::ops::Bound::Unbounded;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;
use tumen_core::entities::EntityRecord;
use tumen_core::entities::export::{Cursor, Export, ExportPage, ExportPart};
use tumen_core::partitions::request::{CallError, Reply};
use tumen_core::table::{CollectionId, Row};

use super::store::{PAGE_LEN_MAX, encode_reply, malformed};
use crate::table::{Reader, Table};
use crate::{clock, codec};

/// Number of copies that a partition keeps for further pages. One more replaces the one that would expire first.
const COPIES_MAX: usize = 16;
/// Time for which a copy waits for the request of its next page.
pub(super) const KEPT_FOR: Duration = Duration::from_secs(300);
/// Time for which the last page of a copy can be requested again.
const KEPT_AFTER_END: Duration = Duration::from_secs(35);
/// Length of the items in one part, without its last item.
pub(super) const PART_LEN: usize = 256 << 10;

/// The copies of large entities, by their marks.
#[derive(Default)]
pub(super) struct Exports(BTreeMap<u64, EntityCopy>);

/// An entity at one moment. It shares its bytes with the table.
struct EntityCopy {
    record: EntityRecord,
    items: Vec<(CollectionId, Row)>,
    expires_at: Instant,
}

impl Exports {
    /// Answers an [`Export`].
    pub(super) fn handle(&mut self, now: Instant, table: &Table, body: &[u8]) -> Reply {
        let Export { only, after, len_max } = codec::decode_body(body).map_err(|_| malformed())?;
        let (mut page, mut room) = (ExportPage::default(), PAGE_LEN_MAX.min(len_max as usize));
        if let Some((mark, read)) = after.within {
            let copy = self.0.get_mut(&mark).ok_or_else(|| {
                CallError::Rejected(format!(
                    "the large entity {:?} was not read to its end, because its partition moved or too many are read at \
                     once; nothing changed; repeat the command",
                    after.id
                ))
            })?;
            let within = copy.read(now, read as usize, &mut page.parts, PAGE_LEN_MAX);
            page.next = (within.is_some() || only.is_none()).then_some(Cursor { within, ..after });
            return encode_reply(&page);
        }
        let reader = table.read();
        let all = only.is_none().then(|| reader.entities("", &after.id)).into_iter().flatten();
        let mut records = all.chain(only.and_then(|id| reader.entity(&id))).peekable();
        while let Some(record) = records.next() {
            let (first, mut within) = (page.parts.len(), None);
            if record.has_collections() {
                let mut copy = EntityCopy::of(now, &reader, record);
                page.parts.push(Bytes::from_owner(copy.record.clone()));
                within = copy.read(now, 0, &mut page.parts, PAGE_LEN_MAX);
                if within.is_some() {
                    self.keep(copy);
                }
            } else {
                page.parts.push(Bytes::from_owner(record.clone()));
            }
            room = room.saturating_sub(page.parts[first..].iter().map(Bytes::len).sum());
            if within.is_some() || room == 0 && records.peek().is_some() {
                page.next = Some(Cursor { id: record.id().to_owned(), within });
                break;
            }
        }
        encode_reply(&page)
    }

    fn keep(&mut self, copy: EntityCopy) {
        let first = self.0.iter().min_by_key(|(_, copy)| copy.expires_at).map(|(mark, _)| *mark);
        if let Some(mark) = first.filter(|_| self.0.len() >= COPIES_MAX) {
            self.0.remove(&mark);
        }
        self.0.insert(copy.record.mark(), copy);
    }

    /// Drops the copies that nobody reads. Returns the time at which the next one expires.
    pub(super) fn expire(&mut self, now: Instant) -> Option<Instant> {
        self.0.retain(|_, copy| now < copy.expires_at);
        self.0.values().map(|copy| copy.expires_at).min()
    }
}

impl EntityCopy {
    fn of(now: Instant, reader: &Reader<'_>, record: &EntityRecord) -> Self {
        let items = |id| reader.items(id, (Unbounded, Unbounded), false).map(move |item| (id, item.clone()));
        let items = record.collections().flat_map(items).collect();
        Self { record: record.with_mark(clock::random_u64().max(1)), items, expires_at: now }
    }

    /// Adds about `room` bytes of the items after the first `read` ones. Returns [`Cursor::within`].
    fn read(
        &mut self,
        now: Instant,
        mut read: usize,
        parts: &mut Vec<Bytes>,
        mut room: usize,
    ) -> Option<(u64, u64)> {
        while let Some((collection, _)) = self.items.get(read).filter(|_| room > 0) {
            let mut len = 0;
            let items = self.items[read..].iter().take_while(|(owner, item)| {
                let fits = owner == collection && len < PART_LEN;
                (len, read) = (len + item.as_bytes().len(), read + usize::from(fits));
                fits
            });
            let part = ExportPart::of_items(&self.record, *collection, items.map(|(_, item)| item));
            room = room.saturating_sub(part.len());
            parts.push(part);
        }
        let has_more = read < self.items.len();
        self.expires_at = now + if has_more { KEPT_FOR } else { KEPT_AFTER_END };
        has_more.then(|| (self.record.mark(), read as u64))
    }
}
