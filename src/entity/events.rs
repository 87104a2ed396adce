//! Events that handlers emit, and streams of them.

use bytes::Bytes;
use futures_util::{Stream, StreamExt};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tumen_core::encoding::{self, Encoding};
use tumen_core::entities::watches::events::{EventId, QUERY_FOR_WATCH};

use super::context::EntityContext;
use super::entity_ref::EntityRef;
use super::traits::{Entity, EntityAsyncQuery};
use crate::error::{Error, Result};
use crate::json::{JsonError, untyped};
use crate::message::{Message, decode};
use crate::methods::advice::Declared;
use crate::node::entities::entity_events::Watched;
use crate::node::{ReplyBody, read_named_reply};

/// An entity that emits events about its changes. [`EntityContext::emit`] adds an event, and
/// [`EntityRef::watch`] reads the events.
#[diagnostic::on_unimplemented(
    message = "the entity `{Self}` has no events; write `type Event = ..;` in its #[tumen::entity] block",
    note = "only an entity without that macro implements `EntityEvents` by hand"
)]
pub trait EntityEvents: Entity {
    /// Type of the events. Events are encoded with their field names, so you can evolve this type in the same
    /// way as a message.
    type Event: Serialize + DeserializeOwned + Send + 'static;

    /// Number of recent events that each entity keeps for readers that have fallen behind. Default: 1,024.
    const EVENTS_KEPT: u32 = 1024;
}

/// # Events
impl<E: EntityEvents> EntityContext<E> {
    /// Emits an event. The event is stored atomically with this handler's changes. A slow reader never delays the
    /// handler.
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # #[derive(Default, Serialize, Deserialize)] struct Cart { items: Vec<String> }
    /// # #[tumen::entity("cart")] impl Cart {
    /// type Event = String;
    ///
    /// fn add(&mut self, cx: &mut EntityContext<Self>, item: String) -> Result<()> {
    ///     cx.emit(&item)?;
    ///     self.items.push(item);
    ///     Ok(())
    /// }
    /// # }
    /// ```
    ///
    /// # Errors
    /// The event is larger than 64 KiB, or this handler has already emitted [`EntityEvents::EVENTS_KEPT`]
    /// events. The event was not emitted.
    pub fn emit(&mut self, event: &E::Event) -> Result<()> {
        Ok(self.scope.emit(encode_event::<E>(event)?, E::EVENTS_KEPT)?)
    }
}

/// Exists for its compile error. The compiler finds it only where [`EntityContext::emit`] doesn't apply.
pub trait WithoutEvents {
    /// No call compiles.
    fn emit<T: Declared>(&self, _: T) -> Result<()> {
        unreachable!("no type is `Declared`")
    }
}

impl<E> WithoutEvents for &mut EntityContext<E> {}

/// # Events
impl<E: EntityEvents> EntityRef<E> {
    /// Returns the entity's events after the given id, in order and without gaps, even across moves and
    /// failovers. Pass [`EventId::START`], the last id that you have seen, or the id that
    /// [`Self::query_for_watch`] returned.
    ///
    /// The stream fetches events only as fast as you consume them, and ends when this node has stopped. It yields an
    /// error and then continues if the partition hasn't responded for 30 s, or if your application can't decode an
    /// event.
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # async fn f(cart: EntityRef<impl tumen::entity::EntityEvents<Event = String>>, last_seen: tumen::entity::EventId) -> Result<()> {
    /// use futures_util::StreamExt;
    ///
    /// let mut events = cart.watch(last_seen);
    /// while let Some(tumen::Watched::Event { event, .. }) = events.next().await.transpose()? {
    ///     println!("{event} was added");
    /// }
    /// # Ok(()) }
    /// ```
    pub fn watch(
        &self,
        after: EventId,
    ) -> impl Stream<Item = Result<Watched<E::Event>>> + Send + Unpin + use<E> {
        self.address.node.event_requests().watch_entity(E::KIND, self.key(), Some(after)).map(|watched| {
            match watched? {
                Watched::Missed { id } => Ok(Watched::Missed { id }),
                Watched::Event { id, event } => {
                    decode(&event, Encoding::Named).map(|event| Watched::Event { id, event }).map_err(|err| {
                        Error::runtime_rejection(format!(
                            "the event {id} of {} cannot be read: {err}",
                            E::KIND
                        ))
                    })
                }
            }
        })
    }

    /// Returns the id of the entity's latest event. Watch from this id to receive only future events.
    ///
    /// # Errors
    /// As [`Self::query`].
    pub async fn last_event(&self) -> Result<EventId> {
        self.address.node.event_requests().last_event(E::KIND, self.key()).await
    }

    /// Like [`Self::query`], but also returns the id of the last event that the reply reflects. Use the id to start
    /// watching from exactly that point.
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # #[derive(Default, Serialize, Deserialize)] struct Cart;
    /// # #[tumen::entity("cart")] impl Cart { type Event = String; fn size(&self) -> u32 { 0 } }
    /// # async fn f(cart: EntityRef<Cart>) -> Result<()> {
    /// let (size, id) = cart.query_for_watch(Cart::MESSAGES.size()).await?;
    /// let later_events = cart.watch(id);
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// As [`Self::query`].
    pub async fn query_for_watch<M: Message>(&self, message: M) -> Result<(M::Reply, EventId)>
    where
        E: EntityAsyncQuery<M>,
    {
        let body = self.address.envelope(E::KIND, &message)?;
        let node = &self.address.node;
        let key = self.key().as_bytes();
        drop(message);
        node.partition_client().check_served(|| node.partition_client().partition_of(key))?;
        let mut reply = node.runtime().router().call(key, QUERY_FOR_WATCH, body, node.call_options()).await;
        node.partition_client().check_cause(&reply, || node.partition_client().partition_of(key))?;
        let last = reply.as_mut().ok().and_then(EventId::take_from).unwrap_or_default();
        Ok((read_named_reply(ReplyBody::new(reply, Encoding::Named, M::name()))?, last))
    }
}

pub(super) fn encode_event<E: EntityEvents>(event: &E::Event) -> Result<Bytes> {
    let stored =
        encoding::store(event).map_err(|err| Error::invalid(format!("an event of {} {err}", E::KIND)))?;
    Ok(stored.into())
}

/// Converts a stored event into JSON.
pub(super) fn event_as_json<E: EntityEvents>(event: &[u8]) -> Result<String, JsonError> {
    let event: E::Event = decode(event, Encoding::Named)?;
    untyped::to_string(&event)
}
