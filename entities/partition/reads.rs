//! Runs anything that may wait for the disk on reader threads, so that the partition's other entities can continue.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::task::Poll;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use tokio::time::Instant;
use tumen_actors::alarm::Alarm;
use tumen_actors::call_chain;
use tumen_actors::calls::delivery::{Delivery, PendingReply};
use tumen_actors::table::{Seen, Table, TableError};
use tumen_core::UnixMillis;
use tumen_core::entities::EntityRecord;
use tumen_core::entities::requests::EXPORT;
use tumen_core::partitions::request::{CallError, Reply};

use super::Partition;
use super::records::Records;
use super::reminder_windows::Fetched;
use super::slot::ActivationSlot;
use super::unreadable::UnreadableEntities;

/// Number of records that one job reads. They share one hand-off to a reader thread.
const READ_TOGETHER: usize = 16;
/// Number of jobs of a partition. Further requests that only read are `Overloaded`. It bounds the requests that a hung disk
/// collects.
const JOBS_MAX: usize = 4096;

pub(crate) struct Reads {
    table: Table,
    jobs: FuturesUnordered<BoxFuture<'static, Finished>>,
    /// Entities whose records are needed, but not assigned to a job yet.
    unloaded: Vec<Unloaded>,
}

struct Unloaded {
    slot: ActivationSlot,
    id: Arc<str>,
}

pub(crate) struct Loaded {
    pub(crate) slot: ActivationSlot,
    pub(crate) stored: Result<Option<EntityRecord>, TableError>,
}

/// The result of a job.
pub(crate) enum Finished {
    /// Replies to requests that only read.
    Answers(Vec<PendingReply>),
    /// The rows that this request needs are in the caches.
    Prefetched(Box<Delivery>),
    /// Records of entities that are being activated.
    Entities(Vec<Loaded>),
    /// See [`Records::correct_counts`].
    Counts {
        previous: Vec<i64>,
        exact: Option<BTreeMap<String, u64>>,
    },
    /// Entities whose states are to be checked.
    Unchecked(Vec<EntityRecord>),
    /// The delayed messages that are due by this time are now in the caches.
    Delayed(UnixMillis),
    Reminders(Fetched),
    /// A dead letter for the [`DivergedReport`](crate::messages::diverged::DivergedReport).
    Diverged(Option<Bytes>),
}

impl Reads {
    pub(crate) fn new(table: Table) -> Self {
        Self { table, jobs: FuturesUnordered::new(), unloaded: Vec::new() }
    }

    /// Runs `job` on a reader thread. It begins with the next call of [`Self::next_finished`].
    pub(crate) fn start(&self, job: impl FnOnce(&Table) -> Finished + Send + 'static) {
        self.start_then(job, |finished| finished);
    }

    /// Like `start`, and then runs `then` on the result. Requests are kept in `then`, so that they fail immediately if
    /// the worker exits while the disk hangs.
    fn start_then<T: Send + 'static>(
        &self,
        job: impl FnOnce(&Table) -> T + Send + 'static,
        then: impl FnOnce(T) -> Finished + Send + 'static,
    ) {
        let table = self.table.clone();
        self.jobs.push(Box::pin(async move { then(table.run(job).await) }));
    }

    /// Returns a request as [`Finished::Prefetched`] after `job`.
    pub(crate) fn prefetch(&self, delivery: Delivery, job: impl FnOnce(&Table) + Send + 'static) {
        if self.jobs.len() >= JOBS_MAX {
            return delivery.reply(Err(CallError::Overloaded));
        }
        self.start_then(job, |()| Finished::Prefetched(Box::new(delivery)));
    }

    /// As [`Self::prefetch`], for a job that waits for more than the disk.
    pub(crate) fn prefetch_with(&self, delivery: Delivery, job: impl Future<Output = ()> + Send + 'static) {
        if self.jobs.len() >= JOBS_MAX {
            return delivery.reply(Err(CallError::Overloaded));
        }
        self.jobs.push(Box::pin(async move {
            job.await;
            Finished::Prefetched(Box::new(delivery))
        }));
    }

    /// Responds to a request with the result of a job.
    pub(crate) fn answer_later(
        &self,
        delivery: Delivery,
        job: impl FnOnce(&Table) -> Reply + Send + 'static,
    ) {
        if self.jobs.len() >= JOBS_MAX {
            return delivery.reply(Err(CallError::Overloaded));
        }
        self.start_then(job, |reply| Finished::Answers(vec![PendingReply { delivery, reply }]));
    }

    /// Handles queries and export requests that may have to read files.
    pub(crate) fn respond_from_files(&self, partition: &Partition, mut requests: Vec<Delivery>) {
        while !requests.is_empty() {
            let group = requests.split_off(requests.len().saturating_sub(READ_TOGETHER));
            // Each of these jobs holds a whole group of requests.
            if self.jobs.len() >= JOBS_MAX / READ_TOGETHER {
                group.into_iter().for_each(|delivery| delivery.reply(Err(CallError::Overloaded)));
                continue;
            }

            let store = partition.records.store.clone();
            let exports = partition.records.exports.clone();
            let now = partition.now.instant;
            let bodies: Vec<_> = group
                .iter()
                .map(|delivery| (delivery.message, delivery.body.clone(), delivery.callers.clone()))
                .collect();
            let respond = move |(message, body, callers): (_, Bytes, _)| match message {
                EXPORT => (exports.handle(now, &store.table, &body), Seen::Logged),
                _ => call_chain::answering(&callers, || store.query_beside_handlers(message, body)),
            };

            self.start_then(
                move |_| bodies.into_iter().map(respond).collect(),
                |replies: Vec<(Reply, Seen)>| {
                    let responses = group.into_iter().zip(replies).map(|(mut delivery, (reply, seen))| {
                        delivery.seen = seen;
                        PendingReply { delivery, reply }
                    });
                    Finished::Answers(responses.collect())
                },
            );
        }
    }

    /// Reads an entity's record, together with others of the same event.
    pub(crate) fn load(&mut self, slot: ActivationSlot, id: Arc<str>) {
        self.unloaded.push(Unloaded { slot, id });
    }

    /// Starts the jobs that are due.
    pub(crate) fn start_due(&mut self, records: &mut Records, now: Instant) {
        while !self.unloaded.is_empty() {
            let group = self.unloaded.split_off(self.unloaded.len().saturating_sub(READ_TOGETHER));
            self.start(move |table| {
                let load = |Unloaded { slot, id }| Loaded { slot, stored: table.entity(&id) };
                Finished::Entities(group.into_iter().map(load).collect())
            });
        }
        if let Some(previous) = records.take_due_counts(now) {
            let count = self.table.entity_counter();
            self.start(|_| Finished::Counts { previous, exact: count().ok() });
        }
        if let Some(after) = records.unreadable.take_due(now) {
            self.start(move |table| Finished::Unchecked(UnreadableEntities::read_round(table, &after)));
        }
    }

    pub(crate) fn next_finished(&mut self, alarm: &Alarm) -> Option<Finished> {
        // Polling registers the waker, which most events don't need.
        if self.jobs.is_empty() {
            return None;
        }
        match self.jobs.poll_next_unpin(&mut alarm.context()) {
            Poll::Ready(finished) => finished,
            Poll::Pending => None,
        }
    }
}
