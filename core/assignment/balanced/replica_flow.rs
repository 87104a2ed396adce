//! Phase "replica_flow": computes the exact minimum from the kept rows, if the direct moves are too far from it.
//!
//! Kept replicas cost nothing, so no cycle of changes can reduce the cost. As a flow, the kept rows are optimal but
//! incomplete. Passing replicas along the cheapest chains preserves this property until the flow is complete
//! (successive shortest paths).
//!
//! ```text
//!   rows with holes, nodes above their share                      nodes below their share
//!        └──▶ partition ──takes (+1 if new)──▶ node ──drops (−1 if new)──▶ partition ──▶ … ──▶ node
//! ```
//!
//! Each phase labels all vertices with their distance from the nearest surplus (Bellman and Ford), and then uses chains
//! along the labels until a search finds no more (Dinic). A partition may take nearly every node, so these edges are
//! not stored. Instead, a zone whose highest label cannot fall is skipped, and a node without a path is removed from
//! its list for the rest of the phase.

mod chains;

use std::collections::VecDeque;

use crate::assignment::balanced::draft::LayoutDraft;
use crate::assignment::live_nodes::UNCAPPED_ZONE;

/// Number of steps after which the search stops and direct moves do the rest, which takes some seconds. The limit
/// counts steps instead of time, so that all leaders get the same result. The hardest known problem with 65,536 × 3
/// replicas on 1,000 nodes takes a seventh of it.
const STEPS_MAX: u64 = 1 << 27;

/// A distance: the cost of a chain, then its length. The length keeps chains short.
type Label = i64;

/// Amount that a new replica adds to a distance.
const NEW_REPLICA: Label = 1 << 32;

/// Amount that a step adds to a distance.
const STEP: Label = 1;

/// Distance of a vertex that was not reached.
const UNREACHED: Label = Label::MAX;

const NO_ZONE: u32 = u32::MAX;

/// Brings every node within its bounds at the least cost, starting from kept rows. Returns true on success.
pub(super) fn solve(draft: &mut LayoutDraft<'_>) -> bool {
    let mut flow = ReplicaFlow::of(draft);
    while flow.is_incomplete() {
        flow.label_vertices();
        if flow.steps >= STEPS_MAX || !flow.use_chains() {
            return false;
        }
    }
    true
}

/// A vertex of the flow.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Vertex {
    Node(u32),
    /// Connects nodes that are rounded up with nodes that are rounded down.
    Pivot,
    /// A partition with a replica to place.
    Row(u32),
    /// Same, within one zone, given by its slot in [`Labels::slot_zones`].
    Zone(u32, u32),
}

/// Distances from the nearest surplus.
struct Labels {
    nodes: Vec<Label>,
    pivot: Label,
    rows: Vec<Label>,
    /// Label of each zone in which a row has replicas, by row and slot. `slot_zones` contains the zones of the slots.
    zones: Vec<Label>,
    slot_zones: Vec<u32>,
    /// Upper limit for the labels of the nodes in each zone. The last one is for nodes without a numbered zone.
    highest_labels: Vec<Label>,
}

struct ReplicaFlow<'p, 'a> {
    draft: &'p mut LayoutDraft<'a>,
    /// Number of replicas of each node, as far as it is within the node's bounds. The rest is excess.
    within_bounds: Vec<u32>,
    pivot_excess: i64,
    /// Nodes of each numbered zone, followed by those in none.
    nodes_by_zone: Vec<Vec<u32>>,
    labels: Labels,
    steps: u64,
}

impl<'p, 'a> ReplicaFlow<'p, 'a> {
    fn of(draft: &'p mut LayoutDraft<'a>) -> Self {
        let zones = draft.live.zone_count as usize;
        let mut nodes_by_zone = vec![Vec::new(); zones + 1];
        for (node, zone) in (0..).zip(&draft.live.zones) {
            nodes_by_zone[if *zone == UNCAPPED_ZONE { zones } else { *zone as usize }].push(node);
        }
        let within_bounds: Vec<u32> = (0..draft.load.len())
            .map(|node| draft.load[node].clamp(draft.quota.floor[node], draft.quota.ceil[node]))
            .collect();
        let total = i64::from(draft.partitions) * draft.row_width as i64;
        let pivot_excess = within_bounds.iter().map(|within| i64::from(*within)).sum::<i64>() - total;
        let slots = if zones > 0 { draft.partitions as usize * draft.row_width } else { 0 };
        let labels = Labels {
            nodes: vec![UNREACHED; draft.load.len()],
            pivot: UNREACHED,
            rows: vec![UNREACHED; draft.partitions as usize],
            zones: vec![UNREACHED; slots],
            slot_zones: vec![NO_ZONE; slots],
            highest_labels: vec![UNREACHED; zones + 1],
        };
        Self { draft, within_bounds, pivot_excess, nodes_by_zone, labels, steps: 0 }
    }

    /// True if a row has holes, or the load of a node is outside of its bounds.
    fn is_incomplete(&self) -> bool {
        let is_out_of_bounds = |node: usize| self.within_bounds[node] != self.draft.load[node];
        self.pivot_excess != 0
            || (0..self.within_bounds.len()).any(is_out_of_bounds)
            || (0..self.draft.partitions).any(|partition| self.draft.missing_replicas(partition) > 0)
    }

    fn excess(&self, vertex: Vertex) -> i64 {
        match vertex {
            Vertex::Node(node) => {
                i64::from(self.draft.load[node as usize]) - i64::from(self.within_bounds[node as usize])
            }
            Vertex::Pivot => self.pivot_excess,
            Vertex::Row(partition) => self.draft.missing_replicas(partition) as i64,
            Vertex::Zone(..) => 0,
        }
    }

    /// All vertices with a surplus.
    fn sources(&self) -> Vec<Vertex> {
        let rows = (0..self.draft.partitions).map(Vertex::Row);
        let nodes = (0..self.draft.live.len()).map(Vertex::Node);
        rows.chain(nodes).chain([Vertex::Pivot]).filter(|vertex| self.excess(*vertex) > 0).collect()
    }

    fn zone_list_of(&self, node: u32) -> usize {
        let zone = self.draft.live.zones[node as usize];
        if zone == UNCAPPED_ZONE { self.nodes_by_zone.len() - 1 } else { zone as usize }
    }

    fn is_capped(&self, list: usize) -> bool {
        list + 1 < self.nodes_by_zone.len()
    }

    fn is_full(&self, partition: u32, list: usize) -> bool {
        self.is_capped(list)
            && self.draft.replicas_in_zone(partition, list as u32) >= self.draft.live.zone_cap
    }

    /// Cost of a partition's replica on this node.
    fn cost(&self, partition: u32, node: u32) -> Label {
        NEW_REPLICA * Label::from(!self.draft.previous.row(partition).contains(&node))
    }

    /// The vertex that receives a replica that `node` drops.
    fn vertex_of_drop(&self, partition: u32, node: u32) -> Vertex {
        let zone = self.draft.live.zones[node as usize];
        if zone == UNCAPPED_ZONE {
            return Vertex::Row(partition);
        }
        let slots =
            &self.labels.slot_zones[partition as usize * self.draft.row_width..][..self.draft.row_width];
        match slots.iter().position(|key| *key == zone) {
            Some(slot) => Vertex::Zone(partition, slot as u32),
            // The zone was empty when the labels were assigned, so only the row leads into it.
            None => Vertex::Row(partition),
        }
    }

    fn zone_at(&self, partition: u32, slot: u32) -> usize {
        self.labels.slot_zones[partition as usize * self.draft.row_width + slot as usize] as usize
    }

    fn label_of(&self, vertex: Vertex) -> Label {
        match vertex {
            Vertex::Node(node) => self.labels.nodes[node as usize],
            Vertex::Pivot => self.labels.pivot,
            Vertex::Row(partition) => self.labels.rows[partition as usize],
            Vertex::Zone(partition, slot) => {
                self.labels.zones[partition as usize * self.draft.row_width + slot as usize]
            }
        }
    }
}

/// Vertices whose label fell and was not passed on yet, each at most once.
struct VertexQueue {
    vertices: VecDeque<Vertex>,
    is_queued: Vec<bool>,
}

impl ReplicaFlow<'_, '_> {
    /// Index of a vertex.
    fn index(&self, vertex: Vertex) -> usize {
        let nodes = self.within_bounds.len();
        let rows = self.draft.partitions as usize;
        match vertex {
            Vertex::Node(node) => node as usize,
            Vertex::Pivot => nodes,
            Vertex::Row(partition) => nodes + 1 + partition as usize,
            Vertex::Zone(partition, slot) => {
                nodes + 1 + rows + partition as usize * self.draft.row_width + slot as usize
            }
        }
    }

    fn vertex_count(&self) -> usize {
        self.within_bounds.len() + 1 + self.labels.rows.len() + self.labels.zones.len()
    }

    /// Labels every vertex with its distance from the nearest surplus.
    fn label_vertices(&mut self) {
        self.clear_labels();
        let mut queue =
            VertexQueue { vertices: VecDeque::new(), is_queued: vec![false; self.vertex_count()] };
        for source in self.sources() {
            self.relax(&mut queue, source, 0);
        }
        while self.steps < STEPS_MAX
            && let Some(vertex) = queue.vertices.pop_front()
        {
            queue.is_queued[self.index(vertex)] = false;
            self.relax_neighbours(&mut queue, vertex);
        }
    }

    fn clear_labels(&mut self) {
        let labels = &mut self.labels;
        labels.pivot = UNREACHED;
        for list in [&mut labels.nodes, &mut labels.rows, &mut labels.zones, &mut labels.highest_labels] {
            list.fill(UNREACHED);
        }
        labels.slot_zones.fill(NO_ZONE);
        if self.draft.live.zone_count == 0 {
            return;
        }
        for partition in 0..self.draft.partitions {
            let slots =
                &mut labels.slot_zones[partition as usize * self.draft.row_width..][..self.draft.row_width];
            let mut used = 0;
            for node in self.draft.row(partition) {
                let zone = self.draft.live.zones[*node as usize];
                if zone != UNCAPPED_ZONE && !slots[..used].contains(&zone) {
                    slots[used] = zone;
                    used += 1;
                }
            }
        }
    }

    fn relax(&mut self, queue: &mut VertexQueue, vertex: Vertex, label: Label) {
        if label >= self.label_of(vertex) {
            return;
        }
        match vertex {
            Vertex::Node(node) => self.labels.nodes[node as usize] = label,
            Vertex::Pivot => self.labels.pivot = label,
            Vertex::Row(partition) => self.labels.rows[partition as usize] = label,
            Vertex::Zone(partition, slot) => {
                self.labels.zones[partition as usize * self.draft.row_width + slot as usize] = label;
            }
        }
        let index = self.index(vertex);
        if !std::mem::replace(&mut queue.is_queued[index], true) {
            queue.vertices.push_back(vertex);
        }
    }

    fn relax_neighbours(&mut self, queue: &mut VertexQueue, vertex: Vertex) {
        let label = self.label_of(vertex);
        self.steps += 1;

        match vertex {
            Vertex::Node(node) => {
                if self.within_bounds[node as usize] < self.draft.quota.ceil[node as usize] {
                    self.relax(queue, Vertex::Pivot, label + STEP);
                }

                self.steps += self.draft.partitions_by_node[node as usize].len() as u64;
                for at in 0..self.draft.partitions_by_node[node as usize].len() {
                    let partition = self.draft.partitions_by_node[node as usize][at];
                    self.relax(
                        queue,
                        self.vertex_of_drop(partition, node),
                        label + STEP - self.cost(partition, node),
                    );
                }
            }
            Vertex::Pivot => {
                self.steps += self.within_bounds.len() as u64;
                for node in 0..self.draft.live.len() {
                    if self.within_bounds[node as usize] > self.draft.quota.floor[node as usize] {
                        self.relax(queue, Vertex::Node(node), label + STEP);
                    }
                }
            }
            Vertex::Row(partition) => {
                for list in 0..self.nodes_by_zone.len() {
                    if !self.is_full(partition, list) {
                        self.label_members(queue, partition, list, label);
                    }
                }

                // A zone that is not full has the distance of its row.
                for slot in 0..if self.labels.zones.is_empty() { 0 } else { self.draft.row_width } {
                    let zone = self.zone_at(partition, slot as u32);
                    if zone != NO_ZONE as usize && !self.is_full(partition, zone) {
                        self.relax(queue, Vertex::Zone(partition, slot as u32), label + STEP);
                    }
                }
            }
            Vertex::Zone(partition, slot) => {
                self.relax(queue, Vertex::Row(partition), label + STEP);
                self.label_members(queue, partition, self.zone_at(partition, slot), label);
            }
        }
    }

    /// Passes the label of a row on to those nodes of one zone that it may take.
    fn label_members(&mut self, queue: &mut VertexQueue, partition: u32, list: usize, label: Label) {
        for at in 0..self.draft.previous.row(partition).len() {
            let node = self.draft.previous.row(partition)[at];
            if self.zone_list_of(node) == list && !self.draft.row(partition).contains(&node) {
                self.relax(queue, Vertex::Node(node), label + STEP);
            }
        }
        if label + STEP + NEW_REPLICA >= self.labels.highest_labels[list] {
            return;
        }
        self.steps += self.nodes_by_zone[list].len() as u64;
        let mut highest = Label::MIN;
        for at in 0..self.nodes_by_zone[list].len() {
            let node = self.nodes_by_zone[list][at];
            if self.labels.nodes[node as usize] > label + STEP && !self.draft.row(partition).contains(&node) {
                self.relax(queue, Vertex::Node(node), label + STEP + self.cost(partition, node));
            }
            highest = highest.max(self.labels.nodes[node as usize]);
        }
        self.labels.highest_labels[list] = highest;
    }
}
