//! The events that an entity emits. They are items of a collection that it owns, so they are stored, backed up and deleted
//! with it.
//!
//! ```text
//!  key: number (u64, big-endian)      value: tag (u32) · tag of the event before (u32) · event, with field names
//! ```
//!
//! Numbers begin again after a deletion, and go back with a restore. The random tags tell such events from those that a
//! reader has seen under the same numbers.

use std::fmt;
use std::str::FromStr;

use bytes::{Buf, Bytes};
use serde::{Deserialize, Serialize};

use crate::entities::EntityRecord;
use crate::partitions::request::MessageId;
use crate::table::{CollectionId, Row};

/// Maximum length of an encoded event, in bytes.
pub const EVENT_LEN_MAX: usize = 64 << 10;

/// A [`Watch`]. The reply is an [`EventPage`]. The value is arbitrary, but must never change.
pub const WATCH: MessageId = MessageId(0x656e_7469_7479_0020);
/// An [`Envelope`](crate::entities::requests::Envelope) for a query. The reply is the query's, followed by the entity's last
/// [`EventId`]. The value is arbitrary, but must never change.
pub const QUERY_FOR_WATCH: MessageId = MessageId(0x656e_7469_7479_0021);

/// Beginning of the id of each collection of events.
const PREFIX: [u8; 6] = *b"events";

/// Identifies an event among the events of one entity. The text form, such as `17-9f3c01aa`, is used as the
/// id of a server-sent event.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct EventId {
    number: u64,
    tag: u32,
}

impl EventId {
    /// The position before an entity's first event.
    pub const START: Self = Self { number: 0, tag: 0 };

    /// The event's sequence number. An entity's first event has the number 1.
    pub const fn number(self) -> u64 {
        self.number
    }

    /// Key of the event with this number.
    #[doc(hidden)]
    pub const fn key_of(number: u64) -> [u8; 8] {
        number.to_be_bytes()
    }

    /// Returns the id of the next event, and the beginning of its value.
    #[doc(hidden)]
    pub fn next(self, tag: u32) -> (Self, [u8; 8]) {
        (Self { number: self.number + 1, tag }, (u64::from(tag) << 32 | u64::from(self.tag)).to_be_bytes())
    }

    /// Appends the id to a reply.
    #[doc(hidden)]
    pub fn append_to(self, reply: &[u8]) -> Bytes {
        [reply, &self.number.to_be_bytes(), &self.tag.to_be_bytes()].concat().into()
    }

    /// Removes what [`Self::append_to`] added.
    #[doc(hidden)]
    pub fn take_from(reply: &mut Bytes) -> Option<Self> {
        let mut end = reply.split_off(reply.len().checked_sub(12)?);
        Some(Self { number: end.get_u64(), tag: end.get_u32() })
    }
}

impl fmt::Display for EventId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if *self == Self::START { f.write_str("0") } else { write!(f, "{}-{:08x}", self.number, self.tag) }
    }
}

/// The error for a string that is not a valid [`EventId`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("expected the id of an event, such as 17-9f3c01aa, or 0 for the beginning")]
pub struct EventIdError;

impl FromStr for EventId {
    type Err = EventIdError;

    fn from_str(text: &str) -> Result<Self, EventIdError> {
        let parse = |(number, tag): (&str, &str)| {
            Some(Self { number: number.parse().ok()?, tag: u32::from_str_radix(tag, 16).ok()? })
        };
        if text == "0" { Ok(Self::START) } else { text.split_once('-').and_then(parse).ok_or(EventIdError) }
    }
}

/// A stored event.
#[derive(Clone, Copy, Debug)]
pub struct StoredEvent<'a> {
    /// Its id.
    pub id: EventId,
    /// Id of the event before it.
    pub previous: EventId,
    /// The event, with field names.
    pub body: &'a [u8],
}

impl<'a> StoredEvent<'a> {
    /// Reads an item of a collection of events.
    pub fn of(row: &'a Row) -> Option<Self> {
        let number = row.key().try_get_u64().ok()?;
        let mut body = row.value();
        let id = EventId { number, tag: body.try_get_u32().ok()? };
        let previous = EventId { number: number.checked_sub(1)?, tag: body.try_get_u32().ok()? };
        Some(Self { id, previous, body })
    }
}

/// Returns the id of a new collection of events.
pub fn new_collection(random: u128) -> CollectionId {
    let mut id = random.to_le_bytes();
    id[..PREFIX.len()].copy_from_slice(&PREFIX);
    CollectionId(id)
}

/// True if this collection holds events.
pub fn holds_events(collection: CollectionId) -> bool {
    collection.0.starts_with(&PREFIX)
}

/// The collection of an entity's events, if it has emitted any.
#[inline]
pub fn collection_of(record: &EntityRecord) -> Option<CollectionId> {
    record.has_collections().then(|| record.collections().find(|id| holds_events(*id)))?
}

/// Requests the events of an entity.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Watch {
    /// Id of the entity.
    pub id: String,
    /// The last event that the reader has. With `None`, the reader only requests [`EventPage::after`].
    pub after: Option<EventId>,
    /// True if the primary may keep the request for a few seconds, until there is an event.
    pub waits: bool,
}

/// The reply to a [`Watch`].
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct EventPage {
    /// The event before the first of this page. If that isn't the requested one, the reader has missed events.
    pub after: EventId,
    /// The next events.
    pub events: Vec<(EventId, Bytes)>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_reads_back_from_text_row_and_reply() {
        let (first, _) = EventId::START.next(0xab);
        let (second, start) = first.next(u32::MAX);
        for id in [EventId::START, first, second] {
            assert_eq!(id.to_string().parse(), Ok(id));
            let mut reply = id.append_to(b"reply");
            assert_eq!((EventId::take_from(&mut reply), &reply[..]), (Some(id), &b"reply"[..]));
        }
        let row = Row::put(&EventId::key_of(2), &[&start, b"event"]);
        let stored = StoredEvent::of(&row).unwrap();
        assert_eq!((stored.id, stored.previous, stored.body), (second, first, &b"event"[..]));
        for text in ["", "1", "1-", "-1", "1-x", "1-123456789"] {
            assert_eq!(text.parse::<EventId>(), Err(EventIdError), "{text}");
        }
    }
}
