//! Passes the [floor of the write quorum](tumen_core::cluster::floor) to the primaries on this node.

use std::collections::BTreeMap;

use tumen_core::cluster::floor::Floor;
use tumen_core::cluster::snapshot::Snapshot;
use tumen_core::ids::GroupId;

use crate::replication::replica::LocalReplica;
use crate::replication::replica_table::ReplicaTable;
use crate::replication::shared::Replication;

/// The operator's orders, and the floors that follow from them under the newest snapshot.
pub(in crate::replication) struct Floors {
    orders: Floor,
    by_group: BTreeMap<GroupId, u32>,
}

impl Default for Floors {
    fn default() -> Self {
        Self { orders: Floor::unknown(), by_group: BTreeMap::new() }
    }
}

impl Floors {
    /// Passes the floor of its group to a replica.
    pub(super) fn apply_to(&self, replica: &LocalReplica) {
        if let Some(floor) = self.by_group.get(&replica.partition.group) {
            replica.set_floor(*floor);
        }
    }

    /// Computes the floors for a snapshot.
    fn update(&mut self, snapshot: &Snapshot, replicas: &ReplicaTable) {
        let groups = snapshot.groups.iter().map(|group| (group.id, self.orders.in_group(snapshot, group.id)));
        let by_group: BTreeMap<GroupId, u32> = groups.collect();
        if self.by_group != by_group {
            self.by_group = by_group;
            replicas.all().iter().for_each(|replica| self.apply_to(replica));
        }
    }
}

impl Replication {
    /// The configuration has these orders. Primaries act on them with their next timer.
    pub(crate) fn handle_floor(&self, orders: Floor) {
        self.shared.floors.lock().orders = orders;
        self.update_floors();
    }

    pub(in crate::replication) fn update_floors(&self) {
        // Snapshots and orders arrive on two tasks. The snapshot is read under the lock, so the newest result wins.
        let mut floors = self.shared.floors.lock();
        if let Some(snapshot) = self.shared.newest_snapshot.load_full() {
            floors.update(&snapshot, &self.shared.replicas);
        }
    }
}
