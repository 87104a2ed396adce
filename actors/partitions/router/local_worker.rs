//! Messages to a plain worker on this node, along the route that its reference keeps.
//!
//! This is only the first attempt of a call for which nothing stands in the way. In every other case it changes nothing and
//! declines, and the sender takes the general way. A call that fails joins the general way too.

use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use tumen_core::ids::{GroupId, PartitionId, Version};
use tumen_core::partitions::request::{CallError, MessageId, Reply};

use super::call::FailedAttempt;
use super::routes::Target;
use super::{CallOptions, FailedLocalCall, LocalCall, LocalRequest, Router};
use crate::caller::changes;
use crate::calls::worker::DuplicateHandling;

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

/// The router's count of table changes when a local call was sent.
#[derive(Debug)]
pub struct WorkerRetry(u32);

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
    /// Returns the partition of a target, if a plain worker of this kind serves it on this node.
    #[inline]
    pub fn local_partition(
        &self,
        route: &WorkerRoute,
        target: Target<'_>,
        kind: &str,
    ) -> Option<PartitionId> {
        let table_changes = self.shared.routes.changes();
        let index = match route.index_at(table_changes) {
            Some(index) => index,
            None => {
                let index = self.find_local_partition(target, kind)?;
                route.0.store(u64::from(table_changes) << 32 | u64::from(index), Ordering::Relaxed);
                index
            }
        };
        (index < REMOTE).then(|| PartitionId::user(index))
    }

    /// Returns the partition of a plain worker on another node, if [`Self::local_partition`] has left it in `route`.
    #[inline]
    pub fn remote_partition(&self, route: &WorkerRoute) -> Option<PartitionId> {
        let index = route.index_at(self.shared.routes.changes())?;
        (REMOTE..NOT_PLAIN).contains(&index).then(|| PartitionId::user(index - REMOTE))
    }

    /// Returns the lower half of a route. `None`: the result may change before the routing table does.
    fn find_local_partition(&self, target: Target<'_>, kind: &str) -> Option<u32> {
        let kinds = self.shared.kinds.users();
        if !kinds.iter().any(|it| !it.is_replicated() && it.name.as_str() == kind) {
            return Some(NOT_PLAIN);
        }

        let table = self.shared.routes.table();
        let found = match target {
            // The routing table would place an empty key, which the general way rejects.
            Target::Key(key) | Target::SentKey(key) if !key.is_empty() => table.locate(key).ok()?,
            Target::Partition(partition) if partition.group == GroupId::Users => {
                table.primary_of(partition).ok()?
            }
            _ => return None,
        };
        if *found.primary != self.shared.me {
            return Some(REMOTE + found.partition.index);
        }
        // Once the slot of the table's fence is open, the partition never has an older one again.
        self.shared.receiver.open_slot(table.fence_of(found.partition).ok()?)?;
        Some(found.partition.index)
    }

    /// Puts a call into the inbox of a worker. [`Self::local_partition`] has set `route` for `target`. `None`: nothing
    /// was sent.
    #[inline]
    pub fn call_local(
        &self,
        route: &WorkerRoute,
        target: Target<'_>,
        request: LocalRequest<'_>,
    ) -> Option<LocalCall<'_, WorkerRetry>> {
        let shared = &*self.shared;
        let message = request.message;
        let (kind, DuplicateHandling::AppliedTwice) = shared.kinds.of(GroupId::Users).lookup(message)? else {
            return None;
        };

        // A call may be polled long after its lookup, and another table may have other partitions.
        let table_changes = shared.routes.changes();
        let partition = PartitionId::user(route.index_at(table_changes).filter(|index| *index < REMOTE)?);
        let slot = shared.worker_table.slot(partition).filter(|slot| slot.is_open())?;
        let worker = slot.workers().get(kind)?;
        if shared.casts.has_queued(partition, kind) || !shared.lease_guard.admits_messages() {
            return None;
        }
        if !request.callers.is_empty() {
            request.callers.check_worker(&worker.kind, partition).ok()?;
        }

        if let Target::Key(key) | Target::SentKey(key) = target {
            self.count_key(key, message);
        }
        let count = |deadline| self.count(Some(&shared.me.node), message, &[], deadline);
        Some(self.begin_local(request, worker.receiver_key, count, |mut delivery| {
            #[cfg(feature = "testing")]
            if let Some(error) = self.explore_local(target, message, crate::supervision::Loss::Request) {
                return (delivery.reject(error), WorkerRetry(table_changes));
            }

            if let Target::SentKey(key) = target {
                delivery.key = Some(Box::new(Bytes::copy_from_slice(key)));
            }
            (worker.call(delivery), WorkerRetry(table_changes))
        }))
    }

    /// Continues a call whose local attempt has failed: retries it if that is safe and may help, and otherwise returns the
    /// error.
    ///
    /// # Errors
    /// As [`Router::call`].
    pub async fn recover_local(
        &self,
        attempt: LocalCall<'_, WorkerRetry>,
        error: CallError,
        target: Target<'_>,
        message: MessageId,
        body: Bytes,
        options: CallOptions,
    ) -> Reply {
        let FailedLocalCall { id, counted, deadline, retry: WorkerRetry(table_changes) } = attempt.fail();
        let mut call = self.new_call(target, message, body, options, None);
        call.number = Some(id.number);

        // The retry waits for a table that is newer than `version`. If one has arrived since the attempt, it must not wait for another.
        let version = self.routing_table().version();
        let is_same_table = self.shared.routes.changes() == table_changes;
        let version = if is_same_table { version } else { Version(version.0.saturating_sub(1)) };
        let is_change = changes::has_any().is_some();
        self.resume_call(&call, counted, FailedAttempt { error, version, deadline, is_change }).await
    }
}
