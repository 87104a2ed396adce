//! Queries on a node whose threads are saturated. A query doesn't run as a handler, so CPU-bound queries wait for their
//! gate here.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use tokio::time::Instant;
use tumen_actors::calls::delivery::turns::{Turn, TurnEntity};
use tumen_actors::calls::delivery::{Delivery, PendingReply};
use tumen_actors::overload::threads::RunQueueId;
use tumen_actors::usage::Limit;
use tumen_core::entities::requests::Envelope;
use tumen_core::partitions::request::{CallError, MessageId};

use super::EntityHost;
use crate::handlers::concurrency::WAITING_MAX;
use crate::replies::malformed;

/// The queries that wait at their gates.
pub(super) type LongQueries = FuturesUnordered<BoxFuture<'static, Waited>>;

/// A query that has finished waiting at its gate.
pub(super) struct Waited {
    delivery: Delivery,
    may_run: bool,
}

impl EntityHost {
    /// Runs a fast query immediately, and makes a slow query wait at its gate.
    #[cold]
    pub(super) fn handle_timed_query(&mut self, delivery: Delivery) {
        let body = delivery.body.clone();
        let Some(Envelope { id, kind, message, .. }) = Envelope::decode(&body) else {
            return delivery.reply(Err(malformed()));
        };
        let actor_tracker = self.partition.supervised.actor_tracker();
        let line = RunQueueId::of(message, false);
        if !actor_tracker.threads().is_long(line) {
            return self.run_query(delivery, message);
        }

        let entity = TurnEntity { id, kind, backlog: None };
        let turn = Turn::new(&self.partition.supervised, message).of_entity(&entity);
        if self.long_queries.len() >= WAITING_MAX {
            turn.record_rejection(Limit::Node);
            return delivery.reply(Err(CallError::Overloaded));
        }

        let threads = Arc::clone(actor_tracker.threads());
        let mut gate = turn.gate(&delivery).unwrap_or_default();
        self.long_queries.push(Box::pin(async move {
            let may_run = poll_fn(|cx| gate.poll_thread(cx, &threads, line)).await;
            Waited { delivery, may_run }
        }));
    }

    /// Responds to the queries that have finished waiting.
    pub(super) fn continue_long_queries(&mut self) {
        while !self.long_queries.is_empty()
            && let Poll::Ready(Some(waited)) = self.long_queries.poll_next_unpin(&mut self.alarm.context())
        {
            self.read_clocks();
            self.finish_query(waited);
        }
    }

    fn finish_query(&self, Waited { delivery, may_run }: Waited) {
        let body = delivery.body.clone();
        let Some(Envelope { id, kind, message, .. }) = Envelope::decode(&body) else { return };
        let entity = TurnEntity { id, kind, backlog: None };
        let turn = Turn::new(&self.partition.supervised, message).of_entity(&entity);

        if !may_run {
            turn.record_rejection(Limit::Node);
            return delivery.reply(Err(CallError::Overloaded));
        }
        if let Err(rejection) = self.admit(&delivery) {
            turn.note_rejection(&rejection);
            return delivery.reply(Err(rejection));
        }
        self.run_query(delivery, message);
    }

    fn run_query(&self, mut delivery: Delivery, method: MessageId) {
        let begun_at = Instant::now();
        let reply = self.partition.records.query_all(std::slice::from_mut(&mut delivery)).pop().flatten();
        self.partition
            .supervised
            .actor_tracker()
            .threads()
            .record(RunQueueId::of(method, false), begun_at.elapsed());

        match reply {
            Some(reply) => self.partition.log.finish_reads(vec![PendingReply { delivery, reply }]),
            None => self.reads.respond_from_files(&self.partition, vec![delivery]),
        }
    }
}
