//! The primary's records at the end of the log, with an index by id and one by the time of the next reminder.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use tumen_core::UnixMillis;
use tumen_core::entities::requests::{Envelope, GET, QUERY};
use tumen_core::entities::{EntityRecord, EntityTable};
use tumen_core::partitions::entry::Changes;
use tumen_core::partitions::request::{CallError, MessageId, Reply};

use super::kind::EntityKinds;
use super::store::{EntityStore, malformed};
use crate::codec::STATE_LEN_MAX;
use crate::partitions::StateMachine;
use crate::partitions::delivery::Delivery;
use crate::partitions::replication::WorkerLog;

/// Maximum length of a partition's records, in bytes. They must fit into a state snapshot beside the other workers.
const PARTITION_LEN_MAX: usize = STATE_LEN_MAX / 2;
/// Number of queries whose records are looked up together.
const LOOKUPS_TOGETHER: usize = 8;

pub(super) struct Records {
    /// Its sorted table is empty until a listing needs it, because it costs each change about twenty memory accesses.
    store: EntityStore,
    is_sorted: bool,
    by_id: foldhash::HashSet<EntityRecord>,
    /// Length of all records in a state snapshot, in bytes.
    encoded_len: usize,
    reminders: BTreeSet<(UnixMillis, EntityRecord)>,
}

impl Records {
    pub(super) fn new(mut store: EntityStore) -> Self {
        let table = std::mem::take(&mut store.table);
        let (mut by_id, mut reminders) = (foldhash::HashSet::default(), BTreeSet::new());
        for record in table.scan("", "") {
            by_id.insert(record.clone());
            reminders.extend(reminder_entry(record));
            count(&store.kinds, record, 1);
        }
        Self { store, is_sorted: false, by_id, encoded_len: table.encoded_len(), reminders }
    }

    pub(super) const fn kinds(&self) -> &EntityKinds {
        &self.store.kinds
    }

    pub(super) fn is_empty(&self) -> bool {
        self.by_id.is_empty()
    }

    pub(super) fn get(&self, id: &str) -> Option<&EntityRecord> {
        self.by_id.get(id.as_bytes())
    }

    /// Answers queries. Their lookups run back to back, so that the processor waits for their memory at the same time.
    pub(super) fn query_all(&self, batch: &[Delivery]) -> Vec<Reply> {
        let mut replies = Vec::with_capacity(batch.len());
        for group in batch.chunks(LOOKUPS_TOGETHER) {
            let queries: [_; LOOKUPS_TOGETHER] =
                std::array::from_fn(|at| Envelope::decode(&group.get(at)?.body));
            let stored = queries.each_ref().map(|query| self.get(query.as_ref()?.id));
            let found = queries.iter().zip(stored).take(group.len());
            replies.extend(
                found.map(|(query, stored)| self.store.answer(query.as_ref().ok_or_else(malformed)?, stored)),
            );
        }
        replies
    }

    /// Answers a request that only reads.
    pub(super) fn read(&mut self, message: MessageId, body: Bytes) -> Reply {
        match message {
            QUERY => {
                let query = Envelope::decode(&body).ok_or_else(malformed)?;
                self.store.answer(&query, self.get(query.id))
            }
            GET => Ok(Bytes::copy_from_slice(self.by_id.get(&*body).map_or(&[], EntityRecord::as_bytes))),
            _ => {
                if !std::mem::replace(&mut self.is_sorted, true) {
                    self.store.table = self.by_id.iter().cloned().collect();
                }
                self.store.query(message, body)
            }
        }
    }

    /// The entities that have reminders, with the time of their first one, the earliest first.
    pub(super) fn reminders(&self) -> impl Iterator<Item = (UnixMillis, &EntityRecord)> {
        self.reminders.iter().map(|(due, record)| (*due, record))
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
                if let Some((delivery, _)) = request {
                    log.finish_concurrent(delivery, Changes::default(), Err(why.clone()))?;
                }
                return Err(why);
            }
        };
        for record in records {
            self.store.unapplied().replace(record.clone());
        }
        let logged = match request {
            Some((delivery, reply)) => log.finish_concurrent(delivery, changes, reply),
            None if records.is_empty() => Ok(()),
            None => log.append_changes(changes).map(drop),
        };
        for record in records {
            match logged {
                Ok(()) => self.apply(record),
                Err(_) => drop(self.store.unapplied().take(record)),
            }
        }
        logged
    }

    fn changes(&self, log: &WorkerLog, records: &[EntityRecord]) -> Result<Changes, CallError> {
        let mut changes = Changes::default();
        for record in records {
            let len = record.as_bytes().len();
            let grows = || self.get(record.id()).is_none_or(|former| former.as_bytes().len() < len);
            if self.encoded_len + len > PARTITION_LEN_MAX && grows() {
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
        if self.is_sorted {
            self.store.table.apply(record.clone());
        }
        let former =
            if record.is_deletion() { self.by_id.take(record) } else { self.by_id.replace(record.clone()) };
        self.encoded_len -= former.as_ref().map_or(0, EntityTable::encoded_len_of);
        if let Some(entry) = former.as_ref().and_then(reminder_entry) {
            self.reminders.remove(&entry);
        }
        if !record.is_deletion() {
            self.encoded_len += EntityTable::encoded_len_of(record);
            self.reminders.extend(reminder_entry(record));
        }
        count(self.kinds(), record, i64::from(!record.is_deletion()) - i64::from(former.is_some()));
    }
}

impl Drop for Records {
    fn drop(&mut self) {
        self.store.unapplied().clear();
        self.by_id.iter().for_each(|record| count(self.kinds(), record, -1));
    }
}

fn reminder_entry(record: &EntityRecord) -> Option<(UnixMillis, EntityRecord)> {
    Some((record.reminders().first()?.due, record.clone()))
}

fn count(kinds: &EntityKinds, record: &EntityRecord, change: i64) {
    if change != 0
        && let Ok(kind) = kinds.get(record.kind_and_key().0)
    {
        kind.counters.stored.fetch_add(change, Ordering::Relaxed);
    }
}
