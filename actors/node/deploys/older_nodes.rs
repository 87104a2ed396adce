//! Closes the sessions with nodes that would misread the cluster's [format](tumen_core::cluster::deploys::format) or
//! [data](tumen_core::cluster::deploys::requirements). Also switches the format again on a side that has missed the
//! switch.

use std::sync::Arc;
use std::time::Duration;

use tumen_core::cluster::consensus::requests::ClusterRequest;
use tumen_core::cluster::deploys::requirements::Requirement;
use tumen_core::cluster::feature::Feature;
use tumen_core::cluster::membership::greeting::Greeting;
use tumen_core::cluster::placement::snapshot::{Mode, Snapshot};

use crate::maintenance_timer;
use crate::node::parts::NodeParts;
use crate::opaque::Opaque;

const LOG_TARGET: &str = "tumen_actors::node::format_switch";

/// Interval between checks whether this node's side has missed the switch.
const CHECK_EVERY: Duration = Duration::from_millis(500);
/// Deadline for repeating the switch.
const REPEAT_WITHIN: Duration = Duration::from_secs(10);

/// Handles a snapshot before any other component does, so that no older node is connected once it counts as applied.
pub(crate) fn handle_snapshot(parts: &NodeParts, previous: Option<&Snapshot>, snapshot: &Snapshot) {
    let known = &parts.identity.switch_stage;
    let refused_before = known.refuses_older_nodes();
    known.handle_snapshot(snapshot);
    let begins_switch = !refused_before && known.refuses_older_nodes();
    let version = snapshot.cluster_version();
    let has_new_version = previous.is_none_or(|previous| previous.cluster_version() != version);
    if begins_switch || has_new_version || !Requirement::recorded_in(snapshot).is_empty() {
        for peer in parts.members.sessions().up() {
            disconnect_if_older(parts, &peer);
        }
    }
    if previous.is_some_and(|previous| !previous.has_tables()) && snapshot.has_tables() {
        tracing::info!(target: LOG_TARGET, format = %snapshot.format(), version = %snapshot.version, "data format switched");
    }
    if let Some(previous) = previous {
        log_raise(previous, snapshot);
    }
}

fn log_raise(previous: &Snapshot, snapshot: &Snapshot) {
    let before = previous.cluster_version();
    let after = snapshot.cluster_version();
    let becomes_strong =
        previous.users().spec.mode == Mode::Async && snapshot.users().spec.mode == Mode::Strong;
    if after.is_raising() && becomes_strong {
        tracing::info!(
            "the mode changes from async to strong, the default of tumen {}, so that a failover loses no acknowledged \
             write; `tumen cluster set mode async` changes it back",
            after.oldest_admitted
        );
    }
    if after.release > before.release {
        tracing::info!("cluster version raised to {}; nodes of older versions are rejected", after.release);
    }
}

/// Closes the session with an older node that connected before it became unacceptable. The next greeting tells it why.
pub(crate) fn disconnect_if_older(parts: &NodeParts, peer: &Greeting) {
    let is_of_other_cluster =
        || peer.member_of.as_ref().is_some_and(|theirs| parts.identity.cluster_id() != Some(theirs.id));
    let known = &parts.identity.switch_stage;
    let misreads_format = !peer.info.has(Feature::Tables) && known.refuses_older_nodes();
    let misreads_data = known.requirements().is_some_and(|it| it.unmet_by_peer(peer).is_some());
    if (misreads_format || misreads_data) && !is_of_other_cluster() {
        parts.transport.disconnect(&peer.info.id);
    }
}

/// Switches the format again whenever this node has joined a side that was partitioned during the switch.
pub(crate) async fn repeat_on_other_sides(parts: Arc<Opaque<NodeParts>>) {
    loop {
        maintenance_timer::pause(CHECK_EVERY).await;
        let has_missed = |snapshot: &Snapshot| {
            snapshot.names(&parts.id) && !snapshot.has_tables() && snapshot.all_have(Feature::Tables)
        };
        let has_seen_switch = parts.identity.switch_stage.has_seen_switch();
        if has_seen_switch
            && parts.view.snapshots.newest().is_some_and(|snapshot| has_missed(&snapshot))
            && let Err(error) =
                parts.leader_requests.send_to_leader(ClusterRequest::Upgrade, REPEAT_WITHIN).await
        {
            tracing::debug!(target: LOG_TARGET, %error, "data format not switched on this side, retrying");
        }
    }
}
