//! The configuration with which a cluster starts that continues another one. It is split into pieces, each small enough for
//! one commit.

use serde::{Deserialize, Serialize};

use super::{Configuration, ConfigurationEntry, KEYS_MAX, Key, SIZE_MAX, cost};
use crate::cluster::configuration::reserved_keys::is_reserved;
use crate::ids::ConfigVersion;

/// One piece of such a configuration.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Inherited {
    /// Version of the configuration once all pieces are added. The next change gets the number after it.
    pub version: ConfigVersion,
    /// Some of the values, each with the number of its change.
    pub entries: Vec<(Key, ConfigurationEntry)>,
}

impl Configuration {
    /// Splits the configuration into pieces with which another cluster can start. A piece costs at most `cost_max`, or holds
    /// a single value. Without any change there are no pieces. The changes themselves are not included, so a lagging node
    /// receives the whole configuration.
    pub fn pieces(&self, cost_max: u64) -> Vec<Inherited> {
        let version = self.version;
        if version == ConfigVersion::ZERO {
            return Vec::new();
        }
        let mut pieces = vec![Inherited { version, entries: Vec::new() }];
        let mut capacity = cost_max;
        for (key, entry) in &self.entries {
            let costs = cost(key, &entry.value);
            let last = pieces.len() - 1;
            if costs > capacity && !pieces[last].entries.is_empty() {
                pieces.push(Inherited { version, entries: Vec::new() });
                capacity = cost_max;
            }
            capacity = capacity.saturating_sub(costs);
            if let Some(piece) = pieces.last_mut() {
                piece.entries.push((key.clone(), entry.clone()));
            }
        }
        pieces
    }

    /// Adds a piece of the configuration that the cluster starts with. A duplicate piece changes nothing. Returns
    /// whether the piece fits. If not, nothing was added.
    pub fn inherit(&mut self, piece: &Inherited) -> bool {
        let mut next = self.clone();
        for (key, entry) in &piece.entries {
            next.size += cost(key, &entry.value);
            if let Some(previous) = next.entries.insert(key.clone(), entry.clone()) {
                next.size = next.size.saturating_sub(cost(key, &previous.value));
            }
        }
        next.version = next.version.max(piece.version);
        let fits = next.entries.len() <= KEYS_MAX && next.size <= SIZE_MAX;
        if fits {
            *self = next;
        }
        fits
    }

    /// Returns the users' keys whose values differ between `self` and `other`: first the keys of `self`, then those that
    /// only `other` has.
    pub fn differing<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = &'a Key> {
        let mine = self.entries.iter();
        let mine =
            mine.filter(|(key, entry)| other.get(key.as_str()).map(|it| &it.value) != Some(&entry.value));
        let theirs = other.entries.keys().filter(|key| self.get(key.as_str()).is_none());
        mine.map(|(key, _)| key).chain(theirs).filter(|key| !is_reserved(key.as_str()))
    }
}

#[cfg(test)]
mod tests {
    use super::super::{ENTRY_COST, ExpectedVersion, Json, Refused, Write};
    use super::*;

    fn write(all: &mut Configuration, id: u64, key: &str, value: Option<&str>) -> Result<(), Refused> {
        let key = Key::new(key).unwrap();
        let value = value.map(|value| Json::new(value).unwrap());
        let write = Write { id, known: all.version(), key, expected: ExpectedVersion::Anything, value };
        all.write(&write).map(drop)
    }

    fn filled() -> Configuration {
        let mut all = Configuration::default();
        for id in 1..=9 {
            write(&mut all, id, &format!("k{}", id % 7), Some(&id.to_string())).unwrap();
        }
        write(&mut all, 10, "k5", None).unwrap();
        all
    }

    #[test]
    fn a_cluster_that_inherits_a_configuration_continues_its_version() {
        let all = filled();
        let pieces = all.pieces(2 * (ENTRY_COST + 3));
        assert_eq!(pieces.iter().map(|piece| piece.entries.len()).collect::<Vec<_>>(), [2, 2, 2]);
        let mut next = Configuration::default();
        for piece in pieces.iter().chain(&pieces[..2]) {
            assert!(next.inherit(piece));
        }
        assert_eq!((next.version(), next.size(), next.len()), (ConfigVersion(10), all.size(), 6));
        assert!(next.under("").eq(all.under("")));
        assert_eq!(next.differing(&all).count(), 0);
        write(&mut next, 11, "k1", Some("x")).unwrap();
        write(&mut next, 12, "k5", Some("x")).unwrap();
        write(&mut next, 13, "k6", None).unwrap();
        assert_eq!(next.version(), ConfigVersion(13));
        let differing = |one: &Configuration, other: &Configuration| {
            let mut keys: Vec<String> = one.differing(other).map(Key::to_string).collect();
            keys.sort();
            keys
        };
        assert_eq!(differing(&next, &all), ["k1", "k5", "k6"]);
        assert_eq!(differing(&all, &next), ["k1", "k5", "k6"]);
    }

    #[test]
    fn an_empty_configuration_has_no_pieces_and_a_cleared_one_keeps_its_version() {
        assert_eq!(Configuration::default().pieces(1), []);
        let mut all = Configuration::default();
        write(&mut all, 1, "k", Some("1")).unwrap();
        write(&mut all, 2, "k", None).unwrap();
        let mut next = Configuration::default();
        assert!(all.pieces(1).iter().all(|piece| next.inherit(piece)));
        assert_eq!((next.version(), next.len()), (ConfigVersion(2), 0));
    }

    #[test]
    fn a_configuration_beyond_the_limits_changes_nothing() {
        let entry = |n| {
            let value = Json::new("1").unwrap();
            (Key::new(&format!("k{n}")).unwrap(), ConfigurationEntry { version: ConfigVersion(n), value })
        };
        let entries = (0..=KEYS_MAX as u64).map(entry).collect();
        let mut all = filled();
        let before = all.clone();
        assert!(!all.inherit(&Inherited { version: ConfigVersion(5_000), entries }));
        assert_eq!(all, before);
    }
}
