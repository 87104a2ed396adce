//! The values of one partition by key. Reads and writes use a hash table, which touches less memory than a
//! tree. The sorted keys are kept only from the first scan on.

use std::borrow::Borrow;
use std::collections::BTreeSet;
use std::ops::Bound::{Excluded, Unbounded};
use std::sync::OnceLock;

use bytes::Bytes;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use smallvec::SmallVec;

/// Longest key, in bytes, that is stored without an allocation.
const KEY_LEN_USUAL: usize = 24;

/// It is serialised as a sorted map, so equal tables have equal bytes.
#[derive(Clone, Debug, Deserialize)]
#[serde(transparent)]
pub(super) struct Table<V> {
    values: foldhash::HashMap<Key, V>,
    #[serde(skip)]
    sorted: OnceLock<BTreeSet<Key>>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Key(SmallVec<[u8; KEY_LEN_USUAL]>);

impl<V> Table<V> {
    pub(super) fn len(&self) -> usize {
        self.values.len()
    }

    pub(super) fn get(&self, key: &[u8]) -> Option<&V> {
        self.values.get(key)
    }

    pub(super) fn set(&mut self, key: &[u8], value: V) {
        if let Some(stored) = self.values.get_mut(key) {
            *stored = value;
            return;
        }
        let key = Key(SmallVec::from_slice(key));
        if let Some(sorted) = self.sorted.get_mut() {
            sorted.insert(key.clone());
        }
        self.values.insert(key, value);
    }

    pub(super) fn remove(&mut self, key: &[u8]) {
        self.values.remove(key);
        if let Some(sorted) = self.sorted.get_mut() {
            sorted.remove(key);
        }
        if self.values.capacity() > 8 * self.values.len().max(16) {
            self.values.shrink_to(2 * self.values.len());
        }
    }

    /// The entries after this key, in order.
    pub(super) fn after<'a>(
        &'a self,
        key: Option<&[u8]>,
    ) -> impl Iterator<Item = (&'a [u8], &'a V)> + use<'a, V> {
        let sorted = self.sorted.get_or_init(|| self.values.keys().cloned().collect());
        sorted
            .range::<[u8], _>((key.map_or(Unbounded, Excluded), Unbounded))
            .map(|key| (&*key.0, &self.values[key]))
    }
}

impl<V> Default for Table<V> {
    fn default() -> Self {
        Self { values: foldhash::HashMap::default(), sorted: OnceLock::new() }
    }
}

impl<V: Serialize> Serialize for Table<V> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let mut entries: Vec<_> = self.values.iter().collect();
        entries.sort_unstable_by_key(|(key, _)| *key);
        to.collect_map(entries)
    }
}

impl Borrow<[u8]> for Key {
    fn borrow(&self) -> &[u8] {
        &self.0
    }
}

impl Serialize for Key {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_bytes(&self.0)
    }
}

impl<'de> Deserialize<'de> for Key {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        Bytes::deserialize(from).map(|bytes| Self(SmallVec::from_slice(&bytes)))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use tumen_core::encoding::Encoding::Positional;
    use tumen_core::wire::stable_hash;

    use super::*;
    use crate::worker::{decode, encode};

    #[test]
    fn a_table_behaves_and_is_stored_as_a_sorted_map() {
        let (mut table, mut map) = (Table::default(), BTreeMap::new());
        for step in 0_u64..5000 {
            let random = stable_hash(&step.to_le_bytes());
            let key = Bytes::from(vec![random as u8 % 4; (random >> 8) as usize % 40]);
            match (random >> 32) % 20 {
                0 => {
                    let stored = encode(&map, Positional).unwrap();
                    assert_eq!(encode(&table, Positional).unwrap(), stored);
                    table = decode(&stored, Positional).unwrap();
                }
                1..4 => {
                    let expected = map.range::<Bytes, _>((Excluded(&key), Unbounded));
                    assert!(
                        table.after(Some(&key)).eq(expected.map(|(key, value): (&Bytes, _)| (&**key, value)))
                    );
                }
                4..10 => {
                    table.remove(&key);
                    map.remove(&key);
                }
                _ => {
                    table.set(&key, step);
                    map.insert(key.clone(), step);
                }
            }
            assert_eq!((table.get(&key), table.len()), (map.get(&key), map.len()));
        }
    }
}
