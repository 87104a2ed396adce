//! Watches the changes under some keys. It reports each change once and in order, and reports gaps as such.

use super::{Configuration, ConfigurationEntry, Json, Key};
use crate::cluster::configuration::reserved_keys::is_reserved;
use crate::ids::ConfigVersion;
use crate::sorting::SharedSort;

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
    /// Only their values that still stand are reported.
    Missed {
        /// Number of these changes, of any keys.
        count: u64,
    },
}

/// Watches the keys with a common prefix. It stores only its position, so it delays no other component.
#[derive(Clone, Debug)]
pub struct Watcher {
    prefix: String,
    /// The last change that was reported or skipped. `None`: the present values are reported first.
    seen: Option<ConfigVersion>,
}

impl Watcher {
    /// Creates a watcher that first receives the present values, in the order of their changes.
    pub const fn new(prefix: String) -> Self {
        Self { prefix, seen: None }
    }

    /// Creates a watcher that knows all changes up to `seen`.
    pub const fn after(prefix: String, seen: ConfigVersion) -> Self {
        Self { prefix, seen: Some(seen) }
    }

    /// The last change that was reported or skipped.
    pub fn seen(&self) -> ConfigVersion {
        self.seen.unwrap_or_default()
    }

    /// Another configuration replaced this one. The watcher receives the present values again, as at the start.
    pub const fn restart(&mut self) {
        self.seen = None;
    }

    /// Returns all new events, in order.
    pub fn take_events(&mut self, configuration: &Configuration) -> Vec<WatchEvent> {
        let Some(seen) = self.seen else {
            self.seen = Some(configuration.version);
            return self.present_values(configuration, ConfigVersion::ZERO, configuration.version);
        };
        if seen >= configuration.version {
            return Vec::new();
        }

        let mut events = Vec::new();
        let kept_after = configuration.kept_after().max(seen);
        if kept_after > seen {
            events.push(WatchEvent::Missed { count: kept_after.0 - seen.0 });
            events.extend(self.present_values(configuration, seen, kept_after));
        }

        let changes = configuration.changes_since(kept_after).into_iter().flatten();
        let matching = changes.filter(|change| {
            change.key.as_str().starts_with(&self.prefix) && !is_reserved(change.key.as_str())
        });
        events.extend(matching.map(|change| WatchEvent::Changed {
            version: change.version,
            key: change.key.clone(),
            value: change.value.clone(),
        }));

        self.seen = Some(configuration.version);
        events
    }

    /// Returns the present values whose last change is after `from`, up to `to`.
    fn present_values(
        &self,
        configuration: &Configuration,
        from: ConfigVersion,
        to: ConfigVersion,
    ) -> Vec<WatchEvent> {
        let mut entries: Vec<(&Key, &ConfigurationEntry)> = configuration
            .of_users(&self.prefix)
            .filter(|(_, entry)| entry.version > from && entry.version <= to)
            .collect();
        entries.shared_sort_by_key(|(_, entry)| entry.version);
        let events = entries.into_iter().map(|(key, entry)| WatchEvent::Changed {
            version: entry.version,
            key: key.clone(),
            value: Some(entry.value.clone()),
        });
        events.collect()
    }
}
