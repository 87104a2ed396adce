//! Calm period: after any faults, a period in which every message arrives and nothing fails must bring the partition
//! back with the wanted replicas, unless it is lost.

use tumen_core::partitions::replication::Phase;

use super::mutant::Mutant;
use super::world::{Action, Budget, State, World, index_of};

const ROUNDS: u32 = 60;

impl World {
    /// Runs the calm period. Returns an error if it does not heal this state.
    pub fn heals(&self, state: &mut State) -> Result<(), String> {
        state.net.clear();
        state.register.gone.clear();
        state.register.leaving.clear();
        state.register.version += 1;
        for _ in 0..ROUNDS {
            let plenty = u8::MAX;
            state.left = Budget { promotions: plenty, wakes: plenty, changes: plenty, ..state.left };
            for at in 0..self.nodes {
                self.step(state, &Action::Learn(at));
                self.step(state, &Action::Wake(at));
                for to in 0..self.nodes {
                    self.step(state, &Action::SnapshotFails(at, to));
                }
            }
            self.settle(state);
            if let Some(broken) = state.broken {
                return Err(broken.to_owned());
            }
            if self.is_well(state) || self.is_lost(state) {
                return Ok(());
            }
            self.mend(state);
        }
        let roles: Vec<_> = state.nodes.iter().filter_map(|node| node.primary()).collect();
        let replicas: Vec<_> = state
            .nodes
            .iter()
            .map(|n| (n.replica_log().id(), n.replica_log().last(), n.replica_log().commit_position()))
            .collect();
        Err(format!(
            "not healed: {:?}, wanted {:?}, {replicas:?}, {roles:?}",
            state.register,
            self.wanted(&state.register)
        ))
    }

    /// The coordinator picks another primary if the current primary's process has exited, or has released its epoch.
    fn mend(&self, state: &mut State) {
        let (at, run) = state.register.primary;
        if state.nodes[at as usize].primary().is_some_and(|primary| primary.phase() == Phase::Releasing) {
            self.step(state, &Action::PermanentFailure(at));
        }
        let node = &state.nodes[at as usize];
        let released = node.released == Some(state.register.record.epoch)
            && self.mutant != Mutant::LeavesReleasesUnanswered;
        if node.run != run || released {
            let present = |replica: &&_| state.nodes.iter().any(|node| node.replica_log().id() == *replica);
            let successor = state
                .register
                .record
                .members
                .iter()
                .find(present)
                .map_or(0, |replica| index_of(&replica.node));
            self.step(state, &Action::Promote(successor));
        }
    }

    /// True if the partition is served, and the wanted replicas are exactly the members and complete.
    fn is_well(&self, state: &State) -> bool {
        let record = &state.register.record;
        let wanted = &self.wanted_sets[state.register.wanted_set as usize];
        let serves = |at: &u8| {
            let primary = state.nodes[*at as usize].primary();
            primary.is_some_and(|p| p.phase() == Phase::Serving && p.fence().epoch == record.epoch)
        };
        let Some(primary) = (0..self.nodes).find(serves) else { return false };
        let end = state.nodes[primary as usize].replica_log().last();
        let whole = |at: &u8| {
            let replica = state.nodes[*at as usize].replica_log();
            record.contains(replica.id()) && replica.last() == end
        };
        // A primary without a wanted replica stays until another one is named.
        let others = record
            .members
            .iter()
            .all(|replica| wanted.contains(&index_of(&replica.node)) || index_of(&replica.node) == primary);
        wanted.iter().all(whole) && others
    }

    /// True if too few of the members' stores are left, and not all of their disks can report.
    fn is_lost(&self, state: &State) -> bool {
        let record = &state.register.record;
        let left = state.nodes.iter().filter(|node| record.contains(node.replica_log().id())).count();
        let continues = |member: &&tumen_core::partitions::replication::ReplicaId| {
            let replica = state.nodes[index_of(&member.node) as usize].replica_log();
            replica.id() == *member || replica.former_store_ids().contains(&member.life)
        };
        let lost = left < record.seal_quorum() && !record.members.iter().all(|member| continues(&member));
        let standing = state.nodes[state.register.primary.0 as usize].primary().map(|p| p.seal_progress());
        lost && standing.is_none_or(|standing| standing.is_lost(|_| true))
    }
}
