//! Replicas on the stalled disks of other nodes, and on full nodes. A primary treats them as gone, so they stop counting,
//! and count again once they have caught up.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::MutexGuard;
use tumen_core::cluster::capacity::LeftOut;
use tumen_core::cluster::snapshot::{Assignment, Snapshot};
use tumen_core::ids::{NodeName, PartitionId};
use tumen_core::partitions::replication::Record;

use super::leadership::wanted_and_gone;
use super::replica::ReplicaActions;
use super::shared::Replication;

/// The stalled disks, and the snapshot to which a change of them applies.
#[derive(Default)]
pub(super) struct StalledDisks {
    nodes: Vec<NodeName>,
    /// The replicas on full nodes that their partitions can do without.
    left_out: BTreeMap<PartitionId, Vec<LeftOut>>,
    snapshot: Option<Arc<Snapshot>>,
    has_changed: bool,
}

impl Replication {
    /// Replaces the list of nodes whose disk is stalled. It takes effect with the next timer, and never waits for the disk.
    pub fn handle_stalled_disks(&self, nodes: &BTreeSet<NodeName>) {
        let mut stalled = self.stalled_disks();
        stalled.nodes = nodes.iter().filter(|node| **node != self.shared.me).cloned().collect();
        stalled.has_changed = true;
    }

    /// The other nodes whose disk is stalled.
    pub(crate) fn stalled_nodes(&self) -> Vec<NodeName> {
        self.stalled_disks().nodes.clone()
    }

    /// The counted replicas of the partitions that this node leads.
    pub(crate) fn led_records(&self) -> BTreeMap<PartitionId, Record> {
        self.replicas().iter().filter_map(|it| Some((it.partition, it.record_as_primary()?))).collect()
    }

    /// Replaces the list of replicas on full nodes that should not count. It takes effect with the next timer.
    pub(crate) fn handle_left_out(&self, left_out: BTreeMap<PartitionId, Vec<LeftOut>>) {
        let mut stalled = self.stalled_disks();
        stalled.has_changed |= stalled.left_out != left_out;
        stalled.left_out = left_out;
    }

    /// Records the snapshot that the replicas follow.
    pub(super) fn follow_snapshot(&self, snapshot: &Arc<Snapshot>) {
        self.stalled_disks().snapshot = Some(Arc::clone(snapshot));
    }

    /// The nodes that should have a replica of a partition, and those that are gone, stalled or full.
    pub(super) fn wanted_and_unavailable(
        &self,
        snapshot: &Snapshot,
        partition: PartitionId,
        assignment: &Assignment,
    ) -> (Vec<NodeName>, Vec<NodeName>) {
        let (mut wanted, mut gone) = wanted_and_gone(snapshot, assignment);
        let stalled = self.stalled_disks();
        gone.extend_from_slice(&stalled.nodes);
        let left_out = stalled.left_out.get(&partition).cloned().unwrap_or_default();
        // The control threads take this lock, and a replica may wait for the disk.
        drop(stalled);
        for left_out in left_out.iter().filter(|it| it.node != self.shared.me) {
            let own = self.replica(partition).and_then(|replica| replica.record_as_primary());
            let record = own.filter(|it| it.epoch == assignment.epoch).unwrap_or_else(|| assignment.record());
            left_out.apply(&record, &mut wanted, &mut gone);
        }
        (wanted, gone)
    }

    /// Passes a changed list to the primaries.
    pub(super) fn apply_stalled_disks(&self) {
        let snapshot = {
            let mut stalled = self.stalled_disks();
            std::mem::take(&mut stalled.has_changed).then(|| stalled.snapshot.clone()).flatten()
        };
        let Some(snapshot) = snapshot else { return };
        for replica in self.replicas() {
            let Some(assignment) = snapshot.assignment(replica.partition) else { continue };
            let (wanted, gone) = self.wanted_and_unavailable(&snapshot, replica.partition, assignment);
            let mut out = ReplicaActions::default();
            replica.handle_assignment(self.now(), wanted, gone, &mut out);
            self.perform(&replica, out);
        }
        // A snapshot that was applied meanwhile must have the last word.
        let mut stalled = self.stalled_disks();
        stalled.has_changed |=
            !stalled.snapshot.as_ref().is_some_and(|newest| Arc::ptr_eq(newest, &snapshot));
    }

    fn stalled_disks(&self) -> MutexGuard<'_, StalledDisks> {
        self.shared.stalled_disks.lock()
    }
}
