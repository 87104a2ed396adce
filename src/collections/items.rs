//! The items of one collection as bytes: those in the table, and the changes of the running handler.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Bound::{self, Included, Unbounded};

use parking_lot::Mutex;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tumen_actors::clock::random_u128;
use tumen_actors::table::{Bounds, Lookup, Table, TableError, is_empty};
use tumen_core::encoding::{self, Rewrite, rewrite};
use tumen_core::partitions::entry::CHANGES_LEN_MAX;
use tumen_core::partitions::public_error::CallError;
use tumen_core::table::collections::ItemChanges;
use tumen_core::table::{CollectionId, Row, merge};

use super::binding::{self, Binding, Held, Saving};
use super::handle::{Handle, Shape};
use super::unknown::{ChangedItems, SeenItems, StoredItem};
use super::{ITEM_LEN_MAX, READ_LEN_MAX};
use crate::error::{Error, Result};
use crate::stored_state::{Reading, decode_state};

const NOT_MOVABLE: &str =
    "a collection with stored items stays in its entity's state; read the items that you need";

/// Number of items that are taken under one lock of the table.
const READ_AT_ONCE: usize = 1024;

#[derive(Default)]
pub(super) struct Items {
    /// Index of the first item of a list or a queue.
    pub(super) head: u64,
    pub(super) len: u64,
    /// Encoding the state takes the changes, and serde has only a shared reference.
    inner: Mutex<Inner>,
    _held: Option<Held>,
}

// Users' programs may rely on these, which the locks of parking_lot don't imply.
impl std::panic::UnwindSafe for Items {}
impl std::panic::RefUnwindSafe for Items {}

#[derive(Default)]
struct Inner {
    /// `None` until it has been stored with an item. All items are among the changes then.
    id: Option<CollectionId>,
    table: Option<Table>,
    changes: BTreeSet<Row>,
    /// Length of the changes in a log entry, in bytes.
    changes_len: usize,
    /// See [`ChangedItems::replaced`].
    replaced: BTreeMap<Row, StoredItem>,
    seen: Option<SeenItems>,
    /// For ascending and for descending reads. With them, a loop that takes items doesn't pass its own deletions again.
    shortcuts: [Option<Box<Shortcut>>; 2],
    /// True once the stored keys are known to have the map's type.
    has_checked_keys: bool,
}

/// There is no item from `start` up to `first`.
struct Shortcut {
    start: Bound<Vec<u8>>,
    first: Row,
}

/// What a state has in place of a collection.
pub(super) enum Encoded {
    Handle(String),
    /// The collection is not stored, so it is written as its items.
    Items(Vec<Row>),
}

impl Items {
    pub(super) fn from_handle<E: serde::de::Error>(shape: Shape, handle: &str) -> Result<Self, E> {
        let Handle { id, head, len, .. } =
            Handle::parse(handle).filter(|handle| handle.shape == shape).ok_or_else(|| {
                E::custom(format!("expected a {}, found a text or another collection", shape.name()))
            })?;
        let inner = binding::current(|binding| match binding {
            Binding::Unread => Ok(Inner { id: Some(id), ..Inner::default() }),
            Binding::Table { table, record, seen } if record.owns(id) => {
                Ok(Inner { id: Some(id), table: Some(table.clone()), seen: seen.clone(), ..Inner::default() })
            }
            Binding::Copied(copied) => {
                // serde reads a handle again for each variant of an untagged enum.
                Ok(Inner { changes: copied.get(&id).cloned().unwrap_or_default(), ..Inner::default() })
            }
            Binding::None | Binding::Table { .. } | Binding::Saving(_) | Binding::Listing(_) => {
                Err(E::custom(NOT_MOVABLE))
            }
        })?;
        Ok(Self { head, len, inner: Mutex::new(inner), _held: Some(Held::new()) })
    }

    pub(super) fn encode(&self, shape: Shape, rewrite: Rewrite) -> Result<Encoded, &'static str> {
        let mut inner = self.inner.lock();
        binding::current(|binding| match binding {
            Binding::Saving(saving) => {
                inner.save(shape, rewrite, saving);
                Ok(())
            }
            Binding::Listing(types) => {
                types.extend(inner.id.map(|id| (id, rewrite)));
                Ok(())
            }
            Binding::None if inner.id.is_some() => Err(NOT_MOVABLE),
            _ => Ok(()),
        })?;
        Ok(match inner.id {
            Some(id) => Encoded::Handle(Handle { shape, id, head: self.head, len: self.len }.to_string()),
            None => Encoded::Items(inner.changes.iter().cloned().collect()),
        })
    }

    /// Decodes an item for the application.
    pub(super) fn decode<T: Serialize + DeserializeOwned>(&self, shape: Shape, row: &Row) -> Result<T> {
        let (item, reading) = read_item(row)?;
        let inner = self.inner.lock();
        if let Some((id, seen)) = inner.id.zip(inner.seen.as_ref())
            && !inner.changes.contains(row)
        {
            seen.add(StoredItem::new(shape.container(id), row, rewrite::<T>, reading));
        }
        Ok(item)
    }

    /// Puts an item in the place of `previous`, whose unknown data it keeps.
    pub(super) fn replace<T: Serialize + DeserializeOwned>(
        &mut self,
        shape: Shape,
        previous: Row,
        row: Row,
    ) -> Result<()> {
        let is_stored = !self.inner.get_mut().changes.contains(&previous);
        self.write(row)?;
        let inner = self.inner.get_mut();
        if is_stored
            && let Some(id) = inner.id
            && let Ok((_, reading)) = read_item::<T>(&previous)
        {
            let item = StoredItem::new(shape.container(id), &previous, rewrite::<T>, reading);
            inner.replaced.insert(previous, item);
        }
        Ok(())
    }

    /// Puts or deletes an item.
    pub(super) fn write(&mut self, row: Row) -> Result<()> {
        self.check_capacity(change_len(&row))?;
        self.write_unchecked(row);
        Ok(())
    }

    /// As [`Self::write`], for data that is in memory anyway.
    pub(super) fn write_unchecked(&mut self, row: Row) {
        let inner = self.inner.get_mut();
        if row.is_deletion() {
            inner.replaced.remove(&row);
        } else {
            let [ascending, descending] = &mut inner.shortcuts;
            ascending.take_if(|shortcut| row < shortcut.first);
            descending.take_if(|shortcut| row > shortcut.first);
        }
        let previous = if row.is_deletion() && inner.id.is_none() {
            inner.changes.take(&row)
        } else {
            inner.changes_len += change_len(&row);
            inner.changes.replace(row)
        };
        inner.changes_len = inner.changes_len.saturating_sub(previous.as_ref().map_or(0, change_len));
    }

    /// Checks that the handler may write this many further bytes.
    pub(super) fn check_capacity(&self, len: usize) -> Result<()> {
        if self.inner.lock().changes_len.saturating_add(len) > CHANGES_LEN_MAX {
            return Err(Error::invalid(
                "a handler may write at most 8 MiB of items; write them in several calls",
            ));
        }
        Ok(())
    }

    /// An item of a collection that is not stored yet.
    pub(super) fn get_unstored(&self, key: &[u8]) -> Option<Row> {
        self.inner.lock().changes.get(key).cloned()
    }

    pub(super) async fn get(&self, key: &[u8]) -> Result<Option<Row>> {
        if let Some(changed) = self.get_unstored(key) {
            return Ok(Some(changed).filter(|row| !row.is_deletion()));
        }
        let Some((id, table)) = self.stored()? else { return Ok(None) };
        // The table's lock is released at the end of this statement, because the fetch takes it again.
        let found = table.read().item(id, key);
        let item = match found {
            Lookup::Found(item) => item,
            Lookup::InFiles => {
                let key = key.to_vec();
                table.fetch(move |table| table.item(id, &key)).await.map_err(|error| read_failed(&error))?
            }
        };
        // The fence is checked after the read, because the epoch may end during it.
        check_fence(&table).map(|()| item)
    }

    /// The first or the last `limit` items in a range of keys.
    pub(super) async fn read(
        &self,
        bounds: Bounds<'_>,
        is_descending: bool,
        limit: usize,
    ) -> Result<Vec<Row>> {
        let start = if is_descending { bounds.1 } else { bounds.0 };
        let shortcut = self.inner.lock().shortcuts[usize::from(is_descending)].take();
        let bounds = match shortcut.as_ref().filter(|it| it.start.as_ref().map(Vec::as_slice) == start) {
            Some(shortcut) if is_descending => (bounds.0, Included(shortcut.first.key())),
            Some(shortcut) => (Included(shortcut.first.key()), bounds.1),
            None => bounds,
        };
        if is_empty(bounds) {
            return Ok(Vec::new());
        }
        let changes = self.changes_in(bounds, is_descending, limit);
        let rows = self.read_with(changes, bounds, is_descending, limit).await?;
        let mut inner = self.inner.lock();
        if let Some(first) = rows.first()
            && !inner.changes.is_empty()
        {
            let shortcut = Shortcut { start: start.map(<[u8]>::to_vec), first: first.clone() };
            inner.shortcuts[usize::from(is_descending)] = Some(Box::new(shortcut));
        }
        Ok(rows)
    }

    /// Returns whether the first or the last stored key fits. Keys of one type lie together, so a map to which an earlier
    /// version of tumen has added a second type stays open to both.
    pub(super) async fn check_keys(&self, fits: impl Fn(&[u8]) -> bool) -> Result<bool> {
        if self.inner.lock().has_checked_keys {
            return Ok(true);
        }
        for is_descending in [false, true] {
            let end = self.read_with(Vec::new(), (Unbounded, Unbounded), is_descending, 1).await?;
            if end.iter().all(|row| fits(row.key())) {
                self.inner.lock().has_checked_keys = true;
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// As [`Self::read`], after these changes.
    async fn read_with(
        &self,
        changes: Vec<Row>,
        bounds: Bounds<'_>,
        is_descending: bool,
        limit: usize,
    ) -> Result<Vec<Row>> {
        let Some((id, table)) = self.stored()? else {
            return combine(std::iter::empty(), changes, is_descending, limit);
        };
        let rows = if table.read().has_items_in_files(id) {
            let [low, high] = [bounds.0, bounds.1].map(|bound| bound.map(<[u8]>::to_vec));
            let read = move |table: &Table| {
                let bounds = (low.as_ref().map(Vec::as_slice), high.as_ref().map(Vec::as_slice));
                combine(table.items(id, bounds, is_descending), changes.clone(), is_descending, limit)
            };
            table.fetch(read).await
        } else {
            combine(table.items(id, bounds, is_descending), changes, is_descending, limit)
        };
        check_fence(&table).and(rows)
    }

    /// All items in a range that can contain only `count` keys. If memory has that many, no file is read.
    pub(super) async fn read_numbered(&self, bounds: Bounds<'_>, count: usize) -> Result<Vec<Row>> {
        if let Some((id, table)) = self.stored()?
            && (1..=READ_AT_ONCE).contains(&count)
        {
            let in_memory = table.read().items_in_memory(id, bounds).into_iter().map(Ok);
            let rows = combine(in_memory, self.changes_in(bounds, false, count), false, count)?;
            if rows.len() == count {
                return check_fence(&table).map(|()| rows);
            }
        }
        self.read(bounds, false, usize::MAX).await
    }

    /// The handler's changes in a range, as far as the first `limit` items can depend on them.
    fn changes_in(&self, bounds: Bounds<'_>, is_descending: bool, mut limit: usize) -> Vec<Row> {
        let inner = self.inner.lock();
        let mut changes = inner.changes.range::<[u8], _>(bounds);
        let changes = std::iter::from_fn(|| if is_descending { changes.next_back() } else { changes.next() });
        let counts = |row: &&Row| {
            limit.checked_sub(usize::from(!row.is_deletion())).map(|left| limit = left).is_some()
        };
        changes.take_while(counts).cloned().collect()
    }

    /// The place of its stored items, if it has any.
    fn stored(&self) -> Result<Option<(CollectionId, Table)>> {
        let inner = self.inner.lock();
        inner
            .id
            .map(|id| Ok((id, inner.table.clone().ok_or_else(|| Error::runtime_rejection(NOT_MOVABLE))?)))
            .transpose()
    }

    pub(super) fn describe(&self, name: &str, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{name}({} items)", self.len)
    }
}

impl Inner {
    fn save(&mut self, shape: Shape, rewrite: Rewrite, saving: &mut Saving) {
        let Saving { table, saved, changed, seen } = saving;
        if self.id.is_none() && self.changes.is_empty() {
            return;
        }
        let id = *self.id.get_or_insert_with(|| {
            let id = CollectionId(random_u128().to_be_bytes());
            self.table = Some(table.clone());
            self.seen = Some(seen.get_or_insert_default().clone());
            saved.created.push(id);
            id
        });
        saved.collections.push(id);
        if !self.changes.is_empty() {
            let rows = std::mem::take(&mut self.changes);
            let replaced = std::mem::take(&mut self.replaced);
            self.changes_len = 0;
            self.shortcuts = [None, None];
            changed.push(ChangedItems { id, container: shape.container(id), rewrite, rows, replaced });
        }
    }
}

impl ChangedItems {
    /// Returns the change for the log.
    pub(crate) fn encode(&self) -> ItemChanges {
        ItemChanges::of(self.id, self.rows.iter().cloned())
    }
}

fn change_len(row: &Row) -> usize {
    4 + row.as_bytes().len()
}

pub(super) fn encode_item<T: Serialize + DeserializeOwned>(key: &[u8], item: &T) -> Result<Row> {
    let encode = || {
        let bytes = encoding::store(item).map_err(|err| format!("an item {err}"))?;
        checked_row(key, &bytes).map_err(|err| err.to_string())
    };
    binding::with(Binding::None, encode).0.map_err(Error::invalid)
}

/// An encoded item exceeds [`ITEM_LEN_MAX`].
#[derive(Debug, thiserror::Error)]
#[error("an item has at most {ITEM_LEN_MAX} bytes, not {len}")]
pub(crate) struct ItemTooLong {
    len: usize,
}

pub(super) fn checked_row(key: &[u8], value: &[u8]) -> Result<Row, ItemTooLong> {
    match value.len() {
        ..=ITEM_LEN_MAX => Ok(Row::put(key, &[value])),
        len => Err(ItemTooLong { len }),
    }
}

fn read_item<T: Serialize + DeserializeOwned>(row: &Row) -> Result<(T, Reading)> {
    let (decoded, _) = binding::with(Binding::None, || decode_state(row.value()));
    decoded.map_err(|err| {
        Error::runtime_rejection(format!(
            "an item cannot be read: {err}; it stays stored; deploy a version that reads it, or remove it"
        ))
    })
}

/// The runtime must not repeat the call, because the handler may have acted outside of its entity.
fn read_failed(error: &TableError) -> Error {
    Error::Storage(CallError::WorkerFailed(error.to_string().into()))
}

/// A table whose epoch is over shows another primary's rows.
fn check_fence(table: &Table) -> Result<()> {
    if table.read().is_fenced() { Err(CallError::Fenced { changed: false }.into()) } else { Ok(()) }
}

/// The first `limit` items after these changes.
fn combine(
    stored: impl Iterator<Item = Result<Row, TableError>>,
    changes: Vec<Row>,
    is_descending: bool,
    limit: usize,
) -> Result<Vec<Row>> {
    let mut rows = Vec::new();
    let mut len = 0;
    let mut failure = None;
    let stored = stored.map_while(|row| row.map_err(|error| failure = Some(error)).ok());
    for row in merge(stored, changes.into_iter(), is_descending).filter(|row| !row.is_deletion()).take(limit)
    {
        len += row.as_bytes().len();
        if len > READ_LEN_MAX {
            let count = rows.len();
            return Err(Error::invalid(format!(
                "one read of a collection returns at most {READ_LEN_MAX} bytes, which are {count} of these items; read fewer"
            )));
        }
        rows.push(row);
    }
    failure.map_or(Ok(rows), |error| Err(read_failed(&error)))
}
