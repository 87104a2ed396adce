//! The interface of consensus for the rest of the node: functions with a deadline, and values to subscribe to.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use openraft::error::{ClientWriteError, Fatal, InitializeError, RaftError};
use ractor::ActorRef;
use tokio::sync::{broadcast, oneshot};
use tumen_core::cluster::configuration::Configuration;
use tumen_core::cluster::consensus::control::{BootstrapRecord, Command, CommandOutcome};
use tumen_core::cluster::consensus::slow_disks::Allowance;
use tumen_core::cluster::consensus::voters::Voters;
use tumen_core::cluster::placement::snapshot::Snapshot;
use tumen_core::ids::{ClusterId, NodeName, StoreId, Term};
use tumen_core::sorting::CollectOrdered;
use tumen_core::time::MonotonicTime;

use super::rpc::{MESSAGE_LEN_MAX, RaftPort, Reply, Request, RequestError};
use super::serve;
use super::settings::{Settings, SettingsError};
use super::shared::{ConsensusMsg, ConsensusParts};
use super::status::{Ack, AppliedState, CommitError, Leadership, Metrics, VoterNotReady};
use super::types::{Proposal, Raft, VoterNode};
use crate::clock::Clock;
use crate::codec;
use crate::store::Store;
use crate::watch;

/// Longest command, in bytes. The rest of a message is reserved for its other fields.
pub const COMMAND_LEN_MAX: usize = MESSAGE_LEN_MAX - (16 << 10);

/// Limit for the part of the inherited configuration that goes into one command, in bytes.
const PIECE_COST: u64 = 256 << 10;

/// Handle of consensus for the rest of the node. Cheap to clone. It belongs to the node, so it outlives a restart of the
/// actor, and subscriptions continue.
#[derive(Clone)]
pub struct Handle {
    pub(super) shared: Arc<ConsensusParts>,
}

impl std::fmt::Debug for Handle {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("consensus::Handle").field("store_id", &self.store_id()).finish_non_exhaustive()
    }
}

impl Handle {
    /// Creates consensus over this store and this port. Pass the handle to [`super::Consensus`] to start it.
    pub fn new(
        settings: Settings,
        store: Store,
        port: Arc<dyn RaftPort>,
        clock: Clock,
    ) -> Result<Self, SettingsError> {
        settings.check()?;
        Ok(Self { shared: Arc::new(ConsensusParts::new(settings, store, port, clock)) })
    }

    /// Returns the store id under which this node votes, if it votes.
    pub fn store_id(&self) -> StoreId {
        self.shared.store.store_id()
    }

    /// Handles a message from another node's port. Never waits. Invalid messages are dropped.
    pub fn deliver(&self, from: &NodeName, body: &[u8]) {
        serve::deliver(&self.shared, from, body);
    }

    /// Returns the last time that any voter that elected this node in `term` heard from a previous leader. The value is
    /// returned only once.
    pub fn take_last_contact(&self, term: Term) -> Option<MonotonicTime> {
        self.shared.connections.contacts.lock().take_last_contact(term)
    }

    /// Subscribes to the leadership.
    pub fn leadership(&self) -> watch::Receiver<Leadership> {
        self.shared.published.leadership.subscribe()
    }

    /// Returns the id of these voters' cluster, once it is bootstrapped.
    pub fn cluster(&self) -> Option<ClusterId> {
        self.state().borrow().state.bootstrap.as_ref().map(|bootstrap| bootstrap.id)
    }

    /// Subscribes to the control state, as this node has applied it.
    pub fn state(&self) -> watch::Receiver<AppliedState> {
        self.shared.published.applied.subscribe()
    }

    /// Subscribes to each snapshot that is committed from now on, in order. A slow subscriber misses some, and finds the
    /// newest in [`Self::state`].
    pub fn snapshots(&self) -> broadcast::Receiver<Arc<Snapshot>> {
        self.shared.published.snapshots.subscribe()
    }

    /// Subscribes to the last time at which a majority certainly followed this node; `None` while it does not lead. It is
    /// renewed about every [`Settings::ack_every`], and on request by [`Self::quorum_ack`].
    pub fn acks(&self) -> watch::Receiver<Option<Ack>> {
        self.shared.published.acks.subscribe()
    }

    /// Returns the time of the last accepted message from a leader. Zero before the first one.
    pub fn last_leader_message(&self) -> MonotonicTime {
        self.shared.last_leader_message()
    }

    /// Subscribes to the metrics, which include the voters.
    pub fn metrics(&self) -> watch::Receiver<Metrics> {
        self.shared.published.metrics.subscribe()
    }

    /// Requests a node's store id from that node.
    pub async fn store_id_of(
        &self,
        node: &NodeName,
        deadline: MonotonicTime,
    ) -> Result<StoreId, VoterNotReady> {
        if node == self.shared.store.node() {
            return Ok(self.store_id());
        }
        self.request_store_id(node, None, false, deadline).await
    }

    /// Bootstraps a cluster with this node and `others` as its first voters, and sends the list of voters to all of
    /// them.
    ///
    /// The other nodes must be reachable, and their number must be even, so that the number of voters is odd. Returns
    /// [`CommandOutcome::Bootstrapped`], or [`CommandOutcome::AlreadyBootstrapped`]. The same holds for a call after a restart in the middle of
    /// the bootstrap.
    pub async fn bootstrap_cluster(
        &self,
        bootstrap: BootstrapRecord,
        inherited: &Configuration,
        others: &Voters,
        deadline: MonotonicTime,
    ) -> Result<CommandOutcome, CommitError> {
        let mut voters = others.clone();
        voters.insert(self.store_id(), self.shared.store.node().clone());
        if voters.len().is_multiple_of(2) {
            return Err(CommitError::EvenVoterCount(voters.len()));
        }

        let raft = self.start(deadline).await?;
        self.prepare(others, deadline).await?;

        let voter_nodes: BTreeMap<u64, VoterNode> =
            voters.into_iter().map(|(store_id, node)| (store_id.0, VoterNode::of(node))).collect_map();
        let timed_out = |_| CommitError::Timeout { maybe_applied: true };
        match self.within(deadline, raft.initialize(voter_nodes)).await.map_err(timed_out)? {
            Ok(()) | Err(RaftError::APIError(InitializeError::NotAllowed(_))) => {}
            Err(RaftError::APIError(InitializeError::NotInMembers(_)) | RaftError::Fatal(_)) => {
                return Err(CommitError::Stopped { maybe_applied: true });
            }
        }

        let mut leadership = self.leadership();
        let led = leadership.wait_for(|leadership| leadership.leader.is_some());
        let led = self.within(deadline, led).await.map_err(timed_out)?;
        led.map_err(|_| CommitError::Stopped { maybe_applied: true })?;

        for piece in inherited.pieces(PIECE_COST) {
            match self.commit(Command::InheritConfiguration(piece), deadline).await? {
                CommandOutcome::ConfigurationInherited => {}
                CommandOutcome::AlreadyBootstrapped { .. } => break,
                rejected => return Ok(rejected),
            }
        }
        self.commit(Command::Bootstrap(bootstrap), deadline).await
    }

    /// Returns how long a majority of the voters has recently taken to respond, if this node has sent them requests.
    pub fn majority_round_trip(&self) -> Option<Duration> {
        self.shared.majority_round_trip()
    }

    /// Returns the extra time that timeouts currently allow for this node's disk.
    pub fn allowance(&self) -> Allowance {
        self.shared.connections.allowance()
    }

    /// Commits a command by a majority, and returns its outcome.
    ///
    /// If no majority has acknowledged this leader recently, the leader first requests an acknowledgement. A command
    /// that can't be committed is therefore never appended, and the caller knows that nothing changed.
    pub async fn commit(
        &self,
        command: Command,
        deadline: MonotonicTime,
    ) -> Result<CommandOutcome, CommitError> {
        let raft = self.raft_if_leader()?;
        let len = codec::packed_len(&command);
        if len > COMMAND_LEN_MAX {
            return Err(CommitError::TooLong { len, max: COMMAND_LEN_MAX });
        }

        let permit = self.within(deadline, self.shared.commit_permits.acquire()).await?;
        let _permit = permit.map_err(|_| CommitError::Stopped { maybe_applied: false })?;
        if !self.shared.is_ack_recent() {
            self.quorum_ack(deadline).await?;
        }

        let id = self.shared.next_proposal_id();
        let watched = self.shared.proposals.watch(id);
        let proposal = Proposal { id, command: Arc::new(command) };
        match self.within(deadline, raft.client_write(proposal)).await {
            Err(_) => Err(CommitError::Timeout { maybe_applied: true }),
            Ok(Ok(written)) => Ok(written.data),
            Ok(Err(RaftError::APIError(ClientWriteError::ForwardToLeader(forward)))) => {
                // openraft returns this error for a command that it never accepted, but also for one that another leader's
                // entries removed from this log. The latter may still be in a third voter's log, and may be committed.
                if watched.was_appended() {
                    return Err(CommitError::Timeout { maybe_applied: true });
                }
                Err(CommitError::NotLeader {
                    hint: forward.leader_node.and_then(|voter_node| voter_node.node),
                })
            }
            Ok(Err(_)) => Err(CommitError::Stopped { maybe_applied: watched.was_appended() }),
        }
    }

    /// Waits until a majority has acknowledged this node as the leader, at a time after the start of this call.
    ///
    /// # Errors
    /// [`CommitError::NotLeader`] and [`CommitError::Timeout`]. Neither changes anything.
    pub async fn quorum_ack(&self, deadline: MonotonicTime) -> Result<Ack, CommitError> {
        let wanted = self.shared.clock.now();
        let mut acks = self.acks();
        let mut leadership = self.leadership();
        let acked = async {
            loop {
                self.raft_if_leader()?;
                if let Some(ack) = acks.borrow_and_update().filter(|ack| ack.at >= wanted) {
                    return Ok(ack);
                }
                self.shared.ack_wanted.notify_one();
                let changed = tokio::select! {
                    biased;
                    changed = acks.changed() => changed,
                    changed = leadership.changed() => changed,
                };
                changed.map_err(|_| CommitError::Stopped { maybe_applied: false })?;
            }
        };
        self.within(deadline, acked).await?
    }

    /// Transfers leadership to another voter, once that voter is up to date. Returns `Ok` when the voter has become the
    /// leader.
    ///
    /// This node stops its heartbeats, so nothing is committed until the other one leads. That takes about
    /// [`Settings::election_timeout_max`], because the voters reject every candidate for this time after a leader's message.
    /// After an error this node continues to lead, unless another node leads by then.
    pub async fn transfer_leadership(
        &self,
        successor: &NodeName,
        deadline: MonotonicTime,
    ) -> Result<(), CommitError> {
        let raft = self.raft_if_leader()?;
        let not_ready = |reason| CommitError::NotReady { node: successor.clone(), reason };
        let voters = self.shared.published.metrics.borrow().voters.clone();
        let store_id =
            voters.iter().find(|(store_id, node)| *node == successor && **store_id != self.store_id());
        let store_id = *store_id.ok_or(not_ready(VoterNotReady::NotVoter))?.0;
        let _transfer = self.shared.begin_transfer(&raft, successor);
        let caught_up = self.caught_up(store_id);
        self.within(deadline, caught_up).await.map_err(|_| not_ready(VoterNotReady::Behind))??;
        let result = self.send_request(successor, Some(store_id), Request::TakeLeadership, deadline).await;
        result.map_err(|reason| not_ready(reason.into()))?;
        let mut leadership = self.leadership();
        let gone = leadership.wait_for(|leadership| !leadership.is_leader && leadership.leader.is_some());
        self.within(deadline, gone).await?.map_err(|_| CommitError::Stopped { maybe_applied: true })?;
        Ok(())
    }

    /// Reports proof that the leader's process has exited. This voter then starts an election immediately, without
    /// waiting for the election timeout. Call this on every voter. A false report causes an election, but loses no
    /// committed data.
    pub fn leader_crashed(&self, node: &NodeName) {
        self.shared.cast(ConsensusMsg::LeaderCrashed { node: node.clone() });
    }

    /// Stops openraft on a node that is no longer a voter. Its votes stay in the store.
    pub async fn retire(&self, deadline: MonotonicTime) -> Result<(), CommitError> {
        let (done, retired) = oneshot::channel();
        self.shared.cast(ConsensusMsg::Retire { done });
        self.within(deadline, retired).await?.map_err(|_| CommitError::Stopped { maybe_applied: true })
    }

    /// Returns openraft on this node, and starts it if necessary.
    async fn start(&self, deadline: MonotonicTime) -> Result<Arc<Raft>, CommitError> {
        let started = self.within(deadline, self.shared.start()).await?;
        started.ok_or(CommitError::Stopped { maybe_applied: false })
    }

    /// Returns openraft on this node, if it leads and does not transfer its leadership.
    pub(super) fn raft_if_leader(&self) -> Result<Arc<Raft>, CommitError> {
        let leadership = self.shared.published.leadership.borrow();
        if let Some(successor) = self.shared.successor() {
            return Err(CommitError::NotLeader { hint: Some(successor) });
        }
        match self.shared.raft.load_full() {
            Some(raft) if leadership.is_leader => Ok(raft),
            _ => Err(CommitError::NotLeader { hint: leadership.leader.clone() }),
        }
    }

    /// Starts openraft on these nodes, and checks that they have the expected store ids.
    pub(super) async fn prepare(&self, voters: &Voters, deadline: MonotonicTime) -> Result<(), CommitError> {
        for (store_id, node) in voters {
            let ready = self.request_store_id(node, Some(*store_id), true, deadline).await;
            ready.map_err(|reason| CommitError::NotReady { node: node.clone(), reason })?;
        }
        Ok(())
    }

    async fn request_store_id(
        &self,
        node: &NodeName,
        store_id: Option<StoreId>,
        prepare: bool,
        deadline: MonotonicTime,
    ) -> Result<StoreId, VoterNotReady> {
        match self.send_request(node, store_id, Request::StoreId { prepare }, deadline).await? {
            Reply::StoreId(store_id) => Ok(store_id),
            _ => Err(VoterNotReady::Silent),
        }
    }

    async fn send_request(
        &self,
        node: &NodeName,
        store_id: Option<StoreId>,
        request: Request,
        deadline: MonotonicTime,
    ) -> Result<Reply, RequestError> {
        self.shared
            .connections
            .exchange
            .send_request(node, store_id, request, self.shared.clock.until(deadline))
            .await
    }

    /// Waits until a voter or learner has every entry that this leader has now.
    pub(super) async fn caught_up(&self, store_id: StoreId) -> Result<(), CommitError> {
        let stopped = CommitError::Stopped { maybe_applied: false };
        let raft = self.shared.raft.load_full().ok_or(stopped.clone())?;
        let mut metrics = raft.metrics();
        let wanted = metrics.borrow().last_log_index;
        let reached = metrics.wait_for(|metrics| {
            let Some(replication) = &metrics.replication else { return true };
            replication.get(&store_id.0).is_some_and(|last| last.map(|last| last.index) >= wanted)
        });
        let leads = reached.await.map_err(|_| stopped)?.replication.is_some();
        // openraft wakes this task and the metrics task in a random order. Yield, so that the order makes no
        // difference.
        tokio::task::yield_now().await;
        if leads { Ok(()) } else { Err(CommitError::NotLeader { hint: None }) }
    }

    /// Waits for a future until the deadline.
    pub(super) async fn within<T>(
        &self,
        deadline: MonotonicTime,
        future: impl Future<Output = T>,
    ) -> Result<T, CommitError> {
        let left = self.shared.clock.until(deadline);
        if left == Duration::ZERO {
            return Err(CommitError::Timeout { maybe_applied: false });
        }
        tokio::time::timeout(left, future).await.map_err(|_| CommitError::Timeout { maybe_applied: false })
    }

    pub(super) fn attach(&self, actor: ActorRef<ConsensusMsg>) {
        self.shared.actor.store(Some(Arc::new(actor)));
    }
}

impl From<RequestError> for VoterNotReady {
    fn from(error: RequestError) -> Self {
        match error {
            RequestError::Rejected(reason) => Self::Rejected(reason),
            RequestError::Port(_)
            | RequestError::Timeout
            | RequestError::TooManyRequests
            | RequestError::UnexpectedReply => Self::Silent,
        }
    }
}

/// Converts openraft's error for a change of voters.
pub(super) fn voter_change_error(error: RaftError<u64, ClientWriteError<u64, VoterNode>>) -> CommitError {
    match error {
        RaftError::APIError(ClientWriteError::ForwardToLeader(forward)) => {
            CommitError::NotLeader { hint: forward.leader_node.and_then(|voter_node| voter_node.node) }
        }
        // Another change is in progress, or an interrupted change is being completed.
        RaftError::APIError(ClientWriteError::ChangeMembershipError(_)) => {
            CommitError::Timeout { maybe_applied: false }
        }
        RaftError::Fatal(Fatal::Stopped | Fatal::Panicked | Fatal::StorageError(_)) => {
            CommitError::Stopped { maybe_applied: true }
        }
    }
}
