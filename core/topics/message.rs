//! Messages, their delivery, and the limits of the exchange.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::Batch;
use crate::cluster::topics::{SubscriberId, Topic};
use crate::ids::{NodeBoot, NodeName};

/// A message on a topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Message {
    /// The topic.
    pub topic: Topic,
    /// The publishing node and its boot.
    pub publisher: NodeBoot,
    /// True if the publisher retains the message for later subscribers.
    pub retained: bool,
    /// The actor that has retained the message, if it was one that moves between nodes.
    pub retainer: Option<Retainer>,
    /// The content.
    pub body: Bytes,
}

/// One instance of an actor that retains a value. The value replaces those of the actor's earlier instances, on all nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Retainer {
    /// A hash of the actor's name.
    pub actor: u64,
    /// The fencing token of the instance, which is greater for each later instance.
    pub fence: u128,
}

impl Retainer {
    /// Returns whether the other is an earlier instance of the same actor.
    pub const fn supersedes(self, other: Self) -> bool {
        self.actor == other.actor && self.fence > other.fence
    }
}

/// Whether the publishing node keeps a message for later subscribers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Retention {
    /// It doesn't.
    None,
    /// As the node's own value.
    ByNode,
    /// As the value of an actor.
    ByActor(Retainer),
}

impl From<bool> for Retention {
    fn from(retains: bool) -> Self {
        if retains { Self::ByNode } else { Self::None }
    }
}

/// Event for a subscriber. All subscribers of one node share each message.
pub type Event = crate::cluster::topics::Event<Arc<Message>>;

/// Number of subscribers that receive a message.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PublishReport {
    /// Subscribers on this node. Each of them has the message in its queue.
    pub local: usize,
    /// Subscribers on other nodes to which the message is in flight, according to those nodes' latest
    /// announcements.
    pub remote: usize,
    /// Number of other nodes to which the message is in flight.
    pub nodes: usize,
    /// Subscribers on other nodes that will not receive the message, because the queue for their node is
    /// full. They receive [`Event::Missed`](crate::cluster::topics::Event::Missed) instead.
    pub lost: usize,
}

/// An action for the node's actor.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Deliver `event` to a local subscriber.
    Deliver {
        /// The subscriber.
        to: SubscriberId,
        /// The event.
        event: Event,
    },
    /// A batch for this node is ready: see [`Exchange::take_batch`](super::Exchange::take_batch).
    BatchReady(NodeName),
    /// Send this batch to this node, behind those that were taken before. Report its result as for any other.
    SendExpress(NodeName, Arc<Batch>),
    /// Call [`Exchange::handle_retry`](super::Exchange::handle_retry) for this node after this delay.
    RetryAfter(NodeName, Duration),
    /// Report one node's result to the publisher that asked for the number of recipients.
    RecipientCount {
        /// Number of the publisher's request.
        count_request: u64,
        /// The reporting node and its boot.
        node: NodeBoot,
        /// Number of subscribers that the node delivered the message to. `None`: unknown, because the message was lost
        /// or the node is gone.
        count: Option<u32>,
    },
}

/// A summary of a topic, as seen by one node.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct TopicInfo {
    /// Name of the topic.
    pub topic: Topic,
    /// Number of subscribers on this node.
    pub local: usize,
    /// Number of subscribers on each other node, according to their latest announcements.
    pub remote: Vec<(NodeName, u32)>,
    /// The nodes that are known to have a retained value for the topic, sorted.
    pub retained_by: Vec<NodeName>,
}

/// Counters since the start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Messages that this node published, to all subscribers or to its own only.
    pub published: u64,
    /// Messages from other nodes.
    pub received: u64,
    /// Deliveries to subscribers on this node. A message with two subscribers counts twice.
    pub delivered: u64,
    /// Messages that were dropped because the queue of a node was full, counted once for each node.
    pub lost: u64,
    /// Messages of other nodes that did not arrive here.
    pub missed: u64,
    /// Number of times that the stream of batches to a node started again.
    pub restarts: u64,
}

/// Settings of the exchange.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// Maximum number of topics on which this node retains a value. Default 1,024.
    pub retained_topics_max: usize,
    /// Maximum total size of the retained values in bytes. Default 64 MiB.
    pub retained_bytes_max: usize,
    /// Least number of new topics after which this node forgets its message numbers on topics without subscribers.
    /// Default 16,384. Receivers then treat its next message there as the first one.
    pub counted_max: usize,
    /// Queue length for a node, in bytes, above which publishers wait, as long as that node accepts messages. Default 2
    /// MiB.
    pub wait_at: usize,
    /// Maximum queue length for a node, in bytes. Further messages are dropped. Default 8 MiB. It must exceed `wait_at`
    /// by at least the length of a message.
    pub full_at: usize,
    /// Approximate size of a batch in bytes. Default 256 KiB.
    pub batch_len: usize,
    /// Time without a response after which a node no longer delays publishers. Default 200 ms.
    pub stalled_after: Duration,
    /// Delay before a batch that a node did not accept is sent again. Default 10 ms.
    pub retry_after: Duration,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            retained_topics_max: 1024,
            retained_bytes_max: 64 << 20,
            counted_max: 16_384,
            wait_at: 2 << 20,
            full_at: 8 << 20,
            batch_len: 256 << 10,
            stalled_after: Duration::from_millis(200),
            retry_after: Duration::from_millis(10),
        }
    }
}
