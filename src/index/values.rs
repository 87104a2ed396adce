//! The types that an index function returns. They are encoded as the [keys of maps](crate::collections::key) are.

use std::collections::{BTreeSet, HashSet};

use super::PartType;
use crate::collections::{AsKey, Key};

/// An integer of up to 64 bits, a `bool` or a text. Texts are sorted by their bytes. Only tumen implements this trait.
#[diagnostic::on_unimplemented(
    message = "an index cannot sort by `{Self}`",
    note = "convert it into an integer, a `bool` or a text"
)]
pub trait IndexPart {
    /// Its type in the results of a lookup.
    type Owned: IndexValue + IndexPart;

    #[doc(hidden)]
    fn write_part(&self, into: &mut Vec<u8>);
}

/// The type of an index's values: an owned [`IndexPart`], or a tuple of two or three. Only tumen implements this trait.
pub trait IndexValue: Sized + Send + 'static {
    #[doc(hidden)]
    const PARTS: &'static [PartType];

    #[doc(hidden)]
    fn read_value(from: &mut &[u8]) -> Option<Self>;
}

/// The result of an index function. Only tumen implements this trait.
///
/// | It returns | The entity has |
/// |---|---|
/// | an [`IndexPart`], or a tuple of two or three | one value |
/// | an `Option` | one value or none |
/// | a `Vec`, slice, array, `BTreeSet` or `HashSet` | each of these values once |
#[diagnostic::on_unimplemented(
    message = "an index cannot have `{Self}` as its values",
    note = "return an integer, a `bool`, a text or a tuple of up to three, or an `Option` or a `Vec` of those"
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
single_values!(str, bool);
tuple_values!((A 0, B 1) (A 0, B 1, C 2));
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

/// Length of a value that needs only one allocation, in bytes.
const USUAL_LEN: usize = 32;
