//! Recognises the retry of a call in whose first attempt a release before 0.1.2 took part.
//!
//! ```text
//!  as encoded now ─ refused ─▶ without field names, as in 0.1.0 ─ refused ─▶ with the fingerprint that the first attempt stored
//! ```

use tumen_actors::partitions::router::KeyedMessage;
use tumen_core::encoding::Encoding;
use tumen_core::partitions::identity::Fingerprint;
use tumen_core::partitions::message_names::enclosing_names;
use tumen_core::partitions::request::Reply;
use tumen_core::partitions::session::keys::KeyConflict;

use crate::message::KeyedContent;
use crate::node::workers::message_names::keyed_calls::request_by_path;
use crate::node::workers::message_names::{MessageSender, is_unknown_type};

/// A call that the primary has rejected, because its key is in use.
pub(crate) struct RejectedCall<'a> {
    pub(crate) keyed: &'a KeyedContent,
    pub(crate) message: KeyedMessage,
    pub(crate) encoding: Encoding,
    pub(crate) conflict: KeyConflict,
}

impl MessageSender {
    /// Sends the call in each form that its first attempt may have had. Returns the reply with its encoding, or `None`
    /// if the rejection stands.
    pub(crate) async fn call_in_former_forms<F: Future<Output = Reply>>(
        &self,
        RejectedCall { keyed, message, encoding, conflict }: RejectedCall<'_>,
        send: impl Fn(KeyedMessage) -> F,
    ) -> Option<(Reply, Encoding)> {
        // The first attempt may be from before the last node of 0.1.0 was replaced. Its stored reply has no field names either.
        if let Some(body) = keyed.positional.clone() {
            let id = self.message_id(keyed.name, Encoding::Positional);
            let reply = send(keyed.message(id, body, Encoding::Positional)).await;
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
            let (previous_id, mut request, start) = request_by_path(&path, *id, body, Encoding::Named);
            self.content.has_form(|form| {
                request.truncate(start);
                request.extend_from_slice(form);
                Fingerprint::of(previous_id, &request) == stored
            })
        })
    }
}
