//! This node's work as a primary. It opens partitions for their workers, requests changes to the counted replicas from
//! the leader, and releases the epochs that another node continues.
//!
//! ```text
//!  snapshot ─▶ become_primary ─▶ sealed, newest log fetched ─▶ open ─▶ WorkerLog ─▶ release
//!                                    └ too few members are reachable ─▶ lost: reported until a member returns
//!                     │ accepted by an operator: the epoch is released, and the survivors are reported
//!                     ▼
//!  next epoch, the survivors count ─▶ a replica with more entries is set aside, and gets a new store id
//! ```

pub(super) mod floor;
pub(super) mod in_sync_updates;
pub(super) mod kinds;
pub(super) mod state;
pub(super) mod uncounted;
pub(super) mod worker_log;

use std::sync::Arc;
use std::time::Duration;

use tumen_core::cluster::placement::snapshot::Snapshot;
use tumen_core::ids::{Epoch, NodeName, PartitionId};
use tumen_core::partitions::entry::KindIndex;
use tumen_core::partitions::fence::Fence;
use tumen_core::partitions::replication::{LossNotAccepted, Phase, SealProgress};
use tumen_core::partitions::request::CallError;

use self::floor::Floors;
use self::worker_log::{LogServices, WorkerLog};
use super::driver::Driver;
use super::local_node::LocalNode;
use super::perform::Perform;
use super::replica::{Appointment, LocalReplica, ReplicaActions};
use super::replica_table::ReplicaTable;
use super::stalled_disks::{Placement, StalledDisks};
use super::store::storage::ReplicaStorage;
use crate::opaque::Opaque;

/// Maximum time for which a released partition waits until other replicas have its log. After it the epoch is released
/// anyway.
const RELEASE_WITHIN: Duration = Duration::from_millis(1500);

/// Begins and releases the epochs in which this node is the primary.
pub(crate) struct Leadership {
    local: Arc<LocalNode>,
    replicas: Arc<ReplicaTable>,
    storage: Arc<ReplicaStorage>,
    driver: Arc<Driver>,
    stalled_disks: Arc<StalledDisks>,
    floors: Arc<Floors>,
    log_services: Arc<Opaque<LogServices>>,
}

impl Leadership {
    pub(super) fn new(
        local: &Arc<LocalNode>,
        replicas: &Arc<ReplicaTable>,
        storage: &Arc<ReplicaStorage>,
        driver: &Arc<Driver>,
        stalled_disks: &Arc<StalledDisks>,
        floors: &Arc<Floors>,
        log_services: &Arc<Opaque<LogServices>>,
    ) -> Self {
        Self {
            local: Arc::clone(local),
            replicas: Arc::clone(replicas),
            storage: Arc::clone(storage),
            driver: Arc::clone(driver),
            stalled_disks: Arc::clone(stalled_disks),
            floors: Arc::clone(floors),
            log_services: Arc::clone(log_services),
        }
    }

    /// Makes this boot the primary of a partition, as the snapshot specifies.
    pub(crate) fn become_primary(&self, snapshot: &Snapshot, fence: Fence) {
        if !self.replicas.has_log(snapshot, fence.partition) {
            return;
        }
        let Some(assignment) = snapshot.assignment(fence.partition) else { return };
        let replica = self.replicas.get_or_create(fence.partition);
        if uncounted::has_failed_permanently(snapshot, &replica) {
            // The epoch is released once the replica is quarantined.
            return;
        }
        // A new replica has no minimum write quorum yet, and its primary starts with the replica's value.
        self.floors.apply_to(&replica);
        let Placement { wanted, gone } = self.stalled_disks.placement(snapshot, fence.partition, assignment);
        let mut out = ReplicaActions::default();
        let mode = snapshot.group(fence.partition.group).map(|group| group.spec.mode).unwrap_or_default();
        let appointment = Appointment {
            fence,
            mode,
            record: assignment.record(),
            budget: Arc::clone(self.local.queue_budget()),
        };
        replica.become_primary(self.local.now(), appointment, wanted, gone, &mut out);
        // Keep the departures locked during this call, so that newer departures reach the primary afterwards.
        replica.handle_leaving(self.local.now(), &self.local.departures().leaving(snapshot), &mut out);
        replica.handle_replication(self.local.now(), snapshot, &mut out);
        self.driver.perform(&replica, out);
    }

    /// Waits until the partition is open under this fence.
    ///
    /// # Errors
    /// The epoch was released, or there is a newer primary.
    pub(crate) async fn open_worker_log(
        &self,
        fence: Fence,
        kind: KindIndex,
    ) -> Result<WorkerLog, CallError> {
        let replica = self.replicas.get(fence.partition).ok_or(CallError::NotReady)?;
        let mut status = replica.primary_status();
        let reached = *status
            .wait_for(|status| {
                status.fence != Some(fence) || status.phase.is_none_or(|phase| phase >= Phase::Serving)
            })
            .await
            .map_err(|_| CallError::NotReady)?;
        let is_open = reached.fence == Some(fence) && reached.phase == Some(Phase::Serving);
        if !is_open {
            return Err(CallError::Fenced { changed: false });
        }
        let id = self.replicas.kinds().of(fence.partition.group).id_of(kind).ok_or(CallError::NotReady)?;
        // Without this version the node may not know that the log has a part of a restore.
        self.local.lease_guard.restore_pause().wait_for_version(replica.restore_mark(&fence)?).await;
        Ok(WorkerLog::new(Arc::clone(&self.log_services), replica, fence, kind, id))
    }

    /// Cancels the opening of a partition whose epoch must be released.
    pub(crate) fn stop_opening(&self, partition: PartitionId, epoch: Epoch) {
        let Some(replica) = self.replicas.get(partition) else { return };
        if self.replicas.kinds().is_empty() {
            return;
        }
        let status = *replica.primary_status().borrow();
        if let Some(fence) = status.fence.filter(|fence| fence.epoch == epoch)
            && status.phase.is_some_and(|phase| phase < Phase::Serving)
        {
            self.begin_release(&replica, &fence);
        }
    }

    /// Releases a partition. It accepts no further changes, and waits up to 1.5 s until all earlier ones
    /// are committed.
    pub(crate) async fn release(&self, partition: PartitionId, epoch: Epoch) {
        let Some(replica) = self.replicas.get(partition) else { return };
        if self.replicas.kinds().is_empty() {
            return;
        }
        let mut status = replica.primary_status();
        let Some(fence) = status.borrow().fence.filter(|fence| fence.epoch == epoch) else { return };
        self.begin_release(&replica, &fence);
        let released = status.wait_for(|status| {
            status.fence != Some(fence) || status.phase.is_none_or(|phase| phase >= Phase::Released)
        });
        let _ = tokio::time::timeout(RELEASE_WITHIN, released).await;
        // The next primary may depend on the entries of this replica.
        self.storage.write_journal(std::slice::from_ref(&replica));
        self.driver.drive(&replica, |out| replica.step_down(&fence, out));
    }

    /// From now on the primary accepts no entries, and waits until the present ones are committed.
    fn begin_release(&self, replica: &Arc<LocalReplica>, fence: &Fence) {
        let now = self.local.now();
        self.driver.drive(replica, |out| {
            replica.tell_primary_of(fence, out, |logic| logic.handle_release_requested(now));
        });
    }

    /// Tells a lost partition's primary on this node which nodes may have a replica.
    pub(crate) fn handle_holders(&self, partition: PartitionId, holders: Vec<NodeName>) {
        let Some(replica) = self.replicas.get(partition) else { return };
        let now = self.local.now();
        self.driver
            .drive(&replica, |out| replica.tell_primary(out, |logic| logic.handle_holders(now, holders)));
    }

    /// An operator accepts the loss of a partition: releases its epoch and returns the surviving replicas.
    ///
    /// # Errors
    /// The partition isn't lost, or this node doesn't lead it under this epoch. Nothing changed.
    pub(crate) fn accept_loss(
        &self,
        partition: PartitionId,
        epoch: Epoch,
        is_running: impl Fn(&NodeName) -> bool,
    ) -> Result<SealProgress, LossNotAccepted> {
        let replica = self.replicas.get(partition).ok_or(LossNotAccepted::NotSealing)?;
        let survivors = self.driver.drive(&replica, |out| {
            replica.with_primary(out, |primary, actions, _| {
                primary.ok_or(LossNotAccepted::NotSealing)?.accept_loss(epoch, is_running, actions)
            })
        })?;
        tracing::warn!(
            %partition, %epoch, standing = ?survivors,
            "loss of a partition accepted, it continues with the remaining replicas"
        );
        self.driver.release_epoch(partition, epoch);
        Ok(survivors)
    }
}
