//! The sets as one node knows them, and its orders to their directories.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tumen_actors::names::NameTable;
use tumen_actors::node::Runtime;
use tumen_core::SortedMap;
use tumen_core::names::children::declared::DeclaredWork;
use tumen_core::names::children::shards::{self, Mapping, Record, SetCommand, SetProgress};
use tumen_core::names::registry::request::Request;
use tumen_core::names::{ChildStatus, Claim, Meta, Name, directory_of};
use tumen_core::sorting::SharedSort;

use crate::error::{Error, Result};
use crate::node::membership::unavailability::{self, Explained};
use crate::shards::{ShardInfo, ShardSet, ShardStatus};

/// The part of a node that reads and changes sets.
pub(crate) struct Sets {
    pub(super) runtime: Runtime,
    pub(super) declared: Vec<DeclaredWork>,
    call_deadline: Duration,
    /// Each message needs a decoded record and a shard's name, which take some time to compute.
    known: Mutex<SortedMap<Name, Arc<KnownSet>>>,
}

/// One version of a set's record.
pub(crate) struct KnownSet {
    pub(crate) key: Name,
    pub(crate) meta: Meta,
    pub(crate) record: Record,
    /// Names of the present and the wanted shards, by index.
    pub(crate) names: Vec<Name>,
}

impl Sets {
    pub(crate) fn new(runtime: Runtime, declared: Vec<DeclaredWork>, call_deadline: Duration) -> Self {
        Self { runtime, declared, call_deadline, known: Mutex::default() }
    }

    pub(crate) fn table(&self) -> &NameTable {
        self.runtime.names().table()
    }

    pub(crate) fn declaration(&self, set: &Name) -> Option<&DeclaredWork> {
        self.declared.iter().find(|it| it.name == *set)
    }

    /// Returns the names of the sets that exist or that this node declares, in order.
    pub(crate) fn names(&self) -> Vec<Name> {
        let stored = self.table().select_meta(shards::KEY_PREFIX.as_bytes(), usize::MAX);
        let records = stored.iter().filter_map(|(key, meta)| Record::decode(key, &meta.value));
        let mut names: Vec<Name> = records.map(|record| record.name).collect();
        names.extend(self.declared.iter().map(|it| it.name.clone()));
        names.shared_sort_by(Ord::cmp);
        names.dedup();
        names
    }

    /// Returns the present record of a set.
    pub(crate) fn get(&self, set: &Name) -> Option<Arc<KnownSet>> {
        let known = self.known.lock().get(set).cloned();
        if let Some(known) = known
            && self.is_current(&known)
        {
            return Some(known);
        }

        let key = shards::key_of(set);
        let found = self.table().meta(&key).and_then(|meta| Some((Record::decode(&key, &meta.value)?, meta)));
        let Some((record, meta)) = found else {
            self.known.lock().remove(set);
            return None;
        };
        let names = (0..record.count.max(record.wanted)).map(|index| shards::name_of(set, index)).collect();
        let known = Arc::new(KnownSet { key, meta, record, names });
        let mut all = self.known.lock();
        // Nobody may ask for a removed set again.
        all.retain(|_, other| self.is_current(other));
        all.insert(set.clone(), Arc::clone(&known));
        Some(known)
    }

    fn is_current(&self, known: &KnownSet) -> bool {
        self.table().meta(&known.key).is_some_and(|meta| meta == known.meta)
    }

    pub(crate) fn count_of(&self, set: &str) -> Result<u32> {
        let set = Name::new(set)?;
        let stored = self.get(&set).map(|known| known.record.wanted);
        stored.or_else(|| Some(self.declaration(&set)?.count())).ok_or_else(|| self.not_found(&set))
    }

    /// Returns the mapping that a set has, or that this node would create it with.
    pub(crate) fn mapping_of(&self, set: &Name) -> Option<Mapping> {
        self.get(set).map(|known| known.record.mapping).or_else(|| Some(self.declaration(set)?.mapping()))
    }

    pub(crate) fn not_found(&self, set: &Name) -> Error {
        unavailability::check_name(&self.runtime, set).err().unwrap_or_else(|| {
            Error::NotFound(format!("there is no set of shards {set}; declare it with `Builder::shards`"))
        })
    }

    /// Returns why no shard of a set can run.
    pub(crate) fn obstacle(&self, set: &Name) -> Option<String> {
        let mapping = self.mapping_of(set).unwrap_or_default();

        let claim = self.table().claim(set)?;
        let is_own_guard =
            mapping != Mapping::Ranges && claim.child().is_some_and(|it| shards::is_guard(&it.spec));
        let is_taken = !is_own_guard && self.get(set).is_none();
        is_taken
            .then(|| format!("the name {set} is taken by a child or an actor; stop that, or rename the set"))
    }

    pub(crate) fn progress(&self, known: &KnownSet) -> SetProgress {
        known.record.progress(self.table(), &known.names)
    }

    pub(crate) fn describe(&self, set: &Name) -> Option<ShardSet> {
        let known = self.get(set);
        let (spec, count, declared) = match &known {
            Some(known) => (&known.record.spec, known.record.wanted, known.record.declared),
            None => self.declaration(set).map(|it| (&it.spec, it.count(), it.count()))?,
        };
        let name_of = |index: u32| match &known {
            Some(known) => known.names[index as usize].clone(),
            None => shards::name_of(set, index),
        };

        Some(ShardSet {
            name: set.to_string(),
            kind: spec.kind.to_string(),
            count,
            declared,
            mapping: self.mapping_of(set).unwrap_or_default(),
            resumes_with: known.as_ref().and_then(|known| known.record.resumes_with()),
            is_resizing: known.as_ref().is_some_and(|known| known.record.is_resizing()),
            waits_for: self.obstacle(set),
            shards: (0..count).map(|index| self.describe_shard(index, &name_of(index))).collect(),
            removed_with_state: self.indexes_with_state(set, count),
        })
    }

    fn describe_shard(&self, index: u32, name: &Name) -> ShardInfo {
        let claim = self.table().claim(name);
        let status = match claim.as_ref().and_then(Claim::child).map(|child| &child.status) {
            Some(ChildStatus::Starting { .. }) => ShardStatus::Starting,
            Some(ChildStatus::Stopping { .. }) => ShardStatus::Stopping,
            // Its node may have been removed a moment ago.
            Some(ChildStatus::Running { holder }) if self.table().is_member(&holder.node) => {
                ShardStatus::Running
            }
            _ => {
                return ShardInfo { index, name: name.to_string(), node: None, status: ShardStatus::Waiting };
            }
        };
        let node = claim.as_ref().and_then(Claim::node).map(|boot| boot.node.to_string());
        ShardInfo { index, name: name.to_string(), node, status }
    }

    /// Returns the indexes from `first` on that have saved state or schedules, also in their children, in order.
    pub(crate) fn indexes_with_state(&self, set: &Name, first: u32) -> Vec<u32> {
        let table = self.table();
        let mut indexes = Vec::new();
        for prefix in shards::state_prefixes(set) {
            let records = table.select_meta(prefix.as_bytes(), usize::MAX);
            indexes.extend(records.iter().filter_map(|(key, _)| shards::index_in_key(key)));
        }
        indexes.retain(|index| *index >= first);
        indexes.shared_sort_by(Ord::cmp);
        indexes.dedup();

        indexes.retain(|index| {
            let name = shards::name_of(set, *index);
            table.has_state(&name) || table.has_state_below(&name)
        });
        indexes
    }

    /// Waits until this node has all that the directory of a set has logged.
    pub(crate) async fn catch_up(&self, set: &Name, within: Duration) -> Result<()> {
        self.runtime.names().catch_up(directory_of(set), within).await.explained(&self.runtime)
    }

    pub(crate) async fn send(&self, set: &Name, order: SetCommand) -> Result<()> {
        let request = Request::Shards { set: set.clone(), order, from: self.runtime.id().clone() };
        self.runtime.names().send(request, self.call_deadline).await.explained(&self.runtime)
    }
}

/// Interval of the reviews while a set changes.
pub(crate) const FOLLOW_EVERY: Duration = Duration::from_millis(10);
