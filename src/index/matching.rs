//! Converts the argument of a lookup into a range of rows.

use std::ops::{Bound, Range, RangeBounds, RangeFrom, RangeFull, RangeInclusive, RangeTo, RangeToInclusive};
use std::time::SystemTime;

use tumen_core::entities::indexes::requests::RowRange;

use crate::index_values::{IndexPart, IndexValue, ORDERED};

/// Follows all that can follow a part or the beginning of a text, because no tag and no UTF-8 has this byte.
const BEHIND: u8 = u8::MAX;

/// What a lookup can search for in an index with values of type `V`. Only tumen implements this trait.
///
/// | Argument | Matches |
/// |---|---|
/// | `7`, `"ann"`, `true`, `Status::Open` | exactly this value. For an optional part, you can also pass `Some(7)`, `Some("ann")` or `None` |
/// | `..now`, `3..=9`, `"a".."n"` | the values in this range. No range contains `None` or NaN, and a range that has one of them as a bound is empty |
/// | `..` | all values |
/// | [`Prefix::new("an")`](Prefix) | the strings that start with this prefix |
/// | `("ann", 7)`, `("ann", ..now)`, `("ann", ..)`, `(Prefix::new("an"),)` | the tuples whose leading parts match. The last part that you give can have any of the forms above |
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

/// A part of an index value for which a lookup takes an `Option` by value. Strings are borrowed instead,
/// because the compiler couldn't infer the type of a bare `None` if both forms were allowed.
pub trait PlainPart: IndexPart {}

/// Matches the strings that start with this prefix.
#[derive(Clone, Copy, Debug)]
pub struct Prefix<T>(T);

impl<T: AsRef<str>> Prefix<T> {
    /// Creates a prefix to pass to a lookup.
    pub const fn new(beginning: T) -> Self {
        Self(beginning)
    }
}

macro_rules! equal_matches {
    ($($type:ty),*) => {$(
        impl PlainPart for $type {}
        equal_matches!($type, &$type => $type);
        equal_matches!($type, &$type => Option<$type>);
    )*};
    ($($given:ty),* => $value:ty) => {$(
        impl Equals<$value> for $given {}

        impl Match<$value> for $given {
            fn rows(&self, leading: &[u8]) -> RowRange {
                equal_rows(leading, self)
            }
        }
    )*};
}

macro_rules! range_matches {
    ($($range:ident),*) => {$(
        impl<V, T: Equals<V>> Match<V> for $range<T> {
            fn rows(&self, leading: &[u8]) -> RowRange {
                const {
                    let is_enum = <T::Owned as IndexValue>::PARTS[0].is_enum();
                    assert!(!is_enum, "an index sorts an enum by its names, so it has no ranges; index a number");
                }
                let rows = |part: &T| equal_rows(leading, part);
                between(leading, self.start_bound().map(rows), self.end_bound().map(rows))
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

equal_matches!(u8, u16, u32, u64, usize, i8, i16, i32, i64, isize, f32, f64, bool, SystemTime);
equal_matches!(String, &String, &str => String);
equal_matches!(String, &String, &str, Option<&str> => Option<String>);
range_matches!(Range, RangeFrom, RangeInclusive, RangeTo, RangeToInclusive);
tuple_matches! {
    (A): => A 0;
    (A, B): => A 0;
    (A, B): X A 0 => B 1;
    (A, B, C): => A 0;
    (A, B, C): X A 0 => B 1;
    (A, B, C): X A 0, Y B 1 => C 2;
    (A, B, C, D): => A 0;
    (A, B, C, D): X A 0 => B 1;
    (A, B, C, D): X A 0, Y B 1 => C 2;
    (A, B, C, D): X A 0, Y B 1, Z C 2 => D 3;
    (A, B, C, D, E): => A 0;
    (A, B, C, D, E): X A 0 => B 1;
    (A, B, C, D, E): X A 0, Y B 1 => C 2;
    (A, B, C, D, E): X A 0, Y B 1, Z C 2 => D 3;
    (A, B, C, D, E): X A 0, Y B 1, Z C 2, W D 3 => E 4;
    (A, B, C, D, E, F): => A 0;
    (A, B, C, D, E, F): X A 0 => B 1;
    (A, B, C, D, E, F): X A 0, Y B 1 => C 2;
    (A, B, C, D, E, F): X A 0, Y B 1, Z C 2 => D 3;
    (A, B, C, D, E, F): X A 0, Y B 1, Z C 2, W D 3 => E 4;
    (A, B, C, D, E, F): X A 0, Y B 1, Z C 2, W D 3, V E 4 => F 5;
    (A, B, C, D, E, F, G): => A 0;
    (A, B, C, D, E, F, G): X A 0 => B 1;
    (A, B, C, D, E, F, G): X A 0, Y B 1 => C 2;
    (A, B, C, D, E, F, G): X A 0, Y B 1, Z C 2 => D 3;
    (A, B, C, D, E, F, G): X A 0, Y B 1, Z C 2, W D 3 => E 4;
    (A, B, C, D, E, F, G): X A 0, Y B 1, Z C 2, W D 3, V E 4 => F 5;
    (A, B, C, D, E, F, G): X A 0, Y B 1, Z C 2, W D 3, V E 4, U F 5 => G 6;
    (A, B, C, D, E, F, G, H): => A 0;
    (A, B, C, D, E, F, G, H): X A 0 => B 1;
    (A, B, C, D, E, F, G, H): X A 0, Y B 1 => C 2;
    (A, B, C, D, E, F, G, H): X A 0, Y B 1, Z C 2 => D 3;
    (A, B, C, D, E, F, G, H): X A 0, Y B 1, Z C 2, W D 3 => E 4;
    (A, B, C, D, E, F, G, H): X A 0, Y B 1, Z C 2, W D 3, V E 4 => F 5;
    (A, B, C, D, E, F, G, H): X A 0, Y B 1, Z C 2, W D 3, V E 4, U F 5 => G 6;
    (A, B, C, D, E, F, G, H): X A 0, Y B 1, Z C 2, W D 3, V E 4, U F 5, T G 6 => H 7;
}

impl<V: PlainPart> Equals<Option<V>> for Option<V> {}

impl<V: PlainPart> Match<Option<V>> for Option<V> {
    fn rows(&self, leading: &[u8]) -> RowRange {
        equal_rows(leading, self)
    }
}

impl<V> Match<V> for RangeFull {
    fn rows(&self, leading: &[u8]) -> RowRange {
        beginning_with(leading.to_vec())
    }
}

impl<T: AsRef<str>> Match<String> for Prefix<T> {
    fn rows(&self, leading: &[u8]) -> RowRange {
        prefix_rows(leading, self.0.as_ref())
    }
}

impl<T: AsRef<str>> Match<Option<String>> for Prefix<T> {
    fn rows(&self, leading: &[u8]) -> RowRange {
        prefix_rows(leading, self.0.as_ref())
    }
}

/// The rows that have this part after `leading`.
pub fn equal_rows(leading: &[u8], part: &impl IndexPart) -> RowRange {
    beginning_with(extended(leading, part))
}

pub(super) fn prefix_rows(leading: &[u8], prefix: &str) -> RowRange {
    let mut start = extended(leading, &prefix);
    // Two zeros end a text.
    start.truncate(start.len() - 2);
    beginning_with(start)
}

/// The rows whose keys begin with these bytes.
pub(super) fn beginning_with(start: Vec<u8>) -> RowRange {
    RowRange { end: [&start[..], &[BEHIND]].concat(), start }
}

/// Each bound has the rows of its value.
fn between(leading: &[u8], low: Bound<RowRange>, high: Bound<RowRange>) -> RowRange {
    let ordered = [leading, &[ORDERED]].concat();
    let start = match low {
        Bound::Included(rows) | Bound::Excluded(rows) if rows.start < ordered => return RowRange::default(),
        Bound::Included(rows) => rows.start,
        Bound::Excluded(rows) => rows.end,
        Bound::Unbounded => ordered,
    };
    let end = match high {
        Bound::Included(rows) => rows.end,
        Bound::Excluded(rows) => rows.start,
        Bound::Unbounded => [leading, &[BEHIND]].concat(),
    };
    RowRange { start, end }
}

pub(super) fn extended(leading: &[u8], part: &impl IndexPart) -> Vec<u8> {
    let mut bytes = leading.to_vec();
    part.write_part(&mut bytes);
    bytes
}
