//! Decides when a stopping node may exit (M9): once each of its partitions can serve without all stopping nodes, or
//! never will be able to.

use std::sync::Arc;

use super::{Need, NeedTarget, Needs};
use crate::SortedMap;
use crate::cluster::health::margin::{ConsequenceKind, Facts};
use crate::cluster::membership::member::Member;
use crate::cluster::placement::coordinator::takers;
use crate::cluster::replication::quorum_floor::GroupFloor;
use crate::ids::{GroupId, NodeName};

/// What the exit of a stopping node would do now.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Exit {
    /// True if a partition can't serve without the stopping nodes, and a new replica or a retirement can change that.
    pub awaits_quorum: bool,
    /// True if the node won't return with one of its counted replicas, and that replica is about to be replaced or
    /// retired. Until then its partition couldn't tolerate the loss of a further replica.
    pub awaits_replacement: bool,
    /// Names of the partitions that would keep too few replicas for a write.
    pub stalled: Vec<String>,
    /// Names of the partitions that would keep too few replicas to determine their last writes.
    pub lost: Vec<String>,
}

impl Exit {
    /// Judges the partitions in which the node's replica counts.
    pub fn of(facts: &Facts, node: &NodeName) -> Self {
        let snapshot = &*facts.snapshot;
        let is_present = |member: &Member| member.name() != node && facts.is_present(member);
        let present: Vec<bool> = snapshot.members.iter().map(is_present).collect();
        let ends: Vec<bool> = present.iter().map(|is_present| !is_present).collect();
        let takers = takers(&snapshot.members, is_present);
        let floors: SortedMap<GroupId, GroupFloor> = snapshot
            .groups
            .iter()
            .map(|group| (group.id, facts.floor.in_group(snapshot, group.id)))
            .collect();

        let mut needs = Needs { snapshot: Arc::clone(&facts.snapshot), needs: Vec::new() };
        needs.add_partitions(facts, &present);

        let mut exit = Self::default();
        for need in needs.needs {
            let NeedTarget::Partition { id, .. } = need.subject else { continue };
            let Some(assignment) = snapshot.assignment(id).filter(|it| it.is_in_sync(node)) else { continue };
            let record = assignment.record();
            // The margin assumes that missing replicas are dropped. But a replica on a stopped node may stay counted
            // for a long time.
            let need = Need { least: record.write_quorum(), ..need };

            let wanted = || assignment.copies.iter().map(|at| *at as usize);
            let is_copying = wanted().any(|at| present[at] && !need.nodes.contains(&at));
            let lower_quorums = || record.quorums_after_retirements(floors[&id.group]);
            if wanted().all(|at| snapshot.members[at].name() != node) {
                let is_surplus = record.members.len() > assignment.copies.len();
                exit.awaits_replacement |= is_copying || (is_surplus && lower_quorums().next().is_some());
            }

            let Some(consequence) = need.consequence(&ends) else { continue };
            // The snapshot may be older than a departure, so a replica that can be assigned counts like one that is.
            let can_copy = takers.iter().any(|taker| !assignment.is_in_sync(taker.name()));
            let can_shrink = lower_quorums().any(|quorum| quorum <= need.nodes.len());
            exit.awaits_quorum |= is_copying || can_copy || can_shrink;

            match consequence {
                ConsequenceKind::PartitionsLost | ConsequenceKind::DirectoriesLost => {
                    exit.lost.push(snapshot.name_of(id));
                }
                ConsequenceKind::Takeover => {}
                // Its primary retires the replicas of nodes that have exited.
                _ if can_shrink => {}
                _ => exit.stalled.push(snapshot.name_of(id)),
            }
        }
        exit
    }

    /// Returns whether the node should stay.
    pub const fn is_early(&self) -> bool {
        self.awaits_quorum || self.awaits_replacement
    }
}
