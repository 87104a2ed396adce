//! Puts letters into a partition's inboxes: batches from other partitions, and messages from outside a handler.
//!
//! Among many partitions most batches have one letter. So those that wait in the mailbox together share one log entry.

use bytes::Bytes;
use tumen_core::cluster::format::needs_upgrade;
use tumen_core::entities::mail::requests::{Batch, Posted, Receipt};
use tumen_core::entities::mail::{Letter, Moves, Received, Tally, Tray};
use tumen_core::entities::split_id;
use tumen_core::partitions::entry::Changes;
use tumen_core::partitions::request::{CallError, Reply};

use super::EntityHost;
use super::exchange::{MOVED_AT_ONCE, MOVED_LEN};
use crate::calls::delivery::Delivery;
use crate::calls::state_machine::DurableLog;
use crate::codec;
use crate::entities::post::{backlog_full, seal};
use crate::entities::store::{encode_reply, malformed};

impl EntityHost {
    /// Keeps a batch until the end of the event.
    pub(super) fn handle_delivered(&mut self, delivery: Delivery) {
        self.arrived.push(delivery);
        self.mail.is_active = true;
    }

    /// Accepts the batches that have arrived.
    pub(super) fn accept_arrived(&mut self) {
        let mut arrived = std::mem::take(&mut self.arrived).into_iter().peekable();
        while arrived.peek().is_some() {
            let mut moves = Moves::default();
            let mut senders = Vec::new();
            let mut len = 0;
            while moves.added.len() < MOVED_AT_ONCE
                && len < MOVED_LEN
                && let Some(mut delivery) = arrived.next()
            {
                len += delivery.body.len();
                match self.add_batch(&delivery.take_body(), &mut moves) {
                    Ok(()) => senders.push(delivery),
                    Err(why) => delivery.reply(Err(why)),
                }
            }
            match self.accept(moves) {
                Ok(receipt) => {
                    senders.into_iter().for_each(|it| self.mail.quorum.hold(it, Ok(receipt.clone())));
                }
                Err(why) => senders.into_iter().for_each(|it| it.reply(Err(why.clone()))),
            }
        }
    }

    /// Adds the letters of a batch that neither the log nor `moves` has, and their mark.
    fn add_batch(&self, body: &[u8], moves: &mut Moves) -> Result<(), CallError> {
        let (mut batch, earlier) = match codec::decode_body::<(Batch, u64)>(body) {
            Ok((batch, earlier)) => (batch, Some(earlier)),
            Err(_) => (codec::decode_body(body).map_err(|_| malformed())?, None),
        };
        let offered = batch.letters.len();
        for marks in [&self.mail.marks, &moves.marks] {
            let known = batch.letters.len() - batch.new_for(marks).ok_or(CallError::Overloaded)?.len();
            batch.letters.drain(..known);
        }
        if batch.letters.iter().any(|(_, letter)| Letter::decode(letter).is_none()) {
            return Err(malformed());
        }
        let Some((last, _)) = batch.letters.last() else { return Ok(()) };
        let newest =
            [&moves.marks, &self.mail.marks].into_iter().find(|it| it.accepted.contains_key(&batch.source));
        let former = newest.map_or(Some(Tally::default()), |marks| marks.tallies.get(&batch.source).copied());
        let new = batch.letters.len() as u64;
        let tally = earlier
            .map(|earlier| Tally::after_batch(former, earlier.saturating_add(offered as u64 - new), new));
        moves.marks.accept(batch.source, *last, tally);
        moves.added.extend(batch.letters.into_iter().map(|(_, letter)| (Tray::Inbox, letter)));
        Ok(())
    }

    /// Logs accepted letters, and returns their receipt.
    fn accept(&mut self, moves: Moves) -> Reply {
        let count = moves.added.len();
        if count > 0 {
            if self.cuts.is_holding(self.now.0) || !self.services.log.has_tables() {
                return Err(CallError::Overloaded);
            }
            self.check_first_entity()?;
            self.services.log.check_room()?;
            self.records.begin_entry(&mut self.records.room()).reserve(&moves)?;
            self.log_moves(None, moves, "")?;
            self.letters_left += count;
        }
        encode_reply(&Receipt { full: self.mail.inboxes.full().clone() })
    }

    /// Answers a request for the counts of the accepted letters.
    pub(super) fn count_received(&self) -> Reply {
        let marks = &self.mail.marks;
        encode_reply(&Received { marks: marks.accepted.clone(), tallies: marks.tallies.clone() })
    }

    /// Stores a message from outside a handler.
    pub(super) fn handle_posted(&mut self, mut delivery: Delivery) {
        let moves = match self.posting(&delivery) {
            Ok(moves) => moves,
            Err(why) => return self.reject(delivery, why),
        };
        drop(delivery.take_body());
        let mut log = self.services.log.lock(self.now.1);
        match log.begin(&mut delivery) {
            Ok(()) => {
                let request = Some((delivery, Ok(Bytes::new())));
                // The request has received the error.
                drop(self.mail.log(&mut log, request, (Changes::default(), None), (moves, "")));
                self.letters_left += 1;
            }
            Err(outcome) => delivery.send_outcome(outcome),
        }
    }

    fn posting(&self, delivery: &Delivery) -> Result<Moves, CallError> {
        let posted: Posted<'_> = codec::decode_borrowed(&delivery.body).map_err(|_| malformed())?;
        split_id(posted.to).ok_or_else(malformed)?;
        if !self.services.log.has_tables() {
            return Err(CallError::Rejected(needs_upgrade("sending a message")));
        }
        self.check_first_entity()?;
        if posted.delay.is_zero() && self.mail.inboxes.full().contains_key(posted.to) {
            return Err(backlog_full(posted.to));
        }
        let (due, letter) = seal(&posted, "", self.unix(), delivery.callers.trace(), self.records.table())?;
        let moves =
            Moves { added: vec![(due.map_or(Tray::Inbox, Tray::Delayed), letter)], ..Moves::default() };
        self.services.log.check_room()?;
        self.records.begin_entry(&mut self.records.room()).reserve(&moves)?;
        Ok(moves)
    }
}
