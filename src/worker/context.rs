//! The context of a worker. A worker uses it to read its partition, its node and its fencing token, and to commit changes.

use std::any::TypeId;
use std::fmt;
use std::marker::PhantomData;
use std::pin::pin;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, select};
use tumen_actors::calls::body::Input;
use tumen_actors::calls::{ChangeBuffer, WorkerInfo};
use tumen_actors::supervision::StopSignal;
use tumen_actors::tasks::Spawner;
use tumen_core::encoding::Encoding;
use tumen_core::names::FencingToken;
use tumen_core::partitions::fence::Fence;
use tumen_core::partitions::request::Reply;
use tumen_core::{Epoch, NodeName, PartitionId};

use super::handle::Handle;
use super::outside_changes::OutsideChanges;
use super::unknown::UnknownData;
use crate::error::{Error, Result};
use crate::message::plain::{ReplyWay, take_message};
use crate::message::{AnyHandler, Message};
use crate::node::{Node, OwnNode};
use crate::replies::{Replies, failure_of};
use crate::stored_state::replay_memory::ReplayMemory;
use crate::tasks::{link_methods, task_methods};
use crate::timers::{Checkpoint, Timers};

/// Handles a message of one type. A plain function pointer is enough, because its type contains all information.
pub(super) type RunHandler<W> =
    for<'a> fn(&'a mut W, &'a mut Context<W>, Input<'a>, Encoding) -> BoxFuture<'a, Reply>;

/// The same for a method that never waits.
pub(super) type RunFunction<W> = fn(&mut W, &mut Context<W>, Input<'_>, Encoding) -> Reply;

/// The context of one instance of a worker. It stays the same for the lifetime of the instance. When a partition moves,
/// it gets a new worker with a new epoch, even if it returns to the same node.
pub struct Context<W> {
    info: WorkerInfo,
    /// Receives the changes of a replicated worker.
    pub(super) changes: Option<ChangeBuffer>,
    /// True if the running handler has committed a change.
    pub(super) has_committed: bool,
    /// Set in a test cluster, while the state is small.
    pub(super) checks_each_change: bool,
    pub(super) outside_changes: OutsideChanges,
    /// Key of the present call, if it was sent.
    pub(super) key: Option<Bytes>,
    pub(super) unknown: UnknownData,
    pub(super) replay_memory: ReplayMemory,
    pub(super) node: OwnNode,
    /// Raised when the partition stops on this node.
    pub(super) stop_signal: StopSignal,
    pub(super) spawner: Spawner,
    pub(crate) timers: Timers,
    pub(crate) replies: Replies,
    /// True once the application's handler has received the present message.
    pub(super) has_handler_begun: bool,
    /// True while a message is handled. A full node rejects no changes of hooks, timers and merges.
    pub(super) is_handling_message: bool,
    worker: PhantomData<fn(&mut W)>,
}

/// # This worker and its node
impl<W> Context<W> {
    pub(super) fn new(info: WorkerInfo, node: OwnNode) -> Self {
        Self {
            info,
            changes: None,
            key: None,
            has_committed: false,
            checks_each_change: false,
            outside_changes: OutsideChanges::default(),
            has_handler_begun: false,
            is_handling_message: false,
            unknown: UnknownData::none(),
            replay_memory: ReplayMemory::default(),
            node,
            stop_signal: StopSignal::default(),
            spawner: Spawner::default(),
            timers: Timers::new(),
            replies: Replies::new(),
            worker: PhantomData,
        }
    }

    /// The node follows when the worker is promoted.
    pub(super) fn with_changes(info: WorkerInfo, changes: ChangeBuffer) -> Self {
        Self { changes: Some(changes), ..Self::new(info, OwnNode::default()) }
    }

    pub(crate) const fn is_replicated(&self) -> bool {
        self.changes.is_some()
    }

    /// Returns the key of the current call or cast. The message must set [`Message::WITH_KEY`].
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # async fn f(cx: &mut Context<impl Worker>) -> Result<()> {
    /// let user = cx.key()?; // "ann" for `node.worker::<Limiter>("ann")`
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// The key is not valid UTF-8, or there is no key. There is no key if the message came from a timer or a task, was
    /// sent to a partition, or was sent by a version of tumen or of the message that doesn't include keys.
    pub fn key(&self) -> Result<&str> {
        let key = self.key_bytes().ok_or_else(|| {
            Error::runtime_rejection(
                "the message came without a key: it needs `Message::WITH_KEY` and tumen 0.1.6 on the sending node, and a \
                 call by key; timers and calls to a partition have none",
            )
        })?;
        std::str::from_utf8(key)
            .map_err(|_| Error::runtime_rejection("the key is not UTF-8 text; read it with `key_bytes`"))
    }

    /// Returns the bytes of [`Self::key`], if there is one.
    pub fn key_bytes(&self) -> Option<&[u8]> {
        self.key.as_deref()
    }

    /// Returns the partition that the worker serves.
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # async fn f(cx: &mut Context<impl Worker>) -> Result<()> {
    /// let shard = format!("queue/{}.log", cx.partition().index);
    /// # Ok(()) }
    /// ```
    pub const fn partition(&self) -> PartitionId {
        self.info.partition()
    }

    /// Returns the name of the partition, such as `partition-3` or `p-00500-00999`.
    pub fn partition_name(&self) -> &str {
        &self.info.partition_name
    }

    /// Prefer [`Self::fencing_token`], which is one number and also rises in a cluster that replaces this one.
    #[doc(hidden)]
    pub const fn fence(&self) -> Fence {
        self.info.fence
    }

    /// Returns the fencing token of this worker, which fits into a `BIGINT` column. Each later primary has a
    /// larger token. Send the token with every write to an external system, and have that system reject lower
    /// tokens.
    #[doc(alias = "fence")]
    pub fn fencing_token(&self) -> FencingToken {
        self.node_handle().runtime().worker_table().fencing_token(self.fence())
    }

    /// Returns the epoch of the partition, which increases each time the primary changes.
    pub const fn epoch(&self) -> Epoch {
        self.info.fence.epoch
    }

    /// Returns the name of the node on which the worker runs.
    pub const fn node(&self) -> &NodeName {
        &self.info.node
    }

    /// Returns the node on which the worker runs, for calls, topics and configuration.
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # async fn f(cx: &mut Context<impl Worker>) -> Result<()> {
    /// let node = cx.node_handle().clone(); // for a task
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
    /// # struct Database;
    /// # async fn f(cx: &mut Context<impl Worker>) -> Result<()> {
    /// let database = cx.get::<Database>()?; // the value of `.provide(Database)`
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// The node has no resource of this type.
    pub fn get<T: Send + Sync + 'static>(&self) -> Result<Arc<T>> {
        self.node_handle().resource()
    }

    /// Returns whether the worker has to stop, because its partition is moving or its node is stopping. A long-running
    /// handler should then return. Otherwise the handler is aborted after the stop timeout in
    /// [`Worker::SUPERVISION`](super::Worker::SUPERVISION).
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # async fn import_page() {}
    /// # async fn f(cx: &mut Context<impl Worker>) -> Result<()> {
    /// while !cx.is_stopping() {
    ///     import_page().await;
    /// }
    /// # Ok(()) }
    /// ```
    pub fn is_stopping(&self) -> bool {
        self.stop_signal.is_stopping() || self.spawner.is_stopping()
    }

    /// Waits until [`Self::is_stopping`] is true, or this instance has crashed. The future can be used in `select!`, or
    /// moved into a task.
    pub fn stopping(&self) -> impl Future<Output = ()> + Send + use<W> {
        let stops = self.stop_signal.stopping();
        let ends = self.spawner.tasks().signal().stopping();
        async move {
            select(pin!(stops), pin!(ends)).await;
        }
    }

    pub(crate) fn gauge_owner(&self) -> Option<tumen_actors::supervision::GaugeOwner> {
        self.spawner.tasks().gauge_owner()
    }

    /// Prepares for a handler whose reply has this type. Returns the state of the timers before it.
    #[inline]
    fn begin_handler(&mut self, reply: fn() -> TypeId, encoding: Encoding) -> Checkpoint {
        self.has_committed = false;
        self.has_handler_begun = true;
        self.replies.begin(reply, encoding);
        self.timers.checkpoint()
    }

    /// Keeps what a handler has set up, or undoes it if the handler has failed without a change.
    fn end_handler(&mut self, timers: Checkpoint, failure: Option<&Error>) {
        if let Some(reason) = failure
            && !self.has_committed
        {
            self.timers.roll_back(timers);
            self.spawner.roll_back();
            // An idempotency key stays unused, so that the caller can retry with it.
            self.has_handler_begun &= !reason.is_runtime_rejection();
        }
        self.spawner.commit();
    }
}

/// # Tasks
impl<W> Context<W> {
    task_methods!(W, spawner);
    link_methods!();
}

impl<W> fmt::Debug for Context<W> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Context").field("place", &self.info).finish_non_exhaustive()
    }
}

/// Returns [`run_handler`] without its types.
pub(crate) const fn handler_of<W: Handle<M>, M: Message>() -> AnyHandler {
    const { AnyHandler::new(&(run_handler::<W, M> as RunHandler<W>)) }
}

/// Returns [`run_function`] without its types, if the message's handler never waits.
pub(super) const fn function_of<W: Handle<M>, M: Message>() -> Option<AnyHandler> {
    if M::IS_FUNCTION {
        Some(const { AnyHandler::new(&(run_function::<W, M> as RunFunction<W>)) })
    } else {
        None
    }
}

fn run_handler<'a, W: Handle<M>, M: Message>(
    worker: &'a mut W,
    cx: &'a mut Context<W>,
    input: Input<'a>,
    encoding: Encoding,
) -> BoxFuture<'a, Reply> {
    // This way the user's program contains such a method only once.
    if M::IS_FUNCTION {
        return Box::pin(async move { run_function::<W, M>(worker, cx, input, encoding) });
    }

    Box::pin(async move {
        let (message, way) = take_message::<M>(input, encoding)?;
        let timers = cx.begin_handler(TypeId::of::<M::Reply>, encoding);
        let result = worker.handle(message, cx).await;
        finish(cx, timers, result, way)
    })
}

fn run_function<W: Handle<M>, M: Message>(
    worker: &mut W,
    cx: &mut Context<W>,
    input: Input<'_>,
    encoding: Encoding,
) -> Reply {
    let (message, way) = take_message::<M>(input, encoding)?;
    let timers = cx.begin_handler(TypeId::of::<M::Reply>, encoding);
    let result = worker.handle(message, cx).now_or_never().expect("a method that isn't async never waits");
    finish(cx, timers, result, way)
}

#[inline]
fn finish<W, M: Message>(
    cx: &mut Context<W>,
    timers: Checkpoint,
    result: Result<M::Reply>,
    way: ReplyWay<'_, M>,
) -> Reply {
    cx.end_handler(timers, failure_of(&result));
    cx.replies.finish(result, way, size_of::<W>() > 0 && cx.changes.is_none())
}
