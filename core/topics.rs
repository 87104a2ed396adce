//! The users' own topics and groups: subscriptions, members and the delivery of messages.
//!
//! ```text
//!  subscribe, join ──▶ announced to each peer, once per session and at each change ──▶ the peer knows recipients here
//!  publish ──▶ number it ──▶ own subscribers
//!                  └───────▶ queues of the peers that subscribe ──▶ duplicate? drop · a gap? report ──▶ their subscribers
//! ```
//!
//! Messages are ordered per publisher and topic. Messages that were lost, because a session broke or a queue was full,
//! are counted and reported as [`Event::Missed`] before the next message. A new subscriber receives the current values
//! that nodes retain.
//!
//! The announcements of a peer are valid for one session. The next session announces everything again. A batch from a
//! closed session or from an abandoned stream has no effect.

mod announcing;
mod members;
mod message;
mod packet;
mod peers;
mod queue;

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;

pub use self::members::{ChangeKind, GroupKey, MemberChange, Members};
pub use self::message::{
    Action, Config, Counts, Event, Message, PublishReport, Retainer, Retention, TopicInfo,
};
use self::packet::MessageFlags;
pub use self::packet::PacketError;
use self::queue::{AnnouncementKey, MessageQueue};
pub use self::queue::{Batch, BatchId};
use crate::SortedMap;
use crate::cluster::topics::{MESSAGE_LEN_MAX, PublishError, SubscriberId, Topic};
use crate::ids::{NodeBoot, NodeName};
use crate::time::MonotonicTime;

/// State machine of one node's topics and groups.
#[derive(Debug)]
pub struct Exchange {
    config: Config,
    this: NodeBoot,
    topics: BTreeMap<Topic, TopicState>,
    /// Number of topics at which a new one makes this node forget the idle ones.
    sweep_at: usize,
    groups: SortedMap<GroupKey, Members>,
    member_changes: Vec<MemberChange>,
    subscribers: SortedMap<SubscriberId, Topic>,
    peers: SortedMap<NodeName, Peer>,
    /// Number of the latest stream of batches. All peers share the counter.
    last_stream: u64,
    /// Number of times that this node got its first subscriber on a topic.
    subscription_count: u64,
    /// Number of the latest series. A series starts with the first message of this node on a topic.
    last_series: u64,
    last_barrier: u64,
    retained: Retained,
    counts: Counts,
}

#[derive(Clone, Copy, Debug, Default)]
struct Retained {
    topics: usize,
    bytes: usize,
}

/// Place of a message among those that one node has published on a topic.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Position {
    series: u64,
    number: u64,
}

#[derive(Debug)]
struct OwnValue {
    value: Arc<Message>,
    number: u64,
}

#[derive(Debug, Default)]
struct TopicState {
    subscribers: Vec<SubscriberId>,
    /// Number of this node's current subscription to the topic.
    subscription: u64,
    /// Series and number of the latest message of this node on the topic.
    last_published: Position,
    /// This node's current value, and the number of its message.
    own_value: Option<OwnValue>,
    /// The peers that have subscribers.
    remote_subscribers: SortedMap<NodeName, RemoteSubscribers>,
    /// Current values of other nodes.
    remote_values: SortedMap<NodeName, RemoteValue>,
    /// Position of the latest message that arrived from each other node.
    last_received: SortedMap<NodeName, ReceivedPosition>,
}

/// Current value of another node, with the series and number of its message.
#[derive(Debug)]
struct RemoteValue {
    value: Arc<Message>,
    position: Position,
}

#[derive(Debug)]
struct RemoteSubscribers {
    subscription: u64,
    count: u32,
}

#[derive(Debug)]
struct ReceivedPosition {
    publisher: NodeBoot,
    position: Position,
}

/// A node with a session.
#[derive(Debug)]
struct Peer {
    id: NodeBoot,
    session: u64,
    queue: MessageQueue,
    /// Number of the incoming stream, and of its next batch.
    incoming_stream: u64,
    next_batch: u64,
    topics: BTreeSet<Topic>,
    members: BTreeSet<(GroupKey, u64)>,
}

impl ReceivedPosition {
    /// Moves to a later position, and returns the distance. `None`: it isn't later, as in a batch that arrives again.
    fn advance(&mut self, to: Position) -> Option<u64> {
        if to <= self.position {
            return None;
        }
        // A later series has begun during the subscription, so all its messages count.
        let from = if to.series == self.position.series { self.position.number } else { 0 };
        self.position = to;
        Some(to.number - from)
    }
}

impl TopicState {
    fn is_idle(&self) -> bool {
        self.subscribers.is_empty() && self.own_value.is_none() && self.remote_subscribers.is_empty()
    }

    fn own_retainer(&self) -> Option<Retainer> {
        self.own_value.as_ref()?.value.retainer
    }

    /// Forgets the other nodes' values of this instance's predecessors. Returns `false` if a successor has retained a value.
    fn admit(&mut self, retainer: Retainer) -> bool {
        self.remote_values.retain(|_, it| !it.value.retainer.is_some_and(|other| retainer.supersedes(other)));
        let known = self.remote_values.values().filter_map(|it| it.value.retainer);
        !known.chain(self.own_retainer()).any(|other| other.supersedes(retainer))
    }

    /// The first entries for a node that begins to subscribe: the current value, and the position of the latest
    /// message.
    fn initial_entries(&self, topic: &Topic) -> impl Iterator<Item = Bytes> {
        let flags = MessageFlags {
            retained: true,
            repeated: true,
            wants_count: false,
            retainer: self.own_retainer(),
        };
        let value = self.own_value.as_ref();
        let repeated = value.map(|OwnValue { value, number }| {
            packet::encode_message(
                topic.as_str(),
                flags,
                Position { number: *number, ..self.last_published },
                &value.body,
            )
        });
        repeated.into_iter().chain([packet::encode_position(
            topic.as_str(),
            value.is_some(),
            self.last_published,
        )])
    }
}

impl Exchange {
    /// Creates the state of the node `this`, without topics or groups.
    pub fn new(config: Config, this: NodeBoot) -> Self {
        Self {
            sweep_at: config.counted_max,
            config,
            this,
            topics: BTreeMap::new(),
            groups: SortedMap::new(),
            member_changes: Vec::new(),
            subscribers: SortedMap::new(),
            peers: SortedMap::new(),
            last_stream: 0,
            subscription_count: 0,
            last_series: 0,
            last_barrier: 0,
            retained: Retained::default(),
            counts: Counts::default(),
        }
    }

    /// Publishes a message to all subscribers. A retained message becomes this node's current value. With
    /// `count_request`, each receiving node reports its number of subscribers, and the result is an
    /// [`Action::RecipientCount`] with this number.
    ///
    /// # Errors
    /// The message is too long, or exceeds the limits for retained values. It was not published.
    pub fn handle_publish(
        &mut self,
        topic: &Topic,
        retention: impl Into<Retention>,
        body: Bytes,
        count_request: Option<u64>,
    ) -> Result<(PublishReport, Vec<Action>), PublishError> {
        let (retain, retainer) = match retention.into() {
            Retention::None => (false, None),
            Retention::ByNode => (true, None),
            Retention::ByActor(retainer) => (true, Some(retainer)),
        };
        self.check(topic, retain, &body)?;
        self.make_room_for(topic);
        self.counts.published += 1;

        // Owed positions and values go first, because they are older than this message.
        let has_unsent = |(_, peer): &(&NodeName, &Peer)| !peer.queue.unsent_topics.is_empty();
        let nodes: Vec<NodeName> =
            self.peers.iter().filter(has_unsent).map(|(node, _)| node.clone()).collect();
        nodes.iter().for_each(|node| self.queue_unsent_topics(node));

        let state = self.topics.entry(topic.clone()).or_default();
        if retainer.is_some_and(|retainer| !state.admit(retainer)) {
            return Ok((PublishReport::default(), Vec::new()));
        }
        let has_new_retainer = retainer.is_some() && retainer != state.own_retainer();

        if state.last_published.number == 0 {
            self.last_series += 1;
            state.last_published.series = self.last_series;
        }
        state.last_published.number += 1;

        let mut report = PublishReport { local: state.subscribers.len(), ..PublishReport::default() };
        let mut actions = Vec::with_capacity(state.subscribers.len() + state.remote_subscribers.len());
        if !state.remote_subscribers.is_empty() {
            let flags = MessageFlags {
                retained: retain,
                wants_count: count_request.is_some(),
                repeated: false,
                retainer,
            };
            let entry = packet::encode_message(topic.as_str(), flags, state.last_published, &body);
            for (node, subscribers) in &state.remote_subscribers {
                let Some(peer) = self.peers.get_mut(node) else { continue };
                let was_due = peer.queue.is_due();
                let sent = !peer.queue.unsent_topics.contains(topic)
                    && peer.queue.push(entry.clone(), count_request, self.config.full_at);
                if sent {
                    report.remote += subscribers.count as usize;
                    report.nodes += 1;
                } else {
                    report.lost += subscribers.count as usize;
                    self.counts.lost += 1;
                    // The node later receives the current value or the position of the latest message, as soon as its
                    // queue has capacity.
                    peer.queue.unsent_topics.insert(topic.clone());
                    let unconfirmed = count_request.map(|count_request| Action::RecipientCount {
                        count_request,
                        node: peer.id.clone(),
                        count: None,
                    });
                    actions.extend(unconfirmed);
                }

                if !was_due && peer.queue.is_due() {
                    actions.push(Action::BatchReady(node.clone()));
                }
            }
        }

        if state.subscribers.is_empty() && !retain {
            return Ok((report, actions));
        }

        let publisher = self.this.clone();
        let message = Arc::new(Message { topic: topic.clone(), publisher, retained: retain, retainer, body });
        for to in &state.subscribers {
            actions.push(Action::Deliver { to: *to, event: Event::Message(Arc::clone(&message)) });
        }
        self.counts.delivered += state.subscribers.len() as u64;

        if retain {
            let previous = state
                .own_value
                .replace(OwnValue { value: Arc::clone(&message), number: state.last_published.number });
            self.retained.topics += usize::from(previous.is_none());
            self.retained.bytes += message.body.len();
            self.retained.bytes -= previous.map_or(0, |previous| previous.value.body.len());
        }
        if has_new_retainer {
            self.announce(&AnnouncementKey::Retainer(topic.clone()), &mut actions);
        }
        Ok((report, actions))
    }

    /// Publishes a message to the subscribers of this node only.
    ///
    /// # Errors
    /// The message is too long.
    pub fn handle_publish_local(
        &mut self,
        topic: &Topic,
        body: Bytes,
    ) -> Result<(usize, Vec<Action>), PublishError> {
        self.check(topic, false, &body)?;
        self.counts.published += 1;
        let Some(state) = self.topics.get(topic) else { return Ok((0, Vec::new())) };
        let publisher = self.this.clone();
        let message =
            Arc::new(Message { topic: topic.clone(), publisher, retained: false, retainer: None, body });
        let deliver =
            |to: &SubscriberId| Action::Deliver { to: *to, event: Event::Message(Arc::clone(&message)) };
        self.counts.delivered += state.subscribers.len() as u64;
        Ok((state.subscribers.len(), state.subscribers.iter().map(deliver).collect()))
    }

    /// Forgets the idle topics if enough were added since the last time. So each new topic pays for two visits at most.
    fn make_room_for(&mut self, topic: &Topic) {
        if self.topics.len() < self.sweep_at || self.topics.contains_key(topic) {
            return;
        }
        self.topics.retain(|_, state| !state.is_idle());
        self.sweep_at = self.topics.len() + self.topics.len().max(self.config.counted_max);
    }

    fn check(&self, topic: &Topic, retain: bool, body: &Bytes) -> Result<(), PublishError> {
        if body.len() > MESSAGE_LEN_MAX {
            return Err(PublishError::TooLong { len: body.len() });
        }
        if retain {
            let previous = self.topics.get(topic).and_then(|state| state.own_value.as_ref());
            let topics = self.retained.topics + usize::from(previous.is_none());
            let bytes =
                self.retained.bytes + body.len() - previous.map_or(0, |previous| previous.value.body.len());
            let topics_max = self.config.retained_topics_max;
            let bytes_max = self.config.retained_bytes_max;
            if topics > topics_max || bytes > bytes_max {
                return Err(PublishError::Full { topics: topics_max, bytes: bytes_max });
            }
        }
        Ok(())
    }

    /// Removes this node's current value on `topic`. Later subscribers do not receive it. Present subscribers get no
    /// message.
    pub fn handle_release(&mut self, topic: &Topic) -> Vec<Action> {
        let Some(state) = self.topics.get_mut(topic) else { return Vec::new() };
        let Some(OwnValue { value: previous, .. }) = state.own_value.take() else { return Vec::new() };
        self.retained.topics -= 1;
        self.retained.bytes -= previous.body.len();
        let nodes: Vec<NodeName> = state.remote_subscribers.keys().cloned().collect();
        self.schedule_topic(topic, &nodes)
    }

    /// Schedules the current value and position of a topic for these nodes.
    fn schedule_topic(&mut self, topic: &Topic, nodes: &[NodeName]) -> Vec<Action> {
        let mut actions = Vec::new();
        for node in nodes {
            let Some(peer) = self.peers.get_mut(node) else { continue };
            let was_due = peer.queue.is_due();
            peer.queue.unsent_topics.insert(topic.clone());
            self.queue_unsent_topics(node);
            if !was_due && self.peers.get(node).is_some_and(|peer| peer.queue.is_due()) {
                actions.push(Action::BatchReady(node.clone()));
            }
        }
        actions
    }

    /// Moves pending values and positions into the node's queue, as far as it has capacity.
    fn queue_unsent_topics(&mut self, node: &NodeName) {
        let Some(Peer { queue, .. }) = self.peers.get_mut(node) else { return };
        while queue.len() < self.config.wait_at
            && let Some(topic) = queue.unsent_topics.pop_first()
        {
            if let Some(state) =
                self.topics.get(&topic).filter(|state| state.remote_subscribers.contains_key(node))
            {
                state.initial_entries(&topic).for_each(|entry| queue.push_always(entry));
            }
        }
    }

    /// Latest time until which a publisher on `topic` has to wait. The wait is over when the queues of all subscribing
    /// nodes have capacity again. A node that has not responded for `stalled_after` does not delay publishers.
    pub fn congested_until(&self, topic: &Topic) -> Option<MonotonicTime> {
        let nodes = self.topics.get(topic)?.remote_subscribers.keys();
        let queues = nodes.filter_map(|node| self.peers.get(node)).map(|peer| &peer.queue);
        let congested = queues.filter(|queue| queue.len() > self.config.wait_at);
        congested
            .filter_map(MessageQueue::in_flight_since)
            .max()
            .map(|since| since + self.config.stalled_after)
    }

    /// Returns whether a batch is in flight to a node that is not stalled. Further messages may wait behind it.
    pub fn is_sending(&self, now: MonotonicTime) -> bool {
        let mut times = self.peers.values().filter_map(|peer| peer.queue.in_flight_since());
        times.any(|since| now < since + self.config.stalled_after)
    }

    /// Boots of the other nodes that subscribe to a topic, sorted.
    pub fn subscribed_nodes(&self, topic: &Topic) -> Vec<NodeBoot> {
        let nodes = self.topics.get(topic).into_iter().flat_map(|state| state.remote_subscribers.keys());
        nodes.filter_map(|node| Some(self.peers.get(node)?.id.clone())).collect()
    }

    /// Adds a subscriber. It first receives the current values of the other nodes, in the order of their names, and
    /// then this node's.
    pub fn handle_subscribe(&mut self, subscriber: SubscriberId, topic: &Topic) -> Vec<Action> {
        self.make_room_for(topic);
        let state = self.topics.entry(topic.clone()).or_default();
        let is_first = state.subscribers.is_empty();
        if is_first {
            self.subscription_count += 1;
            state.subscription = self.subscription_count;
        }
        state.subscribers.push(subscriber);
        self.subscribers.insert(subscriber, topic.clone());
        let current = state.remote_values.values().map(|it| &it.value);
        let current = current.chain(state.own_value.as_ref().map(|own| &own.value));
        let mut actions: Vec<Action> = current
            .map(|value| Action::Deliver { to: subscriber, event: Event::Message(Arc::clone(value)) })
            .collect();
        self.counts.delivered += actions.len() as u64;

        let key = AnnouncementKey::Topic(topic.clone());
        if is_first {
            self.count_from_start_if_late(topic);
            self.announce_at_once(&key, &mut actions);
        } else {
            self.announce(&key, &mut actions);
        }
        actions
    }

    /// Removes a subscriber.
    pub fn handle_unsubscribe(&mut self, subscriber: SubscriberId) -> Vec<Action> {
        let mut actions = Vec::new();
        let Some(topic) = self.subscribers.remove(&subscriber) else { return actions };
        let Some(state) = self.topics.get_mut(&topic) else { return actions };
        state.subscribers.retain(|one| *one != subscriber);
        if state.subscribers.is_empty() {
            state.remote_values.clear();
            state.last_received.clear();
        }
        if state.is_idle() && state.last_published.number == 0 {
            self.topics.remove(&topic);
        }
        self.announce(&AnnouncementKey::Topic(topic), &mut actions);
        actions
    }

    /// Topics with known subscribers or retained values, sorted.
    pub fn topics(&self) -> impl Iterator<Item = TopicInfo> {
        self.topics.iter().filter_map(|(topic, state)| {
            if state.is_idle() {
                return None;
            }
            let mut retained_by: Vec<NodeName> = state.remote_values.keys().cloned().collect();
            retained_by.extend(state.own_value.is_some().then(|| self.this.node.clone()));
            retained_by.sort();
            let remote = state.remote_subscribers.iter().map(|(node, it)| (node.clone(), it.count)).collect();
            Some(TopicInfo { topic: topic.clone(), local: state.subscribers.len(), remote, retained_by })
        })
    }

    /// The used part of the fuller of the two limits for retained values, from 0 to 1.
    pub fn retained_ratio(&self) -> f64 {
        let topics = self.retained.topics as f64 / self.config.retained_topics_max as f64;
        topics.max(self.retained.bytes as f64 / self.config.retained_bytes_max as f64)
    }

    /// Counters since the start.
    pub const fn counts(&self) -> Counts {
        self.counts
    }
}
