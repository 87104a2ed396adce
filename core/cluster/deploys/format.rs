//! The formats in which clusters have stored and sent their data. This version writes only the newest one.

use std::fmt;

/// The command that raises the cluster's version.
pub const UPGRADE_COMMAND: &str = "tumen cluster upgrade";

/// Format of a cluster's log entries, state snapshots and files.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum Format {
    /// Format 1: values have no field names.
    Positional = 1,
    /// Format 2: values have field names.
    Named = 2,
    /// Format 3: data is stored as rows in tables.
    Tables = 3,
}

impl Format {
    /// The newest format that this build supports.
    pub const NEWEST: Self = Self::Tables;

    /// The format's number, as shown in messages, JSON and metrics.
    pub const fn number(self) -> u32 {
        self as u32
    }
}

impl fmt::Display for Format {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.number().fmt(f)
    }
}
