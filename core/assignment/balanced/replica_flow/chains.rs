//! Second half of a phase: uses chains along the labels, until no surplus has one.
//!
//! Labels include the number of steps as well as the cost, and no cycle has a negative cost. Chains therefore contain
//! no cycles, and a vertex without a path has none for the rest of the phase.

use crate::assignment::balanced::replica_flow::{Label, NEW_REPLICA, ReplicaFlow, STEP, UNREACHED, Vertex};

/// State of one walk along the labels.
struct Walk {
    /// True for vertices on the path, and for those without a path.
    visited: Vec<bool>,
    /// For each node, the index of the next partition to try. The last element belongs to the pivot.
    next_index: Vec<usize>,
    /// Nodes that may still have a path, by zone and label, and the index of each node in its list.
    open_nodes: Vec<Vec<u32>>,
    index_in_list: Vec<u32>,
    /// Labels of the nodes, sorted.
    levels: Vec<Label>,
}

impl Walk {
    fn of(flow: &ReplicaFlow<'_, '_>) -> Self {
        let mut levels: Vec<Label> =
            flow.labels.nodes.iter().copied().filter(|label| *label != UNREACHED).collect();
        levels.sort_unstable();
        levels.dedup();
        let nodes = flow.within_bounds.len();
        let mut walk = Self {
            visited: vec![false; flow.vertex_count()],
            next_index: vec![0; nodes + 1],
            open_nodes: vec![Vec::new(); flow.nodes_by_zone.len() * levels.len()],
            index_in_list: vec![0; nodes],
            levels,
        };
        for (node, label) in (0..).zip(&flow.labels.nodes) {
            if let Some(list) = walk.list_index(flow.zone_list_of(node), *label) {
                walk.index_in_list[node as usize] = walk.open_nodes[list].len() as u32;
                walk.open_nodes[list].push(node);
            }
        }
        walk
    }

    /// Index of the list of those nodes of a zone that have this label.
    fn list_index(&self, zone: usize, label: Label) -> Option<usize> {
        Some(zone * self.levels.len() + self.levels.binary_search(&label).ok()?)
    }
}

impl ReplicaFlow<'_, '_> {
    /// Uses chains along the labels until no surplus has one. Returns true if there was any.
    pub(super) fn use_chains(&mut self) -> bool {
        let mut walk = Walk::of(self);
        let mut used = false;
        for source in self.sources() {
            while self.excess(source) > 0 && self.use_chain(&mut walk, source) {
                used = true;
            }
        }
        used
    }

    fn use_chain(&mut self, walk: &mut Walk, source: Vertex) -> bool {
        if walk.visited[self.index(source)] {
            return false;
        }

        walk.visited[self.index(source)] = true;
        let mut path = vec![source];
        while let Some(vertex) = path.last().copied() {
            if self.excess(vertex) < 0 {
                path.iter().for_each(|vertex| walk.visited[self.index(*vertex)] = false);
                self.move_along(walk, &path);
                return true;
            }

            match self.next_vertex(walk, vertex) {
                Some(next) => {
                    walk.visited[self.index(next)] = true;
                    path.push(next);
                }
                None => {
                    path.pop();
                    if let Vertex::Node(node) = vertex {
                        self.remove_dead_end(walk, node);
                    }
                }
            }
        }
        false
    }

    /// Removes a node without a path from its list.
    fn remove_dead_end(&self, walk: &mut Walk, node: u32) {
        let Some(list) = walk.list_index(self.zone_list_of(node), self.labels.nodes[node as usize]) else {
            return;
        };
        let list = &mut walk.open_nodes[list];
        let at = walk.index_in_list[node as usize];
        list.swap_remove(at as usize);
        if let Some(moved) = list.get(at as usize) {
            walk.index_in_list[*moved as usize] = at;
        }
    }

    /// The next unvisited vertex along the labels.
    fn next_vertex(&mut self, walk: &mut Walk, vertex: Vertex) -> Option<Vertex> {
        let label = self.label_of(vertex);
        let fits = |walk: &Walk, flow: &Self, next: Vertex, cost: Label| {
            flow.label_of(next) == label + STEP + cost && !walk.visited[flow.index(next)]
        };
        self.steps += 1;

        match vertex {
            Vertex::Node(node) => {
                let spare = self.within_bounds[node as usize] < self.draft.quota.ceil[node as usize];
                if spare && fits(walk, self, Vertex::Pivot, 0) {
                    return Some(Vertex::Pivot);
                }

                while let Some(partition) =
                    self.draft.partitions_by_node[node as usize].get(walk.next_index[node as usize])
                {
                    let next = self.vertex_of_drop(*partition, node);
                    if fits(walk, self, next, -self.cost(*partition, node)) {
                        return Some(next);
                    }
                    walk.next_index[node as usize] += 1;
                }
                None
            }
            Vertex::Pivot => {
                let last = self.within_bounds.len();
                while walk.next_index[last] < last {
                    let node = walk.next_index[last] as u32;
                    let spare = self.within_bounds[node as usize] > self.draft.quota.floor[node as usize];
                    if spare && fits(walk, self, Vertex::Node(node), 0) {
                        return Some(Vertex::Node(node));
                    }
                    walk.next_index[last] += 1;
                }
                None
            }
            Vertex::Row(partition) => (0..self.nodes_by_zone.len())
                .filter(|list| !self.is_full(partition, *list))
                .find_map(|list| self.next_member(walk, partition, list, label)),
            Vertex::Zone(partition, slot) => {
                if fits(walk, self, Vertex::Row(partition), 0) {
                    return Some(Vertex::Row(partition));
                }
                self.next_member(walk, partition, self.zone_at(partition, slot), label)
            }
        }
    }

    fn next_member(&self, walk: &Walk, partition: u32, list: usize, label: Label) -> Option<Vertex> {
        let row = self.draft.row(partition);
        let fits = |node: &&u32| {
            self.labels.nodes[**node as usize] == label + STEP + self.cost(partition, **node)
                && !walk.visited[**node as usize]
                && !row.contains(node)
        };
        let old = self
            .draft
            .previous
            .row(partition)
            .iter()
            .filter(|node| self.zone_list_of(**node) == list)
            .find(fits);
        let fresh = || walk.open_nodes[walk.list_index(list, label + STEP + NEW_REPLICA)?].iter().find(fits);
        old.or_else(fresh).map(|node| Vertex::Node(*node))
    }

    /// Passes one replica on along a path.
    fn move_along(&mut self, walk: &mut Walk, path: &[Vertex]) {
        // The replica to place: its partition, and the node that dropped it, if there is one.
        let mut placing: Option<(u32, Option<u32>)> = None;
        for (at, vertex) in path.iter().enumerate() {
            let before = at.checked_sub(1).map(|before| path[before]);
            match (before, *vertex) {
                (Some(Vertex::Node(node)), Vertex::Row(partition) | Vertex::Zone(partition, _)) => {
                    placing = Some((partition, Some(node)));
                    self.draft.partitions_by_node[node as usize].swap_remove(walk.next_index[node as usize]);
                }
                (None, Vertex::Row(partition)) => placing = Some((partition, None)),
                (Some(Vertex::Row(_) | Vertex::Zone(..)), Vertex::Node(node)) => match placing.take() {
                    Some((partition, Some(from))) => self.draft.replace_in_row(partition, from, node),
                    Some((partition, None)) => self.draft.place(partition, node),
                    None => {}
                },
                (Some(Vertex::Node(node)), Vertex::Pivot) => self.within_bounds[node as usize] += 1,
                (Some(Vertex::Pivot), Vertex::Node(node)) => self.within_bounds[node as usize] -= 1,
                _ => {}
            }
        }
        self.pivot_excess += i64::from(path.last() == Some(&Vertex::Pivot));
        self.pivot_excess -= i64::from(path.first() == Some(&Vertex::Pivot));
    }
}
