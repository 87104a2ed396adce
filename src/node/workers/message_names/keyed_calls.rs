//! Calls with an idempotency key. A digest of the message's content tells a retry from another request with the same key.

use bytes::Bytes;
use parking_lot::Mutex;
use tumen_actors::partitions::router::{CallOptions, KeyedMessage, Target};
use tumen_core::encoding::Encoding;
use tumen_core::partitions::identity::LogPosition;
use tumen_core::partitions::request::{MessageId, Reply};
use tumen_core::partitions::session::keys::KeyConflict;

use super::{MessageSender, Payload};
use crate::compat::keyed_calls::{RefusedCall, fingerprint};
use crate::message::KeyedContent;

impl KeyedContent {
    pub(crate) fn message(&self, path: &str, id: MessageId, body: Bytes, encoding: Encoding) -> KeyedMessage {
        let mut digest = self.content.digest(self.name, encoding);
        if let Some(source) = &self.source {
            digest = digest.with_source(source);
        }
        KeyedMessage { fingerprint: fingerprint(path, id, &body, encoding), id, body, digest }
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

        let refused = RefusedCall { keyed, path, message, encoding, conflict };
        self.call_in_former_forms(refused, send).await.unwrap_or((reply, encoding))
    }
}
