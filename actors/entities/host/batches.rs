//! Begins and logs handlers in batches, so that the replica is locked once before them and once after them.
//!
//! ```text
//!  `admitted` ─ lock: is it a repetition? ─▶ handlers ─▶ `ended` ─ lock: log changes and replies ─▶ what each entity does next
//!                                               └─ waits ─▶ `running` ─▶ `ended`
//! ```

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Poll;

use bytes::Buf;
use futures_util::FutureExt;
use tumen_core::call_chain::CallChain;
use tumen_core::entities::EntityRecord;
use tumen_core::entities::mail::{Fill, Letter, Moves, Tray};
use tumen_core::entities::requests::Envelope;
use tumen_core::partitions::entry::Changes;
use tumen_core::partitions::request::{CallError, Reply};
use tumen_core::supervision::ActorName;

use super::activations::{ActivationPlace, Cause};
use super::handler_batch::{Admitted, Ended, EndedCall, Running};
use super::lanes::{Lane, Work};
use super::verdicts::Verdict;
use super::{EntityHost, verdicts};
use crate::calls::delivery::Delivery;
use crate::crashes::Noting;
use crate::entities::busy_keys;
use crate::entities::handler::{HandlerResult, HandlerRun, Instance, Update};
use crate::entities::kind::{EntityScope, Trigger};
use crate::entities::oversight::{Ending, Oversight};
use crate::entities::post::Post;
use crate::entities::store::malformed;

impl EntityHost {
    /// Adds a call for a free entity to the batch, or answers it.
    pub(super) fn admit_call(&mut self, place: ActivationPlace, mut delivery: Delivery) {
        let has_room = !self.lanes.is_full(self.active[place].kind.name, Work::Call);
        let room = if has_room { Ok(()) } else { Err(CallError::Overloaded) };
        if let Err(refusal) = self.admit(&delivery).and(room) {
            if matches!(refusal, CallError::Overloaded | CallError::Timeout { .. }) {
                self.partition.watched.overseer().record_overload(&ActorName::entity(&self.active[place].id));
            }
            return delivery.reply(Err(refusal));
        }

        let mut body = delivery.take_body();
        let Some((message, start)) =
            Envelope::decode(&body).map(|it| (it.message, body.len() - it.body.len()))
        else {
            return delivery.reply(Err(malformed()));
        };
        body.advance(start);

        self.active[place].running = Some(Cause::Call(Box::new(delivery)));
        self.batch.admit(place, Trigger::Message(message, body));
    }

    /// Runs and logs handlers until all that are left wait.
    pub(super) fn run_batch(&mut self) {
        while self.batch.open(&self.partition.records) {
            let mut admitted = self.batch.take_admitted(&self.partition, &mut self.active);
            for Admitted { place, trigger } in admitted.drain(..) {
                match self.active[place].running.take() {
                    Some(cause) => self.begin(place, cause, trigger),
                    None => self.advance(place, true),
                }
            }

            // An entity stays busy until its entry is logged, because its next handler builds on that record.
            let mut logged = self.batch.log_ended(&self.partition, &self.active, &mut self.mail);
            // In place, because they are large.
            for ended in &mut logged {
                let place = ended.place;
                let allows_timers = ended.allows_timers;
                let has_succeeded = !ended.has_failed && ended.refusal.is_none();
                self.handle_logged(ended);
                // This needs the object, which `handle_logged` returns and the next handler takes again.
                self.settle_tasks(place, has_succeeded);
                self.advance(place, allows_timers);
            }

            logged.clear();
            self.batch.recycle(admitted, logged);
        }
    }

    /// Begins a handler of a free entity.
    pub(super) fn begin(&mut self, place: ActivationPlace, cause: Cause, trigger: Trigger) {
        let activation = &self.active[place];
        let kind = Arc::clone(&activation.kind);
        let stored = activation.stored.clone();
        let id = Arc::clone(&activation.id);

        let mut instance = self.take_instance(place, &cause);
        let callers = self.record_cause(place, &cause, &mut instance);

        let noting = if matches!(cause, Cause::Call(_)) { Noting::Sampled } else { Noting::Always };
        let is_letter = matches!(cause, Cause::Letter(_));
        let is_message = is_letter || matches!(cause, Cause::Call(_));
        // A letter may add to a fuller backlog than a call, so that backlogs can drain through each other.
        instance.scope().post.allowed = if is_letter { Fill::Full } else { Fill::Open };

        let lane = Lane { kind: kind.name, work: cause.work() };
        let activation = &mut self.active[place];
        activation.shares.begin(lane.work, self.partition.now.instant);
        // This comes before the first poll, because `handle_ended` reads the cause.
        activation.running = Some(cause);

        let runs_twice = self.partition.records.kinds().hosting.runs_twice;
        let noting = self.suspects.crashes().is_alert().then_some(noting);
        let oversight = Oversight { watched: self.partition.watched.clone(), kind, id, noting };
        let mut handler = HandlerRun { instance, stored, trigger, runs_twice }
            .run(Running { place, lane }, oversight, callers)
            .boxed();

        // Most handlers never wait, and so never enter the set of running ones.
        match handler.poll_unpin(&mut self.alarm.context()) {
            Poll::Ready((_, result)) => self.handle_ended(place, result, is_message),
            Poll::Pending => self.batch.push_running(&mut self.lanes, lane, handler),
        }
    }

    /// Takes the object of an entity, or collects what is needed to load it.
    #[inline]
    fn take_instance(&mut self, place: ActivationPlace, cause: &Cause) -> Instance {
        let activation = &mut self.active[place];
        // This comes before the object is taken, because a rollback restores the object's timers from it.
        activation.timers.begin(activation.entity.as_deref(), matches!(cause, Cause::Timer));

        match activation.entity.take() {
            Some(entity) => Instance::Live(entity),
            None => Instance::NotLoaded(Box::new(EntityScope {
                id: Arc::clone(&activation.id),
                fence: self.partition.slot.fence(),
                clock: self.partition.lease_guard.clock(),
                log: self.partition.log.clone(),
                table: self.partition.records.table().clone(),
                reminders: activation.stored.as_ref().map(EntityRecord::reminders).unwrap_or_default(),
                is_deleted: false,
                former_timers: activation.timers.timers(),
                has_handler_begun: false,
                has_rejected: false,
                post: Post::new(self.mail.shared.clone()),
                stop_signal: self.stop_signal.clone(),
                spawner: activation.spawner(),
                index_values: None,
            })),
        }
    }

    /// Counts the cause of a handler, and records it in the entity. Returns the call chain of the handler.
    #[inline]
    fn record_cause(&mut self, place: ActivationPlace, cause: &Cause, instance: &mut Instance) -> CallChain {
        let activation = &mut self.active[place];
        let mut callers = CallChain::EMPTY;
        match cause {
            Cause::Call(delivery) => {
                activation.kind.counters.calls.fetch_add(1, Ordering::Relaxed);
                callers = delivery.callers.clone();
                activation.used_at = self.partition.now.instant;
            }
            Cause::Letter(letter) => {
                busy_keys::sample_letter(&activation.kind, &activation.id, self.partition.now.instant);
                if let Some(trace) = Letter::decode(&letter.bytes).and_then(|letter| letter.trace_context()) {
                    callers = callers.with_trace(trace);
                }
                activation.used_at = self.partition.now.instant;
            }
            Cause::Reminder => {
                activation.kind.counters.reminders.fetch_add(1, Ordering::Relaxed);
                // This comes before the handler, which may set a reminder with the same name.
                instance.scope().reminders.handle_fired(self.partition.unix());
            }
            Cause::Loading | Cause::Logging | Cause::Timer | Cause::Restart | Cause::Deactivation => {}
        }
        callers
    }

    /// Prepares the log entry of a handler.
    pub(super) fn handle_ended(
        &mut self,
        place: ActivationPlace,
        result: HandlerResult,
        allows_timers: bool,
    ) {
        let HandlerResult { mut reply, update, entity, mut ending } = result;
        if ending == Ending::Abandoned {
            return self.handle_abandoned(place, reply);
        }

        let activation = &mut self.active[place];
        let has_failed = reply.is_err();
        if has_failed {
            activation.kind.counters.failures.fetch_add(1, Ordering::Relaxed);
            if entity.is_none() {
                self.partition.records.check_readable(activation.stored.as_ref());
            }
        }

        let letter = match &activation.running {
            Some(Cause::Letter(letter)) => Some((**letter).clone()),
            _ => None,
        };
        // The letter leaves its inbox in the entry of its handler. Otherwise a failover could deliver it twice (O8).
        let taken =
            if has_failed { None } else { letter.as_ref().map(|letter| (Tray::Inbox, letter.number)) };
        let moves_with = |added: Vec<_>| {
            (taken.is_some() || !added.is_empty())
                .then(|| Box::new(Moves { removed: taken.into_iter().collect(), added, ..Moves::default() }))
        };

        let mut changes = Changes::default();
        let mut record = None;
        let mut refusal = None;
        let mut moves = None;
        if let Some(Update { record: next, items, letters, mut indexes }) = update {
            self.indexes.complete(&self.partition, activation, &mut indexes);
            indexes.iter_mut().for_each(|changes| self.indexes.handle_changes(changes, &self.alarm));
            let mut entry = self.batch.begin_entry(&self.partition.records);
            let planned = moves_with(letters);
            // The check for room comes last, so that it counts the record, the items and the letters together.
            let added = entry
                .replace_entity(activation.stored.as_ref(), &next)
                .and_then(|()| {
                    items.into_iter().try_for_each(|items| {
                        let growth = items.growth();
                        entry.write_items(items.into(), growth)
                    })
                })
                .and_then(|()| indexes.map_or(Ok(()), |changes| changes.write(&mut entry)))
                .and_then(|()| planned.as_deref().map_or(Ok(()), |moves| entry.reserve(moves)))
                .and_then(|()| self.partition.check_room(&entry));
            match added {
                Ok(()) => {
                    changes = entry.finish();
                    record = Some(next);
                    moves = planned;
                }
                Err(why) => {
                    reply = Err(why.clone());
                    ending = Ending::Refused;
                    refusal = Some(why);
                }
            }
        } else {
            moves = moves_with(Vec::new());
        }

        if let (Some(letter), Err(why)) = (&letter, &reply) {
            let verdict = Verdict::of(why, ending, activation.kind.retry_messages_for);
            moves = verdicts::judge(&self.partition, &mut self.mail, letter, verdict).map(Box::new);
        }
        let is_rejected = ending == Ending::Rejected;
        if letter.is_some() && moves.is_some() && (reply.is_ok() || is_rejected) {
            self.count_delivered(place, is_rejected);
        }

        let activation = &mut self.active[place];
        let mut request = None;
        match (activation.running.take_if(|cause| matches!(cause, Cause::Call(_))), reply) {
            (Some(Cause::Call(mut delivery)), reply) => {
                if self.partition.now.instant > delivery.deadline {
                    self.partition.watched.overseer().record_late_reply(&ActorName::entity(&activation.id));
                }
                delivery.is_refused = matches!(ending, Ending::Refused | Ending::Blocked);
                request = Some(EndedCall { delivery, reply });
                activation.running = Some(Cause::Logging);
            }
            (_, Err(why)) if matches!(activation.running, Some(Cause::Reminder)) => refusal = Some(why),
            (_, Err(why)) if letter.is_none() => {
                tracing::warn!(entity = ?activation.id, error = %why, "timer or hook of an entity failed");
            }
            _ => {}
        }

        self.batch.push_ended(Ended {
            place,
            request,
            changes,
            record,
            moves,
            entity,
            has_failed,
            refusal,
            allows_timers,
        });
    }

    /// Frees an entity without logging anything, so that the next primary runs its call, letter or reminder again.
    fn handle_abandoned(&mut self, place: ActivationPlace, reply: Reply) {
        // A reminder is still due, and would be abandoned again at once.
        self.schedule.pause(self.partition.now.instant);
        self.active[place].timers.abandon();

        if let Some(Cause::Call(delivery)) = self.active[place].running.replace(Cause::Logging) {
            // Otherwise the session regards the request as running, and its retry in this epoch never begins.
            self.partition.lock_log().abandon(&delivery);
            delivery.reply(reply);
        }

        self.batch.push_ended(Ended {
            place,
            request: None,
            changes: Changes::default(),
            record: None,
            moves: None,
            entity: None,
            has_failed: true,
            refusal: None,
            allows_timers: false,
        });
    }

    /// Frees the entity. Its object stays only if it equals the stored entity.
    fn handle_logged(&mut self, ended: &mut Ended) {
        let entity = ended.entity.take();
        let activation = &mut self.active[ended.place];
        let cause = activation.running.take();
        activation.awaited_by.clear();
        if matches!(cause, Some(Cause::Deactivation)) {
            activation.stop = None;
        }

        match ended.refusal.take() {
            None if ended.has_failed => activation.entity = activation.timers.roll_back(entity),
            None => {
                activation.timers.commit();
                activation.entity = entity;
                if let Some(record) = ended.record.take() {
                    self.partition.records.handle_logged(activation.stored.as_ref(), &record);
                    activation.set_stored(Some(record).filter(|record| !record.is_deletion()));
                    if self.watches.are_waiting() {
                        self.watches.wake(&self.partition, &mut self.mail, &activation.id);
                    }
                }
            }
            Some(why) if matches!(cause, Some(Cause::Reminder)) => {
                let stored = activation.stored.clone();
                stored.iter().for_each(|stored| self.postpone_reminder(stored, &why));
            }
            Some(why) => {
                activation.entity = activation.timers.roll_back(None);
                tracing::debug!(entity = ?activation.id, error = %why, "change of an entity not logged, rolled back");
            }
        }
    }
}

impl Drop for EntityHost {
    fn drop(&mut self) {
        self.batch.abandon(&self.partition, &self.active);
    }
}
