//! One partition's worker: handles one message at a time, and replies only while it may.
//!
//! ```text
//!  Deliver ─▶ slot open? ─▶ in time? ─▶ leased? ─▶ handle ─▶ slot still open? still leased? ─▶ reply
//! ```

mod merging;
mod starting;

use std::panic::AssertUnwindSafe;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::Poll;
use std::time::Duration;

use futures_util::FutureExt;
use ractor::{Actor, ActorProcessingErr, ActorRef};
use tokio::sync::oneshot;
use tokio::time::Instant;
use tumen_core::Moment;
use tumen_core::call_chain::{ActorLabel, CallChain, worker_label};
use tumen_core::ids::{Kind, PartitionId};
use tumen_core::partitions::entry::KindIndex;
use tumen_core::partitions::request::{CallError, MessageId, Reply};
use tumen_core::partitions::request_stats::Ending;

use super::delivery::Delivery;
use super::lease_guard::LeaseGuard;
use super::merging::{self as merges, MergeCounters};
use super::replication::{Replication, RunningRequest, WorkerLog};
use super::request_counters::BatchCounters;
use super::state_machine::ChangeBuffer;
pub(crate) use super::worker::panic_text;
use super::worker::{RunningWorker, WorkerFactory, WorkerInfo, WorkerKind};
use super::worker_table::WorkerSlot;
use crate::alarm::{Alarm, is_timer_due};
use crate::call_chain;

/// Time for a worker's `hand_over` hook before a planned move. It is part of the pause in which no node serves the
/// partition. It is less than half of the 2 s that a leader waits for a release, so that the remaining steps have time
/// too.
pub const HAND_OVER_WITHIN: Duration = Duration::from_millis(750);

/// Number of replies that may leave together if their handlers don't wait. The first reply waits for the last.
const REPLIES_TOGETHER_MAX: usize = 8;

/// Messages of a worker's actor.
#[derive(Debug)]
pub enum PartitionWorkerMsg {
    /// Messages that arrived together. Each receives exactly one answer.
    Deliver(Vec<Delivery>),
    /// The worker slot under which the worker replies. This is always the first message.
    AssignSlot(Arc<WorkerSlot>),
    /// The partition is about to move to another node as planned. The worker sends on this channel, or drops it, once
    /// its hook has ended.
    HandOver(oneshot::Sender<()>),
    /// The node stops, and no other node takes the partition over. The worker drops the channel once its active entities
    /// have been deactivated.
    NodeStopping(oneshot::Sender<()>),
    /// A timer may be due.
    Alarm,
}

impl ractor::Message for PartitionWorkerMsg {}

/// One partition's worker of one kind.
#[derive(Debug)]
pub struct PartitionWorker {
    kind: WorkerKind,
    waiting: Arc<AtomicUsize>,
    lease_guard: LeaseGuard,
    replication: Replication,
    kind_index: KindIndex,
    merge_counters: MergeCounters,
    merge_message: MessageId,
}

/// State of a running worker.
#[allow(missing_debug_implementations, reason = "the worker is the user's")]
pub struct PartitionWorkerState {
    worker: Box<dyn RunningWorker>,
    /// True if the worker's start hooks have run.
    is_started: bool,
    info: WorkerInfo,
    slot: Option<Arc<WorkerSlot>>,
    /// The partition's log, if the worker is replicated.
    log: Option<WorkerLog>,
    label: ActorLabel,
    alarm: Alarm,
}

impl PartitionWorker {
    /// Creates a worker of this kind. `waiting` counts the messages in its mailbox.
    ///
    /// `kind_index` is the index of a replicated kind among the node's replicated kinds.
    pub fn new(
        kind: WorkerKind,
        waiting: Arc<AtomicUsize>,
        lease_guard: LeaseGuard,
        replication: Replication,
        kind_index: KindIndex,
        merge_counters: MergeCounters,
    ) -> Self {
        let merge_message = merges::message_id();
        Self { kind, waiting, lease_guard, replication, kind_index, merge_counters, merge_message }
    }

    /// Name of its actor in logs.
    pub fn label(kind: &Kind, partition: PartitionId) -> String {
        format!("{kind}/{partition}")
    }

    async fn handle_message(
        &self,
        message: PartitionWorkerMsg,
        state: &mut PartitionWorkerState,
    ) -> Result<(), String> {
        match message {
            PartitionWorkerMsg::AssignSlot(slot) => {
                slot.handle_started(state.log.as_ref());
                state.slot = Some(slot);
            }
            PartitionWorkerMsg::Alarm => self.handle_alarm(state).await?,
            PartitionWorkerMsg::NodeStopping(done) => drop(done),
            PartitionWorkerMsg::HandOver(_) if !state.is_started => {}
            PartitionWorkerMsg::HandOver(done) => {
                if let Err(why) = Box::pin(self.hand_over(state)).await {
                    let partition =
                        state.slot.as_ref().map(|slot| tracing::field::display(slot.fence().partition));
                    tracing::warn!(
                        partition, kind = %self.kind.name, error = why,
                        "hand_over hook failed, partition is handed over without it"
                    );
                }
                // The partition manager may have stopped waiting.
                let _: Result<(), ()> = done.send(());
            }
            PartitionWorkerMsg::Deliver(mut batch) => {
                // The slot is always the first message, so this doesn't happen. The dropped deliveries answer
                // `NotReady`.
                let Some(slot) = &state.slot else {
                    self.waiting.fetch_sub(batch.len(), Ordering::Relaxed);
                    return Ok(());
                };
                let counters = BatchCounters::accept(Arc::clone(slot.counters()), batch.len());
                let mut context = BatchContext::start(&self.lease_guard, counters, state.is_started);
                let Some(log) = &state.log else {
                    return self.handle_batch(&mut state.worker, slot, &mut batch, &mut context).await;
                };
                if let Some(prefetch) = state.worker.prefetch(&batch) {
                    prefetch.await;
                    context.now = self.lease_guard.now();
                }
                let handled =
                    self.handle_replicated(&mut state.worker, (slot, log), batch, &mut context).await;
                log.flush();
                handled?;
            }
        }
        Ok(())
    }

    /// Runs the handler of the first timer if it is due and this node may serve, and logs what it commits.
    async fn handle_alarm(&self, state: &mut PartitionWorkerState) -> Result<(), String> {
        // A closed slot never opens again. The alarm then stays silent, because it takes its message for unread.
        if !state.slot.as_ref().is_some_and(|slot| slot.is_open()) {
            return Ok(());
        }
        state.alarm.handle_received();
        if !is_timer_due(state.worker.next_timer(), &self.lease_guard) {
            return Ok(());
        }
        if let Err(why) = state.worker.handle_timer().await {
            tracing::warn!(worker = &*state.label, error = %why, "timer of a worker failed");
        }
        let changes = state.worker.change_buffer().map(ChangeBuffer::take).unwrap_or_default();
        match state.log.as_ref().filter(|_| !changes.is_empty()) {
            Some(log) => log.append_changes(changes).map(drop).map_err(|why| why.to_string()),
            None => Ok(()),
        }
    }

    /// Runs the worker's `hand_over` hook and logs what it commits. The partition moves even if this fails.
    async fn hand_over(&self, state: &mut PartitionWorkerState) -> Result<(), String> {
        let hook = AssertUnwindSafe(state.worker.hand_over()).catch_unwind();
        let ended = tokio::time::timeout(HAND_OVER_WITHIN, hook).await;
        let changes = state.worker.change_buffer().map(ChangeBuffer::take).unwrap_or_default();
        if let Some(log) = state.log.as_ref().filter(|_| !changes.is_empty()) {
            log.append_changes(changes).map_err(|why| format!("the last changes were not logged: {why}"))?;
        }
        match ended {
            Ok(Ok(())) => Ok(()),
            Ok(Err(panic)) => Err(format!("the hook panicked: {}", panic_text(&*panic))),
            Err(_) => Err(format!("the hook did not return within {HAND_OVER_WITHIN:?}")),
        }
    }

    /// Handles the messages of one read from the connection, for a worker without a log.
    async fn handle_batch(
        &self,
        worker: &mut Box<dyn RunningWorker>,
        slot: &WorkerSlot,
        batch: &mut [Delivery],
        context: &mut BatchContext,
    ) -> Result<(), String> {
        let mut left = batch.len();
        let mut ready = Vec::with_capacity(left.min(REPLIES_TOGETHER_MAX));
        for group in batch.chunks_mut(REPLIES_TOGETHER_MAX) {
            left -= group.len();
            self.waiting.fetch_sub(group.len(), Ordering::Relaxed);
            let handled = self.handle_group(worker, slot, group, &mut ready, context).await;
            self.send_ready_replies(slot, group, &mut ready, context);
            if let Err((at, why)) = handled {
                let failed = CallError::WorkerFailed(format!("it panicked: {why}"));
                context.reply(&mut group[at], Err(failed));
                self.waiting.fetch_sub(left, Ordering::Relaxed);
                return Err(why);
            }
        }
        Ok(())
    }

    /// Handles a few of these messages. The error says at which one the worker panicked, and why.
    ///
    /// The worker takes the value first and checks slot and lease afterwards. So a process that froze in the handler,
    /// or lost the partition meanwhile, sends no reply that contradicts one of the next primary. Replies that are ready
    /// immediately leave together after one reading of the clock. None of them waits for a handler that waits.
    async fn handle_group(
        &self,
        worker: &mut Box<dyn RunningWorker>,
        slot: &WorkerSlot,
        group: &mut [Delivery],
        ready: &mut Vec<(usize, Reply)>,
        context: &mut BatchContext,
    ) -> Result<(), (usize, String)> {
        for at in 0..group.len() {
            if let Err(refusal) = self.admit(slot, &group[at], context) {
                context.reply(&mut group[at], Err(refusal));
                continue;
            }
            context.counters.record_started();
            let body = group[at].take_body();
            let handler = call_chain::called_by(&group[at].callers, worker.handle(group[at].message, body));
            let mut handler = AssertUnwindSafe(handler).catch_unwind();
            let handled = match futures_util::poll!(&mut handler) {
                Poll::Ready(handled) => handled,
                Poll::Pending => {
                    self.send_ready_replies(slot, group, ready, context);
                    context.counters.record_started();
                    let handled = handler.await;
                    context.now = self.lease_guard.now();
                    handled
                }
            };
            ready.push((at, handled.map_err(|panic| (at, panic_text(&*panic)))?));
        }
        Ok(())
    }

    /// Returns an error if the message must not be handled.
    fn admit(&self, slot: &WorkerSlot, delivery: &Delivery, context: &BatchContext) -> Result<(), CallError> {
        slot.admit(&self.lease_guard, delivery, (context.instant(), context.now))?;
        // The restore may have ended since this batch began.
        if context.is_started || slot.admits_during_restore(delivery) {
            Ok(())
        } else {
            Err(CallError::NotReady)
        }
    }

    /// Sends the replies that are ready, if slot and lease still allow it.
    fn send_ready_replies(
        &self,
        slot: &WorkerSlot,
        deliveries: &mut [Delivery],
        ready: &mut Vec<(usize, Reply)>,
        context: &mut BatchContext,
    ) {
        if ready.is_empty() {
            return;
        }
        context.now = self.lease_guard.now();
        let is_slot_open = slot.is_open();
        let has_lease =
            self.lease_guard.is_open_at(context.now) && (!is_slot_open || self.lease_guard.mark_relied_on());
        for (at, reply) in ready.drain(..) {
            let changed = reply.as_ref().map_or_else(CallError::maybe_changed, |_| true);
            let reply = match reply {
                _ if !is_slot_open => Err(CallError::Fenced { changed }),
                _ if !has_lease => Err(CallError::Timeout { maybe_applied: changed }),
                reply => reply,
            };
            context.reply(&mut deliveries[at], reply);
        }
    }

    /// Handles the messages of one read for a replicated worker. An error ends the worker, which then restarts from the
    /// state in the log.
    ///
    /// The entries of a batch are normally sent to the replicas together. If a handler waits, those before it are sent
    /// first. Each further `async fn` would copy the message twice, so this is a single one.
    async fn handle_replicated(
        &self,
        worker: &mut Box<dyn RunningWorker>,
        (slot, log): (&WorkerSlot, &WorkerLog),
        batch: Vec<Delivery>,
        context: &mut BatchContext,
    ) -> Result<(), String> {
        let mut batch = batch.into_iter();
        let mut result = Ok(());
        while result.is_ok()
            && let Some(mut delivery) = batch.next()
        {
            self.waiting.fetch_sub(1, Ordering::Relaxed);
            if let Err(refusal) = self.admit(slot, &delivery, context) {
                context.reply(&mut delivery, Err(refusal));
                continue;
            }
            // The answer may leave long after this batch has ended.
            delivery.count_with(context.counters.detach_request());
            if delivery.is_session_request() {
                log.handle_session_request(delivery);
                continue;
            }
            if delivery.message == self.merge_message {
                result = Box::pin(self.merge(worker, (slot, log), delivery)).await;
                context.now = self.lease_guard.now();
                continue;
            }
            let request = match log.begin_request(context.now, Some(&mut delivery)) {
                Ok(request) => request,
                Err(outcome) => {
                    delivery.send_outcome(outcome);
                    continue;
                }
            };
            let handled = {
                let handler = worker.handle(delivery.message, delivery.take_body());
                let mut handler =
                    AssertUnwindSafe(call_chain::called_by(&delivery.callers, handler)).catch_unwind();
                match futures_util::poll!(&mut handler) {
                    Poll::Ready(handled) => handled,
                    Poll::Pending => {
                        log.flush();
                        handler.await
                    }
                }
            };
            context.now = self.lease_guard.now();
            result = finish_replicated(context.now, &mut **worker, request, delivery, handled);
            if log.must_wait() {
                Box::pin(log.wait_for_credit()).await;
                context.now = self.lease_guard.now();
            }
        }
        self.waiting.fetch_sub(batch.len(), Ordering::Relaxed);
        result
    }
}

/// Logs the changes and the reply of a handler. An error ends the worker.
#[inline]
fn finish_replicated(
    now: Moment,
    worker: &mut dyn RunningWorker,
    request: RunningRequest<'_>,
    mut delivery: Delivery,
    handled: std::thread::Result<Reply>,
) -> Result<(), String> {
    let changes = worker.change_buffer().map(ChangeBuffer::take).unwrap_or_default();
    let changed = !changes.is_empty();
    let (reply, failed) = match handled {
        Ok(reply) => (reply, Ok(())),
        // The changes it made before the panic stay. A retry receives the same failure and doesn't run the handler
        // again.
        Err(panic) => {
            let why = panic_text(&*panic);
            (Err(CallError::WorkerFailed(format!("it panicked: {why}"))), Err(why))
        }
    };
    delivery.is_refused = reply.is_err() && worker.has_refused();
    match request.finish_at(now, delivery, changes, reply) {
        // The worker's state has changes that the log lacks.
        Err(why) if changed => Err(why.to_string()),
        Ok(()) | Err(_) => failed,
    }
}

/// The state of one batch: its request counts, and the time at its start or after the last handler. Only handlers take
/// time here, so the clock isn't read more often.
struct BatchContext {
    counters: BatchCounters,
    /// True if the worker's start hooks have run.
    is_started: bool,
    start_instant: Instant,
    start: Moment,
    now: Moment,
}

impl BatchContext {
    fn start(lease_guard: &LeaseGuard, counters: BatchCounters, is_started: bool) -> Self {
        let now = lease_guard.now();
        Self { counters, is_started, start_instant: Instant::now(), start: now, now }
    }

    fn reply(&mut self, delivery: &mut Delivery, reply: Reply) {
        self.counters.record_ended(Ending::of(&reply));
        delivery.reply_in_place(reply);
    }

    /// The same time on the clock that deadlines use.
    fn instant(&self) -> Instant {
        self.start_instant + self.now.since(self.start)
    }
}

impl Actor for PartitionWorker {
    type Msg = PartitionWorkerMsg;
    type State = PartitionWorkerState;
    type Arguments = WorkerInfo;

    async fn pre_start(
        &self,
        myself: ActorRef<Self::Msg>,
        worker_info: WorkerInfo,
    ) -> Result<Self::State, ActorProcessingErr> {
        let label = worker_label(&self.kind.name, worker_info.partition());
        let alarm = Alarm::new(myself, || PartitionWorkerMsg::Alarm);
        let log = match &self.kind.factory {
            WorkerFactory::Unreplicated(_) => None,
            WorkerFactory::Replicated(_) => {
                Some(self.replication.open_worker_log(worker_info.fence, self.kind_index).await?)
            }
        };
        let worker = starting::create(&worker_info, log.as_ref())?;
        let mut state = PartitionWorkerState {
            worker,
            is_started: false,
            info: worker_info,
            slot: None,
            log,
            label,
            alarm,
        };
        if self.must_start_or_stop(&state) {
            self.start_or_stop(&mut state).await?;
        }
        Ok(state)
    }

    async fn handle(
        &self,
        _: ActorRef<Self::Msg>,
        message: Self::Msg,
        state: &mut Self::State,
    ) -> Result<(), ActorProcessingErr> {
        if self.must_start_or_stop(state) {
            Box::pin(self.start_or_stop(state)).await?;
        }
        // The future is large. Pinned here, it isn't copied into each wrapper.
        call_chain::scope(state.label.clone(), CallChain::EMPTY, pin!(self.handle_message(message, state)))
            .await?;
        state.alarm.set_for_timer(state.worker.next_timer(), &self.lease_guard);
        Ok(())
    }

    async fn post_stop(
        &self,
        _: ActorRef<Self::Msg>,
        state: &mut Self::State,
    ) -> Result<(), ActorProcessingErr> {
        if state.is_started {
            state.worker.stop().await;
        }
        Ok(())
    }
}
