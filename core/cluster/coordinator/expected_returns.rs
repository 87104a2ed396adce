//! Decides whether the replicas of a stopping node wait for its return or are rebuilt on others.
//!
//! ```text
//!  one node restarts at a time ─▶ its replicas wait for it, and no data moves
//!  many nodes stop together ────▶ a partition would keep less than half of its replicas, although others could hold one:
//!                                 no stopping node is expected back, which is committed as a departure without grace
//! ```

use std::collections::BTreeSet;
use std::time::Duration;

use super::departure_tracker::DepartureTracker;
use super::known_nodes::Departure;
use crate::cluster::member::{Member, Status};
use crate::cluster::snapshot::{Assignment, Snapshot};
use crate::ids::NodeBoot;

/// Stops expecting any departing node back if too many go together.
pub(super) fn stop_expecting_returns(departures: &mut DepartureTracker, snapshot: &Snapshot) {
    let expected = |member: &&Member| matches!(departures.get(member.id()), Some(Departure::Stop { grace }) if !grace.is_zero());
    let expected: Vec<NodeBoot> =
        snapshot.members.iter().filter(expected).map(|member| member.id().clone()).collect();
    if !expected.is_empty() && are_too_many_gone(departures, snapshot) {
        expected.iter().for_each(|id| departures.request(id, Departure::Stop { grace: Duration::ZERO }));
    }
}

/// Returns whether two or more nodes go and some partition keeps less than half of its replicas, although another node
/// could hold one.
fn are_too_many_gone(departures: &DepartureTracker, snapshot: &Snapshot) -> bool {
    let is_going = |member: &Member| {
        let how = departures.get(member.id());
        member.status == Status::Away || how.is_some_and(|how| how != Departure::Drain { leave: false })
    };
    let gone =
        (0..).zip(&snapshot.members).filter(|(_, member)| is_going(member) && !member.info.is_caller());
    let gone: BTreeSet<u32> = gone.map(|(at, _)| at).collect();
    let could_hold = |(_, member): &(u32, &Member)| member.status.may_lead() && member.info.weight > 0;
    let others: Vec<u32> = (0..)
        .zip(&snapshot.members)
        .filter(could_hold)
        .map(|(at, _)| at)
        .filter(|at| !gone.contains(at))
        .collect();
    let is_short = |assignment: &Assignment| {
        let copies = &assignment.copies;
        let staying = copies.iter().filter(|at| !gone.contains(at)).count();
        2 * staying < copies.len() && others.iter().any(|at| !copies.contains(at))
    };
    let mut replicated = snapshot.groups.iter().filter(|group| group.spec.replicated);
    gone.len() > 1 && replicated.any(|group| group.assignments.iter().any(is_short))
}
