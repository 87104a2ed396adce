//! The message of a method, and the reply that follows from its return type.

use std::marker::PhantomData;
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tumen_core::encoding;

use super::errors::MethodError;
use crate::error::Error;
use crate::message::Message;
use crate::message::plain::PlainMethod;

/// The method of an actor whose parameters are the struct `P`.
pub trait Method<P>: Sized + 'static {
    /// The value that it returns.
    type Reply: Serialize + DeserializeOwned + Send + 'static;
    /// The error that its callers receive.
    type Error: MethodError;
    /// See [`Message::name`].
    const NAME: &'static str;
    /// See [`Message::IDEMPOTENT`].
    const IDEMPOTENT: bool = false;
    /// See [`Message::WITH_KEY`].
    const WITH_KEY: bool = false;
    /// See `Message::ONLY_READS`.
    const ONLY_READS: bool = false;
    /// See `Message::IS_FUNCTION`.
    const IS_FUNCTION: bool = false;
    /// See `Message::IS_SELF_CONTAINED`.
    const IS_SELF_CONTAINED: bool = false;
    /// See `Message::PLAIN_METHOD`.
    const PLAIN_METHOD: Option<PlainMethod<MethodMessage<Self, P>, Self::Reply>> = None;
    /// See [`Message::CALL_DEADLINE`].
    const CALL_DEADLINE: Option<Duration> = None;
    /// See [`Message::ENDS_WITH_CALLER`].
    const ENDS_WITH_CALLER: bool = false;
    /// See [`Message::CONCURRENCY_LIMIT`].
    const CONCURRENCY_LIMIT: Option<&'static str> = None;
    /// See `Message::MARK_PARAMETERS`.
    const MARK_PARAMETERS: Option<MarkParameters<MethodMessage<Self, P>>> = None;
}

/// See `Message::MARK_PARAMETERS`.
pub type MarkParameters<M> = fn(&M, &mut Vec<u8>);

/// Tells a node that doesn't know a parameter whether it has its default.
pub fn mark_parameter<T: Serialize>(message: &mut Vec<u8>, name: &str, value: &T, default: fn() -> T) {
    encoding::mark_parameter(message, name, &|| encoding::encode(value), &|| encoding::encode(&default()));
}

/// A reference to an actor, for the `within` that the macros add to its typed calls.
pub trait Within {
    /// Returns a reference whose calls wait this long.
    fn within(reference: &Self, time: Duration) -> Self;
}

/// A call of a method. It is encoded as its parameters are.
#[derive(Serialize, Deserialize)]
#[serde(transparent)]
#[must_use = "a message does nothing until it is sent"]
pub struct MethodMessage<E, P>(pub P, #[serde(skip)] PhantomData<fn() -> E>);

impl<E, P> MethodMessage<E, P> {
    /// Creates the message.
    pub const fn new(parameters: P) -> Self {
        Self(parameters, PhantomData)
    }
}

impl<E: Method<P>, P: Serialize + DeserializeOwned + Send + 'static> Message for MethodMessage<E, P> {
    type Reply = E::Reply;

    const IDEMPOTENT: bool = E::IDEMPOTENT;
    const WITH_KEY: bool = E::WITH_KEY;
    const ONLY_READS: bool = E::ONLY_READS;
    const IS_FUNCTION: bool = E::IS_FUNCTION;
    const IS_SELF_CONTAINED: bool = E::IS_SELF_CONTAINED;
    const PLAIN_METHOD: Option<PlainMethod<Self, E::Reply>> = E::PLAIN_METHOD;
    const CALL_DEADLINE: Option<Duration> = E::CALL_DEADLINE;
    const ENDS_WITH_CALLER: bool = E::ENDS_WITH_CALLER;
    const CONCURRENCY_LIMIT: Option<&'static str> = E::CONCURRENCY_LIMIT;
    const MARK_PARAMETERS: Option<MarkParameters<Self>> = E::MARK_PARAMETERS;

    fn name() -> &'static str {
        E::NAME
    }
}

/// The return type of a method. `IS_RESULT` comes from [`ReturnType`].
pub trait Returns<const IS_RESULT: bool> {
    /// The type itself, or the value of a `Result`.
    type Reply;
    /// [`Error`], or the error of a `Result`.
    type Error;

    /// Repeats the trait's parameter, which the macros don't know.
    const MAY_FAIL: bool = IS_RESULT;

    /// Converts the returned value.
    fn into_result(self) -> Result<Self::Reply, Self::Error>;
}

impl<T> Returns<false> for T {
    type Reply = T;
    type Error = Error;

    #[inline]
    fn into_result(self) -> Result<T, Error> {
        Ok(self)
    }
}

impl<T, E> Returns<true> for Result<T, E> {
    type Reply = T;
    type Error = E;

    #[inline]
    fn into_result(self) -> Self {
        self
    }
}

/// `ReturnType::<T>::IS_RESULT` is the inherent constant for a `Result`, and that of [`IsNoResult`] for any other type.
pub struct ReturnType<T>(PhantomData<T>);

impl<T, E> ReturnType<Result<T, E>> {
    /// See the type.
    pub const IS_RESULT: bool = true;
}

/// See [`ReturnType`].
pub trait IsNoResult {
    /// See [`ReturnType`].
    const IS_RESULT: bool = false;
}

impl<T> IsNoResult for ReturnType<T> {}

/// The value of a method that replies later. The trait exists for its error.
#[diagnostic::on_unimplemented(
    message = "a method with a `ReplyTo` cannot also return `{Self}`",
    note = "return nothing or a `Result<()>`, and answer with `reply.send(value)`"
)]
pub trait NoReply: Sized {
    /// Does nothing.
    fn check(self) {}
}

impl NoReply for () {}

/// A child without `start`. The trait exists for its error.
#[diagnostic::on_unimplemented(
    message = "the child `{Self}` has neither `start` nor `Default`",
    note = "add `fn start(..) -> Self` to this block, or derive `Default`"
)]
pub trait StartsAsDefault {
    /// Returns the default.
    fn initial() -> Self;
}

#[diagnostic::do_not_recommend]
impl<C: Default> StartsAsDefault for C {
    fn initial() -> Self {
        Self::default()
    }
}
