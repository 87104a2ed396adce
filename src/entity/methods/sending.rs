//! Methods as messages that nobody waits for: from a handler, from outside, and back to their sender.

use std::marker::PhantomData;
use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;
use tumen_actors::partitions::router::CallOptions;
use tumen_core::entities::condition::Condition;

use super::EntityMethods;
use crate::entity::{Entity, EntityContext, EntityHandler, EntityRef, Returned};
use crate::error::{Error, Result};
use crate::message::Message;
use crate::methods::message::{Method, MethodMessage};

impl<E: Entity> EntityContext<E> {
    /// [Sends](Self::send) a call of a method as a part of this transaction: `cx.send_to::<Account>(to).deposit(5)?`. If the
    /// receiver rejects it, it comes back to this entity's method with `#[returned(Account::deposit)]`.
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
    pub fn send_to<O: EntityMethods>(&mut self, key: impl Into<String>) -> O::Methods<Outbox<'_, E, O>> {
        self.send_to_after::<O>(key, Duration::ZERO)
    }

    /// As [`Self::send_to`], to the entity of the kind `O` that has this entity's key: `cx.send_to_same_key::<Invoice>().open()?`.
    /// With `Self` as the kind, the entity sends to itself.
    pub fn send_to_same_key<O: EntityMethods>(&mut self) -> O::Methods<Outbox<'_, E, O>> {
        self.send_to_same_key_after::<O>(Duration::ZERO)
    }

    /// As [`Self::send_to_same_key`], with the delay of [`Self::send_after`].
    pub fn send_to_same_key_after<O: EntityMethods>(
        &mut self,
        delay: Duration,
    ) -> O::Methods<Outbox<'_, E, O>> {
        let key = self.key().to_owned();
        self.send_to_after::<O>(key, delay)
    }

    /// As [`Self::send_to`], with the delay of [`Self::send_after`].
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

    /// As [`Self::send_to`], but the message never creates its receiver. See [`Self::send_if_exists`].
    pub fn send_to_existing<O: EntityMethods>(
        &mut self,
        key: impl Into<String>,
    ) -> O::Methods<Outbox<'_, E, O>> {
        self.send_to_existing_after::<O>(key, Duration::ZERO)
    }

    /// As [`Self::send_to_existing`], with the delay of [`Self::send_after`].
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

impl<E: EntityMethods> EntityRef<E> {
    /// [Stores](Self::send) a call of a method, and doesn't wait for its handler: `account.sender().deposit(5).await?`. In a
    /// handler use [`EntityContext::send_to`].
    pub fn sender(&self) -> E::Methods<Sender<'_, E>> {
        self.sender_after(Duration::ZERO)
    }

    /// As [`Self::sender`]. The entity gets the message after this delay.
    pub fn sender_after(&self, delay: Duration) -> E::Methods<Sender<'_, E>> {
        self.sender_with(delay, self.address.options())
    }

    /// As [`Self::sender_after`], with another deadline or with an idempotency key.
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
