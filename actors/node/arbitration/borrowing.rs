//! Takes the permit from the node that has renewed the record. So a new leader has one already, and the cluster serves while
//! any member reaches the arbiter.

use std::sync::Arc;
use std::time::Duration;

use tumen_core::NodeName;
use tumen_core::cluster::mark::Mark;
use tumen_core::cluster::recovery::Lineage;
use tumen_core::cluster::requests::{ClusterReply, ClusterRequest};

use super::Arbitration;
use crate::cluster::lease_keeper::LeaseKeeperMsg;
use crate::node::parts::NodeParts;
use crate::opaque::Opaque;
use crate::{task, upkeep};

/// Asks the leader after each of its renewals, and all members once half of the permit is gone.
pub(super) async fn follow(parts: Arc<Opaque<NodeParts>>, arbitration: Arc<Arbitration>) {
    let window = arbitration.window;
    let mut snapshots = parts.view.snapshots.subscribe();
    loop {
        upkeep::timeout(arbitration.retry_delay(), snapshots.changed()).await;
        let Some(snapshot) = snapshots.borrow_and_update().clone() else { continue };
        let ours = Lineage::from(&*snapshot);
        let left = parts.runtime.lease.permit().end(ours).since(parts.clock.now());
        if left >= window * 3 / 4 {
            continue;
        }

        let leader = parts.view.leader();
        let mut requests = Vec::new();
        for member in &snapshot.members {
            let is_asked = left < window / 2 || leader.as_ref() == Some(member.name());
            if is_asked && member.info.shows(Mark::Arbiter) && parts.view.is_connected(member.id()) {
                requests.push(borrow(&parts, member.name(), ours, window / 5));
            }
        }
        task::join_all(requests).await;
    }
}

async fn borrow(parts: &NodeParts, lender: &NodeName, ours: Lineage, within: Duration) {
    let sent = parts.clock.now();
    let request = ClusterRequest::BorrowPermit { cluster: ours.cluster, generation: ours.generation };
    if let Some(Ok(ClusterReply::PermitLeft(left))) =
        parts.leader_requests.send_to_node(lender, request, within).await
        && !left.is_zero()
    {
        parts.runtime.lease.permit().handle_borrowed(ours, sent + left);
        parts.runtime.ports.lease_keeper.cast(LeaseKeeperMsg::Wake);
    }
}
