//! Distinguishes an outage of the arbiter from the loss of a majority. Both close the lease guard.
//!
//! ```text
//!  the guard is closed ─┬─ the leader grants no lease ─▶ cut off
//!                       └─ it does: no permit ─▶ paused ─┬─ with the other members ─▶ its own routes still serve
//!                                                        └─ deserted ───────────────▶ another member may have taken over
//! ```

use tumen_core::cluster::arbiter::ArbiterConcern;
use tumen_core::cluster::health::Reason;
use tumen_core::cluster::membership::local_view::LeaseWatch;
use tumen_core::cluster::membership::member::Status;
use tumen_core::cluster::placement::snapshot::Snapshot;
use tumen_core::cluster::recovery::lost_majority::Lineage;

use crate::cluster::health_monitor::Source;
use crate::node::parts::NodeParts;

pub(crate) const PAUSED: &str =
    "no member has renewed the arbiter's record in time, so this node runs no actors";

/// Runs one periodic check. `majority` is the caller's state between the checks.
pub(crate) fn check(
    parts: &NodeParts,
    majority: &mut LeaseWatch,
    snapshot: Option<&Snapshot>,
    cut_off: bool,
) {
    if parts.arbitration.is_none() {
        return;
    }

    let outage = &parts.view.outage;
    let now = parts.clock.now();
    let lacks_majority =
        majority.check(now, snapshot.map(|it| it.cluster), parts.runtime.lease.is_granted(now));
    outage.set_lacks_majority(lacks_majority);

    let others = || snapshot.into_iter().flat_map(Snapshot::servers).filter(|it| *it.id() != parts.id);
    if others().any(|member| parts.view.peers.is_connected(member.id())) {
        outage.set_deserted(false);
    } else if others().any(|member| matches!(member.status, Status::Up | Status::Lost)) {
        outage.set_deserted(true);
    } else if parts.runtime.lease_guard.is_open() {
        outage.set_deserted(false);
    }

    let pause = || Reason::Arbiter { concern: ArbiterConcern::Paused, details: PAUSED.to_owned() };
    parts.view.health.report(Source::new("arbiter-pause"), (cut_off && is_paused(parts)).then(pause));
}

/// Returns whether this node is a member that is missing only the arbiter's permit.
pub(crate) fn is_paused(parts: &NodeParts) -> bool {
    let guard = &parts.runtime.lease_guard;
    if parts.arbitration.is_none() || parts.identity.info.is_caller() || guard.is_open() || guard.is_leaving()
    {
        return false;
    }
    let Some(snapshot) = parts.view.snapshots.newest() else { return false };
    if !snapshot.names(&parts.id) || parts.view.outage.lacks_majority() {
        return false;
    }

    // During an election the node has no lease anyway, so only its permit shows whether the arbiter is a cause too.
    let now = parts.clock.now();
    let permit_end = parts.runtime.lease.permit().end(Lineage::from(&*snapshot));
    permit_end <= now || parts.runtime.lease.is_granted(now)
}
