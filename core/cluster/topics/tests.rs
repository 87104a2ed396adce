use std::collections::BTreeMap;
use std::time::Duration;

use proptest::prelude::*;

use super::*;
use crate::ids::Boot;

fn id(at: usize, boot: u64) -> NodeBoot {
    NodeBoot::new(NodeName::new(&format!("node-{at}")).unwrap(), Boot(boot))
}

fn topic(name: &str) -> Topic {
    Topic::new(name).unwrap()
}

fn body(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

fn text(message: &Message) -> String {
    String::from_utf8(message.body.to_vec()).unwrap()
}

/// Some nodes with a session between each two. Packets arrive immediately, except over links that are full.
struct Net {
    nodes: Vec<(NodeBoot, Topics)>,
    full: BTreeSet<(usize, usize)>,
    inbox: BTreeMap<(usize, SubscriberId), Vec<Message>>,
    wakes: BTreeSet<usize>,
    now: MonotonicTime,
}

impl Net {
    fn new(count: usize) -> Self {
        let node = |at| (id(at, 1), Topics::new(id(at, 1), 1));
        let nodes = (0..count).map(node).collect();
        let full = BTreeSet::new();
        let inbox = BTreeMap::new();
        let wakes = BTreeSet::new();
        let mut net = Self { nodes, full, inbox, wakes, now: MonotonicTime::ZERO };
        for a in 0..count {
            (0..count).filter(|b| a != *b).for_each(|b| net.connect_one_way(a, b));
        }
        net
    }

    fn connect_one_way(&mut self, at: usize, peer: usize) {
        let peer = self.nodes[peer].0.clone();
        let actions = self.nodes[at].1.handle_session_up(&peer);
        self.run(at, actions);
    }

    fn disconnect(&mut self, a: usize, b: usize) {
        for (at, peer) in [(a, b), (b, a)] {
            let peer = self.nodes[peer].0.clone();
            self.nodes[at].1.handle_session_down(&peer);
        }
    }

    /// Restarts a node's topics, or its whole process.
    fn restart(&mut self, at: usize, boot: u64, instance: u64) {
        self.nodes[at] = (id(at, boot), Topics::new(id(at, boot), instance));
        for peer in (0..self.nodes.len()).filter(|peer| *peer != at) {
            self.connect_one_way(at, peer);
        }
    }

    fn publish(&mut self, at: usize, on: &str, retain: bool, text: &str) -> Result<(), PublishError> {
        let actions = self.nodes[at].1.handle_publish(&topic(on), retain, body(text))?;
        self.run(at, actions);
        Ok(())
    }

    fn subscribe(&mut self, at: usize, subscriber: u64, on: &str) {
        let actions = self.nodes[at].1.handle_subscribe(SubscriberId(subscriber), &topic(on));
        self.run(at, actions);
    }

    /// Messages of a subscriber since the last call.
    fn received(&mut self, at: usize, subscriber: u64) -> Vec<String> {
        let messages = self.inbox.remove(&(at, SubscriberId(subscriber))).unwrap_or_default();
        messages.iter().map(text).collect()
    }

    fn tick(&mut self) {
        self.now += Duration::from_millis(20);
        for at in std::mem::take(&mut self.wakes) {
            let actions = self.nodes[at].1.handle_timer(self.now);
            self.run(at, actions);
        }
    }

    fn run(&mut self, at: usize, actions: Vec<Action>) {
        for action in actions {
            match action {
                Action::Deliver { to, message } => self.inbox.entry((at, to)).or_default().push(message),
                Action::WakeAt(_) => drop(self.wakes.insert(at)),
                Action::Send { to, topic, packet } => self.send(at, &to, topic.as_ref(), &packet),
                Action::Broadcast { topic, packet } => {
                    let peers: Vec<_> = self.nodes[at].1.sessions.keys().cloned().collect();
                    peers.iter().for_each(|to| self.send(at, to, Some(&topic), &packet));
                }
            }
        }
    }

    fn send(&mut self, from: usize, to: &NodeName, topic: Option<&Topic>, packet: &Bytes) {
        let at = self.nodes.iter().position(|(id, _)| id.node == *to).unwrap();
        if self.full.contains(&(from, at)) {
            if let Some(topic) = topic {
                let actions = self.nodes[from].1.handle_unsent(self.now, to, topic);
                self.run(from, actions);
            }
            return;
        }
        let from = self.nodes[from].0.clone();
        let actions = self.nodes[at].1.handle_packet(&from, packet).unwrap();
        self.run(at, actions);
    }
}

#[test]
fn all_subscribers_receive_all_messages_in_order() {
    let mut net = Net::new(3);
    net.subscribe(0, 1, "t");
    net.subscribe(1, 1, "t");
    net.subscribe(1, 2, "t");
    net.subscribe(2, 1, "other");
    for text in ["a", "b", "c"] {
        net.publish(0, "t", false, text).unwrap();
    }
    for (at, subscriber) in [(0, 1), (1, 1), (1, 2)] {
        assert_eq!(net.received(at, subscriber), ["a", "b", "c"]);
    }
    assert!(net.received(2, 1).is_empty());
    net.nodes[1].1.handle_unsubscribe(SubscriberId(2));
    net.publish(2, "t", false, "d").unwrap();
    assert_eq!((net.received(1, 1), net.received(1, 2)), (vec!["d".to_owned()], vec![]));
}

#[test]
fn a_late_subscriber_receives_the_current_value_first() {
    let mut net = Net::new(2);
    net.publish(0, "t", true, "old").unwrap();
    net.publish(0, "t", true, "current").unwrap();
    net.subscribe(1, 1, "t");
    net.publish(0, "t", true, "next").unwrap();
    net.publish(0, "t", false, "by the way").unwrap();
    assert_eq!(net.received(1, 1), ["current", "next", "by the way"]);
    net.subscribe(1, 2, "t");
    assert_eq!(net.received(1, 2), ["next"]);
    net.full.insert((0, 1));
    let actions = net.nodes[0].1.handle_release(&topic("t"));
    net.run(0, actions);
    net.full.clear();
    net.tick();
    net.subscribe(1, 3, "t");
    net.subscribe(0, 3, "t");
    assert!(net.received(1, 3).is_empty() && net.received(0, 3).is_empty());
}

#[test]
fn a_new_session_begins_with_the_retained_values() {
    let mut net = Net::new(2);
    net.subscribe(1, 1, "t");
    net.disconnect(0, 1);
    net.publish(0, "t", true, "one").unwrap();
    net.publish(0, "t", true, "two").unwrap();
    assert!(net.received(1, 1).is_empty());
    net.connect_one_way(0, 1);
    assert_eq!(net.received(1, 1), ["two"]);
    // The session breaks, and nothing is published while it is down. So no message is received twice.
    net.disconnect(0, 1);
    net.subscribe(1, 2, "t");
    net.connect_one_way(0, 1);
    assert_eq!((net.received(1, 1), net.received(1, 2)), (vec![], vec!["two".to_owned()]));
}

#[test]
fn a_value_that_is_released_between_two_sessions_is_withdrawn_in_the_next_one() {
    let mut net = Net::new(2);
    net.publish(0, "lost", true, "partition 7").unwrap();
    assert_eq!(net.nodes[1].1.current(&topic("lost")).count(), 1);
    net.disconnect(0, 1);
    let actions = net.nodes[0].1.handle_release(&topic("lost"));
    net.run(0, actions);
    assert_eq!(net.nodes[1].1.current(&topic("lost")).count(), 1, "the node is alive, and its value stays");
    net.connect_one_way(0, 1);
    assert_eq!(net.nodes[1].1.current(&topic("lost")).count(), 0);
}

#[test]
fn a_retained_value_that_was_lost_is_sent_again() {
    let mut net = Net::new(2);
    net.subscribe(1, 1, "t");
    net.full.insert((0, 1));
    for text in ["e", "f", "g"] {
        net.publish(0, "t", true, text).unwrap();
    }
    net.tick();
    net.tick();
    assert!(net.received(1, 1).is_empty());
    net.full.clear();
    net.tick();
    assert_eq!(net.received(1, 1), ["g"], "the newest repairs all");
    net.tick();
    assert!(net.received(1, 1).is_empty() && net.wakes.is_empty());
}

#[test]
fn old_and_repeated_messages_are_dropped() {
    let mut a = Topics::new(id(0, 1), 1);
    let mut b = Topics::new(id(1, 1), 1);
    b.handle_subscribe(SubscriberId(1), &topic("t"));
    let publish = |topics: &mut Topics, text: &str| {
        let actions = topics.handle_publish(&topic("t"), false, body(text)).unwrap();
        let [Action::Broadcast { packet, .. }] = &actions[..] else { panic!("{actions:?}") };
        packet.clone()
    };
    let packets: Vec<_> = ["x", "y"].map(|text| publish(&mut a, text)).into();
    assert_eq!(b.handle_packet(&id(0, 1), &packets[0]).unwrap().len(), 1);
    assert_eq!(b.handle_packet(&id(0, 1), &packets[0]).unwrap(), []);
    assert_eq!(b.handle_packet(&id(0, 1), &packets[1]).unwrap().len(), 1);
    assert_eq!(b.handle_packet(&id(0, 1), &packets[0]).unwrap(), []);
    // A new instance restarts its numbers, and messages of the previous instance are ignored.
    let mut a = Topics::new(id(0, 1), 2);
    assert_eq!(b.handle_packet(&id(0, 1), &publish(&mut a, "z")).unwrap().len(), 1);
    assert_eq!(b.handle_packet(&id(0, 1), &packets[1]).unwrap(), []);
    assert!(b.handle_packet(&id(1, 7), &packets[1]).is_err(), "nobody else has this name");
}

#[test]
fn the_current_values_of_a_gone_node_are_withdrawn() {
    let mut net = Net::new(3);
    net.publish(0, "t", true, "zero").unwrap();
    net.publish(1, "t", true, "one").unwrap();
    net.subscribe(2, 1, "t");
    assert_eq!(net.received(2, 1), ["zero", "one"]);
    net.nodes[2].1.handle_view(|_| Presence::Gone);
    assert_eq!(net.nodes[2].1.current(&topic("t")).count(), 2, "they have sessions");
    net.disconnect(0, 2);
    net.nodes[2].1.handle_view(|_| Presence::Alive);
    assert_eq!(net.nodes[2].1.current(&topic("t")).count(), 2, "it is held for alive");
    net.nodes[2].1.handle_view(|_| Presence::Gone);
    assert_eq!(net.nodes[2].1.current(&topic("t")).count(), 1);
    net.connect_one_way(0, 2);
    assert_eq!(net.received(2, 1), ["zero"], "who is back is current again");
    net.disconnect(0, 2);
    net.nodes[2].1.handle_view(|_| Presence::Unknown);
    assert!(!net.nodes[2].1.publishers.contains_key(&id(0, 1).node));

    // A new boot, or a new instance in the same boot, starts without values.
    net.restart(1, 1, 2);
    assert_eq!(net.nodes[2].1.current(&topic("t")).count(), 0);
    net.restart(0, 2, 1);
    net.publish(0, "t", true, "anew").unwrap();
    assert_eq!(net.received(2, 1), ["anew"]);
}

#[test]
fn memory_is_bounded() {
    let mut topics = Topics::new(id(0, 1), 1);
    let full = PublishError::Full { topics: RETAINED_TOPICS_MAX, bytes: RETAINED_BYTES_MAX };
    let long = Bytes::from(vec![0; MESSAGE_LEN_MAX]);
    let fitting = RETAINED_BYTES_MAX / MESSAGE_LEN_MAX;
    for at in 0..fitting {
        topics.handle_publish(&topic(&at.to_string()), true, long.clone()).unwrap();
    }
    assert_eq!(topics.handle_publish(&topic("one more"), true, long.clone()), Err(full));
    topics.handle_publish(&topic("0"), true, long.clone()).unwrap();
    topics.handle_release(&topic("0"));
    topics.handle_publish(&topic("one more"), true, long).unwrap();
    for at in fitting..RETAINED_TOPICS_MAX {
        topics.handle_publish(&topic(&at.to_string()), true, body("")).unwrap();
    }
    assert_eq!(topics.handle_publish(&topic("0"), true, body("")), Err(full));
    let too_long = Bytes::from(vec![0; MESSAGE_LEN_MAX + 1]);
    let error = topics.handle_publish(&topic("d"), false, too_long).unwrap_err();
    assert_eq!(error, PublishError::TooLong { len: MESSAGE_LEN_MAX + 1 });

    // Retained values of other nodes are limited too, and their other messages leave nothing in memory.
    let mut other = Topics::new(id(1, 1), 1);
    for at in 0..RETAINED_TOPICS_MAX + 10 {
        for retain in [false, true] {
            let message = Message { publisher: id(0, 1), number: 1, body: body("") };
            let packet = packet::message(1, 1, &topic(&format!("{at} {retain}")), retain, &message);
            let rejected = other.handle_packet(&id(0, 1), &packet).is_err();
            assert_eq!(rejected, retain && at >= RETAINED_TOPICS_MAX);
        }
    }
    assert_eq!(other.topics.len(), RETAINED_TOPICS_MAX);
}

#[test]
fn the_encoding_stays() {
    let message = Message { publisher: id(0, 1), number: 3, body: body("b") };
    let bytes =
        [&[1, 5, 0, 0, 0, 0, 0, 0, 0, 2, 0, 0, 0, 0, 0, 0, 0, 3, 0, 0, 0, 0, 0, 0, 0, 1, 1][..], b"tb"];
    assert_eq!(packet::message(5, 2, &topic("t"), true, &message), bytes.concat());
    assert_eq!(packet::released(5, &topic("t")), [&[2, 5, 0, 0, 0, 0, 0, 0, 0, 1][..], b"t"].concat());
    assert_eq!(packet::begin(5), [0, 5, 0, 0, 0, 0, 0, 0, 0][..]);
}

proptest! {
    #[test]
    fn arbitrary_bytes_never_panic(bytes in proptest::collection::vec(any::<u8>(), 0..80), kind in 0_u8..4) {
        let mut topics = Topics::new(id(0, 1), 1);
        topics.handle_subscribe(SubscriberId(1), &topic("t"));
        let _ = topics.handle_packet(&id(1, 1), &bytes.clone().into());
        let _ = topics.handle_packet(&id(1, 1), &[&[kind][..], &bytes].concat().into());
    }

    /// Links fill up and sessions break at any time. No subscriber receives a message twice or out of order. At the end,
    /// every node has the newest value of every other node.
    #[test]
    fn order_holds_through_losses(steps in proptest::collection::vec((0_usize..3, 0_usize..3, 0_u8..6), 1..60)) {
        let mut net = Net::new(3);
        (0..3).for_each(|at| { net.subscribe(at, 1, "said"); net.subscribe(at, 2, "kept"); });
        let mut published = [0_u64; 3];
        for (a, b, step) in steps {
            match step {
                0 | 1 => {
                    published[a] += 1;
                    let text = published[a].to_string();
                    net.publish(a, "said", false, &text).unwrap();
                    net.publish(a, "kept", true, &text).unwrap();
                }
                2 if a != b => drop(net.full.insert((a, b))),
                3 => drop(net.full.remove(&(a, b))),
                4 if a != b => net.disconnect(a, b),
                5 if a != b => { net.connect_one_way(a, b); net.connect_one_way(b, a); }
                _ => net.tick(),
            }
        }
        net.full.clear();
        for a in 0..3 {
            (0..3).filter(|b| a != *b).for_each(|b| net.connect_one_way(a, b));
        }
        (0..2).for_each(|_| net.tick());
        for at in 0..3 {
            let kept = net.inbox.remove(&(at, SubscriberId(2))).unwrap_or_default();
            let received = net.inbox.remove(&(at, SubscriberId(1))).unwrap_or_default();
            for (publisher, count) in published.iter().enumerate() {
                let numbers = |messages: &[Message]| -> Vec<u64> {
                    let of = messages.iter().filter(|message| message.publisher == id(publisher, 1));
                    of.map(|message| text(message).parse().unwrap()).collect()
                };
                let values = numbers(&kept);
                let messages = numbers(&received);
                prop_assert!(values.is_sorted_by(|a, b| a < b), "{values:?}");
                prop_assert!(messages.is_sorted_by(|a, b| a < b), "{messages:?}");
                prop_assert_eq!(values.last().copied().unwrap_or(0), *count);
            }
        }
    }
}
