//! Stops the entities of a partition that moves or whose node shuts down. Also restarts individual entities for an
//! operator.
//!
//! ```text
//!  Serving ─ stop signal ─▶ Finishing ─┬──────────────────────────────┬─ slot closed ─▶ last handlers, `on_deactivate`
//!                                      └─ last node ─▶ Deactivating ─┘
//! ```

use std::future::poll_fn;
use std::sync::Arc;

use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};
use tokio::sync::oneshot;
use tumen_actors::alarm::Alarm;
use tumen_actors::calls::delivery::Delivery;
use tumen_actors::supervision::{Count, SupervisedInstance};
use tumen_core::partitions::request::MessageId;
use tumen_core::supervision::ActorName;

use super::EntityHost;
use crate::handlers::activations::Cause;
use crate::kind::Trigger;
use crate::partition::slot::ActivationSlot;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    Serving,
    /// No effect begins. While the stop waits for running ones, all other work does. After that, only the calls that the
    /// worker slot admits.
    Finishing,
    /// No other node takes the entities over. Messages are handled again, because the hooks may send some.
    Deactivating,
}

/// Returns a channel with the entities that an operator restarts. Each restart triggers the alarm.
pub(super) fn subscribe_restarts(
    supervised: &SupervisedInstance,
    alarm: &Alarm,
) -> UnboundedReceiver<ActorName> {
    let (sender, restarts) = unbounded_channel();
    let waker = alarm.context().waker().clone();
    supervised.on_restart(move |entity| {
        if sender.send(entity.clone()).is_ok() {
            waker.wake_by_ref();
        }
    });
    restarts
}

impl EntityHost {
    /// Drops `done` when the handlers and effects that run now are logged.
    pub(crate) fn handle_finish(&mut self, done: oneshot::Sender<()>) {
        self.read_clocks();
        let done = Arc::new(done);
        self.effects.finish(&done);
        for slot in self.active.slots() {
            let activation = &mut self.active[slot];
            // An entity that is loading, or paused for a restore, has no handler to log. Waiting for it would let a
            // hung disk delay the stop.
            if !matches!(activation.running, None | Some(Cause::Loading | Cause::Held { .. })) {
                activation.awaited_by.push(Arc::clone(&done));
            }
        }
        self.end_event();
    }

    /// Returns whether a stopping partition rejects this call. If the node is saturated for a method, its handlers
    /// overlap without a gap, so the stop would have to kill them.
    #[inline]
    pub(super) fn would_prolong_stop(&self, kind: &str, method: MessageId, delivery: &Delivery) -> bool {
        self.phase == Phase::Finishing
            && !delivery.is_cast()
            && !delivery.is_from_actor()
            && self.partition.supervised.actor_tracker().usage().is_full_for(kind, method)
    }

    /// Called when the node is stopping. Deactivates each active entity once it is free, and then drops `done`.
    /// Messages are still handled.
    pub(crate) fn handle_node_stopping(&mut self, done: oneshot::Sender<()>) {
        self.read_clocks();
        self.phase = Phase::Deactivating;
        let done = Arc::new(done);
        for slot in self.active.slots() {
            self.active[slot].stop = Some(Arc::clone(&done));
            self.schedule.set_check(&mut self.active, slot, Some(self.partition.now.instant));
        }
        self.end_event();
    }

    /// Waits for the running handlers, and deactivates all entities. Called after the worker slot was closed, because
    /// the partition is moving or the node is stopping.
    pub(crate) async fn hand_over(&mut self) {
        self.read_clocks();
        for slot in self.active.slots() {
            self.deactivate(slot);
            self.run_batch();
            // Yield, because hooks that never wait would otherwise occupy this thread until all entities are
            // deactivated.
            tokio::task::coop::consume_budget().await;
        }
        self.partition.log.flush();
        while let Some((slot, result)) = poll_fn(|cx| self.batch.poll_running(&mut self.lanes, cx)).await {
            self.read_clocks();
            self.handle_ended(slot, result, false);
            self.run_batch();
            self.deactivate(slot);
            self.run_batch();
            self.partition.log.flush();
        }
        self.indexes.finish_samples(&self.partition).await;
    }

    pub(super) fn deactivate(&mut self, slot: ActivationSlot) {
        if self.active.at(slot).is_some_and(|activation| activation.entity.is_some()) {
            self.begin(slot, Cause::Deactivation, Trigger::Deactivate);
        }
    }

    /// Drops the objects of restarted entities. As in a rollback, they keep their timers. The watchdog has already
    /// interrupted any running handlers.
    pub(super) fn take_restarts(&mut self) {
        while let Ok(entity) = self.restarts.try_recv() {
            let id = entity.entity_id();
            self.partition.supervised.actor_tracker().count(&entity, Count::Restart);
            self.messages.inboxes.resume(&id, None);
            self.active.find(&id).into_iter().for_each(|slot| self.active[slot].interrupt_tasks());
            if let Some(slot) = self.active.find(&id)
                && let Some(object) = self.active[slot].entity.take()
            {
                self.active[slot].timers.begin(Some(&*object), false);
                drop(object);
                self.advance(slot, true);
            }
        }
    }
}
