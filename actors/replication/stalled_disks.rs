//! Replicas on the stalled disks of other nodes, and on full nodes. A primary treats them as gone, so they stop counting,
//! and count again once they have caught up.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::Mutex;
use tumen_core::cluster::capacity::LeftOut;
use tumen_core::cluster::snapshot::{Assignment, Snapshot};
use tumen_core::ids::{NodeName, PartitionId};
use tumen_core::partitions::replication::Record;

use super::leadership::wanted_and_gone;
use super::replica_table::ReplicaTable;
use super::shared::Replication;

/// The stalled disks, and the snapshot to which a change of them applies.
pub(super) struct StalledDisks {
    me: NodeName,
    state: Mutex<Stalled>,
}

#[derive(Default)]
struct Stalled {
    nodes: Vec<NodeName>,
    /// The replicas on full nodes that their partitions can do without.
    left_out: BTreeMap<PartitionId, Vec<LeftOut>>,
    snapshot: Option<Arc<Snapshot>>,
    has_changed: bool,
}

impl StalledDisks {
    pub(super) fn new(me: NodeName) -> Self {
        Self { me, state: Mutex::default() }
    }

    fn nodes(&self) -> Vec<NodeName> {
        self.state.lock().nodes.clone()
    }

    fn set_nodes(&self, nodes: &BTreeSet<NodeName>) {
        let mut stalled = self.state.lock();
        stalled.nodes = nodes.iter().filter(|node| **node != self.me).cloned().collect();
        stalled.has_changed = true;
    }

    fn set_left_out(&self, left_out: BTreeMap<PartitionId, Vec<LeftOut>>) {
        let mut stalled = self.state.lock();
        stalled.has_changed |= stalled.left_out != left_out;
        stalled.left_out = left_out;
    }

    /// Records the snapshot that the replicas follow.
    pub(super) fn follow_snapshot(&self, snapshot: &Arc<Snapshot>) {
        self.state.lock().snapshot = Some(Arc::clone(snapshot));
    }

    /// The nodes that should have a replica of a partition, and those that are gone, stalled or full.
    pub(super) fn wanted_and_unavailable(
        &self,
        replicas: &ReplicaTable,
        snapshot: &Snapshot,
        partition: PartitionId,
        assignment: &Assignment,
    ) -> (Vec<NodeName>, Vec<NodeName>) {
        let (mut wanted, mut gone) = wanted_and_gone(snapshot, assignment);
        let stalled = self.state.lock();
        gone.extend_from_slice(&stalled.nodes);
        let left_out = stalled.left_out.get(&partition).cloned().unwrap_or_default();
        // The control threads take this lock, and a replica may wait for the disk.
        drop(stalled);
        for left_out in left_out.iter().filter(|it| it.node != self.me) {
            let own = replicas.get(partition).and_then(|replica| replica.record_as_primary());
            let record = own.filter(|it| it.epoch == assignment.epoch).unwrap_or_else(|| assignment.record());
            left_out.apply(&record, &mut wanted, &mut gone);
        }
        (wanted, gone)
    }

    /// The snapshot to apply again, if a list has changed.
    fn take_change(&self) -> Option<Arc<Snapshot>> {
        let mut stalled = self.state.lock();
        std::mem::take(&mut stalled.has_changed).then(|| stalled.snapshot.clone()).flatten()
    }

    fn handle_applied(&self, snapshot: &Arc<Snapshot>) {
        // A snapshot that was applied meanwhile must have the last word.
        let mut stalled = self.state.lock();
        stalled.has_changed |= !stalled.snapshot.as_ref().is_some_and(|newest| Arc::ptr_eq(newest, snapshot));
    }
}

impl Replication {
    /// Replaces the list of nodes whose disk is stalled. It takes effect with the next timer, and never waits for the disk.
    pub fn handle_stalled_disks(&self, nodes: &BTreeSet<NodeName>) {
        self.shared.stalled_disks.set_nodes(nodes);
    }

    /// The other nodes whose disk is stalled.
    pub(crate) fn stalled_nodes(&self) -> Vec<NodeName> {
        self.shared.stalled_disks.nodes()
    }

    /// The counted replicas of the partitions that this node leads.
    pub(crate) fn led_records(&self) -> BTreeMap<PartitionId, Record> {
        self.replicas().iter().filter_map(|it| Some((it.partition, it.record_as_primary()?))).collect()
    }

    /// Replaces the list of replicas on full nodes that should not count. It takes effect with the next timer.
    pub(crate) fn handle_left_out(&self, left_out: BTreeMap<PartitionId, Vec<LeftOut>>) {
        self.shared.stalled_disks.set_left_out(left_out);
    }

    /// Passes a changed list to the primaries.
    pub(super) fn apply_stalled_disks(&self) {
        let Some(snapshot) = self.shared.stalled_disks.take_change() else { return };
        for replica in self.replicas() {
            let Some(assignment) = snapshot.assignment(replica.partition) else { continue };
            let (wanted, gone) = self.shared.stalled_disks.wanted_and_unavailable(
                &self.shared.replicas,
                &snapshot,
                replica.partition,
                assignment,
            );
            self.drive(&replica, |out| replica.handle_assignment(self.now(), wanted, gone, out));
        }
        self.shared.stalled_disks.handle_applied(&snapshot);
    }
}
