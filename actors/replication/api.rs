//! The methods of replication for other crates. The parts that implement them are private to this crate.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::broadcast;
use tumen_core::cluster::placement::snapshot::Snapshot;
use tumen_core::entities::messages::{DEAD_LEN_MAX, DELAYED_LEN_MAX, MessageLocation};
use tumen_core::ids::{Kind, NodeName, PartitionId};
use tumen_core::partitions::damage::{RowsNotAbandoned, RowsPage};
use tumen_core::partitions::entry::KindIndex;
use tumen_core::partitions::fence::Fence;
use tumen_core::partitions::identity::LogPosition;
use tumen_core::partitions::replica_check::Report;
use tumen_core::partitions::request::CallError;
use tumen_core::partitions::transfers::messages::Shown;
use tumen_core::partitions::transfers::progress::CatchUp;
use tumen_core::storage::MemoryBudget;
use tumen_core::table::KeyRange;
use tumen_core::table::Part;

use super::phases::{MODES, ReplicationStats};
use super::replica::LocalReplica;
use super::store::purging;
use super::transfer::compress::CompressionStats;
use super::transfer::schedule::TransferEvent;
use super::{KEYS_LEN_MAX, WorkerLog};
use super::{RepairStats, ReplicaStatus, Replication, Status};
use crate::calls::ClusterKinds;
use crate::overload::capacity::Usage;
use crate::table::{ENTITIES_LEN_MAX, TABLE_LEN_MAX, Table};

impl Replication {
    /// Compares the replicas of the users' partitions that this node leads, or of one partition, after bringing them up
    /// to date. `None`: too many comparisons wait already.
    pub async fn full_sync(&self, only: Option<PartitionId>) -> Option<Report> {
        self.parts.comparisons.full_sync(only).await
    }

    /// Runs [`Self::full_sync`] on all these nodes, each for the partitions that it leads. Also returns the nodes that
    /// did not respond.
    pub async fn full_sync_on(
        &self,
        nodes: &[NodeName],
        only: Option<PartitionId>,
    ) -> (Report, Vec<NodeName>) {
        self.parts.comparisons.full_sync_on(nodes, only).await
    }

    /// Number of partitions whose replicas are all complete, as far as this node knows, and number of partitions with a
    /// replica here.
    pub fn count_complete(&self, snapshot: &Snapshot) -> (usize, usize) {
        self.parts.completeness.count_complete(snapshot)
    }

    /// Returns why a replicated worker would reject every change in a partition that this node has, if one would.
    pub fn write_obstacle(&self) -> Option<String> {
        self.parts.replicas.all().iter().find_map(|replica| replica.write_obstacle())
    }

    /// The partitions with a replica on this node.
    pub fn partitions(&self) -> Vec<PartitionId> {
        self.parts.replicas.all().iter().map(|replica| replica.partition).collect()
    }

    /// Removes from this node's files whatever these partitions have deleted or replaced up to these positions. Returns
    /// readable descriptions of what may remain. The future must not be cancelled, and completes soon after the node
    /// stops.
    pub async fn purge_files(&self, through: &BTreeMap<PartitionId, LogPosition>) -> Vec<String> {
        purging::run(&self.parts, through).await
    }

    /// Statistics about damage. Returns `None` if the node has no disk.
    pub fn repair_stats(&self) -> Option<RepairStats> {
        self.parts.repairs.repair_stats()
    }

    /// Returns readable descriptions of the ranges in a partition that no replica can read.
    pub async fn lost_rows(&self, partition: PartitionId) -> Result<Vec<String>, RowsNotAbandoned> {
        self.parts.repairs.lost_rows(partition).await
    }

    /// Discards the unreadable rows in the ranges of [`Self::lost_rows`], and returns these ranges.
    pub async fn abandon_rows(&self, partition: PartitionId) -> Result<Vec<String>, RowsNotAbandoned> {
        self.parts.repairs.abandon_rows(partition).await
    }

    /// The partitions in which any node reports rows that no replica can read, sorted.
    pub fn partitions_with_lost_rows(&self) -> Vec<PartitionId> {
        self.parts.repairs.partitions_with_lost_rows()
    }

    /// The first committed rows of a range at the partition's primary, even while a restore pauses the application.
    /// `None`: it does not serve now.
    pub async fn rows_of_primary(&self, partition: PartitionId, range: KeyRange) -> Option<RowsPage> {
        self.parts.repairs.rows_of_primary(partition, range).await
    }

    /// The node's last measurement. It is at most a second old, unless the disk is stalled.
    pub fn usage(&self) -> Arc<Usage> {
        self.parts.capacity.usage()
    }

    /// The node's memory for caches, write buffers, logs and active entities.
    pub fn memory_budget(&self) -> MemoryBudget {
        self.parts.capacity.budget()
    }

    /// The data directory, if the replicas are on a real disk.
    pub fn data_dir(&self) -> Option<&Path> {
        self.parts.storage.data_dir()
    }

    /// Age of the oldest change to a replica that is not on disk yet.
    pub fn unsynced_age(&self) -> Duration {
        self.parts.storage.unsynced_age()
    }

    /// State snapshots that this node sends or receives, and missing entries that it sends to connected nodes.
    pub fn local_transfers(&self) -> Vec<Shown> {
        self.parts.transfer_list.local_transfers()
    }

    /// Returns the transfers between these nodes, each listed once, and the nodes that did not respond.
    pub async fn transfers_of(&self, nodes: &[NodeName]) -> (Vec<Shown>, Vec<NodeName>) {
        self.parts.transfer_list.transfers_of(nodes).await
    }

    /// Progress of the members that receive replicas.
    pub async fn catch_ups(&self, snapshot: &Snapshot) -> Vec<CatchUp> {
        self.parts.transfer_list.catch_ups(snapshot).await
    }

    /// Returns whether a partition has a log under this snapshot.
    pub fn has_log(&self, snapshot: &Snapshot, partition: PartitionId) -> bool {
        self.parts.replicas.has_log(snapshot, partition)
    }

    /// Returns the state of each replica of the users' partitions on this node, for each kind that merges, with all
    /// committed entries applied.
    pub async fn export_states(&self) -> Vec<(PartitionId, Kind, Bytes)> {
        self.parts.replicas.export_states().await
    }

    /// Subscribes to events about state snapshots that this node sends or receives.
    pub fn transfer_events(&self) -> broadcast::Receiver<TransferEvent> {
        self.parts.transfers.subscribe()
    }

    /// Sizes of the state snapshots that this node sent, before and after compression.
    pub fn compression_stats(&self) -> CompressionStats {
        self.parts.transfers.compression_stats()
    }

    /// All replicas on this node, and the state of its disk.
    pub fn status(&self) -> Status {
        let status = |replica: &Arc<LocalReplica>| ReplicaStatus {
            partition: replica.partition,
            phase: replica.primary_status().borrow().phase,
        };
        let failed = self.parts.storage.disk().and_then(|disk| disk.failed());
        Status {
            replicas: self.parts.replicas.all().iter().map(status).collect(),
            replicas_rebuilt: self
                .parts
                .storage
                .disk()
                .map_or(0, |disk| disk.rebuilt.load(Ordering::Relaxed)),
            disk_failed: failed.map(ToString::to_string),
        }
    }

    /// Statistics of the local replicas, by mode, in the order of [`MODES`].
    pub fn stats(&self) -> [ReplicationStats; MODES.len()] {
        self.parts.driver.stats()
    }

    /// Maximum number of a partition's entries that may wait for a write quorum. Further writes fail as overloaded. In
    /// `async` mode, a crash of this node loses at most this many entries of each partition that it leads.
    pub fn lag_max(&self) -> u64 {
        self.parts.replicas.config().pending_entries_max
    }

    /// The kinds of this node's program, peers and cluster.
    pub fn cluster_kinds(&self) -> &ClusterKinds {
        self.parts.replicas.kinds().cluster_kinds()
    }

    /// The committed rows of each replica.
    pub(crate) fn tables(&self) -> Vec<Table> {
        self.parts.replicas.all().iter().map(|replica| replica.table()).collect()
    }

    /// Waits until the partition is open under this fence, and returns the log of one of its workers.
    ///
    /// # Errors
    /// The epoch was released, or there is a newer primary.
    pub async fn open_worker_log(&self, fence: Fence, kind: KindIndex) -> Result<WorkerLog, CallError> {
        self.leadership().open_worker_log(fence, kind).await
    }

    /// Returns the name of each limit of a table, with the utilisation of the fullest table on this node.
    pub(crate) fn table_limits_used(&self) -> [(&'static str, f64); 4] {
        let tables = self.tables();
        let fullest = |used: &dyn Fn(&Table) -> usize, limit: usize| {
            tables.iter().map(used).max().unwrap_or(0) as f64 / limit as f64
        };
        let part = |part, limit| fullest(&|table| limit - table.read().free_capacity(part, limit), limit);
        let location = |location, limit| fullest(&|table| table.read().messages_len(location), limit);

        [
            ("partition_data", part(Part::Entities, ENTITIES_LEN_MAX).max(part(Part::Values, TABLE_LEN_MAX))),
            ("idempotency_keys", part(Part::Runtime, KEYS_LEN_MAX)),
            ("delayed_messages", location(MessageLocation::DELAYED, DELAYED_LEN_MAX)),
            ("dead_letters", location(MessageLocation::DEAD, DEAD_LEN_MAX)),
        ]
    }

    /// The highest number of client sessions in a replica.
    pub(crate) fn most_sessions(&self) -> usize {
        self.parts.replicas.all().iter().filter_map(|replica| replica.session_count()).max().unwrap_or(0)
    }
}
