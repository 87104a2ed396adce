//! Activates entities, and picks the next handler of each.

use std::sync::Arc;

use smallvec::SmallVec;
use tumen_core::entities::EntityRecord;
use tumen_core::entities::backup::one_entity::RESTORE_ONE;
use tumen_core::entities::requests::Envelope;
use tumen_core::partitions::request::CallError;

use super::EntityHost;
use crate::calls::delivery::Delivery;
use crate::calls::delivery::turns::Turn;
use crate::entities::handlers::activations::Cause;
use crate::entities::handlers::batch::BATCH_LEN;
use crate::entities::handlers::concurrency::Work;
use crate::entities::kind::Trigger;
use crate::entities::partition::SLEEP_MAX;
use crate::entities::partition::place::ActivationPlace;
use crate::entities::replies::malformed;
use crate::table::{Lookup, TableError, from_caches};

/// Above this number of active entities in a partition, an entity without timers is deactivated after each message.
const ACTIVE_KEPT: usize = 16_384;
/// Number of active entities in a partition. Messages to further entities return `Overloaded`.
const ACTIVE_MAX: usize = 4 * ACTIVE_KEPT;

impl EntityHost {
    pub(super) fn handle_call(&mut self, mut delivery: Delivery) {
        let envelope = Envelope::decode(&delivery.body).ok_or_else(malformed);
        let place = envelope.and_then(|Envelope { id, kind, key, message, .. }| {
            if let Some(note) = &mut delivery.key_note {
                note.exclude_other_way(kind, key);
            }
            // This comes before the queue, in which the call would wait for its own caller.
            delivery.callers.check(id)?;
            Ok((self.activate(id, kind)?, message))
        });
        let (place, method) = match place {
            Ok(found) => found,
            Err(why) => return self.partition.reject(delivery, why),
        };

        let activation = &mut self.active[place];
        if delivery.callers.holders() > 0 {
            activation.backlog.get_or_init(Arc::default);
        }
        let sheds = || self.partition.watched.overseer().sheds(activation.kind.name);
        if let Some(backlog) = activation.backlog.get()
            && let Err(refusal) = delivery.enter(backlog, method, sheds)
        {
            Turn::new(&self.partition.watched, method)
                .of_entity(&activation.for_turn())
                .note_refusal(&refusal);
            return delivery.reply(Err(refusal));
        }
        if activation.running.is_some() {
            return self.mailboxes.push(&self.partition, activation, delivery);
        }

        self.admit_call(place, delivery);
        // If the call was refused, only this removes the activation or sets its next check.
        self.advance(place, true);
    }

    /// Lets the processor load the memory of the entities whose handlers are next. One by one, each would wait for its own.
    pub(crate) fn warm_up<'a>(&self, ids: impl Iterator<Item = &'a [u8]>) {
        let ids: SmallVec<[_; BATCH_LEN]> = ids.collect();
        self.partition.records.read().warm_up_entities(&ids);
        self.active.warm_up(&ids);
    }

    /// Finds or creates the activation of an entity.
    pub(crate) fn activate(&mut self, id: &str, kind: &str) -> Result<ActivationPlace, CallError> {
        if let Some(place) = self.active.find(id) {
            return Ok(place);
        }
        if self.active.len() >= ACTIVE_MAX {
            return Err(CallError::Overloaded);
        }

        let kinds = self.partition.records.kinds();
        let kind = Arc::clone(kinds.get(kind)?);
        let per_node = Arc::clone(&kinds.per_node);

        // The table's lock ends with this statement, because the lookup in the caches takes it again.
        let found = self.partition.records.read().entity(id);
        let found = match found {
            Lookup::Found(stored) => Some(stored),
            Lookup::InFiles => from_caches(|| self.partition.records.table().entity(id)).and_then(Result::ok),
        };

        let Some(stored) = found else {
            let place = self.active.insert(id, kind, per_node, None, self.partition.now.instant);
            // The entity counts as busy, so that its calls queue in order and nothing changes the record that is being read.
            self.active[place].running = Some(Cause::Loading);
            self.reads.load(place, Arc::clone(&self.active[place].id));
            return Ok(place);
        };

        if stored.is_none() {
            self.partition.check_first_entity()?;
        }
        Ok(self.active.insert(id, kind, per_node, stored, self.partition.now.instant))
    }

    /// The record of an entity has arrived. It was busy meanwhile, so nothing has changed it.
    pub(super) fn handle_loaded(
        &mut self,
        place: ActivationPlace,
        stored: Result<Option<EntityRecord>, TableError>,
    ) {
        self.active[place].running = None;
        match stored {
            Ok(stored) => {
                self.active[place].set_stored(stored);
                self.advance(place, true);
            }
            Err(error) => {
                // A due reminder would begin the next load at once. Calls cause no pause, or clients could starve the timers.
                if self.active[place].queue.is_empty() {
                    self.schedule.pause(self.partition.now.instant);
                }

                while let Some(delivery) = self.mailboxes.pop(&mut self.active[place]) {
                    delivery.reply(Err(error.clone().into()));
                }

                // The entity has left the ready ones. The end of this pause lets its letter begin again.
                let id = &self.active[place].id;
                if let Some(letter) = self.messages.next_of(id) {
                    let now = self.partition.now.messages;
                    self.messages.inboxes.handle_failed(
                        now,
                        id,
                        letter.number,
                        error.to_string(),
                        false,
                        |_| None,
                    );
                }
                self.remove(place);
            }
        }
    }

    /// Begins or admits the next handler of an entity, if it is free. Due reminders and timers, letters and queued
    /// calls take turns, so that none can block the others.
    pub(crate) fn advance(&mut self, place: ActivationPlace, allows_timers: bool) {
        if self.active[place].running.is_some() && !self.expire_hold(place) {
            return;
        }

        let activation = &mut self.active[place];
        let kind = activation.kind.name;
        let has_letter = self.messages.is_active()
            && self.messages.inboxes.next_of(&activation.id).is_some()
            && !self.lanes.park_if_full(kind, Work::Letter, &activation.id);
        activation.time_slices.settle(self.partition.now.instant, !activation.queue.is_empty(), has_letter);

        let activation = &self.active[place];
        let is_turn_of_calls = activation.time_slices.is_turn_of_calls();
        if allows_timers && activation.time_slices.is_turn_of_timers() {
            let reminders = activation.stored.as_ref().map(EntityRecord::reminders).unwrap_or_default();
            let has_due_timer = activation.next_timer().is_some_and(|due| due <= self.partition.now.instant)
                && !self.lanes.is_full(kind, Work::Timer);
            let due = if let Some(first) = reminders.first()
                && first.due <= self.partition.unix()
                && !self.lanes.is_full(kind, Work::Reminder)
                && !self.suspects.holds_reminder(&activation.id, &reminders)
            {
                Some((Cause::Reminder, Trigger::Reminder(first.name.clone())))
            } else if has_due_timer {
                Some((Cause::Timer, Trigger::Timer))
            } else {
                None
            };
            if let Some((cause, trigger)) = due
                && self.may_begin_timers()
            {
                return self.begin(place, cause, trigger);
            }
        }

        if self.active[place].tasks.is_some() && self.serve_tasks(place) {
            return;
        }
        if has_letter && !is_turn_of_calls && self.begin_letter(place) {
            return;
        }
        while let Some(delivery) = self.mailboxes.pop(&mut self.active[place]) {
            if delivery.message == RESTORE_ONE {
                self.restore_entity(delivery);
            } else {
                self.admit_call(place, delivery);
            }
            if self.active[place].running.is_some() && !self.expire_hold(place) {
                return;
            }
        }
        if has_letter && is_turn_of_calls && self.begin_letter(place) {
            return;
        }

        let activation = &self.active[place];
        let now = self.partition.now.instant;
        let mut timer = activation.next_timer();
        if activation.tasks.is_some() {
            timer = timer.into_iter().chain(activation.next_task_check(now)).min();
        }
        let idle_in = activation.idle_in(now);
        if activation.entity.is_none() && timer.is_none() {
            return self.remove(place);
        }

        let is_due = timer.map_or_else(|| self.has_too_many_active() || idle_in.is_zero(), |due| due <= now);
        // A check that is due would raise the alarm without a pause.
        if is_due && self.lanes.park_if_full(kind, Work::Timer, &activation.id) {
            return;
        }
        if is_due && timer.is_none() && self.may_begin_work() {
            return self.deactivate(place);
        }

        let due = timer.unwrap_or(now + idle_in.min(SLEEP_MAX));
        // A check that comes too early only sets the next one, so most messages leave the schedule alone.
        if activation.check_at.is_none_or(|at| due < at) {
            self.schedule.set_check(&mut self.active, place, Some(due));
        }
    }

    /// Lets the entities continue whose lanes have room again.
    pub(super) fn release_parked(&mut self) {
        self.lanes.release(|work, id| {
            if work == Work::Letter {
                self.messages.inboxes.defer(id);
            } else if let Some(place) = self.active.find(id) {
                self.schedule.set_check(&mut self.active, place, Some(self.partition.now.instant));
            }
            // If this entity no longer needs the room, the next event gives it to another.
            self.alarm.wake();
        });
    }

    pub(crate) fn remove(&mut self, place: ActivationPlace) {
        // Another entity may get this place, and a check for a free place would panic.
        self.schedule.set_check(&mut self.active, place, None);
        self.active.remove(place);
    }

    fn has_too_many_active(&self) -> bool {
        self.active.len() > ACTIVE_KEPT
            || self.partition.records.kinds().per_node.objects_len() > self.partition.active_len_max
    }
}
