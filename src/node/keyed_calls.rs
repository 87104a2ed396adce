//! Calls with an idempotency key. They try each form in which an earlier attempt may have reached the partition.
//!
//! ```text
//!  as encoded now ─ refused ─▶ without field names ─ refused ─▶ with the fingerprint that a release before 0.1.2 stored
//! ```

use std::sync::Mutex;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use tumen_actors::partitions::router::{CallOptions, KeyedMessage, Target};
use tumen_core::encoding::Encoding;
use tumen_core::entities::requests::{CALL, Envelope};
use tumen_core::partitions::content::Content;
use tumen_core::partitions::identity::{Fingerprint, LogPosition};
use tumen_core::partitions::request::{MessageId, Reply};
use tumen_core::partitions::session::keys::KeyConflict;

use super::handle::Node;
use crate::error::{Error, Result};
use crate::worker::{Message, encode};

/// What a call with an idempotency key needs besides the bytes of its message.
pub(crate) struct KeyedContent {
    name: &'static str,
    content: Content,
    /// The JSON from which the message was read.
    pub(crate) source: Option<Bytes>,
    /// The same message without field names. The first attempt may have had this encoding, before the last node of 0.1.0
    /// was replaced. The stored reply has it too.
    positional: Option<(MessageId, Bytes)>,
}

impl KeyedContent {
    /// Reads the content of a message to an entity.
    pub(crate) fn for_entity<M: Message>(message: &M) -> Result<Box<Self>> {
        let name = M::name();
        let content = Content::of(message)
            .map_err(|why| Error::rejected(format!("the message {name:?} cannot be encoded: {why}")))?;
        Ok(Box::new(Self { name, content, source: None, positional: None }))
    }

    /// Reads the content of a message that is sent to a worker in this encoding.
    pub(crate) fn for_worker<M: Message>(message: &M, encoding: Encoding) -> Result<Box<Self>> {
        let mut keyed = Self::for_entity(message)?;
        if encoding == Encoding::Named {
            keyed.positional =
                encode(message, Encoding::Positional).ok().map(|body| (MessageId::of(M::name()), body));
        }
        Ok(keyed)
    }

    fn message(&self, id: MessageId, body: Bytes, encoding: Encoding) -> KeyedMessage {
        let mut digest = self.content.digest(self.name, encoding);
        if let Some(source) = &self.source {
            digest = digest.with_source(source);
        }
        let (former_id, mut request, start) = self.former_request(id, &body, encoding);
        request.extend_from_slice(&body[start..]);
        KeyedMessage { fingerprint: Fingerprint::of(former_id, &request), id, body, digest }
    }

    /// Returns whether the request with this fingerprint was this message, with other bytes.
    fn had_fingerprint(&self, KeyedMessage { id, body, .. }: &KeyedMessage, stored: Fingerprint) -> bool {
        let (former_id, mut request, start) = self.former_request(*id, body, Encoding::Named);
        self.content.has_form(|form| {
            request.truncate(start);
            request.extend_from_slice(form);
            Fingerprint::of(former_id, &request) == stored
        })
    }

    /// Returns the type of the request as releases before 0.1.2 send it, the bytes before its message, and their length.
    fn former_request(&self, id: MessageId, body: &[u8], encoding: Encoding) -> (MessageId, Vec<u8>, usize) {
        let (message, mut start) = (MessageId::of(self.name).in_encoding(encoding), Vec::new());
        let Some(envelope) = Envelope::decode(body).filter(|_| id == CALL) else {
            return (message, start, 0);
        };
        Envelope::begin(envelope.kind, envelope.key, message, &mut start);
        let len = start.len();
        (CALL, start, len)
    }
}

impl Node {
    /// Sends a message with an idempotency key. Returns the reply with its encoding.
    pub(crate) fn call_keyed<'a>(
        &'a self,
        target: Target<'a>,
        (id, body, encoding): (MessageId, Bytes, Encoding),
        keyed: Box<KeyedContent>,
        options: CallOptions,
        position: Option<&'a Mutex<LogPosition>>,
    ) -> BoxFuture<'a, (Reply, Encoding)> {
        Box::pin(async move {
            let send = |message| self.runtime().router().call_keyed(target, message, options, position);
            let message = keyed.message(id, body, encoding);
            let reply = send(message.clone()).await;
            let Some(conflict) = KeyConflict::of(&reply) else { return (reply, encoding) };
            if let Some((id, body)) = keyed.positional.clone() {
                let reply = send(keyed.message(id, body, Encoding::Positional)).await;
                if KeyConflict::of(&reply).is_none() {
                    return (reply, Encoding::Positional);
                }
            }
            match conflict {
                KeyConflict::Undecided(fingerprint)
                    if encoding == Encoding::Named && keyed.had_fingerprint(&message, fingerprint) =>
                {
                    (send(KeyedMessage { fingerprint, ..message }).await, encoding)
                }
                KeyConflict::Undecided(_) | KeyConflict::OtherRequest => (reply, encoding),
            }
        })
    }
}
