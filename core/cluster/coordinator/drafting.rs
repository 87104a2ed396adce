//! Makes the snapshots: the member list, the layouts of the strategies, and the releases that must come first.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::known_nodes::Departure;
use super::legacy::reads_format;
use super::steering::have_same_servers;
use super::{
    AskError, Coordinator, Effect, LeaderTerm, Now, PLANNING_PAUSE, PROPOSE_RETRY_DELAY, PendingDraft,
    Proposal, RebalancePolicy,
};
use crate::assignment::{self, Candidate, Layout, Problem, Strategy, certificate};
use crate::cluster::accepted_losses::AcceptedLosses;
use crate::cluster::control::{Command, Founding};
use crate::cluster::draft::{Draft, Handover, Row};
use crate::cluster::lease::{ProposalId, Release};
use crate::cluster::member::{Member, NodeInfo, Status};
use crate::cluster::programs::Programs;
use crate::cluster::proposed_snapshot::ProposedSnapshot;
use crate::cluster::release::Release::V0_1_4;
use crate::cluster::snapshot::{Assignment, GroupPlan, GroupSpec, Snapshot};
use crate::ids::{Epoch, GroupId, NodeBoot, NodeName, PartitionId, Revision, Term, Version};
use crate::partitions::replica_set::ReplicaId;
use crate::time::{Moment, UnixMillis};

/// Pause in proposals while the kinds in the data are unknown. A node that knows them may connect meanwhile.
const UNKNOWN_KINDS_PAUSE: Duration = Duration::from_millis(500);

/// Change of one partition between two snapshots.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Move {
    /// The partition.
    pub partition: PartitionId,
    /// The nodes with its replicas before, the primary first.
    pub from: Vec<NodeName>,
    /// The nodes with its replicas after, the primary first.
    pub to: Vec<NodeName>,
}

/// Effect of a change of members.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Preview {
    /// Every partition of the users' group whose replicas or primary would change.
    pub moves: Vec<Move>,
    /// Cost of the change, and the least possible cost.
    pub certificate: certificate::Certificate,
}

/// The member list with gone members marked.
pub(super) struct MemberStatuses {
    /// The members. Only gone members differ, which must be committed immediately.
    pub(super) members: Vec<Member>,
    /// True if a member is newly marked.
    pub(super) newly_gone: bool,
}

impl Coordinator {
    /// Returns the members, and marks those that are surely gone. Such a caller is left out, because nothing waits for it.
    pub(super) fn statuses(&self, now: Moment, snapshot: &Snapshot) -> MemberStatuses {
        let mut newly_gone = false;
        let mark = |member: &Member| {
            let gone = member.status.may_serve() && self.is_gone(now, member);
            let stopping = matches!(self.departure(member), Some(Departure::Stop { .. }));
            let status = match (gone, stopping) {
                (false, _) => member.status,
                (true, true) => Status::Away,
                (true, false) => Status::Lost,
            };
            newly_gone |= status != member.status;
            (!(gone && member.info.is_caller())).then(|| Member { info: member.info.clone(), status })
        };
        let members = snapshot.members.iter().filter_map(mark).collect();
        MemberStatuses { members, newly_gone }
    }

    /// Returns whether a member's boot surely no longer serves anything. It is proven dead, or its lease is surely over and
    /// it does not request another.
    fn is_gone(&self, now: Moment, member: &Member) -> bool {
        if member.name() == self.me.name() && *member.id() == self.me.id {
            return false;
        }
        let seen = self.known_nodes.get(member.name());
        if seen.is_some_and(|seen| seen.is_dead(member.info.boot())) {
            return true;
        }
        let Some(leading) = self.leading else { return false };
        let same = seen.filter(|seen| seen.info.id == *member.id());
        let last_request = same.and_then(|seen| seen.last_lease_request).unwrap_or(leading.since);
        let silent_since = self.reconnected_at.map_or(last_request, |at| at.max(last_request));
        // A leader that is cut off receives no requests either. So a majority must have confirmed it during the silence.
        let confirmed =
            self.last_quorum_ack.is_some_and(|ack| ack.since(silent_since) > self.cut_off_after());
        let silent = confirmed && now.since(silent_since) > self.config.lease.length;
        let stopping = matches!(self.departure(member), Some(Departure::Stop { .. }));
        (silent || stopping) && self.grantor.is_lease_over(now, member.id())
    }

    pub(super) fn departure(&self, member: &Member) -> Option<Departure> {
        self.departures.get(member.id())
    }

    /// Time at which a member that is gone is removed.
    pub(super) fn expiry(&self, member: &Member) -> Option<Moment> {
        let seen = self.known_nodes.get(member.name())?;
        let since = seen.gone_since?;
        match member.status {
            Status::Up | Status::Leaving => None,
            Status::Lost => Some(since + self.config.rebuild_after),
            Status::Away => match self.departure(member) {
                Some(Departure::Stop { grace }) => Some(since + grace),
                _ => Some(since + self.config.rebuild_after),
            },
        }
    }

    /// Returns the nodes that should become members, or return to their former status.
    fn joining_nodes(&self, now: Moment, snapshot: &Snapshot) -> Vec<NodeInfo> {
        let should_join = |seen: &&super::known_nodes::KnownNode| {
            let member = snapshot.member(seen.info.name().as_str());
            let recently =
                seen.last_lease_request.is_some_and(|at| now.since(at) <= self.config.lease.length);
            let is_me = seen.info.id == self.me.id;
            // A thawed node returns once it has applied the snapshot that deposed it.
            let is_back = |m: &Member| seen.applied_snapshot >= snapshot.into() && *m.id() == seen.info.id;
            (recently || is_me)
                && match (member, self.departures.get(&seen.info.id)) {
                    (None, None) => true,
                    // An older boot is replaced only once it surely serves nothing. Until then, the new boot may be a second
                    // node of the same name.
                    (Some(m), None) if m.info.boot() < seen.info.boot() => m.status != Status::Up,
                    (Some(m), None) => m.status != Status::Up && is_back(m),
                    // A drained node that was lost returns, and continues to hand its replicas over.
                    (Some(m), Some(Departure::Drain { .. })) => m.status == Status::Lost && is_back(m),
                    (_, Some(_)) => false,
                }
        };
        let joining = self.known_nodes.present().filter(should_join).map(|seen| seen.info.clone());
        joining
            .filter(|info| reads_format(snapshot.switch_stage(), info) && self.reads_kinds(snapshot, info))
            .filter(|info| !info.is_caller() || snapshot.oldest_release() >= V0_1_4)
            .collect()
    }

    /// Plans for joins, returns, departures, expiries and balance, if there is cause to.
    pub(super) fn draft_change(&mut self, now: Now, leading: LeaderTerm, snapshot: &Snapshot) -> Vec<Effect> {
        if self.config.rebalance == RebalancePolicy::Manual
            && !self.rebalance_requested
            && !self.any_lags(&snapshot.members)
        {
            self.follow_up.end_once_settled(snapshot);
        }
        self.setting_change.advance(snapshot, &self.known_nodes);
        let joining = self.joining_nodes(now.moment, snapshot);
        let ids: Vec<NodeBoot> = joining.iter().map(|info| info.id.clone()).collect();
        let closes_at = self.window.observe(now.moment, ids, &self.config.window);
        if now.moment < self.planning_paused_until {
            return Vec::new();
        }
        let admitted = if closes_at.is_some_and(|at| at <= now.moment) { joining } else { Vec::new() };
        let node_returned =
            admitted.iter().any(|info| !info.is_caller() && self.departures.has_gone(info.name()));
        let members = self.next_members(now.moment, snapshot, admitted);
        if members.iter().all(|member| member.info.is_caller()) {
            // The members record the format. After a restart of all nodes they can expire before the new boots are admitted.
            return Vec::new();
        }
        // Callers come and go without a move.
        let changed = !have_same_servers(&snapshot.members, &members);
        let follow_up_due = self.follow_up.is_due(now.moment, snapshot);
        let places_replicas =
            self.rebalance_requested || follow_up_due || self.setting_change.places_replicas();
        let balancing = self.rebalance_requested
            || self.setting_change.places_replicas()
            || (follow_up_due && self.follow_up.balances())
            || (changed && self.config.rebalance == RebalancePolicy::Auto);
        if members == snapshot.members && !places_replicas && !self.setting_change.is_due() {
            return Vec::new();
        }
        // A snapshot that changes a mode moves neither replicas nor primaries, and does not affect the rebalance follow-up.
        if changed || places_replicas {
            self.follow_up.schedule(balancing);
        }
        let draft = if balancing {
            match self.draft_balanced(snapshot, members) {
                Ok(draft) => draft,
                Err(error) => {
                    self.rebalance_requested = false;
                    self.setting_change.abandon(error.clone());
                    return self.pause_planning(now.moment, &error);
                }
            }
        } else {
            let mut draft = self.setting_change.draft(snapshot, members);
            if changed || places_replicas {
                self.replace_replicas(&mut draft, snapshot, node_returned);
            }
            self.promote(&mut draft, snapshot, |_| true);
            draft
        };
        if draft.matches(snapshot) {
            self.rebalance_requested = false;
            return Vec::new();
        }
        let unreleased = self.still_serving(now.moment, draft.handovers(snapshot));
        let deadline = now.moment + self.config.release_within;
        self.pending_draft =
            Some(PendingDraft { draft, unreleased, interim_at: None, requested_at: now.moment, deadline });
        let mut effects = self.request_releases();
        effects.extend(self.advance_draft(now, leading, snapshot));
        effects
    }

    fn next_members(&self, now: Moment, snapshot: &Snapshot, admitted: Vec<NodeInfo>) -> Vec<Member> {
        let names: BTreeSet<NodeName> = admitted.iter().map(|info| info.name().clone()).collect();
        let kept = snapshot.members.iter().filter(|m| !names.contains(m.name())).filter_map(|member| {
            let status = match (member.status, self.departure(member)) {
                (Status::Up, Some(_)) => Status::Leaving,
                (status, _) => status,
            };
            let expired = self.expiry(member).is_some_and(|at| at <= now);
            let info = NodeInfo { weight: self.weight_of(member), ..member.info.clone() };
            (!expired && !self.has_handed_over(snapshot, member)).then_some(Member { info, status })
        });
        let admitted = admitted.into_iter().map(|info| {
            let drained = self.departures.get(&info.id).is_some();
            let status = if drained { Status::Leaving } else { Status::Up };
            Member { info: NodeInfo { weight: self.weights.effective_weight(&info), ..info }, status }
        });
        let mut members: Vec<Member> = kept.chain(admitted).collect();
        members.sort_by(|a, b| a.name().cmp(b.name()));
        members
    }

    /// Weight that counts for a member: the one that an operator set, or else the one that it was started with.
    fn weight_of(&self, member: &Member) -> u32 {
        let seen = self.known_nodes.get(member.name()).filter(|seen| seen.info.id == *member.id());
        seen.map_or(member.info.weight, |seen| self.weights.effective_weight(&seen.info))
    }

    fn is_leaving(&self, member: &Member) -> bool {
        matches!(self.departure(member), Some(Departure::Drain { leave: true }))
    }

    /// Returns whether a leaving member has handed everything over.
    fn has_handed_over(&self, snapshot: &Snapshot, member: &Member) -> bool {
        member.status == Status::Leaving
            && self.is_leaving(member)
            && self.without_children.as_ref().is_none_or(|members| members.contains(member.id()))
            && holds_nothing(snapshot, member)
    }

    /// Returns whether this node leads, and `boot` is a leaving member that has handed everything over. Such a member gets
    /// no further lease, and is removed only once its last one is over.
    pub(super) fn has_left(&self, snapshot: &Snapshot, boot: &NodeBoot) -> bool {
        let member = snapshot.member(boot.node.as_str()).filter(|member| member.id() == boot);
        self.leading.is_some_and(|leading| leading.is_ready)
            && member.is_some_and(|member| self.has_handed_over(snapshot, member))
    }

    /// Keeps only the handovers whose former primary may still be serving.
    pub(super) fn still_serving(&self, now: Moment, handovers: Vec<Handover>) -> Vec<Handover> {
        let free = |h: &Handover| self.grantor.allows_new_epoch(now, &h.from, h.partition, h.epoch);
        handovers.into_iter().filter(|handover| !free(handover)).collect()
    }

    pub(super) fn request_releases(&self) -> Vec<Effect> {
        let Some(pending) = &self.pending_draft else { return Vec::new() };
        let mut effects: Vec<Effect> = Vec::new();
        let mut unreleased: Vec<&Handover> = pending.unreleased.iter().collect();
        unreleased.sort_by(|a, b| a.from.cmp(&b.from));
        for handover in unreleased {
            let release = Release { partition: handover.partition, epoch: handover.epoch };
            match effects.last_mut() {
                Some(Effect::RequestRelease { to, partitions }) if *to == handover.from => {
                    partitions.push(release);
                }
                _ => {
                    effects.push(Effect::RequestRelease {
                        to: handover.from.clone(),
                        partitions: vec![release],
                    });
                }
            }
        }
        effects
    }

    /// Commits the waiting draft once the releases have arrived, or will not arrive.
    pub(super) fn advance_draft(
        &mut self,
        now: Now,
        leading: LeaderTerm,
        snapshot: &Snapshot,
    ) -> Vec<Effect> {
        let Some(mut pending) = self.pending_draft.take() else { return Vec::new() };
        let awaited = pending.unreleased.len();
        pending.unreleased = self.still_serving(now.moment, pending.unreleased);
        if !pending.unreleased.is_empty() && now.moment < pending.deadline {
            let interim = self.interim_draft(now.moment, snapshot, &mut pending, awaited);
            self.pending_draft = Some(pending);
            return interim.map_or_else(Vec::new, |draft| self.propose_draft(now, leading, snapshot, &draft));
        }
        // During the wait, in-sync replicas may have changed, so the chosen primary may no longer be in sync. The
        // former primary of a partition that was released meanwhile then continues, under another epoch.
        self.promote(&mut pending.draft, snapshot, |_| true);
        let late = std::mem::take(&mut pending.unreleased);
        self.late_releases.record(now.moment, &late, self.follow_up.balances());
        if !late.is_empty() {
            self.setting_change.abandon_unreleased(&mut pending.draft, snapshot, &late);
            late.iter().for_each(|handover| pending.draft.keep_partition(snapshot, handover.partition));
            self.planning_paused_until = now.moment + PLANNING_PAUSE;
            let still_blocked = self.still_serving(now.moment, pending.draft.handovers(snapshot));
            if !still_blocked.is_empty() {
                // A departing node must release its partitions, and one that cannot loses its lease in time.
                pending.unreleased = still_blocked;
                pending.deadline = now.moment + self.config.release_within;
                self.pending_draft = Some(pending);
                return self.request_releases();
            }
        }
        let all_released = late.is_empty();
        self.window.close(now.moment);
        if all_released {
            self.rebalance_requested = false;
        } else if pending.draft.matches(snapshot) && self.released_partitions(snapshot).is_empty() {
            return Vec::new();
        }
        let since = now.moment.since(pending.requested_at);
        debug_assert!(since <= Duration::from_secs(3600), "a plan waits for releases, not for ever");
        self.propose_draft(now, leading, snapshot, &pending.draft)
    }

    /// Promotes replicas of lost primaries, and starts new epochs for released partitions. Waits for no release.
    pub(super) fn repair_primaries(
        &mut self,
        now: Now,
        leading: LeaderTerm,
        snapshot: &Snapshot,
        members: Vec<Member>,
    ) -> Vec<Effect> {
        let mut draft = Draft::new(snapshot, members);
        self.late_releases.add_moves(&mut draft, snapshot, self.released_partitions(snapshot));
        let waits = self.failbacks.waiting_filter(&draft.members);
        let continuing = move |member: &Member| {
            !waits(member) && snapshot.member(member.name().as_str()).is_some_and(|m| m.id() == member.id())
        };
        self.promote(&mut draft, snapshot, continuing);
        let blocked = self.still_serving(now.moment, draft.handovers(snapshot));
        blocked.iter().for_each(|handover| draft.keep_partition(snapshot, handover.partition));
        self.propose_draft(now, leading, snapshot, &draft)
    }

    fn propose_draft(
        &mut self,
        now: Now,
        leading: LeaderTerm,
        snapshot: &Snapshot,
        draft: &Draft,
    ) -> Vec<Effect> {
        let released = self.released_partitions(snapshot);
        let mut next = Snapshot {
            version: snapshot.version.next(),
            term: leading.term,
            leader: self.me.name().clone(),
            members: draft.members.clone(),
            groups: draft.groups(snapshot, &released),
            computed_at: now.unix,
            ..snapshot.clone()
        };
        if let Err(why) = self.record_kinds(snapshot, &mut next) {
            if self.last_error.replace(why.to_string()) != self.last_error {
                self.kinds_failure = Some(why);
            }
            self.proposals_paused_until = now.moment + UNKNOWN_KINDS_PAUSE;
            return Vec::new();
        }
        self.next_stage(now.moment, snapshot, &next.members).record_in(&mut next.members);
        AcceptedLosses::recorded_in(snapshot).record_in(&mut next.members);
        let next = next.sealed();
        match self.grantor.approve_proposal(now.moment, snapshot, &next) {
            Ok(proposal) => self.propose(next, Some(proposal)),
            Err(held) => {
                // The grantor has the final decision. A snapshot that it rejects is tried again later.
                self.last_error = Some(held.to_string());
                self.proposals_paused_until = now.moment + PROPOSE_RETRY_DELAY;
                Vec::new()
            }
        }
    }

    pub(super) fn propose(&mut self, snapshot: Snapshot, proposal: Option<ProposalId>) -> Vec<Effect> {
        self.proposed_snapshot = Some(Proposal { snapshot: (&snapshot).into(), approval: proposal });
        let based_on = self.control.version();
        vec![Effect::Propose(Command::Publish { based_on, outline: ProposedSnapshot::of(snapshot) })]
    }

    fn strategy(&self, name: &str) -> Result<StrategyRef<'_>, AskError> {
        if let Some(own) = self.strategies.iter().find(|strategy| strategy.name() == name) {
            return Ok(StrategyRef::Custom(own.as_ref()));
        }
        let boxed = assignment::strategies::by_name(name);
        boxed
            .map(StrategyRef::BuiltIn)
            .map_err(|e| AskError::Strategy { strategy: name.to_owned(), why: e.to_string() })
    }

    /// Returns the layout that the group's strategy computes for these members, after checking it.
    fn compute_layout(
        &self,
        group: GroupId,
        spec: &GroupSpec,
        members: &[Member],
        previous: Option<&Layout>,
        in_sync: Option<&Layout>,
    ) -> Result<Layout, AskError> {
        let mut nodes = self.candidates(group, spec, members, previous);
        let waits = self.failbacks.waiting_filter(members);
        if spec.replication == 1 && !spec.replicated {
            // The only node of a partition is its primary.
            nodes
                .iter_mut()
                .zip(members)
                .filter(|(_, member)| waits(member))
                .for_each(|(node, _)| node.weight = 0);
        }
        let copies_only: Vec<NodeName> =
            members.iter().filter(|m| !m.status.may_lead() || waits(m)).map(|m| m.name().clone()).collect();
        let mut problem = Problem::new(&nodes, spec.partitions, spec.replication);
        problem.previous = previous;
        problem.copies_only = &copies_only;
        problem.in_sync = in_sync;
        problem.warm_only = in_sync.is_some();
        let failed = |why: String| AskError::Strategy { strategy: spec.strategy.clone(), why };
        let layout =
            self.strategy(&spec.strategy)?.get().assign(&problem).map_err(|e| failed(e.to_string()))?;
        assignment::check(&problem, &layout).map_err(|e| failed(e.to_string()))?;
        Ok(layout)
    }

    /// Returns the draft that the strategies compute for these members.
    pub(super) fn draft_balanced(
        &self,
        snapshot: &Snapshot,
        members: Vec<Member>,
    ) -> Result<Draft, AskError> {
        let mut draft = self.setting_change.draft(snapshot, members);
        let promotable = self.promotable_snapshot(snapshot, &draft.members);
        for (at, group) in promotable.groups.iter().enumerate() {
            let previous = layout_of(snapshot, group);
            let in_sync = group.spec.replicated.then(|| in_sync_of(snapshot, group));
            let spec = &draft.specs[at];
            let layout =
                self.compute_layout(group.id, spec, &draft.members, Some(&previous), in_sync.as_ref())?;
            let layout =
                self.with_drained_replicas(layout, snapshot, &snapshot.groups[at], spec, &draft.members);
            draft.rows[at] = rows_of(&layout);
        }
        self.promote(&mut draft, snapshot, |_| true);
        Ok(draft)
    }

    pub(super) fn first_snapshot(
        &self,
        founding: &Founding,
        mut members: Vec<Member>,
        term: Term,
        unix: UnixMillis,
    ) -> Result<Snapshot, AskError> {
        self.record_first_format(founding, &mut members);
        self.record_first_kinds(&mut members);
        let mut groups = Vec::new();
        for (id, spec) in &founding.groups {
            let layout = self.compute_layout(*id, spec, &members, None, None)?;
            let assignments = rows_of(&layout).iter().map(|row| first_assignment(row, &members)).collect();
            groups.push(GroupPlan { id: *id, spec: spec.clone(), assignments });
        }
        let mut snapshot = Snapshot {
            cluster: founding.id,
            name: founding.name.clone(),
            generation: founding.generation,
            version: Version::ZERO.next(),
            term,
            leader: self.me.name().clone(),
            members,
            groups,
            steps: 0,
            computed_at: unix,
            hash: 0,
        };
        if let Some(at) = snapshot.groups.iter().position(|group| group.id == GroupId::Users) {
            let mut rows = rows_of(&layout_of(&snapshot, &snapshot.groups[at]));
            self.steer(&mut rows, &snapshot, &snapshot.members);
            snapshot.groups[at].assignments =
                rows.iter().map(|row| first_assignment(row, &snapshot.members)).collect();
        }
        Ok(snapshot.sealed())
    }

    /// Computes the moves if `add` nodes of the default weight joined and those in `remove` left. Changes nothing.
    pub fn preview(&self, add: usize, remove: &[NodeName]) -> Result<Preview, AskError> {
        let snapshot = self.control.snapshot.as_ref().ok_or(AskError::NoPlan)?;
        if let Some(stranger) = remove.iter().find(|name| snapshot.member(name.as_str()).is_none()) {
            return Err(AskError::NoSuchNode(stranger.clone()));
        }
        let mut members: Vec<Member> = snapshot.members.clone();
        members.retain(|member| !remove.contains(member.name()));
        members.extend((1..).filter_map(|n| self.imagined_member(n, snapshot)).take(add));
        members.sort_by(|a, b| a.name().cmp(b.name()));
        let users = snapshot.users();
        let previous = layout_of(snapshot, users);
        let layout = self.compute_layout(users.id, &users.spec, &members, Some(&previous), None)?;
        let layout = self.with_drained_replicas(layout, snapshot, users, &users.spec, &members);
        let mut rows = rows_of(&layout);
        self.steer(&mut rows, snapshot, &members);
        let layout = Layout::from_names(&rows);
        let nodes = self.candidates(users.id, &users.spec, &members, Some(&previous));
        let problem = Problem::new(&nodes, users.spec.partitions, users.spec.replication).after(&previous);
        let moves = (0..users.spec.partitions).filter_map(|index| {
            let from: Vec<NodeName> = previous.names(index).cloned().collect();
            let to: Vec<NodeName> = layout.names(index).cloned().collect();
            (from != to).then_some(Move { partition: PartitionId { group: GroupId::Users, index }, from, to })
        });
        Ok(Preview { moves: moves.collect(), certificate: assignment::certify(&problem, &layout) })
    }

    fn imagined_member(&self, number: u32, snapshot: &Snapshot) -> Option<Member> {
        let name = NodeName::new(&format!("new-{number}")).ok()?;
        if snapshot.member(name.as_str()).is_some() {
            return None;
        }
        let id = NodeBoot::new(name, crate::ids::Boot::ZERO);
        let weight = crate::cluster::member::WEIGHT_DEFAULT;
        let programs = Programs::of(&snapshot.members);
        let fittest = snapshot.servers().map(|member| &member.info).min_by_key(|node| programs.deficit(node));
        Some(Member {
            info: NodeInfo { id, weight, zone: None, ..fittest.unwrap_or(&self.me).clone() },
            status: Status::Up,
        })
    }
}

/// Returns the certificate of one group's change between two snapshots, which states its cost.
pub fn certify_change(
    previous: Option<&Snapshot>,
    next: &Snapshot,
    group: GroupId,
) -> Option<certificate::Certificate> {
    let next_group = next.group(group)?;
    let weight = |m: &Member| if group == GroupId::Users && next.leaves_out(m) { 0 } else { m.info.weight };
    let nodes: Vec<Candidate> = (next.members.iter())
        .map(|m| Candidate { name: m.name().clone(), zone: m.info.zone.clone(), weight: weight(m) })
        .collect();
    let copies_only: Vec<NodeName> =
        next.members.iter().filter(|m| !m.status.may_lead()).map(|m| m.name().clone()).collect();
    let before = previous.and_then(|snapshot| Some(layout_of(snapshot, snapshot.group(group)?)));
    let mut problem = Problem::new(&nodes, next_group.spec.partitions, next_group.spec.replication);
    problem.previous = before.as_ref();
    problem.copies_only = &copies_only;
    Some(assignment::certify(&problem, &layout_of(next, next_group)))
}

enum StrategyRef<'a> {
    Custom(&'a dyn Strategy),
    BuiltIn(Arc<dyn Strategy>),
}

impl StrategyRef<'_> {
    fn get(&self) -> &dyn Strategy {
        match self {
            Self::Custom(own) => *own,
            Self::BuiltIn(boxed) => boxed.as_ref(),
        }
    }
}

fn holds_nothing(snapshot: &Snapshot, member: &Member) -> bool {
    let Some(index) = snapshot.member_index(member.name().as_str()) else { return true };
    let holds = |a: &Assignment| a.copies.contains(&(index as u32)) || a.is_in_sync(member.name());
    !snapshot.partitions().any(|(_, assignment)| holds(assignment))
}

/// Returns one group of a snapshot as a layout over all members.
pub fn layout_of(snapshot: &Snapshot, group: &GroupPlan) -> Layout {
    let mut layout = Layout::new(snapshot.members.iter().map(|member| member.name().clone()).collect());
    layout.reserve(group.assignments.len(), group.spec.replication as usize);
    group.assignments.iter().for_each(|assignment| layout.push_row(&assignment.copies));
    layout
}

/// Returns the members that hold all state of each partition. A partition that never opened has no state, so all members
/// qualify.
fn in_sync_of(snapshot: &Snapshot, group: &GroupPlan) -> Layout {
    let mut layout = Layout::new(snapshot.members.iter().map(|member| member.name().clone()).collect());
    layout.reserve(group.assignments.len(), group.spec.replication as usize);
    let all_members: Vec<u32> = (0..snapshot.members.len() as u32).collect();
    for assignment in &group.assignments {
        let index = |replica: &ReplicaId| Some(snapshot.member_index(replica.node.as_str())? as u32);
        match assignment.members.is_empty() {
            true => layout.push_row(&all_members),
            false => layout.push_row(&assignment.members.iter().filter_map(index).collect::<Vec<u32>>()),
        }
    }
    layout
}

fn rows_of(layout: &Layout) -> Vec<Row> {
    let names = layout.nodes();
    layout.rows().map(|row| row.iter().map(|at| names[*at as usize].clone()).collect()).collect()
}

fn first_assignment(row: &[NodeName], members: &[Member]) -> Assignment {
    let index = |name: &NodeName| members.binary_search_by(|m| m.name().cmp(name)).ok().map(|at| at as u32);
    let copies: Vec<u32> = row.iter().filter_map(index).collect();
    let epoch = if copies.is_empty() { Epoch::ZERO } else { Epoch::ZERO.next() };
    Assignment { epoch, revision: Revision::ZERO, copies, members: Vec::new(), high: 0 }
}
