//! Index of names by node. The primary of a directory needs it all the time. Other replicas need it only when a node is
//! removed, and do without.

use std::collections::BTreeSet;

use crate::SortedMap;
use crate::ids::NodeBoot;
use crate::names::name::Name;
use crate::names::registry::claim::Claim;

/// Names of a directory, by node.
#[derive(Clone, Debug, Default)]
pub(super) struct Index {
    /// Names under which an actor may run on a node.
    by_node: SortedMap<NodeBoot, BTreeSet<Name>>,
    /// Children that no node has a command to run.
    waiting: BTreeSet<Name>,
}

impl Index {
    pub(super) fn add(&mut self, name: &Name, claim: &Claim) {
        let names = match claim.node() {
            None => &mut self.waiting,
            Some(node) => self.by_node.entry(node.clone()).or_default(),
        };
        names.insert(name.clone());
    }

    pub(super) fn remove(&mut self, name: &Name, claim: &Claim) {
        let Some(node) = claim.node() else {
            self.waiting.remove(name);
            return;
        };
        if let Some(names) = self.by_node.get_mut(node) {
            names.remove(name);
            if names.is_empty() {
                self.by_node.remove(node);
            }
        }
    }

    pub(super) fn on_node(&self, node: &NodeBoot) -> Option<&BTreeSet<Name>> {
        self.by_node.get(node)
    }

    pub(super) fn nodes(&self) -> impl Iterator<Item = &NodeBoot> {
        self.by_node.keys()
    }

    pub(super) fn waiting(&self) -> impl Iterator<Item = &Name> {
        self.waiting.iter()
    }

    /// Number of entries, under all nodes and waiting.
    #[cfg(feature = "self-checks")]
    pub(super) fn len(&self) -> usize {
        self.waiting.len() + self.by_node.values().map(BTreeSet::len).sum::<usize>()
    }

    /// Returns whether the name is listed where its claim belongs.
    #[cfg(feature = "self-checks")]
    pub(super) fn lists(&self, name: &Name, claim: &Claim) -> bool {
        let names = claim.node().map_or(Some(&self.waiting), |node| self.on_node(node));
        names.is_some_and(|names| names.contains(name))
    }
}

impl<'a> FromIterator<(&'a Name, &'a Claim)> for Index {
    fn from_iter<I: IntoIterator<Item = (&'a Name, &'a Claim)>>(names: I) -> Self {
        let mut index = Self::default();
        names.into_iter().for_each(|(name, claim)| index.add(name, claim));
        index
    }
}
