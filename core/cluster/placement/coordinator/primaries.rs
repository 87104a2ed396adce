//! Chooses the primaries among the replicas. It avoids replicas that are unreadable or lagging, and nodes that are
//! full, have a stalled disk, keep failing or can't run the workers.

pub(super) mod displaced;
pub(super) mod failback;
pub(super) mod fitness;
pub(super) mod lagging;
pub(super) mod pinned;
pub(super) mod stalled_disks;
pub(super) mod steering;
pub(super) mod unreadable;

use std::borrow::Cow;
use std::collections::BTreeSet;

use self::displaced::Displaced;
use self::failback::Failbacks;
use self::fitness::contenders;
use self::lagging::{Lagging, LaggingReplicas};
use self::pinned::PinnedPrimaries;
use self::stalled_disks::{without_full_nodes, without_stalled_disks};
use self::steering::Steering;
use self::unreadable::{UnreadableReplicas, without_unreadable};
use super::Now;
use super::config::{Config, RebalancePolicy};
use super::members::have_same_servers;
use super::moves::follow_up::RebalanceFollowUp;
use crate::cluster::deploys::programs::Programs;
use crate::cluster::membership::member::{Member, Status};
use crate::cluster::membership::silent_members::Presence;
use crate::cluster::placement::draft::{Draft, Handover, ReplicaList};
use crate::cluster::placement::failed_starts::{FailedStartsReport, Reports};
use crate::cluster::placement::pins::Pins;
use crate::cluster::placement::snapshot::Snapshot;
use crate::ids::{GroupId, NodeName, Version};
use crate::sorting::CollectOrdered;
use crate::time::MonotonicTime;

/// The reasons why a replica should not be primary.
#[derive(Debug, Default)]
pub(super) struct Primaries {
    failbacks: Failbacks,
    displaced: Displaced,
    /// Time at which members that were silent receive their share again.
    returns_at: Option<MonotonicTime>,
    lagging: Lagging,
    /// Replicas that their node's program cannot read.
    unreadable: UnreadableReplicas,
    /// Nodes whose disk is stalled.
    stalled_disks: BTreeSet<NodeName>,
    full_nodes: BTreeSet<NodeName>,
    /// The last snapshot that was checked for primaries on unreadable, stalled or full replicas that could be replaced.
    checked: Option<CheckedSnapshot>,
    failed_starts: Reports,
    pins: Pins,
    /// Until then, members with different programs count as a deploy in progress.
    deploy_ends_at: Option<MonotonicTime>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct CheckedSnapshot {
    version: Version,
    steps: u64,
}

impl Primaries {
    /// Counts the failures in an applied snapshot, and notices a deploy.
    pub(super) fn handle_snapshot(
        &mut self,
        now: Now,
        previous: Option<&Snapshot>,
        next: &Snapshot,
        config: &Config,
        follow_up: &mut RebalanceFollowUp,
    ) {
        if let Some(previous) = previous.filter(|previous| previous.version < next.version) {
            self.follow_failbacks(now.moment, config, follow_up);
            self.failbacks.handle_snapshot(now, previous, next, config.failback_pause);
            self.displaced.handle_snapshot(now.moment, previous, next);

            let is_back =
                |was: &Member| next.member(was.name().as_str()).is_some_and(|it| !next.has_failed(it));
            if previous.members.iter().any(|was| was.presence() == Presence::Silent && is_back(was)) {
                // Like a joining node, the returning member first gets time to report its lagging replicas.
                self.returns_at = Some(now.moment + config.window.quiet);
            }
        }
        // A change of members with different programs counts as a step of a deploy.
        if previous.is_none_or(|previous| !have_same_servers(&previous.members, &next.members)) {
            self.deploy_ends_at = Programs::differ(&next.members).then(|| now.moment + config.rebuild_after);
        }
    }

    /// Replaces the list of replicas that cannot be read. Returns whether it changed.
    pub(super) fn handle_unreadable(&mut self, unreadable: UnreadableReplicas) -> bool {
        if self.unreadable == unreadable {
            return false;
        }
        self.unreadable = unreadable;
        self.checked = None;
        true
    }

    /// Replaces the list of nodes whose disk is stalled. Returns whether it changed.
    pub(super) fn handle_stalled_disks(
        &mut self,
        now: MonotonicTime,
        nodes: BTreeSet<NodeName>,
        config: &Config,
        follow_up: &mut RebalanceFollowUp,
    ) -> bool {
        if self.stalled_disks == nodes {
            return false;
        }
        if !self.stalled_disks.is_subset(&nodes) && config.rebalance == RebalancePolicy::Auto {
            follow_up.handle_recovery(now);
        }
        self.stalled_disks = nodes;
        self.checked = None;
        true
    }

    /// Replaces the list of full nodes. Returns whether it changed.
    pub(super) fn handle_full_nodes(
        &mut self,
        now: MonotonicTime,
        nodes: BTreeSet<NodeName>,
        config: &Config,
        follow_up: &mut RebalanceFollowUp,
    ) -> bool {
        if self.full_nodes == nodes {
            return false;
        }
        if !self.full_nodes.is_subset(&nodes) && config.rebalance == RebalancePolicy::Auto {
            follow_up.handle_recovery(now);
        }
        self.full_nodes = nodes;
        self.checked = None;
        true
    }

    /// Replaces the reports about workers that don't start. Returns whether they changed.
    pub(super) fn handle_failed_starts(&mut self, reports: Reports) -> bool {
        std::mem::replace(&mut self.failed_starts, reports) != self.failed_starts
    }

    /// Replaces the pins. Returns whether they changed.
    pub(super) fn handle_pins(&mut self, pins: Pins) -> bool {
        std::mem::replace(&mut self.pins, pins) != self.pins
    }

    /// Replaces the reports about replicas that lag. Returns whether one may have caught up.
    pub(super) fn handle_lagging(&mut self, reports: LaggingReplicas) -> bool {
        self.lagging.replace(reports)
    }

    /// An operator's rebalance includes the nodes that have failed repeatedly.
    pub(super) fn handle_rebalance_request(&mut self, now: MonotonicTime) {
        self.failbacks.end_pauses(now);
    }

    /// Plans again once a failback pause has expired, a silent member is back, or differences between the members'
    /// programs no longer count as a deploy in progress.
    pub(super) fn advance(&mut self, now: MonotonicTime, config: &Config, follow_up: &mut RebalanceFollowUp) {
        self.follow_failbacks(now, config, follow_up);
        self.displaced.advance(now);
        if self.returns_at.take_if(|at| *at <= now).is_some() && config.rebalance == RebalancePolicy::Auto {
            follow_up.handle_recovery(now);
        }
        if self.deploy_ends_at.take_if(|at| *at <= now).is_some() {
            follow_up.repeat(now, config.rebalance == RebalancePolicy::Auto);
        }
    }

    /// Balances the primaries again once a failback pause has expired.
    fn follow_failbacks(&mut self, now: MonotonicTime, config: &Config, follow_up: &mut RebalanceFollowUp) {
        if self.failbacks.advance(now) && config.rebalance == RebalancePolicy::Auto {
            follow_up.repeat(now, true);
        }
    }

    /// Returns a draft that moves partitions away from unreadable, stalled or full primaries, if any can move.
    pub(super) fn replace_impaired(&mut self, snapshot: &Snapshot) -> Option<Draft> {
        let current = CheckedSnapshot { version: snapshot.version, steps: snapshot.steps };
        let all_may_lead =
            self.unreadable.is_empty() && self.stalled_disks.is_empty() && self.full_nodes.is_empty();
        if all_may_lead || self.checked == Some(current) {
            return None;
        }
        let mut draft = Draft::new(snapshot, snapshot.members.clone());
        self.promote(&mut draft, snapshot, |_| true);
        if draft.matches(snapshot) {
            self.checked = Some(current);
            return None;
        }
        Some(draft)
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
            // `promote` gives a row that had no node left an arbitrary node, which may not be able to run the workers.
            steering.place_replicas(&mut draft.rows[users], |old, first| !old.is_in_sync(first));
            steering.choose_primaries(&mut draft.rows[users], |partition, node| {
                let assignment = &promotable.users().assignments[partition as usize];
                assignment.members.is_empty() || assignment.is_in_sync(node)
            });
        }
    }

    /// Returns the moves of the users' partitions that a draft makes only for the balance, or for a trial.
    pub(super) fn optional_moves(&self, draft: &Draft, snapshot: &Snapshot) -> Vec<Handover> {
        let mut moves = draft.handovers(snapshot);
        moves.retain(|it| {
            let keeps_a_share = draft.member(it.from.node.as_str()).is_some_and(|from| from.info.weight > 0);
            it.partition.group == GroupId::Users
                && keeps_a_share
                && !self.pins.is_by_operator(it.partition.index)
        });
        if moves.is_empty() {
            return moves;
        }

        // A move is needed if the partition would also leave its primary without a rebalance.
        let mut repair = Draft::new(snapshot, draft.members.clone());
        repair.renewed_groups.clone_from(&draft.renewed_groups);
        self.promote(&mut repair, snapshot, |_| true);
        let needed = repair.handovers(snapshot).into_iter().map(|it| it.partition).collect_set();
        moves.retain(|it| !needed.contains(&it.partition) || self.is_trial(it, draft));
        moves
    }

    /// Returns whether a partition moves to a node that has requested it, in order to try starting its workers again.
    fn is_trial(&self, handover: &Handover, draft: &Draft) -> bool {
        let report = |name: &NodeName| self.failed_starts.get(draft.member(name.as_str())?.id());
        let from_serves = draft.member(handover.from.node.as_str()).is_some_and(|it| it.status == Status::Up);
        from_serves
            && handover
                .to
                .as_ref()
                .and_then(report)
                .is_some_and(|it| it.trial == Some(handover.partition.index))
    }

    /// Returns whether some worker fails to start, so that it runs nowhere.
    pub(super) fn is_any_worker_down(&self) -> bool {
        self.failed_starts.values().any(FailedStartsReport::has_worker_down)
    }

    /// Corrects the rows of the users' partitions to what they become once all their replicas are in sync.
    pub(super) fn steer(&self, rows: &mut [ReplicaList], snapshot: &Snapshot, members: &[Member]) {
        if let Some(steering) = self.steering(snapshot, members) {
            steering.place_replicas(rows, |_, _| true);
            steering.choose_primaries(rows, |_, _| true);
        }
    }

    /// Corrects the balanced rows of the users' partitions, so that the partitions that a failover has displaced are
    /// the ones that move.
    pub(super) fn move_displaced_first(
        &self,
        rows: &mut [ReplicaList],
        promotable: &Snapshot,
        members: &[Member],
    ) {
        // Otherwise it matters which node gets which partition.
        if promotable.users().spec.strategy == "balanced"
            && self.steering(promotable, members).is_none()
            && self.pinned(promotable, members).is_empty()
        {
            self.displaced.move_first(rows, promotable, members);
        }
    }

    /// Returns the pins whose nodes are suitable as primaries.
    pub(super) fn pinned(&self, snapshot: &Snapshot, members: &[Member]) -> PinnedPrimaries {
        let waits = self.failbacks.waiting_filter(members);
        PinnedPrimaries::new(&self.pins, snapshot, members, &|member| {
            member.status == Status::Up
                && member.presence() == Presence::Present
                && !self.is_impaired(member.name())
                && !waits(member)
        })
    }

    /// Returns whether a node is full, or its disk is stalled.
    pub(super) fn is_impaired(&self, node: &NodeName) -> bool {
        self.full_nodes.contains(node) || self.stalled_disks.contains(node)
    }

    /// Puts the pinned primaries first in a draft. [`Self::promote`] then checks their replicas.
    pub(super) fn apply_pins(&self, draft: &mut Draft, snapshot: &Snapshot) {
        if let Some(users) = snapshot.groups.iter().position(|group| group.id == GroupId::Users) {
            self.pinned(snapshot, &draft.members).apply(&mut draft.rows[users], snapshot, &draft.members);
        }
    }

    fn steering<'a>(&'a self, snapshot: &'a Snapshot, members: &'a [Member]) -> Option<Steering<'a>> {
        let contenders = contenders(members, &self.failed_starts)?;
        let waits = self.failbacks.waiting_filter(members);
        let waiting = members.iter().filter(|member| waits(member)).map(Member::name);
        let impaired = waiting.chain(&self.full_nodes).chain(&self.stalled_disks).collect();
        let is_deploying = self.deploy_ends_at.is_some() || !have_same_servers(&snapshot.members, members);
        Some(Steering::new(snapshot, members, contenders, impaired, is_deploying))
    }

    /// Returns the snapshot for choosing primaries among `members`: without the replicas that should not lead.
    pub(super) fn promotable_snapshot<'a>(
        &self,
        snapshot: &'a Snapshot,
        members: &[Member],
    ) -> Cow<'a, Snapshot> {
        // Each filter is skipped for a partition if it would leave too few replicas, so the earlier filters take
        // precedence.
        let promotable = without_unreadable(&self.unreadable, snapshot);
        let promotable = without_stalled_disks(&self.stalled_disks, promotable);
        let promotable = without_full_nodes(&self.full_nodes, promotable);
        self.lagging.remove_from(promotable, snapshot, members)
    }

    pub(super) const fn failbacks(&self) -> &Failbacks {
        &self.failbacks
    }

    pub(super) const fn lagging(&self) -> &Lagging {
        &self.lagging
    }

    /// Times at which a pause or a deploy is over, or a member receives its share again.
    pub(super) fn due_at(&self) -> impl Iterator<Item = MonotonicTime> {
        self.failbacks.due_at().chain(self.deploy_ends_at).chain(self.returns_at)
    }
}
