//! Tagged fields: the way to extend what is sent or stored, as in QUIC's transport parameters.
//!
//! ```text
//!  list       field │ field │ … │ 0
//!  optional   tag │ length │ value                           a reader that doesn't know the tag keeps the field
//!  required   tag + 128 │ length │ name │ length │ value     such a reader refuses the list, and names the field
//! ```
//!
//! A tag is a byte from 1 to 127, and occurs at most once in a list. Each type numbers its own fields, and never uses a tag
//! again for another meaning. A length is a LEB128 number.

use bytes::BytesMut;

const END: u8 = 0;
const REQUIRED: u8 = 0x80;
/// Set in each byte of a length except the last.
const MORE: u8 = 0x80;

/// Longest name of a required field, in bytes.
const NAME_LEN_MAX: usize = 64;

/// Most bytes of unknown fields in one list. A reader copies them, whereas it only borrows the values that it knows.
pub const UNKNOWN_LEN_MAX: usize = 64 * 1024;

/// One field of a type. Declare it as a constant, so that the compiler checks its tag and name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Field {
    tag: u8,
    required_as: Option<&'static str>,
}

impl Field {
    /// A field without which a reader still acts correctly, or which all readers of its list know.
    ///
    /// # Panics
    /// The tag is not between 1 and 127.
    pub const fn optional(tag: u8) -> Self {
        assert!(tag > END && tag < REQUIRED, "a tag is between 1 and 127");
        Self { tag, required_as: None }
    }

    /// A field that a reader must know. The name is written with it, for the error of a reader that doesn't.
    ///
    /// # Panics
    /// The tag is not between 1 and 127, or the name is longer than 64 bytes.
    pub const fn required(tag: u8, name: &'static str) -> Self {
        assert!(name.len() <= NAME_LEN_MAX, "a field's name has at most 64 bytes");
        Self { required_as: Some(name), ..Self::optional(tag) }
    }

    /// Appends the field. [`Unknown::end_list`] follows the last one.
    #[inline]
    pub fn put(self, value: &[u8], into: &mut BytesMut) {
        if let Some(name) = self.required_as {
            into.extend_from_slice(&[self.tag | REQUIRED]);
            put_item(name.as_bytes(), into);
        } else {
            into.extend_from_slice(&[self.tag]);
        }
        put_item(value, into);
    }

    /// Appends the field with the value that `write` appends. A value under 128 bytes is not copied.
    pub fn put_with(self, into: &mut BytesMut, write: impl FnOnce(&mut BytesMut)) {
        self.put(&[], into);
        let start = into.len();
        write(into);

        let len = into.len() - start;
        if len < usize::from(MORE) {
            into[start - 1] = len as u8;
        } else {
            let value = into[start..].to_vec();
            into.truncate(start - 1);
            put_item(&value, into);
        }
    }

    /// Appends the field with a number, in as few bytes as that needs. [`number`] reads it.
    #[inline]
    pub fn put_number(self, number: u64, into: &mut BytesMut) {
        let len = 8 - number.leading_zeros() as usize / 8;
        self.put(&number.to_le_bytes()[..len], into);
    }
}

/// The optional fields of a list that its reader doesn't know. A node that stores or forwards the list writes them again.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Unknown(Vec<u8>);

impl Unknown {
    /// No fields, as in a list that this node has made.
    pub const NONE: Self = Self(Vec::new());

    /// True if the reader knew all fields.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Appends these fields and the end of the list.
    #[inline]
    pub fn end_list(&self, into: &mut BytesMut) {
        if !self.is_empty() {
            into.extend_from_slice(&self.0);
        }
        into.extend_from_slice(&[END]);
    }
}

/// Why a list of fields was rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum FieldError {
    /// The list is truncated, contains a tag twice, or has a value that doesn't fit its field.
    #[error("its fields are malformed")]
    Malformed,
    /// The list has a required field with this name, which the reader doesn't know.
    #[error("it has the required field {0:?}, which this version of tumen doesn't know; upgrade the node")]
    UnknownRequired(String),
    /// The unknown fields exceed [`UNKNOWN_LEN_MAX`].
    #[error("it has more than 64 KiB of fields that this version of tumen doesn't know; upgrade the node")]
    TooMuchUnknown,
}

/// The values of `N` fields, with `None` for a field that isn't in the list.
pub type Values<'a, const N: usize> = [Option<&'a [u8]>; N];

/// Takes a list from the front of `bytes`. Returns the values of the `known` fields in their order, and the other fields.
///
/// # Errors
/// The list is malformed, or only a newer version can read it.
#[inline]
pub fn read<'a, const N: usize>(
    bytes: &mut &'a [u8],
    known: [Field; N],
) -> Result<(Values<'a, N>, Unknown), FieldError> {
    let mut values = [None; N];
    let mut unknown = Unknown::NONE;
    let mut seen = 0_u128;
    loop {
        let start = *bytes;
        let first = take_byte(bytes)?;
        if first == END {
            return Ok((values, unknown));
        }

        let tag = first & !REQUIRED;
        if tag == END || seen & (1 << tag) != 0 {
            return Err(FieldError::Malformed);
        }
        seen |= 1 << tag;

        let required_as = if first == tag { None } else { Some(take_item(bytes)?) };
        let value = take_item(bytes)?;
        match known.iter().position(|field| field.tag == tag) {
            Some(index) => values[index] = Some(value),
            None => keep(&start[..start.len() - bytes.len()], required_as, &mut unknown)?,
        }
    }
}

#[cold]
fn keep(field: &[u8], required_as: Option<&[u8]>, unknown: &mut Unknown) -> Result<(), FieldError> {
    if let Some(name) = required_as {
        let name = &name[..name.len().min(NAME_LEN_MAX)];
        return Err(FieldError::UnknownRequired(String::from_utf8_lossy(name).into_owned()));
    }
    if unknown.0.len() + field.len() > UNKNOWN_LEN_MAX {
        return Err(FieldError::TooMuchUnknown);
    }
    unknown.0.extend_from_slice(field);
    Ok(())
}

/// Reads a value that [`Field::put_number`] wrote.
///
/// # Errors
/// The value has more than 8 bytes.
#[inline]
pub fn number(value: &[u8]) -> Result<u64, FieldError> {
    if value.len() > 8 {
        return Err(FieldError::Malformed);
    }
    Ok(value.iter().rev().fold(0, |number, byte| (number << 8) | u64::from(*byte)))
}

/// Reads a value as a text.
///
/// # Errors
/// The value is not UTF-8.
pub fn text(value: &[u8]) -> Result<&str, FieldError> {
    std::str::from_utf8(value).map_err(|_| FieldError::Malformed)
}

/// Appends bytes after their length. A value with several parts consists of such items.
#[inline]
pub fn put_item(item: &[u8], into: &mut BytesMut) {
    let mut len = item.len();
    while len >= usize::from(MORE) {
        into.extend_from_slice(&[len as u8 | MORE]);
        len >>= 7;
    }
    into.extend_from_slice(&[len as u8]);
    into.extend_from_slice(item);
}

/// Takes what [`put_item`] wrote from the front of `bytes`.
///
/// # Errors
/// The item is truncated, or has 256 MiB or more.
#[inline]
pub fn take_item<'a>(bytes: &mut &'a [u8]) -> Result<&'a [u8], FieldError> {
    let mut len = 0;
    for shift in [0, 7, 14, 21] {
        let byte = take_byte(bytes)?;
        len |= usize::from(byte & !MORE) << shift;
        if byte < MORE {
            let (item, rest) = bytes.split_at_checked(len).ok_or(FieldError::Malformed)?;
            *bytes = rest;
            return Ok(item);
        }
    }
    Err(FieldError::Malformed)
}

#[inline]
fn take_byte(bytes: &mut &[u8]) -> Result<u8, FieldError> {
    let (first, rest) = bytes.split_first().ok_or(FieldError::Malformed)?;
    *bytes = rest;
    Ok(*first)
}
