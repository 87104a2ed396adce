//! Takes an encoded struct apart and puts one together, without knowing the types of its fields.

use super::Error;
use super::read::parse;
use super::tree::{Form, Value};

/// Returns the names and the encoded values of a struct's fields, or `None` for any other value.
pub fn fields_of(encoded: &[u8]) -> Option<Vec<(String, Vec<u8>)>> {
    let value = parse(encoded).ok().filter(|value| value.has_fields())?;
    Some(value.children.iter().map(|field| (field.field_name().to_owned(), field.encode())).collect())
}

/// Encodes a struct that has these encoded fields.
///
/// # Errors
/// A field is malformed.
pub fn struct_of(fields: &[(String, Vec<u8>)]) -> Result<Vec<u8>, Error> {
    let fields = fields.iter().map(|(name, value)| Ok(parse(value)?.renamed(name.as_str().into())));
    Ok(Value::new(Form::Struct, fields.collect::<Result<_, Error>>()?).encode())
}

/// As [`struct_of`], for a tuple.
///
/// # Errors
/// A field is malformed.
pub fn tuple_of(fields: &[(String, Vec<u8>)]) -> Result<Vec<u8>, Error> {
    let elements = fields.iter().map(|(_, value)| parse(value));
    Ok(Value::new(Form::Seq, elements.collect::<Result<_, _>>()?).encode())
}
