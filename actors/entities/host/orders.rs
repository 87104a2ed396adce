//! An operator's view of a partition's letters, and orders about those that fail or are dead.

use std::ops::Bound::{Excluded, Unbounded};

use tumen_core::entities::mail::requests::{List, Listed, NO_SUCH_LETTER, Order};
use tumen_core::entities::mail::{Letter, Moves, Number, Tray};
use tumen_core::partitions::request::{CallError, Reply};
use tumen_core::sorting::SharedSort;

use super::activations::Activations;
use super::mail::{Mail, MailEntry, letters};
use super::partition::Partition;
use super::reads::Reads;
use super::suspects::Suspects;
use super::verdicts;
use crate::calls::delivery::{Answer, Delivery};
use crate::codec;
use crate::entities::store::{PAGE_LEN_MAX, encode_reply, malformed};
use crate::table::Table;

/// Answers a request for the backlog of the partition, or of one entity.
pub(super) fn backlog(partition: &Partition, mail: &Mail, id: &[u8]) -> Reply {
    match std::str::from_utf8(id).map_err(|_| malformed())? {
        "" => encode_reply(&mail.backlog(partition.records.table())),
        id => encode_reply(&(mail.inboxes.count_of(id) as u64)),
    }
}

/// Answers a [`List`].
pub(super) fn handle_list(partition: &Partition, mail: &Mail, reads: &Reads, delivery: Delivery) {
    let Ok(List { are_dead, after, limit }) = codec::decode_body(&delivery.body) else {
        return delivery.reply(Err(malformed()));
    };
    if are_dead {
        return reads.answer_later(delivery, move |table| list_dead(table, after, limit as usize));
    }
    let mut failing: Vec<_> =
        mail.inboxes.failing().filter(|((number, _), _)| Some(*number) > after).collect();
    failing.shared_sort_by_key(|((number, _), _)| *number);
    let listed = failing.into_iter().filter_map(|((number, bytes), failure)| {
        let letter = Letter { cause: &failure.why, ..Letter::decode(bytes)? }.encode();
        Some(Listed { number: *number, letter })
    });
    partition.log.finish_reads(vec![Answer { delivery, reply: page(listed.take(limit as usize)) }]);
}

/// Reads the letter that an encoded [`Order`] is about.
pub(super) fn prefetch(table: &Table, body: &[u8]) {
    if let Ok((number, _)) = codec::decode_body::<(Number, Order)>(body) {
        drop(table.item(Tray::DEAD, &Tray::Dead.key(number)));
    }
}

/// Carries out an [`Order`].
pub(super) fn carry_out(
    partition: &Partition,
    mail: &mut Mail,
    active: &Activations,
    suspects: &Suspects,
    mut delivery: Delivery,
) {
    let planned = codec::decode_body(&delivery.take_body()).map_err(|_| malformed());
    let planned = planned.and_then(|(number, order)| plan(partition, mail, active, suspects, number, order));
    let (moves, receiver) = match planned {
        Ok(Some(planned)) => planned,
        Ok(None) => return partition.reject(delivery, CallError::Rejected(NO_SUCH_LETTER.into())),
        Err(why) => return partition.reject(delivery, why),
    };
    if mail.log_request(partition, delivery, MailEntry { moves, receiver: &receiver, ..MailEntry::default() })
    {
        // No handler ends here, so nothing else would let the next letter begin after a skip.
        mail.inboxes.resume(&receiver);
    }
}

/// Returns the moves for an order, and the letter's receiver. `None`: the order is for no such letter.
fn plan(
    partition: &Partition,
    mail: &Mail,
    active: &Activations,
    suspects: &Suspects,
    number: Number,
    order: Order,
) -> Result<Option<(Moves, String)>, CallError> {
    let dead = partition.records.table().item(Tray::DEAD, &Tray::Dead.key(number))?;
    if let Some(letter) = dead.as_ref().and_then(|row| Letter::decode(row.value())) {
        let mut moves = Moves { removed: [(Tray::Dead, number)].into(), ..Moves::default() };
        match order {
            Order::Retry => moves
                .added
                .push((Tray::Inbox, Letter { cause: "", since: partition.unix(), ..letter }.encode())),
            Order::Discard => {}
            Order::Skip => return Ok(None),
        }
        suspects.forget_crashes_of(&letter);
        return Ok(Some((moves, letter.to.to_owned())));
    }

    let failing = mail.inboxes.failing().find(|((failing, _), _)| *failing == number);
    let Some((letter, failure)) =
        failing.and_then(|((_, bytes), failure)| Some((Letter::decode(bytes)?, failure)))
    else {
        return Ok(None);
    };

    let rejected = |why: &str| Err(CallError::Rejected(why.into()));
    let moves = match order {
        Order::Retry => Moves::default(),
        Order::Discard => return rejected("this message is still tried; nothing changed; skip it first"),
        // The handler's entry takes the letter too, so it would be both handled and dead (O8).
        Order::Skip if active.is_handling_letter(letter.to) || mail.inboxes.is_running(letter.to) => {
            return rejected(
                "a handler has this message right now; nothing changed; retry when it has ended",
            );
        }
        Order::Skip => match verdicts::burying(partition, number, &letter, &failure.why) {
            Some(moves) => moves,
            None => {
                return rejected(
                    "this partition has too many dead letters; nothing changed; drop some first",
                );
            }
        },
    };
    Ok(Some((moves, letter.to.to_owned())))
}

fn list_dead(table: &Table, after: Option<Number>, limit: usize) -> Reply {
    let key = after.map(|after| Tray::Dead.key(after));
    let mut failure = None;
    let dead = letters(table, Tray::DEAD, key.as_deref().map_or(Unbounded, Excluded));
    let dead = dead.map_while(|letter| letter.map_err(|error| failure = Some(error)).ok());
    let reply = page(dead.map(|(_, number, letter)| Listed { number, letter }).take(limit));
    failure.map_or(reply, |error| Err(error.into()))
}

fn page(all: impl Iterator<Item = Listed>) -> Reply {
    let mut len = 0;
    let fitting = all.take_while(|listed| {
        let fits = len < PAGE_LEN_MAX;
        len += listed.letter.len();
        fits
    });
    encode_reply(&fitting.collect::<Vec<_>>())
}
