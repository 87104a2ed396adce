//! The context of an entity: its key and node, its reminders and timers, and its deletion.

use std::fmt;
use std::marker::PhantomData;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{BoxFuture, select};
use tumen_core::NodeName;
use tumen_core::entities::{Calendar, Reminder, ReminderError, ReminderRule};
use tumen_core::names::FencingToken;
use tumen_core::partitions::entry::Changes;
use tumen_core::partitions::fence::Fence;
use tumen_core::partitions::request::{CallError, Reply};
use tumen_core::table::attempts::FailedAttempts;
use tumen_entities::EntityScope;

use super::entity_ref::EntityRef;
use super::schedules;
use super::traits::{Entity, EntityHandler};
use crate::error::{Error, Result};
use crate::message::{AnyHandler, Message, decode_parameters, encode_named, reply_to, unreadable_message};
use crate::node::{Node, OwnNode};
use crate::tasks::task_methods;
use crate::timers::Timers;
use crate::timers::times::read_cron;

/// Handles a message of one type.
pub(super) type RunHandler<E> =
    for<'a> fn(&'a mut E, &'a mut EntityContext<E>, Bytes) -> BoxFuture<'a, Reply>;

/// Context of an active entity. See the [module](mod@crate::entity) for an example.
pub struct EntityContext<E> {
    pub(super) scope: EntityScope,
    pub(super) node: OwnNode,
    pub(crate) timers: Timers,
    pub(super) entity: PhantomData<fn(&mut E)>,
}

/// # This entity and its node
impl<E: Entity> EntityContext<E> {
    /// Returns the key of the entity.
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # async fn f(cx: &mut EntityContext<impl Entity>) -> Result<()> {
    /// let user = cx.key(); // "ann" for `node.entity::<Cart>("ann")`
    /// # Ok(()) }
    /// ```
    pub fn key(&self) -> &str {
        &self.scope.id[E::KIND.len() + 1..]
    }

    /// Returns the name of the node on which the entity runs.
    pub fn node(&self) -> &NodeName {
        self.node_handle().name()
    }

    /// Returns the node on which the entity runs, for calls, topics and configuration.
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # async fn f(cx: &mut EntityContext<impl Entity>) -> Result<()> {
    /// let now = cx.node_handle().now();
    /// # Ok(()) }
    /// ```
    pub const fn node_handle(&self) -> &Node {
        self.node.get()
    }

    /// Returns the node's resource of this type, such as a connection pool or a client. See
    /// [`Builder::provide`](crate::Builder::provide).
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # struct Prices;
    /// # async fn f(cx: &mut EntityContext<impl Entity>) -> Result<()> {
    /// let prices = cx.get::<Prices>()?; // the value of `.provide(Prices)`
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// The node has no resource of this type.
    pub fn get<T: Send + Sync + 'static>(&self) -> Result<Arc<T>> {
        self.node_handle().resource()
    }

    /// Returns a reference to another entity.
    pub fn entity<O: Entity>(&self, key: impl Into<String>) -> EntityRef<O> {
        self.node_handle().entity(key)
    }

    /// Returns a reference that never creates its entity. See [`Node::existing_entity`].
    pub fn existing_entity<O: Entity>(&self, key: impl Into<String>) -> EntityRef<O> {
        self.node_handle().existing_entity(key)
    }

    /// Prefer [`Self::fencing_token`], which is one number and also rises in a cluster that replaces this one.
    #[doc(hidden)]
    pub const fn fence(&self) -> Fence {
        self.scope.fence
    }

    /// Returns the fencing token of the entity's partition, which fits into a `BIGINT` column. Each later
    /// primary has a larger token. Send the token with every write to an external system, and have that
    /// system reject lower tokens.
    #[doc(alias = "fence")]
    pub fn fencing_token(&self) -> FencingToken {
        self.node_handle().runtime().worker_table().fencing_token(self.fence())
    }

    /// Returns whether the entity's partition is about to move, or its node is about to stop. If the handler returns
    /// within the stop timeout in [`Entity::SUPERVISION`], its changes are stored and its reply is sent. Otherwise the
    /// handler is rolled back, and the next primary runs it again.
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # async fn import_page() {}
    /// # async fn f(cx: &mut EntityContext<impl Entity>) -> Result<()> {
    /// while !cx.is_stopping() {
    ///     import_page().await;
    /// }
    /// # Ok(()) }
    /// ```
    pub fn is_stopping(&self) -> bool {
        self.scope.stop_signal.is_stopping() || self.scope.spawner.is_stopping()
    }

    /// Completes once [`Self::is_stopping`] is true. The future doesn't borrow the context.
    pub fn stopping(&self) -> impl Future<Output = ()> + Send + 'static + use<E> {
        let stops = self.scope.stop_signal.stopping();
        let finishes = self.scope.spawner.tasks().finishing();
        async move {
            select(pin!(stops), pin!(finishes)).await;
        }
    }

    /// Cancels a reminder or a schedule. Returns whether it was set.
    pub(crate) fn remove_reminder(&mut self, name: &str) -> bool {
        let stored = self.find_reminder(name).map(|reminder| reminder.name.clone());
        stored.is_some_and(|stored| self.scope.reminders.take(&stored).is_some())
    }

    /// `subject` returns a fingerprint of the reminder's purpose, from which the ids of its effects may be derived.
    pub(crate) fn set_reminder(
        &mut self,
        stored: &str,
        delay: Duration,
        subject: &dyn Fn() -> Option<u64>,
    ) -> Result<()> {
        self.check_not_deleted("a reminder")?;
        // The previous reminder may be stored with another message. If there is one, `set` can no longer fail.
        let attempts = self.attempts_of_replaced(stored);
        self.remove_reminder(schedules::name_of(stored));
        let now = self.scope.clock.unix();
        self.scope.reminders.set(now, stored, delay, false).map_err(|err| reminder_error(&err))?;
        if let Some(attempts) = attempts {
            self.scope.reminders.set_attempts(Calendar { now, read_cron }, stored, attempts);
        }
        self.scope.record_reminder(stored, subject);
        Ok(())
    }

    /// Like [`Self::set_reminder`], for one that repeats.
    pub(crate) fn set_repeating_reminder(
        &mut self,
        stored: &str,
        rule: ReminderRule,
        subject: &dyn Fn() -> Option<u64>,
    ) -> Result<()> {
        self.check_not_deleted("a reminder")?;
        let calendar = Calendar { now: self.scope.clock.unix(), read_cron };
        let replaced = self.find_reminder(schedules::name_of(stored)).map(|reminder| reminder.name.clone());
        let attempts = self.attempts_of_replaced(stored);

        let reminders = &mut self.scope.reminders;
        reminders
            .set_rule(calendar, stored, replaced.as_deref(), rule)
            .map_err(|err| reminder_error(&err))?;
        if let Some(attempts) = attempts {
            reminders.set_attempts(calendar, stored, attempts);
        }
        self.scope.record_reminder(stored, subject);
        Ok(())
    }

    /// Returns the failed attempts of the reminder that a new one replaces. The new one inherits them, or its first run would
    /// make their calls a second time.
    fn attempts_of_replaced(&self, stored: &str) -> Option<FailedAttempts> {
        self.find_reminder(schedules::name_of(stored))?.attempts().cloned()
    }

    pub(super) fn find_reminder(&self, name: &str) -> Option<&Reminder> {
        self.scope.reminders.iter().find(|reminder| schedules::name_of(&reminder.name) == name)
    }

    /// Deletes the entity with its collections, reminders and timers, if the handler returns `Ok`. The next message to
    /// this key creates a new entity. Setting a reminder or a timer after this call is an error.
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # #[derive(Default, Serialize, Deserialize)] struct Cart { items: Vec<String> }
    /// # #[tumen::entity("cart")] impl Cart {
    /// fn check_out(&mut self, cx: &mut EntityContext<Self>) -> Vec<String> {
    ///     cx.delete();
    ///     self.items.clone()
    /// }
    /// # }
    /// ```
    pub const fn delete(&mut self) {
        self.scope.is_deleted = true;
    }

    /// Waits until the state that this handler started from is as durable as the cluster's mode guarantees. The
    /// handler's own changes are stored only when it returns. To do something after they are stored, start an
    /// [effect](Self::effect).
    ///
    /// # Errors
    /// The state may be lost, because this node is no longer the primary. Return the error from your handler.
    pub async fn durable(&self) -> Result<()> {
        Ok(self.scope.log.make_durable(Changes::default()).await?)
    }

    /// Converts a handler's error, and notes whether another try could help.
    pub(super) fn fail(&mut self, error: Error) -> CallError {
        self.scope.has_rejected = error.is_rejection();
        // An idempotency key stays unused, so that the caller can retry with it.
        self.scope.has_handler_begun &= !error.is_runtime_rejection();
        error.into_call_error()
    }

    /// Rejects starting something that the entity's deletion would cancel before it runs.
    pub(crate) fn check_not_deleted(&self, what: &str) -> Result<()> {
        if !self.scope.is_deleted {
            return Ok(());
        }
        Err(Error::runtime_rejection(format_args!(
            "{what} would never run, because this handler has deleted its entity; nothing changed; delete it in a later handler"
        )))
    }
}

/// # Tasks
impl<E: Entity> EntityContext<E> {
    task_methods!(E, scope.spawner, check_not_deleted);

    pub(crate) fn gauge_owner(&self) -> Option<tumen_actors::supervision::GaugeOwner> {
        let actor_tracker = self.node_handle().runtime().lease_guard().actor_tracker();
        Some((actor_tracker.clone(), tumen_core::supervision::ActorName::entity(&self.scope.id)))
    }
}

impl<E> fmt::Debug for EntityContext<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "EntityContext({:?}, {})", self.scope.id, self.scope.fence)
    }
}

/// A name can come from a client, and must not select a method.
pub(crate) fn check_not_reserved(name: &str) -> Result<()> {
    if name.starts_with(schedules::PREFIX) {
        return Err(Error::invalid(format!(
            "the name {name:?} is reserved; the reminder was not set; choose another"
        )));
    }
    Ok(())
}

fn reminder_error(err: &ReminderError) -> Error {
    // Reminders fire, so this error is temporary.
    if matches!(err, ReminderError::TooMany) { Error::runtime_rejection(err) } else { Error::invalid(err) }
}

/// Returns [`run_handler`] without its types.
pub(crate) const fn handler_of<E: EntityHandler<M>, M: Message>() -> AnyHandler {
    const { AnyHandler::new(&(run_handler::<E, M> as RunHandler<E>)) }
}

fn run_handler<'a, E: EntityHandler<M>, M: Message>(
    entity: &'a mut E,
    cx: &'a mut EntityContext<E>,
    body: Bytes,
) -> BoxFuture<'a, Reply> {
    Box::pin(async move {
        let message = read_message::<M>(&body)?;
        drop(body);
        cx.scope.has_handler_begun = true;
        match entity.handle(message, cx).await {
            Ok(reply) => reply_to(M::name(), encode_named(&reply)),
            Err(err) => Err(cx.fail(err)),
        }
    })
}

/// Decodes a message to an entity, which always has field names.
#[inline]
pub(super) fn read_message<M: Message>(body: &[u8]) -> Result<M, CallError> {
    match decode_parameters(body) {
        Ok(message) => Ok(message),
        Err(err) => Err(unreadable_message(M::name(), &err)),
    }
}
