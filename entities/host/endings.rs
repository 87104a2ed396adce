//! Turns the result of an entity's handler into a log entry. `batches` then appends the entries of a whole batch to the
//! log.

use std::sync::atomic::Ordering;

use bytes::Bytes;
use tumen_actors::calls::delivery::turns::Turn;
use tumen_actors::supervision::{WorkOutcome, WorkRun, text_of};
use tumen_core::entities::messages::{DurableMessage, MessageLocation, Moves};
use tumen_core::partitions::entry::Changes;
use tumen_core::partitions::reject_reason::RejectReason;
use tumen_core::partitions::request::{CallError, Reply};
use tumen_core::supervision::{ActorName, Work};

use super::EntityHost;
use crate::handlers::activations::Cause;
use crate::handlers::batch::{Ended, EndedCall};
use crate::handlers::object::Object;
use crate::handlers::run::{HandlerResult, Update};
use crate::messages::retries;
use crate::messages::retries::Verdict;
use crate::messages::store::InboxMessage;
use crate::partition::oversight::HandlerOutcome;
use crate::partition::slot::ActivationSlot;
use crate::projections::writes::Additions;

impl EntityHost {
    /// Prepares the log entry of a handler. The steps fill in one [`Ended`] in place, because it is large.
    pub(crate) fn handle_ended(&mut self, slot: ActivationSlot, result: HandlerResult, allows_timers: bool) {
        let HandlerResult { mut reply, update, entity, mut outcome, outside, attempt } = result;
        if let Some(Cause::Call(delivery)) = &mut self.active[slot].running {
            delivery.outside = outside;
        }
        if outcome == HandlerOutcome::Abandoned {
            return self.handle_abandoned(slot, reply, entity);
        }

        let mut ended = Ended {
            slot,
            request: None,
            changes: Changes::default(),
            record: None,
            moves: None,
            entity,
            has_failed: reply.is_err(),
            rejection: None,
            attempt,
            cancelled_keys: None,
            is_rejected_for_good: false,
            allows_timers,
        };
        // `NotReady` is not a failure: a stopping entity has rejected a stream, and the caller retries.
        if ended.has_failed && !matches!(reply, Err(CallError::NotReady)) {
            self.record_failure(&ended);
        }

        let message = match &self.active[slot].running {
            Some(Cause::SentMessage(message)) => Some((**message).clone()),
            _ => None,
        };
        // A sent message is removed from the inbox in the same entry as its handler's changes. Otherwise a failover
        // could deliver it twice (O8).
        let taken = if ended.has_failed { None } else { message.as_ref() };

        if let Some(update) = update {
            if let Err(err) = self.write_update(&mut ended, update, taken) {
                reply = Err(err.clone());
                outcome = HandlerOutcome::Denied;
                ended.rejection = Some(err);
            }
        } else {
            ended.moves = plan_moves(taken, Vec::new());
        }

        if !matches!(self.active[slot].running, Some(Cause::Call(_))) {
            self.record_work(slot, &reply, outcome);
        }
        match &message {
            Some(message) => self.conclude_message(&mut ended, message, &reply, outcome),
            None => self.conclude_call_or_timer(&mut ended, reply, outcome),
        }
        self.batch.push_ended(ended);
    }

    /// Counts a failed handler. If there is no entity object afterwards, checks whether the cause is an unreadable
    /// record.
    fn record_failure(&self, ended: &Ended) {
        let activation = &self.active[ended.slot];
        activation.kind.counters.failures.fetch_add(1, Ordering::Relaxed);
        if ended.entity.is_none() {
            self.partition.records.check_readable(activation.stored.as_ref());
        }
    }

    /// Counts the outcome of a handler that no caller waits for.
    fn record_work(&self, slot: ActivationSlot, reply: &Reply, ending: HandlerOutcome) {
        let activation = &self.active[slot];
        let outcome = match reply {
            Ok(_) => WorkOutcome::Succeeded,
            Err(err)
                if ending == HandlerOutcome::Rejected
                    || RejectReason::of(err) == Some(RejectReason::NoSuchEntity) =>
            {
                WorkOutcome::Rejected(text_of(err))
            }
            Err(err) => WorkOutcome::Failed(text_of(err)),
        };
        let record = |work, name: Option<&str>| {
            let run = WorkRun::of_entity(work, &activation.id, name.unwrap_or_default());
            self.partition.supervised.record_work(run, &outcome);
        };

        // The handler isn't logged yet, so the stored record and the checkpoint still contain the reminder or timer
        // that fired.
        match &activation.running {
            Some(Cause::SentMessage(message)) => {
                record(Work::Message, DurableMessage::decode(&message.bytes).map(|it| it.name));
            }
            Some(Cause::Reminder) => self.record_reminder_work(slot, &outcome),
            Some(Cause::Timer) => {
                record(Work::Timer, activation.timers.timers().as_ref().and_then(|it| it.name_of_next()));
            }
            _ => {}
        }
    }

    /// Writes the entity's record, items, index rows and sent messages into one entry. After an error, `ended` has none
    /// of them.
    #[inline]
    fn write_update(
        &mut self,
        ended: &mut Ended,
        update: Update,
        taken: Option<&InboxMessage>,
    ) -> Result<(), CallError> {
        let Update { record, mut items, sent_messages: messages, mut indexes } = update;
        let activation = &self.active[ended.slot];

        let mut moves = plan_moves(taken, messages);
        let cancelled_keys = self.plan_cancelled_runs(activation, &record, &mut moves);
        if self.projections.exist() {
            let entry = &mut Additions { items: &mut items, moves: moves.get_or_insert_default() };
            self.projections.handle_update(
                &self.partition,
                &self.messages,
                activation.stored.as_ref(),
                &record,
                entry,
            )?;
            moves.take_if(|moves| **moves == Moves::default());
        }

        self.indexes.complete(&self.partition, &activation.kind, activation.stored.as_ref(), &mut indexes);
        if let Some(indexes) = &mut indexes {
            self.indexes.handle_changes(indexes, &self.alarm);
        }

        let mut entry = self.batch.begin_entry(&self.partition.records);
        // Credit the space that the handled message frees. Otherwise a node that is full of messages could handle none
        // of them.
        if let Some(message) = taken {
            entry.count_deleted_message(message.bytes.len());
        }
        entry.replace_entity(activation.stored.as_ref(), &record)?;
        for items in items {
            let growth = items.growth();
            entry.write_items(items.into(), growth)?;
        }
        if let Some(indexes) = indexes {
            indexes.write(&mut entry)?;
        }

        if let Some(moves) = &moves {
            entry.reserve(moves.growth())?;
        }
        // The capacity check comes last, so that it covers the record, the items and the messages together.
        self.partition.check_capacity(&entry)?;

        ended.changes = entry.finish();
        ended.record = Some(record);
        ended.moves = moves;
        ended.cancelled_keys = cancelled_keys;
        Ok(())
    }

    /// If the handler of a sent message failed, decides what happens to the message. Counts the message as delivered if
    /// it was handled or rejected.
    #[inline]
    fn conclude_message(
        &mut self,
        ended: &mut Ended,
        message: &InboxMessage,
        reply: &Reply,
        outcome: HandlerOutcome,
    ) {
        let Err(err) = reply else { return self.count_delivered(ended.slot, false) };

        let rewritten =
            ended.attempt.as_ref().and_then(|attempt| message.with_attempts(&attempt.to_stored()));
        let message = rewritten.as_ref().unwrap_or(message);
        let verdict = Verdict::of(err, outcome, self.active[ended.slot].kind.retry_messages_for);
        let Some(moves) = retries::judge(&self.partition, &mut self.messages, message, verdict) else {
            ended.moves = rewritten.map(|InboxMessage { number, bytes }| {
                Box::new(Moves {
                    rewritten: vec![(MessageLocation::Inbox, number, bytes)],
                    ..Moves::default()
                })
            });
            return;
        };

        // A dead letter may be delivered again.
        ended.is_rejected_for_good =
            moves.added.iter().all(|(location, _)| *location != MessageLocation::Dead);
        ended.moves = Some(Box::new(moves));
        if outcome == HandlerOutcome::Rejected {
            self.count_delivered(ended.slot, true);
        }
    }

    /// Adds the reply of a call to its entry. Reminders, timers and hooks have no caller, so only their errors matter.
    #[inline]
    fn conclude_call_or_timer(&mut self, ended: &mut Ended, reply: Reply, outcome: HandlerOutcome) {
        let activation = &mut self.active[ended.slot];
        let call = activation.running.take_if(|cause| matches!(cause, Cause::Call(_)));

        if let Some(Cause::Call(mut delivery)) = call {
            let took = self.partition.now.instant - activation.used_at;
            let entity = activation.for_turn();
            let turn = Turn::new(&self.partition.supervised, activation.method).of_entity(&entity);
            delivery.is_rejected = matches!(outcome, HandlerOutcome::Denied | HandlerOutcome::Blocked);
            if outcome == HandlerOutcome::Denied && matches!(reply, Err(CallError::Overloaded)) {
                turn.handle_rejected_at_gate(&mut delivery);
            }
            turn.measure(&mut delivery, took);
            if let Some(attempt) = ended.attempt.as_ref().filter(|_| reply.is_err()) {
                delivery.record_failed(attempt);
            }

            if self.partition.now.instant > delivery.deadline {
                self.partition
                    .supervised
                    .actor_tracker()
                    .record_late_reply(&ActorName::entity(&activation.id));
            }
            ended.request = Some(EndedCall { delivery, reply });
            activation.running = Some(Cause::Logging);
            return;
        }

        let Err(err) = reply else { return };
        if matches!(activation.running, Some(Cause::Reminder)) {
            // `handle_logged` postpones the reminder.
            ended.rejection = Some(err);
        } else {
            tracing::warn!(entity = ?activation.id, error = %err, "timer or hook of an entity failed");
        }
    }

    /// Frees an entity without logging anything, so that the next primary runs the call, sent message or reminder
    /// again. `entity` is `Some` only if the handler never started.
    fn handle_abandoned(&mut self, slot: ActivationSlot, reply: Reply, entity: Option<Object>) {
        // Pause the schedule, because a reminder would still be due and would be abandoned again immediately.
        self.schedule.pause(self.partition.now.instant);
        self.active[slot].timers.abandon();

        if let Some(Cause::Call(delivery)) = self.active[slot].running.replace(Cause::Logging) {
            // Otherwise the client session would consider the request still running, and a retry in this epoch would
            // never start.
            self.partition.lock_log().abandon(&delivery);
            delivery.reply(reply);
        }

        self.batch.push_ended(Ended {
            slot,
            request: None,
            changes: Changes::default(),
            record: None,
            moves: None,
            entity,
            has_failed: true,
            rejection: None,
            attempt: None,
            cancelled_keys: None,
            is_rejected_for_good: false,
            allows_timers: false,
        });
    }
}

/// Returns the changes to inboxes and outboxes for a handler that consumed or sent messages, or `None` if it did
/// neither.
#[inline]
fn plan_moves(taken: Option<&InboxMessage>, added: Vec<(MessageLocation, Bytes)>) -> Option<Box<Moves>> {
    if taken.is_none() && added.is_empty() {
        return None;
    }
    let removed = taken.into_iter().map(|message| (MessageLocation::Inbox, message.number)).collect();
    Some(Box::new(Moves { removed, added, ..Moves::default() }))
}
