//! Keeps a node out of a cluster until there is proof that both use the same record. Otherwise, nodes that use a clone
//! of the arbiter's store would join the original's cluster.

use tumen_core::cluster::arbiter::{Obstacle, Sharing, has_outsiders, is_outsider};
use tumen_core::cluster::placement::snapshot::Snapshot;
use tumen_core::ids::NodeBoot;

use super::peers;
use crate::node::parts::NodeParts;
use crate::node::recovery::recovering;

/// Lets the leader renew more often for a while, so that a new node gets its proof soon.
pub(crate) fn handle_peer_up(parts: &NodeParts) {
    if let Some(arbitration) = &parts.arbitration {
        arbitration.state.lock().peer_up_at = Some(parts.clock.now());
    }
}

/// Returns whether this node may request a lease from a peer, which would make it a member.
pub(crate) fn may_ask_for_lease(parts: &NodeParts, peer: &NodeBoot) -> bool {
    if !lacks_proof(parts) {
        return !peers::ignores(parts, peer);
    }

    // Nobody needs to renew the record while a member has no arbiter.
    parts.view.snapshots.newest().is_some_and(|it| has_outsiders(&it))
        || parts.members.sessions().up().iter().any(|it| it.info.id == *peer && is_outsider(&it.info))
}

/// Returns whether this node may follow a snapshot from a peer. With one it would send calls to that cluster.
pub(crate) fn accepts_snapshot(parts: &NodeParts, snapshot: &Snapshot) -> bool {
    !lacks_proof(parts) || has_outsiders(snapshot) || recovering::lineage(parts).is_some()
}

/// Shuts down a joining node that uses another record, as if it had a wrong cookie. An existing member keeps running,
/// because its store may only be failing over.
pub(super) fn end_unless_member(parts: &NodeParts) {
    let is_member = parts.view.snapshots.newest().is_some_and(|it| it.names(&parts.id));
    let has_served = parts.arbitration.as_ref().is_some_and(|it| it.state.lock().watch.has_written());
    if !is_member && !has_served && !parts.lifecycle.is_stopping() {
        parts.lifecycle.spawn_fail(Obstacle::OtherRecord.to_string());
    }
}

fn lacks_proof(parts: &NodeParts) -> bool {
    parts.arbitration.as_ref().is_some_and(|it| it.state.lock().watch.sharing() != Sharing::Proven)
}
