//! The format of a snapshot that an earlier version has stored.

use crate::cluster::deploys::format::Format;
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
