//! Draft of a layout: working state that all phases share, with rows, loads and targets.

use crate::assignment::live_nodes::{LiveNodes, NOT_LIVE, UNCAPPED_ZONE};
use crate::assignment::quota::{Claim, Quota};
use crate::assignment::{Layout, Problem};

/// The previous layout, restricted to live nodes: rows of node numbers without duplicates, the primary first.
pub(super) struct LiveRows {
    ends: Vec<u32>,
    replicas: Vec<u32>,
    /// Previous primary of each partition, or [`NOT_LIVE`] if it is not live.
    pub(super) primaries: Vec<u32>,
}

impl LiveRows {
    fn of(roster: &LiveNodes<'_>, layout: Option<&Layout>, partitions: u32) -> Self {
        let mut rows =
            Self { ends: Vec::new(), replicas: Vec::new(), primaries: vec![NOT_LIVE; partitions as usize] };
        rows.ends.reserve(partitions as usize);
        let Some(layout) = layout else {
            rows.ends.resize(partitions as usize, 0);
            return rows;
        };
        let numbers = roster.numbers_of(layout);
        let mut seen = vec![u32::MAX; roster.nodes.len()];
        for partition in 0..partitions {
            let row =
                || layout.row(partition).iter().filter_map(|index| numbers.get(*index as usize).copied());
            for node in row().filter(|node| *node != NOT_LIVE) {
                if seen[node as usize] != partition {
                    seen[node as usize] = partition;
                    rows.replicas.push(node);
                }
            }
            rows.primaries[partition as usize] = row().next().unwrap_or(NOT_LIVE);
            rows.ends.push(rows.replicas.len() as u32);
        }
        rows
    }

    pub(super) fn row(&self, partition: u32) -> &[u32] {
        let start = if partition == 0 { 0 } else { self.ends[partition as usize - 1] };
        &self.replicas[start as usize..self.ends[partition as usize] as usize]
    }
}

/// The layout under construction.
pub(super) struct LayoutDraft<'a> {
    pub(super) live: &'a LiveNodes<'a>,
    pub(super) partitions: u32,
    /// Number of replicas of each partition.
    pub(super) row_width: usize,
    pub(super) previous: LiveRows,
    /// An older layout whose nodes may still have the data.
    pub(super) ghosts: LiveRows,
    pub(super) hashes: Vec<u64>,
    pub(super) quota: Quota,
    /// Target number of replicas of each node.
    pub(super) target: Vec<u32>,
    /// Present number of replicas of each node.
    pub(super) load: Vec<u32>,
    /// Partitions of each node, in no particular order.
    pub(super) partitions_by_node: Vec<Vec<u32>>,
    rows: Vec<u32>,
    row_lens: Vec<u32>,
}

impl<'a> LayoutDraft<'a> {
    pub(super) fn new(live: &'a LiveNodes<'a>, problem: &Problem<'_>) -> Self {
        let nodes = live.nodes.len();
        let partitions = problem.partitions;
        let claims: Vec<Claim> = (live.nodes.iter().zip(&live.zones))
            .map(|(node, zone)| Claim { weight: node.weight, cap: partitions, zone: *zone })
            .collect();
        let zone_cap = u64::from(live.zone_cap) * u64::from(partitions);
        let total = u64::from(partitions) * u64::from(live.replicas_per_partition);
        let quota = Quota::distribute(&claims, &vec![zone_cap; live.zone_count as usize], total);
        let row_width = live.replicas_per_partition as usize;
        Self {
            live,
            partitions,
            row_width,
            previous: LiveRows::of(live, problem.previous, partitions),
            ghosts: LiveRows::of(live, problem.ghosts, partitions),
            hashes: live.hashes(),
            target: quota.floor.clone(),
            quota,
            load: vec![0; nodes],
            partitions_by_node: vec![Vec::new(); nodes],
            rows: vec![0; partitions as usize * row_width],
            row_lens: vec![0; partitions as usize],
        }
    }

    /// Rows of another layout, in the node numbers of this draft.
    pub(super) fn rows_of(&self, layout: &Layout) -> LiveRows {
        LiveRows::of(self.live, Some(layout), self.partitions)
    }

    pub(super) fn row(&self, partition: u32) -> &[u32] {
        let start = partition as usize * self.row_width;
        &self.rows[start..start + self.row_lens[partition as usize] as usize]
    }

    /// Number of replicas of a partition that have no place yet.
    pub(super) fn missing_replicas(&self, partition: u32) -> usize {
        self.row_width - self.row_lens[partition as usize] as usize
    }

    pub(super) fn replicas_in_zone(&self, partition: u32, zone: u32) -> u32 {
        self.row(partition).iter().filter(|node| self.live.zones[**node as usize] == zone).count() as u32
    }

    /// True if a partition with a replica to place may place it on this node.
    pub(super) fn can_place(&self, partition: u32, node: u32) -> bool {
        let zone = self.live.zones[node as usize];
        !self.row(partition).contains(&node)
            && (zone == UNCAPPED_ZONE || self.replicas_in_zone(partition, zone) < self.live.zone_cap)
    }

    /// Like `can_place`, if the replica on `from` is removed at the same time.
    pub(super) fn can_move(&self, partition: u32, from: u32, to: u32) -> bool {
        let zone = self.live.zones[to as usize];
        !self.row(partition).contains(&to)
            && (zone == UNCAPPED_ZONE
                || zone == self.live.zones[from as usize]
                || self.replicas_in_zone(partition, zone) < self.live.zone_cap)
    }

    pub(super) fn place(&mut self, partition: u32, node: u32) {
        let len = &mut self.row_lens[partition as usize];
        self.rows[partition as usize * self.row_width + *len as usize] = node;
        *len += 1;
        self.load[node as usize] += 1;
        self.partitions_by_node[node as usize].push(partition);
    }

    /// Replaces `from` by `to` in a row.
    pub(super) fn replace(&mut self, partition: u32, from: u32, to: u32) {
        self.replace_in_row(partition, from, to);
        let partitions = &mut self.partitions_by_node[from as usize];
        if let Some(at) = partitions.iter().position(|held| *held == partition) {
            partitions.swap_remove(at);
        }
    }

    /// Replaces a node in a partition's row, but leaves the partition in the list of `from`. The caller removes it
    /// there, which saves a search through the list for each of several thousand replicas.
    pub(super) fn replace_in_row(&mut self, partition: u32, from: u32, to: u32) {
        let start = partition as usize * self.row_width;
        let row = &mut self.rows[start..start + self.row_lens[partition as usize] as usize];
        if let Some(slot) = row.iter_mut().find(|node| **node == from) {
            *slot = to;
            self.load[from as usize] -= 1;
            self.load[to as usize] += 1;
            self.partitions_by_node[to as usize].push(partition);
        }
    }

    /// Sets the target of each node, in favour of the nodes that already hold the replicas.
    pub(super) fn set_targets(&mut self) {
        self.target = self.quota.round(&self.load);
    }

    /// Creates the layout. Each row has the primary first, then members of the previous row in its order, then new
    /// members by name.
    pub(super) fn to_layout(&self, primaries: &[u32]) -> Layout {
        let mut row = Vec::with_capacity(self.row_width);
        self.live.build_layout(self.partitions, |partition, layout| {
            let members = self.row(partition);
            let primary = primaries[partition as usize];
            row.clear();
            row.push(primary);
            let previous = self.previous.row(partition);
            row.extend(previous.iter().filter(|node| **node != primary && members.contains(node)));
            let kept = row.len();
            row.extend(members.iter().filter(|node| **node != primary && !previous.contains(node)));
            row[kept..].sort_unstable();
            layout.push_row(&row);
        })
    }
}
