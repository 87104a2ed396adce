//! A map that is sorted by its keys.

use std::borrow::Borrow;
use std::fmt;
use std::marker::PhantomData;
use std::ops::{Bound, RangeBounds};

use serde::de::{self, DeserializeOwned, MapAccess, Visitor};
use serde::ser::{self, SerializeMap};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use tumen_core::table::Row;

use super::KEY_LEN_MAX;
use super::binding::{self, Binding};
use super::items::{Encoded, Items, decode_item, encode_item};
use super::key::{AsKey, Key};
use crate::error::{Error, Result};

const SHAPE: &str = "map";

/// An ordered map inside an entity. See the [module](super) for an example.
///
/// # Errors
/// A method fails, and changes nothing, if an item can't be encoded or decoded, or if it exceeds a [limit](super#constants).
pub struct Map<K, V> {
    items: Items,
    item: PhantomData<fn() -> (K, V)>,
}

impl<K, V> Map<K, V> {
    /// Creates an empty map.
    pub fn new() -> Self {
        Self { items: Items::default(), item: PhantomData }
    }

    /// Returns the number of keys.
    pub const fn len(&self) -> usize {
        self.items.len as usize
    }

    /// Returns whether there is no key.
    pub const fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Removes all keys, in constant time.
    pub fn clear(&mut self) {
        *self = Self::new();
    }
}

impl<K: Key, V: Serialize + DeserializeOwned> Map<K, V> {
    /// Returns the value of a key.
    pub async fn get<Q: AsKey + ?Sized>(&self, key: &Q) -> Result<Option<V>>
    where
        K: Borrow<Q>,
    {
        self.items.get(&bytes_of(key)).await?.as_ref().map(decode_item).transpose()
    }

    /// Returns whether a key has a value.
    pub async fn contains_key<Q: AsKey + ?Sized>(&self, key: &Q) -> Result<bool>
    where
        K: Borrow<Q>,
    {
        Ok(self.items.get(&bytes_of(key)).await?.is_some())
    }

    /// Sets the value of a key. Returns whether the key is new.
    pub async fn insert<Q: AsKey + ?Sized>(&mut self, key: &Q, value: &V) -> Result<bool>
    where
        K: Borrow<Q>,
    {
        let key = bytes_of(key);
        let (row, is_new) = Self::row_for(&key, value, self.items.get(&key).await?.as_ref())?;
        self.items.write(row)?;
        self.items.len += u64::from(is_new);
        Ok(is_new)
    }

    /// Removes a key, even if its value can't be read. Returns whether it had one.
    pub async fn remove<Q: AsKey + ?Sized>(&mut self, key: &Q) -> Result<bool>
    where
        K: Borrow<Q>,
    {
        let Some(former) = self.items.get(&bytes_of(key)).await? else { return Ok(false) };
        self.items.write(Row::deletion(former.key()))?;
        self.items.len -= 1;
        if self.is_empty() {
            self.clear();
        }
        Ok(true)
    }

    /// Returns the first `limit` entries in a range of keys, in ascending order.
    pub async fn range(&self, range: impl RangeBounds<K>, limit: usize) -> Result<Vec<(K, V)>> {
        self.read(bounds_of(&range), false, limit).await
    }

    /// Returns the last `limit` entries in a range of keys, in descending order.
    pub async fn range_rev(&self, range: impl RangeBounds<K>, limit: usize) -> Result<Vec<(K, V)>> {
        self.read(bounds_of(&range), true, limit).await
    }

    async fn read(
        &self,
        [start, end]: [Bound<Vec<u8>>; 2],
        is_descending: bool,
        limit: usize,
    ) -> Result<Vec<(K, V)>> {
        let bounds = (start.as_ref().map(Vec::as_slice), end.as_ref().map(Vec::as_slice));
        self.items.read(bounds, is_descending, limit).await?.iter().map(decode_entry).collect()
    }

    /// Returns the row that sets a key, and whether the key is new.
    fn row_for(key: &[u8], value: &V, former: Option<&Row>) -> Result<(Row, bool)> {
        if key.len() > KEY_LEN_MAX {
            return Err(Error::rejected(format!(
                "the key of a map has at most {KEY_LEN_MAX} bytes, not {}",
                key.len()
            )));
        }
        Ok((encode_item(key, value, former)?, former.is_none()))
    }
}

fn bounds_of<K: Key>(range: &impl RangeBounds<K>) -> [Bound<Vec<u8>>; 2] {
    [range.start_bound().map(bytes_of), range.end_bound().map(bytes_of)]
}

fn bytes_of<Q: AsKey + ?Sized>(key: &Q) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(32);
    key.write_key(&mut bytes);
    bytes
}

fn decode_entry<K: Key, V: Serialize + DeserializeOwned>(row: &Row) -> Result<(K, V)> {
    let mut bytes = row.key();
    let key = K::read_key(&mut bytes).filter(|_| bytes.is_empty()).ok_or_else(|| {
        Error::rejected(format!(
            "a key of the map is no {}; deploy the version that wrote it",
            std::any::type_name::<K>()
        ))
    })?;
    Ok((key, decode_item(row)?))
}

impl<K, V> Default for Map<K, V> {
    fn default() -> Self {
        Self::new()
    }
}

impl<K, V> fmt::Debug for Map<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.items.describe("Map", f)
    }
}

impl<K: Key + Serialize, V: Serialize + DeserializeOwned> Serialize for Map<K, V> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        match self.items.encode(SHAPE).map_err(ser::Error::custom)? {
            Encoded::Handle(handle) => to.serialize_str(&handle),
            Encoded::Items(rows) => {
                let mut entries = to.serialize_map(Some(rows.len()))?;
                for row in &rows {
                    let (key, value) = decode_entry::<K, V>(row).map_err(ser::Error::custom)?;
                    entries.serialize_entry(&key, &value)?;
                }
                entries.end()
            }
        }
    }
}

impl<'de, K: Key + DeserializeOwned, V: Serialize + DeserializeOwned> Deserialize<'de> for Map<K, V> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        match binding::current(|binding| matches!(binding, Binding::None)) {
            true => from.deserialize_map(MapVisitor(Self::new())),
            false => from.deserialize_any(MapVisitor(Self::new())),
        }
    }
}

struct MapVisitor<K, V>(Map<K, V>);

impl<'de, K: Key + DeserializeOwned, V: Serialize + DeserializeOwned> Visitor<'de> for MapVisitor<K, V> {
    type Value = Map<K, V>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a map")
    }

    fn visit_str<E: de::Error>(self, handle: &str) -> Result<Self::Value, E> {
        Ok(Map { items: Items::from_handle(SHAPE, handle).map_err(E::custom)?, item: PhantomData })
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut entries: A) -> Result<Self::Value, A::Error> {
        while let Some((key, value)) = entries.next_entry::<K, V>()? {
            let key = bytes_of(&key);
            let (row, is_new) = Map::<K, V>::row_for(&key, &value, self.0.items.get_unstored(&key).as_ref())
                .map_err(de::Error::custom)?;
            self.0.items.write_unchecked(row);
            self.0.items.len += u64::from(is_new);
        }
        Ok(self.0)
    }
}
