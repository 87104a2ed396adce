//! Actors of your own that other nodes can reach, by their registered names or by a reference that can be sent.
//!
//! ```text
//!  node.host(&actor, into) ─▶ HostedActor ─ register("carts/7") ─▶ call_name("carts/7", Add { .. }), from any node
//!                               └ remote() ─▶ RemoteRef, in a message ─▶ call, monitor, from any node
//! ```

use std::fmt;
use std::marker::PhantomData;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::RwLock;
use ractor::concurrency::oneshot;
use ractor::{ActorRef, RpcReplyPort};
use serde::{Deserialize, Serialize};
use tumen_actors::call_chain;
use tumen_actors::calls::delivery::Delivery;
use tumen_actors::names::NameFailure;
use tumen_actors::names::delivery::mailbox::hosted::{Converted, HostedMailbox};
use tumen_actors::names::registry::conflicts::NameLost;
use tumen_actors::transport::Deadline;
use tumen_core::encoding::Encoding;
use tumen_core::names::{ActorAddress, FencingToken, Name, Reason};
use tumen_core::partitions::message_names::short_name;
use tumen_core::partitions::reject_reason::RejectReason;
use tumen_core::partitions::request::{CallError, MessageId};
use tumen_core::supervision::Supervision;
use tumen_core::{NodeBoot, SortedMap};

use crate::error::Result;
use crate::message::{Message, decode_message, encode, reply_to};
use crate::node::membership::unavailability::Explained;
use crate::node::{EncodedMessage, Node, wait_for_room};

/// An actor on this node that receives messages of type `M` from all nodes until it exits. Clones are cheap. The actor
/// keeps running when all clones are dropped.
pub struct HostedActor<M> {
    node: Node,
    inbox: Arc<Inbox>,
    /// Weak, so that an actor that has exited leaves the reports.
    mailbox: Weak<HostedMailbox>,
    address: ActorAddress,
    message_type: PhantomData<fn(M)>,
}

/// The message types of one hosted actor.
#[derive(Default)]
struct Inbox {
    by_message: RwLock<SortedMap<MessageId, MessageType>>,
}

#[derive(Clone)]
struct MessageType {
    name: &'static str,
    encoding: Encoding,
    convert: Convert,
}

type Convert = Arc<dyn Fn(&Bytes, Encoding) -> Result<Converted, CallError> + Send + Sync>;

impl Inbox {
    fn add<M: Message, T: ractor::Message>(
        &self,
        actor: &ActorRef<T>,
        into: impl Fn(M, RpcReplyPort<M::Reply>) -> T + Send + Sync + 'static,
    ) {
        let actor = actor.clone();
        let convert: Convert = Arc::new(move |body, encoding| {
            let (port, reply) = oneshot::<M::Reply>();
            let message = into(decode_message::<M>(body, encoding)?, port.into());
            let actor = actor.clone();
            Ok(Converted {
                send: Box::new(move || actor.cast(message).is_ok()),
                reply: Box::pin(async move {
                    reply.await.ok().map(|reply| reply_to(M::name(), encode(&reply, encoding)))
                }),
            })
        });
        let mut by_message = self.by_message.write();
        for (id, encoding) in MessageId::all_of(M::name()) {
            by_message.insert(id, MessageType { name: M::name(), encoding, convert: Arc::clone(&convert) });
        }
    }

    fn convert(&self, delivery: &Delivery) -> Result<Converted, CallError> {
        let by_message = self.by_message.read();
        let moved = || delivery.message.find_moved(by_message.iter().map(|(id, known)| (*id, known.name)));
        let found = by_message.get(&delivery.message).or_else(|| by_message.get(&moved()?)).cloned();
        drop(by_message);
        let Some(MessageType { encoding, convert, .. }) = found else {
            let reason = format!("the actor does not receive messages of type {}", delivery.message);
            return Err(RejectReason::UnknownMessage(delivery.message).error(reason));
        };
        convert(&delivery.body, encoding)
    }
}

/// A reference to an actor on one boot of a node, which is one run of the node's process. It never refers to an actor
/// that was started after the node restarted. Clones are cheap, and you can put references into messages.
#[derive(Serialize, Deserialize)]
#[serde(transparent, bound = "")]
pub struct RemoteRef<M> {
    address: ActorAddress,
    #[serde(skip)]
    message_type: PhantomData<fn(M)>,
}

/// # Actors and servers of your own
impl Node {
    /// Makes a ractor actor in this process reachable from all nodes. `into` converts each received message
    /// into the actor's own message type. When the actor exits, its names are released, and callers of
    /// [`monitor`](RemoteRef::monitor) receive the reason.
    ///
    /// Up to 16,384 messages can be queued for the actor. Further messages fail with
    /// [`CallError::Overloaded`]. The health check and the metrics use the name of `T`, without its module
    /// path, as the actor's kind.
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// use tumen::ractor::{self, ActorRef, RpcReplyPort};
    ///
    /// #[derive(Serialize, Deserialize)]
    /// struct Add { n: u64 }
    /// impl Message for Add { type Reply = u64; }
    ///
    /// enum CartMsg {
    ///     Add(u64, RpcReplyPort<u64>),
    /// }
    /// impl ractor::Message for CartMsg {}
    ///
    /// async fn publish(node: &Node, cart: &ActorRef<CartMsg>) -> Result<()> {
    ///     let hosted = node.host(cart, |Add { n }, reply| CartMsg::Add(n, reply));
    ///     hosted.register("carts/7", "").await?;
    ///     let total = node.call_name("carts/7", Add { n: 2 }).await?;
    ///     Ok(())
    /// }
    /// ```
    ///
    /// # What ractor requires
    /// - Each message type needs `impl ractor::Message`, so a type from another crate needs a wrapper type. `String`,
    ///   numbers and `()` work as they are.
    /// - To detect a hanging handler, tumen follows each message with a `SerializedMessage::Call` whose `variant` is `""`.
    ///   A hand-written `ractor::Message::deserialize` must return an error for this probe. Otherwise your handler
    ///   receives a message that nobody sent.
    /// - A `ractor::pg` group spans all nodes if its messages derive `RactorClusterMessage`. tumen doesn't check the lease
    ///   for these messages, and doesn't retry them. A message larger than 1 MiB can close the connection between two
    ///   nodes. ractor's queues are unbounded, so a fast sender can exhaust its node's memory, although it doesn't delay
    ///   leases.
    pub fn host<M: Message, T: ractor::Message>(
        &self,
        actor: &ActorRef<T>,
        into: impl Fn(M, RpcReplyPort<M::Reply>) -> T + Send + Sync + 'static,
    ) -> HostedActor<M> {
        let inbox = Arc::new(Inbox::default());
        inbox.add(actor, into);
        let hosted = Arc::clone(&inbox);
        let kind = short_name(std::any::type_name::<T>());
        let (address, mailbox) =
            self.names().host_watched(actor.get_cell(), kind, move |delivery| hosted.convert(delivery));
        mailbox.name_message(M::name());
        let mailbox = Arc::downgrade(&mailbox);
        // The actor's names become free when the node terminates.
        let node = self.clone();
        self.names().monitor_hosted(
            &actor.get_cell(),
            address.actor,
            async move { drop(node.ended().await) },
        );
        HostedActor { node: self.clone(), inbox, mailbox, address, message_type: PhantomData }
    }
}

impl<M: Message> HostedActor<M> {
    /// Lets the actor accept another message type under all its names. Pass the same actor as to [`Node::host`], and
    /// call this method before [`Self::register`]. The returned handle refers to the same actor. Use it for groups and
    /// references of the new type.
    pub fn also<N: Message, T: ractor::Message>(
        &self,
        actor: &ActorRef<T>,
        into: impl Fn(N, RpcReplyPort<N::Reply>) -> T + Send + Sync + 'static,
    ) -> HostedActor<N> {
        self.inbox.add(actor, into);
        if let Some(mailbox) = self.mailbox.upgrade() {
            mailbox.name_message(N::name());
        }
        let Self { node, inbox, mailbox, address, .. } = self.clone();
        HostedActor { node, inbox, mailbox, address, message_type: PhantomData }
    }

    /// Sets how long a handler may run before it is reported as stuck ([`Supervision::stuck_after`]), and before the
    /// actor is killed ([`Supervision::restart_after`]). The rest of the policy has no effect, because your own ractor
    /// supervisor starts and stops the actor. A message's time includes the time for direct messages that are ahead of
    /// it in the mailbox.
    pub fn supervise(&self, policy: Supervision) {
        if let Some(mailbox) = self.mailbox.upgrade() {
            mailbox.set_policy(policy);
        }
    }

    /// Claims a name for the actor and publishes a value with it. Only one of several concurrent claims succeeds. After
    /// a successful claim, this node finds the name immediately, and other nodes find it a moment later. If the actor
    /// already holds the name, it keeps its fencing token, and the new value replaces the previous one, as with
    /// [`Self::update`].
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # async fn f(hosted: tumen::names::HostedActor<impl Message>) -> Result<()> {
    /// hosted.register("carts/7", "").await?; // each node can now use `call_name("carts/7", ..)`
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// [`Error::Name`](crate::Error::Name): another actor or child holds the name, or the actor has exited.
    /// [`Error::BadName`](crate::Error::BadName): the name is invalid.
    pub async fn register(&self, name: impl AsRef<[u8]>, value: impl Into<Bytes>) -> Result<FencingToken> {
        let name = Name::new(name)?;
        let value = value.into();
        let within = self.node.config().call_deadline;
        let number = self
            .node
            .names()
            .claim(self.address.actor, &name, value, within)
            .await
            .explained(self.node.runtime())?;
        if let Some(mailbox) = self.mailbox.upgrade() {
            mailbox.handle_registered(&name);
        }
        Ok(self.node.names().table().token(&name, number))
    }

    /// Releases a name. Does nothing if the actor does not hold it.
    ///
    /// # Errors
    /// The name's directory (its shard of the registry) does not respond. The name is still released later, so you
    /// don't need to retry.
    pub async fn unregister(&self, name: impl AsRef<[u8]>) -> Result<()> {
        let name = Name::new(name)?;
        let within = self.node.config().call_deadline;
        self.node.names().release(self.address.actor, &name, within).await.explained(self.node.runtime())
    }

    /// Changes the public value of a name, which every lookup returns.
    ///
    /// # Errors
    /// The actor doesn't hold the name, or the value is longer than [`VALUE_LEN_MAX`](super::VALUE_LEN_MAX)
    /// bytes.
    pub async fn update(&self, name: impl AsRef<[u8]>, value: impl Into<Bytes>) -> Result<()> {
        let name = Name::new(name)?;
        let value = value.into();
        let within = self.node.config().call_deadline;
        self.node
            .names()
            .update(self.address.actor, &name, value, within)
            .await
            .explained(self.node.runtime())
    }

    /// Returns a channel that receives each name that the actor loses from now on. This happens if another actor takes
    /// a name while this node is frozen or isolated. When the node reconnects, it reclaims the names that are still
    /// free, with their values and with new fencing tokens.
    ///
    /// The actor keeps running, and keeps its other names until it exits. A receiver that falls more than
    /// 1,024 names behind misses some of them. [`Self::names`] returns the names that the actor still has.
    ///
    /// # Errors
    /// [`Error::Name`](crate::Error::Name): the actor has exited.
    pub fn lost_names(&self) -> Result<tokio::sync::broadcast::Receiver<NameLost>> {
        let losses = self.node.names().subscribe_lost_names(self.address.actor);
        Ok(losses.ok_or(NameFailure::NoSuchActor)?)
    }

    /// Returns the names that the actor holds or is claiming, sorted.
    pub fn names(&self) -> Vec<Name> {
        self.node.names().names_of(self.address.actor)
    }

    pub(crate) const fn node(&self) -> &Node {
        &self.node
    }

    /// Returns the number of the actor on its node.
    pub(crate) const fn number(&self) -> u64 {
        self.address.actor
    }

    /// Returns a reference that other nodes can use to reach the actor without a name.
    pub fn remote(&self) -> RemoteRef<M> {
        RemoteRef { address: self.address.clone(), message_type: PhantomData }
    }
}

impl<M: Message> RemoteRef<M> {
    /// Sends the actor a message through `node`, and waits up to
    /// [`Config::call_deadline`](crate::config::Config) for the reply.
    ///
    /// # Errors
    /// [`CallError::Fenced`]: the actor has exited, and nothing changed. See [`CallError`] for the other
    /// errors.
    pub async fn call(&self, node: &Node, message: M) -> Result<M::Reply> {
        let encoded = EncodedMessage::new(node.message_sender(), &message)?;
        drop(message);
        let mut options = node.partition_client().declared(M::CALL_DEADLINE, node.call_options());
        node.partition_client().inherit(&mut options)?;
        let deadline = Deadline::after(options.within);
        let encoding = encoded.encoding();
        let (id, body) =
            node.runtime().router().with_chain(&call_chain::without_actors(), encoded.id, encoded.body);
        let reply = node.names().call_actor(&self.address, id, body, deadline).await;
        EncodedMessage::reply(encoding, reply).decode::<M>().explained(node.runtime())
    }

    /// Sends the actor a message without waiting for a reply. After `Ok`, the actor will handle the message,
    /// however long that takes, unless the actor exits or a node is lost. Casts and calls from one sender
    /// arrive in the order in which they were sent. The sender doesn't learn the outcome of a cast.
    ///
    /// # Errors
    /// The message was not sent. [`CallError::Overloaded`] means that the queue is full; [`Self::cast_within`] waits
    /// for capacity instead. Any other error means that the actor's node is gone, or that the actor ran on this node
    /// and has exited.
    pub fn cast(&self, node: &Node, message: M) -> Result<()> {
        let EncodedMessage { id, body, .. } = EncodedMessage::new(node.message_sender(), &message)?;
        drop(message);
        self.cast_encoded(node, id, body)
    }

    /// Like [`Self::cast`], but waits up to `within` if the queue is full. It does not wait for the handler.
    ///
    /// # Errors
    /// As [`Self::cast`].
    pub async fn cast_within(&self, node: &Node, message: M, within: Duration) -> Result<()> {
        let EncodedMessage { id, body, .. } = EncodedMessage::new(node.message_sender(), &message)?;
        drop(message);
        wait_for_room(within, || self.cast_encoded(node, id, body.clone()), || None).await
    }

    pub(crate) fn cast_encoded(&self, node: &Node, id: MessageId, body: Bytes) -> Result<()> {
        let (id, body) = node.runtime().router().with_chain(&call_chain::cause(), id, body);
        Ok(node.names().cast_actor(&self.address, id, body, node.config().call_deadline)?)
    }

    /// Waits until the actor has exited, on whichever node it runs, and returns the reason:
    ///
    /// - [`Reason::Normal`]: the actor was stopped.
    ///
    /// - [`Reason::Crashed`]: the actor returned an error, panicked or was killed. The reason contains the error
    ///   message.
    ///
    /// - [`Reason::NodeDown`]: the process in which the actor ran is no longer a member of the cluster.
    ///
    /// Each node remembers the last 1,024 actors that exited. For older actors, the result is [`Reason::Crashed`] with
    /// a message that says the reason is unknown.
    pub async fn monitor(&self, node: &Node) -> Reason {
        node.names().monitor(&self.address).await
    }
}

impl<M> RemoteRef<M> {
    pub(crate) const fn of(address: ActorAddress) -> Self {
        Self { address, message_type: PhantomData }
    }

    /// Returns the node on which the actor runs, with its boot id, which identifies one run of the node's
    /// process.
    pub const fn node(&self) -> &NodeBoot {
        &self.address.node
    }
}

impl<M> Clone for HostedActor<M> {
    fn clone(&self) -> Self {
        Self {
            node: self.node.clone(),
            inbox: Arc::clone(&self.inbox),
            mailbox: Weak::clone(&self.mailbox),
            address: self.address.clone(),
            message_type: PhantomData,
        }
    }
}

impl<M> fmt::Debug for HostedActor<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "HostedActor({})", self.address)
    }
}

impl<M> Clone for RemoteRef<M> {
    fn clone(&self) -> Self {
        Self { address: self.address.clone(), message_type: PhantomData }
    }
}

impl<M> PartialEq for RemoteRef<M> {
    fn eq(&self, other: &Self) -> bool {
        self.address == other.address
    }
}

impl<M> Eq for RemoteRef<M> {}

impl<M> fmt::Debug for RemoteRef<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "RemoteRef({})", self.address)
    }
}
