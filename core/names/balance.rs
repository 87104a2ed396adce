//! The moves that spread the running children evenly over the nodes.

use std::collections::BTreeMap;

use crate::ids::NodeName;
use crate::names::commands::{MemberFacts, fitting_hosts};
use crate::names::placement::{Candidate, Placement, PlacementRequest, PlacementStrategy};
use crate::names::{Claim, Name, Spec, shards};
use crate::supervision::Restart;

/// The distribution of the running children.
#[derive(Clone, Debug, Default)]
pub struct Balance {
    /// Their number on each node that accepts children, or has some.
    pub counts: BTreeMap<NodeName, usize>,
    /// The children that should move. Each move makes the numbers more even.
    pub moves: Vec<Name>,
}

impl Balance {
    /// Plans the moves.
    pub fn of(members: &[MemberFacts], children: &[(Name, Claim)]) -> Self {
        let mut counts = BTreeMap::new();
        for member in members {
            if member.accepts_children && member.weight > 0 && !member.kinds.is_empty() {
                counts.insert(member.node.node.clone(), 0);
            }
        }
        for holder in children.iter().filter_map(|(_, claim)| claim.holder()) {
            *counts.entry(holder.node.node.clone()).or_default() += 1;
        }

        let mut planned = counts.clone();
        let mut moves = Vec::new();
        for (name, claim) in children {
            let (Some(child), Some(holder)) = (claim.child(), claim.holder()) else { continue };
            let candidates: Vec<Candidate<'_>> = fitting_hosts(members, &child.spec)
                .into_iter()
                .map(|member| Candidate {
                    node: &member.node,
                    weight: member.weight.max(1),
                    children: planned.get(&member.node.node).copied().unwrap_or(0),
                })
                .collect();
            let Some(to) = pick_target(name, &child.spec, &candidates) else { continue };

            let from = candidates.iter().find(|it| *it.node == holder.node);
            if from.is_none_or(|from| is_more_even(from, to)) {
                planned.entry(holder.node.node.clone()).and_modify(|count| *count -= 1);
                *planned.entry(to.node.node.clone()).or_default() += 1;
                moves.push(name.clone());
            }
        }
        Self { counts, moves }
    }
}

/// Returns the node to which a move would probably take the child. `None`: the child stays.
fn pick_target<'a>(name: &Name, spec: &Spec, candidates: &'a [Candidate<'a>]) -> Option<&'a Candidate<'a>> {
    // A temporary child is meant to run only once, and a set keeps its shards even by itself.
    if spec.restart == Restart::Temporary || shards::parse(name).is_some() {
        return None;
    }
    let placing = match spec.strategy() {
        PlacementStrategy::Uniform | PlacementStrategy::UniformActive | PlacementStrategy::UniformQuorum => {
            PlacementStrategy::Uniform
        }
        PlacementStrategy::LeastLoaded | PlacementStrategy::Random => PlacementStrategy::LeastLoaded,
        PlacementStrategy::Own(_) => return None,
    };
    let members = candidates.len();
    candidates.get(placing.pick(&PlacementRequest {
        name,
        number: 0,
        candidates,
        there: members,
        members,
    })?)
}

/// True if the target has no more load than the source after the move, relative to their weights.
fn is_more_even(from: &Candidate<'_>, to: &Candidate<'_>) -> bool {
    (to.children as u64 + 1) * u64::from(from.weight) <= (from.children as u64 - 1) * u64::from(to.weight)
}
