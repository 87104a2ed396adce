//! `tumen demo`: a bank on a cluster of child processes that loses a node and recovers, under a stream of transfers.
//!
//! ```text
//! start ─▶ all ready ─▶ requests ─▶ kill -9 a follower ─▶ others take over ─▶ start it again ─▶ balanced
//!                         └──────── clients transfer money, and audits count it ──────────────────┘
//! ```
//!
//! These steps use only the command line and the HTTP interface, as an external user would. Afterwards the cluster keeps
//! running, with a dashboard whose buttons cause further faults.
//!
//! This library is not an API. The command and the benchmarks share it.

mod actors;
mod auditor;
mod bank;
pub mod change;
pub mod child_process;
pub mod cluster_error;
mod dashboard;
pub mod fleet;
pub mod http_client;
pub mod load;
mod playground;
pub mod probes;
mod screen;
mod summary;

use std::io::{self, Write};
use std::path::PathBuf;
use std::process::{ExitCode, ExitStatus};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::oneshot;
use tumen_core::partitioner::Partitioner;

use self::auditor::Auditor;
pub use self::bank::with_bank;
use self::change::{Change, ObservedCluster};
use self::cluster_error::ClusterError;
use self::fleet::Fleet;
use self::http_client::HttpClient;
use self::load::{LoadGenerator, Workload};
use self::playground::Playground;
use self::probes::Probes;
use self::screen::Screen;
use self::summary::Summary;

/// Duration of each step with `--once`, which needs no time for people to watch.
const STEP_ONCE: Duration = Duration::from_millis(700);
/// Duration of each step for people.
const STEP: Duration = Duration::from_secs(2);
/// Maximum number of nodes.
pub const NODES_MAX: u32 = 16;
/// Number of replicas per partition, limited by the number of nodes.
const REPLICATION: u32 = 3;
/// Maximum time until the demonstration reacts to an interrupt.
const END_WITHIN: Duration = Duration::from_secs(1);
/// Exit code after Ctrl-C, as in shells.
const INTERRUPTED: u8 = 130;
/// Maximum number of keys to try until each partition of the killed node has one.
const KEYS_MAX: u32 = 1 << 20;

/// Options of the demonstration.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// Number of nodes to start.
    pub nodes: u32,
    /// Number of partitions.
    pub partitions: u32,
    /// Exit after the demonstration instead of keeping the cluster running.
    pub once: bool,
    /// Print the summary as JSON.
    pub json: bool,
}

/// Reason why the demonstration stopped early.
#[derive(Debug, thiserror::Error)]
pub enum DemoError {
    /// The directory for the nodes' logs cannot be created.
    #[error("cannot store the nodes' logs in {}: {why}", path.display())]
    Logs {
        /// The directory.
        path: PathBuf,
        /// The cause.
        why: io::Error,
    },
    /// No free ports were found.
    #[error("no free ports on this machine: {0}")]
    Ports(io::Error),
    /// A process could not be started.
    #[error("cannot start {node}: {why}")]
    Spawn {
        /// The node's name.
        node: String,
        /// The cause.
        why: io::Error,
    },
    /// A thread could not be started.
    #[error("cannot start a thread: {0}")]
    Threads(#[from] io::Error),
    /// A node exited unexpectedly.
    #[error("{node} ended by itself ({status}); its last log lines:\n{tail}")]
    Ended {
        /// The node's name.
        node: String,
        /// How its process exited.
        status: ExitStatus,
        /// The last lines of its log.
        tail: String,
    },
    /// A step timed out.
    #[error("timeout after {within:?} while waiting until {what}; last result: {missing}")]
    Timeout {
        /// The condition that the step waited for.
        what: &'static str,
        /// The time that the step had.
        within: Duration,
        /// The result of the last check.
        missing: String,
    },
    /// A request to a node failed, or its response is invalid.
    #[error("unexpected result: {0}")]
    Cluster(#[from] ClusterError),
    /// A node returned inconsistent data.
    #[error("unexpected result: {0}")]
    Unexpected(String),
    /// The action of a button isn't possible now.
    #[error("{0}")]
    Refused(String),
    /// The summary cannot be written.
    #[error("cannot write the summary: {0}")]
    Output(io::Error),
    /// The demonstration panicked.
    #[error("the demonstration panicked; its nodes were ended")]
    Panicked,
    /// A user or the system interrupted the demonstration.
    #[error("interrupted")]
    Interrupted,
}

/// Runs the demonstration until it finishes or is interrupted.
pub async fn run(options: Options) -> ExitCode {
    let interrupted = Arc::new(AtomicBool::new(false));
    let (result_sender, mut result) = oneshot::channel();
    let demo = Demo { options, runtime: Handle::current(), interrupted: Arc::clone(&interrupted) };
    // The process does not wait for this thread at its exit. The nodes end with the process.
    let thread = std::thread::Builder::new().name("demo".into()).spawn(move || {
        // If the receiver is gone, the process is about to exit.
        drop(result_sender.send(demo.run()));
    });
    if let Err(err) = thread {
        return exit_code(Err(DemoError::Threads(err)));
    }
    tokio::select! {
        outcome = &mut result => exit_code(outcome.unwrap_or(Err(DemoError::Panicked))),
        () = termination_signal() => {
            interrupted.store(true, Ordering::Relaxed);
            let outcome = tokio::time::timeout(END_WITHIN, result).await;
            exit_code(outcome.ok().and_then(Result::ok).unwrap_or(Err(DemoError::Interrupted)))
        }
    }
}

/// Waits for Ctrl-C, SIGTERM or SIGHUP.
async fn termination_signal() {
    if let (Ok(mut terminate), Ok(mut hang_up)) =
        (signal(SignalKind::terminate()), signal(SignalKind::hangup()))
    {
        tokio::select! {
            interrupted = tokio::signal::ctrl_c() => drop(interrupted),
            _ = terminate.recv() => {}
            _ = hang_up.recv() => {}
        }
        return;
    }
    drop(tokio::signal::ctrl_c().await);
}

fn exit_code(outcome: Result<bool, DemoError>) -> ExitCode {
    match outcome {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(DemoError::Interrupted) => ExitCode::from(INTERRUPTED),
        Err(error) => {
            // A closed stderr leaves no place to report the error to.
            drop(writeln!(io::stderr(), "tumen: {error}"));
            ExitCode::FAILURE
        }
    }
}

/// The steps of the demonstration.
struct Demo {
    options: Options,
    runtime: Handle,
    interrupted: Arc<AtomicBool>,
}

impl Demo {
    /// Runs all steps. Returns whether no request failed, no audit found another total, and no replica moved unnecessarily.
    fn run(self) -> Result<bool, DemoError> {
        let Options { nodes, partitions, once, json } = self.options;
        let mut screen = Screen::new(json);
        screen.print(&format!("starting {nodes} nodes with {partitions} partitions"));
        let mut fleet = Fleet::new(nodes, self.node_flags(), Arc::clone(&self.interrupted))?.with_disks();
        let logs = fleet.dir().to_owned();
        let outcome = fleet.start().and_then(|boot| {
            let fleet = Arc::new(fleet);
            let auditor = Auditor::start(fleet.nodes().iter().map(|node| node.http.clone()).collect())?;
            let summary = self.run_steps(&fleet, &auditor, boot, &mut screen)?;
            screen.end();
            print_line(&if json { to_json(&summary)? } else { summary.to_string() })?;
            if !once {
                self.run_until_interrupted(Arc::into_inner(fleet).expect("the screen has ended"), auditor)?;
            }
            Ok(summary.is_success())
        });
        match &outcome {
            // A failed removal does no harm, because the system cleans its directory for temporary files.
            Ok(true) | Err(DemoError::Interrupted) => drop(std::fs::remove_dir_all(logs)),
            Ok(false) | Err(_) => screen.print(&format!("the logs of the nodes are in {}", logs.display())),
        }
        outcome
    }

    /// Starts four singletons to watch, and serves the dashboard until the demonstration is interrupted.
    fn run_until_interrupted(&self, fleet: Fleet, auditor: Auditor) -> Result<(), DemoError> {
        let node = fleet.nodes()[0].http.clone();
        for name in ["billing", "mailer", "scheduler", "reporter"] {
            let kind = if name == "reporter" { name } else { "echo" };
            let singleton = format!(r#"{{"name": "{name}", "kind": "{kind}"}}"#);
            HttpClient::new().order("POST", &node, "/singletons", &singleton)?;
        }
        let playground = Arc::new(Mutex::new(Some(Playground::new(fleet, auditor))));
        let page = dashboard::serve(&self.runtime, Arc::clone(&playground)).map_err(DemoError::Ports)?;
        print_line(&format!(
            "\nthe cluster runs until you press Ctrl-C; try:\n  tumen status --http http://{node}\n  tumen watch --http http://{node}\n  \
             tumen tree --http http://{node}\n  tumen entity get account account-1 --http http://{node}\n  \
             curl --oauth2-bearer \"$(tumen token)\" -X PUT -d hello http://{node}/kv/greeting\n  \
             curl --oauth2-bearer \"$(tumen token)\" http://{node}/kv/greeting\n\n\
             kill, freeze and add nodes on the dashboard: http://{page}/"
        ))?;
        while !self.interrupted.load(Ordering::Relaxed) {
            std::thread::sleep(END_WITHIN / 20);
        }
        // This kills the nodes. A frozen one would not notice the end of its standard input.
        drop(playground.lock().take());
        Ok(())
    }

    fn node_flags(&self) -> Vec<String> {
        let Options { nodes, partitions, .. } = self.options;
        let flags = [
            ("--cluster", format!("demo-{}", std::process::id())),
            ("--partitions", partitions.to_string()),
            ("--replication", self.replication().to_string()),
            // Money needs the mode in which even a power failure loses no acknowledged write.
            ("--mode", "strong".to_owned()),
            ("--min-nodes", nodes.to_string()),
        ];
        let flags = flags.into_iter().flat_map(|(flag, value)| [flag.to_owned(), value]);
        flags.chain(["--demo-bank".to_owned()]).collect()
    }

    fn replication(&self) -> u32 {
        self.options.nodes.min(REPLICATION)
    }

    fn run_steps(
        &self,
        fleet: &Arc<Fleet>,
        auditor: &Auditor,
        boot: Duration,
        screen: &mut Screen,
    ) -> Result<Summary, DemoError> {
        let Options { nodes, partitions, once, .. } = self.options;
        let step = if once { STEP_ONCE } else { STEP };
        let mut summary = Summary { nodes, partitions, boot_ms: millis(boot), ..Summary::default() };
        let founded = self.wait_for_cluster(fleet)?;
        screen.print(&format!(
            "all nodes ready after {:.0} ms; the leader is {}",
            millis(boot),
            leader(&founded)
        ));
        summary.add_change(self.change("founded", None, &founded)?);

        let load = Arc::new(LoadGenerator::start(
            Workload::Transfers,
            fleet.nodes().iter().map(|node| node.http.clone()),
        )?);
        screen.watch(fleet, &load);
        fleet.wait(step)?;

        let before = self.wait_for_cluster(fleet)?;
        if let Some(victim) = choose_victim(fleet, &before) {
            let name = fleet.nodes()[victim].name.clone();
            let killed = self.kill(fleet, victim, &before, &mut summary, screen)?;
            fleet.wait(step)?;
            self.restart_node(fleet, victim, &killed, &load, &mut summary, screen)?;
            fleet.wait(step)?;
            summary.killed = Some(name);
        } else {
            screen.print("a single node is not killed, because no other node could take over");
        }

        screen.end();
        summary.add_counts(load.stop());

        // The audit that runs now may have begun before the last transfer.
        let audits = auditor.results().audits + 2;
        summary.bank = fleet.wait_until("the bank is audited", || {
            Some(auditor.results())
                .filter(|bank| bank.audits >= audits)
                .ok_or_else(|| ClusterError::State("the audit is unfinished".into()))
        })?;
        Ok(summary)
    }

    /// Kills a node and waits until other nodes serve its partitions.
    fn kill(
        &self,
        fleet: &Fleet,
        victim: usize,
        before: &ObservedCluster,
        summary: &mut Summary,
        screen: &Screen,
    ) -> Result<ObservedCluster, DemoError> {
        let name = &fleet.nodes()[victim].name;
        let keys = keys_of(before, name);
        let others = fleet.http_except(victim);
        let probes = Probes::prepare(&others, &keys)?;

        let killed_at = fleet.kill(victim).unwrap_or_else(Instant::now);
        screen.print(&format!("killed {name}, the primary of {} partitions", keys.len()));

        let outages = probes.run(killed_at).unwrap_or_default();
        if let (Some(median), Some(worst)) = (outages.get(outages.len() / 2), outages.last()) {
            let median = millis(*median);
            let worst = millis(*worst);
            summary.failover_ms = Some(median);
            summary.failover_worst_ms = Some(worst);
            summary.failover_keys = outages.len();
            screen.print(&format!(
                "other nodes serve its keys after {median:.1} ms (median), {worst:.1} ms (slowest)"
            ));
        } else if !keys.is_empty() {
            screen.print("no other node serves some of its keys");
        }

        fleet.wait_until_ready()?;
        let after = self.wait_for_cluster(fleet)?;
        summary.add_change(self.change(&format!("{name} was killed"), Some(before), &after)?);
        Ok(after)
    }

    /// Restarts a node and waits until the cluster is balanced.
    fn restart_node(
        &self,
        fleet: &Fleet,
        victim: usize,
        before: &ObservedCluster,
        load: &LoadGenerator,
        summary: &mut Summary,
        screen: &Screen,
    ) -> Result<(), DemoError> {
        let name = &fleet.nodes()[victim].name;
        screen.print(&format!("restarting {name}"));
        let begun = Instant::now();
        fleet.launch(victim)?;
        fleet.wait_until_ready()?;

        let after = fleet.wait_until("the primaries are balanced", || {
            let observed = self.query_cluster(fleet)?;
            let change = self.change("", Some(before), &observed)?;
            let balanced = change.certificate.imbalance_primaries <= 1;
            if balanced { Ok(observed) } else { Err(ClusterError::State(change.certificate.to_string())) }
        })?;

        let took = millis(begun.elapsed());
        load.mark_up(victim);
        summary.return_ms = Some(took);
        screen.print(&format!("{name} is back and the cluster is balanced after {took:.0} ms"));
        summary.add_change(self.change(&format!("{name} came back"), Some(before), &after)?);
        Ok(())
    }

    fn change(
        &self,
        what: &str,
        before: Option<&ObservedCluster>,
        after: &ObservedCluster,
    ) -> Result<Change, ClusterError> {
        Change::between(what.to_owned(), before, after, self.replication())
    }

    /// The cluster as seen by its first running node.
    fn wait_for_cluster(&self, fleet: &Fleet) -> Result<ObservedCluster, DemoError> {
        fleet.wait_until("a node returns its snapshot", || self.query_cluster(fleet))
    }

    fn query_cluster(&self, fleet: &Fleet) -> Result<ObservedCluster, ClusterError> {
        let running = fleet.nodes().iter().enumerate().find(|(node, _)| fleet.is_running(*node));
        let (_, node) = running.ok_or_else(|| ClusterError::State("no node is running".into()))?;
        ObservedCluster::query(&HttpClient::new(), &node.http)
    }
}

/// Chooses the node to kill: the last one that is not the leader.
fn choose_victim(fleet: &Fleet, observed: &ObservedCluster) -> Option<usize> {
    let led_by = observed.cluster.leader.as_deref();
    (0..fleet.nodes().len()).rev().find(|node| led_by != Some(fleet.nodes()[*node].name.as_str()))
}

/// One key for each partition whose primary is this node.
pub fn keys_of(observed: &ObservedCluster, node: &str) -> Vec<String> {
    let count = u32::try_from(observed.partitions.len()).unwrap_or(u32::MAX);
    let mut wanted: Vec<bool> =
        observed.partitions.iter().map(|partition| partition.primary_node.as_deref() == Some(node)).collect();
    let mut left = wanted.iter().filter(|wanted| **wanted).count();
    let mut keys = Vec::with_capacity(left);
    for number in 0..KEYS_MAX {
        if left == 0 {
            break;
        }
        let key = format!("key-{number}");
        let Ok(partition) = Partitioner::Hash.partition_of(key.as_bytes(), count) else { continue };
        if std::mem::take(&mut wanted[partition as usize]) {
            keys.push(key);
            left -= 1;
        }
    }
    keys
}

fn leader(observed: &ObservedCluster) -> &str {
    observed.cluster.leader.as_deref().unwrap_or("none")
}

fn to_json(summary: &Summary) -> Result<String, DemoError> {
    serde_json::to_string_pretty(summary).map_err(|err| DemoError::Unexpected(err.to_string()))
}

fn print_line(what: &str) -> Result<(), DemoError> {
    writeln!(io::stdout(), "{what}").map_err(DemoError::Output)
}

/// Milliseconds with one decimal place, which matches the accuracy of the measurements.
pub fn millis(time: Duration) -> f64 {
    (time.as_secs_f64() * 10_000.0).round() / 10.0
}
