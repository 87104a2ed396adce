//! Conversion of a typed kind of entity into the untyped form that the runtime hosts.

use std::any::type_name;
use std::fmt;
use std::future::ready;
use std::marker::PhantomData;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::time::Instant;
use tumen_actors::call_chain;
use tumen_actors::table::Table;
use tumen_core::Kind;
use tumen_core::cluster::deploys::stored_kinds::DataKind;
use tumen_core::cluster::deploys::stored_names::{Owner, Usage};
use tumen_core::encoding;
use tumen_core::entities::EntityRecord;
use tumen_core::entities::effects::EMIT;
use tumen_core::entities::projections::{BATCH_MAX, ProjectionInfo};
use tumen_core::entities::requests::{Envelope, REWRITE};
use tumen_core::partitions::reject_reason::{RejectReason, runtime_rejection};
use tumen_core::partitions::request::{CallError, MessageId, Reply};
use tumen_entities::{
    DecodedStates, EffectKind, EncodedState, EntityCounters, EntityKind, EntityScope, EntityTimers,
    EntityType, IndexValues, LiveEntity, ReadStateError, Trigger, WriteStateError,
};

use super::context::{EntityContext, RunHandler, handler_of, read_message};
use super::effects::projections::{self, Projection};
use super::effects::{self, Effect};
use super::events::{EntityEvents, event_as_json};
use super::indexes::{Declared, check_declarations};
use super::kept_decoded::{RespondFromCopy, respond_from_copy};
use super::registration_error::RegistrationError;
use super::rewrite::rewrite_page;
use super::schedules;
use super::sending::Returned;
use super::state::{self, Surplus, state_as_json};
use super::traits::{Entity, EntityAsyncQuery, EntityHandler};
use crate::collections::binding;
use crate::error::{Error, Result};
use crate::json::{JsonEvents, JsonRoute, Receiver, WriteState};
use crate::message::table::{MessageTable, SameName, SortedMessages, find_message, names_of};
use crate::message::{AnyHandler, Message, encode_named, reply_to};
use crate::methods::describe_route;
use crate::node::deploys::program_types::TypeForm;
use crate::node::{Application, NodeCell};
use crate::schema::names::TypeProbe;
use crate::timers::Timers;

const WAITING_QUERY: &str =
    "a query may await only the collections of its entity; use a handler for calls and timers";

type RespondToQuery<E> = fn(&E, &[u8]) -> Reply;

/// Runs a query that was called or sent by a release in which it is a handler.
fn run_query<'a, E: EntityAsyncQuery<M>, M: Message>(
    entity: &'a mut E,
    cx: &'a mut EntityContext<E>,
    body: Bytes,
) -> BoxFuture<'a, Reply> {
    Box::pin(async move {
        let message = read_message::<M>(&body)?;
        cx.scope.has_handler_begun = true;
        let response = entity.answer(message);
        match response.await {
            Ok(reply) => reply_to(M::name(), encode_named(&reply)),
            Err(err) => Err(cx.fail(err)),
        }
    })
}

fn respond_to_query<E: EntityAsyncQuery<M>, M: Message>(entity: &E, body: &[u8]) -> Reply {
    match entity.answer(read_message::<M>(body)?).now_or_never() {
        Some(Ok(reply)) => reply_to(M::name(), encode_named(&reply)),
        Some(Err(reason)) => Err(reason.into_call_error()),
        None => Err(runtime_rejection(WAITING_QUERY)),
    }
}

/// The messages that an entity handles. The builder passes this list to your closure:
/// `.entity::<Cart>(|e| e.handles::<Add>())`.
pub struct EntityHandlers<E> {
    handlers: MessageTable,
    /// Their handler is [`run_query`].
    queries: MessageTable,
    routes: Vec<JsonRoute>,
    events: Option<JsonEvents>,
    /// The types of its state, its events and its effects' parameters, with their names.
    types: Vec<(&'static str, Usage, TypeProbe)>,
    effects: Vec<fn(NodeCell) -> EffectKind>,
    projections: Vec<ProjectionInfo>,
    pub(crate) indexes: Vec<Declared<E>>,
    from_copy: Option<RespondFromCopy<E>>,
    entity: PhantomData<fn(&mut E)>,
}

impl<E: Entity> EntityHandlers<E> {
    /// Registers messages of type `M`. Several kinds of entity may handle the same type.
    #[must_use]
    pub fn handles<M: Message>(mut self) -> Self
    where
        E: EntityHandler<M>,
    {
        self.handlers.add::<M>(handler_of::<E, M>(), None);
        self
    }

    /// Registers queries of type `M`.
    #[must_use]
    pub fn queries<M: Message>(mut self) -> Self
    where
        E: EntityAsyncQuery<M>,
    {
        let handler = const { AnyHandler::new(&(run_query::<E, M> as RunHandler<E>)) };
        let query = const { AnyHandler::new(&(respond_to_query::<E, M> as RespondToQuery<E>)) };
        self.queries.add::<M>(handler, Some(query));
        self
    }

    /// Like [`Self::handles`], but also accepts the message as JSON at `POST /entities/{kind}/{key}/{name}`.
    /// The name consists of 1 to 128 letters, digits and `._-@:`.
    #[must_use]
    pub fn handles_http<M: Message>(mut self, name: &'static str) -> Self
    where
        E: EntityHandler<M>,
    {
        self.routes.push(JsonRoute::of::<M>(Receiver::EntityHandler, E::KIND, name));
        self.handles::<M>()
    }

    /// Like [`Self::queries`], but also adds an HTTP route, as [`Self::handles_http`] does.
    #[must_use]
    pub fn queries_http<M: Message>(mut self, name: &'static str) -> Self
    where
        E: EntityAsyncQuery<M>,
    {
        self.routes.push(JsonRoute::of::<M>(Receiver::EntityQuery, E::KIND, name));
        self.queries::<M>()
    }

    /// Lets queries share a decoded copy of the state, so that a repeated query decodes nothing. The macro's form is
    /// `#[tumen::entity("kind", keep_decoded)]`.
    ///
    /// A query must not change the state through a `Mutex` or an atomic, because later queries would see the change. A
    /// debug build rejects a query that changes a stored field in this way. A state with a stored collection is still
    /// decoded for each query.
    #[must_use]
    pub fn keep_decoded(mut self) -> Self
    where
        E: Sync,
    {
        self.from_copy = Some(respond_from_copy::<E>);
        self
    }

    describe_route!(E);

    /// Lets the last route wait for a reply that is not `None`. Only for the macro.
    #[doc(hidden)]
    #[must_use]
    pub fn describe_wait(mut self) -> Self {
        if let Some(route) = self.routes.last_mut() {
            route.waits = true;
        }
        self
    }

    /// Registers an effect. Only for the macro.
    #[doc(hidden)]
    #[must_use]
    pub fn effect<P: Effect>(mut self) -> Self {
        self.effects.push(effects::kind_of::<P>);
        self.types.push((P::NAME, Usage::Message, TypeProbe::of::<P>()));
        self
    }

    /// Registers a projection. Only for the macro.
    #[doc(hidden)]
    #[must_use]
    pub fn projection<P: Projection<Entity = E>>(mut self) -> Self {
        let (mut info, _) = P::options();
        info.can_read = projections::can_read::<P>;
        if info.enabled {
            self.effects.push(projections::kind_of::<P>);
            self.projections.push(info);
        }
        self
    }

    /// Serves the entity's events as server-sent events at `GET /entities/{kind}/{key}/events`.
    #[must_use]
    pub fn events_http(mut self) -> Self
    where
        E: EntityEvents,
    {
        self.events = Some(JsonEvents::of::<E::Event>(event_as_json::<E>));
        self.events()
    }

    /// Registers the type of the entity's events, so that the cluster records its names. The macro does that itself.
    #[must_use]
    pub fn events(mut self) -> Self
    where
        E: EntityEvents,
    {
        self.types.push(("Event", Usage::Events, TypeProbe::of::<E::Event>()));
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
    let kind = register_name(application, E::KIND, type_name::<E>(), state_as_json::<E>)?;

    let empty = EntityHandlers {
        handlers: MessageTable::empty(),
        queries: MessageTable::empty(),
        routes: Vec::new(),
        events: None,
        types: vec![("", Usage::State(E::STATE_VERSION), TypeProbe::of::<E>())],
        effects: Vec::new(),
        projections: Vec::new(),
        indexes: Vec::new(),
        from_copy: None,
        entity: PhantomData,
    };
    let EntityHandlers {
        handlers,
        queries,
        routes,
        events,
        types,
        effects,
        projections,
        indexes,
        from_copy,
        ..
    } = messages(E::register_methods(empty));

    let messages = Messages::register(application, &kind, handlers, queries)?;
    register_types(application, E::KIND, &types, &messages);
    let mut index_infos = Vec::new();
    for index in &indexes {
        index_infos.push(index.info);
    }
    check_declarations(E::KIND, &index_infos)?;

    if let Some(info) =
        projections.iter().find(|it| !(1..=BATCH_MAX).contains(&it.batch) || it.max_unread == 0)
    {
        return Err(RegistrationError::ProjectionOptions(info.name));
    }
    let effects = effects::register(application, &effects)?;
    register_http(application, E::KIND, routes, events);
    let code = Box::new(TypedKind { messages, indexes, from_copy, node: application.node() });
    application.entities.push(Arc::new(EntityKind {
        name: E::KIND,
        state_version: E::STATE_VERSION,
        idle_after: E::IDLE_AFTER,
        handle_within: E::HANDLE_WITHIN,
        retry_messages_for: E::RETRY_MESSAGES_FOR,
        supervision: E::SUPERVISION,
        code,
        effects,
        projections,
        indexes: index_infos,
        counters: EntityCounters::default(),
    }));
    Ok(())
}

fn register_name(
    application: &mut Application,
    name: &'static str,
    entity: &'static str,
    as_json: WriteState,
) -> Result<Kind, RegistrationError> {
    let kind = Kind::new(name).map_err(|reason| RegistrationError::InvalidKind { entity, reason })?;
    if application.json.states.insert(name, as_json).is_some() {
        return Err(RegistrationError::SameKind(kind));
    }
    Ok(kind)
}

fn register_types(
    application: &mut Application,
    kind: &str,
    types: &[(&'static str, Usage, TypeProbe)],
    messages: &Messages,
) {
    let owner = Owner::Data(DataKind::Entity(kind.to_owned()));
    for &(name, usage, probe) in types {
        application.types.add(&owner, name, usage, TypeForm::Stored(probe));
    }
    application.types.add_messages(&owner, &messages.handlers);
    application.types.add_messages(&owner, &messages.queries);
}

fn register_http(
    application: &mut Application,
    kind: &'static str,
    routes: Vec<JsonRoute>,
    events: Option<JsonEvents>,
) {
    application.json.routes.extend(routes);
    application.json.events.extend(events.map(|events| (kind, events)));
}

/// The registered messages of a kind. Cheap to clone.
#[derive(Clone)]
struct Messages {
    handlers: SortedMessages,
    queries: SortedMessages,
}

impl Messages {
    fn register(
        application: &mut Application,
        kind: &Kind,
        handlers: MessageTable,
        queries: MessageTable,
    ) -> Result<Self, RegistrationError> {
        let same_name = |SameName { name, first, second }| RegistrationError::SameName {
            kind: kind.clone(),
            name,
            first,
            second,
        };
        let handlers = handlers.sorted().map_err(same_name)?;
        let queries = queries.sorted().map_err(same_name)?;
        if let Some(query) = queries.iter().find(|query| query.limit.is_some()) {
            let name = query.name;
            let reason = "a query waits for no permit; take `&mut self`, or remove the limit";
            application.problems.push(format!("{name} of the entity {kind} names a limit, but {reason}"));
        }
        application.add_methods(&handlers);
        application.message_names.extend([names_of(&handlers), names_of(&queries)]);
        Ok(Self { handlers, queries })
    }

    /// Returns the handler of a message that was called or sent.
    #[inline]
    fn handler(&self, kind: &str, message: MessageId) -> Result<AnyHandler, CallError> {
        match find_message(&self.handlers, message).or_else(|| find_message(&self.queries, message)) {
            Some(entry) => Ok(entry.handler),
            None => Err(unknown_message(kind, message, "handles")),
        }
    }

    #[inline]
    fn query(&self, kind: &str, message: MessageId) -> Result<AnyHandler, CallError> {
        let query = find_message(&self.queries, message).and_then(|entry| entry.query);
        query.ok_or_else(|| unknown_message(kind, message, "queries"))
    }
}

#[cold]
fn unknown_message(kind: &str, message: MessageId, method: &str) -> CallError {
    RejectReason::UnknownMessage(message).error(format!(
        "{kind} does not accept messages of type {message}; nothing changed; register them with `.{method}()` on all nodes"
    ))
}

/// The reply of a hook.
fn empty_reply(result: Result<()>) -> Reply {
    result.map(|()| Bytes::new()).map_err(Error::into_call_error)
}

struct TypedKind<E> {
    messages: Messages,
    indexes: Vec<Declared<E>>,
    from_copy: Option<RespondFromCopy<E>>,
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
            let cx = EntityContext { scope: *scope, node, timers: Timers::new(), entity: PhantomData };
            let (state, surplus) = match &stored {
                Some(record) => state::load::<E>(record, &cx.scope.table)?,
                None => (E::create(cx.key()), Surplus::default()),
            };
            Ok(Box::new(TypedEntity { state, cx, messages: self.messages.clone(), surplus })
                as Box<dyn LiveEntity>)
        })
    }

    fn query(
        &self,
        query: &Envelope<'_>,
        stored: Option<&EntityRecord>,
        table: &Table,
        copies: &DecodedStates,
    ) -> Reply {
        let respond: RespondToQuery<E> = self.messages.query(E::KIND, query.message)?.get();
        let Some(record) = stored else { return respond(&E::create(query.key), query.body) };

        // A collection reads the table of one moment, so it can't be kept.
        if let Some(from_copy) = self.from_copy
            && state::collections_of(record).next().is_none()
        {
            return from_copy(record, copies, &|state| respond(state, query.body));
        }
        respond(&state::read(record, table)?, query.body)
    }

    fn handles(&self, message: MessageId) -> bool {
        find_message(&self.messages.handlers, message).is_some()
    }

    fn limit_of_reminder(&self, name: &str) -> Option<&'static str> {
        let (message, _) = schedules::message_of(name)?;
        find_message(&self.messages.handlers, message)?.limit
    }

    fn name_of_reminder<'a>(&self, stored: &'a str) -> &'a str {
        schedules::name_of(stored)
    }

    fn check(&self, stored: &EntityRecord) -> Result<(), ReadStateError> {
        state::check::<E>(stored)
    }

    fn index_values(&self, stored: &EntityRecord) -> Result<Vec<IndexValues>, ReadStateError> {
        let state = state::read_without_items::<E>(stored)?;
        let mut values = Vec::with_capacity(self.indexes.len());
        for index in &self.indexes {
            values.push((index.values_of)(&state, stored.kind_and_key().1));
        }
        Ok(values)
    }
}

struct TypedEntity<E> {
    state: E,
    cx: EntityContext<E>,
    messages: Messages,
    surplus: Surplus,
}

impl<E: Entity> LiveEntity for TypedEntity<E> {
    fn handle(&mut self, trigger: Trigger) -> BoxFuture<'_, Reply> {
        let Self { state, cx, messages, surplus } = self;
        if let Trigger::Message(REWRITE, body) = trigger {
            let types = binding::listing(|| encoding::encode(state));
            return rewrite_page(types, cx.scope.table.clone(), surplus, body).boxed();
        }
        if let Some(err) = &surplus.misreading {
            return ready(Err((**err).clone())).boxed();
        }

        match trigger {
            Trigger::Message(message, body) => match messages.handler(E::KIND, message) {
                Ok(handler) => handler.get::<RunHandler<E>>()(state, cx, body),
                Err(_) if message == EMIT => ready(cx.scope.emit_for_attempt(&body)).boxed(),
                Err(err) => ready(Err(err)).boxed(),
            },
            Trigger::Timer => match cx.timers.fire() {
                Some((handler, body, cause)) => {
                    call_chain::for_timer(&cause, handler.get::<RunHandler<E>>()(state, cx, body))
                }
                None => ready(Ok(Bytes::new())).boxed(),
            },
            Trigger::Activate => Box::pin(async move {
                let activated = state.on_activate(cx).await;
                if let Some(previous) = cx.scope.previous_timers.take() {
                    cx.timers.resume(previous);
                }
                empty_reply(activated)
            }),
            Trigger::Returned(durable_message) => Box::pin(async move {
                cx.scope.has_handler_begun = true;
                match state.on_returned(Returned(durable_message), cx).await {
                    Ok(()) => Ok(Bytes::new()),
                    Err(err) => Err(cx.fail(err)),
                }
            }),
            Trigger::Reminder(name) => {
                let Some((message, body)) = schedules::message_of(&name) else {
                    return Box::pin(async move { empty_reply(state.on_reminder(&name, cx).await) });
                };
                match find_message(&messages.handlers, message) {
                    Some(entry) => entry.handler.get::<RunHandler<E>>()(state, cx, body),
                    None => ready(Err(runtime_rejection(format!(
                        "this version lacks the method of {name}; nothing changed; add it again"
                    ))))
                    .boxed(),
                }
            }
            Trigger::Restart => ready(Ok(Bytes::new())).boxed(),
            Trigger::Deactivate => Box::pin(async move {
                state.on_deactivate(cx).await;
                Ok(Bytes::new())
            }),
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
