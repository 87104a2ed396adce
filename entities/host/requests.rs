//! Dispatches each request, and each result from a reader thread, to the component that handles it.

use std::sync::Arc;

use tumen_actors::calls::delivery::{AttemptOutcome, Delivery, PendingReply};
use tumen_actors::calls::request_counters::BatchCounters;
use tumen_actors::codec;
use tumen_actors::table::{Table, from_caches};
use tumen_core::cluster::backup::restore::Clear;
use tumen_core::entities::backup::Export;
use tumen_core::entities::backup::one_entity::RESTORE_ONE;
use tumen_core::entities::effects::REPORT;
use tumen_core::entities::indexes::requests::{CHECK, FIND};
use tumen_core::entities::messages::requests::{
    BACKLOG, COUNT_RECEIVED, COUNT_SENT, DELIVER, DROP_ALL, DROP_DELAYED, LIST, LIST_DELAYED, LIST_EFFECTS,
    LIST_OWNERS, ORDER, SEND,
};
use tumen_core::entities::projections::LAGS;
use tumen_core::entities::requests::{CALL, EXPORT, Envelope, QUERY, RESTORE, WAITERS};
use tumen_core::entities::watches::events::{QUERY_FOR_WATCH, WATCH};
use tumen_core::entities::watches::waits::{COLLECT, WAIT};
use tumen_core::partitions::reject_reason::{NEEDS_CONSISTENT_SNAPSHOT, RejectReason};
use tumen_core::partitions::request::{CallError, Reply};

use super::orders;
use super::{EntityHost, restores};
use crate::handlers::batch::BATCH_LEN;
use crate::handlers::mailboxes;
use crate::messages::{dead_letters, delayed, inbox, owners};
use crate::partition::reads::Finished;
use crate::replies::{encode_reply, malformed};
use crate::watches::{long_polls, waits};

impl EntityHost {
    /// Handles messages that arrived together.
    pub(crate) fn handle_batch(&mut self, batch: Vec<Delivery>) {
        self.read_clocks();
        self.mailboxes.handle_received(batch.len());
        let mut counters = BatchCounters::accept(Arc::clone(self.partition.slot.counters()), batch.len());

        let is_timed = self.partition.supervised.actor_tracker().threads().are_full();
        if !is_timed && batch.iter().all(|delivery| delivery.message == QUERY && self.admit(delivery).is_ok())
        {
            return self.handle_queries(batch, counters);
        }

        let begun_at = self.partition.now.instant;
        let len = batch.len();
        let mut reads = Vec::new();
        let has_only_durable_messages = batch.iter().all(|delivery| delivery.message == DELIVER);
        let mut for_files = Vec::new();
        let mut rest = batch.into_iter();
        for nth in 1..=rest.len() {
            if nth % BATCH_LEN == 1 {
                let calls = rest.as_slice().iter().take(BATCH_LEN).filter(|it| it.message == CALL);
                self.warm_up(calls.filter_map(|call| Envelope::peek_id(&call.body)));
            }

            let Some(mut delivery) = rest.next() else { break };
            // Start the admitted calls first if this request inspects running handlers or may write to the log. Do the
            // same near a lane's limit, because a lane counts only handlers that have started.
            if nth % BATCH_LEN == 0
                || self.lanes.may_fill_with(BATCH_LEN)
                || [RESTORE, WAITERS, ORDER, DROP_ALL, FIND, CHECK].contains(&delivery.message)
            {
                self.run_batch();
            }

            delivery.count_with(counters.detach_request());
            match (self.admit(&delivery), delivery.message) {
                (Err(rejection), _) => {
                    if matches!(rejection, CallError::Timeout { .. }) {
                        delivery.count_rejection(&self.partition.supervised);
                    }
                    delivery.reply(Err(rejection));
                }
                (Ok(()), CALL)
                    if delivery.turn.is_some() || self.partition.supervised.backlog().is_measured() =>
                {
                    self.handle_measured_call(delivery);
                }
                (Ok(()), QUERY) if is_timed => self.handle_timed_query(delivery),
                (Ok(()), CALL) => self.handle_call(delivery),
                (Ok(()), message)
                    if self.indexes.exist() && (message == RESTORE || Clear::is_id(message)) =>
                {
                    self.try_indexes(delivery);
                }
                (Ok(()), RESTORE) => self.prefetch(delivery, restores::prefetch_replaced),
                (Ok(()), RESTORE_ONE) => self.prepare_entity_restore(delivery),
                (Ok(()), DELIVER) => self.inbox_writer.push(&mut self.messages, delivery),
                (Ok(()), REPORT) => self.effects.handle_report(&self.partition, &mut self.messages, delivery),
                (Ok(()), SEND) => {
                    let is_new = inbox::handle_posted(&self.partition, &mut self.messages, delivery);
                    self.messages_left += usize::from(is_new);
                }
                (Ok(()), WATCH | QUERY_FOR_WATCH) if self.partition.records.read().has_files() => {
                    let job = long_polls::prefetch(&self.partition, &delivery);
                    self.reads.prefetch(delivery, job);
                }
                (Ok(()), WAIT) if self.partition.records.read().has_files() => {
                    let job = waits::prefetch(&self.partition, &delivery);
                    self.reads.prefetch(delivery, job);
                }
                (Ok(()), WAIT | WATCH | QUERY_FOR_WATCH) => self.handle_cached(delivery),
                (Ok(()), COLLECT) => self.waits.handle_collect(&self.partition, &mut self.messages, delivery),
                (Ok(()), FIND) => {
                    reads.extend(self.indexes.handle_find(&self.partition, &self.reads, delivery));
                }
                (Ok(()), CHECK) => reads.extend(self.indexes.handle_check(&self.partition, delivery)),
                (Ok(()), ORDER) => self.prefetch(delivery, orders::prefetch),
                (Ok(()), LIST) => {
                    dead_letters::handle_list(&self.partition, &self.messages, &self.reads, delivery);
                }
                (Ok(()), LIST_DELAYED) => {
                    let body = delivery.body.clone();
                    self.reads.answer_later(delivery, move |table| delayed::list(table, &body));
                }
                (Ok(()), LIST_OWNERS) => {
                    let body = delivery.body.clone();
                    self.reads.answer_later(delivery, move |table| owners::list(table, &body));
                }
                (Ok(()), DROP_DELAYED) => self.prefetch(delivery, delayed::prefetch),
                (Ok(()), DROP_ALL) => self.handle_drop_all(delivery),
                (Ok(()), message) if Clear::is_id(message) => {
                    self.prefetch(delivery, restores::prefetch_cleared);
                }
                (Ok(()), WAITERS) => {
                    let reply = mailboxes::waiters(&self.active, self.partition.now.instant, &delivery.body);
                    delivery.reply(reply);
                }
                (Ok(()), _) if delivery.is_session_request() => {
                    self.partition.log.handle_session_request(delivery);
                }
                (Ok(()), _) => match self.handle_read(&mut delivery) {
                    Some(reply) => reads.push(PendingReply { delivery, reply }),
                    None => for_files.push(delivery),
                },
            }
        }

        self.reads.respond_from_files(&self.partition, for_files);
        self.partition.log.finish_reads(reads);

        if has_only_durable_messages && self.mailboxes.has_waiting() {
            // Further batches may follow, and then share one log entry.
            return self.alarm.wake();
        }
        self.end_event();
        self.notice_long_batch(begun_at, len);
    }

    /// Responds to a read from memory. Returns `None` if the response may have to read files.
    fn handle_read(&self, delivery: &mut Delivery) -> Option<Reply> {
        let message = delivery.message;
        let body = &delivery.body;
        match message {
            BACKLOG => Some(dead_letters::backlog(&self.partition, &self.messages, body)),
            LIST_EFFECTS => Some(dead_letters::list_effects(&self.messages, body)),
            COUNT_RECEIVED => Some(inbox::count_received(&self.messages)),
            LAGS => Some(encode_reply(&self.projections.lags(&self.messages))),
            COUNT_SENT => Some(self.outbox_sender.count_sent(&self.messages, body)),
            EXPORT if self.needs_consistent_snapshot(body) => {
                Some(Err(RejectReason::NeedsConsistentSnapshot.error(NEEDS_CONSISTENT_SNAPSHOT)))
            }
            QUERY => self.partition.records.query_all(std::slice::from_mut(delivery)).pop()?,
            _ if !self.partition.records.read().has_files() => {
                Some(self.partition.records.handle_read(self.partition.now.instant, message, body.clone()))
            }
            _ => None,
        }
    }

    /// Returns true if this request reads a page of a backup that, without a consistent snapshot, would lose or
    /// duplicate sent messages.
    fn needs_consistent_snapshot(&self, export: &[u8]) -> bool {
        let is_backup =
            codec::decode_body(export).is_ok_and(|it: Export| it.only.is_none() && it.len_max > 0);
        is_backup
            && self.messages.is_active()
            && self.messages.backlog(self.partition.records.table()).is_used
    }

    /// Handles a batch that contains only queries.
    fn handle_queries(&self, mut batch: Vec<Delivery>, mut counters: BatchCounters) {
        let replies = self.partition.records.query_all(&mut batch);
        let log = &self.partition.log;

        if replies.iter().any(Option::is_none) {
            let mut is_answered = replies.iter().map(Option::is_some);
            let mut for_files: Vec<_> = batch.extract_if(.., |_| is_answered.next() == Some(false)).collect();
            for_files.iter_mut().for_each(|delivery| delivery.count_with(counters.detach_request()));
            self.reads.respond_from_files(&self.partition, for_files);
            self.alarm.wake();
        }

        let replies = replies.into_iter().flatten();
        // The lease is checked after the values were read, so no later primary can have changed them before (L10).
        let Some(position) = log.confirm_reads() else {
            batch.iter_mut().for_each(|delivery| delivery.count_with(counters.detach_request()));
            let responses =
                batch.into_iter().zip(replies).map(|(delivery, reply)| PendingReply { delivery, reply });
            log.finish_reads(responses.collect());
            return log.flush();
        };

        for (delivery, reply) in batch.iter_mut().zip(replies) {
            let outcome = AttemptOutcome::with_position(reply, position);
            counters.record_ended(outcome.ending());
            delivery.send_outcome_in_place(outcome);
        }
    }

    /// Handles a request after `read` has brought its rows into memory, so that the worker doesn't wait for the disk.
    fn prefetch(&mut self, delivery: Delivery, read: fn(&Table, &[u8])) {
        if from_caches(|| read(self.partition.records.table(), &delivery.body)).is_some() {
            return self.handle_cached(delivery);
        }
        let body = delivery.body.clone();
        self.reads.prefetch(delivery, move |table| read(table, &body));
    }

    /// Handles a request whose rows are in memory.
    fn handle_cached(&mut self, delivery: Delivery) {
        match delivery.message {
            WAIT => self.waits.handle_wait(&self.partition, &mut self.messages, delivery),
            WATCH => self.watches.handle_watch(&self.partition, &mut self.messages, delivery),
            QUERY_FOR_WATCH => long_polls::handle_query(&self.partition, &mut self.messages, delivery),
            ORDER => {
                orders::carry_out(
                    &self.partition,
                    &mut self.messages,
                    &self.active,
                    &self.suspects,
                    delivery,
                );
            }
            DROP_DELAYED => delayed::handle_drop(&self.partition, &mut self.messages, delivery),
            RESTORE => self.write_parts(delivery),
            RESTORE_ONE => self.queue_entity_restore(delivery),
            message if Clear::is_id(message) => self.clear_entities(delivery),
            _ => delivery.reply(Err(malformed())),
        }
    }

    /// Starts the reads that are due, and handles those that have finished. Returns whether any had finished.
    pub(super) fn continue_reads(&mut self) -> bool {
        self.reads.start_due(&mut self.partition.records, self.partition.now.instant);
        let mut has_ended = false;
        while let Some(finished) = self.reads.next_finished(&self.alarm) {
            self.handle_finished(finished);
            has_ended = true;
        }
        has_ended
    }

    fn handle_finished(&mut self, finished: Finished) {
        let now = self.partition.now.instant;
        let records = &mut self.partition.records;
        match finished {
            Finished::Answers(responses) => {
                for failed in responses.iter().filter(|it| it.delivery.message == QUERY && it.reply.is_err())
                {
                    let query = Envelope::decode(&failed.delivery.body);
                    records.check_readable(query.and_then(|it| records.table().entity(it.id).ok()?).as_ref());
                }
                self.partition.log.finish_reads(responses);
            }
            Finished::Prefetched(delivery) if matches!(delivery.message, WAIT | WATCH | QUERY_FOR_WATCH) => {
                self.handle_cached(*delivery);
            }
            Finished::Prefetched(delivery) => {
                // As in `handle_batch`, the calls that were admitted before this request must have begun.
                self.run_batch();
                // Admit the request again: it writes, and its deadline may have passed or its restore finished during
                // the read.
                match self.admit(&delivery) {
                    Ok(()) => self.handle_cached(*delivery),
                    Err(rejection) => delivery.reply(Err(rejection)),
                }
            }
            Finished::Entities(loaded) => {
                loaded.into_iter().for_each(|it| self.handle_loaded(it.slot, it.stored));
            }
            Finished::Counts { previous, exact: Some(exact) } => records.correct_counts(previous, &exact),
            Finished::Counts { exact: None, .. } => {}
            Finished::Unchecked(round) => records.unreadable.handle_round(&records.store.table, now, &round),
            Finished::Delayed(until) => {
                if self.messages.handle_fetched() {
                    self.release_delayed(until);
                }
            }
            Finished::Diverged(letter) => {
                self.messages.diverged.handle_found(&self.partition, letter.as_deref());
            }
            Finished::Reminders(fetched) => self.schedule.handle_fetched(now, fetched, &mut self.alarm),
        }
    }
}
