//! An operator's view of a partition's letters, and orders about those that fail or are dead.

use std::ops::Bound::{Excluded, Unbounded};

use tumen_core::entities::effects::Effect;
use tumen_core::entities::messages::requests::{List, Listed, Order, Search};
use tumen_core::entities::messages::{Letter, Moves, Number, Tray};
use tumen_core::entities::projections::is_projection;
use tumen_core::partitions::refusal::{NO_SUCH_LETTER, Refusal};
use tumen_core::partitions::request::{CallError, Reply};
use tumen_core::sorting::SharedSort;

use super::retries;
use super::store::{Mail, MailEntry, letters};
use crate::calls::delivery::{Answer, Delivery};
use crate::codec;
use crate::entities::handlers::activations::Activations;
use crate::entities::partition::Partition;
use crate::entities::partition::reads::Reads;
use crate::entities::partition::store::{PAGE_LEN_MAX, encode_reply, malformed};
use crate::entities::partition::suspects::Suspects;
use crate::entities::projections::cursors::{self, Follower};
use crate::table::Table;

/// Number of effects in one reply. Each has a few KiB at most.
const EFFECTS_LISTED_MAX: u32 = 256;

/// Answers a request for the backlog of the partition, or of one entity.
pub(crate) fn backlog(partition: &Partition, mail: &Mail, id: &[u8]) -> Reply {
    match std::str::from_utf8(id).map_err(|_| malformed())? {
        "" => encode_reply(&mail.backlog(partition.records.table())),
        id => encode_reply(&(mail.inboxes.count_of(id) as u64)),
    }
}

/// Answers a [`List`].
pub(crate) fn handle_list(partition: &Partition, mail: &Mail, reads: &Reads, delivery: Delivery) {
    let Ok(List { are_dead, after, limit }) = codec::decode_body(&delivery.body) else {
        return delivery.reply(Err(malformed()));
    };
    if are_dead {
        return reads.answer_later(delivery, move |table| list_dead(table, after, limit as usize));
    }
    partition.log.finish_reads(vec![Answer { delivery, reply: list_failing(mail, after, limit as usize) }]);
}

fn list_failing(mail: &Mail, after: Option<Number>, limit: usize) -> Reply {
    let ledger = mail.shared.effects();
    let effects = ledger.after(after, None).filter(|effect| effect.is_failing()).take(limit);
    let mut failing: Vec<_> =
        effects.map(|it| (it.number, Letter { cause: &it.progress.error, ..it.letter() })).collect();
    for ((number, bytes), failure) in mail.inboxes.failing().filter(|((number, _), _)| Some(*number) > after)
    {
        failing
            .extend(Letter::decode(bytes).map(|letter| (*number, Letter { cause: &failure.why, ..letter })));
    }

    failing.shared_sort_by_key(|(number, _)| *number);
    page(failing.into_iter().take(limit).map(|(number, letter)| Listed { number, letter: letter.encode() }))
}

/// Answers a [`Search`] for effects.
pub(crate) fn list_effects(mail: &Mail, body: &[u8]) -> Reply {
    let Search { entity, after, limit } = codec::decode_body(body).map_err(|_| malformed())?;
    let listed = |effect: &Effect| {
        let letter = Letter { cause: &effect.progress.encode(), body: &[], ..effect.letter() }.encode();
        (Listed { number: effect.number, letter }, effect.is_running())
    };

    let ledger = mail.shared.effects();
    let found = ledger.after(after.map(|(_, number)| number), entity.as_deref());
    encode_reply(&found.take(limit.min(EFFECTS_LISTED_MAX) as usize).map(listed).collect::<Vec<_>>())
}

/// Reads the letter that an encoded [`Order`] is about.
pub(crate) fn prefetch(table: &Table, body: &[u8]) {
    if let Ok((number, _)) = codec::decode_body::<(Number, Order)>(body) {
        drop(table.item(Tray::DEAD, &Tray::Dead.key(number)));
    }
}

/// Carries out an [`Order`].
pub(crate) fn carry_out(
    partition: &Partition,
    mail: &mut Mail,
    active: &Activations,
    suspects: &Suspects,
    mut delivery: Delivery,
) {
    let Ok((number, order)) = codec::decode_body(&delivery.take_body()) else {
        return partition.reject(delivery, malformed());
    };
    let (moves, receiver) = match plan(partition, mail, active, suspects, number, order) {
        Ok(Some(planned)) => planned,
        Ok(None) => return partition.reject(delivery, Refusal::NoSuchLetter.error(NO_SUCH_LETTER)),
        Err(why) => return partition.reject(delivery, why),
    };
    if mail.log_request(partition, delivery, MailEntry { moves, receiver: &receiver, ..MailEntry::default() })
    {
        // No handler ends here, so nothing else would let the next letter begin after a skip.
        mail.inboxes.resume(&receiver, Some(number));
        mail.shared.effects().resume(number);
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
            // Its position has passed, so the read model would ignore the skipped change.
            Order::Retry if is_projection(letter.name) => {
                Follower::find(partition, mail, letter.name, letter.from).start_over(Vec::new(), &mut moves);
            }
            Order::Retry => {
                let retried = Letter { cause: "", since: partition.unix(), ..letter };
                moves.put(Tray::Inbox, number, retried.encode());
            }
            Order::Discard => {}
            Order::Skip => return Ok(None),
        }
        suspects.forget_crashes_of(&letter);
        return Ok(Some((moves, letter.to.to_owned())));
    }

    let effect = mail.shared.effects().get(number).cloned();
    let letter = match &effect {
        Some(effect) if effect.is_failing() => {
            Some(Letter { cause: &effect.progress.error, ..effect.letter() })
        }
        Some(effect) => Some(Letter { cause: "an operator has skipped it", ..effect.letter() }),
        None => {
            let failing = mail.inboxes.failing().find(|((failing, _), _)| *failing == number);
            failing.and_then(|((_, bytes), failure)| {
                Some(Letter { cause: &failure.why, ..Letter::decode(bytes)? })
            })
        }
    };
    let Some(letter) = letter else { return Ok(None) };
    let is_taken = effect.as_ref().is_some_and(|it| it.is_running() || it.is_claimed());

    let rejected = |why: &str| Err(CallError::Rejected(why.into()));
    let projection = effect.as_ref().filter(|_| is_projection(letter.name));
    let moves = match order {
        Order::Retry => Moves::default(),
        Order::Discard => {
            return rejected("this message is still being retried; nothing changed; skip it first");
        }
        // The handler's entry takes the letter too, so it would be both handled and dead (O8).
        Order::Skip if active.is_handling_letter(letter.to) || is_taken => {
            return rejected(
                "a handler has this message right now; nothing changed; retry when it has ended",
            );
        }
        Order::Skip => {
            let moves = match projection {
                Some(effect) => cursors::skipping(partition, mail, effect)?,
                None => retries::burying(partition, number, &letter, letter.cause),
            };
            let Some(moves) = moves else {
                return rejected(
                    "this partition has too many dead letters; nothing changed; drop some first",
                );
            };
            moves
        }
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

pub(crate) fn page(all: impl Iterator<Item = Listed>) -> Reply {
    let mut len = 0;
    let fitting = all.take_while(|listed| {
        let fits = len < PAGE_LEN_MAX;
        len += listed.letter.len();
        fits
    });
    encode_reply(&fitting.collect::<Vec<_>>())
}
