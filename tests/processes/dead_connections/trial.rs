//! Three nodes of the application, on which one fault after the other is tried.

use std::collections::BTreeSet;
use std::fs;
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, OnceLock};
use std::thread;
use std::time::{Duration, Instant};

use serde_json::Value as Json;
use tumen_harness::{Cluster, Direction, Options, PATIENCE, check, own_process, wait_until};

use super::application::{self, Work};
use crate::history::Stops;
use crate::security::issue_all;

const NAME: &str = "DEAD_CONNECTIONS_NODE";
/// The nodes wait for about 3 s, from the first report that shows missing bytes.
const REPLACED_WITHIN: Duration = Duration::from_secs(5);
const WORKS_WITHIN: Duration = Duration::from_secs(7);
const GIVEN_UP_AFTER: Duration = Duration::from_secs(20);
/// Length of a message that takes several packets, in bytes.
const LONG: usize = 100_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Lane {
    Control,
    Data,
    Bulk,
    Bypass,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Moment {
    /// The work begins after the fault. A transfer is between two small chunks.
    Idle,
    /// Under work with long messages. Only a proxy can split the short ones of the control lane.
    MidMessage,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Fault {
    pub(crate) lane: Lane,
    pub(crate) direction: Direction,
    pub(crate) moment: Moment,
}

/// The times count from the fault. `None`: not before [`GIVEN_UP_AFTER`].
#[derive(Debug)]
pub(crate) struct Outcome {
    lane: Lane,
    pub(super) closed_after: Option<Duration>,
    works_after: Option<Duration>,
    is_healthy: bool,
    has_kept_children: bool,
    failures: Vec<(Work, String)>,
}

impl Outcome {
    /// Checks the times, which only hold on a machine that runs nothing else.
    pub(crate) fn delays(&self) -> Vec<String> {
        let mut delays = Vec::new();
        if self.works_after.is_none_or(|after| after > WORKS_WITHIN) && self.is_healthy {
            delays.push("the work took too long on healthy nodes".to_owned());
        }
        if self.closed_after.is_none_or(|after| after > REPLACED_WITHIN) {
            delays.push("the connection was not replaced in time".to_owned());
        }
        delays
    }

    pub(crate) fn problems(&self) -> Vec<String> {
        let mut problems = Vec::new();
        if self.works_after.is_none() {
            problems.push(format!("the work keeps failing: {:?}", self.failures.last()));
        }
        if !self.has_kept_children {
            problems.push("a child has restarted".to_owned());
        }

        let mut unexpected: Vec<_> = self.failures.iter().collect();
        unexpected.retain(|(work, _)| matches!(work, Work::Calls | Work::Writes | Work::SlowWrites));
        // A lease expires before its connection is replaced.
        if matches!(self.lane, Lane::Control | Lane::Bypass) {
            unexpected.retain(|(_, reason)| !reason.contains(r#""no_quorum""#));
            // The node can't learn the outcome of a write that its own primary has begun. Its client has one write in flight.
            let in_flight = unexpected
                .iter()
                .position(|(work, reason)| *work == Work::Writes && reason.contains(r#""timeout""#));
            if let Some(index) = in_flight {
                unexpected.remove(index);
            }
        }
        problems.extend(unexpected.iter().map(|(work, reason)| format!("{work:?} failed: {reason}")));
        problems.dedup();
        problems
    }
}

/// A connection, as the node that dialled it has logged it.
#[derive(Clone, Copy, Debug)]
struct Connection {
    dialler: usize,
    local: SocketAddr,
    remote: SocketAddr,
}

/// The clients of one fault.
#[derive(Default)]
struct Clients {
    fault_at: OnceLock<Instant>,
    failures: Mutex<Vec<(Work, String)>>,
    /// Set once the connection is closed, or the test has stopped waiting for that.
    is_over: OnceLock<()>,
}

/// Each test begins with this, because its program is also that of the nodes.
pub(crate) fn play_node() {
    own_process::play_role(NAME, application::run);
}

pub(crate) struct Trial {
    pub(crate) cluster: Cluster,
}

impl Trial {
    pub(crate) fn prepare(options: Options) -> Self {
        let mut trial = Self { cluster: Cluster::prepare(3, options) };
        let test = own_process::command();
        let args: Vec<_> = test.get_args().map(|arg| arg.to_str().unwrap()).collect();
        let script = trial.cluster.dir().join("node");
        fs::write(
            &script,
            format!("#!/bin/sh\nexec '{}' {}\n", test.get_program().display(), args.join(" ")),
        )
        .unwrap();
        fs::set_permissions(&script, fs::Permissions::from_mode(0o755)).unwrap();
        (0..3).for_each(|number| trial.cluster.node_mut(number).program = Some(script.clone()));

        let seeds = [0, 1, 2].map(|number| trial.cluster.node(number).advertise.clone()).join(",");
        trial.set(NAME, |node| node.name.clone());
        trial.set("TUMEN_LISTEN", |node| node.listen.clone());
        trial.set("TUMEN_ADVERTISE", |node| node.advertise.clone());
        trial.set("TUMEN_HTTP_ADDR", |node| node.http.clone());
        trial.set("TUMEN_JOIN", |_| seeds.clone());
        trial.set("TUMEN_BOOTSTRAP_EXPECT", |_| "3".to_owned());
        // A node that fails in every round would wait ever longer for its primaries.
        trial.set("TUMEN_FAILBACK_PAUSE", |_| "0s".to_owned());
        trial
    }

    pub(crate) fn with_tls(mut self) -> Self {
        issue_all(&self.cluster, "certs");
        self.set("TUMEN_TLS_CA_FILE", |_| "certs/ca.crt".to_owned());
        self.set("TUMEN_TLS_CERT_FILE", |node| format!("certs/{}.crt", node.name));
        self.set("TUMEN_TLS_KEY_FILE", |node| format!("certs/{}.key", node.name));
        self.set("TUMEN_HTTP_TLS", |_| "optional".to_owned());
        self
    }

    pub(crate) fn with_bypass(mut self) -> Self {
        self.set(application::HAS_GROUP, |_| "true".to_owned());
        self
    }

    /// Leaves time to retry a call on a busy machine.
    pub(super) fn with_long_deadline(mut self) -> Self {
        self.set("TUMEN_CALL_DEADLINE", |_| "8s".to_owned());
        self
    }

    fn set(&mut self, variable: &str, value: impl Fn(&tumen_harness::Node) -> String) {
        for number in 0..3 {
            let node = self.cluster.node_mut(number);
            node.envs.push((variable.to_owned(), value(node)));
        }
    }

    pub(crate) fn start(mut self) -> Self {
        self.cluster.start_all();
        self
    }

    /// Breaks a connection between the leader and the node that is `offset` after it, and prints the outcome.
    pub(crate) fn run(&self, fault: Fault, offset: usize) -> Outcome {
        let instances = self.wait_until_even();
        let leader = self.cluster.leader(0);
        let pair = [leader, (leader + offset) % 3];
        let mut works = vec![Work::Calls, Work::Writes, Work::Casts, Work::Streams, Work::Topics];
        works.extend((fault.lane == Lane::Bulk).then_some(Work::Transfers));
        works.extend((fault.lane == Lane::Control).then_some(Work::SlowWrites));

        // Otherwise a transfer could end before the fault reaches it.
        self.prolong_transfers(pair, true);
        let clients = &Clients::default();
        let (closed_after, is_healthy, recoveries) = thread::scope(|scope| {
            let all = works.iter().flat_map(|work| pair.map(|node| (node, *work)));
            let running: Vec<_> = all
                .map(|(node, work)| scope.spawn(move || self.run_client(clients, node, work, fault.moment)))
                .collect();
            let closed_after = self.break_connection(clients, fault, pair);
            clients.is_over.set(()).unwrap();

            let due = *clients.fault_at.get().unwrap() + WORKS_WITHIN;
            while Instant::now() < due && !running.iter().all(thread::ScopedJoinHandle::is_finished) {
                thread::sleep(Duration::from_millis(20));
            }
            let is_healthy = pair.iter().all(|node| self.is_healthy(*node));
            let recoveries: Option<Vec<_>> =
                running.into_iter().map(|client| client.join().unwrap()).collect();
            (closed_after, is_healthy, recoveries)
        });
        let works_after = recoveries.into_iter().flatten().max();
        self.cluster.heal();

        let failures = clients.failures.lock().unwrap().clone();
        let failed: BTreeSet<_> = failures.iter().map(|(work, _)| format!("{work:?}")).collect();
        eprintln!(
            "  {fault:?}: closed after {closed_after:.2?}, all works after {works_after:.2?}, errors in {failed:?}"
        );
        let has_kept_children = self.cluster.get(0, "/instances") == instances;
        Outcome { lane: fault.lane, closed_after, works_after, is_healthy, has_kept_children, failures }
    }

    /// Returns the node and the fencing token of each child.
    fn wait_until_even(&self) -> Json {
        self.cluster.wait_until_settled();
        wait_until("each node is healthy, and has a child", PATIENCE, || {
            check((0..3).all(|node| self.is_healthy(node)), || {
                self.cluster.get(0, "/health/cluster").to_string()
            })?;
            let instances = self.cluster.try_get(0, "/instances")?;
            let nodes: BTreeSet<_> =
                instances.as_array().unwrap().iter().map(|it| it[0].to_string()).collect();
            check(nodes.len() == 3, || instances.to_string()).map(|()| instances)
        })
    }

    fn is_healthy(&self, node: usize) -> bool {
        self.cluster.try_get(node, "/health/cluster").is_ok_and(|health| health["status"] == "healthy")
    }

    fn prolong_transfers(&self, pair: [usize; 2], is_on: bool) {
        for node in pair {
            self.request(node, &format!("/prolong-transfers/{is_on}")).unwrap();
        }
    }

    /// Returns the time until the dialler has closed the connection.
    fn break_connection(&self, clients: &Clients, fault: Fault, pair: [usize; 2]) -> Option<Duration> {
        thread::sleep(Duration::from_millis(300));
        let connection = wait_until("the connection is open", PATIENCE, || {
            let all = self.connections(fault.lane, pair);
            all.into_iter().rfind(|it| self.is_open(*it)).ok_or("there is none")
        });

        let passing = match (fault.moment, fault.lane, fault.direction) {
            (Moment::Idle, ..) => 0,
            (_, Lane::Data, _) | (_, Lane::Bulk, Direction::FromDialler) => LONG * 2 / 3,
            _ => 3,
        };
        self.cluster.stall(connection.local, fault.direction, passing);
        let fault_at = clients.fault_at.get_or_init(Instant::now);
        self.prolong_transfers(pair, false);

        while self.is_open(connection) {
            if fault_at.elapsed() > GIVEN_UP_AFTER {
                return None;
            }
            thread::sleep(Duration::from_millis(40));
        }
        Some(fault_at.elapsed())
    }

    /// Returns the time from the fault to the end of the first successful round that began after the connection's end.
    fn run_client(&self, clients: &Clients, node: usize, work: Work, moment: Moment) -> Option<Duration> {
        let len = if moment == Moment::Idle { 1 } else { LONG };
        let begun = Instant::now();
        while begun.elapsed() < PATIENCE {
            thread::sleep(Duration::from_millis(150));
            if moment == Moment::Idle && work != Work::Transfers && clients.fault_at.get().is_none() {
                continue;
            }

            let is_over = clients.is_over.get().is_some();
            let result = self.request(node, &format!("/round/{work:?}/{len}"));
            clients.failures.lock().unwrap().extend(result.clone().err().map(|reason| (work, reason)));
            let since_fault = clients.fault_at.get().map(Instant::elapsed);
            if since_fault > Some(GIVEN_UP_AFTER) {
                break;
            }
            if is_over && result.is_ok() {
                return since_fault;
            }
        }
        None
    }

    pub(super) fn request(&self, node: usize, path: &str) -> Result<(), String> {
        let answer = self.cluster.http.get(&self.cluster.node(node).http, path)?;
        check(answer.status == 200, || answer.text())
    }

    /// Runs `trouble` while each node calls, and counts how often a node has lost a session in that time.
    pub(crate) fn sessions_ended_by(&self, trouble: impl FnOnce()) -> usize {
        self.wait_until_even();
        let ended = |number| self.cluster.node(number).log().matches("node disconnected").count();
        let before: usize = (0..3).map(ended).sum();

        let stop = &AtomicBool::new(false);
        thread::scope(|scope| {
            let _stops = Stops(stop);
            for node in 0..3 {
                scope.spawn(move || {
                    while !stop.load(Ordering::SeqCst) {
                        self.request(node, "/round/Calls/100").unwrap();
                        thread::sleep(Duration::from_millis(20));
                    }
                });
            }
            trouble();
        });
        (0..3).map(ended).sum::<usize>() - before
    }

    /// Returns all connections of a lane that two nodes have had.
    fn connections(&self, lane: Lane, [one, other]: [usize; 2]) -> Vec<Connection> {
        let mut connections = Vec::new();
        for (dialler, acceptor) in [(one, other), (other, one)] {
            let remote = &self.cluster.node(acceptor).advertise;
            let wanted = format!(r#""lane":"{lane:?}","remote":"{remote}","local":""#);
            let log = self.cluster.node(dialler).log();
            for (local, _) in log.split(&wanted).skip(1).filter_map(|rest| rest.split_once('"')) {
                connections.push(Connection {
                    dialler,
                    local: local.parse().unwrap(),
                    remote: remote.parse().unwrap(),
                });
            }
        }
        connections
    }

    fn is_open(&self, Connection { dialler, local, remote }: Connection) -> bool {
        let process = self.cluster.node(dialler).id().unwrap();
        let local = format!(":{:04X} ", local.port());
        // The state follows the remote address, and 1 means established.
        let remote = format!(":{:04X} 01 ", remote.port());
        let table = fs::read_to_string(format!("/proc/{process}/net/tcp")).unwrap();
        table.lines().any(|line| line.contains(&local) && line.contains(&remote))
    }
}
