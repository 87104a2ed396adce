//! Counts, lists and drops a partition's delayed messages. They may be on disk, so reader threads search them.

use std::ops::Bound::{Excluded, Unbounded};
use std::task::Poll;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tumen_actors::alarm::Alarm;
use tumen_actors::calls::delivery::Delivery;
use tumen_actors::codec;
use tumen_actors::migrations::message_ids::with_id;
use tumen_actors::table::Table;
use tumen_core::UnixMillis;
use tumen_core::entities::messages::requests::{Listed, Search};
use tumen_core::entities::messages::{DELAYED_LEN_MAX, DurableMessage, MessageLocation, Moves, Number};
use tumen_core::partitions::reject_reason::{NO_SUCH_MESSAGE, RejectReason};
use tumen_core::partitions::request::{CallError, Reply};

use super::dead_letters::page;
use super::store::{MessageEntry, MessageStore, sent_messages};
use crate::decisions::delayed::DelayedShares;
use crate::partition::Partition;
use crate::replies::malformed;

/// Below this total length, no entity can have used up its quota, so a new primary doesn't read the messages.
const COUNTED_FROM_LEN: usize = DELAYED_LEN_MAX / 16;

/// Counts the delayed messages that previous primaries have left.
pub(crate) enum DelayedCount {
    Postponed,
    Running(BoxFuture<'static, DelayedShares>),
    Done,
}

impl DelayedCount {
    pub(crate) fn new(table: &Table) -> Self {
        if table.read().messages_len(MessageLocation::DELAYED) == 0 { Self::Done } else { Self::Postponed }
    }

    pub(crate) fn advance(&mut self, table: &Table, messages: &mut MessageStore, alarm: &Alarm) {
        if matches!(self, Self::Postponed)
            && table.read().messages_len(MessageLocation::DELAYED) >= COUNTED_FROM_LEN
        {
            // From here on, `DelayedShares` tracks only the changes made after this copy of the table.
            *messages.shared.delayed() = DelayedShares::default();
            let copy = table.copy();
            *self = Self::Running(Box::pin(async move { copy.run(count).await }));
        }

        if let Self::Running(counting) = self
            && let Poll::Ready(mut counted) = counting.poll_unpin(&mut alarm.context())
        {
            counted.merge(&messages.shared.delayed());
            *messages.shared.delayed() = counted;
            messages.mark_changed();
            *self = Self::Done;
        }
    }
}

/// Sums each entity's delayed messages. Unreadable messages count only towards the partition's limit.
fn count(table: &Table) -> DelayedShares {
    let mut time_slices = DelayedShares::default();
    sent_messages(table, MessageLocation::DELAYED, Unbounded)
        .map_while(Result::ok)
        .for_each(|(_, _, message)| time_slices.add(&message));
    time_slices
}

/// Handles a [`Search`]. May wait for the disk.
pub(crate) fn list(table: &Table, body: &[u8]) -> Reply {
    let Search { entity, after, limit } = codec::decode_body(body).map_err(|_| malformed())?;
    let key = after.map(|(due, number)| MessageLocation::Delayed(due).key(number));
    let is_wanted = |message: DurableMessage<'_>| {
        entity.as_deref().is_none_or(|id| message.to == id || message.from == id)
    };

    let mut failure = None;
    let found = sent_messages(table, MessageLocation::DELAYED, key.as_deref().map_or(Unbounded, Excluded))
        .map_while(|message| message.map_err(|error| failure = Some(error)).ok())
        .filter(|(_, _, message)| DurableMessage::decode(message).is_some_and(is_wanted))
        .map(|(_, number, message)| Listed { number, sent_message: message });
    let reply = page(found.take(limit as usize));
    failure.map_or(reply, |error| Err(error.into()))
}

/// Prefetches the message that a request is about to drop.
pub(crate) fn prefetch(table: &Table, body: &[u8]) {
    drop(find(table, body));
}

pub(crate) fn handle_drop(partition: &Partition, messages: &mut MessageStore, mut delivery: Delivery) {
    let (moves, message) = match find(partition.records.table(), &delivery.take_body()) {
        Ok(found) => found,
        Err(err) => return partition.reject(delivery, err),
    };
    if messages.log_request(partition, delivery, MessageEntry { moves, ..MessageEntry::default() }) {
        messages.shared.delayed().remove(&message);
    }
}

/// Returns the changes that drop the requested message, and the message itself.
fn find(table: &Table, body: &[u8]) -> Result<(Moves, Bytes), CallError> {
    let (due, number): (UnixMillis, Number) = codec::decode_body(body).map_err(|_| malformed())?;
    let location = MessageLocation::Delayed(due);
    let row = table
        .item(MessageLocation::DELAYED, &location.key(number))?
        .ok_or_else(|| RejectReason::NoSuchMessage.error(NO_SUCH_MESSAGE))?;
    let message = with_id(table, location, number, Bytes::copy_from_slice(row.value()));
    Ok((Moves { removed: [(location, number)].into(), ..Moves::default() }, message))
}
