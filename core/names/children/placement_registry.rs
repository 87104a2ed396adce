//! Placements that a node offers: the built-in ones and the user's own, by name.
//!
//! ```text
//!  PlacementStrategy ─┬─ built-in ──────────────────────────────▶ a node, or none
//!                     └─ Own(name) ─▶ the user's own ─▶ pick ─┬─▶ a node, or none
//!                                      │                      └─▶ panic, or index out of range ─▶ PlacementError
//!                                      └ unknown name ──────────▶ PlacementError
//! ```

use std::any::Any;
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use crate::SortedMap;
use crate::cluster::membership::labels::NodeTraits;
use crate::ids::PlacementName;
use crate::names::children::placement::{Placement, PlacementRequest, PlacementStrategy};

/// The user's own placements. Cheap to clone.
#[derive(Clone, Default)]
pub struct PlacementRegistry {
    own: Arc<SortedMap<PlacementName, Arc<dyn Placement>>>,
}

/// A placement cannot be registered under its name. The node does not start.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NameTaken {
    /// A built-in placement has this name.
    #[error("placement {0} is built in: choose another name")]
    BuiltIn(PlacementName),
    /// Two of the user's placements have this name.
    #[error("placement {0} is registered twice: rename one of them")]
    Twice(PlacementName),
}

/// Fault of a user's placement.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PlacementError {
    /// The node that leads the directory has no placement of this name.
    #[error("the directory's primary has no placement named {name} ({}): register it on every node", list(.known))]
    Unknown {
        /// The requested name.
        name: PlacementName,
        /// Names of the placements that the node has.
        known: Vec<PlacementName>,
    },
    /// The placement panicked.
    #[error("placement {name} panicked: {reason}")]
    Panicked {
        /// Its name.
        name: PlacementName,
        /// The panic message.
        reason: String,
    },
    /// The placement returned an index outside of the candidates.
    #[error("placement {name} returned index {at}, but there are only {count} candidates")]
    OutOfRange {
        /// Its name.
        name: PlacementName,
        /// The returned index.
        at: usize,
        /// Number of candidates.
        count: usize,
    },
}

fn list(known: &[PlacementName]) -> String {
    if known.is_empty() {
        return "none is registered there".to_owned();
    }
    format!("registered there: {}", known.iter().map(ToString::to_string).collect::<Vec<_>>().join(", "))
}

impl PlacementRegistry {
    /// Registers the user's placements.
    ///
    /// # Errors
    /// Two placements have the same name, or one has the name of a built-in placement.
    pub fn new(own: Vec<(PlacementName, Arc<dyn Placement>)>) -> Result<Self, NameTaken> {
        let mut by_name = SortedMap::new();
        for (name, placement) in own {
            if PlacementStrategy::BUILT_IN.iter().any(|it| it.as_str() == name.as_str()) {
                return Err(NameTaken::BuiltIn(name));
            }
            if by_name.insert(name.clone(), placement).is_some() {
                return Err(NameTaken::Twice(name));
            }
        }
        Ok(Self { own: Arc::new(by_name) })
    }

    /// Calls a placement, and returns the index of the selected candidate.
    ///
    /// # Errors
    /// The user's placement is unknown, panicked, or returned an index out of range.
    pub fn pick(
        &self,
        placing: &PlacementStrategy,
        request: &PlacementRequest<'_>,
        traits: &[&NodeTraits],
    ) -> Result<Option<usize>, PlacementError> {
        let PlacementStrategy::Own(name) = placing else { return Ok(placing.pick(request)) };
        let Some(own) = self.own.get(name) else {
            return Err(PlacementError::Unknown {
                name: name.clone(),
                known: self.own.keys().cloned().collect(),
            });
        };
        let selected = catch_unwind(AssertUnwindSafe(|| own.pick_by_traits(request, traits)));
        let selected = selected.map_err(|panic| PlacementError::Panicked {
            name: name.clone(),
            reason: panic_message(&*panic),
        })?;
        let count = request.candidates.len();
        match selected {
            Some(at) if at >= count => Err(PlacementError::OutOfRange { name: name.clone(), at, count }),
            selected => Ok(selected),
        }
    }
}

/// The panic message, truncated to 256 characters.
fn panic_message(panic: &(dyn Any + Send)) -> String {
    const CHARS_MAX: usize = 256;
    let text = panic
        .downcast_ref::<&str>()
        .copied()
        .or_else(|| panic.downcast_ref::<String>().map(String::as_str))
        .unwrap_or("without a word");
    text.chars().take(CHARS_MAX).collect()
}

impl fmt::Debug for PlacementRegistry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.own.keys()).finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::{Boot, NodeBoot, NodeName};
    use crate::names::children::placement::Candidate;
    use crate::names::name::Name;

    struct FixedPlacement(Option<usize>);

    impl Placement for FixedPlacement {
        fn pick(&self, request: &PlacementRequest<'_>) -> Option<usize> {
            assert!(self.0 != Some(99), "told to by {}", request.name);
            self.0
        }
    }

    fn named(name: &str) -> PlacementName {
        PlacementName::new(name).unwrap()
    }

    fn own(placements: &[(&str, Option<usize>)]) -> Result<PlacementRegistry, NameTaken> {
        let one = |(name, at): &(&str, Option<usize>)| {
            (named(name), Arc::new(FixedPlacement(*at)) as Arc<dyn Placement>)
        };
        PlacementRegistry::new(placements.iter().map(one).collect())
    }

    #[test]
    fn a_users_placement_is_found_by_name_and_its_result_is_checked() {
        let nodes: Vec<NodeBoot> =
            ["a", "b"].map(|name| NodeBoot::new(NodeName::new(name).unwrap(), Boot(1))).into();
        let candidates: Vec<Candidate<'_>> =
            nodes.iter().map(|node| Candidate { node, weight: 100, children: 0 }).collect();
        let name = Name::new("child").unwrap();
        let request =
            PlacementRequest { name: &name, number: 1, candidates: &candidates, there: 2, members: 2 };
        let placements =
            own(&[("last", Some(1)), ("none", None), ("far", Some(2)), ("wild", Some(99))]).unwrap();
        let pick = |name: &str| placements.pick(&name.parse().unwrap(), &request, &[]);
        assert_eq!((pick("last"), pick("none")), (Ok(Some(1)), Ok(None)));
        assert!(matches!(pick("uniform"), Ok(Some(_))));
        assert_eq!(pick("far"), Err(PlacementError::OutOfRange { name: named("far"), at: 2, count: 2 }));
        assert_eq!(
            pick("wild"),
            Err(PlacementError::Panicked { name: named("wild"), reason: "told to by child".into() })
        );
        let unknown = pick("near-data").unwrap_err().to_string();
        assert!(
            unknown.contains("no placement named near-data (registered there: far, last, none, wild)"),
            "{unknown}"
        );
    }

    #[test]
    fn each_name_is_one_placements() {
        assert_eq!(own(&[("random", None)]).unwrap_err(), NameTaken::BuiltIn(named("random")));
        assert_eq!(own(&[("a", None), ("b", None), ("a", None)]).unwrap_err(), NameTaken::Twice(named("a")));
    }
}
