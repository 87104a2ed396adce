//! Typed calls of entities whose messages are methods. The crate `tumen-macros` writes the methods, and this module has the
//! ways in which they reach the entity.

pub(crate) mod sending;

use std::ops::Deref;
use std::time::Duration;

use tumen_actors::partitions::router::{CallOptions, IdempotencyKey};

use super::context::EntityContext;
use super::entity_ref::EntityRef;
use super::traits::{Entity, EntityAsyncQuery, EntityHandler};
use crate::error::{Error, Result};
use crate::message::Message;
use crate::node::{Node, ReplicaRead};
use crate::streams::opening::ReadsStreams;

/// An entity whose messages are methods. Only [`#[tumen::entity]`](macro@crate::entity) implements this trait.
#[diagnostic::on_unimplemented(
    message = "`{Self}` is no entity with methods",
    note = "put #[tumen::entity(\"kind\")] on its `impl` block",
    note = "register an entity with hand-written handlers as `.entity::<{Self}>(|e| e.handles::<..>())`"
)]
pub trait EntityMethods: Entity {
    /// The type that provides the entity's methods on an [`EntityRef`].
    type Calls: ?Sized;
    /// The type that provides the entity's methods for the delivery mechanism `V`, such as a call with
    /// options.
    type Methods<V>;

    #[doc(hidden)]
    fn calls(entity: &EntityRef<Self>) -> &Self::Calls;

    #[doc(hidden)]
    fn methods<V>(via: V) -> Self::Methods<V>;
}

impl<E: EntityMethods> Deref for EntityRef<E> {
    type Target = E::Calls;

    #[inline]
    fn deref(&self) -> &E::Calls {
        E::calls(self)
    }
}

/// # Calls with options
impl<E: EntityMethods> EntityRef<E> {
    /// Calls a method with a different deadline, or with an idempotency key:
    /// `account.with_options(options).deposit(5)`.
    pub fn with_options(&self, options: CallOptions) -> E::Methods<WithOptions<'_, E>> {
        E::methods(WithOptions { entity: self, options })
    }

    /// Calls a method with an idempotency key: `account.with_idempotency_key(key).deposit(5)`. A retry with the same
    /// key receives the original reply or error. Each entity has its own keys, and queries ignore them.
    ///
    /// The macro adds shorthands that take a string or bytes as the key:
    /// `account.once_for("order-7")?.deposit(5)`, and `sender_once_for`.
    pub fn with_idempotency_key(&self, key: IdempotencyKey) -> E::Methods<WithOptions<'_, E>> {
        self.with_options(CallOptions { idempotency_key: Some(key), ..self.address.options() })
    }

    /// Runs a query on a replica whose data is at most `max_age` old: `account.replica(max_age).balance()`.
    /// The reply is a [`ReplicaRead`].
    pub fn replica(&self, max_age: Duration) -> E::Methods<Replica<'_, E>> {
        E::methods(Replica { entity: self, max_age })
    }
}

/// See [`EntityRef::with_options`].
pub struct WithOptions<'a, E> {
    pub(super) entity: &'a EntityRef<E>,
    pub(super) options: CallOptions,
}

impl<'a, E: Entity> WithOptions<'a, E> {
    /// Calls a handler.
    pub fn call<M: Message>(
        &self,
        message: M,
    ) -> impl Future<Output = Result<M::Reply>> + Send + use<'a, E, M>
    where
        E: EntityHandler<M>,
    {
        self.entity.call_with(message, self.options)
    }

    /// Calls a query.
    pub fn query<M: Message>(
        &self,
        message: M,
    ) -> impl Future<Output = Result<M::Reply>> + Send + use<'a, E, M>
    where
        E: EntityAsyncQuery<M>,
    {
        self.entity.query_with(message, self.options)
    }
}

impl<E> ReadsStreams for &EntityRef<E> {
    fn reading_node(&self) -> Node {
        self.address.node.clone()
    }
}

impl<E> ReadsStreams for WithOptions<'_, E> {
    fn reading_node(&self) -> Node {
        self.entity.address.node.clone()
    }
}

/// See [`EntityRef::replica`].
pub struct Replica<'a, E> {
    entity: &'a EntityRef<E>,
    max_age: Duration,
}

impl<'a, E: Entity> Replica<'a, E> {
    /// Calls a query.
    pub fn query<M: Message>(
        &self,
        message: M,
    ) -> impl Future<Output = Result<ReplicaRead<M::Reply>>> + Send + use<'a, E, M>
    where
        E: EntityAsyncQuery<M>,
    {
        self.entity.query_replica(message, self.max_age)
    }
}

/// Returns the options of `once_for` and `sender_once_for`.
pub fn keyed_options<E: Entity>(entity: &EntityRef<E>, key: &[u8]) -> Result<CallOptions> {
    let idempotency_key = Some(IdempotencyKey::new(key).map_err(Error::invalid)?);
    Ok(CallOptions { idempotency_key, ..entity.address.options() })
}

/// Lets the call for a stream wait while its partition stops. An entity's own tasks show that only after their first use.
pub fn check_partition_stays<E>(cx: &EntityContext<E>) -> Result<()> {
    if cx.scope.tasks_signal.is_stopping() {
        return Err(Error::not_ready());
    }
    Ok(())
}
