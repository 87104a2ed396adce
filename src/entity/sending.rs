//! Messages that are stored and delivered once, and that nobody waits for.

use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use tumen_actors::call_chain::nested;
use tumen_actors::partitions::router::CallOptions;
use tumen_core::encoding::{self, Encoding};
use tumen_core::entities::handlers::condition::{self, Condition};
use tumen_core::entities::messages::DurableMessage;
use tumen_core::entities::messages::requests::Posted;
use tumen_core::entities::split_id;
use tumen_core::partitions::failure::Failure;
use tumen_core::partitions::request::{CallError, MessageId};

use super::context::EntityContext;
use super::entity_ref::EntityRef;
use super::traits::{Entity, EntityHandler};
use crate::error::{Error, Result, TypedError};
use crate::message::{KeyedContent, Message};
use crate::node::Node;

const SENT_IN_HANDLER: &str = "a message that an entity's handler sends through an `EntityRef` would survive the handler's \
    rollback, so use `cx.send_to::<Kind>(key).method(..)?`, or `cx.send` for a hand-written message; nothing was sent";

/// A message that entities of the kind `E` handle. This trait is implemented automatically for each message
/// for which `E` implements [`EntityHandler`].
#[diagnostic::on_unimplemented(
    message = "the entity `{E}` has no handler for `{Self}`",
    label = "`{E}` can't receive this message"
)]
pub trait MessageFor<E>: Message {}

impl<M: Message, E: EntityHandler<M>> MessageFor<E> for M {}

impl<E: Entity> EntityContext<E> {
    pub(crate) fn send_on<O: Entity>(
        &mut self,
        condition: Condition,
        key: &str,
        delay: Duration,
        message: impl MessageFor<O>,
    ) -> Result<()> {
        let node = self.node.get();
        let outgoing = Outgoing::of(node, O::KIND, key, condition, &message)?;
        let target = node.partition_client().partition_of(key.as_bytes())?;
        let parameters = || encoding::fingerprint(&message).ok();
        let sent = self.scope.send(target.index, &outgoing.posted(delay), &parameters);
        drop(message);
        Ok(sent?)
    }
}

impl<E: Entity> EntityRef<E> {
    /// Durably stores a message for this entity, and returns without waiting for the handler. The message changes the
    /// entity exactly once. If the entity rejects the message, it becomes a dead letter.
    ///
    /// # Errors
    /// As [`Self::call`] and [`EntityContext::send`]. In an entity's handler, tumen rejects this method. Use
    /// [`EntityContext::send`] there, which is part of the handler's transaction.
    pub async fn send<M: Message>(&self, message: M) -> Result<()>
    where
        E: EntityHandler<M>,
    {
        self.send_after(Duration::ZERO, message).await
    }

    /// Like [`Self::send`], but the entity receives the message after this delay.
    ///
    /// # Errors
    /// As [`Self::send`].
    pub async fn send_after<M: Message>(&self, delay: Duration, message: M) -> Result<()>
    where
        E: EntityHandler<M>,
    {
        self.send_with(delay, message, self.address.options()).await
    }

    /// Like [`Self::send_after`], but with a different deadline or with an idempotency key.
    ///
    /// # Errors
    /// As [`Self::send`].
    pub async fn send_with<M: Message>(&self, delay: Duration, message: M, options: CallOptions) -> Result<()>
    where
        E: EntityHandler<M>,
    {
        if nested::is_in_transaction() {
            return Err(Error::runtime_rejection(SENT_IN_HANDLER));
        }

        let has_key = options.idempotency_key.is_some() || nested::is_in_scope();
        let keyed = has_key.then(|| KeyedContent::for_entity(&message)).transpose()?;
        let node = &self.address.node;
        let outgoing = Outgoing::of(node, E::KIND, self.key(), self.address.condition, &message)?;
        drop(message);
        node.message_client().post(&outgoing.posted(delay), keyed, options).await
    }
}

/// An encoded message with its receiver.
struct Outgoing {
    to: String,
    message: MessageId,
    name: &'static str,
    body: Bytes,
}

impl Outgoing {
    fn of<M: Message>(node: &Node, kind: &str, key: &str, condition: Condition, message: &M) -> Result<Self> {
        let mut encoded = encoding::store(message);
        if let (Ok(encoded), Some(mark)) = (&mut encoded, M::MARK_PARAMETERS) {
            mark(message, encoded);
        }
        Self::of_encoded(node, kind, key, condition, M::name(), encoded)
    }

    fn of_encoded(
        node: &Node,
        kind: &str,
        key: &str,
        condition: Condition,
        name: &'static str,
        encoded: Result<Vec<u8>, encoding::StoreError>,
    ) -> Result<Self> {
        node.entity_client().check_entity(kind, key)?;
        let id = node.message_sender().message_id(name, Encoding::Named);
        if node.entity_client().entity_kinds().get(kind).is_ok_and(|own| !own.code.handles(id)) {
            return Err(Error::runtime_rejection(format!(
                "{kind} has no registered handler for {name}; nothing changed; register it with `.handles()`"
            )));
        }

        let encoded = encoded.map_err(|err| Error::invalid(format!("the message {name:?} {err}")))?;
        let mut body = Vec::with_capacity(encoded.len());
        condition.write(&mut body);
        body.extend_from_slice(&encoded);
        Ok(Self { to: [kind, "/", key].concat(), message: id, name, body: body.into() })
    }

    fn posted(&self, delay: Duration) -> Posted<'_> {
        Posted { to: &self.to, message: self.message, name: self.name, delay, body: &self.body }
    }
}

/// A message that its receiver has rejected. See [`Entity::on_returned`].
pub struct Returned(pub(super) Bytes);

impl Returned {
    /// Returns the message, or `None` if the message has a different type or can't be decoded.
    pub fn message<M: Message>(&self) -> Option<M> {
        let message = DurableMessage::decode(&self.0)?;
        let ids = MessageId::all_of(M::name()).map(|(id, _)| (id, M::name())).collect::<Vec<_>>();
        let is_known = ids.iter().any(|(id, _)| *id == message.message)
            || message.message.find_moved(ids.into_iter()).is_some();
        is_known.then(|| encoding::decode(condition::strip(message.body)).ok())?
    }

    /// Returns the kind of the entity that rejected the message.
    pub fn kind(&self) -> &str {
        self.receiver().0
    }

    /// Returns the key of the entity that rejected the message.
    pub fn key(&self) -> &str {
        self.receiver().1
    }

    /// Returns the error that a caller would have received. You can convert it into your
    /// [`typed_error`](crate::typed_error).
    pub fn error(&self) -> Error {
        Error::from(CallError::Rejected(self.rejection())).into_incomplete()
    }

    /// Returns the text of the rejection.
    pub fn reason(&self) -> String {
        TypedError::readable(&self.rejection())
    }

    fn rejection(&self) -> Box<Failure> {
        DurableMessage::decode(&self.0).map_or_else(|| "".into(), |message| message.read_rejection())
    }

    fn receiver(&self) -> (&str, &str) {
        DurableMessage::decode(&self.0).and_then(|message| split_id(message.from)).unwrap_or_default()
    }
}

impl fmt::Debug for Returned {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Returned(by {}/{:?}: {:?})", self.kind(), self.key(), self.reason())
    }
}
