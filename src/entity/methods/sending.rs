//! Methods as messages that nobody waits for: from a handler, from outside, and back to their sender.

use std::marker::PhantomData;
use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;
use tumen_actors::partitions::router::CallOptions;
use tumen_core::entities::handlers::condition::Condition;

use super::EntityMethods;
use crate::entity::{Entity, EntityContext, EntityHandler, EntityRef, Returned};
use crate::error::{Error, Result};
use crate::message::Message;
use crate::methods::message::{Method, MethodMessage};

/// # Messages to other entities
impl<E: Entity> EntityContext<E> {
    /// Sends a durable message that calls a method of an entity, and doesn't wait for it:
    /// `cx.send_to::<Account>(to).deposit(5)?`. To send to this entity itself, pass `cx.key().to_owned()`.
    ///
    /// The message is stored atomically with this handler's changes. It changes its receiver exactly once, despite
    /// failovers and restarts, and is delivered after the messages that this entity sent to the same receiver earlier.
    /// The reply is discarded. If the receiver rejects the message, it is returned to this entity's method marked
    /// `#[returned(Account::deposit)]`.
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # #[derive(Default, Serialize, Deserialize)] struct Cart { items: Vec<String> }
    /// # #[tumen::entity("cart")] impl Cart {
    /// fn give(&mut self, cx: &mut EntityContext<Self>, friend: String) -> Result<()> {
    ///     let items = std::mem::take(&mut self.items);
    ///     cx.send_to::<Cart>(friend).add_all(items) // leaves only if this handler commits
    /// }
    ///
    /// fn add_all(&mut self, items: Vec<String>) { self.items.extend(items) }
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`Error::BacklogFull`]: too many messages are queued for the receiver or its partition.
    /// [`Error::EntityKey`]: the key is invalid. Other errors mean that the message is larger than 1 MiB, or
    /// that its handler isn't registered. In all cases, nothing was sent.
    #[doc(alias = "send_to_same_key")]
    pub fn send_to<O: EntityMethods>(&mut self, key: impl Into<String>) -> O::Methods<Outbox<'_, E, O>> {
        self.send_to_after::<O>(key, Duration::ZERO)
    }

    /// Prefer [`Self::send_to`] with `cx.key().to_owned()`, which does the same.
    #[doc(hidden)]
    pub fn send_to_same_key<O: EntityMethods>(&mut self) -> O::Methods<Outbox<'_, E, O>> {
        self.send_to_same_key_after::<O>(Duration::ZERO)
    }

    /// Prefer [`Self::send_to_after`] with `cx.key().to_owned()`, which does the same.
    #[doc(hidden)]
    pub fn send_to_same_key_after<O: EntityMethods>(
        &mut self,
        delay: Duration,
    ) -> O::Methods<Outbox<'_, E, O>> {
        let key = self.key().to_owned();
        self.send_to_after::<O>(key, delay)
    }

    /// Like [`Self::send_to`], but delivers the message after a delay, which is measured by the wall clock.
    /// Only an operator can drop a delayed message. Messages that you send later may overtake it.
    pub fn send_to_after<O: EntityMethods>(
        &mut self,
        key: impl Into<String>,
        delay: Duration,
    ) -> O::Methods<Outbox<'_, E, O>> {
        O::methods(Outbox {
            cx: self,
            key: key.into(),
            delay,
            condition: Condition::Always,
            receiver: PhantomData,
        })
    }

    /// Like [`Self::send_to`], but the message never creates its receiver. If the receiver doesn't exist when the
    /// message is processed, the message is returned with [`Error::NoSuchEntity`]. It is dropped if this entity doesn't
    /// handle the returned message, or is itself the receiver.
    pub fn send_to_existing<O: EntityMethods>(
        &mut self,
        key: impl Into<String>,
    ) -> O::Methods<Outbox<'_, E, O>> {
        self.send_to_existing_after::<O>(key, Duration::ZERO)
    }

    /// Like [`Self::send_to_existing`], but with a delay, as in [`Self::send_to_after`].
    pub fn send_to_existing_after<O: EntityMethods>(
        &mut self,
        key: impl Into<String>,
        delay: Duration,
    ) -> O::Methods<Outbox<'_, E, O>> {
        O::methods(Outbox {
            cx: self,
            key: key.into(),
            delay,
            condition: Condition::IfExists,
            receiver: PhantomData,
        })
    }
}

/// # Messages without a reply
impl<E: EntityMethods> EntityRef<E> {
    /// Sends a method call as a durable message: `account.sender().deposit(5).await?`. The call returns once
    /// the message is [persisted](Self::send), without waiting for the handler. In an entity's handler, tumen rejects
    /// the call. Use [`EntityContext::send_to`] there, which is part of the handler's transaction.
    pub fn sender(&self) -> E::Methods<Sender<'_, E>> {
        self.sender_after(Duration::ZERO)
    }

    /// Like [`Self::sender`], but the entity receives the message after this delay.
    pub fn sender_after(&self, delay: Duration) -> E::Methods<Sender<'_, E>> {
        self.sender_with(delay, self.address.options())
    }

    /// Like [`Self::sender_after`], but with a different deadline or with an idempotency key.
    pub fn sender_with(&self, delay: Duration, options: CallOptions) -> E::Methods<Sender<'_, E>> {
        E::methods(Sender { entity: self, delay, options })
    }
}

/// See [`EntityContext::send_to`].
pub struct Outbox<'a, E, O> {
    cx: &'a mut EntityContext<E>,
    key: String,
    delay: Duration,
    condition: Condition,
    receiver: PhantomData<fn() -> O>,
}

impl<E: Entity, O> Outbox<'_, E, O> {
    /// Sends the message.
    pub fn send<M: Message>(self, message: M) -> Result<()>
    where
        O: EntityHandler<M>,
    {
        self.cx.send_on::<O>(self.condition, &self.key, self.delay, message)
    }
}

/// See [`EntityRef::sender`].
pub struct Sender<'a, E> {
    entity: &'a EntityRef<E>,
    delay: Duration,
    options: CallOptions,
}

impl<'a, E: Entity> Sender<'a, E> {
    /// Sends the message.
    pub fn send<M: Message>(&self, message: M) -> impl Future<Output = Result<()>> + Send + use<'a, E, M>
    where
        E: EntityHandler<M>,
    {
        self.entity.send_with(self.delay, message, self.options)
    }
}

/// Returns the parameters of a message, if it called this method of this kind of entity.
pub fn returned_parameters<E: Entity + Method<P>, P: Serialize + DeserializeOwned + Send + 'static>(
    returned: &Returned,
) -> Option<P> {
    (returned.kind() == E::KIND).then(|| returned.message::<MethodMessage<E, P>>())?.map(|message| message.0)
}

/// Returns the error that makes a returned message a dead letter.
pub fn not_taken_back(returned: &Returned) -> Error {
    Error::rejected(format_args!(
        "{} rejected it, and its sender has no method with #[returned] for it",
        returned.kind()
    ))
}
