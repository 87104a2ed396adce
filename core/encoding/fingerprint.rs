//! A hash of a value that is the same in every process. The order of a list counts, but not that of a map or a `HashSet`.

use std::any::type_name;

use serde::ser::{self, Serialize, Serializer};

use super::Error;
use super::tree::{hash_text, mix};
use crate::wire::stable_hash;

/// Returns the hash of a value.
///
/// # Errors
/// The value's own `Serialize` returned an error.
pub fn fingerprint<T: Serialize + ?Sized>(value: &T) -> Result<u64, Error> {
    value.serialize(Hasher::default())
}

#[derive(Default)]
struct Hasher {
    hash: u64,
    /// Hash of the key whose value comes next.
    key: u64,
}

impl Hasher {
    fn of_variant(name: &str) -> Self {
        Self { hash: hash_text(name), key: 0 }
    }

    fn add_in_order(&mut self, value: u64) {
        self.hash = mix(self.hash, value);
    }

    fn add_in_any_order(&mut self, key: u64, value: u64) {
        self.hash = self.hash.wrapping_add(mix(key, value));
    }
}

macro_rules! plain_values {
    ($($method:ident $value:ty,)*) => {
        $(fn $method(self, value: $value) -> Result<u64, Error> {
            Ok(stable_hash(&super::encode(&value)?))
        })*
    };
}

impl Serializer for Hasher {
    type Ok = u64;
    type Error = Error;
    type SerializeSeq = Self;
    type SerializeTuple = Self;
    type SerializeTupleStruct = Self;
    type SerializeTupleVariant = Self;
    type SerializeMap = Self;
    type SerializeStruct = Self;
    type SerializeStructVariant = Self;

    plain_values! {
        serialize_i8 i8, serialize_i16 i16, serialize_i32 i32, serialize_i64 i64, serialize_i128 i128,
        serialize_u8 u8, serialize_u16 u16, serialize_u32 u32, serialize_u64 u64, serialize_u128 u128,
        serialize_f32 f32, serialize_f64 f64, serialize_bool bool, serialize_char char, serialize_str &str,
        serialize_bytes &[u8],
    }

    /// serde writes a set like a list, so only the name of the type shows that the order is random.
    ///
    /// Only a `HashSet` counts as unordered here. `is_unordered` in `partitions/content/serializer.rs` also accepts every
    /// other set, heaps, and the iterators of hash maps. The two rules can't be merged, because the results of both are
    /// stored. Fingerprints are part of a child's stored arguments, and of the ids of effects and sent messages. With the
    /// wider rule a `BTreeSet` would get a different fingerprint, so a retried effect would get a new id after an upgrade.
    fn collect_seq<I>(mut self, elements: I) -> Result<u64, Error>
    where
        I: IntoIterator,
        I::Item: Serialize,
    {
        let is_set = type_name::<I>().split('<').next().is_some_and(|path| path.ends_with("HashSet"));
        for element in elements {
            if is_set {
                self.add_in_any_order(0, fingerprint(&element)?);
            } else {
                self.add_in_order(fingerprint(&element)?);
            }
        }
        Ok(self.hash)
    }

    fn serialize_none(self) -> Result<u64, Error> {
        Ok(1)
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<u64, Error> {
        Ok(mix(1, fingerprint(value)?))
    }

    fn serialize_unit(self) -> Result<u64, Error> {
        Ok(2)
    }

    fn serialize_unit_struct(self, _: &'static str) -> Result<u64, Error> {
        self.serialize_unit()
    }

    fn serialize_unit_variant(self, _: &'static str, _: u32, name: &'static str) -> Result<u64, Error> {
        Ok(hash_text(name))
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(
        self,
        _: &'static str,
        value: &T,
    ) -> Result<u64, Error> {
        fingerprint(value)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: &'static str,
        _: u32,
        name: &'static str,
        value: &T,
    ) -> Result<u64, Error> {
        Ok(mix(hash_text(name), fingerprint(value)?))
    }

    fn serialize_seq(self, _: Option<usize>) -> Result<Self, Error> {
        Ok(self)
    }

    fn serialize_tuple(self, _: usize) -> Result<Self, Error> {
        Ok(self)
    }

    fn serialize_tuple_struct(self, _: &'static str, _: usize) -> Result<Self, Error> {
        Ok(self)
    }

    fn serialize_tuple_variant(
        self,
        _: &'static str,
        _: u32,
        name: &'static str,
        _: usize,
    ) -> Result<Self, Error> {
        Ok(Self::of_variant(name))
    }

    fn serialize_map(self, _: Option<usize>) -> Result<Self, Error> {
        Ok(self)
    }

    fn serialize_struct(self, _: &'static str, _: usize) -> Result<Self, Error> {
        Ok(self)
    }

    fn serialize_struct_variant(
        self,
        _: &'static str,
        _: u32,
        name: &'static str,
        _: usize,
    ) -> Result<Self, Error> {
        Ok(Self::of_variant(name))
    }
}

macro_rules! lists {
    ($($form:ident $method:ident,)*) => {
        $(impl ser::$form for Hasher {
            type Ok = u64;
            type Error = Error;

            fn $method<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
                fingerprint(value).map(|value| self.add_in_order(value))
            }

            fn end(self) -> Result<u64, Error> {
                Ok(self.hash)
            }
        })*
    };
}

lists! {
    SerializeSeq serialize_element, SerializeTuple serialize_element,
    SerializeTupleStruct serialize_field, SerializeTupleVariant serialize_field,
}

macro_rules! structs {
    ($($form:ident)*) => {
        $(impl ser::$form for Hasher {
            type Ok = u64;
            type Error = Error;

            fn serialize_field<T: Serialize + ?Sized>(&mut self, name: &'static str, value: &T) -> Result<(), Error> {
                fingerprint(value).map(|value| self.add_in_any_order(hash_text(name), value))
            }

            fn end(self) -> Result<u64, Error> {
                Ok(self.hash)
            }
        })*
    };
}

structs! { SerializeStruct SerializeStructVariant }

impl ser::SerializeMap for Hasher {
    type Ok = u64;
    type Error = Error;

    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Result<(), Error> {
        fingerprint(key).map(|key| self.key = key)
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        fingerprint(value).map(|value| self.add_in_any_order(self.key, value))
    }

    fn end(self) -> Result<u64, Error> {
        Ok(self.hash)
    }
}
