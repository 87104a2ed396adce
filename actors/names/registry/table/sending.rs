//! The table as the senders of messages read it.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use tumen_core::ids::NodeBoot;
use tumen_core::names::children::shards::{self, Record};
use tumen_core::names::{ActorAddress, FencingToken, Name, directory_of};

use super::{NameEntry, NameTable, ShardState};
use crate::names::children::child::actor_name;
use crate::names::delivery::queue::{LocalRoute, NameQueue};

/// An instance that can respond, with the number by which queues know it.
type Instance = (FencingToken, ActorAddress);

impl NameTable {
    /// Returns the queue of a name, and its holder if it has one. `None`: the name is not registered.
    pub(crate) fn send_target(&self, name: &Name) -> Option<(Arc<NameQueue>, Option<Instance>)> {
        self.read(directory_of(name), |shard| {
            let entry = shard.entries.get(name).filter(|entry| !entry.is_guard())?;
            Some((Arc::clone(entry.queue(name)), self.instance_of(shard, entry)))
        })?
    }

    /// Returns the instance that may receive the messages of a queue.
    pub(crate) fn holder_of(&self, queue: &NameQueue) -> Option<Instance> {
        self.read(directory_of(&queue.name), |shard| self.instance_of(shard, shard.entry_for(queue)?))?
    }

    /// Calls a function with a name's running child and its queue, under the table's lock. For a shard, the caller
    /// supplies the queue.
    #[inline]
    pub(crate) fn with_running_child<T>(
        &self,
        name: &Name,
        queue: Option<&Arc<NameQueue>>,
        send: impl FnOnce(FencingToken, &ActorAddress, &Arc<NameQueue>) -> Option<T>,
    ) -> Option<T> {
        self.read(directory_of(name), |shard| {
            let entry = match queue {
                Some(queue) => shard.entry_for(queue)?,
                None => shard.entries.get(name)?,
            };
            let holder = entry.reachable_child().filter(|holder| !self.is_silent(&holder.node))?;
            let queue = queue.unwrap_or_else(|| entry.queue(name));
            let spec = &entry.child()?.spec;
            queue.receiver(|| actor_name(&queue.name, spec));
            send(shard.instance_number(entry.number), holder, queue)
        })?
    }

    /// Returns the queue of a name. `None`: the name is not registered.
    pub(crate) fn queue_of(&self, name: &Name) -> Option<Arc<NameQueue>> {
        self.read(directory_of(name), |shard| {
            let entry = shard.entries.get(name).filter(|entry| !entry.is_guard())?;
            Some(Arc::clone(entry.queue(name)))
        })?
    }

    /// Changes whenever a member may have stopped serving or become silent, which invalidates all routes.
    #[inline]
    pub(crate) fn members_version(&self) -> u64 {
        self.shared.members_version.load(Ordering::Acquire)
    }

    /// Binds a name's queue to the route that `find` returns for the child that runs on `me`.
    #[cold]
    pub(crate) fn bind_route(
        &self,
        queue: &Arc<NameQueue>,
        me: &NodeBoot,
        find: impl FnOnce(FencingToken, &ActorAddress) -> Option<LocalRoute>,
    ) {
        self.read(directory_of(&queue.name), |shard| {
            // The name may have been freed and registered again, with another queue.
            let entry = shard.entries.get(&queue.name)?;
            entry.used_queue().filter(|own| Arc::ptr_eq(own, queue))?;
            let Some(child) = entry.child().filter(|_| entry.holder_node() == Some(me)) else {
                queue.bind(None);
                return None;
            };

            // These conditions can change while the entry stays the same, so a negative result is not recorded.
            let holder = entry.reachable_child().filter(|holder| !self.is_silent(&holder.node))?;
            queue.receiver(|| actor_name(&queue.name, &child.spec));
            queue.bind(Some(find(shard.instance_number(entry.number), holder)?));
            Some(())
        });
    }

    /// Returns the record of a set of shards.
    pub(crate) fn set_record(&self, set: &Name) -> Option<Arc<Record>> {
        self.read(directory_of(set), |shard| shard.sets.get(set).cloned())?
    }

    /// Returns the queues of the names to which this node has sent a message, in any order.
    pub(crate) fn used_queues(&self) -> Vec<Arc<NameQueue>> {
        let mut queues = Vec::new();
        for shard in &self.shared.shards {
            queues.extend(shard.inner.read().entries.values().filter_map(NameEntry::used_queue).cloned());
        }
        queues
    }

    /// Messages to a silent member wait here, so that a successor can have them if it is lost.
    #[inline(always)]
    fn instance_of(&self, shard: &ShardState, entry: &NameEntry) -> Option<Instance> {
        let holder = entry.reachable_holder().filter(|holder| !self.is_silent(&holder.node))?;
        Some((shard.instance_number(entry.number), holder))
    }
}

impl ShardState {
    /// Decodes the records of all sets again.
    pub(super) fn index_sets(&mut self) {
        let records =
            self.meta_under(shards::KEY_PREFIX).filter_map(|(key, meta)| Record::decode(key, &meta.value));
        self.sets = records.map(|record| (record.name.clone(), Arc::new(record))).collect();
    }

    /// A set's record lies in the directory of its shards, so one lock shows an instance together with its layout.
    #[inline]
    fn entry_for(&self, queue: &NameQueue) -> Option<&NameEntry> {
        if let Some((set, layout)) = &queue.set
            && !self.sets.get(set)?.runs_with(*layout)
        {
            return None;
        }
        self.entries.get(&queue.name)
    }
}
