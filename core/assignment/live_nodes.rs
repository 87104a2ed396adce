//! Preparation of a problem for a strategy: numbered live nodes in the order of their names, numbered zones, and the
//! limit per zone.

use crate::SortedMap;
use crate::assignment::{AssignError, Candidate, Layout, Problem};
use crate::ids::{NodeName, Zone};
use crate::wire::stable_hash;

/// Number for all zones that can never be too full, because they have at most [`LiveNodes::zone_cap`] nodes. Replicas are
/// on different nodes anyway, so the solver need not check these zones.
pub(in crate::assignment) const UNCAPPED_ZONE: u32 = u32::MAX;

/// Live nodes of a problem.
pub(in crate::assignment) struct LiveNodes<'a> {
    /// Nodes with a weight above zero, sorted by name. The number of a node is its index here.
    pub(in crate::assignment) nodes: Vec<&'a Candidate>,
    /// Number of replicas of each partition.
    pub(in crate::assignment) replicas_per_partition: u32,
    /// Maximum number of replicas of one partition in one zone: the smallest number with which all replicas can be
    /// placed.
    pub(in crate::assignment) zone_cap: u32,
    /// Zone number of each node, or [`UNCAPPED_ZONE`].
    pub(in crate::assignment) zones: Vec<u32>,
    /// Number of numbered zones.
    pub(in crate::assignment) zone_count: u32,
    /// For each node, true if it may be primary.
    pub(in crate::assignment) may_be_primary: Vec<bool>,
}

impl<'a> LiveNodes<'a> {
    pub(in crate::assignment) fn of(problem: &Problem<'a>) -> Result<Self, AssignError> {
        let nodes = problem.live()?;
        let replicas_per_partition = problem.copies();
        let mut members: SortedMap<&Zone, Vec<usize>> = SortedMap::new();
        let mut zoneless = 0;
        for (at, node) in nodes.iter().enumerate() {
            match &node.zone {
                Some(zone) => members.entry(zone).or_default().push(at),
                None => zoneless += 1,
            }
        }
        let capacity = |cap: usize| zoneless + members.values().map(|z| z.len().min(cap)).sum::<usize>();
        let zone_cap = (1..=replicas_per_partition.max(1))
            .find(|cap| capacity(*cap as usize) >= replicas_per_partition as usize)
            .unwrap_or(1);
        let mut zones = vec![UNCAPPED_ZONE; nodes.len()];
        let mut zone_count = 0;
        for members in members.values().filter(|members| members.len() > zone_cap as usize) {
            members.iter().for_each(|at| zones[*at] = zone_count);
            zone_count += 1;
        }
        let may_be_primary = nodes.iter().map(|node| !problem.copies_only.contains(&node.name)).collect();
        Ok(Self { nodes, replicas_per_partition, zone_cap, zones, zone_count, may_be_primary })
    }

    /// Number of nodes.
    pub(in crate::assignment) fn len(&self) -> u32 {
        u32::try_from(self.nodes.len()).unwrap_or(u32::MAX)
    }

    /// Names of the nodes.
    pub(in crate::assignment) fn names(&self) -> Vec<NodeName> {
        self.nodes.iter().map(|node| node.name.clone()).collect()
    }

    /// A hash for each node that depends only on its name, and not on the other nodes.
    pub(in crate::assignment) fn hashes(&self) -> Vec<u64> {
        self.nodes.iter().map(|node| stable_hash(node.name.as_str().as_bytes())).collect()
    }

    /// Creates a layout over these nodes. `add_row` is called for each partition in order and adds its row. Without nodes
    /// every row is empty.
    pub(in crate::assignment) fn build_layout(
        &self,
        partitions: u32,
        mut add_row: impl FnMut(u32, &mut Layout),
    ) -> Layout {
        let mut layout = Layout::new(self.names());
        layout.reserve(partitions as usize, self.replicas_per_partition as usize);
        for partition in 0..partitions {
            match self.nodes.is_empty() {
                true => layout.push_row(&[]),
                false => add_row(partition, &mut layout),
            }
        }
        layout
    }

    /// Moves the first node that may be primary to the front. The others keep their order.
    pub(in crate::assignment) fn put_primary_first(&self, row: &mut [u32]) {
        if let Some(at) = row.iter().position(|node| self.may_be_primary[*node as usize]) {
            row[..=at].rotate_right(1);
        }
    }

    /// For each node of `layout`, its number here, or [`NOT_LIVE`].
    pub(in crate::assignment) fn numbers_of(&self, layout: &Layout) -> Vec<u32> {
        let mut at = 0;
        let mut number = |name: &NodeName| {
            while at < self.nodes.len() && self.nodes[at].name < *name {
                at += 1;
            }
            let found = self.nodes.get(at).is_some_and(|node| node.name == *name);
            if found { u32::try_from(at).unwrap_or(NOT_LIVE) } else { NOT_LIVE }
        };
        layout.nodes().iter().map(&mut number).collect()
    }
}

/// Number for a node that is not live.
pub(in crate::assignment) const NOT_LIVE: u32 = u32::MAX;
