//! Checks that this node's replicas are counted in their quorums and have caught up. Readiness, and the leader's choice
//! of primaries, depend on that.
//!
//! ```text
//!  start, or lost and back ─▶ catching up: not ready ─ all its replicas are complete ─▶ ready, also while it gets further ones
//! ```
//!
//! If a node is drained or lost, all other nodes receive replicas at the same time. They must stay ready during those
//! transfers.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tumen_core::cluster::placement::snapshot::Snapshot;
use tumen_core::ids::{NodeName, PartitionId};

use super::local_node::LocalNode;
use super::replica::LocalReplica;
use super::replica_table::ReplicaTable;

/// Knows whether this node has caught up.
pub(crate) struct Completeness {
    local: Arc<LocalNode>,
    replicas: Arc<ReplicaTable>,
    /// True once all replicas on this node were complete, until the cluster continues without the node.
    has_caught_up: AtomicBool,
}

impl Completeness {
    pub(super) fn new(local: &Arc<LocalNode>, replicas: &Arc<ReplicaTable>) -> Self {
        Self {
            local: Arc::clone(local),
            replicas: Arc::clone(replicas),
            has_caught_up: AtomicBool::default(),
        }
    }

    /// Number of partitions whose replicas are all complete, as far as this node knows, and number of partitions with a
    /// replica here. Replicas on lost or leaving nodes are not expected to count. Nor are those on nodes that are away,
    /// because a primary that never reached them can't see whether they count.
    pub(crate) fn count_complete(&self, snapshot: &Snapshot) -> (usize, usize) {
        // A deploy is complete only once a failover to this node would change no state.
        self.count_complete_on(snapshot, |_| true, LocalReplica::are_workers_compared)
    }

    /// Number of complete replicas on this node and of all that it should have, while it catches up after a start or an
    /// absence. `None`: it has caught up.
    pub(crate) fn check_caught_up(&self, snapshot: &Snapshot) -> Option<(usize, usize)> {
        if self.has_caught_up.load(Ordering::Acquire) {
            return None;
        }
        let (complete, all) = self.count_complete_on(snapshot, |node| *node == self.local.me, |_| true);
        // A snapshot without this node wants no replica here, which would count as caught up from then on.
        if complete == all && self.may_serve_in(snapshot) {
            self.has_caught_up.store(true, Ordering::Release);
        }
        (complete < all).then_some((complete, all))
    }

    /// Returns whether this node's replica of a partition has caught up, if it has one.
    pub(crate) fn has_caught_up_in(&self, snapshot: &Snapshot, partition: PartitionId) -> bool {
        if self.check_caught_up(snapshot).is_none() {
            return true;
        }
        let me = std::slice::from_ref(&self.local.me);
        self.replicas.get(partition).is_none_or(|replica| replica.are_complete(self.local.now(), me))
    }

    /// Partitions in which the leader may take this node's replica for complete although it isn't, sorted.
    pub(crate) fn lagging(&self, snapshot: &Snapshot) -> Vec<PartitionId> {
        let now = self.local.now();
        let me = &self.local.me;
        let counted = snapshot.partitions().filter(|(_, assignment)| assignment.is_in_sync(me));
        let missing = counted
            .map(|(partition, _)| partition)
            .filter(|partition| self.replicas.get(*partition).is_none());
        let mut lagging: Vec<PartitionId> = missing.collect();
        for replica in self.replicas.all().iter() {
            let is_counted = snapshot.assignment(replica.partition).is_some_and(|it| it.is_in_sync(me));
            if replica.lags(now, is_counted) {
                lagging.push(replica.partition);
            }
        }
        lagging.sort_unstable();
        lagging
    }

    /// If a snapshot continues without this boot, its replicas may miss writes from now on.
    pub(super) fn handle_own_status(&self, snapshot: &Snapshot) {
        if !self.may_serve_in(snapshot) && self.has_caught_up.swap(false, Ordering::AcqRel) {
            self.replicas.all().iter().for_each(|replica| replica.handle_left_behind());
        }
    }

    fn may_serve_in(&self, snapshot: &Snapshot) -> bool {
        let member = snapshot.member(self.local.me.as_str());
        member.is_some_and(|member| {
            member.id() == &self.local.boot && member.status.may_serve() && !snapshot.is_silent(member)
        })
    }

    /// As [`Self::count_complete`], for the replicas on the selected nodes.
    fn count_complete_on(
        &self,
        snapshot: &Snapshot,
        is_selected: impl Fn(&NodeName) -> bool,
        is_ready: impl Fn(&LocalReplica) -> bool,
    ) -> (usize, usize) {
        let index = snapshot.member_index(self.local.me.as_str()).map(|at| at as u32);
        let Some(index) = index else { return (0, 0) };
        if self.replicas.kinds().is_empty() {
            return (0, 0);
        }

        let now = self.local.now();
        let leaving = self.local.departures().leaving(snapshot);
        let mut complete = 0;
        let mut all = 0;
        for (partition, assignment) in snapshot.partitions() {
            let replicated = snapshot.group(partition.group).is_some_and(|group| group.spec.replicated);
            if !replicated || !assignment.copies.contains(&index) {
                continue;
            }

            let members = assignment.copies.iter().map(|at| &snapshot.members[*at as usize]);
            let nodes = members.filter(|member| member.status.may_serve()).map(|member| member.name());
            let nodes: Vec<NodeName> =
                nodes.filter(|node| is_selected(node) && !leaving.contains(node)).cloned().collect();
            all += 1;
            complete += usize::from(
                self.replicas
                    .get(partition)
                    .is_some_and(|replica| replica.are_complete(now, &nodes) && is_ready(&replica)),
            );
        }
        (complete, all)
    }
}
