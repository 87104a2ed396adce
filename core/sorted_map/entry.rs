//! The place of one key in a map, which saves a second search.

use super::{Position, SortedMap};

/// The result of [`SortedMap::entry`].
pub enum Entry<'a, K, V> {
    /// The map has the key.
    Occupied(OccupiedEntry<'a, K, V>),
    /// The map doesn't have the key.
    Vacant(VacantEntry<'a, K, V>),
}

/// The place of a key that the map has.
pub struct OccupiedEntry<'a, K, V> {
    pub(super) map: &'a mut SortedMap<K, V>,
    pub(super) place: Position,
}

/// The place of a key that the map doesn't have.
pub struct VacantEntry<'a, K, V> {
    pub(super) map: &'a mut SortedMap<K, V>,
    pub(super) place: Position,
    pub(super) key: K,
}

impl<'a, K, V> Entry<'a, K, V> {
    /// Returns the value, after inserting this one if there is none.
    pub fn or_insert(self, value: V) -> &'a mut V {
        match self {
            Self::Occupied(entry) => entry.into_mut(),
            Self::Vacant(entry) => entry.insert(value),
        }
    }

    /// Returns the value, after creating one if there is none.
    pub fn or_insert_with(self, create: impl FnOnce() -> V) -> &'a mut V {
        match self {
            Self::Occupied(entry) => entry.into_mut(),
            Self::Vacant(entry) => entry.insert(create()),
        }
    }

    /// Returns the value, after inserting the default if there is none.
    pub fn or_default(self) -> &'a mut V
    where
        V: Default,
    {
        self.or_insert_with(V::default)
    }
}

impl<'a, K, V> OccupiedEntry<'a, K, V> {
    /// Returns the value, to change it.
    pub fn into_mut(self) -> &'a mut V {
        self.map.value_at(self.place)
    }
}

impl<'a, K, V> VacantEntry<'a, K, V> {
    /// Inserts the value, and returns it.
    pub fn insert(self, value: V) -> &'a mut V {
        self.map.insert_at(self.place, self.key, value)
    }
}
