//! Communication with other nodes: sessions, outgoing batches and incoming batches.

use std::collections::BTreeSet;
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;

use super::announcing::Announced;
use super::packet::{self, BatchReply, MessageEntry, PacketEntry};
use super::queue::{AnnouncementKey, Batch, BatchId, MessageQueue, Rejection};
use super::{
    Action, Event, Exchange, Message, PacketError, Peer, Position, ReceivedPosition, RemoteSubscribers,
    RemoteValue, Retainer,
};
use crate::cluster::topics::{Presence, Topic};
use crate::ids::{NodeBoot, NodeName};
use crate::names::ActorAddress;
use crate::time::MonotonicTime;

impl Exchange {
    /// A session with a boot of a node was established. The node receives all announcements.
    pub fn handle_session_up(&mut self, peer: &NodeBoot, session: u64) -> Vec<Action> {
        let mut actions = self.end_session(&peer.node);
        let is_other = |received: &ReceivedPosition| received.publisher != *peer;
        for state in self.topics.values_mut() {
            // A new boot of the node does not know the values that the previous boot retained.
            if state.last_received.get(&peer.node).is_some_and(is_other) {
                state.last_received.remove(&peer.node);
            }
            if state.remote_values.get(&peer.node).is_some_and(|it| it.value.publisher != *peer) {
                state.remote_values.remove(&peer.node);
            }
        }

        self.last_stream += 1;
        let queue = MessageQueue::new(self.last_stream, self.all_announcements(), self.last_barrier);
        let new_peer = Peer {
            id: peer.clone(),
            session,
            queue,
            incoming_stream: 0,
            next_batch: 0,
            topics: BTreeSet::new(),
            members: BTreeSet::new(),
        };
        let due = new_peer.queue.is_due();
        self.peers.insert(peer.node.clone(), new_peer);
        actions.extend(due.then(|| Action::BatchReady(peer.node.clone())));
        actions
    }

    /// A session was closed. The peer's subscribers and group members are removed with it. Its retained values stay
    /// current until [`Self::handle_view`] reports the node as gone.
    pub fn handle_session_down(&mut self, peer: &NodeBoot, session: u64) -> Vec<Action> {
        let is_current = self.peers.get(&peer.node).is_some_and(|it| it.session == session && it.id == *peer);
        if is_current { self.end_session(&peer.node) } else { Vec::new() }
    }

    /// The view of the other nodes has changed, or a session was closed. The current values of a node without a session
    /// are removed once it no longer counts as alive. The position of its latest message is removed only once its boot
    /// is unknown.
    pub fn handle_view(&mut self, presence: impl Fn(&NodeBoot) -> Presence) {
        let peers = &self.peers;
        let presence = |id: &NodeBoot| {
            if peers.get(&id.node).is_some_and(|peer| peer.id == *id) {
                Presence::Alive
            } else {
                presence(id)
            }
        };
        for state in self.topics.values_mut() {
            state.remote_values.retain(|_, it| presence(&it.value.publisher) == Presence::Alive);
            state.last_received.retain(|_, received| presence(&received.publisher) != Presence::Unknown);
        }
    }

    fn end_session(&mut self, node: &NodeName) -> Vec<Action> {
        let Some(mut peer) = self.peers.remove(node) else { return Vec::new() };
        self.forget_announced(&mut peer);
        let unconfirmed =
            |count_request| Action::RecipientCount { count_request, node: peer.id.clone(), count: None };
        peer.queue.count_requests().into_iter().map(unconfirmed).collect()
    }

    /// Removes all announced subscribers and group members of a peer.
    fn forget_announced(&mut self, peer: &mut Peer) {
        for topic in std::mem::take(&mut peer.topics) {
            self.remove_remote_subscribers(&topic, &peer.id.node);
        }
        for (group, actor) in std::mem::take(&mut peer.members) {
            self.remove_member(group, ActorAddress { node: peer.id.clone(), actor });
        }
    }

    fn remove_remote_subscribers(&mut self, topic: &Topic, node: &NodeName) {
        let Some(state) = self.topics.get_mut(topic) else { return };
        state.remote_subscribers.remove(node);
        if state.is_idle() && state.last_published.number == 0 {
            self.topics.remove(topic);
        }
    }

    /// Takes the next batch for a node, if there is one and no other is in flight. The caller sends it and reports the
    /// result with [`Self::handle_reply`] or [`Self::handle_failed`].
    pub fn take_batch(&mut self, now: MonotonicTime, to: &NodeName) -> Option<Arc<Batch>> {
        self.queue_unsent_topics(to);
        let announced = Announced { this: &self.this, topics: &self.topics, groups: &self.groups };
        let queue = &mut self.peers.get_mut(to)?.queue;
        queue.take_batch(now, self.config.batch_len, |key, head| announced.put(key, head))
    }

    /// A node replied to a batch.
    pub fn handle_reply(&mut self, to: &NodeName, batch: BatchId, reply: &[u8]) -> Vec<Action> {
        let mut actions = Vec::new();
        let Some(peer) = self.peers.get_mut(to) else { return actions };
        match BatchReply::read(reply) {
            BatchReply::Accepted(counts) => {
                let Some(count_requests) = peer.queue.handle_accepted(batch) else { return actions };
                let counts = counts.into_iter().map(Some).chain(std::iter::repeat(None));
                let confirmed = |(count_request, count)| Action::RecipientCount {
                    count_request,
                    node: peer.id.clone(),
                    count,
                };
                actions.extend(count_requests.into_iter().zip(counts).map(confirmed));
                self.queue_unsent_topics(to);
                let due = self.peers.get(to).is_some_and(|peer| peer.queue.is_due());
                actions.extend(due.then(|| Action::BatchReady(to.clone())));
            }
            BatchReply::Restart => self.restart_stream(to, batch, &mut actions),
        }
        actions
    }

    /// A batch received no reply. `maybe_processed`: the node may have processed it.
    pub fn handle_failed(&mut self, to: &NodeName, batch: BatchId, maybe_processed: bool) -> Vec<Action> {
        let mut actions = Vec::new();
        let Some(peer) = self.peers.get_mut(to) else { return actions };
        if !peer.queue.is_in_flight(batch) {
            return actions;
        }
        if maybe_processed {
            self.restart_stream(to, batch, &mut actions);
            return actions;
        }

        match peer.queue.handle_rejected(batch) {
            Rejection::WaitsForRetry => actions.push(Action::RetryAfter(to.clone(), self.config.retry_after)),
            Rejection::TakenBack => {
                actions.extend(peer.queue.is_due().then(|| Action::BatchReady(to.clone())));
            }
            Rejection::LeavesGap => self.restart_stream(to, batch, &mut actions),
        }
        actions
    }

    /// The delay of an [`Action::RetryAfter`] has passed. Returns the batch to send.
    pub fn handle_retry(&mut self, now: MonotonicTime, to: &NodeName) -> Option<Arc<Batch>> {
        let rejected = self.peers.get_mut(to)?.queue.handle_retry();
        rejected.or_else(|| self.take_batch(now, to))
    }

    fn restart_stream(&mut self, to: &NodeName, batch: BatchId, actions: &mut Vec<Action>) {
        if !self.peers.get(to).is_some_and(|peer| peer.queue.is_in_flight(batch)) {
            return;
        }
        let announcements = self.all_announcements();
        let Some(peer) = self.peers.get_mut(to) else { return };
        self.last_stream += 1;
        self.counts.restarts += 1;
        peer.queue.restart_stream(self.last_stream, announcements);
        // The delay limits the load if a node rejects every stream.
        actions.push(Action::RetryAfter(to.clone(), self.config.retry_after));
    }

    /// Processes a batch from a node, and returns the response.
    ///
    /// # Errors
    /// The batch is malformed. Entries before the error took effect, and the sender starts a new stream.
    pub fn handle_batch(
        &mut self,
        from: &NodeBoot,
        mut batch: Bytes,
    ) -> Result<(Bytes, Vec<Action>), PacketError> {
        let mut actions = Vec::new();
        let (stream, number) = packet::read_header(&mut batch)?;
        let Some(peer) = self.peers.get_mut(&from.node).filter(|peer| peer.id == *from) else {
            return Ok((BatchReply::Restart.write(), actions));
        };
        if stream < peer.incoming_stream || (stream == peer.incoming_stream && number < peer.next_batch) {
            // The batch belongs to an abandoned stream, or arrived twice.
            return Ok((BatchReply::Accepted(Vec::new()).write(), actions));
        }

        if stream > peer.incoming_stream {
            if number != 0 {
                return Ok((BatchReply::Restart.write(), actions));
            }
            if let Some(mut peer) = self.peers.remove(&from.node) {
                self.forget_announced(&mut peer);
                peer.incoming_stream = stream;
                peer.next_batch = 0;
                self.peers.insert(from.node.clone(), peer);
            }
        }

        let Some(peer) = self.peers.get_mut(&from.node).filter(|peer| peer.next_batch == number) else {
            return Ok((BatchReply::Restart.write(), actions));
        };
        peer.next_batch += 1;

        let mut counts = Vec::new();
        while let Some(entry) = packet::read_entry(&mut batch)? {
            match entry {
                PacketEntry::Subscribers { topic, subscription, count } => {
                    self.handle_subscribers(from, &topic, subscription, count, &mut actions);
                }
                PacketEntry::Member { group, actor, value } => {
                    let member = ActorAddress { node: from.clone(), actor };
                    let Some(peer) = self.peers.get_mut(&from.node) else { continue };
                    if let Some(value) = value {
                        peer.members.insert((group.clone(), actor));
                        self.set_member(group, member, value);
                    } else {
                        peer.members.remove(&(group.clone(), actor));
                        self.remove_member(group, member);
                    }
                }
                PacketEntry::Message(message) => {
                    let wants_count = message.wants_count;
                    let count = self.handle_message(from, &message, &mut actions)?;
                    counts.extend(wants_count.then(|| u32::try_from(count).unwrap_or(u32::MAX)));
                }
                PacketEntry::Retainer { topic, retainer } => {
                    self.handle_retainer(&topic, retainer, &mut actions);
                }
                PacketEntry::Position { topic, retains, series, number } => {
                    self.handle_position(from, &topic, retains, Position { series, number }, &mut actions);
                }
            }
        }

        Ok((BatchReply::Accepted(counts).write(), actions))
    }

    fn handle_subscribers(
        &mut self,
        from: &NodeBoot,
        topic: &str,
        subscription: u64,
        count: u32,
        actions: &mut Vec<Action>,
    ) {
        let node = &from.node;
        let (Ok(topic), Some(peer)) = (Topic::new(topic), self.peers.get_mut(node)) else { return };
        if count == 0 {
            peer.topics.remove(&topic);
            self.remove_remote_subscribers(&topic, node);
            return;
        }
        peer.topics.insert(topic.clone());
        self.make_room_for(&topic);
        let remote_subscribers = &mut self.topics.entry(topic.clone()).or_default().remote_subscribers;
        let previous = remote_subscribers.insert(node.clone(), RemoteSubscribers { subscription, count });
        if previous.is_none_or(|previous| previous.subscription != subscription) {
            actions.extend(self.schedule_topic(&topic, std::slice::from_ref(node)));
        }
    }

    /// Another node retains the value of this instance. Of two instances of one actor, the earlier one loses its value.
    fn handle_retainer(&mut self, topic: &str, theirs: Retainer, actions: &mut Vec<Action>) {
        let Some((topic, state)) = self.topics.get_key_value(topic) else { return };
        let Some(own) = state.own_retainer() else { return };

        let topic = topic.clone();
        if theirs.supersedes(own) {
            actions.extend(self.handle_release(&topic));
        } else if own.supersedes(theirs) {
            self.announce(&AnnouncementKey::Retainer(topic), actions);
        }
    }

    /// Processes a message from another node. Returns the number of subscribers here.
    fn handle_message(
        &mut self,
        from: &NodeBoot,
        entry: &MessageEntry,
        actions: &mut Vec<Action>,
    ) -> Result<usize, PacketError> {
        self.counts.received += 1;
        let name = entry.topic().ok_or(PacketError("a topic's name"))?;
        let from_here = (Bound::Included(name), Bound::Unbounded);
        let Some((topic, state)) = self.topics.range_mut::<str, _>(from_here).next() else { return Ok(0) };
        if topic.as_str() != name || state.subscribers.is_empty() {
            return Ok(0);
        }

        let count = state.subscribers.len();
        let position = Position { series: entry.series, number: entry.number };
        let known = state.last_received.get_mut(&from.node).filter(|it| it.publisher == *from);
        let missed = match known {
            Some(last) => last.advance(position).map(|distance| distance.saturating_sub(1)),
            // A repeated current value does not show which later messages were published. Their position follows.
            None if entry.repeated => Some(0),
            None => {
                let received = ReceivedPosition { publisher: from.clone(), position };
                state.last_received.insert(from.node.clone(), received);
                Some(0)
            }
        };

        // A message that already arrived may still be the current value, because its node counted as gone in the
        // meantime.
        if missed.is_none() && !entry.retained {
            return Ok(count);
        }

        // The earlier instance's node may not know yet that its value was replaced.
        if entry.retainer.is_some_and(|retainer| !state.admit(retainer)) {
            return Ok(count);
        }

        let message = Arc::new(Message {
            retainer: entry.retainer,
            topic: topic.clone(),
            publisher: from.clone(),
            retained: entry.retained,
            body: entry.body(),
        });
        if entry.retained {
            let known = state.remote_values.get(&from.node);
            if known.is_none_or(|it| it.value.publisher != *from || it.position < position) {
                state
                    .remote_values
                    .insert(from.node.clone(), RemoteValue { value: Arc::clone(&message), position });
            }
        }

        let Some(missed) = missed else { return Ok(count) };
        for to in &state.subscribers {
            if missed > 0 {
                let event = Event::Missed { publisher: from.clone(), count: missed };
                actions.push(Action::Deliver { to: *to, event });
            }
            actions.push(Action::Deliver { to: *to, event: Event::Message(Arc::clone(&message)) });
        }

        self.counts.delivered += count as u64;
        self.counts.missed += missed;
        Ok(count)
    }

    /// Processes the position of another node's latest message on a topic, and whether that node retains a value.
    fn handle_position(
        &mut self,
        from: &NodeBoot,
        topic: &str,
        retains: bool,
        position: Position,
        actions: &mut Vec<Action>,
    ) {
        let Some(state) = self.topics.get_mut(topic).filter(|state| !state.subscribers.is_empty()) else {
            return;
        };
        if !retains {
            state.remote_values.remove(&from.node);
        }

        let known = state.last_received.get_mut(&from.node).filter(|it| it.publisher == *from);
        let Some(last) = known else {
            state
                .last_received
                .insert(from.node.clone(), ReceivedPosition { publisher: from.clone(), position });
            return;
        };

        if let Some(missed) = last.advance(position) {
            self.counts.missed += missed;
            let event = Event::Missed { publisher: from.clone(), count: missed };
            let deliver = |to: &_| Action::Deliver { to: *to, event: event.clone() };
            actions.extend(state.subscribers.iter().map(deliver));
        }
    }
}
