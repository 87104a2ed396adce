//! Manages the replicas that are not counted in any quorum. Each may be the last one with some writes, so none is
//! deleted without a replacement.
//!
//! ```text
//!  neither wanted nor counted ─ the primary serves with other replicas ─▶ deleted
//!  has entries that an operator gave up ─ answers no primary ─▶ set aside ─▶ starts empty
//! ```

use std::collections::BTreeSet;
use std::sync::Arc;

use parking_lot::Mutex;
use tumen_core::cluster::placement::snapshot::Snapshot;
use tumen_core::cluster::recovery::accepted_losses::AcceptedLosses;
use tumen_core::cluster::recovery::lost_majority::HeldReplica;
use tumen_core::ids::PartitionId;
use tumen_core::partitions::replication::{CopyState, PartitionState, PrimaryReport};

use crate::replication::damage::Repairs;
use crate::replication::driver::Driver;
use crate::replication::local_node::LocalNode;
use crate::replication::replica::LocalReplica;
use crate::replication::replica_table::ReplicaTable;
use crate::replication::store::storage::ReplicaStorage;
use crate::store::StoreError;

/// Number of replicas that must be present before another one is deleted, unless fewer are wanted.
const REPLACEMENTS_MIN: usize = 2;

/// Decides when an uncounted replica may be deleted.
pub(crate) struct UncountedReplicas {
    local: Arc<LocalNode>,
    replicas: Arc<ReplicaTable>,
    storage: Arc<ReplicaStorage>,
    driver: Arc<Driver>,
    repairs: Arc<Repairs>,
    /// Replicas that the newest known snapshot doesn't want.
    unneeded: Mutex<Vec<PartitionId>>,
}

impl UncountedReplicas {
    pub(in crate::replication) fn new(
        local: &Arc<LocalNode>,
        replicas: &Arc<ReplicaTable>,
        storage: &Arc<ReplicaStorage>,
        driver: &Arc<Driver>,
        repairs: &Arc<Repairs>,
    ) -> Self {
        Self {
            local: Arc::clone(local),
            replicas: Arc::clone(replicas),
            storage: Arc::clone(storage),
            driver: Arc::clone(driver),
            repairs: Arc::clone(repairs),
            unneeded: Mutex::default(),
        }
    }

    /// The partitions whose replica on this node is not wanted. With `includes_counted`, also those that the snapshot still counts.
    pub(crate) fn unneeded_replicas(&self, includes_counted: bool) -> Vec<PartitionId> {
        // A node that has just started may receive older snapshots first, in which replicas did not count yet.
        if self.storage.disk().is_some() && !self.local.lease_guard.is_open() {
            return Vec::new();
        }

        let Some(snapshot) = self.local.newest_snapshot() else { return Vec::new() };
        let mut unneeded = self.unneeded.lock().clone();
        if !includes_counted {
            unneeded.retain(|id| snapshot.assignment(*id).is_some_and(|it| !it.is_in_sync(&self.local.me)));
        }
        unneeded
    }

    /// Deletes an unneeded replica if the report of its primary shows that other replicas have its data.
    pub(crate) fn delete_if_replaced(&self, partition: PartitionId, report: &PrimaryReport) {
        // With this lock, no snapshot that wants the replica again is completely applied before the deletion.
        let mut unneeded = self.unneeded.lock();
        let Some(at) = unneeded.iter().position(|it| *it == partition) else { return };
        let Some(snapshot) = self.local.newest_snapshot() else { return };
        let Some(assignment) = snapshot.assignment(partition) else { return };
        let present = report.copies.iter().filter(|copy| copy.state == CopyState::Here).count();
        // A later epoch may follow an accepted loss that this node does not know yet.
        let is_replaced = report.record.epoch == assignment.epoch
            && report.record.revision >= assignment.revision
            && report.state == PartitionState::Serving
            && !self.repairs.has_damaged_member(partition)
            && report.record.life_on(&self.local.me).is_none()
            && present >= assignment.copies.len().min(REPLACEMENTS_MIN);
        if is_replaced
            && !self
                .replicas
                .get(partition)
                .is_some_and(|replica| has_failed_permanently(&snapshot, &replica))
        {
            unneeded.remove(at);
            self.driver.delete_replica(partition);
        }
    }

    /// Quarantines the replicas that have entries whose loss an operator has accepted.
    ///
    /// # Errors
    /// One of them could not be copied. It stays as it is, and responds to no primary.
    pub(crate) async fn quarantine_abandoned(&self) -> Result<(), StoreError> {
        let Some(snapshot) = self.local.newest_snapshot() else { return Ok(()) };
        let losses = AcceptedLosses::recorded_in(&snapshot);
        let partitions: BTreeSet<PartitionId> = losses.partitions().collect();
        let mut result = Ok(());
        for partition in partitions {
            if let Some(replica) =
                self.replicas.get(partition).filter(|it| has_abandoned_entries(&snapshot, &losses, it))
            {
                // A failure doesn't stop the loop, because each of these replicas responds to no primary until it is
                // quarantined (R15).
                result = result.and(self.replace_abandoned(&replica).await);
            }
        }
        result
    }

    async fn replace_abandoned(&self, replica: &Arc<LocalReplica>) -> Result<(), StoreError> {
        let partition = replica.partition;
        let path = self
            .storage
            .set_aside(replica, "it has writes that were given up when a loss was accepted")
            .await?;
        tracing::warn!(%partition, set_aside = ?path, "replica has writes whose loss was accepted, it starts empty");
        let fence = replica.primary_status().borrow().fence;
        self.driver.renew_replica(replica, fence);
        // If this node was made primary in the meantime, it has not begun that epoch.
        if let Some(snapshot) = self.local.newest_snapshot()
            && let Some((primary, epoch)) = snapshot.primary_of(partition)
            && primary == &self.local.boot
        {
            self.driver.release_epoch(partition, epoch);
        }
        Ok(())
    }

    /// Records the partitions whose replicas on this node the snapshot doesn't want.
    pub(in crate::replication) fn set_unneeded(&self, mut partitions: Vec<PartitionId>) {
        partitions.retain(|partition| self.replicas.get(*partition).is_some());
        *self.unneeded.lock() = partitions;
    }
}

/// Returns whether a replica has entries whose loss an operator has accepted.
pub(in crate::replication) fn has_failed_permanently(snapshot: &Snapshot, replica: &LocalReplica) -> bool {
    // Check `is_counted` first, because the record of losses can be long, and a failover calls this for each partition.
    !is_counted(snapshot, &replica.contents())
        && has_abandoned_entries(snapshot, &AcceptedLosses::recorded_in(snapshot), replica)
}

fn has_abandoned_entries(snapshot: &Snapshot, losses: &AcceptedLosses, replica: &LocalReplica) -> bool {
    let held = replica.contents();
    !is_counted(snapshot, &held) && losses.has_abandoned(held.partition, held.last)
}

fn is_counted(snapshot: &Snapshot, held: &HeldReplica) -> bool {
    snapshot.assignment(held.partition).is_some_and(|it| it.members.contains(&held.replica))
}
