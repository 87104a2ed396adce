//! The versions of the types that a cluster has had. Nodes merge their records in any order, with the same result.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{Owner, ProgramNames, Root, Usage};
use crate::encoding::encode;
use crate::encoding::type_names::TypeNames;

/// Maximum size of a record in bytes. Beyond it, the largest types aren't checked.
const RECORD_LEN_MAX: usize = 256 << 10;
/// Maximum number of recorded singletons, jobs and sets. The name directories know the others.
const WORK_MAX: usize = 256;

/// The versions of one type.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Versions {
    /// The newest version. There are several if their first nodes have joined at the same time.
    pub current: BTreeSet<TypeNames>,
    /// The hashes of the earlier versions.
    pub replaced: BTreeSet<u64>,
}

/// The names that the programs of a cluster have had.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NameRecord {
    #[serde(with = "as_pairs")]
    types: BTreeMap<Root, Versions>,
    work: BTreeSet<String>,
}

impl Versions {
    /// Returns whether this version is among them.
    pub fn contains(&self, names: &TypeNames) -> bool {
        self.replaced.contains(&names.hash()) || self.current.iter().any(|it| it.hash() == names.hash())
    }

    /// Makes a version the only current one, unless it has been replaced before.
    pub fn add(&mut self, names: &TypeNames) {
        if !self.replaced.contains(&names.hash()) {
            let previous = std::mem::replace(&mut self.current, BTreeSet::from([names.clone()]));
            self.replaced.extend(previous.iter().map(TypeNames::hash).filter(|hash| *hash != names.hash()));
        }
    }

    fn merge(&mut self, other: Self) {
        self.replaced.extend(other.replaced);
        self.current.extend(other.current);
        self.current.retain(|names| !self.replaced.contains(&names.hash()));
    }
}

impl NameRecord {
    /// Returns whether the cluster has had this version of a type.
    pub fn contains(&self, root: &Root, names: &TypeNames) -> bool {
        self.types.get(root).is_some_and(|versions| versions.contains(names))
    }

    /// Returns whether that is so for all types of a program.
    pub fn has_types_of(&self, program: &ProgramNames) -> bool {
        program.types.iter().all(|(root, names)| self.contains(root, names))
    }

    /// The singletons, jobs and sets that members have declared.
    pub const fn work(&self) -> &BTreeSet<String> {
        &self.work
    }

    /// Returns the recorded roots.
    pub fn roots(&self) -> impl Iterator<Item = &Root> {
        self.types.keys()
    }

    /// Removes the roots for which the function returns false. Only a record that is never merged stays without them.
    pub fn retain(&mut self, is_kept: impl Fn(&Root) -> bool) {
        self.types.retain(|root, _| is_kept(root));
    }

    pub(super) fn current(&self, root: &Root) -> impl Iterator<Item = &TypeNames> + use<'_> {
        self.types.get(root).into_iter().flat_map(|versions| &versions.current)
    }

    pub(super) fn has_state_of(&self, owner: &Owner) -> bool {
        self.roots().any(|root| root.owner == *owner && matches!(root.usage, Usage::State(_)))
    }

    /// Records the types of a program that has passed the check.
    pub fn add_types(&mut self, program: &ProgramNames) {
        for (root, names) in &program.types {
            self.types.entry(root.clone()).or_default().add(names);
        }
        self.limit();
    }

    /// The same for its singletons, jobs and sets.
    pub fn add_work(&mut self, program: &ProgramNames) {
        self.work.extend(program.work.keys().cloned());
        self.limit();
    }

    /// Adds what another node has recorded.
    pub fn merge(&mut self, other: Self) {
        for (root, versions) in other.types {
            self.types.entry(root).or_default().merge(versions);
        }
        self.work.extend(other.work);
        self.limit();
    }

    /// Returns the types of a program that have been replaced. This record has only their hashes.
    pub fn replaced_of(&self, program: &ProgramNames) -> Self {
        let mut found = Self::default();
        for (root, names) in &program.types {
            if self.types.get(root).is_some_and(|versions| versions.replaced.contains(&names.hash())) {
                found.types.entry(root.clone()).or_default().add(names);
            }
        }
        found
    }

    /// Returns the part of the record that a node with this program doesn't know by itself.
    pub fn without(mut self, program: &ProgramNames) -> Self {
        for (root, names) in &program.types {
            if let Some(versions) = self.types.get_mut(root) {
                versions.current.remove(names);
            }
        }
        self.types.retain(|_, versions| *versions != Versions::default());
        self.work.retain(|name| !program.work.contains_key(name));
        self
    }

    fn limit(&mut self) {
        while self.work.len() > WORK_MAX {
            self.work.pop_last();
        }

        let len_of = |entry: (&Root, &Versions)| encode(&entry).map_or(0, |bytes| bytes.len());
        let mut excess = self.types.iter().map(len_of).sum::<usize>().saturating_sub(RECORD_LEN_MAX);
        while excess > 0
            && let Some((len, root)) = self.types.iter().map(|entry| (len_of(entry), entry.0)).max()
        {
            let root = root.clone();
            self.types.remove(&root);
            excess = excess.saturating_sub(len);
        }
    }
}

/// The keys of a JSON object must be texts.
mod as_pairs {
    use serde::{Deserializer, Serializer};

    use super::{BTreeMap, Deserialize, Root, Versions};
    use crate::sorting::CollectOrdered;

    pub(super) fn serialize<S: Serializer>(map: &BTreeMap<Root, Versions>, to: S) -> Result<S::Ok, S::Error> {
        to.collect_seq(map)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(
        from: D,
    ) -> Result<BTreeMap<Root, Versions>, D::Error> {
        Ok(Vec::<(Root, Versions)>::deserialize(from)?.into_iter().collect_map())
    }
}
