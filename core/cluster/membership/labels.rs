//! Labels: words by which an operator describes a node, such as `gpu`.

use std::fmt;

use super::member::{NodeInfo, Zone};
use crate::ids::NodeName;

/// The labels of a node, sorted and without duplicates.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Labels(pub(crate) Vec<String>);

/// Why labels were rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum InvalidLabels {
    /// A label is empty or too long, or has a character that is not allowed.
    #[error(
        "a label has 1 to {} letters, digits, '.', '_', '-', '@' and ':', unlike {label:?}",
        Labels::LEN_MAX
    )]
    Malformed {
        /// The label.
        label: String,
    },
    /// There are too many labels.
    #[error("there are {count} labels, and the limit is {}", Labels::COUNT_MAX)]
    TooMany {
        /// Number of labels.
        count: usize,
    },
}

impl Labels {
    /// Maximum number of labels on a node. The limit exists because a node's description must fit into a
    /// gossip message.
    pub const COUNT_MAX: usize = 16;
    /// Maximum length of a label, in bytes.
    pub const LEN_MAX: usize = 32;

    /// Validates the labels.
    ///
    /// # Errors
    /// A label is malformed, or there are too many labels.
    pub fn new(mut labels: Vec<String>) -> Result<Self, InvalidLabels> {
        let is_malformed = |label: &&String| label.len() > Self::LEN_MAX || NodeName::new(label).is_err();
        if let Some(label) = labels.iter().find(is_malformed) {
            return Err(InvalidLabels::Malformed { label: label.clone() });
        }

        labels.sort();
        labels.dedup();
        if labels.len() > Self::COUNT_MAX {
            return Err(InvalidLabels::TooMany { count: labels.len() });
        }
        Ok(Self(labels))
    }

    /// Returns whether the node has this label. Labels are case-sensitive.
    pub fn contains(&self, label: &str) -> bool {
        self.0.iter().any(|it| it == label)
    }

    /// The labels.
    pub fn as_slice(&self) -> &[String] {
        &self.0
    }
}

impl fmt::Display for Labels {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0.join(","))
    }
}

/// The labels and the zone of a node, which a placement can use to choose a node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeTraits {
    /// The node's labels.
    pub labels: Labels,
    /// The node's zone, if it has one.
    pub zone: Option<Zone>,
}

impl NodeTraits {
    /// Returns whether the node is in this zone.
    pub fn is_in(&self, zone: &str) -> bool {
        self.zone.as_ref().is_some_and(|own| *own.0 == *zone)
    }
}

impl From<&NodeInfo> for NodeTraits {
    fn from(info: &NodeInfo) -> Self {
        Self { labels: info.labels(), zone: info.zone.clone() }
    }
}
