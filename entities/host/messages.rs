//! Delivers the sent messages in a partition's inboxes to their entities.

use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::Instant;
use tumen_core::UnixMillis;
use tumen_core::entities::messages::DurableMessage;
use tumen_core::entities::messages::requests::RESUME_SCHEDULE;
use tumen_core::entities::split_id;

use super::EntityHost;
use super::MESSAGES_PER_EVENT;
use super::stopping::Phase;
use crate::decisions::delayed::DelayedShares;
use crate::effects::runner::Effects;
use crate::handlers::activations::Cause;
use crate::handlers::batch::BATCH_LEN;
use crate::handlers::concurrency::Work;
use crate::kind::Trigger;
use crate::messages::delayed::DelayedCount;
use crate::messages::outbox::OutboxSender;
use crate::messages::retries;
use crate::messages::retries::Verdict;
use crate::messages::store::InboxMessage;
use crate::partition::oversight::HandlerOutcome;
use crate::partition::slot::ActivationSlot;
use crate::partition::suspects::HELD_CHECK_EVERY;

/// After this time, no further sent message starts in the same event. CPU-bound handlers would otherwise keep calls
/// waiting in the mailbox.
const MESSAGES_BEGIN_FOR: Duration = Duration::from_millis(20);

impl EntityHost {
    /// Logs the pending changes to inboxes and outboxes at the end of an event.
    pub(super) fn move_messages(&mut self) {
        // Don't reload while a restore blocks calls, because the restore may still write more messages.
        if self.messages.is_stale() && !self.partition.lease_guard.restore_pause().blocks_calls() {
            self.reload_messages();
        }
        if !self.may_begin_messages() {
            // Measure the replication lag explicitly. Otherwise only logging a message would measure it, and the lag
            // may be what prevents that.
            self.messages.measure_lag(&self.partition);
        }

        // Accept all messages before starting any, so that their handlers share this event's flush.
        self.messages_left += self.inbox_writer.accept(&self.partition, &mut self.messages);
        self.outbox_sender.take_receipts(&self.partition, &mut self.messages, &self.alarm);
        self.outbox_sender.delete_confirmed(&self.partition, &mut self.messages);

        self.delayed_count.advance(self.partition.records.table(), &mut self.messages, &self.alarm);
        if self.may_begin_messages()
            && let Some(now) = self.messages.fetch_delayed(&self.partition, &self.reads)
        {
            self.release_delayed(now);
        }
        self.begin_ready_messages();
        self.messages_left = MESSAGES_PER_EVENT;
        self.messages.diverged.advance(&self.reads);

        // An effect that started during a stop would be aborted.
        let may_begin = self.phase == Phase::Serving && self.may_begin_messages();
        self.effects.begin(&self.partition, &mut self.messages, &self.suspects, &mut self.alarm, may_begin);
        // This follows `begin`, because a new attempt neither runs nor wakes the worker before its first poll.
        self.effects.advance(&self.partition, &mut self.messages, &mut self.alarm);
    }

    pub(super) fn release_delayed(&mut self, until: UnixMillis) {
        if self.may_begin_messages() && !self.messages.release_until(&self.partition, until) {
            self.schedule.pause(self.partition.now.instant);
        }
    }

    /// Sends the messages that a write quorum has logged. Returns when the next message may start.
    pub(super) fn send_durable_messages(&mut self) -> Option<Instant> {
        let now = self.partition.now.instant;
        // This comes before the outbox sender, which starts the wait for the quorum.
        let waits = self.waits.send_responses(&mut self.messages, now);
        self.alarm.set(waits);

        let is_waiting_for_log = self.may_begin_work() && !self.messages.is_ready();
        let outbox_sender =
            self.outbox_sender.send(&self.partition, &mut self.messages, &mut self.alarm, is_waiting_for_log);
        self.alarm.set([outbox_sender, self.watches.expire(now)].into_iter().flatten().min());
        if is_waiting_for_log {
            return None;
        }
        if self.phase == Phase::Serving && self.effects.are_due() {
            return Some(now);
        }
        self.messages.next_at(&self.partition)
    }

    /// Reloads the sent messages from the table. Receipts for batches in flight are ignored, and running effects are
    /// dropped.
    pub(super) fn reload_messages(&mut self) {
        self.outbox_sender = OutboxSender::default();
        self.delayed_count = DelayedCount::new(self.partition.records.table());
        *self.messages.shared.delayed() = DelayedShares::default();
        self.messages.reload(self.partition.records.table());
        self.effects = Effects::new(&self.messages);
    }

    pub(super) fn may_begin_messages(&self) -> bool {
        self.messages.is_ready() && self.may_begin_work()
    }

    /// Starts the handler for a free entity's next sent message, if there is one that may start.
    pub(super) fn begin_durable_message(&mut self, slot: ActivationSlot) -> bool {
        let activation = &self.active[slot];
        let Some(InboxMessage { number, bytes }) = self.messages.next_of(&activation.id) else {
            return false;
        };
        if self.messages_left == 0 || activation.stop.is_some() || !self.may_begin_messages() {
            self.messages.inboxes.defer(&activation.id);
            return false;
        }
        let Some(message) = DurableMessage::decode(&bytes) else { return false };
        if message.message == RESUME_SCHEDULE {
            self.resume_reminder(slot, number, &message);
            return false;
        }
        if self.suspects.holds_message(&message) {
            self.messages.inboxes.pause(message.to, self.partition.now.messages + HELD_CHECK_EVERY);
            return false;
        }
        let trigger = match message.is_returned() {
            true => Trigger::Returned(bytes.clone()),
            false => Trigger::Message(message.message, bytes.slice_ref(message.body)),
        };
        self.messages_left -= 1;
        self.begin(slot, Cause::SentMessage(Box::new(InboxMessage { number, bytes })), trigger);
        if self.partition.now.instant.elapsed() > MESSAGES_BEGIN_FOR {
            self.messages_left = 0;
        }
        true
    }

    /// Starts sent messages for idle entities. A busy entity picks up its next message when its handler finishes.
    pub(super) fn begin_ready_messages(&mut self) {
        self.messages.inboxes.handle_time(self.partition.now.messages);
        // The loop needs a bound, because a deferred entity is ready again immediately.
        for nth in 1..=self.messages_left {
            if self.messages_left == 0 || !self.may_begin_messages() {
                break;
            }
            if nth % BATCH_LEN == 1 {
                self.warm_up(self.messages.inboxes.ready().take(BATCH_LEN).map(str::as_bytes));
            }

            let Some(id) = self.messages.inboxes.take_ready() else { break };
            let Some(message) = self.messages.next_of(&id) else { continue };
            let (kind, _) = split_id(&id).unwrap_or_default();
            // This comes before the activation, which may read a file.
            let known = self.partition.records.kinds().get(kind);
            if known.is_ok_and(|kind| self.lanes.park_if_full(kind.name, Work::SentMessage, &id)) {
                continue;
            }

            match self.activate(&id, kind) {
                Ok(slot) => self.advance(slot, true),
                Err(err) => {
                    let verdict = Verdict::of(&err, HandlerOutcome::Denied, Duration::ZERO);
                    let moves = retries::judge(&self.partition, &mut self.messages, &message, verdict);
                    if moves.is_some_and(|moves| self.messages.log_moves(&self.partition, moves, &id).is_ok())
                    {
                        self.messages.inboxes.defer(&id);
                    }
                }
            }

            if nth % BATCH_LEN == 0 {
                self.run_batch();
            }
        }

        self.run_batch();
    }

    /// Counts a sent message that its handler has consumed or rejected.
    pub(super) fn count_delivered(&self, slot: ActivationSlot, is_rejected: bool) {
        let counters = &self.active[slot].kind.counters;
        counters.delivered.fetch_add(1, Ordering::Relaxed);
        if is_rejected {
            counters.rejected.fetch_add(1, Ordering::Relaxed);
        }
    }
}
