//! Announcements of this node's subscribers and members.
//!
//! Most changes wait for the next batch. A new subscription or member gets an *express batch* instead, which is sent
//! while another batch is still in flight. So it is on the connection before any call that the application makes next.
//!
//! A *barrier* is a number that stays on this node. A peer has passed it once it has accepted all earlier announcements.

use std::collections::{BTreeMap, BTreeSet};

use bytes::BytesMut;

use super::queue::AnnouncementKey;
use super::{Action, Exchange, GroupKey, Members, Position, ReceivedPosition, TopicState, packet};
use crate::SortedMap;
use crate::cluster::topics::Topic;
use crate::ids::NodeBoot;
use crate::names::ActorAddress;

/// The state that announcements describe.
pub(super) struct Announced<'a> {
    pub(super) this: &'a NodeBoot,
    pub(super) topics: &'a BTreeMap<Topic, TopicState>,
    pub(super) groups: &'a SortedMap<GroupKey, Members>,
}

impl Announced<'_> {
    /// Appends the present state of a subject to a batch.
    pub(super) fn put(&self, key: &AnnouncementKey, into: &mut BytesMut) {
        match key {
            AnnouncementKey::Topic(topic) => {
                let state = self.topics.get(topic);
                let count = state.map_or(0, |state| state.subscribers.len());
                let subscription = state.map_or(0, |state| state.subscription);
                let count = u32::try_from(count).unwrap_or(u32::MAX);
                packet::put_subscribers(into, topic.as_str(), subscription, count);
            }
            AnnouncementKey::Member(group, actor) => {
                let member = ActorAddress { node: self.this.clone(), actor: *actor };
                let value = self.groups.get(group).and_then(|members| members.get(&member));
                packet::put_member(into, group, *actor, value);
            }
            AnnouncementKey::Retainer(topic) => {
                if let Some(retainer) = self.topics.get(topic).and_then(TopicState::own_retainer) {
                    packet::put_retainer(into, topic.as_str(), retainer);
                }
            }
        }
    }
}

impl Exchange {
    /// Sets a barrier behind all announcements so far, and returns its number.
    pub fn handle_barrier(&mut self) -> (u64, Vec<Action>) {
        self.last_barrier += 1;
        let mut actions = Vec::new();
        for (node, peer) in &mut self.peers {
            peer.queue.last_barrier = self.last_barrier;
            if peer.queue.is_due() {
                actions.push(Action::BatchReady(node.clone()));
            }
        }
        (self.last_barrier, actions)
    }

    /// Returns the latest barrier that all nodes with a session have passed.
    pub fn passed_barrier(&self) -> u64 {
        self.peers.values().map(|peer| peer.queue.passed_barrier).min().unwrap_or(self.last_barrier)
    }

    /// Returns whether a node knows all announcements before a barrier.
    pub fn has_passed(&self, node: &NodeBoot, barrier: u64) -> bool {
        let peer = self.peers.get(&node.node);
        *node == self.this
            || peer.is_some_and(|peer| peer.id == *node && peer.queue.passed_barrier >= barrier)
    }

    /// Announces a change in each peer's next batch.
    pub(super) fn announce(&mut self, key: &AnnouncementKey, actions: &mut Vec<Action>) {
        for (node, peer) in &mut self.peers {
            let was_due = peer.queue.is_due();
            peer.queue.announcements.insert(key.clone());
            if !was_due && peer.queue.is_due() {
                actions.push(Action::BatchReady(node.clone()));
            }
        }
    }

    /// Announces a change without waiting for the batches in flight.
    pub(super) fn announce_at_once(&mut self, key: &AnnouncementKey, actions: &mut Vec<Action>) {
        self.announce(key, actions);

        let announced = Announced { this: &self.this, topics: &self.topics, groups: &self.groups };
        for (node, peer) in &mut self.peers {
            if let Some(batch) = peer.queue.take_express(key, |head| announced.put(key, head)) {
                actions.push(Action::SendExpress(node.clone(), batch));
            }
        }
    }

    /// If a new subscription can't get an express batch, a call may overtake it. It is unknown which messages are lost
    /// that way, so everything that the peer publishes until it knows the subscription counts as missed.
    pub(super) fn count_from_start_if_late(&mut self, topic: &Topic) {
        let Some(state) = self.topics.get_mut(topic) else { return };
        let key = AnnouncementKey::Topic(topic.clone());
        for (node, peer) in &self.peers {
            if !peer.queue.has_express_capacity(&key) {
                let start = ReceivedPosition { publisher: peer.id.clone(), position: Position::default() };
                state.last_received.insert(node.clone(), start);
            }
        }
    }

    /// Everything that this node announces to a peer.
    pub(super) fn all_announcements(&self) -> BTreeSet<AnnouncementKey> {
        let subscribed = self.topics.iter().filter(|(_, state)| !state.subscribers.is_empty());
        let topics = subscribed.map(|(topic, _)| AnnouncementKey::Topic(topic.clone()));
        let own = self.groups.iter().flat_map(|(group, members)| {
            let own = members.keys().filter(|member| member.node == self.this);
            own.map(|member| AnnouncementKey::Member(group.clone(), member.actor))
        });
        let retained = self.topics.iter().filter(|(_, state)| state.own_retainer().is_some());
        topics.chain(own).chain(retained.map(|(topic, _)| AnnouncementKey::Retainer(topic.clone()))).collect()
    }
}
