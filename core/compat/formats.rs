//! Clusters that have not switched to [`Format::Tables`], and nodes that can't read it.

use crate::cluster::deploys::format::{Format, UPGRADE_COMMAND};
use crate::cluster::feature::Feature;
use crate::cluster::membership::greeting::{Greeting, SettingMismatch};
use crate::cluster::placement::snapshot::Snapshot;
use crate::ids::NodeName;

/// Returns the text of an error for something that works only after the switch, such as "a collection".
pub fn needs_upgrade(what: &str) -> String {
    format!(
        "{what} needs data format {}, and this cluster still uses an older one; run `{UPGRADE_COMMAND}` once all nodes \
         have tumen 0.1.2 or later",
        Format::NEWEST
    )
}

/// The members that prevent the switch, whatever their status.
pub fn older_members(snapshot: &Snapshot) -> Vec<NodeName> {
    snapshot.members_without(Feature::Tables)
}

/// The format that a cluster writes before the switch.
pub(crate) fn format_of(snapshot: &Snapshot) -> Format {
    if snapshot.all_have(Feature::NamedFields) { Format::Named } else { Format::Positional }
}

impl Greeting {
    /// Returns the reason why the sender rejects a peer that can't read its format. The reason is phrased as a mismatch
    /// of settings, because every version reads and logs those.
    pub fn format_mismatch(&self, theirs: &Self) -> Option<SettingMismatch> {
        if theirs.info.has(Feature::Tables) || !self.refuses_older_nodes() || !self.would_be_joined_by(theirs)
        {
            return None;
        }
        let readable = if theirs.info.has(Feature::NamedFields) { Format::Named } else { Format::Positional };
        Some(SettingMismatch {
            setting: "the data format".to_owned(),
            ours: Format::Tables.to_string(),
            theirs: format!(
                "{readable} (start {} with tumen 0.1.2 or later; a cluster can't go back from format {})",
                theirs.info.name(),
                Format::Tables
            ),
        })
    }
}
