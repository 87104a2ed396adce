//! The primary's records at the end of the log, with an index by the time of the next reminder.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use tokio::time::Instant;
use tumen_core::UnixMillis;
use tumen_core::entities::EntityRecord;
use tumen_core::entities::requests::{Envelope, QUERY};
use tumen_core::partitions::entry::Changes;
use tumen_core::partitions::request::{CallError, MessageId, Reply};

use super::kind::EntityKinds;
use super::store::{EntityStore, malformed};
use super::unreadable::UnreadableEntities;
use crate::codec::STATE_LEN_MAX;
use crate::partitions::StateMachine;
use crate::partitions::delivery::Delivery;
use crate::partitions::replication::WorkerLog;

/// Maximum length of a partition's records, in bytes. They must fit into a state snapshot beside the other workers.
const PARTITION_LEN_MAX: usize = STATE_LEN_MAX / 2;
/// Number of messages whose records are looked up together.
pub(super) const LOOKUPS_TOGETHER: usize = 8;

pub(super) struct Records {
    store: EntityStore,
    unreadable: UnreadableEntities,
    reminders: BTreeSet<(UnixMillis, EntityRecord)>,
    /// Entities by [`Reminders::scheduled_at`](tumen_core::entities::Reminders::scheduled_at).
    scheduled: BTreeSet<(UnixMillis, EntityRecord)>,
}

impl Records {
    pub(super) fn new(store: EntityStore) -> Self {
        store.table.unordered().for_each(|record| count(&store.kinds, record, 1));
        let scheduled = store.table.unordered().filter_map(scheduled_entry).collect();
        let unreadable = UnreadableEntities::new(store.kinds.clone(), &store.table);
        Self {
            reminders: store.table.unordered().filter_map(reminder_entry).collect(),
            scheduled,
            unreadable,
            store,
        }
    }

    pub(super) const fn kinds(&self) -> &EntityKinds {
        &self.store.kinds
    }

    pub(super) fn is_empty(&self) -> bool {
        self.store.table.encoded_len() == 0
    }

    pub(super) fn get(&self, id: &str) -> Option<&EntityRecord> {
        self.store.table.get(id)
    }

    /// Answers queries. Their lookups run back to back, so that the processor waits for their memory at the same time.
    pub(super) fn query_all(&self, batch: &[Delivery]) -> Vec<Reply> {
        let mut replies = Vec::with_capacity(batch.len());
        for group in batch.chunks(LOOKUPS_TOGETHER) {
            let queries: [_; LOOKUPS_TOGETHER] =
                std::array::from_fn(|at| Envelope::decode(&group.get(at)?.body));
            let stored = queries.each_ref().map(|query| self.get(query.as_ref()?.id));
            let found = queries.iter().zip(stored).take(group.len());
            replies.extend(found.map(|(query, stored)| {
                let query = query.as_ref().ok_or_else(malformed)?;
                self.store.answer(query, stored).inspect_err(|_| self.check_readable(query.id))
            }));
        }
        replies
    }

    /// Answers a request that only reads.
    pub(super) fn read(&self, message: MessageId, body: Bytes) -> Reply {
        if message == QUERY
            && let Some(query) = Envelope::decode(&body)
        {
            return self
                .store
                .answer(&query, self.get(query.id))
                .inspect_err(|_| self.check_readable(query.id));
        }
        self.store.query(message, body)
    }

    /// Counts an entity if its stored state can't be read.
    pub(super) fn check_readable(&self, id: &str) {
        self.get(id).into_iter().for_each(|stored| self.unreadable.check(stored));
    }

    /// Continues the check of all states. Returns the time at which to call this again.
    pub(super) fn check_next(&mut self, now: Instant) -> Option<Instant> {
        self.unreadable.check_next(&self.store.table, now)
    }

    /// The entities that have reminders, with the time of their first one, the earliest first.
    pub(super) fn reminders(&self) -> impl Iterator<Item = (UnixMillis, &EntityRecord)> {
        self.reminders.iter().map(|(due, record)| (*due, record))
    }

    /// The entities with a reminder that was scheduled after this time by the wall clock, the latest first.
    pub(super) fn scheduled_after(&self, time: UnixMillis) -> impl Iterator<Item = &EntityRecord> {
        self.scheduled.iter().rev().take_while(move |(at, _)| *at > time).map(|(_, record)| record)
    }

    /// Logs these records as one entry, together with the reply to the request that caused them.
    ///
    /// # Errors
    /// Nothing changed, and the request was answered with this error.
    pub(super) fn commit(
        &mut self,
        log: &WorkerLog,
        records: &[EntityRecord],
        request: Option<(Delivery, Reply)>,
    ) -> Result<(), CallError> {
        let changes = match self.changes(log, records) {
            Ok(changes) => changes,
            Err(why) => {
                if let Some((mut delivery, _)) = request {
                    delivery.is_refused = true;
                    log.finish_concurrent(delivery, Changes::default(), Err(why.clone()))?;
                }
                return Err(why);
            }
        };
        self.store.unapplied().extend(records.iter().cloned());
        let logged = match request {
            Some((delivery, reply)) => log.finish_concurrent(delivery, changes, reply),
            None if records.is_empty() => Ok(()),
            None => log.append_changes(changes).map(drop),
        };
        for record in records {
            match logged {
                Ok(()) => self.apply(record),
                Err(_) => drop(self.store.unapplied().pop_back()),
            }
        }
        logged
    }

    fn changes(&self, log: &WorkerLog, records: &[EntityRecord]) -> Result<Changes, CallError> {
        let mut changes = Changes::default();
        for record in records {
            let len = record.as_bytes().len();
            let grows = || self.get(record.id()).is_none_or(|former| former.as_bytes().len() < len);
            if self.store.table.encoded_len() + len > PARTITION_LEN_MAX && grows() {
                return Err(CallError::Rejected(format!(
                    "the entities of this partition have reached {PARTITION_LEN_MAX} bytes; nothing changed; delete \
                     entities, or restore a backup into a cluster with more partitions"
                )));
            }
            let pushed = changes.push(log.kind(), Bytes::copy_from_slice(record.as_bytes()));
            pushed.map_err(|why| CallError::Rejected(why.to_string()))?;
        }
        Ok(changes)
    }

    fn apply(&mut self, record: &EntityRecord) {
        let former = self.store.table.apply(record.clone());
        self.unreadable.handle_replaced(record);
        if let Some(entry) = former.as_ref().and_then(reminder_entry) {
            self.reminders.remove(&entry);
            if let Some(entry) = scheduled_entry(&entry.1) {
                self.scheduled.remove(&entry);
            }
        }
        if let Some(entry) = reminder_entry(record) {
            self.reminders.insert(entry);
            self.scheduled.extend(scheduled_entry(record));
        }
        count(self.kinds(), record, i64::from(!record.is_deletion()) - i64::from(former.is_some()));
    }
}

impl Drop for Records {
    fn drop(&mut self) {
        self.store.unapplied().clear();
        self.store.table.unordered().for_each(|record| count(self.kinds(), record, -1));
    }
}

fn reminder_entry(record: &EntityRecord) -> Option<(UnixMillis, EntityRecord)> {
    Some((record.reminders().first()?.due, record.clone()))
}

fn scheduled_entry(record: &EntityRecord) -> Option<(UnixMillis, EntityRecord)> {
    Some((record.reminders().scheduled_at()?, record.clone()))
}

fn count(kinds: &EntityKinds, record: &EntityRecord, change: i64) {
    if change != 0
        && let Ok(kind) = kinds.get(record.kind_and_key().0)
    {
        kind.counters.stored.fetch_add(change, Ordering::Relaxed);
    }
}
