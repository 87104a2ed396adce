//! The restore of one entity while the application runs.
//!
//! Suppose that Ann's account is restored. Her transfers from after the backup may still be waiting, although the
//! restore rolls back their debits. They can be in any partition, and they move. So the entity is paused (*held*) while
//! the partitions are searched: it sends nothing and handles nothing.
//!
//! ```text
//!  her partition      Hold ━━━━━━━━━━━━━━━━━━━━━ Replace ━━━━ Drop ━━━━ Release
//!  other partitions          Search                           Drop
//! ```
//!
//! The first three steps each list her messages, in the order in which a message travels to its receiver and back. So
//! no message slips between the lists. Everything in them was sent before the replacement, and is rolled back unless
//! the backup has its id.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::entities::effects;
use crate::entities::messages::{DurableMessage, MessageLocation, Number};
use crate::entities::projections::is_projection;
use crate::partitions::request::MessageId;
use crate::partitions::session::key_rows::CopiedKey;
use crate::table::entities::Reminders;

/// An [`EntityRestore`]. The reply is an optional [`Listing`]. The value is arbitrary, but must never change. The value
/// with the suffix `0009` belongs to a request of a released version, and stays unused.
pub const RESTORE_ONE: MessageId = MessageId(0x656e_7469_7479_0090);

/// Length of the longest message whose parameters are listed, in bytes.
const LISTED_BODY_LEN_MAX: usize = 256;

/// One partition's share of the restore of an entity.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct EntityRestore {
    /// The entity, and its messages in the backup.
    pub backup: InBackup,
    /// What the partition does.
    pub step: Step,
}

/// A step of the restore.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Step {
    /// Waits for its turn in the entity's mailbox, and then pauses the entity, so that no handler begins. Lists the
    /// messages.
    Hold {
        /// Identifies this pause.
        token: u64,
        /// Time after which the entity resumes automatically.
        within: Duration,
    },
    /// Lists the messages.
    Search,
    /// Replaces the state and the idempotency keys in one log entry, and lists the messages. If the pause was
    /// interrupted, the reply is `None` and nothing has changed.
    Replace {
        /// Token of the pause. With `None`, the request waits for its own turn.
        hold: Option<u64>,
        /// The record and its items, as [`ExportPart`](super::ExportPart)s.
        parts: Vec<Bytes>,
        /// The idempotency keys of the backup. `None`: the present ones stay.
        keys: Option<Vec<CopiedKey>>,
    },
    /// Drops the rolled-back messages in these locations, and lists those that it has dropped.
    Drop(Vec<(MessageLocation, Number)>),
    /// Resumes the entity that was paused with this token. The reply is `None`.
    Release(u64),
    /// As `Drop`, for a deletion: it also drops the messages that others have sent to the entity, which would create it again.
    /// Version 0.2.0 rejects this step.
    DropAll(Vec<(MessageLocation, Number)>),
}

/// What a backup proves about an entity's messages.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct InBackup {
    /// Id of the entity.
    pub entity: String,
    /// The ids of its messages.
    pub ids: BTreeSet<u128>,
    /// The receivers of the messages that the entity has sent without an id. Any message for these receivers may be one
    /// of those.
    pub receivers_without_id: BTreeSet<String>,
    /// True if a client's message waits for the entity.
    pub has_posted: bool,
    /// True if the backup has every message that was waiting.
    pub is_complete: bool,
}

/// An entity's messages in one partition.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Listing {
    /// The messages.
    pub found: Vec<Found>,
    /// True if the partition has further ones.
    pub is_truncated: bool,
    /// [`Marks::accepted`](crate::entities::messages::Marks::accepted).
    pub accepted: BTreeMap<u32, Number>,
    /// The entity's present reminders.
    pub reminders: Reminders,
    /// True if an idempotency key doesn't record its message, and that message may be one that waits or has waited.
    pub has_unknown_keys: bool,
}

/// A message from or to the entity, or one of its effects.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Found {
    /// Index of its partition. `None`: it was found in the backup.
    pub partition: Option<u32>,
    /// The message's location.
    #[serde(rename = "tray")]
    pub location: MessageLocation,
    /// The message's number in that location.
    pub number: Number,
    /// What happens to the message.
    pub fate: Fate,
    /// The message's id, which is the same in every location and in backups. `None` if an older version has sent or
    /// stored it.
    pub id: Option<u128>,
    /// The entity whose change has caused it. Empty for a client's message.
    pub sender: String,
    /// The entity to which it was first sent. Empty for an effect and its result.
    pub receiver: String,
    /// The encoded message, without its trace and error texts, and without its parameters if they are long.
    #[serde(rename = "letter")]
    pub sent_message: Bytes,
}

/// What becomes of a message or an effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Fate {
    /// Only the backup has it.
    NotSentAgain,
    /// It is delivered, and should be: the backup has it too, or the entity has not caused it.
    Kept,
    /// It is delivered unless it is dropped, although the restore rolls back the change that produced it.
    RolledBack,
    /// Like `RolledBack`, but it is too late to drop the message.
    InFlight,
    /// It was dropped.
    Dropped,
    /// It is an effect that was dropped after an attempt had begun, or the result of one.
    DroppedAfterAttempt,
    /// Its partition has not confirmed the command to drop it.
    MaybeDropped,
    /// Nothing proves whether the cluster and the backup both have it. It is left alone.
    Unknown,
}

impl Fate {
    /// Returns whether a waiting message with this fate may arrive without the change that caused it. The operator must then
    /// choose to drop or keep such messages.
    pub const fn needs_choice(self) -> bool {
        matches!(self, Self::RolledBack | Self::InFlight | Self::Unknown)
    }
}

impl Found {
    /// Describes a message in a backup. `None` if it doesn't concern this entity, or it is only tumen's own
    /// bookkeeping.
    pub fn of(
        entity: &str,
        location: MessageLocation,
        number: Number,
        message: &DurableMessage<'_>,
    ) -> Option<Self> {
        let DurableMessage { from, to, name, body, .. } = *message;
        let is_effect = effects::is_effect(to);
        let is_internal = is_effect && (effects::name_of(to).is_none() || is_projection(name));
        if is_internal || (from != entity && to != entity) {
            return None;
        }

        let (sender, receiver) = match message {
            _ if is_effect => (from, ""),
            _ if message.is_result() => (to, ""),
            _ if message.is_returned() => (to, from),
            _ => (from, to),
        };
        let body = if body.len() > LISTED_BODY_LEN_MAX { &[] } else { body };
        let rejection = if message.is_returned() { "rejected" } else { "" };
        Some(Self {
            partition: None,
            location,
            number,
            fate: Fate::NotSentAgain,
            id: if is_effect { effects::id_of(to) } else { message.id },
            sender: sender.to_owned(),
            receiver: receiver.to_owned(),
            sent_message: DurableMessage { trace: "", cause: "", rejection, body, attempts: &[], ..*message }
                .encode(),
        })
    }

    /// Returns whether the receiver has already accepted the message, and this is only the row that an outbox keeps
    /// until the receipt. `marks` are those of the target partition.
    pub fn is_accepted(&self, marks: &BTreeMap<u32, Number>) -> bool {
        self.partition.and_then(|source| marks.get(&source)).is_some_and(|mark| self.number <= *mark)
    }

    /// Returns whether the message can still be dropped, as its fate. `is_taken` is true if a handler has it.
    pub const fn fate_if_unwanted(&self, is_taken: bool) -> Fate {
        // The receiver of a message in an outbox may accept it at any moment.
        if is_taken || matches!(self.location, MessageLocation::Outbox(_)) {
            Fate::InFlight
        } else {
            Fate::RolledBack
        }
    }

    fn route(&self) -> (&str, &str) {
        (&self.sender, &self.receiver)
    }

    /// Two findings with one key are the same message.
    fn key(&self) -> (Option<u128>, Option<(u32, Number)>) {
        (self.id, self.partition.filter(|_| self.id.is_none()).map(|partition| (partition, self.number)))
    }
}

impl InBackup {
    /// Summarises the entity's messages in a backup.
    pub fn of(entity: &str, messages: &[Found], is_complete: bool) -> Self {
        let without_id = messages.iter().filter(|it| it.id.is_none() && it.sender == entity);
        Self {
            entity: entity.to_owned(),
            ids: messages.iter().filter_map(|it| it.id).collect(),
            receivers_without_id: without_id.map(|it| it.receiver.clone()).collect(),
            has_posted: messages.iter().any(|it| it.sender.is_empty()),
            is_complete,
        }
    }

    /// Decides about a message that waits in the cluster. `is_taken` is true if a handler has it.
    pub fn judge(&self, found: &Found, is_taken: bool) -> Fate {
        if found.sender != self.entity || self.has(found) {
            return Fate::Kept;
        }
        if found.id.is_none() || !self.is_complete || self.receivers_without_id.contains(&found.receiver) {
            return Fate::Unknown;
        }
        found.fate_if_unwanted(is_taken)
    }

    /// Returns those of the backup's `messages` that are not among the `waiting` ones. `has_all` is true if no other
    /// messages wait.
    pub fn missing_from(&self, messages: &[Found], waiting: &[Found], has_all: bool) -> Vec<Found> {
        let ids: BTreeSet<u128> = waiting.iter().filter_map(|it| it.id).collect();
        let unmatched: BTreeSet<_> =
            waiting.iter().filter(|it| !self.has(it)).map(|it| (it.route(), it.id.is_some())).collect();

        let mut missing = Vec::new();
        for message in messages.iter().filter(|it| !it.id.is_some_and(|id| ids.contains(&id))) {
            // Two messages between the same entities may be the same message, unless both have an id.
            let may_wait = unmatched.contains(&(message.route(), false))
                || (message.id.is_none() && unmatched.contains(&(message.route(), true)));
            let fate = if may_wait || !has_all { Fate::Unknown } else { Fate::NotSentAgain };
            missing.push(Found { fate, ..message.clone() });
        }
        missing
    }

    fn has(&self, found: &Found) -> bool {
        found.id.is_some_and(|id| self.ids.contains(&id))
    }
}

/// Returns each waiting message once, from the listings of partitions in the order of the steps.
pub fn merge(listings: &[(u32, Listing)]) -> Vec<Found> {
    let marks: BTreeMap<u32, _> = listings.iter().map(|(index, it)| (*index, &it.accepted)).collect();
    let is_accepted = |found: &Found| match found.location {
        MessageLocation::Outbox(target) => marks.get(&target).is_some_and(|marks| found.is_accepted(marks)),
        MessageLocation::Inbox | MessageLocation::Delayed(_) | MessageLocation::Dead => false,
    };

    let mut seen_later = BTreeSet::new();
    let mut waiting = Vec::new();
    for (_, listing) in listings.iter().rev() {
        let new = listing.found.iter().filter(|it| !seen_later.contains(&it.key()) && !is_accepted(it));
        let new: Vec<Found> = new.cloned().collect();
        seen_later.extend(new.iter().map(Found::key));
        waiting.extend(new);
    }
    waiting
}

#[cfg(test)]
mod tests;
