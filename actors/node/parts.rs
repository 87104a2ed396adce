//! The services of a node. They outlive its actors.

use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::oneshot;
use tumen_core::cluster::snapshot::Snapshot;
use tumen_core::ids::NodeBoot;

use super::admission::ClusterAdmission;
use super::arbiter_state::Arbitration;
use super::cluster_config::ClusterConfig;
use super::cluster_identity::ClusterIdentity;
use super::cluster_view::ClusterView;
use super::leader_requests::LeaderRequests;
use super::lifecycle::Lifecycle;
use super::raft_node::CurrentRaftNode;
use super::sides::Sides;
use super::store_rollback::RollbackDetector;
use crate::actor_port::ActorPort;
use crate::calls::InvariantMonitor;
use crate::clock::Clock;
use crate::cluster::LeaseGuard;
use crate::cluster::assignment_coordinator::AssignmentCoordinatorMsg;
use crate::cluster::lease_keeper::{Lease, LeaseKeeperMsg};
use crate::cluster::membership::Members;
use crate::cluster::pubsub::Hub;
use crate::entities::EntityKinds;
use crate::exchange::Exchange;
use crate::names::Names;
use crate::partitions::partition_manager::{PartitionManagerMsg, Progress};
use crate::partitions::router::RouterMsg;
use crate::partitions::{ReplicaReads, Router, WorkerTable};
use crate::replication::Replication;
use crate::transport::Transport;
use crate::watch;

/// The services of a node. None of them knows this struct: it is for functions that coordinate several of them.
pub(super) struct NodeParts {
    pub(super) id: NodeBoot,
    pub(super) clock: Clock,
    pub(super) transport: Transport,
    pub(super) members: Members,
    pub(super) hub: Hub,
    pub(super) lifecycle: Arc<Lifecycle>,
    pub(super) view: Arc<ClusterView>,
    pub(super) identity: Arc<ClusterIdentity>,
    pub(super) admission: ClusterAdmission,
    pub(super) arbitration: Option<Arc<Arbitration>>,
    pub(super) sides: Sides,
    pub(super) raft: Arc<CurrentRaftNode>,
    pub(super) configuration: Arc<ClusterConfig>,
    pub(super) rollback_detector: Arc<RollbackDetector>,
    pub(super) leader_requests: LeaderRequests,
    pub(super) runtime: LocalRuntime,
}

/// The services for partitions and names on this node, and the lease that allows them to serve.
pub(super) struct LocalRuntime {
    pub(super) lease: Lease,
    pub(super) lease_guard: LeaseGuard,
    pub(super) worker_table: WorkerTable,
    pub(super) invariant_monitor: InvariantMonitor,
    pub(super) replication: Replication,
    pub(super) replica_reads: ReplicaReads,
    pub(super) router: Router,
    pub(super) names: Names,
    pub(super) exchange: Exchange,
    pub(super) entities: EntityKinds,
    pub(super) progress: watch::Sender<Progress>,
    pub(super) ports: Ports,
    /// Held while components receive a snapshot, and while they receive the message that this node has left its cluster. All
    /// of them thereby receive both in the same order.
    pub(super) delivery_lock: Mutex<()>,
}

/// Ports of the node's actors.
#[derive(Clone, Debug, Default)]
pub(super) struct Ports {
    pub(super) coordinator: ActorPort<AssignmentCoordinatorMsg>,
    pub(super) manager: ActorPort<PartitionManagerMsg>,
    pub(super) router: ActorPort<RouterMsg>,
    pub(super) lease_keeper: ActorPort<LeaseKeeperMsg>,
}

impl NodeParts {
    /// Handles a snapshot that lists this node, if the node only has a snapshot of another cluster that never admitted it. That
    /// cluster may have been dropped before it could. The node forgets it.
    pub(super) fn adopt_cluster(&self, snapshot: &Snapshot) {
        let is_other = |known: &Arc<Snapshot>| {
            known.cluster != snapshot.cluster && !known.names(&self.id) && snapshot.names(&self.id)
        };

        let _guard = self.runtime.lock_delivery();
        if self.identity.is_lone_founder() {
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
        self.runtime.names.handle_cluster_left();
        self.runtime.ports.router.cast(RouterMsg::LeftCluster);
        self.configuration.forget();
        self.runtime.invariant_monitor.record_left_cluster();
        self.view.snapshots.clear();
        self.view.replace_leader(snapshot.leader.clone(), snapshot.term);
        self.runtime.ports.lease_keeper.cast(LeaseKeeperMsg::LeftCluster);
    }
}

impl LocalRuntime {
    /// See [`Self::delivery_lock`].
    pub(super) fn lock_delivery(&self) -> MutexGuard<'_, ()> {
        // The lock protects an order, and no data.
        self.delivery_lock.lock()
    }
}
