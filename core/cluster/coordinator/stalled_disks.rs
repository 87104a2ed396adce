//! Nodes whose disk is stalled. They keep their replicas and their lease, and other replicas become primary.

use std::borrow::Cow;
use std::collections::BTreeSet;

use super::{Coordinator, Effect, Now, RebalancePolicy};
use crate::cluster::snapshot::Snapshot;
use crate::ids::NodeName;

impl Coordinator {
    /// Replaces the list of nodes whose disk is stalled. A node that is no longer listed receives its share again.
    pub fn handle_stalled_disks(&mut self, now: Now, nodes: BTreeSet<NodeName>) -> Vec<Effect> {
        if self.stalled_disks == nodes {
            return Vec::new();
        }
        if !self.stalled_disks.is_subset(&nodes) && self.config.rebalance == RebalancePolicy::Auto {
            self.follow_up.schedule(true);
            self.follow_up.handle_replicas_in_sync(now.moment);
        }
        (self.stalled_disks, self.checked_for_unreadable) = (nodes, None);
        self.decide(now)
    }

    /// Removes the replicas on stalled disks from a snapshot for choosing primaries, in each partition that can
    /// continue without them.
    pub(super) fn without_stalled_disks<'a>(&self, mut snapshot: Cow<'a, Snapshot>) -> Cow<'a, Snapshot> {
        if self.stalled_disks.is_empty() {
            return snapshot;
        }
        for assignment in snapshot.to_mut().groups.iter_mut().flat_map(|group| &mut group.assignments) {
            let works = |node: &NodeName| !self.stalled_disks.contains(node);
            let working = assignment.members.iter().filter(|replica| works(&replica.node)).count();
            if 2 * working >= assignment.members.len() {
                assignment.members.retain(|replica| works(&replica.node));
            }
        }
        snapshot
    }
}
