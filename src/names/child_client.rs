//! Calls and casts to one child through one node.

use std::fmt;
use std::marker::PhantomData;
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Either};
use tumen_actors::names::{ChildRetry, ChildRoute, LocalChild, NameFailure, Recipient};
use tumen_actors::partitions::router::{CallOptions, LocalCall, LocalRequest};
use tumen_actors::usage::KeyBytes;
use tumen_core::names::children::shards::Target;
use tumen_core::names::{Name, NameLenError};
use tumen_core::partitions::request::CallError;

use super::child::{Child, Receive};
use super::child_ref::ChildRef;
use super::on_demand::OnDemand;
use crate::error::{Error, Result};
use crate::message::{Message, MessageType};
use crate::methods::ActorMethods;
use crate::methods::delivery::{CastWithin, Deliver, Deliveries, deliveries};
use crate::methods::message::Within;
use crate::node::{
    EncodedMessage, LocalWay, MessageSender, Node, PartitionClient, PreparedCall, ReplyBody, call_local,
    read_local, read_reply,
};
use crate::streams::opening::ReadsStreams;

/// A reference to a child or singleton of the kind `C`, on which you can call the child's [methods](macro@crate::child)
/// directly. It reaches the current instance, on whichever node that instance runs. To pass a reference in a message,
/// send a [`ChildRef`] instead.
pub struct ChildClient<C> {
    node: Node,
    address: Address,
    /// The key that has chosen the shard, or empty.
    key: KeyBytes,
    options: CallOptions,
    child: PhantomData<fn() -> C>,
}

/// The child to which a reference sends.
#[derive(Clone)]
struct Address {
    name: Result<Name, NameLenError>,
    /// Set if `name` is that of a set of shards.
    shard: Option<Target>,
    on_demand: Option<Arc<OnDemand>>,
    route: ChildRoute,
}

/// # Children and singletons
///
/// A child is a supervised actor, which the cluster places and restarts.
/// [`Builder::singleton`](crate::Builder::singleton) declares a singleton, and [`Self::spawn_child`] starts a
/// child at run time. [`Self::child`] returns a reference to either.
impl Node {
    /// Returns a reference to the child or singleton with this name:
    /// `node.child::<Importer>("importer").report().await?`. Creating the reference sends no message and doesn't start
    /// the child. The name is checked when you make a call.
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # #[derive(Default)] struct Importer;
    /// # #[tumen::child("importer")] impl Importer { fn lines(&self) -> u64 { 0 } }
    /// # async fn f(node: Node) -> Result<()> {
    /// let lines = node.child::<Importer>("prices").lines().await?;
    /// # Ok(()) }
    /// ```
    #[doc(alias("GenServer", "gen_server"))]
    pub fn child<C: Child>(&self, name: impl AsRef<[u8]>) -> ChildClient<C> {
        ChildClient::new(self, Name::new(name))
    }
}

impl<C: Child> ChildRef<C> {
    /// Returns a reference on which you can call the child's methods. The calls are sent through `node`:
    /// `importer.via(&node).report().await?`.
    pub fn via(&self, node: &Node) -> ChildClient<C> {
        ChildClient::new(node, Ok(self.name().clone()))
    }
}

/// # Calls and casts
///
/// To call a method of the actor, call it on this reference: `importer.report().await?`.
impl<C: Child> ChildClient<C> {
    fn new(node: &Node, name: Result<Name, NameLenError>) -> Self {
        Self {
            node: node.clone(),
            address: Address { name, shard: None, on_demand: None, route: ChildRoute::default() },
            key: KeyBytes::new(),
            options: node.call_options(),
            child: PhantomData,
        }
    }

    pub(crate) fn of_shard(node: &Node, set: &str, target: Target, key: &[u8]) -> Self {
        let mut client = Self::new(node, Name::new(set));
        client.address.shard = Some(target);
        client.key = KeyBytes::from(key);
        client
    }

    pub(super) fn of_on_demand(node: &Node, child: OnDemand) -> Self {
        let mut client = Self::new(node, Ok(child.name.clone()));
        client.address.on_demand = Some(Arc::new(child));
        client
    }

    /// Returns a reference whose calls have a different deadline. The calls fail if the options contain an idempotency
    /// key, because children don't store idempotency keys.
    #[must_use]
    pub fn with_options(&self, options: CallOptions) -> Self {
        Self { options, ..self.clone() }
    }
}

impl<C: ActorMethods> ChildClient<C> {
    /// Calls a method without waiting for a reply: `importer.cast().line(text)?`. See [`Node::cast_name`].
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # #[derive(Default)] struct Importer;
    /// # #[tumen::child("importer")] impl Importer { fn import(&mut self, file: String) {} }
    /// # async fn f(node: Node) -> Result<()> {
    /// node.child::<Importer>("prices").cast().import("prices.csv".into())?;
    /// # Ok(()) }
    /// ```
    pub fn cast(&self) -> Deliveries<C, &Self> {
        deliveries::<C, _>(self)
    }

    /// Like [`Self::cast`], but waits up to `within` if the queue is full:
    /// `importer.cast_within(within).line(text).await?`.
    pub fn cast_within(&self, within: Duration) -> Deliveries<C, CastWithin<'_, Self>> {
        deliveries::<C, _>(CastWithin { receiver: self, within })
    }
}

/// # Hand-written messages
impl<C: Child> ChildClient<C> {
    /// Sends a hand-written message and waits for the reply.
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # #[derive(Serialize, Deserialize)] struct Add(u64);
    /// # impl Message for Add { type Reply = u64; }
    /// # async fn f<Counter: Receive<Add>>(node: Node) -> Result<()> {
    /// let total = node.child::<Counter>("visits").call(Add(1)).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// As [`Node::call_name`].
    pub async fn call<M: Message>(&self, message: M) -> Result<M::Reply>
    where
        C: Receive<M>,
    {
        ChildCalls(self).call(message).await
    }
}

// These are methods of the node, because a new method of the reference would hide an actor's method with the same name.
/// # Hand-written casts to children and shards
impl Node {
    /// Sends a hand-written message to a child, a singleton or a [shard](Self::shard), without waiting for a
    /// reply. Use this method for a [ractor actor](crate::Ractor), which has no methods that you could call
    /// through [`ChildClient::cast`].
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # #[derive(Serialize, Deserialize)] struct Add(u64);
    /// # impl Message for Add { type Reply = u64; }
    /// # fn f<Counter: Receive<Add>>(node: Node) -> Result<()> {
    /// node.cast_to(&node.shard::<Counter>("counters", "ann"), Add(1))?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// As [`Node::cast_name`].
    #[doc(alias = "cast_shard")]
    pub fn cast_to<C: Receive<M>, M: Message>(&self, child: &ChildClient<C>, message: M) -> Result<()> {
        self.name_client().cast(recipient_of(child)?, message)
    }

    /// Like [`Self::cast_to`], but waits up to `within` if too many casts are queued.
    ///
    /// # Errors
    /// As [`Node::cast_name`].
    pub async fn cast_to_within<C: Receive<M>, M: Message>(
        &self,
        child: &ChildClient<C>,
        message: M,
        within: Duration,
    ) -> Result<()> {
        self.name_client().cast_within(recipient_of(child)?, message, within).await
    }
}

impl<C: ActorMethods> Deref for ChildClient<C> {
    type Target = C::CallsOf<Self>;

    #[inline]
    fn deref(&self) -> &Self::Target {
        C::calls_of(self)
    }
}

impl<M: Message, C: Receive<M>> Deliver<M> for &ChildClient<C> {
    type Output = Result<()>;

    fn deliver(self, message: M) -> Result<()> {
        let to = recipient_of(self)?;
        if let Some(child) = local_child::<M>(&self.node, &self.address, &CallOptions::default()) {
            let prepared = self.node.message_sender().prepare_local(message, false);
            return self.node.name_client().cast_local(&child, to, prepared);
        }
        self.node.name_client().cast(to, message)
    }
}

impl<'a, M: Message, C: Receive<M>> Deliver<M> for CastWithin<'a, ChildClient<C>> {
    type Output = BoxFuture<'a, Result<()>>;

    fn deliver(self, message: M) -> Self::Output {
        let Self { receiver, within } = self;
        Box::pin(async move {
            receiver.node.name_client().cast_within(recipient_of(receiver)?, message, within).await
        })
    }
}

impl<C> Within for ChildClient<C> {
    fn within(reference: &Self, time: Duration) -> Self {
        Self {
            options: reference.node.partition_client().within(time, reference.options),
            ..reference.clone()
        }
    }
}

impl<C> Clone for ChildClient<C> {
    fn clone(&self) -> Self {
        Self { node: self.node.clone(), address: self.address.clone(), key: self.key.clone(), ..*self }
    }
}

impl<C> fmt::Debug for ChildClient<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.address.name {
            Ok(name) => write!(f, "ChildClient({name})"),
            Err(err) => write!(f, "ChildClient({err})"),
        }
    }
}

/// The calls of a child's methods. Unlike with the `async fn` [`ChildClient::call`], their futures are compiled once for each
/// type of reply, not for each method.
pub struct ChildCalls<'a, C>(pub &'a ChildClient<C>);

impl<C> ReadsStreams for ChildCalls<'_, C> {
    fn reading_node(&self) -> Node {
        self.0.node.clone()
    }
}

impl<'a, C> ChildCalls<'a, C> {
    /// Sends a message and waits for the reply.
    pub fn call<M: Message>(self, message: M) -> impl Future<Output = Result<M::Reply>> + Send + use<'a, C, M>
    where
        C: Receive<M>,
    {
        let ChildClient { node, address, options, .. } = self.0;
        count_key(self.0);
        let options = node.partition_client().declared(M::CALL_DEADLINE, *options);
        if let Some(child) = local_child::<M>(node, address, &options) {
            let prepared =
                node.message_sender().prepare_local_call(message, address.name_bytes(), options.idempotent);
            let call = call_local(ChildWay { node, address, child }, prepared, options);
            return Either::Left(call.map(read_local::<M::Reply>));
        }

        let prepared = node.name_client().prepare(address.name_bytes(), &message);
        drop(message);
        Either::Right(call_prepared(node, address, prepared, options).map(read_reply::<M::Reply>))
    }
}

impl Address {
    /// The name, or nothing if it is invalid.
    fn name_bytes(&self) -> &[u8] {
        self.name.as_ref().map_or(&[], Name::as_bytes)
    }

    #[inline]
    fn recipient(&self) -> Result<Recipient<'_>, NameLenError> {
        Ok(Recipient { name: self.name.as_ref().map_err(|err| *err)?, shard: self.shard })
    }
}

/// Returns the child if it probably runs on this node, and this message can take the local way.
#[inline]
fn local_child<'a, M: Message>(
    node: &Node,
    address: &'a Address,
    options: &CallOptions,
) -> Option<LocalChild<'a>> {
    let child = node.names().local_child(&address.route, address.recipient().ok()?)?;
    MessageSender::sends_locally::<M>(options).then_some(child)
}

struct ChildWay<'a> {
    node: &'a Node,
    address: &'a Address,
    child: LocalChild<'a>,
}

impl<'a> LocalWay<'a> for ChildWay<'a> {
    type Retry = ChildRetry;

    #[inline]
    fn partitions(&self) -> &'a PartitionClient {
        self.node.partition_client()
    }

    #[inline(always)]
    fn begin(&self, request: LocalRequest<'_>, _: MessageType) -> Option<LocalCall<'a, ChildRetry>> {
        self.node.names().call_local(&self.child, request)
    }

    fn send_generally(
        &self,
        message: EncodedMessage,
        options: CallOptions,
    ) -> BoxFuture<'a, Result<ReplyBody>> {
        Box::pin(call_prepared(self.node, self.address, Ok(message), options))
    }

    async fn recover(
        &self,
        attempt: LocalCall<'a, ChildRetry>,
        error: CallError,
        message: EncodedMessage,
        options: CallOptions,
    ) -> Result<ReplyBody> {
        let to = self.address.recipient()?;
        self.node.name_client().recover_local(&self.child, to, attempt, error, message, options).await
    }

    /// A child on demand that has exited meanwhile is started again.
    fn can_deliver_after(&self, error: &Error) -> bool {
        self.address.on_demand.is_some()
            && matches!(error, Error::NotFound(_) | Error::Name(NameFailure::Overtaken(_)))
    }
}

async fn call_prepared(
    node: &Node,
    address: &Address,
    prepared: PreparedCall,
    options: CallOptions,
) -> Result<ReplyBody> {
    if let Some(child) = &address.on_demand {
        return child.call(node, prepared, options).await;
    }
    node.name_client().call_prepared(address.recipient()?, prepared, options).await
}

fn recipient_of<C>(client: &ChildClient<C>) -> Result<Recipient<'_>, NameLenError> {
    count_key(client);
    client.address.recipient()
}

#[inline]
fn count_key<C>(client: &ChildClient<C>) {
    if !client.key.is_empty()
        && let Ok(set) = &client.address.name
    {
        client.node.shard_client().count_key(set, &client.key);
    }
}
