//! Waits for the changes of entities. All waits of one node in one partition share a subscription, called a *line*, on
//! which one request is open. So an idle wait causes no traffic, and uses no capacity of the data lane.
//!
//! ```text
//!  reader's node                        primary
//!     Collect, round 0 ───────────────▶ opens the line
//!     Wait, with a number ────────────▶ answers it, or parks it
//!     Collect, round 1, 2, … ─────────▶ returns the answers of parked waits, once it has any or after a few seconds
//! ```
//!
//! A subscription exists only in the primary's memory. If anything about it is in doubt it is closed, and its waits
//! begin again on a new one.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::events::EventId;
use crate::entities::requests::Envelope;
use crate::partitions::request::{MessageId, Reply};

/// A [`Wait`]. The reply is an [`Accepted`]. The value is arbitrary, but must never change.
pub const WAIT: MessageId = MessageId(0x656e_7469_7479_0022);
/// A [`Collect`]. The reply is an optional [`Collected`], which is `None` if the subscription is closed. The value is
/// arbitrary, but must never change.
pub const COLLECT: MessageId = MessageId(0x656e_7469_7479_0023);

/// What a reader waits for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Question {
    /// Further events. The result is an [`EventPage`](super::events::EventPage).
    Events {
        /// Id of the entity.
        id: String,
        /// The last event that the reader has.
        after: EventId,
    },
    /// The [`Envelope`] of a query. The result is its first reply that is not `None`.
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

/// Evaluates a condition, and parks it if it has no result yet.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Wait {
    /// The random id of an open line.
    pub line: u64,
    /// Identifies the wait within its subscription.
    pub number: u64,
    /// The question.
    pub question: Question,
    /// True if the entity was stored when this wait was last parked. So a deletion between two subscriptions also
    /// completes a query.
    pub was_stored: bool,
}

/// The reply to a [`Wait`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Accepted {
    /// The wait already has this result.
    Answered(Bytes),
    /// A later [`Collected`] has the result.
    Parked {
        /// True if the entity is stored.
        is_stored: bool,
    },
    /// The subscription is closed.
    NoLine,
}

/// Requests the results of a subscription's waits, and keeps the subscription open.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Collect {
    /// The line's id.
    pub line: u64,
    /// Counts the subscription's requests from 0. A duplicate closes the subscription, because a reply with results may
    /// have been lost.
    pub round: u64,
    /// The waits whose readers have gone.
    pub dropped: Vec<u64>,
}

/// The waits of a subscription that have completed.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Collected {
    /// Each result, after the numbers of its waits.
    pub answers: Vec<(Vec<u64>, Reply)>,
    /// The waits that have to be requested again, because their results are long or need the disk.
    pub again: Vec<u64>,
}

impl Collected {
    /// True if no wait has completed.
    pub const fn is_empty(&self) -> bool {
        self.answers.is_empty() && self.again.is_empty()
    }
}
