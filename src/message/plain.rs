//! Messages that reach an actor on the sender's node without being encoded.
//!
//! The macros declare a method *plain* if the types of all its parameters are [`Plain`]. They can't know that from a type's
//! name, so they ask the compiler through a [`PlainProbe`].

use std::any::Any;
use std::marker::PhantomData;

use bytes::Bytes;
use parking_lot::Mutex;
use tumen_actors::calls::body::{Input, PlainBody, PlainMessage};
use tumen_core::encoding::Encoding;
use tumen_core::encoding::plain::Plain;
use tumen_core::partitions::request::{BODY_LEN_MAX, CallError, Reply};

use super::{Message, decode_message, encode, encode_message, reply_to};

/// What tumen needs to pass the message `M` of a plain method as a value.
#[allow(missing_debug_implementations, reason = "it consists of functions")]
pub struct PlainMethod<M, R> {
    /// Frees the spare memory of the parameters, and returns the message's encoded length.
    pub prepare: fn(&mut M) -> usize,
    /// Copies the message.
    pub copy: fn(&M) -> M,
    /// The same as `prepare` for a reply. Returns `None` if its type isn't plain.
    pub prepare_reply: fn(&mut R) -> Option<usize>,
    /// True if the method returns a `Result` or has a context, and so may reject its message.
    pub may_reject: bool,
}

/// `PlainProbe::<T>::IS_PLAIN` is the inherent constant for a plain type, and that of [`NotPlain`] for any other. The same
/// holds for its functions.
#[allow(missing_debug_implementations, reason = "it is never created")]
pub struct PlainProbe<T>(PhantomData<T>);

impl<T: Plain> PlainProbe<T> {
    /// See the type.
    pub const IS_PLAIN: bool = true;

    /// See [`PlainMethod::prepare`].
    #[inline]
    pub fn prepare(value: &mut T) -> usize {
        value.free_spare();
        value.encoded_len()
    }

    /// See [`PlainMethod::copy`].
    #[inline]
    pub fn copy(value: &T) -> T {
        value.clone()
    }

    /// See [`PlainMethod::prepare_reply`].
    #[inline]
    pub fn prepare_reply(value: &mut T) -> Option<usize> {
        Some(Self::prepare(value))
    }
}

/// See [`PlainProbe`].
pub trait NotPlain<T> {
    /// See [`PlainProbe`].
    const IS_PLAIN: bool = false;

    /// Exists only so that the macro's output compiles for any type.
    fn prepare(_: &mut T) -> usize {
        unreachable!("a method with such a parameter is not plain")
    }

    /// As [`Self::prepare`].
    fn copy(_: &T) -> T {
        unreachable!("a method with such a parameter is not plain")
    }

    /// Such a reply is encoded.
    #[inline]
    fn prepare_reply(_: &mut T) -> Option<usize> {
        None
    }
}

impl<T> NotPlain<T> for PlainProbe<T> {}

/// A plain message and then its reply. The lock is never taken. It only makes a message `Sync` that is merely `Send`.
struct Carrier<M: Message>(Mutex<Contents<M>>);

struct Contents<M: Message> {
    message: Option<M>,
    reply: Option<M::Reply>,
    /// True if the handler receives a copy, because the message may be sent again after the handler has begun.
    keeps_message: bool,
}

/// The way on which the reply of a handler returns.
pub(crate) struct ReplyWay<'a, M: Message> {
    /// Set if the message was plain.
    place: Option<&'a mut Option<M::Reply>>,
    encoding: Encoding,
}

impl<M: Message> PlainMessage for Carrier<M> {
    fn encode(&mut self) -> Bytes {
        // `into_plain` has checked the length, and nothing else can make a plain value fail.
        let message = self.0.get_mut().message.as_ref();
        message.and_then(|message| encode_message(message, Encoding::Named).ok()).unwrap_or_default()
    }

    fn reply(&mut self) -> &mut dyn Any {
        &mut self.0.get_mut().reply
    }
}

/// Boxes a message for an actor on this node. `is_idempotent`: the sender retries it even if it may have been handled.
///
/// # Errors
/// Returns the message if it has to be encoded. That includes one above the size limit, which the encoder then reports.
#[inline]
pub(crate) fn into_plain<M: Message>(mut message: M, is_idempotent: bool) -> Result<PlainBody, M> {
    let Some(method) = M::PLAIN_METHOD else { return Err(message) };
    let len = (method.prepare)(&mut message);
    if len > BODY_LEN_MAX {
        return Err(message);
    }

    // A rejection changes nothing. So if the partition moves before the rejection has left, the message is sent again.
    let keeps_message = is_idempotent || method.may_reject;
    let contents = Contents { message: Some(message), reply: None, keeps_message };
    Ok(PlainBody { message: Box::new(Carrier(Mutex::new(contents))), len })
}

/// Returns the message for its handler, and the way for the reply.
#[inline]
pub(crate) fn take_message<M: Message>(
    input: Input<'_>,
    encoding: Encoding,
) -> Result<(M, ReplyWay<'_, M>), CallError> {
    let body = match (input, M::PLAIN_METHOD) {
        // The sender's type differs if it is another version of the method, with the same name.
        (Input::Plain(plain), Some(method)) if (&*plain as &dyn Any).is::<Carrier<M>>() => {
            let carrier: &mut Carrier<M> =
                (plain as &mut dyn Any).downcast_mut().expect("its type was checked");
            let Contents { message, reply, keeps_message } = carrier.0.get_mut();
            let message = if *keeps_message { message.as_ref().map(method.copy) } else { message.take() };
            let message = message.expect("a consumed message is not delivered again");
            return Ok((message, ReplyWay { place: Some(reply), encoding }));
        }
        (input, _) => input.into_bytes(),
    };
    Ok((decode_message(&body, encoding)?, ReplyWay { place: None, encoding }))
}

/// Returns the reply that a handler has left in the box of its plain message.
#[inline]
pub(crate) fn take_reply<R: 'static>(plain: &mut PlainBody) -> Option<R> {
    plain.message.reply().downcast_mut::<Option<R>>()?.take()
}

impl<M: Message> ReplyWay<'_, M> {
    /// Leaves a plain reply in the message's box, and encodes any other.
    #[inline]
    pub(crate) fn send(self, mut value: M::Reply) -> Reply {
        if let Some(method) = M::PLAIN_METHOD
            && let Some(place) = self.place
            && (method.prepare_reply)(&mut value).is_some_and(|len| len <= BODY_LEN_MAX)
        {
            *place = Some(value);
            return Ok(Bytes::new());
        }
        reply_to(M::name(), encode(&value, self.encoding))
    }
}
