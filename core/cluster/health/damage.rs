//! The stages in the repair of a damaged replica.

use serde::{Deserialize, Serialize};

/// Progress of the repair of a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Stage {
    /// The disk refuses reads. They are retried.
    ReadErrors,
    /// The rows are being fetched, or the files written again.
    Repairing,
    /// Only nodes that can't provide them now may have the rows.
    Waiting,
    /// No replica can read the rows.
    Lost,
}

impl Stage {
    /// The code of its health reason.
    pub const fn code(self) -> &'static str {
        match self {
            Self::ReadErrors => "disk_unreadable",
            Self::Repairing => "replicas_damaged",
            Self::Waiting => "rows_unavailable",
            Self::Lost => "rows_lost",
        }
    }

    /// What a node at this stage does or has, for people.
    pub const fn predicate(self) -> &'static str {
        match self {
            Self::ReadErrors => "gets errors from its disk when it reads table files",
            Self::Repairing => "repairs damaged table files",
            Self::Waiting => "has damaged rows that it cannot fetch now",
            Self::Lost => "has damaged rows that no replica can read",
        }
    }
}
