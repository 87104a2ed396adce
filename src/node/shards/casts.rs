//! Casts to shards. Each key or index has a queue on the sender's node, whose first cast is under way as a call.
//!
//! The queue of a name would lead a cast to the same index after a resize, or drop it with a removed shard.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep};
use tumen_actors::names::{NameFailure, WAITING_ON_NODE_BYTES_MAX, WAITING_ON_NODE_MAX};
use tumen_actors::task;
use tumen_actors::transport::Deadline;
use tumen_core::names::Name;
use tumen_core::partitions::request::{BODY_LEN_MAX, CallError, MessageId};
use tumen_core::supervision::{ActorName, Role};

use super::ShardClient;
use super::client::{Absence, pause_after};
use crate::error::{Error, Result};
use crate::node::{EncodedMessage, PreparedCall, wait_for_room};
use crate::shards::{Address, Target};

/// Deadline of one try.
const TRY_WITHIN: Duration = Duration::from_secs(3600);
/// Longest time for which a node that stops waits for its casts.
const FLUSH_WITHIN: Duration = Duration::from_secs(2);

/// The casts of one node that have not ended.
pub(super) struct Casts {
    queues: Mutex<Queues>,
    /// A cast may come from a thread without a runtime.
    runtime: Handle,
}

#[derive(Default)]
struct Queues {
    /// Each has a task, and is not empty.
    by_target: BTreeMap<(Name, Target), VecDeque<Cast>>,
    count: usize,
    bytes: usize,
    last_number: u64,
}

#[derive(Clone)]
struct Cast {
    number: u64,
    id: MessageId,
    body: Bytes,
    is_idempotent: bool,
}

impl Casts {
    pub(super) fn new() -> Self {
        Self { queues: Mutex::default(), runtime: Handle::current() }
    }

    /// Removes the first cast of a queue, and returns the next one.
    fn take_next(&self, key: &(Name, Target)) -> Option<Cast> {
        let queues = &mut *self.queues.lock();
        let queue = queues.by_target.get_mut(key)?;
        queues.bytes -= queue.pop_front()?.body.len();
        queues.count -= 1;

        let next = queue.front().cloned();
        if next.is_none() {
            queues.by_target.remove(key);
        }
        next
    }
}

impl ShardClient {
    pub(crate) fn cast(self: &Arc<Self>, address: &Address, prepared: PreparedCall) -> Result<()> {
        self.enqueue(address, &prepared.map_err(|error| *error)?)
    }

    pub(crate) async fn cast_within(
        self: &Arc<Self>,
        address: &Address,
        prepared: PreparedCall,
        within: Duration,
    ) -> Result<()> {
        let encoded = prepared.map_err(|error| *error)?;
        wait_for_room(within, || self.enqueue(address, &encoded)).await
    }

    fn enqueue(self: &Arc<Self>, address: &Address, encoded: &EncodedMessage) -> Result<()> {
        let set = address.set()?;
        let len = encoded.body.len();
        self.partitions.check_not_restoring()?;
        if len > BODY_LEN_MAX {
            return Err(Error::invalid(format!(
                "a message has at most {BODY_LEN_MAX} bytes, this one has {len}"
            )));
        }
        match self.find(set, address.target) {
            Err(absence @ (Absence::Halted(_) | Absence::Missing(_))) => {
                return Err(self.error_of(set, absence));
            }
            Err(_) if self.sets.runtime.is_ending() => return Err(Error::Stopped),
            _ => {}
        }

        let queues = &mut *self.casts.queues.lock();
        if queues.count >= WAITING_ON_NODE_MAX || queues.bytes + len > WAITING_ON_NODE_BYTES_MAX {
            return Err(Error::Name(NameFailure::QueueFull(set.clone())));
        }
        queues.count += 1;
        queues.bytes += len;
        queues.last_number += 1;

        let is_idempotent = encoded.message_type.is_idempotent;
        let cast =
            Cast { number: queues.last_number, id: encoded.id, body: encoded.body.clone(), is_idempotent };
        let key = (set.clone(), address.target);
        let queue = queues.by_target.entry(key.clone()).or_default();
        if queue.is_empty() {
            task::spawn_on(&self.casts.runtime, Arc::clone(self).run_queue(key, cast.clone()));
        }
        queue.push_back(cast);
        Ok(())
    }

    async fn run_queue(self: Arc<Self>, key: (Name, Target), first: Cast) {
        let (set, target) = &key;
        let mut next = Some(first);
        while let Some(cast) = next {
            if let Err(why) = self.send_cast(set, *target, &cast).await {
                tracing::debug!(%set, error = %why, "cast to a shard failed");
                let kind = self
                    .sets
                    .get(set)
                    .map_or_else(|| "unknown".to_owned(), |it| it.record.spec.kind.to_string());
                let receiver = ActorName::new(Role::Singleton, kind, set.to_string());
                self.sets.runtime.names().count_dropped_cast(&receiver, &why);
            }
            next = self.casts.take_next(&key);
        }
    }

    /// Repeats a cast for as long as nothing has changed and its receiver exists.
    async fn send_cast(&self, set: &Name, target: Target, cast: &Cast) -> Result<(), CallError> {
        let begun = Instant::now();
        loop {
            let deadline = Deadline::after(TRY_WITHIN);
            match self.deliver(set, target, cast.id, &cast.body, cast.is_idempotent, deadline).await {
                Ok(Err(
                    CallError::Overloaded | CallError::NoQuorum | CallError::Timeout { maybe_applied: false },
                )) => {}
                Ok(reply) => return reply.map(drop),
                Err(Error::NotFound(why)) => return Err(CallError::NoPartition(why)),
                Err(_) => {}
            }
            if self.sets.runtime.is_ending() {
                return Err(CallError::NotReady);
            }
            sleep(pause_after(begun.elapsed())).await;
        }
    }

    /// Keeps a call behind this node's casts to the same key, or to any key of the same index. Returns false at the deadline.
    pub(super) async fn wait_for_earlier_casts(
        &self,
        set: &Name,
        target: Target,
        deadline: Deadline,
    ) -> bool {
        let last_number = self.casts.queues.lock().last_number;
        while self.has_cast_up_to(set, target, last_number) {
            if Instant::now() >= deadline.instant() {
                return false;
            }
            sleep(pause_after(deadline.elapsed())).await;
        }
        true
    }

    fn has_cast_up_to(&self, set: &Name, target: Target, number: u64) -> bool {
        let is_earlier = |queue: &VecDeque<Cast>| queue.front().is_some_and(|cast| cast.number <= number);
        let Target::Index(index) = target else {
            return self.casts.queues.lock().by_target.get(&(set.clone(), target)).is_some_and(is_earlier);
        };

        let count = self.sets.get(set).map_or(0, |known| known.record.wanted);
        let queues = self.casts.queues.lock();
        let mut of_set =
            queues.by_target.range((set.clone(), Target::Index(0))..=(set.clone(), Target::Key(u64::MAX)));
        of_set.any(|((_, target), queue)| target.index(count) == index && is_earlier(queue))
    }

    /// Waits a short time for this node's casts, because it stops.
    pub(in crate::node) async fn flush_casts(&self, within: Duration) {
        let begun = Instant::now();
        while self.casts.queues.lock().count > 0 && begun.elapsed() < within.min(FLUSH_WITHIN) {
            sleep(pause_after(begun.elapsed())).await;
        }
    }
}
