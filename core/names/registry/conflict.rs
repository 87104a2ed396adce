//! Conflicts: a name with a holder on each of two sides of a cluster, and the rule that selects the one that keeps it.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::ids::{Kind, NodeBoot};
use crate::names::name::Name;
use crate::time::UnixMillis;

/// One of the two holders of a name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Claimant {
    /// The node and its boot. `None`: a child that runs nowhere at present.
    pub node: Option<NodeBoot>,
    /// Kind, if the holder is a child.
    pub kind: Option<Kind>,
    /// Value that the holder publishes.
    pub value: Bytes,
    /// Time since which it holds the name, by the clocks of its side, accurate to about 0.1 s. For a child, the time at
    /// which this instance started.
    pub since: UnixMillis,
}

/// A name with two holders.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Conflict {
    /// The name.
    pub name: Name,
    /// The holder on the side that stays.
    pub here: Claimant,
    /// The holder on the side that joins.
    pub comes: Claimant,
}

/// The holder that keeps the name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Resolution {
    /// The holder on the side that stays.
    Here,
    /// The holder on the side that joins.
    Comes,
}

/// Built-in rule that selects the holder that keeps the name.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ConflictPolicy {
    /// The holder that has had the name for longer keeps it. With equal times the holder on the side that stays keeps
    /// it.
    #[default]
    Oldest,
    /// The holder that got the name later keeps it. With equal times the holder on the side that stays keeps it.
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
