//! The rows of messages and marks, and what one log entry does to them.
//!
//! | Collection | Key, big-endian | Value |
//! |---|---|---|
//! | outbox | number, target partition | message |
//! | inbox, dead | number | message |
//! | delayed | due time, number | message |
//! | marks, or ids of delayed messages and dead letters | `id:`, the message's key | [`DurableMessage::id`], if 0.1.14 has written the message |
//! | marks | source partition | number, and its [`Tally`] if the messages were counted |
//! | marks | `>`, target partition | [`Marks::confirmed`] |
//! | marks | `restore` | [`Marks::restored`] |
//! | marks | `sent.` | empty: messages have left this partition |
//! | marks | `position` | [`Marks::position`] |

use std::collections::BTreeMap;

use bytes::{Buf, Bytes};
use serde::{Deserialize, Serialize};
use smallvec::SmallVec;

use super::{DurableMessage, Gap, Number, Tally};
use crate::UnixMillis;
use crate::sorting::CollectOrdered;
use crate::table::collections::ItemChanges;
use crate::table::{CollectionId, Payload, Row};

/// The collection of a partition's [`Marks`].
pub const MARKS: CollectionId = CollectionId(*b"tumen.mail.marks");

/// The collection of the ids of delayed messages and dead letters.
pub const IDS_IN_FILES: CollectionId = CollectionId(*b"tumen.mail.ids..");
/// Beginning of the key of each id.
pub const ID_PREFIX: &[u8] = b"id:";

// `Marks::of` takes every key of four bytes for a source partition, so no other key may have that length.
const RESTORED: &[u8] = b"restore";
const SENT: &[u8] = b"sent.";
const POSITION: &[u8] = b"position";
const CONFIRMED: u8 = b'>';
/// Upper bound of what a message's rows add to it, in bytes.
const ROW_OVERHEAD: usize = 112;

/// The location of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum MessageLocation {
    /// It is being sent to the partition with this index.
    Outbox(u32),
    /// It waits for its receiver's handler.
    Inbox,
    /// It enters the outbox at this time.
    Delayed(UnixMillis),
    /// It is a dead letter, which no handler has accepted.
    Dead,
}

impl MessageLocation {
    /// The collection of the outbox.
    pub const OUTBOX: CollectionId = CollectionId(*b"tumen.mail.out..");
    /// The collection of the inbox.
    pub const INBOX: CollectionId = CollectionId(*b"tumen.mail.in...");
    /// The collection of delayed messages.
    pub const DELAYED: CollectionId = CollectionId(*b"tumen.mail.delay");
    /// The collection of dead letters.
    pub const DEAD: CollectionId = CollectionId(*b"tumen.mail.dead.");
    /// All collections with messages.
    pub const COLLECTIONS: [CollectionId; 4] = [Self::OUTBOX, Self::INBOX, Self::DELAYED, Self::DEAD];

    /// Its collection.
    pub const fn collection(self) -> CollectionId {
        match self {
            Self::Outbox(_) => Self::OUTBOX,
            Self::Inbox => Self::INBOX,
            Self::Delayed(_) => Self::DELAYED,
            Self::Dead => Self::DEAD,
        }
    }

    /// The key of a message's row.
    pub fn key(self, number: Number) -> SmallVec<u8, 24> {
        let mut key = SmallVec::new();
        if let Self::Delayed(due) = self {
            key.extend_from_slice_copy(&due.0.to_be_bytes());
        }
        key.extend_from_slice_copy(&number.0.to_be_bytes());
        if let Self::Outbox(target) = self {
            key.extend_from_slice_copy(&target.to_be_bytes());
        }
        key
    }

    /// The collection of the rows with its messages' ids, which are in memory if the messages are.
    pub const fn id_collection(self) -> CollectionId {
        match self {
            Self::Outbox(_) | Self::Inbox => MARKS,
            Self::Delayed(_) | Self::Dead => IDS_IN_FILES,
        }
    }

    /// The key of such a row.
    pub fn id_key(self, number: Number) -> Vec<u8> {
        [ID_PREFIX, &self.key(number)].concat()
    }

    /// Reads a [key](Self::key). `None` if it is not the key of a message.
    pub fn of_key(collection: CollectionId, mut key: &[u8]) -> Option<(Self, Number)> {
        let due = if collection == Self::DELAYED { key.try_get_u64().ok()? } else { 0 };
        let number = Number(key.try_get_u128().ok()?);
        let location = match collection {
            Self::OUTBOX => Self::Outbox(key.try_get_u32().ok()?),
            Self::INBOX => Self::Inbox,
            Self::DELAYED => Self::Delayed(UnixMillis(due)),
            Self::DEAD => Self::Dead,
            _ => return None,
        };
        key.is_empty().then_some((location, number))
    }
}

/// What a partition remembers of the messages that have passed it. It grows with the number of partitions only.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Marks {
    /// The highest accepted number, by the index of the sending partition.
    pub accepted: BTreeMap<u32, Number>,
    /// The counts that belong to these marks. An older version writes a mark without one.
    pub tallies: BTreeMap<u32, Tally>,
    /// Number of messages that were deleted after their receipt, by the index of the receiving partition.
    pub confirmed: BTreeMap<u32, u64>,
    /// [Stamp](super::requests::Batch::stamp) of the last restore that dropped the waiting messages.
    pub restored: u128,
    /// True if messages have left this partition.
    pub has_sent: bool,
    /// It is above the positions of all [cursors](crate::entities::projections::Cursor) that were removed.
    pub position: u64,
}

impl Marks {
    /// Reads the rows of [`MARKS`].
    pub fn of<'a>(rows: impl Iterator<Item = &'a Row>) -> Self {
        let mut marks = Self::default();
        for row in rows {
            let mut rest = row.value();
            let value = rest.try_get_u128().unwrap_or_default();
            match (row.key(), row.key().try_into()) {
                (_, Ok(source)) => {
                    let source = u32::from_be_bytes(source);
                    marks.accepted.insert(source, Number(value));
                    marks.tallies.extend(read_tally(rest).map(|tally| (source, tally)));
                }
                ([CONFIRMED, target @ ..], _) => {
                    let target = target.try_into().ok().map(u32::from_be_bytes);
                    marks.confirmed.extend(target.zip(rest.try_get_u64().ok()));
                }
                (RESTORED, _) => marks.restored = value,
                (SENT, _) => marks.has_sent = true,
                (POSITION, _) => marks.position = rest.try_get_u64().unwrap_or_default(),
                _ => {}
            }
        }
        marks
    }

    /// Takes over the marks that an entry has written.
    pub fn extend(&mut self, written: &Self) {
        for (source, mark) in &written.accepted {
            self.accept(*source, *mark, written.tallies.get(source).copied());
        }
        self.confirmed.extend(&written.confirmed);
        self.restored = self.restored.max(written.restored);
        self.has_sent |= written.has_sent;
        self.position = self.position.max(written.position);
    }

    /// Sets the mark for one sender, and replaces its tally.
    pub fn accept(&mut self, source: u32, mark: Number, tally: Option<Tally>) {
        self.accepted.insert(source, mark);
        match tally {
            Some(tally) => self.tallies.insert(source, tally),
            None => self.tallies.remove(&source),
        };
    }

    /// The marks that a restore with this stamp writes. It drops the waiting messages, so the counts begin again.
    #[must_use]
    pub fn for_restore(&self, restored: u128) -> Self {
        Self {
            accepted: self.accepted.clone(),
            tallies: self.accepted.keys().map(|source| (*source, Tally::default())).collect_map(),
            confirmed: self.confirmed.keys().map(|target| (*target, 0)).collect_map(),
            restored,
            has_sent: false,
            position: self.position,
        }
    }

    fn change(&self) -> Option<ItemChanges> {
        if *self == Self::default() {
            return None;
        }
        let mut change = ItemChanges::new(MARKS);
        for (source, mark) in &self.accepted {
            let mut value = SmallVec::<u8, 64>::from(&mark.0.to_be_bytes());
            if let Some(Tally { count, gap }) = self.tallies.get(source) {
                value.extend([*count, gap.without_cause, gap.missing].into_iter().flat_map(u64::to_be_bytes));
            }
            change.put(&source.to_be_bytes(), &value);
        }
        for (target, count) in &self.confirmed {
            change.put(&[&[CONFIRMED][..], &target.to_be_bytes()].concat(), &count.to_be_bytes());
        }
        if self.restored != 0 {
            change.put(RESTORED, &self.restored.to_be_bytes());
        }
        if self.has_sent {
            change.put(SENT, &[]);
        }
        if self.position != 0 {
            change.put(POSITION, &self.position.to_be_bytes());
        }
        Some(change)
    }
}

fn read_tally(mut bytes: &[u8]) -> Option<Tally> {
    let mut next = || bytes.try_get_u64().ok();
    Some(Tally { count: next()?, gap: Gap { without_cause: next()?, missing: next()? } })
}

/// What one log entry does to messages.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Moves {
    /// Messages that leave their locations.
    pub removed: SmallVec<(MessageLocation, Number), 1>,
    /// Messages that enter a location, fewer than 65,536. They get their numbers in this order.
    pub added: Vec<(MessageLocation, Bytes)>,
    /// Effects that keep their numbers, which are also their sequences: they have further progress, die, or are retried. A
    /// message in an inbox is rewritten with its failed attempts.
    pub rewritten: Vec<(MessageLocation, Number, Bytes)>,
    /// The marks that change.
    pub marks: Marks,
}

impl Moves {
    /// Puts the message that had this number into the inbox or among the dead letters. Only an effect keeps the number.
    pub fn put(&mut self, location: MessageLocation, number: Number, message: Bytes) {
        if DurableMessage::is_effect(&message) {
            self.rewritten.push((location, number, message));
        } else {
            self.added.push((location, message));
        }
    }

    /// Upper bound of the length of the written messages in a table, in bytes.
    pub fn growth(&self) -> usize {
        let added = self.added.iter().map(|(_, message)| message);
        let rewritten = self.rewritten.iter().map(|(_, _, message)| message);
        added.chain(rewritten).map(|message| message.len() + ROW_OVERHEAD).sum()
    }

    /// Returns the changes of the entry whose messages are numbered from `first` on. There are at most seven.
    ///
    /// 0.1.14 has stored each id in a row of its own, which is deleted with its message. `has_id_rows` says whether the
    /// outbox or the inbox may have such messages.
    pub fn changes(&self, first: Number, has_id_rows: bool) -> impl Iterator<Item = Payload> {
        let change = move |collection: CollectionId| {
            let mut change = None;
            for (location, number) in
                self.removed.iter().filter(|(location, _)| location.collection() == collection)
            {
                change.get_or_insert_with(|| ItemChanges::new(collection)).delete(&location.key(*number));
            }
            for (nth, (location, message)) in self.added.iter().enumerate() {
                if location.collection() == collection {
                    let change = change.get_or_insert_with(|| ItemChanges::new(collection));
                    change.put(&location.key(first.plus(nth)), message);
                }
            }
            for (location, number, message) in
                self.rewritten.iter().filter(|it| it.0.collection() == collection)
            {
                change
                    .get_or_insert_with(|| ItemChanges::new(collection))
                    .put(&location.key(*number), message);
            }
            change
        };
        let ids = [has_id_rows.then_some(MARKS), Some(IDS_IN_FILES)]
            .into_iter()
            .filter_map(move |collection| self.deletion_of_ids(collection?));
        MessageLocation::COLLECTIONS
            .into_iter()
            .filter_map(change)
            .chain(ids)
            .chain(self.marks.change())
            .map(Payload::from)
    }

    fn deletion_of_ids(&self, collection: CollectionId) -> Option<ItemChanges> {
        let mut change = None;
        for (location, number) in
            self.removed.iter().filter(|(location, _)| location.id_collection() == collection)
        {
            change.get_or_insert_with(|| ItemChanges::new(collection)).delete(&location.id_key(*number));
        }
        change
    }
}
