//! A simulation of many memberships, driven by one seed: sessions, delays, losses, crashes and freezes in virtual time.
//!
//! A session is an ordered stream, as in the transport. A node is dialled until it is forgotten. A crash closes its
//! sessions immediately, and a broken link closes them after `BREAK_DETECTED_AFTER`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::{Action, Config, Liveness, Membership, View};
use crate::cluster::membership::member::{NodeInfo, WEIGHT_DEFAULT};
use crate::ids::{Boot, NodeBoot, NodeName};
use crate::random::SeededRng;
use crate::time::MonotonicTime;
use crate::wire::PROTOCOL;

/// Time from the failure of a link until both nodes' sessions close.
pub(super) const BREAK_DETECTED_AFTER: Duration = Duration::from_secs(1);
const REDIAL_AFTER: Duration = Duration::from_millis(200);

pub(super) fn name(at: usize) -> NodeName {
    NodeName::new(&format!("node-{at:04}")).unwrap()
}

pub(super) fn info(at: usize, boot: u64) -> NodeInfo {
    NodeInfo {
        id: NodeBoot::new(name(at), Boot(boot)),
        address: format!("10.0.{}.{}:7100", at / 256, at % 256),
        http: Some(format!("10.0.{}.{}:8100", at / 256, at % 256)),
        zone: None,
        weight: WEIGHT_DEFAULT,
        services: vec!["kv".into()],
        protocol: PROTOCOL,
    }
}

pub(super) struct World {
    pub(super) now: MonotonicTime,
    pub(super) config: Config,
    /// Number of lost packets per thousand.
    pub(super) loss: u64,
    pub(super) packets: u64,
    rng: SeededRng,
    nodes: BTreeMap<usize, Node>,
    sessions: BTreeSet<(usize, usize)>,
    broken: BTreeSet<(usize, usize)>,
    /// Arrival time of the last packet in each direction, because streams keep their order.
    arrivals: BTreeMap<(usize, usize), MonotonicTime>,
    queue: BTreeMap<(MonotonicTime, u64), Event>,
    queued: u64,
    /// Each time that a node was first marked as down: by which node, and which boot.
    pub(super) alarms: Vec<(MonotonicTime, usize, NodeBoot)>,
}

struct Node {
    membership: Membership,
    boot: u64,
    dialled: BTreeSet<usize>,
    frozen_until: MonotonicTime,
    view: Arc<View>,
}

enum Event {
    Wake { node: usize, boot: u64 },
    Packet { from: usize, to: usize, to_boot: u64, packet: Bytes },
    Dial { from: usize, boot: u64, to: usize },
    Up { node: usize, boot: u64, peer: usize, peer_boot: u64 },
    Down { node: usize, peer: usize, peer_boot: u64 },
    BreakNoticed { pair: (usize, usize) },
}

impl World {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            now: MonotonicTime::from_millis(3_600_000),
            config: Config::default(),
            loss: 0,
            packets: 0,
            rng: SeededRng(seed),
            nodes: BTreeMap::new(),
            sessions: BTreeSet::new(),
            broken: BTreeSet::new(),
            arrivals: BTreeMap::new(),
            queue: BTreeMap::new(),
            queued: 0,
            alarms: Vec::new(),
        }
    }

    /// Starts a process, which dials its seeds forever.
    pub(super) fn start(&mut self, at: usize, boot: u64, seeds: &[usize]) {
        let seed = self.rng.draw();
        let (membership, actions) =
            Membership::new(self.config.clone(), info(at, boot), None, seed, self.now).unwrap();
        let view = membership.view().clone();
        assert_eq!(view.live_nodes(), [name(at)], "alone, and never empty");
        let node =
            Node { membership, boot, dialled: BTreeSet::new(), frozen_until: MonotonicTime::ZERO, view };
        self.nodes.insert(at, node);
        self.run_actions(at, actions);
        seeds.iter().for_each(|seed| self.dial(at, *seed));
    }

    /// `kill -9`: the operating system closes its connections.
    pub(super) fn kill(&mut self, at: usize) {
        self.end_sessions_of(at);
        self.nodes.remove(&at);
    }

    fn end_sessions_of(&mut self, at: usize) {
        let pairs: Vec<_> = self.sessions.iter().filter(|(a, b)| *a == at || *b == at).copied().collect();
        pairs.into_iter().for_each(|(a, b)| self.end_session(a, b));
    }

    fn end_session(&mut self, a: usize, b: usize) {
        if self.sessions.remove(&(a, b)) {
            for (node, peer) in [(a, b), (b, a)] {
                let peer_boot = self.boot(peer);
                let at = self.arrival(node, peer);
                self.push(at, Event::Down { node, peer, peer_boot });
            }
        }
    }

    pub(super) fn leave(&mut self, at: usize) {
        let actions = self.nodes.get_mut(&at).unwrap().membership.handle_leave(self.now);
        self.run_actions(at, actions);
    }

    /// `SIGSTOP`, and `SIGCONT` later.
    pub(super) fn freeze(&mut self, at: usize, until: MonotonicTime) {
        self.nodes.get_mut(&at).unwrap().frozen_until = until;
    }

    pub(super) fn break_link(&mut self, a: usize, b: usize) {
        let pair = (a.min(b), a.max(b));
        self.broken.insert(pair);
        self.push(self.now + BREAK_DETECTED_AFTER, Event::BreakNoticed { pair });
    }

    pub(super) fn heal(&mut self) {
        self.broken.clear();
    }

    pub(super) fn membership(&mut self, at: usize) -> &mut Membership {
        &mut self.nodes.get_mut(&at).unwrap().membership
    }

    pub(super) fn effects(&mut self, at: usize, actions: Vec<Action>) {
        self.run_actions(at, actions);
    }

    pub(super) fn view(&self, at: usize) -> &View {
        &self.nodes[&at].view
    }

    pub(super) fn sessions(&self) -> usize {
        self.sessions.len()
    }

    /// Returns whether each running node considers exactly the running nodes alive, in their present boots.
    pub(super) fn converged(&self) -> bool {
        let running: Vec<_> =
            self.nodes.iter().map(|(at, node)| NodeBoot::new(name(*at), Boot(node.boot))).collect();
        self.nodes.values().all(|node| {
            let mut alive = node.view.alive().map(super::ObservedNode::id);
            running.iter().all(|id| alive.next() == Some(id)) && alive.next().is_none()
        })
    }

    /// Runs until `done` returns true, which is checked each millisecond, for at most `limit`. Returns the elapsed time.
    pub(super) fn run_until(
        &mut self,
        limit: Duration,
        mut done: impl FnMut(&Self) -> bool,
    ) -> Option<Duration> {
        let start = self.now;
        while self.now.since(start) < limit {
            if done(self) {
                return Some(self.now.since(start));
            }
            self.run_for(Duration::from_millis(1));
        }
        None
    }

    pub(super) fn run_for(&mut self, time: Duration) {
        let end = self.now + time;
        while self.queue.first_key_value().is_some_and(|((at, _), _)| *at <= end) {
            self.step();
        }
        self.now = end;
    }

    fn step(&mut self) {
        let Some(((at, _), event)) = self.queue.pop_first() else { return };
        self.now = at;

        match event {
            Event::Wake { node, boot } => {
                if let Some(until) = self.frozen(node) {
                    return self.push(until, Event::Wake { node, boot });
                }
                self.handle_event(node, boot, Membership::handle_timer);
            }
            Event::Packet { from, to, to_boot, packet } => {
                if let Some(until) = self.frozen(to) {
                    return self.push(until, Event::Packet { from, to, to_boot, packet });
                }
                self.handle_event(to, to_boot, |membership, now| {
                    // A packet can be rejected only because its session was closed while it was in flight.
                    membership.handle_packet(now, &name(from), &packet).unwrap_or_default()
                });
            }
            Event::Dial { from, boot, to } => self.connect(from, boot, to),
            Event::Up { node, boot, peer, peer_boot } => {
                if let Some(until) = self.frozen(node) {
                    return self.push(until, Event::Up { node, boot, peer, peer_boot });
                }
                self.handle_event(node, boot, |membership, now| {
                    membership.handle_session_up(now, &info(peer, peer_boot))
                });
            }
            Event::Down { node, peer, peer_boot } => {
                if let Some(until) = self.frozen(node) {
                    return self.push(until, Event::Down { node, peer, peer_boot });
                }
                let gone = NodeBoot::new(name(peer), Boot(peer_boot));
                self.handle_event(node, self.boot(node), |membership, now| {
                    membership.handle_session_down(now, &gone)
                });
            }
            Event::BreakNoticed { pair } => {
                if self.broken.contains(&pair) {
                    let (a, b) = pair;
                    self.end_session(a, b);
                }
            }
        }
    }

    fn handle_event(
        &mut self,
        at: usize,
        boot: u64,
        handler: impl FnOnce(&mut Membership, MonotonicTime) -> Vec<Action>,
    ) {
        let now = self.now;
        let Some(node) = self.nodes.get_mut(&at).filter(|node| node.boot == boot) else { return };
        let actions = handler(&mut node.membership, now);
        self.run_actions(at, actions);
    }

    fn run_actions(&mut self, at: usize, actions: Vec<Action>) {
        let boot = self.boot(at);
        for action in actions {
            match action {
                Action::Send { to, packet } => self.send(at, &to, packet),
                Action::WakeAt(moment) => self.push(moment.max(self.now), Event::Wake { node: at, boot }),
                Action::ViewChanged(view) => self.check_view(at, view),
                Action::Dial { node, .. } => self.dial(at, number(&node)),
                Action::Forget { node } => {
                    self.nodes.get_mut(&at).unwrap().dialled.remove(&number(&node));
                }
            }
        }
    }

    fn check_view(&mut self, at: usize, view: Arc<View>) {
        let node = self.nodes.get_mut(&at).unwrap();
        assert!(view.nodes.is_sorted_by(|a, b| a.name() < b.name()), "sorted and unique");
        assert!(view.is_alive(&NodeBoot::new(name(at), Boot(node.boot))), "always with itself");
        assert!(view.number > node.view.number);
        for observed in view.nodes.iter().filter(|observed| observed.state == Liveness::Down) {
            if node.view.is_alive(observed.id()) {
                self.alarms.push((self.now, at, observed.id().clone()));
            }
        }
        node.view = view;
    }

    fn send(&mut self, from: usize, to: &NodeName, packet: Bytes) {
        let to = number(to);
        let pair = (from.min(to), from.max(to));
        if !self.sessions.contains(&pair) {
            return;
        }
        self.packets += 1;
        if self.broken.contains(&pair) || self.rng.below(1000) < self.loss {
            return;
        }
        let at = self.arrival(from, to);
        let to_boot = self.boot(to);
        self.push(at, Event::Packet { from, to, to_boot, packet });
    }

    fn arrival(&mut self, from: usize, to: usize) -> MonotonicTime {
        let delay = Duration::from_micros(200 + self.rng.below(2000));
        let last = self.arrivals.entry((from, to)).or_insert(MonotonicTime::ZERO);
        *last = (*last).max(self.now + delay);
        *last
    }

    fn dial(&mut self, from: usize, to: usize) {
        let boot = self.boot(from);
        if self.nodes.get_mut(&from).unwrap().dialled.insert(to) {
            self.push(self.now, Event::Dial { from, boot, to });
        }
    }

    fn connect(&mut self, from: usize, boot: u64, to: usize) {
        let wanted = |node: &Node| node.boot == boot && node.dialled.contains(&to);
        if !self.nodes.get(&from).is_some_and(wanted) {
            return;
        }
        let pair = (from.min(to), from.max(to));
        let reachable =
            !self.broken.contains(&pair) && self.frozen(to).is_none() && self.frozen(from).is_none();
        if reachable && from != to && self.nodes.contains_key(&to) && self.sessions.insert(pair) {
            let peer_boot = self.boot(to);
            let here = self.arrival(to, from);
            self.push(here, Event::Up { node: from, boot, peer: to, peer_boot });
            let there = self.arrival(from, to);
            self.push(there, Event::Up { node: to, boot: peer_boot, peer: from, peer_boot: boot });
        }
        self.push(self.now + REDIAL_AFTER, Event::Dial { from, boot, to });
    }

    fn frozen(&self, at: usize) -> Option<MonotonicTime> {
        self.nodes.get(&at).map(|node| node.frozen_until).filter(|until| *until > self.now)
    }

    fn boot(&self, at: usize) -> u64 {
        self.nodes.get(&at).map_or(0, |node| node.boot)
    }

    fn push(&mut self, at: MonotonicTime, event: Event) {
        self.queued += 1;
        self.queue.insert((at, self.queued), event);
    }
}

fn number(name: &NodeName) -> usize {
    name.as_str().trim_start_matches("node-").parse().unwrap()
}
