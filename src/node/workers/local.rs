//! Messages for a child or a plain worker that runs on this node, and the calls of such workers.
//!
//! ```text
//!  message ─▶ LocalMessage ─▶ the actor's inbox ─▶ LocalValue ─ read_local ─▶ reply
//!                  └─ declined, or the attempt has failed ─▶ EncodedMessage ─▶ the general way
//! ```

use std::future::poll_fn;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use tumen_actors::caller::changes;
use tumen_actors::calls::body::{Body, PlainBody};
use tumen_actors::overload::queue_budget::Charge;
use tumen_actors::partitions::router::{CallOptions, Cast, LocalWorkerCall, Target, WorkerRoute};
use tumen_actors::{call_chain, trace};
use tumen_core::PartitionId;
use tumen_core::encoding::Encoding;
use tumen_core::partitions::request::{CallError, MessageId};
use tumen_core::wire::stable_hash;

use super::calls::{EncodedMessage, ReplyBody, WorkerClient, read_reply};
use super::message_names::MessageSender;
use crate::error::{Error, Result};
use crate::message::plain::{into_plain, take_reply};
use crate::message::{Message, MessageType, NamedMessage, encode_message};
use crate::node::membership::unavailability::Explained;

/// A message with field names, which is plain or encoded.
pub(crate) struct LocalMessage {
    pub(crate) id: MessageId,
    pub(crate) body: Body,
    pub(crate) message_type: MessageType,
    /// Counts a large call. A cast is counted by its queue.
    charge: Option<Box<Charge>>,
}

/// A [`LocalMessage`], or the error of its encoding. The box keeps a call's future small.
pub(crate) type PreparedLocal = Result<LocalMessage, Box<Error>>;

/// The reply to a [`LocalMessage`]: in the message's box if both are plain, and otherwise encoded.
pub(crate) struct LocalValue {
    plain: Option<PlainBody>,
    encoded: ReplyBody,
}

impl MessageSender {
    /// Returns whether a message may take the local way. The general way handles old members, spans and idempotency keys.
    #[inline]
    pub(crate) fn sends_locally<M: Message>(&self, options: &CallOptions) -> bool {
        // An explorer decides on the general way which messages it loses.
        #[cfg(feature = "testing")]
        if self.runtime().lease_guard().actor_tracker().explorer().is_some() {
            return false;
        }

        !M::IS_BUILT_IN && options.idempotency_key.is_none() && !trace::is_enabled()
    }

    /// Prepares a message for which [`Self::sends_locally`] has returned true.
    #[inline(always)]
    pub(crate) fn prepare_local<M: Message>(&self, message: M, is_idempotent: bool) -> PreparedLocal {
        let message_type = message.message_type();
        let id = self.movable_id(M::name()).in_encoding(Encoding::Named);
        let body = match into_plain(message, is_idempotent || M::IDEMPOTENT) {
            Ok(plain) => Body::Plain(plain),
            Err(message) => Body::Encoded(
                encode_message(&message, Encoding::Named).map_err(|error| error.for_message(M::name()))?,
            ),
        };
        Ok(LocalMessage { id, body, message_type, charge: None })
    }

    /// As [`Self::prepare_local`], and counts the call against the budget for queues.
    #[inline(always)]
    pub(crate) fn prepare_local_call<M: Message>(
        &self,
        message: M,
        receiver: &[u8],
        is_idempotent: bool,
    ) -> PreparedLocal {
        let mut prepared = self.prepare_local(message, is_idempotent)?;
        let charge =
            self.outgoing().charge(prepared.body.len(), || stable_hash(receiver)).map_err(Error::from)?;
        prepared.charge = charge.map(Box::new);
        Ok(prepared)
    }
}

impl LocalMessage {
    /// Encodes the message for the general way.
    pub(crate) fn encode(&mut self) -> EncodedMessage {
        let mut body = self.body.take().into_bytes();
        if let Some(charge) = self.charge.take() {
            body = charge.attach(body);
        }
        EncodedMessage::named(self.id, body, self.message_type)
    }

    /// Returns the value of a call whose attempt has succeeded with these bytes.
    #[inline]
    pub(crate) fn take_value(&mut self, bytes: Bytes) -> LocalValue {
        let plain = match self.body.take() {
            Body::Plain(plain) => Some(plain),
            Body::Encoded(_) => None,
        };
        LocalValue { plain, encoded: ReplyBody::named(bytes, self.message_type.name) }
    }
}

impl From<ReplyBody> for LocalValue {
    fn from(encoded: ReplyBody) -> Self {
        Self { plain: None, encoded }
    }
}

/// Returns the reply of a local call.
#[inline]
pub(crate) fn read_local<R: DeserializeOwned + 'static>(value: Result<LocalValue>) -> Result<R> {
    let LocalValue { mut plain, encoded } = value?;
    match plain.as_mut().and_then(take_reply) {
        Some(reply) => Ok(reply),
        None => read_reply(Ok(encoded)),
    }
}

impl WorkerClient {
    /// Calls the worker of a key, whose partition is served on this node.
    #[inline]
    #[expect(clippy::manual_async_fn, reason = "an `async fn` would store its arguments twice")]
    pub(crate) fn call_local<'a>(
        &'a self,
        key: &'a [u8],
        route: &'a WorkerRoute,
        mut prepared: PreparedLocal,
        options: CallOptions,
    ) -> impl Future<Output = Result<LocalValue>> + Send {
        async move {
            let message = match prepared {
                Ok(ref mut message) => message,
                Err(error) => return Err(*error),
            };
            let mut inherited = options;
            self.partitions.check_served(|| self.partitions.partition_of(key))?;
            self.partitions.inherit(&mut inherited)?;
            inherited.idempotent |= message.message_type.is_idempotent;

            let target = if message.message_type.has_key { Target::SentKey(key) } else { Target::Key(key) };
            let router = self.partitions.runtime().router();
            let Some(mut call) = router.call_local(route, target, message.id, &mut message.body, &inherited)
            else {
                return Box::pin(self.call_prepared(key, Ok(message.encode()), options))
                    .await
                    .map(LocalValue::from);
            };

            let value = match poll_fn(|cx| call.poll(&mut message.body, cx)).await {
                Ok(bytes) => {
                    call.succeed();
                    message.take_value(bytes)
                }
                Err(error) => {
                    Box::pin(self.recover(call, error, key, message.encode(), inherited)).await?.into()
                }
            };
            if message.message_type.only_reads {
                changes::withdraw_call(inherited.is_repeatable());
            }
            Ok(value)
        }
    }

    async fn recover(
        &self,
        call: LocalWorkerCall<'_>,
        error: CallError,
        key: &[u8],
        message: EncodedMessage,
        options: CallOptions,
    ) -> Result<ReplyBody> {
        let reply = call.recover(error, message.target(key), message.id, message.body, options).await;
        self.partitions.check_cause(&reply, || self.partitions.partition_of(key))?;
        ReplyBody::new(reply, Encoding::Named, message.message_type.name)
    }

    /// Sends a cast to the worker of a key, whose partition is served on this node.
    #[inline]
    pub(crate) fn cast_local(
        &self,
        key: &[u8],
        partition: PartitionId,
        prepared: PreparedLocal,
    ) -> Result<()> {
        let LocalMessage { id, body, message_type, .. } = prepared.map_err(|error| *error)?;
        let runtime = self.partitions.runtime();
        runtime.router().count_key(key, id);
        self.partitions.check_served(|| Ok(partition))?;

        let cast = Cast {
            partition,
            key: if message_type.has_key { Bytes::copy_from_slice(key) } else { Bytes::new() },
            message: id,
            body: Bytes::new(),
            is_idempotent: message_type.is_idempotent,
            cause: call_chain::cause(),
        };
        runtime.router().cast_body(cast, body).explained(runtime)
    }
}
