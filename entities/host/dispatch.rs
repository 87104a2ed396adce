//! Activates entities, and picks the next handler of each.

use std::sync::Arc;

use smallvec::SmallVec;
use tumen_actors::calls::delivery::Delivery;
use tumen_actors::calls::delivery::turns::Turn;
use tumen_actors::table::{Lookup, TableError, from_caches};
use tumen_core::entities::EntityRecord;
use tumen_core::entities::backup::one_entity::RESTORE_ONE;
use tumen_core::entities::requests::Envelope;
use tumen_core::partitions::request::CallError;

use super::EntityHost;
use crate::handlers::activations::Cause;
use crate::handlers::batch::BATCH_LEN;
use crate::handlers::concurrency::Work;
use crate::kind::Trigger;
use crate::partition::SLEEP_MAX;
use crate::partition::slot::ActivationSlot;
use crate::replies::malformed;

/// Above this number of active entities in a partition, an entity without timers is deactivated after each message.
const ACTIVE_KEPT: usize = 16_384;
/// Number of active entities in a partition. Messages to further entities return `Overloaded`.
const ACTIVE_MAX: usize = 4 * ACTIVE_KEPT;

impl EntityHost {
    pub(super) fn handle_call(&mut self, mut delivery: Delivery) {
        let envelope = Envelope::decode(&delivery.body).ok_or_else(malformed);
        let slot = envelope.and_then(|Envelope { id, kind, key, message, .. }| {
            if let Some(note) = &mut delivery.key_note {
                note.exclude_other_way(kind, key);
            }
            // This comes before the queue, in which the call would wait for its own caller.
            delivery.callers.check(id)?;
            Ok((self.activate(id, kind)?, message))
        });
        let (slot, method) = match slot {
            Ok(found) => found,
            Err(err) => return self.partition.reject(delivery, err),
        };

        let activation = &mut self.active[slot];
        if delivery.callers.holders() > 0 {
            activation.backlog.get_or_init(Arc::default);
        }
        let sheds = || self.partition.supervised.actor_tracker().sheds(activation.kind.name);
        if let Some(backlog) = activation.backlog.get()
            && let Err(rejection) = delivery.enter(backlog, method, sheds)
        {
            Turn::new(&self.partition.supervised, method)
                .of_entity(&activation.for_turn())
                .note_rejection(&rejection);
            return delivery.reply(Err(rejection));
        }
        if activation.running.is_some() {
            return self.mailboxes.push(&self.partition, activation, delivery);
        }

        self.admit_call(slot, delivery);
        // If the call was rejected, nothing else would remove the activation or schedule its next check.
        self.advance(slot, true);
    }

    /// Prefetches the next entities into the CPU cache. Otherwise each handler would wait for its own cache misses in
    /// turn.
    pub(crate) fn warm_up<'a>(&self, ids: impl Iterator<Item = &'a [u8]>) {
        let ids: SmallVec<_, BATCH_LEN> = ids.collect();
        self.partition.records.read().warm_up_entities(&ids);
        self.active.warm_up(&ids);
    }

    /// Finds or creates the activation of an entity.
    pub(crate) fn activate(&mut self, id: &str, kind: &str) -> Result<ActivationSlot, CallError> {
        if let Some(slot) = self.active.find(id) {
            return Ok(slot);
        }
        if self.active.len() >= ACTIVE_MAX {
            return Err(CallError::Overloaded);
        }

        let kinds = self.partition.records.kinds();
        let kind = Arc::clone(kinds.get(kind)?);
        let per_node = Arc::clone(&kinds.per_node);

        // The table's lock must be released at the end of this statement, because the cache lookup takes it again.
        let found = self.partition.records.read().entity(id);
        let found = match found {
            Lookup::Found(stored) => Some(stored),
            Lookup::InFiles => from_caches(|| self.partition.records.table().entity(id)).and_then(Result::ok),
        };

        let Some(stored) = found else {
            let slot = self.active.insert(id, kind, per_node, None, self.partition.now.instant);
            // The entity counts as busy, so that its calls queue in order and nothing changes the record that is being read.
            self.active[slot].running = Some(Cause::Loading);
            self.reads.load(slot, Arc::clone(&self.active[slot].id));
            return Ok(slot);
        };

        Ok(self.active.insert(id, kind, per_node, stored, self.partition.now.instant))
    }

    /// Handles an entity's record that was read from disk. The entity was marked as busy during the read, so the record
    /// is still current.
    pub(super) fn handle_loaded(
        &mut self,
        slot: ActivationSlot,
        stored: Result<Option<EntityRecord>, TableError>,
    ) {
        self.active[slot].running = None;
        match stored {
            Ok(stored) => {
                self.active[slot].set_stored(stored);
                self.advance(slot, true);
            }
            Err(error) => {
                // Pause the schedule, because a due reminder would start the next load immediately. Calls cause no
                // pause, or else clients could starve the timers.
                if self.active[slot].queue.is_empty() {
                    self.schedule.pause(self.partition.now.instant);
                }

                while let Some(delivery) = self.mailboxes.pop(&mut self.active[slot]) {
                    delivery.reply(Err(error.clone().into()));
                }

                // The entity was taken off the list of ready entities. When this delay is over, its sent message can
                // start again.
                let id = &self.active[slot].id;
                if let Some(message) = self.messages.next_of(id) {
                    let now = self.partition.now.messages;
                    self.messages.inboxes.handle_failed(
                        now,
                        id,
                        message.number,
                        error.to_string(),
                        false,
                        |_| None,
                    );
                }
                self.remove(slot);
            }
        }
    }

    /// Starts or admits an entity's next handler, if the entity is free. Due reminders and timers, sent messages and
    /// queued calls take turns, so that none can block the others.
    pub(crate) fn advance(&mut self, slot: ActivationSlot, allows_timers: bool) {
        if self.active[slot].running.is_some() && !self.expire_hold(slot) {
            return;
        }

        let activation = &mut self.active[slot];
        let kind = activation.kind.name;
        let has_sent_message = self.messages.is_active()
            && self.messages.inboxes.next_of(&activation.id).is_some()
            && !self.lanes.park_if_full(kind, Work::SentMessage, &activation.id);
        activation.time_slices.settle(
            self.partition.now.instant,
            !activation.queue.is_empty(),
            has_sent_message,
        );

        let activation = &self.active[slot];
        let is_turn_of_calls = activation.time_slices.is_turn_of_calls();
        if allows_timers && activation.time_slices.is_turn_of_timers() {
            let has_due_timer = activation.next_timer().is_some_and(|due| due <= self.partition.now.instant)
                && !self.lanes.is_full(kind, Work::Timer);
            if let Some(name) = self.due_reminder(slot) {
                return self.begin(slot, Cause::Reminder, Trigger::Reminder(name));
            }
            if has_due_timer && self.may_begin_timers() {
                return self.begin(slot, Cause::Timer, Trigger::Timer);
            }
        }

        if self.active[slot].tasks.is_some() && self.serve_tasks(slot) {
            return;
        }
        if has_sent_message && !is_turn_of_calls && self.begin_durable_message(slot) {
            return;
        }
        while let Some(delivery) = self.mailboxes.pop(&mut self.active[slot]) {
            if delivery.message == RESTORE_ONE {
                self.restore_entity(delivery);
            } else {
                self.admit_call(slot, delivery);
            }
            if self.active[slot].running.is_some() && !self.expire_hold(slot) {
                return;
            }
        }
        if has_sent_message && is_turn_of_calls && self.begin_durable_message(slot) {
            return;
        }

        let activation = &self.active[slot];
        let now = self.partition.now.instant;
        let mut timer = activation.next_timer();
        if activation.tasks.is_some() {
            timer = timer.into_iter().chain(activation.next_task_check(now)).min();
        }
        let idle_in = activation.idle_in(now);
        if activation.entity.is_none() && timer.is_none() {
            return self.remove(slot);
        }

        let is_due = timer.map_or_else(|| self.has_too_many_active() || idle_in.is_zero(), |due| due <= now);
        // Park the entity if its lane is full, because a check that is already due would trigger the alarm in a busy
        // loop.
        if is_due && self.lanes.park_if_full(kind, Work::Timer, &activation.id) {
            return;
        }
        if is_due && timer.is_none() && self.may_begin_work() {
            return self.deactivate(slot);
        }

        let due = timer.unwrap_or(now + idle_in.min(SLEEP_MAX));
        // Only move the check earlier. A premature check just schedules the next one, so most messages don't have to
        // touch the schedule.
        if activation.check_at.is_none_or(|at| due < at) {
            self.schedule.set_check(&mut self.active, slot, Some(due));
        }
    }

    /// Resumes the parked entities whose lanes have capacity again.
    pub(super) fn release_parked(&mut self) {
        self.lanes.release(|work, id| {
            if work == Work::SentMessage {
                self.messages.inboxes.defer(id);
            } else if let Some(slot) = self.active.find(id) {
                self.schedule.set_check(&mut self.active, slot, Some(self.partition.now.instant));
            }
            // If this entity no longer needs the capacity, the next event gives it to another entity.
            self.alarm.wake();
        });
    }

    pub(crate) fn remove(&mut self, slot: ActivationSlot) {
        // Remove the check first. Another entity may reuse this slot, and a check for an empty slot would panic.
        self.schedule.set_check(&mut self.active, slot, None);
        self.active.remove(slot);
    }

    fn has_too_many_active(&self) -> bool {
        self.active.len() > ACTIVE_KEPT
            || self.partition.records.kinds().per_node.objects_len() > self.partition.active_len_max
    }
}
