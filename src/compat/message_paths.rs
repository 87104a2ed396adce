//! Sends messages while a member runs a release before 0.1.2. It knows a type only by the path that the type has in its program.
//!
//! ```text
//!  path id ─ unknown type ─▶ path id in each enclosing module, until one is known
//! ```

use std::collections::BTreeSet;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use tumen_actors::partitions::router::{CallOptions, Target};
use tumen_core::encoding::Encoding;
use tumen_core::entities::requests::{CALL, Envelope, QUERY};
use tumen_core::partitions::message_names::enclosing_names;
use tumen_core::partitions::reject_reason::RejectReason;
use tumen_core::partitions::request::{CallError, MessageId, Reply};
use tumen_core::{GroupId, SortedMap};

use crate::node::workers::message_names::{Address, Call, MessageSender, Payload, is_unknown_type};

/// A byte with which no value begins.
const NO_VALUE: u8 = 0xff;

/// The paths under which such members know the message types.
pub(crate) struct Paths {
    /// Names that are equal to another one without their modules.
    ambiguous: BTreeSet<&'static str>,
    /// The path that a receiver last knew, by name.
    former: Mutex<SortedMap<&'static str, String>>,
    /// True if the node sends as it would in a cluster with such members, for a test.
    are_forced: bool,
}

impl Paths {
    pub(crate) fn new(ambiguous: BTreeSet<&'static str>, are_forced: bool) -> Self {
        Self { ambiguous, former: Mutex::default(), are_forced }
    }

    fn former(&self) -> MutexGuard<'_, SortedMap<&'static str, String>> {
        self.former.lock()
    }
}

impl MessageSender {
    #[inline]
    pub(crate) fn sends_paths(&self) -> bool {
        self.names.paths.are_forced || !self.runtime().router().is_without_old_nodes()
    }

    #[cold]
    pub(crate) fn path_address(&self, name: &'static str, encoding: Encoding) -> Address {
        let paths = &self.names.paths;
        let id = MessageId::of(paths.former().get(name).map_or(name, String::as_str)).in_encoding(encoding);
        let may_have_moved = name.matches("::").count() > 1 && !paths.ambiguous.contains(name);
        Address { id, moved: may_have_moved.then_some(name) }
    }

    /// Sends a message under one path after the other, until the receiver knows it. The first is the one that it last knew.
    /// `send` receives the path and its id. `rejection` finds the error in a result.
    pub(crate) async fn try_paths<T, F: Future<Output = T>>(
        &self,
        name: &'static str,
        encoding: Encoding,
        send: impl Fn(String, MessageId) -> F,
        rejection: fn(&T) -> Option<&CallError>,
    ) -> T {
        let paths = &self.names.paths;
        let first = paths.former().get(name).cloned().unwrap_or_else(|| name.to_owned());
        let send = |path: &str| send(path.to_owned(), MessageId::of(path).in_encoding(encoding));
        let result = send(&first).await;
        if rejection(&result).is_some_and(is_unknown_type) {
            let others: Vec<String> =
                enclosing_names(name).chain([name.to_owned()]).filter(|it| *it != first).collect();
            for path in others {
                let result = send(&path).await;
                if !rejection(&result).is_some_and(is_unknown_type) {
                    paths.former().insert(name, path);
                    return result;
                }
            }
        }
        result
    }

    /// Reads an entity's replica with [`Self::try_paths`]. `read` receives the envelope of the query.
    pub(crate) async fn read_under_paths<T, F: Future<Output = Result<T, CallError>>>(
        &self,
        name: &'static str,
        envelope: &Bytes,
        read: impl Fn(Bytes) -> F,
    ) -> Result<T, CallError> {
        let read = |_, id| read(readdressed(QUERY, envelope, id).1);
        self.try_paths(name, Encoding::Named, read, |reply| reply.as_ref().err()).await
    }

    /// Calls a partition with [`Self::try_paths`].
    pub(crate) async fn call_under_paths(
        &self,
        call: Call<'_>,
        Payload { id, body, encoding }: Payload,
        name: &'static str,
    ) -> (Reply, Encoding) {
        if let (Some(_), CALL, Target::Key(key)) = (call.keyed, id, call.target) {
            self.find_path_for_entity(name, key, &body, call.options).await;
        }

        let send = |path: String, message| {
            let (id, body) = readdressed(id, &body, message);
            async move { self.call_once(call, Payload { id, body, encoding }, Some(path.as_str())).await }
        };
        self.try_paths(name, encoding, send, |(reply, _)| reply.as_ref().err()).await
    }

    /// Such a primary stores an entity's rejection of an unknown type under the idempotency key. So the path is found
    /// first, without the key and with a message that no handler can read.
    async fn find_path_for_entity(
        &self,
        name: &'static str,
        key: &[u8],
        envelope: &[u8],
        options: CallOptions,
    ) {
        let paths = &self.names.paths;
        let router = self.runtime().router();
        let has_old_primary = {
            let table = router.routing_table();
            let primary = table.partition_of(GroupId::Users, key).and_then(|it| table.primary_of(it));
            paths.are_forced || primary.is_ok_and(|it| !table.reads_key_notes(it.primary))
        };
        let is_known = paths.former().contains_key(name);
        if !has_old_primary || is_known {
            return;
        }
        let Some(Envelope { body, .. }) = Envelope::decode(envelope) else { return };

        let probe = Bytes::from([&envelope[..envelope.len() - body.len()], &[NO_VALUE]].concat());
        let options = CallOptions { idempotency_key: None, ..options };
        let send = |_, message| router.call(key, CALL, readdressed(CALL, &probe, message).1, options);
        let reply = self.try_paths(name, Encoding::Named, send, |reply| reply.as_ref().err()).await;
        if reply.is_err_and(|err| RejectReason::of(&err) == Some(RejectReason::UnreadableMessage)) {
            paths.former().entry(name).or_insert_with(|| name.to_owned());
        }
    }
}

/// Returns a request with another id for its message.
fn readdressed(request: MessageId, body: &Bytes, message: MessageId) -> (MessageId, Bytes) {
    let envelope = if matches!(request, CALL | QUERY) { Envelope::decode(body) } else { None };
    let Some(envelope) = envelope else {
        return (message, body.clone());
    };
    let mut bytes = Vec::with_capacity(body.len());
    Envelope::begin(envelope.kind, envelope.key, message, &mut bytes);
    bytes.extend_from_slice(envelope.body);
    (request, bytes.into())
}
