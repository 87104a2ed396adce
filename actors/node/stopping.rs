//! Stops a node gracefully. The node hands over its partitions, then its children, its vote and its leadership. It then
//! runs the hooks of the remaining children, workers and entities, and waits until the other nodes can do without its
//! replicas. Finally it finishes its clients' requests, returns its lease and closes its sessions.
//!
//! ```text
//!  departure, committed ─▶ partitions served and writable elsewhere ─▶ children ─▶ vote ─▶ leadership ─▶ hooks ─▶ casts ─▶ replicas ─▶ close
//!        └ each step has a time limit, and all of them end immediately if no node stays that could take over
//! ```
//!
//! Handlers of workers and entities may run for 80 % of the time, and hooks for 95 %. A step that only waits for other nodes
//! gets half of the remaining time, so that the last one has some too.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::time::{Instant, sleep};
use tumen_core::cluster::arbiter::has_outsiders;
use tumen_core::cluster::consensus::requests::{ClusterReply, ClusterRequest};
use tumen_core::cluster::consensus::voters;
use tumen_core::cluster::health::margin::{Exit, Facts};
use tumen_core::cluster::membership::member::Status;
use tumen_core::cluster::membership::start_marks::Mark;
use tumen_core::cluster::placement::coordinator::Departure;
use tumen_core::cluster::placement::snapshot::Snapshot;
use tumen_core::ids::{GroupId, NodeBoot, NodeName, Version};
use tumen_core::names::directories;
use tumen_core::partitions::reconcile::local_assignments;
use tumen_core::sorting::CollectOrdered;

use super::arbiter::arbitration;
use super::consensus::raft_events::{LEADERSHIP_WITHIN, StoreIds};
use super::health::retained_report::RetainedReport;
use super::parts::NodeParts;
use super::placement::placement_reports::IN_PLACE_TOPIC;
use crate::names::Names;
use crate::partitions::stop_hooks;
use crate::task;
use crate::transport::Transport;

/// Time for the last lease request to reach the leader before the sessions close.
const LEASE_RETURN_DELAY: Duration = Duration::from_millis(50);

/// Interval between checks for children that still run here.
const CHECK_CHILDREN_EVERY: Duration = Duration::from_millis(10);

/// Interval between checks for nodes that stay.
const CHECK_EVERY: Duration = Duration::from_millis(50);

/// The handover is abandoned after this many consecutive checks that find no node that stays. One check is not enough,
/// because a session may be briefly interrupted.
const EMPTY_CHECKS_MAX: u32 = 4;

/// Time for casts before the last hooks, if other nodes may be stopping too. Their receivers may never run again.
const FLUSH_WITHIN: Duration = Duration::from_secs(2);

/// Time for other nodes to handle the last casts to their children.
const RETURNS_WITHIN: Duration = Duration::from_secs(5);

/// Interval between two requests for the counted replicas, and the timeout for the leader's response.
const CHECK_REPLICAS_EVERY: Duration = Duration::from_millis(100);
const REPLICAS_WITHIN: Duration = Duration::from_secs(2);

/// Number of a stopping peer's partitions that are probed to see whether they still serve, and the timeout for their
/// responses.
const PROBES_MAX: usize = 256;
const PROBE_WITHIN: Duration = Duration::from_millis(150);

/// The deadlines for the stages of a shutdown.
#[derive(Clone, Copy)]
struct Deadlines {
    handlers: Instant,
    handovers: Instant,
    hooks: Instant,
    all: Instant,
}

impl Deadlines {
    fn within(time: Duration) -> Self {
        let all = Instant::now() + time;
        Self { handlers: all - time / 5, handovers: all - time / 10, hooks: all - time / 20, all }
    }
}

/// Stops a node's parts in the reverse order of their start.
pub(super) async fn stop(parts: &NodeParts, last_calls: BoxFuture<'_, ()>) {
    let deadlines = Deadlines::within(parts.lifecycle.stop_within);
    if !parts.lifecycle.begin_stopping() {
        parts.lifecycle.tasks_ended().await;
        return;
    }

    tracing::info!(node = %parts.id, "stopping, handing over partitions and children");
    if parts.lifecycle.failure().is_some() {
        // A failed node no longer serves, and cannot commit anything.
        return close(parts, deadlines.all).await;
    }

    tokio::select! {
        biased;
        () = depart_once_possible(parts) => {}
        () = hand_over(parts, deadlines) => {}
        () = end_handlers_from(parts, deadlines.handlers) => {}
    }
    let _ = tokio::time::timeout_at(deadlines.hooks, last_calls).await;
    close(parts, deadlines.all).await;
}

async fn hand_over(parts: &NodeParts, deadlines: Deadlines) {
    let names = &parts.runtime.names;
    let table = &parts.runtime.worker_table;
    let in_place = &parts.runtime.in_place;
    in_place.end_by(deadlines.handlers);
    names.stop_children_by(deadlines.handovers);

    let half = || sleep(time_until(deadlines.hooks) / 2);
    let workers_finish = || !table.handovers().is_empty();

    while_others_stay(parts, patience(parts, deadlines, workers_finish), hand_over_partitions(parts)).await;
    while_others_stay(parts, patience(parts, deadlines, || is_leaving(parts)), hand_over_children(names))
        .await;
    while_others_stay(parts, half(), hand_over_vote(parts)).await;
    if while_others_stay(parts, half(), hand_over_leadership(parts)).await == Some(true) {
        // A new leader of an older version may not know yet that this node is leaving.
        while_others_stay(parts, half(), hand_over_partitions(parts)).await;
    }

    // On a cluster's only node, flush the casts now, because their only receivers are about to stop.
    let is_alone = parts.runtime.lease_guard.actor_tracker().is_alone();
    if is_alone {
        let _ = tokio::time::timeout(time_until(deadlines.hooks) / 4, flush_messages(parts)).await;
    }

    // These effects may call whatever remains on this node.
    in_place.wait(&parts.runtime.lease_guard, deadlines.handovers).await;
    in_place.close();

    // If all nodes stop together, this one may have inherited the partitions that wait for the effects of another.
    while successors(parts).is_empty() && has_peer_with_effects(parts) && Instant::now() < deadlines.handlers
    {
        sleep(CHECK_EVERY).await;
    }

    // The remaining children stop first, because their hooks may call workers and entities.
    let for_children = time_until(deadlines.hooks) * 3 / 4;
    tokio::select! {
        biased;
        () = names.stop_children() => {}
        () = stop_hooks::wait_until_lease_is_lost(&parts.runtime.lease_guard) => {
            tracing::warn!("stop hooks of children cannot run without a lease, their node stops");
        }
        () = sleep(for_children) => {
            tracing::warn!(within = ?for_children, "children did not stop in time, their node stops");
        }
    }

    // If all replicas of a partition stop, its workers serve here until another node has a copy.
    let until_copied = || sleep(time_until(deadlines.handovers));
    if parts.view.snapshots.newest().is_some_and(|it| !local_assignments(&parts.id, &it).is_empty()) {
        while_others_stay(parts, until_copied(), wait_for_replicas(parts)).await;
    }

    // Casts may be for the workers that remain on this node.
    let mut for_casts = time_until(deadlines.hooks) / 2;
    if !is_alone {
        for_casts = for_casts.min(FLUSH_WITHIN);
    }
    let _ = tokio::time::timeout(for_casts, parts.runtime.router.flush_casts()).await;
    stop_hooks::stop_remaining(table, &parts.runtime.lease_guard, deadlines.hooks).await;

    // No code of an actor runs any more, so this covers all that hooks and tasks have sent.
    while_others_stay(parts, sleep(time_until(deadlines.all) * 3 / 4), flush_messages(parts)).await;
    let for_returns = RETURNS_WITHIN.min(time_until(deadlines.all) / 2);
    while_others_stay(parts, std::future::pending(), wait_for_returns(names, for_returns)).await;
    names.handle_hooks_ended();

    // This comes last, because a large transfer takes all the time that it gets. The transfers have been running during
    // the earlier steps.
    while_others_stay(parts, until_copied(), wait_for_replicas(parts)).await;
    if successors(parts).is_empty() {
        // No node is left that would miss the partitions.
        *parts.lifecycle.exit.lock() = Exit::default();
        warn_of_losses(parts);
        let _ = tokio::time::timeout_at(deadlines.handlers, wait_for_stopping_peers(parts)).await;
    }
    arbitration::store_last_copy(parts, deadlines.all).await;
}

/// Waits until the casts of this node, and what it has published, no longer need it.
async fn flush_messages(parts: &NodeParts) {
    parts.runtime.router.flush_casts().await;
    parts.runtime.names.flush_casts().await;

    // A publisher outside any actor may never pause.
    let begun = Instant::now();
    while parts.runtime.exchange.is_sending() && begun.elapsed() < FLUSH_WITHIN {
        sleep(CHECK_EVERY).await;
    }
}

/// Waits for this node's open casts. A moving child returns its unhandled casts, and only their sender can pass them to
/// the next instance.
async fn wait_for_returns(names: &Names, within: Duration) {
    let begun = Instant::now();
    while names.has_open_casts() && begun.elapsed() < within {
        sleep(CHECK_CHILDREN_EVERY).await;
    }
}

/// Logs what is lost when the last node of a cluster without disks stops.
fn warn_of_losses(parts: &NodeParts) {
    let Some(snapshot) = parts.view.snapshots.newest() else { return };
    if parts.identity.info.is_caller() || !snapshot.servers().all(|it| it.info.shows(Mark::InMemory)) {
        return;
    }

    if parts.identity.info.shows(Mark::KeepsCopy) && !has_outsiders(&snapshot) {
        if snapshot.users().spec.replicated {
            tracing::warn!(
                "last node stops, entities and replicated state are lost: only a data directory keeps them"
            );
        }
        return;
    }

    // The next cluster starts the declared singletons again.
    let table = parts.runtime.names.table();
    let declared = directories().flat_map(|id| table.declarations(id)).filter(|it| it.renamed_to.is_none());
    let children = table.count(b"", |_, entry| entry.child().is_some()).saturating_sub(declared.count());
    let has_records = !table.select_meta(b"", 1).is_empty();
    let configuration = parts.configuration.of(snapshot.cluster);
    if children > 0 || has_records || configuration.is_some_and(|it| it.of_users("").next().is_some()) {
        tracing::warn!(
            children,
            "last node stops, children, saved state, schedules, metadata and configuration are lost: only a data directory or \
             an arbiter with a copy keeps them"
        );
    }
}

/// Waits for peers that are stopping too. If all nodes stop together, the handlers on a busy node need the other nodes
/// for their lease and as replicas. A partition keeps responding until its handlers have finished.
async fn wait_for_stopping_peers(parts: &NodeParts) {
    let Some(snapshot) = parts.view.snapshots.newest() else { return };
    let mut partitions = Vec::new();
    for member in &snapshot.members {
        if *member.id() != parts.id && parts.view.peers.is_connected(member.id()) {
            let led = local_assignments(member.id(), &snapshot).into_keys();
            partitions.extend(led.filter(|partition| partition.group == GroupId::Users).take(PROBES_MAX));
        }
    }

    loop {
        let probes =
            partitions.iter().map(|partition| parts.runtime.router.running_workers(*partition, PROBE_WITHIN));
        let mut responses = task::join_all(probes).await.into_iter();
        partitions.retain(|_| responses.next().is_some_and(|response| response.is_ok()));

        // Skip partitions that have moved. A node that inherits a partition after its hooks have run serves it until
        // the node exits, so such nodes would wait for themselves or for each other.
        if let Some(newest) = parts.view.snapshots.newest() {
            partitions.retain(|partition| newest.primary_of(*partition) == snapshot.primary_of(*partition));
        }

        if partitions.is_empty() {
            return;
        }
        sleep(CHECK_EVERY).await;
    }
}

fn has_peer_with_effects(parts: &NodeParts) -> bool {
    let Some(snapshot) = parts.view.snapshots.newest() else { return false };
    let is_stopping_peer = |id: &NodeBoot| {
        let is_leaving = snapshot.member(id.node.as_str()).is_some_and(|it| it.status == Status::Leaving);
        is_leaving && *id != parts.id && parts.view.peers.is_connected(id)
    };
    RetainedReport::<bool>::new(&parts.hub, IN_PLACE_TOPIC).collect(is_stopping_peer).next().is_some()
}

/// Drops each handler that runs at this time or later. Never returns.
async fn end_handlers_from(parts: &NodeParts, time: Instant) {
    tokio::time::sleep_until(time).await;
    loop {
        stop_hooks::end_handlers(&parts.runtime.worker_table);
        sleep(CHECK_EVERY).await;
    }
}

/// Waits for half of the remaining time, and again whenever the application's code was still finishing.
async fn patience(parts: &NodeParts, deadlines: Deadlines, is_finishing: impl Fn() -> bool) {
    loop {
        sleep((time_until(deadlines.all) / 2).min(time_until(deadlines.handovers))).await;
        if Instant::now() >= deadlines.handovers || !parts.runtime.lease_guard.is_open() || !is_finishing() {
            return;
        }
    }
}

/// Returns whether the cluster has begun to move this node's work.
fn is_leaving(parts: &NodeParts) -> bool {
    let Some(snapshot) = parts.view.snapshots.newest() else { return false };
    snapshot.member(parts.id.node.as_str()).is_some_and(|member| member.status == Status::Leaving)
}

fn time_until(deadline: Instant) -> Duration {
    deadline.saturating_duration_since(Instant::now())
}

/// Runs a step for as long as some nodes stay, and at most until `patience` completes.
async fn while_others_stay<T>(
    parts: &NodeParts,
    patience: impl Future<Output = ()>,
    step: impl Future<Output = T>,
) -> Option<T> {
    let begun = Instant::now();
    tokio::select! {
        biased;
        done = step => Some(done),
        () = wait_until_alone(parts) => {
            tracing::info!("no other member remains, stopping without a hand-over");
            None
        }
        () = patience => {
            tracing::warn!(
                within = ?begun.elapsed(),
                "hand-over incomplete, the stop continues with its next step"
            );
            None
        }
    }
}

/// Waits until no other member is connected that will stay.
async fn wait_until_alone(parts: &NodeParts) {
    let mut checks = 0;
    while checks < EMPTY_CHECKS_MAX {
        checks = if successors(parts).is_empty() { checks + 1 } else { 0 };
        sleep(CHECK_EVERY).await;
    }
}

/// Returns the connected members that are not about to stop.
fn successors(parts: &NodeParts) -> Vec<NodeName> {
    let Some(snapshot) = parts.view.snapshots.newest() else { return Vec::new() };
    let others = snapshot
        .members
        .iter()
        .filter(|member| *member.id() != parts.id && member.status == Status::Up && !member.info.is_caller());
    others
        .filter(|member| parts.view.peers.is_connected(member.id()))
        .map(|member| member.name().clone())
        .collect()
}

/// Stops the node's parts in the reverse order of their start.
async fn close(parts: &NodeParts, deadline: Instant) {
    tracing::debug!("stopping, ending actors and client sessions");
    parts.runtime.router.end_sessions();
    parts.runtime.names.handle_stopped();
    parts.runtime.router.handle_stopped();

    // No reply leaves the node after this line. Only then may it return its lease.
    parts.lifecycle.close_workers();
    parts.members.leave().await;
    parts.lifecycle.stop_actors().await;
    sleep(LEASE_RETURN_DELAY).await;

    tracing::debug!("stopping, closing the Raft node");
    parts.lifecycle.end_tasks();
    let metrics = parts.raft.consensus().metrics().borrow().clone();
    let was_only_voter = metrics.voters_committed && metrics.voters.values().eq([&parts.id.node]);
    parts.raft.stop().await;
    parts.runtime.replication.stop();
    parts.hub.close();
    parts.runtime.exchange.close();

    tracing::debug!("stopping, closing the sessions with other nodes");
    parts.transport.stop().await;
    parts.members.sessions().close();
    // No further request can arrive, so the replicas' data is final and matches all replies.
    parts.runtime.replication.disk_writer().close().await;
    parts.lifecycle.close_tasks(deadline).await;
    let _ = tokio::time::timeout_at(deadline, arbitration::release(parts, was_only_voter)).await;
    parts.transport.stop_control_threads();
}

/// Announces this node's departure to the leader. Waits until other nodes serve its partitions, and can write to them
/// without the replicas here.
async fn hand_over_partitions(parts: &NodeParts) {
    let Some(snapshot) = parts.view.snapshots.newest() else { return };
    if !others_can_serve(&parts.transport, &parts.id, &snapshot) {
        tracing::info!("no other node can serve, stopping without a hand-over");
        return;
    }
    let departure = Departure::Stop { grace: parts.lifecycle.rejoin_grace };
    let request = ClusterRequest::Depart { node: parts.id.node.clone(), departure };
    if let Err(error) = parts.leader_requests.send_to_leader(request, parts.lifecycle.stop_within).await {
        tracing::warn!(%error, "hand-over of partitions not confirmed, the stop continues with its next step");
    }
}

/// Announces the departure later if that isn't possible when the stop begins, because this node is still joining or no
/// other node can serve yet. Otherwise the later steps would wait for moves that the cluster never starts. Never returns.
async fn depart_once_possible(parts: &NodeParts) {
    let can_depart = || {
        let snapshot = parts.view.snapshots.newest();
        snapshot.is_some_and(|it| it.names(&parts.id) && others_can_serve(&parts.transport, &parts.id, &it))
    };

    let mut snapshots = parts.view.snapshots.subscribe();
    if !can_depart() {
        while !can_depart() {
            // The channel doesn't report new sessions, so these are checked again after a while.
            let _ = tokio::time::timeout(CHECK_EVERY, snapshots.changed()).await;
        }
        hand_over_partitions(parts).await;
    }
    std::future::pending::<()>().await;
}

/// Waits until the partitions can do without this node's replicas (M9).
async fn wait_for_replicas(parts: &NodeParts) {
    let mut snapshot = parts.view.snapshots.newest();
    while snapshot.is_some_and(|snapshot| judge_exit(parts, snapshot)) {
        sleep(CHECK_REPLICAS_EVERY).await;

        // Between two snapshots only voters learn which replicas count.
        let request = ClusterRequest::PullSnapshot { known: Version::ZERO };
        snapshot = match parts.leader_requests.send_to_leader(request, REPLICAS_WITHIN).await {
            Ok(ClusterReply::NewerSnapshot(Some(snapshot))) => Some(snapshot),
            // The copies continue during an election.
            Ok(_) | Err(_) => parts.view.snapshots.newest(),
        };
    }
}

/// Notes what an exit under this snapshot would do, for the last log line. Returns whether the node should stay.
fn judge_exit(parts: &NodeParts, snapshot: Arc<Snapshot>) -> bool {
    let Some(configuration) = parts.configuration.of(snapshot.cluster) else { return false };
    let reached = parts.transport.sessions().into_iter().map(|session| session.peer).collect_set();
    let lagging = parts.view.lagging.current();
    let exit = Exit::of(&Facts::of_replicas(snapshot, reached, lagging, &configuration), &parts.id.node);

    let is_early = exit.is_early();
    *parts.lifecycle.exit.lock() = exit;
    is_early
}

/// Waits until the children of this node run elsewhere, if they can.
async fn hand_over_children(names: &Names) {
    while names.has_children_for_others() || names.keeps_handovers() {
        sleep(CHECK_CHILDREN_EVERY).await;
    }
}

/// Waits until another node has this one's vote, or the other voters have a quorum without it and no node can take it (V5).
/// If a leader left as the only voter, there would be no quorum until it returned.
async fn hand_over_vote(parts: &NodeParts) {
    let consensus = parts.raft.consensus();
    let mut metrics = consensus.metrics();
    let mut snapshots = parts.view.snapshots.subscribe();
    let mut store_ids = StoreIds::default();

    loop {
        let current = metrics.borrow_and_update().clone();
        let snapshot = snapshots.borrow_and_update().clone();
        let name = &parts.id.node;
        let store_id = consensus.store_id();

        // Raft does not inform a node that loses its voting right about the end of the change. The leader does.
        let is_excluded = parts.view.voters.excludes(name, &current);
        let no_longer_votes =
            !current.voters.contains_key(&store_id) && (current.voters_committed || is_excluded);
        if no_longer_votes {
            return;
        }

        let Some(snapshot) = snapshot else { return };
        let member_states = store_ids.member_states(parts, &consensus, &snapshot).await;
        if !voters::waits_for_successors(
            &member_states,
            &current.voters,
            name,
            store_id,
            !current.voters_committed,
        ) {
            return;
        }

        tracing::debug!(
            voters = ?current.voters, joint = current.joint,
            "waiting until other nodes vote in place of this one"
        );
        // Neither channel reports changed connections, so these are checked again after a while.
        let waited = tokio::time::timeout(CHECK_EVERY, async {
            tokio::select! {
                biased;
                changed = metrics.changed() => changed,
                changed = snapshots.changed() => changed,
            }
        });
        if let Ok(Err(_closed)) = waited.await {
            return;
        }
    }
}

/// Transfers leadership to another voter that will stay, if this node leads. Returns true if that voter leads now.
async fn hand_over_leadership(parts: &NodeParts) -> bool {
    let consensus = parts.raft.consensus();
    // A leader that is losing its vote has already begun a transfer. Wait for that, so that the shutdown doesn't
    // interrupt it.
    let mut leadership = consensus.leadership();
    if !leadership.wait_for(|current| !current.is_transferring).await.is_ok_and(|current| current.is_leader) {
        return false;
    }
    let voters = consensus.metrics().borrow().voters.clone();
    let staying = successors(parts);
    let Some(successor) = voters.into_values().find(|voter| staying.contains(voter)) else { return false };
    if let Err(error) = consensus.transfer_leadership(&successor, parts.clock.now() + LEADERSHIP_WITHIN).await
    {
        tracing::info!(%successor, %error, "Raft leadership not transferred, the other voters elect a leader");
        return false;
    }
    true
}

fn others_can_serve(transport: &Transport, me: &NodeBoot, snapshot: &Snapshot) -> bool {
    let sessions = transport.sessions();
    snapshot.members.iter().any(|member| {
        member.id() != me
            && member.status.may_lead()
            && member.info.weight > 0
            && sessions.iter().any(|session| session.peer == *member.id())
    })
}
