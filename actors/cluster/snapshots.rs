//! The newest committed snapshot that this node has, from whichever source delivers it first.
//!
//! ```text
//!  own Raft ──┐
//!  topic ─────┼─▶ Plans ─▶ PartitionManager · Router · LeaseKeeper · other subscribers
//!  pulled ────┘    newer ones only
//! ```

use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::broadcast;
use tumen_core::cluster::placement::snapshot::Snapshot;
use tumen_core::ids::{ClusterId, Version};

use crate::watch;

/// The most snapshots that wait for a subscriber to each of them.
const QUEUED_SNAPSHOTS_MAX: usize = 64;

/// The newest snapshot. Cheap to clone; all clones share the same state.
#[derive(Clone, Debug)]
pub struct Snapshots {
    newest: Arc<watch::Sender<Option<Arc<Snapshot>>>>,
    each: broadcast::Sender<Arc<Snapshot>>,
    /// The clusters that this node left last.
    left_clusters: Arc<Mutex<Vec<LeftCluster>>>,
}

/// Number of previous clusters that a node remembers. The oldest is forgotten first, because no more messages are
/// expected from it.
const LEFT_CLUSTERS_MAX: usize = 1024;

/// A cluster that this node left.
#[derive(Clone, Copy, Debug)]
struct LeftCluster {
    cluster: ClusterId,
    /// Version of the newest snapshot when the node left, or the one from which it may be a member again.
    version: Version,
    /// True if the node may be a member again.
    may_rejoin: bool,
}

impl Default for Snapshots {
    fn default() -> Self {
        let newest = Arc::new(watch::Sender::new(None));
        let each = broadcast::Sender::new(QUEUED_SNAPSHOTS_MAX);
        Self { newest, each, left_clusters: Arc::default() }
    }
}

impl Snapshots {
    /// Applies a snapshot, if it is newer than the last one of the same cluster. Returns true if it was.
    pub fn update(&self, snapshot: Arc<Snapshot>) -> bool {
        self.newest.send_if_modified(|newest| {
            let left =
                self.lock_left_clusters().iter().find(|left| left.cluster == snapshot.cluster).copied();
            let newer = left.is_none_or(|left| left.may_rejoin && left.version <= snapshot.version)
                && newest.as_ref().is_none_or(|known| {
                    let same = known.cluster == snapshot.cluster;
                    same && (known.generation, known.version) < (snapshot.generation, snapshot.version)
                });
            if newer {
                // Sent under the lock, so that all subscribers see the same order. There may be none.
                let _ = self.each.send(Arc::clone(&snapshot));
                *newest = Some(snapshot);
            }
            newer
        })
    }

    /// Records that this node leaves a cluster, whose snapshots it ignores from now on. The newest one stays until
    /// [`Self::clear`].
    pub fn leave_cluster(&self, cluster: ClusterId) {
        self.newest.send_if_modified(|newest| {
            let version = newest.as_ref().filter(|snapshot| snapshot.cluster == cluster);
            let version = version.map_or(Version::ZERO, |snapshot| snapshot.version);
            let mut left_clusters = self.lock_left_clusters();
            left_clusters.retain(|left| left.cluster != cluster);
            if left_clusters.len() >= LEFT_CLUSTERS_MAX {
                left_clusters.remove(0);
            }
            left_clusters.push(LeftCluster { cluster, version, may_rejoin: false });
            false
        });
    }

    /// Records that this node may rejoin a cluster that it has left. From this version on, that cluster no longer
    /// relies on the node's previous state.
    pub fn allow_rejoin(&self, cluster: ClusterId, version: Version) {
        for left in self.lock_left_clusters().iter_mut().filter(|left| left.cluster == cluster) {
            *left = LeftCluster { cluster, version, may_rejoin: true };
        }
    }

    /// Returns the version of the newest snapshot that this node had when it left a cluster. `None`: it did not leave it, or
    /// may be a member again.
    pub fn left_at(&self, cluster: ClusterId) -> Option<Version> {
        self.lock_left_clusters()
            .iter()
            .find(|left| left.cluster == cluster && !left.may_rejoin)
            .map(|left| left.version)
    }

    /// Returns true if this node has left that cluster, or is leaving it.
    pub fn has_left(&self, cluster: ClusterId) -> bool {
        self.left_at(cluster).is_some()
    }

    fn lock_left_clusters(&self) -> MutexGuard<'_, Vec<LeftCluster>> {
        self.left_clusters.lock()
    }

    /// Forgets the newest snapshot, because this node has left its cluster.
    pub fn clear(&self) {
        self.newest.send_replace(None);
    }

    /// Returns the newest snapshot, if there is one.
    pub fn newest(&self) -> Option<Arc<Snapshot>> {
        self.newest.borrow().clone()
    }

    /// Returns the version of the newest snapshot. Zero before the first one.
    pub fn version(&self) -> Version {
        self.newest.borrow().as_ref().map_or(Version::ZERO, |snapshot| snapshot.version)
    }

    /// Returns the cluster of the newest snapshot.
    pub fn cluster(&self) -> Option<ClusterId> {
        self.newest.borrow().as_ref().map(|snapshot| snapshot.cluster)
    }

    /// Subscribes to each further snapshot, in order. A subscriber that lags by more than 64 receives the number of missed
    /// ones.
    pub fn subscribe_each(&self) -> broadcast::Receiver<Arc<Snapshot>> {
        self.each.subscribe()
    }

    /// Subscribes to the newest snapshot. A slow subscriber sees only the last one.
    pub fn subscribe(&self) -> watch::Receiver<Option<Arc<Snapshot>>> {
        self.newest.subscribe()
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::broadcast::error::TryRecvError;
    use tumen_core::cluster::placement::snapshot::GroupPlan;
    use tumen_core::ids::{ClusterName, Generation, NodeName, Term};
    use tumen_core::time::UnixMillis;

    use super::*;

    fn snapshot(version: u64) -> Arc<Snapshot> {
        Arc::new(Snapshot {
            cluster: ClusterId(1),
            name: ClusterName::new("shop").unwrap(),
            generation: Generation::ZERO,
            version: Version(version),
            steps: 0,
            term: Term(1),
            leader: NodeName::new("node-1").unwrap(),
            members: Vec::new(),
            groups: Vec::<GroupPlan>::new(),
            computed_at: UnixMillis(0),
            hash: 0,
        })
    }

    #[test]
    fn snapshots_of_a_cluster_that_was_left_are_ignored() {
        let snapshots = Snapshots::default();
        assert!(snapshots.update(snapshot(3)));
        snapshots.leave_cluster(ClusterId(1));
        assert!(!snapshots.update(snapshot(4)) && snapshots.version() == Version(3));
        snapshots.clear();
        assert!(!snapshots.update(snapshot(5)) && snapshots.newest().is_none());
        let other = Arc::new(Snapshot { cluster: ClusterId(2), ..(*snapshot(1)).clone() });
        assert!(snapshots.update(other));
        assert_eq!(snapshots.left_at(ClusterId(1)), Some(Version(3)));
        snapshots.clear();
        snapshots.allow_rejoin(ClusterId(1), Version(6));
        assert!(!snapshots.update(snapshot(5)), "by that it may be what it was");
        assert!(
            snapshots.update(snapshot(6)) && snapshots.left_at(ClusterId(1)).is_none(),
            "it is a member again"
        );
    }

    #[test]
    fn a_subscriber_receives_each_snapshot_in_order_and_the_number_of_missed_ones() {
        let snapshots = Snapshots::default();
        let mut each = snapshots.subscribe_each();
        for version in [1, 2, 2, 1, 3, 5] {
            snapshots.update(snapshot(version));
        }
        let received: Vec<u64> =
            std::iter::from_fn(|| each.try_recv().ok()).map(|snapshot| snapshot.version.0).collect();
        assert_eq!(received, [1, 2, 3, 5], "the newer ones only, each once");
        let lost = 7;
        assert!(
            (6..6 + QUEUED_SNAPSHOTS_MAX as u64 + lost).all(|version| snapshots.update(snapshot(version)))
        );
        assert_eq!(each.try_recv().unwrap_err(), TryRecvError::Lagged(lost));
        assert_eq!(each.try_recv().unwrap().version, Version(6 + lost));
        let late = snapshots.subscribe_each();
        assert!(late.is_empty() && snapshots.newest().is_some());
    }
}
