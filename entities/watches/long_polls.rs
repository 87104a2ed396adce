//! Serves readers of events that have no [subscription](super::waits), because their node has too many. A request for
//! events that don't exist yet waits here for a few seconds.

use std::time::Duration;

use tokio::time::Instant;
use tumen_actors::call_chain;
use tumen_actors::calls::delivery::{Delivery, PendingReply};
use tumen_actors::codec;
use tumen_actors::table::{Seen, Table};
use tumen_core::SortedMap;
use tumen_core::entities::requests::{Envelope, QUERY};
use tumen_core::entities::watches::events::{EventId, EventPage, WATCH, Watch};
use tumen_core::partitions::request::CallError;

use super::events;
use crate::messages::store::MessageStore;
use crate::partition::Partition;
use crate::replies::{encode_reply, malformed};

/// Number of requests that can wait in a partition. Further ones are `Overloaded`, and their readers ask again after a pause.
const PARKED_MAX: usize = 4096;
/// A request waits for one to two times this duration, and then returns an empty page.
const PARKED_FOR: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(crate) struct LongPolls {
    by_id: SortedMap<String, Vec<Parked>>,
    count: usize,
    sweep_at: Option<Instant>,
}

struct Parked {
    delivery: Delivery,
    after: EventId,
    since: Instant,
}

impl LongPolls {
    pub(crate) const fn are_waiting(&self) -> bool {
        self.count > 0
    }

    /// Responds to the requests that have waited long enough. Returns when to call this again.
    pub(crate) fn expire(&mut self, now: Instant) -> Option<Instant> {
        if self.sweep_at.take_if(|at| *at <= now).is_some() {
            self.by_id.retain(|_, all| {
                for Parked { delivery, after, .. } in
                    all.extract_if(.., |parked| now >= parked.since + PARKED_FOR)
                {
                    self.count -= 1;
                    delivery.reply(encode_reply(&EventPage { after, events: Vec::new() }));
                }
                !all.is_empty()
            });
        }
        (self.count > 0).then(|| *self.sweep_at.get_or_insert(now + PARKED_FOR))
    }

    /// Responds to a [`Watch`], or parks it.
    pub(crate) fn handle_watch(
        &mut self,
        partition: &Partition,
        messages: &mut MessageStore,
        mut delivery: Delivery,
    ) {
        let Ok(Watch { id, after, waits }) = codec::decode_body(&delivery.take_body()) else {
            return delivery.reply(Err(malformed()));
        };
        // Otherwise the host may skip `send_durable_messages`, which sends the withheld replies and expires the waits.
        messages.activate();
        let page = match events::page(partition.records.table(), &id, after) {
            Ok(page) => page,
            Err(error) => return delivery.reply(Err(error.into())),
        };
        match after.filter(|after| waits && page.after == *after && page.events.is_empty()) {
            None => messages.quorum.hold(delivery, encode_reply(&page)),
            Some(_) if self.count >= PARKED_MAX => delivery.reply(Err(CallError::Overloaded)),
            Some(after) => {
                self.by_id.entry(id).or_default().push(Parked {
                    delivery,
                    after,
                    since: partition.now.instant,
                });
                self.count += 1;
            }
        }
    }

    /// Called when an entity has changed. If it has new events, responds to the requests that wait for them.
    pub(crate) fn wake(&mut self, partition: &Partition, messages: &mut MessageStore, id: &str) {
        // All requests of an entity wait for the same event.
        let Some(first) = self.by_id.get(id).and_then(|all| all.first()) else { return };
        // After an error the requests expire, and their readers ask again.
        let Ok(page) = events::page(partition.records.table(), id, Some(first.after)) else { return };
        if page.after != first.after || !page.events.is_empty() {
            let reply = encode_reply(&page);
            for parked in self.by_id.remove(id).unwrap_or_default() {
                self.count -= 1;
                messages.quorum.hold(parked.delivery, reply.clone());
            }
        }
    }
}

/// Runs a query, and adds the id of the entity's last event to the reply. No handler can be logged between the two.
pub(crate) fn handle_query(partition: &Partition, messages: &mut MessageStore, mut delivery: Delivery) {
    let body = delivery.take_body();
    let last = Envelope::decode(&body).map(|query| {
        let table = partition.records.table();
        let (stored, seen) = table.entity_for_query(query.id)?;
        delivery.seen = seen;
        events::last_id(table, stored.as_ref())
    });
    let reply = call_chain::answering(&delivery.callers, || {
        partition.records.handle_read(partition.now.instant, QUERY, body)
    });
    let reply = reply.and_then(|reply| Ok(last.transpose()?.unwrap_or_default().append_to(&reply)));

    // The reply names an event, which no failover may undo, even in `async`.
    if delivery.seen == Seen::Committed && partition.log.has_quorum_for_commits() {
        partition.log.finish_reads(vec![PendingReply { delivery, reply }]);
        return partition.log.flush();
    }
    messages.activate();
    messages.quorum.hold(delivery, reply);
}

/// Returns a job that brings the rows for a watcher's request into the caches.
pub(crate) fn prefetch(partition: &Partition, delivery: &Delivery) -> impl FnOnce(&Table) + Send + use<> {
    let body = delivery.body.clone();
    let callers = delivery.callers.clone();
    let is_watch = delivery.message == WATCH;
    let store = partition.records.store.clone();
    move |table: &Table| match codec::decode_body::<Watch>(&body) {
        Ok(Watch { id, after, .. }) if is_watch => drop(events::page(table, &id, after)),
        _ => drop(call_chain::answering(&callers, || store.query_beside_handlers(QUERY, body))),
    }
}
