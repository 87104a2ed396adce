//! Removes this node's replicas that are no longer counted in any quorum, once no data can be lost by that.

use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use tumen_core::cluster::consensus::requests::{ClusterReply, ClusterRequest};
use tumen_core::ids::PartitionId;

use crate::maintenance_timer;
use crate::node::parts::NodeParts;
use crate::opaque::Opaque;
use crate::replication::Replication;

const CHECK_EVERY: Duration = Duration::from_millis(250);
/// Replicas that the snapshot still counts are queried only once in this many checks. Their replacement may complete
/// without another snapshot, but it can take long.
const COUNTED_EVERY: u64 = 40;
/// Delay after a replica could not be quarantined.
const RETRY_DELAY: Duration = Duration::from_secs(5);
/// Maximum wait for a primary's report.
const REPORT_WITHIN: Duration = Duration::from_secs(2);
/// Maximum number of concurrent requests for reports.
const REQUESTS_MAX: usize = 32;

/// Deletes each unneeded replica once its primary confirms that other replicas have its data.
pub(crate) async fn delete_replaced(parts: Arc<Opaque<NodeParts>>) {
    for check in 1..=u64::MAX {
        maintenance_timer::pause(CHECK_EVERY).await;
        let includes_counted = check.is_multiple_of(COUNTED_EVERY);
        let unneeded =
            stream::iter(parts.runtime.replication.uncounted().unneeded_replicas(includes_counted));
        unneeded.for_each_concurrent(REQUESTS_MAX, |partition| delete_if_replaced(&parts, partition)).await;
    }
}

async fn delete_if_replaced(parts: &NodeParts, partition: PartitionId) {
    let Some(snapshot) = parts.view.snapshots.newest() else { return };
    let Some((primary, _)) = snapshot.primary_of(partition) else { return };
    let request = ClusterRequest::Report { partition };
    let reply = parts.leader_requests.send_to_node(&primary.node, request, REPORT_WITHIN).await;
    if let Some(Ok(ClusterReply::Report(Some(report)))) = reply {
        parts.runtime.replication.uncounted().delete_if_replaced(partition, &report);
    }
}

/// Quarantines each replica that has writes whose loss an operator has accepted.
pub(crate) async fn quarantine_abandoned(replication: Replication) {
    loop {
        maintenance_timer::pause(CHECK_EVERY).await;
        if let Err(error) = replication.uncounted().quarantine_abandoned().await {
            tracing::error!(
                %error,
                "replica with writes from an accepted loss cannot be quarantined, so it is kept and not used; check this node's disk"
            );
            maintenance_timer::sleep(RETRY_DELAY).await;
        }
    }
}
