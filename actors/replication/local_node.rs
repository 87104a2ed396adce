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
use crate::overload::queue_budget::{Charge, QueueBudget, QueueLoad, QueueStep};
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
    /// The states that this node is sending, and those that it is receiving. Two nodes that send to each other must not wait for each
    /// other.
    pub(super) leaving_states: Arc<QueueLoad>,
    pub(super) arriving_states: Arc<QueueLoad>,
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
            leaving_states: Arc::default(),
            arriving_states: Arc::default(),
        }
    }

    pub(super) fn now(&self) -> MonotonicTime {
        self.clock.now()
    }

    pub(super) fn queue_budget(&self) -> &Arc<QueueBudget> {
        self.lease_guard.actor_tracker().queue_budget()
    }

    /// Counts a state of `len` bytes during its transfer. `None`: other transfers have taken the capacity.
    ///
    /// One transfer always has capacity, because the node keeps memory free for its largest state. So a state counts with at
    /// most 3/8 of the budget, which keeps further transfers waiting and leaves the rest to calls.
    pub(super) fn charge_state(&self, transfers: &Arc<QueueLoad>, len: u64) -> Option<Charge> {
        let budget = self.queue_budget();
        transfers.charge(budget, QueueStep::Receive, len.min(budget.limit() as u64 / 8 * 3) as usize)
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
