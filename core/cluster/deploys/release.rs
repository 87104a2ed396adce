//! A node's version of tumen. A node announces it in its [facts](crate::cluster::membership::node_facts). For releases
//! before 0.2.0, it follows from the [`Feature`]s that the node announces.
//!
//! A build between two releases counts as the older release. That is safe where the result only withholds something
//! new. It is unsafe where the result determines how the node stores or numbers data. There, check
//! [`Feature::NamedFields`], [`Feature::KindNames`] and [`Feature::Tables`] directly.

use std::fmt;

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
    /// Has all features.
    V0_1_14,
    /// Announces its release, and knows the [cluster's version](super::version).
    V0_2_0,
}

impl Release {
    /// The release of this build.
    pub const CURRENT: Self = Self::V0_2_0;

    const ALL: [Self; 6] =
        [Self::V0_1_0, Self::V0_1_1, Self::V0_1_2, Self::V0_1_6, Self::V0_1_14, Self::V0_2_0];

    /// The stored and sent form, with three decimal digits for each part: 0.1.14 is 1,014.
    pub(crate) const fn number(self) -> u64 {
        match self {
            Self::V0_1_0 => 1_000,
            Self::V0_1_1 => 1_001,
            Self::V0_1_2 => 1_002,
            Self::V0_1_6 => 1_006,
            Self::V0_1_14 => 1_014,
            Self::V0_2_0 => 2_000,
        }
    }

    /// Returns the newest release that this build knows, and that isn't newer than `number`.
    pub(crate) fn from_number(number: u64) -> Self {
        Self::ALL.into_iter().rfind(|release| release.number() <= number).unwrap_or(Self::V0_1_0)
    }
}

impl fmt::Display for Release {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let number = self.number();
        write!(f, "{}.{}.{}", number / 1_000_000, number / 1_000 % 1_000, number % 1_000)
    }
}

/// The feature that each release gained last, newest first.
const LAST_FEATURES: [(Release, Feature); 4] = [
    (Release::V0_1_14, Feature::LetterIdentities),
    (Release::V0_1_6, Feature::LeaseSetting),
    (Release::V0_1_2, Feature::TableFiles),
    (Release::V0_1_1, Feature::StateFrames),
];

impl NodeInfo {
    /// The release that the node runs. One that is newer than this build counts as this build's.
    pub fn release(&self) -> Release {
        if let Some(facts) = self.facts() {
            return facts.release;
        }
        let newest = LAST_FEATURES.into_iter().find(|(_, feature)| self.has(*feature));
        newest.map_or(Release::V0_1_0, |(release, _)| release)
    }
}

impl Snapshot {
    /// The oldest release that any member runs, whatever its status. If there are no members, returns the
    /// release of this build.
    pub fn oldest_release(&self) -> Release {
        self.members.iter().map(|member| member.info.release()).min().unwrap_or(Release::CURRENT)
    }

    /// The members that run an older release than this one, whatever their status.
    pub fn members_before(&self, release: Release) -> Vec<NodeName> {
        let older = self.members.iter().filter(|member| member.info.release() < release);
        older.map(|member| member.name().clone()).collect()
    }
}
