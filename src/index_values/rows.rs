//! Reads the rows of an index without the types of its values.

use serde_json::Value;
use tumen_core::entities::indexes::PartType;

use super::time::Time;
use super::{IndexValue, read_none};

/// Splits a row into its encoded value and its entity's key.
pub(crate) fn split_value<'a>(parts: &[PartType], row: &'a [u8]) -> Option<(&'a [u8], &'a str)> {
    let mut key = row;
    read_value(parts, &mut key)?;
    Some((&row[..row.len() - key.len()], std::str::from_utf8(key).ok()?))
}

pub(crate) fn read_value(parts: &[PartType], from: &mut &[u8]) -> Option<Value> {
    match parts {
        [part] => read_part(*part, from),
        _ => parts.iter().map(|part| read_part(*part, from)).collect(),
    }
}

fn read_part(part: PartType, from: &mut &[u8]) -> Option<Value> {
    Some(match part {
        PartType::Text | PartType::Enum(_) => String::read_value(from)?.into(),
        PartType::Bool => bool::read_value(from)?.into(),
        PartType::Integer if u64::read_value(&mut &from[..]).is_some() => u64::read_value(from)?.into(),
        PartType::Integer => i64::read_value(from)?.into(),
        // A conversion to `f64` would show 0.1 as 0.10000000149011612.
        PartType::ShortFloat => number(f32::read_value(from)?.to_string().parse().ok()?),
        PartType::Float => number(f64::read_value(from)?),
        PartType::Time => Time::read(from)?.to_string().into(),
        PartType::Optional(_) if read_none(from) => Value::Null,
        PartType::Optional(part) => read_part(*part, from)?,
    })
}

/// JSON has no numbers that aren't finite, and its `null` means none.
fn number(number: f64) -> Value {
    if number.is_finite() { number.into() } else { number.to_string().into() }
}
