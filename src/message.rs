//! The users' messages, and the encoding of messages, replies and changes.
//!
//! Users compile each generic function here once for each message, so these only call serde. Entities always have field
//! names, and their functions leave out the other encoding.

mod any_handler;
pub(crate) mod backup;
mod keyed_content;
pub(crate) mod pieces;
pub(crate) mod plain;
pub(crate) mod table;

use std::cell::Cell;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tumen_actors::codec;
use tumen_core::encoding::{self, Encoding};
use tumen_core::partitions::content::Content;
use tumen_core::partitions::reject_reason::RejectReason;
use tumen_core::partitions::request::{BODY_LEN_MAX, CallError, Reply};
use tumen_core::partitions::routing::KEY_LEN_MAX;

pub(crate) use self::any_handler::AnyHandler;
pub(crate) use self::keyed_content::KeyedContent;
use self::plain::PlainMethod;
use crate::error::{self, Error};
use crate::schema::names::TypeProbe;

/// A longer message keeps the buffer in which it was written. A shorter one is copied, so that the thread can use the same
/// buffer again.
const COPIED_LEN_MAX: usize = 4096;

thread_local! {
    static BUFFER: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
    static POSITIONAL_BUFFER: Cell<Option<BytesMut>> = const { Cell::new(None) };
}

/// A request to a worker, and the type of its reply.
///
/// Messages and replies are encoded with the names of their fields and variants, so that nodes with different
/// versions of a type can communicate. A missing field gets its `#[serde(default)]`. A node skips the unknown fields of a
/// reply, but rejects a message with an unknown field that isn't empty. A message or a reply is limited to 8 MiB.
///
/// ```
/// # use tumen::prelude::*;
/// #[derive(Serialize, Deserialize)]
/// struct Add { user: String, n: u32 }
///
/// impl Message for Add {
///     type Reply = u32;
/// }
/// ```
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not a message",
    label = "not a message",
    note = "derive Serialize and Deserialize, and write `impl Message for {Self} {{ type Reply = ..; }}`"
)]
pub trait Message: Serialize + DeserializeOwned + Send + 'static {
    /// Type of the reply if the worker does not reject the message.
    type Reply: Serialize + DeserializeOwned + Send + 'static;

    /// Set this to `true` if handling the message twice has the same effect as handling it once. The node then retries
    /// a call even if the first attempt may have been carried out, for example if the node that received it died.
    /// Default: `false`.
    const IDEMPOTENT: bool = false;

    /// Set this to `true` to send the call's key along with the message, so that a worker can read the key
    /// with [`Context::key`](crate::worker::Context::key). Default: `false`.
    const WITH_KEY: bool = false;

    /// How long a call waits for the reply, unless the caller sets a deadline. Default: `None`, which means
    /// that [`Config::call_deadline`](crate::config::Config) applies.
    const CALL_DEADLINE: Option<Duration> = None;

    /// If `true`, tumen skips a call whose caller has stopped waiting, and the calls that the handler makes get no more
    /// time than that caller has left. Default: `false`.
    const ENDS_WITH_CALLER: bool = false;

    /// Name of the [concurrency limit](crate::limits) from which this message's handler needs a permit. Default:
    /// `None`. If that limit derives its tenants from keys, a worker's message also needs [`Self::WITH_KEY`].
    const CONCURRENCY_LIMIT: Option<&'static str> = None;

    /// `true` if the message is always encoded without field names, regardless of the members' versions.
    #[doc(hidden)]
    const IS_BUILT_IN: bool = false;

    /// The type whose names the cluster records for this message.
    #[doc(hidden)]
    const PROBE: Option<TypeProbe> = if Self::IS_BUILT_IN { None } else { Some(TypeProbe::of::<Self>()) };

    /// `true` for a method of a child or plain worker that only reads. Its call is no change of the handler that makes it.
    #[doc(hidden)]
    const ONLY_READS: bool = false;

    /// `true` for a method of a child or plain worker that isn't `async`, and so can run without a future.
    #[doc(hidden)]
    const IS_FUNCTION: bool = false;

    /// `true` for such a method if it has no context either. It then changes only a state that dies with its process.
    #[doc(hidden)]
    const IS_SELF_CONTAINED: bool = false;

    /// Set for a method of a child or plain worker whose message needs no encoding within one node.
    #[doc(hidden)]
    const PLAIN_METHOD: Option<PlainMethod<Self, Self::Reply>> = None;

    /// Set for a method with defaults. It [marks](encoding::mark_parameter) the parameters in the encoded message.
    #[doc(hidden)]
    const MARK_PARAMETERS: Option<fn(&Self, &mut Vec<u8>)> = None;

    /// Returns the name by which nodes recognise the type. Default: the path of the type in your code.
    ///
    /// The crate and module parts of the name are ignored, so you can move the type in a rolling deploy. If you rename
    /// the type, return its previous path here, such as `"shop::Add"`. Types that differ only in their modules are
    /// distinguished by their paths. If two types have the same name, the node fails to start.
    fn name() -> &'static str {
        std::any::type_name::<Self>()
    }
}

/// Checks that a key is valid.
///
/// # Errors
/// The key is empty or longer than [`KEY_LEN_MAX`].
#[inline]
pub(crate) fn check_key(key: &[u8]) -> error::Result<()> {
    match key.len() {
        1..=KEY_LEN_MAX => Ok(()),
        len => Err(Error::Key { len }),
    }
}

/// Why a value can't be encoded. The text continues a sentence that begins with the kind of value.
#[derive(Debug, thiserror::Error)]
pub(crate) enum EncodeError {
    #[error("cannot be encoded: {0}")]
    Unwritable(String),
    #[error(transparent)]
    Unstorable(#[from] encoding::StoreError),
    #[error("cannot be sent: {0} bytes exceed the limit of {BODY_LEN_MAX}")]
    TooLong(usize),
}

impl EncodeError {
    /// Returns the error for the sender of the message with this name.
    #[cold]
    pub(crate) fn for_message(&self, name: &str) -> Error {
        Error::invalid(format!("the message {name:?} {self}"))
    }
}

/// What a sender needs to know of a message's type.
#[derive(Clone, Copy)]
pub(crate) struct MessageType {
    pub(crate) name: &'static str,
    pub(crate) is_idempotent: bool,
    pub(crate) has_key: bool,
    pub(crate) is_built_in: bool,
    pub(crate) only_reads: bool,
}

/// A message without its type, as entities receive it.
pub(crate) trait NamedMessage {
    fn message_type(&self) -> MessageType;

    fn write_named(&self, to: &mut Vec<u8>) -> Result<(), encoding::Error>;

    fn content(&self) -> Result<Content, encoding::Error>;
}

/// A message without its type, as workers and children receive it.
pub(crate) trait AnyMessage: NamedMessage {
    fn write_positional(&self, to: &mut BytesMut) -> Result<(), codec::WriteError>;
}

impl<M: Message> NamedMessage for M {
    fn message_type(&self) -> MessageType {
        MessageType {
            name: M::name(),
            is_idempotent: M::IDEMPOTENT,
            has_key: M::WITH_KEY,
            is_built_in: M::IS_BUILT_IN,
            only_reads: M::ONLY_READS,
        }
    }

    fn write_named(&self, to: &mut Vec<u8>) -> Result<(), encoding::Error> {
        let start = to.len();
        encoding::encode_into(self, to)?;
        if let Some(mark) = M::MARK_PARAMETERS {
            let mut encoded = to.split_off(start);
            mark(self, &mut encoded);
            to.append(&mut encoded);
        }
        Ok(())
    }

    fn content(&self) -> Result<Content, encoding::Error> {
        Content::of(self)
    }
}

impl<M: Message> AnyMessage for M {
    fn write_positional(&self, to: &mut BytesMut) -> Result<(), codec::WriteError> {
        codec::encode_body_into(self, to)
    }
}

/// Appends a value with field names.
type WriteNamed<'a> = &'a dyn Fn(&mut Vec<u8>) -> Result<(), encoding::Error>;

/// Encodes a message.
#[inline]
pub(crate) fn encode_message(message: &dyn AnyMessage, encoding: Encoding) -> Result<Bytes, EncodeError> {
    match encoding {
        Encoding::Named => checked_named_body(&|to| message.write_named(to)),
        Encoding::Positional => positional_body(&|to| message.write_positional(to)),
    }
}

/// Encodes a value.
#[inline]
pub(crate) fn encode<T: Serialize>(value: &T, encoding: Encoding) -> Result<Bytes, EncodeError> {
    match encoding {
        Encoding::Named => encode_named(value),
        Encoding::Positional => positional_body(&|to| codec::encode_body_into(value, to)),
    }
}

/// Encodes a value with field names.
#[inline]
pub(crate) fn encode_named<T: Serialize>(value: &T) -> Result<Bytes, EncodeError> {
    checked_named_body(&|to| encoding::encode_into(value, to))
}

/// Encodes a value that tumen stores, or delivers after it has acknowledged it. See [`encoding::store`].
pub(crate) fn store<T: Serialize + DeserializeOwned>(value: &T) -> Result<Bytes, EncodeError> {
    checked(Ok(encoding::store(value)?.into_boxed_slice().into()))
}

/// Returns the bytes that `write` appends to an empty buffer. It doesn't check their length.
#[cfg(feature = "entities")]
pub(crate) fn named_body(write: WriteNamed<'_>) -> Result<Bytes, encoding::Error> {
    write_in_buffer(write)
}

/// As [`named_body`], and rejects a body that is too long.
fn checked_named_body(write: WriteNamed<'_>) -> Result<Bytes, EncodeError> {
    checked(write_in_buffer(write))
}

#[inline(always)]
fn write_in_buffer(write: WriteNamed<'_>) -> Result<Bytes, encoding::Error> {
    // A value whose `Serialize` encodes another one finds an empty buffer here.
    let mut buffer = BUFFER.take();
    buffer.clear();
    write(&mut buffer)?;
    if buffer.len() > COPIED_LEN_MAX {
        return Ok(buffer.into());
    }

    let body = Bytes::copy_from_slice(&buffer);
    BUFFER.set(buffer);
    Ok(body)
}

fn positional_body(
    write: &dyn Fn(&mut BytesMut) -> Result<(), codec::WriteError>,
) -> Result<Bytes, EncodeError> {
    let mut buffer = POSITIONAL_BUFFER.take().unwrap_or_default();
    buffer.clear();
    write(&mut buffer).map_err(|err| EncodeError::Unwritable(err.to_string()))?;
    if buffer.len() > COPIED_LEN_MAX {
        return checked(Ok(buffer.freeze()));
    }

    let body = Bytes::copy_from_slice(&buffer);
    POSITIONAL_BUFFER.set(Some(buffer));
    Ok(body)
}

#[inline(always)]
fn checked(body: Result<Bytes, encoding::Error>) -> Result<Bytes, EncodeError> {
    match body {
        Ok(body) if body.len() > BODY_LEN_MAX => Err(EncodeError::TooLong(body.len())),
        Ok(body) => Ok(body),
        Err(err) => Err(EncodeError::Unwritable(err.to_string())),
    }
}

/// Decodes a value.
#[inline]
pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8], encoding: Encoding) -> Result<T, encoding::Error> {
    match encoding {
        Encoding::Named => encoding::decode(bytes),
        Encoding::Positional => encoding::decode_positional(bytes),
    }
}

/// Decodes a message.
#[inline]
pub(crate) fn decode_message<M: Message>(body: &[u8], encoding: Encoding) -> Result<M, CallError> {
    let message = match encoding {
        Encoding::Named => decode_parameters(body),
        Encoding::Positional => encoding::decode_positional(body),
    };
    match message {
        Ok(message) => Ok(message),
        Err(err) => Err(unreadable_message(M::name(), &err)),
    }
}

/// Decodes parameters with field names, unless this version would ignore one that the sender has set.
#[inline]
pub(crate) fn decode_parameters<T: Serialize + DeserializeOwned>(body: &[u8]) -> Result<T, encoding::Error> {
    let read = encoding::decode_reporting_skipped(body)?;
    if read.has_skipped_data {
        encoding::check_parameters(body, encoding::rewrite::<T>)?;
    }
    Ok(read.value)
}

/// The answer to a message that its receiver can't decode.
#[cold]
pub(crate) fn unreadable_message(name: &str, err: &encoding::Error) -> CallError {
    RejectReason::UnreadableMessage.error(format!("the message {name:?} cannot be read: {err}"))
}

/// Returns the encoded result of a handler as the reply to the message with this name. The handler has already carried out the
/// message, so a result that cannot be encoded is not a rejection.
#[inline]
pub(crate) fn reply_to(name: &str, encoded: Result<Bytes, EncodeError>) -> Reply {
    encoded.map_err(|err| CallError::WorkerFailed(format!("the reply to {name:?} {err}").into()))
}
