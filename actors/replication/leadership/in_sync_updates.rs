//! Collects the changes of the in-sync replicas that primaries request, so that they go to the leader together.
//!
//! ```text
//!  partition 3 ─ writes wait for it ────────┐
//!  partition 7 ─ writes continue without it ┴▶ gather ─▶ one request ─▶ the leader ─▶ the replicas that count after it
//! ```

use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tumen_core::SortedMap;
use tumen_core::cluster::consensus::control::InSyncUpdate;
use tumen_core::ids::PartitionId;

/// Maximum delay for updates that no write waits for. Most of them follow a node's crash, and the partitions that the
/// node led should open first. Both kinds of work would compete for the disks and the leader.
const LINGER: Duration = Duration::from_millis(30);

/// A change that a partition's primary requests.
#[derive(Debug)]
pub(crate) struct RequestedUpdate {
    pub(crate) update: InSyncUpdate,
    /// True if writes wait for it.
    pub(crate) is_urgent: bool,
}

/// The updates that wait to be sent.
#[derive(Debug, Default)]
pub(crate) struct InSyncUpdateQueue {
    waiting: Mutex<WaitingUpdates>,
    wake: Notify,
    urgent_wake: Notify,
}

#[derive(Debug, Default)]
struct WaitingUpdates {
    updates: SortedMap<PartitionId, InSyncUpdate>,
    is_urgent: bool,
}

impl InSyncUpdateQueue {
    fn with_waiting<T>(&self, act: impl FnOnce(&mut WaitingUpdates) -> T) -> T {
        act(&mut self.waiting.lock())
    }

    /// Adds updates. Only the last update of each partition is kept.
    pub(crate) fn push(&self, requested: Vec<RequestedUpdate>) {
        if requested.is_empty() {
            return;
        }
        let becomes_urgent = self.with_waiting(|waiting| {
            let is_urgent = requested.iter().any(|requested| requested.is_urgent);
            waiting.updates.extend(
                requested.into_iter().map(|requested| (requested.update.partition, requested.update)),
            );
            is_urgent && !std::mem::replace(&mut waiting.is_urgent, true)
        });
        self.wake.notify_one();
        if becomes_urgent {
            self.urgent_wake.notify_one();
        }
    }

    /// Drops the updates when this node has left its cluster, because they don't apply to the next cluster.
    pub(crate) fn handle_left(&self) {
        drop(self.with_waiting(std::mem::take));
    }

    /// Waits for updates, and takes all of them.
    pub(crate) async fn next_batch(&self) -> Vec<InSyncUpdate> {
        self.wake.notified().await;
        let is_urgent = async {
            // The notification may be an old one, for updates that were already taken.
            while !self.with_waiting(|waiting| waiting.is_urgent) {
                self.urgent_wake.notified().await;
            }
        };
        drop(tokio::time::timeout(LINGER, is_urgent).await);
        // Partitions that open at the same time share a request.
        tokio::task::yield_now().await;
        self.with_waiting(std::mem::take).updates.into_values().collect()
    }
}

#[cfg(test)]
mod tests {
    use tumen_core::ids::{Epoch, NodeName, Revision, StoreId};
    use tumen_core::partitions::replica_set::{Change, ReplicaId};

    use super::*;

    fn requested(partition: u32, epoch: u64, is_urgent: bool) -> RequestedUpdate {
        let gone = ReplicaId { node: NodeName::new("gone").unwrap(), life: StoreId(1) };
        let epoch = Epoch(epoch);
        let revision = Revision::ZERO;
        let update = InSyncUpdate {
            partition: PartitionId::user(partition),
            epoch,
            revision,
            change: Change::Drop(gone),
        };
        RequestedUpdate { update, is_urgent }
    }

    #[tokio::test(start_paused = true)]
    async fn updates_wait_briefly_and_leave_with_urgent_ones() {
        let queue = InSyncUpdateQueue::default();
        let begun = tokio::time::Instant::now();
        queue.push(vec![requested(7, 1, false)]);
        queue.push(vec![requested(7, 2, false), requested(9, 1, false)]);
        let taken = queue.next_batch().await;
        assert_eq!(begun.elapsed(), LINGER);
        let seen: Vec<_> = taken.iter().map(|update| (update.partition.index, update.epoch.0)).collect();
        assert_eq!(seen, [(7, 2), (9, 1)], "of one partition the last");

        let begun = tokio::time::Instant::now();
        queue.push(vec![requested(1, 1, false)]);
        let late = async {
            tokio::time::sleep(LINGER / 3).await;
            queue.push(vec![requested(2, 1, true)]);
        };
        let (taken, ()) = tokio::join!(queue.next_batch(), late);
        assert_eq!((taken.len(), begun.elapsed()), (2, LINGER / 3));

        let begun = tokio::time::Instant::now();
        queue.push(vec![requested(3, 1, true)]);
        assert_eq!(queue.next_batch().await.len(), 1);
        assert_eq!(begun.elapsed(), Duration::ZERO);
        queue.push(vec![requested(4, 1, false)]);
        assert_eq!(queue.next_batch().await.len(), 1);
        assert_eq!(begun.elapsed(), LINGER);
    }
}
