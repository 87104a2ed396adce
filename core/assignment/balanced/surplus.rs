//! Phase "steal": nodes above their target pass replicas directly to nodes below theirs.
//!
//! The choice of the replica affects the later selection of primaries. A new node needs its share of them, and can only
//! be primary of partitions that it holds. It therefore first takes replicas through which the role of a primary can
//! move directly.

use crate::assignment::balanced::draft::LayoutDraft;
use crate::assignment::balanced::underfilled::UnderfilledNodes;
use crate::assignment::live_nodes::{NOT_LIVE, UNCAPPED_ZONE};
use crate::assignment::quota::{Claim, Quota};
use crate::random::mix;

/// Number of nodes that are checked for one that needs primaries, before the replica is left to a later pass.
const PRIMARY_CHECKS_MAX: usize = 64;

/// Condition for the replicas that a pass takes from a node.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Pass {
    /// The node is the partition's primary, and has more primaries than its share.
    SurplusPrimary,
    /// Another node is the primary and has more primaries than its share. The receiving node can take over that role,
    /// while the primary keeps its replica.
    OtherSurplusPrimary,
    /// Another node is the primary.
    NotPrimary,
    /// Any remaining replica.
    Any,
}

/// Moves replicas from nodes with a surplus to nodes below their target. Replicas without a legal pair are left to the
/// next phase.
pub(super) fn move_surplus(draft: &mut LayoutDraft<'_>, warm_only: bool) {
    let mut underfilled = UnderfilledNodes::of(draft);
    if underfilled.is_empty() {
        return;
    }
    let mut forecast = PrimaryForecast::of(draft);
    return_to_ghosts(draft, &mut underfilled, &mut forecast);
    // If the role of a primary cannot move together with its replica, it would have to move twice.
    let passes = if warm_only {
        [Pass::OtherSurplusPrimary, Pass::NotPrimary, Pass::SurplusPrimary, Pass::Any]
    } else {
        [Pass::SurplusPrimary, Pass::OtherSurplusPrimary, Pass::NotPrimary, Pass::Any]
    };
    for node in 0..draft.live.len() {
        for pass in passes {
            if surplus(draft, node) == 0 || underfilled.is_empty() {
                break;
            }
            take_replicas(draft, &mut underfilled, &mut forecast, node, pass);
        }
    }
}

fn surplus(draft: &LayoutDraft<'_>, node: u32) -> u32 {
    draft.load[node as usize].saturating_sub(draft.target[node as usize])
}

/// Returns replicas to nodes that had them in the older layout.
fn return_to_ghosts(
    draft: &mut LayoutDraft<'_>,
    underfilled: &mut UnderfilledNodes,
    forecast: &mut PrimaryForecast,
) {
    for partition in 0..draft.partitions {
        for at in 0..draft.ghosts.row(partition).len() {
            let receiver = draft.ghosts.row(partition)[at];
            if underfilled.free_capacity(receiver) == 0 {
                continue;
            }
            let is_needed_primary =
                |node: u32| forecast.primaries[partition as usize] == node && !forecast.has_too_many(node);
            let donor = (draft.row(partition).iter().copied())
                .filter(|node| surplus(draft, *node) > 0 && draft.can_move(partition, *node, receiver))
                .max_by_key(|node| (!is_needed_primary(*node), surplus(draft, *node)));
            if let Some(donor) = donor {
                draft.replace(partition, donor, receiver);
                underfilled.record_replica(receiver);
                forecast.move_primary(partition, donor, receiver);
            }
        }
    }
}

/// Takes replicas from one node, in the order of its partitions from a hashed start.
fn take_replicas(
    draft: &mut LayoutDraft<'_>,
    underfilled: &mut UnderfilledNodes,
    forecast: &mut PrimaryForecast,
    donor: u32,
    pass: Pass,
) {
    let mut partitions = std::mem::take(&mut draft.partitions_by_node[donor as usize]);
    let hash = draft.hashes[donor as usize];
    let start = ((u128::from(mix(hash, 3)) * partitions.len() as u128) >> 64) as usize;
    partitions.rotate_left(start);
    partitions.retain(|partition| !try_take_replica(draft, underfilled, forecast, donor, *partition, pass));
    draft.partitions_by_node[donor as usize] = partitions;
}

/// Returns true if another node took the replica.
fn try_take_replica(
    draft: &mut LayoutDraft<'_>,
    underfilled: &mut UnderfilledNodes,
    forecast: &mut PrimaryForecast,
    donor: u32,
    partition: u32,
    pass: Pass,
) -> bool {
    if surplus(draft, donor) == 0 || underfilled.is_empty() {
        return false;
    }

    let primary = forecast.primaries[partition as usize];
    let with_role = match pass {
        Pass::SurplusPrimary if primary == donor && forecast.has_too_many(primary) => true,
        Pass::OtherSurplusPrimary if primary != donor && forecast.has_too_many(primary) => true,
        Pass::NotPrimary if primary != donor => false,
        Pass::Any => false,
        Pass::SurplusPrimary | Pass::OtherSurplusPrimary | Pass::NotPrimary => return false,
    };
    if with_role && forecast.missing_primaries == 0 {
        return false;
    }

    let checks_max = if with_role { PRIMARY_CHECKS_MAX } else { usize::MAX };
    let fits = |receiver: u32| {
        (!with_role || forecast.has_too_few(receiver)) && draft.can_move(partition, donor, receiver)
    };
    let salt = mix(draft.hashes[donor as usize], u64::from(partition));
    let Some(receiver) = underfilled.pick(salt, checks_max, fits) else { return false };

    draft.replace_in_row(partition, donor, receiver);
    underfilled.record_replica(receiver);
    forecast.move_primary(partition, if with_role { primary } else { donor }, receiver);
    true
}

/// Forecast of the primaries while replicas move. The actual primaries are selected afterwards.
struct PrimaryForecast {
    primaries: Vec<u32>,
    primary_counts: Vec<u32>,
    target: Vec<u32>,
    /// Total number of primaries that the nodes below their target of primaries still need.
    missing_primaries: u32,
}

impl PrimaryForecast {
    fn of(draft: &LayoutDraft<'_>) -> Self {
        let mut primary_counts = vec![0; draft.load.len()];
        let mut primaries = draft.previous.primaries.clone();
        for (partition, primary) in (0..).zip(&mut primaries) {
            if *primary != NOT_LIVE && draft.row(partition).contains(primary) {
                primary_counts[*primary as usize] += 1;
            } else {
                *primary = NOT_LIVE;
            }
        }
        let claims: Vec<Claim> = (0..draft.load.len())
            .map(|node| Claim {
                weight: if draft.live.may_be_primary[node] { draft.live.nodes[node].weight } else { 0 },
                cap: draft.target[node],
                zone: UNCAPPED_ZONE,
            })
            .collect();
        let target = Quota::distribute(&claims, &[], u64::from(draft.partitions)).round(&primary_counts);
        let missing_primaries =
            target.iter().zip(&primary_counts).map(|(target, led)| target.saturating_sub(*led)).sum();
        Self { primaries, primary_counts, target, missing_primaries }
    }

    fn has_too_many(&self, node: u32) -> bool {
        node != NOT_LIVE && self.primary_counts[node as usize] > self.target[node as usize]
    }

    fn has_too_few(&self, node: u32) -> bool {
        self.primary_counts[node as usize] < self.target[node as usize]
    }

    /// Moves the role of the primary from `from` to `to`, if `from` has it.
    fn move_primary(&mut self, partition: u32, from: u32, to: u32) {
        if self.primaries[partition as usize] == from && from != NOT_LIVE {
            self.missing_primaries -= u32::from(self.has_too_few(to));
            self.primary_counts[from as usize] -= 1;
            self.primary_counts[to as usize] += 1;
            self.missing_primaries += u32::from(self.has_too_few(from));
            self.primaries[partition as usize] = to;
        }
    }
}
