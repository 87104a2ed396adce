//! Moves votes to other zones, if the voters then survive the loss of more zones (V11).
//!
//! ```text
//!  zone a  A B C D        A B C          A B         each step is one change of the voters
//!  zone b  E         ─▶   E        ─▶    E F         the first alone widens nothing, but leads to the second
//!  zone c                 G              G
//! ```
//!
//! A rolling deploy gives the vote of each stopping node to another node, so votes gather in the zones that the deploy
//! has already passed.

use std::time::Duration;

use super::{MemberState, Voters};
use crate::SortedMap;
use crate::cluster::health::zones;
use crate::cluster::membership::member::{Status, Zone};
use crate::ids::{NodeBoot, NodeName, StoreId, Term};
use crate::time::MonotonicTime;

/// Time for which a node must have been healthy before a vote moves to it. All voters must have been healthy for this
/// long too.
const STABLE_FOR: Duration = Duration::from_secs(10);
/// Pause after a move has failed. Each attempt holds up the replacement of lost voters for a few seconds.
const RETRY_AFTER: Duration = Duration::from_secs(60);

/// The leader's knowledge of which nodes are stable, from which it decides the moves.
#[derive(Debug, Default)]
pub struct Spreading {
    term: Term,
    /// The healthy members, each with the time since which this leader has seen it healthy.
    steady_since: SortedMap<NodeBoot, MonotonicTime>,
    paused_until: MonotonicTime,
}

impl Spreading {
    /// These boots are members that are up, connected and healthy. The time of all other members starts over.
    pub fn handle_steady(&mut self, now: MonotonicTime, term: Term, steady: Vec<NodeBoot>) {
        // This node has not watched the members while another node led.
        if std::mem::replace(&mut self.term, term) != term {
            self.steady_since.clear();
        }

        let before = std::mem::take(&mut self.steady_since);
        for boot in steady {
            let since = before.get(&boot).copied().unwrap_or(now);
            self.steady_since.insert(boot, since);
        }
    }

    /// The voters were not changed as [`Self::next_voters`] has proposed.
    pub fn handle_failure(&mut self, now: MonotonicTime) {
        self.paused_until = now + RETRY_AFTER;
    }

    /// Returns the voters after one move. `None`: no moves among stable nodes widen the margin, or a voter is not stable.
    pub fn next_voters(
        &self,
        now: MonotonicTime,
        members: &[MemberState],
        present: &Voters,
        leader: StoreId,
    ) -> Option<Voters> {
        if now < self.paused_until || members.iter().all(|member| member.zone.is_none()) {
            return None;
        }

        let is_stable =
            |it: &&MemberState| it.status == Status::Up && it.reachable && self.is_stable(now, &it.name);
        let nodes = members.iter().filter(is_stable).filter_map(Node::of);
        let (mut voters, mut others): (Vec<Node<'_>>, Vec<Node<'_>>) =
            nodes.partition(|node| present.contains_key(&node.store_id));
        if voters.len() < present.len() {
            return None;
        }

        let before = spare_zones(&voters);
        move_one(&mut voters, &mut others, leader)?;
        let mut next = Voters::new();
        next.extend(voters.iter().map(|node| (node.store_id, node.name.clone())));

        // Each move makes the zones more even, so the loop terminates.
        while spare_zones(&voters) <= before {
            move_one(&mut voters, &mut others, leader)?;
        }
        Some(next)
    }

    fn is_stable(&self, now: MonotonicTime, node: &NodeName) -> bool {
        let since = self.steady_since.iter().find(|(boot, _)| boot.node == *node);
        since.is_some_and(|(_, since)| now.since(*since) >= STABLE_FOR)
    }
}

/// A stable member.
#[derive(Clone, Copy)]
struct Node<'a> {
    store_id: StoreId,
    name: &'a NodeName,
    zone: Option<&'a Zone>,
}

impl<'a> Node<'a> {
    fn of(member: &'a MemberState) -> Option<Self> {
        Some(Self { store_id: member.store_id?, name: &member.name, zone: member.zone.as_ref() })
    }
}

fn spare_zones(voters: &[Node<'_>]) -> usize {
    zones::spare(voters.iter().map(|node| node.zone), voters.len() / 2 + 1)
}

/// Moves a vote from a node without a zone, or else from the zone with the most, to the zone with the fewest. The leader keeps
/// its own. `None`: no move makes the zones more even.
fn move_one<'a>(voters: &mut [Node<'a>], others: &mut Vec<Node<'a>>, leader: StoreId) -> Option<()> {
    let sizes = zones::sizes(voters.iter().map(|node| node.zone));
    let votes_beside =
        |node: &Node<'_>| node.zone.map_or(usize::MAX, |zone| sizes.get(zone).copied().unwrap_or(0));

    let movable = (0..voters.len()).filter(|at| voters[*at].store_id != leader);
    let from = movable.max_by_key(|at| (votes_beside(&voters[*at]), voters[*at].name))?;
    let to = (0..others.len()).min_by_key(|at| (votes_beside(&others[*at]), others[*at].name))?;
    if votes_beside(&voters[from]).saturating_sub(votes_beside(&others[to])) < 2 {
        return None;
    }

    voters[from] = others.remove(to);
    Some(())
}
