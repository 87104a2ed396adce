//! Partitions with too few replicas left: what accepting the loss would keep and give up, and an operator's decision to accept it.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use tokio::time::Instant;
use tumen_core::cluster::consensus::requests::{AcceptLossOutcome, ClusterReply, ClusterRequest};
use tumen_core::cluster::placement::coordinator::AskError;
use tumen_core::cluster::placement::snapshot::Snapshot;
use tumen_core::partitions::damage::RowsNotAbandoned;
use tumen_core::partitions::replication::{LogPosition, PartitionState, PrimaryReport, SealProgress};
use tumen_core::sorting::CollectOrdered;
use tumen_core::{GroupId, PartitionId};

use super::admin::Admin;
use crate::error::{Error, Result};
use crate::node::membership::cluster_client::unexpected_response;
use crate::node::workers::partition::Partition;
use crate::reports::losses::{FoundReplica, LossPreview, LossState};

/// Maximum time for the leader to accept a loss. The primary has to answer and release the partition, and the voters have to
/// commit a snapshot.
const ACCEPT_WITHIN: Duration = Duration::from_secs(14);
/// Delay before the request is retried if another snapshot was committed first.
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// Maximum number of concurrent requests for reports.
const REPORTS_MAX: usize = 64;

/// What an accepted loss gave up.
pub(crate) struct AbandonedData {
    pub(crate) replicas: AcceptLossOutcome,
    /// Ranges of rows, for people.
    #[cfg_attr(not(feature = "http"), expect(dead_code, reason = "only the HTTP interface reads it"))]
    pub(crate) rows: Vec<String>,
}

/// # Lost data
impl Admin<'_> {
    /// Returns the lost partitions that this node knows of, ordered by index. A partition is lost if too few of its
    /// replicas are left to determine its last writes. It is unavailable until a replica returns or you call
    /// [`Admin::accept_loss`].
    pub fn lost_partitions(self) -> Vec<Partition> {
        let Some(known) = self.node.cluster().view() else { return Vec::new() };
        let users = known.lost().keys().filter(|partition| partition.group == GroupId::Users);
        users.filter_map(|partition| Partition::of(known.view(), partition.index)).collect()
    }

    /// Accepts that the missing replicas of a lost partition are permanently gone. The partition continues from the
    /// best replica on any running node, even if that replica doesn't count towards the quorum. If there is no replica,
    /// the partition starts empty. Acknowledged writes that only the missing replicas have are lost. If such a replica
    /// returns, it is quarantined. [`Admin::preview_loss`] shows the result beforehand.
    ///
    /// A partition with enough replicas loses only the rows that no replica can read, and keeps its epoch.
    ///
    /// A stalled partition, whose primary has too few replicas left to accept a write, loses no data.
    /// Afterwards, its writes need fewer replicas, until you add nodes.
    ///
    /// The partition's primary determines which replicas are left. The leader then verifies, against the committed
    /// membership, that too few replicas can respond. Once the new partition assignment is committed, the method
    /// returns what was lost. A second call changes nothing, because the partition is no longer lost.
    ///
    /// # Errors
    /// Nothing changed: there is no loss to accept, a running node has not reported its data or runs a version that
    /// cannot quarantine it, the cluster has no leader, or the partition has no primary that responds.
    /// [`Error::NoAnswer`]: the loss may still be accepted.
    pub async fn accept_loss(self, partition: PartitionId) -> Result<AcceptLossOutcome> {
        Ok(self.abandon(partition).await?.replicas)
    }

    /// Clears the health reason `writes_maybe_lost`, and returns the partitions that it listed. This does not change
    /// any data.
    ///
    /// # Errors
    /// The voters have no majority, or another partition has opened in the meantime. It is safe to retry the
    /// call.
    pub async fn acknowledge_power_cut(self) -> Result<Vec<PartitionId>> {
        let partitions = self.node.runtime().acknowledge_power_cut(self.node.config().call_deadline).await?;
        Ok(partitions.into_iter().collect())
    }

    /// As [`Admin::accept_loss`], and also returns the rows.
    pub(crate) async fn abandon(self, partition: PartitionId) -> Result<AbandonedData> {
        let snapshot = self.node.snapshot().ok_or(AskError::NoPlan)?;
        // The leader is consulted first, so that no row is abandoned in a cluster without a majority.
        let reason = match self.abandon_replicas(partition).await {
            Err(Error::Refused(AskError::NotLost { why: reason, .. })) => reason,
            result => return result.map(|replicas| AbandonedData { replicas, rows: Vec::new() }),
        };
        let rows = self.node.runtime().replication().abandon_rows(partition).await;
        let rows = rows_or_rejection(partition, rows, reason)?;
        let epoch = snapshot.epoch_of(partition).unwrap_or_default();
        let copies = self.node.cluster().report(partition).await.into_iter().flat_map(|report| report.copies);
        let survivors =
            copies.map(|copy| (copy.id, LogPosition::new(epoch, copy.sequence.unwrap_or(0)))).collect();
        let replicas = AcceptLossOutcome {
            version: snapshot.version,
            partition,
            epoch,
            survivors,
            given_up: Vec::new(),
        };
        Ok(AbandonedData { replicas, rows })
    }

    async fn abandon_replicas(self, partition: PartitionId) -> Result<AcceptLossOutcome> {
        let deadline = Instant::now() + ACCEPT_WITHIN;
        loop {
            let within = deadline.saturating_duration_since(Instant::now());
            match self.node.cluster().request_leader(ClusterRequest::AcceptLoss { partition }, within).await {
                Ok(ClusterReply::LossAccepted(accepted)) => return Ok(accepted),
                Ok(other) => return Err(unexpected_response(&other)),
                // Another snapshot was committed first, and nothing was abandoned. The partition may still be lost.
                Err(Error::Refused(AskError::Overtaken(_))) if Instant::now() + RETRY_DELAY < deadline => {
                    tokio::time::sleep(RETRY_DELAY).await;
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Returns which data [`Admin::accept_loss`] would keep and which it would discard, if you called it now. This does
    /// not change any data.
    ///
    /// # Errors
    /// The loss would not be accepted.
    pub async fn preview_loss(self, partition: PartitionId) -> Result<LossPreview> {
        let snapshot = self.node.snapshot().ok_or(AskError::NoPlan)?;
        snapshot.assignment(partition).ok_or(AskError::NoSuchPartition(partition))?;
        self.node.cluster().check_majority()?;

        let (primary, _) = snapshot.primary_of(partition).ok_or(AskError::Unserved(partition))?;
        let unanswered = || AskError::Unanswered { partition, node: primary.node.clone() };
        let mut preview = LossPreview {
            partition: snapshot.name_of(partition),
            state: LossState::Damaged,
            continues_from: Vec::new(),
            behind: Vec::new(),
            given_up: Vec::new(),
            absent: Vec::new(),
            given_up_rows: Vec::new(),
        };

        match self.node.runtime().preview_loss(&primary.node, partition).await.ok_or_else(unanswered)? {
            Ok(remains) => {
                let report = self.node.cluster().report(partition).await.ok_or_else(unanswered)?;
                add_replicas(&mut preview, &snapshot, &report, &remains);
            }
            Err(err) => {
                let rows = self.node.runtime().replication().lost_rows(partition).await;
                preview.given_up_rows = rows_or_rejection(partition, rows, err.to_string())?;
            }
        }
        Ok(preview)
    }

    /// Returns the partitions and name directories (shards of the registry) that are lost or stalled, have no
    /// primary, or have rows that no replica can read.
    ///
    /// # Errors
    /// This node doesn't know a partition assignment (snapshot) yet, or can't reach a majority of the voters.
    pub async fn partitions_with_losses(self) -> Result<Vec<PartitionId>> {
        let snapshot = self.node.snapshot().ok_or(AskError::NoPlan)?;
        self.node.cluster().check_majority()?;
        let replication = self.node.runtime().replication();
        let mut found = BTreeSet::from_iter(replication.partitions_with_lost_rows());
        let mut asked: Vec<PartitionId> = snapshot.partitions().map(|(partition, _)| partition).collect();
        asked.retain(|partition| replication.has_log(&snapshot, *partition));
        let reports = stream::iter(asked)
            .map(|partition| async move { (partition, self.node.cluster().report(partition).await) });
        let mut reports = reports.buffered(REPORTS_MAX);
        while let Some((partition, report)) = reports.next().await {
            if report
                .is_none_or(|report| matches!(report.state, PartitionState::Lost | PartitionState::Stalled))
            {
                found.insert(partition);
            }
        }
        Ok(found.into_iter().collect())
    }
}

/// Returns the unreadable rows of a partition if there are any. `not_lost` is the reason why no replica is abandoned.
fn rows_or_rejection(
    partition: PartitionId,
    rows: std::result::Result<Vec<String>, RowsNotAbandoned>,
    not_lost: String,
) -> Result<Vec<String>> {
    let reason = match rows {
        Ok(rows) if !rows.is_empty() => return Ok(rows),
        Ok(_) => not_lost,
        Err(RowsNotAbandoned::Rejected(reason)) => format!("{not_lost}; {reason}"),
        Err(error) => {
            tracing::warn!(%partition, %error, "unknown whether the unreadable rows were abandoned");
            return Err(Error::NoAnswer);
        }
    };
    Err(AskError::NotLost { partition, why: reason }.into())
}

fn add_replicas(
    preview: &mut LossPreview,
    snapshot: &Snapshot,
    report: &PrimaryReport,
    remains: &SealProgress,
) {
    preview.state = if report.state == PartitionState::Lost { LossState::Lost } else { LossState::Stalled };
    for (id, last) in remains.survivors.iter().collect_set() {
        let list =
            if *last == remains.newest_entry() { &mut preview.continues_from } else { &mut preview.behind };
        let counted = report.record.contains(id);
        list.push(FoundReplica {
            node: id.node.to_string(),
            counted,
            epoch: last.epoch.0,
            sequence: last.sequence,
        });
    }
    preview.given_up = remains.awaited.iter().chain(&remains.lost).map(|id| id.node.to_string()).collect();
    let away = snapshot.members.iter().filter(|member| !member.status.may_serve() && member.info.weight > 0);
    let absent = away.map(|member| member.name()).chain(remains.awaited.iter().map(|id| &id.node));
    preview.absent = absent.collect::<BTreeSet<_>>().into_iter().map(ToString::to_string).collect();
}
