//! Exact shares, computed pool by pool. The certificate uses this method, and the solver another one.
//!
//! A pool is filled by checking its nodes in the order in which they reach their caps. A zone is a pool that reaches
//! its cap at a level of its own. Zones are removed in the order of these levels, until the next one would not reach
//! its cap.

/// Replicas per unit of weight, as numerator and denominator. A denominator of zero means infinity.
type Level = (u64, u64);

/// Share of each node: `floor`, and one more for some of the nodes with a remainder.
pub(super) struct Shares {
    pub(super) floor: Vec<u32>,
    has_remainder: Vec<bool>,
    zones: Vec<usize>,
    zone_cap: u64,
    total: u64,
}

impl Shares {
    /// Shares by weight, with a cap for each node and each zone.
    pub(super) fn of_zones(weights: &[u32], cap: u32, zones: &[usize], zone_cap: u64, total: u64) -> Self {
        let caps = vec![cap; weights.len()];
        let count = zones.iter().max().map_or(0, |last| last + 1);
        let mut pools = vec![Vec::new(); count];
        (0..).zip(zones).for_each(|(node, zone)| pools[*zone].push(node));

        let mut full: Vec<(Level, usize)> = (pools.iter().enumerate())
            .filter(|(_, pool)| pool.len() as u64 * u64::from(cap) > zone_cap)
            .map(|(zone, pool)| (level(weights, &caps, pool.clone(), zone_cap), zone))
            .collect();
        full.sort_by(|a, b| compare(a.0, b.0).then(a.1.cmp(&b.1)));

        let mut levels = vec![(0, 1); count];
        let mut remaining_nodes: Vec<usize> = (0..weights.len()).collect();
        let mut left: u64 = total;
        let mut common = level(weights, &caps, remaining_nodes.clone(), left);
        for (own, zone) in full {
            if compare(own, common).is_ge() {
                break;
            }
            levels[zone] = own;
            remaining_nodes.retain(|node| zones[*node] != zone);
            left = left.saturating_sub(zone_cap);
            common = level(weights, &caps, remaining_nodes.clone(), left);
        }

        remaining_nodes.iter().for_each(|node| levels[zones[*node]] = common);
        let own: Vec<Level> = zones.iter().map(|zone| levels[*zone]).collect();
        Self { zones: zones.to_vec(), zone_cap, ..Self::from_levels(weights, &caps, &own, total) }
    }

    /// Shares by weight, with a cap for each node.
    pub(super) fn of_pool(weights: &[u32], caps: &[u32], total: u64) -> Self {
        let common = level(weights, caps, (0..weights.len()).collect(), total);
        Self::from_levels(weights, caps, &vec![common; weights.len()], total)
    }

    fn from_levels(weights: &[u32], caps: &[u32], levels: &[Level], total: u64) -> Self {
        let mut floor = Vec::new();
        let mut has_remainder = Vec::new();
        for ((weight, cap), level) in weights.iter().zip(caps).zip(levels) {
            let share = u128::from(level.0) * u128::from(*weight);
            let denominator = u128::from(level.1);
            if share >= u128::from(*cap) * denominator {
                floor.push(*cap);
                has_remainder.push(false);
            } else {
                floor.push(u32::try_from(share / denominator).unwrap_or(*cap));
                has_remainder.push(!share.is_multiple_of(denominator));
            }
        }
        // Without zones every node is in a zone of its own that is never full.
        let zones = (0..floor.len()).collect();
        Self { floor, has_remainder, zones, zone_cap: u64::MAX, total }
    }

    pub(super) fn ceil(&self, node: usize) -> u32 {
        self.floor[node] + u32::from(self.has_remainder[node])
    }

    /// Number of nodes that hold one more than their floor.
    pub(super) fn rounded_up(&self) -> u64 {
        self.total.saturating_sub(self.floor.iter().map(|floor| u64::from(*floor)).sum())
    }

    /// Minimum number of replicas that must move from the loads `held` to these shares: total − Σ min(held, floor) −
    /// the number of nodes that may keep one more because they already have it. That last number is limited by the
    /// capacity of the zones and by the total.
    pub(super) fn min_moves(&self, held: &[u32]) -> u64 {
        let count = self.zones.iter().max().map_or(0, |last| last + 1);
        let mut capacity = vec![self.zone_cap; count];
        let mut eligible = vec![0; count];
        let mut kept = 0;
        for (node, zone) in self.zones.iter().enumerate() {
            capacity[*zone] = capacity[*zone].saturating_sub(u64::from(self.floor[node]));
            eligible[*zone] += u64::from(self.has_remainder[node] && held[node] > self.floor[node]);
            kept += u64::from(held[node].min(self.floor[node]));
        }
        let more: u64 =
            capacity.iter().zip(&eligible).map(|(capacity, eligible)| *capacity.min(eligible)).sum();
        self.total.saturating_sub(kept + more.min(self.rounded_up()))
    }
}

/// Level at which the nodes of a pool together hold `total`.
fn level(weights: &[u32], caps: &[u32], mut pool: Vec<usize>, total: u64) -> Level {
    pool.retain(|node| weights[*node] > 0);
    // The nodes that reach their caps at the lowest level come first: cap ÷ weight.
    pool.sort_by(|a, b| {
        let full = |x: usize, y: usize| u64::from(caps[x]) * u64::from(weights[y]);
        full(*a, *b).cmp(&full(*b, *a)).then(a.cmp(b))
    });
    let mut left = total;
    let mut weight = pool.iter().map(|node| u64::from(weights[*node])).sum::<u64>();
    for node in pool {
        let own = u128::from(weights[node]);
        let cap = u128::from(caps[node]);
        if u128::from(left) * own < cap * u128::from(weight) {
            break;
        }
        left = left.saturating_sub(u64::from(caps[node]));
        weight -= u64::from(weights[node]);
    }
    if weight == 0 { (1, 0) } else { (left, weight) }
}

fn compare(a: Level, b: Level) -> std::cmp::Ordering {
    (u128::from(a.0) * u128::from(b.1)).cmp(&(u128::from(b.0) * u128::from(a.1)))
}
