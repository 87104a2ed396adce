//! Decides what the leader does after an event. It consults the coordinator's components in order, builds a draft of
//! the next snapshot, waits for the releases that the draft needs, and proposes it.

use std::sync::Arc;
use std::time::Duration;

use super::ask_error::AskError;
use super::changes::version_raise::{Situation, VersionRaise};
use super::config::{CreatePolicy, RebalancePolicy};
use super::members::grace::Silence;
use super::members::{
    have_same_servers, joining_nodes, next_members, obsolete_weights, with_changed_presence,
};
use super::moves::pending_draft::{PendingDraft, released_partitions, still_serving};
use super::replicas::further_replicas::add_further_replicas;
use super::replicas::replica_placement::replace_replicas;
use super::{Action, Coordinator, Now, PLANNING_PAUSE};
use crate::cluster::configuration::settings::ClusterSetting;
use crate::cluster::consensus::control::{BootstrapRecord, Command};
use crate::cluster::consensus::lease::{Setting, SnapshotId};
use crate::cluster::deploys::version::ClusterVersion;
use crate::cluster::membership::member::{Member, Status, record_newest_format};
use crate::cluster::membership::silent_members::Presence;
use crate::cluster::placement::draft::Draft;
use crate::cluster::placement::snapshot::{Mode, Snapshot};
use crate::cluster::recovery::accepted_losses::AcceptedLosses;
use crate::ids::{NodeBoot, Term, Version};
use crate::mark;
use crate::time::{MonotonicTime, UnixMillis};

/// Delay before the next proposal while the kinds in the data are unknown. A node that knows them may connect during
/// the delay.
const UNKNOWN_KINDS_PAUSE: Duration = Duration::from_millis(500);

impl Coordinator {
    /// The only function that starts planning. Every event handler calls it.
    pub(super) fn decide(&mut self, now: Now) -> Vec<Action> {
        let Some(term) = self.leadership.ready_term() else { return Vec::new() };
        self.primaries.advance(now.moment, &self.config, &mut self.follow_up);
        self.first_move.advance(now.moment, &mut self.follow_up);
        self.retry_late_releases(now.moment);

        let members = self.control.snapshot.as_ref().map_or(&[][..], |snapshot| &snapshot.members);
        let mut actions =
            self.probes.dial_silent(now.moment, members, self.me.name(), &self.known_nodes, &self.config);

        if let Some(snapshot) = self.control.snapshot.clone()
            && now.moment >= self.proposals.paused_until()
        {
            self.departures.schedule_removals(now.moment, &self.config, &snapshot, &self.known_nodes);
            let obsolete = obsolete_weights(&self.known_nodes, &self.weights);
            actions.extend(self.departures.propose(now.moment, term, &self.control.configuration, obsolete));
        }

        if !self.proposals.awaits_snapshot() && now.moment >= self.proposals.paused_until() {
            match self.control.snapshot.clone() {
                None => actions.extend(self.create_partitions(now, term)),
                // A leader without a majority cannot commit. It must not mark members as lost, because the leader
                // itself may be the isolated node.
                Some(_) if !self.leadership.has_quorum(now.moment, self.patience()) => {}
                Some(snapshot) => {
                    self.prepare_raise(now.moment, &snapshot);
                    actions.extend(self.losses.propose(
                        now,
                        term,
                        self.me.name(),
                        &snapshot,
                        &mut self.grantor,
                        &mut self.proposals,
                    ));
                    if !self.proposals.awaits_snapshot() {
                        actions.extend(self.draft_next(now, term, &snapshot));
                    }
                }
            }
        }

        actions.extend(self.proposals.propose_in_sync_updates());
        actions.extend(self.next_wake(now.moment).map(Action::WakeAt));
        actions
    }

    /// How long a confirmation or a request counts as recent. This exceeds a short automatic lease, so that a leader
    /// whose round trips take longer than that lease can still commit a longer lease.
    fn patience(&self) -> Duration {
        self.grantor.setting().with_default()
    }

    /// Plans the moves with late releases again, if an attempt is due.
    fn retry_late_releases(&mut self, now: MonotonicTime) {
        if self.control.snapshot.as_ref().is_some_and(|it| self.late_releases.end_pause_if_arrived(now, it)) {
            // All releases have arrived, so the next join or departure need not wait.
            self.planning_paused_until = now;
        }
        self.late_releases.repeat_if_due(now, &mut self.follow_up);
    }

    /// Begins the change to the new default mode, which the raise of the version waits for.
    fn prepare_raise(&mut self, now: MonotonicTime, snapshot: &Arc<Snapshot>) {
        let situation = Situation {
            snapshot,
            configuration: &self.control.configuration,
            nodes: &self.known_nodes,
            is_changing_setting: self.setting_change.is_under_way(),
        };

        // The change can't be rejected, because no other setting is changing.
        if self.version_raise.begin_mode_change(now, situation) {
            drop(self.setting_change.begin(ClusterSetting::Mode(Mode::Strong), snapshot));
        }
    }

    /// Returns the cluster's version in the snapshot that follows `snapshot` with these members.
    fn next_version(&self, snapshot: &Snapshot, members: &[Member]) -> ClusterVersion {
        let situation = Situation {
            snapshot,
            configuration: &self.control.configuration,
            nodes: &self.known_nodes,
            is_changing_setting: self.setting_change.is_under_way(),
        };
        self.version_raise.next(situation, members)
    }

    fn create_partitions(&mut self, now: Now, term: Term) -> Vec<Action> {
        let Some(bootstrap) = self.control.bootstrap.clone() else { return Vec::new() };
        let wanted = self.config.create == CreatePolicy::Auto || self.creation_requested;
        let present = self.known_nodes.present_members();
        if !wanted || present.len() < self.config.min_nodes || now.moment < self.planning_paused_until {
            return Vec::new();
        }

        let snapshot = match self.first_snapshot(&bootstrap, present, term, now.unix) {
            Ok(snapshot) => snapshot,
            Err(error) => return self.pause_planning(now.moment, &error),
        };
        let outline = self.proposals.begin_first(snapshot);
        vec![Action::Propose(Command::Publish { based_on: self.control.version(), outline })]
    }

    pub(super) fn first_snapshot(
        &self,
        bootstrap: &BootstrapRecord,
        mut members: Vec<Member>,
        term: Term,
        unix: UnixMillis,
    ) -> Result<Snapshot, AskError> {
        record_newest_format(&mut members);
        VersionRaise::record_first(bootstrap, &mut members);
        self.kinds.record_first(&mut members);
        self.lease_change.record_first(bootstrap, &mut members);

        let mut snapshot = Snapshot {
            cluster: bootstrap.id,
            name: bootstrap.name.clone(),
            generation: bootstrap.generation,
            version: Version::ZERO.next(),
            term,
            leader: self.me.name().clone(),
            members,
            groups: Vec::new(),
            steps: 0,
            // An arbiter's floor for fencing tokens can be ahead of this node's clock.
            computed_at: unix.max(bootstrap.bootstrapped_at),
            hash: 0,
        };

        self.strategies.assign_first(&mut snapshot, bootstrap, &self.departures, &self.primaries)?;
        Ok(snapshot.sealed())
    }

    fn pause_planning(&mut self, now: MonotonicTime, error: &AskError) -> Vec<Action> {
        self.proposals.record_error(error.to_string());
        self.strategy_failure = Some(error.clone());
        self.planning_paused_until = now + PLANNING_PAUSE;
        Vec::new()
    }

    fn draft_next(&mut self, now: Now, term: Term, snapshot: &Snapshot) -> Vec<Action> {
        let changed = with_changed_presence(snapshot, &self.departures, |member| {
            self.presence_of(now.moment, snapshot, member)
        });
        if let Some(members) = changed
            && !self.is_lone_restart(snapshot)
        {
            // The partitions of lost members do not wait for releases of others.
            let was_moving = self.pending_draft.take().is_some();
            if was_moving {
                mark!("coordinator: a change of presence interrupts a draft that waits for releases");
            }
            if was_moving && have_same_servers(&snapshot.members, &members) {
                // If only a caller node or a silent member has interrupted the moves, no later change would plan them
                // again.
                self.follow_up.repeat(now.moment, false);
            }
            return self.repair_primaries(now, term, snapshot, members);
        }

        if self.pending_draft.is_some() {
            // The voters would reject the snapshot, and its released partitions would start and stop once more.
            if self.proposals.awaits_in_sync_updates() {
                mark!("coordinator: a draft waits for the outcome of in-sync updates");
                return Vec::new();
            }
            return self.advance_draft(now, term, snapshot);
        }

        let actions = self.draft_change(now, term, snapshot);
        if !actions.is_empty() || self.pending_draft.is_some() {
            return actions;
        }

        if now.moment >= self.planning_paused_until
            && let Some(draft) = self.primaries.replace_impaired(snapshot)
        {
            let actions = self.await_releases(now, term, snapshot, draft);
            if !actions.is_empty() || self.pending_draft.is_some() {
                return actions;
            }
        }

        let raises = self.next_version(snapshot, &snapshot.members) != snapshot.cluster_version();
        let lease = self.lease_change.next(now.moment, &self.grantor, &snapshot.members);
        let changes_lease = lease != self.grantor.setting() || Setting::recorded_in(snapshot).is_none();

        // A primary that released a partition for an abandoned draft serves it again under a new epoch.
        if released_partitions(snapshot, &self.grantor, &self.losses).is_empty()
            && !self.kinds.are_missing_in(snapshot)
            && snapshot.records_newest_format()
            && !raises
            && !changes_lease
        {
            return Vec::new();
        }
        self.repair_primaries(now, term, snapshot, snapshot.members.clone())
    }

    /// Returns whether the only member is an earlier boot of this node that has exited. One snapshot then replaces that boot
    /// immediately, because no other node could take its partitions, or join in the same burst.
    fn is_lone_restart(&self, snapshot: &Snapshot) -> bool {
        matches!(&snapshot.members[..], [only] if only.name() == self.me.name() && self.known_nodes.is_dead(only.id()))
    }

    /// A member is gone if it is proven dead, or if its lease and its grace period have certainly expired and it
    /// requests no new lease.
    fn presence_of(&self, now: MonotonicTime, snapshot: &Snapshot, member: &Member) -> Presence {
        if *member.id() == self.me.id {
            return Presence::Present;
        }
        if self.known_nodes.is_dead(member.id()) {
            return Presence::Gone;
        }

        let seen = self.known_nodes.get_boot(member.id());
        if self.grantor.is_lease_over(now, member.id()) {
            if self.departures.is_stopping(member) {
                return Presence::Gone;
            }
            let last_request = seen.and_then(|seen| seen.last_lease_request);
            let lease = self.grantor.setting().bound;
            if let Some(silence) = self.leadership.proven_silence(now, member.name(), last_request, lease) {
                return if self.has_grace(now, member, silence) { Presence::Silent } else { Presence::Gone };
            }
        }

        // A silent member must apply the snapshot that marks it as silent, because that tells it that its replicas have
        // missed writes.
        let is_current = seen.is_some_and(|seen| seen.applied_snapshot >= SnapshotId::from(snapshot));
        if !is_current && member.presence() == Presence::Silent {
            Presence::Silent
        } else {
            Presence::Present
        }
    }

    fn has_grace(&self, now: MonotonicTime, member: &Member, silence: Silence) -> bool {
        // A boot never returns once the node has a newer boot.
        let Some(seen) = self.known_nodes.get_boot(member.id()) else { return false };
        let stays = member.status == Status::Up && self.departures.get(member.id()).is_none();
        let lease = self.grantor.setting().bound;
        let silence = silence.after_stall(seen.stalled_at, lease);
        let end = silence.grace_end(seen.closed_at, self.config.silence_grace, lease);

        stays && now < end && !member.info.is_caller()
    }

    /// Plans a snapshot for joins, returns, departures, expired members and balance, if any of them needs one.
    fn draft_change(&mut self, now: Now, term: Term, snapshot: &Snapshot) -> Vec<Action> {
        if self.config.rebalance == RebalancePolicy::Manual
            && !self.rebalance_requested
            && !self.first_move.holds_others()
            && !self.primaries.lagging().any_lags(&snapshot.members)
        {
            self.follow_up.end_once_settled(snapshot);
        }
        self.setting_change.advance(snapshot, &self.known_nodes);

        let joining = joining_nodes(
            now.moment,
            snapshot,
            &self.me.id,
            &self.known_nodes,
            &self.departures,
            self.patience(),
        );
        let ids: Vec<NodeBoot> = joining.iter().map(|info| info.id.clone()).collect();
        let closes_at = self.window.observe(now.moment, ids, &self.config.window);

        if now.moment < self.planning_paused_until {
            return Vec::new();
        }

        let admitted = if self.is_lone_restart(snapshot) {
            mark!("coordinator: a lone node replaces its previous boot");
            vec![self.me.clone()]
        } else if closes_at.is_some_and(|at| at <= now.moment) {
            joining
        } else {
            Vec::new()
        };
        let node_returned =
            admitted.iter().any(|info| !info.is_caller() && self.departures.has_gone(info.name()));
        let members = next_members(
            now.moment,
            snapshot,
            admitted,
            &self.known_nodes,
            &self.departures,
            &self.weights,
            &self.config,
        );
        if members.iter().all(|member| member.info.is_caller()) {
            // The cluster's format is recorded in its serving members, so some must remain. After a restart of all
            // nodes, they can expire before the new boots are admitted.
            return Vec::new();
        }

        // Caller nodes join and leave without moving any partition.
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

        let mut draft = if balancing {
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
                replace_replicas(&self.departures, &self.voters, &mut draft, snapshot, node_returned);
                self.primaries.apply_pins(&mut draft, snapshot);
            }
            self.primaries.promote(&mut draft, snapshot, |_| true);
            draft
        };

        if balancing || places_replicas {
            let optional = self.primaries.optional_moves(&draft, snapshot);
            self.first_move.hold_back(now.moment, &mut draft, optional, snapshot, &self.late_releases);
            if self.first_move.holds_others() {
                // The primaries are checked again after the wait for releases. Check them now too, so that the later
                // check adds no move whose release wasn't requested.
                self.primaries.promote(&mut draft, snapshot, |_| true);
            }
        }
        add_further_replicas(
            &mut draft,
            snapshot,
            &self.control.configuration,
            &self.departures,
            &self.primaries,
        );
        if draft.matches(snapshot) {
            self.rebalance_requested = false;
            return Vec::new();
        }
        self.await_releases(now, term, snapshot, draft)
    }

    /// Requests the releases that a draft needs. A draft that needs none is proposed immediately.
    fn await_releases(&mut self, now: Now, term: Term, snapshot: &Snapshot, draft: Draft) -> Vec<Action> {
        let within = self.config.release_within;
        let pending = PendingDraft::new(now.moment, draft, snapshot, &self.grantor, &self.primaries, within);
        let mut actions = self.pending_draft.insert(pending).request_releases();
        actions.extend(self.advance_draft(now, term, snapshot));
        actions
    }

    /// Returns the draft that the strategies compute for these members.
    pub(super) fn draft_balanced(
        &self,
        snapshot: &Snapshot,
        members: Vec<Member>,
    ) -> Result<Draft, AskError> {
        let draft = self.setting_change.draft(snapshot, members);
        self.strategies.balance(snapshot, draft, &self.departures, &self.voters, &self.primaries)
    }

    /// Commits the waiting draft once the releases have arrived, or will not arrive.
    fn advance_draft(&mut self, now: Now, term: Term, snapshot: &Snapshot) -> Vec<Action> {
        let Some(mut pending) = self.pending_draft.take() else { return Vec::new() };
        pending.collect_releases(now.moment, &self.grantor);
        let is_any_stopping =
            snapshot.members.iter().any(|it| it.status.may_serve() && self.departures.is_stopping(it));
        if is_any_stopping {
            pending.hurry();
        }
        if pending.waits(now.moment) {
            let interim =
                pending.interim_draft(now.moment, snapshot, &self.grantor, &self.losses, &self.primaries);
            self.pending_draft = Some(pending);
            return interim.map_or_else(Vec::new, |draft| self.propose_draft(now, term, snapshot, draft));
        }

        let are_optional = pending.lacks_only_optional_releases();
        let late = pending.end_wait(snapshot, &self.primaries, &mut self.setting_change);
        self.late_releases.record(now.moment, &late, self.follow_up.balances(), are_optional);
        if !late.is_empty() {
            // Without the pause, the next draft could request other partitions instead of those that are slow to stop.
            // But a node that is shutting down has no time for the pause.
            let is_in_hurry = is_any_stopping || !self.departures.is_settled();
            if !(are_optional && is_in_hurry) {
                self.planning_paused_until = now.moment + PLANNING_PAUSE;
            }
            if pending.wait_again(now.moment, snapshot, &self.grantor, self.config.release_within) {
                mark!("coordinator: a draft waits again for a node that departs");
                // A departing node must release its partitions. If it can't, its lease eventually expires.
                return self.pending_draft.insert(pending).request_releases();
            }
        }

        let all_released = late.is_empty();
        self.window.close(now.moment);
        // A busy partition may never be released. If the rebalance request stayed open, the attempt and its pause would
        // recur without a break.
        if are_optional || self.late_releases.is_lasting() {
            self.rebalance_requested = false;
        }
        if !all_released
            && pending.matches(snapshot)
            && released_partitions(snapshot, &self.grantor, &self.losses).is_empty()
        {
            return Vec::new();
        }
        self.propose_draft(now, term, snapshot, pending.finish(now.moment))
    }

    /// Promotes replicas of lost primaries, and starts new epochs for released partitions. Waits for no release.
    fn repair_primaries(
        &mut self,
        now: Now,
        term: Term,
        snapshot: &Snapshot,
        members: Vec<Member>,
    ) -> Vec<Action> {
        let mut draft = Draft::new(snapshot, members);
        self.late_releases.add_moves(
            &mut draft,
            snapshot,
            released_partitions(snapshot, &self.grantor, &self.losses),
        );

        let waits = self.primaries.failbacks().waiting_filter(&draft.members);
        let continuing = move |member: &Member| {
            !waits(member) && snapshot.member(member.name().as_str()).is_some_and(|m| m.id() == member.id())
        };
        self.primaries.promote(&mut draft, snapshot, continuing);

        let blocked = still_serving(now.moment, &self.grantor, draft.handovers(snapshot));
        blocked.iter().for_each(|handover| draft.keep_partition(snapshot, handover.partition));
        self.propose_draft(now, term, snapshot, draft)
    }

    fn propose_draft(&mut self, now: Now, term: Term, snapshot: &Snapshot, mut draft: Draft) -> Vec<Action> {
        // A lost member, or a partition that was left in place, must not delay the extra replicas that a stopping node
        // waits for.
        add_further_replicas(
            &mut draft,
            snapshot,
            &self.control.configuration,
            &self.departures,
            &self.primaries,
        );

        let released = released_partitions(snapshot, &self.grantor, &self.losses);
        let mut next = Snapshot {
            version: snapshot.version.next(),
            term,
            leader: self.me.name().clone(),
            members: draft.members.clone(),
            groups: draft.groups(snapshot, &released),
            computed_at: snapshot.next_time(now.unix),
            ..snapshot.clone()
        };

        if let Err(err) = self.kinds.record(snapshot, &mut next) {
            if self.proposals.record_error(err.to_string()) {
                self.kinds_failure = Some(err);
            }
            self.proposals.pause_until(now.moment + UNKNOWN_KINDS_PAUSE);
            return Vec::new();
        }

        record_newest_format(&mut next.members);
        self.next_version(snapshot, &next.members).record_in(&mut next.members);
        let lease = self.lease_change.next(now.moment, &self.grantor, &next.members);
        lease.record_in(&mut next.members);
        AcceptedLosses::recorded_in(snapshot).record_in(&mut next.members);

        let Some(outline) = self.proposals.begin(now.moment, &mut self.grantor, snapshot, next.sealed())
        else {
            return Vec::new();
        };
        vec![Action::Propose(Command::Publish { based_on: self.control.version(), outline })]
    }

    fn next_wake(&self, now: MonotonicTime) -> Option<MonotonicTime> {
        let members = self.control.snapshot.as_ref().map_or(&[][..], |snapshot| &snapshot.members);
        let lease_ends = members.iter().filter(|m| m.status.may_serve());
        let lease_ends = lease_ends.filter_map(|member| self.grantor.lease_end(member.id()));
        let expiries = members
            .iter()
            .filter_map(|member| self.departures.expiry(member, &self.known_nodes, &self.config));
        let probes = self.probes.next_dials(members, self.me.name(), &self.known_nodes, &self.config);
        let pauses = [self.proposals.paused_until(), self.planning_paused_until];

        (lease_ends
            .chain(expiries)
            .chain(probes)
            .chain(self.pending_draft.iter().flat_map(PendingDraft::due_at))
            .chain(self.losses.deadlines())
            .chain(self.departures.due_at())
            .chain(self.follow_up.due_at())
            .chain(self.first_move.due_at())
            .chain(self.primaries.due_at())
            .chain(self.late_releases.due_at())
            .chain(pauses)
            .chain(self.window.closes_at(&self.config.window)))
        .filter(|at| *at > now)
        .min()
    }
}
