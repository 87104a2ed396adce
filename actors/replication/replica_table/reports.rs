//! Reports about the replicas on this node, for health, recovery and operators.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;
use tumen_core::cluster::health::{Told, Troubled};
use tumen_core::cluster::membership::member::Member;
use tumen_core::cluster::placement::snapshot::Snapshot;
use tumen_core::cluster::recovery::lost_majority::{HeldReplica, Lineage};
use tumen_core::ids::{Epoch, GroupId, Kind, KindIndex, LogPosition, NodeName, PartitionId};
use tumen_core::partitions::replica_set::Record;
use tumen_core::partitions::replication::{
    LossNotAccepted, PartitionState, Phase, Primary, PrimaryReport, SealProgress,
};
use tumen_core::sorting::CollectOrdered;

use super::ReplicaTable;
use crate::replication::replica::LocalReplica;
use crate::task;

/// Maximum time for serialising the states of all replicas together.
const EXPORT_WITHIN: Duration = Duration::from_secs(30);

impl ReplicaTable {
    /// Lost partitions among those that this node should serve by this snapshot, each with its epoch, sorted.
    /// The nodes for which `is_expected` returns true count as alive.
    pub(crate) fn lost_partitions(
        &self,
        snapshot: &Snapshot,
        is_expected: impl Fn(&NodeName) -> bool,
    ) -> Vec<(PartitionId, Epoch)> {
        let is_alive = alive_nodes(snapshot);
        let is_sealing =
            |replica: &&Arc<LocalReplica>| replica.primary_status().borrow().phase == Some(Phase::Sealing);
        let lost_epoch = |replica: &Arc<LocalReplica>| {
            let report =
                replica.read_primary(|logic| logic.report(|node| is_alive(node) || is_expected(node)))?;
            (report.state == PartitionState::Lost).then_some((replica.partition, report.record.epoch))
        };
        self.all().iter().filter(is_sealing).filter_map(lost_epoch).collect()
    }

    /// Replicas on this node that this program can't read, with kind, field and reason.
    pub(crate) fn unreadable(&self) -> BTreeMap<PartitionId, String> {
        let problem = self.kinds().cluster_kinds().problem().map(|reason| reason.to_string());
        let unreadable = |replica: &Arc<LocalReplica>| {
            let problem = if replica.partition.group == GroupId::Users { problem.clone() } else { None };
            Some((replica.partition, problem.or_else(|| replica.unreadable())?))
        };
        self.all().iter().filter_map(unreadable).collect_map()
    }

    /// The partitions that this node leads and that have no capacity for another idempotency key, sorted.
    pub(crate) fn partitions_with_full_keys(&self) -> Vec<PartitionId> {
        self.all().iter().filter(|replica| replica.are_keys_full()).map(|replica| replica.partition).collect()
    }

    /// The partitions in which a worker keeps a replay for another version, and so will eventually reject changes.
    pub(crate) fn partitions_with_replays(&self) -> Vec<PartitionId> {
        self.all().iter().filter(|replica| replica.has_replay()).map(|replica| replica.partition).collect()
    }

    /// The number of replicas on this node that get no state snapshot, and the first of them with its reason.
    pub(crate) fn snapshot_problems(&self) -> Option<(Troubled, String)> {
        let replicas = self.all();
        let mut problems = replicas.iter().filter_map(|it| Some((it.partition, it.snapshot_problem()?)));
        let (first, cause) = problems.next()?;
        Some((Troubled { partitions: 1 + problems.count() as u64, first }, cause))
    }

    /// Health reports of this node's primaries about their partitions, by this snapshot. For `is_expected`, see
    /// [`Self::lost_partitions`].
    pub(crate) fn health_reports(
        &self,
        snapshot: &Snapshot,
        is_expected: impl Fn(&NodeName) -> bool,
    ) -> BTreeMap<PartitionId, Told> {
        let is_alive = alive_nodes(snapshot);
        let unreadable = self.unreadable();
        let report = |replica: &Arc<LocalReplica>| {
            let mut report = replica.read_primary(|logic| logic.report(&is_alive))?;
            if report.state == PartitionState::Lost {
                report.state = replica
                    .read_primary(|logic| logic.report(|node| is_alive(node) || is_expected(node)))?
                    .state;
            }
            let told = Told::of(&report);
            let is_unserved =
                told.state != PartitionState::Lost && unreadable.contains_key(&replica.partition);
            Some((replica.partition, if is_unserved { told.unserved() } else { told }))
        };
        self.all().iter().filter_map(report).collect_map()
    }

    /// Returns whether this node has opened a partition as its primary, and has not been deposed since.
    pub(crate) fn is_serving(&self, partition: PartitionId) -> bool {
        self.get(partition).is_some_and(|it| it.primary_status().borrow().phase == Some(Phase::Serving))
    }

    /// Report about a partition, if this node is its primary.
    pub(crate) fn report(&self, snapshot: &Snapshot, partition: PartitionId) -> Option<PrimaryReport> {
        self.get(partition)?.read_primary(|logic| logic.report(alive_nodes(snapshot)))
    }

    /// Returns whether this node is about to open a partition from what the disks have kept after a power failure.
    pub(crate) fn is_renewing(&self, partition: PartitionId) -> bool {
        self.get(partition).is_some_and(|replica| replica.read_primary(Primary::is_renewing) == Some(true))
    }

    /// Returns what accepting the loss would, and changes nothing.
    pub(crate) fn check_loss(
        &self,
        partition: PartitionId,
        is_running: impl Fn(&NodeName) -> bool,
    ) -> Result<SealProgress, LossNotAccepted> {
        self.get(partition)
            .and_then(|replica| replica.read_primary(|logic| logic.check_loss(is_running)))
            .unwrap_or(Err(LossNotAccepted::NotSealing))
    }

    /// The counted replicas of the partitions that this node leads.
    pub(crate) fn led_records(&self) -> BTreeMap<PartitionId, Record> {
        self.all()
            .iter()
            .filter_map(|it| Some((it.partition, it.read_primary(|logic| logic.record().clone())?)))
            .collect_map()
    }

    /// Size of the rows of this node's replica, in bytes.
    pub(crate) fn table_len(&self, partition: PartitionId) -> u64 {
        self.get(partition).map_or(0, |replica| replica.table().lens().iter().map(|(_, len)| len).sum())
    }

    /// The serialised state of this node's replica of a name directory at the end of its log, with that position.
    pub(crate) async fn directory_at_end(&self, directory: PartitionId) -> Option<(LogPosition, Bytes)> {
        let replica = self.get(directory)?;
        task::spawn_blocking(move || replica.state_at_end(KindIndex(0))).await.ok()?
    }

    /// Contents of each replica on this node, by partition.
    pub(crate) fn replica_contents(&self) -> Vec<HeldReplica> {
        self.all().iter().map(|replica| replica.contents()).collect()
    }

    /// Cluster and generation of the replicas that were read from disk. `None`: there are none, or no primary has ever
    /// contacted them.
    pub(crate) fn lineage(&self) -> Option<Lineage> {
        let cluster = (*self.cluster())?;
        let generation = self.all().iter().map(|replica| replica.sealed_fence().generation).max()?;
        Some(Lineage { cluster, generation })
    }

    /// Returns the state of each replica of the users' partitions on this node, for each kind that merges, with all
    /// committed entries applied. Empty states are left out. Call this once the node no longer replies in the previous
    /// cluster, and before its replicas are deleted.
    /// [`Router::transfer_states`](crate::partitions::Router::transfer_states) then merges the states into the next
    /// cluster.
    ///
    /// A replica that can't serialise its state is left out, with a warning in the log. So are replicas that aren't
    /// finished after 30 s. All states are in memory at the same time, each once.
    pub(crate) async fn export_states(&self) -> Vec<(PartitionId, Kind, Bytes)> {
        let mut states = Vec::new();
        if !self.kinds().of(GroupId::Users).any_can_merge() {
            return states;
        }

        let deadline = Instant::now() + EXPORT_WITHIN;
        for replica in self.all().iter() {
            let partition = replica.partition;
            if partition.group != GroupId::Users {
                continue;
            }

            let exported = Arc::clone(replica);
            let exporting = task::spawn_blocking(move || exported.export_states());
            let exported_states = match tokio::time::timeout_at(deadline, exporting).await {
                Ok(Ok(Ok(exported_states))) => exported_states,
                Ok(Ok(Err(err))) => {
                    tracing::warn!(
                        %partition, error = %err,
                        "replica is broken, its state is not transferred to the joined cluster"
                    );
                    continue;
                }
                Ok(Err(err)) => {
                    tracing::warn!(
                        %partition, error = %err,
                        "reading a replica failed, its state is not transferred to the joined cluster"
                    );
                    continue;
                }
                Err(_) => {
                    tracing::warn!(
                        %partition,
                        "reading a replica took too long, its state is not transferred to the joined cluster"
                    );
                    continue;
                }
            };

            for (kind, state) in exported_states {
                match state {
                    Ok(state) => states.push((partition, kind, state)),
                    Err(err) => {
                        tracing::warn!(
                            %partition, %kind, error = %err,
                            "state cannot be exported, it is not transferred to the joined cluster"
                        );
                    }
                }
            }
        }
        states
    }
}

/// Returns a test for the nodes that may respond according to the committed snapshot: those that still have a lease.
fn alive_nodes(snapshot: &Snapshot) -> impl Fn(&NodeName) -> bool {
    move |node: &NodeName| {
        snapshot.member(node.as_str()).is_some_and(|member: &Member| member.status.may_serve())
    }
}
