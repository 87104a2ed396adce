//! Exports a table's entities and sent messages as the parts of a backup. Running partitions and offline readers share
//! this code.

use std::collections::BTreeMap;

use bytes::Bytes;
use tumen_core::entities::EntityRecord;
use tumen_core::entities::backup::{ExportPart, encode_gap};
use tumen_core::entities::messages::{MessageLocation, Number};
use tumen_core::partitions::request::{CallError, Reply};
use tumen_core::wire::{StableHasher, stable_hash};

use crate::migrations::message_ids::with_id;
use crate::table::{Scanned, Table, TableError};

/// Size limit for the items in one part, in bytes. The last item may exceed it.
pub(crate) const PART_LEN: usize = 256 << 10;

pub(crate) type Parts = Box<dyn Iterator<Item = Reply> + Send>;

/// Splits an export into pages. The parts are read from the table only when their page is requested.
pub struct Pages {
    parts: std::iter::Peekable<Parts>,
    /// The last page, kept in case the request is retried.
    last: Vec<Bytes>,
    /// Number of parts before the last page.
    last_from: u64,
    /// True after a part could not be read.
    is_broken: bool,
}

impl Pages {
    /// Creates the pages of an export from its parts.
    pub fn new(parts: impl Iterator<Item = Reply> + Send + 'static) -> Self {
        Self {
            parts: (Box::new(parts) as Parts).peekable(),
            last: Vec::new(),
            last_from: 0,
            is_broken: false,
        }
    }

    /// Returns about `len_max` bytes of parts from the requested part on, and whether more follow. Returns `None`
    /// unless the request is for the last page or the next one.
    pub fn read(&mut self, from: u64, len_max: usize) -> Result<Option<(Vec<Bytes>, bool)>, CallError> {
        if from == self.last_from + self.last.len() as u64 && !self.is_broken {
            let mut page = Vec::new();
            let mut len = 0;
            while len < len_max
                && let Some(part) = self.parts.next()
            {
                // The parts before the error are already consumed, so a retry would get a page without them.
                let part = part.inspect_err(|_| self.is_broken = true)?;
                len += part.len();
                page.push(part);
            }
            self.last = page;
            self.last_from = from;
        }
        Ok((from == self.last_from && !self.is_broken)
            .then(|| (self.last.clone(), self.parts.peek().is_some())))
    }
}

/// Returns the parts of one entity: its record, and its items in this table. The items, if any, get the given mark.
pub fn parts_of(
    table: &Table,
    record: &EntityRecord,
    mark: u64,
) -> impl Iterator<Item = Reply> + Send + use<> {
    let record = if record.has_collections() { record.with_mark(mark) } else { record.clone() };

    let table = table.clone();
    let owner = record.clone();
    let items = record.collections().collect::<Vec<_>>().into_iter().flat_map(move |id| {
        let mut items = table.items_and_gaps(id);
        let owner = owner.clone();
        let mut has_gap = false;
        std::iter::from_fn(move || {
            let mut rows = Vec::new();
            let mut len = 0;
            while len < PART_LEN {
                match items.next() {
                    Some(Ok(Scanned::Gap(_))) => has_gap = true,
                    Some(Ok(Scanned::Row(row))) => {
                        len += row.as_bytes().len();
                        rows.push(row);
                    }
                    Some(Err(error)) => return Some(Err(error.into())),
                    None => break,
                }
            }

            if rows.is_empty() {
                return std::mem::take(&mut has_gap)
                    .then(|| Ok(encode_gap(&format!("items of the entity {:?}", owner.id()))));
            }
            Some(Ok(ExportPart::of_items(&owner, id, rows.iter())))
        })
    });

    std::iter::once(Ok(Bytes::from_owner(record))).chain(items)
}

/// Computes the mark for an entity's items. The mark is a hash of the items, so unchanged data exports as unchanged
/// bytes. A restore that finds the same mark can keep the stored items (B4).
fn mark_of(table: &Table, record: &EntityRecord) -> Result<u64, TableError> {
    let mut hasher = StableHasher::new();
    for collection in record.collections() {
        hasher.write_bytes(&collection.0);
        for scanned in table.items_and_gaps(collection) {
            if let Scanned::Row(row) = scanned? {
                hasher.write_bytes(&stable_hash(row.as_bytes()).to_le_bytes());
            }
        }
    }
    Ok(hasher.finish().max(1))
}

/// Returns all parts of a partition's table, which must no longer change. Messages in the outbox are exported as
/// messages in their receivers' inboxes, unless the receivers have already `accepted` them.
pub(crate) fn all_parts(
    copy: Table,
    partition: u32,
    accepted: BTreeMap<u32, Number>,
) -> impl Iterator<Item = Reply> + Send {
    let table = copy.clone();
    let entities = copy.entities_and_gaps("").flat_map(move |scanned| -> Parts {
        match scanned {
            Ok(Scanned::Row(record)) => match mark_of(&table, &record) {
                Ok(mark) => Box::new(parts_of(&table, &record, mark)),
                Err(error) => Box::new(std::iter::once(Err(error.into()))),
            },
            Ok(Scanned::Gap(range)) => Box::new(std::iter::once(Ok(encode_gap(&range.to_string())))),
            Err(error) => Box::new(std::iter::once(Err(error.into()))),
        }
    });

    let table = copy.clone();
    let rows = MessageLocation::COLLECTIONS
        .into_iter()
        .flat_map(move |id| copy.items_and_gaps(id).map(move |row| (id, row)));
    let sent_messages = (0..).zip(rows).filter_map(move |(nth, (collection, scanned))| {
        let row = match scanned {
            Ok(Scanned::Row(row)) => row,
            Ok(Scanned::Gap(_)) => return Some(Ok(encode_gap("delayed messages or dead letters"))),
            Err(error) => return Some(Err(error.into())),
        };
        let (location, number) = MessageLocation::of_key(collection, row.key())?;
        let sent_message = with_id(&table, location, number, Bytes::copy_from_slice(row.value()));
        let part = match location {
            MessageLocation::Outbox(target) if Some(&number) <= accepted.get(&target) => return None,
            MessageLocation::Outbox(_) => ExportPart::of_durable_message(
                MessageLocation::Inbox,
                Number::restored(false, partition, nth),
                &sent_message,
            ),
            location => ExportPart::of_durable_message(
                location,
                Number::restored(true, partition, nth),
                &sent_message,
            ),
        };
        Some(part.ok_or_else(|| {
            CallError::Rejected("the request for an entity is malformed; nothing changed".into())
        }))
    });

    entities.chain(sent_messages)
}
