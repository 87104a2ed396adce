//! What this node knows about damaged replicas, here and on other nodes.

use std::collections::{BTreeMap, BTreeSet};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tumen_core::ids::PartitionId;
use tumen_core::partitions::damage::Stage;

use crate::table::TableError;

/// Length of a report in characters.
const DETAIL_LEN_MAX: usize = 1000;

/// The partitions in the reports of all nodes.
#[derive(Default)]
pub(crate) struct ClusterDamage {
    /// Those with rows that no replica can read.
    pub(crate) lost: BTreeSet<PartitionId>,
    /// Those with a damaged replica that counts.
    pub(crate) counted: BTreeSet<PartitionId>,
}

/// The state of a damaged replica.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DamageReport {
    pub(crate) stage: Stage,
    /// A readable description of the ranges or the error.
    pub(crate) detail: String,
}

impl DamageReport {
    pub(super) fn new(stage: Stage, detail: &str) -> Self {
        Self { stage, detail: detail.chars().take(DETAIL_LEN_MAX).collect() }
    }

    pub(super) fn of(error: &TableError) -> Self {
        let stage =
            if matches!(error, TableError::Unavailable(_)) { Stage::ReadErrors } else { Stage::Repairing };
        Self::new(stage, &error.to_string())
    }
}

/// The reports about damage. They can be read during a repair.
#[derive(Default)]
pub(in crate::replication) struct DamageReports {
    local: Mutex<BTreeMap<PartitionId, DamageReport>>,
    in_cluster: Mutex<ClusterDamage>,
}

impl DamageReports {
    pub(super) fn set_in_cluster(&self, damage: ClusterDamage) {
        *self.in_cluster.lock() = damage;
    }

    /// The partitions with rows that no replica can read, sorted.
    pub(super) fn lost(&self) -> Vec<PartitionId> {
        self.in_cluster.lock().lost.iter().copied().collect()
    }

    pub(super) fn local(&self) -> BTreeMap<PartitionId, DamageReport> {
        self.local.lock().clone()
    }

    pub(super) fn withdraw(&self, partition: PartitionId) {
        self.local.lock().remove(&partition);
    }

    /// Returns whether a counted replica is damaged. Its repair may need the rows of any other replica.
    pub(in crate::replication) fn has_damaged_member(&self, partition: PartitionId) -> bool {
        self.in_cluster.lock().counted.contains(&partition)
    }

    /// Records a report, and logs it if it is new.
    pub(super) fn report(&self, partition: PartitionId, report: DamageReport) {
        if self.local.lock().insert(partition, report.clone()).as_ref() == Some(&report) {
            return;
        }
        let DamageReport { stage, detail } = report;
        match stage {
            Stage::ReadErrors => {
                tracing::warn!(%partition, detail, "disk fails to read a table file, retrying");
            }
            Stage::Waiting => {
                tracing::warn!(%partition, detail, "replica is damaged, and waits for the rows of other nodes");
            }
            Stage::Lost => tracing::error!(
                %partition, detail,
                "replica is damaged, and no other one has these rows; the others are served: put the file back, or give up \
                 only these rows with `tumen partition accept-loss`"
            ),
            _ => tracing::warn!(%partition, detail, "replica is damaged, repairing it"),
        }
    }
}
