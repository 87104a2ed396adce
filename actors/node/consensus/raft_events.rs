//! Follows the events of this node's Raft node, and passes them to the coordinator. Also does the leader's work other
//! than creating snapshots: it announces the leader, the voters and the newest snapshot.
//!
//! ```text
//!  leadership ─▶ Coordinator, LeaseKeeper; "I lead" to every session
//!  state ──────▶ Coordinator, Snapshots ─▶ topic `assignments`, retained
//!  while leading: a majority's acknowledgement every L/10 · the right voters
//! ```

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::sync::broadcast::error::TryRecvError;
use tumen_core::SortedMap;
use tumen_core::cluster::consensus::control::ControlState;
use tumen_core::cluster::consensus::frames::CoordinatorFrame;
use tumen_core::cluster::consensus::voters::{self, MemberState, Spreading, Voters};
use tumen_core::cluster::health::Reason;
use tumen_core::cluster::membership::departures::Departures;
use tumen_core::cluster::membership::member::Status;
use tumen_core::cluster::placement::snapshot::Snapshot;
use tumen_core::cluster::recovery::lost_majority::Lineage;
use tumen_core::cluster::topics::Topic;
use tumen_core::ids::{NodeBoot, NodeName, StoreId, Version};

use super::raft_node::RaftNode;
use crate::actor_port::ActorPort;
use crate::cluster::assignment_coordinator::AssignmentCoordinatorMsg;
use crate::cluster::consensus::{self, Leadership};
use crate::cluster::lease_keeper::LeaseKeeperMsg;
use crate::cluster::pubsub::Hub;
use crate::codec;
use crate::maintenance_timer;
use crate::node::lifecycle::{Lifecycle, StartError};
use crate::node::membership::cluster_view::KnownVoters;
use crate::node::parts::NodeParts;
use crate::opaque::Opaque;
use crate::store::Store;
use crate::transport::{self, Channel, Transport};

/// Interval between a leader's checks of the voters.
const CHECK_VOTERS_EVERY: Duration = Duration::from_millis(100);
/// Interval between a node's checks that it still has a voting right.
const CHECK_VOTING_RIGHT_EVERY: Duration = Duration::from_secs(1);
/// Number of checks without a voting right, and without a leader's message, after which the node stops its Raft node.
const RETIRE_AFTER_CHECKS: u32 = 10;
/// Deadline for a change of voters.
const CHANGE_WITHIN: Duration = Duration::from_secs(5);
/// Deadline for a successor to lead. The other voters elect a leader in less time.
pub(crate) const LEADERSHIP_WITHIN: Duration = Duration::from_secs(1);
/// Time for which a leader keeps the members' store ids. A node that joins a later generation of its cluster gets a new one.
const STORE_IDS_VALID_FOR: Duration = Duration::from_secs(5);
/// Deadline for a node to return its store id.
const STORE_ID_WITHIN: Duration = Duration::from_millis(500);

/// Starts the tasks that follow the events of the current Raft node. They end with it.
pub(crate) fn spawn_raft_tasks(parts: &Arc<Opaque<NodeParts>>) {
    let raft_node = parts.raft.load();
    let consensus = &raft_node.handle;
    let coordinator = parts.runtime.ports.coordinator.clone();
    let tasks: [BoxFuture<'static, ()>; 5] = [
        Box::pin(follow_consensus(Arc::clone(parts), consensus.clone())),
        Box::pin(follow_acks(coordinator, consensus.clone())),
        Box::pin(keep_voters(Arc::clone(parts), consensus.clone())),
        Box::pin(retire_when_not_voter(Arc::clone(parts), consensus.clone())),
        Box::pin(watch_for_failure(Arc::clone(&parts.lifecycle), Arc::clone(&raft_node))),
    ];
    for task in tasks {
        parts
            .lifecycle
            .spawn_on_until_stopping(&parts.transport.control_runtime(), raft_node.follow(task).boxed());
    }
}

/// Stops this node's Raft node, and starts another one over the store that `open` returns, with its tasks. See
/// [`CurrentRaftNode::replace`](super::raft_node::CurrentRaftNode::replace).
pub(crate) async fn replace_raft_node(
    parts: &Arc<Opaque<NodeParts>>,
    open: impl FnOnce(&Store) -> Result<Store, StartError> + Send,
) -> Result<(), StartError> {
    parts.raft.replace(open).await?;
    parts.rollback_detector.handle_votes_replaced();
    spawn_raft_tasks(parts);
    Ok(())
}

/// Waits until the Raft node exits unexpectedly, and then shuts down the node.
///
/// Consensus fails if its store fails. Submitted records may then be lost, and the store rejects further records until
/// it is reopened. If the node continued, it would remain a voter that never responds, while looking healthy to
/// observers. So the process exits with the reason, and its next boot reads what is really on disk.
async fn watch_for_failure(lifecycle: Arc<Lifecycle>, raft_node: Arc<RaftNode>) {
    if let Some(reason) = raft_node.failed().await {
        lifecycle.spawn_fail(format!("consensus failed: {reason}"));
    }
}

/// Passes Raft's events to the components that need them.
async fn follow_consensus(parts: Arc<Opaque<NodeParts>>, consensus: consensus::Handle) {
    let mut leadership = consensus.leadership();
    let mut snapshots = consensus.snapshots();
    let mut state = consensus.state();
    let mut known = None;

    loop {
        // The leadership is read before the state, so the state contains everything that was applied by then. The
        // coordinator must have all of it before it learns that it may act.
        let latest = leadership.borrow_and_update().clone();
        let control = Arc::clone(&state.borrow_and_update().state);

        // Two snapshots may have been committed since, and subscribers need both.
        loop {
            match snapshots.try_recv() {
                Ok(snapshot) => handle_snapshot(&parts, &consensus, &snapshot),
                // A gap in the versions shows which snapshots were missed.
                Err(TryRecvError::Lagged(_)) => {}
                Err(TryRecvError::Empty | TryRecvError::Closed) => break,
            }
        }
        handle_state(&parts, &consensus, &control);
        if known.as_ref() != Some(&latest) {
            handle_leadership(&parts, &consensus, &latest);
            known = Some(latest);
        }

        let changed = tokio::select! {
            biased;
            changed = state.changed() => changed,
            changed = leadership.changed() => changed,
        };
        if changed.is_err() {
            return;
        }
    }
}

fn handle_state(parts: &NodeParts, consensus: &consensus::Handle, control: &Arc<ControlState>) {
    parts.runtime.ports.coordinator.cast(AssignmentCoordinatorMsg::ControlStateChanged(Arc::clone(control)));
    parts.configuration.apply(control);
    if let Some(snapshot) = &control.snapshot {
        handle_snapshot(parts, consensus, snapshot);
    }
}

fn handle_snapshot(parts: &NodeParts, consensus: &consensus::Handle, snapshot: &Arc<Snapshot>) {
    parts.adopt_cluster(snapshot);
    let is_new = parts.view.snapshots.update(Arc::clone(snapshot));
    if is_new && consensus.leadership().borrow().is_leader {
        announce_snapshot(&parts.hub, snapshot);
    }
}

fn handle_leadership(parts: &NodeParts, consensus: &consensus::Handle, leadership: &Leadership) {
    let leader = leadership.leader.as_ref().map(tracing::field::display);
    tracing::info!(leader, term = %leadership.term, ready = leadership.first_entry_applied, "leadership changed");
    parts.runtime.ports.coordinator.cast(AssignmentCoordinatorMsg::Leadership {
        leader: leadership.leader.clone(),
        term: leadership.term,
        first_entry_applied: leadership.first_entry_applied,
    });

    // Pass the newest acknowledgement on again. The coordinator ignores one that arrives before it knows the term, and
    // would grant no lease until the next one.
    let newest_ack = *consensus.acks().borrow();
    if let Some(ack) = newest_ack.filter(|ack| ack.term == leadership.term) {
        parts
            .runtime
            .ports
            .coordinator
            .cast(AssignmentCoordinatorMsg::QuorumAck { term: ack.term, stamp: ack.at });
    }

    // The leader of the cluster that this node joins may have announced itself already.
    if !parts.runtime.lease_guard.is_leaving() {
        parts.view.leader.learn(leadership.leader.as_ref(), leadership.term);
    }
    if !leadership.is_leader {
        withdraw_announcements(parts);
    }

    if leadership.is_leader && leadership.first_entry_applied && !parts.runtime.lease_guard.is_leaving() {
        let cluster = consensus.cluster();
        let leader = parts.id.node.clone();
        let frame = CoordinatorFrame::AnnounceLeader { cluster, leader, term: leadership.term };
        announce_to_all(&parts.transport, &frame);
        if let Some(snapshot) = parts.view.snapshots.newest() {
            announce_snapshot(&parts.hub, &snapshot);
        }
        parts.configuration.announce_as_leader();
    }

    // While openraft waits for the disk, it does not learn of a newer leader.
    let is_outdated = parts.view.leader.term() > leadership.term && parts.raft.store().writes().is_waiting;
    if !is_outdated && let Some(leader) = &leadership.leader {
        parts.runtime.ports.lease_keeper.cast(LeaseKeeperMsg::Leader(leader.clone()));
    }
}

/// While this node leads: passes each acknowledgement by a majority to the coordinator, which can then grant leases.
async fn follow_acks(coordinator: ActorPort<AssignmentCoordinatorMsg>, consensus: consensus::Handle) {
    let mut acks = consensus.acks();
    acks.mark_changed();
    while acks.changed().await.is_ok() {
        let Some(ack) = *acks.borrow_and_update() else { continue };
        coordinator.cast(AssignmentCoordinatorMsg::QuorumAck { term: ack.term, stamp: ack.at });
    }
}

/// While this node leads: ensures that the right nodes vote, in the right number and zones, and announces the voters.
async fn keep_voters(parts: Arc<Opaque<NodeParts>>, consensus: consensus::Handle) {
    let mut leadership = consensus.leadership();
    let mut snapshots = parts.view.snapshots.subscribe();
    let mut store_ids = StoreIds::default();
    let mut spreading = Spreading::default();
    let mut refreshed_at = parts.clock.now();
    let mut ticks = maintenance_timer::Ticks::every(CHECK_VOTERS_EVERY);

    loop {
        if leadership
            .wait_for(|current| current.first_entry_applied && !current.is_transferring)
            .await
            .is_err()
        {
            return;
        }
        // Check a new snapshot immediately. Until its members vote, the cluster depends on the previous voters.
        tokio::select! {
            biased;
            _ = ticks.tick() => {}
            _ = snapshots.changed() => {}
        }

        let snapshot = snapshots.borrow_and_update().clone();
        if parts.clock.now().since(refreshed_at) >= STORE_IDS_VALID_FOR {
            store_ids = StoreIds::default();
            refreshed_at = parts.clock.now();
        }

        let (present, is_committed) = {
            let metrics = consensus.metrics();
            let metrics = metrics.borrow();
            (metrics.voters.clone(), metrics.voters_committed)
        };
        let member_states = match &snapshot {
            Some(snapshot) => store_ids.member_states(&parts, &consensus, snapshot).await,
            None => Vec::new(),
        };
        if is_committed {
            announce_voters(&parts, &consensus, voters::active_voters(&member_states, &present));
        }
        let Some(snapshot) = snapshot else { continue };

        let departures = Departures::of(&consensus.state().borrow().state.configuration);
        let now = parts.clock.now();
        let term = leadership.borrow().term;
        spreading.handle_steady(now, term, steady_members(&parts, &snapshot, &departures));

        let needed = voters::next_voters(&member_states, &departures, &present, consensus.store_id());
        let is_optional = needed.is_none();
        let next = match needed {
            None if is_committed => {
                spreading.next_voters(now, &member_states, &present, consensus.store_id())
            }
            needed => needed,
        };
        let Some(next) = next else { continue };

        let successors =
            voters::successors_of_leader(&member_states, &departures, &present, &next, consensus.store_id());
        if transfer_leadership(&parts, &consensus, &successors).await {
            // The successor changes the voters.
            continue;
        }

        tracing::info!(from = ?present, to = ?next, "changing the voters");
        let deadline = parts.clock.now() + CHANGE_WITHIN + consensus.allowance().for_voter_change();
        if let Err(error) = consensus.set_voters(&next, deadline).await {
            tracing::warn!(%error, retry_in = ?CHECK_VOTERS_EVERY, "voters not changed, retrying");
            if is_optional {
                spreading.handle_failure(parts.clock.now());
            }
            store_ids = StoreIds::default();
            tokio::time::sleep(CHECK_VOTERS_EVERY).await;
        }
    }
}

/// Returns the members that are currently healthy: they are up, connected and not leaving, their disks work, and they
/// don't keep failing.
fn steady_members(parts: &NodeParts, snapshot: &Snapshot, departures: &Departures) -> Vec<NodeBoot> {
    // Without zones, no vote needs to move. Skip the work, because the leader calls this ten times a second.
    if snapshot.members.iter().all(|member| member.info.zone.is_none()) {
        return Vec::new();
    }

    let health = parts.view.health.last();
    let reasons = health.iter().flat_map(|(assessment, _)| &assessment.reasons);
    let problems = reasons.filter(|reason| {
        matches!(reason, Reason::DiskStalled { .. } | Reason::DiskSlow { .. } | Reason::FailbackPaused(_))
    });
    let unhealthy: Vec<&NodeName> = problems.filter_map(Reason::node).collect();

    let steady = snapshot.servers().filter(|member| {
        member.status == Status::Up
            && !snapshot.is_silent(member)
            && (*member.id() == parts.id || parts.view.peers.is_connected(member.id()))
            && departures.get(member.id()).is_none()
            && !unhealthy.contains(&member.name())
    });
    steady.map(|member| member.id().clone()).collect()
}

/// Transfers the leadership to the one of these voters that has the most of the log. Returns true if another node leads now.
async fn transfer_leadership(parts: &NodeParts, consensus: &consensus::Handle, successors: &Voters) -> bool {
    let replication = consensus.metrics().borrow().replication.clone();
    let best = successors.iter().max_by_key(|(store_id, _)| replication.get(*store_id).copied());
    let Some((_, successor)) = best else { return false };

    let transferred = consensus.transfer_leadership(successor, parts.clock.now() + LEADERSHIP_WITHIN).await;
    if let Err(error) = &transferred {
        tracing::info!(%successor, %error, "Raft leadership not transferred, the next voters elect a leader");
    }
    transferred.is_ok()
}

/// Stops openraft on a node that no longer votes. No node sends it messages, so it would miss a leader and request votes
/// forever.
///
/// The node has lost its voting right if its own log and the leader say so, and if it has received no leader's message for a
/// while. A learner that is about to vote receives messages all the time. An error costs little: the node's votes stay in
/// its store, and a leader's next message starts openraft again.
async fn retire_when_not_voter(parts: Arc<Opaque<NodeParts>>, consensus: consensus::Handle) {
    let mut ticks = maintenance_timer::Ticks::every(CHECK_VOTING_RIGHT_EVERY);
    let mut checks = 0;
    let mut last_message = consensus.last_leader_message();
    loop {
        ticks.tick().await;
        let has_lost_vote = !has_voting_right(&parts.view.voters, &parts.id.node, &consensus);
        let silent = std::mem::replace(&mut last_message, consensus.last_leader_message()) == last_message;
        checks = if has_lost_vote && silent { checks + 1 } else { 0 };
        if checks < RETIRE_AFTER_CHECKS {
            continue;
        }
        checks = 0;
        let deadline = parts.clock.now() + CHANGE_WITHIN;
        match consensus.retire(deadline).await {
            Ok(()) => tracing::info!(store_id = %consensus.store_id(), "node is no longer a voter"),
            Err(error) => {
                tracing::debug!(
                    %error, retry_in = ?CHECK_VOTING_RIGHT_EVERY * RETIRE_AFTER_CHECKS,
                    "Raft node not retired, retrying"
                );
            }
        }
    }
}

/// Returns true if this node has a voting right, if that is uncertain, or if its Raft node does not run.
fn has_voting_right(voters: &KnownVoters, me: &NodeName, consensus: &consensus::Handle) -> bool {
    let metrics = consensus.metrics();
    let metrics = metrics.borrow();
    let is_excluded = voters.excludes(me, &metrics);
    !metrics.running || metrics.voters.contains_key(&consensus.store_id()) || !is_excluded
}

/// Announces the voters to every node, if they have changed.
fn announce_voters(parts: &NodeParts, consensus: &consensus::Handle, nodes: BTreeSet<NodeName>) {
    let leadership = consensus.leadership().borrow().clone();
    let term = leadership.term;
    if leadership.is_leader
        && !parts.runtime.lease_guard.is_leaving()
        && parts.view.voters.learn(term, nodes.clone())
    {
        let cluster = consensus.cluster();
        announce_to_all(&parts.transport, &CoordinatorFrame::AnnounceVoters { cluster, term, voters: nodes });
    }
}

fn announce_to_all(transport: &Transport, frame: &CoordinatorFrame) {
    let frame = codec::pack(frame);
    for session in transport.sessions() {
        if let Err(error) = transport.cast(&session.peer.node, Channel::Coordinator, &frame) {
            tracing::debug!(to = %session.peer, %error, "leader announcement not sent");
        }
    }
}

/// Announces this node's leadership to a new peer, if this node leads. The leader and the term are read together,
/// because a previous leader that was frozen receives its successor's term before it learns that it no longer leads.
pub(crate) fn announce_leadership_to(parts: &NodeParts, node: &NodeName) {
    let leadership = parts.raft.consensus().leadership().borrow().clone();
    // A node that leaves its cluster does not lead the nodes that it joins.
    if !leadership.first_entry_applied || parts.runtime.lease_guard.is_leaving() {
        return;
    }
    let cluster = parts.raft.consensus().cluster();
    let term = leadership.term;
    let leads = CoordinatorFrame::AnnounceLeader { cluster, leader: parts.id.node.clone(), term };
    let voters = parts.view.voters.announced_in(term);
    let voting = voters.map(|voters| CoordinatorFrame::AnnounceVoters { cluster, term, voters });
    for frame in [Some(leads), voting].into_iter().flatten() {
        if let Err(error) = parts.transport.cast(node, Channel::Coordinator, &codec::pack(&frame)) {
            tracing::debug!(to = %node, %error, "leader announcement not sent");
        }
    }
}

/// Announces the leadership again to the new members of a recovered cluster. A node may have received the announcement
/// just before it left the previous generation, and forgotten it then. Unless it votes, it would never learn the
/// voters, and would never become ready.
pub(crate) fn announce_to_rejoined(parts: &NodeParts, previous: &Snapshot, snapshot: &Snapshot) {
    if Lineage::from(snapshot).recoveries() == 0 || parts.identity.each_side_serves() {
        return;
    }

    for member in snapshot.members.iter().filter(|member| !previous.names(member.id())) {
        announce_leadership_to(parts, member.name());
    }
}

/// Message on the topic `assignments`.
#[derive(serde::Serialize, serde::Deserialize)]
pub(crate) enum SnapshotFrame {
    /// The whole snapshot.
    Full(Arc<Snapshot>),
    /// The version of a snapshot that nodes have to request.
    Version(Version),
}

/// Topic on which the leader retains the current snapshot.
pub(crate) fn assignments_topic() -> Topic {
    Topic::new("assignments").expect("a short name")
}

/// Announces a snapshot to all nodes, and retains it for later subscribers. A large snapshot is announced by its version
/// only.
fn announce_snapshot(hub: &Hub, snapshot: &Arc<Snapshot>) {
    let mut frame = codec::pack(&SnapshotFrame::Full(Arc::clone(snapshot)));
    if frame.len() > transport::CONTROL_LEN_MAX / 4 {
        frame = codec::pack(&SnapshotFrame::Version(snapshot.version));
    }
    if let Err(error) = hub.retain(&assignments_topic(), frame) {
        tracing::warn!(version = %snapshot.version, %error, "snapshot not announced, other nodes request it instead");
    }
}

/// Withdraws this node's announcements, because it no longer leads. Later subscribers must not receive them.
pub(crate) fn withdraw_announcements(parts: &NodeParts) {
    parts.hub.release(&assignments_topic());
    parts.configuration.withdraw();
}

/// Caches the members' store ids, so that each boot is asked only once.
#[derive(Default)]
pub(crate) struct StoreIds(SortedMap<NodeBoot, StoreId>);

impl StoreIds {
    /// Returns each member's standing as a voter, as this node sees it. Callers have none.
    pub(crate) async fn member_states(
        &mut self,
        parts: &NodeParts,
        consensus: &consensus::Handle,
        snapshot: &Snapshot,
    ) -> Vec<MemberState> {
        // A node that moves between sides gets a new store id there, and keeps its boot id.
        let may_stay = !parts.identity.each_side_serves();
        self.0.retain(|id, _| may_stay && snapshot.members.iter().any(|member| member.id() == id));
        let mut member_states = Vec::with_capacity(snapshot.members.len());
        for member in snapshot.servers() {
            let has_moved = parts.identity.is_of_other_side(member.id());
            let reachable =
                *member.id() == parts.id || (parts.view.peers.is_connected(member.id()) && !has_moved);
            if reachable && !self.0.contains_key(member.id()) {
                let deadline = parts.clock.now() + STORE_ID_WITHIN;
                if let Ok(store_id) = consensus.store_id_of(member.name(), deadline).await {
                    self.0.insert(member.id().clone(), store_id);
                }
            }
            member_states.push(MemberState::new(member, self.0.get(member.id()).copied(), reachable));
        }
        member_states
    }
}
