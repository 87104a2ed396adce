//! Runs the entities of one partition under one fence: one handler of each entity at a time, and those of different
//! entities concurrently.
//!
//! ```text
//!  message ─┬─ its entity is free ─▶ begin ─┬─ returns immediately ───────────────▶ finish ─▶ the next in its queue
//!           └─ otherwise ─▶ queue           └─ waits ─▶ `running` ─ alarm ─ returns ─┘
//! ```

mod clock_jumps;

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::Poll;
use std::time::Duration;

use bytes::{Buf, Bytes};
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use tokio::sync::oneshot;
use tokio::time::Instant;
use tumen_core::call_chain::CallChain;
use tumen_core::entities::EntityRecord;
use tumen_core::entities::requests::{CALL, Envelope, QUERY, RESTORE, WAITERS};
use tumen_core::partitions::request::{CallError, Reply};
use tumen_core::{Moment, UnixMillis};

use super::deadlock;
use super::handler::{HandlerResult, HandlerRun, Instance};
use super::kind::{EntityKind, EntityScope, LiveEntity, Trigger};
use super::records::{LOOKUPS_TOGETHER, Records};
use super::store::{encode_reply, malformed};
use super::timers::TimerCheckpoint;
use crate::alarm::{Alarm, LEASE_CHECK_EVERY};
use crate::codec;
use crate::partitions::delivery::{AttemptOutcome, Delivery};
use crate::partitions::replication::WorkerLog;
use crate::partitions::request_counters::BatchCounters;
use crate::partitions::worker_table::WorkerSlot;
use crate::partitions::{LeaseGuard, Router};

/// Number of messages that can wait for one entity. Further ones return `Overloaded`.
const QUEUE_LEN_MAX: usize = 4096;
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
    /// Number of messages in the mailbox and in the queues of all entities.
    pub(super) waiting: Arc<AtomicUsize>,
}

pub(super) struct EntityHost {
    services: Services,
    records: Records,
    active: foldhash::HashMap<Arc<str>, Activation>,
    /// Times at which active entities may have a due timer or be idle.
    checks: BTreeSet<(Instant, Arc<str>)>,
    running: FuturesUnordered<BoxFuture<'static, (Arc<str>, HandlerResult)>>,
    searches: FuturesUnordered<BoxFuture<'static, DeadlockSearch>>,
    alarm: Alarm,
    /// Number of calls that have entered a queue.
    queued_count: u64,
    /// The log refused an entry. No reminder or timer begins before this time.
    paused_until: Instant,
    /// Time at which the reminders were last compared with the wall clock.
    reminders_checked_at: Instant,
    /// The time of the present event, on the clocks of deadlines and of leases.
    now: (Instant, Moment),
}

/// An active entity.
struct Activation {
    kind: Arc<EntityKind>,
    /// `None` while a handler has the object, and before it is loaded.
    entity: Option<Box<dyn LiveEntity>>,
    /// The cause of the running handler.
    running: Option<Cause>,
    /// Waiting calls with their numbers, in order.
    queue: VecDeque<(u64, Delivery)>,
    /// Time of the last message.
    used_at: Instant,
    /// True if the last handler was not that of a message.
    has_run_timer: bool,
    /// Its entry in [`EntityHost::checks`].
    check_at: Option<Instant>,
    timers: TimerCheckpoint,
    /// Set if the node stops. The node waits until all entities have dropped this channel after their deactivation.
    stop: Option<Arc<oneshot::Sender<()>>>,
}

enum Cause {
    Call(Box<Delivery>),
    Reminder,
    Timer,
    Deactivation,
}

/// The search for a cycle through one queued call.
struct DeadlockSearch {
    id: Arc<str>,
    call: u64,
    /// `None`: the search is due to begin.
    result: Option<Result<(), CallError>>,
}

impl EntityHost {
    pub(super) fn new(services: Services, records: Records, mut alarm: Alarm) -> Self {
        let now = (Instant::now(), services.lease_guard.now());
        alarm.set(Some(now.0));
        Self {
            services,
            records,
            active: foldhash::HashMap::default(),
            checks: BTreeSet::new(),
            running: FuturesUnordered::new(),
            searches: FuturesUnordered::new(),
            alarm,
            queued_count: 0,
            paused_until: now.0,
            reminders_checked_at: now.0,
            now,
        }
    }

    /// Handles messages that arrived together.
    pub(super) fn handle_batch(&mut self, batch: Vec<Delivery>) {
        self.read_clocks();
        self.services.waiting.fetch_sub(batch.len(), Ordering::Relaxed);
        let mut counters = BatchCounters::accept(Arc::clone(self.services.slot.counters()), batch.len());
        if batch.iter().all(|delivery| delivery.message == QUERY && self.admit(delivery).is_ok()) {
            return self.handle_queries(batch, counters);
        }
        batch.chunks(LOOKUPS_TOGETHER).filter(|group| group.len() > 1).for_each(|group| self.prefetch(group));
        let mut reads = Vec::new();
        for mut delivery in batch {
            delivery.count_with(counters.detach_request());
            match (self.admit(&delivery), delivery.message) {
                (Err(refusal), _) => delivery.reply(Err(refusal)),
                (Ok(()), CALL) => self.handle_call(delivery),
                (Ok(()), RESTORE) => self.handle_restore(delivery),
                (Ok(()), WAITERS) => {
                    let reply = self.waiters(&delivery.body);
                    delivery.reply(reply);
                }
                (Ok(()), _) if delivery.is_session_request() => {
                    self.services.log.handle_session_request(delivery);
                }
                (Ok(()), message) => {
                    let reply = self.records.read(message, delivery.take_body());
                    reads.push((delivery, reply));
                }
            }
        }
        self.services.log.finish_reads(reads);
        self.end_event();
    }

    /// Looks entities up back to back, so that the processor waits for their memory at the same time.
    fn prefetch(&self, group: &[Delivery]) {
        let ids: [_; LOOKUPS_TOGETHER] =
            std::array::from_fn(|at| Some(Envelope::decode(&group.get(at)?.body)?.id));
        std::hint::black_box(ids.map(|id| self.records.get(id?)?.as_bytes().last().copied()));
        std::hint::black_box(ids.map(|id| self.active.get(id?)?.next_timer()));
    }

    /// Answers a batch that only has queries.
    fn handle_queries(&self, mut batch: Vec<Delivery>, mut counters: BatchCounters) {
        let (replies, log) = (self.records.query_all(&batch), &self.services.log);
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
        let unix = self.unix();
        let due = self.free_reminders().take_while(|(due, _)| *due <= unix).take(DUE_AT_ONCE);
        for record in due.map(|(_, record)| record.clone()).collect::<Vec<_>>() {
            if self.may_begin_timers() {
                match self.activate(record.id(), record.kind_and_key().0) {
                    Ok(id) => self.advance(&id),
                    Err(why) => self.postpone_reminder(record.id(), &why),
                }
            }
        }
        let due = self.checks.iter().take_while(|(at, _)| *at <= self.now.0).take(DUE_AT_ONCE);
        for (_, id) in due.cloned().collect::<Vec<_>>() {
            if self.may_begin_timers() {
                self.set_check(&id, None);
                self.advance(&id);
            }
        }
        self.end_event();
    }

    /// The node stops. Deactivates each active entity once it is free, and then drops `done`. Messages are still handled.
    pub(super) fn handle_node_stopping(&mut self, done: oneshot::Sender<()>) {
        self.read_clocks();
        let done = Arc::new(done);
        self.active.values_mut().for_each(|activation| activation.stop = Some(Arc::clone(&done)));
        for id in self.active.keys().cloned().collect::<Vec<_>>() {
            self.set_check(&id, Some(self.now.0));
        }
        self.end_event();
    }

    /// The partition moves or the node stops, and the slot is closed. Waits for the running handlers and deactivates all entities.
    pub(super) async fn hand_over(&mut self) {
        let mut ids: Vec<Arc<str>> = self.active.keys().cloned().collect();
        ids.sort_unstable();
        for id in ids {
            self.deactivate(&id);
            tokio::task::consume_budget().await;
        }
        self.services.log.flush();
        while let Some((id, result)) = self.running.next().await {
            self.finish(&id, result);
            self.deactivate(&id);
            self.services.log.flush();
        }
    }

    fn deactivate(&mut self, id: &Arc<str>) {
        if self.active.get(id).is_some_and(|activation| activation.entity.is_some()) {
            self.begin(id, Cause::Deactivation, Trigger::Deactivate);
        }
    }

    /// Continues what can continue, sends what was logged, and sets the alarm.
    fn end_event(&mut self) {
        // The limit lets messages in between handlers that always have a successor.
        for round in 0.. {
            if round == RUNNING_MAX {
                self.alarm.set(Some(self.now.0));
                break;
            }
            let Poll::Ready(Some((id, result))) = self.running.poll_next_unpin(&mut self.alarm.context())
            else {
                break;
            };
            self.read_clocks();
            self.finish(&id, result);
            self.advance(&id);
        }
        while let Poll::Ready(Some(search)) = self.searches.poll_next_unpin(&mut self.alarm.context()) {
            self.handle_search(search);
        }
        let upkeep = self.correct_reminders().or(self.records.check_next(self.now.0));
        self.services.log.flush();
        let now = self.now.0;
        let until =
            |due: UnixMillis| Duration::from_millis(due.0.saturating_sub(self.unix().0)).min(SLEEP_MAX);
        let reminder = self.free_reminders().next().map(|(due, _)| now + until(due));
        let next = reminder.into_iter().chain(upkeep).chain(self.checks.first().map(|(at, _)| *at)).min();
        let earliest = if self.may_begin_timers() { now } else { now + LEASE_CHECK_EVERY };
        self.alarm.set(next.map(|next| next.max(earliest)));
    }

    fn read_clocks(&mut self) {
        self.now = (Instant::now(), self.services.lease_guard.now());
    }

    fn unix(&self) -> UnixMillis {
        self.services.lease_guard.clock().unix()
    }

    fn admit(&self, delivery: &Delivery) -> Result<(), CallError> {
        self.services.slot.admit(&self.services.lease_guard, delivery, self.now)
    }

    fn may_begin_timers(&self) -> bool {
        self.running.len() < RUNNING_FOR_TIMERS_MAX
            && self.now.0 >= self.paused_until
            && self.services.slot.is_open()
            && self.services.lease_guard.allows_timers_at(self.now.1)
    }

    fn is_busy(&self, id: &str) -> bool {
        self.active.get(id).is_some_and(|activation| activation.running.is_some())
    }

    /// The next reminders of the entities without a running handler.
    fn free_reminders(&self) -> impl Iterator<Item = (UnixMillis, &EntityRecord)> {
        self.records.reminders().filter(|(_, record)| !self.is_busy(record.id()))
    }

    /// Finds or creates the activation of an entity, and returns its id.
    fn activate(&mut self, id: &str, kind: &str) -> Result<Arc<str>, CallError> {
        if let Some((id, _)) = self.active.get_key_value(id) {
            return Ok(Arc::clone(id));
        }
        if self.active.len() >= ACTIVE_MAX {
            return Err(CallError::Overloaded);
        }
        let (id, kind): (Arc<str>, _) = (id.into(), Arc::clone(self.records.kinds().get(kind)?));
        kind.counters.active.fetch_add(1, Ordering::Relaxed);
        let (queue, used_at) = (VecDeque::new(), self.now.0);
        let activation = Activation {
            kind,
            entity: None,
            running: None,
            queue,
            used_at,
            has_run_timer: false,
            check_at: None,
            timers: TimerCheckpoint::default(),
            stop: None,
        };
        self.active.insert(Arc::clone(&id), activation);
        Ok(id)
    }

    fn handle_call(&mut self, delivery: Delivery) {
        let envelope = Envelope::decode(&delivery.body).ok_or_else(malformed);
        let id = envelope.and_then(|Envelope { id, kind, .. }| {
            delivery.callers.check(id)?;
            self.check_first_entity()?;
            self.activate(id, kind)
        });
        match id {
            Err(why) => self.reject(delivery, why),
            Ok(id) if self.is_busy(&id) => self.enqueue(id, delivery),
            Ok(id) => {
                self.begin_call(&id, delivery);
                self.advance(&id);
            }
        }
    }

    fn check_first_entity(&self) -> Result<(), CallError> {
        if self.records.is_empty()
            && let Some(why) = self.services.router.routing_table().entity_obstacle()
        {
            return Err(CallError::Rejected(why.into()));
        }
        Ok(())
    }

    fn enqueue(&mut self, id: Arc<str>, delivery: Delivery) {
        let Some(activation) = self.active.get_mut(&id).filter(|it| it.queue.len() < QUEUE_LEN_MAX) else {
            return delivery.reply(Err(CallError::Overloaded));
        };
        self.queued_count += 1;
        let call = self.queued_count;
        if !delivery.callers.actors().is_empty() {
            let delay = tokio::time::sleep(deadlock::delay(&id, &delivery.callers));
            self.searches.push(delay.map(move |()| DeadlockSearch { id, call, result: None }).boxed());
        }
        self.services.waiting.fetch_add(1, Ordering::Relaxed);
        activation.queue.push_back((call, delivery));
    }

    /// Runs the entity's next handlers until one waits or none is left. Due reminders and timers take turns with
    /// queued messages, so that neither can block the other.
    fn advance(&mut self, id: &Arc<str>) {
        let Some(activation) = self.active.get(id).filter(|it| it.running.is_none()) else { return };
        let yields_to_queue = activation.has_run_timer && !activation.queue.is_empty();
        if self.may_begin_timers() && !yields_to_queue {
            let has_due_timer = activation.next_timer().is_some_and(|due| due <= self.now.0);
            let reminders = self.records.get(id).map(EntityRecord::reminders).unwrap_or_default();
            match reminders.first().filter(|first| first.due <= self.unix()) {
                Some(due) => self.begin(id, Cause::Reminder, Trigger::Reminder(due.name.clone())),
                None if has_due_timer => self.begin(id, Cause::Timer, Trigger::Timer),
                None => {}
            }
        }
        let is_crowded = self.active.len() > ACTIVE_KEPT;
        while let Some(activation) = self.active.get_mut(id).filter(|it| it.running.is_none()) {
            if let Some((_, delivery)) = activation.queue.pop_front() {
                self.services.waiting.fetch_sub(1, Ordering::Relaxed);
                self.begin_call(id, delivery);
                continue;
            }
            let (now, timer, check_at) = (self.now.0, activation.next_timer(), activation.check_at);
            if activation.entity.is_none() && timer.is_none() {
                return self.remove(id);
            }
            let idle_in = activation.idle_in(now);
            if timer.is_none() && (is_crowded || idle_in.is_zero()) && self.may_begin_timers() {
                self.deactivate(id);
                continue;
            }
            let due = timer.unwrap_or(now + idle_in.min(SLEEP_MAX));
            if check_at.is_none_or(|at| due < at) {
                self.set_check(id, Some(due));
            }
            return;
        }
    }

    fn set_check(&mut self, id: &Arc<str>, at: Option<Instant>) {
        let Some(activation) = self.active.get_mut(id) else { return };
        if let Some(former) = std::mem::replace(&mut activation.check_at, at) {
            self.checks.remove(&(former, Arc::clone(id)));
        }
        self.checks.extend(at.map(|at| (at, Arc::clone(id))));
    }

    fn remove(&mut self, id: &Arc<str>) {
        self.set_check(id, None);
        self.active.remove(id);
        if self.active.capacity() > 8 * self.active.len().max(16) {
            self.active.shrink_to(2 * self.active.len());
        }
    }

    fn begin_call(&mut self, id: &Arc<str>, mut delivery: Delivery) {
        let room = if self.running.len() < RUNNING_MAX { Ok(()) } else { Err(CallError::Overloaded) };
        if let Err(refusal) = self.admit(&delivery).and(room) {
            return delivery.reply(Err(refusal));
        }
        let mut body = delivery.take_body();
        let Some((message, start)) =
            Envelope::decode(&body).map(|it| (it.message, body.len() - it.body.len()))
        else {
            return delivery.reply(Err(malformed()));
        };
        body.advance(start);
        match self.services.log.begin_concurrent(self.now.1, &mut delivery) {
            Ok(()) => self.begin(id, Cause::Call(Box::new(delivery)), Trigger::Message(message, body)),
            Err(outcome) => delivery.send_outcome(outcome),
        }
    }

    /// Begins a handler of a free entity, and finishes it too if it doesn't wait.
    fn begin(&mut self, id: &Arc<str>, cause: Cause, trigger: Trigger) {
        let Some(activation) = self.active.get_mut(id) else { return };
        let (kind, stored) = (Arc::clone(&activation.kind), self.records.get(id).cloned());
        let clock = self.services.lease_guard.clock();
        activation.timers.begin(activation.entity.as_deref(), matches!(cause, Cause::Timer));
        let mut instance = match activation.entity.take() {
            Some(entity) => Instance::Live(entity),
            None => Instance::NotLoaded(EntityScope {
                id: Arc::clone(id),
                fence: self.services.slot.fence(),
                clock,
                log: self.services.log.clone(),
                reminders: stored.as_ref().map(EntityRecord::reminders).unwrap_or_default(),
                is_deleted: false,
                former_timers: activation.timers.timers(),
                has_handler_begun: false,
            }),
        };
        let mut callers = CallChain::EMPTY;
        match &cause {
            Cause::Call(delivery) => {
                kind.counters.calls.fetch_add(1, Ordering::Relaxed);
                (callers, activation.used_at) = (delivery.callers.clone(), self.now.0);
            }
            Cause::Reminder => {
                kind.counters.reminders.fetch_add(1, Ordering::Relaxed);
                instance.scope().reminders.handle_fired(clock.unix());
            }
            Cause::Timer | Cause::Deactivation => {}
        }
        activation.has_run_timer = !matches!(cause, Cause::Call(_));
        activation.running = Some(cause);
        let mut handler = HandlerRun { kind, instance, stored, trigger }.run(Arc::clone(id), callers).boxed();
        match handler.poll_unpin(&mut self.alarm.context()) {
            Poll::Ready((_, result)) => self.finish(id, result),
            Poll::Pending => self.running.push(handler),
        }
    }

    /// Logs the result of a handler. The object stays only if it equals the stored entity afterwards.
    fn finish(&mut self, id: &Arc<str>, HandlerResult { reply, record, entity, is_refused }: HandlerResult) {
        let Some(activation) = self.active.get_mut(id) else { return };
        let Some(cause) = activation.running.take() else { return };
        let has_failed = reply.is_err();
        if has_failed {
            activation.kind.counters.failures.fetch_add(1, Ordering::Relaxed);
            if entity.is_none() {
                self.records.check_readable(id);
            }
        }
        if matches!(cause, Cause::Deactivation) {
            activation.stop = None;
        }
        let is_reminder = matches!(cause, Cause::Reminder);
        let request = match (cause, reply) {
            (Cause::Call(mut delivery), reply) => {
                delivery.is_refused = is_refused;
                Some((*delivery, reply))
            }
            (Cause::Reminder, Err(why)) => return self.postpone_reminder(id, &why),
            (_, Err(why)) => {
                tracing::warn!(entity = ?id, error = %why, "timer or hook of an entity failed");
                None
            }
            (_, Ok(_)) => None,
        };
        match self.records.commit(&self.services.log, record.as_slice(), request) {
            Ok(()) if has_failed => activation.entity = activation.timers.roll_back(entity),
            Ok(()) => {
                activation.timers.commit();
                activation.entity = entity;
            }
            Err(why) if is_reminder => self.postpone_reminder(id, &why),
            Err(why) => {
                activation.entity = activation.timers.roll_back(None);
                tracing::debug!(entity = ?id, error = %why, "change of an entity not logged, rolled back");
            }
        }
    }

    /// Stores a later time for the first reminder of an entity that has no live object.
    fn postpone_reminder(&mut self, id: &str, why: &CallError) {
        let Some(stored) = self.records.get(id) else { return };
        let mut reminders = stored.reminders();
        let reminder = reminders.first().map(|first| first.name.as_str());
        tracing::warn!(entity = ?id, reminder, error = %why, "reminder failed, it fires again later");
        reminders.handle_failed(self.unix());
        let record = EntityRecord::new(id, stored.version(), stored.state(), &reminders);
        if self.records.commit(&self.services.log, &[record], None).is_err() {
            self.paused_until = self.now.0 + LEASE_CHECK_EVERY;
        }
    }

    /// Replaces entities by the records of a backup.
    fn handle_restore(&mut self, mut delivery: Delivery) {
        let parts: Option<Vec<Bytes>> = codec::decode_body(&delivery.body).ok();
        let decode = |parts: Vec<Bytes>| parts.iter().map(|part| EntityRecord::decode(part)).collect();
        let Some(records): Option<Vec<_>> = parts.and_then(decode) else {
            return delivery.reply(Err(malformed()));
        };
        if let Err(why) = self.check_first_entity() {
            return delivery.reply(Err(why));
        }
        // A running handler would overwrite the record. The sender retries.
        if records.iter().any(|record| self.is_busy(record.id())) {
            return delivery.reply(Err(CallError::Overloaded));
        }
        if let Err(outcome) = self.services.log.begin_concurrent(self.now.1, &mut delivery) {
            return delivery.send_outcome(outcome);
        }
        if self.records.commit(&self.services.log, &records, Some((delivery, Ok(Bytes::new())))).is_ok() {
            records.iter().for_each(|record| self.remove(&record.id().into()));
            records.iter().for_each(|record| self.records.check_readable(record.id()));
        }
    }

    /// The call chains of the handlers that wait in an entity's queue.
    fn waiters(&self, id: &[u8]) -> Reply {
        let activation = std::str::from_utf8(id).ok().and_then(|id| self.active.get(id));
        let calls = activation.iter().flat_map(|activation| &activation.queue).map(|(_, call)| call);
        let calls = calls.filter(|call| !call.callers.actors().is_empty() && call.deadline > self.now.0);
        encode_reply(&calls.map(|call| call.callers.actors()).collect::<Vec<_>>())
    }

    fn handle_search(&mut self, DeadlockSearch { id, call, result }: DeadlockSearch) {
        let Some(Activation { queue, .. }) = self.active.get_mut(&id) else { return };
        let Ok(at) = queue.binary_search_by_key(&call, |(number, _)| *number) else { return };
        match result {
            None => {
                let (router, callers) = (self.services.router.clone(), queue[at].1.callers.clone());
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

    /// Rejects a call, unless it repeats one that was carried out.
    fn reject(&self, mut delivery: Delivery, why: CallError) {
        match self.services.log.begin_concurrent(self.now.1, &mut delivery) {
            Ok(()) => {
                self.services.log.abandon_concurrent(&delivery);
                delivery.reply(Err(why));
            }
            Err(outcome) => delivery.send_outcome(outcome),
        }
    }
}

impl Drop for EntityHost {
    fn drop(&mut self) {
        // The next worker of this epoch runs these requests again.
        for activation in self.active.values() {
            if let Some(Cause::Call(delivery)) = &activation.running {
                self.services.log.abandon_concurrent(delivery);
            }
        }
    }
}

impl Activation {
    fn next_timer(&self) -> Option<Instant> {
        let next = self.entity.as_ref().map_or_else(|| self.timers.next_due(), |entity| entity.next_timer());
        next.filter(|_| self.stop.is_none())
    }

    /// Time until the entity is deactivated, unless it has timers.
    fn idle_in(&self, now: Instant) -> Duration {
        if self.stop.is_some() {
            Duration::ZERO
        } else {
            self.kind.idle_after.saturating_sub(now - self.used_at)
        }
    }
}

impl Drop for Activation {
    fn drop(&mut self) {
        self.kind.counters.active.fetch_sub(1, Ordering::Relaxed);
    }
}
