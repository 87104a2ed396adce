//! The functions that `#[derive(IndexEnum)]` calls. A variant is encoded as the text of its name.

use serde::Serialize;
use serde_json::Value;

use super::IndexValue;

/// Returns the name that serde gives a variant, as clients see it in replies. `declared` stands in if that is no text.
pub fn variant_name(variant: &impl Serialize, declared: &str) -> String {
    match serde_json::to_value(variant) {
        Ok(Value::String(name)) => name,
        _ => declared.to_owned(),
    }
}

/// Takes a name from the beginning of a row, and returns its place in `names`.
pub fn read_variant(names: &[String], from: &mut &[u8]) -> Option<usize> {
    let name = String::read_value(from)?;
    names.iter().position(|known| *known == name)
}
