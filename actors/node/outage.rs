//! Tells an outage of the arbiter from the loss of a majority. Both close the lease guard.
//!
//! ```text
//!  the guard is closed ─┬─ the leader grants no lease ─▶ cut off
//!                       └─ it does: no permit ─▶ paused ─┬─ with the other members ─▶ its own routes still serve
//!                                                        └─ deserted ───────────────▶ another member may have taken over
//! ```

use std::sync::atomic::{AtomicBool, Ordering};

use tumen_core::cluster::arbiter::ArbiterConcern;
use tumen_core::cluster::health::Reason;
use tumen_core::cluster::local_view::LeaseWatch;
use tumen_core::cluster::member::Status;
use tumen_core::cluster::recovery::Lineage;
use tumen_core::cluster::snapshot::Snapshot;

use super::Runtime;
use super::parts::NodeParts;

const PAUSED: &str = "no member has renewed the arbiter's record in time, so this node runs no actors";

/// What the periodic checks have found.
#[derive(Default)]
pub(super) struct Outage {
    /// True if the leader has granted no lease for longer than an election takes.
    lacks_majority: AtomicBool,
    /// True if all other members have vanished, until this node serves or reaches one again. It outlasts their removal, which
    /// a lone voter decides by itself.
    is_deserted: AtomicBool,
}

/// Runs one periodic check. `majority` is the caller's state between the checks.
pub(super) fn check(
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
    outage.lacks_majority.store(lacks_majority, Ordering::Relaxed);

    let others = || snapshot.into_iter().flat_map(Snapshot::servers).filter(|it| *it.id() != parts.id);
    if others().any(|member| parts.view.is_connected(member.id())) {
        outage.is_deserted.store(false, Ordering::Relaxed);
    } else if others().any(|member| matches!(member.status, Status::Up | Status::Lost)) {
        outage.is_deserted.store(true, Ordering::Relaxed);
    } else if parts.runtime.lease_guard.is_open() {
        outage.is_deserted.store(false, Ordering::Relaxed);
    }

    let pause = || Reason::Arbiter { concern: ArbiterConcern::Paused, details: PAUSED.to_owned() };
    parts.view.health.report_pause((cut_off && is_paused(parts)).then(pause));
}

/// Returns whether this node is a member that lacks only the arbiter's permit.
pub(super) fn is_paused(parts: &NodeParts) -> bool {
    let guard = &parts.runtime.lease_guard;
    if parts.arbitration.is_none() || parts.identity.info.is_caller() || guard.is_open() || guard.is_leaving()
    {
        return false;
    }
    let Some(snapshot) = parts.view.snapshots.newest() else { return false };
    if !snapshot.names(&parts.id) || parts.view.outage.lacks_majority.load(Ordering::Relaxed) {
        return false;
    }

    // During an election the node has no lease, and only its permit shows whether that is all.
    let now = parts.clock.now();
    let permit_end = parts.runtime.lease.permit().end(Lineage::from(&*snapshot));
    permit_end <= now || parts.runtime.lease.is_granted(now)
}

impl Runtime {
    /// Returns whether this node reaches its majority, and runs no actors because the arbiter's record was not renewed.
    pub fn is_paused_by_arbiter(&self) -> bool {
        is_paused(&self.parts)
    }

    /// Returns a text for people if the arbiter is the reason why this node serves nothing. It begins with the cause.
    pub fn arbiter_outage(&self) -> Option<String> {
        let parts = &self.parts;
        let Some(failure) = parts.arbitration.as_ref()?.failure() else {
            let is_lasting = is_paused(parts) && parts.view.connectivity.borrow().cut_off;
            return is_lasting.then(|| PAUSED.to_owned());
        };

        let effect = if !parts.view.snapshots.newest().is_some_and(|it| it.names(&parts.id)) {
            "this node has not joined its cluster"
        } else if is_paused(parts) {
            "this node runs no actors until the arbiter works again"
        } else if parts.view.outage.lacks_majority.load(Ordering::Relaxed) {
            "this node reaches no majority of the voters either"
        } else if parts.identity.info.is_caller() {
            "members run no actors without the arbiter"
        } else {
            return None;
        };
        Some(format!("{failure}; {effect}"))
    }

    /// Returns whether this node would be ready if its arbiter worked, and sees no sign that others serve without it.
    pub fn waits_only_for_arbiter(&self) -> bool {
        let parts = &self.parts;
        let Some(arbitration) = &parts.arbitration else { return false };
        let Some(snapshot) = parts.view.snapshots.newest() else { return false };

        let replication = &parts.runtime.replication;
        is_paused(parts)
            && !parts.view.outage.is_deserted.load(Ordering::Relaxed)
            && arbitration.has_written()
            && arbitration.was_held_by(Lineage::from(&*snapshot))
            && replication.replicas().unreadable().is_empty()
            && replication.completeness().check_caught_up(&snapshot).is_none()
    }
}
