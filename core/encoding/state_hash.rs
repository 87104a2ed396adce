//! A fast hash by which the replicas of a worker compare their states. The order of a list counts, but not that of a map or a
//! set.
//!
//! Only nodes that run the same program compare these hashes, and none is stored. So unlike a
//! [`fingerprint`](super::fingerprint), the hash may change with each release.

use std::any::type_name;

use serde::ser::{self, Serializer};
use serde::{Deserialize, Serialize};
use twox_hash::XxHash3_64;

use super::Error;

/// The hash of a state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StateHash {
    /// The hash.
    pub value: u64,
    /// Approximate size of the state in bytes.
    pub len: u64,
}

impl StateHash {
    /// Hashes a value.
    ///
    /// # Errors
    /// The value's own `Serialize` returned an error.
    pub fn of<T: Serialize + ?Sized>(value: &T) -> Result<Self, Error> {
        let mut hash = Self::default();
        value.serialize(&mut hash)?;
        Ok(hash)
    }

    /// Hashes a state in a format that only the application can read.
    pub fn of_bytes(bytes: &[u8]) -> Self {
        Self { value: XxHash3_64::oneshot(bytes), len: bytes.len() as u64 }
    }

    /// Each step is a bijection of the hash, so no later word can erase an earlier difference.
    #[inline]
    const fn add(&mut self, word: u64, len: usize) {
        let mixed = (self.value ^ word).wrapping_add(1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        self.value = mixed ^ (mixed >> 29);
        self.len += len as u64;
    }

    #[inline]
    fn add_bytes(&mut self, bytes: &[u8]) {
        self.add(XxHash3_64::oneshot(bytes), bytes.len());
    }

    #[inline]
    fn begin(&mut self, variant: &str) -> Parts<'_> {
        if !variant.is_empty() {
            self.add_bytes(variant.as_bytes());
        }
        Parts { whole: self, count: 0, sum: 0, entry: Self::default() }
    }
}

/// The elements, fields or entries of a value.
pub struct Parts<'a> {
    whole: &'a mut StateHash,
    count: u64,
    /// Sum of the hashes of the entries, whose order doesn't count.
    sum: u64,
    entry: StateHash,
}

impl Parts<'_> {
    #[inline]
    fn add_in_order<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        self.count += 1;
        value.serialize(&mut *self.whole)
    }

    /// Completes an entry with its last value.
    #[inline]
    fn add_in_any_order<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        value.serialize(&mut self.entry)?;
        let entry = std::mem::take(&mut self.entry);
        // Without a strong hash here, sums of small numbers could collide.
        self.sum = self.sum.wrapping_add(XxHash3_64::oneshot(&entry.value.to_le_bytes()));
        self.whole.len += entry.len;
        Ok(())
    }

    #[inline]
    fn finish(self) -> Result<(), Error> {
        self.whole.add(self.sum ^ self.count, 1);
        Ok(())
    }
}

macro_rules! numbers {
    ($($method:ident $number:ty,)*) => {$(
        #[inline]
        #[allow(clippy::cast_lossless, trivial_numeric_casts, reason = "one cast serves all types")]
        fn $method(self, number: $number) -> Result<(), Error> {
            self.add(number as u64, size_of::<$number>());
            Ok(())
        }
    )*};
}

macro_rules! byte_arrays {
    ($($method:ident $number:ty,)*) => {$(
        fn $method(self, number: $number) -> Result<(), Error> {
            self.serialize_bytes(&number.to_le_bytes())
        }
    )*};
}

impl<'a> Serializer for &'a mut StateHash {
    type Ok = ();
    type Error = Error;
    type SerializeSeq = Parts<'a>;
    type SerializeTuple = Parts<'a>;
    type SerializeTupleStruct = Parts<'a>;
    type SerializeTupleVariant = Parts<'a>;
    type SerializeMap = Parts<'a>;
    type SerializeStruct = Parts<'a>;
    type SerializeStructVariant = Parts<'a>;

    numbers! {
        serialize_i8 i8, serialize_i16 i16, serialize_i32 i32, serialize_i64 i64, serialize_bool bool,
        serialize_u8 u8, serialize_u16 u16, serialize_u32 u32, serialize_u64 u64, serialize_char char,
    }

    byte_arrays! { serialize_i128 i128, serialize_u128 u128, serialize_f32 f32, serialize_f64 f64, }

    #[inline]
    fn serialize_str(self, text: &str) -> Result<(), Error> {
        self.serialize_bytes(text.as_bytes())
    }

    #[inline]
    fn serialize_bytes(self, bytes: &[u8]) -> Result<(), Error> {
        self.add_bytes(bytes);
        Ok(())
    }

    /// serde writes a set like a list, so only the name of the type shows that the order is random.
    fn collect_seq<I>(self, elements: I) -> Result<(), Error>
    where
        I: IntoIterator,
        I::Item: Serialize,
    {
        // Reading a name takes longer than hashing a short list, and one element has no order.
        let elements = elements.into_iter();
        let has_order = elements.size_hint().1.is_some_and(|len| len < 2) || !is_unordered(type_name::<I>());
        let mut parts = self.begin("");
        for element in elements {
            if has_order { parts.add_in_order(&element)? } else { parts.add_in_any_order(&element)? }
        }
        parts.finish()
    }

    fn serialize_none(self) -> Result<(), Error> {
        self.serialize_bool(false)
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<(), Error> {
        self.add(1, 0);
        value.serialize(self)
    }

    fn serialize_unit(self) -> Result<(), Error> {
        self.serialize_none()
    }

    fn serialize_unit_struct(self, _: &'static str) -> Result<(), Error> {
        self.serialize_none()
    }

    fn serialize_unit_variant(self, _: &'static str, _: u32, name: &'static str) -> Result<(), Error> {
        self.serialize_str(name)
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(
        self,
        _: &'static str,
        value: &T,
    ) -> Result<(), Error> {
        value.serialize(self)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: &'static str,
        _: u32,
        name: &'static str,
        value: &T,
    ) -> Result<(), Error> {
        self.add_bytes(name.as_bytes());
        value.serialize(self)
    }

    fn serialize_seq(self, _: Option<usize>) -> Result<Parts<'a>, Error> {
        Ok(self.begin(""))
    }

    fn serialize_tuple(self, _: usize) -> Result<Parts<'a>, Error> {
        Ok(self.begin(""))
    }

    fn serialize_tuple_struct(self, _: &'static str, _: usize) -> Result<Parts<'a>, Error> {
        Ok(self.begin(""))
    }

    fn serialize_tuple_variant(
        self,
        _: &'static str,
        _: u32,
        name: &'static str,
        _: usize,
    ) -> Result<Parts<'a>, Error> {
        Ok(self.begin(name))
    }

    fn serialize_map(self, _: Option<usize>) -> Result<Parts<'a>, Error> {
        Ok(self.begin(""))
    }

    fn serialize_struct(self, _: &'static str, _: usize) -> Result<Parts<'a>, Error> {
        Ok(self.begin(""))
    }

    fn serialize_struct_variant(
        self,
        _: &'static str,
        _: u32,
        name: &'static str,
        _: usize,
    ) -> Result<Parts<'a>, Error> {
        Ok(self.begin(name))
    }
}

/// Returns whether a collection of this type may yield the same elements in another order on another node.
fn is_unordered(type_name: &str) -> bool {
    let outermost = type_name.split('<').next().unwrap_or_default();
    ["Set", "Heap"].iter().any(|end| outermost.ends_with(end)) || outermost.contains("::hash")
}

macro_rules! lists {
    ($($form:ident $method:ident,)*) => {$(
        impl ser::$form for Parts<'_> {
            type Ok = ();
            type Error = Error;

            fn $method<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
                self.add_in_order(value)
            }

            fn end(self) -> Result<(), Error> {
                self.finish()
            }
        }
    )*};
}

lists! {
    SerializeSeq serialize_element, SerializeTuple serialize_element,
    SerializeTupleStruct serialize_field, SerializeTupleVariant serialize_field,
}

macro_rules! structs {
    ($($form:ident)*) => {$(
        impl ser::$form for Parts<'_> {
            type Ok = ();
            type Error = Error;

            fn serialize_field<T: Serialize + ?Sized>(&mut self, _: &'static str, value: &T) -> Result<(), Error> {
                self.add_in_order(value)
            }

            /// The name tells which of two optional fields has a value.
            fn skip_field(&mut self, name: &'static str) -> Result<(), Error> {
                self.add_in_order(name)
            }

            fn end(self) -> Result<(), Error> {
                self.finish()
            }
        }
    )*};
}

structs! { SerializeStruct SerializeStructVariant }

impl ser::SerializeMap for Parts<'_> {
    type Ok = ();
    type Error = Error;

    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Result<(), Error> {
        key.serialize(&mut self.entry)
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        self.add_in_any_order(value)
    }

    fn end(self) -> Result<(), Error> {
        self.finish()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BinaryHeap};

    use super::*;

    fn hash(value: impl Serialize) -> u64 {
        StateHash::of(&value).unwrap().value
    }

    struct Entries(&'static [(u8, u8)]);

    impl Serialize for Entries {
        fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
            to.collect_map(self.0.iter().copied())
        }
    }

    #[test]
    fn the_order_of_a_list_counts_but_not_that_of_a_map_or_a_heap() {
        assert_ne!(hash(vec![1, 2]), hash(vec![2, 1]));
        assert_eq!(hash(Entries(&[(1, 2), (3, 4)])), hash(Entries(&[(3, 4), (1, 2)])));
        assert_ne!(hash(Entries(&[(1, 2), (3, 4)])), hash(Entries(&[(1, 4), (3, 2)])));
        assert_eq!(hash(BinaryHeap::from([3, 1, 2])), hash(BinaryHeap::from([3, 2, 1])));
    }

    #[test]
    fn the_bounds_of_nested_values_count() {
        assert_ne!(hash(vec![vec![0], vec![]]), hash(vec![vec![], vec![0]]));
        assert_ne!(hash(vec![0; 2]), hash(vec![0; 3]));
        assert_ne!(hash((None::<u8>, Some(0))), hash((Some(0), None::<u8>)));
        assert_ne!(hash(("ab", "c")), hash(("a", "bc")));
    }

    #[test]
    fn the_length_is_about_that_of_the_data() {
        let state = BTreeMap::from([("key", "x".repeat(1000))]);
        assert_eq!(StateHash::of(&state).unwrap().len, 1004);
    }
}
