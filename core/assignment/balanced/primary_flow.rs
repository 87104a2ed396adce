//! Moves the role of a primary along chains, the cheapest first, until every node is primary of as many partitions as
//! it should be.
//!
//! ```text
//!   a leads too many ──gives p──▶ b ──gives q──▶ c leads too few         cost(p,b) − cost(p,a) + cost(q,c) − …
//!                 └── pivot: one node leads one more within its bounds, another one less ──┘
//! ```
//!
//! This is a minimum-cost flow by successive shortest paths with potentials. The potentials (Johnson) keep the reduced
//! cost of every change at zero or above. A search by distance (Dijkstra) finds the distance of the nearest deficit,
//! and all chains of that length are then used together (Dinic's blocking flow). One search per chain would be a
//! hundred times slower for a layout that is far from balanced.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use crate::assignment::balanced::draft::LayoutDraft;
use crate::assignment::balanced::primaries::FORBIDDEN;

/// Reason why some nodes cannot be brought within their bounds.
pub(super) struct Obstacle {
    /// For each node, true if some surplus can reach it.
    pub(super) reached_nodes: Vec<bool>,
    /// For each group, true if some surplus can reach its pivot.
    pub(super) reached_pivots: Vec<bool>,
    /// For each group, true if it has a surplus.
    pub(super) groups_with_surplus: Vec<bool>,
}

/// State of the exchange. The vertices are the nodes, followed by a pivot for each group.
pub(super) struct PrimaryFlow<'b> {
    draft: &'b LayoutDraft<'b>,
    costs: &'b [i64],
    group_of: &'b [u32],
    low: &'b [u32],
    high: &'b [u32],
    /// For each row, the index of the member that is primary.
    pub(super) primary_places: Vec<u8>,
    partitions_by_primary: Vec<Vec<u32>>,
    nodes_by_group: Vec<Vec<u32>>,
    /// Number of primaries of each node, as far as it is within the node's bounds. The rest is excess.
    within_bounds: Vec<u32>,
    /// Above zero: too many primaries. Below zero: too few.
    excess: Vec<i64>,
    potentials: Vec<i64>,
}

/// A partition, and the index in its row of the node that becomes primary. `None` for a step from or to a pivot.
type PrimaryMove = Option<(u32, u8)>;

impl<'b> PrimaryFlow<'b> {
    /// Starts from the cheapest primary of each row. All reduced costs are then zero or above with all potentials at
    /// zero.
    pub(super) fn new(
        draft: &'b LayoutDraft<'b>,
        costs: &'b [i64],
        primary_places: Vec<u8>,
        group_of: &'b [u32],
        low: &'b [u32],
        high: &'b [u32],
    ) -> Self {
        let nodes = draft.load.len();
        let groups = group_of.iter().max().map_or(0, |last| *last as usize + 1);
        let mut partitions_by_primary = vec![Vec::new(); nodes];
        for (partition, place) in (0..).zip(&primary_places) {
            partitions_by_primary[draft.row(partition)[usize::from(*place)] as usize].push(partition);
        }

        let mut nodes_by_group = vec![Vec::new(); groups];
        (0..).zip(group_of).for_each(|(node, group)| nodes_by_group[*group as usize].push(node));

        let count = |node: usize| partitions_by_primary[node].len() as u32;
        let within_bounds: Vec<u32> =
            (0..nodes).map(|node| count(node).clamp(low[node], high[node])).collect();
        let mut excess: Vec<i64> =
            (0..nodes).map(|node| i64::from(count(node)) - i64::from(within_bounds[node])).collect();
        let balance = |members: &Vec<u32>| members.iter().map(|node| -excess[*node as usize]).sum();
        let pivots: Vec<i64> = nodes_by_group.iter().map(balance).collect();
        excess.extend(pivots);

        let potentials = vec![0; nodes + groups];
        Self {
            draft,
            costs,
            group_of,
            low,
            high,
            primary_places,
            partitions_by_primary,
            nodes_by_group,
            within_bounds,
            excess,
            potentials,
        }
    }

    /// Exchanges roles until all nodes are within their bounds. If this is impossible, returns the obstacle.
    pub(super) fn run(&mut self) -> Option<Obstacle> {
        loop {
            if self.excess.iter().all(|excess| *excess <= 0) {
                return None;
            }
            let distances = self.distances();
            let Some(nearest_deficit) = distances.nearest_deficit else {
                return Some(self.obstacle(&distances.by_vertex));
            };
            for (potential, distance) in self.potentials.iter_mut().zip(&distances.by_vertex) {
                *potential += distance.min(&nearest_deficit);
            }
            self.use_chains();
        }
    }

    fn is_pivot(&self, vertex: u32) -> bool {
        vertex as usize >= self.group_of.len()
    }

    fn pivot_of(&self, node: u32) -> u32 {
        self.group_of.len() as u32 + self.group_of[node as usize]
    }

    /// Calls `each` for all steps from a vertex, with the target and the reduced cost.
    fn for_each_step(&self, from: u32, mut each: impl FnMut(u32, i64)) {
        let potential = self.potentials[from as usize];
        let mut step = |to: u32, cost: i64| each(to, cost + potential - self.potentials[to as usize]);
        if self.is_pivot(from) {
            for node in &self.nodes_by_group[from as usize - self.group_of.len()] {
                if self.within_bounds[*node as usize] > self.low[*node as usize] {
                    step(*node, 0);
                }
            }
            return;
        }
        if self.within_bounds[from as usize] < self.high[from as usize] {
            step(self.pivot_of(from), 0);
        }
        for partition in &self.partitions_by_primary[from as usize] {
            let costs = self.costs_of(*partition);
            let own = costs[usize::from(self.primary_places[*partition as usize])];
            for (node, cost) in self.draft.row(*partition).iter().zip(costs) {
                if *cost != FORBIDDEN && *node != from {
                    step(*node, cost - own);
                }
            }
        }
    }

    fn costs_of(&self, partition: u32) -> &'b [i64] {
        &self.costs[partition as usize * self.draft.row_width..][..self.draft.row_width]
    }

    /// Distance of every vertex from the nearest surplus, and distance of the nearest deficit. For vertices beyond that
    /// deficit the value is not exact, but at least the distance of the deficit.
    fn distances(&self) -> Distances {
        let mut by_vertex = vec![i64::MAX; self.excess.len()];
        let mut heap = BinaryHeap::new();
        for (vertex, excess) in (0..).zip(&self.excess) {
            if *excess > 0 {
                by_vertex[vertex as usize] = 0;
                heap.push(Reverse((0, vertex)));
            }
        }
        while let Some(Reverse((distance, vertex))) = heap.pop() {
            if distance > by_vertex[vertex as usize] {
                continue;
            }
            if self.excess[vertex as usize] < 0 {
                return Distances { by_vertex, nearest_deficit: Some(distance) };
            }
            self.for_each_step(vertex, |next, cost| {
                if distance + cost < by_vertex[next as usize] {
                    by_vertex[next as usize] = distance + cost;
                    heap.push(Reverse((distance + cost, next)));
                }
            });
        }
        Distances { by_vertex, nearest_deficit: None }
    }

    /// Uses chains that cost nothing with the present potentials, until no surplus has one.
    fn use_chains(&mut self) {
        let vertices = self.excess.len();
        let mut walk = Walk {
            next_steps: vec![(0, 0); vertices],
            visited: vec![false; vertices],
            reached_by: vec![None; vertices],
        };
        for start in 0..vertices as u32 {
            while self.excess[start as usize] > 0 && self.use_chain(&mut walk, start) {}
        }
    }

    /// Depth-first search from `start` to a deficit. Vertices without a path are not visited again in this walk.
    fn use_chain(&mut self, walk: &mut Walk, start: u32) -> bool {
        if walk.visited[start as usize] {
            return false;
        }
        walk.visited[start as usize] = true;
        let mut path = vec![start];
        while let Some(vertex) = path.last().copied() {
            if self.excess[vertex as usize] < 0 {
                self.move_along(walk, &path);
                path.iter().for_each(|vertex| walk.visited[*vertex as usize] = false);
                return true;
            }
            match self.next_step(walk, vertex) {
                Some((next, primary_move)) => {
                    walk.visited[next as usize] = true;
                    walk.reached_by[next as usize] = primary_move;
                    path.push(next);
                }
                None => drop(path.pop()),
            }
        }
        false
    }

    /// The next step from a vertex that costs nothing and leads to an unvisited vertex.
    fn next_step(&self, walk: &mut Walk, from: u32) -> Option<(u32, PrimaryMove)> {
        let potential = |vertex: u32| self.potentials[vertex as usize];
        let (index, place) = &mut walk.next_steps[from as usize];
        if self.is_pivot(from) {
            let members = &self.nodes_by_group[from as usize - self.group_of.len()];
            while let Some(node) = members.get(*index).copied() {
                let spare = self.within_bounds[node as usize] > self.low[node as usize];
                if spare && !walk.visited[node as usize] && potential(from) == potential(node) {
                    return Some((node, None));
                }
                *index += 1;
            }
            return None;
        }

        let pivot = self.pivot_of(from);
        let spare = self.within_bounds[from as usize] < self.high[from as usize];
        if spare && !walk.visited[pivot as usize] && potential(from) == potential(pivot) {
            return Some((pivot, None));
        }

        while let Some(partition) = self.partitions_by_primary[from as usize].get(*index).copied() {
            let row = self.draft.row(partition);
            let costs = self.costs_of(partition);
            let own = costs[usize::from(self.primary_places[partition as usize])];
            while let Some(node) = row.get(usize::from(*place)).copied() {
                let cost = costs[usize::from(*place)];
                if cost != FORBIDDEN
                    && !walk.visited[node as usize]
                    && cost - own + potential(from) == potential(node)
                {
                    return Some((node, Some((partition, *place))));
                }
                *place += 1;
            }
            *index += 1;
            *place = 0;
        }
        None
    }

    /// Moves one role along each step of a path.
    fn move_along(&mut self, walk: &mut Walk, path: &[u32]) {
        for pair in path.windows(2) {
            let from = pair[0];
            let to = pair[1];
            match walk.reached_by[to as usize] {
                Some((partition, place)) => {
                    let at = &mut walk.next_steps[from as usize];
                    self.partitions_by_primary[from as usize].swap_remove(at.0);
                    at.1 = 0;
                    self.partitions_by_primary[to as usize].push(partition);
                    self.primary_places[partition as usize] = place;
                }
                None if self.is_pivot(to) => self.within_bounds[from as usize] += 1,
                None => self.within_bounds[to as usize] -= 1,
            }
        }
        if let (Some(first), Some(last)) = (path.first(), path.last()) {
            self.excess[*first as usize] -= 1;
            self.excess[*last as usize] += 1;
        }
    }

    fn obstacle(&self, distances: &[i64]) -> Obstacle {
        let nodes = self.group_of.len();
        let reached: Vec<bool> = distances.iter().map(|distance| *distance != i64::MAX).collect();
        let mut groups_with_surplus = vec![false; self.nodes_by_group.len()];
        for (vertex, excess) in self.excess.iter().enumerate().filter(|(_, excess)| **excess > 0) {
            let group = if vertex < nodes { self.group_of[vertex] as usize } else { vertex - nodes };
            groups_with_surplus[group] = *excess > 0;
        }
        Obstacle {
            reached_nodes: reached[..nodes].to_vec(),
            reached_pivots: reached[nodes..].to_vec(),
            groups_with_surplus,
        }
    }
}

struct Distances {
    by_vertex: Vec<i64>,
    nearest_deficit: Option<i64>,
}

/// State of one walk: for each vertex the next step to try, whether it was visited, and the step that led to it.
struct Walk {
    next_steps: Vec<(usize, u8)>,
    visited: Vec<bool>,
    reached_by: Vec<PrimaryMove>,
}
