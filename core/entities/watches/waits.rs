//! Waits for the changes of entities. All waits of one node in one partition share a *line*, on which one request is open.
//! So an idle wait causes no traffic, and takes no room on the data lane.
//!
//! ```text
//!  reader's node                        primary
//!     Collect, round 0 ───────────────▶ opens the line
//!     Wait, with a number ────────────▶ answers it, or parks it
//!     Collect, round 1, 2, … ─────────▶ returns the answers of parked waits, once it has any or after a few seconds
//! ```
//!
//! A line is in the primary's memory only. If anything about it is in doubt it ends, and its waits begin again on a new one.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::events::EventId;
use crate::entities::requests::Envelope;
use crate::partitions::request::{MessageId, Reply};

/// A [`Wait`]. The reply is an [`Accepted`]. The value is arbitrary, but must never change.
pub const WAIT: MessageId = MessageId(0x656e_7469_7479_0022);
/// A [`Collect`]. The reply is an optional [`Collected`], which is `None` if the line has ended. The value is arbitrary, but
/// must never change.
pub const COLLECT: MessageId = MessageId(0x656e_7469_7479_0023);

/// What a reader waits for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Question {
    /// Further events. The answer is an [`EventPage`](super::events::EventPage).
    Events {
        /// Id of the entity.
        id: String,
        /// The last event that the reader has.
        after: EventId,
    },
    /// The [`Envelope`] of a query. The answer is its first reply that is not `None`.
    Query(Bytes),
}

impl Question {
    /// Id of the entity. `None`: the question is malformed.
    pub fn entity(&self) -> Option<&str> {
        match self {
            Self::Events { id, .. } => Some(id),
            Self::Query(envelope) => Some(Envelope::decode(envelope)?.id),
        }
    }
}

/// Asks a question, and lets it wait if it has no answer yet.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Wait {
    /// The random id of an open line.
    pub line: u64,
    /// Identifies the wait on its line.
    pub number: u64,
    /// The question.
    pub question: Question,
    /// True if the entity was stored when this question last waited. So a deletion between two lines ends a query too.
    pub was_stored: bool,
}

/// The reply to a [`Wait`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Accepted {
    /// The question has this answer already.
    Answered(Bytes),
    /// A later [`Collected`] has the answer.
    Parked {
        /// True if the entity is stored.
        is_stored: bool,
    },
    /// The line has ended.
    NoLine,
}

/// Requests the answers of a line's waits, and keeps the line open.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Collect {
    /// The line's id.
    pub line: u64,
    /// Counts the line's requests from 0. A repeated one ends the line, because a reply with answers may have been lost.
    pub round: u64,
    /// The waits whose readers have gone.
    pub dropped: Vec<u64>,
}

/// The waits of a line that have ended.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Collected {
    /// Each answer, after the numbers of its waits.
    pub answers: Vec<(Vec<u64>, Reply)>,
    /// The waits that have to ask again, because their answers are long or need the disk.
    pub again: Vec<u64>,
}

impl Collected {
    /// True if no wait has ended.
    pub const fn is_empty(&self) -> bool {
        self.answers.is_empty() && self.again.is_empty()
    }
}
