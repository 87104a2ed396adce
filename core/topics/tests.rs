//! Tests with several nodes side by side. The test itself is the network between them.

mod announcing;
mod storm;

use std::collections::BTreeMap;

use super::*;
use crate::cluster::topics::Presence;
use crate::ids::Boot;
use crate::names::{ActorAddress, Name};

fn id(node: usize, boot: u64) -> NodeBoot {
    NodeBoot::new(NodeName::new(&format!("n{node}")).unwrap(), Boot(boot))
}

fn topic(name: &str) -> Topic {
    Topic::new(name).unwrap()
}

fn group(name: &str) -> GroupKey {
    GroupKey::Actors(Name::new(name).unwrap())
}

const NOW: MonotonicTime = MonotonicTime::ZERO;

/// Events that one subscriber received, as the numbers that publishers count up.
#[derive(Clone, Debug, PartialEq, Eq)]
enum ReceivedEvent {
    Message(NodeName, u64),
    Missed(NodeName, u64),
}

struct World {
    nodes: Vec<(NodeBoot, Exchange)>,
    config: Config,
    sessions: BTreeMap<(usize, usize), u64>,
    session: u64,
    /// Batches in flight, the oldest first.
    in_flight: Vec<(usize, usize, NodeBoot, Arc<Batch>)>,
    awaiting_retry: Vec<(usize, usize)>,
    received: BTreeMap<(usize, u64), Vec<ReceivedEvent>>,
    recipient_counts: Vec<(u64, NodeBoot, Option<u32>)>,
    subscribed: u64,
}

fn number(body: &Bytes) -> u64 {
    u64::from_le_bytes(body[..8].try_into().unwrap())
}

impl World {
    fn new(nodes: usize, config: &Config) -> Self {
        let nodes = (0..nodes).map(|n| (id(n, 1), Exchange::new(config.clone(), id(n, 1)))).collect();
        let mut world = Self {
            nodes,
            config: config.clone(),
            sessions: BTreeMap::new(),
            session: 0,
            in_flight: Vec::new(),
            awaiting_retry: Vec::new(),
            received: BTreeMap::new(),
            recipient_counts: Vec::new(),
            subscribed: 0,
        };
        world.connect_all();
        world
    }

    fn at(&self, name: &NodeName) -> usize {
        self.nodes.iter().position(|(id, _)| id.node == *name).unwrap()
    }

    fn run(&mut self, node: usize, actions: Vec<Action>) {
        for action in actions {
            match action {
                Action::Deliver { to, event } => {
                    let received = match event {
                        Event::Message(message) => {
                            ReceivedEvent::Message(message.publisher.node.clone(), number(&message.body))
                        }
                        Event::Missed { publisher, count } => ReceivedEvent::Missed(publisher.node, count),
                    };
                    self.received.entry((node, to.0)).or_default().push(received);
                }
                Action::BatchReady(to) => {
                    if let Some(batch) = self.nodes[node].1.take_batch(NOW, &to) {
                        let to = self.at(&to);
                        let id = self.nodes[node].0.clone();
                        self.in_flight.push((node, to, id, batch));
                    }
                }
                Action::SendExpress(to, batch) => {
                    self.in_flight.push((node, self.at(&to), self.nodes[node].0.clone(), batch));
                }
                Action::RetryAfter(to, _) => {
                    let to = self.at(&to);
                    self.awaiting_retry.push((node, to));
                }
                Action::RecipientCount { count_request, node, count } => {
                    self.recipient_counts.push((count_request, node, count));
                }
            }
        }
    }

    fn up(&mut self, a: usize, b: usize) {
        let pair = (a.min(b), a.max(b));
        if a == b || self.sessions.contains_key(&pair) {
            return;
        }
        self.session += 1;
        self.sessions.insert(pair, self.session);
        for (one, other) in [(a, b), (b, a)] {
            let peer = self.nodes[other].0.clone();
            let actions = self.nodes[one].1.handle_session_up(&peer, self.session);
            self.run(one, actions);
        }
    }

    /// Closes the session and drops the batches in flight.
    fn down(&mut self, a: usize, b: usize) {
        let Some(session) = self.sessions.remove(&(a.min(b), a.max(b))) else { return };
        let between = |x: &(usize, usize, NodeBoot, Arc<Batch>)| (x.0, x.1) == (a, b) || (x.0, x.1) == (b, a);
        let lost: Vec<_> = self.in_flight.extract_if(.., |it| between(it)).collect();
        for (one, other) in [(a, b), (b, a)] {
            let peer = self.nodes[other].0.clone();
            let actions = self.nodes[one].1.handle_session_down(&peer, session);
            self.run(one, actions);
        }
        for (from, to, _, batch) in lost {
            let to_name = self.nodes[to].0.node.clone();
            let actions = self.nodes[from].1.handle_failed(&to_name, batch.id(), true);
            self.run(from, actions);
        }
    }

    /// Restarts the node with a new boot, without any state.
    fn reboot(&mut self, node: usize) {
        for other in 0..self.nodes.len() {
            self.down(node, other);
        }
        let next = NodeBoot { boot: self.nodes[node].0.boot.next(), ..self.nodes[node].0.clone() };
        self.nodes[node] = (next.clone(), Exchange::new(self.config.clone(), next));
        self.awaiting_retry.retain(|(from, _)| *from != node);
    }

    fn connect_all(&mut self) {
        for a in 0..self.nodes.len() {
            for b in 0..a {
                self.up(a, b);
            }
        }
    }

    /// Removes one batch in flight. Depending on `fate` it arrives, its response is lost, or it is not accepted.
    fn step(&mut self, which: usize, fate: u8) {
        if self.in_flight.is_empty() {
            return;
        }
        let (from, to, id, batch) = self.in_flight.remove(which % self.in_flight.len());
        let name = self.nodes[to].0.node.clone();
        let mut actions = Vec::new();
        if fate != 1 {
            let bytes: Vec<u8> = batch.pieces().flat_map(|piece| piece.iter().copied()).collect();
            let (reply, more) = self.nodes[to].1.handle_batch(&id, bytes.into()).unwrap();
            self.run(to, more);
            if fate == 0 {
                actions = self.nodes[from].1.handle_reply(&name, batch.id(), &reply);
            }
        }
        match fate {
            1 => actions = self.nodes[from].1.handle_failed(&name, batch.id(), false),
            2 => actions = self.nodes[from].1.handle_failed(&name, batch.id(), true),
            _ => {}
        }
        self.run(from, actions);
    }

    fn run_until_idle(&mut self) {
        loop {
            for (from, to) in std::mem::take(&mut self.awaiting_retry) {
                let to_name = self.nodes[to].0.node.clone();
                let id = self.nodes[from].0.clone();
                if let Some(batch) = self.nodes[from].1.handle_retry(NOW, &to_name) {
                    self.in_flight.push((from, to, id, batch));
                }
            }
            if self.in_flight.is_empty() && self.awaiting_retry.is_empty() {
                return;
            }
            self.step(0, 0);
        }
    }

    fn subscribe(&mut self, node: usize, name: &str) -> u64 {
        self.subscribed += 1;
        let actions = self.nodes[node].1.handle_subscribe(SubscriberId(self.subscribed), &topic(name));
        self.run(node, actions);
        self.subscribed
    }

    fn unsubscribe(&mut self, node: usize, subscriber: u64) {
        let actions = self.nodes[node].1.handle_unsubscribe(SubscriberId(subscriber));
        self.run(node, actions);
    }

    fn publish(&mut self, node: usize, name: &str, retain: bool, value: u64) -> PublishReport {
        let body = Bytes::copy_from_slice(&value.to_le_bytes());
        let (report, actions) = self.nodes[node].1.handle_publish(&topic(name), retain, body, None).unwrap();
        self.run(node, actions);
        report
    }

    fn received(&self, node: usize, subscriber: u64) -> Vec<ReceivedEvent> {
        self.received.get(&(node, subscriber)).cloned().unwrap_or_default()
    }
}

fn message(node: usize, value: u64) -> ReceivedEvent {
    ReceivedEvent::Message(id(node, 1).node, value)
}

fn missed(node: usize, count: u64) -> ReceivedEvent {
    ReceivedEvent::Missed(id(node, 1).node, count)
}

#[test]
fn messages_are_sent_only_to_nodes_with_subscribers() {
    let mut world = World::new(4, &Config::default());
    let listeners =
        [(1, world.subscribe(1, "a")), (1, world.subscribe(1, "a")), (2, world.subscribe(2, "a"))];
    let own = world.subscribe(0, "a");
    let other = world.subscribe(3, "b");
    world.run_until_idle();
    let report = world.publish(0, "a", false, 1);
    assert_eq!(report, PublishReport { local: 1, remote: 3, nodes: 2, lost: 0 });
    assert_eq!(world.in_flight.len(), 2, "the third listens to something else");
    world.run_until_idle();
    for (node, listener) in listeners.into_iter().chain([(0, own)]) {
        assert_eq!(world.received(node, listener), [message(0, 1)]);
    }
    assert_eq!(world.received(3, other), []);
    for (node, listener) in listeners {
        world.unsubscribe(node, listener);
    }
    world.run_until_idle();
    assert_eq!(world.publish(0, "a", false, 2), PublishReport { local: 1, ..PublishReport::default() });
    assert!(world.in_flight.is_empty());
    let body = Bytes::from_static(&[0; 8]);
    let (count, actions) = world.nodes[0].1.handle_publish_local(&topic("b"), body).unwrap();
    assert_eq!((count, actions.len()), (0, 0));
    assert_eq!(world.nodes[0].1.counts().published, 3);
}

#[test]
fn a_later_subscriber_receives_the_retained_value_once() {
    let mut world = World::new(2, &Config::default());
    world.publish(0, "a", true, 1);
    world.publish(0, "a", true, 2);
    world.publish(0, "a", false, 3);
    let first = world.subscribe(1, "a");
    world.run_until_idle();
    let second = world.subscribe(1, "a");
    world.run_until_idle();
    world.publish(0, "a", false, 4);
    world.run_until_idle();
    for listener in [first, second] {
        assert_eq!(world.received(1, listener), [message(0, 2), message(0, 4)], "nothing is missed");
    }
    // After a broken session the value is not delivered twice, and messages in between are counted as missed.
    world.down(0, 1);
    assert_eq!(world.publish(0, "a", false, 5).remote, 0);
    let third = world.subscribe(1, "a");
    assert_eq!(world.received(1, third), [message(0, 2)], "it is current here as long as its node is");
    world.up(0, 1);
    world.run_until_idle();
    assert_eq!(world.received(1, first), [message(0, 2), message(0, 4), missed(0, 1)]);
    // A released value is no longer delivered, even if it was released while the session was down.
    world.down(0, 1);
    let actions = world.nodes[0].1.handle_release(&topic("a"));
    world.run(0, actions);
    world.up(0, 1);
    world.run_until_idle();
    let fourth = world.subscribe(1, "a");
    world.run_until_idle();
    assert_eq!(world.received(1, fourth), []);
    // A node that subscribes again receives the current value again.
    world.publish(0, "a", true, 6);
    world.run_until_idle();
    world.unsubscribe(1, first);
    for listener in [second, third, fourth] {
        world.unsubscribe(1, listener);
    }
    let back = world.subscribe(1, "a");
    world.run_until_idle();
    assert_eq!(world.received(1, back), [message(0, 6)]);
}

#[test]
fn a_retained_value_goes_with_its_node_and_a_new_boot_restarts_the_count() {
    let mut world = World::new(3, &Config::default());
    let listener = world.subscribe(1, "a");
    world.run_until_idle();
    world.publish(0, "a", true, 7);
    world.run_until_idle();
    world.down(0, 1);
    world.nodes[1].1.handle_view(|_| Presence::Alive);
    assert_eq!(world.nodes[1].1.topics().next().unwrap().retained_by, [id(0, 1).node]);
    world.nodes[1].1.handle_view(|_| Presence::Gone);
    assert_eq!(world.nodes[1].1.topics().next().unwrap().retained_by, []);
    // The node kept running without a session. Its messages in between are counted as missed.
    world.publish(0, "a", false, 8);
    world.up(0, 1);
    world.run_until_idle();
    assert_eq!(world.received(1, listener), [message(0, 7), missed(0, 1)]);
    let late = world.subscribe(1, "a");
    assert_eq!(world.received(1, late), [message(0, 7)], "and its value is current again");
    world.reboot(0);
    world.connect_all();
    world.run_until_idle();
    world.publish(0, "a", false, 1);
    world.run_until_idle();
    assert_eq!(
        world.received(1, listener),
        [message(0, 7), missed(0, 1), message(0, 1)],
        "a life that begins misses nothing"
    );
}

#[test]
fn members_are_known_everywhere_until_they_leave_or_their_node_goes() {
    let mut world = World::new(3, &Config::default());
    let group_name = group("crew");
    for (node, actor) in [(0, 1), (1, 1), (1, 2), (2, 9)] {
        let (is_new, actions) = world.nodes[node].1.handle_join(&group_name, actor, Bytes::new());
        assert!(is_new);
        world.run(node, actions);
    }
    assert!(!world.nodes[1].1.handle_join(&group_name, 2, Bytes::new()).0, "twice is once");
    world.run_until_idle();
    let member = |node, actor| ActorAddress { node: id(node, 1), actor };
    let members = |world: &World, node: usize| {
        world.nodes[node].1.members(&group_name).keys().cloned().collect::<Vec<_>>()
    };
    for node in 0..3 {
        assert_eq!(members(&world, node), [member(0, 1), member(1, 1), member(1, 2), member(2, 9)]);
    }
    let (left, actions) = world.nodes[1].1.handle_leave(&group_name, 1);
    assert!(left && !world.nodes[1].1.handle_leave(&group_name, 1).0);
    world.run(1, actions);
    world.run_until_idle();
    world.down(0, 2);
    assert_eq!(members(&world, 0), [member(0, 1), member(1, 2)]);
    assert_eq!(members(&world, 1), [member(0, 1), member(1, 2), member(2, 9)]);
    world.reboot(2);
    world.connect_all();
    world.run_until_idle();
    assert_eq!(members(&world, 0), [member(0, 1), member(1, 2)], "another life has no members yet");
}

#[test]
fn a_stalled_node_costs_bounded_memory_and_learns_how_many_messages_it_missed() {
    let config = Config { wait_at: 100, full_at: 400, ..Config::default() };
    let mut world = World::new(2, &config);
    let listener = world.subscribe(1, "a");
    world.run_until_idle();
    let sent = (1..=50).filter(|value| world.publish(0, "a", false, *value).remote == 1).count();
    assert!((2..20).contains(&sent), "{sent}");
    let congested = world.nodes[0].1.congested_until(&topic("a"));
    assert_eq!(
        congested,
        Some(NOW + config.stalled_after),
        "longer nobody waits for one that does not answer"
    );
    assert_eq!(world.nodes[0].1.counts().lost as usize, 50 - sent);
    world.run_until_idle();
    let mut expected: Vec<ReceivedEvent> = (1..=sent as u64).map(|value| message(0, value)).collect();
    expected.push(missed(0, 50 - sent as u64));
    assert_eq!(world.received(1, listener), expected);
    // A current value that didn't fit into the queue follows later.
    for value in 51..=100 {
        world.publish(0, "a", true, value);
    }
    world.run_until_idle();
    let received = world.received(1, listener);
    assert_eq!(received.last(), Some(&message(0, 100)), "{received:?}");
    assert!(matches!(received[received.len() - 2], ReceivedEvent::Missed(..)), "{received:?}");
}

#[test]
fn each_node_reports_its_number_of_recipients_or_that_it_is_unknown() {
    let mut world = World::new(4, &Config::default());
    for node in [1, 1, 2, 3] {
        world.subscribe(node, "a");
    }
    world.run_until_idle();
    let publish_with_count = |world: &mut World, number| {
        let body = Bytes::from_static(&[0; 8]);
        let published = world.nodes[0].1.handle_publish(&topic("a"), false, body, Some(number)).unwrap();
        world.run(0, published.1);
    };
    publish_with_count(&mut world, 7);
    world.down(0, 3);
    // One answer is lost. The batch is sent again, and its messages are delivered once.
    world.step(0, 2);
    world.run_until_idle();
    world.recipient_counts.sort();
    assert_eq!(world.recipient_counts, [(7, id(1, 1), Some(2)), (7, id(2, 1), Some(1)), (7, id(3, 1), None)]);
    assert_eq!(world.received[&(1, 1)].len(), 1);
}

#[test]
fn outdated_batches_change_nothing() {
    let mut world = World::new(2, &Config::default());
    let first = world.subscribe(1, "a");
    let group_name = group("crew");
    // The outcome of the batch is unknown, so its subscription arrives late.
    let (_, _, from, old) = world.in_flight.pop().unwrap();
    let name = id(0, 1).node;
    let actions = world.nodes[1].1.handle_failed(&name, old.id(), true);
    world.run(1, actions);
    world.unsubscribe(1, first);
    let (_, actions) = world.nodes[1].1.handle_join(&group_name, 4, Bytes::new());
    world.run(1, actions);
    world.run_until_idle();
    let bytes: Vec<u8> = old.pieces().flat_map(|piece| piece.iter().copied()).collect();
    for from in [from, id(1, 0), id(5, 1)] {
        let (_, actions) = world.nodes[0].1.handle_batch(&from, bytes.clone().into()).unwrap();
        assert_eq!(actions, []);
    }
    assert_eq!(world.publish(0, "a", false, 1).remote, 0, "it listens no more");
    assert_eq!(world.nodes[0].1.members(&group_name).len(), 1);
    // Responses to an outdated batch, and its failures, have no effect either.
    assert_eq!(world.nodes[1].1.handle_reply(&name, old.id(), &[0]), []);
    assert_eq!(world.nodes[1].1.handle_failed(&name, old.id(), true), []);
    assert_eq!(world.nodes[1].1.handle_session_down(&id(0, 1), 999), []);
}

#[test]
fn limits_are_enforced() {
    let config = Config { retained_topics_max: 2, retained_bytes_max: 20, ..Config::default() };
    let mut exchange = Exchange::new(config, id(0, 1));
    let body = |len| Bytes::from(vec![0; len]);
    let too_long = exchange.handle_publish(&topic("a"), false, body(MESSAGE_LEN_MAX + 1), None);
    assert_eq!(too_long.unwrap_err(), PublishError::TooLong { len: MESSAGE_LEN_MAX + 1 });
    let mut retain = |name, len| exchange.handle_publish(&topic(name), true, body(len), None).map(drop);
    assert_eq!((retain("a", 8), retain("b", 8)), (Ok(()), Ok(())));
    let full = Err(PublishError::Full { topics: 2, bytes: 20 });
    assert_eq!((retain("c", 1), retain("a", 13), retain("a", 12)), (full, full, Ok(())));
    drop(exchange.handle_release(&topic("a")));
    assert!(exchange.handle_publish(&topic("c"), true, body(12), None).is_ok());
}

#[test]
fn a_publish_to_a_new_topic_seldom_visits_the_others() {
    let mut exchange = Exchange::new(Config { counted_max: 100, ..Config::default() }, id(0, 1));
    for nth in 0..300 {
        exchange.handle_subscribe(SubscriberId(nth), &topic(&format!("live-{nth}")));
    }

    let mut sweeps = 0;
    for nth in 0..3000 {
        let before = exchange.topics.len();
        exchange.handle_publish(&topic(&format!("new-{nth}")), false, Bytes::new(), None).unwrap();
        sweeps += usize::from(exchange.topics.len() <= before);
    }
    assert!((1..=10).contains(&sweeps), "{sweeps} sweeps");
    assert_eq!(exchange.topics().count(), 300);
}

#[test]
fn topics_whose_subscribers_have_left_are_forgotten() {
    let mut world = World::new(2, &Config { counted_max: 10, ..Config::default() });
    world.connect_all();
    for nth in 0..100 {
        let name = format!("room-{nth}");
        let subscriber = world.subscribe(0, &name);
        world.run_until_idle();
        world.publish(0, &name, false, nth);
        world.publish(1, &name, false, nth);
        world.unsubscribe(0, subscriber);
        world.run_until_idle();
    }
    for (_, exchange) in &world.nodes {
        assert!(exchange.topics.len() <= 11, "{} topics", exchange.topics.len());
    }
}
