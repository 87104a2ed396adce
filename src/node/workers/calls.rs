//! Calls of workers by key and by partition, and the encoded messages that they send.
//!
//! ```text
//!  message ─ encoding that every member can read ─▶ EncodedMessage { id, body } ─ send ─▶ ReplyBody ─ read_reply ─▶ reply
//! ```
//!
//! The futures between the first and the last step don't know the message's type, so users compile them once.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::FutureExt;
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use tumen_actors::caller::changes;
use tumen_actors::partitions::router::{CallOptions, Target};
use tumen_core::encoding::{self, Encoding};
use tumen_core::partitions::identity::LogPosition;
use tumen_core::partitions::request::{MessageId, Reply};
use tumen_core::{Epoch, PartitionId};

use super::message_names::{MessageSender, Payload, with_message_name};
use super::partition_client::PartitionClient;
use crate::error::{Error, Result};
use crate::message::{AnyMessage, KeyedContent, Message, MessageType, check_key, decode, encode_message};

/// A reply from a primary, with its position in the partition's log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WithPosition<R> {
    /// The reply.
    pub value: R,
    /// Epoch of the last change that the reply reflects. For a write, this is its own change or a later one. Together with
    /// [`Self::sequence`] it orders the replies of one partition.
    pub epoch: Epoch,
    /// Sequence number of that change in the partition's log. Zero if the worker is not replicated and has no log.
    pub sequence: u64,
}

/// The part of a node that calls workers with typed messages. Cheap to clone.
#[derive(Clone)]
pub(crate) struct WorkerClient {
    pub(super) partitions: PartitionClient,
    sender: Arc<MessageSender>,
}

impl WorkerClient {
    pub(crate) const fn new(partitions: PartitionClient, sender: Arc<MessageSender>) -> Self {
        Self { partitions, sender }
    }

    #[inline(always)]
    pub(crate) fn call_with<M: Message>(
        &self,
        key: impl AsRef<[u8]>,
        message: M,
        options: CallOptions,
    ) -> impl Future<Output = Result<M::Reply>> {
        let options = self.partitions.declared(M::CALL_DEADLINE, options);
        let prepared = self.prepare(Some(key.as_ref()), &message, &options);
        drop(message);
        self.call_prepared(key, prepared, options).map(read_reply::<M::Reply>)
    }

    pub(crate) async fn call_partition<M: Message>(
        &self,
        partition: PartitionId,
        message: M,
        options: CallOptions,
    ) -> Result<WithPosition<M::Reply>> {
        let options = self.partitions.declared(M::CALL_DEADLINE, options);
        let prepared = self.prepare(None, &message, &options);
        drop(message);
        let (reply, position) = self.call_partition_prepared(partition, prepared, options).await?;
        let epoch = self.partitions.runtime().lease_guard().restore_pause().above_floor(position.epoch);
        Ok(WithPosition { value: read_reply(Ok(reply))?, epoch, sequence: position.sequence })
    }

    /// Checks the key of a call, if it has one, and encodes its message.
    ///
    /// This happens before the call's future is created, and nothing is sent before that is polled. An `async fn` would store
    /// the message twice in its future. Many concurrent calls would then exceed the processor's cache.
    pub(crate) fn prepare(
        &self,
        key: Option<&[u8]>,
        message: &dyn AnyMessage,
        options: &CallOptions,
    ) -> PreparedCall {
        if let Some(key) = key {
            check_key(key)?;
        }
        let mut encoded = EncodedMessage::of(&self.sender, message, options)?;
        let partition =
            || key.and_then(|key| self.partitions.partition_of(key).ok()).map_or(0, |id| id.index.into());
        self.sender.outgoing().charge_body(&mut encoded.body, partition).map_err(Error::from)?;
        Ok(encoded)
    }

    #[inline]
    #[expect(clippy::manual_async_fn, reason = "an `async fn` would store its arguments twice")]
    pub(crate) fn call_prepared(
        &self,
        key: impl AsRef<[u8]>,
        mut prepared: PreparedCall,
        mut options: CallOptions,
    ) -> impl Future<Output = Result<ReplyBody>> {
        async move {
            let encoded = match prepared {
                Ok(ref mut encoded) => encoded,
                Err(error) => return Err(*error),
            };
            self.partitions.check_served(|| self.partitions.partition_of(key.as_ref()))?;
            self.partitions.inherit(&mut options)?;

            // `EncodedMessage::send` does the same with a larger future.
            let reply = if let Some(keyed) = encoded.keyed.take() {
                let message = Payload {
                    id: encoded.id,
                    body: std::mem::take(&mut encoded.body),
                    encoding: encoded.encoding,
                };
                let reply;
                (reply, encoded.encoding) = self
                    .sender
                    .call_keyed(encoded.target(key.as_ref()), message, keyed, encoded.options(options), None)
                    .await;
                reply
            } else {
                self.partitions
                    .runtime()
                    .router()
                    .call_target(
                        encoded.target(key.as_ref()),
                        encoded.id,
                        std::mem::take(&mut encoded.body),
                        encoded.options(options),
                        None,
                    )
                    .await
            };

            if encoded.message_type.only_reads && reply.is_ok() {
                changes::withdraw_call(encoded.options(options).is_repeatable());
            }
            self.partitions.check_cause(&reply, || self.partitions.partition_of(key.as_ref()))?;
            ReplyBody::new(reply, encoded.encoding, encoded.message_type.name)
        }
    }

    /// Also returns the position on which the reply depends.
    pub(crate) async fn call_partition_prepared(
        &self,
        partition: PartitionId,
        prepared: PreparedCall,
        mut options: CallOptions,
    ) -> Result<(ReplyBody, LogPosition)> {
        self.partitions.check_partition(partition)?;
        let encoded = prepared.map_err(|error| *error)?;
        self.partitions.check_served(|| Ok(partition))?;
        self.partitions.inherit(&mut options)?;

        let name = encoded.message_type.name;
        let position = Mutex::new(LogPosition::ZERO);
        let reply = encoded.send(&self.sender, Target::Partition(partition), options, &position).await;
        self.partitions.check_cause(&reply.body, || Ok(partition))?;
        Ok((ReplyBody::new(reply.body, reply.encoding, name)?, position.into_inner()))
    }
}

/// The message of a call that is not sent yet. The box keeps the call's future small.
pub(crate) type PreparedCall = Result<EncodedMessage, Box<Error>>;

/// An encoded message.
#[derive(Clone)]
pub(crate) struct EncodedMessage {
    pub(crate) id: MessageId,
    pub(crate) body: Bytes,
    pub(crate) message_type: MessageType,
    encoding: Encoding,
    keyed: Option<Box<KeyedContent>>,
}

/// The encoded reply to a message.
pub(crate) struct EncodedReply {
    pub(crate) body: Reply,
    encoding: Encoding,
}

/// The encoded reply to a call that has succeeded.
pub(crate) struct ReplyBody {
    bytes: Bytes,
    encoding: Encoding,
    message_name: &'static str,
}

impl EncodedMessage {
    /// Encodes a message for the nodes of this node's cluster.
    #[inline]
    pub(crate) fn new(sender: &MessageSender, message: &dyn AnyMessage) -> Result<Self> {
        Self::with_key(sender, message, false)
    }

    /// Encodes a message for a call with these options.
    #[inline]
    pub(crate) fn of(
        sender: &MessageSender,
        message: &dyn AnyMessage,
        options: &CallOptions,
    ) -> Result<Self> {
        let mut encoded = Self::with_key(sender, message, options.idempotency_key.is_some())?;
        if encoded.keyed.is_none() && sender.runtime().router().may_derive_key(encoded.id) {
            encoded.keyed = Some(KeyedContent::for_entity(message)?);
        }
        Ok(encoded)
    }

    #[inline(always)]
    fn with_key(sender: &MessageSender, message: &dyn AnyMessage, has_key: bool) -> Result<Self> {
        let message_type = message.message_type();
        let name = message_type.name;
        let (encoding, id) = if message_type.is_built_in {
            (Encoding::Positional, MessageId::of(name))
        } else {
            (Encoding::Named, sender.message_id(name, Encoding::Named))
        };
        let body = encode_message(message, encoding).map_err(|error| error.for_message(name))?;
        let keyed = has_key.then(|| KeyedContent::for_worker(message, encoding)).transpose()?;
        Ok(Self { id, body, message_type, encoding, keyed })
    }

    /// Wraps a body with field names.
    pub(super) const fn named(id: MessageId, body: Bytes, message_type: MessageType) -> Self {
        Self { id, body, message_type, encoding: Encoding::Named, keyed: None }
    }

    /// Returns a copy for a call that has no idempotency key.
    pub(crate) fn copy_without_key(&self) -> Self {
        Self { body: self.body.clone(), keyed: None, ..*self }
    }

    /// The receiver of a call with this key.
    #[inline]
    pub(crate) const fn target<'a>(&self, key: &'a [u8]) -> Target<'a> {
        if self.message_type.has_key { Target::SentKey(key) } else { Target::Key(key) }
    }

    /// Adds the idempotence of the message's type to the options of a call.
    #[inline]
    pub(crate) const fn options(&self, options: CallOptions) -> CallOptions {
        CallOptions { idempotent: options.idempotent || self.message_type.is_idempotent, ..options }
    }

    /// Sends the message and waits for the reply. `position` receives the position on which the reply depends.
    pub(crate) async fn send(
        self,
        sender: &MessageSender,
        target: Target<'_>,
        options: CallOptions,
        position: &Mutex<LogPosition>,
    ) -> EncodedReply {
        let options = self.options(options);
        let Self { id, body, encoding, keyed, .. } = self;
        let router = sender.runtime().router();
        let (body, encoding) = match keyed {
            Some(keyed) => {
                sender
                    .call_keyed(target, Payload { id, body, encoding }, keyed, options, Some(position))
                    .await
            }
            None => (router.call_target(target, id, body, options, Some(position)).await, encoding),
        };
        EncodedReply { body, encoding }
    }

    /// Creates the reply to a message that was sent in another way.
    pub(crate) const fn reply(encoding: Encoding, body: Reply) -> EncodedReply {
        EncodedReply { body, encoding }
    }

    /// Returns the encoding of the message and of its reply.
    pub(crate) const fn encoding(&self) -> Encoding {
        self.encoding
    }
}

impl EncodedReply {
    /// Decodes the reply.
    #[inline]
    pub(crate) fn decode<M: Message>(self) -> Result<M::Reply> {
        read_reply(ReplyBody::new(self.body, self.encoding, M::name()))
    }
}

impl ReplyBody {
    /// Wraps a reply with field names.
    #[inline]
    pub(super) const fn named(bytes: Bytes, message_name: &'static str) -> Self {
        Self { bytes, encoding: Encoding::Named, message_name }
    }

    /// Returns the body of a reply to the message with this name, or the call's error.
    #[inline]
    pub(crate) fn new(reply: Reply, encoding: Encoding, message_name: &'static str) -> Result<Self> {
        match reply {
            Ok(bytes) => Ok(Self { bytes, encoding, message_name }),
            Err(failure) => Err(with_message_name(failure, message_name).into()),
        }
    }

    #[cold]
    fn unreadable(&self, err: &encoding::Error) -> Error {
        Error::failed(format!("the reply to {:?} cannot be read: {err}", self.message_name))
    }
}

/// Decodes the result of a call.
#[inline]
pub(crate) fn read_reply<R: DeserializeOwned>(reply: Result<ReplyBody>) -> Result<R> {
    let reply = reply?;
    decode(&reply.bytes, reply.encoding).map_err(|err| reply.unreadable(&err))
}

/// As [`read_reply`], for a reply that certainly has field names.
#[inline]
pub(crate) fn read_named_reply<R: DeserializeOwned>(reply: Result<ReplyBody>) -> Result<R> {
    let reply = reply?;
    encoding::decode(&reply.bytes).map_err(|err| reply.unreadable(&err))
}
