//! The stages in the repair of a damaged replica.

use serde::{Deserialize, Serialize};

/// Progress of the repair of a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Stage {
    /// Reads from the disk fail, and are being retried.
    ReadErrors,
    /// The node is fetching the rows, or rewriting the files.
    Repairing,
    /// The only nodes that may have the rows can't currently provide them.
    Waiting,
    /// No replica can read the rows.
    Lost,
}

impl Stage {
    /// The code of the corresponding health reason.
    pub const fn code(self) -> &'static str {
        match self {
            Self::ReadErrors => "disk_unreadable",
            Self::Repairing => "replicas_damaged",
            Self::Waiting => "rows_unavailable",
            Self::Lost => "rows_lost",
        }
    }

    /// A human-readable description of a node at this stage. In a sentence, it follows the node's name.
    pub const fn predicate(self) -> &'static str {
        match self {
            Self::ReadErrors => "gets errors from its disk when it reads table files",
            Self::Repairing => "is repairing damaged table files",
            Self::Waiting => "has damaged rows that it cannot fetch now",
            Self::Lost => "has damaged rows that no replica can read",
        }
    }
}
