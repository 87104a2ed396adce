//! The `consistent-hash` strategy: a ring of virtual nodes, on which each partition takes the next points clockwise.
//!
//! It needs no previous layout and moves little, but does not limit the imbalance. `Balanced` does.

use crate::assignment::live_nodes::{LiveNodes, UNCAPPED_ZONE};
use crate::assignment::weights::WEIGHT_DEFAULT;
use crate::assignment::{AssignError, Layout, Problem, Strategy};
use crate::random::mix;

/// Maximum number of points of one node. If the weights require more, the points of all nodes are reduced by the same
/// power of two.
const POINTS_MAX: u64 = 4_096;

/// A ring with virtual nodes (Karger et al., 1997).
#[derive(Clone, Copy, Debug)]
pub struct ConsistentHash {
    /// Number of points of a node with the default weight. More points improve the balance and slow down the
    /// computation. Default 128.
    pub virtual_nodes: u32,
}

impl Default for ConsistentHash {
    fn default() -> Self {
        Self { virtual_nodes: 128 }
    }
}

impl Strategy for ConsistentHash {
    fn name(&self) -> &str {
        "consistent-hash"
    }

    fn assign(&self, problem: &Problem<'_>) -> Result<Layout, AssignError> {
        let live = LiveNodes::of(problem)?;
        let ring = self.ring(&live);
        let mut in_zone = vec![0; live.zone_count as usize];
        let mut row = Vec::with_capacity(live.replicas_per_partition as usize);
        Ok(live.build_layout(problem.partitions, |partition, layout| {
            row.clear();
            in_zone.fill(0);

            let start = ring.partition_point(|(point, _)| *point < mix(u64::from(partition), 1));
            for (_, node) in ring[start..].iter().chain(&ring[..start]) {
                if row.len() == live.replicas_per_partition as usize {
                    break;
                }
                if row.contains(node) {
                    continue;
                }
                let zone = live.zones[*node as usize];
                if zone != UNCAPPED_ZONE {
                    if in_zone[zone as usize] == live.zone_cap {
                        continue;
                    }
                    in_zone[zone as usize] += 1;
                }
                row.push(*node);
            }

            live.put_primary_first(&mut row);
            layout.push_row(&row);
        }))
    }
}

impl ConsistentHash {
    /// All points with their nodes, in the order of the ring.
    fn ring(self, live: &LiveNodes<'_>) -> Vec<(u64, u32)> {
        let points = |weight: u32| {
            u64::from(weight) * u64::from(self.virtual_nodes.max(1)) / u64::from(WEIGHT_DEFAULT)
        };
        // With a power of two the factor stays the same when nodes join or leave, unless the largest weight changes a
        // lot.
        let most = live.nodes.iter().map(|node| points(node.weight)).max().unwrap_or(0);
        let shift = (0..64).find(|shift| most >> shift <= POINTS_MAX).unwrap_or(0);
        let mut ring = Vec::new();
        for ((node, number), hash) in live.nodes.iter().zip(0..).zip(live.hashes()) {
            let count = (points(node.weight) >> shift).max(1);
            ring.extend((0..count).map(|point| (mix(hash, point + 1), number)));
        }
        ring.sort_unstable();
        ring
    }
}
