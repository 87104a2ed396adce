//! State that the actor, its tasks and the handle share, and the messages to the actor.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use arc_swap::ArcSwapOption;
use openraft::{CommittedLeaderId, ServerState};
use parking_lot::Mutex;
use ractor::ActorRef;
use tokio::sync::{Notify, Semaphore, broadcast, oneshot};
use tumen_core::cluster::consensus::election::Electorate;
use tumen_core::cluster::consensus::lease::Contacts;
use tumen_core::cluster::placement::snapshot::Snapshot;
use tumen_core::ids::{NodeName, StoreId, Term};
use tumen_core::sorting::CollectOrdered;
use tumen_core::time::MonotonicTime;

use super::raft_network::VoterConnections;
use super::raft_store::Proposals;
use super::rpc::{RaftPort, RpcChannel};
use super::settings::Settings;
use super::status::{Ack, AppliedState, Leadership, Metrics};
use super::stored_vote::StoredVote;
use super::types::{LogId, Raft, RaftMetrics, StoredMembership, Vote, voters_of};
use crate::clock::{self, Clock};
use crate::store::Store;
use crate::watch;

/// The most requests of other nodes that are served at a time.
const SERVING_MAX: usize = 64;
/// The most commands of this node that wait for a commit.
const COMMITTING_MAX: usize = 64;

/// The most snapshots that wait for a subscriber to each of them.
const SNAPSHOTS_MAX: usize = 64;

/// Message to the actor. Other components use the functions of [`Handle`](super::Handle).
#[derive(Debug)]
pub enum ConsensusMsg {
    /// Start openraft, and notify `done` when it runs.
    Start {
        /// Channel for the notification.
        done: Option<oneshot::Sender<()>>,
    },
    /// Stop openraft, and notify `done` when it has stopped.
    Retire {
        /// Channel for the notification.
        done: oneshot::Sender<()>,
    },
    /// The voters, this node's vote, or its leadership have changed.
    RaftStateChanged {
        /// The voters that decide an election.
        electorate: Electorate,
        /// True if this node leads.
        leading: bool,
        /// This node's vote.
        vote: Vote,
        /// The voters and learners, with the node of each.
        membership: Arc<StoredMembership>,
    },
    /// Another voter wants to know whether this voter would vote for it.
    PreVote {
        /// The other voter.
        from: NodeName,
        /// Last log entry of the other voter.
        last_log: Option<LogId>,
        /// Channel for the response.
        reply: oneshot::Sender<bool>,
    },
    /// Another voter would vote for this one.
    PreVoteGranted {
        /// The round of pre-votes to which the response belongs.
        round: u64,
        /// The other voter.
        voter: StoreId,
    },
    /// Another voter stands for election.
    RivalStands,
    /// The leader requests this voter to lead next.
    TakeLeadership,
    /// There is proof that a node's process has exited.
    LeaderCrashed {
        /// The node.
        node: NodeName,
    },
    /// Another voter has entries that this voter is missing.
    LogBehind,
    /// A timer has fired.
    Tick,
    /// openraft has failed.
    Failed {
        /// The reason.
        reason: String,
    },
}

impl ractor::Message for ConsensusMsg {}

pub(super) struct ConsensusParts {
    pub(super) settings: Settings,
    pub(super) store: Store,
    pub(super) clock: Clock,
    pub(super) connections: VoterConnections,
    pub(super) proposals: Arc<Proposals>,
    pub(super) stored_vote: Arc<StoredVote>,
    /// `None`: openraft does not run on this node.
    pub(super) raft: ArcSwapOption<Raft>,
    pub(super) actor: ArcSwapOption<ActorRef<ConsensusMsg>>,
    pub(super) published: Published,
    pub(super) ack_wanted: Notify,
    pub(super) serving_permits: Arc<Semaphore>,
    pub(super) commit_permits: Semaphore,
    /// Held during a change of voters.
    pub(super) voter_change_lock: tokio::sync::Mutex<()>,
    last_leader: LastLeader,
    successor: Mutex<Option<NodeName>>,
    next_proposal_id: AtomicU64,
}

/// The values that other components subscribe to.
pub(super) struct Published {
    pub(super) applied: watch::Sender<AppliedState>,
    pub(super) snapshots: broadcast::Sender<Arc<Snapshot>>,
    pub(super) leadership: watch::Sender<Leadership>,
    pub(super) acks: watch::Sender<Option<Ack>>,
    pub(super) metrics: watch::Sender<Metrics>,
}

/// The last known leader, even if openraft knows none at present.
#[derive(Default)]
struct LastLeader {
    node: ArcSwapOption<NodeName>,
    /// Time of the last accepted message from a leader, in nanoseconds.
    message_at: AtomicU64,
}

impl ConsensusParts {
    pub(super) fn new(settings: Settings, store: Store, port: Arc<dyn RaftPort>, clock: Clock) -> Self {
        Self {
            settings,
            store: store.clone(),
            clock,
            connections: VoterConnections {
                store,
                exchange: Arc::new(RpcChannel::new(port)),
                log_behind: Arc::default(),
                contacts: Arc::new(Mutex::new(Contacts::new(clock.now()))),
                clock,
            },
            proposals: Arc::default(),
            stored_vote: Arc::default(),
            raft: ArcSwapOption::empty(),
            actor: ArcSwapOption::empty(),
            published: Published {
                applied: watch::Sender::default(),
                snapshots: broadcast::Sender::new(SNAPSHOTS_MAX),
                leadership: watch::Sender::default(),
                acks: watch::Sender::default(),
                metrics: watch::Sender::default(),
            },
            ack_wanted: Notify::new(),
            serving_permits: Arc::new(Semaphore::new(SERVING_MAX)),
            commit_permits: Semaphore::new(COMMITTING_MAX),
            voter_change_lock: tokio::sync::Mutex::default(),
            last_leader: LastLeader::default(),
            successor: Mutex::default(),
            next_proposal_id: AtomicU64::new(clock::random_u64()),
        }
    }

    /// Sends a message to the actor. Without an actor, openraft does not run either.
    pub(super) fn cast(&self, message: ConsensusMsg) {
        if let Some(actor) = self.actor.load_full()
            && let Err(error) = actor.cast(message)
        {
            tracing::debug!(%error, "Raft node is stopping, message dropped");
        }
    }

    /// Returns openraft on this node, and starts it if necessary. `None`: it cannot be started.
    pub(super) async fn start(&self) -> Option<Arc<Raft>> {
        if let Some(raft) = self.raft.load_full() {
            return Some(raft);
        }
        let (done, started) = oneshot::channel();
        self.cast(ConsensusMsg::Start { done: Some(done) });
        started.await.ok()?;
        self.raft.load_full()
    }

    pub(super) fn next_proposal_id(&self) -> u64 {
        self.next_proposal_id.fetch_add(1, Ordering::Relaxed)
    }

    pub(super) fn record_leader_message(&self) {
        self.last_leader.message_at.fetch_max(self.clock.now().as_nanos(), Ordering::Relaxed);
    }

    pub(super) fn last_leader_message(&self) -> MonotonicTime {
        MonotonicTime::from_nanos(self.last_leader.message_at.load(Ordering::Relaxed))
    }

    /// Returns true if this node was the last known leader.
    pub(super) fn was_last_leader(&self, node: &NodeName) -> bool {
        self.last_leader.node.load().as_deref() == Some(node)
    }

    /// Returns true if a majority acknowledged this leader as recently as in normal operation.
    pub(super) fn is_ack_recent(&self) -> bool {
        let recent = self.settings.ack_every * 2 + self.settings.heartbeat;
        self.published.acks.borrow().is_some_and(|ack| self.clock.now().since(ack.at) < recent)
    }

    /// Returns how long a majority of the voters has recently taken to respond, if this node has sent them requests.
    pub(super) fn majority_round_trip(&self) -> Option<Duration> {
        let metrics = self.published.metrics.borrow();
        self.connections.exchange.round_trips().of_majority(metrics.voters.values())
    }

    /// Returns the node that leadership is being transferred to.
    pub(super) fn successor(&self) -> Option<NodeName> {
        self.successor.lock().clone()
    }

    /// Stops the heartbeats until the guard is dropped.
    pub(super) fn begin_transfer<'a>(&'a self, raft: &Arc<Raft>, node: &NodeName) -> TransferGuard<'a> {
        self.set_successor(Some(node.clone()));
        raft.runtime_config().heartbeat(false);
        TransferGuard { shared: self, raft: Arc::clone(raft) }
    }

    fn set_successor(&self, successor: Option<NodeName>) {
        let is_transferring = successor.is_some();
        *self.successor.lock() = successor;
        self.published.leadership.send_if_modified(|shown| {
            let is_transferring = is_transferring && shown.is_leader;
            std::mem::replace(&mut shown.is_transferring, is_transferring) != is_transferring
        });
    }

    /// Publishes the leadership, which also depends on a transfer, and openraft's metrics if they have changed.
    pub(super) fn publish(&self, metrics: &RaftMetrics, have_changed: bool) {
        let membership = metrics.membership_config.membership();
        let leader_node = metrics.current_leader.and_then(|store_id| membership.get_node(&store_id));
        // A leader without a voting right only completes the change of voters that removed it.
        let is_leader = metrics.state == ServerState::Leader
            && metrics.current_leader == Some(metrics.id)
            && leader_node.is_some();
        let term = Term(metrics.current_term);
        let own_leader_id = CommittedLeaderId::new(metrics.current_term, metrics.id);
        let leadership = Leadership {
            leader: leader_node.and_then(|leader_node| leader_node.node.clone()),
            term,
            is_leader,
            first_entry_applied: is_leader
                && metrics.last_applied.is_some_and(|last| last.leader_id == own_leader_id),
            is_transferring: is_leader && self.successor().is_some(),
        };

        if !is_leader {
            self.forget_acks();
        }
        if have_changed && let Some(leader) = &leadership.leader {
            self.last_leader.node.store(Some(Arc::new(leader.clone())));
        }

        if have_changed {
            self.publish_numbers(metrics, &leadership);
        }
        self.published.leadership.send_if_modified(|shown| {
            let changed = *shown != leadership;
            *shown = leadership;
            changed
        });
    }

    fn publish_numbers(&self, metrics: &RaftMetrics, leadership: &Leadership) {
        let membership = metrics.membership_config.membership();
        self.published.metrics.send_modify(|shown| {
            let before = self.published.leadership.borrow();
            let has_new_leader = leadership.leader.is_some()
                && (&before.leader, before.term) != (&leadership.leader, leadership.term);

            shown.running = true;
            shown.elections += u64::from(has_new_leader);
            shown.term = leadership.term;
            shown.last_log_index = metrics.last_log_index;
            shown.last_applied = metrics.last_applied.map(|last| last.index);
            shown.snapshot = metrics.snapshot.map(|last| last.index);
            shown.voters = voters_of(membership);
            shown.joint = membership.get_joint_config().len() > 1;
            shown.voters_committed =
                !shown.joint && *metrics.membership_config.log_id() <= metrics.last_applied;
            let replication = metrics.replication.iter().flatten();
            shown.replication = replication
                .map(|(store_id, last)| (StoreId(*store_id), last.map(|last| last.index)))
                .collect_map();
        });
    }

    /// Publishes that openraft does not run on this node.
    pub(super) fn publish_idle(&self) {
        self.forget_acks();
        self.published.metrics.send_modify(|shown| shown.running = false);
        self.published
            .leadership
            .send_modify(|shown| *shown = Leadership { term: shown.term, ..Leadership::default() });
    }

    fn forget_acks(&self) {
        self.published.acks.send_if_modified(|ack| ack.take().is_some());
    }
}

/// Returns the voters that decide an election, by openraft's membership.
pub(super) fn electorate(metrics: &RaftMetrics) -> Electorate {
    let sets = metrics.membership_config.membership().get_joint_config();
    let store_ids = |set: &BTreeSet<u64>| set.iter().copied().map(StoreId).collect_set();
    Electorate { sets: sets.iter().map(store_ids).collect() }
}

/// While this guard exists, this node leads without heartbeats and commits nothing.
pub(super) struct TransferGuard<'a> {
    shared: &'a ConsensusParts,
    raft: Arc<Raft>,
}

impl Drop for TransferGuard<'_> {
    fn drop(&mut self) {
        self.raft.runtime_config().heartbeat(true);
        self.shared.set_successor(None);
    }
}
