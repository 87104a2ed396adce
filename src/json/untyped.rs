//! Shows an encoded value as JSON without its type, for an operator.

use std::fmt;

use serde::de::{Deserialize, Deserializer, Error, MapAccess, SeqAccess, Visitor};
use serde_json::{Map, Value};
use tumen_core::encoding;

/// Converts a value with field names. Keys that are no texts, and numbers that JSON lacks, become texts.
pub(crate) fn to_json(bytes: &[u8]) -> Result<Value, encoding::Error> {
    encoding::decode(bytes).map(|Untyped(value)| value)
}

struct Untyped(Value);

impl<'de> Deserialize<'de> for Untyped {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_any(AnyValue).map(Self)
    }
}

struct AnyValue;

macro_rules! visit {
    ($($name:ident($value:ident: $type:ty) => $json:expr;)*) => {$(
        fn $name<E: Error>(self, $value: $type) -> Result<Value, E> {
            Ok($json.into())
        }
    )*};
}

impl<'de> Visitor<'de> for AnyValue {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("any value")
    }

    visit! {
        visit_bool(flag: bool) => flag;
        visit_u64(number: u64) => number;
        visit_i64(number: i64) => number;
        visit_u128(number: u128) => number.to_string();
        visit_i128(number: i128) => number.to_string();
        visit_f64(number: f64) => if number.is_finite() { Value::from(number) } else { number.to_string().into() };
        visit_str(text: &str) => text;
        visit_bytes(bytes: &[u8]) => bytes;
    }

    fn visit_unit<E: Error>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_none<E: Error>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_some<D: Deserializer<'de>>(self, from: D) -> Result<Value, D::Error> {
        from.deserialize_any(self)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut seq: A) -> Result<Value, A::Error> {
        let mut elements = Vec::new();
        while let Some(Untyped(element)) = seq.next_element()? {
            elements.push(element);
        }
        Ok(elements.into())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Value, A::Error> {
        let mut entries = Map::new();
        while let Some(Untyped(key)) = map.next_key()? {
            let key = if let Value::String(text) = key { text } else { key.to_string() };
            entries.insert(key, map.next_value::<Untyped>()?.0);
        }
        Ok(entries.into())
    }
}
