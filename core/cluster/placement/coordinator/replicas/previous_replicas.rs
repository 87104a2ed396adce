//! Remembers which partitions the disks of removed members have, so that a node that returns gets the same ones again. It then
//! receives only what has changed.
//!
//! Each voter keeps this record only in memory. A leader without it places the replicas as for a new node, which only
//! costs additional transfers.

use std::collections::VecDeque;

use crate::assignment::Layout;
use crate::cluster::membership::member::Member;
use crate::cluster::membership::start_marks::Mark;
use crate::cluster::placement::draft::ReplicaList;
use crate::cluster::placement::snapshot::Snapshot;
use crate::ids::NodeName;

/// Maximum number of remembered nodes. The one that was removed first is forgotten first.
const NODES_MAX: usize = 64;

/// The removed members with disks, each with the users' partitions of which it had a replica.
#[derive(Debug, Default)]
pub(crate) struct PreviousReplicas(VecDeque<(NodeName, Vec<usize>)>);

impl PreviousReplicas {
    /// Notes the members that `next` has removed. A node that is a member again deletes the replicas that it didn't get back.
    pub(crate) fn handle_snapshot(&mut self, previous: &Snapshot, next: &Snapshot) {
        self.0.retain(|(node, _)| previous.cluster == next.cluster && next.member(node.as_str()).is_none());
        if previous.cluster != next.cluster
            || previous.version == next.version
            || !next.users().spec.replicated
        {
            return;
        }

        for (at, member) in (0..).zip(&previous.members) {
            if next.member(member.name().as_str()).is_some() || member.info.shows(Mark::InMemory) {
                continue;
            }

            let held =
                previous.users().assignments.iter().enumerate().filter(|(_, it)| it.copies.contains(&at));
            let partitions: Vec<usize> = held.map(|(index, _)| index).collect();
            if !partitions.is_empty() {
                self.0.push_back((member.name().clone(), partitions));
            }
        }
        self.0.drain(..self.0.len().saturating_sub(NODES_MAX));
    }

    /// Returns the previous replicas of the returning nodes among `members`, or `None` if no node returns.
    pub(crate) fn of_returning(&self, snapshot: &Snapshot, members: &[Member]) -> Option<Layout> {
        let mut rows: Vec<ReplicaList> = Vec::new();
        for (node, partitions) in self.0.iter().filter(|(node, _)| members.iter().any(|it| it.name() == node))
        {
            rows.resize(snapshot.users().assignments.len(), ReplicaList::new());
            for index in partitions {
                rows.get_mut(*index)?.push(node.clone());
            }
        }
        (!rows.is_empty()).then(|| Layout::from_names(&rows))
    }
}
