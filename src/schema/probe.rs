//! Finds out which JSON a type expects at one place. A deserializer leads the type's `Deserialize` along a path, and
//! then fails with an error that contains what the type has requested at the end of that path.
//!
//! No value is completed, so recursion and validation have no effect. Fields and variants are chosen by name.

use std::any::type_name;
use std::fmt::Display;
use std::panic::catch_unwind;

use serde::de::value::StrDeserializer;
use serde::de::{
    self, DeserializeOwned, DeserializeSeed, Deserializer, EnumAccess, MapAccess, SeqAccess, VariantAccess,
    Visitor,
};

use super::sample;

/// One step from a value to a value within it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// The content of an option or a newtype.
    Inner,
    Element(usize),
    MapKey,
    MapValue,
    Field(&'static str),
    /// Supplies a struct with only the fields that the remaining steps give.
    OnlyGiven,
    /// A field whose value is a sample with this text.
    Given {
        name: &'static str,
        text: &'static str,
    },
    Variant(&'static str),
}

/// The form of JSON that a type requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Shape {
    Any,
    Null,
    Boolean,
    Integer,
    Unsigned,
    Number,
    Text,
    Bytes,
    Optional,
    Newtype,
    Sequence,
    Tuple(usize),
    Map,
    /// The names of fields and variants include their aliases.
    Struct(&'static [&'static str]),
    Enum(&'static [&'static str]),
    UnitVariant,
}

/// The request at the end of a path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Request {
    pub(super) shape: Shape,
    /// Rust type of the visitor. Unlike serde's names, it differs between modules and between generic arguments.
    visitor: &'static str,
}

impl Request {
    /// True if it comes from a collection whose items are stored outside of the state.
    pub(super) fn is_collection(&self) -> bool {
        self.visitor.starts_with("tumen::collections::")
    }
}

/// The end of a probe.
#[derive(Debug, thiserror::Error)]
#[error("the type was only probed")]
pub(super) enum ProbeOutcome {
    Reached(Request),
    DuplicateField(&'static str),
    MissingField(&'static str),
    /// The type did not follow the path.
    Unknown,
}

impl de::Error for ProbeOutcome {
    fn custom<T: Display>(_: T) -> Self {
        Self::Unknown
    }

    fn missing_field(field: &'static str) -> Self {
        Self::MissingField(field)
    }

    fn duplicate_field(field: &'static str) -> Self {
        Self::DuplicateField(field)
    }
}

/// Follows a path through a type.
pub(super) fn follow<T: DeserializeOwned>(path: &[Step]) -> ProbeOutcome {
    // A `Deserialize` that unwraps its errors panics here.
    catch_unwind(|| T::deserialize(Probe(path)).err()).ok().flatten().unwrap_or(ProbeOutcome::Unknown)
}

/// The rest of the path.
#[derive(Clone, Copy)]
struct Probe<'a>(&'a [Step]);

/// Each shape has its own function, so that a visitor is compiled only for the one that it requests.
impl Probe<'_> {
    /// Returns the next step and the path after it. At the end of the path, it returns the request.
    fn next(self, shape: Shape, visitor: &'static str) -> Result<(Step, Self), ProbeOutcome> {
        match self.0.split_first() {
            Some((step, rest)) => Ok((*step, Probe(rest))),
            None => Err(ProbeOutcome::Reached(Request { shape, visitor })),
        }
    }

    fn plain<'de, V: Visitor<'de>>(self, shape: Shape, _: V) -> Result<V::Value, ProbeOutcome> {
        self.next(shape, type_name::<V>())?;
        Err(ProbeOutcome::Unknown)
    }

    fn option<'de, V: Visitor<'de>>(self, shape: Shape, visitor: V) -> Result<V::Value, ProbeOutcome> {
        let (Step::Inner, rest) = self.next(shape, type_name::<V>())? else {
            return Err(ProbeOutcome::Unknown);
        };
        visitor.visit_some(rest)
    }

    fn newtype<'de, V: Visitor<'de>>(self, shape: Shape, visitor: V) -> Result<V::Value, ProbeOutcome> {
        let (Step::Inner, rest) = self.next(shape, type_name::<V>())? else {
            return Err(ProbeOutcome::Unknown);
        };
        visitor.visit_newtype_struct(rest)
    }

    fn elements<'de, V: Visitor<'de>>(self, shape: Shape, visitor: V) -> Result<V::Value, ProbeOutcome> {
        let (Step::Element(before), rest) = self.next(shape, type_name::<V>())? else {
            return Err(ProbeOutcome::Unknown);
        };
        visitor.visit_seq(Elements { before: Some(before), rest })
    }

    fn entries<'de, V: Visitor<'de>>(self, shape: Shape, visitor: V) -> Result<V::Value, ProbeOutcome> {
        let (step @ (Step::MapKey | Step::MapValue), rest) = self.next(shape, type_name::<V>())? else {
            return Err(ProbeOutcome::Unknown);
        };
        visitor.visit_map(MapEntry { step, rest: Some(rest) })
    }

    fn fields<'de, V: Visitor<'de>>(self, shape: Shape, visitor: V) -> Result<V::Value, ProbeOutcome> {
        match self.next(shape, type_name::<V>())? {
            (Step::Field(_), _) => visitor.visit_map(Fields(self.0)),
            // The value is dropped, so that no outer struct reports its own missing fields.
            (Step::OnlyGiven, rest) => visitor.visit_map(Fields(rest.0)).and(Err(ProbeOutcome::Unknown)),
            _ => Err(ProbeOutcome::Unknown),
        }
    }

    fn variant<'de, V: Visitor<'de>>(self, shape: Shape, visitor: V) -> Result<V::Value, ProbeOutcome> {
        let (Step::Variant(name), rest) = self.next(shape, type_name::<V>())? else {
            return Err(ProbeOutcome::Unknown);
        };
        visitor.visit_enum(Variant { name, rest })
    }
}

macro_rules! requests {
    ($($($method:ident)+ ($($argument:ident: $type:ty),*) => $enter:ident($shape:expr);)*) => {$(
        requests!(@each $($method)+; ($($argument: $type),*) $enter $shape);
    )*};
    (@each $($method:ident)+; $arguments:tt $enter:ident $shape:expr) => {$(
        requests!(@one $method $arguments $enter $shape);
    )+};
    (@one $method:ident ($($argument:ident: $type:ty),*) $enter:ident $shape:expr) => {
        fn $method<V: Visitor<'de>>(self, $($argument: $type,)* visitor: V) -> Result<V::Value, ProbeOutcome> {
            self.$enter($shape, visitor)
        }
    };
}

impl<'de> Deserializer<'de> for Probe<'_> {
    type Error = ProbeOutcome;

    requests! {
        deserialize_any deserialize_ignored_any () => plain(Shape::Any);
        deserialize_unit () => plain(Shape::Null);
        deserialize_unit_struct (_name: &'static str) => plain(Shape::Null);
        deserialize_bool () => plain(Shape::Boolean);
        deserialize_i8 deserialize_i16 deserialize_i32 deserialize_i64 deserialize_i128 () => plain(Shape::Integer);
        deserialize_u8 deserialize_u16 deserialize_u32 deserialize_u64 deserialize_u128 () => plain(Shape::Unsigned);
        deserialize_f32 deserialize_f64 () => plain(Shape::Number);
        deserialize_char deserialize_str deserialize_string deserialize_identifier () => plain(Shape::Text);
        deserialize_bytes deserialize_byte_buf () => plain(Shape::Bytes);
        deserialize_option () => option(Shape::Optional);
        deserialize_newtype_struct (_name: &'static str) => newtype(Shape::Newtype);
        deserialize_seq () => elements(Shape::Sequence);
        deserialize_tuple (len: usize) => elements(Shape::Tuple(len));
        deserialize_tuple_struct (_name: &'static str, len: usize) => elements(Shape::Tuple(len));
        deserialize_map () => entries(Shape::Map);
        deserialize_struct (_name: &'static str, fields: &'static [&'static str]) => fields(Shape::Struct(fields));
        deserialize_enum (_name: &'static str, variants: &'static [&'static str]) => variant(Shape::Enum(variants));
    }
}

/// Samples, and then the element that the path leads to.
struct Elements<'a> {
    before: Option<usize>,
    rest: Probe<'a>,
}

impl<'de> SeqAccess<'de> for Elements<'_> {
    type Error = ProbeOutcome;

    fn next_element_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, ProbeOutcome> {
        let Some(before) = self.before else { return Ok(None) };
        self.before = before.checked_sub(1);
        if before == 0 { seed.deserialize(self.rest) } else { sample::of(seed, sample::TEXTS[0]) }.map(Some)
    }
}

/// The key or the value of a map's entry. A visitor that reads the key first, as for `flatten`, may choose the value's type by it.
struct MapEntry<'a> {
    step: Step,
    rest: Option<Probe<'a>>,
}

impl<'de> MapAccess<'de> for MapEntry<'_> {
    type Error = ProbeOutcome;

    fn next_key_seed<K: DeserializeSeed<'de>>(&mut self, _: K) -> Result<Option<K::Value>, ProbeOutcome> {
        Err(ProbeOutcome::Unknown)
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, _: S) -> Result<S::Value, ProbeOutcome> {
        Err(ProbeOutcome::Unknown)
    }

    fn next_entry_seed<K: DeserializeSeed<'de>, S: DeserializeSeed<'de>>(
        &mut self,
        key: K,
        value: S,
    ) -> Result<Option<(K::Value, S::Value)>, ProbeOutcome> {
        let Some(rest) = self.rest.take() else { return Ok(None) };
        let outcome = if self.step == Step::MapKey {
            key.deserialize(rest).err()
        } else {
            value.deserialize(rest).err()
        };
        Err(outcome.unwrap_or(ProbeOutcome::Unknown))
    }
}

/// The fields at the beginning of a path: given ones, or one whose value continues the path.
struct Fields<'a>(&'a [Step]);

impl<'de> MapAccess<'de> for Fields<'_> {
    type Error = ProbeOutcome;

    fn next_key_seed<K: DeserializeSeed<'de>>(&mut self, seed: K) -> Result<Option<K::Value>, ProbeOutcome> {
        let [Step::Field(name) | Step::Given { name, .. }, ..] = self.0 else { return Ok(None) };
        seed.deserialize(StrDeserializer::new(name)).map(Some)
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, ProbeOutcome> {
        match std::mem::take(&mut self.0) {
            [Step::Given { text, .. }, rest @ ..] => {
                self.0 = rest;
                sample::of(seed, text)
            }
            [_, rest @ ..] => seed.deserialize(Probe(rest)).and(Err(ProbeOutcome::Unknown)),
            [] => Err(ProbeOutcome::Unknown),
        }
    }
}

struct Variant<'a> {
    name: &'static str,
    rest: Probe<'a>,
}

impl<'de, 'a> EnumAccess<'de> for Variant<'a> {
    type Error = ProbeOutcome;
    type Variant = Probe<'a>;

    fn variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<(S::Value, Probe<'a>), ProbeOutcome> {
        Ok((seed.deserialize(StrDeserializer::<ProbeOutcome>::new(self.name))?, self.rest))
    }
}

impl<'de> VariantAccess<'de> for Probe<'_> {
    type Error = ProbeOutcome;

    fn unit_variant(self) -> Result<(), ProbeOutcome> {
        Err(ProbeOutcome::Reached(Request { shape: Shape::UnitVariant, visitor: "" }))
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, ProbeOutcome> {
        seed.deserialize(self)
    }

    fn tuple_variant<V: Visitor<'de>>(self, len: usize, visitor: V) -> Result<V::Value, ProbeOutcome> {
        self.elements(Shape::Tuple(len), visitor)
    }

    fn struct_variant<V: Visitor<'de>>(
        self,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, ProbeOutcome> {
        self.fields(Shape::Struct(fields), visitor)
    }
}
