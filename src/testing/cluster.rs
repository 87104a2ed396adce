//! A simulated cluster, and the faults that a test causes in it.

use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::time::{Instant, sleep};
use tumen_actors::clock::{self, Clock};
use tumen_actors::store::SimulatedDisk;
use tumen_core::cluster::format::Format;
use tumen_core::cluster::snapshot::{Mode, Snapshot};
use tumen_core::wire::stable_hash;
use tumen_core::{NodeName, UnixMillis};
use tumen_lab::network::{NetworkConditions, SimulatedNetwork};

use crate::node::{Builder, Node, Simulation};

/// Environment variable that replaces the seed of every cluster.
const SEED_VARIABLE: &str = "TUMEN_TEST_SEED";
/// Virtual time within which a cluster must settle.
const SETTLE_WITHIN: Duration = Duration::from_secs(120);
/// Virtual time for which a settled cluster must keep its snapshot.
const STABLE_FOR: Duration = Duration::from_millis(250);
const CHECK_EVERY: Duration = Duration::from_millis(50);

/// Registers the application on a node.
type Setup = Arc<dyn Fn(Builder) -> Builder + Send + Sync>;

/// Options of a [`TestCluster`].
#[derive(Debug)]
#[must_use = "a cluster does nothing until it is started"]
pub struct TestClusterBuilder {
    nodes: usize,
    has_disks: bool,
    seed: Option<u64>,
    initial_format: Format,
}

/// Nodes in one process, on a simulated network and virtual time. See the [module](crate::testing) for an example.
///
/// Nodes are numbered from 0 and named `node-0`, `node-1` and so on. They open no ports. Methods panic
/// for a number that doesn't exist. The output of a failed test contains the seed and the faults.
pub struct TestCluster {
    seed: u64,
    network: SimulatedNetwork,
    clock: Clock,
    started_at: Instant,
    /// Number of nodes at the start.
    founders: usize,
    has_disks: bool,
    initial_format: Format,
    state: Mutex<State>,
}

struct State {
    setup: Setup,
    members: Vec<Member>,
    /// Boots that were replaced.
    former: Vec<Node>,
    /// What the test did, with the time.
    faults: Vec<String>,
    draws: u64,
}

struct Member {
    node: Node,
    is_running: bool,
    /// True if it is frozen or cut off.
    is_isolated: bool,
    disk: Option<SimulatedDisk>,
}

impl TestClusterBuilder {
    /// Sets the seed for [`TestCluster::random`], random faults, elections and ids. Default: a new one for each run. The
    /// environment variable `TUMEN_TEST_SEED` overrides both.
    pub const fn seed(mut self, seed: u64) -> Self {
        self.seed = Some(seed);
        self
    }

    /// Founds the cluster with the data format of tumen 0.1.1, like one that was upgraded from it.
    /// [`TestCluster::upgrade`] commits the switch.
    pub const fn old_format(mut self) -> Self {
        self.initial_format = Format::Named;
        self
    }

    /// Gives each node a simulated disk, which keeps its data over restarts and can [stall](TestCluster::stall_disk).
    pub const fn disks(mut self) -> Self {
        self.has_disks = true;
        self
    }

    /// Pauses tokio's clock, starts the nodes and waits until they have settled. `setup` registers the application on each
    /// node, at each of its starts. It may change the defaults: 8 partitions, up to three replicas, mode `sync`.
    ///
    /// # Panics
    /// The runtime has several threads, unlike that of `#[tokio::test]`. A node doesn't start, or there is none.
    pub async fn start(self, setup: impl Fn(Builder) -> Builder + Send + Sync + 'static) -> TestCluster {
        assert!(self.nodes > 0, "a TestCluster needs at least one node");
        pause_clock();
        let given = std::env::var(SEED_VARIABLE).ok();
        let given =
            given.map(|text| text.parse().unwrap_or_else(|_| panic!("{SEED_VARIABLE} must be a number")));
        let seed = given.or(self.seed).unwrap_or_else(clock::random_u64);
        clock::seed_thread(Some(seed));
        let state = State {
            setup: Arc::new(setup),
            members: Vec::new(),
            former: Vec::new(),
            faults: Vec::new(),
            draws: 0,
        };
        // The timers have a resolution of 1 ms. Random latencies would depend on the order of tasks, which no seed controls.
        let latency = Duration::from_millis(1)..Duration::from_millis(1) + Duration::from_nanos(1);
        let cluster = TestCluster {
            seed,
            network: SimulatedNetwork::new(
                seed,
                NetworkConditions { latency, ..NetworkConditions::default() },
            ),
            clock: Clock::simulated(),
            started_at: Instant::now(),
            founders: self.nodes,
            has_disks: self.has_disks,
            initial_format: self.initial_format,
            state: Mutex::new(state),
        };
        for _ in 0..self.nodes {
            cluster.add_node().await;
        }
        cluster.settle().await;
        cluster
    }
}

impl TestCluster {
    /// Starts to build a cluster with this number of nodes.
    #[expect(clippy::new_ret_no_self, reason = "a cluster exists only once its nodes run")]
    pub const fn new(nodes: usize) -> TestClusterBuilder {
        TestClusterBuilder { nodes, has_disks: false, seed: None, initial_format: Format::NEWEST }
    }

    /// Returns the seed of this run.
    pub const fn seed(&self) -> u64 {
        self.seed
    }

    /// Returns a number below `bound` that follows from the seed.
    ///
    /// # Panics
    /// `bound` is zero.
    pub fn random(&self, bound: usize) -> usize {
        let mut state = self.lock();
        state.draws += 1;
        self.draw("test", state.draws, bound)
    }

    /// Returns the newest boot of a node. After a restart, ask again: calls through the former boot fail.
    pub fn node(&self, number: usize) -> Node {
        self.lock().members[number].node.clone()
    }

    /// Returns the first node that runs and is neither frozen nor cut off.
    ///
    /// # Panics
    /// There is none.
    pub fn any_node(&self) -> Node {
        self.reachable().into_iter().next().expect("no node of the TestCluster is running and reachable")
    }

    /// Returns the number of the node that serves a key.
    ///
    /// # Panics
    /// The key is invalid, or its partition has no primary.
    pub fn primary_of(&self, key: impl AsRef<[u8]>) -> usize {
        let partition = self.any_node().partition_for_key(key).expect("the key has a partition");
        self.number_of(&partition.primary_node.expect("the partition has a primary; call `settle` first"))
    }

    /// Returns the number of the node with this name, for example that of a child.
    ///
    /// # Panics
    /// There is no such node.
    pub fn number_of(&self, name: &NodeName) -> usize {
        self.lock()
            .members
            .iter()
            .position(|member| member.node.name() == name)
            .expect("a node has this name")
    }

    /// Returns new HTTP routes of a node. Only for the tests of tumen; it may change in every version.
    #[doc(hidden)]
    pub fn http_routes(&self, number: usize) -> axum::Router {
        crate::http::routes(self.node(number), tokio_util::sync::CancellationToken::new())
    }

    /// Returns the numbers of messages and bytes that a node has sent. Only for the tests of tumen; it may change in every
    /// version.
    #[doc(hidden)]
    pub fn sent_by(&self, number: usize) -> [u64; 2] {
        let sent = self.network.sent_by(self.node(number).id());
        [sent.messages, sent.bytes]
    }

    /// Starts a further node and returns its number.
    pub async fn add_node(&self) -> usize {
        let number = self.lock().members.len();
        let member = self.boot(number).await;
        self.lock().members.push(member);
        number
    }

    /// Ends a node as a power cut does. No hook runs, and only what its disk has remains. Tasks that the application
    /// spawned continue.
    pub async fn crash(&self, number: usize) {
        if let Some(node) = self.end("crash", number) {
            self.network.crash(node.id());
            self.disk(number).inspect(SimulatedDisk::cut_power);
            node.kill().await;
        }
    }

    /// Stops a node in good order, as SIGTERM does.
    pub async fn stop(&self, number: usize) {
        if let Some(node) = self.end("stop", number) {
            node.stop().await;
            self.network.crash(node.id());
        }
    }

    /// Starts a node again, with the data of its disk if it has one. A node that still runs is stopped first.
    pub async fn restart(&self, number: usize) {
        self.stop(number).await;
        // A later boot needs a later time.
        sleep(CHECK_EVERY).await;
        let member = self.boot(number).await;
        let mut state = self.lock();
        let former = std::mem::replace(&mut state.members[number], member);
        state.former.push(former.node);
    }

    /// Restarts one node after the other, and lets the cluster settle after each.
    pub async fn rolling_restart(&self) {
        let count = self.lock().members.len();
        for number in 0..count {
            self.restart(number).await;
            self.settle().await;
        }
    }

    /// Replaces the application for nodes that start from now on. With [`Self::rolling_restart`] this is a rolling deploy.
    pub fn deploy(&self, setup: impl Fn(Builder) -> Builder + Send + Sync + 'static) {
        self.lock().setup = Arc::new(setup);
    }

    /// Switches the cluster to the newest data format, and waits until all serving nodes use it.
    ///
    /// # Panics
    /// [`Admin::upgrade_cluster`](crate::Admin::upgrade_cluster) fails.
    pub async fn upgrade(&self) {
        self.note(format_args!("upgrade"));
        let outcome = self.any_node().admin().upgrade_cluster().await;
        outcome.unwrap_or_else(|why| panic!("the TestCluster was not upgraded: {why}"));
    }

    /// Holds back all messages from and to a node until [`Self::heal`]. To its peers it looks frozen. Its own tasks
    /// continue.
    pub fn freeze(&self, number: usize) {
        self.note(format_args!("freeze {number}"));
        self.lock().members[number].is_isolated = true;
        self.network.freeze(self.node(number).name());
    }

    /// Cuts these nodes off from all others until [`Self::heal`]. Pass the smaller side.
    pub fn split(&self, numbers: &[usize]) {
        self.note(format_args!("split {numbers:?}"));
        let mut state = self.lock();
        numbers.iter().for_each(|number| state.members[*number].is_isolated = true);
        let mut sides = [Vec::new(), Vec::new()];
        for (number, member) in state.members.iter().enumerate() {
            sides[usize::from(numbers.contains(&number))].push(member.node.name().clone());
        }
        self.network.cut(&sides[0], &sides[1]);
    }

    /// Cuts the link between two nodes until [`Self::heal`]. Both still reach the others, which relay their messages.
    pub fn cut(&self, one: usize, other: usize) {
        self.cut_one_way(one, other);
        self.cut_one_way(other, one);
    }

    /// As [`Self::cut`], for the messages from one node to the other.
    pub fn cut_one_way(&self, from: usize, to: usize) {
        self.note(format_args!("cut from {from} to {to}"));
        self.network.cut_one_way(&[self.node(from).name().clone()], &[self.node(to).name().clone()]);
    }

    /// Sets the time that each further message takes from one node to another. Default 1 ms.
    pub fn set_latency(&self, latency: Duration) {
        self.note(format_args!("set the latency to {latency:?}"));
        self.network
            .set_conditions(NetworkConditions { latency: latency..latency, ..NetworkConditions::default() });
    }

    /// Sets the wall clock of one node, which [`Node::now`], reminders and cron expressions follow. Timers and leases don't.
    /// After a restart the node has the cluster's time again.
    pub fn set_clock(&self, number: usize, time: SystemTime) {
        let millis = time.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis();
        self.note(format_args!("set the clock of {number} to {millis} ms"));
        let clock = self.node(number).runtime().lease_guard().clock();
        clock.set_unix(UnixMillis(u64::try_from(millis).unwrap_or(u64::MAX)));
    }

    /// Makes every fsync of a node hang until [`Self::resume_disk`] or [`Self::crash`].
    ///
    /// # Panics
    /// The cluster has no [disks](TestClusterBuilder::disks).
    pub fn stall_disk(&self, number: usize) {
        self.note(format_args!("stall the disk of {number}"));
        self.disk(number).expect("the TestCluster was built with `disks()`").set_stalled(true);
    }

    /// Ends the stall of a node's disk.
    pub fn resume_disk(&self, number: usize) {
        self.note(format_args!("resume the disk of {number}"));
        self.disk(number).inspect(|disk| disk.set_stalled(false));
    }

    /// Limits the bytes per second that each node sends, and that it receives. `None`, the default: no limit. Messages wait
    /// in the order of their arrival, so a large one delays all others of both nodes.
    pub fn set_bandwidth(&self, bytes_per_second: Option<u64>) {
        self.note(format_args!("set the bandwidth to {bytes_per_second:?} bytes per second"));
        self.network.set_bandwidth(bytes_per_second);
    }

    /// Returns the number of bytes that other nodes have sent to all boots of a node.
    pub fn received_bytes(&self, number: usize) -> u64 {
        self.network.received_bytes(self.node(number).name())
    }

    /// Ends all splits, cuts and freezes.
    pub fn heal(&self) {
        self.note(format_args!("heal"));
        self.network.heal_all();
        for member in &mut self.lock().members {
            member.is_isolated = false;
            self.network.thaw(member.node.name());
        }
    }

    /// Crashes, stops, freezes or cuts off one node for up to 4 s, brings it back, and lets the cluster settle. The seed
    /// chooses fault, node and times. Run it beside the test's clients, in a cluster of at least three nodes.
    pub async fn random_fault(&self) {
        let (nth, count) = {
            let state = self.lock();
            (state.faults.len() as u64, state.members.len())
        };
        let (number, fault) = (self.draw("node", nth, count), self.draw("fault", nth, 4));
        sleep(Duration::from_millis(self.draw("delay", nth, 500) as u64)).await;
        match fault {
            0 => self.crash(number).await,
            1 => self.stop(number).await,
            2 => self.freeze(number),
            _ => self.split(&[number]),
        }
        sleep(Duration::from_millis(self.draw("duration", nth, 4000) as u64)).await;
        if fault < 2 {
            self.restart(number).await;
        } else {
            self.heal();
        }
        self.settle().await;
    }

    /// Waits until the reachable nodes are ready, agree on a snapshot without the other nodes, and have complete replicas.
    ///
    /// # Panics
    /// That takes more than 2 minutes of virtual time, for example without a majority. The message says what is missing.
    pub async fn settle(&self) {
        let begun = Instant::now();
        let mut stable = (None, begun);
        loop {
            let settled = self.check_settled().map(|snapshot| snapshot.version);
            match settled {
                Ok(version) if stable.0 == Some(version) && stable.1.elapsed() >= STABLE_FOR => return,
                Ok(version) if stable.0 == Some(version) => {}
                _ => stable = (settled.clone().ok(), Instant::now()),
            }
            let why = settled.err().unwrap_or_else(|| "its snapshot keeps changing".to_owned());
            assert!(
                begun.elapsed() < SETTLE_WITHIN,
                "the TestCluster did not settle within {SETTLE_WITHIN:?}: {why}"
            );
            sleep(CHECK_EVERY).await;
        }
    }

    /// Checks that no boot of any node has seen a violation of tumen's invariants, such as two primaries in one epoch.
    ///
    /// # Panics
    /// One has. That is a bug in tumen.
    #[track_caller]
    pub fn assert_invariants(&self) {
        let state = self.lock();
        for node in state.members.iter().map(|member| &member.node).chain(&state.former) {
            let report = node.admin().invariants();
            assert_eq!(report.violations, 0, "{} has seen violations: {:#?}", node.id(), report.seen);
        }
    }

    fn check_settled(&self) -> Result<Arc<Snapshot>, String> {
        let nodes = self.reachable();
        if let Some((node, why)) = nodes.iter().find_map(|node| Some((node, node.not_ready()?))) {
            return Err(format!("{} is not ready: {why}", node.name()));
        }
        let snapshot = nodes.first().and_then(Node::snapshot).ok_or("no node is reachable")?;
        let serving = snapshot.members.iter().filter(|member| member.status.may_serve()).count();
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
        let (setup, count) = {
            let state = self.lock();
            (Arc::clone(&state.setup), state.members.len().max(self.founders))
        };
        let address = |number: usize| format!("127.0.0.1:{}", 7000 + number);
        let seeds = (0..count).filter(|other| *other != number).map(address).collect();
        let (network, clock, founders) = (self.network.clone(), self.clock.settable(), self.founders);
        let disk = self.has_disks.then(|| self.disk(number).unwrap_or_default());
        let simulation =
            Simulation { network, clock, address: address(number), seeds, founders, disk: disk.clone() };
        let builder = Node::builder("test", format!("node-{number}")).partitions(8).mode(Mode::Sync);
        let builder = builder.replication(founders.min(3) as u32).min_nodes(founders as u32);
        let builder = builder.initial_format(self.initial_format.number());
        let node = setup(builder).simulated(simulation).start().await;
        let node = node.unwrap_or_else(|why| panic!("node-{number} did not start: {why}"));
        Member { node, is_running: true, is_isolated: false, disk }
    }

    fn disk(&self, number: usize) -> Option<SimulatedDisk> {
        self.lock().members.get(number)?.disk.clone()
    }

    /// Marks a node as ended, and returns it if it ran.
    fn end(&self, how: &str, number: usize) -> Option<Node> {
        let was_running = std::mem::take(&mut self.lock().members[number].is_running);
        was_running.then(|| {
            self.note(format_args!("{how} {number}"));
            self.node(number)
        })
    }

    fn reachable(&self) -> Vec<Node> {
        let state = self.lock();
        let reachable = state.members.iter().filter(|member| member.is_running && !member.is_isolated);
        reachable.map(|member| member.node.clone()).collect()
    }

    /// Each purpose has numbers of its own, so the faults don't depend on how often the test's clients draw.
    fn draw(&self, purpose: &str, nth: u64, bound: usize) -> usize {
        (stable_hash(format!("{} {purpose} {nth}", self.seed).as_bytes()) % bound as u64) as usize
    }

    fn note(&self, fault: fmt::Arguments<'_>) {
        self.lock().faults.push(format!("{:9.3} s  {fault}", self.started_at.elapsed().as_secs_f64()));
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Pauses tokio's clock, unless the test has done so.
fn pause_clock() {
    let has_one_thread = Handle::current().runtime_flavor() == RuntimeFlavor::CurrentThread;
    assert!(
        has_one_thread,
        "a TestCluster needs a runtime with one thread: use #[tokio::test] without a flavor"
    );
    let before = Instant::now();
    std::thread::sleep(Duration::from_micros(1));
    if Instant::now() > before {
        tokio::time::pause();
    }
}

impl Drop for TestCluster {
    fn drop(&mut self) {
        self.network.end();
        clock::seed_thread(None);
        let state = self.lock();
        // A test harness shows this only for a test that failed, whether by a panic or by an error.
        eprintln!(
            "TestCluster:\n{}\nrepeat this run with {SEED_VARIABLE}={}",
            state.faults.join("\n"),
            self.seed
        );
        // The runtime may go on to another cluster.
        for member in state.members.iter().filter(|member| member.is_running) {
            let ending = member.node.kill();
            drop(Handle::try_current().map(|runtime| runtime.spawn(ending)));
        }
    }
}

impl fmt::Debug for TestCluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "TestCluster(seed {})", self.seed)
    }
}
