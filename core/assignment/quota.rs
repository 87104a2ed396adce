//! Shares of the nodes: water-filling by weight, with a cap for each node and each zone.
//!
//! ```text
//!   level ──────────────┐ a node's share is level × weight, unless
//!   ▓▓▓ ▓▓▓ ░░░ ▓▓▓     │   · it reaches the node's own cap (it cannot hold a partition twice), or
//!   ▓▓▓ ▓▓▓ ▓▓▓ ▓▓▓     │   · its zone reaches the zone's cap: then the zone has a lower level of its own
//! ```
//!
//! Shares are exact fractions. A layout contains whole replicas, so each node gets its share rounded down or up.
//!
//! **Rounding needs no search.** Consider the sets of nodes that may be rounded up together: for each zone at most as
//! many as its cap allows, and in total at most as many as are missing. They are the independent sets of a laminar
//! matroid. Repeatedly taking the most wanted node that still fits therefore gives the most wanted set. This set is
//! always complete, because the exact shares are themselves a fractional solution. Only shares that were rounded too
//! early could leave a remainder.

use crate::assignment::live_nodes::UNCAPPED_ZONE;

/// Claim of one node.
#[derive(Clone, Copy, Debug)]
pub(in crate::assignment) struct Claim {
    /// Weight. A node with weight zero gets nothing.
    pub(in crate::assignment) weight: u32,
    /// Maximum number of replicas that it can hold.
    pub(in crate::assignment) cap: u32,
    /// Number of its zone, or [`UNCAPPED_ZONE`].
    pub(in crate::assignment) zone: u32,
}

/// Exact share of each node.
#[derive(Clone, Debug)]
pub(in crate::assignment) struct Quota {
    /// The share, rounded down.
    pub(in crate::assignment) floor: Vec<u32>,
    /// The share, rounded up.
    pub(in crate::assignment) ceil: Vec<u32>,
    /// Remainder after rounding down, as numerator and denominator.
    remainders: Vec<(u64, u64)>,
    total: u64,
    zone_caps: Vec<u64>,
    zones: Vec<u32>,
}

impl Quota {
    /// Distributes `total`. An amount above the sum of all caps is not distributed.
    pub(in crate::assignment) fn distribute(claims: &[Claim], zone_caps: &[u64], total: u64) -> Self {
        let mut distribution = Distribution {
            claims,
            quota: Self {
                floor: vec![0; claims.len()],
                ceil: vec![0; claims.len()],
                remainders: vec![(0, 1); claims.len()],
                total,
                zone_caps: zone_caps.to_vec(),
                zones: claims.iter().map(|claim| claim.zone).collect(),
            },
        };
        let active = (0..claims.len()).filter(|at| claims[*at].weight > 0).collect();
        distribution.raise_level(active, total, zone_caps.to_vec());
        distribution.quota
    }

    /// Whole numbers with the same total: every share is rounded down or up. Shares of nodes that already `held` the
    /// higher number are rounded up first, so that nothing has to move. Then follow the larger remainders, and then the
    /// order of the names.
    pub(in crate::assignment) fn round(&self, held: &[u32]) -> Vec<u32> {
        let mut rounded = self.floor.clone();
        let mut missing = self.total.saturating_sub(rounded.iter().map(|share| u64::from(*share)).sum());
        let mut capacity = self.zone_caps.clone();
        for (at, zone) in self.zones.iter().enumerate().filter(|(_, zone)| **zone != UNCAPPED_ZONE) {
            capacity[*zone as usize] = capacity[*zone as usize].saturating_sub(u64::from(rounded[at]));
        }

        let mut order: Vec<usize> = (0..rounded.len()).filter(|at| self.remainders[*at].0 > 0).collect();
        order.sort_by(|a, b| {
            let holds = |at: usize| held[at] > self.floor[at];
            let rest_a = self.remainders[*a];
            let rest_b = self.remainders[*b];
            let cross = |a: (u64, u64), b: (u64, u64)| u128::from(a.0) * u128::from(b.1);
            holds(*b)
                .cmp(&holds(*a))
                .then_with(|| cross(rest_b, rest_a).cmp(&cross(rest_a, rest_b)))
                .then_with(|| a.cmp(b))
        });

        for at in order {
            if missing == 0 {
                break;
            }
            let zone = self.zones[at];
            if zone != UNCAPPED_ZONE {
                if capacity[zone as usize] == 0 {
                    continue;
                }
                capacity[zone as usize] -= 1;
            }
            rounded[at] += 1;
            missing -= 1;
        }
        rounded
    }
}

/// State of the distribution.
struct Distribution<'a> {
    claims: &'a [Claim],
    quota: Quota,
}

/// The share for each unit of weight, as an exact fraction.
#[derive(Clone, Copy)]
struct Level {
    numerator: u64,
    denominator: u64,
}

impl Distribution<'_> {
    /// Raises a common level for all `active` nodes. Zones and nodes that reach their caps are removed. The level only
    /// rises, so a node that exceeds its cap now also exceeds it at the end. Zones are checked first: a full zone
    /// distributes its cap among its own nodes at a level of its own, at which they may stay below their own caps.
    fn raise_level(&mut self, mut active: Vec<usize>, mut total: u64, mut zone_left: Vec<u64>) {
        loop {
            let level = self.level(&active, total);
            let mut sums = vec![0_u128; zone_left.len()];
            for at in &active {
                if let Some(sum) = sums.get_mut(self.claims[*at].zone as usize) {
                    *sum += self.capped_share(*at, level);
                }
            }

            let full = |zone: usize| sums[zone] > u128::from(zone_left[zone]) * u128::from(level.denominator);
            let full: Vec<bool> = (0..zone_left.len()).map(full).collect();
            if full.contains(&true) {
                for zone in (0..full.len()).filter(|zone| full[*zone]) {
                    let inside = |at: &usize| self.claims[*at].zone as usize == zone;
                    let members: Vec<usize> = active.iter().copied().filter(inside).collect();
                    active.retain(|at| !inside(at));
                    total -= zone_left[zone];
                    self.distribute_in_zone(members, zone_left[zone]);
                }
                continue;
            }

            let over_cap: Vec<usize> =
                active.iter().copied().filter(|at| self.exceeds_cap(*at, level)).collect();
            if over_cap.is_empty() {
                return self.set_shares(&active, level);
            }

            for at in &over_cap {
                let cap = self.claims[*at].cap;
                self.set_exact_share(*at, cap);
                total = total.saturating_sub(u64::from(cap));
                if let Some(left) = zone_left.get_mut(self.claims[*at].zone as usize) {
                    *left = left.saturating_sub(u64::from(cap));
                }
            }
            active.retain(|at| !over_cap.contains(at));
        }
    }

    /// Distributes a zone's cap among the nodes of that zone.
    fn distribute_in_zone(&mut self, active: Vec<usize>, total: u64) {
        self.raise_level(active, total, Vec::new());
    }

    /// Replicas per unit of weight, as a fraction.
    fn level(&self, active: &[usize], total: u64) -> Level {
        let weight: u64 = active.iter().map(|at| u64::from(self.claims[*at].weight)).sum();
        Level { numerator: total, denominator: weight.max(1) }
    }

    /// Share of a node at a level, multiplied by the level's denominator.
    fn share(&self, at: usize, level: Level) -> u128 {
        u128::from(level.numerator) * u128::from(self.claims[at].weight)
    }

    fn capped_share(&self, at: usize, level: Level) -> u128 {
        self.share(at, level).min(u128::from(self.claims[at].cap) * u128::from(level.denominator))
    }

    fn exceeds_cap(&self, at: usize, level: Level) -> bool {
        self.share(at, level) > u128::from(self.claims[at].cap) * u128::from(level.denominator)
    }

    fn set_exact_share(&mut self, at: usize, share: u32) {
        self.quota.floor[at] = share;
        self.quota.ceil[at] = share;
    }

    fn set_shares(&mut self, active: &[usize], level: Level) {
        for at in active {
            let share = self.share(*at, level);
            let denominator = u128::from(level.denominator);
            // No share here exceeds its node's cap, so both numbers fit.
            let floor = u32::try_from(share / denominator).unwrap_or(u32::MAX);
            let remainder = u64::try_from(share % denominator).unwrap_or(0);
            self.quota.floor[*at] = floor;
            self.quota.ceil[*at] = floor + u32::from(remainder > 0);
            self.quota.remainders[*at] = (remainder, level.denominator);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn claim(weight: u32, cap: u32, zone: u32) -> Claim {
        Claim { weight, cap, zone }
    }

    #[test]
    fn equal_weights_share_to_within_one() {
        let quota = Quota::distribute(&[claim(100, 16, UNCAPPED_ZONE); 3], &[], 16);
        assert_eq!((quota.floor.clone(), quota.ceil.clone()), (vec![5; 3], vec![6; 3]));
        assert_eq!(quota.round(&[0, 0, 0]), [6, 5, 5]);
        assert_eq!(quota.round(&[5, 5, 6]), [5, 5, 6]);
    }

    #[test]
    fn nobody_gets_more_than_it_can_hold() {
        let quota = Quota::distribute(
            &[claim(1_000_000, 10, UNCAPPED_ZONE), claim(1, 10, UNCAPPED_ZONE), claim(3, 10, UNCAPPED_ZONE)],
            &[],
            18,
        );
        assert_eq!(quota.round(&[0; 3]), [10, 2, 6]);
    }

    #[test]
    fn a_full_zone_has_a_level_of_its_own() {
        // Two zones with one replica each: the only node of the small zone must hold everything.
        let claims = [claim(1, 10, 0), claim(1, 10, 0), claim(1, 10, 0), claim(1, 10, 1)];
        let quota = Quota::distribute(&claims, &[10, 10], 20);
        assert_eq!(quota.round(&[0; 4]), [4, 3, 3, 10]);
        // The zone's cap keeps a heavy node below its own cap.
        let quota =
            Quota::distribute(&[claim(8, 10, 0), claim(2, 10, 0), claim(1, 10, UNCAPPED_ZONE)], &[10], 20);
        assert_eq!(quota.round(&[0; 3]), [8, 2, 10]);
    }

    #[test]
    fn rounding_never_passes_a_zones_cap() {
        let claims = [claim(1, 7, 0), claim(1, 7, 0), claim(1, 7, 0), claim(1, 7, 1), claim(1, 7, 1)];
        let quota = Quota::distribute(&claims, &[7, 7], 11);
        // 2.2 each. The first zone may hold seven, so only one of its three nodes is rounded up.
        assert_eq!(quota.round(&[0; 5]).iter().sum::<u32>(), 11);
        assert_eq!(quota.round(&[3, 3, 3, 0, 0]), [3, 2, 2, 2, 2]);
    }
}
