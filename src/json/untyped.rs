//! Shows any encoded value as JSON, without its type. Keys that aren't strings, and numbers that JSON can't represent,
//! become strings.

#[cfg(feature = "entities")]
pub(crate) mod items;

use std::collections::BTreeSet;
use std::fmt;

use serde::de::{Deserialize, Deserializer, Error, MapAccess, SeqAccess, Visitor};
use serde::{Serialize, Serializer, ser};
use serde_json::Value;
use tumen_core::encoding::{self, json_number};

use super::JsonError;

/// Converts a value with field names, for an operator.
#[cfg(feature = "entities")]
pub(crate) fn to_json(bytes: &[u8]) -> Result<Value, encoding::Error> {
    encoding::decode(bytes).map(Untyped::into_json)
}

/// As `serde_json::to_string`, but maps may have any keys, and numbers that aren't finite become strings.
#[cfg(feature = "entities")]
pub(crate) fn to_string(value: &impl Serialize) -> Result<String, JsonError> {
    to_vec(value, 128).map(|json| String::from_utf8(json).expect("JSON is UTF-8"))
}

/// As [`to_string`], into a buffer that begins with this capacity.
pub(crate) fn to_vec(value: &impl Serialize, capacity: usize) -> Result<Vec<u8>, JsonError> {
    let mut json = Vec::with_capacity(capacity);
    let is_written = serde_json::to_writer(&mut json, value).is_ok();
    if is_written && !str::from_utf8(&json).is_ok_and(|json| json.contains("null")) {
        return Ok(json);
    }
    choose_form(is_written.then_some(json), encoding::encode(value))
}

/// Returns the `plain` JSON of `serde_json`, unless that has failed, or has `null` in the place of a number.
fn choose_form(
    plain: Option<Vec<u8>>,
    encoded: Result<Vec<u8>, encoding::Error>,
) -> Result<Vec<u8>, JsonError> {
    let plain = match plain {
        Some(json) if !encoded.as_deref().is_ok_and(encoding::may_have_non_finite) => return Ok(json),
        plain => plain,
    };
    let untyped = encoded.and_then(|encoded| encoding::decode::<Untyped>(&encoded));
    match plain {
        Some(json) if !untyped.as_ref().is_ok_and(Untyped::has_non_finite) => Ok(json),
        Some(_) | None => Ok(serde_json::to_vec(&untyped?)?),
    }
}

/// As [`to_string`], and it keeps the numbers that aren't finite, for which `serde_json` writes `null`.
#[cfg(feature = "entities")]
pub(crate) fn to_whole_string(value: &impl Serialize) -> Result<String, JsonError> {
    match serde_json::to_string(value) {
        Ok(json) if !json.contains("null") => Ok(json),
        Ok(_) | Err(_) => encoded_to_string(encoding::encode(value)),
    }
}

#[cfg(feature = "entities")]
fn encoded_to_string(encoded: Result<Vec<u8>, encoding::Error>) -> Result<String, JsonError> {
    let untyped: Untyped = encoding::decode(&encoded?)?;
    Ok(serde_json::to_string(&untyped)?)
}

/// Unlike a [`Value`], it keeps the order of fields and the digits of all numbers.
#[derive(Serialize)]
#[serde(untagged)]
enum Untyped {
    Plain(Value),
    Unsigned(u128),
    Signed(i128),
    Short(f32),
    /// `NaN`, `inf` or `-inf`.
    NonFinite(String),
    List(Vec<Self>),
    #[serde(serialize_with = "serialize_entries")]
    Map(Vec<(Untyped, Untyped)>),
}

impl Untyped {
    fn has_non_finite(&self) -> bool {
        match self {
            Self::NonFinite(_) => true,
            Self::List(elements) => elements.iter().any(Self::has_non_finite),
            Self::Map(entries) => entries.iter().any(|(_, value)| value.has_non_finite()),
            Self::Plain(_) | Self::Unsigned(_) | Self::Signed(_) | Self::Short(_) => false,
        }
    }

    #[cfg(feature = "entities")]
    fn into_json(self) -> Value {
        match self {
            Self::Plain(value) => value,
            Self::Unsigned(number) => number.to_string().into(),
            Self::Signed(number) => number.to_string().into(),
            Self::Short(number) => number.into(),
            Self::NonFinite(text) => text.into(),
            Self::List(elements) => elements.into_iter().map(Self::into_json).collect(),
            Self::Map(entries) => {
                let keys = key_texts(&entries).unwrap_or_default();
                keys.into_iter().zip(entries).map(|(key, (_, value))| (key, value.into_json())).collect()
            }
        }
    }
}

fn serialize_entries<S: Serializer>(entries: &[(Untyped, Untyped)], to: S) -> Result<S::Ok, S::Error> {
    let keys = key_texts(entries).map_err(<S::Error as ser::Error>::custom)?;
    to.collect_map(keys.iter().zip(entries.iter().map(|(_, value)| value)))
}

/// A key that is no text is written as its JSON. Readers drop repeated keys, so the second of `7` and `"7"` gets a suffix.
fn key_texts(entries: &[(Untyped, Untyped)]) -> serde_json::Result<Vec<String>> {
    let mut taken = BTreeSet::new();
    let text_of = |(key, _): &(Untyped, Untyped)| {
        let mut text = match key {
            Untyped::Plain(Value::String(text)) | Untyped::NonFinite(text) => text.clone(),
            other => serde_json::to_string(other)?,
        };
        while !taken.insert(text.clone()) {
            text.push_str("~duplicate");
        }
        Ok(text)
    };
    entries.iter().map(text_of).collect()
}

impl<'de> Deserialize<'de> for Untyped {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_any(AnyValue)
    }
}

struct AnyValue;

macro_rules! visit {
    ($($name:ident($($value:ident: $type:ty)?) => $untyped:expr;)*) => {$(
        fn $name<E: Error>(self, $($value: $type)?) -> Result<Untyped, E> {
            Ok($untyped)
        }
    )*};
}

fn plain(value: impl Into<Value>) -> Untyped {
    Untyped::Plain(value.into())
}

impl<'de> Visitor<'de> for AnyValue {
    type Value = Untyped;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("any value")
    }

    visit! {
        visit_unit() => plain(Value::Null);
        visit_none() => plain(Value::Null);
        visit_bool(flag: bool) => plain(flag);
        visit_u64(number: u64) => plain(number);
        visit_i64(number: i64) => plain(number);
        visit_u128(number: u128) => Untyped::Unsigned(number);
        visit_i128(number: i128) => Untyped::Signed(number);
        visit_f32(number: f32) => if number.is_finite() { Untyped::Short(number) } else { Untyped::NonFinite(number.to_string()) };
        visit_f64(number: f64) => if number.is_finite() { plain(number) } else { Untyped::NonFinite(number.to_string()) };
        visit_str(text: &str) => plain(text);
        visit_bytes(bytes: &[u8]) => plain(bytes);
    }

    fn visit_some<D: Deserializer<'de>>(self, from: D) -> Result<Untyped, D::Error> {
        from.deserialize_any(self)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut seq: A) -> Result<Untyped, A::Error> {
        let mut elements = Vec::new();
        while let Some(element) = seq.next_element()? {
            elements.push(element);
        }
        Ok(Untyped::List(elements))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Untyped, A::Error> {
        let mut entries = Vec::new();
        while let Some(entry) = map.next_entry()? {
            entries.push(entry);
        }

        if let [(Untyped::Plain(key), Untyped::Plain(Value::String(digits)))] = &entries[..]
            && key.as_str() == Some(json_number::FIELD)
            && super::has_arbitrary_precision()
            && let Ok(number) = digits.parse::<serde_json::Number>()
        {
            return Ok(plain(number));
        }
        Ok(Untyped::Map(entries))
    }
}
