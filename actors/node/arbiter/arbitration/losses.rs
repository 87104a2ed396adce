//! Accepts the loss of partitions whose replicas are gone, although a majority of the voters lives.

use std::collections::BTreeSet;
use std::sync::Arc;

use tumen_core::cluster::arbiter::has_outsiders;
use tumen_core::cluster::consensus::requests::ClusterRequest;
use tumen_core::cluster::health::Standing;
use tumen_core::ids::{GroupId, PartitionId};
use tumen_core::{MonotonicTime, SortedMap};

use crate::maintenance_timer;
use crate::node::arbiter::record::Arbitration;
use crate::node::parts::NodeParts;
use crate::node::recovery::power_cuts;
use crate::opaque::Opaque;

/// The missing replicas have one window to return.
pub(super) async fn follow(parts: Arc<Opaque<NodeParts>>, arbitration: Arc<Arbitration>) {
    let window = arbitration.window;
    let mut since: SortedMap<PartitionId, MonotonicTime> = SortedMap::new();
    loop {
        maintenance_timer::sleep(arbitration.retry_delay()).await;
        let now = parts.clock.now();
        let mut due = blocked_partitions(&parts, arbitration.may_lose_data);
        since.retain(|partition, _| due.contains(partition));
        due.retain(|partition| now.since(*since.entry(*partition).or_insert(now)) >= window);
        if due.is_empty() || !record(&parts, &arbitration, &due).await {
            continue;
        }

        for partition in due {
            match parts.leader_requests.send_to_leader(ClusterRequest::AcceptLoss { partition }, window).await
            {
                Ok(_) => {
                    tracing::warn!(%partition, "loss of a partition accepted, its last changes may be lost");
                    arbitration.state.lock().watch.handle_lost_partitions();
                    since.remove(&partition);
                }
                Err(error) => {
                    tracing::debug!(%partition, %error, "loss of a partition not accepted, retrying");
                }
            }
        }
    }
}

/// Returns the partitions with too few replicas whose loss this node, as the leader, may accept.
fn blocked_partitions(parts: &NodeParts, may_lose_data: bool) -> BTreeSet<PartitionId> {
    let mut blocked = BTreeSet::new();
    let leads = parts.raft.consensus().leadership().borrow().is_leader && parts.runtime.lease_guard.is_open();
    if !leads || parts.view.snapshots.newest().is_none_or(|it| has_outsiders(&it)) {
        return blocked;
    }

    blocked.extend(parts.view.lost_partitions.current().keys().copied());
    if let Some((health, _)) = parts.view.health.last() {
        let stalled = health.partitions_of(GroupId::Names).filter(|it| it.standing == Standing::Stalled);
        blocked.extend(stalled.map(|it| it.id));
    }
    blocked.retain(|partition| partition.group == GroupId::Names || may_lose_data);
    blocked
}

/// Records the partitions with user data, so that health lists them until an operator acknowledges the loss. Returns
/// false if the caller must retry.
pub(super) async fn record(
    parts: &NodeParts,
    arbitration: &Arbitration,
    partitions: &BTreeSet<PartitionId>,
) -> bool {
    let mut with_data = partitions.clone();
    with_data.retain(|partition| partition.group == GroupId::Users);
    power_cuts::record_partitions(parts, &with_data, arbitration.window).await
}
