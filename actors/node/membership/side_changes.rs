//! Moves this node between the sides of a cluster that is split by a network partition, if availability has priority
//! over consistency. An isolated side becomes a cluster of its own, and sides that meet become one.
//!
//! ```text
//!  checks itself ─ has served no client for long, and is the first of its side ─▶ leaves, founds the next generation
//!  sends its side to every peer ─ own side is the lesser one ─▶ leaves ─▶ requests its lease from the other side
//!                               ─ peer is of another side ────▶ peer is no candidate for this side's snapshots
//!  leads ─ a partition is lost for 2 s ─▶ accepts the loss, and continues with the remaining replicas
//! ```
//!
//! A node leaves its side in the same steps as a lone bootstrapping node leaves its cluster ([`super::bootstrap`]). It takes its names,
//! its children and its mergeable states to the other side.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;
use std::time::Duration;

use tumen_core::MonotonicTime;
use tumen_core::cluster::consensus::control::BootstrapRecord;
use tumen_core::cluster::consensus::requests::ClusterRequest;
use tumen_core::cluster::membership::greeting::{ClusterSummary, MeetingOutcome};
use tumen_core::cluster::membership::member::NodeInfo;
use tumen_core::cluster::membership::sides::{self, CHECK_EVERY_MS, SideMonitor, Verdict};
use tumen_core::cluster::placement::snapshot::Snapshot;
use tumen_core::ids::{ClusterId, Epoch, GroupId, NodeBoot, PartitionId, Version};

use super::bootstrap;
use super::sides::PreviousSide;
use crate::clock;
use crate::maintenance_timer;
use crate::names::registry::reclaim::PreviousChildren;
use crate::node::consensus::raft_events;
use crate::node::parts::NodeParts;
use crate::opaque::Opaque;

/// Number of checks after which this node sends its side to every peer again.
const ANNOUNCE_AGAIN_CHECKS: u32 = 10;
/// Interval at which a bootstrapping node checks whether it has left its previous side.
const CHECK_LEFT_EVERY: Duration = Duration::from_millis(1);
/// Timeout for bootstrapping a cluster.
const BOOTSTRAP_WITHIN: Duration = Duration::from_secs(10);
/// Time for which a partition must be lost before the loss is accepted: a member may be about to return.
const ACCEPT_LOSS_AFTER: Duration = Duration::from_secs(2);
/// Deadline for accepting a loss.
const ACCEPT_WITHIN: Duration = Duration::from_secs(10);

/// Handles a new session with a peer.
pub(crate) fn handle_peer_up(
    parts: &Arc<Opaque<NodeParts>>,
    info: &NodeInfo,
    member_of: Option<ClusterSummary>,
) {
    parts.sides.add_peer(info);
    handle_peer_side(parts, &info.id, member_of, true);
    parts.sides.announce_to(&info.id);
}

/// Handles a peer's message about the side that it belongs to. `None`: it belongs to none. `lists_me` is
/// true if that side has this node as a member that may serve.
pub(crate) fn handle_peer_side(
    parts: &Arc<Opaque<NodeParts>>,
    peer: &NodeBoot,
    side: Option<ClusterSummary>,
    lists_me: bool,
) {
    parts.identity.record_peer_cluster(peer, side.clone());
    parts.sides.update_candidates();

    let Some(theirs) = side else { return };
    if parts.runtime.lease_guard.is_leaving() {
        return;
    }
    if let Some(left_at) = parts.view.snapshots.left_at(theirs.id) {
        // The side that this node left lists it as a member until it notices. Only after that may this node return to it.
        if lists_me || theirs.version < left_at {
            return;
        }
        parts.view.allow_rejoin(theirs.id, theirs.version);
    }

    let Some(ours) = parts.identity.cluster_summary() else { return };
    if ours.id == theirs.id {
        // The peer dropped the announcements of this leader while it was on another side.
        raft_events::announce_leadership_to(parts, &peer.node);
        return;
    }
    if ours.meet_as_side(&theirs) != MeetingOutcome::Yield {
        return;
    }

    tracing::warn!(
        node = %parts.id, ours = %ours.id, theirs = %theirs.id, %peer, serves = !ours.stranded,
        "met the other side of a split cluster, leaving this side and joining the other one with the present names \
         and states"
    );
    if let Some(cluster) = begin_moving(parts, theirs) {
        let parts = Arc::clone(parts);
        let lifecycle = Arc::clone(&parts.lifecycle);
        lifecycle
            .spawn(async move { bootstrap::leave_cluster(&parts, cluster, PreviousChildren::Claimed).await });
    }
}

/// Returns true if a snapshot removes this node from its side, and the node neither leaves nor stops.
pub(crate) fn is_evicted(parts: &NodeParts, before: Option<&Snapshot>, snapshot: &Snapshot) -> bool {
    let may_be = parts.identity.each_side_serves()
        && !parts.runtime.lease_guard.is_leaving()
        && !parts.lifecycle.is_stopping();
    may_be && sides::is_evicted(&parts.id, before, snapshot)
}

/// Handles the removal of this node from its side, which considered it gone. The node leaves and joins again, with its
/// present names and states.
pub(crate) fn handle_evicted(parts: &Arc<Opaque<NodeParts>>, snapshot: &Arc<Snapshot>) {
    let Some(ours) = parts.identity.cluster_summary() else { return };
    tracing::warn!(
        node = %parts.id, cluster = %snapshot.cluster, version = %snapshot.version,
        "other nodes removed this node as unreachable, rejoining with the present names and states"
    );
    let parts = Arc::clone(parts);
    let version = snapshot.version;
    if let Some(cluster) = begin_moving(&parts, ours) {
        let lifecycle = Arc::clone(&parts.lifecycle);
        lifecycle.spawn(async move {
            bootstrap::leave_cluster(&parts, cluster, PreviousChildren::Claimed).await;
            parts.view.allow_rejoin(cluster, version);
        });
    }
}

/// Begins to move this node to another side. Returns the cluster that it leaves, or `None` if it is leaving already.
fn begin_moving(parts: &NodeParts, to: ClusterSummary) -> Option<ClusterId> {
    let snapshot = parts.view.snapshots.newest();
    // Without a snapshot this node may have been about to join another side, and to receive data from it.
    let cluster = snapshot.as_ref().map(|snapshot| snapshot.cluster).or(parts.identity.cluster_id())?;
    if !parts.runtime.lease_guard.force_leaving() {
        return None;
    }
    parts.sides.record_previous(snapshot.as_deref(), parts.configuration.of(cluster));
    parts.identity.begin_move(to);
    parts.identity.client_writes.force_leaving();
    // This must not wait, because the leader of the other side announces itself next.
    parts.view.forget_leader();
    parts.sides.announce();
    parts.sides.update_candidates();
    Some(cluster)
}

/// Bootstraps a cluster for this node's side, as the next generation of the cluster from which it is isolated.
async fn bootstrap_side(parts: &Arc<Opaque<NodeParts>>) {
    let Some(ours) = parts.identity.cluster_summary() else { return };
    let id = ClusterId(clock::random_u64());
    let bootstrapped_at = parts.clock.unix();
    let generation = sides::next_generation(ours.generation, id);
    let side = ClusterSummary {
        id,
        bootstrapped_at,
        generation,
        version: Version::ZERO,
        members: 1,
        stranded: false,
        has_client_data: true,
    };

    tracing::warn!(
        node = %parts.id, from = %ours.id, to = %id, %generation,
        "no node that could grant a lease is reachable, continuing this side as a separate cluster"
    );
    parts.configuration.pull_from_peers(ours.id).await;
    if parts.runtime.lease_guard.is_open() || parts.identity.cluster_id() != Some(ours.id) {
        // In the meantime, the node has received a lease or moved to another side.
        return;
    }

    let Some(cluster) = begin_moving(parts, side) else { return };
    bootstrap::leave_cluster(parts, cluster, PreviousChildren::Claimed).await;

    // Wait for the lease keeper to complete the departure. A bootstrapping node that was elected before then would never announce
    // itself.
    while parts.runtime.lease_guard.is_leaving() {
        maintenance_timer::sleep(CHECK_LEFT_EVERY).await;
    }
    if parts.identity.cluster_id() != Some(id) {
        // In the meantime, the node has met another side, and joins that side.
        return;
    }

    let PreviousSide { groups, configuration, .. } = parts.sides.previous();
    let name = parts.identity.cluster_name.clone();
    let bootstrap = BootstrapRecord { id, name, bootstrapped_at, generation, groups };
    let deadline = parts.clock.now() + BOOTSTRAP_WITHIN;
    if let Err(error) =
        parts.raft.consensus().bootstrap_cluster(bootstrap, &configuration, &BTreeMap::new(), deadline).await
    {
        tracing::warn!(%error, "cluster for this side not bootstrapped, retrying");
    }
}

/// Checks this node's side periodically, for as long as the node runs.
pub(crate) async fn follow(parts: Arc<Opaque<NodeParts>>) {
    let mut side_monitor = SideMonitor::default();
    let mut pending_losses = PendingLosses::default();
    let mut announced = None;
    let mut checks = 0_u32;
    let mut ticks = maintenance_timer::Ticks::every(Duration::from_millis(CHECK_EVERY_MS));

    loop {
        ticks.tick().await;
        if parts.runtime.lease_guard.is_leaving() {
            side_monitor.handle_left();
            continue;
        }

        let ours = parts.identity.cluster_summary();
        let verdict = side_monitor.check(
            &parts.id.node,
            parts.runtime.lease_guard.is_open(),
            ours.as_ref(),
            &parts.sides.neighbours(),
        );
        parts.identity.set_stranded(verdict != Verdict::Fine);
        if verdict == Verdict::Bootstrap && !parts.identity.info.is_caller() {
            bootstrap_side(&parts).await;
            side_monitor.handle_left();
        }

        let ours = parts.identity.cluster_summary().map(|ours| (ours.id, ours.stranded, ours.members));
        checks += 1;
        if announced != ours || checks >= ANNOUNCE_AGAIN_CHECKS {
            announced = ours;
            checks = 0;
            parts.sides.announce();
        }

        parts.sides.update_candidates();
        compare_configurations(&parts);
        pending_losses.check(&parts);
    }
}

/// Logs which entries of this node's previous configuration no longer apply, once the node has the configuration of its
/// new side.
fn compare_configurations(parts: &NodeParts) {
    let now = parts.identity.cluster_id().filter(|ours| parts.configuration.is_up_to_date(*ours));
    if let Some(now) = now.and_then(|ours| parts.configuration.of(ours)) {
        parts.sides.compare_configuration(&now);
    }
}

/// Lost partitions whose loss this node, as the leader, is about to accept.
#[derive(Debug, Default)]
struct PendingLosses {
    since: BTreeMap<(PartitionId, Epoch), MonotonicTime>,
    request_task: Option<tokio::task::JoinHandle<()>>,
}

impl PendingLosses {
    fn check(&mut self, parts: &Arc<Opaque<NodeParts>>) {
        let now = parts.clock.now();
        let lost = parts.view.lost_partitions.current();
        self.since.retain(|(partition, epoch), _| lost.get(partition) == Some(epoch));
        for (partition, epoch) in lost.iter() {
            let Entry::Vacant(entry) = self.since.entry((*partition, *epoch)) else { continue };
            entry.insert(now);
            if partition.group == GroupId::Names {
                parts.runtime.names.handle_directory_lost(*partition);
            }
        }

        let leads = parts.raft.consensus().leadership().borrow().is_leader;
        if !leads || self.request_task.as_ref().is_some_and(|task| !task.is_finished()) {
            return;
        }

        let due = |(_, since): &(_, &MonotonicTime)| now.since(**since) >= ACCEPT_LOSS_AFTER;
        let due: Vec<PartitionId> =
            self.since.iter().filter(due).map(|((partition, _), _)| *partition).collect();
        if due.is_empty() {
            return;
        }

        let parts = Arc::clone(parts);
        let lifecycle = Arc::clone(&parts.lifecycle);
        self.request_task = Some(lifecycle.spawn(async move {
            for partition in due {
                let request = ClusterRequest::AcceptLoss { partition };
                match parts.leader_requests.send_to_leader(request, ACCEPT_WITHIN).await {
                    Ok(_) => {
                        tracing::warn!(
                            %partition,
                            "loss of a partition accepted, it continues with the remaining replicas"
                        );
                    }
                    Err(error) => tracing::info!(
                        %partition, %error,
                        "loss of a partition not accepted yet, retrying"
                    ),
                }
            }
        }));
    }
}
