//! Fills the fields of a type from the parameters of the same names.

use axum::http::Uri;
use serde::de::value::{Error, MapDeserializer};
use serde::de::{DeserializeOwned, Deserializer, Error as _, IntoDeserializer, Visitor};
use serde::forward_to_deserialize_any;

use crate::http::requests::error_response::ErrorResponse;

/// Returns several parameters as the fields of a struct. A field is text, a whole number, a flag or an enum without data, and
/// may be optional.
pub(crate) fn fields<T: DeserializeOwned>(uri: &Uri) -> Result<T, ErrorResponse> {
    T::deserialize(Query(uri)).map_err(|err| ErrorResponse::bad_request(err.to_string()))
}

struct Query<'a>(&'a Uri);

/// One decoded parameter.
struct Value {
    name: &'static str,
    text: String,
}

impl<'de> Deserializer<'de> for Query<'_> {
    type Error = Error;

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        names: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        let mut values = Vec::new();
        for &name in names {
            let text =
                super::text(self.0, name).map_err(|_| Error::custom(format!("{name} is given twice")))?;
            values.extend(text.map(|text| (name, Value { name, text })));
        }
        visitor.visit_map(MapDeserializer::new(values.into_iter()))
    }

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Error> {
        Err(Error::custom("a query can only fill a struct"))
    }

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 u8 u16 u32 u64 f32 f64 char str string bytes byte_buf option unit unit_struct newtype_struct seq
        tuple tuple_struct map enum identifier ignored_any
    }
}

impl Value {
    fn invalid(&self, expected: &str) -> Error {
        Error::custom(format!("{} must be {expected}", self.name))
    }
}

impl IntoDeserializer<'_> for Value {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

impl<'de> Deserializer<'de> for Value {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_string(self.text)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_some(self)
    }

    fn deserialize_bool<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_bool(super::parse(&self.text).map_err(|_| self.invalid("true or false"))?)
    }

    fn deserialize_u32<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_u64(visitor)
    }

    fn deserialize_u64<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_u64(super::parse(&self.text).map_err(|_| self.invalid("a whole number"))?)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        let variant = IntoDeserializer::<Error>::into_deserializer(self.text.as_str());
        visitor.visit_enum(variant).map_err(|_| self.invalid(&format!("one of {}", variants.join(", "))))
    }

    forward_to_deserialize_any! {
        i8 i16 i32 i64 u8 u16 f32 f64 char str string bytes byte_buf unit unit_struct newtype_struct seq tuple tuple_struct
        map struct identifier ignored_any
    }
}
