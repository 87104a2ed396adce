//! The calls that wait for a busy entity, and the search for [cycles](crate::entities::deadlock) through them.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures_util::FutureExt;
use tumen_core::partitions::request::{CallError, Reply};
use tumen_core::supervision::ActorName;

use super::EntityHost;
use super::activations::Place;
use crate::calls::delivery::Delivery;
use crate::entities::deadlock;
use crate::entities::store::encode_reply;

/// Number of messages that can wait for one entity. Further ones return `Overloaded`.
const QUEUE_LEN_MAX: usize = 4096;

/// The search for a cycle through one queued call.
pub(super) struct DeadlockSearch {
    id: Arc<str>,
    call: u64,
    /// `None`: the search is due to begin.
    result: Option<Result<(), CallError>>,
}

impl EntityHost {
    pub(super) fn enqueue(&mut self, place: Place, delivery: Delivery) {
        let activation = &mut self.active[place];
        if activation.queue.len() >= QUEUE_LEN_MAX {
            self.services.watched.overseer().record_overload(&ActorName::entity(&activation.id));
            return delivery.reply(Err(CallError::Overloaded));
        }
        self.queued_count += 1;
        let call = self.queued_count;
        if !delivery.callers.actors().is_empty() {
            let id = Arc::clone(&activation.id);
            let delay = tokio::time::sleep(deadlock::delay(&id, &delivery.callers));
            self.searches.push(delay.map(move |()| DeadlockSearch { id, call, result: None }).boxed());
        }
        self.services.waiting.fetch_add(1, Ordering::Relaxed);
        activation.queue.push_back((call, delivery));
    }

    /// The call chains of the handlers that wait in an entity's queue.
    pub(super) fn waiters(&self, id: &[u8]) -> Reply {
        let activation = std::str::from_utf8(id).ok().and_then(|id| self.active.get(id));
        let calls = activation.iter().flat_map(|activation| &activation.queue).map(|(_, call)| call);
        let calls = calls.filter(|call| !call.callers.actors().is_empty() && call.deadline > self.now.0);
        encode_reply(&calls.map(|call| call.callers.actors()).collect::<Vec<_>>())
    }

    pub(super) fn handle_search(&mut self, DeadlockSearch { id, call, result }: DeadlockSearch) {
        let Some(place) = self.active.find(&id) else { return };
        let queue = &mut self.active[place].queue;
        let Ok(at) = queue.binary_search_by_key(&call, |(number, _)| *number) else { return };
        match result {
            None => {
                let router = self.services.router.clone();
                let callers = queue[at].1.callers.clone();
                self.searches.push(Box::pin(async move {
                    let result = Some(deadlock::search(&router, &id, &callers).await.map_or(Ok(()), Err));
                    DeadlockSearch { id, call, result }
                }));
            }
            Some(Err(cycle)) => {
                let Some((_, delivery)) = queue.remove(at) else { return };
                self.services.waiting.fetch_sub(1, Ordering::Relaxed);
                self.reject(delivery, cycle);
            }
            Some(Ok(())) => {}
        }
    }
}
