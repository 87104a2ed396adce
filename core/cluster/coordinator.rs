//! Decides when the leader makes a new snapshot, and what must be released before it is committed. Only the Raft leader acts
//! on it.
//!
//! ```text
//!  event ─▶ a member is lost ─▶ promote in-sync replicas immediately ───────────────┐
//!  event ─▶ members join or leave (a window combines a burst) ─▶ strategy ─┐        ├─▶ commit
//!                                                                          ▼        │
//!                ask the present primaries to release the partitions that move ─────┘
//! ```
//!
//! A partition gets a new epoch only after its former primary released it, the primary's lease is surely over, or its
//! process is proven dead. A snapshot that replaces lost primaries waits for no release. A snapshot for joins, departures
//! and balance waits for releases, and leaves a partition in place until its release arrives.

mod config;
mod departure_tracker;
mod drafting;
mod expected_returns;
mod failback;
mod fitness;
mod follow_up;
mod kinds;
mod known_nodes;
mod lagging;
mod late_releases;
mod legacy;
mod losses;
mod probing;
mod replica_placement;
mod requests;
mod setting_change;
mod stalled_disks;
mod steering;
mod unreadable;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

pub use self::config::{Config, CrashDetection, CreatePolicy, RebalancePolicy};
use self::departure_tracker::DepartureTracker;
pub use self::drafting::{Move, Preview, certify_change, layout_of};
use self::failback::Failbacks;
use self::follow_up::RebalanceFollowUp;
pub use self::known_nodes::{Departure, WindowConfig};
use self::known_nodes::{KnownNodes, Window};
pub use self::lagging::LaggingReplicas;
use self::late_releases::LateReleases;
use self::legacy::FormatSwitch;
pub use self::losses::LossOutcome;
use self::losses::PendingLosses;
use self::probing::Probes;
pub use self::requests::AskError;
use self::setting_change::SettingChange;
pub use self::unreadable::UnreadableReplicas;
use crate::assignment::Strategy;
use crate::cluster::configuration::Key;
use crate::cluster::control::{Command, ControlState, InSyncUpdate, Outcome};
use crate::cluster::draft::{Draft, Handover};
use crate::cluster::failed_starts;
use crate::cluster::kinds::{KnownKinds, UnknownNumbering};
use crate::cluster::lease::{self, Grantor, ProposalId, Release, SnapshotId};
use crate::cluster::member::{Member, NodeInfo, Status};
use crate::cluster::snapshot::Snapshot;
use crate::cluster::weights::{self, Weights};
use crate::ids::{Epoch, NodeBoot, NodeName, PartitionId, Term, Version};
use crate::time::{Moment, UnixMillis};

/// Maximum number of in-sync updates in one command.
const IN_SYNC_UPDATES_MAX: usize = 4096;
/// Delay between a failed proposal and the next one.
const PROPOSE_RETRY_DELAY: Duration = Duration::from_millis(20);

/// Pause in planning after releases did not arrive, a strategy failed, or a snapshot was too large.
const PLANNING_PAUSE: Duration = Duration::from_secs(5);

/// The present time, on the steady clock for decisions and on the wall clock for people.
#[derive(Clone, Copy, Debug)]
pub struct Now {
    /// Steady clock, on which decisions are based.
    pub moment: Moment,
    /// Wall clock time, which the snapshot contains for people to read.
    pub unix: UnixMillis,
}

/// Next action of the leader's actor.
#[derive(Clone, Debug, PartialEq)]
pub enum Effect {
    /// Answer a lease request.
    SendLeaseReply(lease::Reply),
    /// Ask a primary to release partitions. It answers with its next lease requests.
    RequestRelease {
        /// The primary.
        to: NodeBoot,
        /// The partitions and epochs to release.
        partitions: Vec<Release>,
    },
    /// Ask a primary to release a partition that is lost. Answered by [`Coordinator::handle_lost_release`].
    RequestLostRelease {
        /// The node that should serve it.
        to: NodeBoot,
        /// The partition.
        partition: PartitionId,
        /// The epoch to release.
        epoch: Epoch,
    },
    /// Dial a node's own address. Answered by [`Coordinator::handle_probed`].
    Probe {
        /// The node.
        node: NodeBoot,
        /// Its address.
        address: String,
    },
    /// Propose to Raft. Answered by [`Coordinator::handle_snapshot_outcome`], for in-sync updates by
    /// [`Coordinator::handle_in_sync_outcome`], and for a write to the configuration by
    /// [`Coordinator::handle_configure_outcome`].
    Propose(Command),
    /// Call [`Coordinator::handle_tick`] at this time, or earlier.
    WakeAt(Moment),
}

#[derive(Clone, Copy, Debug)]
struct LeaderTerm {
    term: Term,
    since: Moment,
    /// True once the first entry of this term has been applied. The replicated state then includes all committed entries.
    is_ready: bool,
}

/// A draft that waits for releases.
#[derive(Debug)]
struct PendingDraft {
    draft: Draft,
    /// Handovers whose former primary has not released the partition yet.
    unreleased: Vec<Handover>,
    /// Time at which the partitions that are released by then move without the others.
    interim_at: Option<Moment>,
    requested_at: Moment,
    deadline: Moment,
}

/// A proposed snapshot, with the grantor's approval if it needed one.
#[derive(Clone, Copy, Debug)]
struct Proposal {
    snapshot: SnapshotId,
    approval: Option<ProposalId>,
}

/// Decision logic of the leader. Other nodes run it too, so that they know all nodes when they are elected.
pub struct Coordinator {
    me: NodeInfo,
    config: Config,
    strategies: Vec<Box<dyn Strategy>>,
    control: ControlState,
    known_nodes: KnownNodes,
    kinds: Option<Arc<KnownKinds>>,
    /// Reason why no snapshot can be made for lack of the numbering, until it is logged.
    kinds_failure: Option<UnknownNumbering>,
    grantor: Grantor,
    leading: Option<LeaderTerm>,
    leader: Option<NodeName>,
    window: Window,
    pending_draft: Option<PendingDraft>,
    /// The proposed snapshot whose outcome is not known yet.
    proposed_snapshot: Option<Proposal>,
    /// The latest time at which a majority is known to have confirmed this leader.
    last_quorum_ack: Option<Moment>,
    /// Time since which a majority confirms this leader again, if it was cut off from it in this term.
    reconnected_at: Option<Moment>,
    creation_requested: bool,
    rebalance_requested: bool,
    follow_up: RebalanceFollowUp,
    failbacks: Failbacks,
    late_releases: LateReleases,
    /// Requested in-sync updates that were not proposed yet: the newest one for each partition.
    in_sync_updates: BTreeMap<PartitionId, InSyncUpdate>,
    /// True while the outcome of proposed in-sync updates is unknown.
    in_sync_updates_proposed: bool,
    /// Nodes that stop, leave or are drained.
    departures: DepartureTracker,
    /// Weights that operators set for running nodes.
    weights: Weights,
    /// Losses of partitions that an operator accepts.
    losses: PendingLosses,
    /// The setting that is being changed.
    setting_change: SettingChange,
    format_switch: FormatSwitch,
    /// Replicas that their node's program cannot read.
    unreadable: UnreadableReplicas,
    /// Nodes whose disk is stalled.
    stalled_disks: BTreeSet<NodeName>,
    full_nodes: BTreeSet<NodeName>,
    /// Order of the snapshot in which no unreadable replica is primary without need.
    checked_for_unreadable: Option<(Version, u64)>,
    /// Replicas that count and lack data, by the reports of their nodes.
    lagging: Option<LaggingReplicas>,
    failed_starts: failed_starts::Reports,
    /// Until then, members with different programs count as a deploy in progress.
    deploy_ends_at: Option<Moment>,
    /// The leaving members whose children have moved. `None`: no member waits for its children.
    without_children: Option<BTreeSet<NodeBoot>>,
    /// Planning for balance pauses until then, after a strategy failed or releases did not arrive.
    planning_paused_until: Moment,
    /// Nothing is proposed until then, after a proposal failed. Without this pause, a Raft node that rejects proposals
    /// immediately would receive them in an endless loop.
    proposals_paused_until: Moment,
    probes: Probes,
    last_error: Option<String>,
    /// Last failure of a strategy, until it is logged.
    strategy_failure: Option<AskError>,
}

impl Coordinator {
    /// Creates a coordinator that knows only its own node. `strategies` are the user's own, in addition to the built-in
    /// ones.
    pub fn new(me: NodeInfo, config: Config, strategies: Vec<Box<dyn Strategy>>) -> Self {
        let mut roster = KnownNodes::default();
        if let Some(seen) = roster.learn(&me) {
            seen.connected = true;
        }
        let grantor = Grantor::new(config.lease);
        Self {
            me,
            config,
            strategies,
            control: ControlState::default(),
            known_nodes: roster,
            kinds: None,
            kinds_failure: None,
            grantor,
            leading: None,
            leader: None,
            window: Window::default(),
            pending_draft: None,
            proposed_snapshot: None,
            last_quorum_ack: None,
            reconnected_at: None,
            creation_requested: false,
            rebalance_requested: false,
            follow_up: RebalanceFollowUp::default(),
            failbacks: Failbacks::default(),
            late_releases: LateReleases::default(),
            in_sync_updates: BTreeMap::new(),
            in_sync_updates_proposed: false,
            departures: DepartureTracker::default(),
            weights: Weights::default(),
            losses: PendingLosses::default(),
            setting_change: SettingChange::default(),
            format_switch: FormatSwitch::default(),
            unreadable: UnreadableReplicas::new(),
            stalled_disks: BTreeSet::new(),
            full_nodes: BTreeSet::new(),
            checked_for_unreadable: None,
            lagging: None,
            failed_starts: failed_starts::Reports::new(),
            deploy_ends_at: None,
            without_children: None,
            planning_paused_until: Moment::ZERO,
            proposals_paused_until: Moment::ZERO,
            probes: Probes::default(),
            last_error: None,
            strategy_failure: None,
        }
    }

    /// A session with a boot of a node opened.
    pub fn handle_peer_up(&mut self, now: Now, info: &NodeInfo) -> Vec<Effect> {
        let older = self.known_nodes.get(info.name()).filter(|seen| seen.info.boot() < info.boot());
        // A newer boot that listens at the former boot's address proves that the former one no longer listens, if both
        // listen there themselves. A node closes its listener last.
        let replaced = older
            .filter(|seen| {
                seen.info.address == info.address
                    && self.refusal_proves_crash(&seen.info)
                    && self.refusal_proves_crash(info)
            })
            .map(|seen| seen.info.id.clone());
        // This boot was taken for dead, but its session proves that it lives.
        if self.known_nodes.get(info.name()).is_some_and(|seen| seen.last_dead_boot == Some(info.boot())) {
            self.mark_alive(&info.id);
        }
        if let Some(seen) = self.known_nodes.learn(info) {
            seen.connected = true;
        }
        if let Some(former) = replaced {
            self.mark_dead(&former);
        }
        self.decide(now)
    }

    /// The session with a boot of a node ended. This alone proves nothing.
    pub fn handle_peer_down(&mut self, now: Now, id: &NodeBoot) -> Vec<Effect> {
        if let Some(seen) = self.known_nodes.current(id) {
            seen.connected = false;
        }
        self.probes.reset(id);
        self.decide(now)
    }

    /// Raft's leadership changed, or the leader's first entry was applied. Pass all replicated state that was applied by
    /// then to [`Self::handle_control`] first.
    pub fn handle_leadership(
        &mut self,
        now: Now,
        leader: Option<NodeName>,
        term: Term,
        is_ready: bool,
    ) -> Vec<Effect> {
        let is_leader = leader.as_ref() == Some(self.me.name());
        self.leader.clone_from(&leader);
        if !is_leader {
            self.grantor.handle_not_leading(leader);
            self.leading = None;
            self.creation_requested = false;
            self.abandon_term();
            return Vec::new();
        }
        if self.leading.is_none_or(|leading| leading.term != term) {
            self.leading = Some(LeaderTerm { term, since: now.moment, is_ready: false });
            self.abandon_term();
            self.follow_up.handle_elected(now.moment, self.config.rebalance == RebalancePolicy::Auto);
            self.late_releases = LateReleases::default();
            self.last_quorum_ack = None;
            self.reconnected_at = None;
            self.probes = Probes::default();
            self.known_nodes.start_term();
            if let Some(snapshot) = &self.control.snapshot {
                self.known_nodes.record_statuses(now.moment, &snapshot.members);
            }
            self.grantor.handle_elected(now.moment, term);
            self.report_known_dead();
        }
        if let Some(leading) = self.leading.as_mut().filter(|leading| is_ready && !leading.is_ready) {
            leading.is_ready = true;
            let newest = self.control.snapshot.as_deref().map_or(SnapshotId::ZERO, SnapshotId::from);
            self.grantor.handle_first_entry_applied(term, newest);
        }
        self.decide(now)
    }

    /// Forgets the work that this node began as leader of an earlier term.
    fn abandon_term(&mut self) {
        self.pending_draft = None;
        self.proposed_snapshot = None;
        self.in_sync_updates.clear();
        self.in_sync_updates_proposed = false;
        self.departures.start_term();
        self.losses.clear();
        self.setting_change.clear();
        self.format_switch.forget_request();
    }

    /// A majority of the voters confirmed this leader at some time after `stamp`.
    pub fn handle_quorum_ack(&mut self, now: Now, term: Term, stamp: Moment) -> Vec<Effect> {
        if let Some(leading) = self.leading.filter(|leading| leading.term == term) {
            let last_ack = self.last_quorum_ack.unwrap_or(leading.since);
            if now.moment.since(last_ack) > self.cut_off_after() {
                self.reconnected_at = Some(now.moment);
            }
            self.last_quorum_ack = self.last_quorum_ack.max(Some(stamp));
        }
        self.grantor.handle_quorum_ack(term, stamp);
        self.decide(now)
    }

    /// Replicated state was applied.
    pub fn handle_control(&mut self, now: Now, control: &ControlState) -> Vec<Effect> {
        let order = |control: &ControlState| control.snapshot.as_ref().map(|snapshot| snapshot.order());
        let known_order = order(&self.control);
        let new_order = order(control);
        let config_version = |control: &ControlState| control.configuration.version();
        if (new_order, config_version(control)) < (known_order, config_version(&self.control)) {
            return Vec::new();
        }
        if new_order > known_order && control.version() == self.control.version() {
            self.follow_up.handle_replicas_in_sync(now.moment);
        }
        if let Some((previous, next)) = self.control.snapshot.clone().zip(control.snapshot.as_ref())
            && previous.version < next.version
        {
            self.follow_failbacks(now.moment);
            self.failbacks.handle_snapshot(now, &previous, next, self.config.failback_pause);
        }
        if let Some(next) = &control.snapshot {
            self.notice_deploy(now.moment, next);
        }
        self.control = control.clone();
        if self.departures.handle_configuration(&control.configuration) {
            self.weights = Weights::of(&control.configuration);
        }
        if self.proposed_snapshot.is_some_and(|it| control.version() >= it.snapshot.version) {
            self.proposed_snapshot = None;
        }
        if let Some(snapshot) = self.control.snapshot.clone() {
            self.creation_requested = false;
            self.known_nodes.record_statuses(now.moment, &snapshot.members);
            self.known_nodes.forget_non_members(&snapshot.members);
            self.grantor.handle_applied(&snapshot);
            self.setting_change.handle_snapshot(&snapshot);
            self.format_switch.handle_snapshot(now.moment, &snapshot);
        }
        self.decide(now)
    }

    /// Raft answered a proposal. `None` means that the outcome is unknown. The same snapshot may then be proposed again,
    /// because it is accepted only after the version that it was made for.
    pub fn handle_snapshot_outcome(&mut self, now: Now, outcome: Option<&Outcome>) -> Vec<Effect> {
        let proposed = self.proposed_snapshot;
        self.losses.handle_outcome(outcome);
        match outcome {
            Some(Outcome::Published { .. }) => {}
            Some(Outcome::Conflict { .. } | Outcome::Invalid(_)) => {
                self.proposed_snapshot = None;
                self.last_error =
                    outcome.map(|outcome| format!("the voters rejected the proposed snapshot: {outcome:?}"));
                if let Some(proposal) = proposed.and_then(|it| it.approval) {
                    self.grantor.handle_proposal_failed(proposal);
                }
                self.proposals_paused_until = now.moment + PROPOSE_RETRY_DELAY;
            }
            Some(
                Outcome::NoCommand
                | Outcome::Founded
                | Outcome::AlreadyFounded { .. }
                | Outcome::InSyncUpdated(_)
                | Outcome::Configured(_)
                | Outcome::ConfigurationInherited,
            )
            | None => {
                self.proposed_snapshot = None;
                self.proposals_paused_until = now.moment + PROPOSE_RETRY_DELAY;
            }
        }
        self.decide(now)
    }

    /// Raft answered proposed in-sync updates, or did not answer in time. The requester then reads the present in-sync
    /// replicas.
    pub fn handle_in_sync_outcome(&mut self, now: Now) -> Vec<Effect> {
        self.in_sync_updates_proposed = false;
        self.decide(now)
    }

    /// Raft answered a write to the configuration. `None` means that the outcome is unknown.
    pub fn handle_configure_outcome(
        &mut self,
        now: Now,
        key: &Key,
        outcome: Option<&Outcome>,
    ) -> Vec<Effect> {
        self.departures.handle_configure_outcome(key, outcome);
        if outcome.is_none() {
            self.proposals_paused_until = now.moment + PROPOSE_RETRY_DELAY;
        }
        self.decide(now)
    }

    /// The proposal was never sent, because it has `len` bytes and the voters accept at most `max`. The next attempt follows
    /// after a pause, because members may have left by then. Also returns the error for the requester.
    pub fn handle_proposal_too_large(&mut self, now: Now, len: usize, max: usize) -> (Vec<Effect>, AskError) {
        let error = AskError::PlanTooLong { len, max };
        if let Some(proposal) = self.proposed_snapshot.take().and_then(|it| it.approval) {
            self.grantor.handle_proposal_failed(proposal);
        }
        self.creation_requested = false;
        self.rebalance_requested = false;
        self.losses.clear();
        self.setting_change.clear();
        self.format_switch.forget_request();
        self.proposals_paused_until = now.moment + PLANNING_PAUSE;
        self.last_error = Some(error.to_string());
        (self.decide(now), error)
    }

    /// A node requests its lease. If it is not a member yet, it thereby asks to become one.
    pub fn handle_lease_request(&mut self, now: Now, request: &lease::Request) -> Vec<Effect> {
        if let Some(seen) = self.known_nodes.current(&request.from) {
            seen.last_lease_request = Some(now.moment);
            seen.applied_snapshot = request.applied_snapshot;
        }
        let snapshot = self.control.snapshot.clone();
        let answered = match snapshot.as_deref().filter(|plan| self.has_left(plan, &request.from)) {
            Some(plan) => self.grantor.handle_last_request(request, plan),
            None => self.grantor.handle_request(now.moment, request, snapshot.as_deref()),
        };
        let mut effects = vec![Effect::SendLeaseReply(answered.reply)];
        effects.extend(self.decide(now));
        effects
    }

    /// Time has passed.
    pub fn handle_tick(&mut self, now: Now) -> Vec<Effect> {
        self.decide(now)
    }

    /// Returns whether the current snapshot is the wanted one, so that nothing is being planned, waited for or committed.
    pub fn is_settled(&self) -> bool {
        let idle = self.is_idle() && !self.is_updating_in_sync();
        let replicas_in_sync = self.control.snapshot.as_ref().is_none_or(|s| self.follow_up.is_settled(s));
        idle && replicas_in_sync && !self.rebalance_requested && !self.window.is_open()
    }

    /// Returns whether no snapshot is being made, and every requested departure was handled as far as possible.
    fn is_idle(&self) -> bool {
        self.pending_draft.is_none() && self.proposed_snapshot.is_none() && self.departures.is_settled()
    }

    /// Returns whether in-sync updates are waiting or were proposed.
    pub fn is_updating_in_sync(&self) -> bool {
        self.in_sync_updates_proposed || !self.in_sync_updates.is_empty()
    }

    /// Reason why the last planning failed, if it did.
    pub fn last_error(&self) -> Option<&str> {
        self.last_error.as_deref()
    }

    /// Returns the last failure of a strategy, once.
    pub fn take_strategy_failure(&mut self) -> Option<AskError> {
        self.strategy_failure.take()
    }

    /// The replicated state, as last applied on this node.
    pub const fn control(&self) -> &ControlState {
        &self.control
    }

    /// The only function that starts planning. Every event handler calls it.
    fn decide(&mut self, now: Now) -> Vec<Effect> {
        let Some(leading) = self.leading.filter(|leading| leading.is_ready) else { return Vec::new() };
        self.follow_failbacks(now.moment);
        self.follow_deploy(now.moment);
        self.retry_late_releases(now.moment);
        let mut effects = self.probe_silent_members(now.moment);
        if let Some(snapshot) =
            self.control.snapshot.clone().filter(|_| now.moment >= self.proposals_paused_until)
        {
            self.stop_expecting_returns(&snapshot);
            self.departures.schedule_removals(now.moment, &self.config, &snapshot, &self.known_nodes);
            let obsolete = self.obsolete_weights();
            effects.extend(self.departures.propose(
                now.moment,
                leading,
                &self.control.configuration,
                obsolete,
            ));
        }
        if self.proposed_snapshot.is_none() && now.moment >= self.proposals_paused_until {
            match self.control.snapshot.clone() {
                None => effects.extend(self.create_partitions(now, leading)),
                // A leader without its majority cannot commit. It must not mark members as lost, because it may be the one
                // that is cut off.
                Some(_) if !self.has_quorum(now.moment) => {}
                Some(snapshot) => {
                    effects.extend(self.propose_loss(now, leading, &snapshot));
                    if self.proposed_snapshot.is_none() {
                        effects.extend(self.draft_next(now, leading, &snapshot));
                    }
                }
            }
        }
        // In-sync updates wait for the outcome of a proposed snapshot, because it may end their epochs.
        if self.proposed_snapshot.is_none()
            && !self.in_sync_updates_proposed
            && !self.in_sync_updates.is_empty()
        {
            self.in_sync_updates_proposed = true;
            let first: Vec<PartitionId> =
                self.in_sync_updates.keys().copied().take(IN_SYNC_UPDATES_MAX).collect();
            let updates =
                first.iter().filter_map(|partition| self.in_sync_updates.remove(partition)).collect();
            effects.push(Effect::Propose(Command::UpdateInSync(updates)));
        }
        effects.extend(self.next_wake(now.moment).map(Effect::WakeAt));
        effects
    }

    /// Returns the keys of weights that are void, because their node was started with another weight since.
    fn obsolete_weights(&self) -> Vec<Key> {
        let is_over = |node: &&NodeName| {
            let seen = self.known_nodes.get(node).filter(|seen| seen.connected);
            seen.is_some_and(|seen| self.weights.is_outdated(&seen.info))
        };
        self.weights.nodes().filter(is_over).map(weights::key).collect()
    }

    /// Makes the first snapshot as soon as one node is present, whatever the configuration requires. Used for a cluster that
    /// continues a former one, which had these partitions already.
    pub fn create_with_one_node(&mut self) {
        self.config.min_nodes = 1;
        self.config.create = CreatePolicy::Auto;
    }

    fn create_partitions(&mut self, now: Now, leading: LeaderTerm) -> Vec<Effect> {
        let Some(founding) = self.control.founding.clone() else { return Vec::new() };
        let wanted = self.config.create == CreatePolicy::Auto || self.creation_requested;
        let present = self.present_members();
        if !wanted || present.len() < self.config.min_nodes || now.moment < self.planning_paused_until {
            return Vec::new();
        }
        let snapshot = match self.first_snapshot(&founding, present, leading.term, now.unix) {
            Ok(snapshot) => snapshot,
            Err(error) => return self.pause_planning(now.moment, &error),
        };
        self.propose(snapshot, None)
    }

    /// The present nodes, as members of a first snapshot. Callers join later, so that they don't count for `min_nodes`.
    fn present_members(&self) -> Vec<Member> {
        let member = |seen: &known_nodes::KnownNode| Member { info: seen.info.clone(), status: Status::Up };
        self.known_nodes.present().filter(|seen| !seen.info.is_caller()).map(member).collect()
    }

    fn pause_planning(&mut self, now: Moment, error: &AskError) -> Vec<Effect> {
        self.last_error = Some(error.to_string());
        self.strategy_failure = Some(error.clone());
        self.planning_paused_until = now + PLANNING_PAUSE;
        Vec::new()
    }

    fn draft_next(&mut self, now: Now, leading: LeaderTerm, snapshot: &Snapshot) -> Vec<Effect> {
        let statuses = self.statuses(now.moment, snapshot);
        if statuses.newly_gone {
            // The partitions of lost members do not wait for releases of others.
            let was_moving = self.pending_draft.take().is_some();
            if was_moving && steering::have_same_servers(&snapshot.members, &statuses.members) {
                // No later change would repeat the moves that a caller has interrupted.
                self.follow_up.repeat(now.moment, false);
            }
            return self.repair_primaries(now, leading, snapshot, statuses.members);
        }
        if self.pending_draft.is_some() {
            return self.advance_draft(now, leading, snapshot);
        }
        let effects = self.draft_change(now, leading, snapshot);
        if !effects.is_empty() || self.pending_draft.is_some() {
            return effects;
        }
        let effects = self.replace_unreadable_primaries(now, leading, snapshot);
        if !effects.is_empty() || self.pending_draft.is_some() {
            return effects;
        }
        let switches = self.next_stage(now.moment, snapshot, &snapshot.members) != snapshot.switch_stage();
        // A primary that released a partition for an abandoned draft serves it again under a new epoch.
        if self.released_partitions(snapshot).is_empty() && !self.lacks_kinds(snapshot) && !switches {
            return Vec::new();
        }
        self.repair_primaries(now, leading, snapshot, snapshot.members.clone())
    }

    fn has_quorum(&self, now: Moment) -> bool {
        self.last_quorum_ack.is_some_and(|ack| now < ack + self.config.lease.length)
    }

    /// A leader that no majority confirms for this long may be cut off. Members renew their leases more often.
    fn cut_off_after(&self) -> Duration {
        self.config.lease.length / 2
    }

    fn released_partitions(&self, snapshot: &Snapshot) -> BTreeSet<PartitionId> {
        let releases: BTreeSet<(&NodeBoot, Release)> = self.grantor.unanswered_releases().collect();
        (snapshot.partitions())
            .filter(|(partition, assignment)| {
                let primary = snapshot.primary(assignment).map(Member::id);
                let epoch = assignment.epoch;
                primary.is_some_and(|id| releases.contains(&(id, Release { partition: *partition, epoch })))
                    && !self.losses.contains(*partition, epoch)
            })
            .map(|(partition, _)| partition)
            .collect()
    }

    fn next_wake(&self, now: Moment) -> Option<Moment> {
        let members = self.control.snapshot.as_ref().map_or(&[][..], |snapshot| &snapshot.members);
        let lease_ends = members.iter().filter(|m| m.status.may_serve());
        let lease_ends = lease_ends.filter_map(|member| self.grantor.lease_end(member.id()));
        let expiries = members.iter().filter_map(|member| self.expiry(member));
        let silent =
            self.control.snapshot.as_deref().into_iter().flat_map(|snapshot| self.silent_members(snapshot));
        let probes = silent.filter_map(|member| self.probes.due_at(member.id()));
        let draft_deadline = self.pending_draft.as_ref().map(|planned| planned.deadline);
        let pauses = [self.proposals_paused_until, self.planning_paused_until];
        (lease_ends
            .chain(expiries)
            .chain(probes)
            .chain(draft_deadline)
            .chain(self.pending_draft.as_ref().and_then(|pending| pending.interim_at))
            .chain(self.losses.deadlines())
            .chain(self.departures.due_at())
            .chain(self.follow_up.due_at())
            .chain(self.failbacks.due_at())
            .chain(self.late_releases.due_at())
            .chain(self.deploy_ends_at)
            .chain(pauses)
            .chain(self.window.closes_at(&self.config.window)))
        .filter(|at| *at > now)
        .min()
    }
}
