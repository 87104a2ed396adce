//! Raft consensus. The voters commit the cluster's bootstrap record, snapshots and configuration to one log. openraft
//! implements the protocol, and this actor owns the openraft instance.
//!
//! ```text
//!                 commit ─ quorum_ack ─ set_voters ─ step_down
//!                                   │
//!  leader_crashed ──▶ Consensus ── Handle ◀── deliver(from, bytes) ◀── the other voters
//!  (a crash proof)     │ owns                        │
//!                      ├ Election (core) ─ elect ─▶ openraft ─▶ RaftPort::send ─▶ the other voters
//!                      ├ watch: leadership, state, acks, metrics
//!                      └ Store: vote, log, snapshot
//! ```
//!
//! A node that does not vote is idle: it has no openraft, and receives snapshots from other nodes. It starts openraft when a
//! leader needs it as a voter, and after a restart if its store shows that it took part before.
//!
//! **The store id identifies a voter.** A node that lost its data rejects requests to its old store id, and never votes
//! under it. The leader makes the new store id a voter instead.
//!
//! **No call here can hang.** An openraft leader that is partitioned from its majority still considers itself the
//! leader, and its calls never return. So every function of [`Handle`] has a deadline, and only an [`Ack`] proves that
//! a majority follows this node. An ack carries the time of this node's boot-time clock, read before the request was
//! sent.
//!
//! **Time to replace a leader.** openraft 0.9 voters reject every candidate for `election_timeout_max` after the last
//! message of the leader that they know. This fixed leader lease has no setting of its own, and also applies to
//! [`Handle::transfer_leadership`]. openraft's own timer would wait for this lease *and* a random election timeout, and would check
//! only every 1.5 heartbeats: 450 to 675 ms by default. That timer is off here. Instead, [`tumen_core::cluster::consensus::election`]
//! starts an election shortly after the lease, within a sixth of `election_timeout_max`, if a majority misses the leader
//! too. That is 300 to 355 ms after the last heartbeat, and so 225 to 355 ms after the crash.
//!
//! A proof of the crash ([`Handle::leader_crashed`], called on each surviving voter) reduces this to a few round trips. A
//! voter that becomes a candidate itself ignores the lease, and among the candidates that are up to date the greatest (term,
//! store id) wins. A proof on only one voter gains nothing, because the others reject it until the lease has expired.
//!
//! `heartbeat` and both timeouts can be changed safely, as long as [`Settings::check`] accepts them and a node's lease stays
//! at least twice `election_timeout_max`. The safety of consensus never depends on them. Failover without a proof in 100
//! ms would need an `election_timeout_max` of 80 ms, heartbeats of 10 ms, and a machine on which no thread and no fsync is
//! ever 60 ms late. Otherwise healthy leaders would be replaced.

mod absent_voters;
mod background_tasks;
mod bare_heartbeats;
mod handle;
#[expect(clippy::result_large_err, reason = "openraft's errors are as large as they are")]
mod raft_network;
#[expect(clippy::result_large_err, reason = "openraft's errors are as large as they are")]
mod raft_store;
mod round_trips;
mod rpc;
mod serve;
mod settings;
mod shared;
mod status;
mod stored_vote;
mod types;
mod voter_changes;

use std::sync::Arc;
use std::time::Duration;

use ractor::{Actor, ActorProcessingErr, ActorRef};
use tumen_core::cluster::consensus::control::BootstrapRecord;
use tumen_core::cluster::consensus::election::{Action, Election};
use tumen_core::ids::StoreId;
use tumen_core::time::MonotonicTime;

pub use handle::{COMMAND_LEN_MAX, Handle};
pub use raft_store::{
    StoredRaftState, StoredStateError, check_stored_state, initial_records, read_stored_state,
};
pub use rpc::{MESSAGE_LEN_MAX, PortError, RaftPort, VoterRejection};
pub use settings::{Settings, SettingsError};
pub use shared::ConsensusMsg;
pub use status::{Ack, AppliedState, CommitError, Leadership, Metrics, VoterNotReady};
pub use types::VoterNode;

use background_tasks::Task;
use raft_store::{ControlStateMachine, RaftLog};
use rpc::{Reply, Request};
use types::{LogId, Raft, StoredMembership, Vote};

use crate::clock;
use crate::maintenance_timer;
use crate::store::Store;
use crate::task;

/// Timeout for openraft's shutdown.
const SHUTDOWN_MAX: Duration = Duration::from_secs(5);
/// Deadline for an earlier instance in the same process to release the store.
const CLAIM_MAX: Duration = Duration::from_secs(10);

/// Returns the bootstrap record that this store's voter committed in an earlier boot, if any. A read error yields
/// `None`; consensus reports the error when it starts on the store.
pub fn stored_bootstrap(store: &Store) -> Option<BootstrapRecord> {
    RaftLog::bootstrap(store).ok().flatten()
}

/// Returns true if this store's voter took part in consensus in an earlier boot.
pub fn has_raft_state(store: &Store) -> bool {
    RaftLog::is_pristine(store).is_ok_and(|pristine| !pristine)
}

/// The actor. Its argument is a [`Handle`], which outlives it.
#[derive(Debug)]
pub struct Consensus;

/// State of the actor.
#[derive(Debug)]
pub struct ConsensusState {
    handle: Handle,
    myself: ActorRef<ConsensusMsg>,
    running: Option<RunningRaft>,
}

/// State while openraft runs.
struct RunningRaft {
    raft: Arc<Raft>,
    election: Election,
    /// True if this voter leaves the current round of pre-votes to a rival. If it became a candidate just after voting
    /// for the rival, it would depose the winner and double the time without a leader.
    yields_round: bool,
    /// This node's last reported vote.
    vote: Vote,
    membership: Arc<StoredMembership>,
    /// Timer for the next [`ConsensusMsg::Tick`], with its time.
    timer: Option<Timer>,
    _tasks: Vec<Task>,
}

/// The next wake-up. Dropping it cancels it.
struct Timer {
    planned: MonotonicTime,
    _task: Task,
}

impl std::fmt::Debug for RunningRaft {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Running").field("election", &self.election).finish_non_exhaustive()
    }
}

#[cfg_attr(feature = "async-trait", ractor::async_trait)]
impl Actor for Consensus {
    type Msg = ConsensusMsg;
    type State = ConsensusState;
    type Arguments = Handle;

    async fn pre_start(
        &self,
        myself: ActorRef<ConsensusMsg>,
        handle: Handle,
    ) -> Result<ConsensusState, ActorProcessingErr> {
        let mut state = ConsensusState { handle, myself: myself.clone(), running: None };
        // An earlier instance that failed may have left openraft running.
        state.stop().await;
        state.handle.attach(myself);
        if !RaftLog::is_pristine(&state.handle.shared.store)? {
            state.start().await?;
        }
        Ok(state)
    }

    async fn handle(
        &self,
        _myself: ActorRef<ConsensusMsg>,
        message: ConsensusMsg,
        state: &mut ConsensusState,
    ) -> Result<(), ActorProcessingErr> {
        match message {
            ConsensusMsg::Start { done } => {
                state.start().await?;
                // The caller may have stopped waiting.
                let _ = done.map(|done| done.send(()));
            }
            ConsensusMsg::Retire { done } => {
                state.stop().await;
                let _ = done.send(());
            }
            ConsensusMsg::Failed { reason } => return Err(state.fail(reason).await),
            other => state.handle_election(other),
        }
        Ok(())
    }

    async fn post_stop(
        &self,
        _myself: ActorRef<ConsensusMsg>,
        state: &mut ConsensusState,
    ) -> Result<(), ActorProcessingErr> {
        state.stop().await;
        Ok(())
    }
}

impl ConsensusState {
    /// Starts openraft, unless it runs.
    async fn start(&mut self) -> Result<(), ActorProcessingErr> {
        if self.running.is_some() {
            return Ok(());
        }

        let shared = Arc::clone(&self.handle.shared);
        // Count the start as a contact with a leader: an earlier boot, or a voter that this one replaces, may have been
        // confirming a previous leader until now.
        shared.connections.record_contact();

        let log = RaftLog::new(shared.store.clone(), Arc::clone(&shared.proposals));
        let mut log = tokio::time::timeout(CLAIM_MAX, log).await?;
        log.stored_vote = Arc::clone(&shared.stored_vote);
        log.resign_leadership().await?;
        let state_machine =
            ControlStateMachine::open(shared.store.clone(), shared.published.applied.clone())?
                .with_snapshot_channel(shared.published.snapshots.clone());
        log.stored_snapshot = Some(state_machine.stored_snapshot.subscribe());

        let store_id = shared.store.store_id();
        let raft =
            Raft::new(store_id.0, shared.settings.openraft(), shared.connections.clone(), log, state_machine)
                .await?;
        let raft = Arc::new(raft);
        shared.raft.store(Some(Arc::clone(&raft)));

        let tasks = vec![
            Task::spawn(background_tasks::publish_metrics(Arc::clone(&shared), Arc::clone(&raft))),
            Task::spawn(background_tasks::confirm_leadership(Arc::clone(&shared), Arc::clone(&raft))),
            Task::spawn(background_tasks::watch_log_behind(Arc::clone(&shared))),
            Task::spawn(voter_changes::complete_interrupted_changes(Arc::clone(&shared), Arc::clone(&raft))),
        ];

        let election =
            Election::new(shared.clock.now(), store_id, shared.settings.timing(), clock::random_u64());
        let vote = Vote::default();
        let membership = Arc::default();
        self.running = Some(RunningRaft {
            raft,
            election,
            yields_round: false,
            vote,
            membership,
            timer: None,
            _tasks: tasks,
        });
        Ok(())
    }

    /// Stops openraft, if it is running.
    async fn stop(&mut self) {
        self.running = None;
        if let Some(raft) = self.handle.shared.raft.swap(None)
            && tokio::time::timeout(SHUTDOWN_MAX, raft.shutdown()).await.is_err()
        {
            tracing::warn!("openraft did not stop in time, it stops once the disk responds");
        }
        self.handle.shared.publish_idle();
    }

    async fn fail(&mut self, reason: String) -> ActorProcessingErr {
        tracing::error!(error = reason, "Raft node failed");
        self.handle.shared.published.metrics.send_modify(|shown| shown.failure = Some(reason.clone()));
        self.stop().await;
        reason.into()
    }

    /// Passes an event to the election's state machine, and performs the resulting actions.
    fn handle_election(&mut self, message: ConsensusMsg) {
        let shared = Arc::clone(&self.handle.shared);
        let Some(running) = &mut self.running else { return };
        let now = shared.clock.now();
        running.election.set_allowance(shared.connections.allowance());
        running.update_last_message(shared.last_leader_message());
        running.election.set_round_trip(shared.majority_round_trip().unwrap_or_default());

        let mut action = None;
        match message {
            ConsensusMsg::RaftStateChanged { electorate, leading, vote, membership } => {
                running.membership = membership;
                running.election.handle_membership(now, electorate, leading);
                if vote.leader_id.node_id != self.handle.shared.store.store_id().0 && vote > running.vote {
                    running.election.handle_vote_granted(now);
                }
                running.vote = vote;
            }
            ConsensusMsg::PreVote { from, last_log, reply } => {
                let up_to_date = last_log >= running.last_log();
                // A leader that transfers its leadership wants to be replaced.
                let is_transferring = shared.successor().is_some();
                let grants = running.election.would_vote(now, up_to_date) || (is_transferring && up_to_date);
                // If two voters send each other pre-vote requests at the same time, their names decide which one
                // continues.
                running.yields_round |= grants && from < *shared.store.node();
                // The other voter may have stopped waiting.
                let _ = reply.send(grants);
            }
            ConsensusMsg::RivalStands => running.yields_round = true,
            ConsensusMsg::PreVoteGranted { .. } if running.yields_round => {}
            ConsensusMsg::PreVoteGranted { round, voter } => {
                action = running.election.handle_pre_vote(now, round, voter);
            }
            ConsensusMsg::TakeLeadership => running.election.handle_leadership_transfer(now),
            ConsensusMsg::LeaderCrashed { node } => {
                // openraft knows no leader once another voter is a candidate. The crash of the last known leader still
                // counts.
                if shared.was_last_leader(&node) {
                    running.election.handle_leader_crash(now);
                }
            }
            ConsensusMsg::LogBehind => running.election.handle_log_behind(now),
            ConsensusMsg::Tick => running.timer = None,
            ConsensusMsg::Start { .. } | ConsensusMsg::Retire { .. } | ConsensusMsg::Failed { .. } => {}
        }

        let actions = action.into_iter().chain(running.election.handle_tick(now)).collect::<Vec<_>>();
        running.yields_round &= actions.is_empty();
        for action in actions {
            self.run_action(action);
        }
        self.schedule_wake();
    }

    fn run_action(&self, action: Action) {
        let Some(running) = &self.running else { return };
        match action {
            Action::RequestPreVotes { round } => self.request_pre_votes(running, round),
            Action::StandForElection => {
                self.handle.shared.published.metrics.send_modify(|shown| shown.candidacies += 1);
                let raft = Arc::clone(&running.raft);
                task::spawn(async move { raft.trigger().elect().await });
            }
        }
    }

    fn request_pre_votes(&self, running: &RunningRaft, round: u64) {
        let me = self.handle.store_id();
        let last_log = running.last_log();
        let membership = running.membership.membership();
        for voter in membership.voter_ids().filter(|store_id| *store_id != me.0) {
            let Some(node) = membership.get_node(&voter).and_then(|voter_node| voter_node.node.clone())
            else {
                continue;
            };

            let shared = Arc::clone(&self.handle.shared);
            let myself = self.myself.clone();
            task::spawn(async move {
                let voter = StoreId(voter);
                let deadline = shared
                    .connections
                    .exchange
                    .round_trips()
                    .deadline(&node, shared.settings.election_timeout_max);
                let reply = shared.connections.exchange.send_request(
                    &node,
                    Some(voter),
                    Request::PreVote { last_log },
                    deadline,
                );
                if let Ok(Reply::PreVote(true)) = reply.await {
                    // The actor may have stopped in the meantime.
                    let _ = myself.cast(ConsensusMsg::PreVoteGranted { round, voter });
                }
            });
        }
    }

    /// Starts a timer for the next wake-up that the decision logic needs.
    fn schedule_wake(&mut self) {
        let clock = self.handle.shared.clock;
        let Some(running) = &mut self.running else { return };
        let Some(at) = running.election.wake_at() else {
            running.timer = None;
            return;
        };
        if running.timer.as_ref().is_some_and(|timer| timer.planned <= at) {
            return;
        }
        let myself = self.myself.clone();
        let task = Task::spawn(async move {
            maintenance_timer::sleep(clock.until(at)).await;
            // The actor may have stopped in the meantime.
            let _ = myself.cast(ConsensusMsg::Tick);
        });
        running.timer = Some(Timer { planned: at, _task: task });
    }
}

impl RunningRaft {
    /// Updates the time of the leader's last message. Messages arrive too often for one event each.
    fn update_last_message(&mut self, last_message: MonotonicTime) {
        if last_message > self.election.last_leader_message() {
            self.election.handle_leader_message(last_message);
        }
    }

    fn last_log(&self) -> Option<LogId> {
        self.raft.data_metrics().borrow().last_log
    }
}
