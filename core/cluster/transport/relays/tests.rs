use std::collections::{BTreeMap, VecDeque};

use super::*;
use crate::cluster::consensus::lease;
use crate::cluster::membership::member::Announcement;
use crate::cluster::membership::sides::SplitPolicy;
use crate::ids::{Boot, ClusterName};

fn name(text: &str) -> NodeName {
    NodeName::new(text).unwrap()
}

///  The node `z` belongs to another cluster.
fn greeting(node: &NodeName) -> Greeting {
    let services = Announcement::default().into_services();
    let id = NodeBoot::new(node.clone(), Boot(1));
    let address = format!("{node}:1");
    Greeting {
        protocol: 1,
        cluster: ClusterName::new(if node.as_str() == "z" { "other" } else { "shop" }).unwrap(),
        member_of: None,
        info: NodeInfo { id, address, http: None, zone: None, weight: 1, services, protocol: 1 },
        groups: Vec::new(),
        modes: Vec::new(),
        lease: lease::Config::default(),
        consistency: SplitPolicy::default(),
        admission: None,
    }
}

#[derive(Default)]
struct World {
    now: MonotonicTime,
    nodes: BTreeMap<NodeName, Relays>,
    log: Vec<String>,
}

impl World {
    /// Each node wants a session with each other one, and has these direct ones.
    fn new(links: &[(&str, &str)]) -> Self {
        let mut world = Self::default();
        let names: BTreeSet<NodeName> = links.iter().flat_map(|(a, b)| [name(a), name(b)]).collect();
        for node in &names {
            let mut relays = Relays::new(node.clone());
            for other in &names {
                relays.handle_known(world.now, other);
            }
            world.nodes.insert(node.clone(), relays);
        }
        for (a, b) in links {
            world.connect(a, b);
        }
        world
    }

    fn connect(&mut self, a: &str, b: &str) {
        for (at, peer) in [(name(a), name(b)), (name(b), name(a))] {
            let actions = self.nodes.get_mut(&at).unwrap().handle_direct_up(self.now, &greeting(&peer).info);
            self.run(&at, actions);
        }
    }

    fn run(&mut self, at: &NodeName, actions: Vec<Action>) {
        let mut queue: VecDeque<_> = actions.into_iter().map(|action| (at.clone(), action)).collect();
        while let Some((at, action)) = queue.pop_front() {
            match action {
                Action::Send { to, frame } => {
                    assert!(self.nodes[&at].relay_for(&to).is_some(), "{at} sends {frame:?} to {to}");
                    let from = greeting(&at).info.id;
                    let ours = frame.needs_greeting().then(|| greeting(&to));
                    let actions = self.nodes.get_mut(&to).unwrap().handle_frame(self.now, &from, frame, ours);
                    queue.extend(actions.into_iter().map(|action| (to.clone(), action)));
                }
                Action::Up(route, _) => self.log.push(format!("{at}: {} via {}", route.peer.node, route.via)),
                Action::Down(route, reason) => self.log.push(format!("{at}: {} {reason:?}", route.peer.node)),
                Action::Receive { from, body, .. } => self.log.push(format!("{at}: {} from {from}", body[0])),
            }
        }
    }

    /// Returns what happened since the last call.
    fn pass(&mut self, millis: u64) -> Vec<String> {
        for _ in 0..millis / 50 {
            self.now += Duration::from_millis(50);
            for node in self.nodes.keys().cloned().collect::<Vec<_>>() {
                let actions = self.nodes.get_mut(&node).unwrap().handle_tick(self.now);
                self.run(&node, actions);
            }
        }
        std::mem::take(&mut self.log)
    }

    /// Returns the effect that sends one byte from `a` to `b`.
    fn cast(&mut self, byte: u8) -> Vec<Action> {
        let mut actions = Vec::new();
        let send = |to: &NodeName, frame: &Frame| {
            actions.push(Action::Send { to: to.clone(), frame: frame.clone() });
            Ok::<(), ()>(())
        };
        let sent = self.nodes.get_mut(&name("a")).unwrap().cast(&name("b"), 1, vec![byte].into(), send);
        assert_eq!(sent, Some(Ok(())));
        actions
    }
}

#[test]
fn a_relay_is_used_after_a_direct_session_had_its_time_and_until_one_is_up() {
    let mut world = World::new(&[("a", "r"), ("b", "r")]);
    assert!(world.pass(2500).is_empty());
    assert_eq!(world.pass(10_000), ["b: a via r", "a: b via r"]);
    world.connect("a", "b");
    assert_eq!(world.pass(10_000), ["a: b Replaced", "b: a Closed"]);
    assert!(world.nodes.values().all(|node| node.wake_at().is_none()), "an intact cluster has no timers");
}

#[test]
fn a_missing_message_ends_the_session_and_no_later_one_is_delivered() {
    let mut world = World::new(&[("a", "r"), ("b", "r")]);
    world.pass(3000);
    let first = world.cast(1);
    let _lost = world.cast(2);
    let third = world.cast(3);
    world.run(&name("a"), [first, third].concat());
    assert_eq!(world.pass(0), ["b: 1 from a", "b: a Closed", "a: b Closed"]);
    assert_eq!(world.pass(100), ["b: a via r", "a: b via r"]);
    let late = world.cast(4);
    assert_eq!(world.pass(400), ["b: a Closed", "a: b Closed", "b: a via r", "a: b via r"]);
    world.run(&name("a"), late);
    assert!(world.pass(1000).is_empty(), "it belongs to a former session");
}

#[test]
fn a_relayed_session_is_no_way_to_a_further_node() {
    let mut world = World::new(&[("a", "b"), ("b", "c"), ("c", "d")]);
    let mut log = world.pass(20_000);
    log.sort();
    assert_eq!(log, ["a: c via b", "b: d via c", "c: a via b", "d: b via c"]);
}

#[test]
fn other_clusters_get_no_relayed_session() {
    assert!(World::new(&[("a", "r"), ("z", "r")]).pass(20_000).is_empty());
}
