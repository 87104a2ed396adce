//! Decides which nodes hold replicas: what a drained node keeps, and which replicas are rebuilt without a rebalance.
//!
//! ```text
//!  rebalance auto ───▶ the strategy places all replicas, none on a departing node ──┐
//!  rebalance manual ─▶ only replicas that were lost or have to move are replaced ───┴▶ replicas that no other node can hold
//!                                                                                      stay on drained nodes
//! ```

use std::cmp::Reverse;
use std::collections::BTreeSet;

use crate::SortedMap;
use crate::assignment::{Candidate, Layout};
use crate::cluster::membership::member::{Member, Status};
use crate::cluster::placement::coordinator::members::departure_tracker::DepartureTracker;
use crate::cluster::placement::directory_replicas;
use crate::cluster::placement::draft::{Draft, ReplicaList};
use crate::cluster::placement::snapshot::{Assignment, GroupPlan, GroupSpec, Snapshot};
use crate::ids::{GroupId, NodeName};
use crate::sorting::SharedSort;

/// Returns the number of replicas that a group should have with these members.
pub(crate) fn wanted_replicas(
    departures: &DepartureTracker,
    group: GroupId,
    spec: &GroupSpec,
    members: &[Member],
) -> u32 {
    let hands_over = departures.handover_filter(members);
    let holders = members.iter().filter(|member| member.info.weight > 0 && !hands_over(member));
    directory_replicas::wanted(group, spec, holders.count())
}

/// Returns the members as candidates for a strategy. Members that hand their replicas over, or that are left out,
/// have weight 0.
pub(crate) fn candidates(
    departures: &DepartureTracker,
    group: GroupId,
    spec: &GroupSpec,
    members: &[Member],
    previous: Option<&Layout>,
) -> Vec<Candidate> {
    let left_out = left_out(departures, group, spec, members, previous);
    let hands_over = departures.handover_filter(members);
    let candidate = |member: &Member| Candidate {
        name: member.name().clone(),
        zone: member.info.zone.clone(),
        weight: if hands_over(member) || left_out.contains(&member.name()) { 0 } else { member.info.weight },
    };
    members.iter().map(candidate).collect()
}

/// Returns the members that get no replica of a group, because they can run none of its kinds. Enough of them still get
/// replicas for each partition to have as many as are configured. Otherwise the only node with a kind would also have
/// the only replica of its data.
fn left_out<'a>(
    departures: &DepartureTracker,
    group: GroupId,
    spec: &GroupSpec,
    members: &'a [Member],
    previous: Option<&Layout>,
) -> Vec<&'a NodeName> {
    let hands_over = departures.handover_filter(members);
    let holders = members.iter().filter(|member| member.info.weight > 0 && !hands_over(member));
    let (mut idle, able): (Vec<&Member>, Vec<&Member>) =
        holders.partition(|member| member.info.runs_nothing());
    if group != GroupId::Users || idle.is_empty() || able.is_empty() {
        return Vec::new();
    }

    // Without replicated state there is no redundancy to provide.
    let needed = if spec.replicated { spec.replication as usize } else { 0 };
    if let Some(previous) = previous {
        let holds = |at: u32| previous.rows().any(|row| row.contains(&at));
        idle.shared_sort_by_cached_key(|member| {
            (!previous.index_of(member.name()).is_some_and(holds), !member.status.may_lead())
        });
    }

    idle.into_iter().skip(needed.saturating_sub(able.len())).map(Member::name).collect()
}

/// Returns the members that get no replica of the name directories, because the voters have them. For a voter that
/// stores no data, the member with the most directory replicas keeps them instead.
pub(crate) fn without_directories<'a>(
    departures: &DepartureTracker,
    voters: &BTreeSet<NodeName>,
    snapshot: &Snapshot,
    group: &GroupPlan,
    spec: &GroupSpec,
    members: &'a [Member],
) -> Vec<&'a NodeName> {
    if !directory_replicas::follow_voters(group.id, spec) {
        return Vec::new();
    }

    let hands_over = departures.handover_filter(members);
    let mut holders: Vec<&Member> =
        members.iter().filter(|member| member.info.weight > 0 && !hands_over(member)).collect();
    holders.shared_sort_by_cached_key(|member| {
        let held = directory_replicas::held_by(snapshot, group, member);
        (!voters.contains(member.name()), !member.status.may_lead(), Reverse(held))
    });
    holders.into_iter().skip(spec.replication as usize).map(Member::name).collect()
}

/// Adds the replicas that stay on drained nodes to a strategy's layout, if too few other nodes are present to hold them.
pub(crate) fn with_drained_replicas(
    departures: &DepartureTracker,
    layout: Layout,
    snapshot: &Snapshot,
    group: &GroupPlan,
    spec: &GroupSpec,
    members: &[Member],
) -> Layout {
    let wanted = spec.replication as usize;
    let drained: Vec<&Member> = members.iter().filter(|member| departures.is_drained(member)).collect();
    if drained.is_empty() || layout.rows().all(|row| row.len() >= wanted) {
        return layout;
    }
    let rows = (0..).zip(&group.assignments).map(|(partition, old)| {
        let mut row: ReplicaList = layout.names(partition).cloned().collect();
        keep_drained_replicas(&mut row, wanted, snapshot, old, &drained);
        row
    });
    Layout::from_names(&rows.collect::<Vec<ReplicaList>>())
}

/// Replaces replicas that were lost and those that have to move, and moves nothing else. A partition gets as many
/// replicas as it had. `node_returned` is true if a node is back that had stopped or left with its replicas. Then a
/// partition gets as many replicas as are wanted.
pub(crate) fn replace_replicas(
    departures: &DepartureTracker,
    voters: &BTreeSet<NodeName>,
    draft: &mut Draft,
    snapshot: &Snapshot,
    node_returned: bool,
) {
    let Draft { members, rows, specs, .. } = draft;
    let hands_over = departures.handover_filter(members);
    let leaving: Vec<&NodeName> =
        members.iter().filter(|member| hands_over(member)).map(Member::name).collect();
    let drained: Vec<&Member> = members.iter().filter(|member| departures.is_drained(member)).collect();
    let can_receive = |member: &&Member| {
        member.status == Status::Up && member.info.weight > 0 && departures.get(member.id()).is_none()
    };

    for ((group, rows), spec) in snapshot.groups.iter().zip(rows).zip(specs) {
        // Only a rebalance adds replicas.
        spec.replication = wanted_replicas(departures, group.id, spec, members).min(spec.replication);

        let without_vote = without_directories(departures, voters, snapshot, group, spec, members);
        let mut left_out = left_out(departures, group.id, spec, members, Some(&layout_of(snapshot, group)));
        left_out.extend(&without_vote);
        let receivers =
            members.iter().filter(can_receive).filter(|member| !left_out.contains(&member.name()));
        let mut receivers = Receivers::new(members, receivers.collect(), rows);

        for (row, old) in rows.iter_mut().zip(&group.assignments) {
            let wanted = spec.replication as usize;
            let had = old.copies.len().max(old.high as usize);
            let enough = if node_returned { wanted } else { had.min(wanted) };
            row.retain(|name| !leaving.contains(&name) && !without_vote.contains(&name));
            row.truncate(wanted);

            for _ in row.len()..enough {
                receivers.add_to(row, |_| Some(()));
            }
            keep_drained_replicas(row, enough, snapshot, old, &drained);
        }
    }
}

/// The members that may get replicas of one group, and how many they have.
pub(crate) struct Receivers<'a> {
    members: &'a [Member],
    receivers: Vec<&'a Member>,
    load: SortedMap<&'a NodeName, u64>,
}

impl<'a> Receivers<'a> {
    pub(crate) fn new(members: &'a [Member], receivers: Vec<&'a Member>, rows: &[ReplicaList]) -> Self {
        let mut load: SortedMap<&NodeName, u64> = receivers.iter().map(|it| (it.name(), 0)).collect();
        for name in rows.iter().flatten() {
            if let Some(load) = load.get_mut(name) {
                *load += 1;
            }
        }
        Self { members, receivers, load }
    }

    /// Adds the receiver with the lowest `rank` to a row, if any receiver has a rank. Ties are broken by zone and then
    /// by load.
    pub(crate) fn add_to<R: Ord>(&mut self, row: &mut ReplicaList, rank: impl Fn(&Member) -> Option<R>) {
        let zone_of = |name: &NodeName| {
            let member = self.members.binary_search_by(|member| member.name().cmp(name)).ok()?;
            self.members[member].info.zone.as_ref()
        };
        let same_zone_count = |receiver: &Member| {
            let zone = receiver.info.zone.as_ref();
            row.iter().filter(|name| zone.is_some() && zone_of(name) == zone).count()
        };
        // Lowest load relative to the weight, without fractions.
        let load_of = |it: &Member| self.load[it.name()] * 1_000_000 / u64::from(it.info.weight);

        let free = self.receivers.iter().filter(|receiver| !row.contains(receiver.name()));
        let ranked = free.filter_map(|it| Some((rank(it)?, same_zone_count(it), load_of(it), it.name())));
        let Some((.., best)) = ranked.min() else { return };
        if let Some(load) = self.load.get_mut(best) {
            *load += 1;
        }
        row.push(best.clone());
    }
}

/// Adds replicas that drained nodes already have, until there are enough. In-sync replicas on present nodes come first.
fn keep_drained_replicas(
    row: &mut ReplicaList,
    enough: usize,
    snapshot: &Snapshot,
    old: &Assignment,
    drained: &[&Member],
) {
    if row.len() >= enough {
        return;
    }
    let is_assigned =
        |member: &Member| old.copies.iter().any(|at| snapshot.members[*at as usize].name() == member.name());
    let has = |member: &&&Member| {
        let name = member.name();
        (old.is_in_sync(name) || is_assigned(member)) && !row.contains(name)
    };
    let mut staying: Vec<&Member> = drained.iter().filter(has).copied().collect();
    let rank =
        |member: &&Member| (!old.is_in_sync(member.name()), !member.status.may_serve(), !is_assigned(member));
    staying.sort_by_key(rank);
    row.extend(staying.iter().take(enough - row.len()).map(|member| member.name().clone()));
}

/// Returns one group of a snapshot as a layout over all members.
pub fn layout_of(snapshot: &Snapshot, group: &GroupPlan) -> Layout {
    let mut layout = Layout::new(snapshot.members.iter().map(|member| member.name().clone()).collect());
    layout.reserve(group.assignments.len(), group.spec.replication as usize);
    group.assignments.iter().for_each(|assignment| layout.push_row(&assignment.copies));
    layout
}
