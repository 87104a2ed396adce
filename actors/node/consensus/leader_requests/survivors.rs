//! Finds all replicas of a lost partition, counted or not, before its loss is previewed or accepted.
//!
//! ```text
//!  primary ─ ListReplicas ─▶ every running member ─▶ those with a replica, or without an answer, are sealed ─▶ survivors
//! ```

use std::time::Duration;

use tokio::time::Instant;
use tumen_core::cluster::consensus::requests::{ClusterReply, ClusterRequest};
use tumen_core::cluster::membership::member::Member;
use tumen_core::cluster::placement::snapshot::Snapshot;
use tumen_core::ids::{ClusterId, NodeName, PartitionId};
use tumen_core::partitions::replication::{LossNotAccepted, PartitionState, SealProgress};

use super::{LocalResponder, send_request};
use crate::task;

/// Maximum waits for the lists and for the seals. Together they are shorter than the leader's wait for the primary.
const LIST_WITHIN: Duration = Duration::from_secs(1);
const SEAL_WITHIN: Duration = Duration::from_secs(2);
const CHECK_EVERY: Duration = Duration::from_millis(20);

impl LocalResponder {
    /// Returns whether a node's replica has to be waited for instead of abandoned. A node that has restarted is connected
    /// before the snapshot lets it serve again, and its replica may have the newest writes.
    pub(super) fn is_running(&self, snapshot: &Snapshot, node: &NodeName) -> bool {
        let serves = snapshot.member(node.as_str()).is_some_and(|member| member.status.may_serve());
        serves || self.transport.is_connected(node)
    }

    /// Returns what remains of a partition that this node leads. It changes no data.
    pub(super) async fn find_survivors(
        &self,
        partition: PartitionId,
    ) -> Result<SealProgress, LossNotAccepted> {
        let snapshot = self.snapshots.newest().ok_or(LossNotAccepted::NotSealing)?;
        let is_running = |node: &NodeName| self.is_running(&snapshot, node);
        if self
            .replication
            .replicas()
            .report(&snapshot, partition)
            .is_none_or(|report| report.state != PartitionState::Lost)
        {
            return self.replication.replicas().check_loss(partition, is_running);
        }

        let mut requests = Vec::new();
        for member in &snapshot.members {
            if is_running(member.name()) && *member.name() != self.transport.local().node {
                requests.push(self.as_holder(snapshot.cluster, member, partition));
            }
        }
        self.replication
            .leadership()
            .handle_holders(partition, task::join_all(requests).await.into_iter().flatten().collect());

        let deadline = Instant::now() + SEAL_WITHIN;
        loop {
            match self.replication.replicas().check_loss(partition, is_running) {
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
