//! Topics of the users. All subscribers of a topic receive the messages of one node in the order in which they were
//! published.
//!
//! ```text
//!  Topic::publish ──▶ every node with subscribers ──▶ queue of each TopicSubscription ──▶ next()
//!  publish_retained ▶ the same; later subscribers receive the value first
//! ```

use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ractor::ActorRef;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tumen_actors::topics::PublishAcks;
use tumen_actors::{call_chain, task};
use tumen_core::cluster::topics::{self, Overflow};
use tumen_core::encoding::Encoding;
use tumen_core::topics::{PublishReport, Retention, TopicInfo};

use super::admin::Admin;
use crate::error::Result;
use crate::node::handle::Node;
use crate::node::topics::topic::{
    TopicEvent, TopicSubscription, encode_value, parse_name, store_value, topic_error,
};
use crate::node::topics::topic_traces;

/// Default number of messages that can wait for a slow subscriber.
const QUEUE_LEN: usize = 1024;

/// A topic for values of one type. Clones are cheap. All nodes must use the same type for the same name.
pub struct Topic<T> {
    node: Node,
    name: topics::Topic,
    value_type: PhantomData<fn(T) -> T>,
}

/// A permit for a message that an actor is handling. When the actor drops the permit, it can receive another message.
#[derive(Debug)]
pub struct DeliveryPermit {
    _permit: OwnedSemaphorePermit,
}

impl Node {
    /// Returns the topic with this name, for values of type `T`. The name must be 1 to
    /// [`TOPIC_NAME_LEN_MAX`](crate::topics::TOPIC_NAME_LEN_MAX) bytes long.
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
    #[doc(alias("PubSub", "distributed topics"))]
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

impl<T: Serialize + DeserializeOwned> Topic<T> {
    /// Publishes `value` to all subscribers on all nodes, and returns the number of subscribers. The method
    /// doesn't wait until they have received the value. Later subscribers, and subscribers on disconnected
    /// nodes, don't receive it.
    ///
    /// The messages that one node publishes on one topic arrive in order, and at most once. If more than 2
    /// MiB are queued for a node, the method waits up to 0.2 s for that node.
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # async fn f(node: Node) -> Result<()> {
    /// node.topic::<u64>("prices")?.publish(&250).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// The value can't be encoded, the value is larger than about 1 MiB, or the node has stopped. Nothing was
    /// published.
    pub fn publish(&self, value: &T) -> impl Future<Output = Result<PublishReport>> + Send + use<T> {
        self.publish_value(value, false)
    }

    /// Publishes `value` and retains it as this node's current value. Later subscribers on any node receive it first.
    /// The retained value stays until you retain another value, you call [`Topic::release`], or this node stops.
    ///
    /// If a child, worker or entity calls this method, in a handler, a hook or one of its tasks, the value also replaces those
    /// that its earlier instances have retained on other nodes.
    ///
    /// # Errors
    /// As [`Topic::publish`], or the value wouldn't read back as it was written. A node can retain values on at most 1,024 topics, and 64 MiB in total.
    pub fn publish_retained(&self, value: &T) -> impl Future<Output = Result<PublishReport>> + Send + use<T> {
        self.publish_value(value, true)
    }

    fn encode(&self, value: &T) -> Result<Bytes> {
        Ok(topic_traces::wrap(encode_value(value, Encoding::Named)?))
    }

    fn publish_value(
        &self,
        value: &T,
        retain: bool,
    ) -> impl Future<Output = Result<PublishReport>> + Send + use<T> {
        // A retained value outlives its trace.
        let written = if retain { store_value(value) } else { self.encode(value) };
        let retention = if retain {
            call_chain::retainer().map_or(Retention::ByNode, Retention::ByActor)
        } else {
            Retention::None
        };
        let node = self.node.clone();
        let name = self.name.clone();
        async move {
            let published = node.exchange().open()?.publish(&name, retention, written?).await;
            published.map_err(topic_error)
        }
    }

    /// Publishes `value` to all subscribers, and waits for a confirmation from every node that has
    /// subscribers. Each confirmation contains the number of subscribers that received the value. The result
    /// also lists the nodes that did not confirm in time.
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
    /// Another node starts to send its messages once it knows about the subscription. A later call or cast from this
    /// node never overtakes the subscription, so you can subscribe and then call an actor that publishes. For other
    /// publishers, see [`Self::await_visible`].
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

    /// Subscribes with a different buffer size, which is at least one message. `overflow` defines what happens when the
    /// buffer is full. [`Overflow::DropOldest`] drops the oldest messages and reports their number
    /// ([`TopicEvent::Lagged`]). [`Overflow::Close`] closes the subscription after the buffered messages. A slow
    /// subscriber never delays other subscribers.
    pub fn subscribe_with(&self, queue_len_max: usize, overflow: Overflow) -> TopicSubscription<T> {
        let subscription = self.node.runtime().exchange().subscribe(&self.name, queue_len_max, overflow);
        TopicSubscription::new(subscription.into_stream())
    }

    /// Sends all messages of the topic to an actor, until the actor exits. `into` converts each event into
    /// the actor's message type.
    ///
    /// `at_once_max` limits how many of these messages can be in the actor's mailbox or in progress, and the
    /// limit is at least one. A message counts towards the limit until its [`DeliveryPermit`] is dropped. Up
    /// to 1,024 further messages are queued. Beyond that, the oldest messages are dropped.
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
    /// Waits until all nodes know about the subscriptions that this node has made so far. From then on, these
    /// subscriptions receive whatever any node publishes. The wait takes one or two round trips. If a node doesn't
    /// respond, the wait lasts until that node is considered lost.
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # async fn f(node: Node) -> Result<()> {
    /// let prices = node.topic::<u64>("prices")?;
    /// let subscription = prices.subscribe();
    /// prices.await_visible().await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// The node has stopped, or a member did not confirm within
    /// [`Config::call_deadline`](crate::config::Config). That member learns of the subscriptions once it
    /// responds again.
    pub async fn await_visible(&self) -> Result<()> {
        self.node.exchange().await_visible(self.node.config().call_deadline).await
    }

    /// Returns the name of the topic.
    pub fn name(&self) -> &str {
        self.name.as_str()
    }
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
