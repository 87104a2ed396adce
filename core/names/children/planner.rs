//! Decides which children move, and where to. It sees the children of all directories.
//!
//! ```text
//!  1 sets: each even by itself, ties by the totals ─▶ 2 children that can't stay ─▶ 3 from the fullest to the emptiest node
//! ```
//!
//! The steps only change a draft, so a plan moves each child at most once. [`Pace`](super::pace::Pace) decides when.

pub mod lasting;
mod sets;
mod spread;

use std::cmp::{Ordering, Reverse};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

pub use self::sets::plan_swap;
pub(crate) use self::spread::spread;
use crate::SortedMap;
use crate::cluster::placement::pins::Pins;
use crate::ids::{Kind, NodeBoot};
use crate::names::children::commands::{MemberFacts, fitting_hosts};
use crate::names::children::placement::{Candidate, Placement, PlacementRequest, PlacementStrategy};
use crate::names::children::shards;
use crate::names::{Child, ChildStatus, FencingToken, Name, Specification};
use crate::sorting::SharedSort;
use crate::supervision::Restart;
use crate::wire::stable_hash;

/// A child, as far as a plan needs it.
#[derive(Clone, Debug)]
pub struct ChildFacts {
    /// Its name.
    pub name: Name,
    /// Fencing token of its instance.
    pub number: FencingToken,
    /// Its specification.
    pub spec: Arc<Specification>,
    /// The node on which it runs or starts.
    pub node: Option<NodeBoot>,
    /// Its part of that node's load. Zero counts as 1.
    pub cost: u32,
    /// True if it must not move just to even the nodes' totals.
    pub is_pinned: bool,
    /// True if it has long work in progress, so that other children are moved first.
    pub is_busy: bool,
}

impl ChildFacts {
    /// Describes a child with the cost 1.
    pub fn new(name: Name, claim_number: FencingToken, child: &Child) -> Self {
        let node = match &child.status {
            ChildStatus::Waiting | ChildStatus::Stopping { .. } => None,
            status => status.node().cloned(),
        };
        // A temporary child is meant to run only once.
        let is_pinned =
            child.spec.restart == Restart::Temporary || matches!(child.status, ChildStatus::Starting { .. });
        Self {
            name,
            number: claim_number,
            spec: Arc::clone(&child.spec),
            node,
            cost: 1,
            is_pinned,
            is_busy: false,
        }
    }
}

/// How far a plan goes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Goal {
    /// Sets are even. Another child that has to move follows its placement.
    Placed,
    /// All nodes have the same load for their weight.
    Even,
}

/// The command to a directory to move one instance. A duplicate has no further effect.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MoveOrder {
    /// Name of the child.
    pub name: Name,
    /// Fencing token of the instance that stops.
    pub number: FencingToken,
    /// The next node. `None`: a user's placement selects it.
    pub to: Option<NodeBoot>,
}

/// One move of a plan.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Move {
    /// The child and its next node.
    pub order: MoveOrder,
    /// Its kind.
    pub kind: Kind,
    /// Its present node.
    pub from: NodeBoot,
    /// True if that node stops or is drained, or an operator has named the child. Any other move is *optional*.
    pub is_forced: bool,
}

/// Returns the fewest moves that reach a goal, shards first. `members` are sorted by name, and the order of `children` has no
/// effect.
pub fn plan(members: &[MemberFacts], children: &[ChildFacts], goal: Goal) -> Vec<Move> {
    plan_around(members, children, goal, &Pins::default())
}

/// As [`plan`], but the moves undo nothing that an operator or the load has chosen.
pub fn plan_around(members: &[MemberFacts], children: &[ChildFacts], goal: Goal, pins: &Pins) -> Vec<Move> {
    let mut groups = Group::of(members, children, pins);
    let mut loads = Loads { members, costs: vec![0; members.len()] };
    let count_of_sets = groups.partition_point(|group| group.is_set);
    let (of_sets, others) = groups.split_at_mut(count_of_sets);
    sets::place(of_sets, &mut loads);

    for draft in others.iter().flat_map(|group| &group.drafts) {
        if let Some(host) = draft.present {
            loads.costs[host] += draft.cost();
        }
    }
    for group in others.iter_mut() {
        group.place_displaced(&mut loads, goal);
    }

    // The moves of one group can free capacity for another.
    let mut has_changed = goal == Goal::Even;
    while std::mem::take(&mut has_changed) {
        for group in others.iter_mut() {
            has_changed |= group.even_out(&mut loads);
        }
    }

    let is_held: Vec<bool> = members.iter().map(|member| pins.holds_node(&member.node)).collect();
    groups.iter_mut().for_each(|group| group.cancel_moves_to(&is_held));

    let drafts = groups.iter().flat_map(|group| group.drafts.iter().rev());
    drafts.filter_map(|draft| draft.to_move(members)).collect()
}

/// Returns the children that may follow their load, in groups with the nodes that can run them.
pub fn movable_groups<'a>(
    members: &'a [MemberFacts],
    children: &'a [ChildFacts],
    pins: &Pins,
) -> Vec<(Vec<&'a NodeBoot>, Vec<&'a Name>)> {
    let mut movable = Vec::new();
    for group in Group::of(members, children, pins) {
        let hosts = group.hosts.iter().map(|host| &members[*host].node).collect();
        let drafts = group.drafts.iter().filter(|draft| !draft.is_pinned && draft.present.is_some());
        movable.push((hosts, drafts.map(|draft| &draft.child.name).collect()));
    }
    movable
}

/// Returns whether moves change some node's number of children by more than 5 %, and by more than `tolerated`.
pub fn is_worthwhile(moves: &[Move], children: &[ChildFacts], tolerated: usize) -> bool {
    let mut changes: SortedMap<&NodeBoot, isize> = SortedMap::new();
    for planned in moves {
        let Some(to) = &planned.order.to else { continue };
        *changes.entry(&planned.from).or_default() -= 1;
        *changes.entry(to).or_default() += 1;
    }
    changes.into_iter().any(|(node, change)| {
        let count = children.iter().filter(|child| child.node.as_ref() == Some(node)).count();
        change.unsigned_abs() > tolerated.max(count / 20)
    })
}

/// The shards of one set, or all other children with the same hosts. A host is an index into the members.
struct Group<'a> {
    is_set: bool,
    /// The youngest first, because a deploy restarts it last.
    hosts: Vec<usize>,
    /// The last of these children are moved first.
    drafts: Vec<Draft<'a>>,
}

impl<'a> Group<'a> {
    /// Returns the sets, and then the other groups. Those with the least choice come first.
    fn of(members: &[MemberFacts], children: &'a [ChildFacts], pins: &Pins) -> Vec<Self> {
        let mut alike: SortedMap<_, Vec<&ChildFacts>> = SortedMap::new();
        for child in children {
            // Such a child doesn't count, so that it displaces no other.
            if child.node.as_ref().is_some_and(|node| pins.holds_child(child.name.as_bytes(), node)) {
                continue;
            }
            let set = shards::parse(&child.name).map(|(set, _)| set);
            alike
                .entry((set, &child.spec.kind, child.spec.needs(), child.spec.strategy()))
                .or_default()
                .push(child);
        }

        let mut groups: SortedMap<_, Vec<Draft<'a>>> = SortedMap::new();
        for ((set, kind, _, strategy), children) in alike {
            let hosts = hosts_of(members, &children[0].spec);
            let chooses_node =
                matches!(strategy, PlacementStrategy::Own(_) | PlacementStrategy::UniformActive);
            let stays = (chooses_node && set.is_none())
                || members.iter().any(|member| member.serves && member.unbalanced_kinds.contains(kind));

            let drafts = groups.entry((set.is_none(), hosts.len(), set, hosts)).or_default();
            for child in children {
                let present = child.node.as_ref().and_then(|node| index_of(members, node));
                drafts.push(Draft { child, present, next: present, is_pinned: stays || child.is_pinned });
            }
        }

        let mut sorted = Vec::new();
        for ((_, _, set, hosts), mut drafts) in groups {
            if set.is_some() {
                drafts.shared_sort_by_key(|draft| (!draft.child.is_busy, draft.child.number));
            } else {
                // In the order of their names, all children that move would be of one kind or one tenant.
                drafts.shared_sort_by_cached_key(|draft| {
                    (!draft.child.is_busy, stable_hash(draft.child.name.as_bytes()))
                });
            }
            sorted.push(Self { is_set: set.is_some(), hosts, drafts });
        }
        sorted
    }

    /// Finds a host for each child whose node leaves, or is no longer the node that the child should have.
    fn place_displaced(&mut self, loads: &mut Loads<'_>, goal: Goal) {
        if self.hosts.is_empty() {
            return;
        }
        let members = loads.members;
        let candidates: Vec<Candidate<'_>> = (self.hosts.iter().map(|host| &members[*host]))
            .map(|member| Candidate { node: &member.node, weight: member.weight.max(1), children: 0 })
            .collect();

        for draft in &mut self.drafts {
            let Some(present) = draft.present else { continue };
            let strategy = draft.child.spec.strategy();
            let is_active = *strategy == PlacementStrategy::UniformActive;
            let is_misplaced = goal == Goal::Even && !draft.is_pinned && !self.hosts.contains(&present);
            let follows_hash = is_active && draft.child.spec.restart != Restart::Temporary;
            if members[present].accepts_children && !follows_hash && !is_misplaced {
                continue;
            }

            let next = if matches!(strategy, PlacementStrategy::Own(_)) {
                None
            } else if *strategy == PlacementStrategy::LeastLoaded || (goal == Goal::Even && !is_active) {
                loads.emptiest(self.hosts.iter().copied())
            } else {
                // The directory checks the quorum.
                let request = PlacementRequest {
                    name: &draft.child.name,
                    number: draft.child.number.0,
                    candidates: &candidates,
                    there: members.len(),
                    members: members.len(),
                };
                strategy.pick(&request).map(|at| self.hosts[at])
            };
            loads.assign(draft, next);
        }
    }

    /// Cancels the moves to these hosts that only serve the counts.
    fn cancel_moves_to(&mut self, is_held: &[bool]) {
        for draft in &mut self.drafts {
            let follows_hash =
                !self.is_set && *draft.child.spec.strategy() == PlacementStrategy::UniformActive;
            if !follows_hash
                && draft.next.is_some_and(|host| is_held[host])
                && draft.present.is_some_and(|host| self.hosts.contains(&host))
            {
                draft.next = draft.present;
            }
        }
    }

    /// Takes children from the fullest host to the emptiest. Returns whether it took any.
    fn even_out(&mut self, loads: &mut Loads<'_>) -> bool {
        let mut movable = vec![Vec::new(); loads.members.len()];
        for (at, draft) in self.drafts.iter().enumerate().filter(|(_, draft)| !draft.is_pinned) {
            if let Some(host) = draft.next {
                movable[host].push(at);
            }
        }

        let mut has_changed = false;
        loop {
            let givers = self.hosts.iter().copied().filter(|host| !movable[*host].is_empty());
            if let Some(from) = givers.max_by(|one, other| loads.compare(*one, *other, 0))
                && let Some(to) = loads.emptiest(self.hosts.iter().copied())
                && let Some(at) = movable[from].pop()
            {
                has_changed |= loads.assign_if_more_even(&mut self.drafts[at], to);
            } else {
                return has_changed;
            }
        }
    }
}

/// The planned place of one child.
struct Draft<'a> {
    child: &'a ChildFacts,
    present: Option<usize>,
    next: Option<usize>,
    is_pinned: bool,
}

impl Draft<'_> {
    fn cost(&self) -> u64 {
        u64::from(self.child.cost.max(1))
    }

    fn to_move(&self, members: &[MemberFacts]) -> Option<Move> {
        if self.next == self.present {
            return None;
        }
        let from = &members[self.present?];
        let to = self.next.map(|host| members[host].node.clone());
        Some(Move {
            order: MoveOrder { name: self.child.name.clone(), number: self.child.number, to },
            kind: self.child.spec.kind.clone(),
            from: from.node.clone(),
            is_forced: !from.accepts_children,
        })
    }
}

/// The sum of the planned costs on each member.
struct Loads<'a> {
    members: &'a [MemberFacts],
    costs: Vec<u64>,
}

impl Loads<'_> {
    fn assign(&mut self, draft: &mut Draft<'_>, to: Option<usize>) {
        if let Some(from) = std::mem::replace(&mut draft.next, to) {
            self.costs[from] -= draft.cost();
        }
        if let Some(to) = to {
            self.costs[to] += draft.cost();
        }
    }

    /// Assigns a child only if its next host then is no fuller than its previous one. So no child goes back and forth.
    fn assign_if_more_even(&mut self, draft: &mut Draft<'_>, to: usize) -> bool {
        let Some(from) = draft.next else { return false };
        let is_more_even = u128::from(self.costs[to] + draft.cost()) * self.weight(from)
            <= u128::from(self.costs[from] - draft.cost()) * self.weight(to);
        if is_more_even {
            self.assign(draft, Some(to));
        }
        is_more_even
    }

    fn emptiest(&self, hosts: impl Iterator<Item = usize>) -> Option<usize> {
        hosts.min_by(|one, other| self.compare(*one, *other, 1))
    }

    /// Compares two loads for their weights, with `added` on top of each.
    fn compare(&self, one: usize, other: usize, added: u64) -> Ordering {
        let load = |host: usize| u128::from(self.costs[host] + added);
        (load(one) * self.weight(other)).cmp(&(load(other) * self.weight(one)))
    }

    fn weight(&self, host: usize) -> u128 {
        u128::from(self.members[host].weight.max(1))
    }
}

fn hosts_of(members: &[MemberFacts], spec: &Specification) -> Vec<usize> {
    let mut hosts = fitting_hosts(members, spec);
    hosts.shared_sort_by_key(|host| Reverse(host.node.boot));
    hosts.into_iter().filter_map(|host| index_of(members, &host.node)).collect()
}

fn index_of(members: &[MemberFacts], node: &NodeBoot) -> Option<usize> {
    let at = members.binary_search_by(|member| member.node.node.cmp(&node.node)).ok()?;
    (members[at].serves && members[at].node == *node).then_some(at)
}
