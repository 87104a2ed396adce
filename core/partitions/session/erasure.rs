//! Erases stored replies, which may contain deleted data. Their requests stay recorded, so that none runs twice.

use serde::{Deserialize, Serialize};

use super::{RecordedResult, Sessions};
use crate::partitions::entry::{EXPIRED_MAX, Expiry, LogEntry};
use crate::partitions::identity::LogPosition;
use crate::partitions::request::MessageId;

/// An [`Erase`] for a partition's primary. The reply is an [`Erased`]. The value is arbitrary, but must never change.
pub const ERASE: MessageId = MessageId(0x7475_6d65_6e2e_6572);

/// Text of the error that is stored in place of an erased reply. It never changes.
pub const REPLY_ERASED: &str = "it ran before, and its reply was erased; do not repeat it";

/// Requests that a partition erases the replies of client sessions, and those of calls that deleted their entity.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Erase {
    /// Position of the last entry whose reply is erased.
    pub through: LogPosition,
    /// True: the replies of all other idempotency keys too.
    pub has_all_keys: bool,
}

/// The partition after an [`Erase`].
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Erased {
    /// End of the partition's log.
    pub end: LogPosition,
    /// Number of the idempotency keys up to [`Erase::through`] that keep their reply.
    pub kept_replies: u64,
    /// Number of the partition's delayed messages and dead letters.
    pub kept_messages: u64,
}

impl Sessions {
    /// Returns the entries that remove the sessions' replies up to this position. Afterwards, a retry of those requests
    /// or of earlier ones is [forgotten](super::RequestVerdict::Forgotten).
    pub fn erasing(&self, through: LogPosition) -> Vec<LogEntry> {
        let mut answered = Vec::new();
        for (id, session) in &self.sessions {
            let old = session
                .results
                .iter()
                .filter(|(_, result)| matches!(result, RecordedResult::Replied { at, .. } if *at <= through));
            answered.extend(old.map(|(number, _)| number + 1).max().map(|lowest| (*id, lowest)));
        }
        answered
            .chunks(EXPIRED_MAX)
            .map(|part| LogEntry::Expire(Expiry { answered: part.to_vec(), ..Expiry::default() }))
            .collect()
    }
}
