//! The entities and letters of a table, as the parts of a backup. Running partitions and offline readers both export them.

use std::collections::BTreeMap;

use bytes::Bytes;
use tumen_core::entities::EntityRecord;
use tumen_core::entities::backup::{ExportPart, encode_gap};
use tumen_core::entities::messages::{Number, Tray};
use tumen_core::partitions::request::{CallError, Reply};

use crate::clock;
use crate::table::{Scanned, Table};

/// Length of the items in one part, without its last item.
pub(crate) const PART_LEN: usize = 256 << 10;

pub(crate) type Parts = Box<dyn Iterator<Item = Reply> + Send>;

/// The parts of an entity: its record, and the items that this table has for it. Returns their mark too.
pub(crate) fn parts_of(
    table: &Table,
    record: &EntityRecord,
) -> (u64, impl Iterator<Item = Reply> + Send + use<>) {
    let record =
        if record.has_collections() { record.with_mark(clock::random_u64().max(1)) } else { record.clone() };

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

    (record.mark(), std::iter::once(Ok(Bytes::from_owner(record))).chain(items))
}

/// All parts of a partition's table that no longer changes. Letters in its outbox become letters in their receivers'
/// inboxes, unless those have `accepted` them.
pub(crate) fn all_parts(
    copy: Table,
    partition: u32,
    accepted: BTreeMap<u32, Number>,
) -> impl Iterator<Item = Reply> + Send {
    let table = copy.clone();
    let entities = copy.entities_and_gaps("").flat_map(move |scanned| -> Parts {
        match scanned {
            Ok(Scanned::Row(record)) => Box::new(parts_of(&table, &record).1),
            Ok(Scanned::Gap(range)) => Box::new(std::iter::once(Ok(encode_gap(&range.to_string())))),
            Err(error) => Box::new(std::iter::once(Err(error.into()))),
        }
    });

    let rows =
        Tray::COLLECTIONS.into_iter().flat_map(move |id| copy.items_and_gaps(id).map(move |row| (id, row)));
    let letters = (0..).zip(rows).filter_map(move |(nth, (collection, scanned))| {
        let row = match scanned {
            Ok(Scanned::Row(row)) => row,
            Ok(Scanned::Gap(_)) => return Some(Ok(encode_gap("delayed messages or dead letters"))),
            Err(error) => return Some(Err(error.into())),
        };
        let part = match Tray::of_key(collection, row.key())? {
            (Tray::Outbox(target), number) if Some(&number) <= accepted.get(&target) => return None,
            (Tray::Outbox(_), _) => {
                ExportPart::of_letter(Tray::Inbox, Number::restored(false, partition, nth), row.value())
            }
            (tray, _) => ExportPart::of_letter(tray, Number::restored(true, partition, nth), row.value()),
        };
        Some(part.ok_or_else(|| {
            CallError::Rejected("the request for an entity is malformed; nothing changed".into())
        }))
    });

    entities.chain(letters)
}
