//! The primary's view of its entities, as of the end of the log.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use smallvec::SmallVec;
use tokio::time::Instant;
use tumen_actors::call_chain;
use tumen_actors::calls::StateMachine;
use tumen_actors::calls::delivery::Delivery;
use tumen_actors::clock;
use tumen_actors::table::{ENTITIES_LEN_MAX, Lookup, Reader, Seen, Table, from_caches};
use tumen_core::entities::EntityRecord;
use tumen_core::entities::requests::{EXPORT, Envelope, QUERY};
use tumen_core::partitions::entry::KindId;
use tumen_core::partitions::request::{MessageId, Reply};
use tumen_core::partitions::transaction::Transaction;
use tumen_core::table::Part;

use super::exports::Exports;
use super::store::EntityStore;
use super::unreadable::UnreadableEntities;
use crate::kind::EntityKinds;
use crate::replies::malformed;

/// Number of queries whose records are looked up together.
const LOOKUPS_TOGETHER: usize = 16;
/// Delay before a new primary recounts its entities. Counting reads files, so serving comes first. The actual delay is
/// up to three times this, so that a node's partitions don't all count together.
const RECOUNT_AFTER: Duration = Duration::from_secs(1);

pub(crate) struct Records {
    pub(crate) store: EntityStore,
    /// Id of the entities' worker in log entries.
    kind: KindId,
    pub(crate) unreadable: UnreadableEntities,
    pub(crate) exports: Exports,
    /// This partition's share of each kind's counter of stored entities.
    counts: Vec<i64>,
    /// When the counts are corrected, if they started as estimates from the table's last checkpoint.
    recount_at: Option<Instant>,
}

impl Records {
    pub(crate) fn new(store: EntityStore, kind: KindId) -> Self {
        let unreadable = UnreadableEntities::new(store.kinds.clone(), &store.table);
        let counts = vec![0; store.kinds.all.len()];
        let table = store.table.clone();
        let pause = || RECOUNT_AFTER.mul_f64(1.0 + (clock::random_u64() % 100) as f64 / 50.0);
        let recount_at = table.read().has_files().then(|| Instant::now() + pause());
        let mut records = Self { store, kind, unreadable, exports: Exports::default(), counts, recount_at };
        let counts = table.read().entity_counts();
        counts.into_iter().for_each(|(kind, count)| records.count(&kind, count as i64));
        records
    }

    /// Returns the present counts if their correction is due.
    pub(super) fn take_due_counts(&mut self, now: Instant) -> Option<Vec<i64>> {
        self.recount_at.take_if(|at| now >= *at).map(|_| self.counts.clone())
    }

    /// Corrects the counts. `exact` is what the table contained when the counts were `previous`.
    pub(crate) fn correct_counts(&mut self, previous: Vec<i64>, exact: &BTreeMap<String, u64>) {
        for ((kind, count), previous) in self.store.kinds.all.iter().zip(&mut self.counts).zip(previous) {
            let change = exact.get(kind.name).map_or(0, |exact| *exact as i64) - previous;
            *count += change;
            kind.counters.stored.fetch_add(change, Ordering::Relaxed);
        }
    }

    /// Number of stored entities of a kind. In a table with files it is an estimate at first.
    pub(crate) fn stored_count(&self, kind: &str) -> u64 {
        let slot = self.store.kinds.all.iter().position(|known| known.name == kind);
        slot.map_or(0, |slot| self.counts[slot].max(0) as u64)
    }

    pub(crate) const fn kinds(&self) -> &EntityKinds {
        &self.store.kinds
    }

    pub(crate) const fn table(&self) -> &Table {
        &self.store.table
    }

    pub(crate) fn read(&self) -> Reader<'_> {
        self.store.table.read()
    }

    /// Runs a batch of queries. Their lookups run back to back, so that the cache misses overlap. `None` means that the
    /// query has to wait for the disk. Each delivery records what its query has seen.
    pub(crate) fn query_all(&self, batch: &mut [Delivery]) -> Vec<Option<Reply>> {
        let mut replies = Vec::with_capacity(batch.len());
        for group in batch.chunks_mut(LOOKUPS_TOGETHER) {
            let mut seen = [Seen::Logged; LOOKUPS_TOGETHER];
            self.query_group(group, &mut seen, &mut replies);
            group.iter_mut().zip(seen).for_each(|(delivery, seen)| delivery.seen = seen);
        }
        replies
    }

    #[inline]
    fn query_group(&self, group: &[Delivery], seen: &mut [Seen], replies: &mut Vec<Option<Reply>>) {
        let queries: [_; LOOKUPS_TOGETHER] = std::array::from_fn(|at| Envelope::decode(&group.get(at)?.body));
        let ids: SmallVec<_, LOOKUPS_TOGETHER> =
            queries.iter().flatten().map(|query| query.id.as_bytes()).collect();

        let reader = self.read();
        reader.warm_up_entities(&ids);
        let stored = queries.each_ref().map(|query| {
            let id = query.as_ref()?.id;
            match reader.entity(id) {
                Lookup::Found(Some(record)) if record.has_collections() && reader.has_files() => None,
                Lookup::Found(stored) => Some((reader.seen_in_entity(id, stored.as_ref()), stored)),
                Lookup::InFiles => None,
            }
        });
        // Queries run the application's code, and lock the table again to read collections. Only this worker logs
        // entities, so no write can come in between.
        drop(reader);

        for (((query, stored), delivery), seen) in queries.iter().zip(stored).zip(group).zip(seen) {
            let Some(query) = query else {
                replies.push(Some(Err(malformed())));
                continue;
            };
            let answered = call_chain::answering(&delivery.callers, || match stored {
                Some((seen, stored)) => Some((self.answer(query, stored.as_ref()), seen)),
                None => self.respond_from_caches(query),
            });
            *seen = answered.as_ref().map_or(Seen::Logged, |(_, seen)| *seen);
            replies.push(answered.map(|(reply, _)| reply));
        }
    }

    fn respond_from_caches(&self, query: &Envelope<'_>) -> Option<(Reply, Seen)> {
        let (stored, seen) = from_caches(|| self.table().entity_for_query(query.id))?.ok()?;
        let reply = from_caches(|| self.store.answer(query, stored.as_ref()))?;
        Some((reply.inspect_err(|_| self.check_readable(stored.as_ref())), seen))
    }

    /// Handles a read-only request.
    pub(crate) fn handle_read(&self, now: Instant, message: MessageId, body: Bytes) -> Reply {
        match message {
            QUERY => {
                let query = Envelope::decode(&body).ok_or_else(malformed)?;
                let stored = self.table().entity(query.id)?;
                self.answer(&query, stored.as_ref())
            }
            EXPORT => self.exports.handle(now, &self.store.table, &body),
            _ => self.store.query(message, body),
        }
    }

    fn answer(&self, query: &Envelope<'_>, stored: Option<&EntityRecord>) -> Reply {
        self.store.answer(query, stored).inspect_err(|_| self.check_readable(stored))
    }

    /// Counts an entity if its stored state can't be read.
    pub(crate) fn check_readable(&self, stored: Option<&EntityRecord>) {
        stored.into_iter().for_each(|stored| self.unreadable.check(stored));
    }

    /// Continues the check of all states, and expires idle exports. Returns when to call this again.
    pub(crate) fn handle_time(&mut self, now: Instant) -> Option<Instant> {
        let next_check = self.unreadable.check_next(&self.store.table, now);
        [next_check, self.exports.expire(now), self.recount_at].into_iter().flatten().min()
    }

    /// Number of bytes by which the partition may still grow.
    pub(crate) fn free_capacity(&self) -> usize {
        self.read().free_capacity(Part::Entities, ENTITIES_LEN_MAX)
    }

    /// Begins a log entry, which takes its bytes from `capacity`.
    pub(crate) fn begin_entry<'a>(&'a self, capacity: &'a mut usize) -> Transaction<'a> {
        Transaction::begin(&self.kind, capacity)
    }

    /// Updates the counts after the change from `previous` to `record` was logged.
    pub(crate) fn handle_logged(&mut self, previous: Option<&EntityRecord>, record: &EntityRecord) {
        self.unreadable.handle_replaced(record);
        if previous.is_some() == record.is_deletion() {
            self.count(record.kind_and_key().0, if record.is_deletion() { -1 } else { 1 });
        }
    }

    fn count(&mut self, kind: &str, change: i64) {
        let mut kinds = self.store.kinds.all.iter().zip(&mut self.counts);
        if let Some((kind, count)) = kinds.find(|(known, _)| known.name == kind) {
            *count += change;
            kind.counters.stored.fetch_add(change, Ordering::Relaxed);
        }
    }
}

impl Drop for Records {
    fn drop(&mut self) {
        for (kind, count) in self.store.kinds.all.iter().zip(&self.counts) {
            kind.counters.stored.fetch_sub(*count, Ordering::Relaxed);
        }
    }
}
