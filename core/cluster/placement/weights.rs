//! Weights that operators set for running nodes.
//!
//! ```text
//!  tumen weight NODE 50 ─▶ `tumen:weight/NODE` = "100:50" ─ committed ─▶ the leader plans with 50
//!                                                  │
//!                                                  └ removed once the node is started with another weight than 100
//! ```

use super::drains::{NodeOrder, NodeOrderError, removal};
use crate::SortedMap;
use crate::cluster::configuration::{Configuration, ConfigurationEntry, Json, Key};
use crate::cluster::membership::member::{NodeInfo, WEIGHT_MAX};
use crate::ids::NodeName;
use crate::reserved::ConfigKey;

/// The committed weights by node. Each entry holds the weight that the node was started with, and the weight that replaces
/// it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Weights(SortedMap<NodeName, (u32, u32)>);

impl Weights {
    /// Reads all weights from the cluster's own configuration. An entry that this release can't read is ignored.
    pub fn of(configuration: &Configuration) -> Self {
        let prefix = ConfigKey::Weight.name();
        let read = |(key, entry): (&Key, &ConfigurationEntry)| {
            let node = NodeName::new(key.as_str().strip_prefix(prefix)?).ok()?;
            let text = entry.value.as_str().strip_prefix('"')?.strip_suffix('"')?;
            let (started_with, weight) = text.split_once(':')?;
            Some((node, (started_with.parse().ok()?, weight.parse().ok()?)))
        };
        Self(configuration.under(prefix).filter_map(read).collect())
    }

    /// Returns the weight that counts for a node, given the node's own description.
    pub fn effective_weight(&self, info: &NodeInfo) -> u32 {
        match self.0.get(info.name()) {
            Some((started_with, weight)) if *started_with == info.weight && !info.is_caller() => *weight,
            Some(_) | None => info.weight,
        }
    }

    /// Returns whether the node was started with another weight since its entry was written.
    pub fn is_outdated(&self, info: &NodeInfo) -> bool {
        self.0.get(info.name()).is_some_and(|(started_with, _)| *started_with != info.weight)
    }

    /// The nodes that have a weight entry, sorted.
    pub fn nodes(&self) -> impl Iterator<Item = &NodeName> {
        self.0.keys()
    }
}

/// Returns the write that gives a running node another weight. `None` if the node has that weight already.
///
/// # Errors
/// `weight` is not in `1..=WEIGHT_MAX`.
pub fn set(
    configuration: &Configuration,
    info: &NodeInfo,
    weight: u32,
) -> Result<Option<NodeOrder>, NodeOrderError> {
    if !(1..=WEIGHT_MAX).contains(&weight) {
        return Err(NodeOrderError::Weight(weight));
    }
    if Weights::of(configuration).effective_weight(info) == weight {
        return Ok(None);
    }
    let removal = removal(configuration, key(info.name()));
    if weight == info.weight {
        return Ok(Some(removal));
    }
    let value = Json::new(&format!("\"{}:{weight}\"", info.weight)).expect("a short text without quotes");
    Ok(Some(NodeOrder { value: Some(value), ..removal }))
}

/// The reserved key of a node's weight.
pub fn key(node: &NodeName) -> Key {
    Key::new(&format!("{}{node}", ConfigKey::Weight.name())).expect("a name is shorter than a key, and shows")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::configuration::Write;
    use crate::ids::{Boot, NodeBoot};

    fn info(weight: u32) -> NodeInfo {
        NodeInfo {
            id: NodeBoot::new(NodeName::new("a").unwrap(), Boot::ZERO),
            address: "a:1".into(),
            http: None,
            zone: None,
            weight,
            services: Vec::new(),
            protocol: 1,
        }
    }

    fn set_to(all: &mut Configuration, started_with: u32, weight: u32) -> bool {
        let Some(NodeOrder { key, expected, value }) = set(all, &info(started_with), weight).unwrap() else {
            return false;
        };
        let id = all.version().0 + 1;
        let known = all.version();
        all.write(&Write { id, known, key, expected, value }).unwrap().changed
    }

    #[test]
    fn a_weight_counts_until_it_is_set_again_or_the_node_is_started_with_another() {
        let mut all = Configuration::default();
        assert!(set_to(&mut all, 100, 50) && !set_to(&mut all, 100, 50));
        let weights = Weights::of(&all);
        assert_eq!([100, 70].map(|started| weights.effective_weight(&info(started))), [50, 70]);
        assert_eq!([100, 70].map(|started| weights.is_outdated(&info(started))), [false, true]);
        assert!(set_to(&mut all, 70, 50), "the one that was set for 100 says nothing of 70");
        assert_eq!(Weights::of(&all).effective_weight(&info(70)), 50);
        assert!(set_to(&mut all, 70, 70) && all.is_empty(), "it has the weight that it was started with");
        for wrong in [0, WEIGHT_MAX + 1] {
            assert_eq!(set(&all, &info(100), wrong), Err(NodeOrderError::Weight(wrong)));
        }
        assert!(NodeOrderError::Weight(0).to_string().contains("tumen drain"));
    }
}
