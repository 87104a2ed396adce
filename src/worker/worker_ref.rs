//! Calls and casts to the worker of one key or partition.

mod local;

use std::fmt;
use std::marker::PhantomData;
use std::ops::Deref;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Either};
use smallvec::SmallVec;
use tumen_actors::partitions::router::{CallOptions, IdempotencyKey, WorkerRoute};
use tumen_core::PartitionId;

use super::handle::{Handle, Worker};
use super::replicated::{Query, Replicated};
use crate::error::{Error, Result};
use crate::message::Message;
use crate::methods::ActorMethods;
use crate::methods::delivery::{CastWithin, Deliver, Deliveries, deliveries};
use crate::methods::message::Within;
use crate::node::{
    MessageSender, Node, PreparedCall, ReplicaRead, ReplyBody, call_local, cast_by_route, read_local,
    read_reply,
};
use crate::streams::opening::ReadsStreams;

/// A reference to the worker of the kind `W` that serves a key or a partition, on whichever node it runs. You can call
/// the worker's [methods](macro@crate::worker) directly on the reference.
pub struct WorkerRef<W> {
    to: Destination,
    options: CallOptions,
    worker: PhantomData<fn() -> W>,
}

/// The part of a reference that doesn't depend on the worker's type.
#[derive(Clone)]
struct Destination {
    node: Node,
    address: Address,
    route: WorkerRoute,
}

#[derive(Clone)]
enum Address {
    /// A short key is inline, so a reference for one call allocates nothing.
    Key(SmallVec<u8, 24>),
    Partition(PartitionId),
}

impl Address {
    #[inline]
    fn key(&self) -> Option<&[u8]> {
        match self {
            Self::Key(key) => Some(key),
            Self::Partition(_) => None,
        }
    }

    #[inline]
    fn call<'a>(
        &'a self,
        node: &'a Node,
        prepared: PreparedCall,
        options: CallOptions,
    ) -> impl Future<Output = Result<ReplyBody>> + Send {
        let client = node.worker_client();
        match self {
            Self::Key(key) => Either::Left(client.call_prepared(key.as_slice(), prepared, options)),
            // The box keeps the future of calls by key small.
            Self::Partition(partition) => Either::Right(Box::pin(async move {
                let (reply, _) = client.call_partition_prepared(*partition, prepared, options).await?;
                Ok(reply)
            })),
        }
    }
}

/// # Workers
impl Node {
    /// Returns a reference to the worker that serves a key: `node.worker::<Carts>("ann").add(item).await?`. Creating
    /// the reference sends nothing. The key is checked when you make a call.
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # #[derive(Default)] struct Limiter;
    /// # #[tumen::worker("limiter")] impl Limiter { fn admit(&mut self) -> bool { true } }
    /// # async fn f(node: Node) -> Result<()> {
    /// let is_admitted = node.worker::<Limiter>("ann").admit().await?;
    /// # Ok(()) }
    /// ```
    #[doc(alias("PartitionWorker", "PartitionManager", "Router", ":persistent_term", "persistent_term"))]
    pub fn worker<W: Worker>(&self, key: impl AsRef<[u8]>) -> WorkerRef<W> {
        WorkerRef::new(self, Address::Key(SmallVec::from(key.as_ref())))
    }

    /// Returns a reference to the worker of a partition, for requests that concern all its keys.
    pub fn worker_of<W: Worker>(&self, partition: PartitionId) -> WorkerRef<W> {
        WorkerRef::new(self, Address::Partition(partition))
    }
}

/// # Calls and casts
///
/// To call a method of the actor, call it on this reference: `carts.add(item).await?`.
impl<W: Worker> WorkerRef<W> {
    fn new(node: &Node, address: Address) -> Self {
        Self {
            to: Destination { node: node.clone(), address, route: WorkerRoute::default() },
            options: node.call_options(),
            worker: PhantomData,
        }
    }

    /// Returns a reference whose calls have a different deadline, or an idempotency key.
    #[must_use]
    pub fn with_options(&self, options: CallOptions) -> Self {
        Self { options, ..self.clone() }
    }
}

impl<W: ActorMethods> WorkerRef<W> {
    /// Calls a method without waiting for a reply: `carts.cast().add(item)?`. See [`Node::cast`]. A cast with an
    /// idempotency key fails.
    pub fn cast(&self) -> Deliveries<W, &Self> {
        deliveries::<W, _>(self)
    }

    /// Like [`Self::cast`], but waits up to `within` if the queue is full:
    /// `carts.cast_within(within).add(item).await?`.
    pub fn cast_within(&self, within: Duration) -> Deliveries<W, CastWithin<'_, Self>> {
        deliveries::<W, _>(CastWithin { receiver: self, within })
    }
}

impl<W: Replicated> WorkerRef<W> {
    /// Calls with an idempotency key: `carts.with_idempotency_key(key).add(item)`. A retry with the same key receives
    /// the original reply.
    #[must_use]
    pub fn with_idempotency_key(&self, key: IdempotencyKey) -> Self {
        self.with_options(CallOptions { idempotency_key: Some(key), ..self.options })
    }

    /// Like [`Self::with_idempotency_key`], but takes a string or bytes as the key:
    /// `carts.once_for("order-7")?.add(item)`.
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # #[derive(Default, Serialize, Deserialize)] struct Hits;
    /// # #[tumen::worker("hits", replicated)] impl Hits { fn apply(&mut self, n: u64) {}
    /// # fn add(&mut self, cx: &mut Context<Self>, n: u64) -> Result<()> { cx.commit(self, n) } }
    /// # async fn f(node: Node) -> Result<()> {
    /// node.worker::<Hits>("ann").once_for("request-7")?.add(1).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// The key is empty or longer than 255 bytes.
    pub fn once_for(&self, key: impl AsRef<[u8]>) -> Result<Self> {
        Ok(self.with_idempotency_key(IdempotencyKey::new(key).map_err(Error::invalid)?))
    }

    /// Runs a query on a replica whose data is at most `max_age` old: `carts.replica(max_age).count()`. This
    /// works only for a reference that you created from a key. See [`Node::read_replica`].
    pub fn replica(&self, max_age: Duration) -> W::MethodsVia<WorkerReplica<'_, W>>
    where
        W: ActorMethods,
    {
        W::methods_via(WorkerReplica { worker: self, max_age })
    }
}

/// # Hand-written messages
impl<W: Worker> WorkerRef<W> {
    /// Sends a hand-written message and waits for the reply.
    ///
    /// # Errors
    /// As [`Node::call`] and [`Node::call_partition`].
    #[inline]
    pub fn call<M: Message>(&self, message: M) -> impl Future<Output = Result<M::Reply>> + Send
    where
        W: Handle<M>,
    {
        let Destination { node, address, .. } = &self.to;
        let options = node.partition_client().declared(M::CALL_DEADLINE, self.options);
        if local_partition::<W, M>(self).is_some() {
            let key = address.key().unwrap_or_default();
            let prepared = node.message_sender().prepare_local_call(message, key, options.idempotent);
            return Either::Left(call_local(&self.to, prepared, options).map(read_local::<M::Reply>));
        }

        let prepared = node.worker_client().prepare(address.key(), &message, &self.options);
        drop(message);
        Either::Right(address.call(node, prepared, options).map(read_reply::<M::Reply>))
    }
}

impl<W: ActorMethods> Deref for WorkerRef<W> {
    type Target = W::CallsOf<Self>;

    #[inline]
    fn deref(&self) -> &Self::Target {
        W::calls_of(self)
    }
}

impl<M: Message, W: Handle<M>> Deliver<M> for &WorkerRef<W> {
    type Output = Result<()>;

    fn deliver(self, message: M) -> Result<()> {
        let Destination { node, route, .. } = &self.to;
        if let Some(partition) = local_partition::<W, M>(self) {
            return self.to.cast_local(partition, node.message_sender().prepare_local(message, false));
        }

        match cast_address(self)? {
            Address::Key(key) => match node.runtime().router().remote_partition(route) {
                Some(partition) => cast_by_route(node, partition, key, &message),
                None => node.cast(key, message),
            },
            Address::Partition(partition) => node.cast_partition(*partition, message),
        }
    }
}

impl<'a, M: Message, W: Handle<M>> Deliver<M> for CastWithin<'a, WorkerRef<W>> {
    type Output = BoxFuture<'a, Result<()>>;

    fn deliver(self, message: M) -> Self::Output {
        let Self { receiver, within } = self;
        let node = &receiver.to.node;
        Box::pin(async move {
            match cast_address(receiver)? {
                Address::Key(key) => node.cast_within(key.as_slice(), message, within).await,
                Address::Partition(partition) => {
                    node.cast_partition_within(*partition, message, within).await
                }
            }
        })
    }
}

/// Returns the reference's partition, if this message can take the local way.
#[inline]
fn local_partition<W: Worker, M: Message>(worker: &WorkerRef<W>) -> Option<PartitionId> {
    worker.to.local_partition(W::KIND).filter(|_| MessageSender::sends_locally::<M>(&worker.options))
}

/// A cast would lose the idempotency key, and count again with each repetition.
fn cast_address<W>(worker: &WorkerRef<W>) -> Result<&Address> {
    match worker.options.idempotency_key {
        Some(_) => Err(Error::runtime_rejection(
            "a cast has no idempotency key, so it was not sent; call the method",
        )),
        None => Ok(&worker.to.address),
    }
}

impl<W> ReadsStreams for &WorkerRef<W> {
    fn reading_node(&self) -> Node {
        self.to.node.clone()
    }
}

impl<W> Within for WorkerRef<W> {
    fn within(reference: &Self, time: Duration) -> Self {
        Self {
            options: reference.to.node.partition_client().within(time, reference.options),
            ..reference.clone()
        }
    }
}

impl<W> Clone for WorkerRef<W> {
    fn clone(&self) -> Self {
        Self { to: self.to.clone(), ..*self }
    }
}

impl<W: Worker> fmt::Debug for WorkerRef<W> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.to.address {
            Address::Key(key) => write!(f, "WorkerRef({}, {:?})", W::KIND, String::from_utf8_lossy(key)),
            Address::Partition(partition) => write!(f, "WorkerRef({}, {partition})", W::KIND),
        }
    }
}

/// See [`WorkerRef::replica`].
pub struct WorkerReplica<'a, W> {
    worker: &'a WorkerRef<W>,
    max_age: Duration,
}

impl<'a, W> WorkerReplica<'a, W> {
    /// Calls a query.
    pub fn query<M: Message>(
        &self,
        message: M,
    ) -> impl Future<Output = Result<ReplicaRead<M::Reply>>> + Send + use<'a, W, M>
    where
        W: Query<M>,
    {
        let Self { worker, max_age } = *self;
        async move {
            match &worker.to.address {
                Address::Key(key) => worker.to.node.read_replica(key.as_slice(), message, max_age).await,
                Address::Partition(_) => Err(Error::runtime_rejection(
                    "a read from a replica needs a key; nothing was sent; use `node.worker(key)`",
                )),
            }
        }
    }
}
