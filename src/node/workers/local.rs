//! Messages for a plain worker, a child or a shard that runs on this node.
//!
//! ```text
//!  message ─▶ LocalMessage ─▶ the actor's inbox ─▶ LocalValue ─ read_local ─▶ reply
//!                  └─ declined, or the attempt has failed ─▶ EncodedMessage ─▶ the general way
//! ```

use std::future::poll_fn;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use serde::de::DeserializeOwned;
use tumen_actors::caller::changes;
use tumen_actors::calls::body::{Body, PlainBody};
use tumen_actors::overload::queue_budget::Charge;
use tumen_actors::partitions::router::{CallOptions, LocalCall, LocalRequest};
use tumen_actors::{call_chain, trace};
use tumen_core::encoding::Encoding;
use tumen_core::partitions::request::{CallError, MessageId};
use tumen_core::wire::stable_hash;

use super::calls::{EncodedMessage, ReplyBody, read_reply};
use super::message_names::MessageSender;
use super::partition_client::PartitionClient;
use crate::error::{Error, Result};
use crate::message::plain::{into_plain, take_reply};
use crate::message::{Message, MessageType, NamedMessage, encode_message};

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
    /// Returns whether a message may take the local way. The general way handles spans and idempotency keys.
    #[inline]
    pub(crate) fn sends_locally<M: Message>(options: &CallOptions) -> bool {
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

/// The steps of a local call in which workers and children differ.
pub(crate) trait LocalWay<'a>: Send + Sync + 'a {
    /// See [`LocalCall`].
    type Retry: Send;

    fn partitions(&self) -> &'a PartitionClient;

    /// Puts the call into the inbox. `None`: nothing was sent, and the general way finds the reason.
    fn begin(
        &self,
        request: LocalRequest<'_>,
        message_type: MessageType,
    ) -> Option<LocalCall<'a, Self::Retry>>;

    /// Sends a call that has not begun, or that no handler has seen.
    fn send_generally(
        &self,
        message: EncodedMessage,
        options: CallOptions,
    ) -> BoxFuture<'a, Result<ReplyBody>>;

    /// Continues a call whose attempt has failed.
    fn recover(
        &self,
        attempt: LocalCall<'a, Self::Retry>,
        error: CallError,
        message: EncodedMessage,
        options: CallOptions,
    ) -> impl Future<Output = Result<ReplyBody>> + Send;

    /// Returns whether the general way can still deliver a call whose recovery has failed with this error.
    fn can_deliver_after(&self, _: &Error) -> bool {
        false
    }

    /// Returns the error with which a test replaces the reply.
    #[cfg(feature = "testing")]
    fn explore_reply(&self, _: &LocalMessage) -> Option<CallError> {
        None
    }
}

/// Calls an actor that probably runs on this node.
#[inline]
#[expect(clippy::manual_async_fn, reason = "an `async fn` would store its arguments twice")]
pub(crate) fn call_local<'a, W: LocalWay<'a>>(
    way: W,
    mut prepared: PreparedLocal,
    mut options: CallOptions,
) -> impl Future<Output = Result<LocalValue>> + Send + use<'a, W> {
    async move {
        let message = match prepared {
            Ok(ref mut message) => message,
            Err(error) => return Err(*error),
        };
        let Some(mut call) = begin(&way, message, &mut options) else {
            return way.send_generally(message.encode(), options).await.map(LocalValue::from);
        };

        let reply = poll_fn(|cx| call.poll(&mut message.body, cx)).await;
        #[cfg(feature = "testing")]
        let reply = reply.and_then(|bytes| way.explore_reply(message).map_or(Ok(bytes), Err));
        match reply {
            Ok(bytes) => {
                call.succeed();
                withdraw_read(message.message_type, &options);
                Ok(message.take_value(bytes))
            }
            Err(error) => {
                Box::pin(recover(&way, call, error, message.encode(), options)).await.map(LocalValue::from)
            }
        }
    }
}

/// Begins a call, and adapts `options` to the running handler. After `None`, they are unchanged.
#[inline(always)]
fn begin<'a, W: LocalWay<'a>>(
    way: &W,
    LocalMessage { id, body, message_type, .. }: &mut LocalMessage,
    options: &mut CallOptions,
) -> Option<LocalCall<'a, W::Retry>> {
    let mut inherited = *options;
    inherited.idempotent |= message_type.is_idempotent;
    way.partitions().inherit(&mut inherited).ok()?;
    way.partitions().check_not_restoring().ok()?;

    let request = LocalRequest { message: *id, body, callers: call_chain::current(), options: &inherited };
    let call = way.begin(request, *message_type)?;
    *options = inherited;
    Some(call)
}

async fn recover<'a, W: LocalWay<'a>>(
    way: &W,
    attempt: LocalCall<'a, W::Retry>,
    error: CallError,
    message: EncodedMessage,
    options: CallOptions,
) -> Result<ReplyBody> {
    let deadline = attempt.deadline();
    match way.recover(attempt, error, message.copy_without_key(), options).await {
        Err(error) if way.can_deliver_after(&error) => {
            let within = deadline.within().saturating_sub(deadline.elapsed());
            way.send_generally(message, CallOptions { within, ..options }).await
        }
        result => result.inspect(|_| withdraw_read(message.message_type, &options)),
    }
}

/// A call that has only read is no change of the handler that has made it.
#[inline]
fn withdraw_read(message_type: MessageType, options: &CallOptions) {
    if message_type.only_reads {
        changes::withdraw_call(options.is_repeatable());
    }
}
