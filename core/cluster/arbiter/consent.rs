//! Which changes of a replica set need the arbiter's consent.
//!
//! With two pods, the only voter keeps its majority when it is isolated, and its permit lasts for up to a window. If it
//! dropped the other pod's replicas, it would acknowledge writes that its successor never gets. So such a change waits
//! for the next renewal of the record, which proves that there is no successor.

use super::has_outsiders;
use crate::cluster::consensus::control::InSyncUpdate;
use crate::cluster::placement::snapshot::Snapshot;
use crate::cluster::replication::replica_set::{Change, ReplicaId};
use crate::ids::NodeBoot;

/// Returns whether an update may let a partition acknowledge writes without replicas that it has needed so far, and has lost.
pub fn needs_consent(
    snapshot: &Snapshot,
    update: &InSyncUpdate,
    is_reached: impl Fn(&NodeBoot) -> bool,
) -> bool {
    let Some(record) = snapshot.assignment(update.partition).map(|it| it.record()) else { return false };
    // No node takes over while a member has no arbiter.
    if record.is_unopened() || has_outsiders(snapshot) {
        return false;
    }

    let is_present = |replica: &&ReplicaId| {
        let member = snapshot.member(replica.node.as_str());
        member.is_some_and(|it| it.status.may_serve() && !snapshot.has_failed(it) && is_reached(it.id()))
    };
    if record.members.iter().filter(is_present).count() < record.write_quorum() {
        return true;
    }

    // A primary may notice that a replica is gone before the leader notices that its node is gone.
    matches!(update.change, Change::Drop(_))
        && record.changed(&update.change).is_ok_and(|next| next.write_quorum() < record.write_quorum())
}
