//! The context of a child. A child uses it to read its name, its node and its fencing token, and to end itself.

use std::any::TypeId;
use std::fmt::{self, Display};
use std::marker::PhantomData;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tumen_actors::calls::body::Input;
use tumen_actors::names::children::child::ChildStartInfo;
use tumen_actors::supervision::Failure;
use tumen_actors::tasks::Spawner;
use tumen_core::NodeName;
use tumen_core::encoding::Encoding;
use tumen_core::names::{FencingToken, Name};
use tumen_core::partitions::request::Reply;

use super::child::Receive;
use super::saved::Saves;
use super::schedules::Schedules;
use crate::error::Result;
use crate::message::plain::{ReplyWay, take_message};
use crate::message::{AnyHandler, Message};
use crate::node::placement::load_survey::ReportedLoad;
use crate::node::{Node, OwnNode};
use crate::replies::{Replies, failure_of};
use crate::shards::Shard;
use crate::tasks::{link_methods, task_methods};
use crate::timers::{Checkpoint, Timers};

/// Handles a message of one type. A plain function pointer is enough, because its type contains all information.
pub(super) type RunHandler<C> =
    for<'a> fn(&'a mut C, &'a mut ChildContext<C>, Input<'a>, Encoding) -> BoxFuture<'a, Reply>;

/// The same for a method that never waits.
pub(super) type RunFunction<C> = fn(&mut C, &mut ChildContext<C>, Input<'_>, Encoding) -> Reply;

/// The context of one instance of a child. An instance has the same context for its whole lifetime.
pub struct ChildContext<C> {
    pub(super) info: ChildStartInfo,
    pub(super) shard: Option<Shard>,
    requested_end: Option<Result<(), Failure>>,
    pub(super) node: OwnNode,
    pub(super) spawner: Spawner,
    pub(crate) timers: Timers,
    pub(crate) replies: Replies,
    pub(super) schedules: Schedules,
    pub(super) saves: Arc<Saves>,
    reported_load: Option<Box<ReportedLoad>>,
    child: PhantomData<fn(&mut C)>,
}

/// # This child and its node
impl<C> ChildContext<C> {
    pub(super) fn new(info: ChildStartInfo, node: OwnNode) -> Self {
        let spawner = Spawner::of(info.tasks.clone());
        Self {
            info,
            spawner,
            shard: None,
            requested_end: None,
            node,
            timers: Timers::new(),
            replies: Replies::new(),
            schedules: Schedules::new(),
            saves: Arc::default(),
            reported_load: None,
            child: PhantomData,
        }
    }

    /// Stops the child gracefully after it has handled the current message. [`Child::on_stop`](super::Child::on_stop)
    /// is called before the reply is sent. A permanent child is then restarted, and other children are not. In
    /// [`Child::start`](super::Child::start), this call means that the child should not run.
    pub fn stop(&mut self) {
        self.requested_end.get_or_insert(Ok(()));
    }

    /// Makes the child crash. The child exits after it has replied to the current message. It is then restarted, unless
    /// it is a temporary child.
    pub fn fail(&mut self, reason: impl Display) {
        self.fail_with(Failure::of(reason));
    }

    pub(super) fn fail_with(&mut self, failure: Failure) {
        self.requested_end = Some(Err(failure));
    }

    pub(super) const fn is_stopped(&self) -> bool {
        matches!(self.requested_end, Some(Ok(())))
    }

    pub(super) const fn has_requested_end(&self) -> bool {
        self.requested_end.is_some()
    }

    pub(super) const fn take_requested_end(&mut self) -> Option<Result<(), Failure>> {
        self.requested_end.take()
    }

    /// Returns whether the child should stop, because it is moving, it was terminated, or its node is stopping. A
    /// long-running handler should then return. Otherwise the handler is aborted after the stop timeout in
    /// [`Child::SUPERVISION`](super::Child::SUPERVISION), and no hook runs.
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # async fn import_page() {}
    /// # async fn f(cx: &mut ChildContext<impl Child>) -> Result<()> {
    /// while !cx.is_stopping() {
    ///     import_page().await;
    /// }
    /// # Ok(()) }
    /// ```
    pub fn is_stopping(&self) -> bool {
        self.info.stop_signal.is_stopping()
    }

    /// Completes once [`Self::is_stopping`] is true. The future doesn't borrow the context.
    pub fn stopping(&self) -> impl Future<Output = ()> + Send + 'static + use<C> {
        self.info.stop_signal.stopping()
    }

    /// Returns the name of the child.
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # async fn f(cx: &mut ChildContext<impl Child>) -> Result<()> {
    /// let name_of_step = format!("{}/read", cx.name());
    /// # Ok(()) }
    /// ```
    pub const fn name(&self) -> &Name {
        &self.info.name
    }

    /// If this child is a [shard](crate::shards), returns its index and the number of shards in its set.
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # async fn f(cx: &mut ChildContext<impl Child>) -> Result<()> {
    /// let subject = cx.shard().map(|shard| format!("orders.{}", shard.index()));
    /// # Ok(()) }
    /// ```
    pub fn shard(&self) -> Option<Shard> {
        self.shard.clone()
    }

    /// Prefer [`Self::fencing_token`], which returns the same token and has this type in all contexts.
    #[doc(hidden)]
    pub const fn fence(&self) -> FencingToken {
        self.info.fence
    }

    /// Returns the fencing token of this instance. Each later instance with this name has a larger token. Send the
    /// token with every write to an external system, and let that system reject lower tokens. An instance that was
    /// replaced without noticing then can't corrupt the external data.
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # async fn f(cx: &mut ChildContext<impl Child>) -> Result<()> {
    /// let token = cx.fencing_token();
    /// let statement = format!("UPDATE jobs SET is_done = true, fence = {token} WHERE fence <= {token}");
    /// # Ok(()) }
    /// ```
    #[doc(alias = "fence")]
    pub const fn fencing_token(&self) -> FencingToken {
        self.info.fence
    }

    /// Returns the name of the node on which the child runs.
    pub const fn node(&self) -> &NodeName {
        &self.info.node.node
    }

    /// Returns the node on which the child runs, for calls, topics and configuration.
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # async fn f(cx: &mut ChildContext<impl Child>) -> Result<()> {
    /// cx.node_handle().topic::<u64>("prices")?.publish(&250).await?;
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
    /// # async fn f(cx: &mut ChildContext<impl Child>) -> Result<()> {
    /// let database = cx.get::<Database>()?; // the value of `.provide(Database)`
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// The node has no resource of this type.
    pub fn get<T: Send + Sync + 'static>(&self) -> Result<Arc<T>> {
        self.node_handle().resource()
    }

    /// Reports this child's load for the setting `rebalance_by_load`, replacing the measured load. Use it if the child
    /// does its work in a task, because tumen measures only handlers. A load of 1 equals one handler that runs all the
    /// time.
    ///
    /// The value applies until the next call, or until this instance exits. A negative value or NaN counts as 0.
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # fn f(cx: &mut ChildContext<impl Child>, records_per_second: f64) {
    /// cx.report_load(records_per_second * 0.002); // a record takes 2 ms
    /// # }
    /// ```
    pub fn report_load(&mut self, load: f64) {
        let surveys = self.node.get().load_surveys();
        let new = || Box::new(surveys.reporter(self.info.name.clone(), self.info.number));
        self.reported_load.get_or_insert_with(new).set(load);
    }

    /// Returns the bytes that the previous instance handed over. Returns `None` if there was no previous instance, if
    /// it did not move gracefully, or if it handed over nothing. Failed starts in between are ignored.
    pub fn handed(&self) -> Option<&Bytes> {
        Some(&self.info.handover_state).filter(|handover_state| !handover_state.is_empty())
    }

    pub(crate) fn gauge_owner(&self) -> Option<tumen_actors::supervision::GaugeOwner> {
        self.spawner.tasks().gauge_owner()
    }

    /// Prepares for a handler whose reply has this type. Returns the state of the timers before it.
    #[inline]
    fn begin_handler(&mut self, reply: fn() -> TypeId, encoding: Encoding) -> Checkpoint {
        self.replies.begin(reply, encoding);
        self.timers.checkpoint()
    }

    /// Keeps what a handler has set up, or undoes it if the handler has failed.
    fn end_handler(&mut self, timers: Checkpoint, has_failed: bool) {
        if has_failed {
            self.timers.roll_back(timers);
            self.spawner.roll_back();
        }
        self.spawner.commit();
    }
}

/// # Tasks
impl<C> ChildContext<C> {
    task_methods!(C, spawner);
    link_methods!();
}

impl<C> fmt::Debug for ChildContext<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The output contains neither the arguments nor the handed bytes, which may be private.
        f.debug_struct("ChildContext")
            .field("name", &self.info.name)
            .field("fence", &self.info.fence)
            .field("node", &self.info.node)
            .finish_non_exhaustive()
    }
}

/// Returns [`run_handler`] without its types.
pub(crate) const fn handler_of<C: Receive<M>, M: Message>() -> AnyHandler {
    const { AnyHandler::new(&(run_handler::<C, M> as RunHandler<C>)) }
}

/// Returns [`run_function`] without its types, if the message's handler never waits.
pub(super) const fn function_of<C: Receive<M>, M: Message>() -> Option<AnyHandler> {
    if M::IS_FUNCTION {
        Some(const { AnyHandler::new(&(run_function::<C, M> as RunFunction<C>)) })
    } else {
        None
    }
}

fn run_handler<'a, C: Receive<M>, M: Message>(
    child: &'a mut C,
    cx: &'a mut ChildContext<C>,
    input: Input<'a>,
    encoding: Encoding,
) -> BoxFuture<'a, Reply> {
    // This way the user's program contains such a method only once.
    if M::IS_FUNCTION {
        return Box::pin(async move { run_function::<C, M>(child, cx, input, encoding) });
    }

    Box::pin(async move {
        let (message, way) = take_message::<M>(input, encoding)?;
        let timers = cx.begin_handler(TypeId::of::<M::Reply>, encoding);
        let result = child.receive(message, cx).await;
        finish(cx, timers, result, way)
    })
}

fn run_function<C: Receive<M>, M: Message>(
    child: &mut C,
    cx: &mut ChildContext<C>,
    input: Input<'_>,
    encoding: Encoding,
) -> Reply {
    let (message, way) = take_message::<M>(input, encoding)?;
    let timers = cx.begin_handler(TypeId::of::<M::Reply>, encoding);
    let result = child.receive(message, cx).now_or_never().expect("a method that isn't async never waits");
    finish(cx, timers, result, way)
}

#[inline]
fn finish<C, M: Message>(
    cx: &mut ChildContext<C>,
    timers: Checkpoint,
    result: Result<M::Reply>,
    way: ReplyWay<'_, M>,
) -> Reply {
    cx.end_handler(timers, failure_of(&result).is_some());
    cx.replies.finish(result, way, size_of::<C>() > 0)
}
