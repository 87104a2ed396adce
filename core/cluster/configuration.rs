//! The cluster's own configuration: values under keys, the same on every node, changed in one order.
//!
//! ```text
//!            Write { key, expected, value }                          Change, numbered
//!  a node ─────────────────────────────────▶ the voters commit it ───────────────────▶ every node follows
//!                                             │ checked there            1 2 3 · 5?     a gap: the missing changes,
//!                                             └ Refused: nothing changed                or the whole configuration
//! ```
//!
//! All keys share one version, the number of the last change. So a version is a position in the one order of changes,
//! the same for every reader. A write is recognised by its id as long as the last changes are remembered, so a retried
//! write is carried out once.

mod inherited;
pub mod reserved_keys;
pub mod settings;
pub mod shedding;
mod watcher;

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

pub use self::inherited::Inherited;
pub use self::watcher::{WatchEvent, Watcher};
use crate::ids::ConfigVersion;
use crate::reserved::ConfigKey;

/// Maximum length of a key in bytes.
pub const KEY_LEN_MAX: usize = 255;
/// Maximum length of a value in bytes, as JSON.
pub const VALUE_LEN_MAX: usize = 64 << 10;
/// Maximum number of keys.
pub const KEYS_MAX: usize = 4096;
/// Maximum size of all keys and values in bytes, with [`ENTRY_COST`] for each.
pub const SIZE_MAX: u64 = 4 << 20;
/// Bytes that each key counts for, in addition to its own bytes and its value's.
pub const ENTRY_COST: u64 = 64;
/// Maximum number of changes that are kept for nodes that lag a little.
pub const CHANGES_MAX: usize = 1024;
/// Maximum size of these changes in bytes, counted like [`SIZE_MAX`].
pub const CHANGES_SIZE_MAX: u64 = 1 << 20;
/// Number of last writes that are recognised by their ids.
pub const WRITE_IDS_MAX: usize = 4096;

/// The reserved key of the *floor of numbers*. A cluster that restores another cluster's backup writes the time in
/// microseconds here, and that change gets this number as its version. Versions of values and reported epochs continue
/// above it too. So a number that a client or another system has kept from the other cluster is never mistaken for a
/// current one.
pub const FLOOR_KEY: &str = ConfigKey::NumberFloor.name();

/// Key of a value: 1 to [`KEY_LEN_MAX`] bytes of text without control characters. Cheap to clone.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Key(Arc<str>);

/// A value, as JSON of at most [`VALUE_LEN_MAX`] bytes. Cheap to clone. The creator of a value ensures that it is valid
/// JSON.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct Json(Arc<str>);

/// Why a key or a value is invalid. Nothing changed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Invalid {
    /// The key is empty or too long.
    #[error("a configuration key has 1 to {KEY_LEN_MAX} bytes, this one has {0}")]
    KeyLen(usize),
    /// The key contains a control character.
    #[error("a configuration key has no control characters, this one has {0:?}")]
    KeyCharacter(char),
    /// The key is reserved for tumen.
    #[error("key {0:?} is reserved, like all keys that begin with \"tumen:\": choose another key")]
    Reserved(String),
    /// The value is too long.
    #[error("a configuration value has at most {VALUE_LEN_MAX} bytes as JSON, this one has {0}")]
    ValueLen(usize),
    /// The value is not valid JSON.
    #[error("the value is not valid JSON: {0}")]
    ValueJson(String),
    /// The present value has another type than the one that it is read as.
    #[error("the value under this key does not have the requested type: {0}")]
    OtherType(String),
}

/// The condition that a key's current value must meet for a write to be applied.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum ExpectedVersion {
    /// No condition: the key may have any value, or none.
    #[default]
    Anything,
    /// The key must have no value.
    Nothing,
    /// The key must have a value.
    Something,
    /// The key must still have the value that was written with this version.
    Version(ConfigVersion),
}

/// A request to change the value of one key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Write {
    /// Id by which a retried write is recognised.
    pub id: u64,
    /// The version that its sender knew when it first sent the write. If more changes came since than are remembered, the
    /// write may have been carried out before. It is then rejected.
    pub known: ConfigVersion,
    /// The key.
    pub key: Key,
    /// Condition on the present value.
    pub expected: ExpectedVersion,
    /// The new value. `None` removes the key.
    pub value: Option<Json>,
}

/// Result of an accepted write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Written {
    /// Number of its change. If it changed nothing, because it removed a missing key, the version at that time.
    pub version: ConfigVersion,
    /// True if it changed anything, now or when it arrived first.
    pub changed: bool,
}

/// Why a write was not carried out. Nothing changed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Refused {
    /// The present value does not meet the condition.
    #[error(
        "the key has {}, which is not the expected one; nothing changed; read the key, then decide again",
        found.map_or_else(|| "no value".to_owned(), |version| format!("a value of version {version}"))
    )]
    Differs {
        /// Version of the present value. `None` if there is none.
        found: Option<ConfigVersion>,
    },
    /// The configuration has reached its maximum number of keys, or its maximum size.
    #[error(
        "the configuration is full ({KEYS_MAX} keys or {SIZE_MAX} bytes in total); nothing changed; delete unused \
         keys, then retry"
    )]
    Full,
    /// Its sender lags so far behind that the write may have been carried out before.
    #[error(
        "the write is based on a version that is too old to check; this request changed nothing; read version \
         {version}, then decide again"
    )]
    Outdated {
        /// The current version.
        version: ConfigVersion,
    },
}

/// A value, and the change that wrote it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConfigurationEntry {
    /// Number of the change.
    pub version: ConfigVersion,
    /// The value.
    pub value: Json,
}

/// One change. The changes of a cluster are numbered from 1. Only the [floor](FLOOR_KEY) leaves a gap.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Change {
    /// Its number.
    pub version: ConfigVersion,
    /// Id of its write.
    pub id: u64,
    /// The key.
    pub key: Key,
    /// The new value. `None` if the key was removed.
    pub value: Option<Json>,
}

/// The data that a lagging node needs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CatchUp {
    /// Nothing, because the node does not lag.
    Nothing,
    /// These changes, in order.
    Changes(Vec<Change>),
    /// The whole configuration, because some missing changes are no longer kept.
    Whole(Arc<Configuration>),
}

/// Result of [`Configuration::follow`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Followed {
    /// The change is the next one, and was applied.
    Taken,
    /// The change was known already.
    Known,
    /// Earlier changes are missing, so nothing was applied.
    Gap,
}

/// All values, and the last changes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Configuration {
    version: ConfigVersion,
    entries: BTreeMap<Key, ConfigurationEntry>,
    size: u64,
    /// The last changes, the oldest first.
    changes: VecDeque<Change>,
    changes_size: u64,
    /// Ids of the last changes, the oldest first. More ids than changes are kept.
    write_ids: VecDeque<u64>,
}

impl Configuration {
    /// The number of the last change; zero before the first.
    pub const fn version(&self) -> ConfigVersion {
        self.version
    }

    /// The entry of a key.
    pub fn get(&self, key: &str) -> Option<&ConfigurationEntry> {
        self.entries.get(key)
    }

    /// Returns the keys that begin with `prefix`, with their values, in byte order.
    pub fn under<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = (&'a Key, &'a ConfigurationEntry)> {
        let from = (Bound::Included(prefix), Bound::Unbounded);
        self.entries.range::<str, _>(from).take_while(move |(key, _)| key.as_str().starts_with(prefix))
    }

    /// Number of keys.
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    /// Returns whether there are no keys.
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Size of all keys and values in bytes, of at most [`SIZE_MAX`].
    pub const fn size(&self) -> u64 {
        self.size
    }

    /// Carries out a write if its condition holds. Every voter calls this with the same writes in the same order.
    ///
    /// # Errors
    /// See [`Refused`]; nothing changed.
    pub fn write(&mut self, write: &Write) -> Result<Written, Refused> {
        if let Some(version) = self.version_of(write.id) {
            return Ok(Written { version, changed: true });
        }
        if write.known < self.write_ids_kept_after() {
            return Err(Refused::Outdated { version: self.version });
        }

        let found = self.entries.get(&write.key).map(|entry| entry.version);
        let is_expected = match write.expected {
            ExpectedVersion::Anything => true,
            ExpectedVersion::Nothing => found.is_none(),
            ExpectedVersion::Something => found.is_some(),
            ExpectedVersion::Version(version) => found == Some(version),
        };
        if !is_expected {
            return Err(Refused::Differs { found });
        }

        if write.value.is_none() && found.is_none() {
            return Ok(Written { version: self.version, changed: false });
        }
        if !self.has_capacity_for(write) {
            return Err(Refused::Full);
        }

        let floor = write.value.as_ref().filter(|_| write.key.as_str() == FLOOR_KEY);
        let floor = floor.and_then(|value| value.as_str().parse().ok()).unwrap_or(0);
        let version = self.version.next().max(ConfigVersion(floor));
        let key = write.key.clone();
        let value = write.value.clone();
        self.record_change(Change { version, id: write.id, key, value });
        Ok(Written { version, changed: true })
    }

    /// Applies a committed change, if it is the next one.
    pub fn follow(&mut self, change: &Change) -> Followed {
        if change.version <= self.version {
            return Followed::Known;
        }
        if change.version != self.version.next() {
            return Followed::Gap;
        }
        self.record_change(change.clone());
        Followed::Taken
    }

    /// Number of the change that a write made, if it is one of the last.
    pub fn version_of(&self, id: u64) -> Option<ConfigVersion> {
        let back = self.write_ids.iter().rev().position(|known| *known == id)?;
        Some(ConfigVersion(self.version.0.saturating_sub(back as u64)))
    }

    /// Returns the changes after `known`, in order. `None` if some of them are no longer kept.
    pub fn changes_since(&self, known: ConfigVersion) -> Option<impl Iterator<Item = &Change>> {
        let newer = self.version.0.saturating_sub(known.0);
        let skipped = (self.changes.len() as u64).checked_sub(newer)?;
        Some(self.changes.iter().skip(usize::try_from(skipped).ok()?))
    }

    /// Returns the data that a node with version `known` needs.
    pub fn catch_up(this: &Arc<Self>, known: ConfigVersion) -> CatchUp {
        if known >= this.version {
            return CatchUp::Nothing;
        }
        let changes = this.changes_since(known).map(|changes| changes.cloned().collect());
        changes.map_or_else(|| CatchUp::Whole(Arc::clone(this)), CatchUp::Changes)
    }

    /// Version before the oldest change that is kept.
    fn kept_after(&self) -> ConfigVersion {
        ConfigVersion(self.version.0.saturating_sub(self.changes.len() as u64))
    }

    /// Version after which the ids of all changes are remembered.
    fn write_ids_kept_after(&self) -> ConfigVersion {
        ConfigVersion(self.version.0.saturating_sub(self.write_ids.len() as u64))
    }

    fn has_capacity_for(&self, write: &Write) -> bool {
        let Some(value) = &write.value else { return true };
        let previous = self.entries.get(&write.key);
        let added = cost(&write.key, value);
        let freed = previous.map_or(0, |previous| cost(&write.key, &previous.value));
        let keys = self.entries.len() + usize::from(previous.is_none());
        keys <= KEYS_MAX && self.size.saturating_sub(freed) + added <= SIZE_MAX
    }

    fn record_change(&mut self, change: Change) {
        if change.version != self.version.next() {
            // The kept changes have consecutive numbers. A node that lags receives the whole configuration.
            self.changes.clear();
            self.changes_size = 0;
            self.write_ids.clear();
        }

        self.version = change.version;
        let previous = match &change.value {
            Some(value) => {
                self.size += cost(&change.key, value);
                let entry = ConfigurationEntry { version: change.version, value: value.clone() };
                self.entries.insert(change.key.clone(), entry)
            }
            None => self.entries.remove(&change.key),
        };
        let freed = previous.map_or(0, |previous| cost(&change.key, &previous.value));
        self.size = self.size.saturating_sub(freed);
        if self.write_ids.len() >= WRITE_IDS_MAX {
            self.write_ids.pop_front();
        }
        self.write_ids.push_back(change.id);
        self.changes_size += cost_of(&change);
        self.changes.push_back(change);
        while self.changes.len() > CHANGES_MAX || self.changes_size > CHANGES_SIZE_MAX {
            let Some(oldest) = self.changes.pop_front() else { break };
            self.changes_size = self.changes_size.saturating_sub(cost_of(&oldest));
        }
    }
}

fn cost(key: &Key, value: &Json) -> u64 {
    key.0.len() as u64 + value.0.len() as u64 + ENTRY_COST
}

fn cost_of(change: &Change) -> u64 {
    let value = change.value.as_ref().map_or(0, |value| value.0.len());
    change.key.0.len() as u64 + value as u64 + ENTRY_COST
}

impl Key {
    /// Checks and creates a key.
    ///
    /// # Errors
    /// It is empty, too long, or has control characters.
    pub fn new(key: &str) -> Result<Self, Invalid> {
        if !(1..=KEY_LEN_MAX).contains(&key.len()) {
            return Err(Invalid::KeyLen(key.len()));
        }
        if let Some(strange) = key.chars().find(|c| c.is_control()) {
            return Err(Invalid::KeyCharacter(strange));
        }
        Ok(Self(key.into()))
    }

    /// The key as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl Json {
    /// Creates a value from text that is known to be JSON.
    ///
    /// # Errors
    /// It is too long.
    pub fn new(json: &str) -> Result<Self, Invalid> {
        if json.len() > VALUE_LEN_MAX {
            return Err(Invalid::ValueLen(json.len()));
        }
        Ok(Self(json.into()))
    }

    /// The JSON as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

crate::text::impl_text_traits!(Key, "key of the configuration");
crate::text::impl_text_traits!(Json, "value of the configuration");

#[cfg(test)]
mod tests;
