//! Borrows the permit from the node that has renewed the record. So a new leader already has a permit, and the cluster
//! serves as long as any member reaches the arbiter. If this node's record can't account for a borrowed permit, the
//! lender must be using another record.

use std::sync::Arc;

use tumen_core::NodeName;
use tumen_core::cluster::arbiter::Sharing;
use tumen_core::cluster::consensus::requests::{ClusterReply, ClusterRequest};
use tumen_core::cluster::membership::start_marks::Mark;
use tumen_core::cluster::placement::snapshot::Snapshot;
use tumen_core::cluster::recovery::lost_majority::Lineage;

use super::peers;
use crate::cluster::lease_keeper::LeaseKeeperMsg;
use crate::node::arbiter::record::Arbitration;
use crate::node::parts::NodeParts;
use crate::opaque::Opaque;
use crate::{maintenance_timer, task};

pub(super) async fn follow(parts: Arc<Opaque<NodeParts>>, arbitration: Arc<Arbitration>) {
    let mut snapshots = parts.view.snapshots.subscribe();
    loop {
        maintenance_timer::timeout(arbitration.retry_delay(), snapshots.changed()).await;
        let snapshot = snapshots.borrow_and_update().clone();
        let lenders = match &snapshot {
            Some(snapshot) => lenders_of_member(&parts, &arbitration, snapshot),
            None => lenders_of_newcomer(&parts),
        };

        let requests = lenders.iter().map(|(lender, lineage)| borrow(&parts, &arbitration, lender, *lineage));
        task::join_all(requests).await;
    }
}

/// Returns the nodes from which a member borrows: the leader after each of its renewals, and all members once half of
/// the permit has elapsed.
fn lenders_of_member(
    parts: &NodeParts,
    arbitration: &Arbitration,
    snapshot: &Snapshot,
) -> Vec<(NodeName, Lineage)> {
    let window = arbitration.window;
    let lineage = Lineage::from(snapshot);
    let left = parts.runtime.lease.permit().end(lineage).since(parts.clock.now());
    if left >= window * 3 / 4 || parts.identity.info.is_caller() {
        return Vec::new();
    }

    let leader = parts.view.leader.current();
    let mut lenders = Vec::new();
    for member in &snapshot.members {
        let is_asked = left < window / 2 || leader.as_ref() == Some(member.name());
        if is_asked && member.info.shows(Mark::Arbiter) && parts.view.peers.is_connected(member.id()) {
            lenders.push((member.name().clone(), lineage));
        }
    }
    lenders
}

/// Returns the nodes from which a node without a snapshot borrows: each peer, for the generation in that peer's
/// greeting.
fn lenders_of_newcomer(parts: &NodeParts) -> Vec<(NodeName, Lineage)> {
    let mut lenders = Vec::new();
    for peer in parts.members.sessions().up() {
        let Some(theirs) = &peer.member_of else { continue };
        if peer.info.shows(Mark::Arbiter) && !peers::ignores(parts, &peer.info.id) {
            lenders.push((
                peer.info.name().clone(),
                Lineage { cluster: theirs.id, generation: theirs.generation },
            ));
        }
    }
    lenders
}

async fn borrow(parts: &NodeParts, arbitration: &Arbitration, lender: &NodeName, lineage: Lineage) {
    let sent = parts.clock.now();
    let request = ClusterRequest::BorrowPermit { cluster: lineage.cluster, generation: lineage.generation };
    let reply = parts.leader_requests.send_to_node(lender, request, arbitration.window / 5).await;
    let Some(Ok(ClusterReply::PermitLeft(left))) = reply else { return };
    if left.is_zero() {
        return;
    }

    let mut state = arbitration.state.lock();
    state.watch.handle_lent(sent + left);
    let is_rejected = state.watch.sharing() == Sharing::Disproven;
    drop(state);

    if !is_rejected && parts.view.snapshots.newest().is_some_and(|it| Lineage::from(&*it) == lineage) {
        parts.runtime.lease.permit().handle_borrowed(lineage, sent + left);
        parts.runtime.ports.lease_keeper.cast(LeaseKeeperMsg::Wake);
    }
}
