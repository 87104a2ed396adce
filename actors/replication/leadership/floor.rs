//! Passes the [minimum write quorum](tumen_core::cluster::replication::quorum_floor), which the code calls the *floor*,
//! to the primaries on this node.

use std::sync::Arc;

use parking_lot::Mutex;
use tumen_core::SortedMap;
use tumen_core::cluster::placement::snapshot::Snapshot;
use tumen_core::cluster::replication::quorum_floor::{Floor, GroupFloor};
use tumen_core::ids::GroupId;

use crate::replication::local_node::LocalNode;
use crate::replication::replica::LocalReplica;
use crate::replication::replica_table::ReplicaTable;

/// The operator's orders, and the floors that follow from them under the newest snapshot.
struct FloorState {
    orders: Floor,
    by_group: SortedMap<GroupId, GroupFloor>,
}

impl Default for FloorState {
    fn default() -> Self {
        Self { orders: Floor::unknown(), by_group: SortedMap::new() }
    }
}

impl FloorState {
    /// Passes the floor of its group to a replica.
    fn apply_to(&self, replica: &LocalReplica) {
        if let Some(floor) = self.by_group.get(&replica.partition.group) {
            replica.set_floor(*floor);
        }
    }

    /// Computes the floors for a snapshot.
    fn update(&mut self, snapshot: &Snapshot, replicas: &ReplicaTable) {
        let groups = snapshot.groups.iter().map(|group| (group.id, self.orders.in_group(snapshot, group.id)));
        let by_group: SortedMap<GroupId, GroupFloor> = groups.collect();
        if self.by_group != by_group {
            self.by_group = by_group;
            replicas.all().iter().for_each(|replica| self.apply_to(replica));
        }
    }
}

/// Keeps the floors of all replicas up to date.
pub(crate) struct Floors {
    local: Arc<LocalNode>,
    replicas: Arc<ReplicaTable>,
    /// Lock order: this lock first, then the replicas' locks.
    state: Mutex<FloorState>,
}

impl Floors {
    pub(in crate::replication) fn new(local: &Arc<LocalNode>, replicas: &Arc<ReplicaTable>) -> Self {
        Self { local: Arc::clone(local), replicas: Arc::clone(replicas), state: Mutex::default() }
    }

    /// Applies the operator's settings from the configuration. Primaries act on them at their next timer.
    pub(crate) fn handle_floor(&self, orders: Floor) {
        self.state.lock().orders = orders;
        self.update_floors();
    }

    pub(in crate::replication) fn update_floors(&self) {
        // Snapshots and orders arrive on two tasks. The snapshot is read under the lock, so the newest result wins.
        let mut floors = self.state.lock();
        if let Some(snapshot) = self.local.newest_snapshot() {
            floors.update(&snapshot, &self.replicas);
        }
    }

    /// Passes the floor of its group to a replica that becomes primary.
    pub(super) fn apply_to(&self, replica: &LocalReplica) {
        self.state.lock().apply_to(replica);
    }
}
