//! Sets of shards: numbered children that share one [record](super::records), and one directory with it.
//!
//! ```text
//!  wanted ≠ count ─▶ all instances end, and none starts ─▶ count = wanted ─▶ shards are removed and added ─▶ all start
//! ```
//!
//! An instance reads the count from the record when it starts. The count changes only while no shard has a node, so instances
//! with different counts never run together.

mod mapping;
mod orders;
mod stored;

use std::sync::Arc;

use serde::{Deserialize, Serialize};

pub use self::mapping::{Layout, Mapping, Target, index_of_hash};
pub use self::orders::{SetCommand, Step, next_steps, validate_order, validate_request};
pub(super) use self::orders::{purge_from, retire, set_count};
pub use crate::migrations::is_guard;
use crate::names::children::ending::Register;
use crate::names::children::records::{self, Records};
use crate::names::children::specification::is_same_child;
use crate::names::children::{permanently_failed, saved, schedules, tree};
use crate::names::{ChildStatus, Claim, Directory, Name, Specification, directory_of_bytes};
use crate::reserved::MetaKey;

/// Prefix of the records' keys.
pub const KEY_PREFIX: &str = MetaKey::Shards.name();
/// Maximum number of shards in one set.
pub const COUNT_MAX: u32 = 1024;
/// Stands between the name of a set and an index.
pub const INFIX: &str = "/shard-";

/// One set of shards.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    /// Name of the set.
    pub name: Name,
    /// Specification of each shard.
    pub spec: Arc<Specification>,
    /// The count on which the builders have agreed last.
    pub declared: u32,
    /// The count of the last deploy or command.
    pub wanted: u32,
    /// The count of all instances that run.
    pub count: u32,
    /// No longer set, but part of the stored record. While it is true, no shard runs. The next command clears it.
    pub awaits_upgrade: bool,
    /// The count before the present pause.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub paused_from: Option<u32>,
    /// The rule for keys. It never changes.
    #[serde(skip)]
    pub mapping: Mapping,
}

/// How far the shards of a set match its record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SetProgress {
    /// Each shard has the count and the specification of the record.
    Complete,
    /// Instances are stopping.
    Ending,
    /// The directory has steps to take.
    Due,
}

impl Record {
    /// Reads an entry of the metadata, if it is such a record.
    pub fn decode(key: &Name, value: &[u8]) -> Option<Self> {
        if !is_key(key) {
            return None;
        }
        let record = Self::decode_value(value)?;
        (record.wanted.max(record.count) <= COUNT_MAX && key_of(&record.name) == *key).then_some(record)
    }

    /// Reads the record of a set.
    pub fn read(records: &dyn Records, set: &Name) -> Option<Self> {
        let meta = records.meta_of(KEY_PREFIX, set)?;
        Self::decode(&key_of(set), &meta.value)
    }

    /// Returns how far the shards match this record. `names` are their names, by index.
    pub fn progress(&self, records: &dyn Records, names: &[Name]) -> SetProgress {
        let mut progress = if self.is_resizing() { SetProgress::Due } else { SetProgress::Complete };
        for (index, name) in (0..self.count).zip(names) {
            match records.claim(name).as_ref().and_then(Claim::child) {
                Some(child) if !self.bars(index, &child.spec) => {}
                Some(child) if matches!(child.status, ChildStatus::Stopping { .. }) => {
                    return SetProgress::Ending;
                }
                None if records.meta(&permanently_failed::key_of(name)).is_some() => {}
                _ => progress = SetProgress::Due,
            }
        }
        progress
    }

    /// Returns whether the instances are to get another count.
    pub const fn is_resizing(&self) -> bool {
        self.count != self.next_count()
    }

    /// Returns the layout that the set has after any present resize.
    pub const fn wanted_layout(&self) -> Layout {
        Layout { count: self.wanted, mapping: self.mapping }
    }

    /// Returns whether all instances have this layout, and are to keep it.
    #[inline]
    pub fn runs_with(&self, layout: Layout) -> bool {
        self.count > 0 && self.count == self.wanted && self.wanted_layout() == layout
    }

    /// Returns whether a shard with this specification has to stop, and may not start.
    pub fn bars(&self, index: u32, spec: &Specification) -> bool {
        self.is_resizing() || index >= self.count || !is_same_child(spec, &self.spec)
    }

    /// Returns the count with which a paused set resumes. `None`: it is not paused.
    pub fn resumes_with(&self) -> Option<u32> {
        (self.wanted == 0).then(|| self.paused_from.unwrap_or(self.declared))
    }

    const fn want(&mut self, count: u32) {
        if count > 0 {
            self.paused_from = None;
        } else if self.wanted > 0 {
            self.paused_from = Some(self.wanted);
        }
        self.wanted = count;
    }

    const fn next_count(&self) -> u32 {
        if self.awaits_upgrade { 0 } else { self.wanted }
    }
}

/// Returns the key of a set's record.
pub fn key_of(set: &Name) -> Name {
    records::key_of(KEY_PREFIX, set)
}

/// Returns whether a key of the metadata is reserved for these records.
pub fn is_key(key: &Name) -> bool {
    key.as_bytes().starts_with(KEY_PREFIX.as_bytes())
}

/// Returns the name of a shard, such as `orders/shard-3~17`. The last number makes it belong to the directory of its set.
pub fn name_of(set: &Name, index: u32) -> Name {
    tree::key_in(directory_of_bytes(set.as_bytes()), format!("{set}{INFIX}{index}~"))
}

/// Returns the set and the index, if this is the name of a shard.
pub fn parse(name: &Name) -> Option<(&str, u32)> {
    let (stem, _) = std::str::from_utf8(name.as_bytes()).ok()?.rsplit_once('~')?;
    let (set, index) = stem.rsplit_once(INFIX)?;
    let index = index.parse().ok()?;
    let is_set = crate::ids::Kind::new(set).is_ok();
    (is_set && name_of(&Name::new(set).ok()?, index) == *name).then_some((set, index))
}

/// As [`parse`], with the set as a name.
pub fn set_of(name: &Name) -> Option<(Name, u32)> {
    let (set, index) = parse(name)?;
    Some((Name::new(set).ok()?, index))
}

/// Returns how the keys of the saved states, schedules and notes of a set's shards begin.
pub fn state_prefixes(set: &Name) -> [String; 3] {
    [saved::KEY_PREFIX, schedules::KEY_PREFIX, Register::Suspended.prefix()]
        .map(|prefix| format!("{prefix}{set}{INFIX}"))
}

/// Returns the index of the shard whose record is under such a key.
pub fn index_in_key(key: &Name) -> Option<u32> {
    let (_, rest) = std::str::from_utf8(key.as_bytes()).ok()?.split_once('/')?;
    let (name, _) = rest.rsplit_once('/')?;
    parse(&Name::new(name).ok()?).map(|(_, index)| index)
}

/// Returns the shards that a directory has of a set, each with its index.
pub(crate) fn shards_in(directory: &Directory, set: &Name) -> Vec<(u32, Name, Claim)> {
    let prefix = format!("{set}{INFIX}");
    let children = directory.with_prefix(prefix.as_bytes()).filter(|(_, claim)| claim.child().is_some());
    children.filter_map(|(name, claim)| Some((parse(name)?.1, name.clone(), claim.clone()))).collect()
}
