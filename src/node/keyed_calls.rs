//! Calls with an idempotency key. A digest of the message's content tells a retry from another request with the same key.

mod legacy;

use bytes::Bytes;
use parking_lot::Mutex;
use tumen_actors::partitions::router::{CallOptions, KeyedMessage, Target};
use tumen_core::encoding::Encoding;
use tumen_core::partitions::content::Content;
use tumen_core::partitions::identity::LogPosition;
use tumen_core::partitions::request::{MessageId, Reply};
use tumen_core::partitions::session::keys::KeyConflict;

use super::message_names::{MessageSender, Payload};
use crate::error::{Error, Result};
use crate::worker::{AnyMessage, NamedMessage, encode_message};

/// What a call with an idempotency key needs besides the bytes of its message.
pub(crate) struct KeyedContent {
    name: &'static str,
    content: Content,
    /// The JSON from which the message was read.
    pub(crate) source: Option<Bytes>,
    /// The same message without field names. [`legacy`] sends it if the first attempt had this encoding.
    positional: Option<Bytes>,
}

impl KeyedContent {
    /// Reads the content of a message to an entity.
    pub(crate) fn for_entity(message: &dyn NamedMessage) -> Result<Box<Self>> {
        let name = message.message_type().name;
        let content = message
            .content()
            .map_err(|why| Error::refused(format!("the message {name:?} cannot be encoded: {why}")))?;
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

    fn message(&self, path: &str, id: MessageId, body: Bytes, encoding: Encoding) -> KeyedMessage {
        let mut digest = self.content.digest(self.name, encoding);
        if let Some(source) = &self.source {
            digest = digest.with_source(source);
        }
        KeyedMessage { fingerprint: legacy::fingerprint(path, id, &body, encoding), id, body, digest }
    }
}

impl MessageSender {
    /// Sends a message with an idempotency key. `path` is the name that `id` stands for, if it may differ from the message's
    /// own. Returns the reply with its encoding.
    pub(super) async fn call_keyed(
        &self,
        target: Target<'_>,
        Payload { id, body, encoding }: Payload,
        keyed: &KeyedContent,
        path: Option<&str>,
        options: CallOptions,
        position: &Mutex<LogPosition>,
    ) -> (Reply, Encoding) {
        let send = |message| self.runtime().router().call_keyed(target, message, options, Some(position));
        let path = path.unwrap_or(keyed.name);
        let message = keyed.message(path, id, body, encoding);
        let reply = send(message.clone()).await;
        let Some(conflict) = KeyConflict::of(&reply) else { return (reply, encoding) };

        let refused = legacy::RefusedCall { keyed, path, message, encoding, conflict };
        self.call_in_former_forms(refused, send).await.unwrap_or((reply, encoding))
    }
}
