//! Derives a node's version of tumen from the [`Feature`]s that the node announces.
//!
//! A build between two releases counts as the older release. That is safe where the result only withholds something
//! new. It is unsafe where the result determines how the node stores or numbers data. There, check
//! [`Feature::NamedFields`], [`Feature::KindNames`] and [`Feature::Tables`] directly.

use crate::cluster::feature::Feature;
use crate::cluster::membership::member::NodeInfo;
use crate::cluster::placement::snapshot::Snapshot;
use crate::ids::NodeName;

/// A release of tumen. Older ones compare as less.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Release {
    /// Has no feature.
    V0_1_0,
    /// Adds [`Feature::NamedFields`] to [`Feature::StateFrames`].
    V0_1_1,
    /// Adds [`Feature::CatchUp`] to [`Feature::TableFiles`].
    V0_1_2,
    /// Adds [`Feature::Repairs`] to [`Feature::LeaseSetting`].
    V0_1_6,
}

/// The feature that each release gained last, newest first.
const LAST_FEATURES: [(Release, Feature); 3] = [
    (Release::V0_1_6, Feature::LeaseSetting),
    (Release::V0_1_2, Feature::TableFiles),
    (Release::V0_1_1, Feature::StateFrames),
];

impl NodeInfo {
    /// The release that the node runs. One that is newer than this build counts as this build's.
    pub fn release(&self) -> Release {
        let newest = LAST_FEATURES.into_iter().find(|(_, feature)| self.has(*feature));
        newest.map_or(Release::V0_1_0, |(release, _)| release)
    }
}

impl Snapshot {
    /// The oldest release that any member runs, whatever its status. If there are no members, returns the
    /// release of this build.
    pub fn oldest_release(&self) -> Release {
        self.members.iter().map(|member| member.info.release()).min().unwrap_or(LAST_FEATURES[0].0)
    }

    /// The members that run an older release than this one, whatever their status.
    pub fn members_before(&self, release: Release) -> Vec<NodeName> {
        let older = self.members.iter().filter(|member| member.info.release() < release);
        older.map(|member| member.name().clone()).collect()
    }
}
