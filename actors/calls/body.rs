//! The body of a message: encoded bytes, or a value that stays within this process.
//!
//! A *plain* message has only parameters that encoding and decoding would return unchanged, so a local actor can receive
//! the value itself. The box that carries the message also carries the reply back. If the actor returns the message
//! unhandled, for example because it moves, the message is encoded then, and continues like any other.

use std::any::Any;
use std::fmt;

use bytes::Bytes;

/// A plain message, with the place for its reply.
pub trait PlainMessage: Any + Send + Sync {
    /// Encodes the message with field names.
    ///
    /// A handler consumes its message only if no outcome of that handler leads to a retry. A consumed message encodes as
    /// an empty body, which every receiver rejects. So it can never be handled twice.
    fn encode(&mut self) -> Bytes;

    /// Returns the place of the reply, which is an `Option` of the reply's type.
    fn reply(&mut self) -> &mut dyn Any;
}

/// A boxed [`PlainMessage`] and its length.
pub struct PlainBody {
    /// The message.
    pub message: Box<dyn PlainMessage>,
    /// The length that the message would have if it were encoded, in bytes. All limits count this length.
    pub len: usize,
}

/// The body of a message that has not reached its handler.
#[derive(Debug)]
pub enum Body {
    /// Any message.
    Encoded(Bytes),
    /// A message for an actor on this node.
    Plain(PlainBody),
}

/// The body of a message as its handler receives it.
#[allow(missing_debug_implementations, reason = "the message is the user's")]
pub enum Input<'a> {
    /// The handler decodes the message, and encodes its reply.
    Encoded(Bytes),
    /// The handler takes the message from here, and may leave its reply here.
    Plain(&'a mut dyn PlainMessage),
}

impl Body {
    /// Returns the encoded length in bytes.
    #[inline]
    #[expect(clippy::len_without_is_empty, reason = "an empty body is no special case")]
    pub fn len(&self) -> usize {
        match self {
            Self::Encoded(bytes) => bytes.len(),
            Self::Plain(plain) => plain.len,
        }
    }

    /// Returns the encoded message.
    pub fn into_bytes(self) -> Bytes {
        match self {
            Self::Encoded(bytes) => bytes,
            Self::Plain(mut plain) => plain.message.encode(),
        }
    }

    /// Moves the body out, and leaves an empty one.
    #[inline]
    #[must_use]
    pub const fn take(&mut self) -> Self {
        std::mem::replace(self, Self::Encoded(Bytes::new()))
    }

    /// Returns a second body, and keeps this one for a retry. A plain message is encoded for that.
    pub(crate) fn copy(&mut self) -> Self {
        let bytes = self.take().into_bytes();
        *self = Self::Encoded(bytes.clone());
        Self::Encoded(bytes)
    }

    /// Returns the two fields in which a delivery or a queued cast has its body.
    #[inline]
    pub(crate) fn into_parts(self) -> (Bytes, Option<PlainBody>) {
        match self {
            Self::Encoded(bytes) => (bytes, None),
            Self::Plain(plain) => (Bytes::new(), Some(plain)),
        }
    }

    /// Returns the body for one attempt of a call. Encoded bytes also stay here for a retry. A plain message comes back
    /// with the outcome.
    #[inline]
    pub(crate) fn lend(&mut self) -> Self {
        match self {
            Self::Encoded(bytes) => Self::Encoded(bytes.clone()),
            Self::Plain(_) => self.take(),
        }
    }
}

impl<'a> Input<'a> {
    #[inline]
    pub(crate) fn new(encoded: Bytes, plain: Option<&'a mut PlainBody>) -> Self {
        match plain {
            Some(plain) => Self::Plain(&mut *plain.message),
            None => Self::Encoded(encoded),
        }
    }

    /// Returns the encoded message.
    #[inline]
    pub fn into_bytes(self) -> Bytes {
        match self {
            Self::Encoded(bytes) => bytes,
            Self::Plain(message) => message.encode(),
        }
    }
}

impl fmt::Debug for PlainBody {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "PlainBody({} bytes)", self.len)
    }
}
