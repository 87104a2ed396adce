//! The content of a message with an idempotency key. It decides whether a second message is a retry of the first.
//!
//! ```text
//!  message ─ serde ─▶ Content ─┬─ digest ─▶ one hash for each field: compared with the digest that is stored with the key
//!                              └─ migrations ─▶ the bytes that an earlier attempt may have had, if its key has no digest
//! ```
//!
//! Bytes can't decide it. A `HashMap` has another order in each process, and a deploy adds fields.

mod digest;
mod serializer;
#[cfg(test)]
mod tests;

use serde::Serialize;

pub use digest::Digest;

use crate::encoding;

/// A message without its Rust type.
#[derive(Clone, Debug)]
pub struct Content(pub(crate) Value);

impl Content {
    /// Reads the content of a message.
    ///
    /// # Errors
    /// The message's own `Serialize` returned an error.
    pub fn of<T: Serialize>(message: &T) -> Result<Self, encoding::Error> {
        serializer::value_of(message).map(Self)
    }
}

#[derive(Clone, Debug)]
pub(crate) enum Value {
    Unit,
    None,
    /// A field that `skip_serializing_if` left out.
    Skipped,
    Bool(bool),
    Unsigned(u128),
    Signed(i128),
    F32(f32),
    F64(f64),
    Text(Box<str>),
    Bytes(Box<[u8]>),
    Some(Box<Self>),
    Variant(&'static str, Option<Box<Self>>),
    Struct(Vec<(&'static str, Self)>),
    Seq(Box<Seq>),
    Map(Box<Map>),
}

#[derive(Clone, Debug)]
pub(crate) struct Seq {
    pub(crate) kind: SeqKind,
    pub(crate) has_len: bool,
    /// The first elements of a list, as long as they are numbers below 256. A `Vec<u8>` thus takes one byte for each.
    pub(crate) small: Vec<u8>,
    pub(crate) rest: Vec<Value>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SeqKind {
    List,
    /// The order of the elements has no meaning.
    Set,
    /// The elements are the fields of a tuple struct.
    Fields,
}

#[derive(Clone, Debug)]
pub(crate) struct Map {
    pub(crate) has_len: bool,
    /// Fields of a struct that serde writes as a map, because of `flatten`.
    pub(crate) fields: Vec<(Value, Value)>,
    pub(crate) entries: Vec<(Value, Value)>,
}
