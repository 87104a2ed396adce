//! The values of one partition. They are rows of the replica's table; outside of a node they have a table of their own.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Bound::{Excluded, Unbounded};

use bytes::Bytes;
use serde::ser::SerializeStruct;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use tumen_actors::table::{TABLE_LEN_MAX, Table};
use tumen_core::table::values::ValueRow;
use tumen_core::table::{Part, Row, Write, merge};

use super::{Kept, Value};

/// Number of rows that a scan takes from the table at a time.
const SCANNED_AT_ONCE: usize = 256;

/// The state of [`Kv`](super::Kv). Its serialised form is that of 0.1.0: a sorted map, and the newest version.
#[derive(Default)]
pub struct Values {
    table: Table,
    /// On the primary: the writes of the running handler, which the log doesn't have yet.
    unlogged: Vec<Row>,
    /// On the primary: the newest version, that of these writes included.
    version: u64,
}

impl Values {
    pub(crate) fn attach_to(&mut self, table: &Table) -> Part {
        *self = Self { table: table.clone(), unlogged: Vec::new(), version: table.read().version() };
        Part::Values
    }

    /// Takes over values that were read from a state snapshot.
    pub(crate) fn replace_by(&self, other: &Self) {
        self.table.replace_values(&other.table);
    }

    /// The runtime takes the handler's changes. It logs them, or ends the worker.
    pub(crate) fn handle_taken(&mut self) {
        self.unlogged.clear();
    }

    /// Newest version of any value. All keys share the counter, so a key that is deleted and stored again gets a higher one.
    pub(super) fn version(&self) -> u64 {
        if self.table.is_ahead() { self.version } else { self.table.read().version() }
    }

    pub(super) fn get(&self, key: &[u8]) -> Option<Row> {
        match self.unlogged.iter().rfind(|row| row.key() == key) {
            Some(row) => (!row.is_deletion()).then(|| row.clone()),
            None => self.table.read().value(key).cloned(),
        }
    }

    /// Returns whether the partition may grow by this many bytes.
    pub(super) fn has_room(&self, len: usize) -> bool {
        len == 0 || len <= self.table.read().room(Part::Values, TABLE_LEN_MAX)
    }

    /// Returns the row that gives a key this value, with the next version.
    pub(super) fn next_row(&self, key: &[u8], Value { bytes, content_type }: &Value) -> Row {
        ValueRow { version: self.version() + 1, content_type, bytes }.to_row(key)
    }

    pub(super) fn write(&mut self, row: Row) {
        if self.table.is_ahead() {
            self.version += u64::from(!row.is_deletion());
            self.unlogged.push(row);
        } else {
            self.table.write(Write::Value(row));
        }
    }

    /// The rows after this key, in order.
    pub(super) fn after(&self, key: Option<&[u8]>) -> impl Iterator<Item = Row> + use<'_> {
        let unlogged: BTreeMap<_, _> = self.unlogged.iter().map(|row| (row.key(), row)).collect();
        let mut after = key.map(<[u8]>::to_vec);
        let next_rows = move || {
            let (start, reader) = (after.as_deref().map_or(Unbounded, Excluded), self.table.read());
            let unlogged = unlogged.range::<[u8], _>((start, Unbounded)).map(|(_, row)| *row);
            let rows: Vec<_> =
                merge(reader.values(start), unlogged, false).take(SCANNED_AT_ONCE).cloned().collect();
            after = Some(rows.last()?.key().to_vec());
            Some(rows)
        };
        std::iter::from_fn(next_rows).flatten().filter(|row| !row.is_deletion())
    }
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

        if self.table.is_ahead() {
            return self.clone().serialize(to);
        }
        let (rows, mut fields) = (self.table.committed(), to.serialize_struct("Kv", 2)?);
        fields.serialize_field("values", &Entries(rows.sorted_values()))?;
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

        let (Kv { values, version }, read) = (Kv::deserialize(from)?, Self::default());
        for (key, Kept { value: Value { bytes, content_type }, version }) in values {
            read.table.write(Write::Value(
                ValueRow { version, content_type: &content_type, bytes: &bytes }.to_row(&key),
            ));
        }
        read.table.raise_version(version);
        Ok(read)
    }
}
