//! The cluster's own topics. Every node learns the newest value that each other node retains on a topic.
//!
//! ```text
//!  publish ──▶ number it ──▶ own subscribers ─┐
//!                  └───────▶ all sessions ──▶ old or repeated? drop ──▶ their subscribers
//!  retain  ──▶ the same, and the value is kept: on this node for new sessions, on all nodes for late subscribers
//! ```
//!
//! A retained value that is lost in transit, because a session broke or a link was saturated, is sent again in its
//! newest form until it arrives. Other messages are sent once. Every subscriber receives the messages of each publisher
//! in the order in which they were published, and none of them twice.

mod message;
mod packet;
mod queue;

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;

use crate::SortedMap;
use crate::ids::{NodeBoot, NodeName};
use crate::time::MonotonicTime;

pub use self::message::{
    Event, MESSAGE_LEN_MAX, Message, Presence, PublishError, SubscriberId, TOPIC_LEN_MAX, Topic,
};
pub use self::packet::PacketError;
use self::packet::{IncomingMessage, Packet};
pub use self::queue::{Overflow, PushOutcome, Queue};

/// Maximum number of topics on which one node may retain values.
pub const RETAINED_TOPICS_MAX: usize = 1024;
/// Maximum number of bytes that one node may retain in all.
pub const RETAINED_BYTES_MAX: usize = 64 << 20;
/// Delay before a retained value that could not be sent is sent again.
const RETRY_DELAY: Duration = Duration::from_millis(20);

/// Next action of the node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Deliver `message` to a local subscriber.
    Deliver {
        /// The subscriber.
        to: SubscriberId,
        /// The message.
        message: Message,
    },
    /// Send `packet` to one node. If that fails, call [`Topics::handle_unsent`].
    Send {
        /// The receiver.
        to: NodeName,
        /// The topic, for `handle_unsent`.
        topic: Option<Topic>,
        /// The bytes.
        packet: Bytes,
    },
    /// Send `packet` to all nodes with a session. Call [`Topics::handle_unsent`] for each node that it fails for.
    Broadcast {
        /// The topic.
        topic: Topic,
        /// The bytes.
        packet: Bytes,
    },
    /// Call [`Topics::handle_timer`] at this time. It replaces the time that was requested before.
    WakeAt(MonotonicTime),
}

/// The topics of one node.
#[derive(Debug)]
pub struct Topics {
    this: NodeBoot,
    /// Number of this instance within its node's boot. Message numbers restart with each instance, and a later instance has
    /// a larger number.
    instance: u64,
    topics: SortedMap<Topic, TopicState>,
    subscribers: SortedMap<SubscriberId, Topic>,
    /// Boot and instance of each other node that published a message.
    publishers: SortedMap<NodeName, (NodeBoot, u64)>,
    /// Number of topics on which this node has published.
    series: u64,
    /// Nodes with a session, each with the retained topics whose newest value was not sent to it yet.
    sessions: SortedMap<NodeName, BTreeSet<Topic>>,
    wake: Option<MonotonicTime>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Position {
    series: u64,
    number: u64,
}

/// State of one topic.
#[derive(Debug, Default)]
struct TopicState {
    subscribers: BTreeSet<SubscriberId>,
    /// The series of this node's message numbers on the topic, and the last number.
    last_published: Position,
    /// True if this node retained a value here and released it.
    released: bool,
    /// The current value of each node that has one, this one included.
    values: SortedMap<NodeName, Message>,
    /// Series and number of the last message from each other node.
    last_received: SortedMap<NodeName, (u64, u64)>,
}

impl Topics {
    /// Creates the instance for the node `this`. Of several instances within one boot, a later one needs a larger `instance`.
    pub fn new(this: NodeBoot, instance: u64) -> Self {
        Self {
            this,
            instance,
            topics: SortedMap::new(),
            subscribers: SortedMap::new(),
            publishers: SortedMap::new(),
            series: 0,
            sessions: SortedMap::new(),
            wake: None,
        }
    }

    /// Publishes a message to all nodes. With `retain` it is also this node's current value.
    ///
    /// # Errors
    /// The message is too long, or retains too much.
    pub fn handle_publish(
        &mut self,
        topic: &Topic,
        retain: bool,
        body: Bytes,
    ) -> Result<Vec<Action>, PublishError> {
        if body.len() > MESSAGE_LEN_MAX {
            return Err(PublishError::TooLong { len: body.len() });
        }
        if retain && !self.has_capacity(&self.this.node, topic.as_str(), body.len()) {
            return Err(PublishError::Full { topics: RETAINED_TOPICS_MAX, bytes: RETAINED_BYTES_MAX });
        }

        let state = self.topics.entry(topic.clone()).or_default();
        if state.last_published.number == 0 {
            self.series += 1;
            state.last_published.series = self.series;
        }
        state.last_published.number += 1;

        let message = Message { publisher: self.this.clone(), number: state.last_published.number, body };
        let packet = packet::message(self.instance, state.last_published.series, topic, retain, &message);
        if retain {
            state.released = false;
            state.values.insert(self.this.node.clone(), message.clone());
            // All nodes receive the newest value now, so none is missing it. `handle_unsent` reports the exceptions.
            for unsent in self.sessions.values_mut() {
                unsent.remove(topic);
            }
        }

        let mut actions = vec![Action::Broadcast { topic: topic.clone(), packet }];
        self.deliver(&mut actions, topic, &message);
        Ok(actions)
    }

    /// Releases this node's current value on `topic`, so that late subscribers receive none. Present subscribers are not
    /// notified.
    pub fn handle_release(&mut self, topic: &Topic) -> Vec<Action> {
        let mut actions = Vec::new();
        if let Some(state) = self.topics.get_mut(topic)
            && state.values.remove(&self.this.node).is_some()
        {
            state.released = true;
            let packet = packet::released(self.instance, topic);
            actions.push(Action::Broadcast { topic: topic.clone(), packet });
        }
        actions
    }

    /// Adds a subscriber. It first receives the current value of each node.
    pub fn handle_subscribe(&mut self, subscriber: SubscriberId, topic: &Topic) -> Vec<Action> {
        let state = self.topics.entry(topic.clone()).or_default();
        state.subscribers.insert(subscriber);
        self.subscribers.insert(subscriber, topic.clone());
        let deliver = |message: &Message| Action::Deliver { to: subscriber, message: message.clone() };
        state.values.values().map(deliver).collect()
    }

    /// Removes a subscriber.
    pub fn handle_unsubscribe(&mut self, subscriber: SubscriberId) {
        if let Some(topic) = self.subscribers.remove(&subscriber) {
            if let Some(state) = self.topics.get_mut(&topic) {
                state.subscribers.remove(&subscriber);
            }
            self.remove_unused_topics();
        }
    }

    /// A session with `peer` opened. It receives the values that this node retains, and learns which ones were released:
    /// this may have happened since its last session.
    pub fn handle_session_up(&mut self, peer: &NodeBoot) -> Vec<Action> {
        let to = &peer.node;
        self.sessions.insert(to.clone(), BTreeSet::new());
        let begin = Action::Send { to: to.clone(), topic: None, packet: packet::begin(self.instance) };
        let retained = self.topics.iter().filter_map(|(topic, state)| {
            let packet = self.packet_of_state(topic, state)?;
            Some(Action::Send { to: to.clone(), topic: Some(topic.clone()), packet })
        });
        std::iter::once(begin).chain(retained).collect()
    }

    /// The session with `peer` was closed. Its retained values stay current until [`Self::handle_view`] reports that it
    /// is gone.
    pub fn handle_session_down(&mut self, peer: &NodeBoot) {
        self.sessions.remove(&peer.node);
    }

    /// The component that reports sessions was restarted, and will report all of them again.
    pub fn handle_sessions_lost(&mut self) {
        self.sessions.clear();
        self.wake = None;
    }

    /// The state of other nodes has changed, or a session was closed. A node is gone if it does not count as alive and
    /// has no session. Its current values are then withdrawn until it is back and sends them again. A node that is no
    /// longer known is forgotten.
    pub fn handle_view(&mut self, presence: impl Fn(&NodeName) -> Presence) {
        let has_no_session = |node: &&NodeName| !self.sessions.contains_key(*node);
        let gone: Vec<_> = self.publishers.keys().filter(has_no_session).cloned().collect();
        for node in gone {
            match presence(&node) {
                Presence::Alive => {}
                Presence::Gone => self.withdraw(&node),
                Presence::Unknown => self.forget(&node),
            }
        }
    }

    /// A packet arrived from `from`.
    ///
    /// # Errors
    /// The packet was dropped, because it is invalid or its publisher retains too much. Nothing changed.
    pub fn handle_packet(&mut self, from: &NodeBoot, packet: &Bytes) -> Result<Vec<Action>, PacketError> {
        if from.node == self.this.node {
            return Err(PacketError::Malformed("from a node of this one's name"));
        }

        match Packet::read(packet)? {
            Packet::Begin { instance } => {
                self.accept_instance(from, instance);
                Ok(Vec::new())
            }
            Packet::Message { instance, message } => {
                if !self.accept_instance(from, instance) {
                    return Ok(Vec::new());
                }
                self.receive_message(from, message)
            }
            Packet::Released { instance, topic } => {
                if self.accept_instance(from, instance) {
                    if let Some(state) = self.topics.get_mut(topic) {
                        state.values.remove(&from.node);
                    }
                    self.remove_unused_topics();
                }
                Ok(Vec::new())
            }
        }
    }

    /// A packet could not be sent to `to`. A retained value is sent again soon, in its newest form.
    pub fn handle_unsent(&mut self, now: MonotonicTime, to: &NodeName, topic: &Topic) -> Vec<Action> {
        let is_retained = |state: &TopicState| state.released || state.values.contains_key(&self.this.node);
        let must_resend = self.topics.get(topic).is_some_and(is_retained);
        if !must_resend {
            return Vec::new();
        }
        let Some(unsent) = self.sessions.get_mut(to) else { return Vec::new() };
        unsent.insert(topic.clone());
        if self.wake.is_some() {
            return Vec::new();
        }
        let at = now + RETRY_DELAY;
        self.wake = Some(at);
        vec![Action::WakeAt(at)]
    }

    /// The time of an [`Action::WakeAt`] has come. Returns the packets that are still to be sent.
    pub fn handle_timer(&mut self, now: MonotonicTime) -> Vec<Action> {
        if self.wake.is_none_or(|at| now < at) {
            return Vec::new();
        }
        self.wake = None;
        let mut unsent = Vec::new();
        for (to, topics) in &mut self.sessions {
            unsent.extend(std::mem::take(topics).into_iter().map(|topic| (to.clone(), topic)));
        }
        let packet_for = |(to, topic): (NodeName, Topic)| {
            let packet = self.packet_of_state(&topic, self.topics.get(&topic)?)?;
            Some(Action::Send { to, topic: Some(topic), packet })
        };
        unsent.into_iter().filter_map(packet_for).collect()
    }

    /// The current values on a topic, in the order of their nodes' names.
    pub fn current(&self, topic: &Topic) -> impl Iterator<Item = &Message> {
        self.topics.get(topic).into_iter().flat_map(|state| state.values.values())
    }

    /// The nodes with a session, sorted. They receive each [`Action::Broadcast`].
    pub fn peers(&self) -> impl Iterator<Item = &NodeName> {
        self.sessions.keys()
    }

    /// Packet with the value that this node retains on a topic, or with its release.
    fn packet_of_state(&self, topic: &Topic, state: &TopicState) -> Option<Bytes> {
        match state.values.get(&self.this.node) {
            Some(value) => {
                Some(packet::message(self.instance, state.last_published.series, topic, true, value))
            }
            None => state.released.then(|| packet::released(self.instance, topic)),
        }
    }

    /// Returns whether a node may retain this number of bytes on a topic, in place of its present value there.
    fn has_capacity(&self, publisher: &NodeName, topic: &str, len: usize) -> bool {
        let others = self.topics.iter().filter(|(other, _)| other.as_str() != topic);
        let values = others.filter_map(|(_, state)| state.values.get(publisher));
        let (topics, bytes) =
            values.fold((0, 0), |(topics, bytes), value| (topics + 1, bytes + value.body.len()));
        topics < RETAINED_TOPICS_MAX && bytes + len <= RETAINED_BYTES_MAX
    }

    /// Records the instance of `from` that sent a packet. Returns false if it is an old one.
    fn accept_instance(&mut self, from: &NodeBoot, instance: u64) -> bool {
        let known = self.publishers.get(&from.node).map(|(id, instance)| (id.boot, *instance));
        if known == Some((from.boot, instance)) {
            return true;
        }
        if known.is_some_and(|known| known > (from.boot, instance)) {
            return false;
        }
        // All messages of the node's previous instance are obsolete, and its numbers restart.
        self.forget(&from.node);
        self.publishers.insert(from.node.clone(), (from.clone(), instance));
        true
    }

    fn receive_message(
        &mut self,
        from: &NodeBoot,
        packet: IncomingMessage<'_>,
    ) -> Result<Vec<Action>, PacketError> {
        let IncomingMessage { series, number, retain, topic, body } = packet;
        if retain && !self.has_capacity(&from.node, topic, body.len()) {
            return Err(PacketError::RetainsTooMuch { publisher: from.clone() });
        }
        let topic = match self.topics.get_key_value(topic) {
            Some((topic, _)) => topic.clone(),
            // Without subscribers and retained values nothing is stored, however many topics there are.
            None if !retain => return Ok(Vec::new()),
            None => Topic(topic.into()),
        };

        let state = self.topics.entry(topic.clone()).or_default();
        let is_new = state.last_received.get(&from.node).is_none_or(|last| (series, number) > *last);
        // The node was gone, and its value with it. Now it is back.
        let is_back = retain && !state.values.contains_key(&from.node);
        if !is_new && !is_back {
            return Ok(Vec::new());
        }

        if is_new {
            state.last_received.insert(from.node.clone(), (series, number));
        }
        let message = Message { publisher: from.clone(), number, body };
        if retain {
            state.values.insert(from.node.clone(), message.clone());
        }

        let mut actions = Vec::new();
        self.deliver(&mut actions, &topic, &message);
        Ok(actions)
    }

    fn deliver(&self, actions: &mut Vec<Action>, topic: &Topic, message: &Message) {
        let subscribers = self.topics.get(topic).into_iter().flat_map(|state| &state.subscribers);
        actions.extend(subscribers.map(|to| Action::Deliver { to: *to, message: message.clone() }));
    }

    /// A node is gone, so its current values are withdrawn.
    fn withdraw(&mut self, node: &NodeName) {
        for state in self.topics.values_mut() {
            state.values.remove(node);
        }
        self.remove_unused_topics();
    }

    /// A node is no longer known, or restarts. The order of its previous messages then no longer matters either.
    fn forget(&mut self, node: &NodeName) {
        if self.publishers.remove(node).is_some() {
            for state in self.topics.values_mut() {
                state.last_received.remove(node);
            }
            self.withdraw(node);
        }
    }

    /// Removes the topics without subscribers and retained values. Those on which this node has published stay, because its
    /// numbers there must not restart.
    fn remove_unused_topics(&mut self) {
        self.topics.retain(|_, state| {
            !state.subscribers.is_empty() || !state.values.is_empty() || state.last_published.number > 0
        });
    }
}
