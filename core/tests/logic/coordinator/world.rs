//! A small world: the state machines of several nodes over a seeded network in virtual time. Consensus is simulated by
//! its contract: one committed state, one leader, and unknown outcomes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tumen_core::cluster::configuration::Key;
use tumen_core::cluster::consensus::control::{BootstrapRecord, Command, ControlState, InSyncUpdate};
use tumen_core::cluster::consensus::lease::{self, Holder, Release, Reply, Request};
use tumen_core::cluster::membership::loopback::Loopback;
use tumen_core::cluster::membership::member::Announcement;
use tumen_core::cluster::membership::member::{NodeInfo, Zone};
use tumen_core::cluster::membership::node_facts::NodeFacts;
use tumen_core::cluster::placement::coordinator::{
    Action, Config, Coordinator, LaggingReplicas, Now, UnreadableReplicas,
};
use tumen_core::cluster::placement::snapshot::{GroupSpec, Mode, Snapshot};
use tumen_core::ids::*;
use tumen_core::partitioner::Partitioner;
use tumen_core::partitions::reconcile::{self, Reconciler};
use tumen_core::partitions::replication::{LossNotAccepted, SealProgress};
use tumen_core::{MonotonicTime, UnixMillis, check};

mod replicas;
mod requests;
mod writes;

enum Event {
    Request(Request),
    Reply(Reply),
    Snapshot(Arc<Snapshot>),
    ReleaseRequested(Vec<Release>),
    /// The leader requests that a partition is abandoned as lost.
    LostReleaseRequested(NodeBoot, PartitionId, Epoch),
    LostReleased(PartitionId, Epoch, Result<SealProgress, LossNotAccepted>),
    Stopped(PartitionId, Epoch),
    Wake,
    Tick,
    Probed(NodeBoot, bool),
    SnapshotOutcome(Option<tumen_core::cluster::consensus::control::CommandOutcome>),
    ConfigureOutcome(Key, Option<tumen_core::cluster::consensus::control::CommandOutcome>),
    InSyncOutcome,
    Control(ControlState),
    InSyncUpdatesRequested(Vec<InSyncUpdate>),
    CheckReplicas,
    Ack(Term, MonotonicTime),
    PeerUp(NodeInfo),
    PeerDown(NodeBoot),
}

pub(crate) struct Node {
    pub(crate) info: NodeInfo,
    pub(crate) coordinator: Coordinator,
    pub(crate) holder: Holder,
    pub(crate) reconcile: Reconciler,
    pub(crate) frozen_until: Option<MonotonicTime>,
    pub(crate) dead: bool,
    missed: Vec<Event>,
    transfers: replicas::Transfers,
}

pub(crate) struct World {
    pub(crate) now: MonotonicTime,
    rng: SmallRng,
    seq: u64,
    queue: BTreeMap<(MonotonicTime, u64), (NodeBoot, Event)>,
    pub(crate) nodes: BTreeMap<NodeBoot, Node>,
    pub(crate) control: ControlState,
    pub(crate) leader: Option<NodeBoot>,
    pub(crate) term: Term,
    config: Config,
    boots: u64,
    /// Weight of the next node that starts.
    pub(crate) weight: u32,
    /// Number of zones over which the next nodes are spread.
    pub(crate) zones: usize,
    /// Nodes for which another process rejects connections, although they are alive.
    pub(crate) refusing: BTreeSet<NodeName>,
    /// Number of proposals per thousand that are committed without a known outcome.
    pub(crate) unknown_outcomes: u32,
    /// Time that a partition's workers take to stop. Without it they stop like a message arrives.
    pub(crate) stop_takes: Option<Duration>,
    /// True while no request for a release arrives.
    pub(crate) loses_release_requests: bool,
    pub(crate) snapshots: Vec<Arc<Snapshot>>,
}

fn machine() -> Loopback {
    Loopback::new("machine", "net")
}

pub(crate) fn name(n: usize) -> NodeName {
    NodeName::new(&format!("node-{n}")).unwrap()
}

impl World {
    pub(crate) fn new(seed: u64, partitions: u32, replication: u32, config: Config) -> Self {
        Self::with(seed, partitions, replication, false, config)
    }

    /// Same as [`Self::new`], with workers whose state is replicated.
    pub(crate) fn replicated(seed: u64, partitions: u32, replication: u32, config: Config) -> Self {
        Self::with(seed, partitions, replication, true, config)
    }

    fn with(seed: u64, partitions: u32, replication: u32, replicated: bool, mut config: Config) -> Self {
        // All nodes are on one machine.
        config.loopback = Some(machine());
        let spec = GroupSpec {
            partitions,
            replication,
            strategy: "balanced".into(),
            mode: Mode::Async,
            partitioner: Partitioner::Hash,
            replicated,
        };
        let bootstrap = BootstrapRecord {
            id: ClusterId(1),
            name: ClusterName::new("test").unwrap(),
            bootstrapped_at: UnixMillis(0),
            generation: Generation::ZERO,
            groups: vec![(GroupId::Users, spec)],
        };
        Self {
            now: MonotonicTime::from_millis(1_000_000),
            rng: SmallRng::seed_from_u64(seed),
            seq: 0,
            queue: BTreeMap::new(),
            nodes: BTreeMap::new(),
            control: ControlState { bootstrap: Some(bootstrap), ..ControlState::default() },
            leader: None,
            term: Term::ZERO,
            config,
            boots: 0,
            weight: 100,
            zones: 0,
            refusing: BTreeSet::new(),
            unknown_outcomes: 0,
            stop_takes: None,
            loses_release_requests: false,
            snapshots: Vec::new(),
        }
    }

    fn clock(&self) -> Now {
        Now { moment: self.now, unix: UnixMillis(self.now.as_nanos() / 1_000_000) }
    }

    fn post_in(&mut self, to: &NodeBoot, wait: Duration, event: Event) {
        self.seq += 1;
        self.queue.insert((self.now + wait, self.seq), (to.clone(), event));
    }

    fn send(&mut self, to: &NodeBoot, event: Event) {
        let wait = Duration::from_micros(self.rng.random_range(50..3000));
        self.post_in(to, wait, event);
    }

    /// The running boot of a node.
    pub(crate) fn boot_of(&self, node: &NodeName) -> Option<NodeBoot> {
        self.nodes
            .values()
            .filter(|n| !n.dead && n.info.name() == node)
            .map(|n| n.info.id.clone())
            .next_back()
    }

    pub(crate) fn start(&mut self, n: usize) -> NodeBoot {
        self.boots += 1;
        let Config { release, upgrade, chosen_mode, .. } = self.config;
        let facts = Some(NodeFacts { release, upgrade, chosen_mode, names: None });
        let info = NodeInfo {
            id: NodeBoot::new(name(n), Boot(self.boots)),
            address: format!("127.0.0.1:{}", 7000 + n),
            http: None,
            zone: n.checked_rem(self.zones).map(|zone| Zone(format!("zone-{zone}").into())),
            weight: self.weight,
            services: Announcement { loopback: Some(machine()), facts, ..Announcement::default() }
                .into_services(),
            protocol: 1,
        };
        let id = info.id.clone();
        let coordinator = Coordinator::new(info.clone(), self.config.clone(), Vec::new());
        let holder = Holder::new(id.clone(), self.config.lease);
        let reconcile = Reconciler::new(id.clone());
        let node = Node {
            info: info.clone(),
            coordinator,
            holder,
            reconcile,
            frozen_until: None,
            dead: false,
            missed: vec![],
            transfers: replicas::Transfers::default(),
        };
        let others: Vec<NodeInfo> = self.nodes.values().filter(|n| !n.dead).map(|n| n.info.clone()).collect();
        self.nodes.insert(id.clone(), node);
        for other in others {
            self.send(&other.id, Event::PeerUp(info.clone()));
            self.send(&id, Event::PeerUp(other));
        }
        self.post_in(&id, Duration::from_millis(5), Event::Wake);
        self.post_in(&id, replicas::CHECK_EVERY, Event::CheckReplicas);
        if let Some(snapshot) = self.control.snapshot.clone() {
            self.send(&id, Event::Snapshot(snapshot));
        }
        id
    }

    pub(crate) fn kill(&mut self, id: &NodeBoot) {
        let Some(node) = self.nodes.get_mut(id) else { return };
        node.dead = true;
        if self.leader.as_ref() == Some(id) {
            self.leader = None;
        }
        let others: Vec<NodeBoot> = self.alive().filter(|other| other != id).collect();
        for other in others {
            self.send(&other, Event::PeerDown(id.clone()));
        }
    }

    /// Closes all sessions with a node, and starts new ones after `wait`.
    pub(crate) fn interrupt(&mut self, id: &NodeBoot, wait: Duration) {
        let info = self.nodes[id].info.clone();
        let others: Vec<NodeBoot> = self.alive().filter(|other| other != id).collect();
        for other in others {
            self.send(&other, Event::PeerDown(id.clone()));
            self.post_in(&other, wait, Event::PeerUp(info.clone()));
        }
    }

    pub(crate) fn freeze(&mut self, id: &NodeBoot, lasts: Duration) {
        let until = self.now + lasts;
        if let Some(node) = self.nodes.get_mut(id) {
            node.frozen_until = Some(until);
            if self.leader.as_ref() == Some(id) {
                self.leader = None;
            }
        }
        self.post_in(id, lasts, Event::Wake);
    }

    fn alive(&self) -> impl Iterator<Item = NodeBoot> {
        let alive: Vec<NodeBoot> =
            self.nodes.values().filter(|n| !n.dead).map(|n| n.info.id.clone()).collect();
        alive.into_iter()
    }

    pub(crate) fn is_frozen(&self, id: &NodeBoot) -> bool {
        self.nodes[id].frozen_until.is_some_and(|until| self.now < until)
    }

    /// Elects a running node that is not frozen, preferably a member of the latest snapshot.
    pub(crate) fn elect(&mut self) {
        let running: Vec<NodeBoot> = self.alive().filter(|id| !self.is_frozen(id)).collect();
        if running.is_empty() {
            return;
        }
        let winner = running[self.rng.random_range(0..running.len())].clone();
        self.lead(&winner);
    }

    pub(crate) fn lead(&mut self, winner: &NodeBoot) {
        self.term = self.term.next();
        self.leader = Some(winner.clone());
        let now = self.clock();
        let term = self.term;
        let control = self.control.clone();
        for id in self.alive().collect::<Vec<_>>() {
            let leader = Some(winner.node.clone());
            let node = self.nodes.get_mut(&id).unwrap();
            let mut actions = node.coordinator.handle_control(now, &control);
            actions.extend(node.coordinator.handle_leadership(now, leader, term, true));
            let lease_actions = node.holder.handle_leader(now.moment, winner.node.clone());
            self.run(&id, actions);
            self.run_lease(&id, lease_actions);
        }
        self.post_in(winner, Duration::from_millis(1), Event::Ack(term, now.moment));
    }

    fn run(&mut self, me: &NodeBoot, actions: Vec<Action>) {
        check!(self.nodes[me].coordinator);
        for action in actions {
            match action {
                Action::SendLeaseReply(reply) => {
                    let to = reply.to.clone();
                    self.send(&to, Event::Reply(reply));
                }
                Action::RequestRelease { .. } if self.loses_release_requests => {}
                Action::RequestRelease { to, partitions, .. } => {
                    self.send(&to, Event::ReleaseRequested(partitions));
                }
                Action::RequestLostRelease { to, partition, epoch } => {
                    self.send(&to, Event::LostReleaseRequested(me.clone(), partition, epoch));
                }
                Action::Probe { node, .. } => {
                    let rejected =
                        self.refusing.contains(&node.node) || !self.alive().any(|id| id.node == node.node);
                    self.send(me, Event::Probed(node, rejected));
                }
                Action::WakeAt(at) => {
                    let wait = at.since(self.now);
                    self.post_in(me, wait + Duration::from_micros(1), Event::Tick);
                }
                Action::Propose(command) => self.commit(me, &command),
            }
        }
    }

    fn commit(&mut self, me: &NodeBoot, command: &Command) {
        let leads = self.leader.as_ref() == Some(me);
        if let Command::UpdateInSync(_) = command {
            return self.commit_in_sync_updates(me, command, leads);
        }
        if let Command::Configure(write) = command {
            return self.commit_write(me, write, leads);
        }
        if !leads {
            return self.send(me, Event::SnapshotOutcome(None));
        }
        let lost = self.rng.random_range(0..1000) < self.unknown_outcomes;
        if lost && self.rng.random_bool(0.5) {
            return self.post_in(me, Duration::from_millis(300), Event::SnapshotOutcome(None));
        }
        let before = self.control.version();
        let outcome = self.control.apply(command);
        if self.control.version() != before {
            let snapshot = self.control.snapshot.clone().unwrap();
            if let Some(previous) = self.snapshots.last() {
                self.check_promoted(previous, &snapshot);
            }
            self.snapshots.push(snapshot.clone());
            for id in self.alive().collect::<Vec<_>>() {
                self.send(&id, Event::Snapshot(snapshot.clone()));
            }
        } else {
            assert!(
                matches!(outcome, tumen_core::cluster::consensus::control::CommandOutcome::Conflict { .. }),
                "a leader proposed what is refused: {outcome:?}"
            );
        }
        self.send(me, Event::SnapshotOutcome(if lost { None } else { Some(outcome) }));
    }

    fn run_lease(&mut self, me: &NodeBoot, actions: Vec<lease::Action>) {
        check!(self.nodes[me].holder);
        for action in actions {
            if let lease::Action::SendRequest { to, request } = action {
                let to = to.and_then(|to| self.boot_of(&to)).or_else(|| self.leader.clone());
                if let Some(to) = to {
                    self.send(&to, Event::Request(request));
                }
            }
        }
        let at = self.nodes[me].holder.wake_at();
        let wait = at.since(self.now).max(Duration::from_millis(1));
        self.post_in(me, wait, Event::Wake);
    }

    fn run_reconcile(&mut self, me: &NodeBoot, actions: Vec<reconcile::Action>) {
        let now = self.now;
        let mut released = Vec::new();
        for action in actions {
            match action {
                reconcile::Action::Stop { partition, epoch } => match self.stop_takes {
                    Some(wait) => self.post_in(me, wait, Event::Stopped(partition, epoch)),
                    None => self.send(me, Event::Stopped(partition, epoch)),
                },
                reconcile::Action::Start { .. } => {}
                reconcile::Action::Release { partition, epoch } => {
                    released.push(Release { partition, epoch });
                }
            }
        }
        if !released.is_empty() {
            let holder = &mut self.nodes.get_mut(me).unwrap().holder;
            holder.record_releases(now, released);
            let lease_actions = holder.handle_wake(now);
            self.run_lease(me, lease_actions);
        }
    }

    fn deliver(&mut self, to: &NodeBoot, event: Event) {
        let now = self.clock();
        let moment = now.moment;
        let Some(node) = self.nodes.get_mut(to).filter(|node| !node.dead) else { return };
        if node.frozen_until.is_some_and(|until| moment < until) {
            node.missed.push(event);
            return;
        }
        if node.frozen_until.take().is_some() {
            for missed in std::mem::take(&mut node.missed) {
                self.deliver(to, missed);
            }
        }
        let node = self.nodes.get_mut(to).unwrap();
        match event {
            Event::Request(request) => {
                let actions = node.coordinator.handle_lease_request(now, &request);
                self.run(to, actions);
            }
            Event::Reply(reply) => {
                let actions = node.holder.handle_reply(moment, reply);
                self.run_lease(to, actions);
            }
            Event::Snapshot(snapshot) => {
                let control = ControlState { snapshot: Some(snapshot.clone()), ..self.control.clone() };
                let stops = node.reconcile.handle_snapshot(&snapshot);
                let lease_actions = if node.reconcile.version() == snapshot.version {
                    node.holder.handle_snapshot_applied(moment, &snapshot)
                } else {
                    Vec::new()
                };
                let actions = node.coordinator.handle_control(now, &control);
                self.run_reconcile(to, stops);
                self.run_lease(to, lease_actions);
                self.run(to, actions);
            }
            Event::ReleaseRequested(releases) => {
                for Release { partition, epoch } in releases {
                    let actions =
                        self.nodes.get_mut(to).unwrap().reconcile.handle_release_requested(partition, epoch);
                    self.run_reconcile(to, actions);
                }
            }
            Event::LostReleaseRequested(leader, partition, epoch) => {
                self.release_lost(to, &leader, partition, epoch);
            }
            Event::LostReleased(partition, epoch, response) => {
                let actions = node.coordinator.handle_lost_release(now, partition, epoch, Some(response));
                self.run(to, actions);
            }
            Event::Stopped(partition, epoch) => {
                let actions = node.reconcile.handle_stopped(partition, epoch);
                self.run_reconcile(to, actions);
            }
            Event::Wake => {
                let actions = node.holder.handle_wake(moment);
                if !actions.is_empty() {
                    self.run_lease(to, actions);
                }
            }
            Event::Tick => {
                let actions = node.coordinator.handle_tick(now);
                self.run(to, actions);
            }
            Event::Probed(id, rejected) => {
                let actions = node.coordinator.handle_probed(now, &id, rejected);
                self.run(to, actions);
            }
            Event::SnapshotOutcome(outcome) => {
                let actions = node.coordinator.handle_snapshot_outcome(now, outcome.as_ref());
                self.run(to, actions);
            }
            Event::ConfigureOutcome(key, outcome) => {
                let actions = node.coordinator.handle_configure_outcome(now, &key, outcome.as_ref());
                self.run(to, actions);
            }
            Event::InSyncOutcome => {
                let actions = node.coordinator.handle_in_sync_outcome(now);
                self.run(to, actions);
            }
            Event::Control(control) => {
                let actions = node.coordinator.handle_control(now, &control);
                self.run(to, actions);
            }
            Event::InSyncUpdatesRequested(updates) => {
                let actions = node.coordinator.handle_in_sync_updates(now, updates);
                self.run(to, actions.unwrap_or_default());
            }
            Event::CheckReplicas => self.check_replicas(to),
            Event::Ack(term, stamp) => {
                if self.leader.as_ref() == Some(to) && term == self.term {
                    if self.most_nodes_answer() {
                        let node = self.nodes.get_mut(to).expect("a node that leads");
                        let actions = node.coordinator.handle_quorum_ack(now, term, stamp);
                        self.run(to, actions);
                    }
                    self.post_in(to, Duration::from_millis(150), Event::Ack(term, moment));
                }
            }
            Event::PeerUp(info) => {
                let actions = node.coordinator.handle_peer_up(now, &info);
                self.run(to, actions);
            }
            Event::PeerDown(id) => {
                let actions = node.coordinator.handle_peer_down(now, &id);
                self.run(to, actions);
            }
        }
    }

    /// Lets time pass, and checks after each event that no two nodes serve the same partition.
    pub(crate) fn pass(&mut self, time: Duration) {
        let end = self.now + time;
        while let Some(entry) = self.queue.first_entry() {
            if entry.key().0 > end {
                break;
            }
            let ((at, _), (to, event)) = entry.remove_entry();
            self.now = self.now.max(at);
            self.deliver(&to, event);
            self.check_one_primary();
        }
        self.now = end;
    }

    /// Returns whether fewer than half of the living nodes are frozen.
    fn most_nodes_answer(&self) -> bool {
        let living = self.nodes.iter().filter(|(_, node)| !node.dead);
        let (frozen, awake): (Vec<_>, Vec<_>) = living.partition(|(id, _)| self.is_frozen(id));
        frozen.len() < awake.len()
    }

    fn check_one_primary(&self) {
        let mut serving: BTreeMap<PartitionId, (&NodeBoot, Epoch)> = BTreeMap::new();
        for (id, node) in &self.nodes {
            // A frozen process does not respond now, and checks its lease before it responds later.
            if node.dead || self.is_frozen(id) || !node.holder.holds(self.now) {
                continue;
            }
            for (partition, epoch) in node.reconcile.serving() {
                let other = serving.insert(partition, (id, epoch));
                assert!(
                    other.is_none(),
                    "at {}: {partition} is served by {id}@{epoch} and {other:?}",
                    self.now
                );
            }
        }
    }

    /// Reports to every node that exactly these replicas cannot be read on their nodes.
    pub(crate) fn report_unreadable(&mut self, unreadable: &UnreadableReplicas) {
        let now = self.clock();
        for id in self.alive().collect::<Vec<_>>() {
            let actions =
                self.nodes.get_mut(&id).unwrap().coordinator.handle_unreadable(now, unreadable.clone());
            self.run(&id, actions);
        }
    }

    /// Reports to every node that this one responds on its data lane only.
    pub(crate) fn report_stalled(&mut self, id: &NodeBoot) {
        let now = self.clock();
        for node in self.alive().collect::<Vec<_>>() {
            self.nodes.get_mut(&node).unwrap().coordinator.handle_peer_stalled(now, id);
        }
    }

    /// Gives every node these reports about replicas that lag.
    pub(crate) fn report_lagging(&mut self, reports: &LaggingReplicas) {
        let now = self.clock();
        for id in self.alive().collect::<Vec<_>>() {
            let actions = self.nodes.get_mut(&id).unwrap().coordinator.handle_lagging(now, reports.clone());
            self.run(&id, actions);
        }
    }

    /// Boots that serve each partition at present, with a lease.
    pub(crate) fn served(&self) -> BTreeMap<PartitionId, NodeBoot> {
        let mut served = BTreeMap::new();
        for (id, node) in &self.nodes {
            if !node.dead && !self.is_frozen(id) && node.holder.holds(self.now) {
                served.extend(node.reconcile.serving().map(|(partition, _)| (partition, id.clone())));
            }
        }
        served
    }

    pub(crate) fn snapshot(&self) -> &Snapshot {
        self.control.snapshot.as_ref().expect("there is a snapshot")
    }

    pub(crate) fn chance(&mut self, below: u32) -> u32 {
        self.rng.random_range(0..below)
    }

    pub(crate) fn running(&self) -> BTreeSet<NodeBoot> {
        self.alive().filter(|id| !self.is_frozen(id)).collect()
    }
}
