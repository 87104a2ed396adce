//! Receives the committed snapshots that the leader announces, pulls those that this node missed, and passes them to the
//! components that apply them.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::broadcast::Receiver;
use tokio::sync::broadcast::error::RecvError;
use tumen_core::cluster::consensus::requests::{ClusterReply, ClusterRequest};
use tumen_core::cluster::health::Reason;
use tumen_core::cluster::membership::departures::Departures;
use tumen_core::cluster::membership::gossip::Liveness;
use tumen_core::cluster::placement::snapshot::Snapshot;
use tumen_core::cluster::recovery::power_cuts;
use tumen_core::cluster::replication::quorum_floor::Floor;
use tumen_core::ids::NodeName;
use tumen_core::ids::Version;
use tumen_core::sorting::CollectOrdered;

use crate::cluster::config_store::ConfigStore;
use crate::cluster::health_monitor::{Health, Source};
use crate::cluster::pubsub::TopicEvent;
use crate::cluster::snapshots::Snapshots;
use crate::codec;
use crate::node::arbiter::arbitration;
use crate::node::consensus::raft_events::{SnapshotFrame, assignments_topic};
use crate::node::consensus::{leader_requests, lease_setting};
use crate::node::deploys::older_nodes;
use crate::node::health::events::Event;
use crate::node::membership::cluster_view::takes_nothing;
use crate::node::membership::{lost_members, side_changes};
use crate::node::parts::NodeParts;
use crate::node::recovery::recovering;
use crate::opaque::Opaque;
use crate::partitions::manager_messages::PartitionManagerMsg;
use crate::partitions::router::RouterMsg;
use crate::replication::Replication;
use crate::transport;

/// Deadline for pulling a snapshot from another node.
const PULL_WITHIN: Duration = Duration::from_secs(2);

/// The most announcements that wait. Only the newest snapshot matters.
const ANNOUNCEMENTS_MAX: usize = 64;

/// Handles a snapshot from another node.
fn receive_snapshot(parts: &Arc<Opaque<NodeParts>>, snapshot: Arc<Snapshot>) {
    match snapshot.validate() {
        Ok(()) => accept_snapshot(parts, snapshot),
        Err(error) => tracing::warn!(version = %snapshot.version, %error, "invalid snapshot dropped"),
    }
}

fn accept_snapshot(parts: &Arc<Opaque<NodeParts>>, snapshot: Arc<Snapshot>) {
    if parts.identity.is_other_side(snapshot.cluster) || recovering::is_succeeded_by(parts, &snapshot) {
        return;
    }
    if !arbitration::accepts_snapshot(parts, &snapshot) {
        return;
    }
    parts.adopt_cluster(&snapshot);
    parts.runtime.invariant_monitor.record_snapshot_received(&snapshot);
    parts.view.snapshots.update(snapshot);
}

/// Pulls the newest snapshot from the leader or another node. Does nothing if a pull for this version or a newer one is
/// in progress.
pub(crate) fn catch_up(parts: &Arc<Opaque<NodeParts>>, version: Version) {
    if version > parts.view.applied_version(&parts.id) && parts.view.pull.begin(version) {
        parts.lifecycle.spawn(pull_snapshot(Arc::clone(parts), version));
    }
}

async fn pull_snapshot(parts: Arc<Opaque<NodeParts>>, version: Version) {
    let leader = parts.view.leader.current();
    let others = parts.transport.sessions().into_iter().map(|session| session.peer.node);
    for node in leader.into_iter().chain(others).filter(|node| *node != parts.id.node) {
        let deadline = tokio::time::Instant::now() + PULL_WITHIN;
        let request = ClusterRequest::PullSnapshot { known: parts.view.applied_version(&parts.id) };
        if let Ok(Ok(ClusterReply::NewerSnapshot(Some(snapshot)))) =
            leader_requests::send_request(&parts.transport, &node, None, &request, deadline).await
        {
            accept_snapshot(&parts, snapshot);
        }
        if parts.view.applied_version(&parts.id) >= version {
            break;
        }
    }
    parts.view.pull.end();
}

/// Handles the leaders' announcements.
pub(crate) async fn follow_announcements(parts: Arc<Opaque<NodeParts>>) {
    let mut announcements = parts.hub.subscribe(&assignments_topic(), ANNOUNCEMENTS_MAX);
    while let Some(event) = announcements.recv().await {
        // A missed snapshot is replaced by the next one, or pulled when a lease names its version.
        let TopicEvent::Message(message) = event else { continue };
        match codec::decode(&message.body, transport::CONTROL_LEN_MAX) {
            Ok(SnapshotFrame::Full(snapshot)) => receive_snapshot(&parts, snapshot),
            Ok(SnapshotFrame::Version(version)) => catch_up(&parts, version),
            Err(error) => {
                tracing::warn!(from = %message.publisher, %error, "malformed snapshot announcement dropped");
            }
        }
    }
}

/// Keeps the lease from waiting for the application's runtime, if a snapshot takes nothing from this node.
pub(crate) async fn follow_harmless(parts: Arc<Opaque<NodeParts>>, mut snapshots: Receiver<Arc<Snapshot>>) {
    let mut previous: Option<Arc<Snapshot>> = None;
    loop {
        let next = match snapshots.recv().await {
            Ok(snapshot) => snapshot,
            Err(RecvError::Lagged(_)) => continue,
            Err(RecvError::Closed) => return,
        };

        let released = parts.runtime.lease.releases();
        if previous.is_some_and(|previous| takes_nothing(&parts.id, &released, &previous, &next)) {
            parts.view.applied_snapshot.record_harmless(Arc::clone(&next), &parts.runtime.ports.lease_keeper);
        }
        previous = Some(next);
    }
}

/// Passes each new snapshot to the components that apply it. The router and the partition manager receive the same one.
pub(crate) async fn follow_snapshots(parts: Arc<Opaque<NodeParts>>, mut snapshots: Receiver<Arc<Snapshot>>) {
    let mut dialled = BTreeSet::new();
    let mut previous: Option<Arc<Snapshot>> = None;
    loop {
        let snapshot = match snapshots.recv().await {
            Ok(snapshot) => snapshot,
            // A gap in the versions shows which snapshots were missed.
            Err(RecvError::Lagged(_)) => continue,
            Err(RecvError::Closed) => return,
        };
        // This node may have left the cluster of this snapshot, or of the previous one.
        previous = previous.filter(|previous| previous.cluster == snapshot.cluster);

        let guard = parts.runtime.lock_delivery();
        if parts.view.snapshots.cluster() != Some(snapshot.cluster)
            || parts.view.snapshots.has_left(snapshot.cluster)
        {
            continue;
        }
        if side_changes::is_evicted(&parts, previous.as_deref(), &snapshot) {
            side_changes::handle_evicted(&parts, &snapshot);
            // The previous snapshot is dropped, so that the next one does not count as a second removal.
            previous = None;
            continue;
        }

        older_nodes::handle_snapshot(&parts, previous.as_deref(), &snapshot);
        lease_setting::handle_snapshot(&parts, previous.as_deref(), &snapshot);
        if snapshot.servers().count() > 1 {
            parts.identity.record_other_members();
        }
        if snapshot.names(&parts.id) {
            parts.identity.end_move();
            parts.view.voters.learn_from(&snapshot);
        }
        if parts.view.leader.current().is_none() {
            parts.view.leader.learn(Some(&snapshot.leader), snapshot.term);
        }

        tracing::info!(
            version = %snapshot.version, leader = %snapshot.leader, members = snapshot.members.len(),
            "snapshot applied"
        );
        parts.runtime.invariant_monitor.record_snapshot_applied(&snapshot);
        parts.runtime.ports.router.cast(RouterMsg::Snapshot(Arc::clone(&snapshot)));
        parts.runtime.ports.manager.cast(PartitionManagerMsg::Snapshot(Arc::clone(&snapshot)));
        parts.runtime.names.handle_snapshot(&snapshot);
        drop(guard);

        dial_members(&parts, &snapshot, &mut dialled);
        if let Some(previous) = &previous {
            lost_members::handle_snapshot(&parts, previous, &snapshot);
            crate::node::consensus::raft_events::announce_to_rejoined(&parts, previous, &snapshot);
        }

        parts.view.events.publish(Event::SnapshotApplied {
            snapshot: Arc::clone(&snapshot),
            previous: previous.replace(snapshot),
        });
        parts.view.health.request_check();
    }
}

/// Dials the members, except those that have left. `dialled` has the members of the last snapshot.
fn dial_members(parts: &NodeParts, snapshot: &Snapshot, dialled: &mut BTreeSet<NodeName>) {
    let view = parts.members.view();
    for member in snapshot.members.iter().filter(|member| *member.name() != parts.id.node) {
        let seen = view.node(member.name()).filter(|seen| seen.id() == member.id());
        if seen.is_none_or(|seen| seen.state != Liveness::Left) {
            parts.transport.remember(member.name(), &member.info.address);
        }
    }

    // Stop dialling removed members here. Membership does that only for nodes that it knows, and a member may have
    // exited before this node joined.
    let members = snapshot.members.iter().map(|member| member.name().clone()).collect_set();
    for previous in dialled.difference(&members).filter(|previous| view.node(previous).is_none()) {
        parts.transport.forget(previous);
    }
    dialled.clone_from(&members);
    parts.transport.set_members(members);
}

/// Passes the committed departures and the minimum write quorum to this node's partitions, and the records of power
/// failures to its health.
pub(crate) async fn follow_configuration(
    health: Health,
    configuration: ConfigStore,
    snapshots: Snapshots,
    replication: Replication,
) {
    let mut versions = configuration.subscribe_version();
    let mut known = Departures::default();
    loop {
        versions.mark_unchanged();
        let view = Arc::clone(&*configuration.view());
        // The floor comes first, because a primary acts on a departure immediately.
        replication
            .floors()
            .handle_floor(view.cluster().map_or_else(Floor::unknown, |_| Floor::of(view.configuration())));
        let partitions = Vec::from_iter(power_cuts::affected(view.configuration()));
        let reason = (!partitions.is_empty()).then_some(Reason::WritesMaybeLost { partitions });
        health.report(Source::new("power-cuts"), reason);

        let departures = Departures::of(view.configuration());
        if departures != known {
            known.clone_from(&departures);
            replication.handle_departures(departures, snapshots.newest().as_deref());
        }

        if versions.changed().await.is_err() {
            return;
        }
    }
}
