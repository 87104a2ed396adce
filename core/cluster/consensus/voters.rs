//! Selects the nodes that vote in Raft: one below three members, three from three, five from five. The number of voters is
//! never even. It shrinks only when nodes announce that they stop or leave.
//!
//! ```text
//! members   1  2  3  4  5  6 ··        A B C  ──B loses its store──▶  A B' C   the same node with a new store id, or
//! voters    1  1  3  3  5  5 ··                                       A C D    a live member that did not vote yet
//!
//!           A B C  ──C is lost, then removed as a member──▶  A B C   C keeps its vote: two disks hold each committed entry
//!           A B C  ──C stops──▶  A B C  ──B stops too──▶  A          committed while B still runs
//! ```
//!
//! A voter is identified by its store id (`StoreId`), which stands for the stored bytes that remember its votes. A node that
//! lost them is a new voter. One joint configuration change replaces the old store id by the new one, and the new voter
//! never counts as the old one. A dead voter keeps its voting right until a live member can take its place. A smaller quorum
//! would leave committed entries on fewer disks, although no operator decided that.

mod spreading;

use std::collections::{BTreeMap, BTreeSet};

pub use self::spreading::Spreading;
use crate::SortedMap;
use crate::cluster::membership::departures::Departures;
use crate::cluster::membership::member::{Member, Status, Zone};
use crate::ids::{NodeName, StoreId};
use crate::sorting::CollectOrdered;

/// The voters: the store id of each, and the node that has it.
pub type Voters = BTreeMap<StoreId, NodeName>;

/// State of one committed member, as the leader sees it when it selects voters.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberState {
    /// The member's name.
    pub name: NodeName,
    /// The member's committed status.
    pub status: Status,
    /// Its failure domain, if one is configured.
    pub zone: Option<Zone>,
    /// Store id of its Raft store, as last reported. `None` if it has not reported one yet.
    pub store_id: Option<StoreId>,
    /// True if the member is connected now. New voters are selected only among connected members. A present voter keeps its
    /// vote until the cluster marks it as lost, so a short interruption changes nothing.
    pub reachable: bool,
}

impl MemberState {
    /// Combines a committed member with its reported store id and its reachability.
    pub fn new(member: &Member, store_id: Option<StoreId>, reachable: bool) -> Self {
        let name = member.name().clone();
        let zone = member.info.zone.clone();
        Self { name, status: member.status, zone, store_id, reachable }
    }
}

/// Maximum number of voters in a cluster.
pub(crate) const VOTERS_MAX: usize = 5;

/// Returns the number of voters for `members` members.
pub const fn voter_count(members: usize) -> usize {
    match members {
        0..=2 => 1,
        3..=4 => 3,
        _ => VOTERS_MAX,
    }
}

/// Returns the voters to switch to, or `None` if the present ones are right.
///
/// `leader` is the store id of the planning leader. It keeps its vote before all others, because a change without it would
/// cost an election. `departures` lists the nodes that leave on purpose. The result is never empty and its size is never
/// even.
pub fn next_voters(
    members: &[MemberState],
    departures: &Departures,
    present: &Voters,
    leader: StoreId,
) -> Option<Voters> {
    let mut next = next_voters_step(members, departures, present, leader)?;
    // A smaller quorum can require further removals. All of them form one change, so that none remains after it.
    for _ in 0..VOTERS_MAX {
        match next_voters_step(members, departures, &next, leader) {
            Some(further) => next = further,
            None => break,
        }
    }
    (next != *present).then_some(next)
}

/// One step of [`next_voters`].
fn next_voters_step(
    members: &[MemberState],
    departures: &Departures,
    present: &Voters,
    leader: StoreId,
) -> Option<Voters> {
    let mut candidates = rank_candidates(members, departures, present, leader);
    if !candidates.iter().any(|candidate| candidate.priority <= VotePriority::Drained) {
        // No node stays, so no smaller quorum is needed: any majority can continue after the next start.
        return None;
    }
    let VoterTarget { count, restarting_nodes_stay } =
        voter_target(&candidates, members.len(), present.len());
    if count < odd(present.len()) {
        // A departing node loses only its own vote.
        let loses_vote = |priority: VotePriority| {
            priority == VotePriority::Departed || (!restarting_nodes_stay && priority.departs())
        };
        candidates.retain(|candidate| !loses_vote(candidate.priority));
    }
    let next = pick_voters(&candidates, count);
    (!next.is_empty() && next != *present).then_some(next)
}

/// Target number of voters.
#[derive(Clone, Copy, Debug)]
struct VoterTarget {
    count: usize,
    /// True if a node that stops and is expected back must stay a voter to reach `count`.
    restarting_nodes_stay: bool,
}

/// Keeps the present number of voters. Live members can raise it, and only announced departures lower it.
fn voter_target(candidates: &[Candidate<'_>], members: usize, present: usize) -> VoterTarget {
    let count = |fits: fn(VotePriority) -> bool| candidates.iter().filter(|c| fits(c.priority)).count();
    let grown = odd(count(|priority| priority <= VotePriority::Ready)).min(voter_count(members));
    // A drained node that stays votes as well as any other.
    let staying = count(|priority| priority <= VotePriority::Drained);
    let departed = count(|priority| priority == VotePriority::Departed);
    let departing = count(VotePriority::departs) - departed;
    let kept = odd(present.saturating_sub(departed)).max(1);
    let fewer = odd(present.saturating_sub(departed + departing)).max(1);
    // Number of staying voters that may fail among `voters` voters before nothing can be committed. If it is negative,
    // nothing can be committed now.
    let spare = |voters: usize| staying.min(voters) as isize - (voters / 2 + 1) as isize;
    // A restarting node stays a voter. If more nodes stop than the others can spare, they lose their votes before they exit.
    let restarting_nodes_stay = fewer < kept && spare(fewer) <= spare(kept);
    let held = if restarting_nodes_stay { kept } else { fewer };
    VoterTarget { count: grown.max(held), restarting_nodes_stay }
}

/// Returns the names of the voters that can vote as they run now. A node that lost its store keeps its name here, but not
/// its vote. It votes again once its new store id is a voter.
pub fn active_voters(members: &[MemberState], present: &Voters) -> BTreeSet<NodeName> {
    let can_vote = |(store_id, name): &(&StoreId, &NodeName)| {
        let reported = members.iter().find(|member| member.name == **name).and_then(|member| member.store_id);
        // A member that has not reported its store id yet may still have the voting store.
        reported.is_none_or(|reported| reported == **store_id)
    };
    present.iter().filter(can_vote).map(|(_, name)| name.clone()).collect()
}

/// Returns whether a voter that shuts down gracefully should wait for a change of voters. It should if the others
/// cannot commit without it now, but can once the leader has changed the voters. It also should while a member is ready
/// to take its vote, because until then the cluster tolerates one failure less.
///
/// `joint` is true during a joint configuration change, which also needs a majority of the previous voters. A node that
/// the cluster expects to stay is not removed as a voter, so it does not wait. A node that leaves no other node behind
/// does not wait either.
pub fn waits_for_successors(
    members: &[MemberState],
    present: &Voters,
    leaving: &NodeName,
    store_id: StoreId,
    joint: bool,
) -> bool {
    let departs = members.iter().any(|member| member.name == *leaving && member.status != Status::Up);
    let mut staying =
        members.iter().filter(|m| m.name != *leaving && m.status == Status::Up && m.reachable).peekable();
    if !departs || !(joint || present.contains_key(&store_id)) || staying.peek().is_none() {
        return false;
    }
    // A node that restarted without its disk has the name of a voter and no vote.
    let (voting, ready): (Vec<StoreId>, Vec<StoreId>) =
        staying.filter_map(|member| member.store_id).partition(|store_id| present.contains_key(store_id));
    joint || !ready.is_empty() || 2 * voting.len() <= present.len()
}

/// Returns the voters that can lead in place of a leader that is about to lose its vote (V10). They vote before and after the
/// change, are connected, and stay. Empty if the leader keeps its vote.
pub fn successors_of_leader(
    members: &[MemberState],
    departures: &Departures,
    present: &Voters,
    next: &Voters,
    leader: StoreId,
) -> Voters {
    if next.contains_key(&leader) {
        return Voters::new();
    }

    let stays = |member: &&MemberState| {
        member.status == Status::Up && member.reachable && !departures.stops_or_leaves(&member.name)
    };
    let staying = members.iter().filter(stays).filter_map(|it| Some((it.store_id?, it.name.clone())));
    staying
        .filter(|(store_id, _)| present.contains_key(store_id) && next.contains_key(store_id))
        .collect_map()
}

/// Returns the largest odd number up to `count`, and zero for zero.
const fn odd(count: usize) -> usize {
    if count.is_multiple_of(2) { count.saturating_sub(1) } else { count }
}

/// Priority of a candidate for a vote, highest first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum VotePriority {
    /// It leads and should continue to vote.
    Leader,
    /// It votes and should continue to vote.
    Voter,
    /// It could vote.
    Ready,
    /// It votes, serves nothing, and stays. Others are preferred, because it may stop next.
    Drained,
    /// It votes but is leaving. It keeps its vote until another node can take it.
    Leaving,
    /// It votes, has stopped, and is expected back.
    Away,
    /// It votes and has vanished.
    Lost,
    /// It votes, has vanished, and is no longer a member. It may return with its stored votes.
    Removed,
    /// It votes, but its node now runs with another store id. This store never returns.
    StoreReplaced,
    /// It votes, left on purpose, and is no longer a member.
    Departed,
}

impl VotePriority {
    /// Returns whether the node leaves on purpose or has left.
    const fn departs(self) -> bool {
        matches!(self, Self::Leaving | Self::Away | Self::Departed)
    }
}

#[derive(Debug)]
struct Candidate<'a> {
    priority: VotePriority,
    store_id: StoreId,
    name: &'a NodeName,
    zone: Option<&'a Zone>,
}

/// Returns all candidates for a vote with their priority.
fn rank_candidates<'a>(
    members: &'a [MemberState],
    departures: &Departures,
    present: &'a Voters,
    leader: StoreId,
) -> Vec<Candidate<'a>> {
    let leaving = |name: &NodeName| {
        if departures.stops_or_leaves(name) { VotePriority::Leaving } else { VotePriority::Drained }
    };

    let mut candidates = Vec::new();
    let mut seen = BTreeSet::new();
    for member in members {
        let Some(store_id) = member.store_id else { continue };
        let priority = match (present.contains_key(&store_id), member.status) {
            (true, Status::Up) if store_id == leader => VotePriority::Leader,
            (true, Status::Up) => VotePriority::Voter,
            (true, Status::Leaving) => leaving(&member.name),
            (true, Status::Away) => VotePriority::Away,
            (true, Status::Lost) => VotePriority::Lost,
            (false, Status::Up) if member.reachable => VotePriority::Ready,
            (false, _) => continue,
        };
        if seen.insert(store_id) {
            candidates.push(Candidate { priority, store_id, name: &member.name, zone: member.zone.as_ref() });
        }
    }

    for (store_id, name) in present.iter().filter(|(store_id, _)| !seen.contains(store_id)) {
        let member = members.iter().find(|member| member.name == *name);
        // A member that has not reported its store id yet may still have the voting store.
        let unreported = member.is_none_or(|member| member.store_id.is_none());
        let status = if unreported { member.map(|member| member.status) } else { None };
        let priority = match status {
            Some(Status::Up) if *store_id == leader => VotePriority::Leader,
            Some(Status::Up) => VotePriority::Voter,
            Some(Status::Leaving) => leaving(name),
            Some(Status::Away) => VotePriority::Away,
            Some(Status::Lost) => VotePriority::Lost,
            // The departure entry of a node that is back may not be removed yet.
            None if member.is_some_and(|member| member.status == Status::Up) => VotePriority::StoreReplaced,
            None if departures.stops_or_leaves(name) => VotePriority::Departed,
            None if member.is_some() => VotePriority::StoreReplaced,
            None => VotePriority::Removed,
        };
        let zone = member.and_then(|member| member.zone.as_ref());
        candidates.push(Candidate { priority, store_id: *store_id, name, zone });
    }
    candidates
}

/// Picks the candidate with the highest priority each time. Ties go to the zone with the fewest voters so far, then to the
/// lowest name.
fn pick_voters(candidates: &[Candidate<'_>], count: usize) -> Voters {
    let mut voters = Voters::new();
    let mut zones: SortedMap<&Zone, usize> = SortedMap::new();
    while voters.len() < count {
        let voters_in = |zone: Option<&Zone>| zone.and_then(|zone| zones.get(zone)).copied().unwrap_or(0);
        let best = candidates
            .iter()
            .filter(|candidate| !voters.contains_key(&candidate.store_id))
            .min_by_key(|c| (c.priority, voters_in(c.zone), c.name, c.store_id));
        let Some(best) = best else { break };
        voters.insert(best.store_id, best.name.clone());
        if let Some(zone) = best.zone {
            *zones.entry(zone).or_default() += 1;
        }
    }
    voters
}

#[cfg(test)]
mod tests;
