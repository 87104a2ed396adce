//! The content of a message that has an idempotency key.

use bytes::Bytes;
use tumen_core::encoding::Encoding;
use tumen_core::partitions::content::Content;

use super::{AnyMessage, NamedMessage, encode_message};
use crate::error::{Error, Result};

/// What a call with an idempotency key, or with a derived one, needs besides the bytes of its message.
#[derive(Clone)]
pub(crate) struct KeyedContent {
    pub(crate) name: &'static str,
    pub(crate) content: Content,
    /// The JSON from which the message was read.
    pub(crate) source: Option<Bytes>,
    /// The same message without field names. The node sends it if the first attempt had this encoding.
    pub(crate) positional: Option<Bytes>,
}

impl KeyedContent {
    /// Reads the content of a message to an entity.
    pub(crate) fn for_entity(message: &dyn NamedMessage) -> Result<Box<Self>> {
        let name = message.message_type().name;
        let content = message.content().map_err(|err| {
            Error::runtime_rejection(format!("the message {name:?} cannot be encoded: {err}"))
        })?;
        Ok(Box::new(Self { name, content, source: None, positional: None }))
    }

    /// Reads the content of a message that is sent to a worker in this encoding.
    pub(crate) fn for_worker(message: &dyn AnyMessage, encoding: Encoding) -> Result<Box<Self>> {
        let mut keyed = Self::for_entity(message)?;
        if encoding == Encoding::Named {
            keyed.positional = encode_message(message, Encoding::Positional).ok();
        }
        Ok(keyed)
    }
}
