//! How far a projection has read one entity, and the positions of the changes that follow.
//!
//! ```text
//!  held changes of deleted entities │ position │ the events after `after`, at the next positions
//!                                              │ or, to start over: a range of its own for each attempt
//! ```
//!
//! A read model ignores a position that it has seen. So no position may be offered with two contents, even if the attempt that
//! offered it first seems to have failed (J2).

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::BATCH_MAX;
use crate::entities::messages::DurableMessage;
use crate::{UnixMillis, encoding};

/// Number of positions that one attempt can offer.
const RANGE: u64 = BATCH_MAX as u64 + 1;
/// What a change adds to its event in a cursor, in bytes.
const CHANGE_OVERHEAD: usize = 48;

/// Returns a position for a new cursor. `floor` is above those of all cursors that the partition has removed.
///
/// The order rests on `floor`. The clock only lets the positions continue where that is lost, as in a new cluster.
pub fn next_position(floor: u64, now: UnixMillis) -> u64 {
    floor.max(now.0.saturating_mul(1_000_000))
}

/// The body of a projection's effect. It is stored with these field names.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cursor {
    /// The position of the event `after`.
    pub position: u64,
    /// Number of the last event that is read.
    pub after: u64,
    /// True if the projection has to forget what it knows about the entity.
    pub starts_over: bool,
    /// True if a round has created it, and the entity has not been written since. It then yields to all other work.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_rebuild: bool,
    /// The unread changes of earlier entities with this key. They come first.
    pub held: Vec<Unread>,
    /// Number of changes in the next batch, while batches grow again after a failure.
    limit: Option<u32>,
    /// The events after this number were emitted after `seen_at`. Events have no times, so the lag follows from this pair.
    seen: u64,
    seen_at: UnixMillis,
}

/// A change that a projection has yet to read.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Unread {
    /// Its position.
    pub position: u64,
    /// Number of the last event that it includes.
    pub number: u64,
    /// Its content.
    pub change: Change,
    /// For a held deletion, the version of the projection at that time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<u32>,
}

/// What has happened to an entity.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Change {
    /// It has emitted this event.
    Event(Bytes),
    /// All its events follow.
    Reset,
    /// Its state replaces events that don't arrive. No cursor holds this change.
    State,
    /// It was deleted.
    Deleted,
    /// It was deleted, and some of its events may not have arrived.
    DeletedAfterGap,
}

/// The end of a batch that a projection has taken.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Delivered {
    /// [`Unread::position`] of its last change. 0: it was empty.
    pub position: u64,
    /// [`Unread::number`] of that change.
    pub number: u64,
    /// Number of changes that it could have had.
    pub limit: u32,
}

impl Unread {
    /// The length with which it counts, in bytes.
    pub fn counted_len(&self) -> usize {
        match &self.change {
            Change::Event(event) => CHANGE_OVERHEAD + event.len(),
            _ => CHANGE_OVERHEAD,
        }
    }
}

impl Cursor {
    /// Creates a cursor behind the event with this number.
    pub fn new(position: u64, after: u64, now: UnixMillis) -> Self {
        Self { position, after, seen: after, seen_at: now, ..Self::default() }
    }

    /// Reads the body of an effect. One that a later version has made unreadable starts over.
    pub fn of(message: &DurableMessage<'_>) -> Self {
        encoding::decode(message.body).unwrap_or_else(|_| Self {
            starts_over: true,
            ..Self::new(next_position(0, message.since), 0, message.since)
        })
    }

    /// Writes the body of its effect.
    pub fn encode(&self) -> Vec<u8> {
        encoding::encode(self).expect("bytes and numbers can be encoded")
    }

    /// The position at which the attempt with this number starts over. The entity may differ from one attempt to the next.
    pub fn range_of(&self, attempt: u32) -> u64 {
        self.position + u64::from(attempt) * RANGE
    }

    /// A position above all that this number of attempts may have offered.
    pub fn ceiling(&self, attempts: u32) -> u64 {
        self.range_of(attempts) + RANGE
    }

    /// Number of changes that the attempt with this number may take. A retry takes one, so that it isolates a change
    /// that always fails.
    pub fn limit_of(&self, attempt: u32, batch: u32) -> u32 {
        if attempt > 1 { 1 } else { self.limit.map_or(batch, |limit| limit.min(batch)) }
    }

    /// Continues before the first event, at a position that is at least the [ceiling](Self::ceiling).
    pub const fn rewind(&mut self, position: u64, starts_over: bool) {
        self.position = position;
        self.after = 0;
        self.seen = 0;
        self.starts_over = starts_over;
    }

    /// Moves behind a batch. If the cursor was rewound during the attempt, that only releases held changes.
    pub fn advance(&mut self, delivered: Delivered) {
        self.held.retain(|held| held.position > delivered.position);
        if delivered.position > self.position {
            self.position = delivered.position;
            self.after = delivered.number;
            self.starts_over = false;
        }
        self.limit = Some(delivered.limit.max(1) * 2).filter(|limit| *limit < BATCH_MAX);
    }

    /// Returns whether nothing is unread, if the entity's last event has this number.
    pub const fn has_read(&self, last: u64) -> bool {
        self.held.is_empty() && !self.starts_over && self.after == last
    }

    /// Returns a later time since which the unread changes wait at most, if one is known.
    pub const fn renew_since(&mut self, last: u64, now: UnixMillis) -> Option<UnixMillis> {
        if !self.held.is_empty() || self.starts_over || self.after < self.seen {
            return None;
        }
        self.seen = last;
        Some(std::mem::replace(&mut self.seen_at, now))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_batch_from_before_a_rewind_moves_nothing() {
        let mut cursor = Cursor::new(100, 4, UnixMillis(1));
        let offered = Delivered { position: cursor.range_of(3) + u64::from(BATCH_MAX), number: 9, limit: 1 };
        cursor.rewind(cursor.ceiling(3), true);
        cursor.advance(offered);
        assert!(cursor.starts_over);
        assert_eq!(cursor.after, 0);
    }

    #[test]
    fn batches_double_after_a_failure() {
        let mut cursor = Cursor::new(100, 0, UnixMillis(1));
        let mut limits = vec![cursor.limit_of(1, 5), cursor.limit_of(2, 5)];
        for _ in 0..3 {
            cursor.advance(Delivered { limit: limits[limits.len() - 1], ..Delivered::default() });
            limits.push(cursor.limit_of(1, 5));
        }
        assert_eq!(limits, [5, 1, 2, 4, 5]);
    }
}
