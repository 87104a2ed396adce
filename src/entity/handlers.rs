//! Conversion of a typed kind of entity into the untyped form that the runtime hosts.

use std::any::type_name;
use std::fmt;
use std::future::ready;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::time::Instant;
use tumen_actors::entities::{
    EffectKind, EncodedState, EntityCounters, EntityKind, EntityScope, EntityTimers, EntityType, IndexValues,
    LiveEntity, ReadStateError, Trigger, WriteStateError,
};
use tumen_actors::table::Table;
use tumen_core::Kind;
use tumen_core::encoding::Encoding;
use tumen_core::entities::EntityRecord;
use tumen_core::entities::requests::Envelope;
use tumen_core::partitions::refusal::refused;
use tumen_core::partitions::request::{CallError, MessageId, Reply};

use super::context::{EntityContext, RunHandler, run_handler};
use super::effects::{self, Effect};
use super::events::{EntityEvents, event_as_json};
use super::registration_error::RegistrationError;
use super::schedules;
use super::sending::Returned;
use super::state::{self, Surplus, state_as_json};
use super::traits::{Entity, EntityAsyncQuery, EntityHandler};
use crate::error::{Error, Result};
use crate::index::{Declared, Index, IndexValue, check_declarations};
use crate::json::{JsonEvents, JsonRoute, Receiver, describe_route};
use crate::node::{Application, NodeCell};
use crate::timers::Timers;
use crate::worker::message_table::{MessageTable, SameName, SortedMessages, find_message, names_of};
use crate::worker::{Message, decode_message, encode_reply};

const WAITING_QUERY: &str =
    "a query may await only the collections of its entity; use a handler for calls and timers";

type AnswerQuery<E> = fn(&E, &[u8]) -> Reply;

/// Runs a query that was called or sent by a release in which it is a handler.
fn run_query<'a, E: EntityAsyncQuery<M>, M: Message>(
    entity: &'a mut E,
    cx: &'a mut EntityContext<E>,
    body: Bytes,
) -> BoxFuture<'a, Reply> {
    Box::pin(async move {
        let message = decode_message::<M>(&body, Encoding::Named)?;
        cx.scope.has_handler_begun = true;
        let answer = entity.answer(message);
        let reply = answer.await.map_err(|why| cx.fail(why))?;
        encode_reply::<M>(&reply, Encoding::Named)
    })
}

/// The messages that an entity handles. The builder passes it to a closure: `.entity::<Cart>(|e| e.handles::<Add>())`.
pub struct EntityHandlers<E> {
    handlers: MessageTable<RunHandler<E>>,
    queries: MessageTable<AnswerQuery<E>>,
    /// The queries again. See [`run_query`].
    called_queries: MessageTable<RunHandler<E>>,
    routes: Vec<JsonRoute>,
    events: Option<JsonEvents>,
    effects: Vec<fn(NodeCell) -> EffectKind>,
    indexes: Vec<Declared<E>>,
}

impl<E: Entity> EntityHandlers<E> {
    /// Registers messages of type `M`. Several kinds of entity may handle the same type.
    #[must_use]
    pub fn handles<M: Message>(mut self) -> Self
    where
        E: EntityHandler<M>,
    {
        self.handlers.add::<M>(run_handler::<E, M>);
        self
    }

    /// Registers queries of type `M`.
    #[must_use]
    pub fn queries<M: Message>(mut self) -> Self
    where
        E: EntityAsyncQuery<M>,
    {
        self.called_queries.add::<M>(run_query::<E, M>);
        self.queries.add::<M>(|entity, body| {
            let reply = entity.answer(decode_message::<M>(body, Encoding::Named)?).now_or_never();
            let reply = reply.ok_or_else(|| refused(WAITING_QUERY))?;
            encode_reply::<M>(&reply.map_err(Error::into_call_error)?, Encoding::Named)
        });
        self
    }

    /// As [`Self::handles`], and accepts the message as JSON at `POST /entities/{kind}/{key}/{name}`. The name has 1 to 128
    /// letters, digits and `._-@:`.
    #[must_use]
    pub fn handles_http<M: Message>(mut self, name: &'static str) -> Self
    where
        E: EntityHandler<M>,
    {
        self.routes.push(JsonRoute::of::<M>(Receiver::EntityHandler, E::KIND, name));
        self.handles::<M>()
    }

    /// As [`Self::queries`], with a route as in [`Self::handles_http`].
    #[must_use]
    pub fn queries_http<M: Message>(mut self, name: &'static str) -> Self
    where
        E: EntityAsyncQuery<M>,
    {
        self.routes.push(JsonRoute::of::<M>(Receiver::EntityQuery, E::KIND, name));
        self.queries::<M>()
    }

    describe_route!(E);

    /// Registers an index.
    #[must_use]
    pub fn index<V: IndexValue>(mut self, index: Index<E, V>) -> Self {
        self.indexes.push(index.declare());
        self
    }

    /// Registers an effect. Only for the macro.
    #[doc(hidden)]
    #[must_use]
    pub fn effect<P: Effect>(mut self) -> Self {
        self.effects.push(effects::kind_of::<P>);
        self
    }

    /// Offers the entity's events as server-sent events at `GET /entities/{kind}/{key}/events`.
    #[must_use]
    pub fn events_http(mut self) -> Self
    where
        E: EntityEvents,
    {
        self.events = Some(JsonEvents::of::<E::Event>(event_as_json::<E>));
        self
    }
}

impl<E> fmt::Debug for EntityHandlers<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("EntityHandlers")
            .field("handles", &self.handlers)
            .field("queries", &self.queries)
            .finish()
    }
}

/// Adds a kind of entity to an application, or returns the mistake in its registration.
pub(crate) fn register<E: Entity>(
    application: &mut Application,
    messages: impl FnOnce(EntityHandlers<E>) -> EntityHandlers<E>,
) -> Result<(), RegistrationError> {
    let kind =
        Kind::new(E::KIND).map_err(|why| RegistrationError::InvalidKind { entity: type_name::<E>(), why })?;
    if application.json.states.insert(E::KIND, state_as_json::<E>).is_some() {
        return Err(RegistrationError::SameKind(kind));
    }

    let empty = EntityHandlers {
        handlers: MessageTable::empty(),
        queries: MessageTable::empty(),
        called_queries: MessageTable::empty(),
        routes: Vec::new(),
        events: None,
        effects: Vec::new(),
        indexes: Vec::new(),
    };
    let EntityHandlers { handlers, queries, called_queries, routes, events, effects, indexes } =
        messages(E::register_methods(empty));

    let same_name = |SameName { name, first, second }| RegistrationError::SameName {
        kind: kind.clone(),
        name,
        first,
        second,
    };
    let handlers = handlers.sorted().map_err(same_name)?;
    let queries = queries.sorted().map_err(same_name)?;
    let called_queries = called_queries.sorted().map_err(same_name)?;
    let index_infos: Vec<_> = indexes.iter().map(|index| index.info).collect();
    check_declarations(E::KIND, &index_infos)?;

    application.message_names.extend([names_of(&handlers), names_of(&queries)]);
    let effects = effects::register(application, &effects)?;
    let code = Box::new(TypedKind { handlers, queries, called_queries, indexes, node: application.node() });
    application.json.routes.extend(routes);
    application.json.events.extend(events.map(|events| (E::KIND, events)));
    application.entities.push(Arc::new(EntityKind {
        name: E::KIND,
        state_version: E::STATE_VERSION,
        idle_after: E::IDLE_AFTER,
        handle_within: E::HANDLE_WITHIN,
        retry_messages_for: E::RETRY_MESSAGES_FOR,
        supervision: E::SUPERVISION,
        code,
        effects,
        indexes: index_infos,
        counters: EntityCounters::default(),
    }));
    Ok(())
}

fn unknown_message(kind: &str, message: MessageId, method: &str) -> CallError {
    CallError::Rejected(format!(
        "{kind} does not accept messages of type {message}; nothing changed; register them with `.{method}()` on all nodes"
    ))
}

struct TypedKind<E> {
    handlers: SortedMessages<RunHandler<E>>,
    called_queries: SortedMessages<RunHandler<E>>,
    queries: SortedMessages<AnswerQuery<E>>,
    indexes: Vec<Declared<E>>,
    node: NodeCell,
}

impl<E: Entity> EntityType for TypedKind<E> {
    fn load(
        &self,
        scope: Box<EntityScope>,
        stored: Option<EntityRecord>,
    ) -> BoxFuture<'_, Result<Box<dyn LiveEntity>, CallError>> {
        Box::pin(async move {
            let node = self.node.wait().await;
            let cx = EntityContext { scope: *scope, node, timers: Timers::new() };
            let (state, surplus) = match &stored {
                Some(record) => state::load::<E>(record, &cx.scope.table)?,
                None => (E::create(cx.key()), Surplus::default()),
            };
            let handlers = Arc::clone(&self.handlers);
            let called_queries = Arc::clone(&self.called_queries);
            Ok(Box::new(TypedEntity { state, cx, handlers, called_queries, surplus }) as Box<dyn LiveEntity>)
        })
    }

    fn query(&self, query: &Envelope<'_>, stored: Option<&EntityRecord>, table: &Table) -> Reply {
        let found = find_message(&self.queries, query.message);
        let answer = found.ok_or_else(|| unknown_message(E::KIND, query.message, "queries"))?.function;
        match stored {
            Some(record) => answer(&state::read(record, table)?, query.body),
            None => answer(&E::create(query.key), query.body),
        }
    }

    fn handles(&self, message: MessageId) -> bool {
        find_message(&self.handlers, message).is_some()
    }

    fn check(&self, stored: &EntityRecord) -> Result<(), ReadStateError> {
        state::check::<E>(stored)
    }

    fn index_values(&self, stored: &EntityRecord) -> Result<Vec<IndexValues>, ReadStateError> {
        let state = state::read_without_items::<E>(stored)?;
        Ok(self.indexes.iter().map(|index| (index.values_of)(&state)).collect())
    }
}

struct TypedEntity<E> {
    state: E,
    cx: EntityContext<E>,
    handlers: SortedMessages<RunHandler<E>>,
    called_queries: SortedMessages<RunHandler<E>>,
    surplus: Surplus,
}

impl<E: Entity> LiveEntity for TypedEntity<E> {
    fn handle(&mut self, trigger: Trigger) -> BoxFuture<'_, Reply> {
        let Self { state, cx, handlers, called_queries, .. } = self;
        let as_reply = |result: Result<()>| result.map(|()| Bytes::new()).map_err(Error::into_call_error);

        match trigger {
            Trigger::Message(message, body) => {
                match find_message(handlers, message).or_else(|| find_message(called_queries, message)) {
                    Some(handler) => (handler.function)(state, cx, body),
                    None => ready(Err(unknown_message(E::KIND, message, "handles"))).boxed(),
                }
            }
            Trigger::Timer => match cx.timers.fire() {
                Some((handler, body)) => handler(state, cx, body),
                None => ready(Ok(Bytes::new())).boxed(),
            },
            Trigger::Activate => Box::pin(async move {
                let activated = state.on_activate(cx).await;
                if let Some(former) = cx.scope.former_timers.take() {
                    cx.timers.resume(former);
                }
                as_reply(activated)
            }),
            Trigger::Returned(letter) => Box::pin(async move {
                cx.scope.has_handler_begun = true;
                state
                    .on_returned(Returned(letter), cx)
                    .await
                    .map(|()| Bytes::new())
                    .map_err(|why| cx.fail(why))
            }),
            Trigger::Reminder(name) => {
                let Some((message, body)) = schedules::message_of(&name) else {
                    return async move { as_reply(state.on_reminder(&name, cx).await) }.boxed();
                };
                match find_message(handlers, message) {
                    Some(handler) => (handler.function)(state, cx, body),
                    None => ready(Err(CallError::Rejected(format!(
                        "this version lacks the method of {name}; nothing changed; add it again"
                    ))))
                    .boxed(),
                }
            }
            Trigger::Restart => ready(Ok(Bytes::new())).boxed(),
            Trigger::Deactivate => state.on_deactivate(cx).map(|()| Ok(Bytes::new())).boxed(),
        }
    }

    fn encode(&self, stored: Option<&EntityRecord>) -> Result<EncodedState, WriteStateError> {
        state::write(&self.state, &self.cx.scope, stored, &self.surplus)
    }

    fn scope(&mut self) -> &mut EntityScope {
        &mut self.cx.scope
    }

    fn next_timer(&self) -> Option<Instant> {
        self.cx.timers.next_due()
    }

    fn timers(&self) -> Option<Arc<dyn EntityTimers>> {
        self.cx.timers.share()
    }

    fn replace_timers(&mut self, timers: Option<Arc<dyn EntityTimers>>) {
        self.cx.timers = Timers::from_shared(timers);
    }
}
