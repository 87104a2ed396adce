//! Watches the changes under some keys. It reports each change once and in order, and reports gaps as such.

use super::{Configuration, ConfigurationEntry, Json, Key};
use crate::cluster::configuration::reserved_keys::is_reserved;
use crate::ids::ConfigVersion;
use crate::sorting::SharedSort;
use std::collections::BTreeSet;

/// Event for a watcher.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WatchEvent {
    /// The value of a key was changed, or the key was removed.
    Changed {
        /// Number of the change.
        version: ConfigVersion,
        /// The key.
        key: Key,
        /// The new value. `None` if the key was removed.
        value: Option<Json>,
    },
    /// Some changes before the next event are no longer kept, because this watcher was too slow or its node had been away.
    /// All present values follow, and then the removal of each other key that the watcher has reported.
    Missed {
        /// Number of these changes, of any keys.
        count: u64,
    },
}

/// Watches the keys with a common prefix. It stores its position and the keys, so it delays no other component.
#[derive(Clone, Debug)]
pub struct Watcher {
    prefix: String,
    /// The last change that was reported or skipped. `None`: the present values are reported first.
    seen: Option<ConfigVersion>,
    /// The keys that have a value at that position. `None` before the first events.
    keys: Option<BTreeSet<Key>>,
}

impl Watcher {
    /// Creates a watcher that first receives the present values, in the order of their changes.
    pub const fn new(prefix: String) -> Self {
        Self { prefix, seen: None, keys: None }
    }

    /// Creates a watcher that knows all changes up to `seen`.
    pub const fn after(prefix: String, seen: ConfigVersion) -> Self {
        Self { prefix, seen: Some(seen), keys: None }
    }

    /// The last change that was reported or skipped.
    pub fn seen(&self) -> ConfigVersion {
        self.seen.unwrap_or_default()
    }

    /// Another configuration replaced this one. The watcher receives the present values again, and the removals.
    pub const fn restart(&mut self) {
        self.seen = None;
    }

    /// Returns all new events, in order.
    pub fn take_events(&mut self, configuration: &Configuration) -> Vec<WatchEvent> {
        let mut events = Vec::new();
        let from = match self.seen {
            None => configuration.version,
            Some(seen) => configuration.kept_after().max(seen),
        };
        if self.seen != Some(from) {
            events.extend(self.seen.map(|seen| WatchEvent::Missed { count: from.0 - seen.0 }));
            events.extend(self.present_values(configuration, from));
        }

        let mut changes = Vec::new();
        if from < configuration.version {
            changes.extend(configuration.changes_since(from).into_iter().flatten().filter(|change| {
                change.key.as_str().starts_with(&self.prefix) && !is_reserved(change.key.as_str())
            }));
        }

        if self.seen != Some(from) || self.keys.is_none() {
            let present: BTreeSet<Key> =
                configuration.of_users(&self.prefix).map(|(key, _)| key.clone()).collect();
            let changed: BTreeSet<&Key> = changes.iter().map(|change| &change.key).collect();
            let removed =
                self.keys.iter().flatten().filter(|key| !present.contains(*key) && !changed.contains(key));
            events.extend(removed.map(|key| WatchEvent::Changed {
                version: from,
                key: key.clone(),
                value: None,
            }));
            self.keys = Some(present);
        }

        let keys = self.keys.get_or_insert_default();
        for change in changes {
            let key = change.key.clone();
            if change.value.is_some() {
                keys.insert(key.clone());
            } else {
                keys.remove(&key);
            }
            events.push(WatchEvent::Changed { version: change.version, key, value: change.value.clone() });
        }

        self.seen = Some(configuration.version.max(from));
        events
    }

    /// Returns the present values whose last change is `to` or an earlier one.
    fn present_values(&self, configuration: &Configuration, to: ConfigVersion) -> Vec<WatchEvent> {
        let mut entries: Vec<(&Key, &ConfigurationEntry)> =
            configuration.of_users(&self.prefix).filter(|(_, entry)| entry.version <= to).collect();
        entries.shared_sort_by_key(|(_, entry)| entry.version);
        let events = entries.into_iter().map(|(key, entry)| WatchEvent::Changed {
            version: entry.version,
            key: key.clone(),
            value: Some(entry.value.clone()),
        });
        events.collect()
    }
}
