//! The calls that wait for a busy entity, and the search for [cycles](super::deadlock) through them.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::Poll;

use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use tokio::time::Instant;
use tumen_actors::alarm::Alarm;
use tumen_actors::calls::delivery::Delivery;
use tumen_actors::supervision::ActorLimit;
use tumen_core::partitions::request::{CallError, Reply};
use tumen_core::supervision::ActorName;

use super::activations::{Activation, Activations, QueuedCall};
use super::deadlock;
use crate::partition::Partition;
use crate::replies::encode_reply;

/// Number of messages that can wait for one entity. Further ones return `Overloaded`.
const QUEUE_LEN_MAX: usize = ActorLimit::EntityMailbox.max();

/// The search for a cycle through one queued call.
struct DeadlockSearch {
    id: Arc<str>,
    call: u64,
    /// `None`: the search is due to begin.
    result: Option<Result<(), CallError>>,
}

pub(crate) struct Mailboxes {
    /// Number of messages in the mailbox and in the queues of all entities. The router limits it.
    waiting: Arc<AtomicUsize>,
    /// Number of calls that have entered a queue.
    queued_count: u64,
    searches: FuturesUnordered<BoxFuture<'static, DeadlockSearch>>,
}

impl Mailboxes {
    pub(crate) fn new(waiting: Arc<AtomicUsize>) -> Self {
        Self { waiting, queued_count: 0, searches: FuturesUnordered::new() }
    }

    /// Records that `count` messages have left the worker's mailbox.
    pub(crate) fn handle_received(&self, count: usize) {
        self.waiting.fetch_sub(count, Ordering::Relaxed);
    }

    pub(crate) fn has_waiting(&self) -> bool {
        self.waiting.load(Ordering::Relaxed) > 0
    }

    pub(crate) fn push(
        &mut self,
        partition: &Partition,
        activation: &mut Activation,
        mut delivery: Delivery,
    ) {
        if activation.queue.len() >= QUEUE_LEN_MAX || !find_capacity(partition, activation, &mut delivery) {
            partition.supervised.actor_tracker().record_overload(&ActorName::entity(&activation.id));
            delivery.count_rejection(&partition.supervised);
            return delivery.reply(Err(CallError::Overloaded));
        }
        self.push_unlimited(activation, delivery);
        let owner =
            || Some((partition.supervised.actor_tracker().clone(), ActorName::entity(&activation.id)));
        activation.gauges.set(ActorLimit::EntityMailbox, activation.queue.len(), owner);
    }

    /// Queues a request even if the mailbox is full. Only an operator's requests may do so.
    pub(crate) fn push_unlimited(&mut self, activation: &mut Activation, delivery: Delivery) {
        self.queued_count += 1;
        let call = self.queued_count;
        // Only a call for which another handler waits can be part of a cycle.
        if !delivery.callers.actors().is_empty() {
            let id = Arc::clone(&activation.id);
            let delay = tokio::time::sleep(deadlock::delay(&id, &delivery.callers));
            self.searches.push(delay.map(move |()| DeadlockSearch { id, call, result: None }).boxed());
        }
        // The call has left the mailbox, but still counts towards the router's limit.
        self.waiting.fetch_add(1, Ordering::Relaxed);
        activation.queue.push_back(QueuedCall { number: call, delivery });
    }

    pub(crate) fn pop(&self, activation: &mut Activation) -> Option<Delivery> {
        let call = activation.queue.pop_front()?;
        activation.gauges.update(ActorLimit::EntityMailbox, activation.queue.len());
        self.waiting.fetch_sub(1, Ordering::Relaxed);
        Some(call.delivery)
    }

    /// Continues the searches, and rejects the calls that close a cycle.
    pub(crate) fn break_cycles(&mut self, partition: &Partition, active: &mut Activations, alarm: &Alarm) {
        while let Poll::Ready(Some(search)) = self.searches.poll_next_unpin(&mut alarm.context()) {
            self.handle_search(partition, active, search);
        }
    }

    fn handle_search(&mut self, partition: &Partition, active: &mut Activations, search: DeadlockSearch) {
        let DeadlockSearch { id, call, result } = search;
        let Some(slot) = active.find(&id) else { return };
        let queue = &mut active[slot].queue;
        let Ok(at) = queue.binary_search_by_key(&call, |queued| queued.number) else { return };
        match result {
            None => {
                let router = partition.router.clone();
                let callers = queue[at].delivery.callers.clone();
                self.searches.push(Box::pin(async move {
                    let result = Some(deadlock::search(&router, &id, &callers).await.map_or(Ok(()), Err));
                    DeadlockSearch { id, call, result }
                }));
            }
            Some(Err(cycle)) => {
                let Some(QueuedCall { delivery, .. }) = queue.remove(at) else { return };
                self.waiting.fetch_sub(1, Ordering::Relaxed);
                partition.reject(delivery, cycle);
            }
            Some(Ok(())) => {}
        }
    }
}

/// Charges a call's bytes to its entity instead of its partition, so that a slow entity doesn't use up the capacity of
/// the other entities.
fn find_capacity(partition: &Partition, activation: &Activation, delivery: &mut Delivery) -> bool {
    delivery.charge = None;
    if !delivery.needs_room(activation.queue.len()) {
        return true;
    }

    // Only the queued calls refer to the entity's counter, so an entity without a queue needs no memory for one.
    let last = activation.queue.iter().rev().find_map(|call| call.delivery.charge.as_ref());
    let load = last.map(|charge| Arc::clone(&charge.load)).unwrap_or_default();
    delivery.take_capacity(&load, partition.supervised.actor_tracker().queue_budget())
}

/// The call chains of the handlers that wait in an entity's queue.
pub(crate) fn waiters(active: &Activations, now: Instant, id: &[u8]) -> Reply {
    let activation = std::str::from_utf8(id).ok().and_then(|id| active.get(id));
    let calls = activation.iter().flat_map(|activation| &activation.queue).map(|call| &call.delivery);
    let calls = calls.filter(|call| !call.callers.actors().is_empty() && call.deadline > now);
    encode_reply(&calls.map(|call| call.callers.actors()).collect::<Vec<_>>())
}
