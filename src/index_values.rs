//! The types that an index function returns. Integers and texts are encoded as the [keys of maps](crate::collections::key) are.
//!
//! ```text
//!  None             `!`. `Some` is encoded as its content is
//!  float            `#` for NaN, otherwise `f` and 8 bytes that sort as the numbers do
//!  time             `t` and 12 bytes
//! ```

pub(crate) mod rows;
pub(crate) mod time;

use std::collections::{BTreeSet, HashSet};
use std::time::SystemTime;

use tumen_core::entities::indexes::PartType;

use self::time::Time;
use crate::collections::{AsKey, Key};

const NONE: u8 = b'!';
const NAN: u8 = b'#';
/// Follows the tags of `None` and NaN, which are in no range, and precedes all others.
pub(crate) const ORDERED: u8 = b'$';
const FLOAT: u8 = b'f';
const SIGN_BIT: u64 = 1 << 63;

/// A type that can be an index value, or one part of a tuple in an index. Only tumen implements this trait.
///
/// | Type | Sort order |
/// |---|---|
/// | an integer of up to 64 bits, `bool`, `SystemTime` | as in Rust |
/// | `f32`, `f64` | NaN comes first. All NaNs are equal, and `-0.0` is stored as `0.0` |
/// | `String`, `&str` | by their bytes |
/// | an enum with [`IndexEnum`](crate::index::IndexEnum) | by the names of its variants |
/// | an `Option` of any of these types, within a tuple | `None` comes first |
#[diagnostic::on_unimplemented(
    message = "an index cannot sort by `{Self}`",
    note = "use a number, a `bool`, a text or a `SystemTime`, or derive `tumen::index::IndexEnum` for an enum without fields"
)]
pub trait IndexPart {
    /// The type that this part has in the results of a lookup.
    type Owned: IndexValue + IndexPart;

    #[doc(hidden)]
    fn write_part(&self, into: &mut Vec<u8>);
}

/// The type of an index's values: an owned [`IndexPart`], or a tuple of up to eight such parts. Only tumen
/// implements this trait.
pub trait IndexValue: Sized + Send + 'static {
    #[doc(hidden)]
    const PARTS: &'static [PartType];

    #[doc(hidden)]
    fn read_value(from: &mut &[u8]) -> Option<Self>;
}

/// A type that an index function can return. Only tumen implements this trait.
///
/// | If the function returns | The entity is indexed under |
/// |---|---|
/// | an [`IndexPart`], or a tuple of up to eight parts | one value |
/// | an `Option` | one value, or no value for `None`. If you also want to find the entities with `None`, return a tuple: `(self.agent,)` |
/// | a `Vec`, slice, array, `BTreeSet` or `HashSet` | each distinct value in the collection |
#[diagnostic::on_unimplemented(
    message = "an index cannot have `{Self}` as its values",
    note = "return a number, a `bool`, a text, a `SystemTime`, an enum that derives `tumen::index::IndexEnum` or a tuple of up to eight, or an `Option` or a `Vec` of those"
)]
pub trait IndexValues {
    /// The type of one value.
    type Value: IndexValue;

    #[doc(hidden)]
    fn write_values(&self, into: &mut Vec<Vec<u8>>);
}

macro_rules! single_values {
    ($($type:ty),*) => {$(
        impl IndexValues for $type {
            type Value = <Self as IndexPart>::Owned;

            fn write_values(&self, into: &mut Vec<Vec<u8>>) {
                let mut value = Vec::with_capacity(USUAL_LEN);
                self.write_part(&mut value);
                into.push(value);
            }
        }
    )*};
}

macro_rules! key_values {
    ($part:ident: $($type:ty),*) => {$(
        impl IndexPart for $type {
            type Owned = Self;

            fn write_part(&self, into: &mut Vec<u8>) {
                self.write_key(into);
            }
        }

        impl IndexValue for $type {
            const PARTS: &'static [PartType] = &[PartType::$part];

            fn read_value(from: &mut &[u8]) -> Option<Self> {
                Self::read_key(from)
            }
        }

        single_values!($type);
    )*};
}

macro_rules! tuple_values {
    ($(($($part:ident $at:tt),*))*) => {$(
        impl<$($part: IndexValue + IndexPart),*> IndexValue for ($($part,)*) {
            const PARTS: &'static [PartType] = &[$($part::PARTS[0]),*];

            fn read_value(from: &mut &[u8]) -> Option<Self> {
                Some(($($part::read_value(from)?,)*))
            }
        }

        impl<$($part: IndexPart),*> IndexValues for ($($part,)*) {
            type Value = ($($part::Owned,)*);

            fn write_values(&self, into: &mut Vec<Vec<u8>>) {
                let mut value = Vec::with_capacity(USUAL_LEN);
                $(self.$at.write_part(&mut value);)*
                into.push(value);
            }
        }
    )*};
}

macro_rules! several_values {
    ($([$($parameters:tt)*] $type:ty),*) => {$(
        impl<T: IndexValues, $($parameters)*> IndexValues for $type {
            type Value = T::Value;

            fn write_values(&self, into: &mut Vec<Vec<u8>>) {
                self.iter().for_each(|values| values.write_values(into));
            }
        }
    )*};
}

key_values!(Integer: u8, u16, u32, u64, usize, i8, i16, i32, i64, isize);
key_values!(Text: String);
single_values!(str, bool, f32, f64, SystemTime);
tuple_values! {
    (A 0)
    (A 0, B 1)
    (A 0, B 1, C 2)
    (A 0, B 1, C 2, D 3)
    (A 0, B 1, C 2, D 3, E 4)
    (A 0, B 1, C 2, D 3, E 4, F 5)
    (A 0, B 1, C 2, D 3, E 4, F 5, G 6)
    (A 0, B 1, C 2, D 3, E 4, F 5, G 6, H 7)
}
several_values!([] Option<T>, [] Vec<T>, [] [T], [const N: usize] [T; N], [] BTreeSet<T>, [S] HashSet<T, S>);

impl IndexPart for str {
    type Owned = String;

    fn write_part(&self, into: &mut Vec<u8>) {
        self.write_key(into);
    }
}

impl IndexPart for bool {
    type Owned = Self;

    fn write_part(&self, into: &mut Vec<u8>) {
        u8::from(*self).write_key(into);
    }
}

impl IndexValue for bool {
    const PARTS: &'static [PartType] = &[PartType::Bool];

    fn read_value(from: &mut &[u8]) -> Option<Self> {
        Some(u8::read_key(from)? != 0)
    }
}

impl IndexPart for f64 {
    type Owned = Self;

    fn write_part(&self, into: &mut Vec<u8>) {
        if self.is_nan() {
            return into.push(NAN);
        }
        // The sum turns -0.0 into 0.0. The bits of a negative number grow as it falls, so they are inverted.
        let bits = (self + 0.0).to_bits();
        into.push(FLOAT);
        into.extend(if bits & SIGN_BIT == 0 { bits | SIGN_BIT } else { !bits }.to_be_bytes());
    }
}

impl IndexValue for f64 {
    const PARTS: &'static [PartType] = &[PartType::Float];

    fn read_value(from: &mut &[u8]) -> Option<Self> {
        if read_tag(NAN, from) {
            return Some(Self::NAN);
        }
        let (bytes, rest) = from.strip_prefix(&[FLOAT])?.split_first_chunk()?;
        *from = rest;
        let bits = u64::from_be_bytes(*bytes);
        Some(Self::from_bits(if bits & SIGN_BIT == 0 { !bits } else { bits ^ SIGN_BIT }))
    }
}

impl IndexPart for f32 {
    type Owned = Self;

    fn write_part(&self, into: &mut Vec<u8>) {
        f64::from(*self).write_part(into);
    }
}

impl IndexValue for f32 {
    const PARTS: &'static [PartType] = &[PartType::ShortFloat];

    fn read_value(from: &mut &[u8]) -> Option<Self> {
        Some(f64::read_value(from)? as Self)
    }
}

impl IndexPart for SystemTime {
    type Owned = Self;

    fn write_part(&self, into: &mut Vec<u8>) {
        Time::of(*self).write(into);
    }
}

impl IndexValue for SystemTime {
    const PARTS: &'static [PartType] = &[PartType::Time];

    fn read_value(from: &mut &[u8]) -> Option<Self> {
        Time::read(from)?.to_system_time()
    }
}

impl<T: IndexPart> IndexPart for Option<T> {
    type Owned = Option<T::Owned>;

    fn write_part(&self, into: &mut Vec<u8>) {
        match self {
            Some(part) => part.write_part(into),
            None => into.push(NONE),
        }
    }
}

impl<T: IndexValue + IndexPart> IndexValue for Option<T> {
    const PARTS: &'static [PartType] = {
        assert!(
            !T::PARTS[0].is_optional(),
            "an index cannot tell `None` from `Some(None)`; flatten the option"
        );
        &[PartType::Optional(&T::PARTS[0])]
    };

    fn read_value(from: &mut &[u8]) -> Option<Self> {
        if read_none(from) { Some(None) } else { T::read_value(from).map(Some) }
    }
}

impl<T: IndexPart + ?Sized> IndexPart for &T {
    type Owned = T::Owned;

    fn write_part(&self, into: &mut Vec<u8>) {
        T::write_part(self, into);
    }
}

impl<T: IndexValues + ?Sized> IndexValues for &T {
    type Value = T::Value;

    fn write_values(&self, into: &mut Vec<Vec<u8>>) {
        T::write_values(self, into);
    }
}

/// Takes a `None` from the beginning of a row, if it has one.
pub(crate) fn read_none(from: &mut &[u8]) -> bool {
    read_tag(NONE, from)
}

fn read_tag(tag: u8, from: &mut &[u8]) -> bool {
    let Some(rest) = from.strip_prefix(&[tag]) else { return false };
    *from = rest;
    true
}

/// Length of a value that needs only one allocation, in bytes.
const USUAL_LEN: usize = 32;
