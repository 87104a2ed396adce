//! Durable messages, which entities send through an outbox. They are stored, unlike calls.
//!
//! ```text
//!  sender's partition                                      receiver's partition
//!  handler ─┬───────────▶ Outbox ═ Batch ═════════════════▶ Inbox ─▶ handler ─┬─ Ok
//!           └─▶ Delayed ───▲        ◀═ Receipt ═ mark ◀───────┘               ├─ rejected ─▶ Outbox, back to the sender
//!                                                                             └─ taken by nobody ─▶ Dead
//! ```
//!
//! Each location of a message ([`MessageLocation`]) is a collection of the partition's table that no entity owns, so messages are
//! replicated like any item. A message changes its location in one log entry. Only the step between partitions is
//! retried. The receiver recognises a duplicate by its *mark*: the highest [`Number`] that it has accepted from the
//! sending partition.

mod durable_message;
mod moves;
pub mod requests;
mod tally;
#[cfg(test)]
mod tests;

use std::fmt;

pub use self::durable_message::DurableMessage;
pub use self::moves::{ID_PREFIX, IDS_IN_FILES, MARKS, Marks, MessageLocation, Moves};
pub use self::tally::{Gap, Received, Sent, Tally};
use serde::{Deserialize, Serialize};

use crate::partitions::identity::LogPosition;

/// Maximum length of an encoded message, in bytes.
pub const MESSAGE_LEN_MAX: usize = 1 << 20;
/// Maximum number of messages that one handler sends. They share one log entry, and a [`Number`] has 16 bits for the place in
/// it.
pub const SENT_AT_ONCE_MAX: usize = 4096;
/// Length of delayed messages that a partition's entities share, in bytes.
pub const DELAYED_LEN_MAX: usize = 128 << 20;
/// Length of a partition's dead letters at which further ones stay in their inboxes, in bytes.
pub const DEAD_LEN_MAX: usize = 64 << 20;
/// Beginning of the receiver of each effect.
pub const EFFECT_PREFIX: &str = "tumen.effect:";
/// End of the name of each effect's result.
pub const RESULT_SUFFIX: &str = ".result";

/// Identifies a message within its location: epoch and sequence of the log entry that put it there, and its index in
/// that entry. So numbers rise through all failovers, and need no counter. An effect keeps its first number in every
/// location.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Number(pub u128);

impl Number {
    /// Number of the first message of the entry at this position.
    pub const fn first_at(position: LogPosition) -> Self {
        Self((position.epoch.0 as u128) << 64 | (position.sequence as u128) << 16)
    }

    /// Number of a restored message. It precedes all that a log gives. Messages from an inbox precede those from an
    /// outbox.
    pub const fn restored(was_accepted: bool, partition: u32, nth: u64) -> Self {
        Self((!was_accepted as u128) << 63 | (partition as u128) << 40 | nth as u128)
    }

    /// Returns whether a restore has given this number.
    pub const fn is_restored(self) -> bool {
        self.0 >> 64 == 0
    }

    /// The number this many places later in the same entry.
    #[must_use]
    pub const fn plus(self, places: usize) -> Self {
        Self(self.0 + places as u128)
    }
}

impl fmt::Display for Number {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}", self.0)
    }
}

/// How full a backlog is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Fill {
    /// Every handler may add to it.
    #[default]
    Open,
    /// Only handlers of durable messages may add to it. Otherwise two full entities that reply to each other would
    /// deadlock.
    Full,
    /// No handler may add to it.
    Overfull,
}
