//! Calls with an idempotency key. A digest of the message's content tells a retry from another request with the same key.

use bytes::Bytes;
use parking_lot::Mutex;
use tumen_actors::partitions::router::{CallOptions, KeyedMessage, Target};
use tumen_core::encoding::Encoding;
use tumen_core::entities::requests::{CALL, Envelope};
use tumen_core::partitions::identity::Fingerprint;
use tumen_core::partitions::identity::LogPosition;
use tumen_core::partitions::request::{MessageId, Reply};
use tumen_core::partitions::session::keys::KeyConflict;

use super::{MessageSender, Payload};
use crate::message::KeyedContent;
use crate::migrations::keyed_calls::RejectedCall;
use futures_util::future::BoxFuture;

impl KeyedContent {
    pub(crate) fn message(&self, id: MessageId, body: Bytes, encoding: Encoding) -> KeyedMessage {
        let mut digest = self.content.digest(self.name, encoding);
        if let Some(source) = &self.source {
            digest = digest.with_source(source);
        }
        KeyedMessage { fingerprint: fingerprint(self.name, id, &body, encoding), id, body, digest }
    }
}

impl MessageSender {
    /// Sends a message that has an idempotency key, or may get a derived one. Returns the reply with its encoding.
    pub(crate) fn call_keyed<'a>(
        &'a self,
        target: Target<'a>,
        Payload { id, body, encoding }: Payload,
        keyed: Box<KeyedContent>,
        options: CallOptions,
        position: Option<&'a Mutex<LogPosition>>,
    ) -> BoxFuture<'a, (Reply, Encoding)> {
        Box::pin(async move {
            if options.idempotency_key.is_none() {
                let digest = keyed.content.digest(keyed.name, encoding);
                drop(keyed);
                let router = self.runtime().router();
                return (router.call_nested(target, id, body, digest, options, position).await, encoding);
            }

            let send = |message| self.runtime().router().call_keyed(target, message, options, position);
            let message = keyed.message(id, body, encoding);
            let reply = send(message.clone()).await;
            let Some(conflict) = KeyConflict::of(&reply) else { return (reply, encoding) };

            let rejected = RejectedCall { keyed: &keyed, message, encoding, conflict };
            self.call_in_former_forms(rejected, send).await.unwrap_or((reply, encoding))
        })
    }
}

/// Returns the hash of a request that is stored with its idempotency key.
fn fingerprint(path: &str, id: MessageId, body: &[u8], encoding: Encoding) -> Fingerprint {
    let (previous_id, mut request, start) = request_by_path(path, id, body, encoding);
    request.extend_from_slice(&body[start..]);
    Fingerprint::of(previous_id, &request)
}

/// Returns the type of the request with the path id of its message, the bytes before its message, and their length.
pub(crate) fn request_by_path(
    path: &str,
    id: MessageId,
    body: &[u8],
    encoding: Encoding,
) -> (MessageId, Vec<u8>, usize) {
    let message = MessageId::of(path).in_encoding(encoding);
    let mut start = Vec::new();
    let envelope = if id == CALL { Envelope::decode(body) } else { None };
    let Some(envelope) = envelope else {
        return (message, start, 0);
    };
    Envelope::begin(envelope.kind, envelope.key, message, &mut start);
    let len = start.len();
    (CALL, start, len)
}
