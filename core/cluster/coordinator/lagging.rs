//! Replicas that count and still lack data: those of a node that has returned, with its disk or with a new one.
//!
//! ```text
//!  node: "partition 3 lags here" ─▶ is a replica that doesn't lag left? ─ yes ─▶ only such a one becomes primary
//!                                                                       └ no ──▶ any does, and fetches the rest first
//!  node: "it has caught up" ──────▶ rebalance follow-up
//! ```
//!
//! A boot that has not reported yet lags everywhere. Reports only select among the counted replicas, so a wrong one costs time
//! and no data.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use super::{Coordinator, Effect, Now};
use crate::cluster::member::Member;
use crate::cluster::release::Release;
use crate::cluster::snapshot::Snapshot;
use crate::ids::{NodeBoot, PartitionId};
use crate::partitions::replica_set::ReplicaId;

/// The partitions whose replica lags, for each boot that has reported them.
pub type LaggingReplicas = BTreeMap<NodeBoot, BTreeSet<PartitionId>>;

impl Coordinator {
    /// Replaces the reports about replicas that lag. Until the first call, none lags.
    pub fn handle_lagging(&mut self, now: Now, reports: LaggingReplicas) -> Vec<Effect> {
        let has_progressed = |(boot, lagging): (&NodeBoot, &BTreeSet<PartitionId>)| {
            let before = self.lagging.as_ref().and_then(|before| before.get(boot));
            before.is_none_or(|before| !before.is_subset(lagging))
        };
        let has_progressed = reports.iter().any(has_progressed);
        self.lagging = Some(reports);
        if !has_progressed {
            return Vec::new();
        }
        self.follow_up.handle_replicas_in_sync(now.moment);
        self.decide(now)
    }

    /// Returns the snapshot for choosing primaries among `members`: without replicas that cannot be read or that lag, unless
    /// a partition has no others.
    pub(super) fn promotable_snapshot<'a>(
        &self,
        snapshot: &'a Snapshot,
        members: &[Member],
    ) -> Cow<'a, Snapshot> {
        let mut promotable = self.readable_snapshot(snapshot);
        let Some(reports) = self.lagging.as_ref().filter(|_| self.any_lags(members)) else {
            return promotable;
        };
        // `None`: the member lags everywhere.
        let nothing = BTreeSet::new();
        let serving: BTreeMap<_, _> = (members.iter().filter(|member| member.status.may_serve()))
            .map(|member| {
                let lagging = if member.info.release() >= Release::V0_1_2 {
                    reports.get(member.id())
                } else {
                    Some(&nothing)
                };
                (member.name(), (member.id(), lagging))
            })
            .collect();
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
    pub(super) fn any_lags(&self, members: &[Member]) -> bool {
        let Some(reports) = &self.lagging else { return false };
        let lags = |member: &Member| match reports.get(member.id()) {
            Some(lagging) => !lagging.is_empty(),
            None => member.info.release() >= Release::V0_1_2,
        };
        members.iter().any(|member| member.status.may_serve() && lags(member))
    }
}
