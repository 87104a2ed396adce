//! This node's view of its cluster: the newest snapshots, the leader, the voters, and the nodes that it reaches.
//!
//! Each part has its own type, which keeps its fields private. A service takes only the parts that it uses.

mod leader;
mod partitions;
mod reachability;
mod snapshot_progress;
mod voters;

use tumen_core::ids::{ClusterId, NodeBoot, Version};

pub(crate) use self::leader::KnownLeader;
use self::partitions::{LaggingReports, LostPartitionTracker};
pub(crate) use self::partitions::{LostPartitions, PausedFailbacks};
use self::reachability::Outage;
pub(crate) use self::reachability::{ConnectedPeers, ConnectivityWatch};
use self::snapshot_progress::SnapshotPull;
pub(crate) use self::snapshot_progress::{AppliedSnapshot, SnapshotConsumer, takes_nothing};
pub(crate) use self::voters::KnownVoters;
use crate::cluster::health_monitor::Health;
use crate::cluster::snapshots::Snapshots;
use crate::node::health::events::Events;

/// Lists the parts of this node's view. Its methods are those that span several parts, or need this node's id.
pub(crate) struct ClusterView {
    pub(crate) snapshots: Snapshots,
    pub(crate) applied_snapshot: AppliedSnapshot,
    pub(crate) pull: SnapshotPull,
    pub(crate) leader: KnownLeader,
    pub(crate) voters: KnownVoters,
    pub(crate) peers: ConnectedPeers,
    pub(crate) connectivity: ConnectivityWatch,
    pub(crate) outage: Outage,
    pub(crate) lost_partitions: LostPartitionTracker,
    pub(crate) paused_failbacks: PausedFailbacks,
    pub(crate) lagging: LaggingReports,
    pub(crate) health: Health,
    pub(crate) events: Events,
}

impl ClusterView {
    pub(crate) fn new(snapshots: Snapshots, applied_snapshot: AppliedSnapshot, health: Health) -> Self {
        let events = Events::default();
        let peers = ConnectedPeers::default();
        Self {
            snapshots,
            applied_snapshot,
            pull: SnapshotPull::default(),
            leader: KnownLeader::new(events.clone()),
            voters: KnownVoters::new(peers.clone()),
            peers,
            connectivity: ConnectivityWatch::default(),
            outage: Outage::default(),
            lost_partitions: LostPartitionTracker::default(),
            paused_failbacks: PausedFailbacks::default(),
            lagging: LaggingReports::default(),
            health,
            events,
        }
    }

    /// Forgets the leader and the voters. Nodes of another cluster announce them from now on.
    pub(crate) fn forget_leader(&self) {
        self.leader.forget();
        self.voters.forget();
    }

    /// Returns the version of the snapshot that this node applies. It is zero if the node only has a snapshot of a cluster
    /// that does not list it.
    pub(crate) fn applied_version(&self, me: &NodeBoot) -> Version {
        let snapshot = self.snapshots.newest();
        snapshot.filter(|snapshot| snapshot.names(me)).map_or(Version::ZERO, |snapshot| snapshot.version)
    }

    /// Records that this node leaves a cluster. From here on no component receives a snapshot of this cluster.
    pub(crate) fn leave_cluster(&self, cluster: ClusterId) {
        self.snapshots.leave_cluster(cluster);
        self.applied_snapshot.handle_left(cluster);
    }

    /// Records that this node may again be a member of a cluster that it left, from this version on.
    pub(crate) fn allow_rejoin(&self, cluster: ClusterId, version: Version) {
        self.applied_snapshot.allow_rejoin(cluster, version);
        self.snapshots.allow_rejoin(cluster, version);
    }
}
