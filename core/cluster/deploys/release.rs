//! A node's version of tumen. A node announces it in its [facts](crate::cluster::membership::node_facts).

use std::fmt;

use crate::cluster::membership::member::NodeInfo;
use crate::cluster::placement::snapshot::Snapshot;
use crate::ids::NodeName;

/// A release of tumen. Older ones compare as less.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Release {
    /// This release, or an older one. It announces no facts and is no peer, but stored snapshots name its nodes.
    V0_1_14,
    /// The oldest release that can be a peer.
    V0_2_0,
    /// The gate for every stored or sent form that 0.2.0 can't read.
    V0_3_0,
}

impl Release {
    /// The release of this build.
    pub const CURRENT: Self = Self::V0_3_0;

    const ALL: [Self; 3] = [Self::V0_1_14, Self::V0_2_0, Self::V0_3_0];

    /// The stored and sent form, with three decimal digits for each part: 0.1.14 is 1,014.
    pub(crate) const fn number(self) -> u64 {
        match self {
            Self::V0_1_14 => 1_014,
            Self::V0_2_0 => 2_000,
            Self::V0_3_0 => 3_000,
        }
    }

    /// Returns the newest release that this build knows, and that isn't newer than `number`.
    pub(crate) fn from_number(number: u64) -> Self {
        Self::ALL.into_iter().rfind(|release| release.number() <= number).unwrap_or(Self::V0_1_14)
    }
}

impl fmt::Display for Release {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let number = self.number();
        write!(f, "{}.{}.{}", number / 1_000_000, number / 1_000 % 1_000, number % 1_000)
    }
}

impl NodeInfo {
    /// The release that the node runs. One that is newer than this build counts as this build's.
    pub fn release(&self) -> Release {
        self.facts().map_or(Release::V0_1_14, |facts| facts.release)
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
