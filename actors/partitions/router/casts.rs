//! This node's casts to workers. There is one queue for each worker, and a cast stays in its queue until it has
//! completed. So a cast follows its partition to a new primary, and a replicated worker applies it once.
//!
//! ```text
//!  cast ─▶ line of its worker ─┬─ a plain worker of this node ─▶ a run, straight into its mailbox
//!                              └─ otherwise, or after a failure ─▶ a task: a run, a batch or one call, repeated while nothing changed
//!  call ─▶ waits for the casts that are in that line, or is refused if they are too slow for its deadline
//! ```
//!
//! A worker may return one message and still handle the next. So outside a [`run`] or a [`batch`], only one cast is in
//! flight at a time, or else it could be overtaken.
//!
//! Casts to a name (`actors/names/delivery/queue.rs`) can all be in flight together, because a child that returns one
//! message handles no later message. With this queue's rule they would be slower, and with theirs, casts to a worker
//! would lose their order.

mod batch;
mod cast_queue;
mod numbered;
mod run;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tumen_core::backoff::Backoff;
use tumen_core::call_chain::{ActorLabel, CallChain, worker_label};
use tumen_core::ids::PartitionId;
use tumen_core::partitions::reject_reason::RejectReason;
use tumen_core::partitions::request::{CallError, MessageId, Reply};
use tumen_core::supervision::{ActorName, Role};

use self::batch::{BATCH_LEN_MAX, BATCHES_KIB_MAX};
use self::cast_queue::{CastQueue, QueuedCast};
use self::numbered::NumberedRuns;
use self::run::{FailedTry, RUN_LEN_MAX};
use super::known_kinds::KnownKinds;
use super::retry::RetryBackoff;
use super::{Call, CallOptions, Router, Target};
use crate::call_chain;
use crate::caller::changes;
use crate::calls::body::{Body, PlainBody};
use crate::calls::cast_bursts::release_in_long_burst;
use crate::calls::drop_reason::DropReason;
use crate::overload::queue_budget::{QueueBudget, QueueStep, queued_size};
use crate::transport::Deadline;
use crate::usage::Limit;

/// Timeout for the response to one cast.
const RESPONSE_WITHIN: Duration = Duration::from_secs(3600);
/// Delays after a cast was rejected.
const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_millis(500));

/// A message to a worker whose sender waits for no reply.
#[derive(Clone, Debug)]
pub struct Cast {
    /// The worker's partition.
    pub partition: PartitionId,
    /// The key for the handler, or empty.
    pub key: Bytes,
    /// Type of the message.
    pub message: MessageId,
    /// The message.
    pub body: Bytes,
    /// See [`CallOptions::idempotent`].
    pub is_idempotent: bool,
    /// The sender's trace. A traced cast travels alone, because runs and batches have no field for the trace.
    pub cause: CallChain,
}

/// The casts that have not completed.
pub(super) struct Casts {
    lines: Mutex<BTreeMap<LineId, CastQueue>>,
    /// The total size of the casts. It changes under the lock of the queues, and each call reads it.
    bytes: AtomicUsize,
    budget: Arc<QueueBudget>,
    /// The remaining budget for batches in flight, in KiB.
    batch_room: Semaphore,
    numbered: NumberedRuns,
    stopped: CancellationToken,
    /// Mirrors `stopped`, and can be read without a lock.
    is_stopped: AtomicBool,
    /// A cast may come from a thread without a runtime.
    runtime: Handle,
}

/// Identifies a cast queue by its worker.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct LineId {
    pub(super) partition: PartitionId,
    /// `None` for all kinds that this program doesn't register.
    kind: Option<usize>,
}

/// Sends the casts of one queue. [`run`], [`numbered`] and [`batch`] each add one way to send them.
struct LineSender<'a> {
    router: &'a Router,
    casts: &'a Casts,
    id: LineId,
}

/// The maximum number of casts that a queue sends together. Each limit adapts to the number that the worker took last
/// time.
struct Pace {
    batch_len: usize,
    run_len: usize,
    /// Set while runs are returned, such as during a move.
    backoff: Option<RetryBackoff>,
}

impl LineId {
    /// Returns the queue for a message to a partition.
    #[inline]
    pub(super) fn of(kinds: &KnownKinds, partition: PartitionId, message: MessageId) -> Self {
        Self { partition, kind: kinds.users().index_for(message) }
    }

    /// Returns the name of the queue's worker.
    pub(super) fn receiver(self, kinds: &KnownKinds) -> ActorName {
        match self.kind.and_then(|at| kinds.users().iter().nth(at)) {
            Some(kind) => ActorName::worker(&kind.name, self.partition),
            None => ActorName::new(Role::Worker, "unknown", self.partition.to_string()),
        }
    }
}

impl Cast {
    #[inline]
    fn size(&self) -> usize {
        queued_size(self.key.len() + self.body.len())
    }

    const fn options(&self) -> CallOptions {
        CallOptions { within: RESPONSE_WITHIN, idempotent: self.is_idempotent, idempotency_key: None }
    }
}

impl Casts {
    pub(super) fn new(budget: Arc<QueueBudget>) -> Self {
        Self {
            lines: Mutex::default(),
            bytes: AtomicUsize::new(0),
            budget,
            batch_room: Semaphore::new(BATCHES_KIB_MAX),
            numbered: NumberedRuns::default(),
            stopped: CancellationToken::new(),
            is_stopped: AtomicBool::new(false),
            runtime: Handle::current(),
        }
    }

    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.bytes.load(Ordering::Relaxed) == 0
    }

    /// Returns whether casts for this worker are queued, which a call must not overtake.
    #[inline]
    pub(super) fn has_queued(&self, partition: PartitionId, kind: usize) -> bool {
        !self.is_empty() && self.lines.lock().contains_key(&LineId { partition, kind: Some(kind) })
    }

    fn is_stopped(&self) -> bool {
        self.is_stopped.load(Ordering::Relaxed)
    }

    /// Adds a cast. Returns the number of casts that the queue has accepted since it was created, or `None` if there is
    /// no capacity.
    #[inline(always)]
    fn accept(&self, id: LineId, cast: QueuedCast) -> Option<u64> {
        let mut lines = self.lines.lock();
        let line = lines.entry(id).or_default();
        if line.is_full() || !self.budget.admits(QueueStep::Send, line.bytes(), cast.size) {
            // Remove a new, empty queue here, because no task would ever remove it.
            if line.is_new() {
                lines.remove(&id);
            }
            return None;
        }

        self.budget.record(line.bytes(), line.bytes() + cast.size);
        self.bytes.store(self.bytes.load(Ordering::Relaxed) + cast.size, Ordering::Relaxed);
        Some(line.push(cast))
    }

    /// Returns the queue's first cast. If there is none, removes the queue.
    fn first_or_end(&self, id: LineId) -> Option<Cast> {
        let mut lines = self.lines.lock();
        let first = lines.get_mut(&id)?.encoded().next().cloned();
        if first.is_none() {
            lines.remove(&id);
        }
        first
    }

    fn first(&self, id: LineId) -> Option<Cast> {
        self.lines.lock().get_mut(&id)?.encoded().next().cloned()
    }

    fn remove_first(&self, id: LineId, count: usize) {
        let mut lines = self.lines.lock();
        let Some(line) = lines.get_mut(&id) else { return };
        let freed = line.remove_first(count);
        self.budget.record(line.bytes() + freed, line.bytes());
        self.bytes.fetch_sub(freed, Ordering::Relaxed);
    }

    /// Waits for the casts that are in the queue now. An error means that a call with this method and this deadline is
    /// shed.
    async fn wait_for(
        &self,
        id: LineId,
        method: MessageId,
        within: Duration,
        sheds: impl Fn() -> bool,
    ) -> Result<(), CallError> {
        let (mut ended, accepted) = match self.lines.lock().get_mut(&id) {
            None => return Ok(()),
            Some(line) if line.outlasts(method, within) && sheds() => return Err(CallError::Overloaded),
            Some(line) => line.subscribe(),
        };

        if timeout(within, ended.wait_for(|ended| *ended >= accepted)).await.is_ok() {
            return Ok(());
        }
        if let Some(line) = self.lines.lock().get_mut(&id) {
            line.handle_call_expired(method);
        }
        Err(CallError::Timeout { maybe_applied: false })
    }
}

impl Router {
    /// Accepts a cast, behind this node's earlier ones to the same worker.
    ///
    /// # Errors
    /// There is no capacity, or the node has stopped. Nothing was sent.
    pub fn cast(&self, cast: Cast) -> Result<(), CallError> {
        self.accept_cast(cast, None)
    }

    /// As [`Self::cast`], with a body that may be plain. It replaces the body of `cast`.
    ///
    /// # Errors
    /// As [`Self::cast`].
    #[inline]
    pub fn cast_body(&self, cast: Cast, body: Body) -> Result<(), CallError> {
        let (body, plain) = body.into_parts();
        self.accept_cast(Cast { body, ..cast }, plain)
    }

    #[inline(always)]
    fn accept_cast(&self, cast: Cast, plain: Option<PlainBody>) -> Result<(), CallError> {
        let casts = &self.shared.casts;
        let id = LineId::of(&self.shared.kinds, cast.partition, cast.message);
        if casts.is_stopped() {
            return Err(CallError::NoPartition("this node has stopped; nothing was sent".into()));
        }

        let method = cast.message;
        let is_idempotent = cast.is_idempotent;
        let Some(accepted) = casts.accept(id, QueuedCast::new(cast, plain)) else {
            LineSender::new(self, id).record_overflow(method, is_idempotent);
            return Err(CallError::Overloaded);
        };
        changes::add();
        match accepted {
            1 => LineSender::new(self, id).continue_line(),
            count => release_in_long_burst(&casts.runtime, count),
        }
        Ok(())
    }

    /// Waits until this node's casts have completed.
    pub(crate) async fn flush_casts(&self) {
        while !self.shared.casts.is_empty() {
            sleep(RETRY_BACKOFF.first).await;
        }
    }

    /// Returns each worker for which casts of this node wait, with their number.
    pub fn waiting_casts(&self) -> Vec<(ActorName, usize)> {
        let lines = self.shared.casts.lines.lock();
        lines.iter().map(|(id, line)| (id.receiver(&self.shared.kinds), line.len())).collect()
    }

    /// Drops the remaining casts, because this node stops.
    pub(crate) fn handle_stopped(&self) {
        self.shared.casts.is_stopped.store(true, Ordering::Relaxed);
        self.shared.casts.stopped.cancel();
    }

    /// Runs a call once this node's earlier casts to the same worker have completed.
    pub(super) fn run_call_behind_casts<'a>(&'a self, mut call: Call<'a>) -> BoxFuture<'a, Reply> {
        Box::pin(async move {
            if let Some(partition) = self.shared.routes.partition_of(&call.target) {
                let deadline = Deadline::after(call.options.within);
                let counted = self.count_unsent(&call, deadline);
                let line = LineId::of(&self.shared.kinds, partition, call.message);
                let actor_tracker = self.shared.lease_guard.actor_tracker();
                let sheds = || actor_tracker.sheds(&line.receiver(&self.shared.kinds).kind);
                let waited = self.shared.casts.wait_for(line, call.message, call.options.within, sheds);
                if let Err(rejection) = waited.await {
                    actor_tracker.record_rejection(
                        &line.receiver(&self.shared.kinds),
                        None,
                        call.message,
                        Limit::Actor,
                    );
                    counted.end(true);
                    return Err(rejection);
                }
                counted.pass_on();
                call.options.within = call.options.within.saturating_sub(deadline.elapsed());
            }
            self.run_call_now(call).await
        })
    }

    /// Returns the name that the receiver of a cast has in call chains.
    pub fn label_of_receiver(&self, cast: &Cast) -> Option<ActorLabel> {
        Some(worker_label(&self.shared.kinds.kind_of(cast.message)?.name, cast.partition))
    }
}

impl<'r> LineSender<'r> {
    fn new(router: &'r Router, id: LineId) -> Self {
        Self { router, casts: &router.shared.casts, id }
    }

    #[cold]
    fn record_overflow(&self, method: MessageId, is_idempotent: bool) {
        let actor_tracker = self.router.shared.lease_guard.actor_tracker();
        let receiver = self.id.receiver(&self.router.shared.kinds);
        if self.travels_alone(method, is_idempotent) {
            actor_tracker.record_unstreamed_overflow(&receiver, method);
        } else {
            actor_tracker.record_rejection(&receiver, None, method, Limit::Actor);
        }
    }

    /// Sends the casts of a queue, until the queue is empty or needs no task.
    async fn run_line(&self, failed: Option<FailedTry>) {
        if let Some(failed) = failed {
            // If the node has stopped, the loop counts the cast.
            self.casts.stopped.run_until_cancelled(self.finish_first_cast(failed)).await;
        }

        let mut pace = Pace { batch_len: BATCH_LEN_MAX, run_len: RUN_LEN_MAX, backoff: None };
        while !self.send_run_here()
            && let Some(first) = self.casts.first_or_end(self.id)
        {
            if self.casts.stopped.run_until_cancelled(self.send_next(&first, &mut pace)).await.is_none() {
                self.end_first_cast(Err(DropReason::SenderStopped));
            }
        }
    }

    /// Completes at least the first cast of a queue.
    async fn send_next(&self, first: &Cast, pace: &mut Pace) {
        if !first.cause.is_empty() {
            let sent = call_chain::caused_by(&first.cause, "cast", Box::pin(self.send_cast(first))).await;
            return self.end_first_cast(sent);
        }
        if self.send_run(first, pace).await {
            return;
        }

        if let Some(batch) = self.next_batch(pace.batch_len) {
            let ended = self.send_batch(&batch.casts).await;
            pace.batch_len = if ended < batch.casts.len() {
                (pace.batch_len / 2).max(2)
            } else {
                (pace.batch_len * 2).min(BATCH_LEN_MAX)
            };
            if ended > 0 {
                return;
            }
        }

        let sent = self.send_cast(first).await;
        self.end_first_cast(sent);
    }

    fn end_first_cast(&self, sent: Result<(), DropReason>) {
        if let Err(reason) = sent {
            reason.count(
                self.router.shared.lease_guard.actor_tracker(),
                &self.id.receiver(&self.router.shared.kinds),
            );
        }
        self.casts.remove_first(self.id, 1);
    }

    async fn send_cast(&self, cast: &Cast) -> Result<(), DropReason> {
        let mut delay = RETRY_BACKOFF.first;

        loop {
            let Err(failure) = self.router.run_call_now(self.call_of(cast)).await else { return Ok(()) };
            if !is_passing(&failure) {
                tracing::debug!(partition = %cast.partition, error = %failure, "cast to a worker failed");
                return Err(DropReason::of(&failure));
            }

            sleep(delay).await;
            delay = RETRY_BACKOFF.next(delay);
        }
    }

    fn call_of<'a>(&self, cast: &'a Cast) -> Call<'a> {
        self.router.new_call(Target::Cast(cast), cast.message, cast.body.clone(), cast.options(), None)
    }
}

/// Returns whether a failure is transient: it has changed nothing, and a later attempt may succeed.
fn is_passing(failure: &CallError) -> bool {
    match failure {
        CallError::Rejected(_) => RejectReason::of(failure) == Some(RejectReason::NotRunning),
        CallError::NoPartition(_) => false,
        other => !other.maybe_changed(),
    }
}
