//! Which nodes a node with an arbiter dials, admits and listens to.

use tumen_core::cluster::arbiter::{Obstacle, has_outsiders, is_outsider};
use tumen_core::cluster::placement::snapshot::Snapshot;
use tumen_core::ids::NodeBoot;

use super::keeping;
use crate::node::arbiter::record::Arbitration;
use crate::node::parts::NodeParts;
use crate::node::recovery::recovering;

/// Dials the addresses in the record, while this node doesn't serve.
pub(super) fn dial_holder(parts: &NodeParts, arbitration: &Arbitration, dialled: &mut Vec<String>) {
    let mut wanted = Vec::new();
    let is_foreign = arbitration.state.lock().obstacle == Some(Obstacle::Cookie);
    if !parts.runtime.lease_guard.is_open() && !is_foreign {
        wanted = arbitration.recorded_addresses();
        let fixed = parts.members.seeds().fixed;
        wanted.retain(|address| *address != parts.identity.info.address && !fixed.contains(address));
    }

    for address in dialled.iter().filter(|address| !wanted.contains(address)) {
        parts.transport.remove_seed(address);
    }
    for address in &wanted {
        parts.transport.add_seed(address);
    }
    *dialled = wanted;
}

/// Returns whether a node without the arbiter is connected, and is no member.
pub(super) fn reaches_outsider(parts: &NodeParts, snapshot: Option<&Snapshot>) -> bool {
    let is_member = |peer: &NodeBoot| snapshot.is_some_and(|it| it.names(peer));
    !parts.transport.sessions().iter().all(|session| is_member(&session.peer))
        && parts.members.sessions().up().iter().any(|peer| is_outsider(&peer.info))
}

/// Returns whether a peer's lease request may be considered. A node without the arbiter has to wait until the record
/// states that nobody may take over.
pub(crate) fn admits(parts: &NodeParts, peer: &NodeBoot) -> bool {
    let Some(arbitration) = &parts.arbitration else { return true };
    if keeping::must_wait_for_restore(parts, arbitration, peer) {
        return false;
    }
    if parts.view.snapshots.newest().is_some_and(|it| it.names(peer) || has_outsiders(&it)) {
        return true;
    }
    let obeys = parts.members.sessions().up().iter().any(|it| it.info.id == *peer && !is_outsider(&it.info));
    (obeys || arbitration.state.lock().admits_outsiders) && !ignores(parts, peer)
}

/// Returns whether a peer belongs to a cluster that is neither the record's nor this node's. Its leader may still have a
/// majority, and its terms are unrelated.
pub(crate) fn ignores(parts: &NodeParts, peer: &NodeBoot) -> bool {
    let Some(arbitration) = &parts.arbitration else { return false };
    let Some(theirs) = parts.identity.lock_peer_clusters().get(peer).map(|it| it.id) else { return false };
    let is_replaced = arbitration
        .state
        .lock()
        .watch
        .known()
        .is_some_and(|it| it.is_binding && !it.window.is_zero() && it.holder.cluster != theirs);
    is_replaced
        && recovering::lineage(parts).is_none_or(|lineage| lineage.cluster != theirs)
        && !parts.view.snapshots.newest().is_some_and(|it| it.names(peer))
}
