//! A worker's access to its partition's log: it begins requests, logs their changes with their replies, and waits for the replicas.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::{Bytes, BytesMut};
use futures_util::future::BoxFuture;
use parking_lot::{MappedMutexGuard, Mutex};
use tokio::sync::oneshot;
use tumen_core::backup::KeyOrder;
use tumen_core::cluster::recovery::accepted_losses::AcceptedLosses;
use tumen_core::entities::messages::MessageLocation;
use tumen_core::ids::{ConfigVersion, Epoch, PartitionId};
use tumen_core::partitions::entry::{Changes, KindId, KindIndex, LogEntry};
use tumen_core::partitions::failure::Cause;
use tumen_core::partitions::fence::Fence;
use tumen_core::partitions::identity::{LogPosition, RequestIdentity, SessionId};
use tumen_core::partitions::replication::Action;
use tumen_core::partitions::request::{CallError, Reply};
use tumen_core::partitions::session::control::SessionControl;
use tumen_core::partitions::session::erasure::{Erase, Erased};
use tumen_core::time::MonotonicTime;

use crate::calls::delivery::{AttemptOutcome, Delivery, PendingReply};
use crate::calls::state_machine::{ChangeBuffer, DurableLog, StateMachine};
use crate::codec;
use crate::opaque::Opaque;
use crate::replication::capacity_guard::CapacityGuard;
use crate::replication::driver::Driver;
use crate::replication::leadership::state::FrozenState;
use crate::replication::local_node::LocalNode;
use crate::replication::perform::Perform;
use crate::replication::replica::{
    Handled, LocalReplica, NewKeys, PrimaryState, ReplicaActions, plan_erasure,
};
use crate::replication::replica_table::ReplicaTable;
use crate::replication::store::storage::ReplicaStorage;
use crate::supervision::Failure;

/// Number of replies that a purge erases under one lock of the replica.
const ERASED_AT_ONCE: usize = 4096;

/// Access of a worker to its partition's log, under one fence.
#[derive(Clone)]
pub struct WorkerLog {
    services: Arc<Opaque<LogServices>>,
    replica: Arc<LocalReplica>,
    fence: Fence,
    /// Index of the worker's kind in this program.
    kind: KindIndex,
    /// Id of that kind in log entries.
    id: KindId,
    current_request: Arc<Mutex<CurrentRequest>>,
    /// True if the worker has written more than a node with little capacity allows.
    must_wait: Arc<AtomicBool>,
}

/// The parts that all [`WorkerLog`]s use. They share one pointer, so that a log is cheap to clone.
pub(in crate::replication) struct LogServices {
    local: Arc<LocalNode>,
    replicas: Arc<ReplicaTable>,
    capacity: Arc<CapacityGuard>,
    storage: Arc<ReplicaStorage>,
    driver: Arc<Driver>,
}

impl LogServices {
    pub(in crate::replication) fn new(
        local: &Arc<LocalNode>,
        replicas: &Arc<ReplicaTable>,
        capacity: &Arc<CapacityGuard>,
        storage: &Arc<ReplicaStorage>,
        driver: &Arc<Driver>,
    ) -> Self {
        Self {
            local: Arc::clone(local),
            replicas: Arc::clone(replicas),
            capacity: Arc::clone(capacity),
            storage: Arc::clone(storage),
            driver: Arc::clone(driver),
        }
    }
}

/// The request that is being handled.
#[derive(Clone, Copy, Default)]
struct CurrentRequest {
    identity: Option<RequestIdentity>,
    /// True if the log has some of its changes.
    has_logged_steps: bool,
}

/// A request whose handler is running. If it is dropped, the handler will never return.
#[derive(Debug)]
pub struct RunningRequest<'a> {
    log: &'a WorkerLog,
    /// Identity that the session state machine regards as running.
    identity: Option<RequestIdentity>,
}

impl WorkerLog {
    /// Returns whether a partition may grow, as far as this node knows.
    pub fn has_capacity_in(&self, partition: PartitionId) -> bool {
        self.services.capacity.write_gate().check_capacity(partition).is_ok()
    }

    pub(super) fn new(
        services: Arc<Opaque<LogServices>>,
        replica: Arc<LocalReplica>,
        fence: Fence,
        kind: KindIndex,
        id: KindId,
    ) -> Self {
        Self {
            services,
            replica,
            fence,
            kind,
            id,
            current_request: Arc::default(),
            must_wait: Arc::default(),
        }
    }

    /// Returns the worker's state at the end of the log.
    pub async fn state_machine(&self) -> Result<Box<dyn StateMachine>, CallError> {
        self.replica.fork_state_machine(&self.fence, self.kind).await
    }

    /// Returns the reason if this program can't read the replica.
    pub(crate) fn check_readable(&self) -> Result<(), Failure> {
        self.replica.unreadable().map_or(Ok(()), |reason| Err(Failure::of(reason)))
    }

    /// This node's knowledge of the cluster's kinds.
    pub(crate) fn cluster_kinds(&self) -> &crate::calls::ClusterKinds {
        self.services.replicas.kinds().cluster_kinds()
    }

    /// The first epoch after the partition's last accepted loss. Zero if it has had none.
    pub fn last_loss(&self) -> Epoch {
        let snapshot = self.services.local.newest_snapshot();
        snapshot.map_or(Epoch::ZERO, |snapshot| {
            AcceptedLosses::recorded_in(&snapshot).last_of(self.fence.partition)
        })
    }

    /// Creates a buffer whose changes go to this log.
    pub fn change_buffer(&self) -> ChangeBuffer {
        ChangeBuffer::new(self.kind(), Arc::new(self.clone()))
    }

    /// Decides whether to run the handler of a request. `now` may be slightly old.
    ///
    /// # Errors
    /// The response to send without running the handler.
    pub fn begin_request(
        &self,
        now: MonotonicTime,
        mut delivery: Option<&mut Delivery>,
    ) -> Result<RunningRequest<'_>, AttemptOutcome> {
        self.lock(now).begin_request(delivery.as_deref_mut())?;
        let identity = delivery.and_then(|delivery| delivery.identity);
        self.set_current_request(CurrentRequest { identity, has_logged_steps: false });
        Ok(RunningRequest { log: self, identity })
    }

    /// Returns whether the worker has to call [`Self::wait_for_credit`] before it continues.
    #[inline]
    pub fn must_wait(&self) -> bool {
        self.must_wait.load(Ordering::Relaxed)
    }

    /// Sends what was logged, and waits until nodes with little capacity allow further writes.
    pub async fn wait_for_credit(&self) {
        self.must_wait.store(false, Ordering::Relaxed);
        self.flush();
        self.services.capacity.write_gate().wait_for_credit().await;
    }

    #[inline]
    fn charge(&self, changes: &Changes) {
        if self.services.capacity.write_gate().charge(self.fence.partition, changes.bytes_len()) {
            self.must_wait.store(true, Ordering::Relaxed);
        }
    }

    /// Id of the worker's kind in log entries.
    pub fn kind(&self) -> KindId {
        self.id.clone()
    }

    /// Locks the log for a worker that runs several handlers at a time.
    pub fn lock(&self, now: MonotonicTime) -> LockedLog<'_> {
        LockedLog { log: self, primary: self.replica.lock_primary(), now }
    }

    /// Responds to read-only requests, once the entries that they have seen are committed. The caller must call
    /// [`Self::flush`] afterwards.
    pub fn finish_reads(&self, reads: Vec<PendingReply>) {
        if reads.is_empty() {
            return;
        }
        match PrimaryState::serving(self.replica.lock_primary().as_deref_mut(), &self.fence) {
            Ok(primary) => reads.into_iter().for_each(|read| primary.finish_read(self.kind, read)),
            Err(err) => reads.into_iter().for_each(|read| read.delivery.reply(Err(err.clone()))),
        }
    }

    /// Returns the position of values that were just read, if they may leave now: they are committed and in the journal, and
    /// the lease is still valid. Otherwise they need [`Self::finish_reads`].
    pub fn confirm_reads(&self) -> Option<LogPosition> {
        let end = PrimaryState::serving(self.replica.lock_primary().as_deref_mut(), &self.fence)
            .ok()?
            .committed_end(self.kind)?;
        // The replica is unlocked by now, because writing the journal locks it.
        (self.services.storage.write_journal(std::slice::from_ref(&self.replica))
            && self.services.local.may_reply(self.replica.partition))
        .then_some(end)
    }

    /// Returns whether a write quorum has everything that is committed, so that no failover undoes it in any mode.
    pub fn has_quorum_for_commits(&self) -> bool {
        self.replica.lock_primary().is_some_and(|primary| primary.has_quorum_for_commits())
    }

    /// Returns the end of the log, and a channel that receives when a write quorum has it, in every mode. `None`: the end is
    /// still `awaited`.
    pub fn wait_for_quorum(
        &self,
        awaited: Option<u64>,
    ) -> Result<Option<(u64, oneshot::Receiver<()>)>, CallError> {
        self.with_serving(|primary, _, _| Ok(primary?.wait_for_quorum(awaited)))
    }

    /// Runs `act` under the replica's lock, and performs the resulting actions afterwards.
    fn with_serving<T>(
        &self,
        act: impl FnOnce(Result<&mut PrimaryState, CallError>, &mut Vec<Action<Bytes>>, &mut ReplicaActions) -> T,
    ) -> T {
        let mut out = ReplicaActions::default();
        let result = self.replica.with_primary(&mut out, |primary, actions, out| {
            act(PrimaryState::serving(primary, &self.fence), actions, out)
        });
        self.services.driver.perform(&self.replica, out);
        result
    }

    fn set_current_request(&self, request: CurrentRequest) -> CurrentRequest {
        let mut current = self.current_request.lock();
        std::mem::replace(&mut *current, request)
    }

    /// Sends the entries that requests logged since the last call, and the replies that don't wait for other replicas.
    /// Callers do this after a batch of requests, so that their entries travel together.
    pub fn flush(&self) {
        let mut out = ReplicaActions::default();
        let now = self.services.local.now();
        self.replica.with_primary(&mut out, |primary, actions, out| {
            if let Some(primary) = primary {
                primary.flush(now, &self.fence, actions, out);
            }
        });
        self.services.driver.perform(&self.replica, out);
    }

    /// As [`Self::flush`]. If replies wait only for the journal, the workers that are ready at the same time share one write.
    /// Among many partitions a batch has about one call, so each call would otherwise need a write of its own.
    pub(crate) async fn flush_together(&self) {
        let storage = &self.services.storage;
        let waits_only_for_journal =
            || self.replica.lock_primary().is_some_and(|primary| primary.waits_only_for_journal(self.kind));
        if storage.disk().is_some() && waits_only_for_journal() {
            storage.write_journal_together(&self.replica).await;
        }
        self.flush();
    }

    /// Logs changes that were made outside any request.
    ///
    /// # Errors
    /// Nothing was logged. The worker's state is ahead of the log, so the worker must restart.
    pub fn append_changes(&self, changes: Changes) -> Result<LogPosition, CallError> {
        self.append(LogEntry::Changes(changes))
    }

    fn append(&self, entry: LogEntry) -> Result<LogPosition, CallError> {
        let now = self.services.local.now();
        self.with_serving(|primary, actions, _| primary?.append_entry(now, &self.fence, entry, actions))
    }

    /// Logs the mark of the restore with this id, unless the log has it. Returns whether a write quorum has the mark and the
    /// entries up to `sequence`.
    pub(crate) fn confirm_restore(
        &self,
        id: Option<ConfigVersion>,
        sequence: u64,
    ) -> Result<bool, CallError> {
        let now = self.services.local.now();
        self.with_serving(|primary, actions, _| {
            primary?.confirm_restore(now, &self.fence, id, sequence, actions)
        })
    }

    /// Begins a consistent snapshot at the end of the log. No later entry commits until the log is resumed.
    pub(crate) fn begin_consistent_snapshot(&self) -> Result<OpenConsistentSnapshot, CallError> {
        let now = self.services.local.now();
        let (end, key_time) =
            self.drive(|out| self.replica.begin_consistent_snapshot(now, &self.fence, out))?;
        Ok(OpenConsistentSnapshot { log: self.clone(), end, key_time })
    }

    fn drive<T>(&self, act: impl FnOnce(&mut ReplicaActions) -> T) -> T {
        self.services.driver.drive(&self.replica, act)
    }

    /// Carries out a command for idempotency keys, and responds to it like a write.
    pub(crate) fn change_keys(&self, order: &KeyOrder, delivery: Delivery) {
        let now = self.services.local.now();
        let reply = self.lock(now).serving().and_then(|primary| primary.change_keys(now, &self.fence, order));
        self.finish_reads(vec![PendingReply { delivery, reply }]);
        self.flush();
    }

    /// Erases stored replies. It may take long, and must run on a blocking thread.
    pub(crate) fn erase_replies(&self, request: Erase) -> Result<Erased, CallError> {
        // Only the committed rows are searched.
        let (table, applied) = self.replica.table_with_position();
        if applied < request.through {
            return Err(CallError::NotReady);
        }
        let (planned, kept) = plan_erasure(&table, request);

        let mut end = LogPosition::ZERO;
        // The sessions need a round even if no row changes.
        for rows in planned.chunks(ERASED_AT_ONCE).chain([&planned[..0]]) {
            let erased =
                self.with_serving(|primary, _, _| primary?.erase_replies(&self.fence, rows, request.through));
            self.flush();
            end = erased?;
        }

        let in_sessions = self.replica.lock_primary().map_or(0, |primary| primary.keys_in_sessions());
        let messages: usize = [MessageLocation::DELAYED, MessageLocation::DEAD]
            .map(|location| table.read().message_count(location))
            .iter()
            .sum();
        Ok(Erased { end, kept_replies: kept + in_sessions as u64, kept_messages: messages as u64 })
    }

    /// Handles a client's message about its session.
    pub fn handle_session_request(&self, mut delivery: Delivery) {
        let Ok(request) = codec::decode_body::<SessionControl>(&delivery.take_body()) else {
            let reason = "the session request is malformed";
            return delivery.reply(Err(CallError::Rejected(reason.into())));
        };

        let now = self.services.local.now();
        let mut out = ReplicaActions::default();
        match request {
            SessionControl::Open { nonce } => {
                let encode = |position| {
                    let mut bytes = BytesMut::new();
                    let id = SessionId(position);
                    codec::encode_body_into(&id, &mut bytes).expect("a number is small and encodable");
                    Ok(bytes.freeze())
                };
                self.replica.with_primary(&mut out, |primary, actions, _| {
                    match PrimaryState::serving(primary, &self.fence) {
                        Ok(primary) => {
                            primary.open_session(now, &self.fence, nonce, delivery, encode, actions);
                        }
                        Err(reason) => delivery.reply(Err(reason)),
                    }
                });
            }
            SessionControl::Acknowledge { session, lowest } => {
                if let Ok(primary) = self.lock(now).serving() {
                    primary.acknowledge(now, session, lowest);
                }
                delivery.reply(Ok(Bytes::new()));
            }
            SessionControl::End { session } => {
                self.replica.with_primary(&mut out, |primary, actions, _| {
                    if let Ok(primary) = PrimaryState::serving(primary, &self.fence) {
                        primary.end_session(now, &self.fence, session, actions);
                    }
                });
                delivery.reply(Ok(Bytes::new()));
            }
        }

        self.services.driver.perform(&self.replica, out);
    }
}

/// A consistent snapshot whose copy is not taken yet. The replica continues when this is dropped.
pub(crate) struct OpenConsistentSnapshot {
    log: WorkerLog,
    end: LogPosition,
    /// The time on the idempotency keys' clock at the snapshot.
    pub(crate) key_time: u64,
}

impl OpenConsistentSnapshot {
    /// Lets the log commit again. Returns whether it was paused until now.
    pub(crate) fn end_hold(&self) -> bool {
        let WorkerLog { services, replica, fence, .. } = &self.log;
        self.log.drive(|out| replica.resume_commits(services.local.now(), fence, out))
    }

    /// Waits until a write quorum has the snapshot's position, so that no failover can undo what a backup contains.
    /// Returns `false` if the epoch is over.
    pub(crate) async fn wait_for_quorum(&self) -> bool {
        let Ok(Some((_, reached))) = self.log.wait_for_quorum(None) else { return false };
        reached.await.is_ok()
    }

    /// Copies the state after that wait. It may take long, and must run on a blocking thread.
    pub(crate) fn copy(&self) -> Option<FrozenState> {
        self.log.replica.copy_at(self.end)
    }
}

impl Drop for OpenConsistentSnapshot {
    fn drop(&mut self) {
        self.end_hold();
        self.log.drive(|out| self.log.replica.end_consistent_snapshot(out));
    }
}

/// A log that is locked for the requests of one batch. They log no steps. No handler may run meanwhile, and the caller must call
/// [`WorkerLog::flush`] afterwards.
pub struct LockedLog<'a> {
    log: &'a WorkerLog,
    /// `None`: the replica is no longer primary.
    primary: Option<MappedMutexGuard<'a, PrimaryState>>,
    now: MonotonicTime,
}

impl LockedLog<'_> {
    /// See [`WorkerLog::begin_request`]. Complete the request with [`Self::finish`] or [`Self::abandon`].
    pub fn begin(&mut self, delivery: &mut Delivery) -> Result<(), AttemptOutcome> {
        self.begin_request(Some(delivery))
    }

    fn serving(&mut self) -> Result<&mut PrimaryState, CallError> {
        PrimaryState::serving(self.primary.as_deref_mut(), &self.log.fence)
    }

    fn begin_request(&mut self, delivery: Option<&mut Delivery>) -> Result<(), AttemptOutcome> {
        let now = self.now;
        self.serving().map_err(|err| AttemptOutcome::Reply(Err(err)))?.begin_request(now, delivery)
    }

    #[inline]
    fn finish_request(&mut self, mut handled: Handled) -> Result<(), Box<(Delivery, CallError)>> {
        // Mark the error before it is stored, because a retry gets the stored error.
        if let Err(error) = &mut handled.reply {
            handled.delivery.add_changes_to(error);
        }

        let Self { log, now, .. } = *self;
        match self.serving() {
            Ok(primary) => primary.finish_request(now, &log.fence, log.kind, handled),
            Err(err) => Err(Box::new((handled.delivery, err))),
        }
    }

    /// Logs changes, together with the reply to the request that caused them.
    ///
    /// # Errors
    /// Nothing was logged, and the request was answered with this error.
    pub fn finish(&mut self, response: Option<PendingReply>, changes: Changes) -> Result<(), CallError> {
        let Self { log, now, .. } = *self;
        log.charge(&changes);

        let Some(PendingReply { delivery, reply }) = response else {
            return if changes.is_empty() {
                Ok(())
            } else {
                self.serving()?.append(now, &log.fence, LogEntry::Changes(changes)).map(drop)
            };
        };

        let finished = self.finish_request(Handled { delivery, changes, reply, has_logged_steps: false });
        finished.map_err(|rejected| {
            let (delivery, reason) = *rejected;
            self.abandon(&delivery);
            delivery.reply(Err(reason.clone()));
            reason
        })
    }

    /// Logs changes, and replaces idempotency keys in the same entry.
    pub fn append_with_keys(&mut self, changes: Changes, keys: NewKeys<'_>) -> Result<(), CallError> {
        let Self { log, now, .. } = *self;
        log.charge(&changes);
        self.serving()?.append_with_keys(now, &log.fence, changes, keys)
    }

    /// Deletes the idempotency keys of these owners.
    pub fn forget_keys(&mut self, owners: Vec<u64>) -> Result<(), CallError> {
        let Self { log, now, .. } = *self;
        self.serving()?.change_keys(now, &log.fence, &KeyOrder::Forget(owners)).map(drop)
    }

    /// The position of the next entry. Meaningless if the log rejects entries.
    pub fn next_position(&mut self) -> LogPosition {
        let end = self.serving().map_or(0, |primary| primary.log_end());
        LogPosition::new(self.log.fence.epoch, end + 1)
    }

    /// Returns an epoch such that no primary between it and the current epoch has logged data.
    pub fn previous_epoch(&mut self) -> Result<Epoch, CallError> {
        self.serving()?.previous_epoch().ok_or(CallError::NotReady)
    }

    /// Number of entries that no write quorum has.
    pub fn lag(&mut self) -> u64 {
        self.serving().map_or(0, |primary| primary.lag())
    }

    /// Id of the worker's kind in log entries.
    pub fn kind(&self) -> KindId {
        self.log.kind()
    }

    /// Abandons a request whose handler will never return.
    pub fn abandon(&mut self, delivery: &Delivery) {
        if let (Some(primary), Some(identity)) = (&mut self.primary, &delivery.identity) {
            primary.abandon_request(&self.log.fence, identity);
        }
    }
}

impl RunningRequest<'_> {
    /// The handler has returned. Its reply leaves once the entries on which it depends are committed. The caller must
    /// call [`WorkerLog::flush`] afterwards.
    ///
    /// # Errors
    /// Nothing was logged, and the delivery was answered. If there were changes, the worker's state is ahead of the
    /// log, so the worker must restart.
    pub fn finish(self, delivery: Delivery, changes: Changes, reply: Reply) -> Result<(), CallError> {
        let now = self.log.services.local.now();
        self.finish_at(now, delivery, changes, reply)
    }

    /// As [`Self::finish`], for a caller that has read the clock.
    #[inline]
    pub(crate) fn finish_at(
        mut self,
        now: MonotonicTime,
        delivery: Delivery,
        changes: Changes,
        reply: Reply,
    ) -> Result<(), CallError> {
        let log = self.log;
        log.charge(&changes);

        let has_logged_steps = log.current_request.lock().has_logged_steps;
        let reply = if has_logged_steps || !changes.is_empty() { mark_changed(reply) } else { reply };
        let result = log.lock(now).finish_request(Handled { delivery, changes, reply, has_logged_steps });
        if result.is_ok() {
            self.identity = None;
        }

        result.map_err(|rejected| {
            let (delivery, reason) = *rejected;
            // The log keeps the earlier steps, so the error must not say that nothing changed (C4).
            let error =
                if has_logged_steps { CallError::Timeout { maybe_applied: true } } else { reason.clone() };
            delivery.reply(Err(error));
            reason
        })
    }
}

impl Drop for RunningRequest<'_> {
    fn drop(&mut self) {
        self.log.set_current_request(CurrentRequest::default());
        if let Some(identity) = &self.identity
            && let Some(mut primary) = self.log.replica.lock_primary()
        {
            primary.abandon_request(&self.log.fence, identity);
        }
    }
}

/// Marks a handler's error to show that the handler has changed something.
fn mark_changed(reply: Reply) -> Reply {
    reply.map_err(|failure| match failure {
        failure if failure.maybe_changed() && !matches!(failure, CallError::Rejected(_)) => failure,
        CallError::Rejected(mut failure) if failure.rejection().is_some() => {
            failure.text = format!("it failed after it had changed something: {}", failure.reason());
            failure.cause = Cause::Plain;
            CallError::WorkerFailed(failure)
        }
        failure => {
            CallError::WorkerFailed(format!("it failed after it had changed something: {failure}").into())
        }
    })
}

impl DurableLog for WorkerLog {
    fn make_durable(&self, changes: Changes) -> BoxFuture<'_, Result<(), CallError>> {
        Box::pin(async move {
            if !changes.is_empty() {
                self.charge(&changes);
                let identity = self.current_request.lock().identity;
                self.append(match identity {
                    Some(identity) => LogEntry::Step { identity, changes },
                    None => LogEntry::Changes(changes),
                })?;
                self.current_request.lock().has_logged_steps = true;
            }

            let (done, committed) = oneshot::channel();
            self.with_serving(|primary, _, out| {
                if let Ok(primary) = primary {
                    primary.notify_when_durable(self.kind, done, out);
                }
            });

            let unknown = CallError::Fenced { changed: true };
            committed.await.map_err(|_| unknown.clone())?;
            // Check the lease after the wait, because it may have expired during the wait (L10).
            if self.services.local.lease_guard.is_open() { Ok(()) } else { Err(unknown) }
        })
    }

    fn check_capacity(&self) -> Result<(), CallError> {
        self.services.capacity.write_gate().check_capacity(self.fence.partition)
    }

    fn number_floor(&self) -> u64 {
        self.services.local.lease_guard.restore_pause().number_floor()
    }
}

impl std::fmt::Debug for WorkerLog {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("WorkerLog")
            .field("fence", &self.fence)
            .field("kind", &self.kind)
            .finish_non_exhaustive()
    }
}
