//! The nodes of the demonstration: child processes of this executable on free local ports.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs::{self, File};
use std::io::Write;
use std::net::{Ipv4Addr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rand::RngExt;
use tumen::__cli::shapes::{Cluster, Ready};
use tumen::config::{GeneratedSecret, SETTINGS};

use super::DemoError;
use super::cluster_error::ClusterError;
use super::http_client::HttpClient;
use crate::child_process::{CUT_OFF, ChildProcess, RECONNECT};

/// Range in which ports are chosen. It lies below the usual range of ephemeral ports, so that no outgoing connection takes
/// the port of a stopped node before its restart.
const PORTS: std::ops::Range<u16> = 20_000..32_000;
/// Maximum number of attempts to start all nodes if other processes take their ports.
const TRIES_MAX: u32 = 5;
/// Timeout until all nodes serve.
const READY_WITHIN: Duration = Duration::from_secs(60);
/// Polling interval.
const POLL_EVERY: Duration = Duration::from_millis(5);
/// Number of log lines shown when a node fails.
const TAIL_LINES: usize = 15;

/// All nodes. Dropping the fleet kills them.
#[derive(Debug)]
pub struct Fleet {
    flags: Vec<String>,
    variables: Vec<(&'static str, OsString)>,
    /// Number of nodes that found the cluster.
    founders: u32,
    dir: PathBuf,
    disks: bool,
    /// Worker threads per node. `None`: one per core.
    threads: Option<usize>,
    nodes: Vec<NodeAddresses>,
    running: Mutex<Vec<Option<ChildProcess>>>,
    interrupted: Arc<AtomicBool>,
}

/// The addresses of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeAddresses {
    /// The node's name.
    pub name: String,
    /// Address of the cluster port, as `host:port`.
    pub cluster: String,
    /// Address of the HTTP interface, as `host:port`.
    pub http: String,
}

impl Fleet {
    /// Prepares `count` nodes with the same flags, without starting them. Every wait returns when `interrupted` is set.
    ///
    /// # Errors
    /// The directory for the logs cannot be created, or there is no free port.
    pub fn new(count: u32, flags: Vec<String>, interrupted: Arc<AtomicBool>) -> Result<Self, DemoError> {
        let dir =
            std::env::temp_dir().join(format!("tumen-{}-{:x}", std::process::id(), rand::random::<u32>()));
        fs::create_dir_all(&dir).map_err(|err| DemoError::Logs { path: dir.clone(), why: err })?;
        let nodes = choose_addresses(count)?;
        Ok(Self {
            flags,
            variables: Vec::new(),
            founders: count,
            dir,
            disks: false,
            threads: None,
            nodes,
            running: Mutex::default(),
            interrupted,
        })
    }

    /// Gives each node a data directory, so that its state survives a restart.
    #[must_use]
    pub fn with_disks(mut self) -> Self {
        self.disks = true;
        self
    }

    /// Sets the number of worker threads per node.
    #[must_use]
    pub fn with_threads(mut self, threads: usize) -> Self {
        self.threads = Some(threads);
        self
    }

    /// Gives each node these environment variables.
    #[must_use]
    pub fn with_variables(mut self, variables: &[(&'static str, OsString)]) -> Self {
        self.variables = variables.to_vec();
        self
    }

    /// Prepares one more node, without starting it. Returns its index.
    ///
    /// # Errors
    /// There is no free port.
    pub fn add(&mut self) -> Result<usize, DemoError> {
        let node = self.nodes.len();
        self.nodes
            .push(NodeAddresses { name: format!("node-{}", node + 1), ..choose_addresses(1)?.remove(0) });
        Ok(node)
    }

    /// Cuts a node off from the other nodes, or connects it again. Its HTTP interface stays open.
    ///
    /// # Errors
    /// The node does not run.
    pub fn cut_off(&self, node: usize, is_cut_off: bool) -> Result<(), DemoError> {
        let mut running = self.running.lock();
        let input = running.get_mut(node).and_then(|child| child.as_mut()?.input());
        let sent =
            input.and_then(|input| input.write_all(&[if is_cut_off { CUT_OFF } else { RECONNECT }]).ok());
        sent.ok_or_else(|| DemoError::Refused(format!("{} does not run", self.nodes[node].name)))
    }

    /// Starts all nodes, waits until all serve, and returns the duration. If another process takes a port in the meantime,
    /// the nodes are restarted with different ports.
    ///
    /// # Errors
    /// A node exits, or does not serve in time.
    pub fn start(&mut self) -> Result<Duration, DemoError> {
        let mut tries = 0;
        loop {
            tries += 1;
            let begun = Instant::now();
            (0..self.nodes.len()).try_for_each(|node| self.launch(node))?;
            match self.wait_until_ready() {
                Ok(()) => return Ok(begun.elapsed()),
                Err(DemoError::Ended { tail, .. }) if tries < TRIES_MAX && is_port_taken(&tail) => {
                    self.running.lock().clear();
                    let count = u32::try_from(self.nodes.len()).unwrap_or(u32::MAX);
                    self.nodes = choose_addresses(count)?;
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Starts one node with its previous flags.
    ///
    /// # Errors
    /// The process cannot be started.
    pub fn launch(&self, node: usize) -> Result<(), DemoError> {
        let spawn = |reason| DemoError::Spawn { node: self.nodes[node].name.clone(), why: reason };
        let mut command = self.command(node).map_err(spawn)?;
        let child = ChildProcess::spawn(&mut command).map_err(spawn)?;
        let mut running = self.running.lock();
        if running.len() <= node {
            running.resize_with(node + 1, || None);
        }
        running[node] = Some(child);
        Ok(())
    }

    fn command(&self, node: usize) -> std::io::Result<Command> {
        let NodeAddresses { name, cluster, http } = &self.nodes[node];
        let log = File::options().append(true).create(true).open(self.log(name))?;
        let mut command = Command::new(std::env::current_exe()?);

        // Environment variables for the user's own nodes must not affect these nodes, except for the log filter.
        for setting in SETTINGS.iter().filter(|knob| knob.name != "log_filter") {
            command.env_remove(setting.variable());
            setting.also.map(|also| command.env_remove(also));
        }
        command.env_remove("TUMEN_CONFIG").envs(self.variables.clone());

        command.args(["node", "--end-with-stdin", "--name", name, "--listen", cluster, "--http", http]);
        let others = self.nodes.iter().enumerate().filter(|(other, _)| *other != node);
        others.for_each(|(_, other)| {
            command.args(["--join", &other.cluster]);
        });
        command.args(["--bootstrap-expect", &self.founders.to_string()]).args(&self.flags);
        // The node's state is deleted with the fleet.
        command.arg("--state-dir").arg(&self.dir);
        // The nodes get the user's secrets, so that commands reach them, but leave no records in the user's own directory.
        for secret in [GeneratedSecret::Cookie, GeneratedSecret::Token] {
            secret.obtain(Some(&self.dir));
        }
        command.env("XDG_STATE_HOME", &self.dir);
        if self.disks {
            command.arg("--data-dir").arg(self.dir.join(name));
        } else {
            command.arg("--memory-only");
        }

        if let Some(threads) = self.threads {
            // The variable is read by tokio's default runtime.
            command.env("TOKIO_WORKER_THREADS", threads.to_string());
        }
        command.stdout(Stdio::null()).stderr(log);
        Ok(command)
    }

    fn log(&self, name: &str) -> PathBuf {
        self.dir.join(format!("{name}.log"))
    }

    /// Kills one node as `kill -9` does and waits for its end. Returns the time at which the signal was sent.
    pub fn kill(&self, node: usize) -> Option<Instant> {
        let child = self.running.lock().get_mut(node).and_then(Option::take);
        child.map(ChildProcess::kill)
    }

    /// Freezes a node's process with `SIGSTOP`, or resumes it.
    ///
    /// # Errors
    /// The system does not support it, or the node does not run.
    pub fn freeze(&self, node: usize, frozen: bool) -> Result<(), DemoError> {
        let running = self.running.lock();
        let child = running.get(node).and_then(Option::as_ref);
        let done =
            child.map_or_else(|| Err(std::io::ErrorKind::NotFound.into()), |child| child.freeze(frozen));
        done.map_err(|err| DemoError::Unexpected(format!("cannot freeze {}: {err}", self.nodes[node].name)))
    }

    /// The process id of a running node.
    pub fn id(&self, node: usize) -> Option<u32> {
        self.running.lock().get(node).and_then(Option::as_ref).map(ChildProcess::id)
    }

    /// The directory with the nodes' logs and data.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Kills all nodes and deletes their files.
    pub fn destroy(self) {
        self.running.lock().clear();
        // A failed removal does no harm, because the system cleans its directory for temporary files.
        drop(fs::remove_dir_all(&self.dir));
    }

    /// The addresses of the nodes.
    pub fn nodes(&self) -> &[NodeAddresses] {
        &self.nodes
    }

    /// The HTTP addresses of all other nodes.
    pub fn http_except(&self, excluded: usize) -> Vec<String> {
        let others = self.nodes.iter().enumerate().filter(|(node, _)| *node != excluded);
        others.map(|(_, node)| node.http.clone()).collect()
    }

    /// Returns whether this node was started and not killed since.
    pub fn is_running(&self, node: usize) -> bool {
        self.running.lock().get(node).is_some_and(Option::is_some)
    }

    /// Waits until every running node serves all its partitions, and all agree on one snapshot. In this snapshot exactly the
    /// running nodes are members that take their share, and there is a leader.
    ///
    /// # Errors
    /// A node exits, or the wait times out.
    pub fn wait_until_ready(&self) -> Result<(), DemoError> {
        let client = HttpClient::new();
        self.wait_until("all nodes serve with the same snapshot", || self.check_ready(&client))
    }

    fn check_ready(&self, client: &HttpClient) -> Result<(), ClusterError> {
        let running: Vec<_> = (0..self.nodes.len()).filter(|node| self.is_running(*node)).collect();
        let names: BTreeSet<&str> = running.iter().map(|node| self.nodes[*node].name.as_str()).collect();
        let mut seen: Option<(u64, String)> = None;
        for NodeAddresses { http, .. } in running.into_iter().map(|node| &self.nodes[node]) {
            client.get_json::<Ready>(http, "/ready?replicas=all")?;
            let cluster: Cluster = client.get_json(http, "/cluster")?;
            let up: BTreeSet<&str> = cluster
                .nodes
                .iter()
                .filter(|node| node.state == "up")
                .map(|node| node.name.as_str())
                .collect();
            if up != names {
                return Err(ClusterError::State(format!("{http} reports {up:?} as up")));
            }

            let leader =
                cluster.leader.ok_or_else(|| ClusterError::State(format!("{http} knows no leader")))?;
            let current = (cluster.version, leader);
            match &seen {
                Some(seen) if *seen != current => {
                    return Err(ClusterError::State(format!(
                        "the nodes report different snapshots and leaders: {seen:?} and {current:?}"
                    )));
                }
                _ => seen = Some(current),
            }
        }
        Ok(())
    }

    /// Polls `check` until it succeeds, as long as no node exits.
    ///
    /// # Errors
    /// A node exits, or the wait times out. The error contains the last reason from `check`.
    pub fn wait_until<T>(
        &self,
        what: &'static str,
        mut check: impl FnMut() -> Result<T, ClusterError>,
    ) -> Result<T, DemoError> {
        let begun = Instant::now();
        loop {
            let missing = match check() {
                Ok(found) => return Ok(found),
                Err(missing) => missing,
            };
            self.check_running()?;
            if begun.elapsed() > READY_WITHIN {
                return Err(DemoError::Timeout { what, within: READY_WITHIN, missing: missing.to_string() });
            }
            std::thread::sleep(POLL_EVERY);
        }
    }

    /// Waits for `time`, as long as no node exits.
    ///
    /// # Errors
    /// A node exits.
    pub fn wait(&self, time: Duration) -> Result<(), DemoError> {
        let until = Instant::now() + time;
        while let Some(left) = until.checked_duration_since(Instant::now()) {
            std::thread::sleep(left.min(POLL_EVERY * 4));
            self.check_running()?;
        }
        Ok(())
    }

    /// Checks that every node that was started and not killed still runs.
    fn check_running(&self) -> Result<(), DemoError> {
        if self.interrupted.load(Ordering::Relaxed) {
            return Err(DemoError::Interrupted);
        }
        for (child, NodeAddresses { name, .. }) in self.running.lock().iter_mut().zip(&self.nodes) {
            if let Some(status) = child.as_mut().and_then(ChildProcess::exit_status) {
                return Err(DemoError::Ended { node: name.clone(), status, tail: self.tail(name) });
            }
        }
        Ok(())
    }

    fn tail(&self, name: &str) -> String {
        let log = fs::read_to_string(self.log(name)).unwrap_or_default();
        let lines: Vec<&str> = log.lines().collect();
        lines[lines.len().saturating_sub(TAIL_LINES)..].join("\n")
    }
}

fn is_port_taken(log: &str) -> bool {
    let log = log.to_lowercase();
    log.contains("in use") || log.contains("taken")
}

fn choose_addresses(count: u32) -> Result<Vec<NodeAddresses>, DemoError> {
    // All ports stay bound until all are chosen, so that no port is chosen twice.
    let mut listeners = Vec::new();
    let mut free_address = || -> std::io::Result<String> {
        let listener = free_port()?;
        let address = listener.local_addr()?.to_string();
        listeners.push(listener);
        Ok(address)
    };
    let address = |number| {
        Ok(NodeAddresses { name: format!("node-{number}"), cluster: free_address()?, http: free_address()? })
    };
    (1..=count).map(address).collect::<std::io::Result<_>>().map_err(DemoError::Ports)
}

fn free_port() -> std::io::Result<TcpListener> {
    let mut rng = rand::rng();
    for _ in 0..100 {
        if let Ok(listener) = TcpListener::bind((Ipv4Addr::LOCALHOST, rng.random_range(PORTS))) {
            return Ok(listener);
        }
    }
    TcpListener::bind((Ipv4Addr::LOCALHOST, 0))
}
