//! Cost and balance of a layout, computed by code that shares nothing with the solver.
//!
//! A solver that verified itself would repeat its own mistakes. This module therefore starts from the problem and the
//! two layouts, with its own numbering, its own shares ([`shares`]) and its own proof that no cheaper layout exists
//! ([`prices`]).

mod prices;
mod shares;

use std::collections::BTreeSet;
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::SortedMap;
use crate::assignment::certificate::shares::Shares;
use crate::assignment::{Layout, Problem};
use crate::ids::NodeName;

/// Cost of the change from the previous layout to a new one, and balance of the new one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Certificate {
    /// Number of replicas to create: those in the new layout that are not in the previous one.
    pub moved: u64,
    /// Lower bound for `moved` among all layouts that keep zones apart and give every node its share. An unbalanced
    /// layout may move fewer.
    pub lower_bound: u64,
    /// Number of partitions that had a primary and get another one.
    pub primary_changes: u64,
    /// A lower bound for `primary_changes` among all layouts with equally balanced primaries. A layout cannot
    /// always reach both this bound and `lower_bound`.
    pub primary_bound: u64,
    /// Number of partitions that had replicas, and whose new primary is a node without one of those replicas.
    pub cold_primaries: u64,
    /// Difference between the largest and the smallest number of primaries, among nodes that may be primary.
    pub imbalance_primaries: u32,
    /// Difference between the largest and the smallest number of replicas on a node. Weights and zones can make it
    /// large: see `off_share`.
    pub imbalance_copies: u32,
    /// Number of nodes that deviate from their exact share by weight and zone by at least one replica.
    pub off_share: u32,
    /// Number of partitions with more replicas in one zone than necessary.
    pub zone_violations: u32,
}

impl Certificate {
    /// True if every node has its share, replicas are spread across zones, and no replica was moved
    /// unnecessarily.
    pub const fn is_minimal(&self) -> bool {
        self.off_share == 0 && self.zone_violations == 0 && self.moved == self.lower_bound
    }
}

impl fmt::Display for Certificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "moved {} (at least {})", self.moved, self.lower_bound)?;
        write!(f, ", primaries changed {} (at least {})", self.primary_changes, self.primary_bound)?;
        write!(f, ", {} of them cold", self.cold_primaries)?;
        write!(f, ", imbalance {} primaries / {} replicas", self.imbalance_primaries, self.imbalance_copies)?;
        write!(f, ", {} nodes off their share, {} zone violations", self.off_share, self.zone_violations)
    }
}

/// Computes the cost of `layout` as a solution of `problem`.
///
/// The layout should have passed [`check`](crate::assignment::check()). A new replica on a node that is not live counts
/// as moved, but belongs to no node's share.
pub fn certify(problem: &Problem<'_>, layout: &Layout) -> Certificate {
    let node_table = NodeTable::of(problem);
    let new = node_table.numbered_rows(problem, Some(layout));
    let old = node_table.numbered_rows(problem, problem.previous);
    let shares = node_table.replica_shares();

    let moved = count_moved(problem, layout);
    let mut bound = shares.min_moves(&count_by_node(&node_table, old.iter().flatten()));
    if moved > bound {
        bound = bound.max(prices::lower_bound(&node_table, &shares, &old, &new));
    }

    let loads = count_by_node(&node_table, new.iter().flatten());
    let is_off_share = |(node, load): (usize, &u32)| *load < shares.floor[node] || *load > shares.ceil(node);
    Certificate {
        moved,
        lower_bound: bound,
        imbalance_copies: spread(loads.iter().copied()),
        off_share: loads.iter().enumerate().filter(|load| is_off_share(*load)).count() as u32,
        zone_violations: node_table.zone_violations(&new),
        ..primaries(problem, &node_table, &loads, layout)
    }
}

/// Computes all values about primaries. The others stay zero.
fn primaries(
    problem: &Problem<'_>,
    node_table: &NodeTable<'_>,
    loads: &[u32],
    layout: &Layout,
) -> Certificate {
    let mut certificate = Certificate::default();
    let mut had_primary = 0;
    let mut previous_counts = vec![0; node_table.names.len()];
    for partition in 0..problem.partitions {
        let before = problem.previous.and_then(|previous| previous.primary(partition));
        let (Some(before), Some(after)) = (before, layout.primary(partition)) else { continue };
        had_primary += 1;
        certificate.primary_changes += u64::from(before != after);
        certificate.cold_primaries += u64::from(!holds(problem.previous, partition, after));
        if let Some(node) = node_table.names.get(before) {
            previous_counts[*node] += 1;
        }
    }

    let caps: Vec<u32> = (node_table.may_be_primary.iter().zip(loads))
        .map(|(may, load)| if *may { *load } else { 0 })
        .collect();
    let shares = Shares::of_pool(&node_table.weights, &caps, u64::from(problem.partitions));
    certificate.primary_bound =
        (shares.min_moves(&previous_counts) + had_primary).saturating_sub(u64::from(problem.partitions));

    let mut primary_counts = vec![0; node_table.names.len()];
    for name in (0..problem.partitions).filter_map(|partition| layout.primary(partition)) {
        if let Some(node) = node_table.names.get(name) {
            primary_counts[*node] += 1;
        }
    }
    let eligible_counts =
        primary_counts.iter().zip(&node_table.may_be_primary).filter(|(_, may)| **may).map(|(led, _)| *led);
    certificate.imbalance_primaries = spread(eligible_counts);
    certificate
}

fn holds(layout: Option<&Layout>, partition: u32, node: &NodeName) -> bool {
    layout.is_some_and(|layout| layout.names(partition).any(|name| name == node))
}

/// Counts by names and not by node numbers.
fn count_moved(problem: &Problem<'_>, layout: &Layout) -> u64 {
    (0..problem.partitions)
        .map(|p| layout.names(p).filter(|name| !holds(problem.previous, p, name)).count() as u64)
        .sum()
}

fn spread(counts: impl Iterator<Item = u32> + Clone) -> u32 {
    counts.clone().max().unwrap_or(0) - counts.min().unwrap_or(0)
}

fn count_by_node<'a>(node_table: &NodeTable<'_>, replicas: impl Iterator<Item = &'a usize>) -> Vec<u32> {
    let mut counts = vec![0; node_table.names.len()];
    replicas.for_each(|node| counts[*node] += 1);
    counts
}

/// Live nodes of a problem, by number.
struct NodeTable<'a> {
    names: SortedMap<&'a NodeName, usize>,
    weights: Vec<u32>,
    /// Zone of every node. A node without one has a zone of its own.
    zones: Vec<usize>,
    zone_sizes: Vec<u32>,
    may_be_primary: Vec<bool>,
    partitions: u32,
    replicas_per_partition: u32,
    zone_cap: u32,
}

impl<'a> NodeTable<'a> {
    fn of(problem: &Problem<'a>) -> Self {
        let live: SortedMap<&NodeName, _> =
            problem.nodes.iter().filter(|node| node.weight > 0).map(|node| (&node.name, node)).collect();
        let away: BTreeSet<&NodeName> = problem.copies_only.iter().collect();
        let replicas_per_partition = problem.replication.min(live.len() as u32);

        let mut numbers = SortedMap::new();
        let mut zones = Vec::new();
        let mut zone_sizes = Vec::new();
        for node in live.values() {
            let own = if node.zone.is_none() { Some(&node.name) } else { None };
            let zone = *numbers.entry((&node.zone, own)).or_insert(zone_sizes.len());
            if zone == zone_sizes.len() {
                zone_sizes.push(0);
            }
            zone_sizes[zone] += 1;
            zones.push(zone);
        }

        let capacity = |cap: u32| zone_sizes.iter().map(|size: &u32| u64::from(*size.min(&cap))).sum::<u64>();
        let mut zone_cap = 1;
        while capacity(zone_cap) < u64::from(replicas_per_partition) {
            zone_cap += 1;
        }

        Self {
            weights: live.values().map(|node| node.weight).collect(),
            may_be_primary: live.keys().map(|name| !away.contains(name)).collect(),
            names: live.keys().zip(0..).map(|(name, number)| (*name, number)).collect(),
            zones,
            zone_sizes,
            partitions: problem.partitions,
            replicas_per_partition,
            zone_cap,
        }
    }

    /// Rows of a layout as numbers of live nodes, without duplicates.
    fn numbered_rows(&self, problem: &Problem<'_>, layout: Option<&Layout>) -> Vec<Vec<usize>> {
        let numbers: Vec<Option<usize>> =
            layout.map_or(&[][..], Layout::nodes).iter().map(|name| self.names.get(name).copied()).collect();

        (0..problem.partitions)
            .map(|partition| {
                let mut row = Vec::new();
                for index in layout.map_or(&[][..], |layout| layout.row(partition)) {
                    if let Some(node) = numbers.get(*index as usize).copied().flatten()
                        && !row.contains(&node)
                    {
                        row.push(node);
                    }
                }
                row
            })
            .collect()
    }

    fn replica_shares(&self) -> Shares {
        let total = u64::from(self.partitions) * u64::from(self.replicas_per_partition);
        let zone_cap = u64::from(self.zone_cap) * u64::from(self.partitions);
        Shares::of_zones(&self.weights, self.partitions, &self.zones, zone_cap, total)
    }

    fn zone_violations(&self, rows: &[Vec<usize>]) -> u32 {
        let crowded = |row: &&Vec<usize>| {
            row.iter().any(|node| {
                let same = |other: &&usize| self.zones[**other] == self.zones[*node];
                row.iter().filter(same).count() > self.zone_cap as usize
            })
        };
        rows.iter().filter(crowded).count() as u32
    }
}
