//! Damage in the files of a replica's table: the messages of a repair, and its stages.

use serde::{Deserialize, Serialize};

use super::identity::LogPosition;
pub use crate::cluster::health::Stage;
use crate::table::KeyRange;

/// The rows that a replica can read in a range of keys.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RowsPage {
    /// The requested range, or its beginning.
    pub range: KeyRange,
    /// The rows, as in a copy of a table.
    pub cells: bytes::Bytes,
    /// The parts of the range that may have further rows.
    pub missing: Vec<KeyRange>,
    /// True if reads from the disk have failed, so that these parts may become readable.
    pub has_read_errors: bool,
}

/// A node's response to a request for rows.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RowsReply {
    /// The node has no replica of the partition.
    NoReplica,
    /// It can't use its replica for now.
    Unusable,
    /// The rows.
    Page {
        /// The last entry whose changes they have.
        position: LogPosition,
        /// The rows.
        page: RowsPage,
    },
}

/// A damaged replica's response to an operator who accepts a loss.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LostRows {
    /// The last entry that it has applied.
    pub position: LogPosition,
    /// The ranges that no replica can read, for people.
    pub ranges: Result<Vec<String>, RowsNotAbandoned>,
}

/// Reason why damaged rows were not abandoned.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum RowsNotAbandoned {
    /// They may still be readable somewhere. Nothing changed.
    #[error("its damaged rows were not given up: {0}")]
    #[serde(rename = "Refused")]
    Rejected(String),
    /// Some or all of them may have been abandoned.
    #[error("its damaged rows may have been given up: {0}; repeat the command")]
    Unfinished(String),
}
