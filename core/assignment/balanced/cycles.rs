//! Phase "settle": reverts unnecessary moves, until no equally balanced layout moves fewer replicas.
//!
//! A layout can be seen as a flow, and a flow has the least cost if and only if no cycle of changes reduces the cost
//! (Klein, 1967). So this phase finds such cycles and applies them. A replica costs one if it is new, and nothing if it
//! already existed:
//!
//! ```text
//!   node ──drops its replica of p (−cost)──▶ p in that zone ──▶ p ──takes another node (+cost)──▶ node
//!     └─────────────── a node rounded down becomes one rounded up, another the reverse ───────────┘
//! ```
//!
//! The Bellman-Ford algorithm finds the cycles, over the whole graph of partitions, zones and nodes. The result is
//! therefore exact with zones too. A vertex's *label* is its tentative distance. Labels start at zero and only fall, so
//! the search visits only vertices that a new replica reaches.

use crate::assignment::balanced::draft::LayoutDraft;
use crate::assignment::live_nodes::UNCAPPED_ZONE;

/// Number of steps per replica after which the search stops. The layout is then far from the minimum, and computing it
/// again is faster.
const STEPS_PER_REPLICA: u64 = 12;

/// Cancels cycles until none is left or the lower bound is reached. Returns false if the search stopped before.
pub(super) fn cancel_cycles(draft: &mut LayoutDraft<'_>) -> bool {
    let bound = lower_bound(draft);
    let mut steps_left = STEPS_PER_REPLICA
        * (u64::from(draft.partitions) * draft.row_width as u64 + u64::from(draft.live.len()));
    while count_moved(draft) > bound {
        let mut search = CycleSearch::new(draft, steps_left);
        let moves = search.run();
        if search.steps >= steps_left {
            return false;
        }
        steps_left -= search.steps;
        if moves.is_empty() {
            return true;
        }
        for replica_move in moves {
            draft.replace(replica_move.partition, replica_move.from, replica_move.to);
        }
    }
    true
}

/// Number of new replicas in the present layout.
fn count_moved(draft: &LayoutDraft<'_>) -> u64 {
    (0..draft.partitions)
        .map(|p| draft.row(p).iter().filter(|node| !draft.previous.row(p).contains(node)).count() as u64)
        .sum()
}

/// Lower bound for the number of moves: each node's share, rounded in favour of its previous replicas, minus those
/// replicas.
fn lower_bound(draft: &LayoutDraft<'_>) -> u64 {
    let mut held = vec![0; draft.load.len()];
    for partition in 0..draft.partitions {
        draft.previous.row(partition).iter().for_each(|node| held[*node as usize] += 1);
    }
    let share = draft.quota.round(&held);
    share.iter().zip(&held).map(|(share, held)| u64::from(share.saturating_sub(*held))).sum()
}

/// Move of one replica to another node.
struct ReplicaMove {
    partition: u32,
    from: u32,
    to: u32,
}

const NO_VERTEX: u32 = u32::MAX;

/// One search for cycles. The vertices are numbered: first the nodes, then the pivot between rounded-up and
/// rounded-down nodes, then the partitions, and then the places of each row. A place stands for the zone that is full
/// in this row.
struct CycleSearch<'b, 'a> {
    draft: &'b LayoutDraft<'a>,
    label: Vec<i32>,
    parent: Vec<u32>,
    queued: Vec<bool>,
    queue: Vec<u32>,
    /// Number of nodes with each label, indexed by the label's distance from zero. The first index that is not empty is
    /// the highest label.
    label_counts: Vec<u32>,
    highest: usize,
    steps: u64,
    steps_max: u64,
}

impl<'b, 'a> CycleSearch<'b, 'a> {
    fn new(draft: &'b LayoutDraft<'a>, steps_max: u64) -> Self {
        let places = if draft.live.zone_count > 0 { draft.partitions as usize * draft.row_width } else { 0 };
        let vertices = draft.load.len() + 1 + draft.partitions as usize + places;
        Self {
            draft,
            label: vec![0; vertices],
            parent: vec![NO_VERTEX; vertices],
            queued: vec![false; vertices],
            queue: Vec::new(),
            label_counts: vec![draft.live.len()],
            highest: 0,
            steps: 0,
            steps_max,
        }
    }

    fn run(&mut self) -> Vec<ReplicaMove> {
        for partition in 0..self.draft.partitions {
            let old = self.draft.previous.row(partition);
            for node in self.draft.row(partition).iter().filter(|node| !old.contains(node)) {
                let vertex = self.vertex_of_drop(partition, *node);
                self.relax(vertex, -1, *node);
            }
        }
        while !self.queue.is_empty() && self.steps < self.steps_max {
            for vertex in std::mem::take(&mut self.queue) {
                self.queued[vertex as usize] = false;
                self.relax_neighbours(vertex);
            }
            let moves = self.find_cycles();
            if !moves.is_empty() {
                return moves;
            }
        }
        Vec::new()
    }

    const fn pivot(&self) -> u32 {
        self.draft.live.nodes.len() as u32
    }

    fn partition_vertex(&self, partition: u32) -> u32 {
        self.pivot() + 1 + partition
    }

    /// The partition of a vertex after the pivot, and the place if the vertex stands for a full zone.
    fn partition_at(&self, vertex: u32) -> (u32, Option<u32>) {
        let at = vertex - self.pivot() - 1;
        match at.checked_sub(self.draft.partitions) {
            None => (at, None),
            Some(place) => (place / self.draft.row_width as u32, Some(place % self.draft.row_width as u32)),
        }
    }

    /// The vertex that a dropped replica leads to: the full zone that it was in, or otherwise the partition.
    fn vertex_of_drop(&self, partition: u32, node: u32) -> u32 {
        let zones = &self.draft.live.zones;
        let zone = zones[node as usize];
        if zone == UNCAPPED_ZONE || self.draft.replicas_in_zone(partition, zone) < self.draft.live.zone_cap {
            return self.partition_vertex(partition);
        }
        let first = self.draft.row(partition).iter().position(|other| zones[*other as usize] == zone);
        let place = partition * self.draft.row_width as u32 + first.unwrap_or(0) as u32;
        self.pivot() + 1 + self.draft.partitions + place
    }

    fn relax_neighbours(&mut self, vertex: u32) {
        let label = self.label[vertex as usize];
        let draft = self.draft;
        match vertex.cmp(&self.pivot()) {
            std::cmp::Ordering::Less => {
                self.steps += draft.partitions_by_node[vertex as usize].len() as u64;
                if draft.load[vertex as usize] < draft.quota.ceil[vertex as usize] {
                    self.relax(self.pivot(), label, vertex);
                }
                for partition in &draft.partitions_by_node[vertex as usize] {
                    let cost = i32::from(!draft.previous.row(*partition).contains(&vertex));
                    self.relax(self.vertex_of_drop(*partition, vertex), label - cost, vertex);
                }
            }
            std::cmp::Ordering::Equal => {
                self.steps += u64::from(draft.live.len());
                for node in 0..draft.live.len() {
                    if draft.load[node as usize] > draft.quota.floor[node as usize] {
                        self.relax(node, label, vertex);
                    }
                }
            }
            std::cmp::Ordering::Greater => {
                let (partition, place) = self.partition_at(vertex);
                if place.is_some() {
                    self.relax(self.partition_vertex(partition), label, vertex);
                }

                let zone = place.map(|place| draft.live.zones[draft.row(partition)[place as usize] as usize]);
                for node in draft.previous.row(partition) {
                    self.relax_node(partition, zone, *node, label, vertex);
                }
                if label + 1 < self.highest_label() {
                    self.steps += u64::from(draft.live.len());
                    for node in 0..draft.live.len() {
                        self.relax_node(partition, zone, node, label, vertex);
                    }
                }
            }
        }
    }

    /// Lets a partition with a replica to place take `node`. If the replica was in a full zone, `node` must be in that
    /// zone.
    fn relax_node(&mut self, partition: u32, zone: Option<u32>, node: u32, label: i32, vertex: u32) {
        let draft = self.draft;
        let cost = i32::from(!draft.previous.row(partition).contains(&node));
        if label + cost >= self.label[node as usize] {
            return;
        }
        let legal = match zone {
            Some(zone) => draft.live.zones[node as usize] == zone && !draft.row(partition).contains(&node),
            None => draft.can_place(partition, node),
        };
        if legal {
            self.relax(node, label + cost, vertex);
        }
    }

    fn relax(&mut self, vertex: u32, label: i32, parent: u32) {
        let at = vertex as usize;
        if label >= self.label[at] {
            return;
        }
        if vertex < self.pivot() {
            self.label_counts[(-self.label[at]) as usize] -= 1;
            let height = (-label) as usize;
            if self.label_counts.len() <= height {
                self.label_counts.resize(height + 1, 0);
            }
            self.label_counts[height] += 1;
        }
        self.label[at] = label;
        self.parent[at] = parent;
        if !std::mem::replace(&mut self.queued[at], true) {
            self.queue.push(vertex);
        }
    }

    /// The highest label of all nodes.
    fn highest_label(&mut self) -> i32 {
        while self.label_counts.get(self.highest) == Some(&0) {
            self.highest += 1;
        }
        -(self.highest as i32)
    }

    /// All cycles among the parents. They have no common vertex, so all of them can be cancelled together.
    fn find_cycles(&self) -> Vec<ReplicaMove> {
        let mut visited_from = vec![NO_VERTEX; self.label.len()];
        let mut moves = Vec::new();
        for start in 0..self.pivot() {
            let mut vertex = start;
            while vertex != NO_VERTEX && visited_from[vertex as usize] == NO_VERTEX {
                visited_from[vertex as usize] = start;
                vertex = self.parent[vertex as usize];
            }
            if vertex != NO_VERTEX && visited_from[vertex as usize] == start {
                self.collect_moves(vertex, &mut moves);
            }
        }
        moves
    }

    /// Adds the changes of one cycle.
    fn collect_moves(&self, start: u32, moves: &mut Vec<ReplicaMove>) {
        let mut vertex = start;
        let mut drops = Vec::new();
        let mut takes = Vec::new();
        loop {
            let parent = self.parent[vertex as usize];
            if parent > self.pivot() && vertex < self.pivot() {
                takes.push((self.partition_at(parent).0, vertex));
            } else if parent < self.pivot() && vertex > self.pivot() {
                drops.push((self.partition_at(vertex).0, parent));
            }
            vertex = parent;
            if vertex == start {
                break;
            }
        }
        // A partition drops as many replicas as it takes. Any pairing of them gives the same row.
        drops.sort_unstable();
        takes.sort_unstable();
        moves.extend(drops.iter().zip(&takes).map(|(drop, take)| ReplicaMove {
            partition: drop.0,
            from: drop.1,
            to: take.1,
        }));
    }
}
