//! A proof that no equally balanced layout moves fewer replicas. It consists of prices at which no row has a cheaper
//! choice.
//!
//! A replica on node n costs the row `y(n)` less, and n pays this amount back for every replica of its share. In a
//! layout that gives every node its share, the two cancel out. For any prices, the sum of each row's *independent* best
//! choice and of the amounts for the shares is therefore never above the cost of any such layout (Lagrange, weak
//! duality).
//!
//! Good prices make the two equal. They are derived from the layout to be verified: the price of a node is the least
//! cost at which one more replica on it could be passed on from elsewhere, computed in sweeps until nothing changes.
//! Bad prices only weaken the bound and never make it false.

use std::cmp::Reverse;

use crate::assignment::certificate::NodeTable;
use crate::assignment::certificate::shares::Shares;

/// Number of sweeps after which the present prices are used. For a layout that is not minimal the prices may never
/// settle.
const SWEEPS_MAX: usize = 64;

/// Number of inspected pairs of partition and node, over all sweeps, after which the present prices are used.
const INSPECTIONS_MAX: u64 = 1 << 28;

/// The best bound that the prices derived from `new` give, for layouts that start from `old`.
pub(super) fn lower_bound(
    node_table: &NodeTable<'_>,
    shares: &Shares,
    old: &[Vec<usize>],
    new: &[Vec<usize>],
) -> u64 {
    let mut market = Market::of(node_table);
    market.lower_prices(shares, old, new);
    let chosen = market.independent_cost(old);
    let prices = &market.prices;
    let mut paid: i64 =
        (prices.iter().zip(&shares.floor)).map(|(price, floor)| price * i64::from(*floor)).sum();
    // The optimal layout decides which nodes are rounded up. The cheapest ones are assumed.
    let mut remainder_prices: Vec<i64> = (0..prices.len())
        .filter(|node| shares.ceil(*node) > shares.floor[*node])
        .map(|node| prices[node])
        .collect();
    remainder_prices.sort_unstable();
    paid +=
        remainder_prices.iter().take(usize::try_from(shares.rounded_up()).unwrap_or(usize::MAX)).sum::<i64>();
    u64::try_from(chosen + paid).unwrap_or(0)
}

/// Cost of a replica: one if it is new.
fn cost(old: &[usize], node: usize) -> i64 {
    i64::from(!old.contains(&node))
}

/// Nodes that limit each other: those of one zone, or all nodes whose zones cannot be too full.
#[derive(Default)]
struct Pool {
    /// Maximum number of replicas of one partition.
    cap: usize,
    /// Nodes with their prices at the time of the last sort, the most expensive first.
    members: Vec<(i64, usize)>,
}

/// Prices of the nodes, and the nodes that are offered at them.
struct Market<'a> {
    node_table: &'a NodeTable<'a>,
    /// Prices. They start at zero and only fall.
    prices: Vec<i64>,
    pools: Vec<Pool>,
    pool_of: Vec<usize>,
    inspections: u64,
}

impl<'a> Market<'a> {
    fn of(node_table: &'a NodeTable<'_>) -> Self {
        let nodes = node_table.zones.len();
        let mut pools: Vec<Pool> = node_table.zone_sizes.iter().map(|_| Pool::default()).collect();
        pools.push(Pool { cap: node_table.replicas_per_partition as usize, ..Pool::default() });
        let last = pools.len() - 1;
        let is_capped = |node: usize| node_table.zone_sizes[node_table.zones[node]] > node_table.zone_cap;
        for node in 0..nodes {
            let pool = &mut pools[if is_capped(node) { node_table.zones[node] } else { last }];
            pool.cap = if is_capped(node) { node_table.zone_cap as usize } else { pool.cap };
            pool.members.push((0, node));
        }
        pools.retain(|pool| !pool.members.is_empty());
        let mut pool_of = vec![0; nodes];
        for (at, pool) in pools.iter().enumerate() {
            pool.members.iter().for_each(|(_, node)| pool_of[*node] = at);
        }
        Self { node_table, prices: vec![0; nodes], pools, pool_of, inspections: 0 }
    }

    /// Lowers the prices until they stay the same.
    fn lower_prices(&mut self, shares: &Shares, old: &[Vec<usize>], new: &[Vec<usize>]) {
        let nodes = self.prices.len();
        let mut loads = vec![0_u32; nodes];
        new.iter().flatten().for_each(|node| loads[*node] += 1);
        for _ in 0..SWEEPS_MAX {
            let before = self.prices.clone();
            for (old, row) in old.iter().zip(new) {
                self.lower_prices_by_row(old, row);
            }
            // A node that holds its rounded-up share could hold one less if another one holds one more.
            let above = |node: &usize| loads[*node] < shares.ceil(*node);
            if let Some(least) = (0..nodes).filter(above).map(|node| self.prices[node]).min() {
                for node in (0..nodes).filter(|node| loads[*node] > shares.floor[*node]) {
                    self.prices[node] = self.prices[node].min(least);
                }
            }
            if self.prices == before || self.inspections > INSPECTIONS_MAX {
                break;
            }
            (0..self.pools.len()).for_each(|pool| self.sort(pool));
        }
        (0..self.pools.len()).for_each(|pool| self.sort(pool));
    }

    fn sort(&mut self, pool: usize) {
        let members = &mut self.pools[pool].members;
        members.iter_mut().for_each(|(price, node)| *price = self.prices[*node]);
        members.sort_unstable_by_key(|(price, node)| (Reverse(*price), *node));
    }

    /// Lets one row pass on a replica: it drops one of its members and takes another node instead.
    fn lower_prices_by_row(&mut self, old: &[usize], row: &[usize]) {
        let dropped = |node: &usize| self.prices[*node] - cost(old, *node);
        let Some(cheapest) = row.iter().map(dropped).min() else { return };
        // A full pool can take a replica only if one of its own members leaves the row.
        let offers: Vec<i64> = (self.pools.iter().enumerate())
            .map(|(at, pool)| {
                let inside = || row.iter().filter(|node| self.pool_of[**node] == at);
                if inside().count() < pool.cap {
                    cheapest
                } else {
                    inside().map(dropped).min().unwrap_or(cheapest)
                }
            })
            .collect();

        for node in old {
            let offer = offers[self.pool_of[*node]];
            if offer < self.prices[*node] && !row.contains(node) {
                self.prices[*node] = offer;
            }
        }

        for (at, offer) in offers.into_iter().enumerate() {
            let mut fell = false;
            for (stale, node) in &self.pools[at].members {
                if *stale <= offer + 1 {
                    break;
                }
                self.inspections += 1;
                if self.prices[*node] > offer + 1 && !row.contains(node) && !old.contains(node) {
                    self.prices[*node] = offer + 1;
                    fell = true;
                }
            }
            if fell {
                self.sort(at);
            }
        }
    }

    /// The minimum total cost if each row chooses independently, limited only by different nodes and the caps of the
    /// zones.
    fn independent_cost(&self, old: &[Vec<usize>]) -> i64 {
        let mut best = Vec::new();
        let mut total = 0;
        for old in old {
            best.clear();
            for (at, pool) in self.pools.iter().enumerate() {
                let start = best.len();
                let fresh = pool.members.iter().filter(|(_, node)| !old.contains(node));
                best.extend(fresh.take(pool.cap).map(|(_, node)| 1 - self.prices[*node]));
                let kept = old.iter().filter(|node| self.pool_of[**node] == at);
                best.extend(kept.map(|node| -self.prices[*node]));
                best[start..].sort_unstable();
                best.truncate(start + pool.cap);
            }
            best.sort_unstable();
            total += best.iter().take(self.node_table.replicas_per_partition as usize).sum::<i64>();
        }
        total
    }
}
