//! The letters of a partition in its primary's memory. They follow the end of the log, so no step has to search the table.

use std::ops::Bound::{self, Included, Unbounded};
use std::sync::Arc;

use bytes::Bytes;
use tumen_core::UnixMillis;
use tumen_core::entities::EntityRecord;
use tumen_core::entities::mail::requests::Backlog;
use tumen_core::entities::mail::{DELAYED_LEN_MAX, Inboxes, MARKS, Marks, Moves, Number, Outbox, Tray};
use tumen_core::partitions::entry::Changes;
use tumen_core::partitions::request::{CallError, Reply};
use tumen_core::table::{CollectionId, Row};

use super::kind::Hosting;
use super::post::SharedOutbox;
use super::quorum::QuorumWaits;
use crate::calls::delivery::Delivery;
use crate::replication::LockedLog;
use crate::table::{Table, TableError};

pub(super) struct Mail {
    pub(super) outbox: SharedOutbox,
    pub(super) inboxes: Inboxes,
    pub(super) marks: Marks,
    /// No delayed letter is due before this time. `None`: there is none.
    pub(super) next_delayed: Option<UnixMillis>,
    pub(super) quorum: QuorumWaits,
    /// Number of entries that no write quorum had when the log was last locked.
    pub(super) lag: u64,
    /// False as long as the partition has had nothing to do with letters or events. The host then skips all work for them.
    pub(super) is_active: bool,
    /// True if the node's figures are out of date.
    pub(super) has_changed: bool,
    /// The node's figures, and this worker's number in them.
    reports: (Arc<Hosting>, u64),
}

impl Mail {
    pub(super) fn new(table: &Table, hosting: &Arc<Hosting>) -> Self {
        let mut mail = Self {
            outbox: SharedOutbox::default(),
            inboxes: Inboxes::default(),
            marks: Marks::default(),
            next_delayed: None,
            quorum: QuorumWaits::default(),
            lag: 0,
            is_active: false,
            has_changed: false,
            reports: (Arc::clone(hosting), hosting.backlogs.register()),
        };
        mail.load(table);
        mail
    }

    /// Reads everything from the table. No batch may be under way.
    pub(super) fn load(&mut self, table: &Table) {
        let mut outbox = Outbox::default();
        for (tray, number, letter) in letters(table, Tray::OUTBOX, Unbounded).flatten() {
            if let Tray::Outbox(target) = tray {
                outbox.push(target, number, letter);
            }
        }
        *self.outbox.lock() = outbox;
        self.inboxes = Inboxes::default();
        letters(table, Tray::INBOX, Unbounded)
            .flatten()
            .for_each(|(_, number, letter)| self.inboxes.push(number, &letter));
        self.marks = Marks::of(table.all_items(MARKS).flatten().collect::<Vec<_>>().iter());
        // With files, the first release finds the time.
        self.next_delayed = Some(UnixMillis(0));
        if !table.read().has_items_in_files(Tray::DELAYED) {
            self.find_next_delayed(table);
        }
        if self.backlog(table).is_used {
            self.quorum.want();
            (self.is_active, self.has_changed) = (true, true);
        }
    }

    pub(super) fn find_next_delayed(&mut self, table: &Table) {
        let first = self.delayed(table).next();
        self.next_delayed = match first {
            Some(Ok((Tray::Delayed(due), ..))) => Some(due),
            // The next release reads again.
            Some(Err(_)) => Some(self.next_delayed.unwrap_or(UnixMillis(0))),
            _ => None,
        };
    }

    /// The delayed letters. The scan begins at the first one, after the deletions of all that were released.
    pub(super) fn delayed(
        &self,
        table: &Table,
    ) -> impl Iterator<Item = Result<(Tray, Number, Bytes), TableError>> + use<> {
        letters(table, Tray::DELAYED, Included(&self.next_delayed.map_or(0, |due| due.0).to_be_bytes()))
    }

    /// As [`LockedLog::finish`], for an entry that also moves letters. `changes` must have room for them. Letters that leave an
    /// inbox belong to `receiver`.
    pub(super) fn log(
        &mut self,
        log: &mut LockedLog<'_>,
        request: Option<(Delivery, Reply)>,
        (mut changes, record): (Changes, Option<&EntityRecord>),
        (moves, receiver): (Moves, &str),
    ) -> Result<(), CallError> {
        let first = Number::first_at(log.next_position());
        for change in moves.changes(first) {
            changes.push(log.kind(), change).expect("the entry has room for its letters");
        }
        log.finish(request, changes, record)?;
        (self.lag, self.is_active, self.has_changed) = (log.lag(), true, true);
        self.marks.extend(&moves.marks);
        for (_, number) in moves.removed.iter().filter(|(tray, _)| *tray == Tray::Inbox) {
            self.inboxes.remove(receiver, *number);
        }
        for (nth, (tray, letter)) in moves.added.into_iter().enumerate() {
            match tray {
                Tray::Outbox(target) => {
                    self.outbox.lock().push(target, first.plus(nth), letter);
                    self.quorum.want();
                }
                Tray::Inbox => self.inboxes.push(first.plus(nth), &letter),
                Tray::Delayed(due) => {
                    self.next_delayed = Some(self.next_delayed.map_or(due, |next| next.min(due)));
                }
                Tray::Dead => {}
            }
        }
        Ok(())
    }

    pub(super) fn backlog(&self, table: &Table) -> Backlog {
        let outbox = self.outbox.lock();
        let inboxes = &self.inboxes;
        let (sent, sent_len) = outbox.size();
        let (accepted, accepted_len) = inboxes.size();
        let reader = table.read();
        let [delayed, dead] = [Tray::DELAYED, Tray::DEAD].map(|tray| reader.letter_count(tray) as u64);
        let is_delaying_full = reader.letters_len(Tray::DELAYED) >= DELAYED_LEN_MAX;
        drop(reader);
        let has_any = |tray| table.all_items(tray).next().is_some();
        let has_letters =
            self.next_delayed.is_some() || dead > 0 || [Tray::OUTBOX, Tray::INBOX].into_iter().any(has_any);
        Backlog {
            waiting: (sent + accepted) as u64,
            waiting_len: (sent_len + accepted_len) as u64,
            oldest: outbox.oldest().into_iter().chain(inboxes.oldest()).min(),
            failing: inboxes.failing().count() as u64,
            full: (outbox.full_count() + inboxes.full().len() + usize::from(is_delaying_full)) as u64,
            delayed,
            dead,
            is_used: has_letters || self.marks.has_sent || !self.marks.accepted.is_empty(),
        }
    }

    /// Updates the node's figures.
    pub(super) fn report(&mut self, table: &Table) {
        self.has_changed = false;
        self.reports.0.backlogs.report(self.reports.1, self.backlog(table));
    }
}

impl Drop for Mail {
    fn drop(&mut self) {
        self.reports.0.backlogs.remove(self.reports.1);
    }
}

/// The letters in one collection from this key on, in order. Only delayed and dead ones can be in files, and fail.
pub(super) fn letters(
    table: &Table,
    collection: CollectionId,
    start: Bound<&[u8]>,
) -> impl Iterator<Item = Result<(Tray, Number, Bytes), TableError>> + Send + use<> {
    let letter = move |row: Row| {
        let (tray, number) = Tray::of_key(collection, row.key())?;
        let value_at = row.as_bytes().len() - row.value().len();
        Some((tray, number, Bytes::from_owner(row).slice(value_at..)))
    };
    table.items(collection, (start, Unbounded), false).filter_map(move |row| row.map(letter).transpose())
}
