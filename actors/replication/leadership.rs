//! This node's work as primary: it opens partitions for their workers, asks the leader to change which
//! replicas count, and releases the epochs that another node continues.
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
mod uncounted;
pub(super) mod worker_log;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tumen_core::cluster::control::InSyncUpdate;
use tumen_core::cluster::health::Told;
use tumen_core::cluster::member::{Member, Status};
use tumen_core::cluster::snapshot::{Assignment, Snapshot};
use tumen_core::ids::{Epoch, GroupId, Kind, NodeName, PartitionId};
use tumen_core::partitions::entry::KindIndex;
use tumen_core::partitions::fence::Fence;
use tumen_core::partitions::replica_set::Record;
use tumen_core::partitions::replication::{LossNotAccepted, Phase, Report, SealProgress, State};
use tumen_core::partitions::request::CallError;

use self::worker_log::WorkerLog;
use super::replica::{Appointment, LocalReplica, ReplicaActions};
use super::shared::{InSyncUpdateSender, Replication};

/// Maximum time for which a released partition waits until other replicas have its log. After it the epoch is released
/// anyway.
const RELEASE_WITHIN: Duration = Duration::from_millis(1500);
/// Maximum wait for the leader's answer.
const UPDATES_WITHIN: Duration = Duration::from_secs(5);

impl Replication {
    /// This boot becomes primary of a partition, as this snapshot says.
    pub fn become_primary(&self, snapshot: &Snapshot, fence: Fence) {
        let has_log = self.has_log(snapshot, fence.partition);
        let Some(assignment) = snapshot.assignment(fence.partition).filter(|_| has_log) else { return };
        let replica = self.shared.replicas.get_or_create(fence.partition);
        if uncounted::is_given_up(snapshot, &replica) {
            // The epoch is released once the replica is set aside.
            return;
        }
        self.shared.floors.lock().apply_to(&replica);
        let (wanted, gone) = self.shared.stalled_disks.wanted_and_unavailable(
            &self.shared.replicas,
            snapshot,
            fence.partition,
            assignment,
        );
        let mut out = ReplicaActions::default();
        let mode = snapshot.group(fence.partition.group).map(|group| group.spec.mode).unwrap_or_default();
        let appointment = Appointment { fence, mode, record: assignment.record() };
        replica.become_primary(self.now(), appointment, wanted, gone, &mut out);
        replica.handle_leaving(self.now(), &self.departures().leaving(snapshot), &mut out);
        replica.handle_replication(self.now(), snapshot, &mut out);
        self.perform(&replica, out);
    }

    /// Returns whether a partition has a log under this snapshot. That doesn't depend on the kinds of this program.
    pub fn has_log(&self, snapshot: &Snapshot, partition: PartitionId) -> bool {
        snapshot.has_log(partition, self.cluster_kinds().numbering().as_ref())
    }

    /// The replicated kinds that must not run in the users' partitions under this snapshot, each with the reason.
    pub fn held_kinds(&self, snapshot: &Snapshot) -> BTreeMap<Kind, &'static str> {
        let kinds = self.shared.replicas.kinds().of(GroupId::Users);
        let numbering = kinds.numbering();
        let obstacle = |kind: &kinds::ReplicatedKind| match &numbering {
            Some(numbering) => snapshot.kind_obstacle(numbering, &kind.name, kind.mode),
            None => {
                Some("its node cannot tell the kinds in the cluster's data apart, see `GET /ready` there")
            }
        };
        kinds.iter().filter_map(|kind| Some((kind.name.clone(), obstacle(kind)?))).collect()
    }

    /// Waits until the partition is open under this fence.
    ///
    /// # Errors
    /// The epoch was released, or there is a newer primary.
    pub async fn open_worker_log(&self, fence: Fence, kind: KindIndex) -> Result<WorkerLog, CallError> {
        let replica = self.replica(fence.partition).ok_or(CallError::NotReady)?;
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
        let id =
            self.shared.replicas.kinds().of(fence.partition.group).id_of(kind).ok_or(CallError::NotReady)?;
        // Without this version the node may not know that the log has a part of a restore.
        self.shared.lease_guard.restore_pause().wait_for_version(replica.restore_mark(&fence)?).await;
        Ok(WorkerLog::new(self.clone(), replica, fence, kind, id))
    }

    /// Sends the requested changes of the in-sync replicas of all partitions to the leader.
    pub(super) async fn run_in_sync_updates(&self, update_sender: InSyncUpdateSender) {
        loop {
            let updates = self.shared.in_sync_updates.next_batch().await;
            if updates.is_empty() {
                continue;
            }
            for InSyncUpdate { partition, epoch, change, .. } in &updates {
                tracing::debug!(%partition, %epoch, ?change, "requesting a change of the replica set");
            }
            let records = update_sender(updates, UPDATES_WITHIN).await;
            let now = self.now();
            for (partition, record) in records {
                let Record { epoch, revision, members, .. } = &record;
                tracing::debug!(%partition, %epoch, %revision, ?members, "replica set committed");
                let Some(replica) = self.replica(partition) else { continue };
                self.drive(&replica, |out| replica.handle_record(now, record, out));
            }
        }
    }

    /// Cancels the opening of a partition whose epoch must be released.
    pub fn stop_opening(&self, partition: PartitionId, epoch: Epoch) {
        let Some(replica) = self.replica(partition).filter(|_| self.has_replicated_kinds()) else { return };
        let status = *replica.primary_status().borrow();
        if let Some(fence) = status.fence.filter(|fence| fence.epoch == epoch)
            && status.phase.is_some_and(|phase| phase < Phase::Serving)
        {
            self.drive(&replica, |out| replica.begin_release(self.now(), &fence, out));
        }
    }

    /// Releases a partition. It accepts no further changes, and waits up to 1.5 s until all earlier ones
    /// are committed.
    pub async fn release(&self, partition: PartitionId, epoch: Epoch) {
        let Some(replica) = self.replica(partition).filter(|_| self.has_replicated_kinds()) else { return };
        let mut status = replica.primary_status();
        let Some(fence) = status.borrow().fence.filter(|fence| fence.epoch == epoch) else { return };
        self.drive(&replica, |out| replica.begin_release(self.now(), &fence, out));
        let released = status.wait_for(|status| {
            status.fence != Some(fence) || status.phase.is_none_or(|phase| phase >= Phase::Released)
        });
        let _ = tokio::time::timeout(RELEASE_WITHIN, released).await;
        // The next primary may depend on the entries of this replica.
        self.write_journal([&replica]);
        self.drive(&replica, |out| replica.step_down(&fence, out));
    }

    /// Repeats a release that the manager may have missed, for example because it failed just then.
    pub(super) fn repeat_release(&self, replica: &LocalReplica) {
        let status = *replica.primary_status().borrow();
        if let (Some(fence), Some(Phase::Released)) = (status.fence, status.phase) {
            self.release_epoch(replica.partition, fence.epoch);
        }
    }

    /// Lost partitions among those that this node should serve by this snapshot, each with its epoch, sorted.
    pub fn lost_partitions(&self, snapshot: &Snapshot) -> Vec<(PartitionId, Epoch)> {
        let is_sealing =
            |replica: &Arc<LocalReplica>| replica.primary_status().borrow().phase == Some(Phase::Sealing);
        let lost_epoch = |replica: Arc<LocalReplica>| {
            let report = replica.report(alive_nodes(snapshot))?;
            (report.state == State::Lost).then_some((replica.partition, report.record.epoch))
        };
        self.replicas().into_iter().filter(is_sealing).filter_map(lost_epoch).collect()
    }

    /// Replicas on this node that this program can't read, with kind, field and reason.
    pub fn unreadable(&self) -> BTreeMap<PartitionId, String> {
        let problem = self.cluster_kinds().problem().map(|why| why.to_string());
        let unreadable = |replica: Arc<LocalReplica>| {
            let problem = problem.clone().filter(|_| replica.partition.group == GroupId::Users);
            Some((replica.partition, problem.or_else(|| replica.unreadable())?))
        };
        self.replicas().into_iter().filter_map(unreadable).collect()
    }

    /// Partitions that this node leads and that have no room for another idempotency key, sorted.
    pub fn partitions_with_full_keys(&self) -> Vec<PartitionId> {
        self.replicas()
            .into_iter()
            .filter(|replica| replica.are_keys_full())
            .map(|replica| replica.partition)
            .collect()
    }

    /// The partitions in which a worker keeps a replay for another version, and so refuses changes sooner or later.
    pub(crate) fn partitions_with_replays(&self) -> Vec<PartitionId> {
        self.replicas()
            .iter()
            .filter(|replica| replica.has_replay())
            .map(|replica| replica.partition)
            .collect()
    }

    /// Health reports of this node's primaries about their partitions, by this snapshot.
    pub fn health_reports(&self, snapshot: &Snapshot) -> BTreeMap<PartitionId, Told> {
        let unreadable = self.unreadable();
        let report = |replica: Arc<LocalReplica>| {
            let told = Told::of(&replica.report(alive_nodes(snapshot))?);
            let is_unserved = told.state != State::Lost && unreadable.contains_key(&replica.partition);
            Some((replica.partition, if is_unserved { told.unserved() } else { told }))
        };
        self.replicas().into_iter().filter_map(report).collect()
    }

    /// Report about a partition, if this node is its primary.
    pub fn report(&self, snapshot: &Snapshot, partition: PartitionId) -> Option<Report> {
        self.replica(partition)?.report(alive_nodes(snapshot))
    }

    /// Returns whether this node is about to open a partition from what the disks kept in a power cut.
    pub(crate) fn is_renewing(&self, partition: PartitionId) -> bool {
        self.replica(partition).is_some_and(|replica| replica.is_renewing())
    }

    /// These nodes may have a replica of a lost partition that this node leads.
    pub(crate) fn handle_holders(&self, partition: PartitionId, holders: Vec<NodeName>) {
        let Some(replica) = self.replica(partition) else { return };
        self.drive(&replica, |out| replica.handle_holders(self.now(), holders, out));
    }

    /// Returns what [`Self::accept_loss`] would, and changes nothing.
    pub(crate) fn check_loss(
        &self,
        snapshot: &Snapshot,
        partition: PartitionId,
    ) -> Result<SealProgress, LossNotAccepted> {
        self.replica(partition).ok_or(LossNotAccepted::NotSealing)?.check_loss(alive_nodes(snapshot))
    }

    /// An operator accepts the loss of a partition: releases its epoch and returns the surviving replicas.
    ///
    /// # Errors
    /// The partition isn't lost, or this node doesn't lead it under this epoch. Nothing changed.
    pub fn accept_loss(
        &self,
        snapshot: &Snapshot,
        partition: PartitionId,
        epoch: Epoch,
    ) -> Result<SealProgress, LossNotAccepted> {
        let replica = self.replica(partition).ok_or(LossNotAccepted::NotSealing)?;
        let mut out = ReplicaActions::default();
        let result = replica.accept_loss(epoch, alive_nodes(snapshot), &mut out);
        self.perform(&replica, out);
        let survivors = result?;
        tracing::warn!(
            %partition, %epoch, standing = ?survivors,
            "loss of a partition accepted, it continues with the remaining replicas"
        );
        self.release_epoch(partition, epoch);
        Ok(survivors)
    }
}

/// Nodes that should have a replica by this snapshot, and nodes that are gone, so that writes continue without them.
/// The second list has all lost nodes, also those whose replica doesn't count. Otherwise the primary would add a
/// dropped replica again, because the last message from it says that it is complete.
pub(super) fn wanted_and_gone(
    snapshot: &Snapshot,
    assignment: &Assignment,
) -> (Vec<NodeName>, Vec<NodeName>) {
    let wanted = assignment.copies.iter().map(|at| snapshot.members[*at as usize].name().clone()).collect();
    let lost = snapshot.members.iter().filter(|member| member.status == Status::Lost);
    let lost = lost.map(|member| member.name().clone());
    let former_members = assignment.members.iter().map(|replica| replica.node.clone());
    let former_members = former_members.filter(|node| snapshot.member(node.as_str()).is_none());
    (wanted, lost.chain(former_members).collect())
}

/// Returns the nodes that may answer, by the committed snapshot: those that still have a lease.
fn alive_nodes(snapshot: &Snapshot) -> impl Fn(&NodeName) -> bool {
    move |node: &NodeName| {
        snapshot.member(node.as_str()).is_some_and(|member: &Member| member.status.may_serve())
    }
}
