//! The labels and the zone that a child requires or prefers on its node.

use serde::{Deserialize, Serialize};

use crate::cluster::membership::labels::{InvalidLabels, Labels, NodeTraits};
use crate::ids::NodeName;

/// The labels and the zone that a child requires or prefers on its node. The HTTP API shows the same fields
/// for each child.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Needs {
    /// The child runs only on a node with all these labels.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub requires: Vec<String>,
    /// The child prefers a node with these labels.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub prefers: Vec<String>,
    /// The child prefers a node in this zone.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub prefers_zone: Option<String>,
}

/// Why the needs of a child are rejected.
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

    /// Returns whether the child has no requirements and no preferences.
    pub fn is_empty(&self) -> bool {
        *self == Self::NONE
    }

    /// Checks the labels and the zone, and sorts the labels.
    pub(crate) fn checked(self) -> Result<Self, InvalidNeeds> {
        let requires = Labels::new(self.requires)?.as_slice().to_vec();
        let prefers = Labels::new(self.prefers)?.as_slice().to_vec();
        match self.prefers_zone {
            // Zones follow the rules of node names.
            Some(zone) if NodeName::new(&zone).is_err() => Err(InvalidNeeds::Zone(zone)),
            prefers_zone => Ok(Self { requires, prefers, prefers_zone }),
        }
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
