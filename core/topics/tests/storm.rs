//! Random sequences of all events.

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;

use super::*;

#[derive(Clone, Debug)]
enum Action {
    Subscribe(usize, bool),
    Unsubscribe(usize),
    Join(usize, u64),
    Leave(usize, u64),
    Publish(usize, bool),
    Step(usize, u8),
    Down(usize, usize),
    Up(usize, usize),
    Reboot(usize),
    Retry,
}

fn action() -> impl Strategy<Value = Action> {
    let node = 0..3_usize;
    prop_oneof![
        3 => (node.clone(), any::<bool>()).prop_map(|(node, first)| Action::Subscribe(node, first)),
        2 => (0..20_usize).prop_map(Action::Unsubscribe),
        1 => (node.clone(), 0..3_u64).prop_map(|(node, actor)| Action::Join(node, actor)),
        1 => (node.clone(), 0..3_u64).prop_map(|(node, actor)| Action::Leave(node, actor)),
        8 => (node.clone(), any::<bool>()).prop_map(|(node, first)| Action::Publish(node, first)),
        8 => (0..9_usize, prop_oneof![8 => Just(0_u8), 1 => Just(1), 1 => Just(2)])
            .prop_map(|(which, fate)| Action::Step(which, fate)),
        1 => (node.clone(), node.clone()).prop_map(|(a, b)| Action::Down(a, b)),
        2 => (node.clone(), node.clone()).prop_map(|(a, b)| Action::Up(a, b)),
        1 => node.prop_map(Action::Reboot),
        2 => Just(Action::Retry),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(400))]

    /// Batches are lost or delayed, sessions break and nodes restart. Each subscriber receives each publisher's
    /// messages in order, without duplicates, and with the exact number of missed ones. In the end all nodes know all
    /// subscribers and members.
    #[test]
    fn all_nodes_agree_in_the_end_and_messages_arrive_in_order(
        actions in proptest::collection::vec(action(), 1..120),
        narrow in any::<bool>(),
    ) {
        let config = if narrow {
            Config { wait_at: 60, full_at: 150, batch_len: 80, ..Config::default() }
        } else {
            Config::default()
        };
        let mut world = World::new(3, &config);
        let names = ["a", "b"];
        // Each subscriber belongs to one boot of its node.
        let mut subscribers: BTreeMap<u64, (usize, &str)> = BTreeMap::new();
        let mut members: BTreeSet<(usize, u64)> = BTreeSet::new();
        // Latest message of each node in its present boot. The numbers of a boot start at the boot's id times one
        // thousand.
        let mut last = BTreeMap::new();
        for action in actions {
            match action {
                Action::Subscribe(node, first) => {
                    let name = names[usize::from(first)];
                    let subscriber = world.subscribe(node, name);
                    subscribers.insert(subscriber, (node, name));
                }
                Action::Unsubscribe(nth) => {
                    if let Some((&subscriber, &(node, _))) = subscribers.iter().nth(nth) {
                        world.unsubscribe(node, subscriber);
                        subscribers.remove(&subscriber);
                    }
                }
                Action::Join(node, actor) => {
                    let (_, effects) = world.nodes[node].1.handle_join(&group("g"), actor, Bytes::new());
                    world.run(node, effects);
                    members.insert((node, actor));
                }
                Action::Leave(node, actor) => {
                    let (_, effects) = world.nodes[node].1.handle_leave(&group("g"), actor);
                    world.run(node, effects);
                    members.remove(&(node, actor));
                }
                Action::Publish(node, first) => {
                    let name = names[usize::from(first)];
                    let boot = world.nodes[node].0.boot.0;
                    let next = last.get(&(node, name)).map_or(boot * 1000, |last| last + 1_u64);
                    let next = next.max(boot * 1000);
                    last.insert((node, name), next);
                    world.publish(node, name, false, next);
                }
                Action::Step(which, fate) => world.step(which, fate),
                Action::Down(a, b) if a != b => world.down(a, b),
                Action::Up(a, b) => world.up(a, b),
                Action::Down(..) => {}
                Action::Reboot(node) => {
                    world.reboot(node);
                    subscribers.retain(|_, (at, _)| *at != node);
                    members.retain(|(at, _)| *at != node);
                }
                Action::Retry => {
                    for (from, to) in std::mem::take(&mut world.awaiting_retry) {
                        let name = world.nodes[to].0.node.clone();
                        let id = world.nodes[from].0.clone();
                        if let Some(batch) = world.nodes[from].1.handle_retry(NOW, &name) {
                            world.in_flight.push((from, to, id, batch));
                        }
                    }
                }
            }
        }
        world.connect_all();
        world.run_until_idle();
        for (at, (_, exchange)) in world.nodes.iter().enumerate() {
            for name in names {
                let state = exchange.topics.get(&topic(name));
                for (other, (id, _)) in world.nodes.iter().enumerate().filter(|(other, _)| *other != at) {
                    let listen = subscribers.values().filter(|(node, of)| (*node, *of) == (other, name));
                    let known = state.and_then(|state| state.remote_subscribers.get(&id.node));
                    prop_assert_eq!(known.map_or(0, |it| it.count as usize), listen.count());
                }
            }
            let expected: Vec<ActorAddress> = members
                .iter()
                .map(|(node, actor)| ActorAddress { node: world.nodes[*node].0.clone(), actor: *actor })
                .collect();
            prop_assert_eq!(exchange.members(&group("g")).keys().cloned().collect::<Vec<_>>(), expected);
        }
        for ((node, subscriber), received) in &world.received {
            let mut last_values: BTreeMap<&NodeName, u64> = BTreeMap::new();
            let mut gaps: BTreeMap<&NodeName, u64> = BTreeMap::new();
            for event in received {
                match event {
                    ReceivedEvent::Missed(by, count) => *gaps.entry(by).or_default() += count,
                    ReceivedEvent::Message(by, value) => {
                        let gap = gaps.remove(by).unwrap_or_default();
                        if let Some(before) = last_values.insert(by, *value).filter(|it| it / 1000 == value / 1000) {
                            prop_assert_eq!(before + gap + 1, *value, "{} {} {:?}", node, subscriber, received);
                        }
                    }
                }
            }
        }
        // A remaining subscriber that received a message of a node's present boot knows exactly how many messages that
        // boot has published.
        for (subscriber, (node, name)) in &subscribers {
            for (publisher, (id, _)) in world.nodes.iter().enumerate() {
                let received = world.received(*node, *subscriber);
                let of = |piece: &&ReceivedEvent| matches!(piece, ReceivedEvent::Message(by, _) | ReceivedEvent::Missed(by, _) if *by == id.node);
                let pieces: Vec<&ReceivedEvent> = received.iter().filter(of).collect();
                let at = pieces.iter().rposition(|it| matches!(it, ReceivedEvent::Message(..)));
                let Some(at) = at else { continue };
                let ReceivedEvent::Message(_, value) = pieces[at] else { continue };
                let missed: u64 = pieces[at..].iter().map(|it| if let ReceivedEvent::Missed(_, count) = it { *count } else { 0 }).sum();
                if value / 1000 == id.boot.0 {
                    prop_assert_eq!(Some(value + missed), last.get(&(publisher, *name)).copied(), "{:?}", received);
                }
            }
        }
    }
}
