//! Passes the [floor of the write quorum](tumen_core::cluster::floor) to the primaries on this node.

use std::collections::BTreeMap;

use parking_lot::MutexGuard;
use tumen_core::cluster::floor::Floor;
use tumen_core::ids::GroupId;

use crate::replication::replica::LocalReplica;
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
}

impl Replication {
    /// The configuration has these orders. Primaries act on them with their next timer.
    pub(crate) fn handle_floor(&self, orders: Floor) {
        self.floors().orders = orders;
        self.update_floors();
    }

    /// Computes the floors for the newest snapshot.
    pub(in crate::replication) fn update_floors(&self) {
        // Snapshots and orders arrive on two tasks. The lock lets the newest result win.
        let mut floors = self.floors();
        let Some(snapshot) = self.shared.newest_snapshot.load_full() else { return };
        let groups =
            snapshot.groups.iter().map(|group| (group.id, floors.orders.in_group(&snapshot, group.id)));
        let by_group: BTreeMap<GroupId, u32> = groups.collect();
        if floors.by_group != by_group {
            floors.by_group = by_group;
            self.replicas().iter().for_each(|replica| floors.apply_to(replica));
        }
    }

    pub(super) fn floors(&self) -> MutexGuard<'_, Floors> {
        self.shared.floors.lock()
    }
}
