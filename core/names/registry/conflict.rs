//! Conflicts: a name with a holder on each of two sides of a cluster, and the rule that selects the one that keeps it.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::ids::{Kind, NodeBoot};
use crate::names::name::Name;
use crate::time::UnixMillis;

/// One of the two holders in a conflict over a name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Claimant {
    /// The holder's node and boot, or `None` for a child that is not currently running.
    pub node: Option<NodeBoot>,
    /// Kind, if the holder is a child.
    pub kind: Option<Kind>,
    /// Value that the holder publishes.
    pub value: Bytes,
    /// When the holder acquired the name, according to the clocks on its side and accurate to about 0.1 s.
    /// For a child, this is when the current instance started.
    pub since: UnixMillis,
}

/// A name that has two holders when the sides of a network partition merge.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Conflict {
    /// The name.
    pub name: Name,
    /// The holder on the side that remains, which the other side joins.
    pub here: Claimant,
    /// The holder on the joining side.
    pub comes: Claimant,
}

/// The holder that keeps the name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Resolution {
    /// The holder on the side that remains, which the other side joins.
    Here,
    /// The holder on the joining side.
    Comes,
}

/// Built-in rule that selects the holder that keeps the name.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ConflictPolicy {
    /// The holder that acquired the name first keeps it. In a tie, the holder on the side that remains keeps
    /// the name.
    #[default]
    Oldest,
    /// The holder that acquired the name last keeps it. In a tie, the holder on the side that remains keeps
    /// the name.
    Newest,
}

impl ConflictPolicy {
    /// Selects the holder that keeps the name.
    pub fn decide(self, conflict: &Conflict) -> Resolution {
        let here = conflict.here.since;
        let comes = conflict.comes.since;
        let comes = match self {
            Self::Oldest => comes < here,
            Self::Newest => comes > here,
        };
        if comes { Resolution::Comes } else { Resolution::Here }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rules_compare_claim_times_and_prefer_the_present_side() {
        let claimant =
            |since| Claimant { node: None, kind: None, value: Bytes::new(), since: UnixMillis(since) };
        let conflict = |here, comes| Conflict {
            name: Name::new("a").unwrap(),
            here: claimant(here),
            comes: claimant(comes),
        };
        let cases =
            [(1, 2, Resolution::Here, Resolution::Comes), (2, 1, Resolution::Comes, Resolution::Here)];
        for (here, comes, oldest, newest) in cases {
            assert_eq!(ConflictPolicy::Oldest.decide(&conflict(here, comes)), oldest);
            assert_eq!(ConflictPolicy::Newest.decide(&conflict(here, comes)), newest);
        }
        for rule in [ConflictPolicy::Oldest, ConflictPolicy::Newest] {
            assert_eq!(rule.decide(&conflict(3, 3)), Resolution::Here);
        }
    }
}
