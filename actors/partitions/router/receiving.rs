//! The receiver's side of a call: it checks fence and lease, and delivers the message to its worker.

use std::sync::Arc;

use bytes::Bytes;
use foldhash::HashMapExt;
use tumen_core::MonotonicTime;
use tumen_core::backup;
use tumen_core::call_header::CallHeader;
use tumen_core::cluster::backup::restore;
use tumen_core::ids::{GroupId, Kind, NodeBoot};
use tumen_core::partitions::fence::Fence;
use tumen_core::partitions::reject_reason::{NEEDS_IDENTITY, NO_WORKER, RejectReason};
use tumen_core::partitions::request::{CallError, Header, MessageId, Reply};
use tumen_core::partitions::session::erasure::ERASE;

use super::known_kinds::{DESCRIBE, respond_to_describe};
use super::received_runs::{NUMBERED_RUN, ReceivedRuns};
use super::restores::{self, BackupRequests};
use super::routes::Routes;
use super::{LIST_WORKERS, RunningWorkers};
use crate::caller::CallId;
use crate::calls::body::Body;
use crate::calls::delivery::{self, AttemptOutcome, Delivery};
use crate::calls::local_reply::LocalReply;
use crate::calls::request_counters::BatchCounters;
use crate::calls::worker::{DuplicateHandling, KindsByGroup};
use crate::cluster::lease_guard::LeaseGuard;
use crate::partitions::worker_table::{WorkerSlot, WorkerTable};
use crate::transport::{Deadline, IncomingRequest, Serve};
use crate::{codec, task};

/// Number of workers for which the lists of one read are sized at first.
const WORKERS_USUAL: usize = 64;

/// Admits the calls for this node's workers, from this node and from others.
pub(super) struct Receiver {
    me: NodeBoot,
    routes: Arc<Routes>,
    kinds: KindsByGroup,
    worker_table: WorkerTable,
    lease_guard: LeaseGuard,
    received_runs: ReceivedRuns,
    backups: BackupRequests,
}

/// The messages of one read from the connection that go to one worker.
struct WorkerBatch {
    fence: Fence,
    kind: usize,
    slot: Result<Arc<WorkerSlot>, CallError>,
    deliveries: Vec<Delivery>,
}

impl Serve for Receiver {
    /// Delivers all calls of one read, those for one worker together and in order. The mailbox is the most expensive
    /// step, and the fence check has the same result for all of them. The worker checks lease and slot again after the
    /// handler.
    fn serve(&self, batch: &mut Vec<IncomingRequest>) {
        let expected = batch.len().min(WORKERS_USUAL);
        let mut groups = Vec::<WorkerBatch>::with_capacity(expected);
        let share = batch.len() / WORKERS_USUAL;
        let mut positions = foldhash::HashMap::with_capacity(expected);
        let now = self.lease_guard.now();
        let arrived_at = tokio::time::Instant::now();

        for IncomingRequest { mut body, deadline, reply } in batch.drain(..) {
            let reject = |to, failure| delivery::send_remote(to, &AttemptOutcome::Reply(Err(failure)));
            let Some(Header { fence, message, identity }) = Header::decode(&mut body) else {
                reject(reply, CallError::Rejected("the request is malformed".into()));
                continue;
            };

            let mut delivery = if message == NUMBERED_RUN {
                let runs = &self.received_runs;
                let Some(run) = runs.admit(self.me.boot, fence.partition, body, deadline, reply) else {
                    continue;
                };
                run
            } else {
                Delivery::remote(message, body, deadline, identity, reply)
            };
            delivery.arrived_at = Some(arrived_at);
            if let Err(rejection) = delivery.unwrap_header() {
                delivery.reply(Err(rejection));
                continue;
            }
            delivery.unwrap_casts();

            if is_for_slot(&delivery) {
                let Some(for_worker) = self.serve_for_slot(fence, delivery) else { continue };
                delivery = for_worker;
            }

            let kind = match self.kind_for(fence.partition.group, delivery.message) {
                Ok(kind) => kind,
                Err(failure) => {
                    delivery.reply(Err(failure));
                    continue;
                }
            };
            if delivery.identity.is_none()
                && self.needs_identity(fence.partition.group, kind, delivery.message)
            {
                delivery.reply(Err(RejectReason::NeedsIdentity.error(NEEDS_IDENTITY)));
                continue;
            }

            // Pack the worker's identity into one number, which hashes fastest. A different fence for the same worker
            // starts another group.
            let worker =
                u64::from(fence.partition.index) << 32 | (kind as u64) << 8 | fence.partition.group as u64;
            let at = positions.entry(worker).or_insert(groups.len());
            if groups.get(*at).is_none_or(|group| group.fence != fence) {
                *at = groups.len();
                let deliveries =
                    Vec::with_capacity(if *at < WORKERS_USUAL { 1 + share + share / 2 } else { 1 });
                groups.push(WorkerBatch { fence, kind, slot: self.admit_slot(fence, now), deliveries });
            }

            let batch_of_worker = &mut groups[*at];
            match &batch_of_worker.slot {
                Ok(_) => batch_of_worker.deliveries.push(delivery),
                Err(failure) => delivery.reply(Err(failure.clone())),
            }
        }

        for WorkerBatch { slot, kind, deliveries, .. } in groups {
            if let Ok(slot) = slot {
                deliver(&slot, kind, deliveries);
            }
        }
    }
}

impl Receiver {
    pub(super) fn new(
        me: NodeBoot,
        routes: Arc<Routes>,
        kinds: KindsByGroup,
        worker_table: WorkerTable,
        lease_guard: LeaseGuard,
    ) -> Self {
        let backups = BackupRequests::new(lease_guard.restore_pause().clone());
        Self { me, routes, kinds, worker_table, lease_guard, received_runs: ReceivedRuns::default(), backups }
    }

    pub(super) const fn backups(&self) -> &BackupRequests {
        &self.backups
    }

    /// Delivers a call of this node.
    #[inline]
    pub(super) fn deliver_local(
        &self,
        id: Option<CallId>,
        header: Header,
        body: Bytes,
        extras: Option<CallHeader>,
        deadline: Deadline,
    ) -> LocalReply {
        let mut delivery = Delivery::unsent(header.message, Body::Encoded(body), deadline.instant());
        delivery.identity = header.identity;
        delivery.call_id = id;
        delivery.arrived_at = Some(deadline.begun_at());
        if let Some(extras) = extras {
            delivery.set_header(extras);
        }
        delivery.unwrap_casts();

        if is_for_slot(&delivery) {
            return self.send_to_slot(header.fence, delivery);
        }

        match self.worker_for(header.fence, delivery.message) {
            Ok((slot, kind)) => match slot.workers().get(kind) {
                Some(worker) => worker.call(delivery),
                None => delivery.reject(CallError::NotReady),
            },
            Err(failure) => delivery.reject(failure),
        }
    }

    /// Sends a request that [concerns a whole partition](is_for_slot). Most of these reach no inbox, so they reply through a channel.
    #[cold]
    fn send_to_slot(&self, fence: Fence, mut delivery: Delivery) -> LocalReply {
        let reply = delivery.open_channel();
        let Some(delivery) = self.serve_for_slot(fence, delivery) else { return reply };

        match self.worker_for(fence, delivery.message) {
            Ok((slot, kind)) => deliver_one(&slot, kind, delivery),
            Err(failure) => delivery.reply(Err(failure)),
        }
        reply
    }

    /// Returns the open slot of this fence, and the index of the worker that handles the message.
    #[inline]
    fn worker_for(&self, fence: Fence, message: MessageId) -> Result<(Arc<WorkerSlot>, usize), CallError> {
        let kind = self.kind_for(fence.partition.group, message)?;
        Ok((self.admit(fence)?, kind))
    }

    /// As [`Self::admit_slot`], at the present time.
    #[inline]
    pub(super) fn admit(&self, fence: Fence) -> Result<Arc<WorkerSlot>, CallError> {
        self.admit_slot(fence, self.lease_guard.now())
    }

    /// Returns the index of the kind, if it merges states on this node.
    pub(super) fn mergeable_index(&self, fence: Fence, kind: &Kind) -> Result<usize, CallError> {
        let kinds = self.kinds.of(fence.partition.group);
        kinds.mergeable_index(kind).ok_or_else(|| {
            CallError::Rejected(
                format!("no worker of the kind {kind} merges states here; nothing changed").into(),
            )
        })
    }

    /// Returns the worker slot for a call if its fence is current and the lease is valid.
    fn admit_slot(&self, fence: Fence, now: MonotonicTime) -> Result<Arc<WorkerSlot>, CallError> {
        let Some(slot) = self.open_slot(fence) else {
            // The sender must update its table (`Stale`) if its fence is older than the one that this node knows, or if
            // another node is the primary of that fence. Otherwise this node has not applied the snapshot or started
            // the workers yet (`NotReady`).
            let table = self.routes.table();
            let known = table.fence_of(fence.partition).ok();
            let is_elsewhere = table.primary_of(fence.partition).is_ok_and(|route| *route.primary != self.me);
            let is_sender_stale =
                known.is_some_and(|known| known.supersedes(&fence) || (is_elsewhere && known == fence));
            return Err(if is_sender_stale {
                CallError::Stale { version: table.version() }
            } else {
                CallError::NotReady
            });
        };

        if !self.lease_guard.is_open_at(now) {
            return Err(self.lease_guard.rejection());
        }
        Ok(slot)
    }

    /// Returns the worker slot of this fence, if it admits messages.
    #[inline]
    pub(super) fn open_slot(&self, fence: Fence) -> Option<Arc<WorkerSlot>> {
        self.worker_table.slot(fence.partition).filter(|slot| slot.is_open() && slot.fence() == fence)
    }

    /// Returns true if this message changes a replicated worker, and so needs a request identity. A caller that
    /// mistakes it for a query would retry it after a failover, and it would be applied twice.
    #[inline]
    fn needs_identity(&self, group: GroupId, kind: usize, message: MessageId) -> bool {
        let kinds = &self.kinds.users;
        group == GroupId::Users
            && kinds.iter().nth(kind).is_some_and(|kind| kind.is_replicated() && !kind.runs_entities())
            && kinds.known_handling(message) == Some(DuplicateHandling::AppliedOnce)
    }

    /// Index of the kind on this node that handles messages of this type.
    #[inline]
    fn kind_for(&self, group: GroupId, message: MessageId) -> Result<usize, CallError> {
        self.kinds.of(group).index_for(message).ok_or_else(|| {
            RejectReason::NoWorker(message).error(format!("{NO_WORKER} messages of type {message}"))
        })
    }

    /// Handles a request that [concerns a whole partition](is_for_slot), or returns it for delivery to a worker. Such a
    /// request must not wait in a mailbox, because the running handler may be the one that sent it.
    #[cold]
    fn serve_for_slot(&self, fence: Fence, mut delivery: Delivery) -> Option<Delivery> {
        let slot = match self.admit(fence) {
            Ok(slot) => slot,
            Err(failure) => {
                delivery.reply(Err(failure));
                return None;
            }
        };

        if delivery.message == LIST_WORKERS {
            let kinds = slot.workers().iter().map(|worker| worker.kind.clone()).collect();
            let workers = RunningWorkers { node: self.me.clone(), epoch: fence.epoch, kinds };
            delivery.reply(if slot.has_started() {
                Ok(codec::encode(&workers))
            } else {
                Err(CallError::NotReady)
            });
            return None;
        }
        if delivery.message == DESCRIBE {
            let reply = respond_to_describe(&self.kinds.users, &delivery.body);
            delivery.reply(reply);
            return None;
        }
        if delivery.message == restore::UNREGISTERED {
            delivery.reply(restores::list_unregistered(&slot));
            return None;
        }
        if delivery.message == ERASE {
            let erase = move || {
                let reply = erase_replies(&slot, &delivery.body);
                delivery.reply(reply);
            };
            task::spawn(async move { drop(task::spawn_blocking(erase).await) });
            return None;
        }
        if matches!(delivery.message, backup::CONSISTENT_SNAPSHOT | backup::KEYS | backup::RENEW) {
            self.backups.serve(&slot, delivery);
            return None;
        }
        if delivery.message == restore::CONFIRM {
            let reply = self.backups.confirm_restore(&slot, &delivery.body);
            delivery.reply(reply);
            return None;
        }

        // Until the partition is open, a request about a session waits for the first replicated worker.
        let Some(log) = slot.log() else { return Some(delivery) };
        delivery.count_with(BatchCounters::accept(Arc::clone(slot.counters()), 1).detach_request());
        log.handle_session_request(delivery);
        None
    }
}

/// Returns whether the primary has rejected an attempt without checking its log for an earlier attempt.
pub(super) fn is_rejected_unseen(failure: &CallError) -> bool {
    let CallError::Rejected(failure) = failure else { return false };
    failure.source.is_none()
        && matches!(failure.rejection(), Some(RejectReason::NotRunning | RejectReason::NoWorker(_)))
}

/// Handles [`ERASE`].
fn erase_replies(slot: &WorkerSlot, body: &[u8]) -> Reply {
    let request =
        codec::decode(body, body.len()).map_err(|err| CallError::Rejected(err.to_string().into()))?;
    let erased = slot.log().ok_or(CallError::NotReady)?.erase_replies(request)?;
    Ok(codec::encode(&erased))
}

#[inline]
fn is_for_slot(delivery: &Delivery) -> bool {
    matches!(delivery.message, LIST_WORKERS | DESCRIBE | ERASE | restore::CONFIRM | restore::UNREGISTERED)
        || matches!(delivery.message, backup::CONSISTENT_SNAPSHOT | backup::KEYS | backup::RENEW)
        || delivery.is_session_request()
}

/// Sends messages to the worker of a kind. If the slot has no such worker, the dropped deliveries respond with
/// `NotReady`.
pub(super) fn deliver(slot: &WorkerSlot, kind: usize, deliveries: Vec<Delivery>) {
    let Some(mailbox) = slot.workers().get(kind) else { return };
    for rejected in mailbox.deliver(deliveries) {
        rejected.reply(Err(CallError::Overloaded));
    }
}

/// Like `deliver`, for one message.
#[inline]
pub(super) fn deliver_one(slot: &WorkerSlot, kind: usize, delivery: Delivery) {
    if let Some(mailbox) = slot.workers().get(kind) {
        mailbox.deliver_one(delivery);
    }
}
