//! The labels and the zone that a child asks of its node, and their form in a [`Spec`].
//!
//! A specification can't gain a field. So its placement holds them, as the name of a user's placement that nobody has. Every
//! version stores, copies and compares that name. A primary that knows no labels places such a child by its name.
//!
//! ```text
//!  tumen:on @r3:gpu @p3:ssd @z4:eu-1 @s12:least_loaded      without spaces; each part has a tag and a length
//! ```

use serde::{Deserialize, Serialize};

use crate::cluster::labels::{InvalidLabels, Labels, NodeTraits};
use crate::ids::{NAME_LEN_MAX, NodeName, PlacementName};
use crate::names::claim::Spec;
use crate::names::placement::PlacementStrategy;

const PREFIX: &str = "tumen:on";
const REQUIRED: char = 'r';
const PREFERRED: char = 'p';
const ZONE: char = 'z';
const STRATEGY: char = 's';

/// The labels and the zone that a child asks of its node. They are also fields of a child in the HTTP interface.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Needs {
    /// The child runs only on a node with all these labels.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub requires: Vec<String>,
    /// It prefers a node with these labels.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub prefers: Vec<String>,
    /// It prefers a node in this zone.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub prefers_zone: Option<String>,
}

/// Why the needs of a child are refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidNeeds {
    /// A label is invalid.
    #[error(transparent)]
    Labels(#[from] InvalidLabels),
    /// No node can have this zone.
    #[error("{0:?} is not a valid zone")]
    Zone(String),
    /// The stored form is too long, by this number of bytes.
    #[error("its labels, zone and placement are {0} bytes too long together; use fewer or shorter ones")]
    TooLong(usize),
}

impl Needs {
    /// The needs of a child that runs on any node.
    pub const NONE: Self = Self { requires: Vec::new(), prefers: Vec::new(), prefers_zone: None };

    /// Returns whether the child asks for nothing.
    pub fn is_empty(&self) -> bool {
        *self == Self::NONE
    }

    /// Returns whether a node has all required labels.
    pub(crate) fn allows(&self, node: &NodeTraits) -> bool {
        self.requires.iter().all(|label| node.labels.contains(label))
    }

    /// Returns the number of preferences that a node meets.
    pub(crate) fn score(&self, node: &NodeTraits) -> usize {
        let labels = self.prefers.iter().filter(|label| node.labels.contains(label)).count();
        labels + usize::from(self.prefers_zone.as_ref().is_some_and(|zone| node.is_in(zone)))
    }
}

/// Returns the placement that a specification stores. The order of the labels has no effect on it.
///
/// # Errors
/// A label or the zone is invalid, or all are too long together.
pub fn stored_placing(needs: Needs, strategy: PlacementStrategy) -> Result<PlacementStrategy, InvalidNeeds> {
    if needs.is_empty() {
        return Ok(strategy);
    }

    let mut word = PREFIX.to_owned();
    let mut add = |tag: char, text: &str| word.push_str(&format!("@{tag}{}:{text}", text.len()));
    for (tag, labels) in [(REQUIRED, needs.requires), (PREFERRED, needs.prefers)] {
        for label in Labels::new(labels)?.as_slice() {
            add(tag, label);
        }
    }
    if let Some(zone) = needs.prefers_zone {
        // Zones follow the rules of node names.
        if NodeName::new(&zone).is_err() {
            return Err(InvalidNeeds::Zone(zone));
        }
        add(ZONE, &zone);
    }
    if strategy != PlacementStrategy::Uniform {
        add(STRATEGY, strategy.as_str());
    }

    let name = PlacementName::new(&word);
    name.map(PlacementStrategy::Own)
        .map_err(|_| InvalidNeeds::TooLong(word.len().saturating_sub(NAME_LEN_MAX)))
}

/// Reverses [`stored_placing`]. `None`: the placement holds no needs.
fn read(placing: &PlacementStrategy) -> Option<(Needs, PlacementStrategy)> {
    let mut rest = placing.as_str().strip_prefix(PREFIX)?;
    let mut needs = Needs::NONE;
    let mut strategy = PlacementStrategy::Uniform;
    while !rest.is_empty() {
        let (head, tail) = rest.strip_prefix('@')?.split_once(':')?;
        let (text, next) = tail.split_at_checked(head.get(1..)?.parse().ok()?)?;
        match head.chars().next()? {
            REQUIRED => needs.requires.push(text.to_owned()),
            PREFERRED => needs.prefers.push(text.to_owned()),
            ZONE => needs.prefers_zone = Some(text.to_owned()),
            STRATEGY => strategy = text.parse().ok()?,
            _ => return None,
        }
        rest = next;
    }
    (!needs.is_empty()).then_some((needs, strategy))
}

impl Spec {
    /// The labels and the zone that the child asks of its node.
    pub fn needs(&self) -> Needs {
        read(&self.placing).map_or(Needs::NONE, |(needs, _)| needs)
    }

    /// The placement that selects among the nodes that fit the child's [needs](Self::needs).
    pub fn strategy(&self) -> PlacementStrategy {
        read(&self.placing).map_or_else(|| self.placing.clone(), |(_, strategy)| strategy)
    }
}
