//! The snapshots that this node is pulling, and those that it has applied.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use tumen_core::cluster::placement::snapshot::Snapshot;
use tumen_core::ids::{ClusterId, Version};

use crate::actor_port::ActorPort;
use crate::cluster::lease_keeper::LeaseKeeperMsg;

/// Version of the newest snapshot that is being pulled. Zero: none.
#[derive(Default)]
pub(crate) struct SnapshotPull(AtomicU64);

impl SnapshotPull {
    /// Begins to pull a snapshot. Returns false if a pull for this version or a newer one is in progress.
    pub(crate) fn begin(&self, version: Version) -> bool {
        self.0.fetch_max(version.0, Ordering::SeqCst) < version.0
    }

    pub(crate) fn end(&self) {
        self.0.store(0, Ordering::SeqCst);
    }
}

/// Component that applies snapshots, independently of the other one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SnapshotConsumer {
    /// The partition manager: partitions that the snapshot takes away no longer send replies.
    Partitions,
    /// The name registry: if this boot is not a member, its children and names no longer send replies.
    Names,
}

/// The last snapshot that each component applied, and the newest that both have applied. Cheap to clone; all clones share the same state.
#[derive(Clone, Default)]
pub(crate) struct AppliedSnapshot {
    inner: Arc<Mutex<Inner>>,
}

#[derive(Default)]
struct Inner {
    last: [Option<Arc<Snapshot>>; 2],
    /// The cluster that this node left last, and the version from which this node may be a member of it again. Older
    /// snapshots of that cluster are not reported.
    left_cluster: Option<LeftCluster>,
}

/// A cluster whose snapshots count again only from a version on.
#[derive(Clone, Copy, Debug)]
struct LeftCluster {
    id: ClusterId,
    rejoin_version: Version,
}

impl AppliedSnapshot {
    /// Records that a component has applied a snapshot. Reports the newest snapshot that both have applied to the lease
    /// keeper.
    pub(crate) fn record_applied(
        &self,
        consumer: SnapshotConsumer,
        snapshot: &Arc<Snapshot>,
        keeper: &ActorPort<LeaseKeeperMsg>,
    ) {
        let mut inner = self.inner.lock();
        if inner.left_cluster.is_some_and(|LeftCluster { id, rejoin_version }| {
            id == snapshot.cluster && snapshot.version < rejoin_version
        }) {
            return;
        }

        let last = &mut inner.last;
        let newer =
            |known: &Arc<Snapshot>| known.cluster != snapshot.cluster || known.version < snapshot.version;
        if last[consumer as usize].as_ref().is_none_or(newer) {
            last[consumer as usize] = Some(Arc::clone(snapshot));
        }

        // Sent under the lock, so that no report about a cluster follows the message that this node has left it.
        if let [Some(one), Some(other)] = &*last
            && one.cluster == other.cluster
        {
            let common = if one.version <= other.version { one } else { other };
            keeper.cast(LeaseKeeperMsg::SnapshotApplied(Arc::clone(common)));
        }
    }

    /// Records that this node leaves a cluster.
    pub(crate) fn handle_left(&self, cluster: ClusterId) {
        let left = Inner {
            last: [None, None],
            left_cluster: Some(LeftCluster { id: cluster, rejoin_version: Version(u64::MAX) }),
        };
        *self.inner.lock() = left;
    }

    /// Records that this node may again be a member of the cluster that it left last, from this version on.
    pub(crate) fn allow_rejoin(&self, cluster: ClusterId, version: Version) {
        let mut inner = self.inner.lock();
        if let Some(LeftCluster { id, rejoin_version }) = &mut inner.left_cluster
            && *id == cluster
        {
            *rejoin_version = version;
        }
    }
}
