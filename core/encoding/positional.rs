//! Reader for values whose fields follow each other without names.
//!
//! The layout is that of bincode 1 with numbers of fixed width in little-endian order. Unlike in bincode, the input may
//! run out in the middle of a struct. serde then fills in the last fields if they have a `#[serde(default)]`. An
//! application that adds such a field can therefore read the values of its previous version, as long as the struct is
//! the last part of the value.

use serde::de::value::U32Deserializer;
use serde::de::{
    Deserialize, DeserializeSeed, Deserializer, EnumAccess, IntoDeserializer, MapAccess, SeqAccess,
    VariantAccess, Visitor,
};

use super::Error;

/// Reads a value without field names.
///
/// # Errors
/// The bytes are not a value of this type, or further bytes follow the value.
pub fn decode_positional<'de, T: Deserialize<'de>>(bytes: &'de [u8]) -> Result<T, Error> {
    let mut reader = Reader { input: bytes, depth: 0 };
    match T::deserialize(&mut reader) {
        Ok(_) if !reader.input.is_empty() => Err(surplus_error(reader.input.len())),
        value => value,
    }
}

#[cold]
fn surplus_error(len: usize) -> Error {
    Error::new(format_args!(
        "{len} bytes follow the value: it was written without field names, by a type with other fields"
    ))
}

/// Same as [`decode_positional`], but ignores further bytes, which a newer version of the type may have written.
///
/// # Errors
/// The bytes do not begin with a value of this type.
pub fn decode_prefix<'de, T: Deserialize<'de>>(bytes: &'de [u8]) -> Result<T, Error> {
    T::deserialize(&mut Reader { input: bytes, depth: 0 })
}

/// Same as [`decode_prefix`], and removes the value's bytes from the input.
///
/// # Errors
/// As [`decode_prefix`].
pub fn decode_next<'de, T: Deserialize<'de>>(input: &mut &'de [u8]) -> Result<T, Error> {
    let mut reader = Reader { input, depth: 0 };
    let value = T::deserialize(&mut reader)?;
    *input = reader.input;
    Ok(value)
}

struct Reader<'de> {
    input: &'de [u8],
    depth: u16,
}

/// Maximum nesting. It is higher than for the present writer, because stored values may come from one without a limit.
const DEPTH_MAX: u16 = 2 * super::DEPTH_MAX;
/// Maximum number of elements in a sequence that has fewer bytes than elements.
const ZERO_SIZED_MAX: usize = 1 << 16;

impl<'de> Reader<'de> {
    #[inline]
    fn array<const N: usize>(&mut self) -> Result<[u8; N], Error> {
        let (first, rest) = self.input.split_first_chunk().ok_or_else(|| Error::new("it is truncated"))?;
        self.input = rest;
        Ok(*first)
    }

    /// Reads a length. Callers compare it with the remaining input before they reserve memory.
    #[inline]
    fn length(&mut self) -> Result<usize, Error> {
        let length = u64::from_le_bytes(self.array()?);
        usize::try_from(length).map_err(|_| Error::new("it has a length that is out of bounds"))
    }

    #[inline]
    fn bytes(&mut self) -> Result<&'de [u8], Error> {
        let length = self.length()?;
        let (bytes, rest) =
            self.input.split_at_checked(length).ok_or_else(|| Error::new("it is truncated"))?;
        self.input = rest;
        Ok(bytes)
    }

    #[inline]
    fn text(&mut self) -> Result<&'de str, Error> {
        std::str::from_utf8(self.bytes()?).map_err(|_| Error::new("it has text that is not UTF-8"))
    }

    /// Reads the number of elements. Elements may take no bytes, so the number may exceed the remaining bytes.
    #[inline]
    fn count(&mut self) -> Result<usize, Error> {
        let count = self.length()?;
        if count > self.input.len().max(ZERO_SIZED_MAX) {
            Err(Error::new("it is truncated"))
        } else {
            Ok(count)
        }
    }

    #[inline]
    fn enter(&mut self) -> Result<(), Error> {
        self.depth += 1;
        if self.depth > DEPTH_MAX { Err(Error::too_deep()) } else { Ok(()) }
    }

    /// Reads a sequence, or with the names of its fields a struct.
    #[inline]
    fn seq<V: Visitor<'de>>(
        &mut self,
        left: usize,
        fields: Option<&'static [&'static str]>,
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.enter()?;
        let value = visitor.visit_seq(Elements { reader: self, left, fields, at: 0 });
        self.depth -= 1;
        value
    }
}

macro_rules! numbers {
    ($($name:ident $visit:ident $number:ty,)*) => {
        $(fn $name<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
            visitor.$visit(<$number>::from_le_bytes(self.array()?))
        })*
    };
}

impl<'de> Deserializer<'de> for &mut Reader<'de> {
    type Error = Error;

    numbers! {
        deserialize_i8 visit_i8 i8, deserialize_i16 visit_i16 i16, deserialize_i32 visit_i32 i32,
        deserialize_i64 visit_i64 i64, deserialize_i128 visit_i128 i128,
        deserialize_u8 visit_u8 u8, deserialize_u16 visit_u16 u16, deserialize_u32 visit_u32 u32,
        deserialize_u64 visit_u64 u64, deserialize_u128 visit_u128 u128,
        deserialize_f32 visit_f32 f32, deserialize_f64 visit_f64 f64,
    }

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Error> {
        Err(Error::new(
            "it was written without field names, and its type (flatten, untagged or tag) needs them",
        ))
    }

    fn deserialize_bool<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.array()? {
            [0] => visitor.visit_bool(false),
            [1] => visitor.visit_bool(true),
            [other] => Err(Error::new(format_args!("{other} is not a bool"))),
        }
    }

    fn deserialize_char<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let longest = &self.input[..self.input.len().min(4)];
        let valid = match std::str::from_utf8(longest) {
            Ok(text) => text,
            Err(err) => std::str::from_utf8(&longest[..err.valid_up_to()]).unwrap_or_default(),
        };
        let first = valid.chars().next().ok_or_else(|| Error::new("it has an invalid character"))?;
        self.input = &self.input[first.len_utf8()..];
        visitor.visit_char(first)
    }

    fn deserialize_str<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_borrowed_str(self.text()?)
    }

    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_borrowed_str(self.text()?)
    }

    fn deserialize_bytes<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_borrowed_bytes(self.bytes()?)
    }

    fn deserialize_byte_buf<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_borrowed_bytes(self.bytes()?)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.array()? {
            [0] => visitor.visit_none(),
            [1] => {
                self.enter()?;
                let value = visitor.visit_some(&mut *self);
                self.depth -= 1;
                value
            }
            [other] => Err(Error::new(format_args!("{other} is not an option"))),
        }
    }

    fn deserialize_unit<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_unit()
    }

    fn deserialize_unit_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_unit()
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let count = self.count()?;
        self.seq(count, None, visitor)
    }

    fn deserialize_tuple<V: Visitor<'de>>(self, len: usize, visitor: V) -> Result<V::Value, Error> {
        self.seq(len, None, visitor)
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        len: usize,
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.seq(len, None, visitor)
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let count = self.count()?;
        self.enter()?;
        let value = visitor.visit_map(Elements { reader: self, left: count, fields: None, at: 0 });
        self.depth -= 1;
        value
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.seq(fields.len(), Some(fields), visitor)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &'static str,
        _: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_enum(self)
    }

    fn deserialize_identifier<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_any(visitor)
    }

    fn deserialize_ignored_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_any(visitor)
    }

    fn is_human_readable(&self) -> bool {
        false
    }
}

struct Elements<'a, 'de> {
    reader: &'a mut Reader<'de>,
    left: usize,
    /// Names of the fields, for a struct.
    fields: Option<&'static [&'static str]>,
    at: usize,
}

impl Elements<'_, '_> {
    fn with_location(&self, err: Error) -> Error {
        match self.fields.and_then(|fields| fields.get(self.at)) {
            Some(name) => err.in_field(name),
            None => err.in_element(self.at),
        }
    }
}

impl<'de> SeqAccess<'de> for Elements<'_, 'de> {
    type Error = Error;

    #[inline]
    fn next_element_seed<T: DeserializeSeed<'de>>(&mut self, seed: T) -> Result<Option<T::Value>, Error> {
        if self.left == 0 {
            return Ok(None);
        }
        self.left -= 1;
        let is_at_end = self.fields.is_some() && self.reader.input.is_empty();
        match seed.deserialize(&mut *self.reader) {
            // The field was added at the end by a later version. serde uses its default, or returns an error for a
            // missing field.
            Err(_) if is_at_end => Ok(None),
            Err(err) => Err(self.with_location(err)),
            Ok(value) => {
                self.at += 1;
                Ok(Some(value))
            }
        }
    }

    fn size_hint(&self) -> Option<usize> {
        // Elements may take no bytes, so `left` may exceed the remaining bytes.
        Some(self.left.min(self.reader.input.len()))
    }
}

impl<'de> MapAccess<'de> for Elements<'_, 'de> {
    type Error = Error;

    fn next_key_seed<K: DeserializeSeed<'de>>(&mut self, seed: K) -> Result<Option<K::Value>, Error> {
        self.next_element_seed(seed)
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, Error> {
        seed.deserialize(&mut *self.reader)
    }

    fn size_hint(&self) -> Option<usize> {
        SeqAccess::size_hint(self)
    }
}

impl<'de> EnumAccess<'de> for &mut Reader<'de> {
    type Error = Error;
    type Variant = Self;

    fn variant_seed<V: DeserializeSeed<'de>>(self, seed: V) -> Result<(V::Value, Self), Error> {
        let index: U32Deserializer<Error> = u32::from_le_bytes(self.array()?).into_deserializer();
        Ok((seed.deserialize(index)?, self))
    }
}

impl<'de> VariantAccess<'de> for &mut Reader<'de> {
    type Error = Error;

    fn unit_variant(self) -> Result<(), Error> {
        Ok(())
    }

    fn newtype_variant_seed<T: DeserializeSeed<'de>>(self, seed: T) -> Result<T::Value, Error> {
        self.enter()?;
        let value = seed.deserialize(&mut *self);
        self.depth -= 1;
        value
    }

    fn tuple_variant<V: Visitor<'de>>(self, len: usize, visitor: V) -> Result<V::Value, Error> {
        self.seq(len, None, visitor)
    }

    fn struct_variant<V: Visitor<'de>>(
        self,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.seq(fields.len(), Some(fields), visitor)
    }
}
