//! Selects the primaries: one member of each row. They are evenly distributed first, and then chosen for as few cold
//! primaries (which don't have the partition's state) and as few changes as possible.
//!
//! No replica moves for this. If replicas are evenly distributed, the primaries can be too, for *any* rows: give each
//! member of a row of R members an R-th of the role. Every node is then primary of its replicas ÷ R, and a flow with
//! integer bounds has an integer solution.
//!
//! Exceptions are caused by zones, nodes that only keep replicas, and members that are not in sync. Nodes that
//! necessarily have too many or too few primaries then become a group of their own, and each group is balanced as far
//! as possible.

use crate::assignment::Problem;
use crate::assignment::balanced::draft::LayoutDraft;
use crate::assignment::balanced::primary_flow::{Obstacle, PrimaryFlow};
use crate::assignment::live_nodes::UNCAPPED_ZONE;
use crate::assignment::quota::{Claim, Quota};
use crate::random::mix;

/// Cost of a primary without the partition's state. It exceeds the cost of all other changes together, of which there
/// are at most 65,536.
const COLD: i64 = 1 << 32;

/// Cost of a member that cannot be primary.
pub(super) const FORBIDDEN: i64 = i64::MAX;

/// Place in the row of a partition without a primary so far.
const NO_PRIMARY: u8 = u8::MAX;

/// Selects the primary of each partition.
pub(super) fn choose(draft: &LayoutDraft<'_>, problem: &Problem<'_>) -> Vec<u32> {
    if draft.row_width == 0 {
        return Vec::new();
    }

    let mut candidates = PrimaryCandidates::of(draft, problem);
    // Each round except the last splits a group, so there are at most as many rounds as nodes.
    let primary_places = loop {
        let (low, high) = candidates.bounds(draft);
        let primary_places = candidates.choose_cheapest(draft, &high);
        let mut flow = PrimaryFlow::new(
            draft,
            &candidates.costs,
            primary_places,
            &candidates.group_of_node,
            &low,
            &high,
        );
        let obstacle = flow.run();
        let primary_places = flow.primary_places;

        match obstacle {
            Some(obstacle) if candidates.group_count < draft.live.len() => {
                candidates.split_groups(draft, &primary_places, &obstacle);
            }
            _ => break primary_places,
        }
    };

    (0..).zip(primary_places).map(|(partition, place)| draft.row(partition)[usize::from(place)]).collect()
}

/// Possible primaries and their costs.
struct PrimaryCandidates {
    /// Cost by row and place, or [`FORBIDDEN`].
    costs: Vec<i64>,
    /// Group of each node. Nodes and rows of a group are balanced among themselves.
    group_of_node: Vec<u32>,
    group_of_row: Vec<u32>,
    group_count: u32,
}

impl PrimaryCandidates {
    fn of(draft: &LayoutDraft<'_>, problem: &Problem<'_>) -> Self {
        let in_sync = problem.in_sync.map(|layout| draft.rows_of(layout));
        let may_be_primary = |node: &u32| draft.live.may_be_primary[*node as usize];
        let mut costs = Vec::with_capacity(draft.partitions as usize * draft.row_width);
        for partition in 0..draft.partitions {
            let row = draft.row(partition);
            let previous = draft.previous.row(partition);
            let warm = |node: &u32| {
                previous.contains(node)
                    && in_sync.as_ref().is_none_or(|synced| synced.row(partition).contains(node))
            };
            let has_candidate = row.iter().any(may_be_primary);
            let has_warm_candidate =
                problem.warm_only && row.iter().any(|node| may_be_primary(node) && warm(node));

            costs.extend(row.iter().map(|node| {
                let changed = i64::from(draft.previous.primaries[partition as usize] != *node);
                match warm(node) {
                    _ if has_candidate && !may_be_primary(node) => FORBIDDEN,
                    true => changed,
                    false if has_warm_candidate => FORBIDDEN,
                    false => COLD + changed,
                }
            }));
            costs.resize((partition as usize + 1) * draft.row_width, FORBIDDEN);
        }

        let nodes = draft.load.len();
        let rows = draft.partitions as usize;
        Self { costs, group_of_node: vec![0; nodes], group_of_row: vec![0; rows], group_count: 1 }
    }

    fn costs_of(&self, draft: &LayoutDraft<'_>, partition: u32) -> &[i64] {
        &self.costs[partition as usize * draft.row_width..][..draft.row(partition).len()]
    }

    /// Minimum and maximum number of primaries of each node: its share of its group by weight, limited by the number of
    /// partitions that it could lead.
    fn bounds(&self, draft: &LayoutDraft<'_>) -> (Vec<u32>, Vec<u32>) {
        let mut possible_counts = vec![0; draft.load.len()];
        let mut rows_per_group = vec![0_u64; self.group_count as usize];
        for partition in 0..draft.partitions {
            rows_per_group[self.group_of_row[partition as usize] as usize] += 1;
            for (node, cost) in draft.row(partition).iter().zip(self.costs_of(draft, partition)) {
                possible_counts[*node as usize] += u32::from(*cost != FORBIDDEN);
            }
        }

        let mut low = possible_counts.clone();
        let mut high = possible_counts.clone();
        for group in 0..self.group_count {
            let members: Vec<usize> =
                (0..possible_counts.len()).filter(|node| self.group_of_node[*node] == group).collect();
            let claims: Vec<Claim> = (members.iter())
                .map(|node| Claim {
                    weight: draft.live.nodes[*node].weight,
                    cap: possible_counts[*node],
                    zone: UNCAPPED_ZONE,
                })
                .collect();
            let quota = Quota::distribute(&claims, &[], rows_per_group[group as usize]);
            for (at, node) in members.into_iter().enumerate() {
                (low[node], high[node]) = (quota.floor[at], quota.ceil[at]);
            }
        }
        (low, high)
    }

    /// Selects one of the cheapest primaries for every partition: the previous primary, or otherwise the node with the
    /// fewest primaries.
    fn choose_cheapest(&self, draft: &LayoutDraft<'_>, high: &[u32]) -> Vec<u8> {
        let mut primary_counts = vec![0_i64; draft.load.len()];
        let mut primary_places = vec![NO_PRIMARY; draft.partitions as usize];
        for partition in 0..draft.partitions {
            if let Some(place) = self.costs_of(draft, partition).iter().position(|cost| *cost == 0) {
                primary_places[partition as usize] = place as u8;
                primary_counts[draft.row(partition)[place] as usize] += 1;
            }
        }

        for partition in 0..draft.partitions {
            if primary_places[partition as usize] != NO_PRIMARY {
                continue;
            }

            let row = draft.row(partition);
            let costs = self.costs_of(draft, partition);
            let least = costs.iter().min().copied().unwrap_or(FORBIDDEN);
            let place = (0..row.len()).filter(|place| costs[*place] == least).max_by_key(|place| {
                let node = row[*place] as usize;
                (i64::from(high[node]) - primary_counts[node], mix(draft.hashes[node], u64::from(partition)))
            });
            let place = place.unwrap_or(0);
            primary_places[partition as usize] = place as u8;
            primary_counts[row[place] as usize] += 1;
        }
        primary_places
    }

    /// Makes a group of the nodes that necessarily have too many primaries, or of those that have too few. No exchange
    /// can move a primary out of the first group or into the second.
    fn split_groups(&mut self, draft: &LayoutDraft<'_>, primary_places: &[u8], obstacle: &Obstacle) {
        let before = self.group_count;
        for group in (0..before).filter(|group| obstacle.groups_with_surplus[*group as usize]) {
            let leaves =
                |node: usize| obstacle.reached_nodes[node] != obstacle.reached_pivots[group as usize];
            for node in (0..self.group_of_node.len()).filter(|node| leaves(*node)) {
                if self.group_of_node[node] == group {
                    self.group_of_node[node] = self.group_count;
                }
            }
            self.group_count += 1;
        }
        for partition in 0..draft.partitions {
            let row = draft.row(partition);
            let at = partition as usize;
            self.group_of_row[at] = self.group_of_node[row[usize::from(primary_places[at])] as usize];
            for (place, node) in row.iter().enumerate() {
                if self.group_of_node[*node as usize] != self.group_of_row[at] {
                    self.costs[at * draft.row_width + place] = FORBIDDEN;
                }
            }
        }
    }
}
