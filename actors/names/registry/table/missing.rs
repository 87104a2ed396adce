//! Queues for names that are missing from the table, but may return: after this node has left a cluster, and during a
//! restore.
//!
//! The name's next entry adopts the queue. So a name has only one queue at a time, and a message that is sent after
//! the name has returned can't overtake the messages that have waited.

use std::sync::Arc;

use tumen_core::names::{FencingToken, Name, directory_of};

use super::{NameEntry, NameTable, ShardState};
use crate::names::delivery::queue::NameQueue;

impl NameTable {
    /// Returns the queue of a name even if the name is missing. The second value is true if the queue was created for
    /// a missing name. The caller then has to remove it with [`Self::remove_missing_if`], unless the name returns.
    pub(crate) fn queue_even_if_missing(&self, name: &Name) -> Option<(Arc<NameQueue>, bool)> {
        let mut shard = self.shard(directory_of(name))?.inner.write();
        if let Some(entry) = shard.entries.get(name).filter(|entry| !entry.is_guard()) {
            return Some((Arc::clone(entry.queue(name)), false));
        }
        if let Some(queue) = shard.queues_of_missing.get(name) {
            return Some((Arc::clone(queue), false));
        }

        let queue = Arc::new(NameQueue::new(name.clone()));
        shard.queues_of_missing.insert(name.clone(), Arc::clone(&queue));
        Some((queue, true))
    }

    /// Removes the queue of a missing name if `close` closes it. Returns true if the queue no longer waits for its name.
    /// `close` runs under the table's lock, so that no entry adopts a closed queue.
    pub(crate) fn remove_missing_if(&self, queue: &Arc<NameQueue>, close: impl FnOnce() -> bool) -> bool {
        let Some(shard) = self.shard(directory_of(&queue.name)) else { return true };
        let mut shard = shard.inner.write();
        if !shard.queues_of_missing.get(&queue.name).is_some_and(|waiting| Arc::ptr_eq(waiting, queue)) {
            return true;
        }

        let is_closed = close();
        if is_closed {
            shard.queues_of_missing.remove(&queue.name);
        }
        is_closed
    }
}

impl ShardState {
    /// Takes over the queues that still have messages from the state that this node had in the cluster it has left.
    /// Returns those whose names were in the table until now.
    pub(super) fn keep_queues_of(&mut self, previous: Self) -> Vec<Arc<NameQueue>> {
        self.instance_offset = previous.instance_number(previous.last).0.saturating_add(1);
        self.queues_of_missing = previous.queues_of_missing;

        let mut kept = Vec::new();
        for queue in previous.entries.into_values().filter_map(NameEntry::into_queue) {
            if !queue.close_if_idle() {
                queue.unbind();
                self.queues_of_missing.insert(queue.name.clone(), Arc::clone(&queue));
                kept.push(queue);
            }
        }
        kept
    }

    /// Gives the queue that has waited for a name to the name's new entry.
    pub(super) fn adopt_queue(&mut self, name: &Name) {
        if self.queues_of_missing.is_empty() {
            return;
        }
        if let Some(entry) = self.entries.get_mut(name)
            && !entry.is_guard()
            && let Some(queue) = self.queues_of_missing.remove(name)
        {
            queue.wake();
            entry.set_queue(queue);
        }
    }

    /// Returns the number by which a queue knows the instance with this claim. A queue relies on these numbers growing,
    /// whereas the next cluster numbers its claims anew.
    #[inline]
    pub(super) const fn instance_number(&self, claim_number: FencingToken) -> FencingToken {
        FencingToken(claim_number.0.saturating_add(self.instance_offset))
    }
}
