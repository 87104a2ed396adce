//! Puts sent messages into a partition's inboxes. They arrive in batches from other partitions, or singly from outside
//! a handler.
//!
//! With many partitions, most batches contain only one message. So batches that are in the mailbox together share one
//! log entry.

use bytes::Bytes;
use tumen_actors::calls::delivery::{Delivery, PendingReply};
use tumen_actors::calls::state_machine::DurableLog;
use tumen_actors::clock::random_u128;
use tumen_actors::codec;
use tumen_core::PartitionId;
use tumen_core::entities::messages::requests::{Batch, Posted, Receipt};
use tumen_core::entities::messages::{DurableMessage, MessageLocation, Moves, Received, Tally};
use tumen_core::entities::split_id;
use tumen_core::partitions::request::{CallError, Reply};

use super::store::{MOVED_AT_ONCE, MOVED_LEN, MessageEntry, MessageStore};
use crate::partition::Partition;
use crate::replies::{encode_reply, malformed};
use crate::scope::outgoing::{backlog_full, seal};

/// Batches of messages that have arrived, but are not accepted yet.
#[derive(Default)]
pub(crate) struct InboxWriter {
    arrived: Vec<Delivery>,
}

impl InboxWriter {
    /// Keeps a batch until the end of the event.
    pub(crate) fn push(&mut self, messages: &mut MessageStore, delivery: Delivery) {
        self.arrived.push(delivery);
        messages.activate();
    }

    /// Accepts the batches that have arrived. Returns the number of new messages.
    pub(crate) fn accept(&mut self, partition: &Partition, messages: &mut MessageStore) -> usize {
        let mut accepted = 0;
        let mut arrived = std::mem::take(&mut self.arrived).into_iter().peekable();
        while arrived.peek().is_some() {
            let mut moves = Moves::default();
            let mut senders = Vec::new();
            let mut len = 0;
            // These limits keep the entry below its maximum length, and below the 65,536 messages that one entry can
            // number.
            while moves.added.len() < MOVED_AT_ONCE
                && len < MOVED_LEN
                && let Some(mut delivery) = arrived.next()
            {
                len += delivery.body.len();
                match add_batch(partition, messages, &delivery.take_body(), &mut moves) {
                    Ok(()) => senders.push(delivery),
                    Err(err) => delivery.reply(Err(err)),
                }
            }

            let count = moves.added.len();
            match log_accepted(partition, messages, moves) {
                Ok(receipt) => {
                    accepted += count;
                    // Withhold the receipts until a quorum has the entry. A sender deletes confirmed messages, so a
                    // failover must not lose them here (O6).
                    senders.into_iter().for_each(|it| messages.quorum.hold(it, Ok(receipt.clone())));
                }
                Err(err) => senders.into_iter().for_each(|it| it.reply(Err(err.clone()))),
            }
        }
        accepted
    }
}

/// Adds the batch's messages that are neither in the log nor in `moves`, and updates the source's high-water mark.
fn add_batch(
    partition: &Partition,
    messages: &MessageStore,
    body: &[u8],
    moves: &mut Moves,
) -> Result<(), CallError> {
    let (mut batch, earlier) = match codec::decode_body::<(Batch, u64)>(body) {
        Ok((batch, earlier)) => (batch, Some(earlier)),
        Err(_) => (codec::decode_body(body).map_err(|_| malformed())?, None),
    };

    let offered = batch.sent_messages.len();
    // A batch and its duplicate can end up in the same entry, whose marks are not in the log yet (O5).
    for marks in [messages.marks(), &moves.marks] {
        let known = batch.sent_messages.len() - batch.new_for(marks).ok_or(CallError::Overloaded)?.len();
        batch.sent_messages.drain(..known);
    }

    // An inbox ignores a message that it can't decode, so the message's row would stay in the table forever.
    if batch.sent_messages.iter().any(|(_, message)| DurableMessage::decode(message).is_none()) {
        return Err(malformed());
    }
    let Some((last, _)) = batch.sent_messages.last() else { return Ok(()) };
    check_capacity(partition, messages, batch.source, moves)?;

    // The entry's own marks come first, because they are newer than the logged ones.
    let newest =
        [&moves.marks, messages.marks()].into_iter().find(|it| it.accepted.contains_key(&batch.source));
    let previous = newest.map_or(Some(Tally::default()), |marks| marks.tallies.get(&batch.source).copied());
    let new = batch.sent_messages.len() as u64;
    let tally = earlier
        .map(|earlier| Tally::after_batch(previous, earlier.saturating_add(offered as u64 - new), new));

    moves.marks.accept(batch.source, *last, tally);
    moves.added.extend(batch.sent_messages.into_iter().map(|(_, message)| (MessageLocation::Inbox, message)));
    Ok(())
}

/// Rejects a batch while the partition depends on a node that is out of capacity. There is an exception if the source
/// partition depends on such a node too: the messages then only change location, and must move in order to be handled.
/// They are admitted as fast as the inboxes drain.
fn check_capacity(
    partition: &Partition,
    messages: &MessageStore,
    source: u32,
    moves: &Moves,
) -> Result<(), CallError> {
    let Err(err) = partition.log.check_capacity() else { return Ok(()) };
    let (_, waiting) = messages.inboxes.size();
    let is_move = !partition.log.has_capacity_in(PartitionId::user(source));
    if is_move && waiting + moves.growth() < MOVED_LEN { Ok(()) } else { Err(err) }
}

/// Logs accepted messages, and returns their receipt.
fn log_accepted(partition: &Partition, messages: &mut MessageStore, moves: Moves) -> Reply {
    if !moves.added.is_empty() {
        partition.records.begin_entry(&mut partition.records.free_capacity()).reserve(moves.growth())?;
        messages.log_moves(partition, moves, "")?;
    }
    encode_reply(&Receipt { full: messages.inboxes.full().clone() })
}

/// Responds to a request for the counts of accepted messages.
pub(crate) fn count_received(messages: &MessageStore) -> Reply {
    let marks = messages.marks();
    encode_reply(&Received { marks: marks.accepted.clone(), tallies: marks.tallies.clone() })
}

/// Stores a message from outside a handler. Returns whether it is new.
pub(crate) fn handle_posted(
    partition: &Partition,
    messages: &mut MessageStore,
    mut delivery: Delivery,
) -> bool {
    let body = delivery.body.clone();
    let posted = codec::decode_borrowed::<Posted<'_>>(&body).ok();
    let Some((posted, (kind, key))) = posted.and_then(|posted| Some((posted, split_id(posted.to)?))) else {
        partition.reject(delivery, malformed());
        return false;
    };
    if let Some(note) = &mut delivery.key_note {
        note.exclude_other_way(kind, key);
    }

    // This comes first, because the message's id may follow from the history of its key.
    let begun = partition.lock_log().begin(&mut delivery);
    if let Err(outcome) = begun {
        delivery.send_outcome(outcome);
        return false;
    }

    match posting(partition, messages, &posted, &mut delivery) {
        Ok(moves) => {
            drop(delivery.take_body());
            let answer = Some(PendingReply { delivery, reply: Ok(Bytes::new()) });
            messages
                .log(&mut partition.lock_log(), MessageEntry { answer, moves, ..MessageEntry::default() })
                .is_ok()
        }
        Err(err) => {
            partition.lock_log().abandon(&delivery);
            delivery.reply(Err(err));
            false
        }
    }
}

fn posting(
    partition: &Partition,
    messages: &MessageStore,
    posted: &Posted<'_>,
    delivery: &mut Delivery,
) -> Result<Moves, CallError> {
    if posted.delay.is_zero() && messages.inboxes.full().contains_key(posted.to) {
        return Err(backlog_full(posted.to));
    }
    let origin = messages.origin_of_key(partition, delivery);
    let id = origin.map_or_else(random_u128, |mut origin| origin.next_message_id(posted.name, posted.to, 0));
    let (due, message) = seal(posted, Some(id), "", partition.unix(), delivery.callers.trace(), "")?;
    if due.is_some() {
        messages.shared.check_delayed(partition.records.table(), posted.to, message.len())?;
    } else {
        messages.shared.check_budget("", posted.name, false)?;
    }
    let moves = Moves {
        added: vec![(due.map_or(MessageLocation::Inbox, MessageLocation::Delayed), message)],
        ..Moves::default()
    };
    partition.log.check_capacity()?;
    partition.records.begin_entry(&mut partition.records.free_capacity()).reserve(moves.growth())?;

    if let Some(key_use) = &mut delivery.key_use {
        key_use.message = Some(id);
    }
    Ok(moves)
}
