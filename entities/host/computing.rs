//! Load shedding for CPU-bound handlers. Such a handler blocks all entities of its partition, so calls pile up in the
//! worker's mailbox instead of in an entity's queue. The backlog of that mailbox counts only the time for which a
//! handler occupies the thread.

use std::time::Duration;

use tokio::time::Instant;
use tumen_actors::calls::delivery::Delivery;
use tumen_actors::calls::delivery::turns::{Turn, TurnEntity};
use tumen_actors::overload::backlog::LONG_FROM;
use tumen_core::entities::requests::Envelope;

use super::EntityHost;

impl EntityHost {
    /// Starts measuring handlers if a batch of `len` messages was slow. For a single call that has delayed no other
    /// call, the clock isn't read.
    #[inline]
    pub(super) fn notice_long_batch(&mut self, begun_at: Instant, len: usize) {
        let Some(method) = self.last_method.take() else { return };
        let backlog = self.partition.supervised.backlog();
        if backlog.is_measured() || (len == 1 && !self.mailboxes.has_waiting()) {
            return;
        }

        let took = begun_at.elapsed() / len as u32;
        if took >= LONG_FROM {
            backlog.record(method, took);
        }
    }

    /// Begins a call in a batch of its own, and measures that.
    #[cold]
    pub(super) fn handle_measured_call(&mut self, mut delivery: Delivery) {
        let body = delivery.body.clone();
        let Some(Envelope { id, kind, message, .. }) = Envelope::decode(&body) else {
            return self.handle_call(delivery);
        };
        let entity = TurnEntity { id, kind, backlog: None };
        let turn = Turn::new(&self.partition.supervised, message).of_entity(&entity);
        if let Err(rejection) = turn.leave_queue(&mut delivery) {
            return delivery.reply(Err(rejection));
        }

        let slot = delivery.turn.take();
        let begun_at = Instant::now();
        self.handle_call(delivery);
        self.run_batch();
        self.read_clocks();
        drop(slot);

        // Shorter handlers count as free, because for them batching is worth more than measuring.
        let took = self.partition.now.instant - begun_at;
        let is_long = took >= LONG_FROM;
        self.partition.supervised.backlog().record(message, if is_long { took } else { Duration::ZERO });
        if is_long {
            self.partition.log.flush();
        }
    }
}
