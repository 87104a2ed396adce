//! Routes each message for a set of shards to the queue of one shard. From there on, it is treated like any message to
//! a name.
//!
//! ```text
//!  another count is wanted ─▶ the queues send nothing ─▶ all sent messages have ended or returned ─▶ regroup into new queues
//! ```
//!
//! A queue serves one layout of its set, and sees no instance of another. So no key reaches a shard that doesn't own it.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, RwLock};
use tokio::time::{Instant, sleep};
use tumen_core::SortedMap;
use tumen_core::call_chain::child_label;
use tumen_core::names::children::shards::{self, Layout, Target};
use tumen_core::names::queue::EnqueueError;
use tumen_core::names::{Name, directory_of};
use tumen_core::partitions::identity::LogPosition;
use tumen_core::sorting::SharedSort;

use super::Messenger;
use super::queue_task::CASTS_WAIT_MAX;
use crate::names::delivery::queue::{NameMessage, NameQueue, ShardChoice};
use crate::{call_chain, task};

/// Number of queues of a set that has no shards yet.
const PARKING_QUEUES: u32 = 16;
/// Interval at which a resize checks the sent messages.
const CHECK_EVERY: Duration = Duration::from_millis(10);

/// This node's queues for all sets to which it has sent a message.
#[derive(Default)]
pub(super) struct Sets {
    /// Lock order: this lock first, then the name table.
    queues: RwLock<SortedMap<Name, SetQueues>>,
    declared: Mutex<Vec<Name>>,
    last_number: AtomicU64,
}

struct SetQueues {
    layout: Layout,
    /// Never empty.
    by_index: Vec<Arc<NameQueue>>,
    is_held: bool,
}

impl Sets {
    /// Numbers a new message.
    #[inline]
    pub(super) fn choose(&self, target: Target) -> ShardChoice {
        ShardChoice { target, number: self.last_number.fetch_add(1, Ordering::Relaxed) }
    }

    /// Calls a function with a shard's queue. The queue may be outdated.
    #[inline]
    pub(super) fn with_queue<T>(
        &self,
        set: &Name,
        target: Target,
        send: impl FnOnce(&Arc<NameQueue>) -> Option<T>,
    ) -> Option<T> {
        send(self.queues.read().get(set)?.queue_for(target)?)
    }

    pub(super) fn all_queues(&self) -> Vec<Arc<NameQueue>> {
        self.queues.read().values().flat_map(|set| set.by_index.iter().cloned()).collect()
    }

    fn in_flight(&self, set: &Name) -> usize {
        let all = self.queues.read();
        all.get(set).map_or(0, |set| set.by_index.iter().map(|queue| queue.progress().1).sum())
    }
}

impl SetQueues {
    fn new(set: &Name, layout: Layout) -> Self {
        let len = if layout.count == 0 { PARKING_QUEUES } else { layout.count };
        let by_index = (0..len).map(|index| Arc::new(NameQueue::of_shard(set, layout, index))).collect();
        Self { layout, by_index, is_held: false }
    }

    /// `None`: the set has no such index.
    #[inline]
    fn queue_for(&self, target: Target) -> Option<&Arc<NameQueue>> {
        let count = self.by_index.len() as u32;
        let index = target.index(Layout { count, ..self.layout });
        // Queues that will never send only park messages until they are regrouped, so any of them can take any message.
        let only_keeps = self.is_held || self.layout.count == 0;
        self.by_index.get(if only_keeps { index % count } else { index } as usize)
    }
}

impl Messenger {
    /// Lets messages wait for a set that doesn't exist yet.
    pub(crate) fn expect_set(&self, set: Name) {
        self.shared.sets.declared.lock().push(set);
    }

    /// Returns the queue for a message. `None`: there is no such set or index.
    pub(super) fn queue_of_shard(&self, set: &Name, target: Target) -> Option<Arc<NameQueue>> {
        let sets = &self.shared.sets;
        let is_known = sets.queues.read().contains_key(set);
        if !is_known {
            let layout = self.wanted_layout(set)?;
            // Clean up: the queues of a removed set are closed when they next read its record.
            let others: Vec<Name> = sets.queues.read().keys().cloned().collect();
            others.iter().for_each(|other| self.follow_record(other));
            sets.queues.write().entry(set.clone()).or_insert_with(|| SetQueues::new(set, layout));
        }

        self.follow_record(set);
        sets.with_queue(set, target, |queue| Some(Arc::clone(queue)))
    }

    /// Applies the set's record to a queue in which messages wait.
    pub(super) fn review_shard(&self, set: &Name, queue: &Arc<NameQueue>) {
        let table = &self.shared.table;
        if let Some(record) = table.set_record(set)
            && (record.wanted == 0 || record.is_resizing())
        {
            // Fail calls instead of queueing them if the set is paused, which may last indefinitely. During a resize,
            // fail the calls from the set's own shards, because the resize waits for those shards.
            let calls = queue.take_calls(|call| record.wanted == 0 || call.is_from_own_set);
            calls.into_iter().for_each(NameMessage::reply_timeout);
        }

        // A directory that has lost entries numbers its instances anew.
        let last_instance = queue.last_instance();
        if table.holder_of(queue).is_some_and(|(instance, _)| instance < last_instance) {
            self.renew_queues(set, &|queues| queues.by_index.iter().any(|it| Arc::ptr_eq(it, queue)));
        }
        self.follow_record(set);
    }

    fn follow_record(&self, set: &Name) {
        self.renew_queues(set, &|queues| {
            self.wanted_layout(set).is_none_or(|wanted| wanted.count > 0 && wanted != queues.layout)
        });
    }

    /// Returns the layout that the set should have. Its count is 0 while the set is paused or may still be created.
    /// Returns `None` if there is no such set.
    fn wanted_layout(&self, set: &Name) -> Option<Layout> {
        let table = &self.shared.table;
        let stored = || table.set_record(set).map(|record| record.wanted_layout());
        if let Some(layout) = stored() {
            return Some(layout);
        }

        let is_uninformed = table.awaits_copy() || table.position(directory_of(set)) == LogPosition::ZERO;
        let is_declared = self.shared.sets.declared.lock().contains(set);
        // Read the record again, because it may have just arrived.
        if is_uninformed || is_declared { Some(Layout::default()) } else { stored() }
    }

    fn renew_queues(&self, set: &Name, is_outdated: &dyn Fn(&SetQueues) -> bool) {
        let sets = &self.shared.sets;
        let is_due = |queues: &SetQueues| !queues.is_held && is_outdated(queues);
        if !sets.queues.read().get(set).is_some_and(is_due) {
            return;
        }

        let mut all = sets.queues.write();
        let Some(queues) = all.get_mut(set) else { return };
        if !is_due(queues) {
            return;
        }
        queues.is_held = true;
        queues.by_index.iter().for_each(|queue| queue.hold());
        drop(all);

        if sets.in_flight(set) == 0 {
            return self.regroup(set);
        }
        task::spawn_on(&self.shared.runtime, self.clone().regroup_after_returns(set.clone()));
    }

    /// Regroups the messages once the previous instances have stopped, and messages are no longer being returned from
    /// their nodes.
    async fn regroup_after_returns(self, set: Name) {
        let mut in_flight = usize::MAX;
        let mut progressed_at = Instant::now();
        while in_flight > 0 && progressed_at.elapsed() < CASTS_WAIT_MAX {
            tokio::select! {
                biased;
                () = self.wait_until_stopped() => return,
                () = sleep(CHECK_EVERY) => {}
            }

            let before = std::mem::replace(&mut in_flight, self.shared.sets.in_flight(&set));
            if in_flight < before || self.shared.table.set_record(&set).is_some_and(|it| it.is_resizing()) {
                progressed_at = Instant::now();
            }
        }
        self.regroup(&set);
    }

    /// Moves the messages of held queues into those of the wanted layout. The lock keeps new messages behind them.
    fn regroup(&self, set: &Name) {
        let mut all = self.shared.sets.queues.write();
        let Some(previous) = all.remove(set) else { return };
        let mut items: Vec<NameMessage> =
            previous.by_index.iter().flat_map(|queue| queue.dissolve()).collect();
        items.shared_sort_by_key(|item| item.shard.map(|shard| shard.number));

        let layout = self.wanted_layout(set);
        tracing::debug!(%set, ?layout, messages = items.len(), "messages to a set of shards regrouped");
        if let Some(layout) = layout {
            all.insert(set.clone(), SetQueues::new(set, layout));
        }

        for mut item in items {
            item.keeps_slot = true;
            match item.shard.and_then(|shard| all.get(set)?.queue_for(shard.target)) {
                Some(queue) => self.enqueue(queue, None, item),
                None => item.reject(set, EnqueueError::Closed, None),
            }
        }
    }
}

/// Returns whether a shard of this set is waiting for the current task. A resize can't complete before that shard's
/// handler has finished.
pub fn is_called_by_set(set: &Name) -> bool {
    let callers = call_chain::current();
    if callers.is_empty() {
        return false;
    }
    let prefix = format!("{}{}", child_label(set), shards::INFIX);
    let is_number = |text: &str| text.bytes().all(|byte| byte.is_ascii_digit() || byte == b'~');
    callers.actors().iter().any(|label| label.strip_prefix(&prefix).is_some_and(is_number))
}
