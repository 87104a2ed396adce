//! Follows the cluster's [lease setting](tumen_core::cluster::consensus::lease::Setting), and rejects older nodes that
//! use a different lease duration.

use tumen_core::cluster::feature::Feature;
use tumen_core::cluster::membership::greeting::Greeting;
use tumen_core::cluster::placement::snapshot::Snapshot;

use crate::node::parts::NodeParts;

/// Handles a new session, before any message of the peer.
pub(crate) fn handle_peer_up(parts: &NodeParts, peer: &Greeting) {
    parts.identity.lease.handle_peer_up(peer);
    disconnect_if_unfit(parts, peer);
}

/// Handles a snapshot before it counts as applied, so that no older node with another lease is connected by then.
pub(crate) fn handle_snapshot(parts: &NodeParts, previous: Option<&Snapshot>, snapshot: &Snapshot) {
    let known = &parts.identity.lease;
    let before = known.setting();
    known.handle_snapshot(snapshot);
    let setting = known.setting();
    parts.transport.set_lease(setting.length);
    if setting.of_older_nodes() != before.of_older_nodes() {
        for peer in parts.members.sessions().up() {
            disconnect_if_unfit(parts, &peer);
        }
    }
    if previous.is_some() && setting.length != before.length {
        tracing::info!(
            from_ms = before.length.as_millis() as u64,
            to_ms = setting.length.as_millis() as u64,
            origin = setting.origin.name(),
            "lease changed"
        );
    }
}

/// Closes the session with an older node that connected before the lease changed. The next greeting tells it why.
fn disconnect_if_unfit(parts: &NodeParts, peer: &Greeting) {
    if !peer.info.has(Feature::LeaseSetting)
        && peer.lease.length != parts.identity.lease.setting().of_older_nodes()
    {
        parts.transport.disconnect(&peer.info.id);
    }
}
