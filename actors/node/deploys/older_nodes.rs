//! Closes the sessions with nodes that are older than the [cluster's version](tumen_core::cluster::deploys::version).

use tumen_core::cluster::deploys::release::Release;
use tumen_core::cluster::deploys::version::ClusterVersion;
use tumen_core::cluster::membership::greeting::Greeting;
use tumen_core::cluster::placement::snapshot::{Mode, Snapshot};
use tumen_core::migrations::upgrade_advice;

use crate::node::parts::NodeParts;

/// Handles a snapshot before any other component does, so that no older node is connected once it counts as applied.
pub(crate) fn handle_snapshot(parts: &NodeParts, previous: Option<&Snapshot>, snapshot: &Snapshot) {
    parts.identity.admission.lock().handle_snapshot(snapshot);
    let version = snapshot.cluster_version();
    let has_new_version = previous.is_none_or(|previous| previous.cluster_version() != version);
    if has_new_version || version == ClusterVersion::UNRAISED {
        for peer in parts.members.sessions().up() {
            disconnect_if_older(parts, &peer);
        }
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
    if after.is_raising() && !snapshot.is_at(Release::V0_2_0) && becomes_strong {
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
///
/// Fails this node instead if the peer's cluster is unraised. A node without data learns that only from a snapshot.
pub(crate) fn disconnect_if_older(parts: &NodeParts, peer: &Greeting) {
    if parts.view.snapshots.newest().is_some_and(|snapshot| snapshot.runs_unraised_on(peer)) {
        return parts.lifecycle.spawn_fail(format!(
            "it can't join its running cluster: the cluster's version on {} is still 0.1.14; {}",
            peer.info.name(),
            upgrade_advice()
        ));
    }

    let is_of_other_cluster =
        || peer.member_of.as_ref().is_some_and(|theirs| parts.identity.cluster_id() != Some(theirs.id));
    let admission = *parts.identity.admission.lock();
    if admission.version_above(peer).is_some() && !is_of_other_cluster() {
        parts.transport.disconnect(&peer.info.id);
    }
}
