//! An operator's view of a partition's letters, and orders about those that fail or are dead.

use std::ops::Bound::{Excluded, Unbounded};

use bytes::Bytes;
use tumen_core::entities::mail::requests::{List, Listed, NO_SUCH_LETTER, Order};
use tumen_core::entities::mail::{Letter, Moves, Number, Tray};
use tumen_core::partitions::entry::Changes;
use tumen_core::partitions::request::{CallError, Reply};

use super::EntityHost;
use super::activations::Cause;
use crate::calls::delivery::Delivery;
use crate::codec;
use crate::entities::mail::letters;
use crate::entities::store::{PAGE_LEN_MAX, encode_reply, malformed};
use crate::table::Table;

impl EntityHost {
    /// Answers a request for the backlog of the partition, or of one entity.
    pub(super) fn backlog(&self, id: &[u8]) -> Reply {
        match std::str::from_utf8(id).map_err(|_| malformed())? {
            "" => encode_reply(&self.mail.backlog(self.records.table())),
            id => encode_reply(&(self.mail.inboxes.count_of(id) as u64)),
        }
    }

    /// Answers a [`List`].
    pub(super) fn handle_list(&self, delivery: Delivery) {
        let Ok(List { are_dead, after, limit }) = codec::decode_body(&delivery.body) else {
            return delivery.reply(Err(malformed()));
        };
        if are_dead {
            return self.answer_later(delivery, move |table| list_dead(table, after, limit as usize));
        }
        let mut failing: Vec<_> =
            self.mail.inboxes.failing().filter(|((number, _), _)| Some(*number) > after).collect();
        failing.sort_unstable_by_key(|((number, _), _)| *number);
        let listed = failing.into_iter().filter_map(|((number, bytes), failure)| {
            let letter = Letter { cause: &failure.why, ..Letter::decode(bytes)? }.encode();
            Some(Listed { number: *number, letter })
        });
        self.services.log.finish_reads(vec![(delivery, page(listed.take(limit as usize)))]);
    }

    /// Carries out an [`Order`].
    pub(super) fn handle_order(&mut self, delivery: Delivery) {
        let read_letter = |table: &Table, body: &[u8]| {
            if let Ok((number, _)) = codec::decode_body::<(Number, Order)>(body) {
                drop(table.item(Tray::DEAD, &Tray::Dead.key(number)));
            }
        };
        self.handle_after_reading(delivery, read_letter, Self::carry_out);
    }

    fn carry_out(&mut self, mut delivery: Delivery) {
        let planned = codec::decode_body(&delivery.take_body()).map_err(|_| malformed());
        let (moves, receiver) = match planned.and_then(|(number, order)| self.plan_order(number, order)) {
            Ok(Some(planned)) => planned,
            Ok(None) => return self.reject(delivery, CallError::Rejected(NO_SUCH_LETTER.into())),
            Err(why) => return self.reject(delivery, why),
        };
        let mut log = self.services.log.lock(self.now.1);
        if let Err(outcome) = log.begin(&mut delivery) {
            return delivery.send_outcome(outcome);
        }
        let request = Some((delivery, Ok(Bytes::new())));
        if self.mail.log(&mut log, request, (Changes::default(), None), (moves, &receiver)).is_ok() {
            self.mail.inboxes.resume(&receiver);
        }
    }

    /// Returns the moves for an order, and the letter's receiver. `None`: the order is for no such letter.
    fn plan_order(&self, number: Number, order: Order) -> Result<Option<(Moves, String)>, CallError> {
        let dead = self.records.table().item(Tray::DEAD, &Tray::Dead.key(number))?;
        if let Some(letter) = dead.as_ref().and_then(|row| Letter::decode(row.value())) {
            let mut moves = Moves { removed: [(Tray::Dead, number)].into(), ..Moves::default() };
            match order {
                Order::Retry => moves
                    .added
                    .push((Tray::Inbox, Letter { cause: "", since: self.unix(), ..letter }.encode())),
                Order::Discard => {}
                Order::Skip => return Ok(None),
            }
            self.forget_crashes_of(&letter);
            return Ok(Some((moves, letter.to.to_owned())));
        }
        let failing = self.mail.inboxes.failing().find(|((failing, _), _)| *failing == number);
        let Some((letter, failure)) =
            failing.and_then(|((_, bytes), failure)| Some((Letter::decode(bytes)?, failure)))
        else {
            return Ok(None);
        };
        let rejected = |why: &str| Err(CallError::Rejected(why.into()));
        let moves = match order {
            Order::Retry => Moves::default(),
            Order::Discard => return rejected("this message is still tried; nothing changed; skip it first"),
            Order::Skip if self.is_handling_letter(letter.to) => {
                return rejected(
                    "a handler has this message right now; nothing changed; retry when it has ended",
                );
            }
            Order::Skip => match self.burying(number, &letter, &failure.why) {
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

    fn is_handling_letter(&self, id: &str) -> bool {
        self.active.get(id).is_some_and(|activation| matches!(activation.running, Some(Cause::Letter(_))))
    }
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
