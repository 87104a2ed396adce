//! The values of one partition. They are rows of the replica's table; outside of a node they have a table of their own.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Bound::{Excluded, Unbounded};
use std::sync::LazyLock;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, join_all};
use parking_lot::{Mutex, MutexGuard};
use serde::ser::SerializeStruct;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use tumen_actors::calls::delivery::Delivery;
use tumen_actors::table::{Reader, Seen, TABLE_LEN_MAX, Table, TableError, from_caches};
use tumen_core::encoding::decode_positional;
use tumen_core::partitions::request::{CallError, MessageId};
use tumen_core::table::values::ValueRow;
use tumen_core::table::{Part, Row, Write, merge};

use super::{CompareAndSet, Delete, Get, Kept, Kv, PAGE_LEN_MAX, Put, Scan, Value};
use crate::message::Message;
use crate::message::backup::{ReadParts, decode_backup, read_id};
use crate::worker::Worker;

/// Number of keys that one reader thread looks up.
const READ_TOGETHER: usize = 16;

/// The state of [`Kv`](super::Kv). Its serialised form never changes: a sorted map, and the newest version.
#[derive(Default)]
pub struct Values {
    pub(super) table: Table,
    /// On the primary: the writes of the running handler, which the log doesn't have yet.
    unlogged: Vec<Row>,
    /// On the primary: the newest version, that of these writes included.
    version: u64,
    failure: Mutex<Option<TableError>>,
    /// On the primary: what the running handler has seen.
    seen: Mutex<Seen>,
}

impl Values {
    pub(crate) fn attach_to(&mut self, table: &Table) -> Part {
        *self = Self { table: table.clone(), version: table.read().version(), ..Self::default() };
        Part::Values
    }

    /// Takes over values that were read from a state snapshot.
    pub(crate) fn replace_by(&self, other: &Self) {
        self.table.replace_values(&other.table);
    }

    /// The runtime takes the handler's changes. It logs them, or stops the worker.
    pub(crate) fn handle_taken(&mut self) {
        self.unlogged.clear();
    }

    /// Newest version of any value. All keys share the counter, so a key that is deleted and stored again gets a higher one.
    pub(super) fn version(&self) -> u64 {
        if self.table.is_ahead() { self.version } else { self.table.read().version() }
    }

    /// Reads the rows that these messages need from files into the caches, on other threads.
    pub(crate) fn prefetch(&self, batch: &[Delivery]) -> Option<BoxFuture<'static, ()>> {
        static IDS: LazyLock<[Vec<MessageId>; 3]> = LazyLock::new(|| {
            let ids = |names: &[&str]| {
                names.iter().flat_map(|name| MessageId::all_of(name)).map(|(id, _)| id).collect()
            };
            let with_key = ids(&[Put::name(), Get::name(), CompareAndSet::name(), Delete::name()]);
            [with_key, ids(&[Scan::name()]), vec![read_id(Kv::KIND)]]
        });

        let reader = Some(self.table.read()).filter(Reader::has_files)?;
        let of_type =
            |nth: usize| batch.iter().filter(move |it| IDS[nth].contains(&it.message)).map(|it| &it.body);

        // Each of these messages begins with its key, after the length.
        let key_of = |body: &Bytes| {
            let (len, rest) = body.split_first_chunk()?;
            Some(body.slice_ref(rest.get(..usize::try_from(u64::from_le_bytes(*len)).ok()?)?))
        };
        let mut keys: Vec<_> =
            of_type(0).filter_map(key_of).filter(|key| !reader.has_value_in_memory(key)).collect();
        drop(reader);
        keys.retain(|key| from_caches(|| self.table.value(key)).is_none());

        let scans = of_type(1).filter_map(|body| decode_positional(body).ok());
        let backups = of_type(2).filter_map(|body| decode_backup(body).ok());
        let scans: Vec<_> = (scans.map(|Scan { after }| (after, PAGE_LEN_MAX)))
            .chain(backups.map(|ReadParts { after, len_max, .. }| (Some(after), len_max as usize)))
            .collect();

        let table = self.table.clone();
        (!keys.is_empty() || !scans.is_empty()).then(|| {
            async move {
                // The handlers meet any error again.
                let read = |keys: &[Bytes]| {
                    let keys = keys.to_vec();
                    table.run(move |table| keys.iter().for_each(|key| drop(table.value(key))))
                };
                join_all(keys.chunks(READ_TOGETHER).map(read).collect::<Vec<_>>()).await;

                for (after, len_max) in scans {
                    table
                        .run(move |table| {
                            let rows = table
                                .values(after.as_deref().map_or(Unbounded, Excluded))
                                .map_while(Result::ok);
                            rows.map(|row| row.as_bytes().len()).try_fold(len_max, usize::checked_sub)
                        })
                        .await;
                }
            }
            .boxed()
        })
    }

    pub(super) fn get(&self, key: &[u8]) -> crate::Result<Option<Row>> {
        match self.unlogged.iter().rfind(|row| row.key() == key) {
            Some(row) => Ok((!row.is_deletion()).then(|| row.clone())),
            None => self.table.value(key).map_err(storage_error),
        }
    }

    /// Like [`Self::get`], for a query that reads nothing else. Its reply then waits only for writes of this key.
    pub(super) fn get_alone(&self, key: &[u8]) -> crate::Result<Option<Row>> {
        debug_assert!(self.unlogged.is_empty(), "a query runs between handlers");
        let (row, seen) = self.table.value_for_query(key).map_err(storage_error)?;
        *self.seen.lock() = seen;
        Ok(row)
    }

    /// Returns what the last handler has seen.
    pub(crate) fn take_seen(&mut self) -> Seen {
        std::mem::take(self.seen.get_mut())
    }

    /// Number of bytes by which the partition may still grow.
    pub(super) fn free_capacity(&self) -> usize {
        self.table.read().free_capacity(Part::Values, TABLE_LEN_MAX)
    }

    /// Returns the row that gives a key this value, with the next version above `floor`.
    pub(super) fn next_row(&self, key: &[u8], Value { bytes, content_type }: &Value, floor: u64) -> Row {
        ValueRow { version: self.version().max(floor) + 1, content_type, bytes }.to_row(key)
    }

    pub(super) fn write(&mut self, row: Row) {
        if self.table.is_ahead() {
            self.version = self.version.max(ValueRow::of(&row).map_or(0, |row| row.version));
            self.unlogged.push(row);
        } else {
            self.table.write(Write::Value(row));
        }
    }

    /// The rows after this key, in order. They end after an error, which [`Self::take_failure`] then returns.
    pub(super) fn after(&self, key: Option<&[u8]>) -> impl Iterator<Item = Row> + use<'_> {
        let start = key.map_or(Unbounded, Excluded);
        let unlogged: BTreeMap<_, _> = self.unlogged.iter().map(|row| (row.key(), row)).collect();
        let unlogged: Vec<Row> =
            unlogged.range::<[u8], _>((start, Unbounded)).map(|(_, row)| Row::clone(row)).collect();
        let stored =
            self.table.values(start).map_while(|row| row.map_err(|error| *self.failure() = Some(error)).ok());
        merge(stored, unlogged.into_iter(), false).filter(|row| !row.is_deletion())
    }

    /// Fails if the rows of [`Self::after`] have stopped early since the last call.
    pub(crate) fn take_failure(&self) -> Result<(), CallError> {
        self.failure().take().map_or(Ok(()), |error| Err(error.into()))
    }

    fn failure(&self) -> MutexGuard<'_, Option<TableError>> {
        self.failure.lock()
    }
}

fn storage_error(error: TableError) -> crate::Error {
    crate::Error::Storage(CallError::from(error).into())
}

/// The value in a row. It shares the row's bytes.
pub(super) fn kept_in(row: &Row) -> Kept {
    let ValueRow { version, content_type, bytes } = ValueRow::of(row).unwrap_or_default();
    let bytes = Bytes::from_owner(row.clone()).slice_ref(bytes);
    Kept { value: Value { bytes, content_type: content_type.to_owned() }, version }
}

/// The copy has a table of its own.
impl Clone for Values {
    fn clone(&self) -> Self {
        let copy = Self::default();
        self.after(None).for_each(|row| copy.table.write(Write::Value(row)));
        copy.table.raise_version(self.version());
        copy
    }
}

impl fmt::Debug for Values {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Values").field("version", &self.version()).finish_non_exhaustive()
    }
}

impl Serialize for Values {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        struct Entries<'a>(Vec<&'a Row>);

        impl Serialize for Entries<'_> {
            fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
                let key_of = |row: &Row| Bytes::from_owner(row.clone()).slice_ref(row.key());
                to.collect_map(self.0.iter().map(|row| (key_of(row), kept_in(row))))
            }
        }

        let rows = self.table.committed();
        let sorted = match rows.sorted_values() {
            Some(sorted) if !self.table.is_ahead() => sorted,
            _ => {
                let copy = self.clone();
                self.take_failure().map_err(serde::ser::Error::custom)?;
                return copy.serialize(to);
            }
        };
        let mut fields = to.serialize_struct("Kv", 2)?;
        fields.serialize_field("values", &Entries(sorted))?;
        fields.serialize_field("version", &rows.version())?;
        fields.end()
    }
}

impl<'de> Deserialize<'de> for Values {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        #[derive(Deserialize)]
        struct Kv {
            values: foldhash::HashMap<Bytes, Kept>,
            version: u64,
        }

        let Kv { values, version } = Kv::deserialize(from)?;
        let read = Self::default();
        for (key, Kept { value: Value { bytes, content_type }, version }) in values {
            read.table.write(Write::Value(
                ValueRow { version, content_type: &content_type, bytes: &bytes }.to_row(&key),
            ));
        }
        read.table.raise_version(version);
        Ok(read)
    }
}
