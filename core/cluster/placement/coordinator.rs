//! Decides when the leader makes a new snapshot, and which partitions must be released before that snapshot is
//! committed. Only the Raft leader acts on these decisions.
//!
//! ```text
//!  event ─▶ a member is lost ─▶ promote in-sync replicas immediately ───────────────┐
//!  event ─▶ members join or leave (a window combines a burst) ─▶ strategy ─┐        ├─▶ commit
//!                                                                          ▼        │
//!                ask the present primaries to release the partitions that move ─────┘
//! ```
//!
//! A partition must never have two primaries. So it gets a new epoch only after the previous primary has released it,
//! that primary's lease has certainly expired, or its process is proven dead. A snapshot that replaces lost primaries
//! waits for no release. A snapshot for joins, departures and balance waits for releases, and leaves a partition in
//! place until its release arrives.
//!
//! [`Coordinator`] passes events (in this file), `requests` and `reports` to its components. Then `drafting` consults
//! the components in order. No component refers back to the coordinator.
//!
//! | Question | Parts |
//! |---|---|
//! | May this node decide? | `Leadership` |
//! | Which nodes are members? | `KnownNodes`, `Probes`, `Silence`, `Window` and `DepartureTracker`, combined in `members` |
//! | Where do replicas go, and which one leads? | `Strategies`, `further_replicas`, `Primaries`, `RebalanceFollowUp` |
//! | May a partition move yet? | `FirstMove`, `Grantor`, `PendingDraft`, `LateReleases` |
//! | What else changes with a snapshot? | `PendingLosses`, `SettingChange`, `LeaseChange`, `VersionRaise`, `KindRecords` |
//! | What is being committed? | `Proposals` |

mod ask_error;
mod changes;
mod config;
mod drafting;
mod failovers;
#[cfg(feature = "self-checks")]
mod invariants;
mod leadership;
pub(crate) mod members;
mod moves;
mod primaries;
mod proposals;
mod replicas;
mod reports;
mod requests;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

pub use self::ask_error::AskError;
use self::changes::kinds::KindRecords;
use self::changes::lease_change::LeaseChange;
pub use self::changes::losses::LossOutcome;
use self::changes::losses::PendingLosses;
use self::changes::setting_change::SettingChange;
use self::changes::version_raise::VersionRaise;
pub use self::config::{Config, CrashDetection, CreatePolicy, RebalancePolicy, UpgradePolicy};
use self::leadership::Leadership;
use self::members::departure_tracker::DepartureTracker;
pub use self::members::known_nodes::{Departure, WindowConfig};
use self::members::known_nodes::{KnownNodes, Window};
use self::members::probing::Probes;
use self::moves::first_move::FirstMove;
use self::moves::follow_up::RebalanceFollowUp;
use self::moves::late_releases::LateReleases;
use self::moves::pending_draft::PendingDraft;
pub use self::moves::pending_draft::Urgency;
use self::primaries::Primaries;
pub use self::primaries::lagging::LaggingReplicas;
pub use self::primaries::unreadable::UnreadableReplicas;
use self::proposals::Proposals;
pub(crate) use self::replicas::further_replicas::takers;
pub use self::replicas::replica_placement::layout_of;
use self::replicas::strategies::Strategies;
pub use self::replicas::strategies::{Move, Preview, certify_change};
use crate::assignment::Strategy;
use crate::cluster::configuration::Key;
use crate::cluster::consensus::control::{Command, CommandOutcome, ControlState};
use crate::cluster::consensus::lease::{self, Grantor, Release, SnapshotId};
use crate::cluster::consensus::voters::VOTERS_MAX;
use crate::cluster::deploys::kinds::{KnownKinds, UnknownKindIds};
use crate::cluster::health::PausedFailback;
use crate::cluster::membership::member::NodeInfo;
use crate::cluster::placement::pins::Pins;
use crate::cluster::placement::snapshot::Snapshot;
use crate::cluster::placement::weights::Weights;
use crate::ids::{Boot, Epoch, NodeBoot, NodeName, PartitionId, Term};
use crate::mark;
use crate::time::{MonotonicTime, UnixMillis};

/// Pause in planning after releases did not arrive, a strategy failed, or a snapshot was too large.
const PLANNING_PAUSE: Duration = Duration::from_secs(5);

/// The current time, on the monotonic clock for decisions and on the wall clock for display.
#[derive(Clone, Copy, Debug)]
pub struct Now {
    /// Monotonic time, on which decisions are based.
    pub moment: MonotonicTime,
    /// Wall clock time, which the snapshot contains for people to read.
    pub unix: UnixMillis,
}

/// An action for the leader's actor to perform.
#[derive(Clone, Debug, PartialEq)]
pub enum Action {
    /// Respond to a lease request.
    SendLeaseReply(lease::Reply),
    /// Ask a primary to release partitions. The primary reports the releases in its next lease requests.
    RequestRelease {
        /// The primary.
        to: NodeBoot,
        /// The partitions and epochs to release.
        partitions: Vec<Release>,
        /// Whether the primary may postpone the release while a partition has work.
        urgency: Urgency,
    },
    /// Ask a primary to release a partition that is lost. Pass the response to [`Coordinator::handle_lost_release`].
    RequestLostRelease {
        /// The node that should serve the partition.
        to: NodeBoot,
        /// The partition.
        partition: PartitionId,
        /// The epoch to release.
        epoch: Epoch,
    },
    /// Try to connect to a node's own address, to find out whether the node has crashed. Pass the result to
    /// [`Coordinator::handle_probed`].
    Probe {
        /// The node.
        node: NodeBoot,
        /// Its address.
        address: String,
    },
    /// Propose a command to Raft. Pass the result to [`Coordinator::handle_snapshot_outcome`] for a snapshot, to
    /// [`Coordinator::handle_in_sync_outcome`] for in-sync updates, and to [`Coordinator::handle_configure_outcome`]
    /// for a write to the configuration.
    Propose(Command),
    /// Call [`Coordinator::handle_tick`] at this time, or earlier.
    WakeAt(MonotonicTime),
}

/// Decision logic of the leader. Other nodes run it too, so that they know all nodes when they are elected.
pub struct Coordinator {
    me: NodeInfo,
    config: Config,
    control: ControlState,
    leadership: Leadership,
    grantor: Grantor,
    known_nodes: KnownNodes,
    probes: Probes,
    window: Window,
    /// Nodes that stop, leave or are drained.
    departures: DepartureTracker,
    /// Weights that operators set for running nodes.
    weights: Weights,
    /// The voters, as far as this leader knows them. The replicas of the name directories are placed on the voters.
    voters: BTreeSet<NodeName>,
    strategies: Strategies,
    primaries: Primaries,
    follow_up: RebalanceFollowUp,
    first_move: FirstMove,
    pending_draft: Option<PendingDraft>,
    late_releases: LateReleases,
    proposals: Proposals,
    /// Losses of partitions that an operator accepts.
    losses: PendingLosses,
    setting_change: SettingChange,
    lease_change: LeaseChange,
    version_raise: VersionRaise,
    kinds: KindRecords,
    creation_requested: bool,
    rebalance_requested: bool,
    /// Planning for balance pauses until then, after a strategy failed or releases did not arrive.
    planning_paused_until: MonotonicTime,
    /// Last failure of a strategy, until it is logged.
    strategy_failure: Option<AskError>,
    /// Why the cluster's table of kind ids is unknown, which prevents any snapshot. Kept until it is logged.
    kinds_failure: Option<UnknownKindIds>,
}

impl Coordinator {
    /// Creates a coordinator that knows only its own node. `strategies` are the user's own, in addition to the built-in
    /// ones.
    pub fn new(me: NodeInfo, config: Config, strategies: Vec<Box<dyn Strategy>>) -> Self {
        let mut known_nodes = KnownNodes::default();
        known_nodes.handle_connected(&me);
        let grantor = Grantor::new(config.lease);
        let lease_change = LeaseChange::new(config.lease);

        Self {
            me,
            config,
            control: ControlState::default(),
            leadership: Leadership::default(),
            grantor,
            known_nodes,
            probes: Probes::default(),
            window: Window::default(),
            departures: DepartureTracker::default(),
            weights: Weights::default(),
            voters: BTreeSet::new(),
            strategies: Strategies::new(strategies),
            primaries: Primaries::default(),
            follow_up: RebalanceFollowUp::default(),
            first_move: FirstMove::default(),
            pending_draft: None,
            late_releases: LateReleases::default(),
            proposals: Proposals::new(),
            losses: PendingLosses::default(),
            setting_change: SettingChange::default(),
            lease_change,
            version_raise: VersionRaise::default(),
            kinds: KindRecords::default(),
            creation_requested: false,
            rebalance_requested: false,
            planning_paused_until: MonotonicTime::ZERO,
            strategy_failure: None,
            kinds_failure: None,
        }
    }

    /// Makes the first snapshot as soon as one node is present, whatever the configuration requires. Used for a cluster
    /// that continues a previous cluster, in which these partitions already existed.
    pub fn create_with_one_node(&mut self) {
        self.config.min_nodes = 1;
        self.config.create = CreatePolicy::Auto;
    }

    /// Sets what this node knows about kinds. Without this call, snapshots record no table of kind ids.
    pub fn set_known_kinds(&mut self, kinds: Arc<KnownKinds>) {
        self.kinds = KindRecords::new(kinds);
    }

    /// Sets the lease setting that this node announces to its peers. It applies where no snapshot records a setting:
    /// in the data of an older version, and on a new side of a split cluster.
    pub fn set_known_lease(&mut self, known: lease::Setting) {
        self.lease_change.set_previous(known);
        if let Some(snapshot) = &self.control.snapshot {
            self.grantor.adopt(known.under(snapshot));
        }
    }

    /// Sets the nodes that vote. The set is empty while a new leader doesn't know them.
    pub fn set_voters(&mut self, now: MonotonicTime, voters: BTreeSet<NodeName>) {
        let members = self.control.snapshot.as_ref().map_or(0, |snapshot| snapshot.members.len());
        if members > VOTERS_MAX && voters != self.voters {
            self.follow_up.repeat(now, self.config.rebalance == RebalancePolicy::Auto);
        }
        self.voters = voters;
    }

    /// A session with a boot of a node opened.
    pub fn handle_peer_up(&mut self, now: Now, info: &NodeInfo) -> Vec<Action> {
        let older = self.known_nodes.get(info.name()).filter(|seen| seen.info.boot() < info.boot());
        // A newer boot that listens at the previous boot's address proves that the previous boot no longer listens,
        // provided that both listen there directly. A node closes its listener last.
        let replaced = older
            .filter(|seen| {
                seen.info.address == info.address
                    && self.config.refusal_proves_crash(&seen.info)
                    && self.config.refusal_proves_crash(info)
            })
            .map(|seen| seen.info.id.clone());
        // This boot was marked as dead, but its session proves that it is alive. It was a tunnel or a firewall that
        // rejected the probe.
        if self.known_nodes.get(info.name()).is_some_and(|seen| seen.last_dead_boot == Some(info.boot())) {
            mark!("coordinator: a boot that was taken for dead connects");
            self.known_nodes.mark_alive(&info.id);
            self.grantor.handle_alive(&info.id);
        }
        self.known_nodes.handle_connected(info);
        if let Some(previous) = replaced {
            mark!("coordinator: a newer boot at the same address proves a death");
            self.mark_dead(&previous);
        }
        self.decide(now)
    }

    /// The session with a boot of a node was closed. This alone doesn't prove a crash, but the node gets no grace
    /// period.
    pub fn handle_peer_down(&mut self, now: Now, id: &NodeBoot) -> Vec<Action> {
        self.known_nodes.handle_disconnected(id, Some(now.moment));
        self.probes.reset(id);
        self.decide(now)
    }

    /// This node closed the session with a boot of a node, because nothing arrived.
    pub fn handle_peer_silent(&mut self, now: Now, id: &NodeBoot) -> Vec<Action> {
        self.known_nodes.handle_disconnected(id, None);
        self.probes.reset(id);
        self.decide(now)
    }

    /// A boot of a node responds on its data lane, but its control lane delivers nothing. The node is alive, but can't
    /// request a lease.
    pub fn handle_peer_stalled(&mut self, now: Now, id: &NodeBoot) {
        self.known_nodes.handle_stalled(now.moment, id);
    }

    /// A probe of a node's own address has finished. `refused` is true if the connection attempt was actively rejected.
    pub fn handle_probed(&mut self, now: Now, id: &NodeBoot, rejected: bool) -> Vec<Action> {
        let seen = self.known_nodes.get_boot(id);
        let proven = seen.is_some_and(|s| !s.connected && self.config.refusal_proves_crash(&s.info));
        if rejected && proven {
            self.mark_dead(id);
        }
        self.decide(now)
    }

    /// An earlier boot of this node has certainly exited, so its lease needn't expire.
    pub fn handle_own_boot_exited(&mut self, boot: Boot) {
        self.mark_dead(&NodeBoot { node: self.me.name().clone(), boot });
    }

    fn mark_dead(&mut self, id: &NodeBoot) {
        self.known_nodes.mark_dead(id);
        self.grantor.handle_crash_proof(id.clone());
    }

    /// Raft's leadership changed, or the leader's first entry was applied. Pass all replicated state that was applied by
    /// then to [`Self::handle_control`] first.
    pub fn handle_leadership(
        &mut self,
        now: Now,
        leader: Option<NodeName>,
        term: Term,
        is_ready: bool,
    ) -> Vec<Action> {
        if leader.as_ref() != Some(self.me.name()) {
            self.leadership.follow(leader.clone());
            self.grantor.handle_not_leading(leader);
            self.creation_requested = false;
            self.abandon_term();
            return Vec::new();
        }

        if self.leadership.lead(now.moment, term) {
            self.abandon_term();
            self.follow_up.handle_elected(now.moment, self.config.rebalance == RebalancePolicy::Auto);
            self.late_releases = LateReleases::default();
            self.probes = Probes::default();
            self.known_nodes.start_term();
            let members = self.control.snapshot.as_ref().map_or(&[][..], |snapshot| &snapshot.members);
            self.known_nodes.record_statuses(now.moment, members);
            self.grantor.handle_elected(now.moment, term);
            self.lease_change.handle_elected(now.moment);
            // Deaths that were proven earlier count in the new term too.
            for member in members.iter().filter(|member| self.known_nodes.is_dead(member.id())) {
                self.grantor.handle_crash_proof(member.id().clone());
            }
        }

        if is_ready && self.leadership.become_ready() {
            let newest = self.control.snapshot.as_deref().map_or(SnapshotId::ZERO, SnapshotId::from);
            self.grantor.handle_first_entry_applied(term, newest);
        }

        self.decide(now)
    }

    /// This node has won `term`, and none of its electors had contact with an earlier leader after `contact`. Call this
    /// before [`Self::handle_leadership`].
    pub fn handle_last_contact(&mut self, now: Now, term: Term, contact: MonotonicTime) {
        self.grantor.handle_elected(now.moment, term);
        self.grantor.handle_last_contact(term, contact);
    }

    /// Forgets the work that this node began as leader of an earlier term.
    fn abandon_term(&mut self) {
        self.first_move = FirstMove::default();
        self.pending_draft = None;
        self.proposals.start_term();
        self.departures.start_term();
        self.losses.clear();
        self.setting_change.clear();
        self.lease_change.forget_request();
        self.version_raise.forget_request();
    }

    /// A majority of the voters confirmed this leader at some time after `stamp`.
    pub fn handle_quorum_ack(&mut self, now: Now, term: Term, stamp: MonotonicTime) -> Vec<Action> {
        self.leadership.handle_quorum_ack(now.moment, term, stamp, self.grantor.setting().bound);
        self.grantor.handle_quorum_ack(term, stamp);
        self.decide(now)
    }

    /// Replicated state was applied.
    pub fn handle_control(&mut self, now: Now, control: &ControlState) -> Vec<Action> {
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
        if let Some(next) = &control.snapshot {
            let previous = self.control.snapshot.as_deref();
            if let Some(previous) = previous {
                self.strategies.handle_snapshot(previous, next);
            }
            self.primaries.handle_snapshot(now, previous, next, &self.config, &mut self.follow_up);
        }

        self.control = control.clone();
        if self.departures.handle_configuration(&control.configuration) {
            self.weights = Weights::of(&control.configuration);
        }
        self.proposals.handle_applied(control.version());
        if let Some(snapshot) = self.control.snapshot.clone() {
            self.creation_requested = false;
            self.known_nodes.record_statuses(now.moment, &snapshot.members);
            self.known_nodes.forget_non_members(&snapshot.members);
            if self.primaries.handle_pins(Pins::of(&control.configuration, &snapshot.members)) {
                self.follow_up.repeat(now.moment, self.config.rebalance == RebalancePolicy::Auto);
            }
            self.grantor.handle_applied(&snapshot);
            self.lease_change.handle_snapshot(now.moment, &snapshot, self.grantor.setting());
            self.setting_change.handle_snapshot(&snapshot);
            self.version_raise.handle_snapshot(&snapshot);
        }

        self.decide(now)
    }

    /// Raft responded to a proposed snapshot. `None` means that the outcome is unknown. It is then safe to propose the
    /// same snapshot again, because a snapshot is accepted only on top of the version that it was made for.
    pub fn handle_snapshot_outcome(&mut self, now: Now, outcome: Option<&CommandOutcome>) -> Vec<Action> {
        self.losses.handle_outcome(outcome);
        self.proposals.handle_snapshot_outcome(now.moment, outcome, &mut self.grantor);
        self.decide(now)
    }

    /// Raft responded to proposed in-sync updates, or timed out. The requester then reads the current in-sync replicas.
    pub fn handle_in_sync_outcome(&mut self, now: Now) -> Vec<Action> {
        self.proposals.handle_in_sync_outcome();
        self.decide(now)
    }

    /// Raft responded to a write to the configuration. `None` means that the outcome is unknown.
    pub fn handle_configure_outcome(
        &mut self,
        now: Now,
        key: &Key,
        outcome: Option<&CommandOutcome>,
    ) -> Vec<Action> {
        self.departures.handle_configure_outcome(key, outcome);
        if outcome.is_none() {
            self.proposals.retry_later(now.moment);
        }
        self.decide(now)
    }

    /// The proposal was never sent, because it has `len` bytes and the voters accept at most `max`. The next attempt follows
    /// after a pause, because members may have left by then. Also returns the error for the requester.
    pub fn handle_proposal_too_large(&mut self, now: Now, len: usize, max: usize) -> (Vec<Action>, AskError) {
        let error = AskError::PlanTooLong { len, max };
        self.proposals.withdraw(&mut self.grantor);
        self.creation_requested = false;
        self.rebalance_requested = false;
        self.losses.clear();
        self.setting_change.clear();
        self.lease_change.forget_request();
        self.version_raise.forget_request();
        self.proposals.pause_until(now.moment + PLANNING_PAUSE);
        self.proposals.record_error(error.to_string());
        (self.decide(now), error)
    }

    /// A node requests its lease. For a node that is not a member yet, this is also its request to join.
    pub fn handle_lease_request(&mut self, now: Now, request: &lease::Request) -> Vec<Action> {
        self.known_nodes.handle_lease_request(now.moment, request);
        let snapshot = self.control.snapshot.clone();
        let answered = match snapshot.as_deref().filter(|plan| self.has_left(plan, &request.from)) {
            Some(plan) => self.grantor.handle_last_request(request, plan),
            None => self.grantor.handle_request(now.moment, request, snapshot.as_deref()),
        };
        let mut actions = vec![Action::SendLeaseReply(answered.reply)];
        actions.extend(self.decide(now));
        actions
    }

    /// A node needs a lease of this length. The node's next lease request follows this call, so nothing is decided
    /// here.
    pub fn handle_lease_need(&mut self, from: &NodeBoot, need: Duration) {
        self.lease_change.handle_need(self.control.snapshot.as_deref(), from, need);
    }

    /// Returns whether this node leads, and `boot` is a leaving member that has handed everything over. Such a member
    /// gets no further lease, and is removed only once its last lease has expired.
    fn has_left(&self, snapshot: &Snapshot, boot: &NodeBoot) -> bool {
        let member = snapshot.member(boot.node.as_str()).filter(|member| member.id() == boot);
        self.leadership.ready_term().is_some()
            && member.is_some_and(|member| self.departures.has_handed_over(snapshot, member))
    }

    /// Time has passed.
    pub fn handle_tick(&mut self, now: Now) -> Vec<Action> {
        self.decide(now)
    }

    /// Returns whether the current snapshot is the desired state, so that nothing is being planned, waited for or
    /// committed.
    pub fn is_settled(&self) -> bool {
        let snapshot = self.control.snapshot.as_deref();
        let is_moving = self.late_releases.awaits_second_attempt()
            || snapshot.is_some_and(|it| self.first_move.is_progressing(it, &self.late_releases));
        self.are_needed_moves_done() && (!is_moving || self.primaries.is_any_worker_down())
    }

    /// As [`Self::is_settled`], but optional moves may still follow.
    fn are_needed_moves_done(&self) -> bool {
        let idle = self.is_idle() && !self.is_updating_in_sync();
        let replicas_in_sync = self.control.snapshot.as_ref().is_none_or(|s| self.follow_up.is_settled(s));
        idle && replicas_in_sync && !self.rebalance_requested && !self.window.is_open()
    }

    /// Returns whether no snapshot is being made, and every requested departure was handled as far as possible.
    fn is_idle(&self) -> bool {
        self.pending_draft.is_none() && !self.proposals.awaits_snapshot() && self.departures.is_settled()
    }

    /// Returns whether in-sync updates are waiting or were proposed.
    pub fn is_updating_in_sync(&self) -> bool {
        self.proposals.is_updating_in_sync()
    }

    /// Returns the members that this leader keeps from becoming primaries. Empty on other nodes.
    pub fn paused_failbacks(&self, now: MonotonicTime) -> Vec<PausedFailback> {
        let is_deciding = self.leadership.is_leader() && self.config.rebalance == RebalancePolicy::Auto;
        if is_deciding && let Some(snapshot) = &self.control.snapshot {
            self.primaries.failbacks().describe_pauses(now, snapshot)
        } else {
            Vec::new()
        }
    }

    /// Reason why the last planning failed, if it did.
    pub fn last_error(&self) -> Option<&str> {
        self.proposals.last_error()
    }

    /// Returns the last failure of a strategy, once.
    pub fn take_strategy_failure(&mut self) -> Option<AskError> {
        self.strategy_failure.take()
    }

    /// Takes the reason why the cluster's table of kind ids is unknown.
    pub const fn take_kinds_failure(&mut self) -> Option<UnknownKindIds> {
        self.kinds_failure.take()
    }

    /// The replicated state, as last applied on this node.
    pub const fn control(&self) -> &ControlState {
        &self.control
    }
}
