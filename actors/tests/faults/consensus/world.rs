//! Nodes that run only consensus, in one process, over links that can be disconnected.

// Each test binary uses a part of this module.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use ractor::{Actor, ActorRef};
use tokio::task::JoinHandle;
use tumen_actors::clock::Clock;
use tumen_actors::cluster::consensus::{
    CommitError, Consensus, ConsensusMsg, Handle, PortError, RaftPort, Settings,
};
use tumen_actors::store::{Store, StoreError};
use tumen_core::cluster::consensus::control::{BootstrapRecord, Command, CommandOutcome};
use tumen_core::cluster::consensus::voters::Voters;
use tumen_core::cluster::membership::member::Member;
use tumen_core::cluster::placement::proposed_snapshot::ProposedSnapshot;
use tumen_core::cluster::placement::snapshot::{Assignment, GroupPlan, GroupSpec, Mode, Snapshot};
use tumen_core::ids::{
    ClusterId, ClusterName, Epoch, Generation, GroupId, NodeName, Revision, Term, Version,
};
use tumen_core::partitioner::Partitioner;
use tumen_core::time::{MonotonicTime, UnixMillis};

/// Long enough for everything that should happen, even on a busy machine.
pub const PATIENCE: Duration = Duration::from_secs(60);

/// The links between all nodes.
#[derive(Default)]
pub struct Net {
    state: Mutex<NetState>,
}

#[derive(Default)]
struct NetState {
    handles: BTreeMap<NodeName, Handle>,
    cut: BTreeSet<(NodeName, NodeName)>,
    /// Time that each message takes.
    delay: Duration,
}

impl Net {
    fn lock(&self) -> MutexGuard<'_, NetState> {
        self.state.lock().unwrap()
    }
}

struct Port {
    from: NodeName,
    net: Arc<Net>,
}

impl RaftPort for Port {
    fn send(&self, to: &NodeName, body: Bytes) -> Result<(), PortError> {
        let state = self.net.lock();
        let handle = state.handles.get(to).cloned().ok_or(PortError::Unreachable)?;
        if state.cut.contains(&(self.from.clone(), to.clone())) {
            return Ok(());
        }
        let from = self.from.clone();
        let to = to.clone();
        let net = Arc::clone(&self.net);
        let delay = state.delay;
        tokio::spawn(async move {
            // A timer of the real clock would take at least a millisecond.
            if !delay.is_zero() {
                tokio::time::sleep(delay).await;
            }
            // Disconnecting a link loses its messages in flight.
            if !net.lock().cut.contains(&(from.clone(), to)) {
                handle.deliver(&from, &body);
            }
        });
        Ok(())
    }
}

/// One node.
pub struct Node {
    pub name: NodeName,
    pub store: Store,
    pub handle: Handle,
    actor: ActorRef<ConsensusMsg>,
    stopped: JoinHandle<()>,
}

/// All nodes, and the directory with their disks, if they have any.
pub struct World {
    pub net: Arc<Net>,
    pub clock: Clock,
    pub settings: Settings,
    pub nodes: BTreeMap<String, Node>,
    disks: Option<tempfile::TempDir>,
}

impl World {
    /// Runs on tokio's paused clock, with a small delay for each message.
    pub fn simulated() -> Self {
        let world = Self::in_memory(Clock::tokio());
        world.set_round_trip(Duration::from_micros(200));
        world
    }

    pub fn in_memory(clock: Clock) -> Self {
        let (net, nodes) = Default::default();
        Self { net, clock, settings: Settings::default(), nodes, disks: None }
    }

    pub fn on_disk(clock: Clock) -> Self {
        let mut world = Self::in_memory(clock);
        world.disks = Some(tempfile::tempdir().unwrap());
        world
    }

    fn disk(&self, name: &str) -> Option<PathBuf> {
        Some(self.disks.as_ref()?.path().join(name))
    }

    /// Starts a node with its disk, or with an empty store if there are no disks.
    pub async fn start(&mut self, name: &str) -> Handle {
        let node = NodeName::new(name).unwrap();
        let store = match self.disk(name) {
            Some(dir) => self.open(&dir, &node).await,
            None => Store::memory(&node, &self.clock),
        };
        self.start_with(store).await
    }

    /// A store that was dropped without being closed unlocks its file a moment later.
    async fn open(&self, dir: &Path, node: &NodeName) -> Store {
        let until = self.deadline();
        loop {
            match Store::open(dir, node, &self.clock) {
                Err(StoreError::Locked { .. }) if self.clock.now() < until => {
                    tokio::time::sleep(Duration::from_millis(5)).await;
                }
                other => return other.unwrap(),
            }
        }
    }

    pub async fn start_all(&mut self, names: &[&str]) {
        for name in names {
            self.start(name).await;
        }
    }

    pub async fn start_with(&mut self, store: Store) -> Handle {
        let name = store.node().clone();
        let port = Port { from: name.clone(), net: Arc::clone(&self.net) };
        let handle = Handle::new(self.settings.clone(), store.clone(), Arc::new(port), self.clock).unwrap();
        let (actor, stopped) = Actor::spawn(None, Consensus, handle.clone()).await.unwrap();
        self.net.lock().handles.insert(name.clone(), handle.clone());
        let node = Node { name: name.clone(), store, handle: handle.clone(), actor, stopped };
        self.nodes.insert(name.as_str().to_owned(), node);
        handle
    }

    /// Stops a node, and closes its store in good order if `clean`. To the other nodes both look like a crash.
    pub async fn stop(&mut self, name: &str, clean: bool) {
        let node = self.nodes.remove(name).unwrap();
        self.net.lock().handles.remove(&node.name);
        node.actor.stop(None);
        node.stopped.await.unwrap();
        if clean {
            node.store.close().await.unwrap();
        }
    }

    /// Cuts the links between a node and all others, in both directions.
    pub fn cut_off(&self, name: &str) {
        let node = NodeName::new(name).unwrap();
        let mut state = self.net.lock();
        let others: Vec<NodeName> = state.handles.keys().filter(|other| **other != node).cloned().collect();
        for other in others {
            state.cut.insert((node.clone(), other.clone()));
            state.cut.insert((other, node.clone()));
        }
    }

    /// Delays each further message by half of this time.
    pub fn set_round_trip(&self, time: Duration) {
        self.net.lock().delay = time / 2;
    }

    pub fn heal(&self) {
        self.net.lock().cut.clear();
    }

    pub fn handle(&self, name: &str) -> Handle {
        self.nodes[name].handle.clone()
    }

    pub fn voters_of(&self, names: &[&str]) -> Voters {
        names.iter().map(|name| (self.handle(name).store_id(), NodeName::new(name).unwrap())).collect()
    }

    pub fn deadline(&self) -> MonotonicTime {
        self.clock.now() + PATIENCE
    }

    /// Founds a cluster with these nodes as voters. The first one is the bootstrapping node.
    pub async fn found(&mut self, names: &[&str]) {
        self.start_all(names).await;
        let others = self.voters_of(&names[1..]);
        let outcome = self
            .handle(names[0])
            .bootstrap_cluster(founding(), &Default::default(), &others, self.deadline())
            .await;
        assert_eq!(outcome, Ok(CommandOutcome::Bootstrapped));
    }

    /// Waits until one of these nodes leads with a majority behind it, and returns its name.
    pub async fn leader_among(&self, names: &[&str]) -> String {
        let until = self.deadline();
        while self.clock.now() < until {
            for name in names {
                let handle = self.handle(name);
                let led = handle.leadership().borrow().clone();
                let soon = self.clock.now() + Duration::from_millis(500);
                if led.is_leader && led.first_entry_applied && handle.quorum_ack(soon).await.is_ok() {
                    return (*name).to_owned();
                }
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        panic!("none of {names:?} leads: {:?}", self.describe_nodes());
    }

    fn describe_nodes(&self) -> Vec<String> {
        let describe = |(name, node): (&String, &Node)| {
            let led = node.handle.leadership();
            let metrics = node.handle.metrics();
            format!("{name}: {:?} {:?}", led.borrow().clone(), metrics.borrow().clone())
        };
        self.nodes.iter().map(describe).collect()
    }

    /// Proposes snapshots to the leader until one is committed, and returns its version.
    pub async fn publish(&self, names: &[&str]) -> Version {
        let until = self.deadline();
        while self.clock.now() < until {
            let leader = self.handle(&self.leader_among(names).await);
            let next = next_snapshot(&leader);
            match leader.commit(next, self.deadline()).await {
                Ok(CommandOutcome::Published { version }) => return version,
                Ok(CommandOutcome::Conflict { .. }) | Err(_) => {}
                Ok(other) => panic!("{other:?}"),
            }
        }
        panic!("nothing was published");
    }

    /// Waits until all of these nodes show this version.
    pub async fn wait_for_version(&self, names: &[&str], version: Version) {
        for name in names {
            let mut state = self.handle(name).state();
            let shown = state.wait_for(|applied| applied.state.version() >= version);
            tokio::time::timeout(PATIENCE, shown).await.unwrap_or_else(|_| panic!("{name} is late")).unwrap();
        }
    }
}

impl Drop for World {
    fn drop(&mut self) {
        for node in self.nodes.values() {
            node.actor.stop(None);
        }
    }
}

/// Waits for a condition.
pub async fn eventually(what: &str, mut condition: impl FnMut() -> bool) {
    let waiting = async {
        while !condition() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(PATIENCE, waiting).await.unwrap_or_else(|_| panic!("never: {what}"));
}

fn spec() -> GroupSpec {
    let strategy = "balanced".to_owned();
    let mode = Mode::Async;
    let partitioner = Partitioner::Hash;
    GroupSpec { partitions: 4, replication: 1, strategy, mode, partitioner, replicated: false }
}

pub fn founding() -> BootstrapRecord {
    BootstrapRecord {
        id: ClusterId(7),
        name: ClusterName::new("shop").unwrap(),
        bootstrapped_at: UnixMillis(1),
        generation: Generation(1),
        groups: vec![(GroupId::Users, spec())],
    }
}

/// The snapshot after the one that this node shows. It has no members, because most tests don't use them.
pub fn next_snapshot(handle: &Handle) -> Command {
    next_snapshot_with(handle, Vec::new())
}

pub fn next_snapshot_with(handle: &Handle, members: Vec<Member>) -> Command {
    let state = handle.state().borrow().state.clone();
    let assignment =
        Assignment { epoch: Epoch::ZERO, revision: Revision::ZERO, copies: vec![], ..Assignment::default() };
    let based_on = state.version();
    let snapshot = Snapshot {
        cluster: ClusterId(7),
        name: ClusterName::new("shop").unwrap(),
        generation: Generation(1),
        version: based_on.next(),
        term: Term(0),
        leader: NodeName::new("n1").unwrap(),
        members,
        groups: vec![GroupPlan { id: GroupId::Users, spec: spec(), assignments: vec![assignment; 4] }],
        steps: 0,
        computed_at: UnixMillis(5),
        hash: 0,
    };
    Command::Publish { based_on, outline: ProposedSnapshot::of(snapshot.sealed()) }
}

pub fn not_leader(result: &Result<CommandOutcome, CommitError>) -> bool {
    matches!(result, Err(CommitError::NotLeader { .. }))
}
