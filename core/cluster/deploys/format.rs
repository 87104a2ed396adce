//! The format in which a cluster stores and sends its data, and the switch to the newest one.
//!
//! ```text
//!  Open ─ an operator's request, all members have `Feature::Tables` ─▶ Closed ─ all have applied that ─▶ Done
//!  older nodes may join                                                older nodes are refused          tables are written
//! ```
//!
//! The intermediate stage keeps a node with an older version from becoming the leader that commits the last step,
//! because that node would drop the record of the switch. Each snapshot records the stage.

use std::fmt;

use crate::cluster::feature::Feature;
use crate::cluster::placement::snapshot::Snapshot;
use crate::compat::formats::format_of;
pub use crate::compat::formats::{needs_upgrade, older_members};
use crate::ids::NodeName;

/// The command that commits the switch.
pub const UPGRADE_COMMAND: &str = "tumen cluster upgrade";

/// Format of a cluster's log entries, state snapshots and files.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum Format {
    /// Format 1: values have no field names.
    Positional = 1,
    /// Format 2: values have field names.
    Named = 2,
    /// Format 3, after the cluster has switched formats: data is stored as rows in tables.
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

/// Progress of the switch to [`Format::Tables`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum SwitchStage {
    /// Older nodes may join.
    #[default]
    Open,
    /// Nodes with older versions are rejected, and the old format is still written. Every leader completes the switch
    /// from here.
    Closed,
    /// The new format is written. This is final.
    Done,
}

impl SwitchStage {
    /// Returns whether nodes without [`Feature::Tables`] are rejected.
    pub const fn refuses_older_nodes(self) -> bool {
        !matches!(self, Self::Open)
    }
}

impl Snapshot {
    /// Returns whether the cluster has switched to [`Format::Tables`]. If so, every later snapshot has that
    /// format too, and all members support [`Feature::Tables`].
    pub fn has_tables(&self) -> bool {
        self.switch_stage() == SwitchStage::Done
    }

    /// The format that the cluster writes.
    pub fn format(&self) -> Format {
        if self.has_tables() { Format::Tables } else { format_of(self) }
    }

    /// The members that don't support a feature, whatever their status.
    pub fn members_without(&self, feature: Feature) -> Vec<NodeName> {
        let older = self.members.iter().filter(|member| !member.info.has(feature));
        older.map(|member| member.name().clone()).collect()
    }
}
