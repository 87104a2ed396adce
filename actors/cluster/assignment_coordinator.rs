//! The actor that creates the cluster's snapshots while this node is the leader. On other nodes it only keeps its list
//! of nodes up to date, so that it is ready to lead.
//!
//! ```text
//!  sessions, leases, Raft, requests ─▶ Coordinator (core) ─▶ replies · release requests · probes · proposals
//! ```
//!
//! The decision logic never waits, so this actor does all the I/O. Probes, proposals and timers run as separate tasks,
//! and their results arrive as messages.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use ractor::{Actor, ActorProcessingErr, ActorRef};
use tokio::sync::oneshot;
use tokio::task::AbortHandle;
use tumen_core::cluster::configuration::Key;
use tumen_core::cluster::consensus::control::{Command, CommandOutcome, ControlState};
use tumen_core::cluster::consensus::frames::{CoordinatorFrame, LeaseFrame};
use tumen_core::cluster::consensus::lease::{self, Release, Reply};
use tumen_core::cluster::consensus::requests::{ClusterReply, ClusterRequest, RequestResult};
use tumen_core::cluster::deploys::kinds::KnownKinds;
use tumen_core::cluster::health::PausedFailback;
use tumen_core::cluster::membership::member::{Member, NodeInfo};
use tumen_core::cluster::placement::coordinator::{
    Action, AskError, Coordinator, LaggingReplicas, LossOutcome, Now, UnreadableReplicas, Urgency,
    certify_change,
};
use tumen_core::cluster::placement::failed_starts;
use tumen_core::cluster::placement::proposed_snapshot::ProposedSnapshot;
use tumen_core::cluster::placement::snapshot::{GroupPlan, GroupSpec, Snapshot};
use tumen_core::ids::{Boot, Epoch, GroupId, NodeBoot, NodeName, PartitionId, Term, Version};
use tumen_core::partitions::replication::{LossNotAccepted, SealProgress};
use tumen_core::{MonotonicTime, SortedMap};

use crate::clock::Clock;
use crate::codec;
use crate::maintenance_timer;
use crate::task;
use crate::transport::{Channel, Probe, Transport};

/// Timeout for a dial that is meant to prove a crash. "Connection refused" arrives immediately.
const PROBE_WITHIN: Duration = Duration::from_millis(500);
/// Deadline for a proposal. After it the outcome counts as unknown.
const COMMIT_WITHIN: Duration = Duration::from_secs(2);
/// Timeout for a request that waits until the snapshots that it has caused are committed.
const SETTLE_WITHIN: Duration = Duration::from_secs(20);

/// Timeout for a primary to report what remains of a lost partition.
const LOST_RELEASE_WITHIN: Duration = Duration::from_secs(5);

/// The coordinator's access to Raft, and to this node's own partitions and lease.
pub trait CoordinatorEnvironment: Send + Sync + 'static {
    /// Proposes to Raft.
    fn commit(&self, command: Command, within: Duration) -> BoxFuture<'static, ProposalOutcome>;
    /// Returns whether the primaries of a group acknowledge writes that no other replica has.
    fn acknowledges_early(&self, group: &GroupPlan) -> bool;
    /// Records that these partitions may have lost writes in a failover. The result is false if that failed.
    fn record_failovers(
        &self,
        partitions: BTreeSet<PartitionId>,
        within: Duration,
    ) -> BoxFuture<'static, bool>;
    /// Waits until every earlier proposal is applied or has permanently failed. Returns `None` if this node is not the
    /// leader.
    fn flush_proposals(&self) -> Option<BoxFuture<'static, ()>>;
    /// Returns the committed state, as far as this node has applied it.
    fn control_state(&self) -> Arc<ControlState>;
    /// Returns what this node knows about the kinds of its program, its peers and its cluster.
    fn known_kinds(&self) -> Arc<KnownKinds>;
    /// Returns the lease setting that this node announces in its greeting.
    fn known_lease(&self) -> Option<lease::Setting>;
    /// Returns the last time that any voter that elected this node in `term` heard from a previous leader. The value is
    /// returned only once.
    fn take_last_contact(&self, term: Term) -> Option<MonotonicTime>;
    /// Returns an earlier boot of this node that has certainly exited.
    fn exited_boot(&self) -> Option<Boot>;
    /// Returns the voters that this node has announced as leader of `term`.
    fn voters(&self, term: Term) -> Option<BTreeSet<NodeName>>;
    /// Sends a request to one node, which may be this node. Returns `None` if there was no response.
    fn send_request(
        &self,
        to: NodeName,
        request: ClusterRequest,
        within: Duration,
    ) -> BoxFuture<'static, Option<RequestResult>>;
    /// Tells this node, which is the leader, to release these partitions.
    fn release_locally(&self, partitions: Vec<Release>, urgency: Urgency);
    /// Delivers a lease reply for this node itself.
    fn reply_locally(&self, reply: Reply);
    /// Replaces the list of paused failbacks in the health report.
    fn report_failbacks(&self, paused: Vec<PausedFailback>);
}

/// Outcome of a proposal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ProposalOutcome {
    /// It was committed, with this outcome.
    Committed(CommandOutcome),
    /// The outcome is unknown, or Raft did not accept the proposal.
    Unknown,
    /// It exceeds the size limit, and was not submitted.
    TooLong {
        /// Its size in bytes.
        len: usize,
        /// The limit in bytes.
        max: usize,
    },
}

/// Channel for the response to a request.
pub type ReplySender = oneshot::Sender<RequestResult>;

/// Message to the coordinator.
pub enum AssignmentCoordinatorMsg {
    /// A session with a peer is up.
    PeerUp(NodeInfo),
    /// The session with a peer was closed.
    PeerDown(NodeBoot),
    /// The session with a peer was closed because nothing arrived on it.
    PeerSilent(NodeBoot),
    /// A peer responds on the data lane, but its control lane delivers nothing.
    PeerStalled(NodeBoot),
    /// The result of dialling a node's own address, to find out whether the node has crashed.
    Probed {
        /// The node.
        node: NodeBoot,
        /// Result of the dial.
        probe: Probe,
    },
    /// Raft's leadership changed, or its first entry was applied here.
    Leadership {
        /// The leader.
        leader: Option<NodeName>,
        /// The term.
        term: Term,
        /// True if this node leads and has applied the first entry of its term.
        first_entry_applied: bool,
    },
    /// A majority acknowledged this leader after the time `stamp`.
    QuorumAck {
        /// The term that was acknowledged.
        term: Term,
        /// The time before the request was sent.
        stamp: MonotonicTime,
    },
    /// Raft's state has changed.
    ControlStateChanged(Arc<ControlState>),
    /// The complete list of replicas that their nodes' programs cannot read.
    Unreadable(UnreadableReplicas),
    /// The complete list of nodes that should not be primaries, because their disks are stalled.
    StalledDisks(BTreeSet<NodeName>),
    /// The complete list of nodes that should not be primaries, because they are out of capacity.
    FullNodes(BTreeSet<NodeName>),
    /// The reports of all nodes about their replicas that lag.
    Lagging(LaggingReplicas),
    /// The reports of all nodes about workers that don't start.
    FailedStarts(failed_starts::Reports),
    /// The newest snapshot under which some member has started all workers of a partition.
    Started(Version),
    /// The complete list of leaving members whose children have moved.
    ChildrenMoved(BTreeSet<NodeBoot>),
    /// Outcome of a proposed snapshot.
    Committed {
        /// Version of the snapshot.
        version: Version,
        /// The outcome.
        outcome: ProposalOutcome,
    },
    /// All proposals from before this instance of the actor started have been applied or have failed.
    Flushed,
    /// Proposed changes to the counted replicas were committed or rejected, or their outcome is unknown.
    InSyncUpdated,
    /// Outcome of a proposed write to the configuration.
    Configured {
        /// The key.
        key: Key,
        /// The outcome.
        outcome: ProposalOutcome,
    },
    /// The primary of a lost partition has accepted the loss, has declined to, or did not respond.
    LostReleased {
        /// The partition.
        partition: PartitionId,
        /// The epoch that the primary was to release.
        epoch: Epoch,
        /// What remains of the partition, or why the primary declined. `None` if there was no response.
        answer: Option<Result<SealProgress, LossNotAccepted>>,
    },
    /// A node requests its lease.
    LeaseRequest(lease::Request),
    /// A node reports the lease that it needs.
    LeaseNeed {
        /// The node.
        from: NodeBoot,
        /// The lease duration.
        need: Duration,
    },
    /// A request to the leader, with the channel for the response.
    Request(ClusterRequest, ReplySender),
    /// A timer has fired.
    Tick,
    /// The deadline of the request with this number has passed.
    RequestExpired(u64),
    /// This node left its cluster.
    LeftCluster {
        /// True if the next cluster creates its first snapshot with the nodes that are present, even if the settings require
        /// more.
        create_with_one_node: bool,
    },
}

crate::supervision::counted_message!(AssignmentCoordinatorMsg);

impl fmt::Debug for AssignmentCoordinatorMsg {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::PeerUp(_) => "PeerUp",
            Self::PeerDown(_) => "PeerDown",
            Self::PeerSilent(_) => "PeerSilent",
            Self::PeerStalled(_) => "PeerStalled",
            Self::Probed { .. } => "Probed",
            Self::Leadership { .. } => "Leadership",
            Self::QuorumAck { .. } => "QuorumAck",
            Self::ControlStateChanged(_) => "ControlStateChanged",
            Self::Unreadable(_) => "Unreadable",
            Self::StalledDisks(_) => "StalledDisks",
            Self::FullNodes(_) => "FullNodes",
            Self::Lagging(_) => "Lagging",
            Self::FailedStarts(_) => "FailedStarts",
            Self::Started(_) => "Started",
            Self::ChildrenMoved(_) => "ChildrenMoved",
            Self::Committed { .. } => "Committed",
            Self::InSyncUpdated => "InSyncUpdated",
            Self::Configured { .. } => "Configured",
            Self::LostReleased { .. } => "LostReleased",
            Self::LeaseRequest(_) => "LeaseRequest",
            Self::LeaseNeed { .. } => "LeaseNeed",
            Self::Request(..) => "Request",
            Self::Flushed => "Flushed",
            Self::Tick => "Tick",
            Self::RequestExpired(_) => "RequestExpired",
            Self::LeftCluster { .. } => "LeftCluster",
        })
    }
}

/// Creates the decision logic, each time the actor starts. After a crash, the new logic has no record of the granted
/// leases, so it waits until they must have expired.
pub type CoordinatorFactory = Arc<dyn Fn() -> Coordinator + Send + Sync>;

/// The actor.
pub struct AssignmentCoordinator {
    me: NodeBoot,
    clock: Clock,
    transport: Transport,
    environment: Arc<dyn CoordinatorEnvironment>,
    coordinator_factory: CoordinatorFactory,
}

struct WaitingRequest {
    number: u64,
    condition: WaitCondition,
    reply_to: ReplySender,
    before: Option<Arc<Snapshot>>,
}

enum WaitCondition {
    /// The partitions exist.
    Created {
        /// True if this request caused their creation.
        first: bool,
    },
    Rebalanced,
    /// This node is no longer primary of any partition.
    Departed(NodeName),
    /// The changes to these partitions' counted replicas were committed or rejected.
    InSyncUpdated(Vec<PartitionId>),
    /// The loss of this partition is accepted. [`respond_to_loss_requests`] replies to this request.
    LossAccepted(PartitionId),
    /// A setting of the cluster has changed, and every member has applied it.
    Set,
    /// The switch of the data format has succeeded or failed. [`respond_to_upgrade_requests`] replies to this request.
    Upgraded,
    /// A change of the lease duration has succeeded or failed. [`respond_to_lease_changes`] replies to this request.
    LeaseSet,
}

/// State of the coordinator.
#[allow(missing_debug_implementations, reason = "strategies are the user's")]
pub struct AssignmentCoordinatorState {
    coordinator: Coordinator,
    is_leader: bool,
    /// True while a snapshot that a previous instance of this actor proposed may still commit. That snapshot could
    /// depose any node.
    is_flushing: bool,
    peers: SortedMap<NodeBoot, NodeInfo>,
    timer: Option<Timer>,
    waiting: Vec<WaitingRequest>,
    request_count: u64,
    /// Last error of the decision logic that was logged.
    logged: Option<String>,
}

/// The next wake-up.
#[derive(Debug)]
struct Timer {
    planned: MonotonicTime,
    waking: AbortHandle,
}

impl AssignmentCoordinator {
    /// Creates the coordinator of this node.
    pub fn new(
        clock: Clock,
        transport: Transport,
        environment: Arc<dyn CoordinatorEnvironment>,
        coordinator_factory: CoordinatorFactory,
    ) -> Self {
        Self { me: transport.local().clone(), clock, transport, environment, coordinator_factory }
    }

    fn now(&self) -> Now {
        Now { moment: self.clock.now(), unix: self.clock.unix() }
    }

    fn run_actions(
        &self,
        myself: &ActorRef<AssignmentCoordinatorMsg>,
        state: &mut AssignmentCoordinatorState,
        actions: Vec<Action>,
    ) {
        for action in actions {
            match action {
                Action::SendLeaseReply(reply) => self.reply(reply),
                Action::RequestRelease { to, partitions, urgency } => {
                    self.request_release(&to, partitions, urgency);
                }
                Action::RequestLostRelease { to, partition, epoch } => {
                    self.request_lost_release(myself, &to, partition, epoch);
                }
                Action::Probe { node, address } => self.probe(myself, node, address),
                Action::Propose(command) => {
                    log_proposal(&command, state.coordinator.control().snapshot.as_deref());
                    self.commit(myself, &state.coordinator, command);
                }
                Action::WakeAt(at) => self.schedule_wake(myself, state, at),
            }
        }
    }

    fn reply(&self, reply: Reply) {
        if reply.to == self.me {
            return self.environment.reply_locally(reply);
        }
        let to = reply.to.node.clone();
        let frame = codec::pack(&LeaseFrame::Reply(reply));
        if let Err(error) = self.transport.cast(&to, Channel::Lease, &frame) {
            tracing::trace!(%to, %error, "lease reply not sent");
        }
    }

    fn request_release(&self, to: &NodeBoot, partitions: Vec<Release>, urgency: Urgency) {
        tracing::debug!(%to, partitions = partitions.len(), ?urgency, "requesting the release of partitions");
        if *to == self.me {
            return self.environment.release_locally(partitions, urgency);
        }
        let frame = codec::pack(&match urgency {
            Urgency::Needed => CoordinatorFrame::RequestRelease(partitions),
            Urgency::Optional => CoordinatorFrame::RequestOptionalRelease(partitions),
        });
        if let Err(error) = self.transport.cast(&to.node, Channel::Coordinator, &frame) {
            tracing::debug!(%to, %error, "release request not sent, the coordinator resends it");
        }
    }

    /// Tells the primary of a lost partition to release the partition, and to report what remains of it.
    fn request_lost_release(
        &self,
        myself: &ActorRef<AssignmentCoordinatorMsg>,
        to: &NodeBoot,
        partition: PartitionId,
        epoch: Epoch,
    ) {
        let request = ClusterRequest::ReleaseLost { partition, epoch };
        let reply = self.environment.send_request(to.node.clone(), request, LOST_RELEASE_WITHIN);
        let myself = myself.clone();
        task::spawn(async move {
            let response = match reply.await {
                Some(Ok(ClusterReply::LostReleased(response))) => Some(response),
                _ => None,
            };
            drop(myself.cast(AssignmentCoordinatorMsg::LostReleased { partition, epoch, answer: response }));
        });
    }

    fn probe(&self, myself: &ActorRef<AssignmentCoordinatorMsg>, node: NodeBoot, address: String) {
        let transport = self.transport.clone();
        let myself = myself.clone();
        task::spawn(async move {
            let probe = transport.probe(&address, PROBE_WITHIN).await;
            tracing::debug!(%node, %address, ?probe, "probed a member without a session");
            drop(myself.cast(AssignmentCoordinatorMsg::Probed { node, probe }));
        });
    }

    fn commit(
        &self,
        myself: &ActorRef<AssignmentCoordinatorMsg>,
        coordinator: &Coordinator,
        command: Command,
    ) {
        let outline = match &command {
            Command::Publish { outline, .. } | Command::AcceptLoss { outline, .. } => outline,
            Command::UpdateInSync(_) => {
                let committing = self.environment.commit(command, COMMIT_WITHIN);
                let myself = myself.clone();
                task::spawn(async move {
                    let outcome = committing.await;
                    tracing::debug!(?outcome, "proposed changes of replica sets completed");
                    drop(myself.cast(AssignmentCoordinatorMsg::InSyncUpdated));
                });
                return;
            }
            Command::Configure(write) => {
                let key = write.key.clone();
                tracing::debug!(%key, "proposing an internal configuration write");
                let committing = self.environment.commit(command, COMMIT_WITHIN);
                let myself = myself.clone();
                task::spawn(async move {
                    let outcome = committing.await;
                    drop(myself.cast(AssignmentCoordinatorMsg::Configured { key, outcome }));
                });
                return;
            }
            Command::Bootstrap(_) | Command::InheritConfiguration(_) | Command::ConfigureAll(_) => return,
        };

        let version = outline.version();
        let failovers = coordinator.failovers_in(outline, |group| self.environment.acknowledges_early(group));
        let recording = self.environment.record_failovers(failovers, COMMIT_WITHIN);
        let committing = self.environment.commit(command, COMMIT_WITHIN);
        let myself = myself.clone();
        task::spawn(async move {
            // The record comes first, because nothing reveals the failover once the snapshot is committed.
            let outcome = if recording.await { committing.await } else { ProposalOutcome::Unknown };
            drop(myself.cast(AssignmentCoordinatorMsg::Committed { version, outcome }));
        });
    }

    fn schedule_wake(
        &self,
        myself: &ActorRef<AssignmentCoordinatorMsg>,
        state: &mut AssignmentCoordinatorState,
        at: MonotonicTime,
    ) {
        if let Some(Timer { planned, waking }) = &state.timer {
            if *planned <= at && !waking.is_finished() {
                return;
            }
            waking.abort();
        }
        let wait = self.clock.until(at).max(Duration::from_millis(1));
        let myself = myself.clone();
        let waking = task::spawn(async move {
            maintenance_timer::sleep(wait).await;
            drop(myself.cast(AssignmentCoordinatorMsg::Tick));
        });
        state.timer = Some(Timer { planned: at, waking: waking.abort_handle() });
    }

    fn handle_request(
        &self,
        myself: &ActorRef<AssignmentCoordinatorMsg>,
        state: &mut AssignmentCoordinatorState,
        request: ClusterRequest,
        reply_to: ReplySender,
    ) -> Vec<Action> {
        let now = self.now();
        let before = state.coordinator.control().snapshot.clone();

        let (result, condition) = match request {
            ClusterRequest::CreatePartitions => match state.coordinator.handle_create_request(now) {
                Ok((actions, first)) => (Ok(actions), WaitCondition::Created { first }),
                Err(error) => (Err(error), WaitCondition::Created { first: false }),
            },
            ClusterRequest::Rebalance => {
                (state.coordinator.handle_rebalance_request(now), WaitCondition::Rebalanced)
            }
            ClusterRequest::Depart { node, departure: how } => {
                (state.coordinator.handle_departure(now, &node, how), WaitCondition::Departed(node))
            }
            ClusterRequest::UpdateInSync(steps) => {
                let partitions = steps.iter().map(|step| step.partition).collect();
                (
                    state.coordinator.handle_in_sync_updates(now, steps),
                    WaitCondition::InSyncUpdated(partitions),
                )
            }
            ClusterRequest::AcceptLoss { partition } => (
                state.coordinator.handle_loss_request(now, partition),
                WaitCondition::LossAccepted(partition),
            ),
            ClusterRequest::ChangeSetting(setting) => {
                tracing::info!(%setting, "changing a cluster setting");
                (state.coordinator.handle_setting_request(now, setting), WaitCondition::Set)
            }
            ClusterRequest::SetLease(length) => {
                (state.coordinator.handle_set_lease(now, length), WaitCondition::LeaseSet)
            }
            ClusterRequest::Upgrade => {
                (state.coordinator.handle_upgrade_request(now), WaitCondition::Upgraded)
            }
            ClusterRequest::Report { .. } => {
                drop(reply_to.send(Ok(ClusterReply::Report(None))));
                return Vec::new();
            }
            ClusterRequest::ReleaseLost { .. } | ClusterRequest::PreviewLoss { .. } => {
                drop(reply_to.send(Ok(ClusterReply::LostReleased(Err(LossNotAccepted::NotSealing)))));
                return Vec::new();
            }
            // The node handles these requests before they reach the coordinator.
            ClusterRequest::ListReplicas | ClusterRequest::BorrowPermit { .. } => return Vec::new(),
            ClusterRequest::Preview { add, remove } => {
                drop(
                    reply_to
                        .send(state.coordinator.preview(add as usize, &remove).map(ClusterReply::Preview)),
                );
                return Vec::new();
            }
            ClusterRequest::PullSnapshot { known } => {
                let newer = before.filter(|snapshot| snapshot.version > known);
                drop(reply_to.send(Ok(ClusterReply::NewerSnapshot(newer))));
                return Vec::new();
            }
        };

        match result {
            Ok(actions) => {
                state.request_count += 1;
                let number = state.request_count;
                state.waiting.push(WaitingRequest { number, condition, reply_to, before });

                let myself = myself.clone();
                task::spawn(async move {
                    tokio::time::sleep(SETTLE_WITHIN).await;
                    drop(myself.cast(AssignmentCoordinatorMsg::RequestExpired(number)));
                });
                actions
            }
            Err(error) => {
                drop(reply_to.send(Err(error)));
                Vec::new()
            }
        }
    }

    /// Responds to the waiting requests that are now fulfilled.
    fn respond_to_waiting(&self, state: &mut AssignmentCoordinatorState) {
        if state.waiting.is_empty() {
            return;
        }

        let snapshot = state.coordinator.control().snapshot.clone();
        let settled = state.coordinator.is_settled();
        let mut remaining = Vec::new();
        for waiting in state.waiting.drain(..) {
            let Some(snapshot) = &snapshot else {
                remaining.push(waiting);
                continue;
            };

            let done = match &waiting.condition {
                WaitCondition::Created { .. } => true,
                WaitCondition::Rebalanced => settled,
                WaitCondition::InSyncUpdated(_) => !state.coordinator.is_updating_in_sync(),
                WaitCondition::LossAccepted(_) | WaitCondition::Upgraded | WaitCondition::LeaseSet => false,
                WaitCondition::Set => !state.coordinator.is_changing_setting(),
                WaitCondition::Departed(node) => state.coordinator.has_departed(node),
            };
            if !done {
                remaining.push(waiting);
                continue;
            }

            drop(waiting.reply_to.send(Ok(completed_reply(
                &waiting.condition,
                waiting.before.as_deref(),
                snapshot,
            ))));
        }
        state.waiting = remaining;
    }
}

/// Fails all waiting requests with `error`.
fn reject_waiting(state: &mut AssignmentCoordinatorState, error: &AskError) {
    for waiting in state.waiting.drain(..) {
        drop(waiting.reply_to.send(Err(error.clone())));
    }
}

fn completed_reply(condition: &WaitCondition, before: Option<&Snapshot>, now: &Snapshot) -> ClusterReply {
    match condition {
        WaitCondition::Created { first } => ClusterReply::Created { version: now.version, changed: *first },
        WaitCondition::Departed(_) | WaitCondition::LossAccepted(_) => {
            ClusterReply::Done { version: now.version }
        }
        WaitCondition::InSyncUpdated(partitions) => {
            let record = |partition: &PartitionId| Some((*partition, now.assignment(*partition)?.record()));
            ClusterReply::Records(partitions.iter().filter_map(record).collect())
        }
        WaitCondition::Set => setting_reply(before, now),
        WaitCondition::LeaseSet => {
            let choice = |snapshot| lease::Setting::recorded_in(snapshot).map(|it| (it.origin, it.target));
            ClusterReply::SettingApplied {
                version: now.version,
                changed: before.and_then(choice) != choice(now),
            }
        }
        WaitCondition::Upgraded => ClusterReply::SettingApplied {
            version: now.version,
            changed: before.is_none_or(|before| before.cluster_version() != now.cluster_version()),
        },
        WaitCondition::Rebalanced => ClusterReply::Rebalanced {
            version: now.version,
            changed: before.is_none_or(|before| before.version != now.version),
            certificate: certify_change(before, now, GroupId::Users).unwrap_or_default(),
        },
    }
}

/// Responds to the requests to accept a loss, once their outcome is known.
fn respond_to_loss_requests(state: &mut AssignmentCoordinatorState) {
    for (partition, outcome) in state.coordinator.take_loss_outcomes() {
        tracing::warn!(%partition, ?outcome, "request to accept a loss completed");
        let is_for = |condition: &WaitCondition| matches!(condition, WaitCondition::LossAccepted(lost) if *lost == partition);
        for waiting in state.waiting.extract_if(.., |waiting| is_for(&waiting.condition)) {
            let response = match &outcome {
                LossOutcome::Accepted(accepted) => Ok(ClusterReply::LossAccepted(accepted.clone())),
                LossOutcome::Rejected(reason) => Err(reason.clone()),
                // Dropping the request without a response tells the caller that the outcome is unknown.
                LossOutcome::Unknown => continue,
            };
            drop(waiting.reply_to.send(response));
        }
    }
}

/// Responds to the requests to raise the cluster's version, once the outcome is known.
fn respond_to_upgrade_requests(state: &mut AssignmentCoordinatorState) {
    let is_upgrade = |waiting: &WaitingRequest| matches!(waiting.condition, WaitCondition::Upgraded);
    if state.waiting.iter().any(is_upgrade)
        && state.coordinator.has_upgrade_ended()
        && let Some(snapshot) = &state.coordinator.control().snapshot
    {
        for waiting in state.waiting.extract_if(.., |waiting| is_upgrade(waiting)) {
            let reply = completed_reply(&waiting.condition, waiting.before.as_deref(), snapshot);
            drop(waiting.reply_to.send(Ok(reply)));
        }
    }
}

/// Responds to the requests to change the lease duration, once the outcome is known.
fn respond_to_lease_changes(state: &mut AssignmentCoordinatorState) {
    if !state.coordinator.take_lease_completed() {
        return;
    }
    let Some(snapshot) = &state.coordinator.control().snapshot else { return };
    for waiting in
        state.waiting.extract_if(.., |waiting| matches!(waiting.condition, WaitCondition::LeaseSet))
    {
        let reply = completed_reply(&waiting.condition, waiting.before.as_deref(), snapshot);
        drop(waiting.reply_to.send(Ok(reply)));
    }
}

/// Responds to the requests whose setting was rejected.
fn respond_to_rejected_settings(state: &mut AssignmentCoordinatorState) {
    let Some(reason) = state.coordinator.take_setting_failure() else { return };
    tracing::warn!(error = %reason, "cluster setting not changed");
    for waiting in state.waiting.extract_if(.., |waiting| matches!(waiting.condition, WaitCondition::Set)) {
        drop(waiting.reply_to.send(Err(reason.clone())));
    }
}

/// Returns the response for a setting that was applied, including whether its value has changed.
fn setting_reply(before: Option<&Snapshot>, now: &Snapshot) -> ClusterReply {
    let specs = |snapshot: &Snapshot| -> Vec<GroupSpec> {
        snapshot.groups.iter().map(|group| group.spec.clone()).collect()
    };
    let changed = before.is_none_or(|before| specs(before) != specs(now));
    ClusterReply::SettingApplied { version: now.version, changed }
}

#[cfg_attr(feature = "async-trait", ractor::async_trait)]
impl Actor for AssignmentCoordinator {
    type Msg = AssignmentCoordinatorMsg;
    type State = AssignmentCoordinatorState;
    type Arguments = ();

    async fn pre_start(
        &self,
        myself: ActorRef<Self::Msg>,
        (): (),
    ) -> Result<Self::State, ActorProcessingErr> {
        let coordinator = (self.coordinator_factory)();
        let flushing = self.environment.flush_proposals();
        let is_flushing = flushing.is_some();
        if let Some(flushing) = flushing {
            task::spawn(async move {
                flushing.await;
                drop(myself.cast(AssignmentCoordinatorMsg::Flushed));
            });
        }
        Ok(AssignmentCoordinatorState {
            coordinator,
            is_leader: false,
            is_flushing,
            peers: SortedMap::new(),
            timer: None,
            waiting: Vec::new(),
            request_count: 0,
            logged: None,
        })
    }

    async fn handle(
        &self,
        myself: ActorRef<Self::Msg>,
        message: Self::Msg,
        state: &mut Self::State,
    ) -> Result<(), ActorProcessingErr> {
        let now = self.now();
        let coordinator = &mut state.coordinator;
        coordinator.set_known_kinds(self.environment.known_kinds());

        let actions = match message {
            AssignmentCoordinatorMsg::PeerUp(info) => {
                state.peers.insert(info.id.clone(), info.clone());
                coordinator.handle_peer_up(now, &info)
            }
            AssignmentCoordinatorMsg::PeerDown(id) => {
                state.peers.remove(&id);
                coordinator.handle_peer_down(now, &id)
            }
            AssignmentCoordinatorMsg::PeerSilent(id) => {
                state.peers.remove(&id);
                coordinator.handle_peer_silent(now, &id)
            }
            AssignmentCoordinatorMsg::PeerStalled(id) => {
                coordinator.handle_peer_stalled(now, &id);
                Vec::new()
            }
            AssignmentCoordinatorMsg::Probed { node, probe } => {
                coordinator.handle_probed(now, &node, probe == Probe::Refused)
            }
            AssignmentCoordinatorMsg::Leadership { leader, term, first_entry_applied } => {
                state.is_leader = leader.as_ref() == Some(&self.me.node);
                if !state.is_leader {
                    // The next leader may still commit what these requests proposed. This node signals that by naming
                    // itself as the leader.
                    reject_waiting(state, &AskError::NotLeader { leader: Some(self.me.node.clone()) });
                } else if let Some(contact) = self.environment.take_last_contact(term) {
                    state.coordinator.handle_last_contact(now, term, contact);
                }
                if let Some(boot) = self.environment.exited_boot() {
                    state.coordinator.handle_own_boot_exited(boot);
                }
                if let Some(known) = self.environment.known_lease() {
                    state.coordinator.set_known_lease(known);
                }
                state.coordinator.handle_leadership(now, leader, term, first_entry_applied)
            }
            AssignmentCoordinatorMsg::Flushed => {
                state.is_flushing = false;
                coordinator.handle_control(now, &self.environment.control_state())
            }
            // Ignore acknowledgements while flushing. Without one, the coordinator grants no lease and declares no
            // member lost.
            AssignmentCoordinatorMsg::QuorumAck { .. } if state.is_flushing => Vec::new(),
            AssignmentCoordinatorMsg::QuorumAck { term, stamp } => {
                coordinator.set_voters(now.moment, self.environment.voters(term).unwrap_or_default());
                coordinator.handle_quorum_ack(now, term, stamp)
            }
            AssignmentCoordinatorMsg::ControlStateChanged(control) => {
                coordinator.handle_control(now, &control)
            }
            AssignmentCoordinatorMsg::StalledDisks(nodes) => coordinator.handle_stalled_disks(now, nodes),
            AssignmentCoordinatorMsg::FullNodes(nodes) => coordinator.handle_full_nodes(now, nodes),
            AssignmentCoordinatorMsg::Unreadable(unreadable) => {
                coordinator.handle_unreadable(now, unreadable)
            }
            AssignmentCoordinatorMsg::Lagging(reports) => coordinator.handle_lagging(now, reports),
            AssignmentCoordinatorMsg::FailedStarts(reports) => coordinator.handle_failed_starts(now, reports),
            AssignmentCoordinatorMsg::Started(version) => coordinator.handle_started(now, version),
            AssignmentCoordinatorMsg::ChildrenMoved(members) => {
                coordinator.handle_children_moved(now, members)
            }
            AssignmentCoordinatorMsg::Committed { version, outcome } => {
                log_outcome(version, &outcome);
                match outcome {
                    ProposalOutcome::Committed(outcome) => {
                        coordinator.handle_snapshot_outcome(now, Some(&outcome))
                    }
                    ProposalOutcome::Unknown => coordinator.handle_snapshot_outcome(now, None),
                    ProposalOutcome::TooLong { len, max } => {
                        let (actions, error) = coordinator.handle_proposal_too_large(now, len, max);
                        tracing::error!(%version, %error, "snapshot is too large to be committed");
                        reject_waiting(state, &error);
                        actions
                    }
                }
            }
            AssignmentCoordinatorMsg::InSyncUpdated => {
                // Read the control state directly, because the message with the new state may still be in this actor's
                // mailbox.
                let mut actions = coordinator.handle_control(now, &self.environment.control_state());
                actions.extend(coordinator.handle_in_sync_outcome(now));
                actions
            }
            AssignmentCoordinatorMsg::Configured { key, outcome } => {
                // Read the control state directly, because the message with the new state may still be in this actor's
                // mailbox.
                let mut actions = coordinator.handle_control(now, &self.environment.control_state());
                let committed = match &outcome {
                    ProposalOutcome::Committed(outcome) => Some(outcome),
                    ProposalOutcome::Unknown | ProposalOutcome::TooLong { .. } => None,
                };
                actions.extend(coordinator.handle_configure_outcome(now, &key, committed));
                actions
            }
            AssignmentCoordinatorMsg::LostReleased { partition, epoch, answer: response } => {
                coordinator.handle_lost_release(now, partition, epoch, response)
            }
            AssignmentCoordinatorMsg::LeaseRequest(request) => {
                coordinator.handle_lease_request(now, &request)
            }
            AssignmentCoordinatorMsg::LeaseNeed { from, need } => {
                coordinator.handle_lease_need(&from, need);
                Vec::new()
            }
            AssignmentCoordinatorMsg::Request(request, reply_to) => {
                self.handle_request(&myself, state, request, reply_to)
            }
            AssignmentCoordinatorMsg::Tick => {
                state.timer = None;
                coordinator.handle_tick(now)
            }
            AssignmentCoordinatorMsg::RequestExpired(number) => {
                // Dropping the request without a response tells the caller that the outcome is unknown.
                state.waiting.retain(|waiting| waiting.number != number);
                Vec::new()
            }
            AssignmentCoordinatorMsg::LeftCluster { create_with_one_node } => {
                *coordinator = (self.coordinator_factory)();
                if create_with_one_node {
                    coordinator.create_with_one_node();
                }
                state.is_leader = false;
                let mut actions = Vec::new();
                for info in state.peers.values() {
                    actions.extend(coordinator.handle_peer_up(now, info));
                }
                actions
            }
        };
        tumen_core::check!(state.coordinator);

        self.run_actions(&myself, state, actions);
        self.environment.report_failbacks(state.coordinator.paused_failbacks(now.moment));
        log_failure(state);

        respond_to_loss_requests(state);
        respond_to_rejected_settings(state);
        respond_to_upgrade_requests(state);
        respond_to_lease_changes(state);
        self.respond_to_waiting(state);
        Ok(())
    }

    async fn post_stop(
        &self,
        _: ActorRef<Self::Msg>,
        state: &mut Self::State,
    ) -> Result<(), ActorProcessingErr> {
        if let Some(Timer { waking, .. }) = state.timer.take() {
            waking.abort();
        }
        Ok(())
    }
}

// Log lines about proposed snapshots.

/// Logs a proposal. `before` is the current snapshot.
fn log_proposal(command: &Command, before: Option<&Snapshot>) {
    if !tracing::enabled!(tracing::Level::DEBUG) {
        return;
    }

    match command {
        Command::Publish { outline, .. } => {
            let version = outline.version();
            let members = changed_members(outline, before);
            let reason = match (before, members.is_empty()) {
                (None, _) => "first snapshot",
                (Some(_), false) => "members changed",
                (Some(_), true) => "partitions reassigned",
            };
            tracing::debug!(%version, reason, ?members, "proposing a snapshot");
        }
        Command::AcceptLoss { outline, partition, .. } => {
            tracing::debug!(
                version = %outline.version(), reason = "loss accepted", %partition,
                "proposing a snapshot"
            );
        }
        Command::UpdateInSync(steps) => {
            tracing::debug!(steps = steps.len(), "proposing changes of replica sets");
        }
        Command::Configure(_)
        | Command::ConfigureAll(_)
        | Command::Bootstrap(_)
        | Command::InheritConfiguration(_) => {}
    }
}

/// Members whose boot or status changes, each with the new status.
fn changed_members(outline: &ProposedSnapshot, before: Option<&Snapshot>) -> Vec<String> {
    let previous = before.map_or(&[][..], |before| &before.members);
    let members = outline.members();
    let differs =
        |member: &&Member| !previous.iter().any(|was| was.id() == member.id() && was.status == member.status);
    let is_removed = |was: &&Member| !members.iter().any(|member| member.name() == was.name());
    let changed = members.iter().filter(differs).map(|member| format!("{} {:?}", member.id(), member.status));
    changed.chain(previous.iter().filter(is_removed).map(|was| format!("{} removed", was.id()))).collect()
}

/// Logs the outcome of a proposed snapshot.
fn log_outcome(version: Version, outcome: &ProposalOutcome) {
    match outcome {
        ProposalOutcome::Committed(CommandOutcome::Published { .. }) => {
            tracing::debug!(%version, "snapshot committed");
        }
        ProposalOutcome::Committed(reason) => {
            tracing::debug!(%version, ?reason, "proposed snapshot rejected, computing it again");
        }
        ProposalOutcome::Unknown => {
            tracing::debug!(%version, "no majority confirmed the proposed snapshot in time, proposing it again");
        }
        // The caller logs this as an error.
        ProposalOutcome::TooLong { .. } => {}
    }
}

/// Logs the reason why no snapshot was proposed, if it is a new one.
fn log_failure(state: &mut AssignmentCoordinatorState) {
    if let Some(error) = state.coordinator.take_strategy_failure() {
        tracing::error!(%error, "assignment strategy failed, the current snapshot stays");
    }
    if let Some(error) = state.coordinator.take_kinds_failure() {
        tracing::error!(%error, "kinds in the cluster's data are unknown, no node is admitted");
    }
    let error = state.coordinator.last_error();
    if error != state.logged.as_deref() {
        tracing::debug!(error, "snapshot not proposed or rejected, retrying");
        state.logged = error.map(str::to_owned);
    }
}
