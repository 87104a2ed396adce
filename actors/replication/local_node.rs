//! The node on which replication runs, and what it knows of its cluster.

use std::sync::Arc;

use parking_lot::{RwLock, RwLockReadGuard};
use tokio_util::sync::CancellationToken;
use tumen_core::cluster::membership::departures::Departures;
use tumen_core::cluster::placement::snapshot::Snapshot;
use tumen_core::ids::{GroupId, NodeBoot, NodeName, PartitionId};
use tumen_core::time::MonotonicTime;

use crate::clock::Clock;
use crate::cluster::lease_guard::LeaseGuard;
use crate::task;

/// This node.
pub(super) struct LocalNode {
    pub(super) me: NodeName,
    pub(super) boot: NodeBoot,
    pub(super) clock: Clock,
    pub(super) lease_guard: LeaseGuard,
    pub(super) stopping: CancellationToken,
    newest_snapshot: arc_swap::ArcSwapOption<Snapshot>,
    departures: RwLock<Departures>,
}

impl LocalNode {
    pub(super) fn new(boot: NodeBoot, clock: Clock, lease_guard: LeaseGuard) -> Self {
        Self {
            me: boot.node.clone(),
            boot,
            clock,
            lease_guard,
            stopping: CancellationToken::new(),
            newest_snapshot: arc_swap::ArcSwapOption::default(),
            departures: RwLock::default(),
        }
    }

    pub(super) fn now(&self) -> MonotonicTime {
        self.clock.now()
    }

    /// Runs a task until it finishes or the node stops.
    pub(super) fn spawn(&self, work: impl Future<Output = ()> + Send + 'static) {
        task::spawn(self.stopping.clone().run_until_cancelled_owned(work));
    }

    pub(super) fn newest_snapshot(&self) -> Option<Arc<Snapshot>> {
        self.newest_snapshot.load_full()
    }

    pub(super) fn set_snapshot(&self, snapshot: &Arc<Snapshot>) {
        self.newest_snapshot.store(Some(Arc::clone(snapshot)));
    }

    /// Nodes that stop or leave on purpose.
    pub(super) fn departures(&self) -> RwLockReadGuard<'_, Departures> {
        self.departures.read()
    }

    pub(super) fn set_departures(&self, departures: Departures) {
        *self.departures.write() = departures;
    }

    /// Checks the lease before replies leave. Names and children don't make clients rely on this cluster, because a node
    /// that joins another one claims its names again.
    pub(super) fn may_reply(&self, partition: PartitionId) -> bool {
        let lease_guard = &self.lease_guard;
        lease_guard.is_open() && (partition.group != GroupId::Users || lease_guard.mark_relied_on())
    }
}
