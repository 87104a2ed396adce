//! A map that is sorted by its keys.

use std::borrow::Borrow;
use std::fmt;
use std::marker::PhantomData;
use std::ops::{Bound, RangeBounds};

use serde::de::{self, DeserializeOwned, MapAccess, Visitor};
use serde::ser::{self, SerializeMap};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use tumen_core::encoding::rewrite;
use tumen_core::table::Row;

use super::KEY_LEN_MAX;
use super::binding::{self, Binding};
use super::handle::Shape;
use super::items::{Encoded, Items, encode_item};
use super::key::{AsKey, Key, have_same_parts, read_whole};
use crate::error::{Error, Result};

const SHAPE: Shape = Shape::Map;

/// An ordered map inside an entity. See the [module](super) for an example.
///
/// # Errors
/// A method fails, and changes nothing, if an item can't be encoded or decoded, or if the item exceeds a
/// [limit](super#constants). It also fails if another version of your application has stored keys of a
/// different type.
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

    /// Returns whether the map is empty.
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
        self.find(&bytes_of(key)).await?.map(|row| self.items.decode(SHAPE, &row)).transpose()
    }

    /// Returns whether a key has a value.
    pub async fn contains_key<Q: AsKey + ?Sized>(&self, key: &Q) -> Result<bool>
    where
        K: Borrow<Q>,
    {
        Ok(self.find(&bytes_of(key)).await?.is_some())
    }

    /// Sets the value of a key. Returns whether the key is new.
    pub async fn insert<Q: AsKey + ?Sized>(&mut self, key: &Q, value: &V) -> Result<bool>
    where
        K: Borrow<Q>,
    {
        let key = bytes_of(key);
        let previous = self.find(&key).await?;
        let is_new = previous.is_none();
        let row = Self::row_for(&key, value)?;
        match previous {
            Some(previous) => self.items.replace::<V>(SHAPE, previous, row)?,
            None => self.items.write(row)?,
        }
        self.items.len += u64::from(is_new);
        Ok(is_new)
    }

    /// Removes a key, even if its value can't be decoded. Returns whether the key existed.
    pub async fn remove<Q: AsKey + ?Sized>(&mut self, key: &Q) -> Result<bool>
    where
        K: Borrow<Q>,
    {
        let Some(previous) = self.find(&bytes_of(key)).await? else { return Ok(false) };
        self.items.write(Row::deletion(previous.key()))?;
        self.items.len -= 1;
        if self.is_empty() {
            // This gives up the map's id, so an empty map doesn't count towards `COLLECTIONS_MAX`.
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
        let rows = self.items.read(bounds, is_descending, limit).await?;
        if let (Bound::Included(key) | Bound::Excluded(key), _)
        | (_, Bound::Included(key) | Bound::Excluded(key)) = bounds
            && rows.is_empty()
        {
            self.check_key_type(key).await?;
        }
        rows.iter().map(|row| self.decode_entry(row)).collect()
    }

    async fn find(&self, key: &[u8]) -> Result<Option<Row>> {
        let found = self.items.get(key).await?;
        if found.is_none() {
            self.check_key_type(key).await?;
        }
        Ok(found)
    }

    /// A key may be absent only because the stored ones have another type. No type is stored, so they themselves show it.
    async fn check_key_type(&self, absent: &[u8]) -> Result<()> {
        let fits = |stored: &[u8]| read_whole::<K>(stored).is_some() || have_same_parts(stored, absent);
        if self.items.check_keys(fits).await? { Ok(()) } else { Err(other_key_type::<K>()) }
    }

    fn decode_entry(&self, row: &Row) -> Result<(K, V)> {
        Ok((read_whole(row.key()).ok_or_else(other_key_type::<K>)?, self.items.decode(SHAPE, row)?))
    }

    fn row_for(key: &[u8], value: &V) -> Result<Row> {
        if key.len() > KEY_LEN_MAX {
            return Err(Error::invalid(format!(
                "the key of a map has at most {KEY_LEN_MAX} bytes, not {}",
                key.len()
            )));
        }
        encode_item(key, value)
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

fn other_key_type<K>() -> Error {
    Error::runtime_rejection(format!(
        "a key of the map does not have the type {}; the map is unchanged; deploy the version that wrote it, and put keys of a new type \
         into a new field",
        std::any::type_name::<K>()
    ))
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
        match self.items.encode(SHAPE, rewrite::<V>).map_err(ser::Error::custom)? {
            Encoded::Handle(handle) => to.serialize_str(&handle),
            Encoded::Items(rows) => {
                let mut entries = to.serialize_map(Some(rows.len()))?;
                for row in &rows {
                    let (key, value) = self.decode_entry(row).map_err(ser::Error::custom)?;
                    entries.serialize_entry(&key, &value)?;
                }
                entries.end()
            }
        }
    }
}

impl<'de, K: Key + DeserializeOwned, V: Serialize + DeserializeOwned> Deserialize<'de> for Map<K, V> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        // Only a stored state can have a handle, and the positional encoding has no `deserialize_any`.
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
        Ok(Map { items: Items::from_handle::<E>(SHAPE, handle)?, item: PhantomData })
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut entries: A) -> Result<Self::Value, A::Error> {
        while let Some((key, value)) = entries.next_entry::<K, V>()? {
            let key = bytes_of(&key);
            let is_new = self.0.items.get_unstored(&key).is_none();
            let row = Map::<K, V>::row_for(&key, &value).map_err(de::Error::custom)?;
            self.0.items.write_unchecked(row);
            self.0.items.len += u64::from(is_new);
        }
        Ok(self.0)
    }
}
