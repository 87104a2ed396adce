//! Keeps nodes with an older version out of a cluster that has data which they would misread.
//!
//! ```text
//!  a member lacks the feature ─ it is upgraded ─▶ the data is written ─▶ snapshots record the requirement ─ the data is deleted ─▶ they don't
//!  the data is refused                                                   a node without the feature can't join
//! ```
//!
//! Each node stores the snapshot, so the rule also applies after a restart of all nodes. Caller nodes store nothing,
//! and are exempt. The [cluster's version](super::version) keeps older nodes out in the same way, caller nodes included.

use crate::cluster::deploys::release::Release;
use crate::cluster::feature::Feature;
use crate::cluster::membership::greeting::{Greeting, SettingMismatch};
use crate::cluster::membership::member::{Member, NodeInfo};
use crate::cluster::placement::snapshot::Snapshot;
use crate::ids::{ClusterId, Version};

/// A kind of data that only nodes with a feature read correctly.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Requirement {
    /// The feature.
    pub feature: Feature,
    /// The first release that has it.
    release: &'static str,
    /// The data, for people.
    data: &'static str,
}

impl Requirement {
    /// A set of shards has `Mapping::Consistent`.
    pub const CONSISTENT_MAPPING: Self = Self {
        feature: Feature::ShardMappings,
        release: "0.1.9",
        data: "a set of shards with the mapping `consistent`",
    };

    /// The program of a member has a projection. An older primary would delete the events that it has not read.
    pub const PROJECTIONS: Self =
        Self { feature: Feature::Projections, release: "0.1.11", data: "a projection" };

    /// The configuration has a floor of numbers. An older voter would give the changes after it other versions.
    pub const NUMBER_FLOOR: Self = Self {
        feature: Feature::SafeRestores,
        release: "0.1.13",
        data: "the restored backup of another cluster",
    };

    /// A job is paused. An older node would run it.
    pub const PAUSED_JOB: Self = Self { feature: Feature::Jobs, release: "0.1.14", data: "a paused job" };

    /// Every requirement of this build.
    pub const ALL: [Self; 4] =
        [Self::CONSISTENT_MAPPING, Self::PROJECTIONS, Self::NUMBER_FLOOR, Self::PAUSED_JOB];

    /// Returns why such data can't be written yet.
    pub fn obstacle(self, members: &[Member]) -> Option<String> {
        let Self { release, data, .. } = self;
        let older = members.iter().find(|member| member.status.may_serve() && self.excludes(&member.info))?;
        Some(format!("{data} needs tumen {release} on all nodes; upgrade {} first", older.name()))
    }

    fn excludes(self, node: &NodeInfo) -> bool {
        !node.is_caller() && !node.has(self.feature)
    }
}

/// Why a node is too old for a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unmet {
    /// The cluster's version was raised to this release.
    Version(Release),
    /// The cluster has data that the node would misread.
    Data(Requirement),
}

/// The requirements that are in force under one snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Requirements {
    cluster: ClusterId,
    version: Version,
    oldest_admitted: Release,
    in_force: Vec<Requirement>,
}

impl Requirements {
    /// Reads the requirements of a snapshot. No requirement expels a member that an older leader has admitted.
    pub fn of(snapshot: &Snapshot) -> Self {
        let mut in_force = Requirement::recorded_in(snapshot);
        in_force.retain(|requirement| requirement.obstacle(&snapshot.members).is_none());
        let oldest_admitted = snapshot.cluster_version().oldest_admitted;
        Self { cluster: snapshot.cluster, version: snapshot.version, oldest_admitted, in_force }
    }

    /// Returns a requirement that keeps this node from joining.
    pub fn unmet_by(&self, node: &NodeInfo) -> Option<Unmet> {
        if node.release() < self.oldest_admitted {
            return Some(Unmet::Version(self.oldest_admitted));
        }
        self.in_force.iter().copied().find(|requirement| requirement.excludes(node)).map(Unmet::Data)
    }

    /// Returns a requirement that keeps this peer from connecting. A member of a newer snapshot passes: the data may have been
    /// deleted while this node was away.
    pub fn unmet_by_peer(&self, peer: &Greeting) -> Option<Unmet> {
        let is_ahead =
            peer.member_of.as_ref().is_some_and(|it| it.id == self.cluster && it.version > self.version);
        if is_ahead { None } else { self.unmet_by(&peer.info) }
    }
}

impl Greeting {
    /// Returns why the sender rejects an older peer. The reason is phrased as a mismatch of settings, because every
    /// version logs those.
    pub(crate) fn unmet_requirement(&self, theirs: &Self) -> Option<SettingMismatch> {
        let unmet = self.requirements.as_ref()?.unmet_by_peer(theirs)?;
        if !self.would_be_joined_by(theirs) {
            return None;
        }

        let name = theirs.info.name();
        let (ours, theirs) = match unmet {
            Unmet::Version(release) => (
                format!("{release} or later"),
                format!(
                    "older (the cluster's version was raised to {release}, and can't go back; start {name} with tumen \
                     {release} or later)"
                ),
            ),
            Unmet::Data(Requirement { release, data, .. }) => (
                format!("{release} or later"),
                format!(
                    "older (the cluster has {data}, which {name} would misread; start it with tumen {release} or later, \
                     or remove that data first)"
                ),
            ),
        };
        Some(SettingMismatch { setting: "the version of tumen".to_owned(), ours, theirs })
    }
}
