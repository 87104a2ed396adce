//! Clusters whose version was never raised to 0.2.0, and nodes before 0.2.0.
//!
//! This version always writes the forms of 0.2.0, so it works beside neither. It opens the data of such a cluster once all
//! its nodes have stopped:
//!
//! ```text
//!  unraised ─ the first snapshot of a leader ─▶ raising to 0.2.0 ─ all members are back, the mode is settled ─▶ 0.2.0
//! ```
//!
//! A cluster that has the mode `async` only because that was the default becomes `strong` between the two steps. The second
//! step is the record that the change needn't be made again.

use crate::cluster::configuration::Configuration;
use crate::cluster::configuration::settings::operator_chose_mode;
use crate::cluster::deploys::format::UPGRADE_COMMAND;
use crate::cluster::deploys::release::Release;
use crate::cluster::deploys::version::ClusterVersion;
use crate::cluster::membership::greeting::{Greeting, SettingMismatch};
use crate::cluster::membership::member::Member;
use crate::cluster::membership::start_marks::Mark;
use crate::cluster::placement::snapshot::{Mode, Snapshot};

impl ClusterVersion {
    /// The version of a cluster whose snapshots record none.
    pub const UNRAISED: Self = Self { release: Release::V0_1_14, oldest_admitted: Release::V0_1_14 };

    /// Returns this version, but one that rejects nodes before 0.2.0. Each snapshot that this build creates records such a
    /// version.
    #[must_use]
    pub fn without_outdated_nodes(self) -> Self {
        Self { oldest_admitted: self.oldest_admitted.max(Release::V0_2_0), ..self }
    }
}

impl Snapshot {
    /// Returns whether this snapshot shows that a peer serves in a cluster that is unraised.
    pub fn runs_unraised_on(&self, peer: &Greeting) -> bool {
        let is_recent =
            peer.member_of.as_ref().is_some_and(|it| it.id == self.cluster && it.version <= self.version);
        self.cluster_version() == ClusterVersion::UNRAISED
            && is_recent
            && self.names(&peer.info.id)
            && peer.info.release() < Release::V0_3_0
    }

    /// Returns whether the mode is `async`, although neither a member's settings nor an operator ask for a weak mode.
    pub(crate) fn has_old_default_mode(&self, configuration: &Configuration) -> bool {
        let chooses_weak_mode = |member: &Member| {
            member.info.facts().and_then(|facts| facts.chosen_mode).is_some_and(|mode| mode != Mode::Strong)
        };
        self.users().spec.mode == Mode::Async
            && !self.members.iter().any(chooses_weak_mode)
            && !operator_chose_mode(configuration)
    }
}

impl Greeting {
    /// Returns whether the sender runs 0.2.0 and has a snapshot. Its greeting doesn't show that snapshot's version.
    pub fn may_be_unraised(&self) -> bool {
        // A node adds one of these marks as soon as it has a snapshot.
        let has_snapshot = self.info.shows(Mark::LeaseRecorded) || self.info.shows(Mark::LeaseUnrecorded);
        has_snapshot && self.info.release() < Release::V0_3_0
    }
}

/// Returns what an operator must do about a running cluster that is unraised, or has a node before 0.2.0.
pub fn upgrade_advice() -> String {
    format!(
        "run tumen 0.2.0 on all nodes and then `{UPGRADE_COMMAND}`, or stop all nodes and then start them with {}",
        Release::CURRENT
    )
}

/// Returns why a node before 0.2.0 is rejected. The reason is phrased as a mismatch of settings, because every version
/// logs those.
pub fn outdated_node() -> SettingMismatch {
    SettingMismatch {
        setting: "the version of tumen".to_owned(),
        ours: Release::CURRENT.to_string(),
        theirs: format!("older than 0.2.0 ({})", upgrade_advice()),
    }
}

/// Returns why a node of 0.2.0 is rejected while its cluster is unraised.
pub(crate) fn unraised_node() -> SettingMismatch {
    SettingMismatch {
        setting: "the oldest supported version of the cluster".to_owned(),
        ours: Release::V0_2_0.to_string(),
        theirs: format!("{} ({})", Release::V0_1_14, upgrade_advice()),
    }
}
