//! Conversion of typed handlers into the untyped form that the runtime hosts, with bytes as input and output.
//!
//! ```text
//!  handles::<Add>() ─┐
//!  handles::<Get>() ─┴▶ table, sorted by message id ─▶ decode ─▶ Handle::handle ─▶ encode
//! ```

use std::any::{TypeId, type_name};
use std::fmt;
use std::future::{Future, ready};
use std::sync::Arc;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::time::Instant;
use tumen_actors::call_chain;
use tumen_actors::caller::changes;
use tumen_actors::calls::body::Input;
use tumen_actors::calls::kept_reply::KeptReply;
use tumen_actors::calls::worker::FunctionIndex;
use tumen_actors::calls::{RunningWorker, WorkerFactory, WorkerInfo, WorkerKind};
use tumen_actors::supervision::{Failure, StopSignal};
use tumen_actors::tasks::{Spawner, Tasks};
use tumen_core::Kind;
use tumen_core::cluster::backup::restore::Clear;
use tumen_core::cluster::deploys::stored_kinds::DataKind;
use tumen_core::cluster::deploys::stored_names::{Owner, Usage};
use tumen_core::encoding::Encoding;
use tumen_core::partitions::request::{MessageId, Reply};
use tumen_core::table::RUNTIME_KIND;

use super::backup::{self, Backup, Format, Keyed, Whole, write_parts};
use super::context::{Context, RunFunction, RunHandler, function_of, handler_of};
use super::handle::{Handle, Worker};
use super::merge::{Merge, MergeFunction, merge_changes};
use super::replicated::{Query, Replicated};
use super::unknown::UnknownData;
use super::whole_state;
use crate::error::{Error, Result, WorkerError, sources};
use crate::json::{JsonRoute, Receiver};
use crate::message::backup::{ENCODING, ReadParts, WriteParts, decode_backup, read_id, write_id};
use crate::message::table::{
    MessageEntry, MessageTable, SameName, SortedMessages, find_function, find_message, rejected,
};
use crate::message::{AnyHandler, Message, decode_message, encode, reply_to};
use crate::methods::describe_route;
use crate::node::Application;
use crate::node::deploys::program_types::TypeForm;
use crate::node::deploys::rewrites::rewrite_id;
use crate::stored_state::rewriting::Unknown;

/// Handles a message of one type without changing the worker.
pub(super) type RespondToQuery<W> = fn(&W, &UnknownData, Bytes, Encoding) -> Reply;

/// The messages that a worker handles. The builder passes this list to your closure:
/// `.worker::<Carts>(|w| w.handles::<Add>())`.
pub struct WorkerHandlers<W> {
    table: MessageTable,
    merge: Option<MergeFunction<W>>,
    routes: Vec<JsonRoute>,
}

impl<W: Worker> WorkerHandlers<W> {
    const fn empty() -> Self {
        Self { table: MessageTable::empty(), merge: None, routes: Vec::new() }
    }

    /// Registers messages of type `M`. Registering the same type again has no effect.
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # #[derive(Serialize, Deserialize)] struct Add(u64);
    /// # impl Message for Add { type Reply = u64; }
    /// # async fn f<Counter: Handle<Add> + Default>(builder: tumen::Builder) -> Result<()> {
    /// let builder = builder.worker::<Counter>(|w| w.handles::<Add>());
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn handles<M: Message>(mut self) -> Self
    where
        W: Handle<M>,
    {
        self.table.add_with::<M>(handler_of::<W, M>(), None, function_of::<W, M>());
        self
    }

    /// Registers read-only messages of type `M`. The primary serves these queries, and any other replica can
    /// serve them too.
    #[must_use]
    pub fn queries<M: Message>(mut self) -> Self
    where
        W: Query<M>,
    {
        let handler = const { AnyHandler::new(&(run_query::<W, M> as RunHandler<W>)) };
        let query = const { AnyHandler::new(&(respond_to_query::<W, M> as RespondToQuery<W>)) };
        self.table.add::<M>(handler, Some(query));
        self
    }

    /// Like [`Self::handles`], but also accepts the message as JSON at `POST /workers/{kind}/{key}/{name}`.
    /// The name consists of 1 to 128 letters, digits and `._-@:`.
    #[must_use]
    pub fn handles_http<M: Message>(mut self, name: &'static str) -> Self
    where
        W: Handle<M>,
    {
        self.routes.push(JsonRoute::of::<M>(Receiver::Worker, W::KIND, name));
        self.handles::<M>()
    }

    /// Like [`Self::queries`], but also adds an HTTP route, as [`Self::handles_http`] does.
    #[must_use]
    pub fn queries_http<M: Message>(mut self, name: &'static str) -> Self
    where
        W: Query<M>,
    {
        let mut route = JsonRoute::of::<M>(Receiver::Worker, W::KIND, name);
        route.is_query = true;
        self.routes.push(route);
        self.queries::<M>()
    }

    describe_route!(W);

    /// Merges states of the worker that diverged in two clusters or on two sides of a network partition. See [`Merge`].
    #[must_use]
    pub fn merges(mut self) -> Self
    where
        W: Merge,
    {
        self.merge = Some(merge_changes::<W>);
        self
    }

    /// Lets `tumen backup` split the worker's state by key, so that it can be restored into any number of partitions. See
    /// [`Backup`]. This has no effect on a worker that is not registered with
    /// [`Builder::replicated`](crate::Builder::replicated), because its state is not stored.
    #[must_use]
    pub fn backs_up(self) -> Self
    where
        W: Backup,
    {
        self.add_backup::<Keyed>()
    }

    /// Does nothing if [`Self::backs_up`] was called.
    pub(super) fn backs_up_whole_states(self) -> Self
    where
        W: Replicated,
    {
        self.add_backup::<Whole>()
    }

    fn add_backup<F: Format<W>>(mut self) -> Self
    where
        W: Replicated,
    {
        for handler in backup_handlers::<W, F>() {
            self.table.add_entry(handler);
        }
        self
    }
}

impl<W> fmt::Debug for WorkerHandlers<W> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.table.fmt(f)
    }
}

/// A kind of worker in the form that the runtime hosts, or the error of its registration.
pub(crate) type WorkerKindResult = Result<WorkerKind, WorkerError>;

/// Converts a kind of worker, with its start function and its handlers, into an untyped value.
pub(crate) fn worker_kind<W, S, F>(
    application: &mut Application,
    start: S,
    handlers: impl FnOnce(WorkerHandlers<W>) -> WorkerHandlers<W>,
) -> WorkerKindResult
where
    W: Worker,
    S: Fn(WorkerInfo) -> F + Send + Sync + 'static,
    F: Future<Output = Result<W>> + Send + 'static,
{
    let (PreparedKind { kind, messages, queries, table }, merge) = prepare_kind(application, handlers)?;
    let node = application.node();
    if merge.is_some() {
        return Err(WorkerError::Merges { kind: W::KIND });
    }
    application.types.add(&owner_of(W::KIND), "", Usage::Unreplicated, TypeForm::Parameters(Vec::new()));

    let self_contained = table.iter().filter(|entry| entry.is_self_contained).map(|entry| entry.id).collect();
    let start = move |info: WorkerInfo| -> BoxFuture<'static, Result<Box<dyn RunningWorker>, Failure>> {
        let table = Arc::clone(&table);
        let node = node.clone();
        let started = start(info.clone());
        Box::pin(async move {
            let worker = started.await.map_err(failure_of_start)?;
            let cx = Context::new(info, node.wait().await);
            Ok(Box::new(TypedWorker { worker, cx, table }) as Box<dyn RunningWorker>)
        })
    };

    let begin = WorkerFactory::Unreplicated(Arc::new(start));
    Ok(WorkerKind {
        name: kind,
        messages,
        queries,
        mode: None,
        can_merge: false,
        streams_casts: W::STREAM_CASTS,
        self_contained,
        state_type: None,
        has_start: true,
        supervision: W::SUPERVISION,
        factory: begin,
    })
}

/// Parts of the registration that all kinds share.
pub(super) struct PreparedKind {
    pub(super) kind: Kind,
    pub(super) messages: Vec<(MessageId, &'static str)>,
    pub(super) queries: Vec<MessageId>,
    pub(super) table: SortedMessages,
}

/// Checks the parts of the registration that all kinds share.
pub(super) fn prepare_kind<W: Worker>(
    application: &mut Application,
    handlers: impl FnOnce(WorkerHandlers<W>) -> WorkerHandlers<W>,
) -> Result<(PreparedKind, Option<MergeFunction<W>>), WorkerError> {
    let WorkerHandlers { table, merge, routes } =
        handlers(W::register_worker_methods(WorkerHandlers::empty()));
    Ok((PreparedKind::new(application, W::KIND, type_name::<W>(), table, routes)?, merge))
}

impl PreparedKind {
    fn new(
        application: &mut Application,
        name: &'static str,
        worker: &'static str,
        table: MessageTable,
        routes: Vec<JsonRoute>,
    ) -> Result<Self, WorkerError> {
        let kind = Kind::new(name).map_err(|err| WorkerError::Kind { worker, why: err })?;
        if name == RUNTIME_KIND {
            application.problems.push(format!("the KIND {kind} is reserved: give {worker} another one"));
        }
        application.json.routes.extend(routes);

        let table = table.sorted().map_err(|SameName { name: message, first, second }| {
            WorkerError::Message { kind: name, name: message, first, second }
        })?;
        application.add_methods(&table);
        application.types.add_messages(&owner_of(name), &table);
        let messages = table.iter().map(|entry| (entry.id, entry.name)).collect();
        let queries = table.iter().filter(|entry| entry.query.is_some()).map(|entry| entry.id).collect();
        Ok(Self { kind, messages, queries, table })
    }
}

pub(super) fn owner_of(kind: &str) -> Owner {
    Owner::Data(DataKind::Worker(kind.to_owned()))
}

/// A running worker.
pub(super) struct TypedWorker<W> {
    pub(super) worker: W,
    pub(super) cx: Context<W>,
    pub(super) table: SortedMessages,
}

impl<W: Worker> RunningWorker for TypedWorker<W> {
    fn handle<'a>(&'a mut self, message: MessageId, body: Bytes) -> BoxFuture<'a, Reply> {
        self.handle_input(message, Input::Encoded(body), false)
    }

    fn handle_input<'a>(
        &'a mut self,
        message: MessageId,
        input: Input<'a>,
        is_cast: bool,
    ) -> BoxFuture<'a, Reply> {
        self.cx.replies.is_for_cast = is_cast;
        match find_message(&self.table, message) {
            Some(entry) => {
                entry.handler.get::<RunHandler<W>>()(&mut self.worker, &mut self.cx, input, entry.encoding)
            }
            None => rejected(message, format!("{} does not handle messages of type {message}", W::KIND)),
        }
    }

    fn function_of(&self, message: MessageId) -> Option<FunctionIndex> {
        find_function(&self.table, message)
    }

    fn call_function(
        &mut self,
        FunctionIndex(index): FunctionIndex,
        input: Input<'_>,
        is_cast: bool,
    ) -> Reply {
        self.cx.replies.is_for_cast = is_cast;
        let entry = &self.table[index];
        let function = entry.function.expect("`function_of` returns only entries with a function");
        function.get::<RunFunction<W>>()(&mut self.worker, &mut self.cx, input, entry.encoding)
    }

    fn connect(&mut self, signal: StopSignal, tasks: Tasks) {
        self.cx.stop_signal = signal;
        self.cx.spawner = Spawner::of(tasks);
    }

    fn promote(&mut self) -> BoxFuture<'_, Result<(), Failure>> {
        Box::pin(async {
            self.worker.on_start(&mut self.cx).await.map_err(failure_of_start)?;
            self.cx.spawner.commit();
            Ok(())
        })
    }

    fn set_key(&mut self, key: Option<Bytes>) {
        self.cx.key = key;
    }

    fn take_kept_reply(&mut self) -> Option<Arc<KeptReply>> {
        self.cx.replies.take_present()
    }

    fn next_timer(&self) -> Option<Instant> {
        self.cx.timers.next_due()
    }

    fn limit_of_next_timer(&self) -> Option<&'static str> {
        self.cx.timers.limit_of_next()
    }

    fn name_of_next_timer(&self) -> Option<Arc<str>> {
        self.cx.timers.name_of_next()
    }

    fn handle_timer(&mut self) -> BoxFuture<'_, Reply> {
        let Some((handler, body, cause)) = self.cx.timers.fire() else {
            return Box::pin(ready(Ok(Bytes::new())));
        };
        let handling = Box::pin(async move {
            let reply = handler.get::<RunHandler<W>>()(
                &mut self.worker,
                &mut self.cx,
                Input::Encoded(body),
                Encoding::Named,
            )
            .await;
            self.cx.replies.without_caller(reply)
        });
        call_chain::for_timer(&cause, handling)
    }

    fn stop(&mut self) -> BoxFuture<'_, ()> {
        Box::pin(self.worker.on_stop(&mut self.cx))
    }
}

/// Returns the handlers of the messages that read, replace and rewrite the state.
fn backup_handlers<W: Replicated, F: Format<W>>() -> [MessageEntry; 4] {
    let reads = MessageEntry {
        id: read_id(W::KIND),
        encoding: ENCODING,
        name: "tumen.backup.read",
        message: TypeId::of::<ReadParts>(),
        type_name: "tumen::Backup",
        probe: None,
        function: None,
        is_self_contained: false,
        ends_with_caller: false,
        limit: None,
        handler: const { AnyHandler::new(&(run_read_parts::<W, F> as RunHandler<W>)) },
        query: Some(const { AnyHandler::new(&(F::read as RespondToQuery<W>)) }),
    };

    let writes = MessageEntry {
        id: write_id(W::KIND),
        name: "tumen.backup.write",
        message: TypeId::of::<WriteParts>(),
        handler: const { AnyHandler::new(&(write_parts::<W, F> as RunHandler<W>)) },
        query: None,
        ..reads
    };

    let clears = MessageEntry {
        id: Clear::id(W::KIND),
        name: "tumen.backup.clear",
        message: TypeId::of::<Clear>(),
        handler: const { AnyHandler::new(&(run_clear::<W, F> as RunHandler<W>)) },
        query: None,
        ..reads
    };

    let rewrites = MessageEntry {
        id: rewrite_id(W::KIND),
        name: "tumen.rewrite",
        message: TypeId::of::<Unknown>(),
        handler: const { AnyHandler::new(&(run_rewrite::<W> as RunHandler<W>)) },
        query: None,
        ..reads
    };

    [reads, writes, clears, rewrites]
}

fn run_rewrite<'a, W: Replicated>(
    worker: &'a mut W,
    cx: &'a mut Context<W>,
    input: Input<'a>,
    _: Encoding,
) -> BoxFuture<'a, Reply> {
    let unknown = decode_backup(&input.into_bytes()).map_err(Error::runtime_rejection);
    let rewritten = async move { whole_state::rewrite(worker, cx, unknown?).await };
    Box::pin(rewritten.map(|result| result.map(|()| Bytes::new()).map_err(Error::into_call_error)))
}

fn run_read_parts<'a, W: Replicated, F: Format<W>>(
    worker: &'a mut W,
    cx: &'a mut Context<W>,
    input: Input<'a>,
    encoding: Encoding,
) -> BoxFuture<'a, Reply> {
    Box::pin(ready(F::read(worker, &cx.unknown, input.into_bytes(), encoding)))
}

fn run_clear<'a, W: Replicated, F: Format<W>>(
    worker: &'a mut W,
    cx: &'a mut Context<W>,
    input: Input<'a>,
    _: Encoding,
) -> BoxFuture<'a, Reply> {
    Box::pin(ready(backup::clear::<W, F>(worker, cx, &input.into_bytes())))
}

fn run_query<'a, W: Query<M>, M: Message>(
    worker: &'a mut W,
    cx: &'a mut Context<W>,
    input: Input<'a>,
    encoding: Encoding,
) -> BoxFuture<'a, Reply> {
    Box::pin(ready(respond_to_query::<W, M>(worker, &cx.unknown, input.into_bytes(), encoding)))
}

#[allow(clippy::needless_pass_by_value, reason = "as all handlers take it")]
fn respond_to_query<W: Query<M>, M: Message>(
    worker: &W,
    _: &UnknownData,
    body: Bytes,
    encoding: Encoding,
) -> Reply {
    let message = decode_message::<M>(&body, encoding)?;
    let reply = changes::of_query(|| worker.query(message).map_err(Error::into_call_error))?;
    reply_to(M::name(), encode(&reply, encoding))
}

/// Converts the error of a worker's start.
#[expect(clippy::needless_pass_by_value, reason = "it is made for `map_err`")]
pub(super) fn failure_of_start(err: Error) -> Failure {
    sources::log(&err, "start of a worker");
    Failure::of(&err)
}
