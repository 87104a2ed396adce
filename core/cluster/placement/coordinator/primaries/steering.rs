//! Steers the users' partitions to the members that can run their kinds. It corrects the rows of any strategy.
//!
//! ```text
//!  a replica is on a fitter node ────────────────────────▶ it becomes primary; no data moves
//!  none is ─┬─ a worker doesn't start ───────────────────▶ a fitter node gets a replica, and then the partition
//!           └─ a kind is lacking ─ the fitter nodes have ─▶ the same; stored data moves only once the members
//!                                  half of the weight       have been the same for `rebuild_after`
//! ```
//!
//! The last two conditions keep a rolling deploy that adds or removes a kind from piling data onto a few nodes. A partition
//! moves only to a strictly fitter node, so it can't circle.

use std::collections::BTreeSet;

use super::fitness::{Contender, Handicap};
use crate::SortedMap;
use crate::cluster::membership::member::Member;
use crate::cluster::placement::draft::{ReplicaList, put_first};
use crate::cluster::placement::snapshot::{Assignment, Snapshot};
use crate::ids::NodeName;

/// The facts for correcting one draft.
pub(crate) struct Steering<'a> {
    snapshot: &'a Snapshot,
    members: &'a [Member],
    contenders: SortedMap<&'a NodeName, Contender<'a>>,
    /// Nodes that flap, are full or have a stalled disk. They get no further replica.
    impaired: BTreeSet<&'a NodeName>,
    is_deploying: bool,
}

impl<'a> Steering<'a> {
    pub(crate) const fn new(
        snapshot: &'a Snapshot,
        members: &'a [Member],
        contenders: SortedMap<&'a NodeName, Contender<'a>>,
        impaired: BTreeSet<&'a NodeName>,
        is_deploying: bool,
    ) -> Self {
        Self { snapshot, members, contenders, impaired, is_deploying }
    }

    /// Adds a replica on a fitter node to each row that has no replica on such a node. `applies` selects rows by their
    /// first node.
    pub(crate) fn place_replicas(
        &self,
        rows: &mut [ReplicaList],
        applies: impl Fn(&Assignment, &NodeName) -> bool,
    ) {
        let mut load = Load::of(rows.iter().flatten());
        for ((partition, row), old) in (0..).zip(rows).zip(&self.snapshot.users().assignments) {
            if !row.first().is_some_and(|first| applies(old, first)) {
                continue;
            }

            let handicap = |node: &Contender<'_>| self.handicap(node, partition, old);
            let in_row = row.iter().filter_map(|name| self.contenders.get(name));
            let Some(best) = in_row.min_by_key(|node| handicap(node)) else { continue };
            let to_beat = handicap(best);
            let fitter = (self.contenders.values())
                .filter(|node| handicap(node) < to_beat && self.may_take_over(node, best, old))
                .min_by_key(|node| {
                    let is_new = !self.holds(old, node.member.name());
                    (handicap(node), !self.is_primary(node, old), is_new, load.relative(node.member))
                });

            if let Some(fitter) = fitter
                && let Some(at) = self.replica_to_replace(row, fitter.member, old)
            {
                load.shift(&row[at], fitter.member.name());
                row[at] = fitter.member.name().clone();
            }
        }
    }

    fn may_take_over(&self, fitter: &Contender<'_>, from: &Contender<'_>, old: &Assignment) -> bool {
        let is_for_lacking_kind = fitter.deficit < from.deficit && !from.runs_nothing;
        let moves_data = old.is_in_sync(from.member.name());
        let is_bearable = from.is_outweighed && !(moves_data && self.is_deploying);
        self.holds(old, fitter.member.name())
            || (!self.impaired.contains(fitter.member.name()) && (!is_for_lacking_kind || is_bearable))
    }

    /// Selects the replica in the successor's zone, so that zones stay spread, or else a replica that isn't built yet.
    fn replica_to_replace(&self, row: &[NodeName], successor: &Member, old: &Assignment) -> Option<usize> {
        let zone = successor.info.zone.as_ref();
        let shares_zone = |name: &NodeName| {
            zone.is_some() && self.members.iter().any(|it| it.name() == name && it.info.zone.as_ref() == zone)
        };
        let present = (0..row.len()).filter(|at| self.contenders.contains_key(&row[*at]));
        present.min_by_key(|at| (!shares_zone(&row[*at]), self.holds(old, &row[*at])))
    }

    /// Puts the fittest node first in each row, among its nodes and its present primary.
    pub(crate) fn choose_primaries(
        &self,
        rows: &mut [ReplicaList],
        has_data: impl Fn(u32, &NodeName) -> bool,
    ) {
        let mut load = Load::of(rows.iter().filter_map(|row| row.first()));
        for ((partition, row), old) in (0..).zip(rows).zip(&self.snapshot.users().assignments) {
            let Some(first) = row.first().and_then(|name| self.contenders.get(name)) else { continue };
            let handicap = |node: &Contender<'_>| self.handicap(node, partition, old);
            let fitter = (row.iter().chain(self.snapshot.primary(old).map(Member::name)))
                .filter(|name| has_data(partition, name))
                .filter_map(|name| self.contenders.get(name))
                .filter(|node| handicap(node) < handicap(first))
                .min_by_key(|node| {
                    let name = node.member.name();
                    let is_new = !self.is_primary(node, old);
                    (
                        handicap(node),
                        !row.contains(name),
                        is_new,
                        self.impaired.contains(name),
                        load.relative(node.member),
                    )
                });

            if let Some(fitter) = fitter {
                load.shift(first.member.name(), fitter.member.name());
                put_first(row, fitter.member.name().clone());
            }
        }
    }

    fn handicap(&self, node: &Contender<'_>, partition: u32, old: &Assignment) -> Handicap {
        node.handicap(partition, self.is_primary(node, old))
    }

    fn is_primary(&self, node: &Contender<'_>, old: &Assignment) -> bool {
        self.snapshot.primary(old).is_some_and(|primary| primary.id() == node.member.id())
    }

    fn holds(&self, old: &Assignment, node: &NodeName) -> bool {
        old.copies.iter().any(|at| self.snapshot.members[*at as usize].name() == node)
    }
}

/// Number of replicas or primaries on each node.
struct Load(SortedMap<NodeName, u64>);

impl Load {
    fn of<'a>(nodes: impl Iterator<Item = &'a NodeName>) -> Self {
        let mut counts = SortedMap::new();
        for node in nodes {
            *counts.entry(node.clone()).or_default() += 1;
        }
        Self(counts)
    }

    fn shift(&mut self, from: &NodeName, to: &NodeName) {
        if let Some(count) = self.0.get_mut(from) {
            *count -= 1;
        }
        *self.0.entry(to.clone()).or_default() += 1;
    }

    /// The load relative to the weight, without fractions.
    fn relative(&self, member: &Member) -> u64 {
        self.0.get(member.name()).map_or(0, |count| count * 1_000_000 / u64::from(member.info.weight))
    }
}
