//! The reference of a task to its owner.

use std::fmt;
use std::marker::PhantomData;

use bytes::Bytes;
use tumen_actors::tasks::Tasks;
use tumen_core::encoding::Encoding;
use tumen_core::partitions::request::MessageId;

use crate::error::{Error, Result};
use crate::message::{Message, store};
use crate::node::{ReplyBody, read_named_reply};

/// A reference to one instance of the worker, child or entity `A`, for its tasks. `cx.myself()` returns it.
///
/// Messages arrive in the order in which they were sent, and are queued while the node has no lease. Their types must
/// be registered. Once the instance has exited, messages fail, so they never reach a later instance.
pub struct Myself<A> {
    pub(crate) tasks: Tasks,
    actor: PhantomData<fn() -> A>,
}

impl<A> Myself<A> {
    pub(crate) const fn new(tasks: Tasks) -> Self {
        Self { tasks, actor: PhantomData }
    }

    /// Calls a handler and waits for its reply, without a deadline. A replicated worker or an entity replies
    /// once its changes are stored.
    ///
    /// # Errors
    /// The handler failed, the instance has exited, or the call comes from one of the instance's own
    /// handlers. The call also fails if the node's lease expires before the reply. In that case, the call may
    /// have been executed.
    pub fn call<M: Message, R>(
        &self,
        message: M,
    ) -> impl Future<Output = Result<M::Reply>> + Send + use<A, M, R>
    where
        A: Handles<M, R>,
    {
        request(self.tasks.clone(), message)
    }

    /// Calls a query, as [`Self::call`] calls a handler.
    ///
    /// # Errors
    /// As [`Self::call`].
    pub fn query<M: Message, R>(
        &self,
        message: M,
    ) -> impl Future<Output = Result<M::Reply>> + Send + use<A, M, R>
    where
        A: Answers<M, R>,
    {
        request(self.tasks.clone(), message)
    }

    /// Sends a message without waiting for its handler. If the handler returns an error, tumen logs it. The
    /// message is not persisted.
    ///
    /// # Errors
    /// The instance has exited, or the call fails with
    /// [`CallError::Overloaded`](crate::CallError::Overloaded). That error means that 4,096 messages or 32
    /// MiB are queued, or that the node's memory budget for queues is used up. See [`Self::wait_for_room`].
    pub fn cast_message<M: Message, R>(&self, message: M) -> Result<()>
    where
        A: Handles<M, R>,
    {
        Ok(self.tasks.cast(id_of::<M>(), body_of(message)?)?)
    }

    /// Waits until the instance's queue has capacity for another message.
    ///
    /// # Errors
    /// The instance has exited, or the call comes from one of the instance's own handlers.
    pub async fn wait_for_room(&self) -> Result<()> {
        Ok(self.tasks.wait_for_room().await?)
    }

    /// Returns whether the instance's tasks should finish, or the instance has already exited.
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # async fn read_batch() {}
    /// # async fn f(shard: tumen::Myself<impl Worker>) -> Result<()> {
    /// while !shard.is_stopping() {
    ///     read_batch().await;
    /// }
    /// # Ok(()) }
    /// ```
    pub fn is_stopping(&self) -> bool {
        self.tasks.signal().is_stopping()
    }

    /// Completes once [`Self::is_stopping`] is true.
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # async fn next_record() -> String { String::new() }
    /// # async fn f(shard: tumen::Myself<impl Worker>) -> Result<()> {
    /// tokio::select! {
    ///     biased;
    ///     () = shard.stopping() => return Ok(()),
    ///     record = next_record() => println!("{record}"),
    /// }
    /// # Ok(()) }
    /// ```
    pub fn stopping(&self) -> impl Future<Output = ()> + Send + 'static + use<A> {
        self.tasks.signal().stopping()
    }
}

impl<A> Clone for Myself<A> {
    fn clone(&self) -> Self {
        Self::new(self.tasks.clone())
    }
}

impl<A> fmt::Debug for Myself<A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Myself({})", std::any::type_name::<A>())
    }
}

async fn request<M: Message>(tasks: Tasks, message: M) -> Result<M::Reply> {
    let reply = tasks.call(id_of::<M>(), body_of(message)?).await;
    read_named_reply(ReplyBody::new(reply, Encoding::Named, M::name()))
}

fn id_of<M: Message>() -> MessageId {
    MessageId::of(M::name()).in_encoding(Encoding::Named)
}

fn body_of<M: Message>(message: M) -> Result<Bytes> {
    let body = store(&message);
    drop(message);
    body.map_err(|err| Error::runtime_rejection(format!("the message {:?} {err}", M::name())))
}

/// A worker, child or entity with a handler for `M`. The compiler infers `R`.
#[diagnostic::on_unimplemented(message = "`{Self}` has no handler for `{M}`")]
pub trait Handles<M, R> {}

/// A replicated worker or an entity with a query for `M`. The compiler infers `R`.
#[diagnostic::on_unimplemented(message = "`{Self}` has no query for `{M}`")]
pub trait Answers<M, R> {}

/// The `R` of [`Handles`] and [`Answers`] for a worker.
#[non_exhaustive]
pub struct AsWorker;

/// The `R` of [`Handles`] for a child.
#[non_exhaustive]
pub struct AsChild;

/// The `R` of [`Handles`] and [`Answers`] for an entity.
#[non_exhaustive]
pub struct AsEntity;
