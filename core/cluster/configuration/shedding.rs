//! The operator's switch for load shedding. Reserved keys of the cluster's configuration store it, so it needs no restart.

use std::collections::BTreeSet;

use super::{Configuration, Invalid, Json, Key};
use crate::reserved::ConfigKey;

/// The key for the whole cluster. That of a kind continues with a slash and the kind.
const KEY: &str = ConfigKey::Shedding.name();

/// Where load shedding is off.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Shedding {
    /// True if load shedding is off for all kinds.
    pub is_off: bool,
    /// The kinds for which load shedding is off in any case.
    pub off_for: BTreeSet<String>,
}

impl Shedding {
    /// Reads the switch.
    pub fn of(configuration: &Configuration) -> Self {
        let mut shedding = Self::default();
        for (key, _) in configuration.under(KEY).filter(|(_, entry)| entry.value.as_str() == "false") {
            match key.as_str().split_once('/') {
                Some((_, kind)) => _ = shedding.off_for.insert(kind.to_owned()),
                None => shedding.is_off = true,
            }
        }
        shedding
    }

    /// Returns the write that turns load shedding on or off, for one kind or for the cluster.
    ///
    /// # Errors
    /// No key can contain this kind.
    pub fn entry(kind: Option<&str>, is_on: bool) -> Result<(Key, Json), Invalid> {
        let key = kind.map_or_else(|| KEY.to_owned(), |kind| format!("{KEY}/{kind}"));
        Ok((Key::new(&key)?, Json::new(&is_on.to_string())?))
    }

    /// Returns whether a call to this kind may be shed because it would be late.
    pub fn is_on_for(&self, kind: &str) -> bool {
        !self.is_off && !self.off_for.contains(kind)
    }
}
