//! The built-in worker [`kv`](crate::kv). It lies here because the runtime of replicated workers knows its table.

pub(super) mod values;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tumen_actors::table::Table;
use tumen_core::table::Row;
use tumen_core::table::values::ValueRow;

pub(crate) use self::values::Values;
use self::values::kept_in;
use super::{Backup, Context, Handle, Query, Replicated, Worker, WorkerHandlers};
use crate::error::{Error, Result};
use crate::message::{Message, check_key};

/// The largest value, in bytes.
pub const VALUE_LEN_MAX: usize = 4 << 20;
/// The longest content type, in bytes.
pub const CONTENT_TYPE_LEN_MAX: usize = 256;
/// Approximate limit, in bytes, of the keys and values in a [`Page`]. A page with a single key may exceed it.
pub const PAGE_LEN_MAX: usize = 1 << 20;
/// Content type of a value that was stored without one.
pub const CONTENT_TYPE_DEFAULT: &str = "application/octet-stream";

/// Stores a value under a key and replaces any earlier value.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Put {
    /// Key of 1 to [`KEY_LEN_MAX`](tumen_core::partitions::routing::KEY_LEN_MAX) bytes. It must equal the key of the call.
    pub key: Bytes,
    /// The value.
    pub value: Value,
}

/// A value and its content type.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Value {
    /// The bytes, at most [`VALUE_LEN_MAX`].
    pub bytes: Bytes,
    /// Media type of the bytes, at most [`CONTENT_TYPE_LEN_MAX`] bytes long.
    pub content_type: String,
}

/// Result of storing a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stored {
    /// `true` if the key had no value before.
    pub new: bool,
    /// Version of the value. A key never has the same version twice, even if it was deleted in between.
    pub version: u64,
}

/// A stored value with its version.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Kept {
    /// The value.
    pub value: Value,
    /// Version of the value. See [`Stored::version`].
    pub version: u64,
}

/// Stores or deletes a value, but only if the key's current value is the expected one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CompareAndSet {
    /// The key.
    pub key: Bytes,
    /// The condition that the current value must meet.
    pub expected: Precondition,
    /// New value. `None` deletes the key.
    pub value: Option<Value>,
}

/// A condition on the current value of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Precondition {
    /// The key has no value.
    Nothing,
    /// The key has a value of any version.
    Anything,
    /// The key has the value with this version.
    Version(u64),
}

/// Result of a [`CompareAndSet`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Compared {
    /// The value was stored.
    Stored(Stored),
    /// The key has no value now. It may have had none before.
    Removed,
    /// The condition was not met, so nothing changed. Contains the version of the current value, or `None` if
    /// the key has no value.
    Differs(Option<u64>),
}

/// Reads the value of a key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Get {
    /// The key.
    pub key: Bytes,
}

/// Deletes the value of a key. Returns whether there was one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Delete {
    /// The key.
    pub key: Bytes,
}

/// Reads the entries of a partition in the order of their keys. Send it with
/// [`Node::call_partition`](crate::Node::call_partition).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Scan {
    /// Return only entries after this key. `None` starts at the first key.
    pub after: Option<Bytes>,
}

/// Some entries of a partition.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Page {
    /// Entries in the order of their keys: at least one if any is left, and about [`PAGE_LEN_MAX`] bytes at most.
    pub entries: Vec<(Bytes, Value)>,
    /// `true` if further entries follow.
    pub more: bool,
}

impl Message for Put {
    type Reply = Stored;
    // An HTTP client may repeat a PUT. The second one replaces the value of the first one and reports that it did.
    const IDEMPOTENT: bool = true;

    const IS_BUILT_IN: bool = true;

    fn name() -> &'static str {
        "tumen.kv.put"
    }
}

impl Message for Get {
    type Reply = Option<Kept>;
    const IDEMPOTENT: bool = true;

    const IS_BUILT_IN: bool = true;

    fn name() -> &'static str {
        "tumen.kv.get"
    }
}

impl Message for Scan {
    type Reply = Page;
    const IDEMPOTENT: bool = true;

    const IS_BUILT_IN: bool = true;

    fn name() -> &'static str {
        "tumen.kv.scan"
    }
}

impl Message for CompareAndSet {
    // Not idempotent: a repeated request would find the value that the first one stored.
    type Reply = Compared;

    const IS_BUILT_IN: bool = true;

    fn name() -> &'static str {
        "tumen.kv.compare_and_set"
    }
}

impl Message for Delete {
    // Not idempotent: a repeated request would report that there was no value, although the first one deleted it.
    type Reply = bool;

    const IS_BUILT_IN: bool = true;

    fn name() -> &'static str {
        "tumen.kv.delete"
    }
}

/// The entries of one partition.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Kv {
    values: Values,
}

// Users' programs may rely on these, which the locks of parking_lot don't imply.
impl std::panic::UnwindSafe for Kv {}
impl std::panic::RefUnwindSafe for Kv {}

impl Kv {
    /// Registers the messages that the worker handles.
    pub(crate) fn handlers(handlers: WorkerHandlers<Self>) -> WorkerHandlers<Self> {
        handlers
            .handles::<Put>()
            .handles::<CompareAndSet>()
            .queries::<Get>()
            .queries::<Scan>()
            .handles::<Delete>()
            .backs_up()
    }
}

impl Kv {
    fn set(&mut self, key: &[u8], value: &Value, cx: &mut Context<Self>) -> Result<Stored> {
        let previous = self.values.get(key)?;
        let row = self.values.next_row(key, value, cx.number_floor());
        self.replace(previous.as_ref(), row, cx)?;
        Ok(Stored { new: previous.is_none(), version: self.values.version() })
    }

    fn replace(&mut self, previous: Option<&Row>, row: Row, cx: &mut Context<Self>) -> Result<()> {
        let changes = cx.prepare_value(previous, row.clone(), self.values.free_capacity())?;
        cx.commit_rows(changes)?;
        self.values.write(row);
        Ok(())
    }
}

impl Worker for Kv {
    const KIND: &'static str = tumen_core::table::values::KV_KIND;
    const HAS_START: bool = false;
}

/// A change of a partition's entries.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Change {
    /// Stores this value under this key.
    Set(Bytes, Value),
    /// Deletes the value of this key.
    Unset(Bytes),
}

impl Change {
    /// The change that stores this row.
    pub(crate) fn of(row: &Row) -> Self {
        Self::Set(Bytes::copy_from_slice(row.key()), kept_in(row).value)
    }
}

impl Replicated for Kv {
    type Change = Change;
    const IS_BUILT_IN: bool = true;

    fn apply(&mut self, change: Change) {
        self.values.write(match change {
            Change::Set(key, value) => self.values.next_row(&key, &value, 0),
            Change::Unset(key) => Row::deletion(&key),
        });
    }

    /// Only the handler knows the value that a change replaces, so it checks the capacity itself.
    fn needs_room(_: &Change) -> bool {
        false
    }

    fn table_values(&mut self) -> Option<&mut Values> {
        Some(&mut self.values)
    }

    fn fork(&self) -> Result<Self> {
        Ok(self.clone())
    }
}

impl Backup for Kv {
    fn parts(&self, after: &[u8]) -> impl Iterator<Item = (Vec<u8>, Change)> {
        self.values.after(Some(after)).map(|row| (row.key().to_vec(), Change::of(&row)))
    }

    fn commit_part(&mut self, change: Change, cx: &mut Context<Self>) -> Result<()> {
        match change {
            // Only a row can tell the replicas a version that isn't the next one.
            Change::Set(key, value) if cx.number_floor() > 0 => self.set(&key, &value, cx).map(drop),
            change => cx.commit(self, change),
        }
    }

    fn values_table(&self) -> Option<&Table> {
        Some(&self.values.table)
    }
}

impl Handle<Put> for Kv {
    async fn handle(&mut self, put: Put, cx: &mut Context<Self>) -> Result<Stored> {
        check_key(&put.key)?;
        put.value.check()?;
        self.set(&put.key, &put.value, cx)
    }
}

impl Handle<CompareAndSet> for Kv {
    async fn handle(&mut self, request: CompareAndSet, cx: &mut Context<Self>) -> Result<Compared> {
        let CompareAndSet { key, expected, value } = request;
        check_key(&key)?;
        value.as_ref().map_or(Ok(()), Value::check)?;
        let previous = self.values.get(&key)?;
        let version = previous.as_ref().and_then(|row| Some(ValueRow::of(row)?.version));
        let is_expected = match expected {
            Precondition::Nothing => version.is_none(),
            Precondition::Anything => version.is_some(),
            Precondition::Version(wanted) => version == Some(wanted),
        };
        if !is_expected {
            return Ok(Compared::Differs(version));
        }
        match value {
            Some(value) => self.set(&key, &value, cx).map(Compared::Stored),
            None => {
                if version.is_some() {
                    self.replace(previous.as_ref(), Row::deletion(&key), cx)?;
                }
                Ok(Compared::Removed)
            }
        }
    }
}

impl Query<Get> for Kv {
    fn query(&self, get: Get) -> Result<Option<Kept>> {
        check_key(&get.key)?;
        Ok(self.values.get_alone(&get.key)?.as_ref().map(kept_in))
    }
}

impl Query<Scan> for Kv {
    fn query(&self, Scan { after }: Scan) -> Result<Page> {
        let mut page = Page::default();
        let mut capacity = PAGE_LEN_MAX;
        for row in self.values.after(after.as_deref()) {
            let key = row.key();
            let value = kept_in(&row).value;
            let len = key.len() + value.bytes.len() + value.content_type.len();
            if len > capacity && !page.entries.is_empty() {
                page.more = true;
                break;
            }
            capacity = capacity.saturating_sub(len);
            page.entries.push((Bytes::copy_from_slice(key), value));
        }
        self.values.take_failure().map_err(|error| Error::Storage(error.into()))?;
        Ok(page)
    }
}

impl Handle<Delete> for Kv {
    async fn handle(&mut self, delete: Delete, cx: &mut Context<Self>) -> Result<bool> {
        check_key(&delete.key)?;
        let previous = self.values.get(&delete.key)?;
        if previous.is_some() {
            self.replace(previous.as_ref(), Row::deletion(&delete.key), cx)?;
        }
        Ok(previous.is_some())
    }
}

impl Value {
    fn check(&self) -> Result<()> {
        let len = self.bytes.len();
        let type_len = self.content_type.len();
        if len > VALUE_LEN_MAX {
            return Err(Error::invalid(format!("the value has {len} bytes; the limit is {VALUE_LEN_MAX}")));
        }
        if type_len > CONTENT_TYPE_LEN_MAX {
            let max = CONTENT_TYPE_LEN_MAX;
            return Err(Error::invalid(format!("the content type has {type_len} bytes; the limit is {max}")));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use tumen_core::partitions::routing::KEY_LEN_MAX;

    use super::*;
    use crate::node::Application;
    use crate::worker::testing::TestWorker;

    fn key(text: &'static str) -> Bytes {
        Bytes::from_static(text.as_bytes())
    }

    fn value(text: &'static str) -> Value {
        Value { bytes: Bytes::from_static(text.as_bytes()), content_type: "text/plain".into() }
    }

    async fn lone() -> TestWorker {
        TestWorker::start(crate::worker::replicated_kind(&mut Application::without_node(), Kv::handlers))
            .await
    }

    #[tokio::test]
    async fn a_value_is_kept_replaced_and_forgotten() {
        let mut kv = lone().await;
        let put = |text| Put { key: key("a"), value: value(text) };
        assert_eq!(kv.call(&Get { key: key("a") }).await, Ok(None));
        assert_eq!(kv.call(&put("1")).await, Ok(Stored { new: true, version: 1 }));
        assert_eq!(kv.call(&put("2")).await, Ok(Stored { new: false, version: 2 }));
        let kept = Kept { value: value("2"), version: 2 };
        assert_eq!(kv.call(&Get { key: key("a") }).await, Ok(Some(kept)));
        assert_eq!(kv.call(&Delete { key: key("a") }).await, Ok(true));
        assert_eq!(kv.call(&Delete { key: key("a") }).await, Ok(false));
        assert_eq!(kv.call(&Get { key: key("a") }).await, Ok(None));
    }

    #[tokio::test]
    async fn what_is_not_as_expected_is_left_alone() {
        let mut kv = lone().await;
        let set = |expected, text: &'static str| {
            let value = Some(text).filter(|text| !text.is_empty()).map(value);
            CompareAndSet { key: key("a"), expected, value }
        };
        for expected in [Precondition::Anything, Precondition::Version(0), Precondition::Version(1)] {
            assert_eq!(kv.call(&set(expected, "1")).await, Ok(Compared::Differs(None)));
            assert_eq!(kv.call(&set(expected, "")).await, Ok(Compared::Differs(None)));
        }
        let stored = |new, version| Ok(Compared::Stored(Stored { new, version }));
        assert_eq!(kv.call(&set(Precondition::Nothing, "1")).await, stored(true, 1));
        assert_eq!(kv.call(&set(Precondition::Nothing, "2")).await, Ok(Compared::Differs(Some(1))));
        assert_eq!(kv.call(&set(Precondition::Version(1), "2")).await, stored(false, 2));
        assert_eq!(kv.call(&set(Precondition::Version(1), "3")).await, Ok(Compared::Differs(Some(2))));
        assert_eq!(kv.call(&set(Precondition::Anything, "3")).await, stored(false, 3));
        assert_eq!(kv.call(&set(Precondition::Version(2), "")).await, Ok(Compared::Differs(Some(3))));
        assert_eq!(kv.call(&set(Precondition::Version(3), "")).await, Ok(Compared::Removed));
        assert_eq!(kv.call(&set(Precondition::Nothing, "")).await, Ok(Compared::Removed));
        // The version counter continues after a deletion.
        assert_eq!(kv.call(&set(Precondition::Nothing, "1")).await, stored(true, 4));
    }

    #[tokio::test]
    async fn a_partition_is_read_page_by_page_in_order() {
        let mut kv = lone().await;
        let value = Value { bytes: vec![7; 400 << 10].into(), content_type: "t".into() };
        for text in ["c", "a", "d", "b", "e"] {
            kv.call(&Put { key: key(text), value: value.clone() }).await.unwrap();
        }
        let mut after = None;
        let mut keys = Vec::new();
        let mut pages = 0;
        loop {
            let page = kv.call(&Scan { after: after.clone() }).await.unwrap();
            keys.extend(page.entries.iter().map(|(key, _)| key.clone()));
            pages += 1;
            after = keys.last().cloned();
            if !page.more {
                break;
            }
        }
        assert_eq!((keys, pages), (["a", "b", "c", "d", "e"].map(key).to_vec(), 3));
        let beyond = kv.call(&Scan { after: Some(key("e")) }).await.unwrap();
        assert_eq!(beyond, Page::default());
    }

    #[tokio::test]
    async fn bounds_are_exact_and_said() {
        let mut kv = lone().await;
        let put = |key_len: usize, value_len: usize, type_len: usize| Put {
            key: vec![b'k'; key_len].into(),
            value: Value { bytes: vec![0; value_len].into(), content_type: "t".repeat(type_len) },
        };
        for fits in [put(1, 0, 0), put(KEY_LEN_MAX, 1, 1), put(1, VALUE_LEN_MAX, CONTENT_TYPE_LEN_MAX)] {
            assert!(kv.call(&fits).await.is_ok());
        }
        for (too_much, says) in [
            (put(0, 1, 1), "the key has 0 bytes, but a key must have 1 to 65536"),
            (put(1 << 20, 1, 1), "the key has 1048576 bytes, but a key must have 1 to 65536"),
            (put(1, VALUE_LEN_MAX + 1, 1), "4194305 bytes; the limit is 4194304"),
            (put(1, 1, CONTENT_TYPE_LEN_MAX + 1), "257 bytes; the limit is 256"),
        ] {
            let rejected = kv.call(&too_much).await.unwrap_err();
            assert!(!rejected.maybe_changed() && rejected.to_string().contains(says), "{rejected}");
        }
        assert!(kv.call(&Get { key: Bytes::new() }).await.is_err());
        assert!(kv.call(&Delete { key: Bytes::new() }).await.is_err());
    }
}
