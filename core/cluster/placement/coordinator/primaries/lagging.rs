//! Tracks counted replicas that are still missing data, so that they aren't chosen as primaries. Such replicas are on a
//! node that has returned, with its old disk or with a new one.
//!
//! ```text
//!  node: "partition 3 lags here" ─▶ is a replica that doesn't lag left? ─ yes ─▶ only such a one becomes primary
//!                                                                       └ no ──▶ any does, and fetches the rest first
//!  node: "it has caught up" ──────▶ rebalance follow-up
//! ```
//!
//! Until a boot has reported, all its replicas count as lagging. Reports only select among the counted replicas, so a
//! wrong report costs time but loses no data.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use crate::cluster::membership::member::Member;
use crate::cluster::placement::snapshot::Snapshot;
use crate::cluster::replication::replica_set::ReplicaId;
use crate::ids::{NodeBoot, PartitionId};
use crate::sorting::CollectOrdered;

/// The partitions whose replica lags, for each boot that has reported them.
pub type LaggingReplicas = BTreeMap<NodeBoot, BTreeSet<PartitionId>>;

/// The reports about replicas that lag.
#[derive(Debug, Default)]
pub(crate) struct Lagging {
    /// `None`: no replica lags.
    reports: Option<LaggingReplicas>,
}

impl Lagging {
    /// Replaces the reports. Returns whether a replica may have caught up.
    pub(crate) fn replace(&mut self, reports: LaggingReplicas) -> bool {
        let has_progressed = |(boot, lagging): (&NodeBoot, &BTreeSet<PartitionId>)| {
            let before = self.reports.as_ref().and_then(|before| before.get(boot));
            before.is_none_or(|before| !before.is_subset(lagging))
        };
        let has_progressed = reports.iter().any(has_progressed);
        self.reports = Some(reports);
        has_progressed
    }

    /// Returns the reports that have arrived.
    pub(crate) fn reports(&self) -> LaggingReplicas {
        self.reports.clone().unwrap_or_default()
    }

    /// Removes the replicas that lag on `members` from `promotable`, a copy of `snapshot`, unless a partition has no others.
    pub(crate) fn remove_from<'a>(
        &self,
        mut promotable: Cow<'a, Snapshot>,
        snapshot: &Snapshot,
        members: &[Member],
    ) -> Cow<'a, Snapshot> {
        let Some(reports) = &self.reports else { return promotable };
        if !self.any_lags(members) {
            return promotable;
        }

        // `None`: the member lags everywhere.
        let serving: BTreeMap<_, _> = (members.iter().filter(|member| member.status.may_serve()))
            .map(|member| (member.name(), (member.id(), reports.get(member.id()))))
            .collect_map();

        for group in &mut promotable.to_mut().groups {
            for (index, assignment) in (0..).zip(&mut group.assignments) {
                let partition = PartitionId { group: group.id, index };
                let primary = snapshot.primary(assignment).map(Member::id);
                let has_data = |replica: &ReplicaId| {
                    serving.get(&replica.node).is_some_and(|(boot, lagging)| {
                        primary == Some(*boot) || lagging.is_some_and(|lagging| !lagging.contains(&partition))
                    })
                };
                if assignment.members.iter().any(has_data) {
                    assignment.members.retain(has_data);
                }
            }
        }
        promotable
    }

    /// Returns whether a replica lags on one of these members that may serve.
    pub(crate) fn any_lags(&self, members: &[Member]) -> bool {
        let Some(reports) = &self.reports else { return false };
        let lags = |member: &Member| reports.get(member.id()).is_none_or(|lagging| !lagging.is_empty());
        members.iter().any(|member| member.status.may_serve() && lags(member))
    }
}
