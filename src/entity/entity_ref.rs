//! Calls and queries of one entity.

use std::fmt;
use std::marker::PhantomData;
use std::time::Duration;

use futures_util::FutureExt;
use tumen_actors::call_chain::nested;
use tumen_actors::partitions::router::CallOptions;
use tumen_core::entities::handlers::condition::Condition;
use tumen_core::entities::requests::{CALL, QUERY};
use tumen_core::partitions::request::MessageId;

use super::address::EntityAddress;
use super::traits::{Entity, EntityAsyncQuery, EntityHandler};
use crate::error::Result;
use crate::message::Message;
use crate::methods::message::Within;
use crate::node::{Node, ReplicaRead, read_named_reply};

/// A reference to the entity of kind `E` with one key, on whichever node the entity runs. To pass a reference
/// in a message, send its key instead. See the [module](mod@crate::entity) for an example.
pub struct EntityRef<E> {
    pub(super) address: EntityAddress,
    entity: PhantomData<fn() -> E>,
}

/// # Entities
impl Node {
    /// Returns a reference to an entity. Creating the reference sends nothing, and the entity is activated by its first
    /// message. A key must have 1 to [`KEY_LEN_MAX`](super::KEY_LEN_MAX) bytes, which is checked when you make a call.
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
    #[doc(alias("entityRefFor", "GetGrain", "grain", ":via", "sharded entity"))]
    #[doc(alias("Effect.persist", "persist", "WriteStateAsync"))]
    pub fn entity<E: Entity>(&self, key: impl Into<String>) -> EntityRef<E> {
        EntityRef { address: EntityAddress::new(self, &key.into(), Condition::Always), entity: PhantomData }
    }

    /// Returns a reference that never creates its entity. If the entity doesn't exist when a message is processed, a
    /// call or query returns [`Error::NoSuchEntity`](crate::Error::NoSuchEntity), and a sent (durable) message is
    /// dropped.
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
        EntityRef { address: EntityAddress::new(self, &key.into(), Condition::IfExists), entity: PhantomData }
    }
}

/// # The entity's key
impl<E: Entity> EntityRef<E> {
    /// Returns the key.
    pub fn key(&self) -> &str {
        self.address.key()
    }
}

/// # Hand-written messages
///
/// These methods take a type that implements [`Message`]. If you use the macro, call the entity's own methods
/// instead: `cart.add(item).await?`.
impl<E: Entity> EntityRef<E> {
    /// Sends a message and waits for the reply. The node retries the call through moves and failovers, until
    /// [`Config::call_deadline`](crate::config::Config). Despite these retries, the message changes the entity only
    /// once.
    ///
    /// # Errors
    /// As [`Node::call`]. [`Error::EntityKey`](crate::Error::EntityKey): the key is empty or too long. tumen also
    /// rejects a call that would deadlock by waiting for its own caller, and the error describes the cycle.
    pub fn call<M: Message>(&self, message: M) -> impl Future<Output = Result<M::Reply>> + Send
    where
        E: EntityHandler<M>,
    {
        self.request(CALL, message, self.address.options())
    }

    /// Calls the entity with a different deadline, or with an idempotency key. Each entity has its own
    /// idempotency keys.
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

    /// Runs a query on the primary. The reply reflects the changes of all calls that have already been answered.
    ///
    /// # Errors
    /// As [`Self::call`].
    pub fn query<M: Message>(&self, message: M) -> impl Future<Output = Result<M::Reply>> + Send
    where
        E: EntityAsyncQuery<M>,
    {
        self.request(QUERY, message, self.address.options())
    }

    /// Reads at the primary with another deadline. An idempotency key counts only where the query is a handler.
    pub(super) fn query_with<M: Message>(
        &self,
        message: M,
        options: CallOptions,
    ) -> impl Future<Output = Result<M::Reply>> + Send {
        self.request(QUERY, message, options)
    }

    /// Reads from a replica whose data is at most `max_age` old. See [`Node::read_replica`].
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
        let prepared = self.address.prepare(E::KIND, QUERY, &message, false);
        drop(message);
        let ReplicaRead { value, epoch, sequence, age } =
            self.address.read_replica(M::name(), prepared, max_age).await?;
        Ok(ReplicaRead { value: read_named_reply(Ok(value))?, epoch, sequence, age })
    }

    /// Encodes the message before the future exists, which keeps that small.
    fn request<M: Message>(
        &self,
        request: MessageId,
        message: M,
        options: CallOptions,
    ) -> impl Future<Output = Result<M::Reply>> + Send {
        let has_key = options.idempotency_key.is_some() || (request == CALL && nested::is_in_scope());
        let prepared = self.address.prepare(E::KIND, request, &message, has_key);
        drop(message);
        let options = self.address.node.partition_client().declared(M::CALL_DEADLINE, options);
        self.address.send(request, M::name(), prepared, options).map(read_named_reply::<M::Reply>)
    }
}

impl<E> Within for EntityRef<E> {
    fn within(reference: &Self, time: Duration) -> Self {
        let mut address = reference.address.clone();
        address.within = address.node.partition_client().within(time, address.options()).within;
        Self { address, entity: PhantomData }
    }
}

impl<E> Clone for EntityRef<E> {
    fn clone(&self) -> Self {
        Self { address: self.address.clone(), entity: PhantomData }
    }
}

impl<E: Entity> fmt::Debug for EntityRef<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "EntityRef({}, {:?})", E::KIND, self.key())
    }
}
