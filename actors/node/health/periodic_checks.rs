//! Periodic checks of what no event reports: this node's contact with the cluster, and some invariants.
//!
//! ```text
//!  lease, sessions ─ every 100 ms ─▶ Connectivity ─ cut off ─▶ health check, events
//!                                         └──────────────────▶ every answer about the cluster
//! ```

use std::sync::Arc;
use std::time::Duration;

use tumen_core::MonotonicTime;
use tumen_core::cluster::health::Reason;
use tumen_core::cluster::membership::local_view::{Connectivity, LeaseWatch};
use tumen_core::cluster::placement::coordinator::RebalancePolicy;
use tumen_core::cluster::placement::snapshot::Snapshot;
use tumen_core::ids::Version;

use super::link_reports::LinkReports;
use crate::cluster::consensus;
use crate::cluster::health_monitor::Source;
use crate::maintenance_timer;
use crate::node::arbiter::outage;
use crate::node::parts::NodeParts;
use crate::opaque::Opaque;

/// Interval between checks of the lease and the sessions. A node's information about an outage is at most this old.
const CHECK_CONNECTIVITY_EVERY: Duration = Duration::from_millis(100);
/// Time after which a new node that finds members, but no leader, reports an outage. An election takes less.
const STRANDED_AFTER: Duration = Duration::from_secs(5);
/// Interval between exchanges of the reports about links.
const REPORT_LINKS_EVERY: Duration = Duration::from_millis(250);
/// Interval between checks of the invariants.
const CHECK_INVARIANTS_EVERY: Duration = Duration::from_secs(5);
/// Time after the last snapshot by which the replicas are expected to match it. It is several times the delay after
/// which a leader retries a failed change.
const AT_REST_AFTER: Duration = Duration::from_secs(30);

/// Checks this node's connectivity until the node stops. A stopping node gives up its own lease and sessions, which is
/// not an outage.
pub(crate) async fn follow_connectivity(parts: Arc<Opaque<NodeParts>>, link_reports: LinkReports) {
    let mut lease_watch = LeaseWatch::default();
    let mut majority_watch = LeaseWatch::default();
    let mut reported_at = MonotonicTime::ZERO;
    let mut leaderless_since = None;
    let mut ticks = maintenance_timer::Ticks::every(CHECK_CONNECTIVITY_EVERY);

    while !parts.lifecycle.is_stopping() {
        ticks.tick().await;
        let snapshot = parts.view.snapshots.newest();
        if let Some(snapshot) = &snapshot
            && parts.clock.now().since(reported_at) >= REPORT_LINKS_EVERY
        {
            reported_at = parts.clock.now();
            link_reports.refresh(snapshot);
        }

        let leased = parts.runtime.lease_guard.is_open()
            || snapshot.as_deref().is_some_and(|snapshot| receives_snapshots(&parts, snapshot));
        let is_member = snapshot.as_ref().is_some_and(|snapshot| snapshot.names(&parts.id));
        let cut_off =
            lease_watch.check(parts.clock.now(), snapshot.as_ref().map(|snapshot| snapshot.cluster), leased);
        outage::check(&parts, &mut majority_watch, snapshot.as_deref(), cut_off);

        // A node without a snapshot never counts as partitioned, although its cluster may be serving nothing.
        let is_leaderless = snapshot.is_none()
            && parts.identity.is_connected_to_members()
            && parts.view.leader.current().is_none();
        leaderless_since = is_leaderless.then(|| leaderless_since.unwrap_or_else(|| parts.clock.now()));
        let is_stranded = leaderless_since.is_some_and(|at| parts.clock.now().since(at) >= STRANDED_AFTER);
        parts.view.health.report(Source::new("stranded"), is_stranded.then_some(Reason::NoLease));

        let sessions = parts.transport.sessions().into_iter().map(|session| session.peer);
        let reached = sessions.chain([parts.id.clone()]).collect();
        let now = Connectivity { cut_off, reached };

        let before = parts.view.connectivity.current();
        if *before == now {
            continue;
        }
        parts.view.connectivity.set(now);
        // While a member reaches a majority, a changed session must persist for a while before it counts for health.
        if cut_off || before.cut_off || !is_member {
            parts.view.health.request_check();
        }
    }
}

/// Returns true if this node receives newer snapshots without a lease: it is not a member, and has a session with the
/// leader.
fn receives_snapshots(parts: &NodeParts, snapshot: &Snapshot) -> bool {
    let leader = parts.view.leader.current();
    let reaches = |leader| parts.transport.sessions().iter().any(|session| session.peer.node == leader);
    !snapshot.names(&parts.id) && leader.is_some_and(reaches)
}

/// Checks those invariants that are not checked at each event, until the node stops.
pub(crate) async fn check_invariants(parts: Arc<Opaque<NodeParts>>, rebalance: RebalancePolicy) {
    let mut ticks = maintenance_timer::Ticks::every(CHECK_INVARIANTS_EVERY);
    let mut known = Version::ZERO;
    let mut since = MonotonicTime::ZERO;
    loop {
        ticks.tick().await;
        parts
            .runtime
            .invariant_monitor
            .record_request_counts(parts.runtime.worker_table.request_counters().counts());
        let Some(snapshot) = parts.view.snapshots.newest() else { continue };
        let now = parts.clock.now();
        if snapshot.version != known {
            known = snapshot.version;
            since = now;
        } else if rebalance == RebalancePolicy::Auto && now.since(since) >= AT_REST_AFTER {
            parts
                .runtime
                .invariant_monitor
                .record_at_rest(&with_in_sync_updates(&parts.raft.consensus(), snapshot));
            // Without a new snapshot, the next check follows after the same time.
            since = now;
        }
    }
}

/// Returns the snapshot with all later changes to the counted replicas, if this node has them. Only a voter does.
pub(crate) fn with_in_sync_updates(consensus: &consensus::Handle, snapshot: Arc<Snapshot>) -> Arc<Snapshot> {
    let updated = consensus.state().borrow().state.snapshot.clone();
    let same = |other: &Arc<Snapshot>| other.cluster == snapshot.cluster && other.version == snapshot.version;
    updated.filter(same).unwrap_or(snapshot)
}
