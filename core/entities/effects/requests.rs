//! What a running attempt sends to the primary of its partition. The ids are arbitrary, but must never change.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::entities::messages::Number;
use crate::partitions::request::MessageId;

/// The report of an attempt whose partition has moved. It can be retried.
pub const REPORT: MessageId = MessageId(0x656e_7469_7479_0063);
/// An [`Emission`], as the message of a call to the effect's entity.
pub const EMIT: MessageId = MessageId(0x656e_7469_7479_0064);
/// Rejection of an [`Emission`].
pub const STARTER_DELETED: &str = "the entity of this effect was deleted; nothing was emitted";

/// Identity of an attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AttemptId {
    /// Number of the effect's message.
    pub number: Number,
    /// Id of the effect. After a restore or a loss of data, another effect may have the same number.
    pub effect: u128,
    /// Its place among the attempts of its effect, from 1.
    pub attempt: u32,
}

/// An event that an attempt emits.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Emission {
    /// The attempt.
    pub from: AttemptId,
    /// The incarnation of the entity that has started the effect, if that was recorded.
    pub incarnation: Option<String>,
    /// Number of events that the entity keeps.
    pub kept: u32,
    /// The event, with field names.
    pub event: Bytes,
}
