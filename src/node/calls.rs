//! Calls of workers by key and by partition, and the encoded messages that they send.
//!
//! ```text
//!  message ─ encoding that every member can read ─▶ EncodedMessage { id, body } ─ send ─▶ EncodedReply ─ decode ─▶ reply
//! ```

use bytes::Bytes;
use parking_lot::Mutex;
use tumen_actors::partitions::router::{CallOptions, Target};
use tumen_core::PartitionId;
use tumen_core::encoding::Encoding;
use tumen_core::partitions::identity::LogPosition;
use tumen_core::partitions::request::{CallError, MessageId, Reply};

use super::handle::Node;
use super::keyed_calls::KeyedContent;
use super::message_names::{Address, Forms, with_message_name};
use crate::error::{Error, Result};
use crate::worker::{Message, check_key, decode, encode};

impl Node {
    /// Sends a message to the worker that serves `key`, on whichever node it runs, and waits for the reply.
    ///
    /// The type of the message determines the kind of worker. The node repeats the call within
    /// [`Config::call_deadline`](crate::config::Config) if the earlier attempt was certainly not carried out, or if a second
    /// execution does no harm ([`Message::IDEMPOTENT`]).
    ///
    /// # Errors
    /// [`Error::Call`] contains a [`CallError`](crate::CallError), which says what to do next. [`Error::changed`] returns
    /// whether anything may have changed. [`Error::Key`]: the key is empty or longer than 64 KiB.
    pub fn call<M: Message>(
        &self,
        key: impl AsRef<[u8]>,
        message: M,
    ) -> impl Future<Output = Result<M::Reply>> {
        self.call_with(key, message, self.call_options())
    }

    /// Calls as [`Node::call`] does, with a deadline and a retry policy for this call.
    ///
    /// # Errors
    /// As [`Node::call`].
    #[inline(always)]
    pub fn call_with<M: Message>(
        &self,
        key: impl AsRef<[u8]>,
        message: M,
        options: CallOptions,
    ) -> impl Future<Output = Result<M::Reply>> {
        // The message is encoded before the future is created, and nothing is sent before the future is polled. An
        // `async fn` would store the message twice in its future. Many concurrent calls would then exceed the processor's
        // cache.
        let mut prepared = check_key(key.as_ref())
            .and_then(|()| EncodedMessage::of(self, &message, &options))
            .map_err(Box::new);
        drop(message);
        let options = with_idempotence::<M>(options);
        async move {
            let encoded = match prepared {
                Ok(ref mut encoded) => encoded,
                Err(error) => return Err(*error),
            };
            self.partition_client().check_served(|| self.partition_client().partition_of(key.as_ref()))?;
            // `EncodedMessage::send` does the same with a larger future.
            let reply = if let Some(forms) = encoded.forms.take() {
                let message = (encoded.id, std::mem::take(&mut encoded.body), encoded.encoding);
                let reply;
                (reply, encoded.encoding) = self
                    .message_sender()
                    .call_in_forms(target_of::<M>(key.as_ref()), message, forms, options, None)
                    .await;
                reply
            } else {
                self.runtime()
                    .router()
                    .call_target(
                        target_of::<M>(key.as_ref()),
                        encoded.id,
                        std::mem::take(&mut encoded.body),
                        options,
                        None,
                    )
                    .await
            };
            self.partition_client()
                .check_cause(&reply, || self.partition_client().partition_of(key.as_ref()))?;
            EncodedReply { body: reply, encoding: encoded.encoding }.decode::<M>()
        }
    }

    /// Sends a message to the worker of a partition. Use it for requests that concern all keys of the partition.
    ///
    /// # Errors
    /// As [`Node::call`]. [`Error::NotFound`]: the partition does not exist.
    pub async fn call_partition<M: Message>(&self, partition: PartitionId, message: M) -> Result<M::Reply> {
        self.partition_client().check_partition(partition)?;
        let options = with_idempotence::<M>(self.call_options());
        let encoded = EncodedMessage::of(self, &message, &options)?;
        self.partition_client().check_served(|| Ok(partition))?;
        let reply = encoded.send(self, Target::Partition(partition), options, &Mutex::default()).await;
        self.partition_client().check_cause(&reply.body, || Ok(partition))?;
        reply.decode::<M>()
    }
}

/// An encoded message.
pub(crate) struct EncodedMessage {
    pub(crate) id: MessageId,
    pub(crate) body: Bytes,
    encoding: Encoding,
    forms: Option<Box<Forms>>,
}

/// The encoded reply to a message.
pub(crate) struct EncodedReply {
    pub(crate) body: Reply,
    encoding: Encoding,
}

impl EncodedMessage {
    /// Encodes a message for the nodes of this node's cluster.
    #[inline]
    pub(crate) fn new<M: Message>(node: &Node, message: &M) -> Result<Self> {
        Self::with_key(node, message, false)
    }

    /// Encodes a message for a call with these options.
    #[inline]
    pub(crate) fn of<M: Message>(node: &Node, message: &M, options: &CallOptions) -> Result<Self> {
        Self::with_key(node, message, options.idempotency_key.is_some())
    }

    #[inline(always)]
    fn with_key<M: Message>(node: &Node, message: &M, has_key: bool) -> Result<Self> {
        let name = M::name();
        let (encoding, Address { id, moved }) = if M::IS_BUILT_IN {
            (Encoding::Positional, Address { id: MessageId::of(name), moved: None })
        } else {
            let encoding = node.runtime().encoding();
            (encoding, node.message_sender().message_address(name, encoding))
        };
        let body =
            encode(message, encoding).map_err(|why| Error::refused(format!("the message {name:?} {why}")))?;
        let keyed = has_key.then(|| KeyedContent::for_worker(message, encoding)).transpose()?;
        Ok(Self { id, body, encoding, forms: Forms::of(keyed, moved) })
    }

    /// Sends the message without an idempotency key, under each id that a member may know. See
    /// [`try_paths`](super::message_names::MessageSender::try_paths).
    pub(crate) async fn send_with<T, F: Future<Output = T>>(
        self,
        node: &Node,
        send: impl Fn(MessageId, Bytes) -> F,
        refusal: fn(&T) -> Option<&CallError>,
    ) -> T {
        let Self { id, body, encoding, forms } = self;
        match forms.and_then(|forms| forms.moved) {
            None => send(id, body).await,
            Some(name) => {
                Box::pin(node.message_sender().try_paths(
                    name,
                    encoding,
                    |_, id| send(id, body.clone()),
                    refusal,
                ))
                .await
            }
        }
    }

    /// The message's name, if a member may know it under another id. See [`Address::moved`].
    pub(super) fn moved(&self) -> Option<&'static str> {
        self.forms.as_ref()?.moved
    }

    /// Sends the message and waits for the reply. `position` receives the position on which the reply depends.
    pub(crate) async fn send(
        self,
        node: &Node,
        target: Target<'_>,
        options: CallOptions,
        position: &Mutex<LogPosition>,
    ) -> EncodedReply {
        let Self { id, body, encoding, forms } = self;
        let router = node.runtime().router();
        let (body, encoding) = match forms {
            Some(forms) => {
                node.message_sender()
                    .call_in_forms(target, (id, body, encoding), forms, options, Some(position))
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
        let name = M::name();
        let body = self.body.map_err(|failure| with_message_name(failure, name))?;
        decode(&body, self.encoding)
            .map_err(|why| Error::failed(format!("the reply to {name:?} cannot be read: {why}")))
    }
}

/// The receiver of a call with this key.
pub(crate) const fn target_of<M: Message>(key: &[u8]) -> Target<'_> {
    if M::WITH_KEY { Target::SentKey(key) } else { Target::Key(key) }
}

pub(crate) fn with_idempotence<M: Message>(options: CallOptions) -> CallOptions {
    CallOptions { idempotent: options.idempotent || M::IDEMPOTENT, ..options }
}
