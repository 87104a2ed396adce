//! Lists a partition's dead letters, and its failing or waiting messages, for an operator.

use std::ops::Bound::{Excluded, Unbounded};

use tumen_actors::calls::delivery::{Delivery, PendingReply};
use tumen_actors::codec;
use tumen_actors::table::Table;
use tumen_core::entities::messages::requests::{List, Listed, Search};
use tumen_core::entities::messages::{DurableMessage, MessageLocation, Number};
use tumen_core::partitions::request::Reply;
use tumen_core::sorting::SharedSort;

use super::store::{MessageStore, sent_messages};
use crate::decisions::ledger::Effect;
use crate::partition::Partition;
use crate::partition::reads::Reads;
use crate::replies::{PAGE_LEN_MAX, encode_reply, malformed};

/// Number of effects in one reply. Each has a few KiB at most.
const EFFECTS_LISTED_MAX: u32 = 256;

/// Responds to a request for the backlog of the partition, or of one entity.
pub(crate) fn backlog(partition: &Partition, messages: &MessageStore, id: &[u8]) -> Reply {
    match std::str::from_utf8(id).map_err(|_| malformed())? {
        "" => encode_reply(&messages.backlog(partition.records.table())),
        id => encode_reply(&(messages.inboxes.count_of(id) as u64)),
    }
}

/// Handles a [`List`].
pub(crate) fn handle_list(partition: &Partition, messages: &MessageStore, reads: &Reads, delivery: Delivery) {
    let Ok(List { are_dead, after, limit }) = codec::decode_body(&delivery.body) else {
        return delivery.reply(Err(malformed()));
    };
    if are_dead {
        return reads.answer_later(delivery, move |table| list_dead(table, after, limit as usize));
    }
    partition
        .log
        .finish_reads(vec![PendingReply { delivery, reply: list_failing(messages, after, limit as usize) }]);
}

fn list_failing(messages: &MessageStore, after: Option<Number>, limit: usize) -> Reply {
    let ledger = messages.shared.effects();
    let effects = ledger.after(after, None).filter(|effect| effect.is_failing()).take(limit);
    let mut failing: Vec<_> = effects
        .map(|it| (it.number, DurableMessage { cause: &it.progress.error, ..it.sent_message() }))
        .collect();
    for ((number, bytes), failure) in
        messages.inboxes.failing().filter(|((number, _), _)| Some(*number) > after)
    {
        failing.extend(
            DurableMessage::decode(bytes)
                .map(|sent_message| (*number, DurableMessage { cause: &failure.why, ..sent_message })),
        );
    }

    failing.shared_sort_by_key(|(number, _)| *number);
    page(
        failing
            .into_iter()
            .take(limit)
            .map(|(number, sent_message)| Listed { number, sent_message: sent_message.encode() }),
    )
}

/// Handles a [`Search`] for effects.
pub(crate) fn list_effects(messages: &MessageStore, body: &[u8]) -> Reply {
    let Search { entity, after, limit } = codec::decode_body(body).map_err(|_| malformed())?;
    let listed = |effect: &Effect| {
        let sent_message =
            DurableMessage { cause: &effect.progress.encode(), body: &[], ..effect.sent_message() }.encode();
        (Listed { number: effect.number, sent_message }, effect.is_running())
    };

    let ledger = messages.shared.effects();
    let found = ledger.after(after.map(|(_, number)| number), entity.as_deref());
    encode_reply(&found.take(limit.min(EFFECTS_LISTED_MAX) as usize).map(listed).collect::<Vec<_>>())
}

fn list_dead(table: &Table, after: Option<Number>, limit: usize) -> Reply {
    let key = after.map(|after| MessageLocation::Dead.key(after));
    let mut failure = None;
    let dead = sent_messages(table, MessageLocation::DEAD, key.as_deref().map_or(Unbounded, Excluded));
    let dead = dead.map_while(|sent_message| sent_message.map_err(|error| failure = Some(error)).ok());
    let reply = page(dead.map(|(_, number, sent_message)| Listed { number, sent_message }).take(limit));
    failure.map_or(reply, |error| Err(error.into()))
}

pub(crate) fn page(all: impl Iterator<Item = Listed>) -> Reply {
    let mut len = 0;
    // Strip the ids, because the requesting node may not support them.
    let all = all.map(|Listed { number, sent_message }| Listed {
        number,
        sent_message: DurableMessage::without_id(sent_message),
    });
    let fitting = all.take_while(|listed| {
        let fits = len < PAGE_LEN_MAX;
        len += listed.sent_message.len();
        fits
    });
    encode_reply(&fitting.collect::<Vec<_>>())
}
