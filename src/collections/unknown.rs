//! Keeps the data of items that this version doesn't know, wherever in its entity a handler moves them.
//!
//! A decoded item has lost that data. So the entity remembers the stored items that its handler has read, and
//! [`keep_unknown_in`] compares them with all that the handler has written.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::Mutex;
use tumen_core::encoding::{self, Container, Rewrite, SeparateOutcome, SeparateValue, keep_unknown_in};
use tumen_core::table::{CollectionId, Row};

use super::items::{ItemTooLong, checked_row};
use crate::stored_state::Reading;

/// Length of the items that are remembered for one handler, in bytes.
const SEEN_LEN_MAX: usize = 16 << 20;
/// An item counts this many further bytes, for the memory of its comparison.
const ITEM_OVERHEAD: usize = 256;

/// The stored items that the running handler has read. All collections of an active entity share them.
#[derive(Clone, Default)]
pub(crate) struct SeenItems(Arc<Mutex<Seen>>);

#[derive(Default)]
pub(crate) struct Seen {
    items: Vec<StoredItem>,
    len: usize,
    /// True if an item with unknown data didn't fit.
    is_incomplete: bool,
}

/// An item as it was before the handler.
pub(super) struct StoredItem {
    container: Container,
    row: Row,
    rewrite: Rewrite,
    may_lack_data: bool,
}

/// The changes of one collection in one handler.
pub(crate) struct ChangedItems {
    pub(super) id: CollectionId,
    pub(super) container: Container,
    pub(super) rewrite: Rewrite,
    pub(super) rows: BTreeSet<Row>,
    /// The items that `insert` and `set` have replaced, by their keys.
    pub(super) replaced: BTreeMap<Row, StoredItem>,
}

/// Why a handler's changes can't keep the data of another version.
#[derive(Debug, thiserror::Error)]
pub(crate) enum KeepError {
    #[error(
        "one handler has read more than 16 MiB of items with data that this version doesn't know; read fewer at once"
    )]
    TooMuchRead,
    #[error(transparent)]
    Unmergeable(#[from] encoding::Error),
    #[error(transparent)]
    TooLong(#[from] ItemTooLong),
}

impl StoredItem {
    pub(super) fn new(container: Container, row: &Row, rewrite: Rewrite, reading: Reading) -> Self {
        let resolved = reading.has_duplicates.then(|| encoding::resolve_duplicates(row.value(), rewrite));
        let row = resolved.flatten().map_or_else(|| row.clone(), |value| Row::put(row.key(), &[&value]));
        Self { container, row, rewrite, may_lack_data: reading.may_lack_data() }
    }

    fn has_unknown(&self) -> bool {
        let stored = self.row.value();
        self.may_lack_data
            && (self.rewrite)(stored).is_ok_and(|known| encoding::has_unknown(stored, &known, self.rewrite))
    }

    fn place<'a>(&'a self, outcome: SeparateOutcome<'a>) -> SeparateValue<'a> {
        let Self { container, rewrite, .. } = *self;
        SeparateValue { container, rewrite, stored: Some(self.row.value()), was_read: true, outcome }
    }
}

impl SeenItems {
    pub(super) fn add(&self, item: StoredItem) {
        let mut seen = self.0.lock();
        let len = seen.len + item.row.as_bytes().len() + ITEM_OVERHEAD;
        // An item without unknown data is kept only so that other items aren't mistaken for it. So it leaves most of
        // the space to items with unknown data.
        if len > SEEN_LEN_MAX / 4 && (seen.is_incomplete || !item.has_unknown()) {
            return;
        }
        seen.is_incomplete = len > SEEN_LEN_MAX;
        seen.len = len;
        seen.items.push(item);
    }

    /// Takes what a handler has seen, once that handler has finished.
    pub(crate) fn take(&self) -> Seen {
        std::mem::take(&mut self.0.lock())
    }
}

impl Seen {
    /// Returns whether an item that the handler has read or replaced has unknown data.
    pub(crate) fn has_unknown(&self, changed: &[ChangedItems]) -> bool {
        self.items
            .iter()
            .chain(changed.iter().flat_map(|it| it.replaced.values()))
            .any(StoredItem::has_unknown)
    }

    /// Adds the unknown data to the changed items. Returns the state if it has gained any. `present` are its collections.
    pub(crate) fn complete(
        &self,
        state: SeparateValue<'_>,
        present: &[CollectionId],
        changed: &mut [ChangedItems],
    ) -> Result<Option<Vec<u8>>, KeepError> {
        if self.is_incomplete {
            return Err(KeepError::TooMuchRead);
        }

        let mut places = vec![state];
        let read = self.add_unwritten(present, changed, &mut places);
        let first_written = places.len();
        for collection in &*changed {
            places.extend(collection.puts().map(|row| {
                let read = read.get(&(collection.container, row.key())).copied();
                let previous = read.or_else(|| collection.replaced.get(row));
                SeparateValue {
                    container: collection.container,
                    rewrite: collection.rewrite,
                    stored: previous.map(|previous| previous.row.value()),
                    was_read: read.is_some(),
                    outcome: SeparateOutcome::Written(row.value()),
                }
            }));
        }

        let mut completed = keep_unknown_in(&places)?;
        let mut values = completed.split_off(first_written).into_iter();
        for collection in changed {
            let rows = collection.puts().zip(&mut values);
            let rows: Vec<_> =
                rows.filter_map(|(row, value)| Some(checked_row(row.key(), &value?))).collect();
            for row in rows {
                collection.rows.replace(row?);
            }
        }
        Ok(completed.swap_remove(0))
    }

    /// Adds the places of the items that were read and not replaced, in the order of reading. Returns the replaced ones.
    fn add_unwritten<'a>(
        &'a self,
        present: &[CollectionId],
        changed: &[ChangedItems],
        places: &mut Vec<SeparateValue<'a>>,
    ) -> BTreeMap<(Container, &'a [u8]), &'a StoredItem> {
        let present: BTreeSet<_> =
            present.iter().flat_map(|id| [Container::List(id.0), Container::Map(id.0)]).collect();
        let changed: BTreeMap<_, _> = changed.iter().map(|it| (it.container, it)).collect();
        let mut keys = BTreeSet::new();
        let mut replaced = BTreeMap::new();
        for item in &self.items {
            let key = (item.container, item.row.key());
            if !keys.insert(key) {
                continue;
            }
            match changed.get(&item.container).filter(|it| it.rows.contains(&item.row)) {
                Some(collection) if collection.replaces(&item.row) => _ = replaced.insert(key, item),
                None if present.contains(&item.container) => {
                    places.push(item.place(SeparateOutcome::Unchanged));
                }
                _ => places.push(item.place(SeparateOutcome::Removed)),
            }
        }
        replaced
    }
}

impl ChangedItems {
    pub(super) fn puts(&self) -> impl Iterator<Item = &Row> {
        self.rows.iter().filter(|row| !row.is_deletion())
    }

    /// A key of a map means the same after a removal. An index of a list doesn't.
    fn replaces(&self, stored: &Row) -> bool {
        match self.container {
            Container::Map(_) => self.rows.get(stored).is_some_and(|row| !row.is_deletion()),
            Container::List(_) | Container::State => self.replaced.contains_key(stored),
        }
    }
}
