//! Accepted losses and power cuts.

use serde::{Deserialize, Serialize};

use super::LossAccepted;

/// The whole response to `POST /partitions/{id}/accept-loss`.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct LossReport {
    /// The replicas that continue, and those that were abandoned.
    #[serde(flatten)]
    pub accepted: LossAccepted,
    /// Ranges of rows that were discarded, because no replica could read them.
    #[serde(default)]
    pub given_up_rows: Vec<String>,
}

/// Response to `GET /partitions/losses` and `POST /partitions/acknowledge`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct PartitionIds {
    /// Ids of the partitions, followed by the ids of the name directories.
    pub partitions: Vec<String>,
}
