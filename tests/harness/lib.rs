//! Runs real processes of `tumen node` and injects faults.
//!
//! ```text
//! Cluster ── starts, kills, freezes, stops ──▶ tumen node × n      their logs: files, printed if a test fails
//!    │                                            │ ▲
//!    ├── Http ── requests with timeouts ──────────┘ │
//!    ├── Proxies ── can cut any connection ─────────┘
//!    ├── Hosts ── a network namespace for each node, with bandwidth, cuts, loss and delay
//!    └── serving_log ── times at which each node believed to serve a partition, from the logs
//! ```

#![allow(
    missing_docs,
    clippy::new_without_default,
    clippy::len_without_is_empty,
    reason = "only tests use this crate"
)]
#![allow(clippy::unwrap_used, reason = "a failed step ends the test")]

pub mod archive;
pub mod events;
pub mod hosts;
pub mod http;
pub mod metrics;
pub mod node;
pub mod own_process;
pub mod ports;
pub mod proxies;
pub mod quick_start;
pub mod raw_http;
pub mod serving_log;
pub mod system;
pub mod tunnel;
mod turns;
pub mod writes;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::time::{Duration, Instant};

use serde_json::Value as Json;
use tempfile::TempDir;

use self::hosts::Hosts;
pub use self::http::Http;
pub use self::node::Node;
use self::proxies::Proxies;

/// Timeout of every step on a loaded machine.
pub const PATIENCE: Duration = Duration::from_secs(90);
/// Lease of tests that choose no other. Tests run side by side, so a healthy node may be silent for longer than the
/// automatic lease.
pub const LEASE: &str = "1.5s";
/// Polling interval.
const CHECK_EVERY: Duration = Duration::from_millis(25);

const LOG_FILTER: &str = "warn,tumen=debug,tumen_actors=debug,tumen_core=debug,tumen_actors::replication=trace,tumen::belief=trace,openraft=error";
/// Tests on hosts measure times, which a detailed log would change.
const LOG_FILTER_ON_HOSTS: &str = "warn,tumen=info,tumen_actors=info,tumen::belief=trace,openraft=error";

/// Value of `XDG_STATE_HOME` for the nodes of this test process, so that they do not find the nodes of another run.
pub fn state_home() -> &'static Path {
    static HOME: OnceLock<PathBuf> = OnceLock::new();
    HOME.get_or_init(|| {
        let home = built("../tmp").join(format!("state-{}", std::process::id()));
        // A process of an earlier run may have had the same id.
        drop(std::fs::remove_dir_all(&home));
        node::share_generated_cookie(&home);
        home
    })
}

/// Path of something that Cargo has built with the same profile as this test, whose program is in
/// `build/PACKAGE/HASH/out`.
pub fn built(name: &str) -> PathBuf {
    std::env::current_exe().unwrap().ancestors().nth(5).unwrap().join(name)
}

/// Path of an example's program. `cargo build --examples` builds all of them.
///
/// # Panics
/// The example was not built.
pub fn example(name: &str) -> PathBuf {
    let path = built("examples").join(name);
    assert!(path.exists(), "first run `cargo build --example {name}`");
    path
}

/// Path of the command of an earlier release, for a test that `.ci/upgrades` runs.
///
/// # Panics
/// `TUMEN_OLD_PROGRAM` doesn't name one.
pub fn old_program() -> PathBuf {
    let path = std::env::var_os("TUMEN_OLD_PROGRAM").map(PathBuf::from).unwrap_or_default();
    assert!(
        path.is_file(),
        "TUMEN_OLD_PROGRAM names no program; run `.ci/upgrades`, which builds one and sets it"
    );
    path
}

/// Chooses how much a test repeats: `quick` in `cargo test`, and `long` with `TUMEN_LONG`, which `.ci/full` sets.
pub fn quick_or_long<T>(quick: T, long: T) -> T {
    if std::env::var_os("TUMEN_LONG").is_some() { long } else { quick }
}

/// Returns the seeds of a storm: one from `first` on, or `long` many with `TUMEN_LONG`. `TUMEN_FIRST_SEED` and `TUMEN_SEEDS`
/// replace the first one and their number.
pub fn storm_seeds(first: u64, long: u64) -> std::ops::Range<u64> {
    let number = |name, default: u64| {
        let parse = |text: String| text.parse().unwrap_or_else(|_| panic!("{name} must be a number"));
        std::env::var(name).map_or(default, parse)
    };
    let first = number("TUMEN_FIRST_SEED", first);
    first..first + number("TUMEN_SEEDS", quick_or_long(1, long))
}

/// Chooses `shallow` in `cargo test`, and `deep` with `TUMEN_DEEP`, which `.ci/full` sets.
pub fn shallow_or_deep<T>(shallow: T, deep: T) -> T {
    if std::env::var_os("TUMEN_DEEP").is_some() { deep } else { shallow }
}

/// Polls `look` until it succeeds.
///
/// # Panics
/// The timeout `within` has expired. The message contains the last error from `look`.
pub fn wait_until<T, E: Display>(what: &str, within: Duration, mut look: impl FnMut() -> Result<T, E>) -> T {
    let begun = Instant::now();
    loop {
        match look() {
            Ok(found) => return found,
            Err(missing) if begun.elapsed() > within => {
                panic!("in vain it was waited for {within:?} until {what}: {missing}")
            }
            Err(_) => std::thread::sleep(CHECK_EVERY),
        }
    }
}

/// Turns a condition into a result for [`wait_until`].
pub fn check(holds: bool, else_: impl FnOnce() -> String) -> Result<(), String> {
    if holds { Ok(()) } else { Err(else_()) }
}

/// The part of a connection that a fault hits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Direction {
    Both,
    FromDialler,
    ToDialler,
}

/// Options for the start of a cluster.
#[derive(Clone, Debug)]
pub struct Options {
    /// Names of the nodes, by number.
    pub names: Vec<String>,
    /// Flags for all nodes.
    pub flags: Vec<String>,
    /// Give each node a data directory.
    pub disks: bool,
    /// See [`Node::memory_only`].
    pub memory_only: bool,
    /// Start each node with all others as seeds and with the number of nodes that found the cluster.
    pub bootstrap: bool,
    /// Connect the nodes through proxies that can simulate a network partition.
    pub proxies: bool,
    /// Put each node on a [host](hosts) of its own.
    pub hosts: bool,
    /// See [`Node::lease`].
    pub lease: Option<&'static str>,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            names: Vec::new(),
            flags: Vec::new(),
            disks: false,
            memory_only: true,
            bootstrap: true,
            proxies: false,
            hosts: false,
            lease: Some(LEASE),
        }
    }
}

impl Options {
    /// Adds flags.
    #[must_use]
    pub fn flags(mut self, flags: &[&str]) -> Self {
        self.flags.extend(flags.iter().map(|flag| (*flag).to_owned()));
        self
    }

    /// Uses 8 partitions in `cargo test`, where each costs processor time, and the default number in `.ci/full`.
    #[must_use]
    pub fn small(self) -> Self {
        self.flags(quick_or_long(&["--partitions", "8"][..], &[]))
    }

    /// Gives each node a data directory.
    #[must_use]
    pub fn disks(mut self) -> Self {
        self.disks = true;
        self
    }

    /// Says nothing about where the data lives, as users do by default.
    #[must_use]
    pub fn default_storage(mut self) -> Self {
        self.memory_only = false;
        self
    }

    /// Connects the nodes through proxies.
    #[must_use]
    pub fn proxies(mut self) -> Self {
        self.proxies = true;
        self
    }

    /// Sets a lease that outlasts the pauses of a busy machine, for a test that waits for no lease to expire.
    #[must_use]
    pub fn long_lease(mut self) -> Self {
        // It must be shorter than the default `stop_deadline` of 10 s.
        self.lease = Some("8s");
        self
    }

    /// Sets a lease for a test that waits for one to expire, and must still pass on a busy machine.
    #[must_use]
    pub fn medium_lease(mut self) -> Self {
        self.lease = Some("4s");
        self
    }

    /// Sets no lease, as users do by default. The test must tolerate a failover at any time, or run alone.
    #[must_use]
    pub fn automatic_lease(mut self) -> Self {
        self.lease = None;
        self
    }

    /// Puts each node on a host of its own. Such tests run alone, so their lease is automatic.
    #[must_use]
    pub fn hosts(mut self) -> Self {
        self.hosts = true;
        self.automatic_lease()
    }

    /// Starts the nodes without seeds. The test can add some.
    #[must_use]
    pub fn alone(mut self) -> Self {
        self.bootstrap = false;
        self
    }
}

/// Nodes on one machine. Dropping the cluster kills all nodes, and prints their logs if the test has failed.
pub struct Cluster {
    dir: TempDir,
    options: Options,
    nodes: Vec<Node>,
    proxies: Option<Proxies>,
    hosts: Option<Hosts>,
    pub http: Http,
}

impl Cluster {
    /// Prepares `count` nodes named `node-1` and so on, without starting them. Waits while each core has a test with nodes.
    pub fn prepare(count: usize, options: Options) -> Self {
        turns::wait();

        let dir = tempfile::tempdir().unwrap();
        let mut hosts = options.hosts.then(Hosts::new);
        let mut nodes: Vec<Node> = (0..count)
            .map(|number| {
                let name = options.names.get(number).cloned();
                let name = name.unwrap_or_else(|| format!("node-{}", number + 1));
                new_node(hosts.as_mut(), name, dir.path())
            })
            .collect();
        let proxies = options.proxies.then(|| Proxies::start(nodes.iter().map(|node| node.listen.clone())));
        let base = [
            "--cluster",
            &format!("test-{}", std::process::id()),
            "--log",
            "json",
            "--log-filter",
            if options.hosts { LOG_FILTER_ON_HOSTS } else { LOG_FILTER },
        ];
        for (number, node) in nodes.iter_mut().enumerate() {
            node.flag(&base);
            node.lease = options.lease;
            node.memory_only = options.memory_only;
            if let Some(proxies) = &proxies {
                node.advertise = proxies.address(number);
                node.flag(&["--advertise", &node.advertise.clone()]);
            }
            if options.disks {
                let data = node.data_dir().to_str().unwrap().to_owned();
                node.flag(&["--data-dir", &data]);
            }
        }
        if options.bootstrap && count > 1 {
            let seeds: Vec<String> = nodes.iter().map(|node| node.advertise.clone()).collect();
            for (number, node) in nodes.iter_mut().enumerate() {
                node.flag(&["--bootstrap-expect", &count.to_string()]);
                for (_, seed) in seeds.iter().enumerate().filter(|(other, _)| *other != number) {
                    node.flag(&["--join", seed]);
                }
            }
        }
        for node in &mut nodes {
            node.flag(&options.flags.iter().map(String::as_str).collect::<Vec<_>>());
        }
        Self { dir, options, nodes, proxies, hosts, http: Http::new() }
    }

    /// Starts `count` nodes and waits until all serve with one snapshot.
    pub fn start(count: usize, options: Options) -> Self {
        let mut cluster = Self::prepare(count, options);
        cluster.start_all();
        cluster.wait_until_settled();
        cluster
    }

    /// Starts all nodes that are not running.
    pub fn start_all(&mut self) {
        for number in 0..self.nodes.len() {
            if !self.nodes[number].is_running() {
                self.launch(number);
            }
        }
    }

    /// Adds a node with these nodes as seeds, without starting it.
    pub fn add(&mut self, seeds: &[usize]) -> usize {
        let number = self.nodes.len();
        assert!(self.proxies.is_none(), "proxies are made for the nodes that are there at first");
        let mut node = new_node(self.hosts.as_mut(), format!("node-{}", number + 1), self.dir.path());
        node.flags = self.nodes[0].flags.clone();
        node.lease = self.nodes[0].lease;
        node.memory_only = self.options.memory_only;
        node.forget_flags(&["--bootstrap-expect", "--join", "--data-dir"]);
        if self.options.disks {
            let data = node.data_dir().to_str().unwrap().to_owned();
            node.flag(&["--data-dir", &data]);
        }
        for seed in seeds {
            node.flag(&["--join", &self.nodes[*seed].advertise.clone()]);
        }
        self.nodes.push(node);
        number
    }

    /// Starts a node without waiting for it.
    pub fn launch(&mut self, number: usize) {
        self.nodes[number].launch();
        if let (Some(proxies), Some(id)) = (&self.proxies, self.nodes[number].id()) {
            proxies.know(number, id);
        }
    }

    /// Kills a node as `kill -9` does and waits for its end.
    pub fn kill9(&mut self, number: usize) {
        self.nodes[number].kill9();
    }

    /// Freezes a node's process with `SIGSTOP`.
    pub fn freeze(&mut self, number: usize) {
        self.nodes[number].freeze();
    }

    /// Resumes a frozen node.
    pub fn thaw(&mut self, number: usize) {
        self.nodes[number].thaw();
    }

    /// Sends a node the stop signal and waits for its end.
    ///
    /// # Panics
    /// The node does not end in time, or its exit code is not 0.
    pub fn terminate(&mut self, number: usize) {
        self.nodes[number].terminate();
        self.nodes[number].wait_until_ended(PATIENCE);
    }

    /// Kills a node and restarts it immediately with the same flags.
    pub fn restart(&mut self, number: usize) {
        self.kill9(number);
        self.launch(number);
    }

    /// Cuts the connections between a node and these others. Data is held back until [`Self::heal`].
    pub fn cut(&self, number: usize, others: &[usize]) {
        if let Some(hosts) = &self.hosts {
            others.iter().for_each(|other| hosts.cut(number, *other));
            return;
        }
        let proxies = self.proxies.as_ref().expect("the cluster was started with proxies");
        others.iter().for_each(|other| proxies.cut(number, *other));
    }

    /// Lets the connection that was dialled from this address deliver `passing` further bytes, and then none until
    /// [`Self::heal`]. Other connections between its nodes continue.
    pub fn stall(&self, dialler: SocketAddr, direction: Direction, passing: usize) {
        if direction == Direction::Both {
            self.stall(dialler, Direction::FromDialler, passing);
            return self.stall(dialler, Direction::ToDialler, passing);
        }
        if let Some(hosts) = &self.hosts {
            return hosts.stall(dialler, direction, passing);
        }
        self.proxies
            .as_ref()
            .expect("the cluster was started with proxies")
            .stall(dialler, direction, passing);
    }

    /// Restores all connections.
    pub fn heal(&self) {
        match &self.hosts {
            Some(hosts) => hosts.heal(),
            None => self.proxies.as_ref().expect("the cluster was started with proxies").heal(),
        }
    }

    /// The hosts of the nodes.
    pub fn hosts(&self) -> &Hosts {
        self.hosts.as_ref().expect("the cluster was started with hosts")
    }

    /// Number of nodes, running or not.
    pub fn len(&self) -> usize {
        self.nodes.len()
    }

    /// One node.
    pub fn node(&self, number: usize) -> &Node {
        &self.nodes[number]
    }

    /// One node, for changes of its start options.
    pub fn node_mut(&mut self, number: usize) -> &mut Node {
        &mut self.nodes[number]
    }

    /// The numbers of the nodes whose processes run and are not frozen.
    pub fn awake(&self) -> Vec<usize> {
        (0..self.nodes.len()).filter(|number| self.nodes[*number].is_awake()).collect()
    }

    /// The number of the node with this name.
    pub fn number_of(&self, name: &str) -> usize {
        self.nodes
            .iter()
            .position(|node| node.name == name)
            .unwrap_or_else(|| panic!("no node is called {name}"))
    }

    /// Sends `GET path` to a node and retries until it succeeds, because on a loaded machine a lease may expire at any
    /// moment.
    pub fn get(&self, number: usize, path: &str) -> Json {
        let name = &self.nodes[number].name;
        wait_until(&format!("{name} answers {path}"), PATIENCE, || self.try_get(number, path))
    }

    /// Sends `GET path` to a node once.
    pub fn try_get(&self, number: usize, path: &str) -> Result<Json, String> {
        let node = &self.nodes[number];
        let answer = self.http.get(&node.http, path).map_err(|err| format!("{}: {err}", node.name))?;
        check(answer.status == 200, || format!("{} {path}: {} {}", node.name, answer.status, answer.text()))?;
        Ok(answer.json())
    }

    /// The version of a node's snapshot.
    pub fn version(&self, number: usize) -> u64 {
        self.get(number, "/cluster")["version"].as_u64().unwrap()
    }

    /// The leader as seen by this node.
    pub fn leader(&self, asked: usize) -> usize {
        wait_until("somebody leads", PATIENCE, || {
            let shown = self.try_get(asked, "/cluster")?;
            let leader = shown["leader"].as_str().map(|name| self.number_of(name));
            leader.ok_or_else(|| format!("nobody leads: {shown}"))
        })
    }

    /// Waits until all running nodes serve all their partitions with one snapshot, in which exactly they are up, and agree
    /// on the leader. Returns this snapshot as in `GET /cluster`.
    pub fn wait_until_settled(&self) -> Json {
        self.wait_until_settled_within(PATIENCE)
    }

    /// Waits until this many nodes vote, and returns their numbers.
    pub fn wait_for_voters(&self, count: usize) -> Vec<usize> {
        wait_until(&format!("{count} nodes vote"), PATIENCE, || {
            let shown = self.try_get(self.awake()[0], "/cluster")?;
            let voting = shown["nodes"].as_array().unwrap().iter().filter(|node| node["votes"] == true);
            let voters: Vec<usize> =
                voting.map(|node| self.number_of(node["name"].as_str().unwrap())).collect();
            check(voters.len() == count, || shown.to_string()).map(|()| voters)
        })
    }

    /// Waits until the cluster is settled and the numbers of primaries per node differ by at most one.
    pub fn wait_until_balanced(&self) -> Json {
        let asked = self.awake()[0];
        wait_until("primaries are balanced", PATIENCE, || {
            let stats = self.try_get(asked, "/partitions/stats")?;
            let of = |number: &usize| {
                stats["partitions_per_node"][&self.nodes[*number].name].as_u64().unwrap_or(0)
            };
            let counts: Vec<u64> = self.awake().iter().map(of).collect();
            let even = counts.iter().max().unwrap_or(&0) - counts.iter().min().unwrap_or(&0) <= 1;
            check(even, || format!("{counts:?}"))
        });
        self.wait_until_settled()
    }

    /// Waits like [`Self::wait_until_settled`], with this timeout.
    pub fn wait_until_settled_within(&self, within: Duration) -> Json {
        wait_until("all nodes serve by one snapshot", within, || {
            self.check_for_ended();
            let names: Vec<&str> = {
                let mut names: Vec<&str> =
                    self.awake().into_iter().map(|number| self.nodes[number].name.as_str()).collect();
                names.sort_unstable();
                names
            };
            let mut first: Option<Json> = None;
            for number in self.awake() {
                self.try_get(number, "/ready?replicas=all")?;
                let shown = self.try_get(number, "/cluster")?;
                let up = up(&shown);
                check(up == names, || format!("{} holds {up:?} for up", self.nodes[number].name))?;
                let is_silent = |node: &Node| state_of(&shown, &node.name) == Some("silent");
                check(!self.nodes.iter().any(is_silent), || format!("a node is in its grace: {shown}"))?;
                check(shown["leader"].is_string(), || format!("nobody leads: {shown}"))?;
                let same = |other: &Json| {
                    ["id", "version", "term", "leader"].iter().all(|field| other[field] == shown[field])
                };
                check(first.as_ref().is_none_or(same), || format!("{shown} is not {first:?}"))?;
                first.get_or_insert(shown);
            }
            first.ok_or_else(|| "no node runs".to_owned())
        })
    }

    /// Waits until every partition has a primary and all possible replicas, and all nodes show the same. A replica that is being
    /// replaced is removed only after its replacement has all data.
    pub fn wait_until_replicated(&self, copies: usize) {
        wait_until(&format!("each partition has {copies} copies, and all nodes know"), PATIENCE, || {
            let shown = self.try_get(self.awake()[0], "/partitions")?;
            let partitions = shown["partitions"].as_array().unwrap();
            assert_eq!(shown["count"].as_u64().unwrap() as usize, partitions.len());
            for partition in partitions {
                let primary = partition["primary_node"].as_str();
                let primary = primary.ok_or_else(|| format!("nobody serves {partition}"))?;
                let replicas = partition["replica_nodes"].as_array().unwrap();
                let all: BTreeSet<&str> =
                    replicas.iter().map(|name| name.as_str().unwrap()).chain([primary]).collect();
                assert_eq!(all.len(), replicas.len() + 1, "a node has two copies: {partition}");
                check(all.len() == copies, || partition.to_string())?;
            }
            self.awake().into_iter().try_for_each(|number| {
                let theirs = self.try_get(number, "/partitions")?;
                check(theirs == shown, || format!("{} shows {theirs}", self.node(number).name))
            })
        });
    }

    /// Checks that no node has exited unexpectedly.
    ///
    /// # Panics
    /// A node has.
    fn check_for_ended(&self) {
        for node in &self.nodes {
            if let Some(status) = node.ended_by_itself() {
                panic!("{} ended by itself: {status}", node.name);
            }
        }
    }

    /// A key whose primary is this node, as seen by the node itself.
    pub fn key_of(&self, number: usize) -> String {
        self.key_where(number, |primary| primary == self.nodes[number].name)
    }

    /// A key whose primary satisfies `is_wanted`, as seen by this node.
    pub fn key_where(&self, asked: usize, is_wanted: impl Fn(&str) -> bool) -> String {
        let wanted = |key: &String| {
            let shown = self.get(asked, &format!("/partitions/key?key={key}"));
            shown["primary_node"].as_str().is_some_and(&is_wanted)
        };
        (0..10_000)
            .map(|number| format!("key-{number}"))
            .find(wanted)
            .expect("a node is primary of something")
    }

    /// One key per partition, with the nodes that are assigned its replicas, the primary first, as seen by this node.
    pub fn key_of_each(&self, asked: usize) -> BTreeMap<String, Vec<usize>> {
        let count = self.get(asked, "/partitions")["count"].as_u64().unwrap() as usize;
        let mut keys: BTreeMap<String, (String, Vec<usize>)> = BTreeMap::new();
        for key in (0..10_000).map(|number| format!("key-{number}")) {
            let shown = self.get(asked, &format!("/partitions/key?key={key}"));
            keys.entry(shown["id"].as_str().unwrap().to_owned()).or_insert((key, self.holders(&shown)));
            if keys.len() == count {
                break;
            }
        }
        keys.into_values().collect()
    }

    /// The nodes that are assigned the replicas of this partition, the primary first.
    pub fn holders(&self, shown: &Json) -> Vec<usize> {
        let replicas = shown["replica_nodes"].as_array().unwrap();
        let names =
            shown["primary_node"].as_str().into_iter().chain(replicas.iter().filter_map(Json::as_str));
        names.map(|name| self.number_of(name)).collect()
    }

    /// Writes a key through a node and retries until it succeeds.
    pub fn put(&self, asked: usize, key: &str, value: &str) {
        let node = &self.nodes[asked];
        wait_until(&format!("{key} is written at {}", node.name), PATIENCE, || {
            let put = self.http.put(&node.http, &format!("/kv/{key}"), value)?;
            check(matches!(put.status, 201 | 204), || put.text())
        });
    }

    /// Waits until all replicas have every write, also those for which no write has waited.
    pub fn wait_until_replicas_are_equal(&self) {
        let node = &self.nodes[self.awake()[0]];
        wait_until("all replicas are equal", PATIENCE, || {
            let shown = self.http.post(&node.http, "/partitions/full-sync", &serde_json::json!({}))?;
            check(shown.status == 200 && shown.json()["equal"] == true, || shown.text())
        });
    }

    /// The directory with the nodes' logs and data.
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// The logs of all runs of all nodes, ordered by node and start of the run.
    pub fn logs(&self) -> Vec<PathBuf> {
        self.nodes.iter().flat_map(Node::logs).collect()
    }
}

fn new_node(hosts: Option<&mut Hosts>, name: String, dir: &Path) -> Node {
    match hosts {
        Some(hosts) => hosts.add(name, dir),
        None => Node::new(name, dir, ports::take(), ports::take()),
    }
}

/// Names of the nodes that are up in a response of `GET /cluster`.
pub fn up(shown: &Json) -> Vec<&str> {
    let nodes = shown["nodes"].as_array().map(Vec::as_slice).unwrap_or_default();
    nodes.iter().filter(|node| node["state"] == "up").filter_map(|node| node["name"].as_str()).collect()
}

/// State of a node in a response of `GET /cluster`.
pub fn state_of<'a>(shown: &'a Json, name: &str) -> Option<&'a str> {
    let nodes = shown["nodes"].as_array()?;
    nodes.iter().find(|node| node["name"] == name)?["state"].as_str()
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.nodes.iter_mut().for_each(Node::end);

        let broken = self.logs().iter().find_map(|log| broken_invariant_in(log));
        if std::thread::panicking() || broken.is_some() {
            for log in self.logs() {
                node::print_tail(&log);
            }
            self.dir.disable_cleanup(true);
            eprintln!("---- all of it is in {} ----", self.dir.path().display());
        }
        if let Some(line) = broken {
            assert!(std::thread::panicking(), "{line}");
        }
    }
}

/// Returns the line in which a node reported that a `validate` of its protocols failed.
fn broken_invariant_in(log: &Path) -> Option<String> {
    let bytes = std::fs::read(log).ok()?;
    let text = String::from_utf8_lossy(&bytes);
    let start = text.find("broken invariant in ")?;
    text[start..].lines().next().map(str::to_owned)
}
