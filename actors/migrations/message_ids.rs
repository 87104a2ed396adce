//! 0.1.14 has stored the id of each sent message in a row of its own.

use std::ops::Bound::{Included, Unbounded};

use bytes::Bytes;
use tumen_core::entities::messages::{DurableMessage, ID_PREFIX, MARKS, MessageLocation, Number};
use tumen_core::table::Row;

use crate::table::Table;

/// Returns a stored message together with its id, if it has one.
pub fn with_id(table: &Table, location: MessageLocation, number: Number, sent_message: Bytes) -> Bytes {
    if DurableMessage::id_in(&sent_message).is_some() {
        return sent_message;
    }

    // If the id is unreadable, the message is still exported.
    match table.item(location.id_collection(), &location.id_key(number)) {
        Ok(Some(id)) => DurableMessage::with_id(sent_message, id.value()),
        Ok(None) | Err(_) => sent_message,
    }
}

/// The rows in which 0.1.14 has stored the ids of the messages in the outbox and the inbox.
pub fn id_rows(table: &Table) -> impl Iterator<Item = Row> + use<> {
    let rows = table.items(MARKS, (Included(ID_PREFIX), Unbounded), false).flatten();
    rows.take_while(|row| row.key().starts_with(ID_PREFIX))
}
