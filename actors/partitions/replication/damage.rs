//! Replaces the replicas whose tables have a damaged file.
//!
//! ```text
//!  damage found ─▶ the leader moves the primary ─▶ the primary has opened, and reads all its files ─▶ deleted, copied again
//!                                                   └ none is intact: it stays, until its file is back or an operator accepts the loss
//! ```
//!
//! A replica with known damage never reports itself as intact, so two damaged replicas never rely on each other. The intact
//! one must be an open primary, because that has all committed entries and needs no further seal.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::join_all;
use tumen_core::cluster::feature::Feature;
use tumen_core::ids::{NodeName, PartitionId};
use tumen_core::partitions::replica_check::Found;
use tumen_core::partitions::transfers::messages::{ReplicaRequest, ReplicaRequestReply};

use super::comparison::{REQUEST_WITHIN, time_to_hash};
use super::leadership::local_replica::LocalReplica;
use super::shared::Replication;
use crate::upkeep;

const CHECK_EVERY: Duration = Duration::from_millis(250);

impl Replication {
    /// Runs for as long as the node does.
    pub(super) async fn run_repairs(&self) {
        let mut reported = BTreeSet::new();
        loop {
            upkeep::sleep(CHECK_EVERY).await;
            let former = std::mem::take(&mut reported);
            for (replica, why) in self.damaged_replicas() {
                let partition = replica.partition;
                reported.insert(partition);
                if !former.contains(&partition) {
                    tracing::error!(
                        %partition, error = why,
                        "replica is damaged: it is copied again once another replica is found intact; if none is, put \
                         the file back and restart this node, or run `tumen partition accept-loss`"
                    );
                } else if self.has_intact_primary(&replica).await {
                    self.delete_damaged(&replica);
                }
            }
        }
    }

    /// Returns whether a file of this node's replica was found damaged.
    pub fn is_damaged(&self, partition: PartitionId) -> bool {
        self.replica(partition).is_some_and(|replica| replica.table().damage().is_some())
    }

    /// An operator accepts the loss of a partition: its members delete their replicas if those are damaged. Returns whether
    /// any has.
    pub async fn give_up_damaged(&self, partition: PartitionId) -> bool {
        let members = self.other_members(partition);
        let asked = members.iter().map(|node| async move {
            let reply = self.request_replica(node, ReplicaRequest::DeleteDamaged(partition), REQUEST_WITHIN);
            reply.await == Ok(ReplicaRequestReply::Deleted(true))
        });
        self.handle_delete_damaged(partition) | join_all(asked).await.contains(&true)
    }

    /// Returns whether the replica was damaged, and is deleted now.
    pub(super) fn handle_delete_damaged(&self, partition: PartitionId) -> bool {
        self.replica(partition).is_some_and(|replica| self.delete_damaged(&replica))
    }

    fn damaged_replicas(&self) -> Vec<(Arc<LocalReplica>, String)> {
        if !self.shared.disk.as_ref().is_some_and(|disk| disk.files.has_damage()) {
            return Vec::new();
        }
        let with_damage = |replica: Arc<LocalReplica>| replica.table().damage().map(|why| (replica, why));
        self.replicas().into_iter().filter_map(with_damage).collect()
    }

    /// The reachable nodes whose replicas count, as far as they can have files.
    fn other_members(&self, partition: PartitionId) -> Vec<NodeName> {
        let Some(snapshot) = self.shared.newest_snapshot.load_full() else { return Vec::new() };
        let members = snapshot.assignment(partition).into_iter().flat_map(|assignment| &assignment.members);
        let knows_files = |node: &NodeName| {
            snapshot.member(node.as_str()).is_some_and(|it| it.info.has(Feature::TableFiles))
        };
        let nodes = members.map(|member| member.node.clone());
        nodes.filter(|node| *node != self.shared.me && knows_files(node) && self.is_connected(node)).collect()
    }

    /// Returns whether another node has opened the partition, and could read all of its files.
    async fn has_intact_primary(&self, replica: &LocalReplica) -> bool {
        let partition = replica.partition;
        let primary = || {
            let snapshot = self.shared.newest_snapshot.load_full()?;
            snapshot.primary_of(partition).map(|(primary, epoch)| (primary.node.clone(), epoch))
        };
        let Some((node, epoch)) = primary().filter(|(node, _)| *node != self.shared.me) else { return false };
        let paused = self.request_replica(&node, ReplicaRequest::PauseApply(partition), REQUEST_WITHIN);
        let Ok(ReplicaRequestReply::AppliedThrough(Some(at))) = paused.await else { return false };
        // The request also ends the pause.
        let hash = self.request_replica(&node, ReplicaRequest::Hash { partition, at }, time_to_hash(replica));
        let is_intact = matches!(hash.await, Ok(ReplicaRequestReply::StateHash(Found::Hash(_))));
        is_intact && at.epoch == epoch && primary() == Some((node, epoch))
    }

    /// `false`: it has no damage, as after a copy has replaced its table.
    fn delete_damaged(&self, replica: &Arc<LocalReplica>) -> bool {
        let Some((disk, why)) = self.shared.disk.as_ref().zip(replica.table().damage()) else { return false };
        tracing::warn!(
            partition = %replica.partition, error = why,
            "replica is damaged: it is deleted, and restored from other nodes with a new store id"
        );
        disk.rebuilt.fetch_add(1, Ordering::Relaxed);
        let fence = replica.primary_status().borrow().fence;
        self.renew_replica(replica, fence);
        true
    }
}
