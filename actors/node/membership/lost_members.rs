//! Stops waiting for replies from members that a snapshot has declared lost or silent.
//!
//! A frozen node keeps its connections open. Without this, a call to it would wait until its session counts as silent,
//! although another node has taken over.

use std::sync::Arc;
use std::time::Duration;

use tumen_core::cluster::membership::member::{Member, Status};
use tumen_core::cluster::placement::snapshot::Snapshot;
use tumen_core::ids::NodeBoot;

use crate::node::parts::NodeParts;
use crate::opaque::Opaque;
use crate::transport::Service;

/// Time that a lost member gets to send its last replies. If it is still running, it rejects its calls, so their
/// callers learn that nothing changed.
const LAST_REPLIES_WITHIN: Duration = Duration::from_millis(50);

/// The services whose requests go to a role that a lost member no longer has. Its vote and its data may still be needed.
const TAKEN_OVER: [Service; 6] = [
    Service::Partition,
    Service::Replica,
    Service::Directory,
    Service::Application,
    Service::Coordinator,
    Service::Configuration,
];

/// Abandons the requests to each member that could serve in `previous` and has failed in `snapshot`.
pub(crate) fn handle_snapshot(parts: &Arc<Opaque<NodeParts>>, previous: &Snapshot, snapshot: &Snapshot) {
    for member in previous.members.iter().filter(|member| member.status.may_serve()) {
        let fell_silent = silent_member(member.id(), snapshot).is_some() && !previous.is_silent(member);
        if *member.id() != parts.id && (fell_silent || is_lost(member, snapshot)) {
            parts.lifecycle.spawn(abandon_requests(Arc::clone(parts), member.id().clone()));
        }
    }
}

fn is_lost(member: &Member, snapshot: &Snapshot) -> bool {
    match status_of(member.id(), snapshot) {
        Some(status) => status == Status::Lost,
        // A member that was leaving has handed over, and still replies.
        None => member.status == Status::Up,
    }
}

fn status_of(node: &NodeBoot, snapshot: &Snapshot) -> Option<Status> {
    snapshot.member(node.node.as_str()).filter(|member| member.id() == node).map(|member| member.status)
}

fn silent_member<'a>(node: &NodeBoot, snapshot: &'a Snapshot) -> Option<&'a Member> {
    snapshot.member(node.node.as_str()).filter(|member| member.id() == node && snapshot.is_silent(member))
}

async fn abandon_requests(parts: Arc<Opaque<NodeParts>>, node: NodeBoot) {
    tokio::time::sleep(LAST_REPLIES_WITHIN).await;
    let snapshot = parts.view.snapshots.newest();
    let mut services = TAKEN_OVER.to_vec();

    if let Some(snapshot) = &snapshot {
        if let Some(member) = silent_member(&node, snapshot) {
            // A silent member keeps its children and unreplicated workers, which may still reply.
            let keeps_workers = !snapshot.users().spec.replicated && !member.info.runs_nothing();
            services
                .retain(|it| *it != Service::Application && !(keeps_workers && *it == Service::Partition));
        } else if status_of(&node, snapshot).is_some_and(Status::may_serve) {
            // The member is back, and may have new calls.
            return;
        }
    }
    if services.contains(&Service::Application) {
        let callers = parts.runtime.lease_guard.actor_tracker().callers();
        callers.handle_lost(node.boot);
        // The snapshot of its return may have arrived since the check above.
        if let Some(newest) = parts.view.snapshots.newest() {
            callers.forget_returned(&newest);
        }
    }
    parts.transport.abandon_requests(&node, &services);
}
