//! Groups of actors. An actor joins on its own node, every node knows all members, and a message can be sent to all of them.
//!
//! ```text
//!  node.host(&actor, into) ─▶ HostedActor ─ group.join ─▶ members(), on every node
//!  group.ask(Report {}) ─▶ all members ─▶ GroupReplies { replies, silent }
//! ```

use std::fmt;
use std::marker::PhantomData;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use serde::{Deserialize, Serialize};
use tumen_actors::call_chain;
use tumen_actors::task;
use tumen_actors::topics::GroupInfo;
use tumen_core::names::{ActorAddress, Name};
use tumen_core::topics::ChangeKind;

use crate::error::{Error, Result};
use crate::message::Message;
use crate::names::{HostedActor, RemoteRef};
use crate::node::{Admin, EncodedMessage, Node, Subscription, wait_for_room};

/// A named group of actors that receive messages of type `M`. Clones are cheap.
pub struct Group<M> {
    node: Node,
    name: Name,
    message_type: PhantomData<fn(M)>,
}

/// Replies of the members of a group, each with a reference to the member, in the order of [`Group::members`].
#[non_exhaustive]
pub struct GroupReplies<M: Message> {
    /// Members that replied, with their replies.
    pub replies: Vec<(RemoteRef<M>, M::Reply)>,
    /// Members that rejected the message or did not reply in time, each with the error. [`Error::changed`]
    /// returns whether the member may have executed the message.
    pub silent: Vec<(RemoteRef<M>, Error)>,
}

/// A change of a group's members. See [`Group::events`].
#[derive(Serialize, Deserialize)]
#[serde(bound = "")]
#[non_exhaustive]
pub enum GroupEvent<M> {
    /// An actor has joined the group, or was already a member when you subscribed.
    Joined(RemoteRef<M>),
    /// An actor has left the group or exited, or this node has lost the connection to the actor's node.
    Left(RemoteRef<M>),
}

/// A change of a group's members. See [`Node::group_events`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum MemberEvent {
    /// An actor has joined the group, or was already a member when you subscribed.
    Joined(ActorAddress),
    /// An actor has left the group or exited, or this node has lost the connection to the actor's node.
    Left(ActorAddress),
}

/// Number of members to which a message was sent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CastReport {
    /// Number of members to which the message is in flight.
    pub sent: usize,
    /// Number of members to which the message was not sent, because the member has exited, its node is
    /// unreachable, or the queue is full.
    pub not_sent: usize,
}

/// # Groups, presence and topics
impl Node {
    /// Returns the group with this name, which must be 1 to 1,024 bytes long. A group exists for as long as
    /// it has members. A member is removed when its actor exits or its node is gone.
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// use tumen::ractor::{self, ActorRef, RpcReplyPort};
    ///
    /// #[derive(Serialize, Deserialize)]
    /// struct Load;
    /// impl Message for Load { type Reply = u32; }
    ///
    /// enum SensorMsg {
    ///     Load(RpcReplyPort<u32>),
    /// }
    /// impl ractor::Message for SensorMsg {}
    ///
    /// async fn total(node: &Node, sensor: &ActorRef<SensorMsg>) -> Result<u32> {
    ///     let sensors = node.group::<Load>("sensors")?;
    ///     sensors.join(&node.host(sensor, |_: Load, reply| SensorMsg::Load(reply)))?;
    ///     let told = sensors.ask(Load).await?; // all of them, on all nodes
    ///     for (sensor, why) in &told.silent {
    ///         println!("{sensor:?} did not answer: {why}");
    ///     }
    ///     Ok(told.replies.iter().map(|(_, load)| load).sum())
    /// }
    /// ```
    ///
    /// # Errors
    /// The name is empty or too long.
    #[doc(alias(":pg", "pg"))]
    pub fn group<M: Message>(&self, name: impl AsRef<[u8]>) -> Result<Group<M>> {
        Ok(Group { node: self.clone(), name: Name::new(name)?, message_type: PhantomData })
    }

    /// Reports the current members of a group as joined, and then each change, until the node stops. A subscriber that
    /// falls more than 256 changes behind receives only the difference from the current members.
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # async fn f(node: Node) -> Result<()> {
    /// let mut events = node.group_events("importers")?;
    /// while let Some(event) = events.next().await {
    ///     println!("{event:?}");
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// The name is empty or too long.
    pub fn group_events(&self, name: impl AsRef<[u8]>) -> Result<Subscription<MemberEvent>> {
        Ok(self.watch_group(&Name::new(name)?))
    }

    fn watch_group(&self, name: &Name) -> Subscription<MemberEvent> {
        let watch = self.runtime().exchange().watch_group(name);
        Subscription::new(stream::unfold(watch, |mut watch| async move {
            let (member, kind) = watch.next().await?;
            let event = if kind == ChangeKind::Joined {
                MemberEvent::Joined(member)
            } else {
                MemberEvent::Left(member)
            };
            Some((event, watch))
        }))
    }
}

/// # Groups and topics
impl Admin<'_> {
    /// Returns the groups with members that this node knows, sorted.
    pub fn groups(self) -> Vec<GroupInfo> {
        self.node.runtime().exchange().groups()
    }
}

impl<M: Message> Group<M> {
    /// Adds an actor to the group, until the actor leaves the group or exits. The actor's node sees the new
    /// member immediately. Other nodes see the member before they receive any later call or cast from that
    /// node. See also [`Self::await_visible`].
    ///
    /// Returns `false` if the actor was already a member.
    ///
    /// # Errors
    /// The node has stopped.
    pub fn join(&self, actor: &HostedActor<M>) -> Result<bool> {
        let node = actor.node();
        Ok(node.exchange().open()?.join(node.names(), &self.name, actor.number()))
    }

    /// Removes an actor from the group. Returns `false` if it was not a member.
    pub fn leave(&self, actor: &HostedActor<M>) -> bool {
        actor.node().runtime().exchange().leave(&self.name, actor.number())
    }

    /// Returns the members on all nodes to which this node is connected, sorted by node.
    pub fn members(&self) -> Vec<RemoteRef<M>> {
        let members = self.node.runtime().exchange().members(&self.name);
        members.into_iter().map(RemoteRef::of).collect()
    }

    /// Like [`Node::group_events`], but the events contain references to which you can send the group's
    /// message.
    pub fn events(&self) -> Subscription<GroupEvent<M>> {
        Subscription::new(self.node.watch_group(&self.name).map(|event| match event {
            MemberEvent::Joined(member) => GroupEvent::Joined(RemoteRef::of(member)),
            MemberEvent::Left(member) => GroupEvent::Left(RemoteRef::of(member)),
        }))
    }

    /// Returns the members on this node.
    pub fn local_members(&self) -> Vec<RemoteRef<M>> {
        let members = self.node.runtime().exchange().local_members(&self.name);
        members.into_iter().map(RemoteRef::of).collect()
    }

    /// Sends a message to all members concurrently, and waits for their replies. The deadline is the same as
    /// for a call, by default [`Config::call_deadline`](crate::config::Config).
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # #[derive(Default)] struct Importer;
    /// # #[tumen::child("importer")] impl Importer { fn lines(&self) -> u64 { 0 } }
    /// # async fn f(node: Node) -> Result<()> {
    /// let answers = node.group("importers")?.ask(Importer::MESSAGES.lines()).await?;
    /// let total: u64 = answers.replies.iter().map(|(_, lines)| lines).sum();
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// The message cannot be encoded, or the node has stopped. A member without a reply is not an error: see
    /// [`GroupReplies::silent`].
    pub async fn ask(&self, message: M) -> Result<GroupReplies<M>> {
        let mut options = self.node.partition_client().declared(M::CALL_DEADLINE, self.node.call_options());
        self.node.partition_client().inherit(&mut options)?;
        self.ask_within(message, options.within).await
    }

    /// Like [`Group::ask`], but with a different deadline.
    ///
    /// # Errors
    /// As [`Group::ask`].
    pub async fn ask_within(&self, message: M, within: Duration) -> Result<GroupReplies<M>> {
        let encoded = EncodedMessage::new(self.node.message_sender(), &message)?;
        drop(message);
        let encoding = encoded.encoding();
        let exchange = self.node.exchange().open()?;

        let chain = call_chain::without_actors();
        let router = self.node.runtime().router();
        let (id, chained) = router.with_chain(&chain, encoded.id, encoded.body);
        let replies = exchange.call_members(self.node.names(), &self.name, id, chained, within).await;

        let mut outcome = GroupReplies { replies: Vec::new(), silent: Vec::new() };
        for (member, reply) in replies {
            let member = RemoteRef::of(member);
            match EncodedMessage::reply(encoding, reply).decode::<M>() {
                Ok(reply) => outcome.replies.push((member, reply)),
                Err(err) => outcome.silent.push((member, err)),
            }
        }
        Ok(outcome)
    }

    /// Sends a message to all members and does not wait for replies. Each member receives the messages of one sender in the
    /// order in which they were sent.
    ///
    /// # Errors
    /// The message cannot be encoded, or the node has stopped.
    pub fn cast(&self, message: M) -> Result<CastReport> {
        let EncodedMessage { id, body, .. } = EncodedMessage::new(self.node.message_sender(), &message)?;
        drop(message);
        let (id, body) = self.node.runtime().router().with_chain(&call_chain::cause(), id, body);
        let mut report = CastReport::default();
        let within = self.node.config().call_deadline;
        for member in self.node.exchange().open()?.members(&self.name) {
            match self.node.names().cast_actor(&member, id, body.clone(), within) {
                Ok(()) => report.sent += 1,
                Err(_) => report.not_sent += 1,
            }
        }
        Ok(report)
    }

    /// Like [`Group::cast`], but waits up to `within` for members whose queues are full. The other members receive the
    /// message immediately.
    ///
    /// # Errors
    /// As [`Group::cast`].
    pub async fn cast_within(&self, message: M, within: Duration) -> Result<CastReport> {
        let EncodedMessage { id, body, .. } = EncodedMessage::new(self.node.message_sender(), &message)?;
        drop(message);
        let mut casts = Vec::new();
        for member in self.node.exchange().open()?.members(&self.name) {
            let member = RemoteRef::<M>::of(member);
            let body = &body;
            casts.push(wait_for_room(
                within,
                move || member.cast_encoded(&self.node, id, body.clone()),
                || None,
            ));
        }
        let results = task::join_all(casts).await;
        let sent = results.iter().filter(|result| result.is_ok()).count();
        Ok(CastReport { sent, not_sent: results.len() - sent })
    }
}

impl<M> Group<M> {
    /// Waits until all nodes know which of this node's actors have joined or left so far.
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # async fn f(node: Node, sensor: tumen::names::HostedActor<impl Message>) -> Result<()> {
    /// let sensors = node.group("sensors")?;
    /// sensors.join(&sensor)?;
    /// sensors.await_visible().await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// As [`Topic::await_visible`](crate::Topic::await_visible).
    pub async fn await_visible(&self) -> Result<()> {
        self.node.exchange().await_visible(self.node.config().call_deadline).await
    }

    /// Returns the name of the group.
    pub const fn name(&self) -> &Name {
        &self.name
    }
}

impl<M: Message<Reply: fmt::Debug>> fmt::Debug for GroupReplies<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("GroupReplies").field("replies", &self.replies).field("silent", &self.silent).finish()
    }
}

impl<M> fmt::Debug for GroupEvent<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Joined(member) => write!(f, "Joined({member:?})"),
            Self::Left(member) => write!(f, "Left({member:?})"),
        }
    }
}

impl<M> Clone for Group<M> {
    fn clone(&self) -> Self {
        Self { node: self.node.clone(), name: self.name.clone(), message_type: PhantomData }
    }
}

impl<M> fmt::Debug for Group<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Group({})", self.name)
    }
}
