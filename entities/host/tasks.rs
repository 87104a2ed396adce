//! Connects active entities to their [linked tasks](tumen_actors::tasks). Like timers, the tasks outlive an object that a rollback
//! drops.
//!
//! ```text
//!  a task fails ─▶ all tasks end, the object is dropped ─▶ pause ─▶ `on_activate`, which can start them again
//! ```

use std::sync::Arc;
use std::task::Waker;

use tumen_actors::calls::delivery::Delivery;
use tumen_actors::supervision::{Count, Interrupted};
use tumen_actors::tasks::{News, Owner, Tasks};
use tumen_core::entities::requests::{CALL, Envelope, QUERY};
use tumen_core::supervision::{ActorName, Supervision};

use super::EntityHost;
use crate::handlers::activations::{Activation, Cause};
use crate::handlers::tasks::{EntityTasks, EntityWaker};
use crate::kind::Trigger;
use crate::partition::slot::ActivationSlot;

impl EntityHost {
    /// Starts or discards the tasks of a handler that is logged.
    #[inline]
    pub(super) fn settle_tasks(&mut self, slot: ActivationSlot, has_succeeded: bool) {
        let activation = &mut self.active[slot];
        match activation.entity.as_mut().map(|entity| entity.scope().spawner.used().cloned()) {
            Some(Some(tasks)) => self.settle_used(slot, tasks, has_succeeded),
            // The entity was deleted or deactivated.
            None if has_succeeded => activation.tasks = None,
            None if activation.restart_at().is_some_and(|at| at <= self.partition.now.instant) => {
                activation.postpone_restart(self.partition.now.instant);
            }
            _ => {}
        }
    }

    fn settle_used(&mut self, slot: ActivationSlot, tasks: Tasks, has_succeeded: bool) {
        let mut linked = self.active[slot].tasks.take().unwrap_or_else(|| self.link_tasks(slot, tasks));
        linked.restart_at = None;
        self.active[slot].tasks = Some(linked);
        match &mut self.active[slot].entity {
            Some(entity) if has_succeeded => entity.scope().spawner.commit(),
            Some(entity) => entity.scope().spawner.roll_back(),
            None => {}
        }
    }

    fn link_tasks(&self, slot: ActivationSlot, tasks: Tasks) -> Box<EntityTasks> {
        let Activation { id, kind, .. } = &self.active[slot];
        let host = self.alarm.context().waker().clone();
        let waker =
            Waker::from(Arc::new(EntityWaker { id: Arc::clone(id), woken: Arc::clone(&self.woken), host }));
        let supervised = self.partition.supervised.clone();
        let entity_policy = Some(Box::new(kind.supervision));
        let fence = self.partition.slot.fence().rank();
        tasks.attach(Owner { supervised, label: Arc::clone(id), fence, entity_policy, waker: waker.clone() });
        self.partition.slot.tasks().add(&tasks, kind.supervision.stop_limit());
        let since = self.partition.now.instant;
        Box::new(EntityTasks { tasks, waker, in_row: 0, failures: 0, since, restart_at: None })
    }

    pub(super) fn advance_woken(&mut self) {
        // The lock must be released at the end of this statement, because a turn can wake its entity again.
        let woken = std::mem::take(&mut *self.woken.lock());
        for id in woken {
            if let Some(slot) = self.active.find(&id) {
                self.advance(slot, true);
            }
        }
    }

    /// Gives the tasks of a free entity a turn. Returns whether a handler has begun or was admitted.
    pub(super) fn serve_tasks(&mut self, slot: ActivationSlot) -> bool {
        let now = self.partition.now.instant;
        if self.active[slot].restart_at().is_some_and(|at| at <= now) && self.may_begin_work() {
            self.begin(slot, Cause::Restart, Trigger::Restart);
            return true;
        }

        while let Some(news) = self.active[slot].tasks.as_mut().and_then(|linked| linked.take_news()) {
            match news {
                News::Message(message) => self.admit_from_task(slot, message.into()),
                News::Exit(exit) => {
                    let entity = ActorName::entity(&self.active[slot].id);
                    let actor_tracker = self.partition.supervised.actor_tracker();
                    // An operator's restart is counted when it arrives.
                    actor_tracker.count_many(
                        &entity,
                        Count::Restart,
                        u64::from(exit != Err(Interrupted::Restarted)),
                    );
                    if let Err(Interrupted::Failed(reason) | Interrupted::PassedOn(reason)) = exit {
                        actor_tracker.record_failure(&entity, &reason);
                    }
                    self.restart_tasks(slot);
                }
            }

            if self.active[slot].running.is_some() {
                return true;
            }
        }
        false
    }

    fn admit_from_task(&mut self, slot: ActivationSlot, mut delivery: Delivery) {
        let Activation { id, kind, .. } = &self.active[slot];
        let mut body = Vec::new();
        Envelope::begin(kind.name, &id[kind.name.len() + 1..], delivery.message, &mut body);
        body.extend_from_slice(&delivery.body);
        delivery.body = body.into();
        if kind.code.handles(delivery.message) {
            delivery.message = CALL;
            self.admit_call(slot, delivery);
        } else if let Some(mailbox) = self.partition.slot.entity_worker() {
            delivery.message = QUERY;
            // If there is no capacity for the delivery, it returns to the tasks' inbox.
            drop(mailbox.deliver(vec![delivery]));
        }
    }

    /// Aborts the tasks of a free entity, drops its object, and schedules its next activation.
    fn restart_tasks(&mut self, slot: ActivationSlot) {
        let now = self.partition.now.instant;
        let mut next = self.link_tasks(slot, Tasks::default());
        let activation = &mut self.active[slot];
        let previous =
            activation.tasks.take().filter(|previous| now - previous.since < Supervision::STABLE_AFTER);
        next.failures = previous.map_or(0, |previous| previous.failures);
        activation.tasks = Some(next);
        activation.postpone_restart(now);
        if let Some(object) = activation.entity.take() {
            activation.timers.begin(Some(&*object), false);
        }
    }
}
