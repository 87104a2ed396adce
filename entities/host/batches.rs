//! Starts and logs handlers in batches, so that the replica is locked only once before a batch and once after it.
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
use tumen_actors::call_chain::nested::Run;
use tumen_actors::calls::delivery::Delivery;
use tumen_actors::calls::delivery::turns::Turn;
use tumen_actors::crashes::Noting;
use tumen_actors::overload::gate::{Claim, Gate};
use tumen_actors::partitions::router::DerivedKeys;
use tumen_actors::supervision::LimitGauges;
use tumen_core::call_chain::CallChain;
use tumen_core::entities::handlers::origin::Origin;
use tumen_core::entities::messages::DurableMessage;
use tumen_core::entities::requests::Envelope;
use tumen_core::entities::{EntityRecord, split_id};
use tumen_core::partitions::request::CallError;
use tumen_core::partitions::session::nested::OuterRequest;
use tumen_core::table::attempts::FailedAttempts;

use super::EntityHost;
use crate::handlers::activations::{Activation, Cause};
use crate::handlers::batch::{Admitted, Ended, Running};
use crate::handlers::concurrency::Lane;
use crate::handlers::run::{HandlerRun, Instance};
use crate::kind::Trigger;
use crate::partition::oversight::Oversight;
use crate::partition::slot::ActivationSlot;
use crate::replies::malformed;
use crate::scope::EntityScope;
use crate::scope::outgoing::Outgoing;

impl EntityHost {
    /// Adds a call for a free entity to the batch, or responds to the call directly.
    pub(super) fn admit_call(&mut self, slot: ActivationSlot, mut delivery: Delivery) {
        let Some(envelope) = Envelope::decode(&delivery.body) else {
            return delivery.reply(Err(malformed()));
        };
        let message = envelope.message;
        let start = delivery.body.len() - envelope.body.len();

        let entity = self.active[slot].for_turn();
        let turn = Turn::new(&self.partition.supervised, message).of_entity(&entity);
        let kind = self.active[slot].kind.name;
        let has_capacity = self.lanes.admits_call(kind, self.partition.supervised.actor_tracker().threads())
            && !self.would_prolong_stop(kind, message, &delivery);
        let capacity = if has_capacity { Ok(()) } else { Err(CallError::Overloaded) };
        let allowed =
            self.admit(&delivery).and(capacity).inspect_err(|rejection| turn.note_rejection(rejection));
        if let Err(rejection) = allowed.and_then(|()| turn.admit(&mut delivery)) {
            return delivery.reply(Err(rejection));
        }

        let mut body = delivery.take_body();
        body.advance(start);

        let activation = &mut self.active[slot];
        self.last_method = Some(message);
        activation.method = message;
        activation.running = Some(Cause::Call(Box::new(delivery)));
        self.batch.admit(slot, Trigger::Message(message, body));
    }

    /// Runs and logs handlers until all remaining handlers are waiting for something.
    pub(super) fn run_batch(&mut self) {
        while self.batch.open(&self.partition.records) {
            let mut admitted = self.batch.take_admitted(&self.partition, &mut self.active);
            for Admitted { slot, trigger } in admitted.drain(..) {
                match self.active[slot].running.take() {
                    Some(cause) => self.begin(slot, cause, trigger),
                    None => self.advance(slot, true),
                }
            }

            // An entity stays busy until its entry is logged, because its next handler builds on that record.
            let mut logged = self.batch.log_ended(&self.partition, &self.active, &mut self.messages);
            let mut released = Vec::new();
            // Iterate by reference, because the items are large.
            for ended in &mut logged {
                let slot = ended.slot;
                let allows_timers = ended.allows_timers;
                let has_succeeded = !ended.has_failed && ended.rejection.is_none();
                released.extend(released_keys(ended, has_succeeded));
                released.extend(ended.cancelled_keys.take().filter(|_| has_succeeded).map(|keys| *keys));
                self.handle_logged(ended);
                // This needs the object, which `handle_logged` returns and the next handler takes again.
                self.settle_tasks(slot, has_succeeded);
                self.advance(slot, allows_timers);
            }

            self.partition.release_keys(released);
            logged.clear();
            self.batch.recycle(admitted, logged);
        }
    }

    /// Begins a handler of a free entity.
    pub(crate) fn begin(&mut self, slot: ActivationSlot, mut cause: Cause, trigger: Trigger) {
        let activation = &self.active[slot];
        let kind = Arc::clone(&activation.kind);
        let stored = activation.stored.clone();
        let id = Arc::clone(&activation.id);

        // This comes before the object is taken, because that has the timers.
        let gate = self.gate(slot, &cause, &trigger);
        let mut instance = self.take_instance(slot, &cause);
        let callers = self.record_cause(slot, &cause, &mut instance);
        let arrived_at = if let Cause::Call(delivery) = &cause { delivery.arrived_at } else { None };
        let caller = if let Cause::Call(delivery) = &cause { delivery.caller() } else { None };
        let run = self.begin_run(slot, &cause);
        let mut key_origin = None;
        if let Cause::Call(delivery) = &mut cause {
            key_origin = self.messages.origin_of_key(&self.partition, delivery);
        }

        let noting = if matches!(cause, Cause::Call(_)) { Noting::Sampled } else { Noting::Always };
        let is_message = matches!(cause, Cause::SentMessage(_) | Cause::Call(_));
        let message = if let Cause::SentMessage(message) = &cause { Some(&message.bytes[..]) } else { None };
        instance
            .scope()
            .outgoing
            .begin(message, || key_origin.or_else(|| origin_of(&cause, &id, stored.as_ref())));

        let lane = Lane { kind: kind.name, work: cause.work() };
        let activation = &mut self.active[slot];
        activation.time_slices.begin(lane.work, self.partition.now.instant);
        // This comes before the first poll, because `handle_ended` reads the cause.
        activation.running = Some(cause);

        let runs_twice = self.partition.records.kinds().per_node.runs_twice;
        let noting = self.suspects.crashes().is_alert().then_some(noting);
        let router = run.as_ref().is_some_and(Run::has_lasting_keys).then(|| self.partition.router.clone());
        let supervised = self.partition.supervised.clone();
        let oversight = Oversight { supervised, kind, id, arrived_at, gate, noting, router };
        let mut handler = HandlerRun { instance, stored, trigger, runs_twice }
            .run(Running { slot, lane }, oversight, callers, caller, run)
            .boxed();

        // Most handlers never wait, and so never enter the set of running ones.
        match handler.poll_unpin(&mut self.alarm.context()) {
            Poll::Ready((_, result)) => self.handle_ended(slot, result, is_message),
            Poll::Pending => self.batch.push_running(&mut self.lanes, lane, handler),
        }
    }

    /// Begins the run from which a handler's calls derive their keys.
    #[inline]
    fn begin_run(&self, slot: ActivationSlot, cause: &Cause) -> Option<Run> {
        let activation = &self.active[slot];
        match cause {
            Cause::Call(delivery) => delivery.begin_run(),
            Cause::SentMessage(message) => {
                let message = DurableMessage::decode(&message.bytes)?;
                let retried_for = activation.kind.retry_messages_for;
                let request = OuterRequest::of_message(message.id?, message.is_returned(), retried_for);
                Some(Run::new(request, None, FailedAttempts::decode(message.attempts)))
            }
            Cause::Reminder => {
                let reminders = activation.stored.as_ref()?.reminders();
                let fired = reminders.first()?;
                let request = OuterRequest::of_reminder(&fired.name, fired.run_time());
                Some(Run::new(request, None, fired.attempts().cloned().unwrap_or_default()))
            }
            _ => None,
        }
    }

    /// Returns a gate if the handler needs a permit, or may be shed while the threads are saturated.
    #[inline]
    fn gate(&self, slot: ActivationSlot, cause: &Cause, trigger: &Trigger) -> Option<Box<Gate>> {
        let activation = &self.active[slot];
        let Trigger::Message(method, _) = trigger else { return self.gate_of_timer(activation, trigger) };

        let entity = activation.for_turn();
        let turn = Turn::new(&self.partition.supervised, *method).of_entity(&entity);
        if let Cause::Call(delivery) = cause { turn.gate(delivery) } else { turn.gate_without_caller(None) }
    }

    /// Like `gate`, for a timer or a schedule. Hooks need no permit.
    fn gate_of_timer(&self, activation: &Activation, trigger: &Trigger) -> Option<Box<Gate>> {
        let limits = self.partition.supervised.actor_tracker().limits();
        let name = match trigger {
            _ if limits.declared().is_empty() => None,
            Trigger::Timer => {
                let timers =
                    activation.entity.as_ref().map_or_else(|| activation.timers.timers(), |it| it.timers());
                timers?.limit_of_next()
            }
            Trigger::Reminder(name) => activation.kind.code.limit_of_reminder(name),
            _ => None,
        };

        let limit = limits.named(name?)?;
        let key = split_id(&activation.id).map(|(_, key)| key);
        Some(Gate::of_claim(Claim::without_caller(limit, key, activation.backlog.get_or_init(Arc::default))))
    }

    /// Takes the object of an entity, or collects what is needed to load it.
    #[inline]
    fn take_instance(&mut self, slot: ActivationSlot, cause: &Cause) -> Instance {
        let activation = &mut self.active[slot];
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
                previous_timers: activation.timers.timers(),
                has_handler_begun: false,
                has_rejected: false,
                outgoing: Outgoing::new(self.messages.shared.clone(), self.messages.derives_ids()),
                stop_signal: self.stop_signal.clone(),
                tasks_signal: self.partition.slot.tasks().signal(),
                spawner: activation.spawner(),
                index_values: None,
                gauges: LimitGauges::new(),
            })),
        }
    }

    /// Counts the cause of a handler, and records it in the entity. Returns the call chain of the handler.
    #[inline]
    fn record_cause(&mut self, slot: ActivationSlot, cause: &Cause, instance: &mut Instance) -> CallChain {
        let activation = &mut self.active[slot];
        let mut callers = CallChain::EMPTY;
        match cause {
            Cause::Call(delivery) => {
                activation.kind.counters.calls.fetch_add(1, Ordering::Relaxed);
                callers = delivery.callers.clone();
                activation.used_at = self.partition.now.instant;
            }
            Cause::SentMessage(message) => {
                if let Some(trace) =
                    DurableMessage::decode(&message.bytes).and_then(|message| message.trace_context())
                {
                    callers = callers.with_trace(trace);
                }
                activation.used_at = self.partition.now.instant;
            }
            Cause::Reminder => {
                activation.kind.counters.reminders.fetch_add(1, Ordering::Relaxed);
                // This comes before the handler, which may set a reminder with the same name.
                instance.scope().reminders.handle_fired(self.partition.calendar());
            }
            Cause::Loading
            | Cause::Held { .. }
            | Cause::Logging
            | Cause::Timer
            | Cause::Restart
            | Cause::Deactivation => {}
        }
        callers
    }

    /// Frees the entity. Its object stays only if it equals the stored entity.
    fn handle_logged(&mut self, ended: &mut Ended) {
        let entity = ended.entity.take();
        let activation = &mut self.active[ended.slot];
        let cause = activation.running.take();
        if !activation.awaited_by.is_empty() {
            activation.awaited_by.clear();
            // Return the queued calls to their callers, so that the stop doesn't have to wait for them.
            while let Some(call) = self.mailboxes.pop(activation) {
                call.reply(Err(CallError::Fenced { changed: false }));
            }
        }
        if matches!(cause, Some(Cause::Deactivation)) {
            activation.stop = None;
        }

        match ended.rejection.take() {
            None if ended.has_failed => activation.entity = activation.timers.roll_back(entity),
            None => {
                activation.timers.commit();
                activation.entity = entity;
                if let Some(record) = ended.record.take() {
                    self.partition.records.handle_logged(activation.stored.as_ref(), &record);
                    activation.set_stored(Some(record).filter(|record| !record.is_deletion()));
                    if self.waits.are_waiting() {
                        self.waits.wake(&self.partition, &activation.id);
                    }
                    if self.watches.are_waiting() {
                        self.watches.wake(&self.partition, &mut self.messages, &activation.id);
                    }
                }
            }
            Some(reason) if matches!(cause, Some(Cause::Reminder)) => {
                let stored = activation.stored.clone();
                stored
                    .iter()
                    .for_each(|stored| self.postpone_reminder(stored, &reason, ended.attempt.as_deref()));
            }
            Some(reason) => {
                activation.entity = activation.timers.roll_back(None);
                tracing::debug!(entity = ?activation.id, error = %reason, "change of an entity not logged, rolled back");
            }
        }
    }
}

/// Returns the lasting keys of a handler that was logged. If an attempt may follow, only those of calls that have changed nothing
/// are released.
fn released_keys(ended: &Ended, has_succeeded: bool) -> Option<DerivedKeys> {
    let attempt = ended.attempt.as_ref().filter(|attempt| attempt.request.has_lasting_keys())?;
    let is_gone = ended.is_rejected_for_good && ended.rejection.is_none();
    Some(DerivedKeys::of(attempt.all_calls(), has_succeeded || is_gone || attempt.starts_afresh()))
}

/// Identifies the stored work, a sent message or a reminder, for which a handler runs.
fn origin_of(cause: &Cause, id: &str, stored: Option<&EntityRecord>) -> Option<Origin> {
    match cause {
        Cause::SentMessage(message) => {
            Some(Origin::of_durable_message(id, DurableMessage::decode(&message.bytes)?.id?))
        }
        Cause::Reminder => {
            let reminders = stored?.reminders();
            let fired = reminders.first()?;
            Some(Origin::of_reminder(id, &fired.name, fired.run_time()))
        }
        Cause::Call(_)
        | Cause::Loading
        | Cause::Held { .. }
        | Cause::Logging
        | Cause::Timer
        | Cause::Restart
        | Cause::Deactivation => None,
    }
}

impl Drop for EntityHost {
    fn drop(&mut self) {
        self.batch.abandon(&self.partition, &self.active);
    }
}
