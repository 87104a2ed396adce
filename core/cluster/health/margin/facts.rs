//! The cluster as it is, and the best margin that its nodes allow.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::report::Tolerance;
use crate::cluster::arbiter::has_outsiders;
use crate::cluster::configuration::Configuration;
use crate::cluster::consensus::voters::{Voters, voter_count};
use crate::cluster::health::zones;
use crate::cluster::membership::departures::Departures;
use crate::cluster::membership::member::{Member, Status};
use crate::cluster::membership::start_marks::Mark;
use crate::cluster::placement::coordinator::{Departure, LaggingReplicas};
use crate::cluster::placement::snapshot::Snapshot;
use crate::cluster::replication::quorum_floor::Floor;
use crate::ids::{GroupId, NodeBoot, NodeName, PartitionId};

/// What one node knows about its cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Facts {
    /// The newest snapshot. Only a voter also has the steps that have followed it.
    pub snapshot: Arc<Snapshot>,
    /// All voters, also dead ones. Empty if this node doesn't vote.
    pub voters: Voters,
    /// The voters that still run with the store that contains their vote.
    pub active_voters: BTreeSet<NodeName>,
    /// The boots that this node has a session with, and its own.
    pub reached: BTreeSet<NodeBoot>,
    /// The pairs of members that reach each other only through a third one, each sorted.
    pub broken_links: BTreeSet<[NodeName; 2]>,
    /// The counted replicas that are still missing data.
    pub lagging: LaggingReplicas,
    /// The nodes that stop or leave on purpose.
    pub departures: Departures,
    /// The floor of the write quorums.
    pub floor: Floor,
    /// True if each side of a split continues.
    pub each_side_serves: bool,
}

impl Facts {
    /// Returns the facts that concern replicas, without voters and without broken links.
    pub fn of_replicas(
        snapshot: Arc<Snapshot>,
        reached: BTreeSet<NodeBoot>,
        lagging: LaggingReplicas,
        configuration: &Configuration,
    ) -> Self {
        Self {
            snapshot,
            voters: Voters::new(),
            active_voters: BTreeSet::new(),
            reached,
            broken_links: BTreeSet::new(),
            lagging,
            departures: Departures::of(configuration),
            floor: Floor::of(configuration),
            each_side_serves: false,
        }
    }

    /// Returns whether the cluster can rely on a member.
    pub(super) fn is_present(&self, member: &Member) -> bool {
        member.status.may_serve()
            && !member.info.is_caller()
            && !self.snapshot.is_silent(member)
            && self.reached.contains(member.id())
            && !matches!(self.departures.get(member.id()), Some(Departure::Stop { .. }))
    }

    /// Returns whether two members have a direct connection.
    pub(super) fn are_linked(&self, one: &NodeName, other: &NodeName) -> bool {
        let pair = [one.min(other).clone(), one.max(other).clone()];
        one != other && !self.broken_links.contains(&pair)
    }

    /// Returns whether a member's counted replica has its data. It doesn't if the node has returned without its disk.
    pub(super) fn has_data(&self, member: &Member, partition: PartitionId) -> bool {
        self.lagging.get(member.id()).is_some_and(|lagging| !lagging.contains(&partition))
    }

    /// Returns whether the cluster continues automatically without a quorum of its name directories.
    pub(super) fn reopens_directories(&self) -> bool {
        self.each_side_serves || !has_outsiders(&self.snapshot)
    }

    /// Returns whether the cluster continues automatically without a majority of the voters. With replicated data, an
    /// arbiter either doesn't allow that, or abandons writes (A10).
    pub(super) fn survives_minority(&self) -> bool {
        let has_data = self.snapshot.users().spec.replicated
            || self.snapshot.servers().any(|member| member.info.shows(Mark::Replicates));
        self.each_side_serves || (self.reopens_directories() && !has_data)
    }

    /// Returns the margin that the best placement of votes and replicas would give to the members that are up.
    pub fn best_tolerance(&self) -> Tolerance {
        let snapshot = &*self.snapshot;
        let servers: Vec<&Member> = snapshot.servers().filter(|member| member.status == Status::Up).collect();
        let mut holders = servers.clone();
        holders.retain(|member| member.info.weight > 0);
        let mut best = best_of(&holders, holders.len(), 1);

        if !self.survives_minority() {
            // The votes of lost nodes stay (V4), so the majority can be that of a larger cluster.
            let voters = voter_count(servers.len()).max(self.voters.len());
            best = best.min(best_of(&servers, voters, voters / 2 + 1));
        }

        for group in snapshot.groups.iter().filter(|group| group.spec.replicated) {
            let mut holders = holders.clone();
            match group.id {
                GroupId::Users => holders.retain(|member| !snapshot.leaves_out(member)),
                GroupId::Names if self.reopens_directories() => continue,
                GroupId::Names => {}
            }

            let replicas = holders.len().min(group.spec.replication as usize);
            let floor = (self.floor.in_group(snapshot, group.id).quorum as usize).min(replicas / 2 + 1);
            best = best.min(best_of(&holders, replicas, replicas.div_ceil(2).max(floor)));
        }
        best.min(Tolerance::MAX)
    }
}

/// Returns the best margin of `count` places on these nodes, of which `least` must remain.
fn best_of(nodes: &[&Member], count: usize, least: usize) -> Tolerance {
    let spread = zones::spread(nodes.iter().map(|member| member.info.zone.as_ref()), count);
    Tolerance {
        nodes: count.min(nodes.len()).saturating_sub(least),
        zones: zones::spare(spread.into_iter().map(Some), least),
    }
}
