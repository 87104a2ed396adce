//! The format in which a cluster stores and sends its data, and the switch to the newest one.
//!
//! ```text
//!  Open ─ an operator's request, all members have `Feature::Tables` ─▶ Closed ─ all have applied that ─▶ Done
//!  older nodes may join                                                older nodes are refused          tables are written
//! ```
//!
//! The stage in between keeps an older node from becoming the leader that commits the last step: it would not keep the
//! record. Each snapshot records the stage among the services of its first member.

mod legacy;

use std::fmt;

pub use self::legacy::older_members;
use super::feature::Feature;
use super::member::Member;
use super::snapshot::Snapshot;
use crate::ids::NodeName;

/// The command that commits the switch.
pub const UPGRADE_COMMAND: &str = "tumen cluster upgrade";

/// Prefix of the service by which a snapshot records the stage.
const RECORD_PREFIX: &str = "+format=";
/// Entry among a greeting's modes by which a node refuses older ones. Older versions ignore it.
pub(super) const GREETING_ENTRY: &str = "tumen.format:3";

/// Returns the text of an error for something that works only after the switch, such as "a collection".
pub fn needs_upgrade(what: &str) -> String {
    format!(
        "{what} needs data format {}, and this cluster still uses an older one; run `{UPGRADE_COMMAND}` once all nodes \
         have tumen 0.1.2 or later",
        Format::NEWEST
    )
}

/// Format of a cluster's log entries, state snapshots and files.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum Format {
    /// Format 1, of version 0.1.0: values have no field names.
    Positional = 1,
    /// Format 2, of version 0.1.1: values have field names.
    Named = 2,
    /// Format 3, of version 0.1.2 after the switch: data is stored as rows of tables.
    Tables = 3,
}

impl Format {
    /// The newest format of this build.
    pub const NEWEST: Self = Self::Tables;

    /// The number that people, JSON and metrics use.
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
    /// Older nodes are refused, and the old format is still written. Every leader completes the switch from here.
    Closed,
    /// The new format is written. This is final.
    Done,
}

impl SwitchStage {
    /// Returns whether nodes without [`Feature::Tables`] are refused.
    pub const fn refuses_older_nodes(self) -> bool {
        !matches!(self, Self::Open)
    }

    /// Records the stage among the services of the first member, and removes any other record.
    pub fn record_in(self, members: &mut [Member]) {
        for member in members.iter_mut() {
            member.info.services.retain(|service| !service.starts_with(RECORD_PREFIX));
        }
        if let Some((first, name)) = members.first_mut().zip(self.name()) {
            first.info.services.push(format!("{RECORD_PREFIX}{name}"));
            first.info.services.sort();
        }
    }

    /// The stage's name in a snapshot. It never changes.
    const fn name(self) -> Option<&'static str> {
        match self {
            Self::Open => None,
            Self::Closed => Some("closed"),
            Self::Done => Some("3"),
        }
    }
}

impl Snapshot {
    /// Returns whether the cluster has switched to [`Format::Tables`]. If so, it has in every later snapshot, and all
    /// members have [`Feature::Tables`].
    pub fn has_tables(&self) -> bool {
        self.switch_stage() == SwitchStage::Done
    }

    /// The format that the cluster writes.
    pub fn format(&self) -> Format {
        if self.has_tables() { Format::Tables } else { legacy::format_of(self) }
    }

    /// Progress of the switch.
    pub fn switch_stage(&self) -> SwitchStage {
        let mut services = self.members.first().into_iter().flat_map(|first| &first.info.services);
        let recorded = services.find_map(|service| service.strip_prefix(RECORD_PREFIX));
        let stages = [SwitchStage::Closed, SwitchStage::Done];
        stages.into_iter().find(|stage| stage.name() == recorded).unwrap_or_default()
    }

    /// The members that lack a feature, whatever their status.
    pub fn members_without(&self, feature: Feature) -> Vec<NodeName> {
        let older = self.members.iter().filter(|member| !member.info.has(feature));
        older.map(|member| member.name().clone()).collect()
    }
}
