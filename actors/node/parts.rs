//! The services of a node. They outlive its actors.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::oneshot;
use tumen_core::cluster::placement::snapshot::Snapshot;
use tumen_core::cluster::recovery::lost_majority::Lineage;
use tumen_core::ids::NodeBoot;

use super::arbiter::record::Arbitration;
use super::configuration::cluster_config::ClusterConfig;
use super::consensus::leader_requests::LeaderRequests;
use super::consensus::raft_node::CurrentRaftNode;
use super::deploys::known_kinds::KindGuard;
use super::lifecycle::Lifecycle;
use super::membership::cluster_identity::ClusterIdentity;
use super::membership::cluster_view::ClusterView;
use super::membership::join_blockers::ClusterAdmission;
use super::membership::sides::Sides;
use super::overload::capacity_waits::CapacityWaits;
use super::recovery::store_rollback::RollbackDetector;
use crate::actor_port::ActorPort;
use crate::calls::InvariantMonitor;
use crate::clock::Clock;
use crate::cluster::LeaseGuard;
use crate::cluster::assignment_coordinator::AssignmentCoordinatorMsg;
use crate::cluster::lease_keeper::{Lease, LeaseKeeperMsg};
use crate::cluster::membership::Members;
use crate::cluster::pubsub::Hub;
use crate::extension::{Extension, InPlace};
use crate::names::Names;
use crate::names::registry::reclaim::PreviousChildren;
use crate::partitions::manager_messages::PartitionManagerMsg;
use crate::partitions::partition_manager::SnapshotProgress;
use crate::partitions::router::RouterMsg;
use crate::partitions::{ReplicaReads, Router, WorkerTable};
use crate::replication::Replication;
use crate::topics::Exchange;
use crate::transport::Transport;
use crate::watch;

/// The services of a node. None of them knows this struct: it is for functions that coordinate several of them.
pub(crate) struct NodeParts {
    pub(crate) id: NodeBoot,
    pub(crate) clock: Clock,
    pub(crate) transport: Transport,
    pub(crate) members: Members,
    pub(crate) hub: Hub,
    pub(crate) lifecycle: Arc<Lifecycle>,
    pub(crate) view: Arc<ClusterView>,
    pub(crate) identity: Arc<ClusterIdentity>,
    pub(crate) admission: ClusterAdmission,
    pub(crate) kind_guard: KindGuard,
    pub(crate) arbitration: Option<Arc<Arbitration>>,
    /// Lets the arbiter keep what only this node knows, before the node leaves that lineage for its successor.
    pub(crate) before_rejoining: fn(&Self, Lineage) -> BoxFuture<'_, ()>,
    pub(crate) sides: Sides,
    pub(crate) raft: Arc<CurrentRaftNode>,
    pub(crate) configuration: Arc<ClusterConfig>,
    pub(crate) rollback_detector: Arc<RollbackDetector>,
    pub(crate) leader_requests: LeaderRequests,
    pub(crate) runtime: LocalRuntime,
}

/// The services for partitions and names on this node, and the lease that allows them to serve.
pub(crate) struct LocalRuntime {
    pub(crate) lease: Lease,
    pub(crate) lease_guard: LeaseGuard,
    pub(crate) worker_table: WorkerTable,
    pub(crate) invariant_monitor: InvariantMonitor,
    pub(crate) replication: Replication,
    pub(crate) replica_reads: ReplicaReads,
    pub(crate) router: Router,
    pub(crate) names: Names,
    pub(crate) exchange: Exchange,
    pub(crate) capacity_waits: Arc<CapacityWaits>,
    pub(crate) extension: Option<Arc<dyn Extension>>,
    /// The extension's attempts that delay this node's departure. Without an extension there are never any.
    pub(crate) in_place: Arc<InPlace>,
    pub(crate) progress: watch::Sender<SnapshotProgress>,
    pub(crate) ports: Ports,
    /// Held while components receive a snapshot, and while they receive the message that this node has left its cluster. All
    /// of them thereby receive both in the same order.
    pub(crate) delivery_lock: Mutex<()>,
}

/// Ports of the node's actors.
#[derive(Clone, Debug, Default)]
pub(crate) struct Ports {
    pub(crate) coordinator: ActorPort<AssignmentCoordinatorMsg>,
    pub(crate) manager: ActorPort<PartitionManagerMsg>,
    pub(crate) router: ActorPort<RouterMsg>,
    pub(crate) lease_keeper: ActorPort<LeaseKeeperMsg>,
}

impl NodeParts {
    /// Handles a snapshot that lists this node, if the node only has a snapshot of another cluster that never admitted it. That
    /// cluster may have been dropped before it could. The node forgets it.
    pub(crate) fn adopt_cluster(&self, snapshot: &Snapshot) {
        let is_other = |known: &Arc<Snapshot>| {
            known.cluster != snapshot.cluster && !known.names(&self.id) && snapshot.names(&self.id)
        };

        let _guard = self.runtime.lock_delivery();
        if self.identity.is_lone_bootstrapper() {
            return;
        }
        let Some(known) = self.view.snapshots.newest().filter(is_other) else { return };
        if self.identity.stored_cluster().is_some_and(|ours| ours.id == known.cluster) {
            // This node has data of that cluster, which may exist on no other node.
            return;
        }
        if self.runtime.lease_guard.is_leaving() || self.view.snapshots.has_left(snapshot.cluster) {
            return;
        }

        tracing::info!(from = %known.cluster, to = %snapshot.cluster, "node became a member of another cluster");
        self.view.leave_cluster(known.cluster);
        // No part of that cluster ran here, so there is nothing to wait for.
        self.runtime.ports.manager.cast(PartitionManagerMsg::LeaveCluster(oneshot::channel().0));
        self.runtime.names.handle_cluster_left(PreviousChildren::Claimed);
        self.runtime.ports.router.cast(RouterMsg::LeftCluster);
        self.configuration.forget();
        self.runtime.invariant_monitor.record_left_cluster();
        self.view.snapshots.clear();
        self.view.leader.replace(snapshot.leader.clone(), snapshot.term);
        self.runtime.ports.lease_keeper.cast(LeaseKeeperMsg::LeftCluster);
    }
}

impl LocalRuntime {
    /// See [`Self::delivery_lock`].
    pub(crate) fn lock_delivery(&self) -> MutexGuard<'_, ()> {
        // The lock protects an order, and no data.
        self.delivery_lock.lock()
    }
}
