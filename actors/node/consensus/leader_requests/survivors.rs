//! Finds all replicas of a lost partition, counted or not, before its loss is previewed or accepted.
//!
//! ```text
//!  primary ─ ListReplicas ─▶ every present member ─▶ those with a replica, or without an answer, are sealed ─▶ survivors
//! ```

use std::time::Duration;

use tokio::time::Instant;
use tumen_core::cluster::consensus::requests::{ClusterReply, ClusterRequest};
use tumen_core::cluster::membership::member::Member;
use tumen_core::ids::{ClusterId, NodeName, PartitionId};
use tumen_core::partitions::replication::{LossNotAccepted, PartitionState, SealProgress};

use super::{LocalResponder, send_request};
use crate::task;

/// Maximum waits for the lists and for the seals. Together they are shorter than the leader's wait for the primary.
const LIST_WITHIN: Duration = Duration::from_secs(1);
const SEAL_WITHIN: Duration = Duration::from_secs(2);
const CHECK_EVERY: Duration = Duration::from_millis(20);

impl LocalResponder {
    /// Returns what remains of a partition that this node leads. It changes no data.
    pub(super) async fn find_survivors(
        &self,
        partition: PartitionId,
    ) -> Result<SealProgress, LossNotAccepted> {
        let snapshot = self.snapshots.newest().ok_or(LossNotAccepted::NotSealing)?;
        if self
            .replication
            .replicas()
            .report(&snapshot, partition)
            .is_none_or(|report| report.state != PartitionState::Lost)
        {
            return self.replication.replicas().check_loss(&snapshot, partition);
        }

        let mut requests = Vec::new();
        for member in &snapshot.members {
            if member.status.may_serve() && member.id() != self.transport.local() {
                requests.push(self.as_holder(snapshot.cluster, member, partition));
            }
        }
        self.replication
            .leadership()
            .handle_holders(partition, task::join_all(requests).await.into_iter().flatten().collect());

        let deadline = Instant::now() + SEAL_WITHIN;
        loop {
            match self.replication.replicas().check_loss(&snapshot, partition) {
                Err(LossNotAccepted::NotAnswered(_)) if Instant::now() < deadline => {
                    tokio::time::sleep(CHECK_EVERY).await;
                }
                result => return result,
            }
        }
    }

    /// Returns the member's name, unless it confirms that it has no replica. A seal would create an empty one there.
    async fn as_holder(
        &self,
        cluster: ClusterId,
        member: &Member,
        partition: PartitionId,
    ) -> Option<NodeName> {
        let request = ClusterRequest::ListReplicas;
        let reply = send_request(
            &self.transport,
            member.name(),
            Some(cluster),
            &request,
            Instant::now() + LIST_WITHIN,
        )
        .await;
        if let Ok(Ok(ClusterReply::Replicas { replicas, .. })) = reply
            && replicas.iter().all(|held| held.partition != partition)
        {
            return None;
        }
        Some(member.name().clone())
    }
}
