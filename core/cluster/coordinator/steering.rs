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

use std::collections::{BTreeMap, BTreeSet};

use super::fitness::{Contender, Handicap, contenders};
use super::{Coordinator, Effect, Now, RebalancePolicy};
use crate::cluster::draft::{Draft, Row, put_first};
use crate::cluster::failed_starts::Reports;
use crate::cluster::member::Member;
use crate::cluster::programs::Programs;
use crate::cluster::snapshot::{Assignment, Snapshot};
use crate::ids::{GroupId, NodeName};
use crate::time::Moment;

impl Coordinator {
    /// Replaces the reports about workers that don't start.
    pub fn handle_failed_starts(&mut self, now: Now, reports: Reports) -> Vec<Effect> {
        if self.failed_starts == reports {
            return Vec::new();
        }
        self.failed_starts = reports;
        self.follow_up.repeat(now.moment, self.config.rebalance == RebalancePolicy::Auto);
        self.decide(now)
    }

    /// Takes a change of members with different programs for a step of a deploy.
    pub(super) fn notice_deploy(&mut self, now: Moment, next: &Snapshot) {
        let previous = self.control.snapshot.as_ref();
        if previous.is_none_or(|previous| !have_same_servers(&previous.members, &next.members)) {
            self.deploy_ends_at = Programs::differ(&next.members).then(|| now + self.config.rebuild_after);
        }
    }

    /// Plans again once the members' programs count as different for good.
    pub(super) fn follow_deploy(&mut self, now: Moment) {
        if self.deploy_ends_at.take_if(|at| *at <= now).is_some() {
            self.follow_up.repeat(now, self.config.rebalance == RebalancePolicy::Auto);
        }
    }

    /// Chooses the primaries of a draft: as [`Draft::promote`] does, and on the fittest members.
    pub(super) fn promote(
        &self,
        draft: &mut Draft,
        snapshot: &Snapshot,
        kept_running: impl Fn(&Member) -> bool,
    ) {
        let promotable = self.promotable_snapshot(snapshot, &draft.members);
        let users = snapshot.groups.iter().position(|group| group.id == GroupId::Users);
        if let Some((users, steering)) = users.zip(self.steering(snapshot, &draft.members)) {
            steering.place_replicas(&mut draft.rows[users], |_, _| true);
        }
        draft.promote(&promotable, kept_running);
        if let Some((users, steering)) = users.zip(self.steering(snapshot, &draft.members)) {
            // A row that had no node left has just got any.
            steering.place_replicas(&mut draft.rows[users], |old, first| !old.is_in_sync(first));
            steering.choose_primaries(&mut draft.rows[users], |partition, node| {
                let assignment = &promotable.users().assignments[partition as usize];
                assignment.members.is_empty() || assignment.is_in_sync(node)
            });
        }
    }

    /// Corrects the rows of the users' partitions to what they become once all their replicas are in sync.
    pub(super) fn steer(&self, rows: &mut [Row], snapshot: &Snapshot, members: &[Member]) {
        if let Some(steering) = self.steering(snapshot, members) {
            steering.place_replicas(rows, |_, _| true);
            steering.choose_primaries(rows, |_, _| true);
        }
    }

    fn steering<'a>(&'a self, snapshot: &'a Snapshot, members: &'a [Member]) -> Option<Steering<'a>> {
        let contenders = contenders(members, &self.failed_starts)?;
        let waits = self.failbacks.waiting_filter(members);
        let waiting = members.iter().filter(|member| waits(member)).map(Member::name);
        Some(Steering {
            snapshot,
            members,
            contenders,
            impaired: waiting.chain(&self.full_nodes).chain(&self.stalled_disks).collect(),
            is_deploying: self.deploy_ends_at.is_some() || !have_same_servers(&snapshot.members, members),
        })
    }
}

/// Returns whether two lists of members differ at most in their callers.
pub(super) fn have_same_servers(before: &[Member], after: &[Member]) -> bool {
    let mut before = before.iter().filter(|member| !member.info.is_caller());
    let mut after = after.iter().filter(|member| !member.info.is_caller());
    // Services aren't compared, because those of the first member include the cluster's records.
    let is_same =
        |a: &Member, b: &Member| a.id() == b.id() && a.status == b.status && a.info.weight == b.info.weight;
    before.all(|was| after.next().is_some_and(|member| is_same(was, member))) && after.next().is_none()
}

/// The facts for correcting one draft.
struct Steering<'a> {
    snapshot: &'a Snapshot,
    members: &'a [Member],
    contenders: BTreeMap<&'a NodeName, Contender<'a>>,
    /// Nodes that flap, are full or have a stalled disk. They get no further replica.
    impaired: BTreeSet<&'a NodeName>,
    is_deploying: bool,
}

impl Steering<'_> {
    /// Gives a fitter node a replica in each row that has none on one. `applies` selects rows by their first node.
    fn place_replicas(&self, rows: &mut [Row], applies: impl Fn(&Assignment, &NodeName) -> bool) {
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

    /// Selects the replica in the successor's zone, so that zones stay spread, or else one that doesn't exist yet.
    fn replica_to_replace(&self, row: &[NodeName], successor: &Member, old: &Assignment) -> Option<usize> {
        let zone = successor.info.zone.as_ref();
        let shares_zone = |name: &NodeName| {
            zone.is_some() && self.members.iter().any(|it| it.name() == name && it.info.zone.as_ref() == zone)
        };
        let present = (0..row.len()).filter(|at| self.contenders.contains_key(&row[*at]));
        present.min_by_key(|at| (!shares_zone(&row[*at]), self.holds(old, &row[*at])))
    }

    /// Puts the fittest node first in each row, among its nodes and its present primary.
    fn choose_primaries(&self, rows: &mut [Row], has_data: impl Fn(u32, &NodeName) -> bool) {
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
struct Load(BTreeMap<NodeName, u64>);

impl Load {
    fn of<'a>(nodes: impl Iterator<Item = &'a NodeName>) -> Self {
        let mut counts = BTreeMap::new();
        for node in nodes {
            *counts.entry(node.clone()).or_default() += 1;
        }
        Self(counts)
    }

    fn shift(&mut self, from: &NodeName, to: &NodeName) {
        self.0.entry(from.clone()).and_modify(|count| *count -= 1);
        *self.0.entry(to.clone()).or_default() += 1;
    }

    /// The load relative to the weight, without fractions.
    fn relative(&self, member: &Member) -> u64 {
        self.0.get(member.name()).map_or(0, |count| count * 1_000_000 / u64::from(member.info.weight))
    }
}
