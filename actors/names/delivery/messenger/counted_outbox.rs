//! The outbox of a link. Its messages count against the node's [`QueueBudget`] until they have finished.

use std::sync::Arc;

use tumen_core::names::queue::outbox::{Outbox, Outgoing, Unfinished};

use crate::overload::queue_budget::{QueueBudget, QueueStep, queued_size};

pub(super) struct CountedOutbox<T> {
    /// Messages enter and leave it only through the methods below.
    pub(super) outbox: Outbox<T>,
    bytes_by_actor: foldhash::HashMap<u64, usize>,
    budget: Arc<QueueBudget>,
}

impl<T> CountedOutbox<T> {
    pub(super) fn new(budget: Arc<QueueBudget>) -> Self {
        Self { outbox: Outbox::default(), bytes_by_actor: foldhash::HashMap::default(), budget }
    }

    #[inline]
    pub(super) fn has_capacity(&self, actor: u64, entry: QueueStep, body_len: usize) -> bool {
        let queued = self.bytes_by_actor.get(&actor).copied().unwrap_or(0);
        self.outbox.has_capacity(actor) && self.budget.admits(entry, queued, queued_size(body_len))
    }

    /// See [`Outbox::add`].
    #[inline]
    pub(super) fn add(&mut self, message: Outgoing<T>) -> bool {
        let queued = self.bytes_by_actor.entry(message.actor).or_default();
        let after = *queued + queued_size(message.bytes);
        self.budget.record(std::mem::replace(queued, after), after);
        self.outbox.add(message)
    }

    /// See [`Outbox::end`].
    pub(super) fn end(&mut self, number: u64) -> Option<T> {
        let &Outgoing { actor, bytes, .. } = self.outbox.message(number)?;
        let queued = self.bytes_by_actor.get_mut(&actor)?;
        let after = *queued - queued_size(bytes);
        self.budget.record(std::mem::replace(queued, after), after);

        if after == 0 {
            self.bytes_by_actor.remove(&actor);
        }
        self.outbox.end(number)
    }

    /// See [`Outbox::close`].
    pub(super) fn close(self) -> Vec<Unfinished<T>> {
        self.bytes_by_actor.values().for_each(|queued| self.budget.record(*queued, 0));
        self.outbox.close()
    }
}
