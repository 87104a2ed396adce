//! Bootstrapping and joining. A node either bootstraps a cluster or joins one. If two clusters with the same name meet,
//! they become one.
//!
//! ```text
//!  data of a cluster on its disk ▶ never founds: continues with that cluster, and includes it in its greeting
//!  has seeds ────────────────────▶ never founds: requests a lease until a cluster admits it
//!  --bootstrap-expect N ─────────▶ waits for N nodes and all seeds; the first by name founds, unless one has a cluster
//!  neither ──────────────────────▶ founds once no living node knows it; drops that cluster for an older one of its name
//! ```
//!
//! [`tumen_core::cluster::membership::bootstrap`] decides when a node may bootstrap a cluster.
//!
//! While a node drops its cluster, it responds to no requests. It removes its Raft node, its partitions, its names, its
//! dispatch table and finally its lease, so that it requests admission without any remains of the old cluster. Names
//! and children are claimed again afterwards ([`crate::names`]). If a client may rely on anything else, the cluster is
//! not dropped.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::oneshot;
use tokio::time::{Instant, MissedTickBehavior};
use tumen_core::UnixMillis;
use tumen_core::cluster::backup::restore::Restore;
use tumen_core::cluster::configuration::Configuration;
use tumen_core::cluster::consensus::control;
use tumen_core::cluster::membership::bootstrap::{BootstrapAction, CHECK_INTERVAL_MS};
use tumen_core::cluster::membership::greeting::{ClusterSummary, Greeting, MeetingOutcome};
use tumen_core::cluster::placement::snapshot::Snapshot;
use tumen_core::ids::{ClusterId, Generation, Kind, NodeBoot, PartitionId, Version};

use super::join_blockers::Bootstrapper;
use crate::clock;
use crate::cluster::assignment_coordinator::AssignmentCoordinatorMsg;
use crate::cluster::consensus;
use crate::cluster::lease_keeper::LeaseKeeperMsg;
use crate::names::registry::reclaim::PreviousChildren;
use crate::node::consensus::raft_events;
use crate::node::health::events::Event;
use crate::node::parts::NodeParts;
use crate::opaque::Opaque;
use crate::partitions::manager_messages::PartitionManagerMsg;
use crate::partitions::router::RouterMsg;
use crate::replication::LoadedReplicas;
use crate::store::Store;

/// Interval between a bootstrapping node's checks.
const CHECK_EVERY: Duration = Duration::from_millis(CHECK_INTERVAL_MS);

/// Timeout for bootstrapping a cluster.
const BOOTSTRAP_WITHIN: Duration = Duration::from_secs(10);

/// A node that has dropped its cluster bootstraps another one if it meets no member of any cluster for this long.
const REFOUND_AFTER: Duration = Duration::from_secs(5);

/// Time for a node that drops its cluster to become a member of this one. After it, the two nodes exchange greetings again.
const ADMITTED_WITHIN: Duration = Duration::from_secs(5);

/// Returns the cluster whose data is on this node's disk.
pub(crate) fn stored_cluster(store: &Store, replicas: &LoadedReplicas) -> Option<ClusterSummary> {
    let bootstrap = consensus::stored_bootstrap(store);
    let id = bootstrap.as_ref().map(|bootstrap| bootstrap.id).or(replicas.cluster())?;
    Some(ClusterSummary {
        id,
        bootstrapped_at: bootstrap.as_ref().map_or(UnixMillis(0), |bootstrap| bootstrap.bootstrapped_at),
        generation: bootstrap.as_ref().map_or(Generation::ZERO, |bootstrap| bootstrap.generation),
        version: Version::ZERO,
        members: 1,
        stranded: false,
        // It is unknown what an earlier boot acknowledged.
        has_client_data: true,
    })
}

/// Bootstraps a cluster once no living node can know this node. Returns early if the node finds an existing cluster
/// first.
pub(crate) async fn bootstrap_cluster(parts: Arc<Opaque<NodeParts>>) {
    let Some(bootstrapper) = &parts.admission.bootstrapper else { return };

    let mut ticks = tokio::time::interval(CHECK_EVERY);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        if parts.raft.knows_its_cluster()
            || (parts.raft.belongs_to_cluster() && !bootstrapper.was_interrupted)
        {
            bootstrapper.handle_cluster_found();
            return;
        }
        if parts.admission.check_bootstrap(bootstrapper, &parts.members, &parts.transport)
            == BootstrapAction::Bootstrap
        {
            break;
        }
    }

    found(&parts, bootstrapper, ClusterId(clock::random_u64()), parts.clock.unix(), None).await;
}

/// Bootstraps a cluster with this node as its only voter. `inherited` is the configuration of the cluster that the new
/// one continues.
pub(crate) async fn found(
    parts: &NodeParts,
    bootstrapper: &Bootstrapper,
    id: ClusterId,
    bootstrapped_at: UnixMillis,
    inherited: Option<Configuration>,
) {
    // A cluster that continues another one awaits a restore only if that one did.
    let configuration = match inherited {
        Some(configuration) => configuration,
        None if bootstrapper.awaits_restore => Restore::awaited().to_configuration(),
        None => Configuration::default(),
    };

    let bootstrap = control::BootstrapRecord {
        id,
        name: bootstrapper.cluster.clone(),
        bootstrapped_at,
        generation: Generation::ZERO,
        groups: bootstrapper.groups.clone(),
    };
    tracing::info!(cluster = %bootstrap.name, id = %bootstrap.id, "founding a cluster");
    parts.identity.record_bootstrapped(bootstrap.id, bootstrap.bootstrapped_at);

    let deadline = parts.clock.now() + BOOTSTRAP_WITHIN;
    if let Err(error) =
        parts.raft.consensus().bootstrap_cluster(bootstrap, &configuration, &BTreeMap::new(), deadline).await
    {
        tracing::error!(%error, "cluster not bootstrapped");
    }
}

/// Handles a new session. If the two nodes belong to different clusters, one of these may have to be dropped.
pub(crate) fn handle_greeting(parts: &Arc<Opaque<NodeParts>>, peer: &Greeting) {
    let (Some(ours), Some(theirs)) = (parts.identity.cluster_summary(), &peer.member_of) else { return };
    match ours.meet(theirs) {
        MeetingOutcome::Compatible => {}
        MeetingOutcome::TheyYield => {
            let task = check_admitted(Arc::clone(parts), peer.info.id.clone());
            parts.lifecycle.spawn_until_stopping(task);
        }
        // A greeting from before this node began to leave is outdated.
        MeetingOutcome::Yield | MeetingOutcome::Conflict if parts.runtime.lease_guard.is_leaving() => {}
        MeetingOutcome::Yield if !begin_leaving(parts) => {
            // A client has just got a reply, and now relies on this cluster. Reconnect, so that the next greeting
            // includes that.
            parts.transport.disconnect(&peer.info.id);
        }
        MeetingOutcome::Yield => {
            tracing::warn!(
                ours = %ours.id, theirs = %theirs.id, node = %peer.info.id,
                "met an older cluster of the same name: this node drops its own cluster, which has no clients, and joins"
            );

            let lifecycle = Arc::clone(&parts.lifecycle);
            let parts = Arc::clone(parts);
            lifecycle.spawn(async move {
                leave_cluster(&parts, ours.id, PreviousChildren::Claimed).await;
                if !parts.identity.each_side_serves() {
                    let task = bootstrap_again(Arc::clone(&parts));
                    parts.lifecycle.spawn_until_stopping(task);
                }
            });
        }
        MeetingOutcome::Conflict => {
            let rejection = tumen_core::cluster::membership::greeting::PeerRejection::TwoClusters {
                name: peer.cluster.clone(),
                ours: ours.id,
                theirs: theirs.id,
            };
            parts.transport.disconnect(&peer.info.id);
            let address = peer.info.address.clone();
            parts.admission.record_rival(&address, &rejection, true);
            parts.view.events.publish(Event::SessionRejected { address, rejection, by_us: true });
        }
    }
}

/// Begins to leave this node's cluster, unless a client relies on it. From then on, the node responds to no requests in
/// that cluster.
fn begin_leaving(parts: &NodeParts) -> bool {
    let begun = parts.identity.begin_leaving();
    if begun {
        // This must not wait, because the leader of the other cluster announces itself next.
        parts.view.forget_leader();
    }
    begun
}

/// Checks that a node has dropped its cluster for this one. Both nodes may have had outdated information when they met, so
/// that neither dropped its cluster. In that case they reconnect and exchange greetings again.
async fn check_admitted(parts: Arc<Opaque<NodeParts>>, node: NodeBoot) {
    tokio::time::sleep(ADMITTED_WITHIN).await;
    let snapshot = parts.view.snapshots.newest();
    let is_member =
        snapshot.and_then(|snapshot| snapshot.member(node.node.as_str()).map(|it| *it.id() == node));
    if is_member != Some(true) && parts.view.peers.is_connected(&node) {
        tracing::info!(%node, "node did not join, reconnecting");
        parts.transport.disconnect(&node);
    }
}

/// Drops the cluster that this node has bootstrapped, or the side that it was in, and requests admission to the other
/// cluster.
pub(crate) async fn leave_cluster(
    parts: &Arc<Opaque<NodeParts>>,
    cluster: ClusterId,
    children: PreviousChildren,
) {
    {
        // From here on no component receives a snapshot of this cluster.
        let _guard = parts.runtime.lock_delivery();
        parts.view.leave_cluster(cluster);
    }

    if let Err(error) =
        raft_events::replace_raft_node(parts, |previous| parts.raft.recreate_store(previous)).await
    {
        return parts
            .lifecycle
            .fail(format!("the data of the former cluster cannot be removed: {error}"))
            .await;
    }

    // States can only be merged on another side.
    let states = if parts.identity.each_side_serves() {
        parts.runtime.replication.export_states().await
    } else {
        Vec::new()
    };

    // The partitions must finish their writes before those of the next cluster begin.
    let (done, idle) = oneshot::channel();
    parts.runtime.ports.manager.cast(PartitionManagerMsg::LeaveCluster(done));
    // If the manager has crashed in the meantime, it runs no partitions.
    drop(idle.await);

    {
        let _guard = parts.runtime.lock_delivery();
        raft_events::withdraw_announcements(parts);
        parts.runtime.names.handle_cluster_left(children);
        parts.runtime.ports.router.cast(RouterMsg::LeftCluster);
        // A side creates its first snapshot with the nodes that are present.
        let create_with_one_node = parts.identity.each_side_serves();
        parts.runtime.ports.coordinator.cast(AssignmentCoordinatorMsg::LeftCluster { create_with_one_node });

        parts.identity.forget_own_clusters();
        parts.view.snapshots.clear();
        parts.configuration.forget();
        parts.runtime.invariant_monitor.record_left_cluster();
        parts.runtime.ports.lease_keeper.cast(LeaseKeeperMsg::LeftCluster);
    }

    if !states.is_empty() {
        parts.lifecycle.spawn_until_stopping(transfer_states(Arc::clone(parts), states));
    }
}

/// Sends these states to be merged, once this node is a member of the other side.
async fn transfer_states(parts: Arc<Opaque<NodeParts>>, states: Vec<(PartitionId, Kind, Bytes)>) {
    let mut snapshots = parts.view.snapshots.subscribe();
    let is_member = |snapshot: &Option<Arc<Snapshot>>| {
        snapshot.as_ref().is_some_and(|snapshot| snapshot.names(&parts.id))
    };
    if snapshots.wait_for(is_member).await.is_ok() {
        let count = states.len();
        let result = parts.runtime.router.transfer_states(states).await;
        tracing::info!(
            states = count,
            merged = result.merged,
            changes = result.changes,
            dropped = result.dropped,
            "states of this node merged into the joined cluster"
        );
    }
}

/// Bootstraps another cluster, if the cluster that this node has met disappears before admitting it.
async fn bootstrap_again(parts: Arc<Opaque<NodeParts>>) {
    let mut ticks = tokio::time::interval(CHECK_EVERY);
    let mut alone_since = Instant::now();
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    while !parts.raft.belongs_to_cluster() {
        ticks.tick().await;
        if parts.identity.is_connected_to_members() {
            alone_since = Instant::now();
        } else if alone_since.elapsed() >= REFOUND_AFTER {
            return bootstrap_cluster(parts).await;
        }
    }
}

/// Dials these addresses until a snapshot with other members lists this node. From then on, the snapshot has the
/// addresses. A node that bootstraps a cluster without these members keeps dialling them, so that the two clusters
/// meet.
pub(crate) async fn dial_members(parts: Arc<Opaque<NodeParts>>, members: Vec<String>) {
    if members.is_empty() {
        return;
    }
    tracing::info!(members = members.len(), "contacting the members of the previous cluster");
    for address in &members {
        parts.transport.add_seed(address);
    }
    let mut snapshots = parts.view.snapshots.subscribe();
    let is_admitted = |snapshot: &Option<Arc<Snapshot>>| {
        let snapshot = snapshot.as_deref();
        snapshot.is_some_and(|snapshot| {
            snapshot.names(&parts.id) && snapshot.servers().any(|member| *member.id() != parts.id)
        })
    };
    if snapshots.wait_for(is_admitted).await.is_err() {
        return;
    }
    let seeds = parts.members.seeds().fixed;
    for address in members.iter().filter(|address| !seeds.contains(address)) {
        parts.transport.remove_seed(address);
    }
}
