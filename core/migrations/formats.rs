//! Nodes before 0.1.14, and clusters that still write format 1 or 2. This version can work with neither. It converts the
//! data of such a cluster once all its nodes have stopped.

use crate::cluster::deploys::format::{Format, UPGRADE_COMMAND};
use crate::cluster::membership::greeting::{Greeting, SettingMismatch};
use crate::cluster::membership::start_marks::Mark;
use crate::cluster::placement::snapshot::Snapshot;

impl Snapshot {
    /// The format in which the members of this snapshot write. Only a snapshot of an earlier version has another one
    /// than [`Format::NEWEST`].
    pub fn format(&self) -> Format {
        if self.records_newest_format() {
            Format::Tables
        } else if self.members.iter().all(|member| member.info.announces("named-fields")) {
            Format::Named
        } else {
            Format::Positional
        }
    }
}

impl Greeting {
    /// Returns why the sender is rejected, if it runs a version before 0.1.14. The reason is phrased as a mismatch of
    /// settings, because every version logs those.
    pub(crate) fn outdated_version(&self) -> Option<SettingMismatch> {
        if self.info.announces("letter-identities") {
            return None;
        }
        Some(SettingMismatch {
            setting: "the version of tumen".to_owned(),
            ours: "0.2".to_owned(),
            theirs: format!(
                "older than 0.1.14 (upgrade {} and all other nodes to 0.1.14 first, or stop all nodes and then start \
                 them with 0.2)",
                self.info.name()
            ),
        })
    }

    /// Returns why the sender is rejected, if its cluster writes an old format, or would be bootstrapped with one.
    pub(crate) fn outdated_format(&self) -> Option<SettingMismatch> {
        if self.info.facts().is_some() || self.shows_newest_format() {
            return None;
        }

        // A node adds one of these marks as soon as it has a snapshot. Before that it can't know the format.
        let has_snapshot = self.info.shows(Mark::LeaseRecorded) || self.info.shows(Mark::LeaseUnrecorded);
        let is_outdated =
            (self.member_of.is_some() && has_snapshot) || self.info.announces("founds-old-format");
        is_outdated.then(|| SettingMismatch {
            setting: "the data format".to_owned(),
            ours: Format::NEWEST.to_string(),
            theirs: format!(
                "{} (run `{UPGRADE_COMMAND}` against {} before you upgrade a node to 0.2)",
                Format::Named,
                self.info.name()
            ),
        })
    }
}

/// Returns why a node must not convert its data directory while the sender of this greeting is running.
pub fn obstacle_to_joining(peer: &Greeting) -> Option<String> {
    let name = peer.info.name();
    if peer.outdated_version().is_some() {
        return Some(format!(
            "{name} runs a version before 0.1.14; upgrade all nodes to 0.1.14 first, or stop all nodes and then start them \
             with 0.2"
        ));
    }
    peer.outdated_format().map(|_| {
        format!("{name} still writes data format 2; run `{UPGRADE_COMMAND}` against it before you upgrade a node to 0.2")
    })
}
