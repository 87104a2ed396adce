//! Converts a user's value into a [`Value`].

use std::any::type_name;

use serde::ser::{self, Serialize};

use super::{Map, Seq, SeqKind, Value};
use crate::encoding::Error;

pub(super) fn value_of<T: Serialize + ?Sized>(value: &T) -> Result<Value, Error> {
    value.serialize(Serializer { type_name: type_name::<T>() })
}

/// Returns whether a collection of this type has no order. serde writes a set like a list, so only its type shows that.
///
/// Every set counts as unordered, even a sorted one, so a retry still matches after a deploy has replaced a `HashSet` with
/// a `BTreeSet`. `encoding/fingerprint.rs` has a narrower rule, which accepts only a `HashSet`. Neither rule may change:
/// digests are stored with idempotency keys, and a retry with a different digest would be rejected as another request.
fn is_unordered(type_name: &str) -> bool {
    const ITERATORS: [&str; 4] =
        ["hash::set::Iter<", "hash::map::Iter<", "hash::map::Keys<", "hash::map::Values<"];
    let outermost = type_name.split('<').next().unwrap_or_default();
    ["Set", "HashMap", "BinaryHeap"].iter().any(|end| outermost.ends_with(end))
        || ITERATORS.iter().any(|iterator| type_name.contains(iterator))
}

struct Serializer {
    type_name: &'static str,
}

/// A sequence, struct or map whose parts are being added, with the variant that contains it.
struct Open<T> {
    variant: Option<&'static str>,
    parts: T,
}

impl<T> Open<T> {
    fn close(self, value: impl FnOnce(T) -> Value) -> Value {
        let value = value(self.parts);
        match self.variant {
            Some(name) => Value::Variant(name, Some(Box::new(value))),
            None => value,
        }
    }
}

const fn open_seq(variant: Option<&'static str>, kind: SeqKind, has_len: bool) -> Open<Seq> {
    Open { variant, parts: Seq { kind, has_len, small: Vec::new(), rest: Vec::new() } }
}

macro_rules! plain {
    ($($method:ident($type:ty) => $variant:ident,)*) => {$(
        fn $method(self, value: $type) -> Result<Value, Error> {
            Ok(Value::$variant(value.into()))
        }
    )*};
}

impl ser::Serializer for Serializer {
    type Ok = Value;
    type Error = Error;
    type SerializeSeq = Open<Seq>;
    type SerializeTuple = Open<Seq>;
    type SerializeTupleStruct = Open<Seq>;
    type SerializeTupleVariant = Open<Seq>;
    type SerializeMap = OpenMap;
    type SerializeStruct = Open<Vec<(&'static str, Value)>>;
    type SerializeStructVariant = Self::SerializeStruct;

    plain! {
        serialize_bool(bool) => Bool,
        serialize_u8(u8) => Unsigned,
        serialize_u16(u16) => Unsigned,
        serialize_u32(u32) => Unsigned,
        serialize_u64(u64) => Unsigned,
        serialize_u128(u128) => Unsigned,
        serialize_i8(i8) => Signed,
        serialize_i16(i16) => Signed,
        serialize_i32(i32) => Signed,
        serialize_i64(i64) => Signed,
        serialize_i128(i128) => Signed,
        serialize_f32(f32) => F32,
        serialize_f64(f64) => F64,
        serialize_str(&str) => Text,
        serialize_bytes(&[u8]) => Bytes,
    }

    fn serialize_char(self, value: char) -> Result<Value, Error> {
        Ok(Value::Text(value.to_string().into()))
    }

    fn serialize_none(self) -> Result<Value, Error> {
        Ok(Value::None)
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<Value, Error> {
        Ok(Value::Some(Box::new(value_of(value)?)))
    }

    fn serialize_unit(self) -> Result<Value, Error> {
        Ok(Value::Unit)
    }

    fn serialize_unit_struct(self, _: &'static str) -> Result<Value, Error> {
        Ok(Value::Unit)
    }

    fn serialize_unit_variant(self, _: &'static str, _: u32, name: &'static str) -> Result<Value, Error> {
        Ok(Value::Variant(name, None))
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(
        self,
        _: &'static str,
        value: &T,
    ) -> Result<Value, Error> {
        value_of(value)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: &'static str,
        _: u32,
        name: &'static str,
        value: &T,
    ) -> Result<Value, Error> {
        Ok(Value::Variant(name, Some(Box::new(value_of(value)?))))
    }

    fn serialize_seq(self, len: Option<usize>) -> Result<Open<Seq>, Error> {
        let kind = if is_unordered(self.type_name) { SeqKind::Set } else { SeqKind::List };
        Ok(open_seq(None, kind, len.is_some()))
    }

    /// Collections call this with their own type, also from inside a `Box`, an `Arc` or a transparent wrapper.
    fn collect_seq<I: IntoIterator<Item: Serialize>>(self, elements: I) -> Result<Value, Error> {
        let mut elements = elements.into_iter();
        let (least, most) = elements.size_hint();
        let mut seq =
            Self { type_name: type_name::<I>() }.serialize_seq(most.filter(|most| *most == least))?;
        elements.try_for_each(|element| ser::SerializeSeq::serialize_element(&mut seq, &element))?;
        ser::SerializeSeq::end(seq)
    }

    fn serialize_tuple(self, _: usize) -> Result<Open<Seq>, Error> {
        Ok(open_seq(None, SeqKind::List, true))
    }

    fn serialize_tuple_struct(self, _: &'static str, _: usize) -> Result<Open<Seq>, Error> {
        Ok(open_seq(None, SeqKind::Fields, true))
    }

    fn serialize_tuple_variant(
        self,
        _: &'static str,
        _: u32,
        name: &'static str,
        _: usize,
    ) -> Result<Open<Seq>, Error> {
        Ok(open_seq(Some(name), SeqKind::Fields, true))
    }

    fn serialize_map(self, len: Option<usize>) -> Result<OpenMap, Error> {
        Ok(OpenMap {
            map: Map { has_len: len.is_some(), fields: Vec::new(), entries: Vec::new() },
            key: None,
        })
    }

    fn serialize_struct(self, _: &'static str, len: usize) -> Result<Self::SerializeStruct, Error> {
        Ok(Open { variant: None, parts: Vec::with_capacity(len) })
    }

    fn serialize_struct_variant(
        self,
        _: &'static str,
        _: u32,
        name: &'static str,
        len: usize,
    ) -> Result<Self::SerializeStruct, Error> {
        Ok(Open { variant: Some(name), parts: Vec::with_capacity(len) })
    }
}

macro_rules! sequences {
    ($($trait:ident::$method:ident)*) => {$(
        impl ser::$trait for Open<Seq> {
            type Ok = Value;
            type Error = Error;

            fn $method<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
                self.parts.push(value_of(value)?);
                Ok(())
            }

            fn end(self) -> Result<Value, Error> {
                Ok(self.close(|seq| Value::Seq(Box::new(seq))))
            }
        }
    )*};
}
sequences! {
    SerializeSeq::serialize_element SerializeTuple::serialize_element
    SerializeTupleStruct::serialize_field SerializeTupleVariant::serialize_field
}

impl Seq {
    fn push(&mut self, value: Value) {
        match value {
            Value::Unsigned(small @ 0..=0xff) if self.kind == SeqKind::List && self.rest.is_empty() => {
                self.small.push(small as u8);
            }
            value => self.rest.push(value),
        }
    }
}

macro_rules! structs {
    ($($trait:ident)*) => {$(
        impl ser::$trait for Open<Vec<(&'static str, Value)>> {
            type Ok = Value;
            type Error = Error;

            fn serialize_field<T: Serialize + ?Sized>(&mut self, name: &'static str, value: &T) -> Result<(), Error> {
                self.parts.push((name, value_of(value)?));
                Ok(())
            }

            fn skip_field(&mut self, name: &'static str) -> Result<(), Error> {
                self.parts.push((name, Value::Skipped));
                Ok(())
            }

            fn end(self) -> Result<Value, Error> {
                Ok(self.close(Value::Struct))
            }
        }
    )*};
}
structs!(SerializeStruct SerializeStructVariant);

struct OpenMap {
    map: Map,
    key: Option<PendingKey>,
}

/// A key whose value comes next.
struct PendingKey {
    key: Value,
    /// True if it is the name of a field.
    is_field: bool,
}

impl ser::SerializeMap for OpenMap {
    type Ok = Value;
    type Error = Error;

    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Result<(), Error> {
        // serde passes the name of a field as a `str`. A collection passes its own type of key.
        let is_field = !self.map.has_len && type_name::<T>() == type_name::<str>();
        self.key = Some(PendingKey { key: value_of(key)?, is_field });
        Ok(())
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        let Some(PendingKey { key, is_field }) = self.key.take() else {
            return Err(ser::Error::custom("a map has a value without a key"));
        };
        let list = if is_field { &mut self.map.fields } else { &mut self.map.entries };
        list.push((key, value_of(value)?));
        Ok(())
    }

    fn end(self) -> Result<Value, Error> {
        Ok(Value::Map(Box::new(self.map)))
    }
}
