//! The even distribution of one set that needs the fewest moves.

use std::cmp::Reverse;

use crate::sorting::SharedSort;

/// Returns a host for each shard, so that each host has its share by weight, rounded up or down.
///
/// `weights` has at least one host, the youngest first, and no zero. `present` has each shard's present host, in the order in
/// which the shards were placed.
///
/// The shards that were placed last are moved first, and go to the youngest hosts. So a node that returns in a rolling
/// deploy takes the shards that it gave away, and a shard that has to move next goes to a node that won't restart
/// again.
pub(crate) fn spread(weights: &[u32], present: &[Option<usize>]) -> Vec<usize> {
    let count = present.len() as u64;
    let total: u64 = weights.iter().copied().map(u64::from).sum();
    let mut capacity: Vec<u64> = weights.iter().map(|weight| count * u64::from(*weight) / total).collect();
    let mut fractions: Vec<u64> = weights.iter().map(|weight| count * u64::from(*weight) % total).collect();
    // This many hosts round their share up.
    let mut extras = count - capacity.iter().sum::<u64>();

    let mut hosts = present.to_vec();
    for place in &mut hosts {
        let Some(host) = *place else { continue };
        if capacity[host] > 0 {
            capacity[host] -= 1;
        } else if extras > 0 && fractions[host] > 0 {
            extras -= 1;
            fractions[host] = 0;
        } else {
            *place = None;
        }
    }

    let mut by_fraction: Vec<usize> = (0..weights.len()).collect();
    by_fraction.shared_sort_by_key(|host| Reverse(fractions[*host]));
    for host in by_fraction.into_iter().take(extras as usize) {
        capacity[host] += 1;
    }

    let mut free = capacity.iter().enumerate().flat_map(|(host, capacity)| (0..*capacity).map(move |_| host));
    for place in hosts.iter_mut().rev().filter(|place| place.is_none()) {
        *place = free.next();
    }
    hosts.into_iter().flatten().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_host_gets_its_share_by_weight() {
        let hosts = spread(&[100, 200, 300], &[Some(0); 12]);
        assert_eq!(hosts, [0, 0, 2, 2, 2, 2, 2, 2, 1, 1, 1, 1]);
    }

    #[test]
    fn a_rolling_deploy_moves_each_shard_at_most_twice() {
        for (nodes, count) in (2..8).flat_map(|nodes| (1..40).map(move |count| (nodes, count))) {
            let mut members: Vec<usize> = (0..nodes).rev().collect();
            // Each shard's node and its number of placements, in the order of the last ones.
            let mut shards = vec![(usize::MAX, 0); count];
            place(&members, &mut shards);

            for node in 0..nodes {
                members.retain(|member| *member != node);
                place(&members, &mut shards);
                members.insert(0, node);
                place(&members, &mut shards);
            }
            assert!(shards.iter().all(|(_, placements)| *placements <= 3), "{nodes} nodes: {shards:?}");
        }
    }

    fn place(members: &[usize], shards: &mut Vec<(usize, u32)>) {
        let present: Vec<_> =
            shards.iter().map(|(node, _)| members.iter().position(|it| it == node)).collect();
        let hosts = spread(&vec![1; members.len()], &present);

        let mut moved = Vec::new();
        for ((node, placements), host) in std::mem::take(shards).into_iter().zip(hosts) {
            if members[host] == node {
                shards.push((node, placements));
            } else {
                moved.insert(0, (members[host], placements + 1));
            }
        }
        shards.extend(moved);
    }
}
