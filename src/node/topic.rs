//! Topics of the users. All subscribers of a topic receive the messages of one node in the order in which they were
//! published.
//!
//! ```text
//!  Topic::publish ──▶ every node with subscribers ──▶ queue of each TopicSubscription ──▶ next()
//!  publish_retained ▶ the same; later subscribers receive the value first
//! ```

use std::fmt;
use std::future::poll_fn;
use std::marker::PhantomData;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{Stream, StreamExt};
use ractor::ActorRef;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tumen_actors::codec;
use tumen_actors::exchange::{Exchange, PublishAcks, SubscriptionEvent};
use tumen_actors::node::Runtime;
use tumen_actors::task;
use tumen_core::NodeBoot;
use tumen_core::cluster::topics::{self, MESSAGE_LEN_MAX, Overflow, PublishError, TOPIC_LEN_MAX};
use tumen_core::encoding::Encoding;
use tumen_core::exchange::{PublishReport, TopicInfo};

use super::admin::Admin;
use super::handle::Node;
use super::topic_traces;
use crate::error::{Error, Result};

/// Maximum length of a topic's name in bytes.
pub const TOPIC_NAME_LEN_MAX: usize = TOPIC_LEN_MAX;

/// Default number of messages that can wait for a slow subscriber.
const QUEUE_LEN: usize = 1024;

/// A topic for values of one type. Clones are cheap. All nodes must use the same type for the same name.
pub struct Topic<T> {
    node: Node,
    name: topics::Topic,
    value_type: PhantomData<fn(T) -> T>,
}

/// An event that a subscriber of a [`Topic`] receives.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TopicEvent<T> {
    /// A value was published.
    Said {
        /// Node and boot that published it.
        from: NodeBoot,
        /// The value.
        value: T,
    },
    /// This subscriber was too slow. Contains the number of messages that were dropped before the next one, the oldest
    /// first. Other subscribers and the publisher did not wait.
    Lagged(u64),
    /// Messages of one node were lost on the way to this node, because a session broke or the queue for this node was full.
    Missed {
        /// Node and boot that published them.
        from: NodeBoot,
        /// Number of lost messages.
        count: u64,
    },
    /// A message cannot be decoded as a value of this type. The publisher runs a different build.
    Unreadable {
        /// Node and boot that published it.
        from: NodeBoot,
        /// Error of the decoder.
        why: String,
    },
}

/// Subscription to a [`Topic`]. It ends when it is dropped or the node ends. With [`Overflow::Close`] it also ends if it was
/// too slow.
pub struct TopicSubscription<T> {
    events: Pin<Box<dyn Stream<Item = SubscriptionEvent> + Send>>,
    value_type: PhantomData<fn() -> T>,
}

/// Permit for a message that an actor is handling. When the actor drops it, it can receive a further message.
#[derive(Debug)]
pub struct DeliveryPermit {
    _permit: OwnedSemaphorePermit,
}

impl Node {
    /// Returns the topic with this name of 1 to [`TOPIC_NAME_LEN_MAX`] bytes, for values of type `T`.
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # use tumen::TopicEvent;
    /// # async fn follow(node: Node) -> Result<()> {
    /// #[derive(Serialize, Deserialize)]
    /// struct Price { item: String, cents: u64 }
    ///
    /// let prices = node.topic::<Price>("prices")?;
    /// let mut subscription = prices.subscribe();
    /// let published = prices.publish(&Price { item: "tea".into(), cents: 250 }).await?;
    /// println!("sent to {} subscribers on this node and {} on others", published.local, published.remote);
    /// while let Some(event) = subscription.next().await {
    ///     match event {
    ///         TopicEvent::Said { from, value } => println!("{from}: {} costs {}", value.item, value.cents),
    ///         TopicEvent::Lagged(count) => println!("{count} prices dropped, because this program was too slow"),
    ///         TopicEvent::Missed { from, count } => println!("{count} prices of {from} were lost"),
    ///         TopicEvent::Unreadable { from, why } => println!("a message from {from} cannot be read: {why}"),
    ///     }
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// The name is empty or too long.
    pub fn topic<T: Serialize + DeserializeOwned>(&self, name: &str) -> Result<Topic<T>> {
        Ok(Topic { node: self.clone(), name: parse_name(name)?, value_type: PhantomData })
    }
}

impl Admin<'_> {
    /// Returns the topics that this node knows to have a subscriber or a retained value, sorted.
    pub fn topics(self) -> Vec<TopicInfo> {
        self.node.runtime().exchange().topics()
    }
}

/// The part of a node that admits messages to topics and groups until it stops.
pub(crate) struct ExchangeGate {
    runtime: Runtime,
}

impl ExchangeGate {
    pub(super) const fn new(runtime: Runtime) -> Self {
        Self { runtime }
    }

    /// Returns the exchange, unless the node has stopped. Handlers, hooks and tasks still use it during the stop.
    pub(crate) fn open(&self) -> Result<&Exchange> {
        if self.runtime.is_ending() { Err(Error::Stopped) } else { Ok(self.runtime.exchange()) }
    }

    /// Publishes JSON. Each [`Topic`] decodes it as a value of its type.
    pub(crate) async fn publish_json(
        &self,
        name: &str,
        json: Bytes,
        scope: PublishScope,
    ) -> Result<PublishReport> {
        let name = parse_name(name)?;
        let exchange = self.open()?;
        let json =
            if scope == PublishScope::Retained { json } else { topic_traces::wrap(&self.runtime, json) };
        if scope == PublishScope::Local {
            let local = exchange.publish_local(&name, json).map_err(topic_error)?;
            return Ok(PublishReport { local, ..PublishReport::default() });
        }
        exchange.publish(&name, scope == PublishScope::Retained, json).await.map_err(topic_error)
    }
}

/// Receivers of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PublishScope {
    All,
    Retained,
    Local,
}

impl<T: Serialize + DeserializeOwned> Topic<T> {
    /// Publishes `value` to all subscribers on all nodes and returns their number. The method does not wait until they have
    /// received it. Later subscribers, and subscribers on disconnected nodes, do not receive it. Messages of one node on one
    /// topic arrive in order and at most once. If more than 2 MiB are queued for a node, the method waits up to 0.2 s for
    /// it.
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # async fn f(node: Node) -> Result<()> {
    /// node.topic::<u64>("prices")?.publish(&250).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// The value cannot be encoded, the value has more than about 1 MiB, or the node has stopped. Nothing was published.
    pub fn publish(&self, value: &T) -> impl Future<Output = Result<PublishReport>> + Send + use<T> {
        self.publish_value(value, false)
    }

    /// Publishes `value` and retains it as this node's present value. Later subscribers on any node receive it first. The
    /// next retained value replaces it. [`Topic::release`] removes it, and it is removed when this node ends.
    ///
    /// # Errors
    /// As [`Topic::publish`]. A node can retain values on at most 1,024 topics, and 64 MiB in total.
    pub fn publish_retained(&self, value: &T) -> impl Future<Output = Result<PublishReport>> + Send + use<T> {
        self.publish_value(value, true)
    }

    fn encode(&self, value: &T) -> Result<Bytes> {
        let runtime = self.node.runtime();
        Ok(topic_traces::wrap(runtime, encode_value(value, runtime.encoding())?))
    }

    fn publish_value(
        &self,
        value: &T,
        retain: bool,
    ) -> impl Future<Output = Result<PublishReport>> + Send + use<T> {
        // A retained value outlives its trace, and may reach a node that is rolled back later.
        let written =
            if retain { encode_value(value, self.node.runtime().encoding()) } else { self.encode(value) };
        let node = self.node.clone();
        let name = self.name.clone();
        async move {
            let published = node.exchange().open()?.publish(&name, retain, written?).await;
            published.map_err(topic_error)
        }
    }

    /// Publishes `value` to all subscribers and waits for a confirmation of every node that has any. Each confirmation
    /// contains the number of subscribers that received it. The result also lists the nodes that did not confirm in time.
    ///
    /// # Errors
    /// As [`Topic::publish`].
    pub fn publish_confirmed(
        &self,
        value: &T,
        within: Duration,
    ) -> impl Future<Output = Result<PublishAcks>> + Send + use<T> {
        let written = self.encode(value);
        let node = self.node.clone();
        let name = self.name.clone();
        async move {
            let confirmed = node.exchange().open()?.publish_confirmed(&name, written?, within).await;
            confirmed.map_err(topic_error)
        }
    }

    /// Publishes `value` only to subscribers on this node and returns their number.
    ///
    /// # Errors
    /// As [`Topic::publish`].
    pub fn publish_local(&self, value: &T) -> Result<usize> {
        self.node.exchange().open()?.publish_local(&self.name, self.encode(value)?).map_err(topic_error)
    }

    /// Removes this node's retained value. Subscribers are not notified.
    pub fn release(&self) {
        self.node.runtime().exchange().release(&self.name);
    }

    /// Subscribes to the topic. The subscriber first receives the retained value of each node, and then all future messages,
    /// including those of this node. Up to 1,024 messages can wait. If further messages arrive, the oldest are dropped.
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # async fn f(node: Node) -> Result<()> {
    /// let mut prices = node.topic::<u64>("prices")?.subscribe();
    /// let first = prices.next().await;
    /// # Ok(()) }
    /// ```
    pub fn subscribe(&self) -> TopicSubscription<T> {
        self.subscribe_with(QUEUE_LEN, Overflow::DropOldest)
    }

    /// Subscribes with a different limit of waiting messages, which is at least one. `overflow` defines what happens to
    /// further messages. [`Overflow::DropOldest`] drops the oldest and reports their number ([`TopicEvent::Lagged`]).
    /// [`Overflow::Close`] ends the subscription after the waiting messages. A slow subscriber delays no other.
    pub fn subscribe_with(&self, queue_len_max: usize, overflow: Overflow) -> TopicSubscription<T> {
        let subscription = self.node.runtime().exchange().subscribe(&self.name, queue_len_max, overflow);
        TopicSubscription { events: Box::pin(subscription.into_stream()), value_type: PhantomData }
    }

    /// Sends all messages of the topic to an actor until it ends. `into` converts each event into the actor's message type.
    /// The actor has at most `at_once_max` of these messages in its mailbox or in progress, and at least one. A message
    /// counts until its [`DeliveryPermit`] is dropped. Up to 1,024 further messages wait, and the oldest of them are dropped
    /// first.
    pub fn subscribe_actor<A: ractor::Message>(
        &self,
        actor: &ActorRef<A>,
        at_once_max: usize,
        into: impl Fn(TopicEvent<T>, DeliveryPermit) -> A + Send + Sync + 'static,
    ) where
        T: Send + 'static,
    {
        let mut subscription = self.subscribe();
        let actor = actor.clone();
        let permits = Arc::new(Semaphore::new(at_once_max.clamp(1, Semaphore::MAX_PERMITS)));

        task::spawn(async move {
            let cell = actor.get_cell();
            let forward = async {
                while let Ok(permit) = Arc::clone(&permits).acquire_owned().await
                    && let Some(event) = subscription.next().await
                    && actor.cast(into(event, DeliveryPermit { _permit: permit })).is_ok()
                {}
            };
            tokio::select! {
                biased;
                () = forward => {}
                _ = cell.wait(None) => {}
            }
        });
    }
}

impl<T> Topic<T> {
    /// Returns the name of the topic.
    pub fn name(&self) -> &str {
        self.name.as_str()
    }
}

impl<T: DeserializeOwned> TopicSubscription<T> {
    /// Waits for the next event. `None` means that the subscription has ended.
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # async fn f(mut prices: tumen::topics::TopicSubscription<u64>) -> Result<()> {
    /// while let Some(event) = prices.next().await {
    ///     if let tumen::TopicEvent::Said { value, .. } = event {
    ///         println!("{value} cents");
    ///     }
    /// }
    /// # Ok(()) }
    /// ```
    pub async fn next(&mut self) -> Option<TopicEvent<T>> {
        poll_fn(|cx| self.poll_next_unpin(cx)).await
    }
}

impl<T: DeserializeOwned> Stream for TopicSubscription<T> {
    type Item = TopicEvent<T>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<TopicEvent<T>>> {
        self.events.poll_next_unpin(cx).map(|event| event.map(to_event))
    }
}

fn to_event<T: DeserializeOwned>(event: SubscriptionEvent) -> TopicEvent<T> {
    match event {
        SubscriptionEvent::Message(message) => match decode(topic_traces::unwrap(&message.body)) {
            Ok(value) => TopicEvent::Said { from: message.publisher.clone(), value },
            Err(why) => TopicEvent::Unreadable { from: message.publisher.clone(), why },
        },
        SubscriptionEvent::Missed { publisher, count } => TopicEvent::Missed { from: publisher, count },
        SubscriptionEvent::Overflowed { count } => TopicEvent::Lagged(count),
    }
}

/// Decodes a message. Rust publishers send frames. HTTP clients send JSON, which never begins like a frame.
fn decode<T: DeserializeOwned>(body: &[u8]) -> Result<T, String> {
    if body.starts_with(b"tm") {
        codec::decode_value(body, MESSAGE_LEN_MAX).map_err(|why| why.to_string())
    } else {
        serde_json::from_slice(body).map_err(|why| why.to_string())
    }
}

fn encode_value<T: Serialize>(value: &T, encoding: Encoding) -> Result<Bytes> {
    codec::try_pack_in(encoding, value, MESSAGE_LEN_MAX - codec::HEADER_LEN).map_err(|why| {
        Error::Topic(format!("the message cannot be encoded: {why} (at most {MESSAGE_LEN_MAX} bytes)"))
    })
}

fn parse_name(name: &str) -> Result<topics::Topic> {
    topics::Topic::new(name).map_err(topic_error)
}

fn topic_error(why: PublishError) -> Error {
    Error::Topic(why.to_string())
}

impl<T> Clone for Topic<T> {
    fn clone(&self) -> Self {
        Self { node: self.node.clone(), name: self.name.clone(), value_type: PhantomData }
    }
}

impl<T> fmt::Debug for Topic<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Topic({:?})", self.name())
    }
}

impl<T> fmt::Debug for TopicSubscription<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TopicSubscription")
    }
}
