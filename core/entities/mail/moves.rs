//! The rows of letters and marks, and what one log entry does to them.
//!
//! | Collection | Key, big-endian | Value |
//! |---|---|---|
//! | outbox | number, target partition | letter |
//! | inbox, dead | number | letter |
//! | delayed | due time, number | letter |
//! | marks | source partition | number |
//! | marks | `restore` | [`Marks::restored`] |
//! | marks | `sent.` | empty: letters have left this partition |

use std::collections::BTreeMap;

use bytes::{Buf, Bytes};
use smallvec::SmallVec;

use super::Number;
use crate::UnixMillis;
use crate::table::collections::ItemChanges;
use crate::table::{CollectionId, Row};

/// The collection of a partition's [`Marks`].
pub const MARKS: CollectionId = CollectionId(*b"tumen.mail.marks");

const RESTORED: &[u8] = b"restore";
const SENT: &[u8] = b"sent.";
/// Upper bound of what a row adds to its value, in bytes.
const ROW_OVERHEAD: usize = 64;

/// The place of a letter.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Tray {
    /// It is on its way to the partition with this index.
    Outbox(u32),
    /// It waits for its receiver's handler.
    Inbox,
    /// It enters the outbox at this time.
    Delayed(UnixMillis),
    /// Nobody took it.
    Dead,
}

impl Tray {
    /// The collection of the outbox.
    pub const OUTBOX: CollectionId = CollectionId(*b"tumen.mail.out..");
    /// The collection of the inbox.
    pub const INBOX: CollectionId = CollectionId(*b"tumen.mail.in...");
    /// The collection of delayed letters.
    pub const DELAYED: CollectionId = CollectionId(*b"tumen.mail.delay");
    /// The collection of dead letters.
    pub const DEAD: CollectionId = CollectionId(*b"tumen.mail.dead.");
    /// All collections with letters.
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

    /// The key of a letter's row.
    pub fn key(self, number: Number) -> SmallVec<[u8; 24]> {
        let mut key = SmallVec::new();
        if let Self::Delayed(due) = self {
            key.extend_from_slice(&due.0.to_be_bytes());
        }
        key.extend_from_slice(&number.0.to_be_bytes());
        if let Self::Outbox(target) = self {
            key.extend_from_slice(&target.to_be_bytes());
        }
        key
    }

    /// Reads a [key](Self::key). `None`: it is no key of a letter.
    pub fn of_key(collection: CollectionId, mut key: &[u8]) -> Option<(Self, Number)> {
        let due = if collection == Self::DELAYED { key.try_get_u64().ok()? } else { 0 };
        let number = Number(key.try_get_u128().ok()?);
        let tray = match collection {
            Self::OUTBOX => Self::Outbox(key.try_get_u32().ok()?),
            Self::INBOX => Self::Inbox,
            Self::DELAYED => Self::Delayed(UnixMillis(due)),
            Self::DEAD => Self::Dead,
            _ => return None,
        };
        key.is_empty().then_some((tray, number))
    }
}

/// What a partition remembers of the letters that have passed it. It grows with the number of partitions only.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Marks {
    /// The highest accepted number, by the index of the sending partition.
    pub accepted: BTreeMap<u32, Number>,
    /// [Stamp](super::requests::Batch::stamp) of the last restore that dropped the waiting letters.
    pub restored: u128,
    /// True if letters have left this partition.
    pub has_sent: bool,
}

impl Marks {
    /// Reads the rows of [`MARKS`].
    pub fn of<'a>(rows: impl Iterator<Item = &'a Row>) -> Self {
        let mut marks = Self::default();
        for row in rows {
            let value = row.value().try_get_u128().unwrap_or_default();
            match (row.key(), row.key().try_into()) {
                (_, Ok(source)) => drop(marks.accepted.insert(u32::from_be_bytes(source), Number(value))),
                (RESTORED, _) => marks.restored = value,
                (SENT, _) => marks.has_sent = true,
                _ => {}
            }
        }
        marks
    }

    /// Takes over the marks that an entry has written.
    pub fn extend(&mut self, written: &Self) {
        self.accepted.extend(&written.accepted);
        self.restored = self.restored.max(written.restored);
        self.has_sent |= written.has_sent;
    }

    fn change(&self) -> Option<Bytes> {
        let mut change = (*self != Self::default()).then(|| ItemChanges::new(MARKS))?;
        self.accepted
            .iter()
            .for_each(|(source, mark)| change.put(&source.to_be_bytes(), &mark.0.to_be_bytes()));
        if self.restored != 0 {
            change.put(RESTORED, &self.restored.to_be_bytes());
        }
        if self.has_sent {
            change.put(SENT, &[]);
        }
        Some(change.finish())
    }
}

/// What one log entry does to letters.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Moves {
    /// Letters that leave their trays.
    pub removed: SmallVec<[(Tray, Number); 1]>,
    /// Letters that enter a tray, fewer than 65,536. They get their numbers in this order.
    pub added: Vec<(Tray, Bytes)>,
    /// The marks that change.
    pub marks: Marks,
}

impl Moves {
    /// Upper bound of the length of the added letters in a table, in bytes.
    pub fn growth(&self) -> usize {
        self.added.iter().map(|(_, letter)| letter.len() + ROW_OVERHEAD).sum()
    }

    /// Returns the changes of the entry whose letters are numbered from `first` on. There are at most five.
    pub fn changes(&self, first: Number) -> impl Iterator<Item = Bytes> {
        let change = move |collection: CollectionId| {
            let mut change = None;
            for (tray, number) in self.removed.iter().filter(|(tray, _)| tray.collection() == collection) {
                change.get_or_insert_with(|| ItemChanges::new(collection)).delete(&tray.key(*number));
            }
            for (nth, (tray, letter)) in self.added.iter().enumerate() {
                if tray.collection() == collection {
                    let change = change.get_or_insert_with(|| ItemChanges::new(collection));
                    change.put(&tray.key(first.plus(nth)), letter);
                }
            }
            change.map(ItemChanges::finish)
        };
        Tray::COLLECTIONS.into_iter().filter_map(change).chain(self.marks.change())
    }
}
