//! Calls and queries of one entity.

use std::fmt;
use std::marker::PhantomData;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use smallvec::SmallVec;
use tumen_actors::partitions::router::{CallOptions, Target};
use tumen_core::encoding::Encoding;
use tumen_core::entities::condition::Condition;
use tumen_core::entities::requests::{CALL, Envelope, QUERY};
use tumen_core::partitions::identity::LogPosition;
use tumen_core::partitions::refusal::Refusal;
use tumen_core::partitions::request::{MessageId, Reply};

use super::traits::{Entity, EntityAsyncQuery, EntityHandler};
use crate::error::{Error, Result};
use crate::node::{
    Address, EncodedMessage, Forms, KeyedContent, Node, Payload, ReplicaRead, call_instead, is_unknown_type,
    readdressed, with_message_name,
};
use crate::worker::{Message, encode_named_after};

/// A reference to the entity of the kind `E` with one key, on whichever node it runs. To pass it in a message, send its key.
/// See the [module](mod@crate::entity) for an example.
pub struct EntityRef<E> {
    pub(super) node: Node,
    /// UTF-8. A short key is inline, which saves each call a cache miss.
    key: SmallVec<[u8; 24]>,
    pub(super) condition: Condition,
    entity: PhantomData<fn() -> E>,
}

impl Node {
    /// Returns a reference to an entity. This sends nothing: the entity starts with its first message. A key has 1 to
    /// [`KEY_LEN_MAX`](super::KEY_LEN_MAX) bytes, which calls check.
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # #[derive(Default, Serialize, Deserialize)] struct Cart;
    /// # #[tumen::entity("cart")] impl Cart { fn add(&mut self, item: String) {} }
    /// # async fn f(node: Node) -> Result<()> {
    /// let cart = node.entity::<Cart>("ann");
    /// cart.add("tea".into()).await?;
    /// cart.once_for("request-7")?.add("milk".into()).await?; // a retry with this key adds nothing
    /// # Ok(()) }
    /// ```
    pub fn entity<E: Entity>(&self, key: impl Into<String>) -> EntityRef<E> {
        EntityRef {
            node: self.clone(),
            key: key.into().as_bytes().into(),
            condition: Condition::Always,
            entity: PhantomData,
        }
    }

    /// Returns a reference that never creates its entity. If none is stored when a message has its turn, a call or query
    /// returns [`Error::NoSuchEntity`], and a sent message is dropped.
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # #[derive(Default, Serialize, Deserialize)] struct Cart;
    /// # #[tumen::entity("cart")] impl Cart { fn add(&mut self, item: String) {} }
    /// # async fn f(node: Node) -> Result<()> {
    /// match node.existing_entity::<Cart>("ann").add("gift".into()).await {
    ///     Err(Error::NoSuchEntity) => println!("ann has no cart"),
    ///     other => other?,
    /// }
    /// # Ok(()) }
    /// ```
    pub fn existing_entity<E: Entity>(&self, key: impl Into<String>) -> EntityRef<E> {
        EntityRef { condition: Condition::IfExists, ..self.entity::<E>(key) }
    }
}

impl<E: Entity> EntityRef<E> {
    /// Returns the key.
    pub fn key(&self) -> &str {
        std::str::from_utf8(&self.key).unwrap_or_default()
    }

    /// Sends a message and waits for the reply. The node repeats the call through moves and failovers, within
    /// [`Config::call_deadline`](crate::config::Config). It changes the entity once.
    ///
    /// # Errors
    /// As [`Node::call`]. [`Error::EntityKey`]: the key is empty or too long. A call that would wait for its own caller is
    /// rejected, and the error names the cycle.
    pub fn call<M: Message>(&self, message: M) -> impl Future<Output = Result<M::Reply>> + Send
    where
        E: EntityHandler<M>,
    {
        self.request(CALL, message, self.node.call_options())
    }

    /// Calls with another deadline, or with an idempotency key. Each entity has its own idempotency keys.
    ///
    /// # Errors
    /// As [`Self::call`].
    pub fn call_with<M: Message>(
        &self,
        message: M,
        options: CallOptions,
    ) -> impl Future<Output = Result<M::Reply>> + Send
    where
        E: EntityHandler<M>,
    {
        self.request(CALL, message, options)
    }

    /// Reads at the primary. The reply contains the changes of all calls that were answered before.
    ///
    /// # Errors
    /// As [`Self::call`].
    pub fn query<M: Message>(&self, message: M) -> impl Future<Output = Result<M::Reply>> + Send
    where
        E: EntityAsyncQuery<M>,
    {
        self.request(QUERY, message, self.node.call_options())
    }

    /// Reads at the primary with another deadline. An idempotency key counts only where the query is a handler.
    pub(super) fn query_with<M: Message>(
        &self,
        message: M,
        options: CallOptions,
    ) -> impl Future<Output = Result<M::Reply>> + Send {
        self.request(QUERY, message, options)
    }

    /// Reads from a replica that is at most `max_age` old. See [`Node::read_replica`].
    ///
    /// # Errors
    /// As [`Node::read_replica`].
    pub async fn query_replica<M: Message>(
        &self,
        message: M,
        max_age: Duration,
    ) -> Result<ReplicaRead<M::Reply>>
    where
        E: EntityAsyncQuery<M>,
    {
        self.node.partition_client().check_not_restoring()?;
        let (body, moved) = self.envelope(&message)?;
        let node = &self.node;

        let read = |body| {
            node.runtime().replica_reads().read(&self.key, QUERY, body, max_age, node.config().call_deadline)
        };
        let read = match moved {
            None => read(body.clone()).await,
            Some(name) => {
                let read = |_, id| read(readdressed(QUERY, &body, id).1);
                Box::pin(
                    node.message_sender()
                        .try_paths(name, Encoding::Named, read, |reply| reply.as_ref().err()),
                )
                .await
            }
        };

        if read.as_ref().is_err_and(is_unknown_type) {
            let position = Mutex::default();
            if let Some(reply) = call_instead(node, body, None, node.call_options(), Some(&position)).await {
                let value = EncodedMessage::reply(Encoding::Named, reply).decode::<M>()?;
                let LogPosition { epoch, sequence } = position.into_inner();
                return Ok(ReplicaRead { value, epoch, sequence, age: Duration::ZERO });
            }
        }

        let read = read.map_err(|failure| with_message_name(failure, M::name()))?;
        let value = EncodedMessage::reply(Encoding::Named, Ok(read.body)).decode::<M>()?;
        Ok(ReplicaRead { value, epoch: read.position.epoch, sequence: read.position.sequence, age: read.age })
    }

    /// Encodes the message before the future exists, for the reason that [`Node::call_with`] gives.
    fn request<M: Message>(
        &self,
        request: MessageId,
        message: M,
        options: CallOptions,
    ) -> impl Future<Output = Result<M::Reply>> + Send {
        let keyed = options.idempotency_key.map(|_| KeyedContent::for_entity(&message)).transpose();
        let prepared = self
            .envelope(&message)
            .and_then(|(body, moved)| {
                let mut keyed = keyed?;
                let forms = Forms::of(if request == CALL { keyed.take() } else { None }, moved);
                Ok((body, forms, keyed))
            })
            .map_err(Box::new);
        drop(message);

        async move {
            let node = &self.node;
            let key = &*self.key;
            let (body, forms, keyed) = prepared.map_err(|error| *error)?;
            node.partition_client().check_served(|| node.partition_client().partition_of(key))?;

            let query = (request == QUERY).then(|| body.clone());
            let first = || CallOptions {
                idempotency_key: if request == CALL { options.idempotency_key } else { None },
                ..options
            };
            let mut reply = match forms {
                Some(forms) => {
                    node.message_sender()
                        .call_in_forms(
                            Target::Key(key),
                            Payload { id: request, body, encoding: Encoding::Named },
                            forms,
                            first(),
                            None,
                        )
                        .await
                        .0
                }
                None => node.runtime().router().call(key, request, body, first()).await,
            };

            if let Some(query) = query
                && reply.as_ref().is_err_and(is_unknown_type)
            {
                reply = call_instead(node, query, keyed, options, None).await.unwrap_or(reply);
            }

            check_understood(self.condition, &reply)?;
            node.partition_client().check_cause(&reply, || node.partition_client().partition_of(key))?;
            EncodedMessage::reply(Encoding::Named, reply).decode::<M>()
        }
    }

    /// Also returns [`Address::moved`].
    pub(super) fn envelope<M: Message>(&self, message: &M) -> Result<(Bytes, Option<&'static str>)> {
        let key = self.key();
        self.node.entity_client().check_entity(E::KIND, key)?;
        let Address { id, moved } = self.node.message_sender().message_address(M::name(), Encoding::Named);
        let begin = |buffer: &mut Vec<u8>| {
            Envelope::begin(E::KIND, key, id, buffer);
            self.condition.write(buffer);
        };
        encode_named_after(begin, message)
            .map(|body| (body, moved))
            .map_err(|why| Error::invalid(format!("the message {:?} cannot be encoded: {why}", M::name())))
    }
}

/// Explains the refusal of a primary that may not know conditions.
#[inline]
pub(crate) fn check_understood(condition: Condition, reply: &Reply) -> Result<()> {
    match reply {
        Err(why)
            if condition == Condition::IfExists && Refusal::of(why) == Some(Refusal::UnreadableMessage) =>
        {
            Err(Error::refused(format!(
                "a call only if the entity exists needs a primary with tumen 0.1.7 or later that can read the message; \
                 retry after the deploy ({why})"
            )))
        }
        _ => Ok(()),
    }
}

impl<E> Clone for EntityRef<E> {
    fn clone(&self) -> Self {
        Self { node: self.node.clone(), key: self.key.clone(), ..*self }
    }
}

impl<E: Entity> fmt::Debug for EntityRef<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "EntityRef({}, {:?})", E::KIND, self.key())
    }
}
