//! Makes up a small value of a type, for a probe that must get past such a value. It fails for a type that rejects the
//! value.

use std::cell::Cell;

use serde::de::value::{MapDeserializer, StrDeserializer};
use serde::de::{DeserializeSeed, Deserializer, EnumAccess, SeqAccess, VariantAccess, Visitor};

use super::probe::ProbeOutcome;

/// Number of nested values that a sample may have. This bounds recursion.
const VALUES_MAX: usize = 64;

/// Texts of which common types accept one: numbers, ids, times and addresses.
pub(super) const TEXTS: [&str; 10] = [
    "a",
    "1",
    "00000000-0000-4000-8000-000000000000",
    "2000-01-01T00:00:00Z",
    "2000-01-01T00:00:00",
    "2000-01-01",
    "127.0.0.1",
    "127.0.0.1:1",
    "https://a.example",
    "a@a.example",
];

/// Makes up a value whose strings are all `text`.
pub(super) fn of<'de, S: DeserializeSeed<'de>>(seed: S, text: &str) -> Result<S::Value, ProbeOutcome> {
    // A field that is missing from the sample doesn't belong to the probed type.
    seed.deserialize(Sample { text, values_left: &Cell::new(VALUES_MAX) }).map_err(|_| ProbeOutcome::Unknown)
}

#[derive(Clone, Copy)]
struct Sample<'a> {
    text: &'a str,
    values_left: &'a Cell<usize>,
}

impl Sample<'_> {
    fn nested(self) -> Result<Self, ProbeOutcome> {
        self.values_left.set(self.values_left.get().checked_sub(1).ok_or(ProbeOutcome::Unknown)?);
        Ok(self)
    }
}

macro_rules! constants {
    ($($($method:ident)+ => $visit:ident $value:tt;)*) => {$($(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ProbeOutcome> {
            visitor.$visit $value
        }
    )+)*};
}

impl<'de> Deserializer<'de> for Sample<'_> {
    type Error = ProbeOutcome;

    constants! {
        deserialize_ignored_any deserialize_unit => visit_unit();
        deserialize_bool => visit_bool(false);
        deserialize_i8 deserialize_i16 deserialize_i32 deserialize_i64 deserialize_i128 => visit_i64(1);
        deserialize_u8 deserialize_u16 deserialize_u32 deserialize_u64 deserialize_u128 => visit_u64(1);
        deserialize_f32 deserialize_f64 => visit_f64(1.0);
        deserialize_char deserialize_identifier => visit_str("a");
        deserialize_bytes deserialize_byte_buf => visit_bytes(&[]);
        deserialize_option => visit_none();
        deserialize_map => visit_map(MapDeserializer::new(std::iter::empty::<((), ())>()));
    }

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ProbeOutcome> {
        match self.text {
            "a" => visitor.visit_unit(),
            "1" => visitor.visit_u64(1),
            text => visitor.visit_str(text),
        }
    }

    fn deserialize_str<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ProbeOutcome> {
        visitor.visit_str(self.text)
    }

    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ProbeOutcome> {
        visitor.visit_str(self.text)
    }

    fn deserialize_unit_struct<V: Visitor<'de>>(self, _: &str, visitor: V) -> Result<V::Value, ProbeOutcome> {
        visitor.visit_unit()
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _: &str,
        visitor: V,
    ) -> Result<V::Value, ProbeOutcome> {
        visitor.visit_newtype_struct(self.nested()?)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ProbeOutcome> {
        self.deserialize_tuple(0, visitor)
    }

    fn deserialize_tuple<V: Visitor<'de>>(self, len: usize, visitor: V) -> Result<V::Value, ProbeOutcome> {
        visitor.visit_seq(Elements { left: len, sample: self })
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(
        self,
        _: &str,
        len: usize,
        visitor: V,
    ) -> Result<V::Value, ProbeOutcome> {
        self.deserialize_tuple(len, visitor)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &str,
        fields: &[&str],
        visitor: V,
    ) -> Result<V::Value, ProbeOutcome> {
        self.deserialize_tuple(fields.len(), visitor)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, ProbeOutcome> {
        let sample = self.nested()?;
        // The variant changes with the depth, so that a recursive enum reaches one that terminates the recursion.
        let at = sample.values_left.get().checked_rem(variants.len()).ok_or(ProbeOutcome::Unknown)?;
        visitor.visit_enum(Variant { name: variants[at], sample })
    }
}

struct Elements<'a> {
    left: usize,
    sample: Sample<'a>,
}

impl<'de> SeqAccess<'de> for Elements<'_> {
    type Error = ProbeOutcome;

    fn next_element_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, ProbeOutcome> {
        let Some(left) = self.left.checked_sub(1) else { return Ok(None) };
        self.left = left;
        seed.deserialize(self.sample.nested()?).map(Some)
    }
}

struct Variant<'a> {
    name: &'static str,
    sample: Sample<'a>,
}

impl<'de, 'a> EnumAccess<'de> for Variant<'a> {
    type Error = ProbeOutcome;
    type Variant = Sample<'a>;

    fn variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<(S::Value, Sample<'a>), ProbeOutcome> {
        Ok((seed.deserialize(StrDeserializer::<ProbeOutcome>::new(self.name))?, self.sample))
    }
}

impl<'de> VariantAccess<'de> for Sample<'_> {
    type Error = ProbeOutcome;

    fn unit_variant(self) -> Result<(), ProbeOutcome> {
        Ok(())
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, ProbeOutcome> {
        seed.deserialize(self)
    }

    fn tuple_variant<V: Visitor<'de>>(self, len: usize, visitor: V) -> Result<V::Value, ProbeOutcome> {
        self.deserialize_tuple(len, visitor)
    }

    fn struct_variant<V: Visitor<'de>>(self, fields: &[&str], visitor: V) -> Result<V::Value, ProbeOutcome> {
        self.deserialize_tuple(fields.len(), visitor)
    }
}
