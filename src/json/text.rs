//! JSON as clients write it: values without fields in several forms, and numbers that no `f64` holds.

use serde::de::DeserializeOwned;
#[cfg(feature = "http")]
use serde_json::Value;
#[cfg(feature = "http")]
use serde_json::value::RawValue;

#[cfg(feature = "http")]
use crate::text::text_of;

/// Reads a value of the application. One without fields may be empty text, `null` or an empty object, with any whitespace.
pub(super) fn read<T: DeserializeOwned>(json: &str) -> serde_json::Result<T> {
    let (first, second) = forms_of(json);
    match (serde_json::from_str(first), second) {
        (Err(reason), Some(second)) => serde_json::from_str(second).or(Err(reason)),
        (read, _) => read,
    }
}

/// Returns the text to read, and the text to try if the type rejects the first.
fn forms_of(json: &str) -> (&str, Option<&str>) {
    match json.trim_ascii().as_bytes() {
        [] => ("{}", Some("null")),
        [b'{', inside @ .., b'}'] if inside.trim_ascii().is_empty() => ("{}", Some("null")),
        // Clients of a unit struct send this, also after it has become a method without parameters.
        b"null" => (json, Some("{}")),
        _ => (json, None),
    }
}

/// Checks JSON and removes its whitespace. Numbers keep all their digits, which those of a [`Value`] don't.
#[cfg(feature = "http")]
pub(crate) fn compact(json: &[u8]) -> serde_json::Result<Box<RawValue>> {
    // Unlike `RawValue`, this limits the depth, so that every reader accepts the result.
    serde_json::from_slice::<Value>(json)?;
    let mut text = String::from_utf8_lossy(json).into_owned();
    let mut is_quoted = false;
    let mut is_escaped = false;
    text.retain(|character| {
        is_quoted ^= character == '"' && !is_escaped;
        is_escaped = character == '\\' && !is_escaped;
        is_quoted || !character.is_ascii_whitespace()
    });
    RawValue::from_string(text)
}

/// Returns stored bytes as a part of a response: as they are if they are JSON, and otherwise as a string.
#[cfg(feature = "http")]
pub(crate) fn embedded(stored: &[u8]) -> Box<RawValue> {
    compact(stored).or_else(|_| serde_json::value::to_raw_value(&text_of(stored))).unwrap_or_default()
}
