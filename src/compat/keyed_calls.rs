//! Recognises the retry of a call in whose first attempt a release before 0.1.2 took part.
//!
//! ```text
//!  as encoded now ─ refused ─▶ without field names, as in 0.1.0 ─ refused ─▶ with the fingerprint that the first attempt stored
//! ```

use tumen_actors::partitions::router::KeyedMessage;
use tumen_core::encoding::Encoding;
use tumen_core::entities::requests::{CALL, Envelope};
use tumen_core::partitions::identity::Fingerprint;
use tumen_core::partitions::message_names::enclosing_names;
use tumen_core::partitions::request::{MessageId, Reply};
use tumen_core::partitions::session::keys::KeyConflict;

use crate::message::KeyedContent;
use crate::node::workers::message_names::{MessageSender, is_unknown_type};

/// A call that the primary has rejected, because its key is in use.
pub(crate) struct RefusedCall<'a> {
    pub(crate) keyed: &'a KeyedContent,
    /// The name that the message's id stands for.
    pub(crate) path: &'a str,
    pub(crate) message: KeyedMessage,
    pub(crate) encoding: Encoding,
    pub(crate) conflict: KeyConflict,
}

impl MessageSender {
    /// Sends the call in each form that its first attempt may have had. Returns the reply with its encoding, or `None`
    /// if the rejection stands.
    pub(crate) async fn call_in_former_forms<F: Future<Output = Reply>>(
        &self,
        RefusedCall { keyed, path, message, encoding, conflict }: RefusedCall<'_>,
        send: impl Fn(KeyedMessage) -> F,
    ) -> Option<(Reply, Encoding)> {
        // The first attempt may be from before the last node of 0.1.0 was replaced. Its stored reply has no field names either.
        if let Some(body) = keyed.positional.clone() {
            let id = self.message_address(keyed.name, Encoding::Positional).id;
            let reply = send(keyed.message(path, id, body, Encoding::Positional)).await;
            if KeyConflict::of(&reply).is_none() && !reply.as_ref().is_err_and(is_unknown_type) {
                return Some((reply, Encoding::Positional));
            }
        }

        match conflict {
            KeyConflict::Undecided(fingerprint)
                if encoding == Encoding::Named && keyed.had_fingerprint(&message, fingerprint) =>
            {
                Some((send(KeyedMessage { fingerprint, ..message }).await, encoding))
            }
            KeyConflict::Undecided(_) | KeyConflict::OtherRequest | KeyConflict::OtherWay => None,
        }
    }
}

impl KeyedContent {
    /// Returns whether the request with this fingerprint was this message, with other bytes or in an enclosing module.
    fn had_fingerprint(&self, KeyedMessage { id, body, .. }: &KeyedMessage, stored: Fingerprint) -> bool {
        [self.name.to_owned()].into_iter().chain(enclosing_names(self.name)).any(|path| {
            let (previous_id, mut request, start) = former_request(&path, *id, body, Encoding::Named);
            self.content.has_form(|form| {
                request.truncate(start);
                request.extend_from_slice(form);
                Fingerprint::of(previous_id, &request) == stored
            })
        })
    }
}

/// Returns the hash by which those releases recognise a request. Each key is still stored with it.
pub(crate) fn fingerprint(path: &str, id: MessageId, body: &[u8], encoding: Encoding) -> Fingerprint {
    let (previous_id, mut request, start) = former_request(path, id, body, encoding);
    request.extend_from_slice(&body[start..]);
    Fingerprint::of(previous_id, &request)
}

/// Returns the type of the request as those releases send it, the bytes before its message, and their length.
fn former_request(path: &str, id: MessageId, body: &[u8], encoding: Encoding) -> (MessageId, Vec<u8>, usize) {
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
