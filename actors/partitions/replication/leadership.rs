//! This node's work as primary: it opens partitions, logs the changes of their workers, asks the leader to change which
//! replicas count, and releases the epochs that another node continues.
//!
//! ```text
//!  snapshot ─▶ become_primary ─▶ sealed, newest log fetched ─▶ open ─▶ WorkerLog ─▶ release
//!                                    └ too few members are reachable ─▶ lost: reported until a member returns
//!                     │ accepted by an operator: the epoch is released, and the survivors are reported
//!                     ▼
//!  next epoch, the survivors count ─▶ a replica with more entries becomes primary ─▶ it is discarded: new store id
//! ```

pub(super) mod in_sync_updates;
pub(super) mod kinds;
pub(super) mod local_replica;
pub(super) mod state;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::future::BoxFuture;
use tokio::sync::oneshot;
use tumen_core::cluster::control::InSyncUpdate;
use tumen_core::cluster::health::Told;
use tumen_core::cluster::member::{Member, Status};
use tumen_core::cluster::snapshot::{Assignment, Snapshot};
use tumen_core::encoding::Encoding;
use tumen_core::entities::EntityRecord;
use tumen_core::ids::{ConfigVersion, Epoch, GroupId, Kind, NodeName, PartitionId};
use tumen_core::partitions::entry::{Changes, Entry, KindId, KindIndex};
use tumen_core::partitions::fence::Fence;
use tumen_core::partitions::identity::{LogPosition, RequestIdentity, SessionId};
use tumen_core::partitions::replica_set::Record;
use tumen_core::partitions::replication::{LossNotAccepted, Phase, Report, SealProgress, State};
use tumen_core::partitions::request::{CallError, Reply};
use tumen_core::partitions::session::control::SessionControl;
use tumen_core::time::Moment;

use self::local_replica::{LocalReplica, LockedPrimary, ReplicaActions};
use super::shared::{InSyncUpdateSender, Replication};
use crate::codec;
use crate::partitions::delivery::{AttemptOutcome, Delivery};
use crate::partitions::state_machine::{ChangeBuffer, DurableLog, StateMachine};

/// Maximum time for which a released partition waits until other replicas have its log. After it the epoch is released
/// anyway.
const RELEASE_WITHIN: Duration = Duration::from_millis(1500);
/// Maximum wait for the leader's answer.
const UPDATES_WITHIN: Duration = Duration::from_secs(5);

impl Replication {
    /// This boot becomes primary of a partition, as this snapshot says.
    pub fn become_primary(&self, snapshot: &Snapshot, fence: Fence) {
        let has_log = self.has_log(snapshot, fence.partition);
        let Some(assignment) = snapshot.assignment(fence.partition).filter(|_| has_log) else { return };
        let replica = self.shared.replicas.get_or_create(fence.partition);
        let (wanted, gone) = self.wanted_and_unavailable(snapshot, assignment);
        let mut out = ReplicaActions::default();
        let mode = snapshot.group(fence.partition.group).map(|group| group.spec.mode).unwrap_or_default();
        replica.become_primary(self.now(), (fence, mode), assignment.record(), wanted, gone, &mut out);
        replica.handle_leaving(self.now(), &self.departures().leaving(snapshot), &mut out);
        replica.handle_replication(self.now(), snapshot, &mut out);
        self.perform(&replica, out);
    }

    /// Returns whether a partition has a log under this snapshot. That doesn't depend on the kinds of this program.
    pub fn has_log(&self, snapshot: &Snapshot, partition: PartitionId) -> bool {
        snapshot.has_log(partition, self.cluster_kinds().numbering().as_ref())
    }

    /// The replicated kinds that must not run in the users' partitions under this snapshot, each with the reason.
    pub fn held_kinds(&self, snapshot: &Snapshot) -> BTreeMap<Kind, &'static str> {
        let kinds = self.shared.replicas.kinds().of(GroupId::Users);
        let numbering = kinds.numbering();
        let obstacle = |kind: &kinds::ReplicatedKind| match &numbering {
            Some(numbering) => snapshot.kind_obstacle(numbering, &kind.name, kind.mode),
            None => {
                Some("its node cannot tell the kinds in the cluster's data apart, see `GET /ready` there")
            }
        };
        kinds.iter().filter_map(|kind| Some((kind.name.clone(), obstacle(kind)?))).collect()
    }

    /// Waits until the partition is open under this fence.
    ///
    /// # Errors
    /// The epoch was released, or there is a newer primary.
    pub async fn open_worker_log(&self, fence: Fence, kind: KindIndex) -> Result<WorkerLog, CallError> {
        let replica = self.replica(fence.partition).ok_or(CallError::NotReady)?;
        let mut status = replica.primary_status();
        let reached = *status
            .wait_for(|status| {
                status.fence != Some(fence) || status.phase.is_none_or(|phase| phase >= Phase::Serving)
            })
            .await
            .map_err(|_| CallError::NotReady)?;
        let is_open = reached.fence == Some(fence) && reached.phase == Some(Phase::Serving);
        if !is_open {
            return Err(CallError::Fenced { changed: false });
        }
        let id =
            self.shared.replicas.kinds().of(fence.partition.group).id_of(kind).ok_or(CallError::NotReady)?;
        // Without this version the node may not know that the log has a part of a restore.
        self.shared.lease_guard.restore_pause().wait_for_version(replica.restore_mark(&fence)?).await;
        Ok(WorkerLog {
            replication: self.clone(),
            replica,
            fence,
            kind,
            id,
            current_request: Arc::default(),
            must_wait: Arc::default(),
        })
    }

    /// Sends the requested changes of the in-sync replicas of all partitions to the leader.
    pub(super) async fn run_in_sync_updates(&self, update_sender: InSyncUpdateSender) {
        loop {
            let updates = self.shared.in_sync_updates.next_batch().await;
            if updates.is_empty() {
                continue;
            }
            for InSyncUpdate { partition, epoch, change, .. } in &updates {
                tracing::debug!(%partition, %epoch, ?change, "requesting a change of the replica set");
            }
            let records = update_sender(updates, UPDATES_WITHIN).await;
            let now = self.now();
            for (partition, record) in records {
                let Record { epoch, revision, members, .. } = &record;
                tracing::debug!(%partition, %epoch, %revision, ?members, "replica set committed");
                let Some(replica) = self.replica(partition) else { continue };
                let mut out = ReplicaActions::default();
                replica.handle_record(now, record, &mut out);
                self.perform(&replica, out);
            }
        }
    }

    /// Cancels the opening of a partition whose epoch must be released.
    pub fn stop_opening(&self, partition: PartitionId, epoch: Epoch) {
        let Some(replica) = self.replica(partition).filter(|_| self.has_replicated_kinds()) else { return };
        let status = *replica.primary_status().borrow();
        if let Some(fence) = status.fence.filter(|fence| fence.epoch == epoch)
            && status.phase.is_some_and(|phase| phase < Phase::Serving)
        {
            let mut out = ReplicaActions::default();
            replica.begin_release(self.now(), &fence, &mut out);
            self.perform(&replica, out);
        }
    }

    /// Releases a partition. It accepts no further changes, and waits up to 1.5 s until all earlier ones
    /// are committed.
    pub async fn release(&self, partition: PartitionId, epoch: Epoch) {
        let Some(replica) = self.replica(partition).filter(|_| self.has_replicated_kinds()) else { return };
        let mut status = replica.primary_status();
        let Some(fence) = status.borrow().fence.filter(|fence| fence.epoch == epoch) else { return };
        let mut out = ReplicaActions::default();
        replica.begin_release(self.now(), &fence, &mut out);
        self.perform(&replica, out);
        let released = status.wait_for(|status| {
            status.fence != Some(fence) || status.phase.is_none_or(|phase| phase >= Phase::Released)
        });
        let _ = tokio::time::timeout(RELEASE_WITHIN, released).await;
        // The next primary may depend on the entries of this replica.
        self.write_journal([&replica]);
        let mut out = ReplicaActions::default();
        replica.step_down(&fence, &mut out);
        self.perform(&replica, out);
    }

    /// Repeats a release that the manager may have missed, for example because it failed just then.
    pub(super) fn repeat_release(&self, replica: &LocalReplica) {
        let status = *replica.primary_status().borrow();
        if let (Some(fence), Some(Phase::Released)) = (status.fence, status.phase) {
            self.release_epoch(replica.partition, fence.epoch);
        }
    }

    /// Lost partitions among those that this node should serve by this snapshot, each with its epoch, sorted.
    pub fn lost_partitions(&self, snapshot: &Snapshot) -> Vec<(PartitionId, Epoch)> {
        let is_sealing =
            |replica: &Arc<LocalReplica>| replica.primary_status().borrow().phase == Some(Phase::Sealing);
        let lost_epoch = |replica: Arc<LocalReplica>| {
            let report = replica.report(alive_nodes(snapshot))?;
            (report.state == State::Lost).then_some((replica.partition, report.record.epoch))
        };
        self.replicas().into_iter().filter(is_sealing).filter_map(lost_epoch).collect()
    }

    /// Replicas on this node that this program can't read, with kind, field and reason.
    pub fn unreadable(&self) -> BTreeMap<PartitionId, String> {
        let problem = self.cluster_kinds().problem().map(|why| why.to_string());
        let unreadable = |replica: Arc<LocalReplica>| {
            let problem = problem.clone().filter(|_| replica.partition.group == GroupId::Users);
            Some((replica.partition, problem.or_else(|| replica.unreadable())?))
        };
        self.replicas().into_iter().filter_map(unreadable).collect()
    }

    /// Partitions that this node leads and that have no room for another idempotency key, sorted.
    pub fn partitions_with_full_keys(&self) -> Vec<PartitionId> {
        self.replicas()
            .into_iter()
            .filter(|replica| replica.are_keys_full())
            .map(|replica| replica.partition)
            .collect()
    }

    /// Health reports of this node's primaries about their partitions, by this snapshot.
    pub fn health_reports(&self, snapshot: &Snapshot) -> BTreeMap<PartitionId, Told> {
        let unreadable = self.unreadable();
        let report = |replica: Arc<LocalReplica>| {
            let told = Told::of(&replica.report(alive_nodes(snapshot))?);
            let is_unserved = told.state != State::Lost && unreadable.contains_key(&replica.partition);
            Some((replica.partition, if is_unserved { told.unserved() } else { told }))
        };
        self.replicas().into_iter().filter_map(report).collect()
    }

    /// Report about a partition, if this node is its primary.
    pub fn report(&self, snapshot: &Snapshot, partition: PartitionId) -> Option<Report> {
        self.replica(partition)?.report(alive_nodes(snapshot))
    }

    /// An operator accepts the loss of a partition: releases its epoch and returns the surviving replicas.
    ///
    /// # Errors
    /// The partition isn't lost, or this node doesn't lead it under this epoch. Nothing changed.
    pub fn accept_loss(
        &self,
        snapshot: &Snapshot,
        partition: PartitionId,
        epoch: Epoch,
    ) -> Result<SealProgress, LossNotAccepted> {
        let replica = self.replica(partition).ok_or(LossNotAccepted::NotSealing)?;
        let mut out = ReplicaActions::default();
        let result = replica.accept_loss(epoch, alive_nodes(snapshot), &mut out);
        self.perform(&replica, out);
        let survivors = result?;
        tracing::warn!(
            %partition, %epoch, standing = ?survivors,
            "loss of a partition accepted, it continues with the remaining replicas"
        );
        self.release_epoch(partition, epoch);
        Ok(survivors)
    }
}

/// Nodes that should have a replica by this snapshot, and nodes that are gone, so that writes continue without them.
/// The second list has all lost nodes, also those whose replica doesn't count. Otherwise the primary would add a
/// dropped replica again, because the last message from it says that it is complete.
pub(super) fn wanted_and_gone(
    snapshot: &Snapshot,
    assignment: &Assignment,
) -> (Vec<NodeName>, Vec<NodeName>) {
    let wanted = assignment.copies.iter().map(|at| snapshot.members[*at as usize].name().clone()).collect();
    let lost = snapshot.members.iter().filter(|member| member.status == Status::Lost);
    let lost = lost.map(|member| member.name().clone());
    let former_members = assignment.members.iter().map(|replica| replica.node.clone());
    let former_members = former_members.filter(|node| snapshot.member(node.as_str()).is_none());
    (wanted, lost.chain(former_members).collect())
}

/// Returns the nodes that may answer, by the committed snapshot: those that still have a lease.
fn alive_nodes(snapshot: &Snapshot) -> impl Fn(&NodeName) -> bool {
    move |node: &NodeName| {
        snapshot.member(node.as_str()).is_some_and(|member: &Member| member.status.may_serve())
    }
}

/// Access of a worker to its partition's log, under one fence.
#[derive(Clone)]
pub struct WorkerLog {
    replication: Replication,
    replica: Arc<LocalReplica>,
    fence: Fence,
    /// Index of the worker's kind in this program.
    kind: KindIndex,
    /// Id of that kind in log entries.
    id: KindId,
    current_request: Arc<Mutex<CurrentRequest>>,
    /// True if the worker has written more than a node with little room allows.
    must_wait: Arc<AtomicBool>,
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
    /// Returns the worker's state at the end of the log.
    pub fn state_machine(&self) -> Result<Box<dyn StateMachine>, CallError> {
        self.replica.fork_state_machine(&self.fence, self.kind)
    }

    /// Journal for the worker's changes.
    pub fn change_buffer(&self) -> ChangeBuffer {
        ChangeBuffer::new(self.kind(), Arc::new(self.clone()))
    }

    /// Decides whether to run the handler of a request. `now` may be slightly old.
    ///
    /// # Errors
    /// The answer to send without running the handler.
    pub fn begin_request(
        &self,
        now: Moment,
        mut delivery: Option<&mut Delivery>,
    ) -> Result<RunningRequest<'_>, AttemptOutcome> {
        self.replica.lock_primary().begin_request(now, &self.fence, delivery.as_deref_mut())?;
        let identity = delivery.and_then(|delivery| delivery.identity);
        self.set_current_request(CurrentRequest { identity, has_logged_steps: false });
        Ok(RunningRequest { log: self, identity })
    }

    /// Returns whether the worker has to call [`Self::wait_for_credit`] before it continues.
    #[inline]
    pub(crate) fn must_wait(&self) -> bool {
        self.must_wait.load(Ordering::Relaxed)
    }

    /// Sends what was logged, and waits until nodes with little room allow further writes.
    pub(crate) async fn wait_for_credit(&self) {
        self.must_wait.store(false, Ordering::Relaxed);
        self.flush();
        self.replication.write_gate().wait_for_credit().await;
    }

    #[inline]
    fn charge(&self, changes: &Changes) {
        if self.replication.write_gate().charge(self.fence.partition, changes.bytes_len()) {
            self.must_wait.store(true, Ordering::Relaxed);
        }
    }

    /// Id of the worker's kind in log entries.
    pub(crate) fn kind(&self) -> KindId {
        self.id.clone()
    }

    /// Locks the log for a worker that runs several handlers at a time.
    pub(crate) fn lock(&self, now: Moment) -> LockedLog<'_> {
        LockedLog { log: self, primary: self.replica.lock_primary(), now }
    }

    /// Answers requests that only read, once the entries that they saw are committed. The caller must call [`Self::flush`]
    /// afterwards.
    pub(crate) fn finish_reads(&self, reads: Vec<(Delivery, Reply)>) {
        if !reads.is_empty() {
            self.replica.finish_reads((&self.fence, self.kind), reads);
        }
    }

    /// Returns the position of values that were just read, if they may leave now: they are committed and in the journal, and
    /// the lease is still valid. Otherwise they need [`Self::finish_reads`].
    pub(crate) fn confirm_reads(&self) -> Option<LogPosition> {
        let end = self.replica.committed_end(&self.fence, self.kind)?;
        (self.replication.write_journal([&self.replica]) && self.replication.may_reply(&self.replica))
            .then_some(end)
    }

    /// Returns the end of the log, and a channel that receives when a write quorum has it, in every mode. `None`: the end is
    /// still `awaited`.
    pub(crate) fn wait_for_quorum(
        &self,
        awaited: Option<u64>,
    ) -> Result<Option<(u64, oneshot::Receiver<()>)>, CallError> {
        let mut out = ReplicaActions::default();
        let wait = self.replica.wait_for_quorum(&self.fence, awaited, &mut out);
        self.replication.perform(&self.replica, out);
        wait
    }

    fn set_current_request(&self, request: CurrentRequest) -> CurrentRequest {
        let mut current = self.current_request.lock().unwrap_or_else(PoisonError::into_inner);
        std::mem::replace(&mut *current, request)
    }

    /// Sends the entries that requests logged since the last call, and the replies that don't wait for other replicas.
    /// Callers do this after a batch of requests, so that their entries travel together.
    pub fn flush(&self) {
        let mut out = ReplicaActions::default();
        self.replica.flush(self.replication.now(), &self.fence, &mut out);
        self.replication.perform(&self.replica, out);
    }

    /// Logs changes that were made outside any request.
    ///
    /// # Errors
    /// Nothing was logged. The worker's state is ahead of the log, so the worker must restart.
    pub fn append_changes(&self, changes: Changes) -> Result<LogPosition, CallError> {
        self.append(&Entry::Changes(changes))
    }

    fn append(&self, entry: &Entry) -> Result<LogPosition, CallError> {
        let mut out = ReplicaActions::default();
        let logged = self.replica.append_entry(self.replication.now(), &self.fence, entry, &mut out);
        self.replication.perform(&self.replica, out);
        logged
    }

    /// Logs the mark of the restore with this id, unless the log has it. Returns whether a write quorum has the mark and the
    /// entries up to `sequence`.
    pub(crate) fn confirm_restore(
        &self,
        id: Option<ConfigVersion>,
        sequence: u64,
    ) -> Result<bool, CallError> {
        let mut out = ReplicaActions::default();
        let confirmed =
            self.replica.confirm_restore(self.replication.now(), &self.fence, id, sequence, &mut out);
        self.replication.perform(&self.replica, out);
        confirmed
    }

    /// Handles a client's message about its session.
    pub fn handle_session_request(&self, mut delivery: Delivery) {
        let Ok(request) = codec::decode_body::<SessionControl>(&delivery.take_body()) else {
            let why = "the session request is malformed";
            return delivery.reply(Err(CallError::Rejected(why.into())));
        };
        let (now, mut out) = (self.replication.now(), ReplicaActions::default());
        match request {
            SessionControl::Open { nonce } => {
                let encode = |position| {
                    let mut bytes = BytesMut::new();
                    let id = SessionId(position);
                    codec::encode_body_into(&id, &mut bytes).expect("a number is small and encodable");
                    Ok(bytes.freeze())
                };
                self.replica.open_session(now, &self.fence, nonce, delivery, encode, &mut out);
            }
            SessionControl::Acknowledge { session, lowest } => {
                self.replica.acknowledge(now, &self.fence, session, lowest);
                delivery.reply(Ok(Bytes::new()));
            }
            SessionControl::End { session } => {
                self.replica.end_session(now, &self.fence, session, &mut out);
                delivery.reply(Ok(Bytes::new()));
            }
        }
        self.replication.perform(&self.replica, out);
    }
}

/// A log that is locked for the requests of one batch. They log no steps. No handler may run meanwhile, and the caller must call
/// [`WorkerLog::flush`] afterwards.
pub(crate) struct LockedLog<'a> {
    log: &'a WorkerLog,
    primary: LockedPrimary<'a>,
    now: Moment,
}

impl LockedLog<'_> {
    /// See [`WorkerLog::begin_request`]. The request ends with [`Self::finish`] or [`Self::abandon`].
    pub(crate) fn begin(&mut self, delivery: &mut Delivery) -> Result<(), AttemptOutcome> {
        self.primary.begin_request(self.now, &self.log.fence, Some(delivery))
    }

    /// Logs changes, together with the reply to the request that caused them. The table shares the bytes of `record`.
    ///
    /// # Errors
    /// Nothing was logged, and the request was answered with this error.
    pub(crate) fn finish(
        &mut self,
        request: Option<(Delivery, Reply)>,
        changes: Changes,
        record: Option<&EntityRecord>,
    ) -> Result<(), CallError> {
        let (fence, kind) = (&self.log.fence, self.log.kind);
        self.log.charge(&changes);
        let Some((delivery, reply)) = request else {
            return if changes.is_empty() {
                Ok(())
            } else {
                self.primary.append_changes(self.now, fence, (changes, record))
            };
        };
        let finished =
            self.primary.finish_request(self.now, (fence, kind), delivery, (false, changes, record), reply);
        finished.map_err(|rejected| {
            let (delivery, why) = *rejected;
            self.abandon(&delivery);
            delivery.reply(Err(why.clone()));
            why
        })
    }

    /// Position of the next entry. Meaningless if the log refuses entries.
    pub(crate) fn next_position(&self) -> LogPosition {
        let (end, _) = self.primary.end_and_lag(&self.log.fence).unwrap_or_default();
        LogPosition::new(self.log.fence.epoch, end + 1)
    }

    /// Number of entries that no write quorum has.
    pub(crate) fn lag(&self) -> u64 {
        self.primary.end_and_lag(&self.log.fence).map_or(0, |(_, lag)| lag)
    }

    /// Id of the worker's kind in log entries.
    pub(crate) fn kind(&self) -> KindId {
        self.log.kind()
    }

    /// The handler of this request will never return.
    pub(crate) fn abandon(&mut self, delivery: &Delivery) {
        delivery.identity.iter().for_each(|identity| self.primary.abandon_request(&self.log.fence, identity));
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
        let now = self.log.replication.now();
        self.finish_at(now, delivery, changes, reply)
    }

    /// As [`Self::finish`], for a caller that has read the clock.
    #[inline]
    pub(crate) fn finish_at(
        mut self,
        now: Moment,
        delivery: Delivery,
        changes: Changes,
        reply: Reply,
    ) -> Result<(), CallError> {
        let log = self.log;
        log.charge(&changes);
        let has_logged_steps =
            log.current_request.lock().unwrap_or_else(PoisonError::into_inner).has_logged_steps;
        let reply = if has_logged_steps || !changes.is_empty() { mark_changed(reply) } else { reply };
        let result = log.replica.lock_primary().finish_request(
            now,
            (&log.fence, log.kind),
            delivery,
            (has_logged_steps, changes, None),
            reply,
        );
        if result.is_ok() {
            self.identity = None;
        }
        result.map_err(|rejected| {
            let (delivery, why) = *rejected;
            let error =
                if has_logged_steps { CallError::Timeout { maybe_applied: true } } else { why.clone() };
            delivery.reply(Err(error));
            why
        })
    }
}

impl Drop for RunningRequest<'_> {
    fn drop(&mut self) {
        self.log.set_current_request(CurrentRequest::default());
        if let Some(identity) = &self.identity {
            self.log.replica.lock_primary().abandon_request(&self.log.fence, identity);
        }
    }
}

/// Makes the error of a handler that changed something say so.
fn mark_changed(reply: Reply) -> Reply {
    reply.map_err(|failure| match failure {
        failure if failure.maybe_changed() => failure,
        failure => CallError::WorkerFailed(format!("it failed after it had changed something: {failure}")),
    })
}

impl DurableLog for WorkerLog {
    fn make_durable(&self, changes: Changes) -> BoxFuture<'_, Result<(), CallError>> {
        Box::pin(async move {
            if !changes.is_empty() {
                self.charge(&changes);
                let identity = self.current_request.lock().unwrap_or_else(PoisonError::into_inner).identity;
                self.append(&match identity {
                    Some(identity) => Entry::Step { identity, changes },
                    None => Entry::Changes(changes),
                })?;
                self.current_request.lock().unwrap_or_else(PoisonError::into_inner).has_logged_steps = true;
            }
            let (done, committed) = oneshot::channel();
            let mut out = ReplicaActions::default();
            self.replica.notify_when_durable((&self.fence, self.kind), done, &mut out);
            self.replication.perform(&self.replica, out);
            let unknown = CallError::Fenced { changed: true };
            committed.await.map_err(|_| unknown.clone())?;
            if self.replication.shared.lease_guard.is_open() { Ok(()) } else { Err(unknown) }
        })
    }

    fn encoding(&self) -> Encoding {
        self.replication.encoding()
    }

    fn check_room(&self) -> Result<(), CallError> {
        self.replication.write_gate().check_room(self.fence.partition)
    }

    fn has_tables(&self) -> bool {
        self.replication.shared.replicas.kinds().common_encoding().has_tables()
    }
}

impl std::fmt::Debug for WorkerLog {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Led").field("fence", &self.fence).field("kind", &self.kind).finish_non_exhaustive()
    }
}
