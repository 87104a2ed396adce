//! What accepting a loss would keep and give up.

use std::collections::BTreeSet;

use futures_util::{StreamExt, stream};
use tumen_core::PartitionId;
use tumen_core::cluster::coordinator::AskError;
use tumen_core::cluster::snapshot::Snapshot;
use tumen_core::partitions::replication::{Report, SealProgress, State};
use tumen_core::sorting::CollectOrdered;

use super::admin::Admin;
use super::lost_partitions::{check_versions, rows_or_refusal};
use crate::error::Result;
use crate::reports::losses::{FoundReplica, LossPreview, LossState};

/// Maximum number of concurrent requests for reports.
const REPORTS_MAX: usize = 64;

impl Admin<'_> {
    /// Returns what [`Admin::accept_loss`] would keep and give up now. It changes no data.
    ///
    /// # Errors
    /// The loss would not be accepted.
    pub async fn preview_loss(self, partition: PartitionId) -> Result<LossPreview> {
        let snapshot = self.node.snapshot().ok_or(AskError::NoPlan)?;
        snapshot.assignment(partition).ok_or(AskError::NoSuchPartition(partition))?;
        check_versions(&snapshot)?;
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
            Err(why) => {
                let rows = self.node.runtime().replication().lost_rows(partition).await;
                preview.given_up_rows = rows_or_refusal(partition, rows, why.to_string())?;
            }
        }
        Ok(preview)
    }

    /// Returns the partitions and directories that are lost or stalled, have no primary, or have rows that no replica can read.
    ///
    /// # Errors
    /// This node knows no snapshot, or reaches no majority of the voters.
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
            if report.is_none_or(|report| matches!(report.state, State::Lost | State::Stalled)) {
                found.insert(partition);
            }
        }
        Ok(found.into_iter().collect())
    }
}

fn add_replicas(preview: &mut LossPreview, snapshot: &Snapshot, report: &Report, remains: &SealProgress) {
    preview.state = if report.state == State::Lost { LossState::Lost } else { LossState::Stalled };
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
