//! Gives accepted letters to their entities.

use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::Instant;
use tumen_core::UnixMillis;
use tumen_core::entities::messages::{DelayedShares, Letter};
use tumen_core::entities::split_id;

use super::EntityHost;
use super::stopping::Phase;
use crate::entities::effects::runner::Effects;
use crate::entities::handlers::activations::{ActivationPlace, Cause, InboxLetter};
use crate::entities::handlers::batch::BATCH_LEN;
use crate::entities::handlers::concurrency::Work;
use crate::entities::kind::Trigger;
use crate::entities::messages::delayed::DelayedCount;
use crate::entities::messages::outbox::Couriers;
use crate::entities::messages::retries;
use crate::entities::messages::retries::Verdict;
use crate::entities::partition::oversight::Ending;
use crate::entities::partition::suspects::HELD_CHECK_EVERY;

/// Number of letters that begin before the worker handles messages again, besides those that it has just accepted.
pub(super) const LETTERS_AT_ONCE: usize = 256;
/// Time after which no further letter begins in one event. Handlers that compute would keep calls in the mailbox.
const LETTERS_FOR: Duration = Duration::from_millis(20);

impl EntityHost {
    /// Logs what letters need at the end of an event.
    pub(super) fn move_letters(&mut self) {
        // A restore may write further letters for as long as it blocks calls.
        if self.mail.is_stale() && !self.partition.lease_guard.restore_pause().blocks_calls() {
            self.reload_mail();
        }
        if !self.may_begin_letters() {
            // Otherwise only an entry with letters measures the lag, and the lag may be what prevents one.
            self.mail.measure_lag(&self.partition);
        }

        // Letters are accepted before any begins, so that their handlers share this event's flush.
        self.letters_left += self.arrivals.accept(&self.partition, &mut self.mail, &self.cuts);
        self.couriers.take_receipts(&self.partition, &mut self.mail, &self.alarm);
        self.couriers.delete_confirmed(&self.partition, &mut self.mail);

        self.delayed_count.advance(self.partition.records.table(), &mut self.mail, &self.alarm);
        if self.may_begin_letters()
            && let Some(now) = self.mail.fetch_delayed(&self.partition, &self.reads)
        {
            self.release_delayed(now);
        }
        self.begin_ready_letters();
        self.letters_left = LETTERS_AT_ONCE;

        // An effect that began during a stop would be cut off.
        let may_begin = self.phase == Phase::Serving && self.may_begin_letters();
        self.effects.begin(&self.partition, &mut self.mail, &self.suspects, &mut self.alarm, may_begin);
        // This follows `begin`, because a new attempt neither runs nor wakes the worker before its first poll.
        self.effects.advance(&self.partition, &mut self.mail, &mut self.alarm);
    }

    pub(super) fn release_delayed(&mut self, until: UnixMillis) {
        if self.may_begin_letters() && !self.mail.release_until(&self.partition, until) {
            self.schedule.pause(self.partition.now.instant);
        }
    }

    /// Sends what a write quorum has. Returns the time at which a letter may begin.
    pub(super) fn send_letters(&mut self) -> Option<Instant> {
        let now = self.partition.now.instant;
        // This comes before the couriers, which begin the wait for the quorum.
        let waits = self.waits.send_answers(&mut self.mail, now);
        self.alarm.set(waits);

        let is_waiting_for_log = self.may_begin_timers() && !self.mail.is_ready();
        let couriers =
            self.couriers.send(&self.partition, &mut self.mail, &mut self.alarm, is_waiting_for_log);
        self.alarm
            .set([couriers, self.watches.expire(now), self.cuts.expire(now)].into_iter().flatten().min());
        if is_waiting_for_log {
            return None;
        }
        if self.phase == Phase::Serving && self.effects.are_due() {
            return Some(now);
        }
        self.mail.next_at(&self.partition)
    }

    /// Reads the letters from the table again. Receipts for the batches under way are ignored, and running effects are dropped.
    pub(super) fn reload_mail(&mut self) {
        self.couriers = Couriers::default();
        self.delayed_count = DelayedCount::new(self.partition.records.table());
        *self.mail.shared.delayed() = DelayedShares::default();
        self.mail.reload(self.partition.records.table());
        self.effects = Effects::new(&self.mail);
    }

    pub(super) fn may_begin_letters(&self) -> bool {
        self.mail.is_ready() && self.may_begin_timers()
    }

    /// Begins the handler of a free entity's next letter, if it has one that may begin.
    pub(super) fn begin_letter(&mut self, place: ActivationPlace) -> bool {
        let activation = &self.active[place];
        let Some(InboxLetter { number, bytes }) = self.mail.next_of(&activation.id) else { return false };
        if self.letters_left == 0 || activation.stop.is_some() || !self.may_begin_letters() {
            self.mail.inboxes.defer(&activation.id);
            return false;
        }
        let Some(letter) = Letter::decode(&bytes) else { return false };
        if self.suspects.holds_letter(&letter) {
            self.mail.inboxes.pause(letter.to, self.partition.now.mail + HELD_CHECK_EVERY);
            return false;
        }
        let trigger = match letter.is_returned() {
            true => Trigger::Returned(bytes.clone()),
            false => Trigger::Message(letter.message, bytes.slice_ref(letter.body)),
        };
        self.letters_left -= 1;
        self.begin(place, Cause::Letter(Box::new(InboxLetter { number, bytes })), trigger);
        if self.partition.now.instant.elapsed() > LETTERS_FOR {
            self.letters_left = 0;
        }
        true
    }

    /// Begins the letters of entities that no ending handler will look at.
    pub(super) fn begin_ready_letters(&mut self) {
        self.mail.inboxes.handle_time(self.partition.now.mail);
        // The loop needs a bound, because a deferred entity is ready again at once.
        for nth in 1..=self.letters_left {
            if self.letters_left == 0 || !self.may_begin_letters() {
                break;
            }
            if nth % BATCH_LEN == 1 {
                self.warm_up(self.mail.inboxes.ready().take(BATCH_LEN).map(str::as_bytes));
            }

            let Some(id) = self.mail.inboxes.take_ready() else { break };
            let Some(letter) = self.mail.next_of(&id) else { continue };
            let (kind, _) = split_id(&id).unwrap_or_default();
            // This comes before the activation, which may read a file.
            let known = self.partition.records.kinds().get(kind);
            if known.is_ok_and(|kind| self.lanes.park_if_full(kind.name, Work::Letter, &id)) {
                continue;
            }

            match self.activate(&id, kind) {
                Ok(place) => self.advance(place, true),
                Err(why) => {
                    let verdict = Verdict::of(&why, Ending::Refused, Duration::ZERO);
                    let moves = retries::judge(&self.partition, &mut self.mail, &letter, verdict);
                    if moves.is_some_and(|moves| self.mail.log_moves(&self.partition, moves, &id).is_ok()) {
                        self.mail.inboxes.defer(&id);
                    }
                }
            }

            if nth % BATCH_LEN == 0 {
                self.run_batch();
            }
        }

        self.run_batch();
    }

    /// Counts a letter that its handler has taken or rejected.
    pub(super) fn count_delivered(&self, place: ActivationPlace, is_rejected: bool) {
        let counters = &self.active[place].kind.counters;
        counters.delivered.fetch_add(1, Ordering::Relaxed);
        if is_rejected {
            counters.rejected.fetch_add(1, Ordering::Relaxed);
        }
    }
}
