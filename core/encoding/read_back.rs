//! The rule for every value that tumen stores for a user: it is accepted only if its type reads it back as it was written.
//!
//! ```text
//!  value ─ encode ─▶ bytes ─ decode ─▶ value ─ encode ─▶ the same bytes, apart from the order of maps and sets?
//! ```

use std::fmt;

use serde::Serialize;
use serde::de::{Deserialize, DeserializeOwned, Deserializer, MapAccess, SeqAccess, Visitor};
use twox_hash::XxHash3_64;

use super::read::parse;
use super::tree::{Form, Value, mix};
use super::{DecodedValue, Error, decode, decode_reporting_skipped, encode, tag};

/// Length up to which an error names the field that differs. The search takes about 30 times as much memory.
const SEARCHED_LEN_MAX: usize = 1 << 20;

/// Reads bytes as a value of one type, and writes that value again. `None` if the two can't be compared.
pub type Reread<'a> = &'a mut dyn FnMut(&[u8]) -> Result<Option<Vec<u8>>, Error>;

/// Encodes a value that tumen is about to store. [`decode`] reads it.
///
/// # Errors
/// The value can't be encoded, or it wouldn't read back as it was written.
pub fn store<T: Serialize + DeserializeOwned>(value: &T) -> Result<Vec<u8>, StoreError> {
    let bytes = encode(value).map_err(StoreError::Unwritable)?;
    check_read_back(&bytes, &mut reread::<T>).map_err(StoreError::NoReadBack)?;
    Ok(bytes)
}

/// Why a value isn't stored. The text continues a sentence that begins with the kind of value.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// Its `Serialize` has failed.
    #[error("cannot be encoded: {0}")]
    Unwritable(Error),
    /// Its `Deserialize` fails, or returns another value.
    #[error("would not read back: {0}")]
    NoReadBack(Error),
}

/// The [`Reread`] of a type. A type that skips a field which it has written itself, with `skip_deserializing`, has declared that
/// it doesn't want the value back unchanged.
///
/// # Errors
/// The bytes are not a `T`.
pub fn reread<T: Serialize + DeserializeOwned>(bytes: &[u8]) -> Result<Option<Vec<u8>>, Error> {
    decode_reporting_skipped::<T>(bytes)?.written_again()
}

impl<T: Serialize> DecodedValue<T> {
    /// The second half of [`reread`].
    ///
    /// # Errors
    /// The value can't be encoded.
    pub fn written_again(&self) -> Result<Option<Vec<u8>>, Error> {
        if self.has_skipped_fields { Ok(None) } else { encode(&self.value).map(Some) }
    }
}

/// The second half of [`store`], for a value that its caller has encoded.
///
/// # Errors
/// The value wouldn't read back as it was written.
pub fn check_read_back(written: &[u8], reread: Reread<'_>) -> Result<(), Error> {
    let Some(rewritten) = reread(written)? else { return Ok(()) };
    if rewritten == written {
        return Ok(());
    }
    let digest = decode::<Digest>(&rewritten)?;
    if digest == decode(written)? {
        return Ok(());
    }

    // A type that writes other bytes each time, such as one that encrypts a field, can't be compared with itself.
    if let Some(again) = reread(written)?
        && digest != decode(&again)?
    {
        return Ok(());
    }

    if written.len() > SEARCHED_LEN_MAX {
        return Err(changed());
    }
    Err(find_difference(&*parse(written)?, &*parse(&rewritten)?))
}

fn changed() -> Error {
    Error::new(
        "it is read as another value; check the order of an untagged enum, and the defaults of skipped fields",
    )
}

/// Follows the fields in which two values differ.
fn find_difference(written: &Value, read: &Value) -> Error {
    if !written.has_fields() {
        return changed();
    }

    let read_fields = read.fields();
    for field in &written.children {
        match read_fields.get(&field.field_name()) {
            Some(other) if other.unordered == field.unordered => {}
            Some(other) => return find_difference(field, other).in_field(field.field_name()),
            None => return changed().in_field(field.field_name()),
        }
    }
    changed()
}

/// The rule for a value that is stored as JSON, and whose type is known only to its readers. `encoded` is the result of [`encode`].
///
/// # Errors
/// JSON would have `null` in the place of something else.
pub fn check_fits_json(encoded: &[u8]) -> Result<(), Error> {
    fits_json(&*parse(encoded)?)
}

fn fits_json(value: &Value) -> Result<(), Error> {
    if let Form::Plain(bytes) = &value.form
        && matches!(**bytes, [tag::F32 | tag::F64, ..])
        && !decode::<f64>(bytes)?.is_finite()
    {
        return Err(Error::new("JSON has no infinite numbers and no NaN"));
    }

    for (index, child) in value.children.iter().enumerate() {
        let is_null = matches!(&child.form, Form::Plain(bytes) if matches!(**bytes, [tag::NONE | tag::UNIT]));
        if value.form == Form::Some && is_null {
            return Err(Error::new("JSON can't tell `Some(None)` or `Some(())` from `None`"));
        }

        fits_json(child).map_err(|err| match value.form {
            Form::Struct | Form::Flattened => err.in_field(child.field_name()),
            Form::Seq => err.in_element(index),
            _ => err,
        })?;
    }
    Ok(())
}

/// A hash of any encoded value that ignores the order of fields, entries and elements. Unlike a tree, it needs no memory.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Digest(u64);

impl<'de> Deserialize<'de> for Digest {
    fn deserialize<D: Deserializer<'de>>(reader: D) -> Result<Self, D::Error> {
        reader.deserialize_any(Self(0))
    }
}

macro_rules! visit_numbers {
    ($($method:ident $number:ty,)*) => {$(
        fn $method<E>(self, number: $number) -> Result<Self, E> {
            Ok(Self(XxHash3_64::oneshot(&number.to_le_bytes())))
        }
    )*};
}

impl<'de> Visitor<'de> for Digest {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("any value")
    }

    visit_numbers! { visit_u64 u64, visit_i64 i64, visit_u128 u128, visit_i128 i128, visit_f32 f32, visit_f64 f64, }

    fn visit_bool<E>(self, flag: bool) -> Result<Self, E> {
        Ok(Self(flag.into()))
    }

    fn visit_str<E>(self, text: &str) -> Result<Self, E> {
        Ok(Self(XxHash3_64::oneshot_with_seed(1, text.as_bytes())))
    }

    fn visit_bytes<E>(self, bytes: &[u8]) -> Result<Self, E> {
        Ok(Self(XxHash3_64::oneshot_with_seed(2, bytes)))
    }

    fn visit_none<E>(self) -> Result<Self, E> {
        Ok(Self(2))
    }

    fn visit_unit<E>(self) -> Result<Self, E> {
        Ok(Self(3))
    }

    fn visit_some<D: Deserializer<'de>>(self, inner: D) -> Result<Self, D::Error> {
        Ok(Self(mix(4, Self::deserialize(inner)?.0)))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut elements: A) -> Result<Self, A::Error> {
        let mut sum = 5_u64;
        while let Some(Self(element)) = elements.next_element()? {
            sum = sum.wrapping_add(mix(5, element));
        }
        Ok(Self(sum))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Self, A::Error> {
        let mut sum = 6_u64;
        while let Some((Self(key), Self(value))) = entries.next_entry()? {
            sum = sum.wrapping_add(mix(key, value));
        }
        Ok(Self(sum))
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use serde::{Deserialize, Serializer};

    use super::*;

    #[derive(Serialize, Deserialize)]
    #[serde(untagged)]
    enum Shape {
        Line { x: u32 },
        Plane { x: u32, y: u32 },
    }

    #[derive(Serialize, Deserialize)]
    struct Drawing {
        shape: Shape,
    }

    #[test]
    fn a_value_that_reads_as_another_is_rejected_with_its_field() {
        assert!(store(&Drawing { shape: Shape::Line { x: 1 } }).is_ok());

        let error = store(&Drawing { shape: Shape::Plane { x: 1, y: 2 } }).unwrap_err().to_string();
        assert!(error.starts_with("would not read back: field shape.y: it is read as another"), "{error}");
    }

    #[test]
    fn the_order_of_a_set_does_not_count() {
        let written = encode(&[(1, "a"), (2, "b")]).unwrap();
        assert!(check_read_back(&written, &mut |_| encode(&[(2, "b"), (1, "a")]).map(Some)).is_ok());
        assert!(check_read_back(&written, &mut |_| encode(&[(2, "a"), (1, "b")]).map(Some)).is_err());
    }

    #[test]
    fn a_field_that_is_never_read_or_is_written_with_a_nonce_is_accepted() {
        #[derive(Serialize, Deserialize)]
        struct Cached {
            #[serde(skip_deserializing)]
            total: u32,
        }
        assert!(store(&Cached { total: 7 }).is_ok());

        thread_local!(static NONCE: Cell<u32> = const { Cell::new(0) });
        #[derive(Deserialize)]
        struct Sealed(#[expect(dead_code, reason = "it is the nonce")] u32);
        impl Serialize for Sealed {
            fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
                to.serialize_u32(NONCE.replace(NONCE.get() + 1))
            }
        }
        assert!(store(&Sealed(0)).is_ok());
    }

    #[test]
    fn json_takes_no_value_that_it_would_write_as_null() {
        fn fits(value: impl Serialize) -> bool {
            check_fits_json(&encode(&value).unwrap()).is_ok()
        }
        assert!(fits((1.5_f32, Some(Some(2)), None::<u8>, (), u128::MAX)));
        assert!(!fits(Some(f64::INFINITY)));
        assert!(!fits([f32::NAN]));
        assert!(!fits(Some(None::<u8>)));
        assert!(!fits(Some(Some(()))));
    }
}
