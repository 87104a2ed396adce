//! Serialisation of users' values with the names of their fields, so that states, changes and messages can differ
//! between two versions of an application.
//!
//! ```text
//! struct   fields, then name and value of each          Vec of structs: each name is written once, then one byte
//! enum     name of the variant, then its value          [cart: {item: "tea", count: 2}, {1: "rye", 2: 1}, ..]
//! ```
//!
//! There are two encodings. [`encode`] writes [`Encoding::Named`], whose layout is described in [`tag`].
//! [`Encoding::Positional`] is bincode 1 with numbers of fixed width, the only encoding of data format 1.
//! [`decode_positional`] reads it, even if the last fields are missing.
//!
//! Named values preserve everything that bincode preserves, including `Some(None)`, 128-bit numbers and the bits of a
//! NaN. The common self-describing formats (MessagePack, CBOR, JSON) read `Some(None)` as `None`.
//!
//! Values are written in human-readable form (`is_human_readable`). serde reads the contents of `flatten`, `untagged`
//! and `tag` types in that form, and a type such as `IpAddr` must be written in the form in which it is read.

mod fingerprint;
pub mod json_number;
mod known_names;
mod parts;
pub mod plain;
mod positional;
mod read;
mod read_back;
mod state_hash;
mod tag;
#[cfg(test)]
mod tests;
mod tree;
pub mod type_names;
mod unknown;
mod write;

use std::fmt::{self, Display};

pub use fingerprint::fingerprint;
pub use parts::{fields_of, struct_of, tuple_of};
pub use positional::{decode_next, decode_positional, decode_prefix};
pub use read::{DecodedValue, decode, decode_reporting_skipped};
pub use read_back::{Reread, StoreError, check_fits_json, check_read_back, reread, store};
pub use state_hash::StateHash;
pub use unknown::{
    Container, Rewrite, SeparateOutcome, SeparateValue, UnknownTypes, check_no_rename, check_parameters,
    has_unknown, keep_unknown, keep_unknown_in, mark_parameter, may_have_unknown, resolve_duplicates,
    rewrite,
};
pub use write::{TypedEncoding, encode, encode_into, encode_with_types};

/// The encoding of `None`, with field names. No other value has it.
pub const NONE: &[u8] = &[tag::NONE];

/// Maximum nesting of structs, sequences, maps, variants and options. A variant and its fields are one level. This depth
/// fits into the 2 MiB stack of a thread.
pub const DEPTH_MAX: u16 = 512;

/// Returns false if an encoded value certainly has no NaN and no infinity. That is much faster than decoding it.
pub fn may_have_non_finite(encoded: &[u8]) -> bool {
    let begins_with_one = |rest: &[u8]| match rest {
        [tag::F32, bits @ ..] => {
            bits.first_chunk().is_some_and(|bits| !f32::from_le_bytes(*bits).is_finite())
        }
        [tag::F64, bits @ ..] => {
            bits.first_chunk().is_some_and(|bits| !f64::from_le_bytes(*bits).is_finite())
        }
        _ => false,
    };
    (0..encoded.len()).any(|at| begins_with_one(&encoded[at..]))
}

/// True for the elements of a `Vec<u8>`, which serde passes one by one. They need not be `'static`, so only their name tells.
/// It only selects the faster of two ways to the same result, and the compiler evaluates it.
#[inline]
fn is_byte<T>() -> bool {
    let name = std::any::type_name::<T>();
    name == std::any::type_name::<u8>() || name == std::any::type_name::<&u8>()
}

/// Encoding of a user's value.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Encoding {
    /// Fields by position, without names: bincode 1. tumen's own messages have it, and so has data of format 1.
    #[default]
    Positional,
    /// Fields and variants by name.
    Named,
}

/// Reason why a value cannot be written, or bytes cannot be read as a value. The message contains the path of the
/// field.
#[derive(Debug)]
pub struct Error(Box<ErrorDetails>);

#[derive(Debug)]
struct ErrorDetails {
    /// Steps from the innermost to the outermost.
    path: Vec<PathSegment>,
    why: String,
    /// Name of a field that occurs twice.
    duplicate: Option<&'static str>,
}

#[derive(Debug)]
enum PathSegment {
    Field(String),
    Element(usize),
}

impl Error {
    #[cold]
    fn new(reason: impl Display) -> Self {
        Self(Box::new(ErrorDetails { path: Vec::new(), why: reason.to_string(), duplicate: None }))
    }

    /// Name of the field that occurs twice, if that is the reason. See [`resolve_duplicates`].
    pub fn duplicate(&self) -> Option<&'static str> {
        self.0.duplicate
    }

    #[cold]
    fn too_deep() -> Self {
        Self::new(format_args!("it is nested more than {DEPTH_MAX} levels deep"))
    }

    #[cold]
    fn in_field(mut self, name: &str) -> Self {
        self.0.path.push(PathSegment::Field(name.to_owned()));
        self
    }

    #[cold]
    fn in_element(mut self, index: usize) -> Self {
        self.0.path.push(PathSegment::Element(index));
        self
    }
}

impl Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ErrorDetails { path, why: reason, .. } = &*self.0;
        for (at, step) in path.iter().rev().enumerate() {
            match step {
                PathSegment::Field(name) if at == 0 => write!(f, "field {name}")?,
                PathSegment::Field(name) => write!(f, ".{name}")?,
                PathSegment::Element(index) if at == 0 => write!(f, "element [{index}]")?,
                PathSegment::Element(index) => write!(f, "[{index}]")?,
            }
        }
        write!(f, "{}{reason}", if path.is_empty() { "" } else { ": " })
    }
}

impl std::error::Error for Error {}

impl serde::ser::Error for Error {
    fn custom<T: Display>(reason: T) -> Self {
        Self::new(reason)
    }
}

impl serde::de::Error for Error {
    fn custom<T: Display>(reason: T) -> Self {
        Self::new(reason)
    }

    fn duplicate_field(field: &'static str) -> Self {
        let mut error = Self::new(format_args!("duplicate field `{field}`"));
        error.0.duplicate = Some(field);
        error
    }
}
