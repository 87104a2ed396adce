//! The requests about messages that a partition's entity worker handles. Their ids are arbitrary, but must never
//! change.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{Fill, Marks, Number};
use crate::UnixMillis;
use crate::ids::{ConfigVersion, Generation};
use crate::partitions::request::MessageId;

/// A [`Batch`]. The number of earlier
/// messages between the two partitions (`u64`) follows it. The reply is a [`Receipt`].
pub const DELIVER: MessageId = MessageId(0x656e_7469_7479_0010);
/// A [`Posted`] message. The reply is empty.
pub const SEND: MessageId = MessageId(0x656e_7469_7479_0011);
/// Empty, or the id of an entity. The reply is the [`Backlog`] of the partition, or the number of that entity's
/// messages.
pub const BACKLOG: MessageId = MessageId(0x656e_7469_7479_0012);
/// A [`List`]. The reply is a list of [`Listed`] messages.
pub const LIST: MessageId = MessageId(0x656e_7469_7479_0013);
/// A [`Number`] and an [`MessageCommand`]. The reply is empty.
pub const ORDER: MessageId = MessageId(0x656e_7469_7479_0014);
/// The id of a consistent snapshot (`u64`) and a [`MessageSnapshotStep`].
pub const CONSISTENT_SNAPSHOT: MessageId = MessageId(0x656e_7469_7479_0015);
/// Empty. Drops all messages during a restore. The reply is empty.
pub const DROP_ALL: MessageId = MessageId(0x656e_7469_7479_0016);
/// Empty. The reply is [`Received`](super::Received).
pub const COUNT_RECEIVED: MessageId = MessageId(0x656e_7469_7479_0040);
/// The mark that each partition has for this one, by its index. The reply has a [`Sent`](super::Sent) for each receiver.
pub const COUNT_SENT: MessageId = MessageId(0x656e_7469_7479_0041);
/// A [`Search`]. The reply is a list of [`Listed`] messages, in the order of their due times.
pub const LIST_DELAYED: MessageId = MessageId(0x656e_7469_7479_0060);
/// The due time and the [`Number`] of a delayed message. The reply is empty.
pub const DROP_DELAYED: MessageId = MessageId(0x656e_7469_7479_0061);
/// A [`Search`]. The reply is a list of [`Listed`] effects without their bodies, each with `true` if it runs.
pub const LIST_EFFECTS: MessageId = MessageId(0x656e_7469_7479_0062);
/// An [`OwnersCursor`]. The reply is an [`OwnersPage`]. Version 0.2.0 responds that it doesn't know this request.
pub const LIST_OWNERS: MessageId = MessageId(0x656e_7469_7479_00d0);
/// The type of the dead letter that stands for a paused schedule. Its id is that of the run's failed attempts. In an inbox, it
/// resumes the schedule with its own failed attempts, or after that run if it has none.
pub const RESUME_SCHEDULE: MessageId = MessageId(0x656e_7469_7479_00c0);

/// Messages from one partition for another.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Batch {
    /// Index of the sending partition.
    pub source: u32,
    /// The sender's [`stamp`]. A receiver rejects a batch that was taken from an outbox before a restore emptied that
    /// outbox.
    pub stamp: u128,
    /// The messages with their numbers in the sender's outbox, in order.
    #[serde(rename = "letters")]
    pub sent_messages: Vec<(Number, Bytes)>,
}

impl Batch {
    /// The messages that a partition with these marks has not accepted yet. `None` if the partition must reject the
    /// batch.
    pub fn new_for(&self, marks: &Marks) -> Option<&[(Number, Bytes)]> {
        let mark = marks.accepted.get(&self.source);
        let known = self.sent_messages.partition_point(|(number, _)| Some(number) <= mark);
        (self.stamp >= marks.restored).then(|| &self.sent_messages[known..])
    }
}

/// Orders versions of the configuration, also across a recovery of the cluster.
pub const fn stamp(generation: Generation, version: ConfigVersion) -> u128 {
    (generation.0 as u128) << 64 | version.0 as u128
}

/// A write quorum of the receiving partition has the whole batch.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Receipt {
    /// Its entities whose inboxes are full.
    pub full: BTreeMap<String, Fill>,
}

/// A message from outside a handler.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Posted<'a> {
    /// Id of the receiver.
    pub to: &'a str,
    /// Type of the message.
    pub message: MessageId,
    /// Name of that type.
    pub name: &'a str,
    /// Time before which the receiver doesn't get it.
    pub delay: Duration,
    /// The message, with field names.
    #[serde(with = "serde_bytes")]
    pub body: &'a [u8],
}

/// The messages of one partition, or of several.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backlog {
    /// Number of messages in outboxes and inboxes.
    pub waiting: u64,
    /// Their length in bytes.
    pub waiting_len: u64,
    /// Time since which the oldest of them waits.
    pub oldest: Option<UnixMillis>,
    /// Number of messages that have failed and are tried again.
    pub failing: u64,
    /// Number of inboxes, lanes and queues of delayed messages that reject further messages.
    pub full: u64,
    /// Number of delayed messages.
    pub delayed: u64,
    /// Number of dead letters.
    pub dead: u64,
    /// True if there are messages, or have been.
    pub is_used: bool,
}

impl std::iter::Sum for Backlog {
    fn sum<I: Iterator<Item = Self>>(all: I) -> Self {
        all.fold(Self::default(), |sum, one| Self {
            waiting: sum.waiting.saturating_add(one.waiting),
            waiting_len: sum.waiting_len.saturating_add(one.waiting_len),
            oldest: sum.oldest.into_iter().chain(one.oldest).min(),
            failing: sum.failing.saturating_add(one.failing),
            full: sum.full.saturating_add(one.full),
            delayed: sum.delayed.saturating_add(one.delayed),
            dead: sum.dead.saturating_add(one.dead),
            is_used: sum.is_used || one.is_used,
        })
    }
}

impl Backlog {
    /// Time for which the oldest message has waited.
    pub fn age(&self, now: UnixMillis) -> Duration {
        Duration::from_millis(self.oldest.map_or(0, |oldest| now.0.saturating_sub(oldest.0)))
    }
}

/// Requests messages in the order of their numbers. The reply may be shorter than the limit, and is empty only at the
/// end.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct List {
    /// True for dead letters, false for those that have failed and are tried again.
    pub are_dead: bool,
    /// The number after which the list begins.
    pub after: Option<Number>,
    /// Maximum number of messages.
    pub limit: u32,
}

/// Requests delayed messages or effects. The reply may be shorter than the limit, and is empty only at the end.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Search {
    /// Only those from or to the entity with this id.
    pub entity: Option<String>,
    /// The due time and the number after which the list begins. Effects ignore the time.
    pub after: Option<(UnixMillis, Number)>,
    /// Maximum number of messages.
    pub limit: u32,
}

/// A message in a list.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Listed {
    /// Its number.
    pub number: Number,
    /// The message. Its `cause` is the last error.
    #[serde(rename = "letter")]
    pub sent_message: Bytes,
}

/// A position in a pass over all messages of a partition. The default is the start.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct OwnersCursor {
    /// Index into [`MessageLocation::COLLECTIONS`](super::MessageLocation::COLLECTIONS).
    pub collection: u8,
    /// Key of the last message that was read in that collection.
    pub after: Option<Bytes>,
}

/// The entities to which some messages, effects and dead letters belong.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct OwnersPage {
    /// The ids of those that this partition doesn't store. Each is deleted, or belongs to another partition.
    pub absent: BTreeSet<String>,
    /// `None` after the last page.
    pub next: Option<OwnersCursor>,
}

/// An operator's command for one message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MessageCommand {
    /// Puts a dead letter at the end of its inbox, or retries a failing message without its remaining pause.
    Retry,
    /// Turns a failing message into a dead letter.
    Skip,
    /// Deletes a dead letter.
    Discard,
    /// Retries a dead letter whose calls an operator has undone, so they run again. It needs the cluster version 0.3.0.
    RetryAfresh,
}

/// One step of a consistent snapshot: copies of all partitions that agree about every message.
///
/// No partition accepts a message from before the first copy is made until after the last. So each message is in
/// exactly one copy, not counting those that an outbox still has although their receiver's mark covers them.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum MessageSnapshotStep {
    /// Stops accepting messages. The reply is [`Held`].
    Hold,
    /// Copies entities and messages. The reply is empty.
    Copy {
        /// [`Held::token`].
        token: u64,
        /// The highest number that each partition has accepted from this one.
        accepted: BTreeMap<u32, Number>,
    },
    /// Accepts messages again. The reply is empty, and confirms that none was accepted since `Hold`.
    Release {
        /// [`Held::token`].
        token: u64,
    },
    /// Reads the copy from this part on. The reply is a [`MessageSnapshotPage`].
    Read {
        /// Number of parts that were read.
        from: u64,
    },
    /// Keeps the copy for a further time. The reply is empty.
    Keep,
    /// Resumes accepting messages, and drops the copy. The reply is empty.
    End,
}

/// The reply to [`MessageSnapshotStep::Hold`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Held {
    /// Identifies this pause. A late duplicate of the request may begin another pause at the next primary.
    pub token: u64,
    /// [`Marks::accepted`].
    pub accepted: BTreeMap<u32, Number>,
}

/// The reply to [`MessageSnapshotStep::Read`].
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct MessageSnapshotPage {
    /// Encoded [`ExportPart`](crate::entities::backup::ExportPart)s.
    pub parts: Vec<Bytes>,
    /// True if further parts follow.
    pub more: bool,
}
