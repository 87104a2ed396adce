//! Reads entities with their collections, page by page. Each entity is copied at one moment, however many pages it fills.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::time::Instant;
use tumen_actors::calls::export_parts::{Pages, parts_of};
use tumen_actors::table::{Scanned, Table};
use tumen_actors::{clock, codec};
use tumen_core::SortedMap;
use tumen_core::entities::backup::{Cursor, Export, ExportPage, PartlyRead, encode_gap};
use tumen_core::partitions::request::{CallError, Reply};

use crate::replies::{PAGE_LEN_MAX, encode_reply, malformed};

/// Number of copies that a partition keeps for further pages. One more replaces the one that would expire first. Each keeps its
/// rows and files from being freed.
const COPIES_MAX: usize = 16;
/// Time for which a copy waits for the request of its next page.
pub(crate) const KEPT_FOR: Duration = Duration::from_secs(300);
/// Time for which the last page of a copy can be requested again. It exceeds the 30 s for which a reader retries.
const KEPT_AFTER_END: Duration = Duration::from_secs(35);

/// The copies of large entities by their marks, each with the time at which it expires. Cheap to clone.
#[derive(Clone, Default)]
pub(crate) struct Exports(Arc<Mutex<SortedMap<u64, Kept>>>);

struct Kept {
    until: Instant,
    pages: Arc<Mutex<Pages>>,
}

impl Exports {
    /// Handles an [`Export`]. May wait for the disk.
    pub(crate) fn handle(&self, now: Instant, table: &Table, body: &[u8]) -> Reply {
        let Export { only, after, len_max } = codec::decode_body(body).map_err(|_| malformed())?;
        let mut page = ExportPage::default();
        let mut capacity = PAGE_LEN_MAX.min(len_max as usize);

        if let Some(PartlyRead { mark, read }) = after.within {
            // The map's lock must be released at the end of this statement, because reading a page may wait for the
            // disk.
            let kept = self.0.lock().get(&mark).map(|kept| Arc::clone(&kept.pages));
            let parts = kept.as_ref().map(|it| it.lock().read(read, PAGE_LEN_MAX));
            let ((parts, has_more), pages) = parts.transpose()?.flatten().zip(kept).ok_or_else(|| {
                CallError::Rejected(format!(
                    "the large entity {:?} was not read to its end, because its partition moved or too many are read at \
                     once; nothing changed; repeat the command",
                    after.id
                ).into())
            })?;

            self.keep(mark, now + if has_more { KEPT_FOR } else { KEPT_AFTER_END }, pages);
            let within = has_more.then_some(PartlyRead { mark, read: read + parts.len() as u64 });
            let next = (has_more || only.is_none()).then_some(Cursor { within, ..after });
            return encode_reply(&ExportPage { parts, next });
        }

        let all = only.is_none().then(|| table.entities_and_gaps(&after.id)).into_iter().flatten();
        let one = only.and_then(|id| table.entity(&id).transpose()).map(|record| record.map(Scanned::Row));
        let mut records = all.chain(one).peekable();
        while let Some(scanned) = records.next().transpose()? {
            let record = match scanned {
                Scanned::Row(record) => record,
                Scanned::Gap(range) => {
                    page.parts.push(encode_gap(&range.to_string()));
                    continue;
                }
            };

            let first = page.parts.len();
            let mut within = None;
            if !record.has_collections() {
                page.parts.push(Bytes::from_owner(record.clone()));
            } else if let Some((record, items)) = table.entity_with_items(record.id())? {
                // The record was read again with its items, because a handler may have changed both since the scan.
                // Two readers of one entity need two marks, because their copies are kept under them.
                let mark = clock::random_u64().max(1);
                let mut pages = Pages::new(parts_of(&items, &record, mark));
                let (parts, has_more) = pages.read(0, PAGE_LEN_MAX)?.unwrap_or_default();
                within = has_more.then_some(PartlyRead { mark, read: parts.len() as u64 });
                page.parts.extend(parts);
                if has_more {
                    self.keep(mark, now + KEPT_FOR, Arc::new(Mutex::new(pages)));
                }
            }

            capacity = capacity.saturating_sub(page.parts[first..].iter().map(Bytes::len).sum());
            if within.is_some() || capacity == 0 && records.peek().is_some() {
                page.next = Some(Cursor { id: record.id().to_owned(), within });
                break;
            }
        }

        encode_reply(&page)
    }

    fn keep(&self, mark: u64, until: Instant, pages: Arc<Mutex<Pages>>) {
        let mut all = self.0.lock();
        let first = all.iter().min_by_key(|(_, kept)| kept.until).map(|(mark, _)| *mark);
        if let Some(first) = first
            && all.len() >= COPIES_MAX
            && !all.contains_key(&mark)
        {
            all.remove(&first);
        }
        all.insert(mark, Kept { until, pages });
    }

    /// Drops the copies that nobody reads. Returns the time at which the next one expires.
    pub(crate) fn expire(&self, now: Instant) -> Option<Instant> {
        let mut all = self.0.lock();
        all.retain(|_, kept| now < kept.until);
        all.values().map(|kept| kept.until).min()
    }
}
