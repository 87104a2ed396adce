//! Replicas that don't count. Each may be the last one with some writes, so none is deleted without a replacement.
//!
//! ```text
//!  neither wanted nor counted ─ the primary serves with other replicas ─▶ deleted
//!  has entries that an operator gave up ─ answers no primary ─▶ set aside ─▶ starts empty
//! ```

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use tumen_core::cluster::accepted_losses::AcceptedLosses;
use tumen_core::cluster::recovery::HeldReplica;
use tumen_core::cluster::snapshot::Snapshot;
use tumen_core::ids::PartitionId;
use tumen_core::partitions::identity::LogPosition;
use tumen_core::partitions::replication::wire::Request;
use tumen_core::partitions::replication::{CopyState, Report, State};

use crate::replication::replica::LocalReplica;
use crate::replication::shared::Replication;
use crate::store::StoreError;

/// Number of replicas that must be present before another one is deleted, unless fewer are wanted.
const REPLACEMENTS_MIN: usize = 2;

impl Replication {
    /// The partitions whose replica on this node is neither wanted nor counted.
    pub(crate) fn unneeded_replicas(&self) -> Vec<PartitionId> {
        // A node that has just started may receive older snapshots first, in which replicas did not count yet.
        if self.shared.disk.is_some() && !self.shared.lease_guard.is_open() {
            return Vec::new();
        }
        self.shared.replicas.unneeded().clone()
    }

    /// Deletes an unneeded replica if the report of its primary shows that other replicas have its data.
    pub(crate) fn delete_if_replaced(&self, partition: PartitionId, report: &Report) {
        // With this lock, no snapshot that wants the replica again is completely applied before the deletion.
        let mut unneeded = self.shared.replicas.unneeded();
        let Some(at) = unneeded.iter().position(|it| *it == partition) else { return };
        let Some(snapshot) = self.shared.newest_snapshot.load_full() else { return };
        let Some(assignment) = snapshot.assignment(partition) else { return };
        let present = report.copies.iter().filter(|copy| copy.state == CopyState::Here).count();
        // A later epoch may follow an accepted loss that this node does not know yet.
        let is_replaced = report.record.epoch == assignment.epoch
            && report.state == State::Serving
            && !self.shared.damage.has_damaged_member(partition)
            && report.record.life_on(&self.shared.me).is_none()
            && present >= assignment.copies.len().min(REPLACEMENTS_MIN);
        if is_replaced && !self.replica(partition).is_some_and(|replica| is_given_up(&snapshot, &replica)) {
            unneeded.remove(at);
            self.delete_replica(partition);
        }
    }

    /// Sets the replicas aside that have given-up entries.
    ///
    /// # Errors
    /// One of them could not be copied. It stays as it is, and answers no primary.
    pub(crate) async fn set_given_up_aside(&self) -> Result<(), StoreError> {
        let Some(snapshot) = self.shared.newest_snapshot.load_full() else { return Ok(()) };
        let losses = AcceptedLosses::recorded_in(&snapshot);
        let partitions: BTreeSet<PartitionId> = losses.partitions().collect();
        let mut result = Ok(());
        for partition in partitions {
            if let Some(replica) =
                self.replica(partition).filter(|it| has_given_up_entries(&snapshot, &losses, it))
            {
                result = result.and(self.replace_given_up(&replica).await);
            }
        }
        result
    }

    async fn replace_given_up(&self, replica: &Arc<LocalReplica>) -> Result<(), StoreError> {
        let partition = replica.partition;
        let path =
            self.set_aside(replica, "it has writes that were given up when a loss was accepted").await?;
        tracing::warn!(%partition, set_aside = ?path, "replica has writes that an accepted loss gave up, it starts empty");
        let fence = replica.primary_status().borrow().fence;
        self.renew_replica(replica, fence);
        // This node has not begun an epoch that it got meanwhile.
        if let Some(snapshot) = self.shared.newest_snapshot.load_full()
            && let Some((primary, epoch)) = snapshot.primary_of(partition)
            && primary == self.shared.transport.local()
        {
            self.release_epoch(partition, epoch);
        }
        Ok(())
    }

    /// Returns whether a request must stay unanswered, because its primary might overwrite given-up entries next.
    pub(in crate::replication) fn must_ignore(
        &self,
        replica: &LocalReplica,
        request: &Request<Bytes>,
    ) -> bool {
        let Request::Seal { fence, in_sync_store_id } = request else { return false };
        let held = replica.contents();
        if *in_sync_store_id == Some(held.replica.life) || held.last == LogPosition::ZERO {
            return false;
        }
        // Only a snapshot with the primary's epoch has all losses before it.
        self.shared.newest_snapshot.load_full().is_none_or(|snapshot| {
            snapshot.epoch_of(fence.partition) < Some(fence.epoch) || is_given_up(&snapshot, replica)
        })
    }
}

/// Returns whether a replica has entries that an operator gave up.
pub(super) fn is_given_up(snapshot: &Snapshot, replica: &LocalReplica) -> bool {
    // The record can be long, and a failover asks for each partition.
    !is_counted(snapshot, &replica.contents())
        && has_given_up_entries(snapshot, &AcceptedLosses::recorded_in(snapshot), replica)
}

fn has_given_up_entries(snapshot: &Snapshot, losses: &AcceptedLosses, replica: &LocalReplica) -> bool {
    let held = replica.contents();
    !is_counted(snapshot, &held) && losses.gave_up(held.partition, held.last)
}

fn is_counted(snapshot: &Snapshot, held: &HeldReplica) -> bool {
    snapshot.assignment(held.partition).is_some_and(|it| it.members.contains(&held.replica))
}
