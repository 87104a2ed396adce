//! Dispatch table of the workers on this node: `<partition, epoch, id>` → running worker. Every call reads it without
//! waiting.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use dashmap::DashMap;
use parking_lot::{Mutex, MutexGuard};
use ractor::{ActorId, ActorRef};
use tokio::sync::oneshot;
use tokio::time::Instant;
use tokio_util::task::TaskTracker;
use tumen_core::MonotonicTime;
use tumen_core::cluster::backup::restore;
use tumen_core::cluster::placement::coordinator::Urgency;
use tumen_core::entities::WORKER_KIND;
use tumen_core::entities::backup::one_entity::RESTORE_ONE;
use tumen_core::entities::messages::requests::{DROP_ALL, SEND};
use tumen_core::entities::requests::{CALL, Envelope, QUERY, RESTORE};
use tumen_core::ids::{Epoch, GroupId, Kind, PartitionId};
use tumen_core::names::FencingToken;
use tumen_core::partitions::fence::Fence;
use tumen_core::partitions::request::CallError;
use tumen_core::supervision::ActorName;

use super::backup::ConsistentSnapshots;
use super::promotions::Promotions;
use crate::alarm::Alarm;
use crate::calls::delivery::Delivery;
use crate::calls::inbox::{Inbox, InboxEntry, Receiver};
use crate::calls::invariant_monitor::InvariantMonitor;
use crate::calls::local_reply::LocalReply;
use crate::calls::merging::{self, MergeCounters};
use crate::calls::outcomes::ReceiverKey;
use crate::calls::request_counters::{PartitionCounters, RequestCounters};
use crate::cluster::lease_guard::LeaseGuard;
use crate::cluster::serving_log::ServingLog;
use crate::opaque::Erased;
use crate::overload::queue_budget::QueueLoad;
use crate::replication::{Inspection, WorkerLog};
use crate::supervision::Reported;
use crate::supervision::SupervisedInstance;
use crate::tasks::TaskGroup;

/// Number of messages that can wait for one worker. Further ones return `Overloaded`.
pub const MAILBOX_LEN_MAX: usize = 16_384;

/// After a partition's workers have exited, replies that were already released may take this long to be counted.
const REPLIES_WITHIN: Duration = Duration::from_secs(2);

/// A stopping worker begins a call from outside only if the handler has at least this long.
const LAST_CALL_NEEDS: Duration = Duration::from_millis(500);

/// A request of the leader to release a partition.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReleaseRequest {
    pub(crate) urgency: Urgency,
    pub(crate) at: Instant,
}

/// The entries of a worker's inbox.
#[derive(Debug)]
pub enum PartitionWorkerMsg {
    /// The next batch of messages. Each gets exactly one response.
    Deliver(Vec<Delivery>),
    /// The worker slot under which the worker replies. This is always the first message.
    AssignSlot(Arc<WorkerSlot>),
    /// The partition is about to stop, and the stop signal is raised. The worker drops the channel once its running
    /// handlers have finished. From then on, its slot decides which calls start. This message may be sent more than
    /// once.
    Finish(oneshot::Sender<()>),
    /// The slot admits no further messages. The worker drops the channel once its hooks have finished.
    HandOver(oneshot::Sender<()>),
    /// The node stops, and no other node takes the partition over. The worker drops the channel once its active entities
    /// have been deactivated.
    NodeStopping(oneshot::Sender<()>),
    /// A timer may be due.
    Alarm,
    /// The state is to be compared with the replica's.
    Inspect(Box<Inspection>),
}

impl InboxEntry for PartitionWorkerMsg {
    type Message = Delivery;

    #[inline]
    fn from_batch(batch: Vec<Delivery>) -> Self {
        Self::Deliver(batch)
    }

    #[inline]
    fn as_batch(&mut self) -> Option<&mut Vec<Delivery>> {
        if let Self::Deliver(batch) = self { Some(batch) } else { None }
    }
}

/// The only ractor message of a worker's actor. Its handler serves the worker's inbox until the worker has to stop, because a
/// ractor message for each batch would cost more than a short handler.
#[derive(Debug)]
pub struct ServeInbox;

impl ractor::Message for ServeInbox {}

/// The worker's side of its inbox.
pub(crate) type WorkerReceiver = Receiver<PartitionWorkerMsg>;

impl WorkerReceiver {
    /// Creates the alarm of the worker.
    pub fn alarm(&self) -> Alarm {
        let inbox = self.inbox().clone();
        Alarm::with(move || {
            inbox.send(PartitionWorkerMsg::Alarm);
        })
    }
}

/// The worker slot: the dispatch table's entry for a partition on this node under one epoch, with one worker of each
/// kind.
#[derive(Debug)]
pub struct WorkerSlot {
    fence: Fence,
    /// True while it admits messages.
    open: AtomicBool,
    /// True until another node may serve the partition.
    may_reply: AtomicBool,
    is_stopping: AtomicBool,
    postponed_release: Mutex<Option<ReleaseRequest>>,
    /// True while stopping workers leave calls from outside to the next primary.
    holds_calls: AtomicBool,
    is_moving: AtomicBool,
    workers: Box<[Mailbox]>,
    counters: Arc<PartitionCounters>,
    /// Number of workers that have started.
    started: AtomicUsize,
    /// The partition's log, once a replicated worker has started.
    log: OnceLock<Box<Erased<WorkerLog>>>,
    tasks: TaskGroup,
    pub(super) consistent_snapshots: Arc<ConsistentSnapshots>,
}

/// Sends messages to one running worker.
#[derive(Clone, Debug)]
pub struct Mailbox {
    /// Kind of the worker: the `id` of `<partition, epoch, id>`.
    pub kind: Kind,
    pub(super) actor: ActorRef<ServeInbox>,
    pub(super) inbox: Inbox<PartitionWorkerMsg>,
    /// Shared with the worker, which subtracts the messages that it takes out.
    pub(super) waiting: Arc<AtomicUsize>,
    /// `None` for a name directory, whose messages aren't charged to the budget.
    pub(super) load: Option<Arc<QueueLoad>>,
    pub(super) supervised: SupervisedInstance,
    pub(super) needs_log: bool,
    /// The key under which calls from this node count their outcomes.
    pub(super) receiver_key: ReceiverKey,
    /// False while the worker starts, or waits for a restart.
    pub(super) is_running: Arc<AtomicBool>,
}

impl Mailbox {
    /// The watchdog's record of the worker.
    pub(super) const fn supervised(&self) -> &SupervisedInstance {
        &self.supervised
    }

    /// Number of messages that wait.
    pub fn waiting(&self) -> usize {
        self.waiting.load(Ordering::Relaxed)
    }

    /// Sends a command to the worker, behind its queued messages. A worker that has exited drops the command.
    pub(super) fn send(&self, command: PartitionWorkerMsg) {
        self.inbox.send(command);
    }

    /// Stops the worker after its present batch, and waits for its hooks. Returns false if that took longer than `within`,
    /// or if the worker had already exited.
    pub(super) async fn stop_and_wait(&self, within: Duration) -> bool {
        // ractor reads its stop request only once the worker has returned from `ServeInbox`.
        self.inbox.request_stop();
        self.actor.stop_and_wait(None, Some(within)).await.is_ok()
    }

    /// Aborts the worker without running its hooks.
    pub(super) fn kill(&self) {
        self.actor.kill();
        // A busy worker would otherwise handle further batches before ractor sees the signal.
        self.inbox.request_stop();
    }

    /// Sends one delivery to the worker, or rejects it.
    #[inline(always)]
    pub(super) fn deliver_one(&self, mut delivery: Delivery) {
        if !self.reserve_for(&mut delivery) {
            return delivery.reply_in_place(Err(CallError::Overloaded));
        }
        drop(self.inbox.put_one(delivery));
    }

    /// Sends an [unsent](Delivery::unsent) call to the worker, or rejects it.
    #[inline(always)]
    pub(super) fn call(&self, mut delivery: Delivery) -> LocalReply {
        if !self.reserve_for(&mut delivery) {
            return delivery.reject(CallError::Overloaded);
        }
        LocalReply::of_inbox(self.inbox.call(|sender| delivery.replying_to(sender)))
    }

    /// Counts a delivery as queued. Returns false if the worker has no capacity or no time for it.
    #[inline(always)]
    fn reserve_for(&self, delivery: &mut Delivery) -> bool {
        let ahead = self.waiting();
        // A cast from this node already counts in its sender's queue.
        let needs_room = delivery.needs_room(ahead) && !delivery.is_cast();
        if ahead >= MAILBOX_LEN_MAX || (needs_room && !self.find_capacity(delivery)) {
            self.supervised.record_overload();
            delivery.count_rejection(&self.supervised);
            return false;
        }
        if delivery.must_enter(self.supervised.backlog()) && !self.admits(delivery) {
            delivery.count_rejection(&self.supervised);
            return false;
        }

        self.waiting.fetch_add(1, Ordering::Relaxed);
        true
    }

    /// Sends deliveries that arrived together to the worker. Returns those that it rejects for lack of capacity or
    /// time.
    pub fn deliver(&self, mut batch: Vec<Delivery>) -> Vec<Delivery> {
        let ahead = self.waiting();
        let room = MAILBOX_LEN_MAX.saturating_sub(ahead);
        let mut rejected = if batch.len() > room { batch.split_off(room) } else { Vec::new() };
        rejected.extend(batch.extract_if(.., |it| it.needs_room(ahead) && !self.find_capacity(it)));
        if !rejected.is_empty() {
            self.supervised.record_overload();
        }
        let backlog = self.supervised.backlog();
        if batch.iter().any(|delivery| delivery.must_enter(backlog)) {
            rejected.extend(batch.extract_if(.., |delivery| !self.admits(delivery)));
        }
        if !batch.is_empty() {
            self.waiting.fetch_add(batch.len(), Ordering::Relaxed);
            // A worker that has just stopped drops the batch, and each dropped delivery responds to its caller.
            drop(self.inbox.put(batch));
        }
        rejected.iter().for_each(|delivery| delivery.count_rejection(&self.supervised));
        rejected
    }

    /// Charges an application message to the node's budget. Returns `false` if there is no capacity.
    #[cold]
    fn find_capacity(&self, delivery: &mut Delivery) -> bool {
        let Some(load) = &self.load else { return true };
        self.is_from_runtime(delivery)
            || delivery.take_capacity(load, self.supervised.actor_tracker().queue_budget())
    }

    /// Returns whether tumen itself has sent this message. Such messages are limited where they are sent.
    fn is_from_runtime(&self, delivery: &Delivery) -> bool {
        if self.kind.as_str() == WORKER_KIND {
            return ![CALL, QUERY, SEND].contains(&delivery.message);
        }
        delivery.is_session_request()
            || restore::Clear::is_id(delivery.message)
            || [merging::message_id(), restore::write_id(self.kind.as_str())].contains(&delivery.message)
    }

    /// Returns whether a worker with slow handlers can handle this message in time.
    #[cold]
    fn admits(&self, delivery: &mut Delivery) -> bool {
        let backlog = self.supervised.backlog();
        let actor_tracker = self.supervised.actor_tracker();
        if self.kind.as_str() != WORKER_KIND {
            return delivery
                .enter(backlog, delivery.message, || actor_tracker.sheds(self.kind.as_str()))
                .inspect_err(|_| self.supervised.record_overload())
                .is_ok();
        }
        // The entity worker itself never waits for a permit, so a permit holder's call counts only in its entity's
        // queue.
        if delivery.message != CALL || !backlog.is_measured() {
            return true;
        }

        let body = delivery.body.clone();
        let Some(Envelope { id, kind, message, .. }) = Envelope::decode(&body) else { return true };
        let entered = delivery.enter(backlog, message, || actor_tracker.sheds(kind));
        entered.inspect_err(|_| actor_tracker.record_overload(&ActorName::entity(id))).is_ok()
    }
}

impl WorkerSlot {
    /// Creates an open slot.
    pub fn new(fence: Fence, workers: Vec<Mailbox>, counters: Arc<PartitionCounters>) -> Self {
        Self {
            fence,
            open: AtomicBool::new(true),
            may_reply: AtomicBool::new(true),
            is_stopping: AtomicBool::new(false),
            postponed_release: Mutex::new(None),
            holds_calls: AtomicBool::new(false),
            is_moving: AtomicBool::new(false),
            workers: workers.into(),
            counters,
            started: AtomicUsize::new(0),
            log: OnceLock::new(),
            tasks: TaskGroup::default(),
            consistent_snapshots: Arc::default(),
        }
    }

    /// Records that one of the workers has started. A replicated worker passes its log.
    pub fn handle_started(&self, log: Option<&WorkerLog>) {
        self.started.fetch_add(1, Ordering::Relaxed);
        self.set_log(log);
    }

    /// Makes the partition's log known, so that sessions open whether or not the workers start.
    pub(super) fn set_log(&self, log: Option<&WorkerLog>) {
        if let Some(log) = log {
            self.log.get_or_init(|| Box::new(log.clone()));
        }
    }

    /// Returns whether this worker reads no message yet, because the partition's log isn't open.
    pub(super) fn waits_for_log(&self, worker: &Mailbox) -> bool {
        worker.needs_log && self.log().is_none()
    }

    /// The watchdog's record of the worker that runs entities.
    pub fn entity_watched(&self) -> Option<&SupervisedInstance> {
        self.entity_worker().map(Mailbox::supervised)
    }

    /// The worker that runs entities.
    pub fn entity_worker(&self) -> Option<&Mailbox> {
        self.workers.iter().find(|worker| worker.kind.as_str() == WORKER_KIND)
    }

    /// The linked tasks of the workers and entities.
    pub const fn tasks(&self) -> &TaskGroup {
        &self.tasks
    }

    /// Returns whether the worker of this kind has started, and is not restarting.
    pub fn runs(&self, kind: &Kind) -> bool {
        self.workers.iter().any(|worker| worker.kind == *kind && worker.is_running.load(Ordering::Relaxed))
    }

    pub(super) fn set_running(&self, actor: ActorId, is_running: bool) {
        if let Some(worker) = self.workers.iter().find(|worker| worker.actor.get_id() == actor) {
            worker.is_running.store(is_running, Ordering::Relaxed);
        }
    }

    /// Returns whether all workers have started.
    pub(super) fn has_started(&self) -> bool {
        self.started.load(Ordering::Relaxed) == self.workers.len()
    }

    /// The partition's log, once a replicated worker has started.
    pub(super) fn log(&self) -> Option<&WorkerLog> {
        self.log.get().map(|log| &***log)
    }

    /// Returns an error if a worker must not handle this message now. `has_expired`: its deadline has passed.
    #[inline]
    pub fn admit(
        &self,
        lease_guard: &LeaseGuard,
        delivery: &Delivery,
        has_expired: bool,
        now: MonotonicTime,
    ) -> Result<(), CallError> {
        if !self.is_open() {
            return Err(CallError::Fenced { changed: false });
        }
        if has_expired {
            return Err(CallError::Timeout { maybe_applied: false });
        }
        if !lease_guard.is_open_at(now) {
            return Err(lease_guard.rejection());
        }

        if restore::Clear::is_id(delivery.message)
            && !lease_guard.restore_pause().allows_clear(&delivery.body)
        {
            return Err(CallError::NotReady);
        }
        if lease_guard.restore_pause().blocks_calls() && !self.admits_during_restore(delivery) {
            // Return `NotReady`, because a rejection would be wrong for a retry of a call that was carried out before
            // the restore began.
            return Err(CallError::NotReady);
        }
        Ok(())
    }

    /// Returns whether a message is handled while a restore writes its records. Such a message runs no handler.
    #[cold]
    pub(crate) fn admits_during_restore(&self, delivery: &Delivery) -> bool {
        self.fence.partition.group != GroupId::Users
            || [RESTORE, RESTORE_ONE, DROP_ALL, merging::message_id()].contains(&delivery.message)
            || delivery.is_session_request()
            || restore::Clear::is_id(delivery.message)
            || self.workers.iter().any(|worker| restore::write_id(worker.kind.as_str()) == delivery.message)
    }

    /// Request counts of the partition.
    pub const fn counters(&self) -> &Arc<PartitionCounters> {
        &self.counters
    }

    /// Fencing token of the slot's workers. It gives them the right to write while the slot is open.
    pub const fn fence(&self) -> Fence {
        self.fence
    }

    /// Records that the orderly stop of the workers begins. `false`: it has begun before.
    pub(super) fn begin_stopping(&self) -> bool {
        !self.is_stopping.swap(true, Ordering::SeqCst)
    }

    pub(super) fn set_moving(&self) {
        self.is_moving.store(true, Ordering::SeqCst);
    }

    /// Returns whether the workers stop because the partition gets another primary.
    pub fn is_moving(&self) -> bool {
        self.is_moving.load(Ordering::SeqCst)
    }

    /// The leader's last request, while the release waits for the workers.
    pub(crate) fn postponed_release(&self) -> MutexGuard<'_, Option<ReleaseRequest>> {
        self.postponed_release.lock()
    }

    /// See [`SupervisedInstance::has_work_since`].
    pub(crate) fn has_work_since(&self, time: Duration) -> bool {
        self.workers.iter().any(|worker| worker.supervised.has_work_since(time))
    }

    /// See [`SupervisedInstance::report_work_since`].
    pub(crate) fn report_work_since(&self, time: Duration) -> impl Iterator<Item = Reported> {
        self.workers.iter().filter_map(move |worker| worker.supervised.report_work_since(time))
    }

    pub(super) fn hold_calls(&self, holds: bool) {
        self.holds_calls.store(holds, Ordering::SeqCst);
    }

    /// Returns whether a worker whose stop signal is raised still begins this call.
    #[cold]
    pub fn admits_during_stop(&self, worker: &SupervisedInstance, delivery: &Delivery) -> bool {
        delivery.is_from_actor()
            || !(self.holds_calls.load(Ordering::SeqCst) || worker.kills_within(LAST_CALL_NEEDS))
    }

    /// From now on the slot admits no message, and no task continues. Running handlers still reply.
    pub(super) fn stop_admitting(&self) {
        self.open.store(false, Ordering::SeqCst);
        self.tasks.close();
    }

    /// Closes the slot: from now on it admits no message and releases no reply, and no handler continues.
    pub fn close(&self) {
        self.stop_admitting();
        self.may_reply.store(false, Ordering::SeqCst);
        self.workers.iter().for_each(|worker| worker.supervised.replace());
    }

    /// Returns whether the slot's workers may still reply.
    pub(super) fn may_reply(&self) -> bool {
        self.may_reply.load(Ordering::SeqCst)
    }

    /// Returns whether the slot admits messages.
    pub fn is_open(&self) -> bool {
        self.open.load(Ordering::SeqCst)
    }

    /// The workers, sorted by kind.
    pub fn workers(&self) -> &[Mailbox] {
        &self.workers
    }
}

/// All worker slots of this node. Cheap to clone; all clones share the slots.
#[derive(Clone, Debug)]
pub struct WorkerTable {
    slots: Arc<DashMap<PartitionId, Arc<WorkerSlot>, foldhash::fast::RandomState>>,
    serving_log: ServingLog,
    request_counters: RequestCounters,
    promotions: Promotions,
    merge_counters: MergeCounters,
    invariant_monitor: InvariantMonitor,
    handovers: TaskTracker,
    /// The last fence under which each partition has started here, with its token.
    tokens: Arc<DashMap<PartitionId, (Fence, FencingToken)>>,
}

impl WorkerTable {
    /// Creates an empty table.
    pub fn new(serving_log: ServingLog, invariant_monitor: InvariantMonitor) -> Self {
        let request_counters = RequestCounters::default();
        let promotions = Promotions::default();
        let merge_counters = MergeCounters::default();
        let handovers = TaskTracker::new();
        // Only a closed tracker reports that it is empty. It still counts new tokens.
        handovers.close();
        Self {
            handovers,
            slots: Arc::default(),
            tokens: Arc::default(),
            serving_log,
            request_counters,
            promotions,
            merge_counters,
            invariant_monitor,
        }
    }

    /// Records the fencing token for a partition whose workers are about to start under this fence.
    pub(crate) fn set_fencing_token(&self, fence: Fence, token: FencingToken) {
        self.tokens.insert(fence.partition, (fence, token));
    }

    /// Returns the token of a fence. It is zero once the partition has started here under another one.
    pub fn fencing_token(&self, fence: Fence) -> FencingToken {
        match self.tokens.get(&fence.partition).map(|entry| *entry) {
            Some((present, token)) if present == fence => token,
            _ => FencingToken(0),
        }
    }

    /// Request counts of all slots, closed ones included.
    pub const fn request_counters(&self) -> &RequestCounters {
        &self.request_counters
    }

    /// Durations of the promotions on this node.
    pub const fn promotions(&self) -> &Promotions {
        &self.promotions
    }

    /// Counts of the states that were merged from another cluster.
    pub const fn merge_counters(&self) -> &MergeCounters {
        &self.merge_counters
    }

    /// Counts the partitions that move as planned, and whose handlers or hooks still run.
    pub(crate) const fn handovers(&self) -> &TaskTracker {
        &self.handovers
    }

    /// All slots, sorted by partition.
    pub(super) fn slots(&self) -> Vec<Arc<WorkerSlot>> {
        let mut slots: Vec<_> = self.slots.iter().map(|slot| Arc::clone(&slot)).collect();
        slots.sort_unstable_by_key(|slot| slot.fence.partition);
        slots
    }

    /// Makes all workers check whether they may run.
    pub(crate) fn wake_workers(&self) {
        for slot in self.slots() {
            slot.workers.iter().for_each(|worker| worker.send(PartitionWorkerMsg::Alarm));
        }
    }

    /// The slot of a partition, under any epoch.
    pub fn slot(&self, partition: PartitionId) -> Option<Arc<WorkerSlot>> {
        self.slots.get(&partition).map(|slot| Arc::clone(&slot))
    }

    /// The running worker `<partition, epoch, id>`. Under another epoch the partition has another worker.
    pub fn lookup(&self, partition: PartitionId, epoch: Epoch, kind: &Kind) -> Option<Mailbox> {
        let slot = self.slot(partition).filter(|slot| slot.fence.epoch == epoch && slot.is_open())?;
        slot.workers.iter().find(|worker| worker.kind == *kind).cloned()
    }

    /// Number of messages that wait in all mailboxes together, and in the fullest one.
    pub fn waiting(&self) -> (usize, usize) {
        let add = |(sum, most): (usize, usize), waiting| (sum + waiting, most.max(waiting));
        self.slots
            .iter()
            .fold((0, 0), |counts, slot| slot.workers.iter().map(Mailbox::waiting).fold(counts, add))
    }

    /// Partition, epoch and kind of each worker in an open slot, sorted.
    pub fn entries(&self) -> Vec<(PartitionId, Epoch, Kind)> {
        let mut entries: Vec<_> = (self.slots.iter())
            .filter(|slot| slot.is_open())
            .flat_map(|slot| {
                let partition = *slot.key();
                let epoch = slot.fence.epoch;
                slot.workers.iter().map(|w| (partition, epoch, w.kind.clone())).collect::<Vec<_>>()
            })
            .collect();
        entries.sort();
        entries
    }

    /// Inserts an open slot, and closes the partition's previous slot.
    pub(super) fn open(&self, slot: Arc<WorkerSlot>) {
        self.serving_log.log_serving(slot.fence);
        self.invariant_monitor.record_local_serving(slot.fence);
        if let Some(previous) = self.slots.insert(slot.fence.partition, slot) {
            previous.close();
            self.serving_log.log_stopped(previous.fence);
        }
    }

    /// Closes the partition's slot of this epoch and removes it.
    pub(super) fn close(&self, partition: PartitionId, epoch: Epoch) -> Option<Arc<WorkerSlot>> {
        let (_, slot) = self.slots.remove_if(&partition, |_, slot| slot.fence.epoch == epoch)?;
        slot.close();
        self.serving_log.log_stopped(slot.fence);
        Some(slot)
    }

    /// Reports the final counts of a partition whose workers have all exited. If requests are still open, it first
    /// waits for the replies that the log has just released.
    pub(super) async fn report_final_counts(&self, partition: PartitionId, counters: &PartitionCounters) {
        let counts = counters.counts();
        if counts.open() > 0 {
            tokio::time::sleep(REPLIES_WITHIN).await;
        }
        let final_counts = counters.counts();
        if final_counts.sent() == counts.sent() && !self.slots.contains_key(&partition) {
            self.invariant_monitor.record_workers_ended(partition, final_counts);
        }
    }

    /// Closes all slots. The node does this before it releases its lease.
    pub fn close_all(&self) {
        for slot in self.slots.iter() {
            slot.close();
            self.serving_log.log_stopped(slot.fence);
        }
        self.slots.clear();
    }
}
