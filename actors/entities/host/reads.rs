//! Lets reader threads do what may wait for the disk, so that the other entities of the partition continue.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Poll;

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use tumen_core::entities::EntityRecord;
use tumen_core::entities::requests::{EXPORT, Envelope, QUERY};
use tumen_core::partitions::request::{CallError, Reply};

use super::EntityHost;
use super::activations::Place;
use crate::calls::delivery::Delivery;
use crate::entities::unreadable::UnreadableEntities;
use crate::table::{Table, TableError, from_caches};

/// Number of records that one job reads.
const READ_TOGETHER: usize = 16;
/// Number of jobs of a partition. Further requests that only read are `Overloaded`.
const JOBS_MAX: usize = 4096;

type Continuation = Box<dyn FnOnce(&mut EntityHost) + Send>;

#[derive(Default)]
pub(super) struct Reads {
    jobs: FuturesUnordered<BoxFuture<'static, Continuation>>,
    /// Entities whose records no job has yet.
    pub(super) unloaded: Vec<(Place, Arc<str>)>,
}

impl EntityHost {
    /// Runs `job` on a reader thread, and then `then` in a later event.
    pub(super) fn read_then<T: Send + 'static>(
        &self,
        job: impl FnOnce(&Table) -> T + Send + 'static,
        then: impl FnOnce(&mut Self, T) + Send + 'static,
    ) {
        let table = self.records.table().clone();
        self.reads.jobs.push(Box::pin(async move {
            let result = table.run(job).await;
            Box::new(move |host: &mut Self| then(host, result)) as Continuation
        }));
    }

    /// As [`Self::read_then`], for a request.
    pub(super) fn read_for<T: Send + 'static>(
        &self,
        delivery: Delivery,
        job: impl FnOnce(&Table) -> T + Send + 'static,
        then: impl FnOnce(&mut Self, Delivery, T) + Send + 'static,
    ) {
        if self.reads.jobs.len() >= JOBS_MAX {
            return delivery.reply(Err(CallError::Overloaded));
        }
        self.read_then(job, move |host, result| then(host, delivery, result));
    }

    /// Handles a request after `read` has brought its rows into memory, so that the handler doesn't wait for the disk.
    pub(super) fn handle_after_reading(
        &mut self,
        delivery: Delivery,
        read: fn(&Table, &[u8]),
        handle: fn(&mut Self, Delivery),
    ) {
        if from_caches(|| read(self.records.table(), &delivery.body)).is_some() {
            return handle(self, delivery);
        }
        let body = delivery.body.clone();
        self.read_for(
            delivery,
            move |table| read(table, &body),
            move |host, delivery, ()| {
                host.run_batch();
                match host.admit(&delivery) {
                    Ok(()) => handle(host, delivery),
                    Err(refusal) => delivery.reply(Err(refusal)),
                }
            },
        );
    }

    /// Answers a request with the result of a job.
    pub(super) fn answer_later(
        &self,
        delivery: Delivery,
        job: impl FnOnce(&Table) -> Reply + Send + 'static,
    ) {
        self.read_for(delivery, job, |host, delivery, reply| {
            host.services.log.finish_reads(vec![(delivery, reply)]);
        });
    }

    /// Answers requests of the store or for an export that may have to read files.
    pub(super) fn answer_from_files(&self, mut requests: Vec<Delivery>) {
        while !requests.is_empty() {
            let group = requests.split_off(requests.len().saturating_sub(READ_TOGETHER));
            if self.reads.jobs.len() >= JOBS_MAX / READ_TOGETHER {
                group.into_iter().for_each(|delivery| delivery.reply(Err(CallError::Overloaded)));
                continue;
            }
            let store = self.records.store.clone();
            let exports = self.records.exports.clone();
            let now = self.now.0;
            let bodies: Vec<_> =
                group.iter().map(|delivery| (delivery.message, delivery.body.clone())).collect();
            let answer = move |(message, body): (_, bytes::Bytes)| match message {
                EXPORT => exports.handle(now, &store.table, &body),
                _ => store.query_beside_handlers(message, body),
            };
            self.read_then(
                move |_| bodies.into_iter().map(answer).collect(),
                |host, replies: Vec<Reply>| {
                    for (delivery, _) in
                        group.iter().zip(&replies).filter(|(it, reply)| it.message == QUERY && reply.is_err())
                    {
                        let stored = Envelope::decode(&delivery.body)
                            .and_then(|it| host.records.table().entity(it.id).ok()?);
                        host.records.check_readable(stored.as_ref());
                    }
                    host.services.log.finish_reads(group.into_iter().zip(replies).collect());
                },
            );
        }
    }

    /// Starts the jobs that are due, and continues after those that have ended. Returns whether any has.
    pub(super) fn continue_reads(&mut self) -> bool {
        while !self.reads.unloaded.is_empty() {
            let group =
                self.reads.unloaded.split_off(self.reads.unloaded.len().saturating_sub(READ_TOGETHER));
            self.read_then(
                move |table| group.into_iter().map(|(place, id)| (place, table.entity(&id))).collect(),
                |host, loaded: Vec<_>| {
                    loaded.into_iter().for_each(|(place, stored)| host.handle_loaded(place, stored));
                },
            );
        }
        if let Some(former) = self.records.take_due_counts(self.now.0) {
            let count = self.records.table().entity_counter();
            self.read_then(
                |_| count(),
                |host, exact| {
                    if let Ok(exact) = exact {
                        host.records.correct_counts(former, &exact);
                    }
                },
            );
        }
        if let Some(after) = self.records.unreadable.take_due(self.now.0) {
            self.read_then(
                move |table| UnreadableEntities::read_round(table, &after),
                |host, records| {
                    let table = host.records.table().clone();
                    host.records.unreadable.handle_round(&table, host.now.0, &records);
                },
            );
        }
        let mut has_ended = false;
        while !self.reads.jobs.is_empty()
            && let Poll::Ready(Some(then)) = self.reads.jobs.poll_next_unpin(&mut self.alarm.context())
        {
            then(self);
            has_ended = true;
        }
        has_ended
    }

    /// The record of an entity has arrived. It was busy meanwhile, so nothing has changed it.
    fn handle_loaded(&mut self, place: Place, stored: Result<Option<EntityRecord>, TableError>) {
        self.active[place].running = None;
        match stored {
            Ok(stored) => {
                self.active[place].set_stored(stored);
                self.advance(place, true);
            }
            Err(error) => {
                for (_, delivery) in std::mem::take(&mut self.active[place].queue) {
                    self.services.waiting.fetch_sub(1, Ordering::Relaxed);
                    delivery.reply(Err(error.clone().into()));
                }
                self.mail.inboxes.handle_failed(self.mail_now, &self.active[place].id, error.to_string());
                self.remove(place);
            }
        }
    }
}
