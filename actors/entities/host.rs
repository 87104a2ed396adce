//! Runs the entities of one partition under one fence: one handler of each entity at a time, and those of different
//! entities concurrently.
//!
//! ```text
//!  message ─┬─ its entity is free ─▶ batch ─▶ handler ─▶ log ─▶ the next in its queue
//!           └─ otherwise ─▶ queue
//! ```

mod activations;
mod arrivals;
mod batches;
mod clock_jumps;
mod cuts;
mod exchange;
mod letters;
mod orders;
mod queues;
mod reads;
mod restores;
mod stopping;
mod stored_reminders;
mod suspects;
mod watches;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::Poll;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::time::Instant;
use tumen_core::cluster::restore::Clear;
use tumen_core::entities::events::{QUERY_FOR_WATCH, WATCH};
use tumen_core::entities::export::Export;
use tumen_core::entities::mail::requests::{
    BACKLOG, COUNT_RECEIVED, COUNT_SENT, CUT, DELIVER, DROP_ALL, LIST, NEEDS_CUT, ORDER, SEND,
};
use tumen_core::entities::requests::{CALL, EXPORT, Envelope, QUERY, RESTORE, WAITERS};
use tumen_core::entities::{EntityRecord, Reminders};
use tumen_core::partitions::request::{CallError, Reply};
use tumen_core::supervision::ActorName;
use tumen_core::table::{Part, merge};
use tumen_core::{Moment, UnixMillis};

use self::activations::{Activations, Cause, Place};
use self::batches::Ended;
use self::cuts::Cuts;
use self::exchange::Couriers;
use self::letters::{LETTERS_AT_ONCE, LETTERS_IN_ROW};
use self::queues::DeadlockSearch;
use self::reads::Reads;
use self::stopping::Phase;
use self::stored_reminders::StoredReminders;
use self::watches::Watches;
use super::handler::HandlerResult;
use super::kind::Trigger;
use super::mail::Mail;
use super::records::Records;
use super::store::malformed;
use crate::alarm::{Alarm, LEASE_CHECK_EVERY};
use crate::calls::delivery::{AttemptOutcome, Delivery};
use crate::calls::request_counters::BatchCounters;
use crate::cluster::LeaseGuard;
use crate::codec;
use crate::partitions::Router;
use crate::partitions::worker_table::WorkerSlot;
use crate::replication::WorkerLog;
use crate::supervision::{StopSignal, Watched};
use crate::table::{Lookup, Reader, from_caches};
use crate::upkeep;

/// Number of messages whose handlers share a lock of the replica. The limits of log and sessions can be exceeded by as many.
const BATCH_LEN: usize = 64;
/// Number of handlers of a partition that can wait at the same time. Messages to further entities return `Overloaded`.
const RUNNING_MAX: usize = 2048;
/// Reminders and timers are delayed while this many handlers wait, so that they leave room for messages.
const RUNNING_FOR_TIMERS_MAX: usize = RUNNING_MAX / 2;
/// Above this number of active entities in a partition, an entity without timers is deactivated after each message.
const ACTIVE_KEPT: usize = 16_384;
/// Number of active entities in a partition. Messages to further entities return `Overloaded`.
const ACTIVE_MAX: usize = 4 * ACTIVE_KEPT;
/// Number of reminders, and of timers, that begin before the worker handles messages again.
const DUE_AT_ONCE: usize = 128;
/// Longest sleep before a reminder or a deactivation. The wall clock may be set meanwhile.
const SLEEP_MAX: Duration = Duration::from_secs(60);

/// The node's services that the host uses.
pub(super) struct Services {
    pub(super) log: Arc<WorkerLog>,
    pub(super) slot: Arc<WorkerSlot>,
    pub(super) lease_guard: LeaseGuard,
    pub(super) router: Router,
    pub(super) watched: Watched,
    /// Above this memory of the node's active entities, in bytes, one without timers is deactivated after each message.
    pub(super) active_len_max: u64,
    /// Number of messages in the mailbox and in the queues of all entities.
    pub(super) waiting: Arc<AtomicUsize>,
}

pub(super) struct EntityHost {
    services: Services,
    records: Records,
    active: Activations,
    /// Times at which active entities may have a due timer or be idle.
    checks: BTreeSet<(Instant, Place)>,
    /// Calls of the present batch whose handlers have not begun.
    admitted: Vec<(Place, Trigger)>,
    running: FuturesUnordered<BoxFuture<'static, (Place, HandlerResult)>>,
    /// Handlers of the present batch that are not logged yet.
    ended: Vec<Ended>,
    /// Number of bytes by which the partition may grow in the present batch.
    room: usize,
    searches: FuturesUnordered<BoxFuture<'static, DeadlockSearch>>,
    mail: Mail,
    /// True if a restore has written letters that `mail` doesn't have yet.
    is_mail_stale: bool,
    /// Number of letters that may still begin in the present event.
    letters_left: usize,
    /// Batches of letters that are not accepted yet.
    arrived: Vec<Delivery>,
    couriers: Couriers,
    cuts: Cuts,
    watches: Watches,
    reads: Reads,
    stored_reminders: StoredReminders,
    alarm: Alarm,
    phase: Phase,
    stop_signal: StopSignal,
    restarts: UnboundedReceiver<ActorName>,
    started_at: Moment,
    /// Number of calls that have entered a queue.
    queued_count: u64,
    /// The log refused an entry. No reminder or timer begins before this time.
    paused_until: Instant,
    /// Time at which the reminders were last compared with the wall clock.
    reminders_checked_at: Instant,
    /// The time of the present event, on the clocks of deadlines and of leases.
    now: (Instant, Moment),
    /// The same for the pauses between attempts to deliver a letter. It continues while the [`upkeep`] stands still.
    mail_now: Moment,
}

impl EntityHost {
    pub(super) fn new(services: Services, records: Records, mut alarm: Alarm) -> Self {
        let now = (Instant::now(), services.lease_guard.now());
        alarm.set(Some(now.0));
        let mail = Mail::new(records.table(), &records.kinds().1);
        Self {
            phase: Phase::Serving,
            stop_signal: services.watched.stop_signal(),
            restarts: stopping::subscribe_restarts(&services.watched, &alarm),
            started_at: now.1,
            services,
            room: records.room(),
            records,
            active: Activations::default(),
            checks: BTreeSet::new(),
            admitted: Vec::new(),
            ended: Vec::new(),
            running: FuturesUnordered::new(),
            searches: FuturesUnordered::new(),
            mail,
            is_mail_stale: false,
            letters_left: LETTERS_AT_ONCE,
            arrived: Vec::new(),
            couriers: Couriers::default(),
            cuts: Cuts::default(),
            watches: Watches::default(),
            reads: Reads::default(),
            stored_reminders: StoredReminders::default(),
            alarm,
            queued_count: 0,
            paused_until: now.0,
            reminders_checked_at: now.0,
            now,
            mail_now: now.1 + upkeep::skipped(),
        }
    }

    /// Handles messages that arrived together.
    pub(super) fn handle_batch(&mut self, batch: Vec<Delivery>) {
        self.read_clocks();
        self.services.waiting.fetch_sub(batch.len(), Ordering::Relaxed);
        super::busy_keys::sample(self.records.kinds(), &batch, self.now.0);
        let mut counters = BatchCounters::accept(Arc::clone(self.services.slot.counters()), batch.len());
        if batch.iter().all(|delivery| delivery.message == QUERY && self.admit(delivery).is_ok()) {
            return self.handle_queries(batch, counters);
        }
        let mut reads = Vec::new();
        let has_only_letters = batch.iter().all(|delivery| delivery.message == DELIVER);
        let mut for_files = Vec::new();
        for (nth, mut delivery) in (1..).zip(batch) {
            if nth % BATCH_LEN == 0 || [RESTORE, WAITERS, ORDER, DROP_ALL].contains(&delivery.message) {
                self.run_batch();
            }
            delivery.count_with(counters.detach_request());
            match (self.admit(&delivery), delivery.message) {
                (Err(refusal), _) => delivery.reply(Err(refusal)),
                (Ok(()), CALL) => self.handle_call(delivery),
                (Ok(()), RESTORE) => self.handle_restore(delivery),
                (Ok(()), DELIVER) => self.handle_delivered(delivery),
                (Ok(()), SEND) => self.handle_posted(delivery),
                (Ok(()), WATCH | QUERY_FOR_WATCH) => self.handle_watcher(delivery),
                (Ok(()), CUT) => self.handle_cut(delivery),
                (Ok(()), ORDER) => self.handle_order(delivery),
                (Ok(()), LIST) => self.handle_list(delivery),
                (Ok(()), DROP_ALL) => self.handle_drop_all(delivery),
                (Ok(()), message) if Clear::is_id(message) => self.handle_clear(delivery),
                (Ok(()), WAITERS) => {
                    let reply = self.waiters(&delivery.body);
                    delivery.reply(reply);
                }
                (Ok(()), _) if delivery.is_session_request() => {
                    self.services.log.handle_session_request(delivery);
                }
                (Ok(()), _) => match self.handle_read(&delivery) {
                    Some(reply) => reads.push((delivery, reply)),
                    None => for_files.push(delivery),
                },
            }
        }
        self.answer_from_files(for_files);
        self.services.log.finish_reads(reads);
        if has_only_letters && self.services.waiting.load(Ordering::Relaxed) > 0 {
            // Further batches may follow.
            return self.alarm.wake();
        }
        self.end_event();
    }

    /// `None`: the answer may have to read files.
    fn handle_read(&self, delivery: &Delivery) -> Option<Reply> {
        let message = delivery.message;
        let body = &delivery.body;
        match message {
            BACKLOG => Some(self.backlog(body)),
            COUNT_RECEIVED => Some(self.count_received()),
            COUNT_SENT => Some(self.count_sent(body)),
            EXPORT if self.needs_cut(body) => Some(Err(CallError::Rejected(NEEDS_CUT.into()))),
            _ if !self.records.read().has_files() => {
                Some(self.records.handle_read(self.now.0, message, body.clone()))
            }
            QUERY => self.records.query_all(std::slice::from_ref(delivery)).pop()?,
            _ => None,
        }
    }

    /// True if this request reads a page of a backup that would lose or double letters.
    fn needs_cut(&self, export: &[u8]) -> bool {
        let is_backup =
            codec::decode_body(export).is_ok_and(|it: Export| it.only.is_none() && it.len_max > 0);
        is_backup && self.mail.is_active && self.mail.backlog(self.records.table()).is_used
    }

    /// Answers a batch that only has queries.
    fn handle_queries(&self, mut batch: Vec<Delivery>, mut counters: BatchCounters) {
        let replies = self.records.query_all(&batch);
        let log = &self.services.log;
        if replies.iter().any(Option::is_none) {
            let mut is_answered = replies.iter().map(Option::is_some);
            let mut for_files: Vec<_> = batch.extract_if(.., |_| is_answered.next() == Some(false)).collect();
            for_files.iter_mut().for_each(|delivery| delivery.count_with(counters.detach_request()));
            self.answer_from_files(for_files);
            self.alarm.wake();
        }
        let replies = replies.into_iter().flatten();
        let Some(position) = log.confirm_reads() else {
            batch.iter_mut().for_each(|delivery| delivery.count_with(counters.detach_request()));
            log.finish_reads(batch.into_iter().zip(replies).collect());
            return log.flush();
        };
        for (delivery, reply) in batch.iter_mut().zip(replies) {
            let outcome = AttemptOutcome::with_position(reply, position);
            counters.record_ended(outcome.ending());
            delivery.send_outcome_in_place(outcome);
        }
    }

    /// A handler can continue, or a reminder or a timer may be due.
    pub(super) fn handle_alarm(&mut self) {
        self.alarm.handle_received();
        self.read_clocks();
        self.take_restarts();
        let unix = self.unix();
        let reader = self.records.read();
        let due = self.free_reminders(&reader).take_while(|(due, _)| *due <= unix);
        let due = due.filter(|(_, record)| !self.holds_reminder_of(record)).take(DUE_AT_ONCE);
        let due: Vec<_> = due.map(|(_, record)| record.clone()).collect();
        drop(reader);
        for record in due {
            if self.may_begin_timers() {
                match self.activate(record.id(), record.kind_and_key().0) {
                    Ok(place) => self.advance(place, true),
                    Err(why) => self.postpone_reminder(&record, &why),
                }
            }
        }
        let due = self.checks.iter().take_while(|(at, _)| *at <= self.now.0).take(DUE_AT_ONCE);
        for (_, place) in due.copied().collect::<Vec<_>>() {
            if self.may_begin_timers() {
                self.set_check(place, None);
                self.advance(place, true);
            }
        }
        self.end_event();
    }

    /// Continues what can continue, sends what was logged, and sets the alarm.
    fn end_event(&mut self) {
        self.continue_reads();
        self.run_batch();
        // The limit lets messages in between handlers that always have a successor.
        for round in 1.. {
            if round == RUNNING_MAX {
                self.alarm.set(Some(self.now.0));
                break;
            }
            match self.running.poll_next_unpin(&mut self.alarm.context()) {
                Poll::Ready(Some((place, result))) => {
                    self.read_clocks();
                    self.handle_ended(place, result, true);
                }
                _ if self.ended.is_empty() => break,
                _ => self.run_batch(),
            }
        }
        self.run_batch();
        while let Poll::Ready(Some(search)) = self.searches.poll_next_unpin(&mut self.alarm.context()) {
            self.handle_search(search);
        }
        if self.mail.is_active {
            self.move_letters();
        }
        self.fetch_reminders();
        if self.continue_reads() {
            self.alarm.wake();
        }
        let upkeep = self.correct_reminders().or(self.records.handle_time(self.now.0));
        self.services.log.flush();
        let now = self.now.0;
        let mut letters = None;
        if self.mail.is_active {
            let exchange;
            [exchange, letters] = self.send_letters();
            self.alarm
                .set([exchange, self.watches.expire(now), self.cuts.expire(now)].into_iter().flatten().min());
        }
        let until =
            |due: UnixMillis| Duration::from_millis(due.0.saturating_sub(self.unix().0)).min(SLEEP_MAX);
        let reader = self.records.read();
        let reminder = self.next_reminder_check(self.free_reminders(&reader));
        let reminder = reminder
            .into_iter()
            .chain(self.stored_reminders.unfetched(&reader))
            .min()
            .map(|due| now + until(due));
        drop(reader);
        let next = reminder
            .into_iter()
            .chain(upkeep)
            .chain(letters)
            .chain(self.checks.first().map(|(at, _)| *at))
            .min();
        let earliest = if self.may_begin_timers() { now } else { now + LEASE_CHECK_EVERY };
        self.alarm.set_for_timer(next.map(|next| next.max(earliest)), &self.services.lease_guard);
    }

    fn read_clocks(&mut self) {
        self.now = (Instant::now(), self.services.lease_guard.now());
        self.mail_now = self.now.1 + upkeep::skipped();
        if self.phase == Phase::Serving && self.stop_signal.is_stopping() {
            self.phase = Phase::Finishing;
        }
    }

    fn unix(&self) -> UnixMillis {
        self.services.lease_guard.clock().unix()
    }

    fn admit(&self, delivery: &Delivery) -> Result<(), CallError> {
        if self.phase == Phase::Finishing && delivery.message == CALL && delivery.callers.actors().is_empty()
        {
            return Err(CallError::Fenced { changed: false });
        }
        self.services.slot.admit(&self.services.lease_guard, delivery, self.now)
    }

    fn may_begin_timers(&self) -> bool {
        self.running.len() < RUNNING_FOR_TIMERS_MAX
            && self.phase != Phase::Finishing
            && self.now.0 >= self.paused_until
            && self.services.slot.is_open()
            && self.services.lease_guard.allows_timers_at(self.now.1)
    }

    fn is_busy(&self, id: &str) -> bool {
        self.active.get(id).is_some_and(|activation| activation.running.is_some())
    }

    /// The next reminders of the entities without a running handler.
    fn free_reminders<'a>(
        &'a self,
        reader: &'a Reader<'_>,
    ) -> impl Iterator<Item = &'a (UnixMillis, EntityRecord)> {
        merge(self.stored_reminders.due(reader), reader.reminders(), false)
            .filter(|(_, record)| !self.is_busy(record.id()))
    }

    /// Finds or creates the activation of an entity.
    fn activate(&mut self, id: &str, kind: &str) -> Result<Place, CallError> {
        if let Some(place) = self.active.find(id) {
            return Ok(place);
        }
        if self.active.len() >= ACTIVE_MAX {
            return Err(CallError::Overloaded);
        }
        let kind = (Arc::clone(self.records.kinds().get(kind)?), Arc::clone(&self.records.kinds().1));
        let found = self.records.read().entity(id);
        let found = match found {
            Lookup::Found(stored) => Some(stored),
            Lookup::InFiles => from_caches(|| self.records.table().entity(id)).and_then(Result::ok),
        };
        let Some(stored) = found else {
            let place = self.active.insert(id, kind, None, self.now.0);
            self.active[place].running = Some(Cause::Loading);
            self.reads.unloaded.push((place, Arc::clone(&self.active[place].id)));
            return Ok(place);
        };
        if stored.is_none() {
            self.check_first_entity()?;
        }
        Ok(self.active.insert(id, kind, stored, self.now.0))
    }

    fn handle_call(&mut self, delivery: Delivery) {
        let envelope = Envelope::decode(&delivery.body).ok_or_else(malformed);
        let place = envelope.and_then(|Envelope { id, kind, .. }| {
            delivery.callers.check(id)?;
            self.activate(id, kind)
        });
        match place {
            Err(why) => self.reject(delivery, why),
            Ok(place) if self.active[place].running.is_some() => self.enqueue(place, delivery),
            Ok(place) => {
                self.admit_call(place, delivery);
                self.advance(place, true);
            }
        }
    }

    fn check_first_entity(&self) -> Result<(), CallError> {
        if let Some(why) = self.services.router.routing_table().entity_obstacle()
            && self.records.read().stored_len(Part::Entities) == 0
        {
            return Err(CallError::Rejected(why.into()));
        }
        Ok(())
    }

    /// Begins or admits the next handler of an entity, if it is free. Due reminders and timers, letters and queued
    /// calls take turns, so that none can block the others.
    fn advance(&mut self, place: Place, allows_timers: bool) {
        let activation = &self.active[place];
        if activation.running.is_some() {
            return;
        }
        let has_letter = self.mail.is_active && self.mail.inboxes.next_of(&activation.id).is_some();
        let yields_to_messages = activation.has_run_timer && (!activation.queue.is_empty() || has_letter);
        let is_turn_of_calls = activation.letters_in_row >= LETTERS_IN_ROW && !activation.queue.is_empty();
        if allows_timers && !yields_to_messages {
            let reminders = activation.stored.as_ref().map(EntityRecord::reminders).unwrap_or_default();
            let has_due_timer = activation.next_timer().is_some_and(|due| due <= self.now.0);
            let first = reminders.first().filter(|first| first.due <= self.unix());
            let due = match first.filter(|_| !self.holds_reminder(&activation.id, &reminders)) {
                Some(due) => Some((Cause::Reminder, Trigger::Reminder(due.name.clone()))),
                None => has_due_timer.then_some((Cause::Timer, Trigger::Timer)),
            };
            if let Some((cause, trigger)) = due.filter(|_| self.may_begin_timers()) {
                return self.begin(place, cause, trigger);
            }
        }
        if has_letter && !is_turn_of_calls && self.begin_letter(place) {
            return;
        }
        while let Some((_, delivery)) = self.active[place].queue.pop_front() {
            self.services.waiting.fetch_sub(1, Ordering::Relaxed);
            self.admit_call(place, delivery);
            if self.active[place].running.is_some() {
                return;
            }
        }
        if has_letter && is_turn_of_calls && self.begin_letter(place) {
            return;
        }
        let activation = &self.active[place];
        let now = self.now.0;
        let timer = activation.next_timer();
        let idle_in = activation.idle_in(now);
        if activation.entity.is_none() && timer.is_none() {
            return self.remove(place);
        }
        if timer.is_none() && (self.has_too_many_active() || idle_in.is_zero()) && self.may_begin_timers() {
            return self.deactivate(place);
        }
        let due = timer.unwrap_or(now + idle_in.min(SLEEP_MAX));
        if activation.check_at.is_none_or(|at| due < at) {
            self.set_check(place, Some(due));
        }
    }

    fn has_too_many_active(&self) -> bool {
        self.active.len() > ACTIVE_KEPT
            || self.records.kinds().1.active_len.load(Ordering::Relaxed) > self.services.active_len_max
    }

    fn set_check(&mut self, place: Place, at: Option<Instant>) {
        if let Some(former) = std::mem::replace(&mut self.active[place].check_at, at) {
            self.checks.remove(&(former, place));
        }
        self.checks.extend(at.map(|at| (at, place)));
    }

    fn remove(&mut self, place: Place) {
        self.set_check(place, None);
        self.active.remove(place);
    }

    /// Stores a later time for the first reminder of an entity that has no live object.
    fn postpone_reminder(&mut self, stored: &EntityRecord, why: &CallError) {
        let mut reminders = stored.reminders();
        let reminder = reminders.first().map(|first| first.name.as_str());
        tracing::warn!(entity = ?stored.id(), reminder, error = %why, "reminder failed, it fires again later");
        reminders.handle_failed(self.unix());
        self.store_reminders(stored, &reminders);
    }

    /// Replaces the reminders of an entity without a running handler. `false`: the log refused that, and timers pause.
    fn store_reminders(&mut self, stored: &EntityRecord, reminders: &Reminders) -> bool {
        let record = stored.with_reminders(reminders);
        let mut entry = self.records.begin_entry(&mut self.room);
        let logged = entry.replace(Some(stored), &record).map(|()| entry.finish());
        let logged = logged
            .and_then(|changes| self.services.log.lock(self.now.1).finish(None, changes, Some(&record)));
        match (&logged, self.active.find(stored.id())) {
            (Err(_), _) => self.paused_until = self.now.0 + LEASE_CHECK_EVERY,
            (Ok(()), Some(place)) => self.active[place].set_stored(Some(record)),
            (Ok(()), None) => {}
        }
        logged.is_ok()
    }

    /// Rejects a call, unless it repeats one that was carried out.
    fn reject(&self, mut delivery: Delivery, why: CallError) {
        let mut log = self.services.log.lock(self.now.1);
        let begun = log.begin(&mut delivery).inspect(|()| log.abandon(&delivery));
        drop(log);
        match begun {
            Ok(()) => delivery.reply(Err(why)),
            Err(outcome) => delivery.send_outcome(outcome),
        }
    }
}
