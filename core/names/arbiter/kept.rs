//! The contents of a directory that outlive its cluster in [the arbiter's copy](super::cluster_copy::ClusterCopy), and
//! how they are restored.
//!
//! ```text
//!  empty ─ Part 0 ─▶ has the mark ─ Part 1 ─ ·· ─ last Part ─▶ serves
//!    └─────────────────────┴─ refuses all other requests
//! ```
//!
//! The mark of an unfinished restore is metadata, so the next primary continues the restore. The parts add no kind of
//! log entry.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::cluster::recovery::lost_majority::Lineage;
use crate::ids::{NodeBoot, PartitionId};
use crate::names::children::saved::{self, Saved};
use crate::names::children::tree::{self, Phase};
use crate::names::children::{ending, records};
use crate::names::registry::directory::{Change, restarts_without_node};
use crate::names::{ChildStatus, Claim, Directory, FencingToken, Meta, Name, Reason, Specification};
use crate::reserved::MetaKey;

/// Prefix of the key that marks an unfinished restore. It starts like the key of the era, so that lists and backups leave
/// it out.
pub const MARK_PREFIX: &str = MetaKey::Restoring.name();

/// Maximum number of children and keys in one part.
const PART_ITEMS_MAX: usize = 256;
/// Number of bytes after which a part takes nothing more.
const PART_LEN_MAX: usize = 128 << 10;

/// The children and the metadata of one directory, without nodes and numbers. This is stored data: it never changes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Contents {
    children: Vec<KeptChild>,
    meta: Vec<(Name, Bytes)>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct KeptChild {
    name: Name,
    spec: Arc<Specification>,
    value: Bytes,
    /// False during its first start, whose failure frees the name.
    has_run: bool,
    #[serde(rename = "handed")]
    handover_state: Bytes,
    /// The child's saved state, or empty if it has none. Stored as metadata, it would repeat the name twice.
    saved: Bytes,
}

/// One log entry of a restore.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Part {
    /// Key of the directory's mark.
    pub key: Name,
    /// The generation that the copy is meant for.
    pub lineage: Lineage,
    /// The requesting node.
    from: NodeBoot,
    index: usize,
    is_last: bool,
    contents: Contents,
}

/// Children and metadata that an outdated directory has, and the copy doesn't. They are removed before the first [`Part`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Surplus {
    /// Key of the directory's mark.
    pub key: Name,
    /// The generation that the copy is meant for.
    pub lineage: Lineage,
    children: Vec<Name>,
    meta: Vec<Name>,
}

impl Surplus {
    /// Returns whether there is nothing to remove.
    pub const fn is_empty(&self) -> bool {
        self.children.is_empty() && self.meta.is_empty()
    }

    /// Returns the changes that remove it.
    pub fn changes(&self, directory: &Directory) -> Vec<Change> {
        let children = self.children.iter().filter_map(|name| {
            let claim_number = directory.get(name)?.number;
            Some(Change::Released { name: name.clone(), claim_number, reason: Reason::Dropped })
        });
        let meta = self.meta.iter().filter_map(|key| {
            Some(Change::MetaRemoved { key: key.clone(), number: directory.meta(key)?.number })
        });
        children.chain(meta).collect()
    }
}

impl Contents {
    /// Keeps what the loss of all nodes would leave of a directory.
    pub fn of(claims: &BTreeMap<Name, Claim>, mut meta: BTreeMap<Name, Meta>) -> Self {
        let mut children = Vec::new();
        for (name, claim) in claims {
            let Some(child) = claim.child() else { continue };
            if !restarts_without_node(child) {
                ending::end_with_node(name, claim, &mut meta);
                continue;
            }
            let saved = records::decode::<Saved>(meta.remove(&saved::key_of(name)).as_ref());

            // An instance that has started has used up the state of its move.
            let awaits_start = matches!(child.status, ChildStatus::Waiting | ChildStatus::Starting { .. });
            children.push(KeptChild {
                name: name.clone(),
                spec: Arc::clone(&child.spec),
                value: claim.value.clone(),
                has_run: child.restarts > 0 || !awaits_start,
                handover_state: if awaits_start { child.handover_state.clone() } else { Bytes::new() },
                saved: saved.map(|saved| saved.state).unwrap_or_default(),
            });
        }

        let meta =
            meta.into_iter().filter_map(|(key, meta)| Some((key.clone(), portable(&key, meta.value)?)));
        Self { children, meta: meta.collect() }
    }

    /// Like [`Self::of`], for a whole directory.
    pub fn of_directory(directory: &Directory) -> Self {
        let claims = directory.iter().map(|(name, claim)| (name.clone(), claim.clone()));
        let meta = directory.all_meta().map(|(key, meta)| (key.clone(), meta.clone()));
        Self::of(&claims.collect(), meta.collect())
    }

    /// Number of children.
    pub const fn child_count(&self) -> usize {
        self.children.len()
    }

    /// Returns the next of these children and keys that the contents don't have. A child with another specification counts too.
    pub fn surplus<'a>(
        &self,
        directory: PartitionId,
        lineage: Lineage,
        children: impl Iterator<Item = (&'a Name, &'a Arc<Specification>)>,
        keys: impl Iterator<Item = &'a Name>,
    ) -> Surplus {
        let specs: BTreeMap<_, _> = self.children.iter().map(|child| (&child.name, &child.spec)).collect();
        let kept: BTreeSet<Name> =
            self.meta.iter().map(|(key, _)| key.clone()).chain(self.keys_of_saves()).collect();

        let children =
            children.filter(|(name, spec)| specs.get(name) != Some(spec)).map(|(name, _)| name.clone());
        let keys = keys.filter(|key| MetaKey::carriers_of(key.as_bytes()).copy && !kept.contains(*key));
        Surplus {
            key: tree::key_in(directory, MARK_PREFIX.to_owned()),
            lineage,
            children: children.take(PART_ITEMS_MAX).collect(),
            meta: keys.take(PART_ITEMS_MAX).cloned().collect(),
        }
    }

    /// Returns these contents without what `present` no longer has. What is new in `present`, or has grown, stays as it was.
    pub(super) fn pruned_by(&self, present: &Self) -> Self {
        let present_children: BTreeMap<_, _> = present.children.iter().map(|it| (&it.name, it)).collect();
        let present_meta: BTreeMap<_, _> = present.meta.iter().map(|(key, value)| (key, value)).collect();
        let present_saves: BTreeSet<Name> = present.keys_of_saves().collect();

        let mut meta = BTreeMap::new();
        for (key, stored) in &self.meta {
            match present_meta.get(key) {
                // A deletion in a tree or a set of shards begins by changing its record.
                Some(&value) if value.len() <= stored.len() || is_structure(key) => {
                    meta.insert(key.clone(), value.clone())
                }
                // A child that runs again has taken its saved state out of the metadata.
                None if !present_saves.contains(key) => None,
                _ => meta.insert(key.clone(), stored.clone()),
            };
        }

        let mut children = Vec::new();
        for stored in &self.children {
            let key = saved::key_of(&stored.name);
            match present_children.get(&stored.name) {
                Some(&child) if child.len() <= stored.len() || child.spec != stored.spec => {
                    children.push(child.clone());
                }
                Some(_) => children.push(stored.clone()),
                // A child that has exited may leave its saved state behind.
                None if !stored.saved.is_empty() && present_meta.contains_key(&key) => {
                    meta.insert(key, Saved::brought(stored.name.clone(), stored.saved.clone()).encode());
                }
                None => {}
            }
        }
        Self { children, meta: meta.into_iter().collect() }
    }

    fn keys_of_saves(&self) -> impl Iterator<Item = Name> {
        self.children.iter().filter(|child| !child.saved.is_empty()).map(|child| saved::key_of(&child.name))
    }

    /// Splits the contents into at least one part. All nodes get the same parts.
    pub fn parts(&self, directory: PartitionId, lineage: Lineage, from: &NodeBoot) -> Vec<Part> {
        let key = tree::key_in(directory, MARK_PREFIX.to_owned());
        let mut meta = self.meta.iter().peekable();
        let mut children = self.children.iter().peekable();
        let mut parts = Vec::new();
        loop {
            let mut contents = Self::default();
            let mut len = 0;
            for _ in 0..PART_ITEMS_MAX {
                if len >= PART_LEN_MAX {
                    break;
                }
                if let Some((key, value)) = meta.next() {
                    len += key.as_bytes().len() + value.len();
                    contents.meta.push((key.clone(), value.clone()));
                } else if let Some(child) = children.next() {
                    len += child.len();
                    contents.children.push(child.clone());
                }
            }

            let is_last = meta.peek().is_none() && children.peek().is_none();
            let index = parts.len();
            parts.push(Part { key: key.clone(), lineage, from: from.clone(), index, is_last, contents });
            if is_last {
                return parts;
            }
        }
    }
}

impl KeptChild {
    fn len(&self) -> usize {
        let name_len = self.name.as_bytes().len();
        name_len + self.spec.args.len() + self.value.len() + self.handover_state.len() + self.saved.len()
    }
}

/// Returns whether a key has the record of a tree or of a set of shards.
fn is_structure(key: &Name) -> bool {
    [MetaKey::Tree, MetaKey::Shards].iter().any(|it| key.as_bytes().starts_with(it.name().as_bytes()))
}

/// Returns a value of the metadata as another cluster can use it. `None` if the other cluster has its own value.
fn portable(key: &Name, value: Bytes) -> Option<Bytes> {
    if !MetaKey::carriers_of(key.as_bytes()).copy {
        return None;
    }
    if let Some(saved) = Saved::decode(key, &value) {
        return Some(Saved::brought(saved.name, saved.state).encode());
    }
    match tree::Record::decode(key, &value) {
        // The instance that was to fail has been lost with its node.
        Some(record) if matches!(record.phase, Phase::Failing(_)) => {
            Some(tree::Record { phase: Phase::Active, ..record }.encode())
        }
        _ => Some(value),
    }
}

impl Part {
    /// Returns whether a directory that awaits the copy has all parts before this one, and not this one.
    pub fn is_next(&self, directory: &Directory) -> bool {
        // An earlier generation may have begun with another copy.
        let mark: Option<(Lineage, usize)> = records::decode(directory.meta(&self.key));
        let next = mark.filter(|(lineage, _)| *lineage == self.lineage).map_or(0, |(_, next)| next);
        // A copy that has since vanished has fewer parts, and must not block the directory forever.
        self.index == next || (self.is_last && self.index < next)
    }

    /// Returns the changes of the next part. It replaces the records that the directory has. A child that is there already stays.
    pub fn changes(&self, directory: &Directory) -> Vec<Change> {
        let mut changes = Vec::new();
        // Each added child, assignment and value takes the directory's next number.
        let mut last = directory.last_number().0;
        for (key, value) in &self.contents.meta {
            changes.push(Change::MetaPut { key: key.clone(), value: value.clone() });
            last += 1;
        }
        for child in &self.contents.children {
            let name = &child.name;
            if !child.saved.is_empty() {
                let value = Saved::brought(name.clone(), child.saved.clone()).encode();
                changes.push(Change::MetaPut { key: saved::key_of(name), value });
                last += 1;
            }
            if directory.get(name).is_some() {
                continue;
            }

            let spec = Arc::clone(&child.spec);
            changes.push(Change::ChildAdded { name: name.clone(), spec, value: child.value.clone() });
            last += 1;
            // The next start then counts as a restart, so neither a failure nor a missing kind abandons the child.
            if child.has_run {
                let node = self.from.clone();
                changes.push(Change::Assigned { name: name.clone(), claim_number: FencingToken(last), node });
                last += 1;
                changes.push(Change::Unassigned {
                    name: name.clone(),
                    claim_number: FencingToken(last),
                    reason: Reason::Moved,
                    handover_state: Some(child.handover_state.clone()),
                });
            }
        }

        // Even a single part writes the mark, so that the directory is no longer empty.
        changes.push(records::put(self.key.clone(), &(self.lineage, self.index + 1)));
        if self.is_last {
            changes.push(Change::MetaRemoved { key: self.key.clone(), number: FencingToken(last + 1) });
        }
        changes
    }
}
