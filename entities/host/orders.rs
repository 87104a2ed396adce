//! Carries out an operator's commands, such as retry or skip, for a failing message or a dead letter. The message may
//! be a sent message, an effect or a projection's cursor.

use bytes::Bytes;
use tumen_actors::calls::delivery::Delivery;
use tumen_actors::clock::random_u128;
use tumen_actors::codec;
use tumen_actors::migrations::message_ids::with_id;
use tumen_actors::partitions::router::DerivedKeys;
use tumen_actors::table::Table;
use tumen_core::entities::messages::requests::{MessageCommand, RESUME_SCHEDULE};
use tumen_core::entities::messages::{DurableMessage, MessageLocation, Moves, Number};
use tumen_core::entities::projections::is_projection;
use tumen_core::partitions::reject_reason::{NO_SUCH_MESSAGE, RejectReason};
use tumen_core::partitions::request::CallError;
use tumen_core::table::attempts::FailedAttempts;

use crate::handlers::activations::Activations;
use crate::messages::retries;
use crate::messages::store::{MessageEntry, MessageStore};
use crate::partition::Partition;
use crate::partition::suspects::Suspects;
use crate::projections::cursors::{self, Follower};
use crate::replies::malformed;

/// Prefetches the message that an encoded [`MessageCommand`] refers to.
pub(super) fn prefetch(table: &Table, body: &[u8]) {
    if let Ok((number, _)) = codec::decode_body::<(Number, MessageCommand)>(body) {
        drop(dead_letter(table, number));
    }
}

/// Reads a dead letter with its id, which it keeps when it is retried.
fn dead_letter(table: &Table, number: Number) -> Result<Option<Bytes>, CallError> {
    let row = table.item(MessageLocation::DEAD, &MessageLocation::Dead.key(number))?;
    Ok(row.map(|row| with_id(table, MessageLocation::Dead, number, Bytes::copy_from_slice(row.value()))))
}

/// Carries out an [`MessageCommand`].
pub(super) fn carry_out(
    partition: &Partition,
    messages: &mut MessageStore,
    active: &Activations,
    suspects: &Suspects,
    mut delivery: Delivery,
) {
    let Ok((number, order)) = codec::decode_body(&delivery.take_body()) else {
        return partition.reject(delivery, malformed());
    };
    let (moves, receiver) = match plan(partition, messages, active, suspects, number, order) {
        Ok(Some(planned)) => planned,
        Ok(None) => return partition.reject(delivery, RejectReason::NoSuchMessage.error(NO_SUCH_MESSAGE)),
        Err(err) => return partition.reject(delivery, err),
    };
    let dead = dead_letter(partition.records.table(), number).ok().flatten();
    if messages.log_request(
        partition,
        delivery,
        MessageEntry { moves, receiver: &receiver, ..MessageEntry::default() },
    ) {
        // No handler finishes here, so nothing else would start the next message after a skip.
        messages.inboxes.resume(&receiver, Some(number));
        messages.shared.effects().resume(number);
        if let Some(letter) = dead.as_deref().and_then(DurableMessage::decode) {
            handle_removed(partition, messages, &letter, order);
        }
    }
}

/// Cleans up after the failed attempts of a message that is no longer a dead letter.
fn handle_removed(
    partition: &Partition,
    messages: &mut MessageStore,
    letter: &DurableMessage<'_>,
    order: MessageCommand,
) {
    let attempts = FailedAttempts::decode(letter.attempts);
    if attempts.has_diverged {
        messages.diverged.mark_stale();
    }
    if order != MessageCommand::Retry && !attempts.calls.is_empty() {
        partition.release_keys(vec![DerivedKeys::of(&attempts.calls, true)]);
    }
}

/// Returns the changes for a command, and the message's receiver. Returns `None` if there is no such message.
fn plan(
    partition: &Partition,
    messages: &MessageStore,
    active: &Activations,
    suspects: &Suspects,
    number: Number,
    order: MessageCommand,
) -> Result<Option<(Moves, String)>, CallError> {
    let dead = dead_letter(partition.records.table(), number)?;
    if let Some(sent_message) = dead.as_deref().and_then(DurableMessage::decode) {
        let mut moves = Moves { removed: [(MessageLocation::Dead, number)].into(), ..Moves::default() };
        let retried = |attempts: &[u8]| {
            DurableMessage { cause: "", since: partition.unix(), attempts, ..sent_message }.encode()
        };
        match order {
            // The projection's position has moved on, so the read model would ignore the skipped change. Start over
            // instead.
            MessageCommand::Retry | MessageCommand::RetryAfresh if is_projection(sent_message.name) => {
                Follower::find(partition, messages, sent_message.name, sent_message.from)
                    .start_over(Vec::new(), &mut moves);
            }
            MessageCommand::Retry => {
                moves.put(MessageLocation::Inbox, number, retried(sent_message.attempts));
            }
            MessageCommand::RetryAfresh => {
                let attempts = FailedAttempts::afresh(random_u128()).encode();
                moves.put(MessageLocation::Inbox, number, retried(&attempts));
            }
            // The schedule continues with its next run.
            MessageCommand::Discard if sent_message.message == RESUME_SCHEDULE => {
                moves.put(MessageLocation::Inbox, number, retried(&[]));
            }
            MessageCommand::Discard => {}
            MessageCommand::Skip => return Ok(None),
        }
        suspects.forget_crashes_of(&sent_message);
        return Ok(Some((moves, sent_message.to.to_owned())));
    }

    let effect = messages.shared.effects().get(number).cloned();
    let sent_message = match &effect {
        Some(effect) if effect.is_failing() => {
            Some(DurableMessage { cause: &effect.progress.error, ..effect.sent_message() })
        }
        Some(effect) => Some(DurableMessage { cause: "an operator has skipped it", ..effect.sent_message() }),
        None => {
            let failing = messages.inboxes.failing().find(|((failing, _), _)| *failing == number);
            failing.and_then(|((_, bytes), failure)| {
                Some(DurableMessage { cause: &failure.why, ..DurableMessage::decode(bytes)? })
            })
        }
    };
    let Some(sent_message) = sent_message else { return Ok(None) };
    let is_taken = effect.as_ref().is_some_and(|it| it.is_running() || it.is_claimed());

    let rejected = |reason: &str| Err(CallError::Rejected(reason.into()));
    let projection = effect.as_ref().filter(|_| is_projection(sent_message.name));
    let moves = match order {
        MessageCommand::Retry => Moves::default(),
        MessageCommand::Discard | MessageCommand::RetryAfresh => {
            return rejected("this message is still being retried; nothing changed; skip it first");
        }
        // The handler's entry also removes the message, so it would end up both handled and dead (O8).
        MessageCommand::Skip if active.is_handling_durable_message(sent_message.to) || is_taken => {
            return rejected(
                "a handler has this message right now; nothing changed; retry when it has ended",
            );
        }
        MessageCommand::Skip => {
            let moves = match projection {
                Some(effect) => cursors::skipping(partition, messages, effect)?,
                None => retries::burying(partition, number, &sent_message, sent_message.cause),
            };
            let Some(moves) = moves else {
                return rejected(
                    "this partition has too many dead letters; nothing changed; drop some first",
                );
            };
            moves
        }
    };
    Ok(Some((moves, sent_message.to.to_owned())))
}
