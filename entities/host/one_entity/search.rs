//! Reads the sent messages that a step of an entity's restore needs.
//!
//! A partition can have a huge number of delayed messages on disk, where each separate read is slow. So a search makes
//! one pass over the messages and one over their ids, and a drop reads only the messages that it drops.

use std::collections::BTreeMap;
use std::ops::Bound::{Included, Unbounded};

use bytes::Bytes;
use tumen_actors::migrations::message_ids::with_id;
use tumen_actors::table::{Table, TableError};
use tumen_core::entities::backup::one_entity::Step;
use tumen_core::entities::messages::{DurableMessage, ID_PREFIX, MessageLocation, Number};
use tumen_core::table::CollectionId;

/// A message's location and number, and its bytes including its id.
type Placed = (MessageLocation, Number, Bytes);

pub(super) fn sent_messages(table: &Table, entity: &str, step: &Step) -> Result<Vec<Placed>, TableError> {
    let mut all = Vec::new();
    match step {
        Step::Release(_) => {}
        Step::Drop(slots) | Step::DropAll(slots) => {
            for &(location, number) in slots {
                let Some(row) = table.item(location.collection(), &location.key(number))? else { continue };
                all.push((
                    location,
                    number,
                    with_id(table, location, number, Bytes::copy_from_slice(row.value())),
                ));
            }
        }
        Step::Hold { .. } | Step::Search | Step::Replace { .. } => {
            for collection in MessageLocation::COLLECTIONS {
                all.extend(search(table, entity, collection)?);
            }
        }
    }
    Ok(all)
}

/// Returns the messages from and to an entity in one collection.
fn search(table: &Table, entity: &str, collection: CollectionId) -> Result<Vec<Placed>, TableError> {
    let mut by_id_key = BTreeMap::new();
    let mut id_collection = None;
    for row in table.items(collection, (Unbounded, Unbounded), false) {
        let row = row?;
        let Some((location, number)) = MessageLocation::of_key(collection, row.key()) else { continue };
        if DurableMessage::decode(row.value())
            .is_some_and(|message| message.from == entity || message.to == entity)
        {
            by_id_key
                .insert(location.id_key(number), (location, number, Bytes::copy_from_slice(row.value())));
            id_collection = Some(location.id_collection());
        }
    }
    let Some(id_collection) = id_collection else { return Ok(Vec::new()) };

    // A message whose id can't be read is listed as unknown.
    let ids = table.items(id_collection, (Included(ID_PREFIX), Unbounded), false).map_while(Result::ok);
    for id in ids {
        if let Some((_, _, message)) = by_id_key.get_mut(id.key()) {
            *message = DurableMessage::with_id(std::mem::take(message), id.value());
        }
    }
    Ok(by_id_key.into_values().collect())
}
