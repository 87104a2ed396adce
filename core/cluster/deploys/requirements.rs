//! Keeps nodes with an older version out of a cluster that has data which they would misread.
//!
//! ```text
//!  a member lacks the feature ─ it is upgraded ─▶ the data is written ─▶ snapshots record the requirement ─ the data is deleted ─▶ they don't
//!  the data is refused                                                   a node without the feature can't join
//! ```
//!
//! Each node stores the snapshot, so the rule also applies after a restart of all nodes. Caller nodes store nothing,
//! and are exempt.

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

/// The requirements that are in force under one snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Requirements {
    cluster: ClusterId,
    version: Version,
    in_force: Vec<Requirement>,
}

impl Requirements {
    /// Reads the requirements of a snapshot. No requirement expels a member that an older leader has admitted.
    pub fn of(snapshot: &Snapshot) -> Self {
        let mut in_force = Requirement::recorded_in(snapshot);
        in_force.retain(|requirement| requirement.obstacle(&snapshot.members).is_none());
        Self { cluster: snapshot.cluster, version: snapshot.version, in_force }
    }

    /// Returns a requirement that keeps this node from joining.
    pub fn unmet_by(&self, node: &NodeInfo) -> Option<Requirement> {
        self.in_force.iter().copied().find(|requirement| requirement.excludes(node))
    }

    /// Returns a requirement that keeps this peer from connecting. A member of a newer snapshot passes: the data may have been
    /// deleted while this node was away.
    pub fn unmet_by_peer(&self, peer: &Greeting) -> Option<Requirement> {
        let is_ahead =
            peer.member_of.as_ref().is_some_and(|it| it.id == self.cluster && it.version > self.version);
        if is_ahead { None } else { self.unmet_by(&peer.info) }
    }
}

impl Greeting {
    /// Returns why the sender rejects an older peer. The reason is phrased as a mismatch of settings, because every
    /// version logs those.
    pub(crate) fn unmet_requirement(&self, theirs: &Self) -> Option<SettingMismatch> {
        let Requirement { release, data, .. } = self.requirements.as_ref()?.unmet_by_peer(theirs)?;
        self.would_be_joined_by(theirs).then(|| SettingMismatch {
            setting: "the version of tumen".to_owned(),
            ours: format!("{release} or later"),
            theirs: format!(
                "older (the cluster has {data}, which {} would misread; start it with tumen {release} or later, or \
                 remove that data first)",
                theirs.info.name()
            ),
        })
    }
}
