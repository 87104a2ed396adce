//! Tells a failover from a planned move. In a planned move, the primary releases the partition, after it has passed on
//! its last writes.

use std::collections::BTreeSet;

use super::Coordinator;
use super::members::known_nodes::Departure;
use crate::cluster::consensus::lease::Release;
use crate::cluster::membership::departures::Departures;
use crate::cluster::placement::proposed_snapshot::ProposedSnapshot;
use crate::cluster::placement::snapshot::GroupPlan;
use crate::ids::{NodeBoot, PartitionId};

impl Coordinator {
    /// Returns the partitions that lose their primary in a proposed snapshot without that primary's release, and that
    /// have other replicas which may be missing its last writes. Only the `wanted` groups are included.
    pub fn failovers_in(
        &self,
        proposed: &ProposedSnapshot,
        wanted: impl Fn(&GroupPlan) -> bool,
    ) -> BTreeSet<PartitionId> {
        let Some(previous) = &self.control.snapshot else { return BTreeSet::new() };
        let groups: Vec<_> = previous.groups.iter().filter(|it| wanted(it)).map(|it| it.id).collect();
        if groups.is_empty() {
            return BTreeSet::new();
        }

        let next = proposed.complete(Some(previous));
        let releases: BTreeSet<(&NodeBoot, Release)> = self.grantor.unanswered_releases().collect();
        let departures = Departures::of(&self.control.configuration);
        let is_stopping = |id: &NodeBoot| matches!(departures.get(id), Some(Departure::Stop { .. }));

        let mut failovers = BTreeSet::new();
        for (partition, assignment) in previous.partitions() {
            if !groups.contains(&partition.group) || assignment.members.len() < 2 {
                continue;
            }
            let Some((primary, epoch)) = previous.primary_of(partition) else { continue };
            let successor = next.primary_of(partition).map(|(successor, _)| successor);
            if successor == Some(primary) || releases.contains(&(primary, Release { partition, epoch })) {
                continue;
            }

            // If all replicas stop, no node is left to release the partition to, and each one exits with the whole log.
            let has_staying_successor = successor.is_some_and(|it| previous.names(it) && !is_stopping(it));
            if has_staying_successor || !is_stopping(primary) {
                failovers.insert(partition);
            }
        }
        failovers
    }
}
