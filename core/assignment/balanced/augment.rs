//! Phase "augment": places the replicas that fit on no node directly. Each gets its place through the shortest chain of
//! replacements.
//!
//! ```text
//!   hole in p ──▶ a drops q, takes p ──▶ b takes q          two new replicas instead of one
//! ```
//!
//! The shares guarantee that a chain always exists. A fractional placement with these shares exists (every node takes
//! an equal part of each partition), and a flow with integer bounds has an integer solution.

use crate::assignment::balanced::draft::LayoutDraft;
use crate::assignment::live_nodes::UNCAPPED_ZONE;

/// Marks the start of a chain.
const START: u32 = u32::MAX;

/// Uses chains until every row is full and every node at its target. Returns false if this needs more than `chains_max`
/// chains, or if one is missing.
pub(super) fn augment(draft: &mut LayoutDraft<'_>, chains_max: u64) -> bool {
    let missing: u64 = (0..draft.partitions).map(|partition| draft.missing_replicas(partition) as u64).sum();
    let surplus = |node: usize| u64::from(draft.load[node].saturating_sub(draft.target[node]));
    if missing + (0..draft.load.len()).map(surplus).sum::<u64>() > chains_max {
        return false;
    }
    for partition in 0..draft.partitions {
        for _ in 0..draft.missing_replicas(partition) {
            let Some((predecessors, last)) = find_chain(draft, Some(partition), None) else { return false };
            apply_chain(draft, &predecessors, last);
        }
    }
    for node in 0..draft.live.len() {
        while draft.load[node as usize] > draft.target[node as usize] {
            let Some((predecessors, last)) = find_chain(draft, None, Some(node)) else { return false };
            apply_chain(draft, &predecessors, last);
        }
    }
    true
}

/// For each reached node, the partition that it takes and the node that drops it.
type Predecessors = Vec<Option<(u32, u32)>>;

/// Unreached nodes by zone. The last list contains those without a numbered zone.
struct UnreachedNodes(Vec<Vec<u32>>);

impl UnreachedNodes {
    /// Removes all nodes of a zone that are not in `row`.
    fn take_zone(&mut self, zone: usize, row: &[u32], mut each: impl FnMut(u32)) {
        self.0[zone].retain(|node| {
            let stays = row.contains(node);
            if !stays {
                each(*node);
            }
            stays
        });
    }
}

/// Breadth-first search from a hole or an overfull node to the nearest node below its target.
fn find_chain(
    draft: &LayoutDraft<'_>,
    incomplete_partition: Option<u32>,
    overfull_node: Option<u32>,
) -> Option<(Predecessors, u32)> {
    let zones = draft.live.zone_count as usize;
    let mut unreached = UnreachedNodes(vec![Vec::new(); zones + 1]);
    for (node, zone) in (0..).zip(&draft.live.zones) {
        unreached.0[if *zone == UNCAPPED_ZONE { zones } else { *zone as usize }].push(node);
    }

    let mut predecessors: Predecessors = vec![None; draft.load.len()];
    let mut visited = vec![false; draft.partitions as usize];
    let mut queue = Vec::new();
    if let Some(node) = overfull_node {
        unreached.0.iter_mut().for_each(|list| list.retain(|other| *other != node));
        queue.push(node);
    }
    if let Some(partition) = incomplete_partition {
        visited[partition as usize] = true;
        reach_nodes(draft, partition, START, &mut unreached, &mut predecessors, &mut queue);
    }

    let mut at = 0;
    while at < queue.len() {
        let node = queue[at];
        at += 1;
        if draft.load[node as usize] < draft.target[node as usize] {
            return Some((predecessors, node));
        }

        for partition in &draft.partitions_by_node[node as usize] {
            let zone = draft.live.zones[node as usize];
            if zone != UNCAPPED_ZONE {
                unreached.take_zone(zone as usize, draft.row(*partition), |next| {
                    predecessors[next as usize] = Some((*partition, node));
                    queue.push(next);
                });
            }
            if !std::mem::replace(&mut visited[*partition as usize], true) {
                reach_nodes(draft, *partition, node, &mut unreached, &mut predecessors, &mut queue);
            }
        }
    }
    None
}

/// Reaches every node that `partition` may take in addition to its row.
fn reach_nodes(
    draft: &LayoutDraft<'_>,
    partition: u32,
    from: u32,
    unreached: &mut UnreachedNodes,
    predecessors: &mut Predecessors,
    queue: &mut Vec<u32>,
) {
    for zone in 0..unreached.0.len() {
        let is_uncapped = zone + 1 == unreached.0.len();
        if unreached.0[zone].is_empty()
            || (!is_uncapped && draft.replicas_in_zone(partition, zone as u32) >= draft.live.zone_cap)
        {
            continue;
        }
        unreached.take_zone(zone, draft.row(partition), |next| {
            predecessors[next as usize] = Some((partition, from));
            queue.push(next);
        });
    }
}

fn apply_chain(draft: &mut LayoutDraft<'_>, predecessors: &Predecessors, last: u32) {
    let mut node = last;
    while let Some((partition, from)) = predecessors[node as usize] {
        if from == START {
            draft.place(partition, node);
            return;
        }
        draft.replace(partition, from, node);
        node = from;
    }
}
