//! Tags: the first byte of each value, which determines its layout.
//!
//! Lengths and references to names are LEB128: seven bits per byte, the lowest first. Numbers and floats are
//! little-endian. The first occurrence of a name is a 0, its length and its text. Later occurrences are its position in
//! the order of first occurrences, from 1.

/// 0 to 127: the number itself.
pub(super) const SMALL_MAX: u8 = 0x7f;
/// Plus 0 to 31: a text of that many bytes.
pub(super) const TEXT: u8 = 0x80;
pub(super) const TEXT_SMALL_MAX: usize = 31;
/// Plus 0 to 15: a struct with that many fields, each with name and value.
pub(super) const STRUCT: u8 = 0xa0;
/// Plus 0 to 15: a sequence of that many values.
pub(super) const SEQ: u8 = 0xb0;
pub(super) const SMALL_LEN_MAX: usize = 15;

pub(super) const NONE: u8 = 0xc0;
/// Precedes the value of a `Some` only if the value itself begins with [`NONE`], [`SOME`] or [`UNIT`]. `T` and
/// `Option<T>` can therefore read each other's values.
pub(super) const SOME: u8 = 0xc1;
pub(super) const UNIT: u8 = 0xc2;
pub(super) const FALSE: u8 = 0xc3;
pub(super) const TRUE: u8 = 0xc4;
pub(super) const U8: u8 = 0xc5;
pub(super) const U16: u8 = 0xc6;
pub(super) const U32: u8 = 0xc7;
pub(super) const U64: u8 = 0xc8;
pub(super) const U128: u8 = 0xc9;
/// Negative numbers, here and for the next four tags.
pub(super) const I8: u8 = 0xca;
pub(super) const I16: u8 = 0xcb;
pub(super) const I32: u8 = 0xcc;
pub(super) const I64: u8 = 0xcd;
pub(super) const I128: u8 = 0xce;
pub(super) const F32: u8 = 0xcf;
pub(super) const F64: u8 = 0xd0;
/// A length, then that many bytes of text.
pub(super) const LONG_TEXT: u8 = 0xd1;
/// A length, then that many bytes.
pub(super) const BYTES: u8 = 0xd2;
/// As [`BYTES`], for a sequence of numbers below 256. A `Vec<u8>` therefore takes one byte per element.
pub(super) const BYTE_SEQ: u8 = 0xd3;
/// A length, then that many values.
pub(super) const LONG_SEQ: u8 = 0xd4;
/// A length, then that many fields.
pub(super) const LONG_STRUCT: u8 = 0xd5;
/// A length, then that many pairs of key and value.
pub(super) const MAP: u8 = 0xd6;
/// Values until [`END`].
pub(super) const OPEN_SEQ: u8 = 0xd7;
/// Pairs of key and value until [`END`].
pub(super) const OPEN_MAP: u8 = 0xd8;
pub(super) const END: u8 = 0xd9;
/// Name of a variant without a value.
pub(super) const UNIT_VARIANT: u8 = 0xda;
/// Name of a variant, then its value: a single value, a sequence or a struct.
pub(super) const VARIANT: u8 = 0xdb;

/// True if this byte is a whole value, and that value is empty.
pub(super) const fn is_blank(first: u8) -> bool {
    matches!(first, 0 | TEXT | STRUCT | SEQ | NONE | UNIT | FALSE)
}

/// Appends a length, or a reference to a name.
#[inline]
pub(super) fn write_length(out: &mut Vec<u8>, mut length: usize) {
    while length >= 0x80 {
        out.push(length as u8 | 0x80);
        length >>= 7;
    }
    out.push(length as u8);
}
