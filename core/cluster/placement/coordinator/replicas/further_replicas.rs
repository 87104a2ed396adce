//! Adds extra replicas to the partitions that would lose their write quorum when stopping nodes exit. All other
//! partitions wait for the stopped nodes to return.
//!
//! ```text
//!  A and B stop      A B C  ─▶  A B C D      C and D can serve alone, so A and B may exit
//!                    A C D      unchanged
//!  A returns         A B C D  ─▶  A B C
//! ```
//!
//! The replicas on A and B stay assigned, so they keep their data and later receive only what they have missed. A
//! strategy truncates each row to its usual length, so the extra replicas are added to each draft again, on the nodes
//! that already have them.

use super::replica_placement::Receivers;
use crate::cluster::configuration::Configuration;
use crate::cluster::membership::member::Member;
use crate::cluster::placement::coordinator::members::departure_tracker::DepartureTracker;
use crate::cluster::placement::coordinator::primaries::Primaries;
use crate::cluster::placement::draft::Draft;
use crate::cluster::placement::snapshot::Snapshot;
use crate::cluster::replication::quorum_floor::Floor;
use crate::ids::NodeName;
use crate::sorting::CollectOrdered;

/// Returns the members that can take an extra replica. There are none while only one member is absent, so that a single
/// restart transfers no data.
pub(crate) fn takers(members: &[Member], is_present: impl Fn(&Member) -> bool) -> Vec<&Member> {
    let servers = members.iter().filter(|member| !member.info.is_caller());
    let (mut present, absent): (Vec<&Member>, Vec<&Member>) = servers.partition(|member| is_present(member));
    present.retain(|member| absent.len() > 1 && member.status.may_lead() && member.info.weight > 0);
    present
}

/// Lengthens each row that a stopping node has left with too few present nodes for a write quorum. No primary changes.
pub(crate) fn add_further_replicas(
    draft: &mut Draft,
    snapshot: &Snapshot,
    configuration: &Configuration,
    departures: &DepartureTracker,
    primaries: &Primaries,
) {
    let Draft { members, rows, specs, .. } = draft;
    let stopping: Vec<&Member> = members.iter().filter(|member| departures.is_stopping(member)).collect();
    if stopping.is_empty() {
        return;
    }

    let is_present = |member: &Member| {
        member.status.may_serve()
            && !snapshot.is_silent(member)
            && !departures.is_stopping(member)
            && !primaries.is_impaired(member.name())
    };
    let present = members.iter().filter(|it| is_present(it)).map(Member::name).collect_set();
    let floor = Floor::of(configuration);

    for ((group, rows), spec) in snapshot.groups.iter().zip(rows).zip(specs) {
        let quorum = spec.replication.div_ceil(2).max(floor.in_group(snapshot, group.id).quorum) as usize;
        let mut receivers = Receivers::new(members, takers(members, is_present), rows);

        // A partition without counted replicas has no data.
        for (row, old) in rows.iter_mut().zip(&group.assignments).filter(|(_, old)| !old.members.is_empty()) {
            let had = |name: &NodeName| {
                old.is_in_sync(name)
                    || old.copies.iter().any(|at| snapshot.members[*at as usize].name() == name)
            };
            // Only a node that still runs can wait for a new replica. Until that transfer completes, the primary
            // retires no replica (M6).
            let is_awaited = stopping.iter().any(|it| it.status.may_serve() && had(it.name()));
            let rank = |member: &Member| {
                let name = member.name();
                (is_awaited || had(name))
                    .then(|| (!old.is_in_sync(name), !had(name), member.info.runs_nothing()))
            };

            let staying = row.iter().filter(|name| present.contains(name)).count();
            for _ in staying..quorum {
                receivers.add_to(row, rank);
            }
        }
    }
}
