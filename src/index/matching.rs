//! Converts the argument of a lookup into a range of rows.

use std::ops::{Bound, Range, RangeBounds, RangeFrom, RangeFull, RangeInclusive, RangeTo, RangeToInclusive};

use tumen_core::entities::index::requests::RowRange;

use super::values::IndexPart;

/// Follows all that can follow a part or the beginning of a text, because no tag and no UTF-8 has this byte.
const BEHIND: u8 = u8::MAX;

/// The values of type `V` that a lookup asks for. Only tumen implements this trait.
///
/// | Argument | Matches |
/// |---|---|
/// | `7`, `"ann"`, `true` | this value |
/// | `..now`, `3..=9`, `"a".."n"`, `..` | a range |
/// | [`Prefix::new("an")`](Prefix) | the texts that begin so |
/// | `("ann", 7)`, `("ann", ..now)`, `("ann", ..)`, `(Prefix::new("an"),)` | tuples by their first parts. The last given part is any of the above |
#[diagnostic::on_unimplemented(
    message = "`{Self}` matches no values of the type `{V}`",
    note = "pass a value, a range or a `Prefix`; for a tuple pass its first parts, as in `(\"ann\", ..)`"
)]
pub trait Match<V> {
    /// `leading` has the parts that precede it.
    #[doc(hidden)]
    fn rows(&self, leading: &[u8]) -> RowRange;
}

/// A `V` or a reference to one, such as a `&str` for a `String`. Only tumen implements this trait.
pub trait Equals<V>: IndexPart {}

/// Matches the texts that begin with this one.
#[derive(Clone, Copy, Debug)]
pub struct Prefix<T>(T);

impl<T: AsRef<str>> Prefix<T> {
    /// Creates the argument of a lookup.
    pub const fn new(beginning: T) -> Self {
        Self(beginning)
    }
}

macro_rules! equal_matches {
    ($($type:ty),*) => {$(
        equal_matches!($type => $type);
        equal_matches!(&$type => $type);
    )*};
    ($given:ty => $value:ty) => {
        impl Equals<$value> for $given {}

        impl Match<$value> for $given {
            fn rows(&self, leading: &[u8]) -> RowRange {
                beginning_with(extended(leading, self))
            }
        }
    };
}

macro_rules! range_matches {
    ($($range:ident),*) => {$(
        impl<V, T: Equals<V>> Match<V> for $range<T> {
            fn rows(&self, leading: &[u8]) -> RowRange {
                between::<T>(leading, self.start_bound(), self.end_bound())
            }
        }
    )*};
}

macro_rules! tuple_matches {
    ($(($($part:ident),*): $($given:ident $equal:ident $at:tt),* => $last:ident $last_at:tt;)*) => {$(
        impl<$($part,)* $($given: Equals<$equal>,)* Last: Match<$last>> Match<($($part,)*)> for ($($given,)* Last,) {
            fn rows(&self, leading: &[u8]) -> RowRange {
                $(let leading = &extended(leading, &self.$at);)*
                self.$last_at.rows(leading)
            }
        }
    )*};
}

equal_matches!(u8, u16, u32, u64, usize, i8, i16, i32, i64, isize, bool, String);
equal_matches!(&str => String);
range_matches!(Range, RangeFrom, RangeInclusive, RangeTo, RangeToInclusive);
tuple_matches! {
    (A, B): => A 0;
    (A, B): X A 0 => B 1;
    (A, B, C): => A 0;
    (A, B, C): X A 0 => B 1;
    (A, B, C): X A 0, Y B 1 => C 2;
}

impl<V> Match<V> for RangeFull {
    fn rows(&self, leading: &[u8]) -> RowRange {
        beginning_with(leading.to_vec())
    }
}

impl<T: AsRef<str>> Match<String> for Prefix<T> {
    fn rows(&self, leading: &[u8]) -> RowRange {
        let mut start = extended(leading, &self.0.as_ref());
        // Two zeros end a text.
        start.truncate(start.len() - 2);
        beginning_with(start)
    }
}

/// The rows whose keys begin with these bytes.
pub(super) fn beginning_with(start: Vec<u8>) -> RowRange {
    RowRange { end: [&start[..], &[BEHIND]].concat(), start }
}

fn between<T: IndexPart>(leading: &[u8], low: Bound<&T>, high: Bound<&T>) -> RowRange {
    let all = beginning_with(leading.to_vec());
    let equal = |part: &T| beginning_with(extended(leading, part));
    let start = match low {
        Bound::Included(part) => equal(part).start,
        Bound::Excluded(part) => equal(part).end,
        Bound::Unbounded => all.start,
    };
    let end = match high {
        Bound::Included(part) => equal(part).end,
        Bound::Excluded(part) => equal(part).start,
        Bound::Unbounded => all.end,
    };
    RowRange { start, end }
}

pub(super) fn extended(leading: &[u8], part: &impl IndexPart) -> Vec<u8> {
    let mut bytes = leading.to_vec();
    part.write_part(&mut bytes);
    bytes
}
