//! Decides what happens to a sent message whose handler did not succeed.
//!
//! ```text
//!  handler ─┬─ Ok ─────────▶ removed, in the handler's entry
//!           ├─ rejects it ─▶ back to its sender; dead if it has none, or is on its way back
//!           ├─ no entity ──▶ back to its sender; dropped unless that takes it
//!           ├─ crashes ────▶ dead, once it is found out
//!           ├─ diverges ───▶ dead
//!           └─ fails ──────▶ pause, again; dead after `RETRY_MESSAGES_FOR`
//! ```

use std::time::Duration;

use bytes::Bytes;
use tumen_actors::clock;
use tumen_core::entities::messages::{DEAD_LEN_MAX, DurableMessage, MessageLocation, Moves, Number};
use tumen_core::partitions::failure::stored::spell;
use tumen_core::partitions::failure::{Cause, Failure, with_details};
use tumen_core::partitions::reject_reason::{NO_SUCH_ENTITY, RejectReason};
use tumen_core::partitions::request::CallError;
use tumen_core::supervision::Supervision;

use super::store::InboxMessage;
use super::store::MessageStore;
use crate::partition::Partition;
use crate::partition::oversight::HandlerOutcome;

/// Minimum time for which a message is retried if the runtime rejects it, for example until a deploy adds its handler.
pub(crate) const RETRY_REJECTED_FOR: Duration = Duration::from_secs(24 * 3600);

/// The result of one attempt to handle a message.
pub(crate) enum Verdict {
    Rejected(String),
    /// The message requires an existing entity, and there is none.
    NoReceiver,
    Failed {
        reason: String,
        retry_for: Duration,
    },
    /// A node is out of capacity. An operator can free some, so the message never expires.
    LacksRoom(String),
}

impl Verdict {
    pub(crate) fn of(error: &CallError, outcome: HandlerOutcome, retry_for: Duration) -> Self {
        let failure = error.failure();
        let reason =
            failure.map_or_else(|| error.to_string(), |it| with_details(&spell(it), it.details.as_deref()));
        match outcome {
            _ if RejectReason::of(error) == Some(RejectReason::NodeFull) => Self::LacksRoom(reason),
            HandlerOutcome::Denied if RejectReason::of(error) == Some(RejectReason::NoSuchEntity) => {
                Self::NoReceiver
            }
            HandlerOutcome::Denied if RejectReason::of(error) == Some(RejectReason::Invalid) => {
                let text = failure.map_or("", |failure| &failure.text);
                Self::Rejected(spell(&Failure::new(Cause::Plain, text)))
            }
            HandlerOutcome::Denied | HandlerOutcome::Abandoned => {
                Self::Failed { reason, retry_for: retry_for.max(RETRY_REJECTED_FOR) }
            }
            HandlerOutcome::Blocked => Self::Failed { reason, retry_for: Duration::ZERO },
            HandlerOutcome::Rejected => Self::Rejected(reason),
            HandlerOutcome::Handled => Self::Failed { reason, retry_for },
        }
    }
}

/// Returns the changes for a message that its receiver didn't consume. `None` means that the message stays, and is
/// retried after a delay.
pub(crate) fn judge(
    partition: &Partition,
    messages: &mut MessageStore,
    failed: &InboxMessage,
    verdict: Verdict,
) -> Option<Moves> {
    let message = DurableMessage::decode(&failed.bytes)?;
    let dropped = || Moves { removed: [(MessageLocation::Inbox, failed.number)].into(), ..Moves::default() };
    let lacks_capacity = matches!(verdict, Verdict::LacksRoom(_));
    let (reason, retry_for) = match verdict {
        // Returning the message would create the very entity that it must not create.
        Verdict::NoReceiver if message.from == message.to => return Some(dropped()),
        Verdict::NoReceiver => {
            return Some(
                returning(partition, failed.number, &message, NO_SUCH_ENTITY).unwrap_or_else(dropped),
            );
        }
        // The sender expected that the receiver may be missing, so no operator is needed.
        Verdict::Rejected(_) if message.read_rejection().rejection() == Some(RejectReason::NoSuchEntity) => {
            return Some(dropped());
        }
        Verdict::Rejected(reason) => {
            let moves = returning(partition, failed.number, &message, &reason)
                .or_else(|| burying(partition, failed.number, &message, &reason));
            if moves.is_some() {
                return moves;
            }
            (format!("{reason}; it would be a dead letter, but this partition has too many"), Duration::MAX)
        }
        Verdict::Failed { reason, retry_for } => (reason, retry_for),
        Verdict::LacksRoom(reason) => (reason, Duration::MAX),
    };

    messages.mark_changed();
    let delay =
        |failures| Some(own_pauses(partition, message.receiver().0)?.pause(failures, clock::random_u64()));
    let failure = messages.inboxes.handle_failed(
        partition.now.messages,
        message.to,
        failed.number,
        reason.clone(),
        lacks_capacity,
        delay,
    )?;
    if partition.now.messages.since(failure.since) >= retry_for {
        return burying(partition, failed.number, &message, &reason);
    }

    let entity = message.to;
    let name = message.name;
    let failures = failure.count;
    tracing::warn!(
        ?entity,
        name,
        failures,
        error = reason,
        "sent message failed, it is delivered again later"
    );
    None
}

/// Returns the kind's policy if the kind has set its own retry delays. The default delays are too short for sent
/// messages, which can fail by the thousand.
fn own_pauses(partition: &Partition, kind: &str) -> Option<Supervision> {
    let policy = partition.records.kinds().get(kind).ok()?.supervision;
    let default = Supervision::new();
    (policy.first_pause() != default.first_pause() || policy.longest_pause() != default.longest_pause())
        .then_some(policy)
}

fn returning(
    partition: &Partition,
    number: Number,
    message: &DurableMessage<'_>,
    reason: &str,
) -> Option<Moves> {
    let returned = message.returned(partition.unix(), reason)?;
    let added = vec![(partition.outbox_for(&returned).ok()?, returned.encode())];
    Some(Moves { removed: [(MessageLocation::Inbox, number)].into(), added, ..Moves::default() })
}

/// Turns a message in an inbox into a dead letter. Returns `None` if there is no capacity for it.
pub(crate) fn burying(
    partition: &Partition,
    number: Number,
    message: &DurableMessage<'_>,
    cause: &str,
) -> Option<Moves> {
    let mut moves = Moves { removed: [(MessageLocation::Inbox, number)].into(), ..Moves::default() };
    moves.put(MessageLocation::Dead, number, dead_letter(partition, message, cause)?);
    Some(moves)
}

/// Encodes a new dead letter. Returns `None` if there is no capacity for it.
pub(crate) fn dead_letter(partition: &Partition, message: &DurableMessage<'_>, cause: &str) -> Option<Bytes> {
    // Dead letters stay until an operator acts, so only this limit bounds them.
    if partition.records.read().messages_len(MessageLocation::DEAD) >= DEAD_LEN_MAX {
        return None;
    }

    let entity = message.to;
    let name = message.name;
    tracing::error!(?entity, name, error = cause, "sent message is a dead letter, see `tumen messages dead`");
    Some(DurableMessage { cause, since: partition.unix(), ..*message }.encode())
}
