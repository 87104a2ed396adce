//! Replicas on the stalled disks of other nodes, and on full nodes. A primary treats them as gone, so they stop counting,
//! and count again once they have caught up.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::Mutex;
use tumen_core::cluster::membership::member::{Member, Status};
use tumen_core::cluster::placement::snapshot::{Assignment, Snapshot};
use tumen_core::cluster::replication::capacity::LeftOut;
use tumen_core::ids::{NodeName, PartitionId};

use super::driver::Driver;
use super::local_node::LocalNode;
use super::perform::Perform;
use super::replica_table::ReplicaTable;

/// Where the replicas of a partition belong.
pub(super) struct Placement {
    pub(super) wanted: Vec<NodeName>,
    /// Writes continue without these nodes.
    pub(super) gone: Vec<NodeName>,
}

#[derive(Default)]
struct Stalled {
    nodes: Vec<NodeName>,
    /// The replicas on full nodes that their partitions can do without.
    left_out: BTreeMap<PartitionId, Vec<LeftOut>>,
    snapshot: Option<Arc<Snapshot>>,
    has_changed: bool,
}

/// The stalled disks, and the snapshot to which a change of them applies.
pub(crate) struct StalledDisks {
    local: Arc<LocalNode>,
    replicas: Arc<ReplicaTable>,
    driver: Arc<Driver>,
    state: Mutex<Stalled>,
}

impl StalledDisks {
    pub(super) fn new(local: &Arc<LocalNode>, replicas: &Arc<ReplicaTable>, driver: &Arc<Driver>) -> Self {
        Self {
            local: Arc::clone(local),
            replicas: Arc::clone(replicas),
            driver: Arc::clone(driver),
            state: Mutex::default(),
        }
    }

    /// The other nodes whose disk is stalled.
    pub(crate) fn nodes(&self) -> Vec<NodeName> {
        self.state.lock().nodes.clone()
    }

    /// Replaces these nodes. It takes effect with the next timer, and never waits for the disk.
    pub(crate) fn set_nodes(&self, nodes: &BTreeSet<NodeName>) {
        let mut stalled = self.state.lock();
        stalled.nodes = nodes.iter().filter(|node| **node != self.local.me).cloned().collect();
        stalled.has_changed = true;
    }

    /// Replaces the replicas on full nodes that should not count. It takes effect with the next timer.
    pub(crate) fn set_left_out(&self, left_out: BTreeMap<PartitionId, Vec<LeftOut>>) {
        let mut stalled = self.state.lock();
        stalled.has_changed |= stalled.left_out != left_out;
        stalled.left_out = left_out;
    }

    /// Records the snapshot that the replicas follow.
    pub(super) fn follow_snapshot(&self, snapshot: &Arc<Snapshot>) {
        self.state.lock().snapshot = Some(Arc::clone(snapshot));
    }

    /// The nodes that should have a replica of a partition, and those that are gone, stalled or full.
    pub(super) fn placement(
        &self,

        snapshot: &Snapshot,
        partition: PartitionId,
        assignment: &Assignment,
    ) -> Placement {
        let Placement { mut wanted, mut gone } = wanted_and_gone(snapshot, assignment);
        let stalled = self.state.lock();
        gone.extend_from_slice(&stalled.nodes);
        let left_out = stalled.left_out.get(&partition).cloned().unwrap_or_default();
        // The control threads take this lock, and a replica may wait for the disk.
        drop(stalled);
        for left_out in left_out.iter().filter(|it| it.node != self.local.me) {
            let own = self
                .replicas
                .get(partition)
                .and_then(|replica| replica.read_primary(|logic| logic.record().clone()));
            let record = own.filter(|it| it.epoch == assignment.epoch).unwrap_or_else(|| assignment.record());
            left_out.apply(&record, &mut wanted, &mut gone);
        }
        Placement { wanted, gone }
    }

    /// The snapshot to apply again, if a list has changed.
    fn take_change(&self) -> Option<Arc<Snapshot>> {
        let mut stalled = self.state.lock();
        if std::mem::take(&mut stalled.has_changed) { stalled.snapshot.clone() } else { None }
    }

    fn handle_applied(&self, snapshot: &Arc<Snapshot>) {
        // If a newer snapshot was applied in the meantime, apply it again, so that it has the last word.
        let mut stalled = self.state.lock();
        stalled.has_changed |= !stalled.snapshot.as_ref().is_some_and(|newest| Arc::ptr_eq(newest, snapshot));
    }

    /// Passes a changed list to the primaries.
    pub(super) fn apply_stalled_disks(&self) {
        let Some(snapshot) = self.take_change() else { return };
        for replica in self.replicas.all().iter() {
            let Some(assignment) = snapshot.assignment(replica.partition) else { continue };
            let Placement { wanted, gone } = self.placement(&snapshot, replica.partition, assignment);
            let now = self.local.now();
            self.driver.drive(replica, |out| {
                replica.tell_primary(out, |logic| logic.handle_assignment(now, wanted, gone));
            });
        }
        self.handle_applied(&snapshot);
    }
}

/// Returns the nodes that should have a replica according to this snapshot, and the nodes that are gone, so that writes
/// continue without them. The second list has all lost and silent nodes, even those whose replica isn't counted.
/// Otherwise the primary would add a dropped replica again, because that replica's last message showed it as complete.
fn wanted_and_gone(snapshot: &Snapshot, assignment: &Assignment) -> Placement {
    let wanted = assignment.copies.iter().map(|at| snapshot.members[*at as usize].name().clone()).collect();
    let lost = snapshot.members.iter().filter(|member| snapshot.has_failed(member));
    let lost = lost.map(|member| member.name().clone());
    let previous_members = assignment.members.iter().map(|replica| replica.node.clone());
    let previous_members = previous_members.filter(|node| snapshot.member(node.as_str()).is_none());
    let gone = lost.chain(previous_members).chain(exited_too_early(snapshot, assignment));
    Placement { wanted, gone: gone.collect() }
}

/// Returns the nodes that have stopped on purpose before the other replicas were enough for a write quorum. The primary
/// retires their replicas, as far as the minimum write quorum allows, although another replica is still being
/// transferred (M6). It never does that for a node that has failed.
fn exited_too_early(snapshot: &Snapshot, assignment: &Assignment) -> Vec<NodeName> {
    let counted = assignment.members.iter().filter_map(|replica| snapshot.member(replica.node.as_str()));
    let (away, others): (Vec<&Member>, Vec<&Member>) = counted.partition(|it| it.status == Status::Away);

    let are_others_up = others.iter().all(|it| it.status == Status::Up && !snapshot.is_silent(it));
    if away.is_empty() || !are_others_up || !(1..assignment.record().write_quorum()).contains(&others.len()) {
        return Vec::new();
    }
    away.into_iter().map(|member| member.name().clone()).collect()
}
