//! Messages to a plain worker on this node, along the route that its reference keeps.
//!
//! This is only the first attempt of a call for which nothing stands in the way. In every other case it changes nothing and
//! declines, and the sender takes the general way. A call that fails joins the general way too.

use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};

use bytes::Bytes;
use tumen_core::ids::{GroupId, PartitionId, Version};
use tumen_core::partitions::request::{CallError, MessageId, Reply};

use super::call::{FailedAttempt, Target};
use super::{CallOptions, Router};
use crate::call_chain;
use crate::caller::changes;
use crate::calls::body::Body;
use crate::calls::call_ids::OpenCall;
use crate::calls::delivery::Delivery;
use crate::calls::local_reply::LocalReply;
use crate::calls::outcomes::CountedCall;
use crate::calls::worker::DuplicateHandling;
use crate::trace::Outcome;
use crate::transport::Deadline;

/// Is added to the partition's index in a route whose plain worker runs on another node.
const REMOTE: u32 = 1 << 31;
/// Stands for the index in a route whose worker is replicated.
const NOT_PLAIN: u32 = u32::MAX;

/// The part of a reference that remembers where its key is served.
///
/// The upper half is the router's count of table changes at the lookup, and the lower half is the partition's index. A route holds no
/// slot, so an unused reference keeps no stopped worker in memory.
#[derive(Debug, Default)]
pub struct WorkerRoute(AtomicU64);

/// The first attempt of a call to a worker on this node. If it is dropped, the worker learns that its caller has gone.
#[allow(missing_debug_implementations, reason = "it is part of a future")]
pub struct LocalWorkerCall<'a> {
    router: &'a Router,
    reply: LocalReply,
    open: OpenCall<'a>,
    counted: CountedCall<'a>,
    deadline: Deadline,
    table_changes: u32,
    /// True if the call counts among the [`changes`] of the handler that makes it.
    is_change: bool,
}

impl WorkerRoute {
    /// Returns the lower half, unless the routing table has changed since the lookup.
    #[inline]
    fn index_at(&self, table_changes: u32) -> Option<u32> {
        let known = self.0.load(Ordering::Relaxed);
        (known >> 32 == u64::from(table_changes)).then_some(known as u32)
    }
}

impl Clone for WorkerRoute {
    fn clone(&self) -> Self {
        Self(AtomicU64::new(self.0.load(Ordering::Relaxed)))
    }
}

impl Router {
    /// Returns the partition of a key, if a plain worker of this kind serves it on this node.
    #[inline]
    pub fn local_partition(&self, route: &WorkerRoute, key: &[u8], kind: &str) -> Option<PartitionId> {
        let table_changes = self.shared.table_changes.load(Ordering::Acquire);
        let index = match route.index_at(table_changes) {
            Some(index) => index,
            None => {
                let index = self.find_local_partition(key, kind)?;
                route.0.store(u64::from(table_changes) << 32 | u64::from(index), Ordering::Relaxed);
                index
            }
        };
        (index < REMOTE).then(|| PartitionId::user(index))
    }

    /// Returns the partition of a plain worker on another node, if [`Self::local_partition`] has left it in `route`.
    #[inline]
    pub fn remote_partition(&self, route: &WorkerRoute) -> Option<PartitionId> {
        let index = route.index_at(self.shared.table_changes.load(Ordering::Acquire))?;
        (REMOTE..NOT_PLAIN).contains(&index).then(|| PartitionId::user(index - REMOTE))
    }

    /// Returns the lower half of a route. `None`: the result may change before the routing table does.
    fn find_local_partition(&self, key: &[u8], kind: &str) -> Option<u32> {
        let kinds = &self.shared.kinds.users;
        if !kinds.iter().any(|it| !it.is_replicated() && it.name.as_str() == kind) {
            return Some(NOT_PLAIN);
        }

        let table = self.shared.routing_table.load();
        let found = table.locate(key).ok()?;
        if *found.primary != self.shared.me {
            return Some(REMOTE + found.partition.index);
        }
        // Once the slot of the table's fence is open, the partition never has an older one again.
        self.open_slot(table.fence_of(found.partition).ok()?)?;
        Some(found.partition.index)
    }

    /// Puts a call into the inbox of a worker. `target` has the key for which [`Self::local_partition`] has set `route`.
    /// `None`: nothing was sent, and `body` is unchanged.
    #[inline]
    pub fn call_local(
        &self,
        route: &WorkerRoute,
        target: Target<'_>,
        message: MessageId,
        body: &mut Body,
        options: &CallOptions,
    ) -> Option<LocalWorkerCall<'_>> {
        let shared = &*self.shared;
        let (Target::Key(key) | Target::SentKey(key)) = target else { return None };
        let (kind, DuplicateHandling::AppliedTwice) = shared.kinds.of(GroupId::Users).lookup(message)? else {
            return None;
        };

        // A call may be polled long after its lookup, and another table may have other partitions.
        let table_changes = shared.table_changes.load(Ordering::Acquire);
        let partition = PartitionId::user(route.index_at(table_changes).filter(|index| *index < REMOTE)?);
        let slot = shared.worker_table.slot(partition).filter(|slot| slot.is_open())?;
        let worker = slot.workers().get(kind)?;
        if shared.casts.has_queued(partition, kind) || !shared.lease_guard.admits_messages() {
            return None;
        }
        let mut callers = call_chain::current();
        if !callers.is_empty() {
            callers.check_worker(&worker.kind, partition).ok()?;
        }

        self.count_key(key, message);
        let has_changes = changes::has_any();
        if has_changes == Some(true) {
            callers.set_begun();
        }
        changes::add_call(options.is_repeatable());

        let deadline = Deadline::after(options.within);
        let counted = match shared.outcomes.begin_known(worker.receiver_key, deadline) {
            Some(counted) => counted,
            None => self.count(Some(&shared.me.node), message, &[], deadline),
        };
        let open = shared.call_ids.open(Some(&shared.me));

        let mut delivery = Delivery::unsent(message, body.lend(), deadline.instant());
        delivery.callers = callers;
        delivery.call_id = Some(open.id);
        delivery.arrived_at = Some(deadline.begun_at());
        if matches!(target, Target::SentKey(_)) {
            delivery.key = Some(Box::new(Bytes::copy_from_slice(key)));
        }

        let reply = worker.call(delivery);
        let is_change = has_changes.is_some();
        Some(LocalWorkerCall { router: self, reply, open, counted, deadline, table_changes, is_change })
    }
}

impl LocalWorkerCall<'_> {
    /// Polls for the reply. A plain message returns to `body`. [`Self::succeed`] or [`Self::recover`] must follow.
    #[inline]
    pub fn poll(&mut self, body: &mut Body, cx: &mut Context<'_>) -> Poll<Reply> {
        self.reply
            .poll(Some(&self.router.shared.timer), self.deadline, cx)
            .map(|outcome| outcome.into_reply(body))
    }

    /// Completes a call that has its reply.
    #[inline]
    pub fn succeed(self) {
        self.open.finish();
        self.router.durations().record_ended(Outcome::Ok, self.deadline);
        self.counted.end(false);
    }

    /// Continues a call whose attempt has failed: retries it if that is safe and may help, and otherwise returns the error.
    ///
    /// # Errors
    /// As [`Router::call`].
    pub async fn recover(
        self,
        error: CallError,
        target: Target<'_>,
        message: MessageId,
        body: Bytes,
        options: CallOptions,
    ) -> Reply {
        let Self { router, reply, open, counted, deadline, table_changes, is_change } = self;
        let mut call = router.new_call(target, message, body, options, None);
        call.number = Some(open.id.number);
        open.finish();
        drop(reply);

        // The retry waits for a table that is newer than `version`. If one has arrived since the attempt, it must not wait for another.
        let version = router.routing_table().version();
        let is_same_table = router.shared.table_changes.load(Ordering::Acquire) == table_changes;
        let version = if is_same_table { version } else { Version(version.0.saturating_sub(1)) };
        router.resume_call(&call, counted, FailedAttempt { error, version, deadline, is_change }).await
    }
}
