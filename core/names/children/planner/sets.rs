//! The part of a plan for shards. A host has its share of each set, rounded up or down, and its total of shards decides which.

use std::cmp::Reverse;

use super::{ChildFacts, Draft, Goal, Group, Loads, Move, hosts_of, index_of, plan_around, spread};
use crate::cluster::placement::pins::Pins;
use crate::names::children::commands::MemberFacts;
use crate::names::{FencingToken, Name};
use crate::sorting::SharedSort;

/// Returns the move of a shard to another node, and the moves that keep the sets even with it. `None`: the next plan would
/// undo any such move. `shards` are those of all sets.
pub fn plan_swap(
    members: &[MemberFacts],
    shards: &[ChildFacts],
    name: &Name,
    pins: &Pins,
) -> Option<Vec<Move>> {
    let at = shards.iter().position(|shard| shard.name == *name)?;
    let child = &shards[at];
    let present = index_of(members, child.node.as_ref()?);

    let mut best: Option<Vec<Move>> = None;
    for host in hosts_of(members, &child.spec) {
        let draft = Draft { child, present, next: Some(host), is_pinned: true };
        let Some(first) = draft.to_move(members) else { continue };

        // The shard with the lowest fencing token is moved last.
        let mut after = shards.to_vec();
        let node = first.order.to.clone();
        after[at] = ChildFacts { node, number: FencingToken(0), is_pinned: true, ..child.clone() };
        let mut moves = plan_around(members, &after, Goal::Placed, pins);
        moves.insert(0, first);
        if best.as_ref().is_some_and(|best| best.len() <= moves.len()) {
            continue;
        }

        after[at].is_pinned = false;
        for planned in &moves {
            let shard = after.iter_mut().find(|shard| shard.name == planned.order.name)?;
            shard.node.clone_from(&planned.order.to);
        }
        if plan_around(members, &after, Goal::Placed, pins).is_empty() {
            best = Some(moves);
        }
    }
    best
}

/// Plans all sets, and adds them to the loads, which are zero until then.
pub(super) fn place(sets: &mut [Group<'_>], loads: &mut Loads<'_>) {
    for set in sets.iter_mut().filter(|set| !set.hosts.is_empty()) {
        let weights: Vec<u32> = set.hosts.iter().map(|host| loads.members[*host].weight.max(1)).collect();
        let position = |draft: &Draft<'_>| set.hosts.iter().position(|host| Some(*host) == draft.present);
        let present: Vec<Option<usize>> = set.drafts.iter().map(position).collect();
        for (draft, at) in set.drafts.iter_mut().zip(spread(&weights, &present)) {
            draft.next = None;
            loads.assign(draft, Some(set.hosts[at]));
        }
    }

    // Another host costs nothing for a shard that moves anyway, so those come first.
    for may_add_moves in [false, true] {
        if may_add_moves {
            // A shard of a larger set has fewer of its keys, so fewer calls wait for its move.
            sets.shared_sort_by_key(|set| Reverse(set.drafts.len()));
        }
        let mut has_changed = true;
        while std::mem::take(&mut has_changed) {
            for set in sets.iter_mut() {
                has_changed |= break_ties(set, loads, may_add_moves);
            }
        }
    }
}

/// Takes shards from hosts that round their share up to emptier ones that round it down. Returns whether it took any.
fn break_ties(set: &mut Group<'_>, loads: &mut Loads<'_>, may_add_moves: bool) -> bool {
    let count = set.drafts.len() as u128;
    let weights: u128 = set.hosts.iter().map(|host| loads.weight(*host)).sum();
    let mut counts = vec![0_u128; loads.members.len()];
    for host in set.drafts.iter().filter_map(|draft| draft.next) {
        counts[host] += 1;
    }

    let mut has_changed = false;
    for draft in set.drafts.iter_mut().rev() {
        let Some(from) = draft.next else { continue };
        let may_move = draft.next != draft.present || (may_add_moves && !draft.is_pinned);
        let to_share = |host: usize| (counts[host] * weights).cmp(&(count * loads.weight(host)));
        if !may_move || to_share(from).is_le() {
            continue;
        }

        let takers = set.hosts.iter().copied().filter(|host| to_share(*host).is_lt());
        let Some(to) = loads.emptiest(takers) else { continue };
        if loads.assign_if_more_even(draft, to) {
            counts[from] -= 1;
            counts[to] += 1;
            has_changed = true;
        }
    }
    has_changed
}
