//! The routing table that the router's parts share.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use arc_swap::ArcSwap;
use tumen_core::ids::{GroupId, PartitionId, Version};
use tumen_core::partitions::routing::RoutingTable;

use super::casts::Cast;
use crate::watch;

/// Receiver of a call.
#[derive(Clone, Copy, Debug)]
pub enum Target<'a> {
    /// The worker that serves this key in the users' group.
    Key(&'a [u8]),
    /// The worker of this partition.
    Partition(PartitionId),
    /// As [`Self::Key`], and the handler receives the key.
    SentKey(&'a [u8]),
    /// The worker of this cast.
    Cast(&'a Cast),
}

/// The current routing table, and the two ways to notice that it has changed.
pub(super) struct Routes {
    table: ArcSwap<RoutingTable>,
    changes: AtomicU32,
    version: watch::Sender<Version>,
}

impl Routes {
    /// Creates the routes of a node without a snapshot.
    pub(super) fn new() -> Self {
        Self {
            table: ArcSwap::default(),
            changes: AtomicU32::new(1),
            version: watch::Sender::new(Version::ZERO),
        }
    }

    /// Replaces the table. [`Self::announce`] must follow.
    pub(super) fn replace(&self, table: RoutingTable) {
        self.table.store(Arc::new(table));
        self.changes.fetch_add(1, Ordering::Release);
    }

    /// Wakes the calls that wait for another table.
    pub(super) fn announce(&self, version: Version) {
        self.version.send_replace(version);
    }

    #[inline]
    pub(super) fn table(&self) -> arc_swap::Guard<Arc<RoutingTable>> {
        self.table.load()
    }

    /// Returns a count that each new table increments. That invalidates each [`WorkerRoute`](super::WorkerRoute).
    #[inline]
    pub(super) fn changes(&self) -> u32 {
        self.changes.load(Ordering::Acquire)
    }

    /// Receives the version of the table on every change.
    pub(super) fn versions(&self) -> watch::Receiver<Version> {
        self.version.subscribe()
    }

    /// Returns the partition of a target, if this node has a snapshot.
    pub(super) fn partition_of(&self, target: &Target<'_>) -> Option<PartitionId> {
        match target {
            Target::Key(key) | Target::SentKey(key) => self.table().partition_of(GroupId::Users, key).ok(),
            Target::Partition(partition) => Some(*partition),
            Target::Cast(cast) => Some(cast.partition),
        }
    }
}
