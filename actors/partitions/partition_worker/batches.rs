//! Runs the handlers for a batch of messages that arrived together, and replies only while the worker is allowed to.
//!
//! ```text
//!  slot open? ─▶ in time? ─▶ leased? ─▶ handle ─▶ not replaced? still leased? ─▶ reply
//! ```

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use tokio::task::coop;

use tumen_core::MonotonicTime;
use tumen_core::call_chain::CallChain;
use tumen_core::overload::SLOW_FROM;
use tumen_core::partitions::request::{CallError, MessageId, Reply};
use tumen_core::partitions::request_stats::RequestOutcome;

use super::instance_state::InstanceState;
use super::{PartitionWorker, PartitionWorkerState};
use crate::call_chain;
use crate::calls::body::Input;
use crate::calls::cast_bursts::CastSteps;
use crate::calls::cast_order::{BATCH_WITHIN, CastOrder};
use crate::calls::delivery::Delivery;
use crate::calls::delivery::turns::{CastInput, Handlers, Permission, Request, Turn};
use crate::calls::kept_reply::KeptReply;
use crate::calls::request_counters::BatchCounters;
use crate::calls::worker::FunctionIndex;
use crate::calls::{ChangeBuffer, RunningWorker};
use crate::cluster::LeaseGuard;
use crate::overload::backlog::LONG_FROM;
use crate::partitions::worker_table::WorkerSlot;
use crate::replication::{RunningRequest, WorkerLog};
use crate::supervision::Interrupted;
use crate::task::boxed_in_place;

/// Maximum number of replies that are sent together if their handlers don't wait. The first reply waits for the last.
const REPLIES_TOGETHER_MAX: usize = 8;

/// A reply that is not sent yet, with the index of its message in the group.
pub(super) struct ReadyReply {
    at: usize,
    reply: Reply,
}

impl PartitionWorker {
    /// Handles messages that arrived together. An error terminates the instance.
    pub(super) async fn serve(
        &self,
        state: &mut PartitionWorkerState,
        mut batch: Vec<Delivery>,
    ) -> Result<(), Interrupted> {
        // No instance starts without its slot.
        let Some(slot) = &state.slot else { return Ok(()) };
        let counters = BatchCounters::accept(Arc::clone(slot.counters()), batch.len());
        let mut context = BatchContext::start(&self.lease_guard, counters, state);

        let Some(log) = &state.log else {
            return self
                .handle_batch(&mut state.worker, slot, &mut batch, &mut state.ready, &mut context)
                .await;
        };

        if let Some(prefetch) = state.worker.prefetch(&batch) {
            prefetch.await;
            context.now = self.lease_guard.now();
        }

        // The box keeps the future of a plain worker small.
        let worker = &mut state.worker;
        let cast_order = &mut state.cast_order;
        let handled =
            boxed_in_place(|| self.handle_replicated(worker, slot, log, batch, cast_order, &mut context))
                .await;
        log.flush_together().await;
        handled
    }

    /// Handles one batch from the inbox of a worker without a log.
    async fn handle_batch(
        &self,
        worker: &mut Box<dyn RunningWorker>,
        slot: &WorkerSlot,
        batch: &mut [Delivery],
        ready: &mut Vec<ReadyReply>,
        context: &mut BatchContext,
    ) -> Result<(), Interrupted> {
        // Indexes left over from an abandoned batch would refer to the wrong callers.
        ready.clear();
        for (number, group) in batch.chunks_mut(REPLIES_TOGETHER_MAX).enumerate() {
            if number > 0 {
                context.share_thread(&self.lease_guard).await;
            }
            self.waiting.fetch_sub(group.len(), Ordering::Relaxed);
            let begun_at = context.now;
            self.handle_group(worker, slot, group, ready, context).await;
            self.send_ready_replies(slot, group, ready, context);

            // Handlers that don't wait share one reading of the clock, so only their mean shows that they are slow.
            let took = context.now.since(begun_at);
            if took >= SLOW_FROM && !self.supervised.backlog().is_measured() {
                let mean = took / group.len() as u32;
                Turn::new(&self.supervised, group[0].message).measure_slow(&mut group[0], mean);
            }
        }
        context.failure.take().map_or(Ok(()), Err)
    }

    /// Handles one small group of messages.
    ///
    /// The worker gets the handler's result first, and checks the slot and the lease afterwards. So a process that
    /// froze in the handler, or has lost the partition in the meantime, sends no reply that contradicts the next
    /// primary. Replies that are ready immediately are sent together after one clock reading. They are never delayed by
    /// a handler that has to wait.
    async fn handle_group(
        &self,
        worker: &mut Box<dyn RunningWorker>,
        slot: &WorkerSlot,
        group: &mut [Delivery],
        ready: &mut Vec<ReadyReply>,
        context: &mut BatchContext,
    ) {
        for at in 0..group.len() {
            let (earlier, rest) = group.split_at_mut(at);
            let delivery = &mut rest[0];
            if delivery.is_run() {
                self.send_ready_replies(slot, earlier, ready, context);
                Box::pin(self.handle_run(worker, slot, delivery, context)).await;
                continue;
            }

            let turn = Turn::new(&self.supervised, delivery.message);
            if let Err(rejection) = self.admit(slot, delivery, context).and_then(|()| turn.admit(delivery)) {
                context.reply(delivery, Err(rejection));
                continue;
            }
            // The sender has mistaken this kind for a replicated one. After this error, it resends the cast on its own.
            if delivery.batch_position.is_some() {
                context.reply(delivery, Err(CallError::NotReady));
                continue;
            }

            context.counters.record_started();
            let begun_at = context.now;
            let mut has_waited = false;
            let handled = match turn.function(worker, &delivery.callers) {
                Some(function) => turn.call(worker, function, delivery),
                None => {
                    let before_wait = || {
                        self.send_ready_replies(slot, earlier, ready, context);
                        context.counters.record_started();
                        has_waited = true;
                    };
                    turn.run(worker, delivery, before_wait).await
                }
            };
            if has_waited {
                context.now = self.lease_guard.now();
            }

            let is_measured = delivery.turn.is_some();
            let failure = error_of(&handled);
            turn.measure(delivery, context.now.since(begun_at));

            if let Some(kept) = failure.and_then(|failure| turn.handle_failure(worker, failure)) {
                delivery.count_with(context.counters.detach_request());
                kept.attach(delivery.detach(), &self.supervised, &self.lease_guard);
                continue;
            }
            let reply = handled.unwrap_or_else(|err| Err(context.handle_interrupted(err)));
            ready.push(ReadyReply { at, reply });
            if is_measured {
                self.send_ready_replies(slot, group, ready, context);
            }
        }
    }

    /// Handles the casts of a run, until one doesn't succeed or the run's time is up. One clock reading serves both to
    /// complete a cast and to admit the next.
    async fn handle_run(
        &self,
        worker: &mut Box<dyn RunningWorker>,
        slot: &WorkerSlot,
        run: &mut Delivery,
        context: &mut BatchContext,
    ) {
        let ends_at = context.now + BATCH_WITHIN;
        let mut steps = CastSteps::default();
        loop {
            if let Err(rejection) = self.admit(slot, run, context) {
                return context.reply(run, Err(rejection));
            }

            context.counters.record_started();
            let message = run.message;
            let turn = Turn::new(&self.supervised, message);
            let mut count = 1;
            let handled = match turn.function(worker, &CallChain::EMPTY) {
                Some(function) => {
                    let horizon = self.lease_guard.horizon();
                    turn.call_casts(worker, function, run, &mut count, |_, count| {
                        count < steps.shared_len_max()
                            && self.lease_guard.is_still_open(horizon)
                            && slot.is_open()
                            && !self.stop_signal.is_stopping()
                    })
                }
                // An `async fn` for this arm would copy the handler's future once more for each cast.
                None => {
                    let CastInput { encoded, plain, key } = run.take_cast();
                    let gate = turn.gate_without_caller(key.as_ref().map(|key| &key[..]));
                    let has_key = key.is_some();
                    if has_key {
                        worker.set_key(key.map(|key| *key));
                    }
                    let handled = turn.run_cast(worker, encoded, plain, gate, || ()).await;
                    if has_key {
                        worker.set_key(None);
                    }
                    handled
                }
            };
            context.counters.record_answered_in_run(count - 1);

            context.now = self.lease_guard.now();
            let failure = handled.unwrap_or_else(|err| Some(Box::new(context.handle_interrupted(err))));
            let permission = self.permission_to_reply(slot, context.now);
            let has_succeeded = failure.is_none() && permission == Permission::Granted;

            // In the sender's version of the program, a message may belong to another kind, or not be `async`.
            let is_numbered = run.is_numbered_run();
            let may_follow = |next| match is_numbered {
                true => worker.function_of(next).is_some(),
                false => next == message || self.kind.messages.iter().any(|(own, _)| *own == next),
            };
            if !has_succeeded || context.now >= ends_at || !run.continue_run(may_follow) {
                let reply = failure.map_or(Ok(Bytes::new()), |failure| Err(*failure));
                return context.reply(run, permission.apply(reply));
            }
            context.counters.record_ended(RequestOutcome::Answered);
            context.counters.accept_one();
            if steps.count(count, context.now) {
                context.share_thread(&self.lease_guard).await;
            }
        }
    }

    /// Returns an error if the message must not be handled.
    #[inline(always)]
    fn admit(&self, slot: &WorkerSlot, delivery: &Delivery, context: &BatchContext) -> Result<(), CallError> {
        let has_expired = self.lease_guard.has_passed(delivery.deadline);
        if let Err(rejection) = slot.admit(&self.lease_guard, delivery, has_expired, context.now) {
            Turn::new(&self.supervised, delivery.message).note_rejection(&rejection);
            return Err(rejection);
        }

        if context.failure.is_some() {
            return Err(CallError::NotReady);
        }
        // Return the queued calls to their callers, so that the stop doesn't have to wait for them.
        if self.stop_signal.is_stopping()
            && (!context.has_finished || !slot.admits_during_stop(&self.supervised, delivery))
        {
            return Err(CallError::Fenced { changed: false });
        }

        // The restore may have finished since this batch began.
        if context.is_started || slot.admits_during_restore(delivery) {
            Ok(())
        } else {
            Err(CallError::NotReady)
        }
    }

    /// Sends the replies that are ready if slot and lease still allow it, and otherwise errors.
    fn send_ready_replies(
        &self,
        slot: &WorkerSlot,
        deliveries: &mut [Delivery],
        ready: &mut Vec<ReadyReply>,
        context: &mut BatchContext,
    ) {
        if ready.is_empty() {
            return;
        }

        context.now = self.lease_guard.now();
        let permission = self.permission_to_reply(slot, context.now);
        for ReadyReply { at, reply } in ready.drain(..) {
            context.reply(&mut deliveries[at], permission.apply(reply));
        }
    }

    #[inline]
    fn permission_to_reply(&self, slot: &WorkerSlot, now: MonotonicTime) -> Permission {
        if !slot.may_reply() {
            return Permission::Fenced;
        }
        if self.lease_guard.is_open_at(now) && self.lease_guard.mark_relied_on() {
            Permission::Granted
        } else {
            Permission::NoLease
        }
    }

    /// Handles one batch from the inbox of a replicated worker. An error terminates the instance,
    /// which then restarts from the state in the log.
    ///
    /// A batch's entries are normally sent to the replicas together. If a handler has to wait, the entries before it
    /// are sent first. This is one long function, because each additional `async fn` would copy the message twice.
    async fn handle_replicated(
        &self,
        worker: &mut Box<dyn RunningWorker>,
        slot: &WorkerSlot,
        log: &WorkerLog,
        batch: Vec<Delivery>,
        cast_order: &mut CastOrder,
        context: &mut BatchContext,
    ) -> Result<(), Interrupted> {
        for mut delivery in batch {
            self.waiting.fetch_sub(1, Ordering::Relaxed);
            let turn = Turn::new(&self.supervised, delivery.message);
            if let Err(rejection) =
                self.admit(slot, &delivery, context).and_then(|()| turn.admit(&mut delivery))
            {
                context.reply(&mut delivery, Err(rejection));
                continue;
            }

            let batch_position = delivery.batch_position.as_deref().copied();
            if batch_position.is_some_and(|place| !cast_order.admit(context.now, place)) {
                context.reply(&mut delivery, Err(CallError::NotReady));
                continue;
            }

            // Count the request separately, because its response may be sent long after this batch has finished.
            delivery.count_with(context.counters.detach_request());
            if delivery.is_session_request() || delivery.message == self.merge_message {
                // These messages run no handler, and their responses may be sent much later.
                delivery.turn = None;
            }
            if delivery.is_session_request() {
                log.handle_session_request(delivery);
                continue;
            }

            if delivery.message == self.merge_message {
                let merged = Box::pin(self.merge(worker, slot, log, delivery)).await;
                context.failure = merged.err();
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

            let handled = turn.run(worker, &mut delivery, || log.flush()).await;
            let begun_at = std::mem::replace(&mut context.now, self.lease_guard.now());
            let took = context.now.since(begun_at);
            turn.measure(&mut delivery, took);

            let has_succeeded = finish_replicated(context, &mut **worker, request, delivery, handled);
            if has_succeeded && let Some(place) = batch_position {
                cast_order.handle_succeeded(place);
            }
            if took >= LONG_FROM {
                log.flush();
            }

            if log.must_wait() {
                Box::pin(log.wait_for_credit()).await;
                context.now = self.lease_guard.now();
            }
        }

        context.failure.take().map_or(Ok(()), Err)
    }
}

impl Handlers for Box<dyn RunningWorker> {
    #[inline]
    fn begin<'a>(&'a mut self, request: Request<'_>, input: Input<'a>) -> BoxFuture<'a, Reply> {
        let message = request.message;
        let Some(key) = request.key else {
            return call_chain::answering(request.callers, move || self.handle_input(message, input, false));
        };
        Box::pin(async move {
            self.set_key(Some(*key));
            let reply = self.handle_input(message, input, false).await;
            self.set_key(None);
            reply
        })
    }

    #[inline]
    fn begin_cast<'a>(&'a mut self, message: MessageId, input: Input<'a>) -> BoxFuture<'a, Reply> {
        self.handle_input(message, input, true)
    }

    #[inline]
    fn function(&self, message: MessageId) -> Option<FunctionIndex> {
        self.function_of(message)
    }

    #[inline]
    fn call(
        &mut self,
        function: FunctionIndex,
        input: Input<'_>,
        key: Option<Box<Bytes>>,
        is_cast: bool,
    ) -> Reply {
        let Some(key) = key else { return self.call_function(function, input, is_cast) };
        self.set_key(Some(*key));
        let reply = self.call_function(function, input, is_cast);
        self.set_key(None);
        reply
    }

    fn take_kept(&mut self) -> Option<Arc<KeptReply>> {
        self.take_kept_reply()
    }
}

/// Returns the error with which a handler has returned.
#[inline]
fn error_of(handled: &Result<Reply, Interrupted>) -> Option<&CallError> {
    handled.as_ref().ok()?.as_ref().err()
}

/// Logs the changes and the reply of a handler. Returns whether both the handler and that have succeeded.
#[inline]
fn finish_replicated(
    context: &mut BatchContext,
    worker: &mut dyn RunningWorker,
    request: RunningRequest<'_>,
    mut delivery: Delivery,
    handled: Result<Reply, Interrupted>,
) -> bool {
    let changes = worker.change_buffer().map(ChangeBuffer::take).unwrap_or_default();
    let changed = !changes.is_empty();
    delivery.seen = worker.take_seen();
    let is_withheld = matches!(handled, Err(Interrupted::Failed(_) | Interrupted::Rejected));

    let reply = match handled {
        Ok(reply) => reply,
        // As after a crash, the changes are lost, and the next primary handles the caller's retry.
        Err(err @ (Interrupted::Replaced | Interrupted::Killed | Interrupted::LeaseLost)) => {
            drop(request);
            delivery.reply(Err(context.handle_interrupted(err)));
            return false;
        }
        // The changes that the handler made before it failed are kept. A retry gets the same failure, and doesn't run
        // the handler again.
        Err(err) => Err(context.handle_interrupted(err)),
    };

    delivery.is_rejected = reply.is_err() && (is_withheld || worker.has_rejected());
    let is_ok = reply.is_ok();
    let Err(err) = request.finish_at(context.now, delivery, changes, reply) else { return is_ok };
    if changed {
        // The worker's state has changes that are not in the log.
        context.failure = Some(Interrupted::Failed(err.to_string()));
    }
    false
}

/// The state of one batch: its request counts, and the time at its start or after the last handler. Only handlers take
/// time here, so the clock isn't read more often.
struct BatchContext {
    counters: BatchCounters,
    /// True if the worker's start hooks have run.
    is_started: bool,
    /// True if the handlers that were running when a stop began have finished.
    has_finished: bool,
    /// The reason why the instance can't continue. The callers of the remaining messages send them again.
    failure: Option<Interrupted>,

    now: MonotonicTime,
}

impl BatchContext {
    fn start(lease_guard: &LeaseGuard, counters: BatchCounters, state: &PartitionWorkerState) -> Self {
        let now = lease_guard.now();
        Self {
            counters,
            is_started: matches!(state.instance_state, InstanceState::Running { .. }),
            has_finished: state.has_finished,
            failure: None,

            now,
        }
    }

    /// Lets other tasks run now and then, as if each step were a batch of its own.
    async fn share_thread(&mut self, lease_guard: &LeaseGuard) {
        let waits = !coop::has_budget_remaining();
        coop::consume_budget().await;
        if waits {
            self.now = lease_guard.now();
        }
    }

    /// Returns the error for the caller. The instance terminates, unless the handler never started.
    #[cold]
    fn handle_interrupted(&mut self, reason: Interrupted) -> CallError {
        let error = reason.call_error();
        self.failure =
            Some(reason).filter(|reason| !matches!(reason, Interrupted::Failed(_) | Interrupted::Rejected));
        error
    }

    fn reply(&mut self, delivery: &mut Delivery, reply: Reply) {
        self.counters.record_ended(RequestOutcome::of(&reply));
        delivery.reply_in_place(reply);
    }
}
