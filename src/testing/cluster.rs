//! A simulated cluster: its start, its nodes, and the record of a run. The modules add the faults.

mod exploration;
#[cfg(feature = "entities")]
mod indexes;
mod injection;
mod network;
mod nodes;
mod operations;
mod random_faults;
mod shards;
mod time;

use std::cell::Cell;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};
use tumen_actors::clock::{self, Clock};
use tumen_actors::store::SimulatedDisk;
use tumen_core::cluster::placement::snapshot::Snapshot;
use tumen_core::wire::stable_hash;
use tumen_core::{NodeName, Version};
use tumen_lab::network::{ALL_NODES, NetworkConditions, SimulatedNetwork};

use self::exploration::Saboteur;
pub use self::exploration::{Exploration, ExploredCluster, explore};
pub use self::injection::Injected;
use self::injection::Injections;
pub use self::operations::Operation;
use super::TestArbiter;
use crate::builder::Builder;
use crate::builder::simulation::Simulation;
use crate::node::Node;

/// Environment variable that replaces the seed of every cluster.
const SEED_VARIABLE: &str = "TUMEN_TEST_SEED";
/// Virtual time within which a cluster must settle.
const SETTLE_WITHIN: Duration = Duration::from_secs(120);
/// Virtual time for which a settled cluster must keep its snapshot.
const STABLE_FOR: Duration = Duration::from_millis(250);
const CHECK_EVERY: Duration = Duration::from_millis(50);

thread_local! {
    /// Number of clusters on this thread. They share its random numbers.
    static CLUSTERS: Cell<usize> = const { Cell::new(0) };
}

/// Registers the application on a node.
type Setup = Arc<dyn Fn(Builder) -> Builder + Send + Sync>;

/// Settings of single nodes, by the node's number and the setting's name.
type OwnSettings = BTreeMap<(usize, &'static str), String>;

/// Options of a [`TestCluster`].
#[derive(Clone, Debug)]
#[must_use = "a cluster does nothing until it is started"]
pub struct TestClusterBuilder {
    nodes: usize,
    has_disks: bool,
    runs_handlers_twice: bool,
    seed: Option<u64>,
    has_arbiter: bool,
    is_fleet: bool,
    own_settings: OwnSettings,
}

/// Nodes in one process, on a simulated network and virtual time. See the [module](crate::testing) for an example.
///
/// Nodes are numbered from 0 and named `node-0`, `node-1` and so on. They open no ports. Methods panic
/// for a number that doesn't exist. The output of a failed test contains the seed and the faults.
#[doc(alias = "multi-node tests")]
pub struct TestCluster {
    seed: u64,
    network: SimulatedNetwork,
    clock: Clock,
    started_at: Instant,
    /// Number of nodes at the start.
    first_nodes: usize,
    is_fleet: bool,
    has_disks: bool,
    runs_handlers_twice: bool,
    standstill_ended: Notify,
    injections: Injections,
    arbiter: Option<TestArbiter>,
    /// Set if this is one seed of an exploration.
    saboteur: Option<Arc<Saboteur>>,
    state: Mutex<State>,
}

// Users' programs may rely on these, which the locks of parking_lot don't imply.
impl std::panic::UnwindSafe for TestCluster {}
impl std::panic::RefUnwindSafe for TestCluster {}

struct State {
    setup: Setup,
    /// Number of calls of [`TestCluster::deploy`]. Each is another release.
    deploys: u32,
    own_settings: OwnSettings,
    members: Vec<Member>,
    /// The caller node of an exploration. It has no number.
    client: Option<Node>,
    /// Boots that were replaced.
    previous: Vec<Node>,
    /// What the test did, with the time.
    faults: Vec<String>,
    last_fault_at: Instant,
    has_broken_links: bool,
    draws: u64,
}

struct Member {
    node: Node,
    is_running: bool,
    /// True if the node is frozen or partitioned from the others.
    is_isolated: bool,
    /// True if it is leaving, or has left for good.
    is_removed: bool,
    /// It outlives the boots, also those that don't use it.
    disk: SimulatedDisk,
}

impl TestClusterBuilder {
    /// Sets the seed, which determines the [whole run](TestCluster::trace_hash). By default each run has a new seed.
    /// The environment variable `TUMEN_TEST_SEED` overrides both this setting and the default.
    ///
    /// ```no_run
    /// # use {tumen::prelude::*, tumen::testing::TestCluster};
    /// # async fn f(application: fn(tumen::Builder) -> tumen::Builder) -> Result<()> {
    /// let cluster = TestCluster::new(3).seed(7).start(application).await;
    /// # Ok(()) }
    /// ```
    pub const fn seed(mut self, seed: u64) -> Self {
        self.seed = Some(seed);
        self
    }

    /// Gives each node a simulated disk, which keeps its data across restarts and can
    /// [stall](TestCluster::stall_disk). Calling [`Builder::data_dir`] in the setup has the same effect,
    /// regardless of the path. No real file is written.
    ///
    /// ```no_run
    /// # use {tumen::prelude::*, tumen::testing::TestCluster};
    /// # async fn f(application: fn(tumen::Builder) -> tumen::Builder) -> Result<()> {
    /// let cluster = TestCluster::new(3).disks().start(application).await;
    /// cluster.kill_all().await;
    /// cluster.restart_all().await; // the data stays
    /// # Ok(()) }
    /// ```
    pub const fn disks(mut self) -> Self {
        self.has_disks = true;
        self
    }

    /// Gives one node these labels, instead of the labels that the application sets.
    ///
    /// ```no_run
    /// # use {tumen::prelude::*, tumen::testing::TestCluster};
    /// # async fn f(application: fn(tumen::Builder) -> tumen::Builder) -> Result<()> {
    /// let cluster = TestCluster::new(3).labels(2, &["gpu"]).zone(2, "eu-1").start(application).await;
    /// cluster.set_labels(2, &[]);
    /// cluster.restart(2).await; // it returns without the label
    /// # Ok(()) }
    /// ```
    pub fn labels(mut self, number: usize, labels: &[&str]) -> Self {
        self.own_settings.insert((number, "labels"), labels.join(","));
        self
    }

    /// Puts one node into this zone.
    pub fn zone(mut self, number: usize, zone: &str) -> Self {
        self.own_settings.insert((number, "zone"), zone.to_owned());
        self
    }

    /// Gives all nodes a shared [`TestArbiter`], instead of the arbiter in their settings. The nodes discover
    /// each other through this arbiter.
    pub const fn arbiter(mut self) -> Self {
        self.has_arbiter = true;
        self
    }

    /// Runs each handler of a message or a reminder twice and discards the first result, as can happen in a failover.
    /// An entity's own changes, the messages that it [sends](crate::EntityContext::send) and its nested calls
    /// take effect only once. Use this option to expose other work that isn't safe to repeat.
    ///
    /// ```no_run
    /// # use {tumen::prelude::*, tumen::testing::TestCluster};
    /// # async fn f(application: fn(tumen::Builder) -> tumen::Builder) -> Result<()> {
    /// let cluster = TestCluster::new(1).handlers_twice().start(application).await;
    /// # Ok(()) }
    /// ```
    pub const fn handlers_twice(mut self) -> Self {
        self.runs_handlers_twice = true;
        self
    }

    /// Gives each node a host of its own, the default number of replicas, and one name for all nodes as its seed. Only for the
    /// tests of tumen; it may change in every version.
    #[doc(hidden)]
    pub const fn fleet(mut self) -> Self {
        self.is_fleet = true;
        self
    }

    /// Pauses tokio's clock, starts the nodes, and waits until they have settled. `setup` registers your
    /// application on a node, and runs each time a node starts. It may change the defaults, which are 8
    /// partitions, up to three replicas, and mode `strong`.
    ///
    /// ```no_run
    /// # use {tumen::prelude::*, tumen::testing::TestCluster};
    /// # async fn f<Cart: tumen::methods::Register>() -> Result<()> {
    /// let cluster = TestCluster::new(3).start(|node| node.register::<Cart>()).await;
    /// # Ok(()) }
    /// ```
    ///
    /// # Panics
    /// The tokio runtime is multi-threaded (the default runtime of `#[tokio::test]` is not), a node fails to
    /// start, or the cluster has no nodes.
    pub async fn start(self, setup: impl Fn(Builder) -> Builder + Send + Sync + 'static) -> TestCluster {
        let cluster = self.start_nodes(Arc::new(setup), None).await;
        cluster.settle().await;
        cluster
    }

    async fn start_nodes(self, setup: Setup, saboteur: Option<Arc<Saboteur>>) -> TestCluster {
        assert!(self.nodes > 0, "a TestCluster needs at least one node");
        time::pause_clock().await;

        let seed = number_in(SEED_VARIABLE).or(self.seed).unwrap_or_else(clock::random_u64);
        clock::seed_thread(Some(seed));
        CLUSTERS.set(CLUSTERS.get() + 1);

        let state = State {
            setup,
            deploys: 0,
            own_settings: self.own_settings,
            members: Vec::new(),
            client: None,
            previous: Vec::new(),
            faults: Vec::new(),
            last_fault_at: Instant::now(),
            has_broken_links: false,
            draws: 0,
        };
        // The timers have a resolution of 1 ms.
        let latency = Duration::from_millis(1)..Duration::from_millis(1) + Duration::from_nanos(1);
        let cluster = TestCluster {
            seed,
            network: SimulatedNetwork::new(
                seed,
                NetworkConditions { latency, ..NetworkConditions::default() },
            ),
            clock: Clock::simulated(),
            started_at: Instant::now(),
            first_nodes: self.nodes,
            is_fleet: self.is_fleet,
            has_disks: self.has_disks,
            runs_handlers_twice: self.runs_handlers_twice,
            standstill_ended: Notify::new(),
            injections: Injections::default(),
            arbiter: self.has_arbiter.then(TestArbiter::default),
            saboteur,
            state: Mutex::new(state),
        };

        for _ in 0..self.nodes {
            cluster.add_node().await;
        }
        cluster
    }
}

impl TestCluster {
    /// Creates a builder for a cluster with this number of nodes.
    ///
    /// ```no_run
    /// # use {tumen::prelude::*, tumen::testing::TestCluster};
    /// # async fn f(application: fn(tumen::Builder) -> tumen::Builder) -> Result<()> {
    /// let cluster = TestCluster::new(3).start(application).await;
    /// # Ok(()) }
    /// ```
    #[expect(clippy::new_ret_no_self, reason = "a cluster exists only once its nodes run")]
    pub const fn new(nodes: usize) -> TestClusterBuilder {
        TestClusterBuilder {
            nodes,
            has_disks: false,
            runs_handlers_twice: false,
            seed: None,
            has_arbiter: false,
            is_fleet: false,
            own_settings: BTreeMap::new(),
        }
    }

    /// Returns the seed of this run.
    pub const fn seed(&self) -> u64 {
        self.seed
    }

    /// Returns the arbiter, so that you can inject faults into it.
    ///
    /// # Panics
    /// The cluster was built without an [arbiter](TestClusterBuilder::arbiter).
    pub const fn arbiter(&self) -> &TestArbiter {
        self.arbiter.as_ref().expect("the TestCluster has an arbiter: use `arbiter()` before `start`")
    }

    /// Returns a hash of the run so far: of the faults, and of all messages between nodes with their times and their order.
    ///
    /// The same program and seed give the same hash, unless the application is itself nondeterministic. Sources of
    /// nondeterminism are `tokio::select!` without `biased;`, `tokio::sync::watch`, the order of a `HashMap`, threads,
    /// real clocks and random numbers.
    ///
    /// To find the first difference between two runs, compare their logs with the filter `tumen::testing=trace`. A change
    /// of code or dependencies, tokio's `start_paused`, and tasks of an earlier cluster can change a run too.
    pub fn trace_hash(&self) -> u64 {
        let faults = self.state.lock().faults.join("\n");
        stable_hash(format!("{faults} {}", self.network.trace_hash()).as_bytes())
    }

    /// Returns a number below `bound` that is derived from the seed.
    ///
    /// ```no_run
    /// # use {tumen::prelude::*, tumen::testing::TestCluster};
    /// # async fn f(cluster: TestCluster) -> Result<()> {
    /// cluster.crash(cluster.random(3)).await;
    /// # Ok(()) }
    /// ```
    ///
    /// # Panics
    /// `bound` is zero.
    pub fn random(&self, bound: usize) -> usize {
        let mut state = self.state.lock();
        state.draws += 1;
        self.draw("test", state.draws, bound)
    }

    /// Returns the handle of a node's most recent run (boot). Get a new handle after a restart, because calls through
    /// the previous handle fail.
    ///
    /// ```no_run
    /// # use {tumen::prelude::*, tumen::testing::TestCluster};
    /// # async fn f<Cart: Entity>(cluster: TestCluster) -> Result<()> {
    /// let cart = cluster.node(0).entity::<Cart>("ann");
    /// # Ok(()) }
    /// ```
    pub fn node(&self, number: usize) -> Node {
        self.state.lock().members[number].node.clone()
    }

    /// Returns the first node that is running and is neither frozen nor isolated. If an exploration has left no such
    /// node, it returns the [client](ExploredCluster::client).
    ///
    /// ```no_run
    /// # use {tumen::prelude::*, tumen::testing::TestCluster};
    /// # async fn f(cluster: TestCluster) -> Result<()> {
    /// cluster.crash(0).await;
    /// let survivor = cluster.any_node();
    /// # Ok(()) }
    /// ```
    ///
    /// # Panics
    /// No node is running and reachable, and there is no client.
    pub fn any_node(&self) -> Node {
        let node = self.reachable().into_iter().next().or_else(|| self.state.lock().client.clone());
        node.expect("no node of the TestCluster is running and reachable")
    }

    /// Returns the number of the node that serves a key.
    ///
    /// ```no_run
    /// # use {tumen::prelude::*, tumen::testing::TestCluster};
    /// # async fn f(cluster: TestCluster) -> Result<()> {
    /// cluster.crash(cluster.primary_of("ann")).await;
    /// # Ok(()) }
    /// ```
    ///
    /// # Panics
    /// The key is invalid, or its partition has no primary.
    pub fn primary_of(&self, key: impl AsRef<[u8]>) -> usize {
        let partition = self.any_node().partition_for_key(key).expect("the key has a partition");
        self.number_of(&partition.primary_node.expect("the partition has a primary; call `settle` first"))
    }

    /// Returns the number of the node with this name, for example of the node that runs a child.
    ///
    /// # Panics
    /// There is no such node.
    pub fn number_of(&self, name: &NodeName) -> usize {
        self.state
            .lock()
            .members
            .iter()
            .position(|member| member.node.name() == name)
            .expect("a node has this name")
    }

    /// Returns the routes that a node's HTTP port would serve, both tumen's and [your own](Builder::routes), with the
    /// same access checks. Requests are treated as coming from the node's own machine. Get the routes again after a
    /// restart.
    ///
    /// ```
    /// use tower::ServiceExt;
    /// use tumen::axum::{Router, body::Body, http::Request, routing::get};
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    ///
    /// let application = |node: tumen::Builder| node.routes(Router::new().route("/hello", get("hello")));
    /// let cluster = tumen::testing::TestCluster::new(1).start(application).await;
    /// let request = Request::get("/hello").header("host", "localhost").body(Body::empty())?;
    /// assert_eq!(cluster.http_routes(0).oneshot(request).await?.status(), 200);
    /// # Ok(()) }
    /// ```
    #[cfg(feature = "http")]
    pub fn http_routes(&self, number: usize) -> axum::Router {
        let node = self.node(number);
        node.http_routers().without_port(&node)
    }

    /// Returns the numbers of messages and bytes that a node has sent. Only for the tests of tumen; it may change in every
    /// version.
    #[doc(hidden)]
    pub fn sent_by(&self, number: usize) -> [u64; 2] {
        let sent = self.network.sent_by(self.node(number).id());
        [sent.messages, sent.bytes]
    }

    /// Returns the number of connections that a node has tried to open.
    #[doc(hidden)]
    pub fn dials_by(&self, number: usize) -> u64 {
        self.network.sent_by(self.node(number).id()).dials
    }

    /// Starts an additional node and returns its number.
    pub async fn add_node(&self) -> usize {
        let number = self.count();
        let member = self.boot(number).await;
        self.state.lock().members.push(member);
        number
    }

    /// Replaces the application for nodes that start from now on. Follow it with [`Self::rolling_restart`] to
    /// simulate a rolling deploy.
    ///
    /// ```no_run
    /// # use {tumen::prelude::*, tumen::testing::TestCluster};
    /// # async fn f<NewCart: tumen::methods::Register>(cluster: TestCluster) -> Result<()> {
    /// cluster.deploy(|node| node.register::<NewCart>());
    /// cluster.rolling_restart().await;
    /// # Ok(()) }
    /// ```
    pub fn deploy(&self, setup: impl Fn(Builder) -> Builder + Send + Sync + 'static) {
        let mut state = self.state.lock();
        state.setup = Arc::new(setup);
        state.deploys += 1;
    }

    /// Replaces the [labels](TestClusterBuilder::labels) of a node, from its next start on. The node may be one that
    /// [`Self::add_node`] has yet to start.
    pub fn set_labels(&self, number: usize, labels: &[&str]) {
        self.state.lock().own_settings.insert((number, "labels"), labels.join(","));
    }

    /// Switches the cluster to the newest data format, and waits until all serving nodes use it.
    ///
    /// # Panics
    /// [`Admin::upgrade_cluster`](crate::Admin::upgrade_cluster) fails.
    pub async fn upgrade(&self) {
        self.note(format_args!("upgrade"));
        let outcome = self.any_node().admin().upgrade_cluster().await;
        outcome.unwrap_or_else(|err| panic!("the TestCluster was not upgraded: {err}"));
    }

    /// Waits until the reachable nodes are ready, agree on a partition assignment that excludes the other nodes, and
    /// have complete replicas.
    ///
    /// ```no_run
    /// # use {tumen::prelude::*, tumen::testing::TestCluster};
    /// # async fn f(cluster: TestCluster) -> Result<()> {
    /// cluster.add_node().await;
    /// cluster.settle().await;
    /// # Ok(()) }
    /// ```
    ///
    /// # Panics
    /// The cluster doesn't settle within 2 minutes of virtual time, for example because it has no majority.
    /// The panic message says what is missing.
    pub async fn settle(&self) {
        let begun = Instant::now();
        let mut stability = Stability::new();
        while let Err(err) = stability.check(self) {
            assert!(
                begun.elapsed() < SETTLE_WITHIN,
                "the TestCluster did not settle within {SETTLE_WITHIN:?}: {err}"
            );
            sleep(CHECK_EVERY).await;
        }
    }

    /// Checks that no node has ever detected a violation of tumen's invariants, such as two primaries in one
    /// epoch. This includes a node's runs before a restart.
    ///
    /// ```no_run
    /// # use {tumen::prelude::*, tumen::testing::TestCluster};
    /// # async fn f(cluster: TestCluster) -> Result<()> {
    /// cluster.random_fault().await;
    /// cluster.assert_invariants();
    /// # Ok(()) }
    /// ```
    ///
    /// # Panics
    /// A node has seen a violation. That is a bug in tumen.
    #[track_caller]
    pub fn assert_invariants(&self) {
        let state = self.state.lock();
        for node in state.members.iter().map(|member| &member.node).chain(&state.previous) {
            let report = node.admin().invariants();
            assert_eq!(report.violations, 0, "{} has seen violations: {:#?}", node.id(), report.seen);
        }
    }

    fn check_settled(&self) -> Result<Arc<Snapshot>, String> {
        let nodes = self.reachable();
        if let Some((node, reason)) = nodes.iter().find_map(|node| Some((node, node.not_ready()?))) {
            return Err(format!("{} is not ready: {reason}", node.name()));
        }
        let snapshot = nodes.first().and_then(Node::snapshot).ok_or("no node is reachable")?;
        let others = snapshot.members.iter().filter(|member| member.name().as_str() != exploration::CLIENT);
        let serving = others.filter(|member| member.status.may_serve()).count();
        if serving != nodes.len() {
            return Err(format!("{serving} members may serve, and {} are reachable", nodes.len()));
        }
        for node in &nodes {
            let (complete, all) = node.runtime().replication().count_complete(&snapshot);
            if node.admin().current_epoch() != snapshot.version || complete < all {
                return Err(format!("{} has another snapshot, or incomplete replicas", node.name()));
            }
        }
        Ok(snapshot)
    }

    async fn boot(&self, number: usize) -> Member {
        self.note(format_args!("start {number}"));
        let (builder, simulation) = self.prepare_boot(number, format!("node-{number}"));
        let disk = simulation.disk.clone();
        let node = match &self.saboteur {
            Some(saboteur) => saboteur.start(Some(number), builder, simulation).await,
            None => builder.simulated(simulation).start().await,
        };

        let node = node.unwrap_or_else(|err| panic!("node-{number} did not start: {err}"));
        self.install_injector(number, &node);
        Member { node, is_running: true, is_isolated: false, is_removed: false, disk }
    }

    fn prepare_boot(&self, number: usize, name: String) -> (Builder, Simulation) {
        let (setup, count) = {
            let state = self.state.lock();
            (Arc::clone(&state.setup), state.members.len().max(self.first_nodes))
        };

        let address = |number: usize| format!("127.0.0.1:{}", 7000 + number);
        let others = (0..count).filter(|other| *other != number).map(address);
        let seeds = if self.is_fleet { vec![ALL_NODES.to_owned()] } else { others.collect() };
        let network = self.network.clone();
        let clock = self.clock.settable();
        let first_nodes = self.first_nodes;
        let disk =
            self.state.lock().members.get(number).map(|member| member.disk.clone()).unwrap_or_default();
        let simulation = Simulation {
            network,
            clock,
            address: address(number),
            seeds: if self.arbiter.is_some() { Vec::new() } else { seeds },
            first_nodes: if self.arbiter.is_some() { 1 } else { first_nodes },
            disk,
            always_uses_disk: self.has_disks,
            has_own_host: self.is_fleet,
        };

        let builder = Node::builder("test", name).partitions(8);
        let builder = if self.is_fleet {
            builder.join([ALL_NODES]).bootstrap_expect(first_nodes as u32)
        } else {
            builder.replication(first_nodes.min(3) as u32).min_nodes(first_nodes as u32)
        };
        let builder = builder
            .release(self.state.lock().deploys.to_string())
            .running_handlers_twice(self.runs_handlers_twice);

        let mut builder = match &self.arbiter {
            Some(arbiter) => setup(builder.min_nodes(1)).own_arbiter(arbiter.for_node(number)),
            None => setup(builder),
        };
        for ((node, setting), value) in &self.state.lock().own_settings {
            if *node == number {
                builder = builder.set(setting, value);
            }
        }
        (builder, simulation)
    }

    fn count(&self) -> usize {
        self.state.lock().members.len()
    }

    fn reachable(&self) -> Vec<Node> {
        let state = self.state.lock();
        let present = state.members.iter().filter(|member| !member.is_removed);
        let reachable = present.filter(|member| member.is_running && !member.is_isolated);
        reachable.map(|member| member.node.clone()).collect()
    }

    /// Each purpose has numbers of its own, so the faults don't depend on how often the test's clients draw.
    fn draw(&self, purpose: &str, nth: u64, bound: usize) -> usize {
        (stable_hash(format!("{} {purpose} {nth}", self.seed).as_bytes()) % bound as u64) as usize
    }

    /// Records a fault or a repair, and lets the nodes react to it.
    fn note(&self, fault: fmt::Arguments<'_>) {
        self.record(fault);
        self.state.lock().last_fault_at = Instant::now();
        self.end_standstill();
    }

    fn record(&self, step: fmt::Arguments<'_>) {
        if let Some(saboteur) = &self.saboteur {
            saboteur.journal.add_node_fault("cluster", step);
        }
        self.state.lock().faults.push(format!("{:9.3} s  {step}", self.started_at.elapsed().as_secs_f64()));
    }
}

/// Returns the value of an environment variable, if it is set.
fn number_in(variable: &str) -> Option<u64> {
    let text = std::env::var(variable).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{variable} must be a number")))
}

/// Watches whether a cluster is settled and keeps its snapshot.
struct Stability {
    version: Option<Version>,
    since: Instant,
}

impl Stability {
    fn new() -> Self {
        Self { version: None, since: Instant::now() }
    }

    /// An error says what is missing.
    fn check(&mut self, cluster: &TestCluster) -> Result<(), String> {
        let settled = cluster.check_settled().map(|snapshot| snapshot.version);
        let version = settled.as_ref().ok().copied();
        if version.is_none() || version != self.version {
            *self = Self { version, since: Instant::now() };
        }
        settled?;
        if self.since.elapsed() < STABLE_FOR { Err("its snapshot keeps changing".to_owned()) } else { Ok(()) }
    }
}

impl Drop for TestCluster {
    fn drop(&mut self) {
        self.network.end();
        CLUSTERS.set(CLUSTERS.get().saturating_sub(1));
        if CLUSTERS.get() == 0 {
            clock::seed_thread(None);
        }
        let trace_hash = self.trace_hash();
        let state = self.state.lock();
        // A test harness shows this only for a test that failed, whether by a panic or by an error. An exploration
        // has a report of its own.
        if self.saboteur.is_none() {
            eprintln!(
                "TestCluster:\n{}\ntrace hash {trace_hash:016x}\nrepeat this run with {SEED_VARIABLE}={}",
                state.faults.join("\n"),
                self.seed
            );
        }
        // The runtime may go on to another cluster.
        for member in state.members.iter().filter(|member| member.is_running) {
            let ending = member.node.kill();
            drop(Handle::try_current().map(|runtime| runtime.spawn(ending)));
        }

        // Only tumen's own tests have these checks.
        if let Some(broken) = tumen_actors::self_checks::take_broken() {
            assert!(std::thread::panicking(), "{broken}");
        }
    }
}

impl fmt::Debug for TestCluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "TestCluster(seed {})", self.seed)
    }
}
