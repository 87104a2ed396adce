//! The committed rows of a replica, and their state snapshots.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tumen_core::entities::messages::MessageLocation;
use tumen_core::partitions::session::key_rows::{self, ErasableReply};
use tumen_core::table::values::ValueRow;
use tumen_core::table::{History, Part, Row, Write, put_sized, take_sized};

use super::Lens;
use super::buffer::Buffer;
use super::collections::{self, Collections, is_resident};
use super::row_set::RowSet;
use super::scan::DeadRanges;
use super::stored::Stored;

/// The committed rows of a replica. A clone shares each part until that changes.
#[derive(Clone, Default)]
pub struct Rows {
    pub(super) buffer: Arc<Buffer>,
    /// The buffer before it, while a checkpoint writes it.
    pub(super) frozen: Option<Frozen>,
    /// `None`: the buffer has all rows.
    pub(super) stored: Option<Arc<Stored>>,
    /// `None` until a scan has found one.
    pub(super) dead_ranges: Option<Arc<DeadRanges>>,
    /// The collections that stay in memory.
    pub(super) resident: Arc<Collections>,
    pub(super) keys: Arc<Keys>,
    /// Newest version of any value.
    pub(super) version: u64,
    pub(super) history: History,
}

/// A write buffer at the position of its checkpoint.
#[derive(Clone)]
pub(super) struct Frozen {
    pub(super) buffer: Arc<Buffer>,
    pub(super) sequence: u64,
    pub(super) version: u64,
    pub(super) history: History,
}

/// The rows of the runtime. They stay in memory.
#[derive(Clone, Default)]
pub(super) struct Keys {
    pub(super) rows: RowSet<Row>,
    /// Idempotency keys by the time of their rows.
    pub(super) by_time: BTreeSet<(u64, Row)>,
    /// Those with an [`ErasableReply`], by their owners.
    pub(super) by_owner: BTreeSet<(u64, Row)>,
    /// Newest time in the row of a key or of their clock.
    pub(super) time: u64,
}

impl Rows {
    /// The rows of a table that has only these files.
    pub fn of(stored: Arc<Stored>) -> Self {
        let version = stored.totals.version;
        let history = stored.totals.history.clone();
        Self { stored: Some(stored), version, history, ..Self::default() }
    }

    /// Its files, if it has any.
    pub const fn stored(&self) -> Option<&Arc<Stored>> {
        self.stored.as_ref()
    }

    pub(super) fn apply(&mut self, write: Write) {
        let has_files = self.stored.is_some();
        match write {
            Write::Entity(record) => Arc::make_mut(&mut self.buffer).apply_entity(&record, has_files),
            Write::Item(id, item) if is_resident(id) => {
                _ = Arc::make_mut(&mut self.resident).apply(id, item, false);
            }
            Write::Item(id, item) => Arc::make_mut(&mut self.buffer).apply_item(id, item, has_files),
            Write::Clear(id) if is_resident(id) => _ = Arc::make_mut(&mut self.resident).clear(id, false),
            Write::Clear(id) => Arc::make_mut(&mut self.buffer).clear(id, has_files),
            Write::Value(row) => {
                self.version = self.version.max(ValueRow::of(&row).unwrap_or_default().version);
                Arc::make_mut(&mut self.buffer).values.apply(row, has_files);
            }
            Write::Runtime(row) => Arc::make_mut(&mut self.keys).apply(row),
        }
    }

    /// Newest version of any value of the key-value store.
    pub const fn version(&self) -> u64 {
        self.version
    }

    /// The rows of the key-value store, in order. `None`: some may be in files.
    pub fn sorted_values(&self) -> Option<Vec<&Row>> {
        self.stored.is_none().then(|| self.buffer.values.to_sorted())
    }

    /// The write buffers, the newest first.
    #[inline]
    pub(super) fn buffers(&self) -> impl Iterator<Item = &Arc<Buffer>> {
        std::iter::once(&self.buffer).chain(self.frozen.as_ref().map(|frozen| &frozen.buffer))
    }

    /// Approximate length of one part in a state snapshot, in bytes. A row in a file that a buffer replaces still counts.
    pub fn stored_len(&self, part: Part) -> usize {
        let totals = self.stored.as_ref().map(|stored| &stored.totals);
        let movable = match part {
            Part::Entities => {
                self.buffers().map(|it| it.entities_len()).sum::<usize>()
                    + totals.map_or(0, |it| it.entities_len as usize)
            }
            Part::Values => {
                self.buffers().map(|it| it.values_len()).sum::<usize>()
                    + totals.map_or(0, |it| it.values_len as usize)
            }
            Part::Runtime => 0,
        };
        movable + self.resident_len(part)
    }

    /// The share of [`Self::stored_len`] that never reaches a file.
    pub(super) fn resident_len(&self, part: Part) -> usize {
        match part {
            Part::Entities => self.resident.stored_len(),
            Part::Values => 0,
            Part::Runtime => self.keys.rows.stored_len(),
        }
    }

    /// The size of each kind that has rows.
    pub(super) fn lens(&self) -> Lens {
        let mut lens = BTreeMap::<Arc<str>, u64>::new();
        let totals = self.stored.as_ref().map(|stored| &stored.totals);
        let in_files =
            totals.iter().flat_map(|it| &it.kind_lens).map(|(kind, len)| (kind.as_str().into(), *len));
        let buffered =
            self.buffers().flat_map(|it| &it.kind_lens.lens).map(|(kind, len)| (kind.clone(), *len));
        in_files.chain(buffered).for_each(|(kind, len)| *lens.entry(kind).or_default() += len);
        let messages: usize = [MessageLocation::DELAYED, MessageLocation::DEAD]
            .map(|location| self.location_size(location).1)
            .iter()
            .sum();
        let built_in = [
            ("kv", self.stored_len(Part::Values)),
            ("tumen.messages", messages + self.resident.items_len),
            ("tumen.keys", self.stored_len(Part::Runtime)),
        ];
        lens.into_iter()
            .chain(built_in.map(|(kind, len)| (kind.into(), len as u64)))
            .filter(|(_, len)| *len > 0)
            .collect()
    }

    /// Number and length of the messages in a collection that can be in files. There, a deleted message counts with the
    /// average length.
    pub(super) fn location_size(&self, location: tumen_core::table::CollectionId) -> (usize, usize) {
        let in_files = self.stored.as_ref().and_then(|stored| stored.totals.trays.get(&location.0));
        let (mut count, mut len) = in_files.map_or((0, 0), |(count, len)| (*count as usize, *len as usize));
        let oldest_first = self.frozen.iter().map(|frozen| &frozen.buffer).chain([&self.buffer]);
        for collection in oldest_first.filter_map(|buffer| buffer.collections.by_id.get(&location)) {
            let deleted = if collection.is_cleared { count } else { collection.deleted_elsewhere.min(count) };
            let deleted_len = if deleted == count { len } else { len / count * deleted };
            count = count - deleted + collection.items.len();
            len = len - deleted_len + collection.stored_len;
        }
        (count, len)
    }

    /// Serialises entities and collections as a list of changes. Equal rows have equal bytes. Without collections this is
    /// format 2. `None`: some may be in files.
    pub fn encode_entities(&self) -> Option<Vec<u8>> {
        self.stored.is_none().then(|| {
            let mut bytes = Vec::with_capacity(self.stored_len(Part::Entities));
            self.buffer
                .entities
                .to_sorted()
                .into_iter()
                .for_each(|record| put_sized(&mut bytes, record.as_bytes()));
            collections::encode([&self.buffer.collections, &*self.resident], &mut bytes);
            bytes
        })
    }

    /// As [`Self::encode_entities`], for the rows of a part that never reach a file.
    pub fn encode_resident(&self, part: Part) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(self.resident_len(part));
        match part {
            Part::Entities => collections::encode([&*self.resident], &mut bytes),
            Part::Values => {}
            Part::Runtime => {
                self.keys.rows.to_sorted().into_iter().for_each(|row| put_sized(&mut bytes, row.as_bytes()));
            }
        }
        bytes
    }

    /// The same rows without those of [`Self::encode_resident`].
    #[must_use]
    pub fn without_resident(self) -> Self {
        Self { resident: Arc::default(), keys: Arc::default(), ..self }
    }

    /// Applies a list of changes. `None`: it is damaged, or has a later format.
    pub(super) fn load(&mut self, part: Part, mut bytes: &[u8]) -> Option<()> {
        let mut version = self.version;
        while !bytes.is_empty() {
            part.decode(take_sized(&mut bytes)?, &mut version, |write| self.apply(write))?;
        }
        Some(())
    }
}

impl Keys {
    fn apply(&mut self, row: Row) {
        if let Some(previous) = self.rows.apply(row.clone(), false)
            && let Some(time) = key_rows::time_of_key(&previous)
        {
            if let Some(owner) = owner_of_reply(&previous) {
                self.by_owner.remove(&(owner, previous.clone()));
            }
            self.by_time.remove(&(time, previous));
        }
        self.time = self.time.max(key_rows::clock_time_in(&row));
        self.by_owner.extend(owner_of_reply(&row).map(|owner| (owner, row.clone())));
        self.by_time.extend(key_rows::time_of_key(&row).map(|time| (time, row)));
    }
}

fn owner_of_reply(row: &Row) -> Option<u64> {
    ErasableReply::of(row)?.owner
}
