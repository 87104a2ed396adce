//! Entities with the items of their collections, as a backup has them.
//!
//! ```text
//!  record with the mark of this copy · items · items · .. · next record
//!
//!  items:  `i` · mark (u64) · length of the id (u32) · id of the entity · change that puts them
//!  letter: `m` · length of the id (u32) · id of the entity to whose partition it belongs · change that puts it
//!  gap:    `g` · description of rows that cannot be read
//! ```
//!
//! A restore sends parts in any order, and some of them twice. So each copy of an entity has a *mark*. A record deletes
//! the previous items only if the stored record has another mark, and items are accepted only while the stored record
//! has their mark.

pub mod one_entity;

use bytes::{Buf, Bytes};
use serde::{Deserialize, Serialize};

use super::messages::{DurableMessage, MessageLocation, Number};
use super::{EntityRecord, split_id};
use crate::table::{CollectionId, Row, collections, put_sized, take_sized};

// A record begins with its format, so these bytes must differ from every format of a record.
const ITEMS: u8 = b'i';
const SENT_MESSAGE: u8 = b'm';
const GAP: u8 = b'g';

/// Encodes the note that some rows cannot be read. It is no [`ExportPart`], so a reader that expects no gaps fails.
pub fn encode_gap(rows: &str) -> Bytes {
    [&[GAP], rows.as_bytes()].concat().into()
}

/// Returns the description in the result of [`encode_gap`].
pub fn decode_gap(part: &[u8]) -> Option<&str> {
    std::str::from_utf8(part.strip_prefix(&[GAP])?).ok()
}

/// Requests entities with their items, in the order of their ids.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Export {
    /// The only entity to read. `None`: all.
    pub only: Option<String>,
    /// End of the page before.
    pub after: Cursor,
    /// Approximate maximum length of the page, in bytes.
    pub len_max: u32,
}

/// A place among the parts of a partition's entities. The default is their beginning.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Cursor {
    /// Id of the last entity that was read.
    pub id: String,
    /// Set if some of its items are left.
    pub within: Option<PartlyRead>,
}

/// A place in the copy of a large entity.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct PartlyRead {
    /// The mark of the copy.
    pub mark: u64,
    /// Number of parts that were read.
    pub read: u64,
}

/// The reply to an [`Export`].
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ExportPage {
    /// Encoded [`ExportPart`]s.
    pub parts: Vec<Bytes>,
    /// `None`: this is the last page.
    pub next: Option<Cursor>,
}

/// A record, some of its items, or a message.
#[derive(Clone, Debug)]
pub enum ExportPart<'a> {
    /// The record of an entity.
    Record(EntityRecord),
    /// Items of one collection.
    Items {
        /// Id of the entity.
        id: &'a str,
        /// [`EntityRecord::mark`] of the record to which they belong.
        mark: u64,
        /// The change that puts them. See [`collections::decode_items`].
        change: &'a [u8],
    },
    /// A message from a [consistent snapshot](super::messages::requests::MessageSnapshotStep).
    SentMessage {
        /// Id of the entity whose partition stores it.
        id: &'a str,
        /// The change that puts the message. Applying it twice has the same effect.
        change: &'a [u8],
    },
}

impl<'a> ExportPart<'a> {
    /// Encodes items of this record.
    pub fn of_items(
        record: &EntityRecord,
        collection: CollectionId,
        items: impl Iterator<Item = &'a Row>,
    ) -> Bytes {
        let mut bytes = vec![ITEMS];
        bytes.extend(record.mark().to_le_bytes());
        put_sized(&mut bytes, record.id().as_bytes());
        collections::put_items(&mut bytes, collection, items);
        bytes.into()
    }

    /// Encodes a message that belongs in this location.
    pub fn of_durable_message(location: MessageLocation, number: Number, bytes: &[u8]) -> Option<Bytes> {
        let message = DurableMessage::decode(bytes)?;
        // Delayed messages stay with their sender, whose limit counts them.
        let is_at_sender = matches!(location, MessageLocation::Delayed(_)) && !message.from.is_empty();
        let mut part = vec![SENT_MESSAGE];
        put_sized(&mut part, if is_at_sender { message.from } else { message.to }.as_bytes());
        collections::put_items(
            &mut part,
            location.collection(),
            [&Row::put(&location.key(number), &[bytes])],
        );
        Some(part.into())
    }

    /// Reads a part, but not the items themselves. `None`: it is damaged, or has a later format.
    pub fn decode(bytes: &'a [u8]) -> Option<Self> {
        if let Some(mut change) = bytes.strip_prefix(&[SENT_MESSAGE]) {
            let id = std::str::from_utf8(take_sized(&mut change)?).ok()?;
            let mut is_valid = true;
            collections::decode_items(change, |collection, row| {
                let location = MessageLocation::of_key(collection, row.key()).map(|(location, _)| location);
                is_valid &= !matches!(location, None | Some(MessageLocation::Outbox(_)))
                    && DurableMessage::decode(row.value()).is_some();
            })?;
            if !is_valid {
                return None;
            }
            return split_id(id).map(|_| Self::SentMessage { id, change });
        }
        let Some(mut change) = bytes.strip_prefix(&[ITEMS]) else {
            return EntityRecord::decode(bytes).map(Self::Record);
        };
        let mark = change.try_get_u64_le().ok().filter(|mark| *mark != 0)?;
        let id = std::str::from_utf8(take_sized(&mut change)?).ok()?;
        split_id(id).map(|_| Self::Items { id, mark, change })
    }

    /// The messages in the `change` of [`Self::SentMessage`], with their locations.
    pub fn messages_in(change: &[u8]) -> Vec<(MessageLocation, Number, Bytes)> {
        let mut messages = Vec::new();
        collections::decode_items(change, |collection, row| {
            let place = MessageLocation::of_key(collection, row.key());
            messages.extend(
                place.map(|(location, number)| (location, number, Bytes::copy_from_slice(row.value()))),
            );
        });
        messages
    }

    /// Id of the entity.
    pub fn id(&self) -> &str {
        match self {
            Self::Record(record) => record.id(),
            Self::Items { id, .. } | Self::SentMessage { id, .. } => id,
        }
    }
}
