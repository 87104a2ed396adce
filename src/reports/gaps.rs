//! Data that is missing from a backup or an export.

use serde::{Deserialize, Serialize};

/// Data that is missing from a backup or an export.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[non_exhaustive]
pub struct MissingData {
    /// The data's partition, such as `partition-3` or `names-0`, or `cluster`.
    pub partition: String,
    /// A human-readable description of the data, and of the reason why it is missing.
    pub what: String,
}

impl MissingData {
    /// Describes missing data of a partition.
    pub fn new(partition: impl std::fmt::Display, what: impl Into<String>) -> Self {
        Self { partition: partition.to_string(), what: what.into() }
    }
}

/// A line among the records of `GET /backup/..?gaps=true`, and an additional field in an incomplete export.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Gaps {
    /// The data that cannot be read.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub missing: Vec<MissingData>,
}
