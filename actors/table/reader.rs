//! Lookups and scans of a locked table: first in the overlay, then in the committed rows.

use std::collections::BTreeMap;
use std::ops::{Bound, RangeBounds};
use std::sync::MutexGuard;

use tumen_core::UnixMillis;
use tumen_core::entities::EntityRecord;
use tumen_core::table::{CollectionId, Part, Row, merge};

use super::overlay::Overlay;
use super::reminders::{ByTime, ReminderIndex};
use super::space::{AnyRow, Space};
use super::{Contents, TABLE_LEN_MAX};

/// A range of keys.
pub type Bounds<'a> = (Bound<&'a [u8]>, Bound<&'a [u8]>);

/// A locked table. The replica applies nothing until it is dropped.
#[allow(missing_debug_implementations, reason = "it has users' data")]
pub struct Reader<'a> {
    contents: MutexGuard<'a, Contents>,
    /// Number of the overlay that it should read.
    overlay: Option<u64>,
}

impl<'a> Reader<'a> {
    pub(super) const fn new(contents: MutexGuard<'a, Contents>, overlay: Option<u64>) -> Self {
        Self { contents, overlay }
    }

    /// True if the epoch of its primary has ended. It then reads the committed rows, which another primary changes.
    pub fn is_fenced(&self) -> bool {
        self.overlay.is_some() && self.logged().is_none()
    }

    /// The record of an entity.
    #[inline]
    pub fn entity(&self, id: &str) -> Option<&EntityRecord> {
        get(&self.contents.rows.entities, self.logged().map(|it| &it.entities), id.as_bytes())
    }

    /// The entities whose ids begin with `prefix` and are greater than `after`, in order.
    pub(crate) fn entities<'b>(
        &'b self,
        prefix: &'b str,
        after: &str,
    ) -> impl Iterator<Item = &'b EntityRecord> + use<'a, 'b> {
        let start = if after < prefix {
            Bound::Included(prefix.as_bytes())
        } else {
            Bound::Excluded(after.as_bytes())
        };
        let records = scan(&self.contents.rows.entities, self.logged().map(|it| &it.entities), start);
        records.take_while(move |record| record.id().starts_with(prefix))
    }

    /// All entities, in no particular order.
    pub(crate) fn all_entities(&self) -> impl Iterator<Item = &EntityRecord> {
        let committed = (0..self.entity_places()).filter_map(|place| self.contents.rows.entities.at(place));
        let mut logged: Vec<_> = self.logged().into_iter().flat_map(|logged| &logged.entities).collect();
        logged.sort_unstable();
        committed
            .filter(|record| !self.is_logged(record))
            .chain(logged)
            .filter(|record| !record.is_deletion())
    }

    /// Number of committed entities.
    pub(crate) fn entity_places(&self) -> usize {
        self.contents.rows.entities.len()
    }

    /// The entity at this place. A cursor that counts down from [`Self::entity_places`] meets all that were committed then.
    pub(crate) fn entity_at(&self, place: usize) -> Option<&EntityRecord> {
        self.entity(self.contents.rows.entities.at(place)?.id())
    }

    /// Number of entities by kind.
    pub(crate) fn entity_counts(&self) -> BTreeMap<&str, u64> {
        let rows = &self.contents.rows;
        let mut counts: BTreeMap<&str, u64> =
            rows.counts.iter().map(|(kind, count)| (&**kind, *count)).collect();
        for record in self.logged().into_iter().flat_map(|logged| &logged.entities) {
            let count = counts.entry(record.kind_and_key().0).or_default();
            *count = *count + u64::from(!record.is_deletion())
                - u64::from(rows.entities.get(record.key()).is_some());
        }
        counts
    }

    /// The entities that have reminders, with the time of their first one, the earliest first.
    pub(crate) fn reminders(&self) -> impl Iterator<Item = &(UnixMillis, EntityRecord)> {
        let (committed, logged) = self.by_time(|index| &index.due);
        merge(
            committed.iter().filter(|(_, record)| !self.is_logged(record)),
            logged.into_iter().flatten(),
            false,
        )
    }

    /// The entities with a reminder that was scheduled after this time by the wall clock.
    pub(crate) fn scheduled_after(&self, time: UnixMillis) -> impl Iterator<Item = &EntityRecord> {
        let (committed, logged) = self.by_time(|index| &index.scheduled);
        let is_after = move |(at, _): &&(UnixMillis, EntityRecord)| *at > time;
        let committed =
            committed.iter().rev().take_while(is_after).filter(|(_, record)| !self.is_logged(record));
        committed.chain(logged.into_iter().flatten().rev().take_while(is_after)).map(|(_, record)| record)
    }

    fn by_time(&self, order: fn(&ReminderIndex) -> &ByTime) -> (&ByTime, Option<&ByTime>) {
        (order(&self.contents.rows.reminders), self.logged().map(|logged| order(&logged.reminders)))
    }

    fn is_logged(&self, record: &EntityRecord) -> bool {
        self.logged().is_some_and(|logged| logged.entities.contains(record))
    }

    /// The items of a collection in this range, which must not end before its start.
    pub fn items<'b>(
        &'b self,
        id: CollectionId,
        bounds: Bounds<'_>,
        is_descending: bool,
    ) -> Box<dyn Iterator<Item = &'b Row> + 'b> {
        let logged = self.logged().and_then(|logged| logged.collections.get(&id));
        let committed =
            self.contents.rows.collections.get(&id).filter(|_| logged.is_none_or(|it| it.clears == 0));
        let committed = committed.map(|it| it.items.range::<[u8], _>(bounds)).unwrap_or_default();
        let logged = logged.map(|it| it.items.range::<[u8], _>(bounds)).unwrap_or_default();
        match is_descending {
            true => Box::new(merge(committed.rev(), logged.rev(), true).filter(|item| !item.is_deletion())),
            false => Box::new(merge(committed, logged, false).filter(|item| !item.is_deletion())),
        }
    }

    /// All items of a collection, in order.
    pub(crate) fn all_items(&self, id: CollectionId) -> impl Iterator<Item = &Row> {
        self.items(id, (Bound::Unbounded, Bound::Unbounded), false)
    }

    /// One item of a collection.
    pub(crate) fn item(&self, id: CollectionId, key: &[u8]) -> Option<&Row> {
        let logged = self.logged().and_then(|logged| logged.collections.get(&id));
        match logged.and_then(|logged| logged.items.get(key)) {
            Some(item) => (!item.is_deletion()).then_some(item),
            None if logged.is_some_and(|logged| logged.clears > 0) => None,
            None => self.contents.rows.collections.get(&id)?.items.get(key),
        }
    }

    /// Number of items in a collection.
    pub(crate) fn item_count(&self, id: CollectionId) -> usize {
        let logged = self.logged().and_then(|logged| logged.collections.get(&id));
        let committed =
            self.contents.rows.collections.get(&id).filter(|_| logged.is_none_or(|it| it.clears == 0));
        let count = committed.map_or(0, |it| it.items.len());
        logged.into_iter().flat_map(|it| &it.items).fold(count, |count, item| {
            count + usize::from(!item.is_deletion())
                - usize::from(committed.is_some_and(|it| it.items.contains(item)))
        })
    }

    /// Length of the committed items of a collection, in bytes.
    pub(crate) fn committed_len(&self, id: CollectionId) -> usize {
        self.contents.rows.collections.get(&id).map_or(0, |collection| collection.stored_len)
    }

    /// A row of the key-value store.
    #[inline]
    pub fn value(&self, key: &[u8]) -> Option<&Row> {
        get(&self.contents.rows.values, self.logged().map(|it| &it.values), key)
    }

    /// The rows of the key-value store from this key on, in order.
    pub fn values<'b>(&'b self, start: Bound<&[u8]>) -> impl Iterator<Item = &'b Row> + use<'a, 'b> {
        scan(&self.contents.rows.values, self.logged().map(|it| &it.values), start)
    }

    /// Newest version of any value of the key-value store.
    pub fn version(&self) -> u64 {
        self.logged().map_or_else(|| self.contents.rows.version(), |logged| logged.version)
    }

    /// A row of the runtime.
    pub(crate) fn runtime_row(&self, key: &[u8]) -> Option<&Row> {
        get(&self.contents.rows.runtime, self.logged().map(|it| &it.runtime), key)
    }

    /// The committed idempotency keys that no logged entry changes, with their times, the oldest first.
    pub(crate) fn keys_by_time(&self) -> impl Iterator<Item = &(u64, Row)> {
        let is_logged = |row: &Row| self.logged().is_some_and(|logged| logged.runtime.contains(row));
        self.contents.rows.keys_by_time.iter().filter(move |(_, row)| !is_logged(row))
    }

    /// Newest time of the idempotency keys' clock.
    pub(crate) fn key_time(&self) -> u64 {
        self.logged().map_or(self.contents.rows.key_time, |logged| logged.key_time)
    }

    /// Length of a part in bytes. A row that is logged and replaces another one counts in addition to it.
    pub fn stored_len(&self, part: Part) -> usize {
        self.contents.rows.stored_len(part) + self.logged().map_or(0, |logged| logged.stored_len(part))
    }

    /// Number of bytes by which a part may still grow, if it has at most `len_max`.
    pub fn room(&self, part: Part, len_max: usize) -> usize {
        let all: usize =
            [Part::Entities, Part::Values, Part::Runtime].map(|part| self.stored_len(part)).iter().sum();
        len_max.saturating_sub(self.stored_len(part)).min(TABLE_LEN_MAX.saturating_sub(all))
    }

    #[inline]
    fn logged(&self) -> Option<&Overlay> {
        Some(&self.contents.overlay).filter(|overlay| Some(overlay.number) == self.overlay)
    }
}

#[inline]
fn get<'a, R: AnyRow>(
    committed: &'a Space<R>,
    logged: Option<&'a foldhash::HashSet<R>>,
    key: &[u8],
) -> Option<&'a R> {
    match logged.and_then(|logged| logged.get(key)) {
        Some(row) => (!row.is_deletion()).then_some(row),
        None => committed.get(key),
    }
}

fn scan<'a, R: AnyRow>(
    committed: &'a Space<R>,
    logged: Option<&'a foldhash::HashSet<R>>,
    start: Bound<&[u8]>,
) -> impl Iterator<Item = &'a R> + use<'a, R> {
    let is_in_range = |row: &&R| RangeBounds::<[u8]>::contains(&(start, Bound::Unbounded), row.key());
    let mut logged: Vec<&R> = logged.into_iter().flatten().filter(is_in_range).collect();
    logged.sort_unstable();
    merge(committed.from(start), logged.into_iter(), false).filter(|row| !row.is_deletion())
}
