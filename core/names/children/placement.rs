//! Selection of a node for a child.
//!
//! The built-in placements by name use rendezvous hashing, as for partitions, but for one name at a time: each node
//! draws a number for the name, and the highest draw wins. A name therefore stays on its node when other nodes join or
//! leave.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::cluster::membership::labels::NodeTraits;
use crate::ids::{NameError, NodeBoot, PlacementName};
use crate::names::name::Name;
use crate::wire::StableHasher;

/// How the cluster selects a node for a child. The text form is one word, such as `least_loaded` or the name
/// of a custom placement.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum PlacementStrategy {
    /// Selects a node based on the child's name, and spreads children evenly. A name maps to the same node as
    /// long as the set of nodes is unchanged.
    #[default]
    Uniform,
    /// Like `Uniform`, but a running child also moves if its name maps to another node after nodes have
    /// joined or left. Other children stay on their nodes.
    UniformActive,
    /// Like `Uniform`, but selects a node only while more than half of all members are available.
    UniformQuorum,
    /// Selects the node with the fewest children relative to its weight.
    LeastLoaded,
    /// Selects a pseudo-random node, using the start's number as the seed.
    Random,
    /// Uses the custom placement with this name. The placement runs on the primary of the name directory (the
    /// shard of the registry) that has the child's name.
    Own(PlacementName),
}

impl PlacementStrategy {
    /// The built-in placements.
    pub const BUILT_IN: [Self; 5] =
        [Self::Uniform, Self::UniformActive, Self::UniformQuorum, Self::LeastLoaded, Self::Random];

    /// The placement's text form.
    pub fn as_str(&self) -> &str {
        match self {
            Self::Uniform => "uniform",
            Self::UniformActive => "uniform_active",
            Self::UniformQuorum => "uniform_quorum",
            Self::LeastLoaded => "least_loaded",
            Self::Random => "random",
            Self::Own(name) => name.as_str(),
        }
    }
}

impl fmt::Display for PlacementStrategy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl FromStr for PlacementStrategy {
    type Err = NameError;

    /// Parses a built-in placement. Any other word is the name of a user's placement.
    fn from_str(word: &str) -> Result<Self, NameError> {
        match Self::BUILT_IN.into_iter().find(|it| it.as_str() == word) {
            Some(built_in) => Ok(built_in),
            None => PlacementName::new(word).map(Self::Own),
        }
    }
}

impl Serialize for PlacementStrategy {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.as_str())
    }
}

impl<'de> Deserialize<'de> for PlacementStrategy {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(serde::de::Error::custom)
    }
}

/// A member that may receive children.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Candidate<'a> {
    /// The node and its boot.
    pub node: &'a NodeBoot,
    /// The node's weight relative to the other nodes. A node of weight zero is a candidate only for kinds
    /// that no other member has, and its weight is then reported here as 1.
    pub weight: u32,
    /// Number of children from this name directory that are on the node.
    pub children: usize,
}

/// Input for the selection of a node.
#[derive(Clone, Copy, Debug)]
pub struct PlacementRequest<'a> {
    /// Name of the child.
    pub name: &'a Name,
    /// A number that identifies this start of the child. You can use it as the seed for a random selection.
    pub number: u64,
    /// The available nodes that have a factory for the child's kind and have its required labels, sorted by
    /// name.
    ///
    /// As long as other nodes are available, the list excludes nodes on which the child has failed, nodes
    /// from which it has moved away, and nodes that it does not prefer.
    pub candidates: &'a [Candidate<'a>],
    /// Number of members that are available.
    pub there: usize,
    /// The total number of members.
    pub members: usize,
}

/// A custom rule that selects a node for a child. A child's specification refers to the placement by name
/// ([`PlacementStrategy::Own`]).
///
/// The placement runs on the primary of the name directory (the shard of the registry) that has the child's
/// name. Any node may become that primary, so register the placement on all nodes, and make sure that they
/// select in the same way. The call blocks the name directory, so it must return quickly and never wait.
///
/// Implement [`Self::pick`], or implement [`Self::pick_by_traits`] if you need the nodes' labels and zones.
pub trait Placement: Send + Sync + 'static {
    /// Returns the index of the selected node in [`PlacementRequest::candidates`]. Return `None` if no node
    /// should run the child at the moment, and the name directory will call again later. The default
    /// implementation selects by the child's name.
    fn pick(&self, request: &PlacementRequest<'_>) -> Option<usize> {
        PlacementStrategy::Uniform.pick(request)
    }

    /// Like [`Self::pick`], but `traits` provides the labels and the zone of each candidate, in the order of
    /// the candidates. The default implementation calls [`Self::pick`].
    fn pick_by_traits(&self, request: &PlacementRequest<'_>, traits: &[&NodeTraits]) -> Option<usize> {
        let _ = traits;
        self.pick(request)
    }
}

/// The built-in placements. For [`PlacementStrategy::Own`] this implementation selects no node: see
/// [`PlacementRegistry`](super::placement_registry::PlacementRegistry).
impl Placement for PlacementStrategy {
    fn pick(&self, request: &PlacementRequest<'_>) -> Option<usize> {
        let weighted = || (0..).zip(request.candidates).filter(|(_, candidate)| candidate.weight > 0);
        let has_quorum = 2 * request.there > request.members;
        match self {
            Self::Own(_) => None,
            Self::UniformQuorum if !has_quorum => None,
            Self::Uniform | Self::UniformActive | Self::UniformQuorum => {
                let best =
                    weighted().max_by_key(|(_, candidate)| (draw(request.name, candidate), candidate.node));
                best.map(|(at, _)| at)
            }
            Self::LeastLoaded => {
                // Compares loads relative to weights without fractions: a/v < b/w if a·w < b·v.
                let best = weighted().min_by(|(_, one), (_, other)| {
                    let load = |this: &Candidate<'_>, by: &Candidate<'_>| {
                        (this.children as u128 + 1) * u128::from(by.weight)
                    };
                    let loads = load(one, other).cmp(&load(other, one));
                    loads.then_with(|| draw(request.name, other).cmp(&draw(request.name, one)))
                });
                best.map(|(at, _)| at)
            }
            Self::Random => {
                let count = weighted().count() as u64;
                let mut hash = StableHasher::new();
                hash.write_u64(request.number);
                let nth = hash.finish().checked_rem(count)?;
                weighted().nth(nth as usize).map(|(at, _)| at)
            }
        }
    }
}

/// Draw of a node for a name: the best of one draw for each 25 units of its weight, at least 1 and at most 64 draws.
fn draw(name: &Name, candidate: &Candidate<'_>) -> u64 {
    // The best of n draws is distributed as the n-th root of one draw. A few real draws are as good, are exact on every
    // machine, and cost little when a child starts.
    let draws = candidate.weight.div_ceil(25).clamp(1, 64);
    (0..draws).map(|nth| one_draw(name, candidate.node, nth)).max().unwrap_or(0)
}

fn one_draw(name: &Name, node: &NodeBoot, nth: u32) -> u64 {
    let mut hash = StableHasher::new();
    hash.write_u64(u64::from(nth));
    // The hash uses the node's name without its boot, so that a restarted node wins the same names again.
    hash.write_str(node.node.as_str());
    hash.write_u64(crate::wire::stable_hash(name.as_bytes()));
    hash.finish()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::{Boot, NodeName};

    fn nodes(count: u64) -> Vec<NodeBoot> {
        (0..count).map(|n| NodeBoot::new(NodeName::new(&format!("n{n}")).unwrap(), Boot(n + 1))).collect()
    }

    fn pick(
        placing: &PlacementStrategy,
        name: &str,
        nodes: &[(&NodeBoot, u32, usize)],
        members: usize,
    ) -> Option<usize> {
        let candidates: Vec<Candidate<'_>> = nodes
            .iter()
            .map(|(node, weight, children)| Candidate { node, weight: *weight, children: *children })
            .collect();
        let name = Name::new(name).unwrap();
        let there = nodes.len();
        let number = 7;
        placing.pick(&PlacementRequest { name: &name, number, candidates: &candidates, there, members })
    }

    #[test]
    fn ten_children_land_on_more_than_one_node_and_stay_when_another_one_goes() {
        let all = nodes(4);
        let four: Vec<_> = all.iter().map(|node| (node, 100, 0)).collect();
        let mut used = [0; 4];
        for child in 0..1000 {
            let name = format!("child-{child}");
            let at = pick(&PlacementStrategy::Uniform, &name, &four, 4).unwrap();
            used[at] += 1;
            if at != 3 {
                assert_eq!(pick(&PlacementStrategy::Uniform, &name, &four[..3], 4), Some(at));
            }
        }
        assert!(used.iter().all(|count| (180..320).contains(count)), "{used:?}");
    }

    #[test]
    fn a_witness_gets_no_children_and_twice_the_weight_about_twice_as_many() {
        let all = nodes(3);
        let mut used = [0; 3];
        let weighed = [(&all[0], 0, 0), (&all[1], 100, 0), (&all[2], 200, 0)];
        for child in 0..3000 {
            used[pick(&PlacementStrategy::Uniform, &format!("child-{child}"), &weighed, 3).unwrap()] += 1;
        }
        assert_eq!(used[0], 0);
        assert!((1800..2200).contains(&used[2]), "{used:?}");
        assert_eq!(pick(&PlacementStrategy::Random, "a", &weighed[..1], 3), None);
        assert!(pick(&PlacementStrategy::Random, "a", &weighed, 3).is_some_and(|at| at > 0));
    }

    #[test]
    fn of_two_halves_exactly_one_may_place() {
        let all = nodes(5);
        let side = |range: std::ops::Range<usize>| {
            let side: Vec<_> = all[range].iter().map(|node| (node, 100, 0)).collect();
            pick(&PlacementStrategy::UniformQuorum, "one", &side, 5)
        };
        assert!(side(0..3).is_some() && side(3..5).is_none());
        assert!(side(0..2).is_none() && side(2..5).is_some());
        assert_eq!(side(0..0), None);
    }

    #[test]
    fn the_least_loaded_is_so_beside_its_weight() {
        let all = nodes(2);
        assert_eq!(
            pick(&PlacementStrategy::LeastLoaded, "a", &[(&all[0], 100, 3), (&all[1], 100, 1)], 2),
            Some(1)
        );
        assert_eq!(
            pick(&PlacementStrategy::LeastLoaded, "a", &[(&all[0], 400, 3), (&all[1], 100, 1)], 2),
            Some(0)
        );
    }

    #[test]
    fn every_strategy_picks_a_present_node_or_none_if_there_is_none() {
        let all = nodes(4);
        for placing in PlacementStrategy::BUILT_IN {
            for there in 1..=4 {
                let some: Vec<_> = all[4 - there..].iter().map(|node| (node, 100, there)).collect();
                for child in 0..50 {
                    let at = pick(&placing, &format!("child-{child}"), &some, there);
                    assert!(at.is_some_and(|at| at < there), "{placing}: {at:?} of {there}");
                }
            }
            assert_eq!(pick(&placing, "a", &[], 4), None, "{placing}: nobody is there");
            assert_eq!(pick(&placing, "a", &[(&all[0], 0, 0)], 1), None, "nobody takes any");
        }
    }

    #[test]
    fn a_placing_is_one_word_and_any_other_word_is_one_of_the_users_own() {
        for placing in PlacementStrategy::BUILT_IN {
            let word = serde_json::to_string(&placing).unwrap();
            assert_eq!(word, format!("\"{placing}\""));
            assert_eq!(serde_json::from_str::<PlacementStrategy>(&word).unwrap(), placing);
        }
        let own = PlacementStrategy::Own(PlacementName::new("near-data").unwrap());
        assert_eq!("near-data".parse(), Ok(own.clone()));
        assert_eq!("least_loaded".parse(), Ok(PlacementStrategy::LeastLoaded));
        assert_eq!(
            bincode::deserialize::<PlacementStrategy>(&bincode::serialize(&own).unwrap()).unwrap(),
            own
        );
        for bad in ["", "no spaces", "ünder"] {
            assert!(bad.parse::<PlacementStrategy>().is_err(), "{bad}");
        }
    }
}
