//! Entities, their handlers and their queries.

use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;
use tumen_core::supervision::Supervision;

use super::context::EntityContext;
use super::handlers::EntityHandlers;
use super::sending::Returned;
use crate::error::{Error, Result};
use crate::message::Message;
use crate::stored_state::StoredState;
use crate::tasks::{Answers, AsEntity, Handles};

/// A kind (type) of entity. The cluster has one entity for each key, and stores the entity's state on all
/// replicas of the key's partition.
///
/// Every handler and hook is a transaction on its own entity. If the handler returns `Ok`, tumen persists the
/// state and the reminders. If the handler returns an error, panics or times out, tumen rolls back the state,
/// the reminders and the timers. A field with `#[serde(skip)]` keeps its value for as long as the entity is
/// active.
///
/// See the [module](mod@crate::entity) for an example.
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not an entity",
    label = "not an entity",
    note = "put #[tumen::entity(\"kind\")] on its `impl` block, or write `impl Entity for {Self}`"
)]
pub trait Entity: Default + Serialize + DeserializeOwned + Send + 'static {
    /// Name of the kind, such as `cart`. It must be unique among entities, and consists of 1 to 128 letters,
    /// digits and `._-@:`. tumen finds stored entities by this name.
    const KIND: &'static str;

    /// Version of the state's type. Default: 0. If you change the type in a way that serde's attributes can't
    /// express, increase this version and implement [`Self::migrate`].
    const STATE_VERSION: u32 = 0;

    /// Time without a message after which the entity is deactivated, unless it has timers. Default: 2 minutes.
    #[doc(alias("passivation", "activation collection"))]
    const IDLE_AFTER: Duration = Duration::from_secs(120);

    /// Time after which a handler or hook is cancelled and rolled back. Default: 30 s.
    const HANDLE_WITHIN: Duration = Duration::from_secs(30);

    /// The timeouts for stops and slow handlers. Default: [`Supervision::new`].
    ///
    /// | setting | meaning for an entity |
    /// |---|---|
    /// | `stop_within` | the time that the running handler gets before a move or a stop. [`Self::on_deactivate`] then gets the same time again |
    /// | `stuck_after` | the time after which the log and the health check report a handler as stuck |
    /// | `restart_after` | replaces [`Self::HANDLE_WITHIN`] |
    /// | `start_within` | the timeout of [`Self::on_activate`], if you change this setting from its default |
    /// | `pauses` | the backoff between retries of a sent (durable) message that fails, if you change this setting from its default |
    const SUPERVISION: Supervision = Supervision::new();

    /// How long tumen retries a [sent](EntityContext::send) message after its handler has failed. Default: 1 hour.
    ///
    /// The backoff between retries ranges from 0.1 s to a minute, and later messages from the same sender wait in the
    /// meantime. When the time is up, the message becomes a dead letter. The time starts again on a new primary. A
    /// message that this version doesn't know or can't read waits at least 24 hours for a deploy.
    const RETRY_MESSAGES_FOR: Duration = Duration::from_secs(3600);

    /// Whether tumen checks that each changed state can be decoded, before it stores the state. If a handler leaves a
    /// state that can be written but not read, the handler then fails and changes nothing. Default: `true`. Turn the
    /// check off only to save the time that it takes.
    const CHECKS_READ_BACK: bool = true;

    /// Registers the messages that are methods. Only for the macro.
    #[doc(hidden)]
    fn register_methods(handlers: EntityHandlers<Self>) -> EntityHandlers<Self> {
        handlers
    }

    /// Creates the state of an entity that isn't stored. Default: [`Default::default`].
    fn create(key: &str) -> Self {
        let _ = key;
        Self::default()
    }

    /// Converts a state that was stored with a lower [`Self::STATE_VERSION`]. The next handler that succeeds
    /// persists the result.
    ///
    /// # Errors
    /// The state can't be converted. The old state stays stored, and calls to this entity fail.
    fn migrate(version: u32, state: StoredState<'_>) -> Result<Self> {
        let _ = state;
        Err(Error::rejected(format!("it has STATE_VERSION {version}; implement Entity::migrate")))
    }

    /// Called after the entity is loaded and before its first message or reminder, in the same transaction. Set timers
    /// here. A rollback may load the entity again. In that case, the timers that the entity already had replace any
    /// timers with the same names that you set here.
    ///
    /// # Errors
    /// The entity stays inactive, and the caller receives the error. The next message tries again.
    fn on_activate(&mut self, cx: &mut EntityContext<Self>) -> impl Future<Output = Result<()>> + Send {
        let _ = cx;
        async { Ok(()) }
    }

    /// Called when the entity is idle, its partition moves as planned, or its node stops gracefully. During a move or a
    /// stop, the method must finish within the stop timeout in [`Self::SUPERVISION`], and within what is left of the
    /// node's [`Config::stop_deadline`](crate::config::Config). The method is not called after a crash, a rollback or
    /// [`EntityContext::delete`].
    fn on_deactivate(&mut self, cx: &mut EntityContext<Self>) -> impl Future<Output = ()> + Send {
        let _ = cx;
        async {}
    }

    /// Called when a reminder is due. The method may run again after a failover, but its changes to this entity are
    /// applied only once.
    ///
    /// # Errors
    /// The changes are rolled back. The reminder is retried with delays from 0.25 s to 5 minutes. A periodic reminder
    /// keeps its regular times, and is retried until it has had 5 attempts and the next run is due.
    fn on_reminder(
        &mut self,
        name: &str,
        cx: &mut EntityContext<Self>,
    ) -> impl Future<Output = Result<()>> + Send {
        let _ = (name, cx);
        async { Err(Error::rejected("Entity::on_reminder is not implemented")) }
    }

    /// Called when a message that this entity has [sent](EntityContext::send) was rejected, so that the entity can undo
    /// its own part of the work. The method's changes are applied only once.
    ///
    /// # Errors
    /// After [`Error::rejected`], the message becomes a dead letter. That is what the default implementation does.
    /// After any other error, this method is retried.
    fn on_returned(
        &mut self,
        returned: Returned,
        cx: &mut EntityContext<Self>,
    ) -> impl Future<Output = Result<()>> + Send {
        let _ = (returned, cx);
        async { Err(Error::rejected("Entity::on_returned is not implemented")) }
    }
}

/// An entity's handler for messages of one type. An entity runs one handler at a time, so `&mut self` needs
/// no lock. Other entities keep running while a handler awaits.
#[diagnostic::on_unimplemented(
    message = "the entity `{Self}` has no handler for this message",
    label = "no handler",
    note = "write `impl EntityHandler<{M}> for {Self}`",
    note = "a query is registered with `queries` and sent with `query`"
)]
pub trait EntityHandler<M: Message>: Entity {
    /// Handles the message. The reply is sent once the changed state is as durable as the cluster's mode guarantees.
    ///
    /// If the node fails before that, the handler runs again on the next primary, starting from the previous state. Its
    /// calls to other entities and replicated workers take effect once if their parameters are the same. All its other
    /// calls must be safe to retry.
    ///
    /// # Errors
    /// The entity's own changes are rolled back, and the caller receives the reason. A sent (durable) message is
    /// returned to its sender after [`Error::rejected`], and is retried after any other error.
    fn handle(
        &mut self,
        message: M,
        cx: &mut EntityContext<Self>,
    ) -> impl Future<Output = Result<M::Reply>> + Send;
}

/// A message that only reads the stored state. A query doesn't activate or create the entity, and doesn't
/// wait for a running handler. Replicas can also serve queries. To read collections, implement
/// [`EntityAsyncQuery`] instead.
#[diagnostic::on_unimplemented(
    message = "the entity `{Self}` has no query for this message",
    label = "no query",
    note = "write `impl EntityQuery<{M}> for {Self}`",
    note = "a message with a handler is registered with `handles` and sent with `call`"
)]
pub trait EntityQuery<M: Message>: Entity {
    /// Replies to the message or rejects it.
    ///
    /// # Errors
    /// [`Error::rejected`] contains the reason.
    fn query(&self, message: M) -> Result<M::Reply>;
}

/// An [`EntityQuery`] that reads [collections](crate::collections). You register and send it in the same way
/// as any other query. It sees a consistent snapshot of the entity.
#[diagnostic::on_unimplemented(
    message = "the entity `{Self}` has no query for this message",
    label = "no query",
    note = "write `impl EntityQuery<{M}> for {Self}`, or `EntityAsyncQuery` to read collections",
    note = "a message with a handler is registered with `handles` and sent with `call`"
)]
pub trait EntityAsyncQuery<M: Message>: Entity {
    /// Replies to the message or rejects it. The query fails if it awaits anything other than its entity's
    /// collections.
    ///
    /// # Errors
    /// [`Error::rejected`] contains the reason.
    fn answer(&self, message: M) -> impl Future<Output = Result<M::Reply>> + Send;
}

impl<E: EntityQuery<M>, M: Message> EntityAsyncQuery<M> for E {
    fn answer(&self, message: M) -> impl Future<Output = Result<M::Reply>> + Send {
        std::future::ready(self.query(message))
    }
}

impl<M: Message, E: EntityHandler<M>> Handles<M, AsEntity> for E {}

impl<M: Message, E: EntityAsyncQuery<M>> Answers<M, AsEntity> for E {}
