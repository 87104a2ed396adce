//! Carries letters to their partitions: releases those that are due, sends batches, and deletes what was confirmed.
//! [`Outbox`](tumen_core::entities::mail::Outbox) decides what to send.

use std::collections::BTreeMap;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use tokio::time::Instant;
use tumen_core::entities::mail::requests::{Batch, DELIVER, Receipt, stamp};
use tumen_core::entities::mail::{Letter, Marks, Moves, Number, Sent, Tray};
use tumen_core::partitions::identity::LogPosition;
use tumen_core::partitions::refusal::Refusal;
use tumen_core::partitions::request::{CallError, Reply};
use tumen_core::{Moment, PartitionId, UnixMillis};

use super::letters::LETTERS_AT_ONCE;
use super::{EntityHost, SLEEP_MAX};
use crate::alarm::LEASE_CHECK_EVERY;
use crate::codec;
use crate::entities::store::{encode_reply, malformed};
use crate::partitions::Router;
use crate::partitions::router::CallOptions;

/// Number of letters that one entry moves, without its last batch.
pub(super) const MOVED_AT_ONCE: usize = 1024;
/// Their length without the last letter or batch, in bytes.
pub(super) const MOVED_LEN: usize = 1 << 20;
/// Time for which the rows of confirmed letters may stay, so that one entry deletes many.
const DELETE_WITHIN: Duration = Duration::from_millis(100);
/// Minimum interval between two updates of the node's figures.
const REPORT_EVERY: Duration = Duration::from_millis(250);

/// The batches under way, and what follows from their receipts.
#[derive(Default)]
pub(super) struct Couriers {
    under_way: FuturesUnordered<BoxFuture<'static, (u32, Option<Receipt>)>>,
    /// Letters whose rows are still to be deleted.
    confirmed: Vec<(Tray, Number)>,
    /// [`Marks::confirmed`] with these letters, for the partitions that have sent this worker a receipt.
    counts: BTreeMap<u32, u64>,
    delete_at: Option<Instant>,
    report_at: Option<Instant>,
    /// True while a reader thread fetches the delayed letters that are due.
    is_reading_delayed: bool,
}

impl Couriers {
    /// Number of all letters that a partition has confirmed.
    fn count_of(&self, target: u32, logged: &Marks) -> u64 {
        self.counts.get(&target).or_else(|| logged.confirmed.get(&target)).copied().unwrap_or(0)
    }
}

impl EntityHost {
    /// Logs what letters need at the end of an event.
    pub(super) fn move_letters(&mut self) {
        if self.is_mail_stale && !self.services.lease_guard.restore_pause().blocks_calls() {
            self.reload_mail();
        }
        if !self.may_begin_letters() {
            self.mail.lag = self.services.log.lock(self.now.1).lag();
        }
        self.accept_arrived();
        self.take_receipts();
        self.delete_confirmed();
        self.release_delayed();
        self.begin_ready_letters();
        self.letters_left = LETTERS_AT_ONCE;
    }

    /// Reads the letters from the table again. Receipts for the batches under way are ignored.
    pub(super) fn reload_mail(&mut self) {
        (self.couriers, self.is_mail_stale) = (Couriers::default(), false);
        self.mail.load(self.records.table());
        self.mail.has_changed = true;
    }

    /// Sends what a write quorum has. Returns the next time at which letters need the worker, and the next one at which they do
    /// only if timers may run.
    pub(super) fn send_letters(&mut self) -> [Option<Instant>; 2] {
        let now = self.now.0;
        let fence = self.services.slot.fence();
        let is_waiting_for_log = self.may_begin_timers() && !self.may_begin_letters();
        if is_waiting_for_log {
            self.mail.quorum.want();
        }
        let reached =
            self.mail.quorum.poll(&self.services.log, &self.services.lease_guard, &mut self.alarm.context());
        let pause = self.services.lease_guard.restore_pause();
        let stamp = stamp(fence.generation, pause.version());
        let has_lease = self.services.lease_guard.is_open_at(self.now.1);
        let may_send = !pause.blocks_calls() && !self.is_mail_stale && has_lease;
        let mut outbox = self.mail.outbox.lock();
        if let Some(reached) = reached {
            outbox.handle_replicated(Number::first_at(LogPosition::new(fence.epoch, reached + 1)));
        }
        for (target, letters) in if may_send { outbox.take_batches(self.mail_now) } else { Vec::new() } {
            let batch = Batch { source: fence.partition.index, stamp, letters };
            let earlier =
                self.services.log.counts_letters().then(|| self.couriers.count_of(target, &self.mail.marks));
            self.couriers.under_way.push(Box::pin(carry(
                self.services.router.clone(),
                target,
                batch,
                earlier,
            )));
        }
        let has_unsent = !may_send && outbox.size().0 > 0;
        drop(outbox);
        // This sends the new batches. A receipt that arrives here may leave letters behind.
        let has_receipts = self.take_receipts();
        if self.mail.has_changed && self.couriers.report_at.is_none_or(|at| at <= now) {
            self.mail.report(self.records.table());
            self.couriers.report_at = Some(now + REPORT_EVERY);
        }
        let instant = |at: Moment| now + at.since(self.mail_now);
        let lanes = self.mail.outbox.lock().next_at().filter(|_| may_send).map(instant);
        let is_blocked = has_unsent || self.mail.quorum.is_refused() || self.is_mail_stale;
        if is_blocked && !has_lease {
            self.alarm.set_for_upkeep(LEASE_CHECK_EVERY);
        }
        let always = [
            lanes,
            self.couriers.delete_at,
            self.couriers.report_at.filter(|_| self.mail.has_changed),
            (is_blocked && has_lease).then_some(now + LEASE_CHECK_EVERY),
            (has_receipts || is_waiting_for_log && reached.is_some()).then_some(now),
        ];
        let until =
            |due: UnixMillis| Duration::from_millis(due.0.saturating_sub(self.unix().0)).min(SLEEP_MAX);
        let with_timers = [
            self.mail.inboxes.has_ready().then_some(now),
            self.mail.inboxes.next_at().map(instant),
            self.mail.next_delayed.filter(|_| !self.couriers.is_reading_delayed).map(|due| now + until(due)),
        ];
        [
            always.into_iter().flatten().min(),
            with_timers.into_iter().flatten().min().filter(|_| !is_waiting_for_log),
        ]
    }

    /// Returns whether a batch has ended.
    fn take_receipts(&mut self) -> bool {
        let couriers = &mut self.couriers;
        let mut has_ended = false;
        while let Poll::Ready(Some((target, receipt))) =
            couriers.under_way.poll_next_unpin(&mut self.alarm.context())
        {
            let confirmed = self.mail.outbox.lock().handle_receipt(self.mail_now, target, receipt);
            let count = couriers.count_of(target, &self.mail.marks) + confirmed.len() as u64;
            couriers.counts.insert(target, count);
            couriers.confirmed.extend(confirmed);
            (has_ended, self.mail.has_changed) = (true, true);
        }
        if !couriers.confirmed.is_empty() {
            couriers.delete_at.get_or_insert(self.now.0 + DELETE_WITHIN);
        }
        has_ended
    }

    fn delete_confirmed(&mut self) {
        let is_due = self.couriers.delete_at.take_if(|at| *at <= self.now.0).is_some();
        while self.couriers.confirmed.len() >= if is_due { 1 } else { MOVED_AT_ONCE } {
            // The oldest go first, so that the next primary finds a count and exactly the letters that follow it.
            let count = self.couriers.confirmed.len().min(MOVED_AT_ONCE);
            let removed = &self.couriers.confirmed[..count];
            let mut marks = Marks { has_sent: !self.mail.marks.has_sent, ..Marks::default() };
            for (tray, _) in removed {
                if let Tray::Outbox(target) = tray {
                    let logged = || self.mail.marks.confirmed.get(target).copied().unwrap_or(0);
                    *marks.confirmed.entry(*target).or_insert_with(logged) += 1;
                }
            }
            let moves = Moves { removed: removed.into(), marks, ..Moves::default() };
            if self.log_moves(None, moves, "").is_err() {
                return;
            }
            self.couriers.confirmed.drain(..count);
        }
    }

    /// Answers a request for the counts of the sent letters.
    pub(super) fn count_sent(&self, body: &[u8]) -> Reply {
        let marks: BTreeMap<u32, Number> = codec::decode_body(body).map_err(|_| malformed())?;
        let outbox = self.mail.outbox.lock();
        let sent = |target: &u32| {
            let covered = marks.get(target).map_or(0, |mark| outbox.count_up_to(*target, *mark)) as u64;
            (*target, Sent { confirmed: self.couriers.count_of(*target, &self.mail.marks), covered })
        };
        let targets = marks.keys().chain(self.mail.marks.confirmed.keys()).chain(self.couriers.counts.keys());
        encode_reply(&targets.map(sent).collect::<BTreeMap<_, _>>())
    }

    /// Moves delayed letters that are due into the outbox.
    fn release_delayed(&mut self) {
        let Some(now) = self.mail.next_delayed.map(|_| self.unix()) else { return };
        if self.mail.next_delayed > Some(now) || self.couriers.is_reading_delayed || !self.may_begin_letters()
        {
            return;
        }
        if !self.records.read().has_items_in_files(Tray::DELAYED) {
            return self.release_until(now);
        }
        // This reads as far as the release will, which then finds the blocks in memory.
        let letters = self.mail.delayed(self.records.table());
        let mut len = 0;
        let is_released = move |(tray, _, bytes): &(Tray, Number, Bytes)| {
            let fits = len < MOVED_LEN;
            len += bytes.len();
            fits && !matches!(tray, Tray::Delayed(due) if *due > now)
        };
        self.couriers.is_reading_delayed = true;
        self.read_then(
            move |_| letters.map_while(Result::ok).take(MOVED_AT_ONCE + 1).take_while(is_released).count(),
            move |host, _| {
                if std::mem::take(&mut host.couriers.is_reading_delayed) && host.may_begin_letters() {
                    host.release_until(now);
                }
            },
        );
    }

    fn release_until(&mut self, now: UnixMillis) {
        let mut moves = Moves::default();
        let mut len = 0;
        for letter in self.mail.delayed(self.records.table()).take(MOVED_AT_ONCE) {
            let Ok((tray, number, bytes)) = letter else {
                self.paused_until = self.now.0 + LEASE_CHECK_EVERY;
                break;
            };
            if len >= MOVED_LEN || matches!(tray, Tray::Delayed(due) if due > now) {
                break;
            }
            len += bytes.len();
            moves.removed.push((tray, number));
            moves.added.extend(Letter::decode(&bytes).map(|letter| match self.outbox_for(&letter) {
                Ok(outbox) => (outbox, bytes.clone()),
                // A backup was restored into a cluster whose partitioner doesn't accept the key.
                Err(cause) => (Tray::Dead, Letter { cause: &cause, ..letter }.encode()),
            }));
        }
        if !moves.removed.is_empty() && self.log_moves(None, moves, "").is_err() {
            self.paused_until = self.now.0 + LEASE_CHECK_EVERY;
        }
        self.mail.find_next_delayed(self.records.table());
    }
}

/// Sends a batch to the primary of its target, and returns the receipt. `earlier` is the number of letters before it.
async fn carry(router: Router, target: u32, batch: Batch, earlier: Option<u64>) -> (u32, Option<Receipt>) {
    let source = PartitionId::user(batch.source);
    let partition = PartitionId::user(target);
    let body = earlier.map_or_else(|| encode_reply(&batch), |earlier| encode_reply(&(&batch, earlier)));
    let reply = match body {
        Ok(body) => router.call_partition(partition, DELIVER, body, CallOptions::default()).await,
        Err(why) => Err(why),
    };
    match &reply {
        Ok(_) => {}
        Err(CallError::Rejected(error)) if Refusal::parse(error) != Some(Refusal::NodeFull) => {
            tracing::warn!(%source, %partition, error, "partition refuses sent messages, they are offered again later");
        }
        Err(error) => tracing::debug!(%source, %partition, %error, "sent messages not confirmed, retrying"),
    }
    (target, reply.ok().and_then(|reply| codec::decode_body(&reply).ok()))
}
