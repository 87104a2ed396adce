//! The messages of the users' topics: their encoding, their way to the exchange, and a subscriber's end of them.

use std::fmt;
use std::future::poll_fn;
use std::marker::PhantomData;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{Stream, StreamExt};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tumen_actors::codec;
use tumen_actors::node::Runtime;
use tumen_actors::topics::{Exchange, SubscriptionEvent};
use tumen_core::cluster::topics::{self, MESSAGE_LEN_MAX, PublishError, TOPIC_LEN_MAX};
use tumen_core::encoding::{self, Encoding};
#[cfg(feature = "http")]
use tumen_core::topics::PublishReport;
use tumen_core::{NodeBoot, NodeName};

use super::topic_traces;
use crate::error::{Error, Result};

/// Maximum length of a topic's name in bytes.
pub const TOPIC_NAME_LEN_MAX: usize = TOPIC_LEN_MAX;

/// An event that a subscriber of a [`Topic`](crate::Topic) receives.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TopicEvent<T> {
    /// A value was published.
    Said {
        /// Node and boot that published it.
        from: NodeBoot,
        /// The value.
        value: T,
    },
    /// This subscriber was too slow, so its oldest queued messages were dropped. The value is the number of
    /// messages that were dropped before the next one. A slow subscriber doesn't delay other subscribers or
    /// the publisher.
    Lagged(u64),
    /// Messages from one node were lost in transit to this node, because a session was interrupted or the
    /// queue for this node was full.
    Missed {
        /// Node and boot that published them.
        from: NodeBoot,
        /// Number of lost messages. If there were more than 4,096 new subscriptions within one round trip,
        /// the number may include earlier messages.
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

/// A subscription to a [`Topic`](crate::Topic). It closes when you drop it or the node stops. With
/// [`Overflow::Close`](topics::Overflow::Close), it also closes if the subscriber is too slow.
pub struct TopicSubscription<T> {
    events: Pin<Box<dyn Stream<Item = SubscriptionEvent> + Send>>,
    value_type: PhantomData<fn() -> T>,
}

/// The part of a node that admits messages to topics and groups until it stops.
pub(crate) struct ExchangeGate {
    runtime: Runtime,
}

impl ExchangeGate {
    pub(crate) const fn new(runtime: Runtime) -> Self {
        Self { runtime }
    }

    /// Returns the exchange, unless the node has stopped. Handlers, hooks and tasks still use it during the stop.
    pub(crate) fn open(&self) -> Result<&Exchange> {
        if self.runtime.is_ending() { Err(Error::Stopped) } else { Ok(self.runtime.exchange()) }
    }

    /// Waits until all members know this node's present subscriptions, group members and entries of rooms.
    pub(crate) async fn await_visible(&self, within: Duration) -> Result<()> {
        let Err(missing) = self.open()?.await_visible(self.runtime.snapshots(), within).await else {
            return Ok(());
        };

        let missing: Vec<&str> = missing.iter().map(NodeName::as_str).collect();
        let reason = if missing.is_empty() {
            "it has not joined a cluster".to_owned()
        } else {
            format!("{} did not answer", missing.join(", "))
        };
        Err(Error::passing(
            "timeout",
            format!(
                "not all nodes know this node's subscriptions and members after {within:?}, because {reason}; they stay in force; wait again, or continue"
            ),
        ))
    }

    /// Publishes JSON. Each [`Topic`](crate::node::Topic) decodes it as a value of its type.
    #[cfg(feature = "http")]
    pub(crate) async fn publish_json(
        &self,
        name: &str,
        json: Bytes,
        scope: PublishScope,
    ) -> Result<PublishReport> {
        let name = parse_name(name)?;
        let exchange = self.open()?;
        let json = if scope == PublishScope::Retained { json } else { topic_traces::wrap(json) };
        if scope == PublishScope::Local {
            let local = exchange.publish_local(&name, json).map_err(topic_error)?;
            return Ok(PublishReport { local, ..PublishReport::default() });
        }
        exchange.publish(&name, scope == PublishScope::Retained, json).await.map_err(topic_error)
    }
}

/// Receivers of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg(feature = "http")]
pub(crate) enum PublishScope {
    All,
    Retained,
    Local,
}

impl<T> TopicSubscription<T> {
    pub(crate) fn new(events: impl Stream<Item = SubscriptionEvent> + Send + 'static) -> Self {
        Self { events: Box::pin(events), value_type: PhantomData }
    }
}

impl<T: DeserializeOwned> TopicSubscription<T> {
    /// Waits for the next event. Returns `None` once the subscription has closed.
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
            Err(err) => TopicEvent::Unreadable { from: message.publisher.clone(), why: err },
        },
        SubscriptionEvent::Missed { publisher, count } => TopicEvent::Missed { from: publisher, count },
        SubscriptionEvent::Overflowed { count } => TopicEvent::Lagged(count),
    }
}

/// Decodes a message. Rust publishers send frames. HTTP clients send JSON, which never begins like a frame.
fn decode<T: DeserializeOwned>(body: &[u8]) -> Result<T, String> {
    if body.starts_with(b"tm") {
        codec::decode_value(body, MESSAGE_LEN_MAX).map_err(|err| err.to_string())
    } else {
        serde_json::from_slice(body).map_err(|err| err.to_string())
    }
}

pub(crate) fn encode_value<T: Serialize>(value: &T, encoding: Encoding) -> Result<Bytes> {
    codec::try_pack_in(encoding, value, MESSAGE_LEN_MAX - codec::HEADER_LEN).map_err(|err| {
        Error::Topic(format!("the message cannot be encoded: {err} (at most {MESSAGE_LEN_MAX} bytes)"))
    })
}

/// As [`encode_value`], for a value that is retained.
pub(crate) fn store_value<T: Serialize + DeserializeOwned>(value: &T) -> Result<Bytes> {
    let body = encoding::store(value).map_err(|err| Error::Topic(format!("the message {err}")))?;
    codec::named_frame(&body, MESSAGE_LEN_MAX - codec::HEADER_LEN)
        .map_err(|_| Error::Topic(format!("the message has more than {MESSAGE_LEN_MAX} bytes")))
}

pub(crate) fn parse_name(name: &str) -> Result<topics::Topic> {
    topics::Topic::new(name).map_err(topic_error)
}

pub(crate) fn topic_error(err: PublishError) -> Error {
    Error::Topic(err.to_string())
}

impl<T> fmt::Debug for TopicSubscription<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TopicSubscription")
    }
}
