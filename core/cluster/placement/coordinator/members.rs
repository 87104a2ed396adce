//! Derives the members of the next snapshot: which nodes are gone, which join or return, and which are removed.

pub(super) mod departure_tracker;
pub(super) mod grace;
pub(crate) mod known_nodes;
pub(super) mod probing;

use std::collections::BTreeSet;
use std::time::Duration;

use self::departure_tracker::DepartureTracker;
use self::known_nodes::{Departure, KnownNode, KnownNodes};
use super::config::Config;
use crate::cluster::configuration::Key;
use crate::cluster::membership::member::{Member, NodeInfo, Status};
use crate::cluster::membership::silent_members::Presence;
use crate::cluster::placement::snapshot::Snapshot;
use crate::cluster::placement::weights::{self, Weights};
use crate::ids::{NodeBoot, NodeName};
use crate::sorting::SharedSort;
use crate::time::MonotonicTime;

/// Returns the members with updated statuses, if any member's presence has changed. Such a change must be committed
/// immediately.
///
/// A caller node that is gone is left out, because nothing waits for its return.
pub(super) fn with_changed_presence(
    snapshot: &Snapshot,
    departures: &DepartureTracker,
    presence_of: impl Fn(&Member) -> Presence,
) -> Option<Vec<Member>> {
    let mut serving = snapshot.members.iter().filter(|member| member.status.may_serve());
    if serving.all(|member| presence_of(member) == member.presence()) {
        return None;
    }

    let mut members = snapshot.members.clone();
    members.retain_mut(|member| {
        if !member.status.may_serve() {
            return true;
        }
        let presence = presence_of(member);
        let is_silent = presence == Presence::Silent;
        let was_silent = member.presence() == Presence::Silent;
        if is_silent != was_silent {
            member.set_presence(presence);
        }
        if presence != Presence::Gone {
            return true;
        }

        member.status = if departures.is_stopping(member) { Status::Away } else { Status::Lost };
        !member.info.is_caller()
    });
    Some(members)
}

/// Returns the nodes that should become members, or return to their previous status.
pub(super) fn joining_nodes(
    now: MonotonicTime,
    snapshot: &Snapshot,
    me: &NodeBoot,
    nodes: &KnownNodes,
    departures: &DepartureTracker,
    lease: Duration,
) -> Vec<NodeInfo> {
    let should_join = |seen: &&KnownNode| {
        let member = snapshot.member(seen.info.name().as_str());
        let recently = seen.last_lease_request.is_some_and(|at| now.since(at) <= lease);
        let is_me = seen.info.id == *me;
        // A node that was frozen returns once it has applied the snapshot that took its partitions away.
        let is_back = |m: &Member| seen.applied_snapshot >= snapshot.into() && *m.id() == seen.info.id;
        (recently || is_me)
            && match (member, departures.get(&seen.info.id)) {
                (None, None) => true,
                // An earlier boot is replaced only once it certainly serves nothing. Until then, the new boot may be a
                // second node with the same name.
                (Some(m), None) if m.info.boot() < seen.info.boot() => m.status != Status::Up,
                (Some(m), None) => m.status != Status::Up && is_back(m),
                // A drained node that was lost returns, and continues to hand its replicas over.
                (Some(m), Some(Departure::Drain { .. })) => m.status == Status::Lost && is_back(m),
                (_, Some(_)) => false,
            }
    };

    let oldest_admitted = snapshot.cluster_version().oldest_admitted;
    let joining = nodes.present().filter(should_join).map(|seen| seen.info.clone());
    joining.filter(|info| info.release() >= oldest_admitted).collect()
}

/// Returns the members with the `admitted` nodes, and without those that have expired or left.
pub(super) fn next_members(
    now: MonotonicTime,
    snapshot: &Snapshot,
    admitted: Vec<NodeInfo>,
    nodes: &KnownNodes,
    departures: &DepartureTracker,
    weights: &Weights,
    config: &Config,
) -> Vec<Member> {
    let names: BTreeSet<NodeName> = admitted.iter().map(|info| info.name().clone()).collect();
    let kept = snapshot.members.iter().filter(|m| !names.contains(m.name())).filter_map(|member| {
        let status = match (member.status, departures.get(member.id())) {
            (Status::Up, Some(_)) => Status::Leaving,
            (status, _) => status,
        };
        let expired = departures.expiry(member, nodes, config).is_some_and(|at| at <= now);
        let info = NodeInfo { weight: weight_of(member, nodes, weights), ..member.info.clone() };
        (!expired && !departures.has_handed_over(snapshot, member)).then_some(Member { info, status })
    });

    let admitted = admitted.into_iter().map(|info| {
        let drained = departures.get(&info.id).is_some();
        let status = if drained { Status::Leaving } else { Status::Up };
        Member { info: NodeInfo { weight: weights.effective_weight(&info), ..info }, status }
    });

    let mut members: Vec<Member> = kept.chain(admitted).collect();
    members.shared_sort_by(|a, b| a.name().cmp(b.name()));
    members
}

/// A member's effective weight: the weight that an operator has set, or else the weight that the member was started
/// with.
fn weight_of(member: &Member, nodes: &KnownNodes, weights: &Weights) -> u32 {
    nodes.get_boot(member.id()).map_or(member.info.weight, |seen| weights.effective_weight(&seen.info))
}

/// Returns the keys of operator-set weights that no longer apply, because their node has since been started with
/// another weight.
pub(super) fn obsolete_weights(nodes: &KnownNodes, weights: &Weights) -> Vec<Key> {
    let is_over = |node: &&NodeName| {
        let seen = nodes.get(node).filter(|seen| seen.connected);
        seen.is_some_and(|seen| weights.is_outdated(&seen.info))
    };
    weights.nodes().filter(is_over).map(weights::key).collect()
}

/// Returns whether two lists of members differ only in their caller nodes, if at all.
pub(super) fn have_same_servers(before: &[Member], after: &[Member]) -> bool {
    let mut before = before.iter().filter(|member| !member.info.is_caller());
    let mut after = after.iter().filter(|member| !member.info.is_caller());
    // Services aren't compared, because those of the first member include the cluster's records.
    let is_same =
        |a: &Member, b: &Member| a.id() == b.id() && a.status == b.status && a.info.weight == b.info.weight;
    before.all(|was| after.next().is_some_and(|member| is_same(was, member))) && after.next().is_none()
}
