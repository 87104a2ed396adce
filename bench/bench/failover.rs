//! `bench failover`: measures how long keys stay unserved after a node or the leader is killed, or a node freezes. It also
//! measures start-up time, memory per node, and whether load alone causes elections.
//!
//! ```text
//! real processes ─▶ kill -9, SIGSTOP ─▶ clients of the other nodes request one key of each affected partition
//!                                         └─▶ until each has a reply: median and maximum of all rounds
//! ```

use std::fs;
use std::io::Write;
use std::sync::Arc;
use std::time::{Duration, Instant};

use serde::Serialize;
use tumen::__cli::shapes::ClusterLease;
use tumen::config::Value;
use tumen_core::cluster::placement::snapshot::Mode;
use tumen_demo::change::ObservedCluster;
use tumen_demo::cluster_error::ClusterError;
use tumen_demo::fleet::Fleet;
use tumen_demo::http_client::HttpClient;
use tumen_demo::load::{LoadGenerator, Workload};
use tumen_demo::probes::Probes;
use tumen_demo::{DemoError, keys_of, millis};

use super::measuring::print_step;

/// Number of nodes.
const NODES: u32 = 3;
/// Number of partitions.
const PARTITIONS: u32 = 64;
/// Number of kills of a node that is not the leader.
const KILLS: usize = 10;
/// Number of kills of the leader.
const LEADER_KILLS: usize = 6;
/// Number of freezes of a node.
const FREEZES: usize = 3;
/// Number of cluster starts.
const BOOTS: usize = 5;
/// Number of partitions of the node whose memory is measured.
const IDLE_PARTITIONS: u32 = 1_024;
/// Number of writes with fsync.
const FSYNCS: usize = 200;

/// Results. Times are in milliseconds.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub(crate) struct Figures {
    /// The cluster's mode, which determines what the acknowledgement of a write guarantees.
    pub(crate) mode: String,
    /// Number of nodes, each with a disk.
    pub(crate) nodes: u32,
    /// Number of partitions.
    pub(crate) partitions: u32,
    /// Length of the lease after the last freeze, which determines `freeze_ms`.
    pub(crate) lease_ms: f64,
    /// Median time of a write of 4 KiB with fsync.
    pub(crate) fsync_ms: f64,
    /// Median time from the start of the first process until all nodes are ready.
    pub(crate) boot_ms: f64,
    /// Maximum of the same times.
    pub(crate) boot_worst_ms: f64,
    /// Median time from the kill of a node that is not the leader to the first reply for each of its keys.
    pub(crate) kill_ms: f64,
    /// Maximum of the same times.
    pub(crate) kill_worst_ms: f64,
    /// Median of the same time for the leader.
    pub(crate) leader_ms: f64,
    /// Maximum of the same times.
    pub(crate) leader_worst_ms: f64,
    /// Median time from the freeze of a node that is not the leader to the first reply for each of its keys.
    pub(crate) freeze_ms: f64,
    /// Maximum of the same times.
    pub(crate) freeze_worst_ms: f64,
    /// Memory of a node with 1,024 idle partitions in MB; `null` if the system does not report it.
    pub(crate) memory_mb: Option<f64>,
    /// Duration of the load in seconds.
    pub(crate) load_seconds: f64,
    /// Number of successful requests during the load.
    pub(crate) load_requests: u64,
    /// Number of failed requests during the load.
    pub(crate) load_failed: u64,
    /// Number of elections during the load, all of them unnecessary.
    pub(crate) elections: u64,
}

/// Runs the benchmark with a cluster in this `mode`. `load` is the time to watch for elections.
///
/// # Errors
/// A node exits unexpectedly, or a step times out.
pub(crate) fn measure(load: Duration, mode: Mode) -> Result<Figures, DemoError> {
    let mut figures = Figures {
        mode: mode.show(),
        nodes: NODES,
        partitions: PARTITIONS,
        fsync_ms: median_fsync()?,
        memory_mb: idle_memory_mb()?,
        ..Figures::default()
    };

    let mut boots = Vec::new();
    for _ in 1..BOOTS {
        print_step("starting a cluster");
        let (fleet, boot) = start_cluster(mode)?;
        boots.push(boot);
        fleet.destroy();
    }
    let (fleet, boot) = start_cluster(mode)?;
    boots.push(boot);
    (figures.boot_ms, figures.boot_worst_ms) = median_and_max(boots);

    print_step(&format!("load on the cluster for {load:?}"));
    under_load(&fleet, load, &mut figures)?;

    (figures.kill_ms, figures.kill_worst_ms) =
        outages(&fleet, "killing a node that is not the leader", KILLS, kill(false))?;
    (figures.leader_ms, figures.leader_worst_ms) =
        outages(&fleet, "killing the leader", LEADER_KILLS, kill(true))?;
    (figures.freeze_ms, figures.freeze_worst_ms) = outages(&fleet, "freezing a node", FREEZES, freeze)?;

    let lease: ClusterLease = fleet.wait_until("a node returns its lease", || {
        HttpClient::new().get_json(&fleet.nodes()[0].http, "/cluster/lease")
    })?;
    figures.lease_ms = millis(Duration::from_millis(lease.length_ms));
    fleet.destroy();
    Ok(figures)
}

fn start_cluster(mode: Mode) -> Result<(Fleet, Duration), DemoError> {
    let mode = mode.show();
    let flags = ["--cluster", "bench", "--partitions", "64", "--replication", "3", "--min-nodes", "3"];
    let flags =
        flags.into_iter().chain(["--mode", &mode, "--failback-pause", "0s"]).map(str::to_owned).collect();
    let mut fleet = Fleet::new(NODES, flags, Arc::default())?.with_disks();
    let boot = fleet.start()?;
    Ok((fleet, boot))
}

/// Counts the elections while the cluster is healthy and under load.
fn under_load(fleet: &Fleet, load: Duration, figures: &mut Figures) -> Result<(), DemoError> {
    let before = wait_for_cluster(fleet)?.cluster.term;
    let clients = LoadGenerator::start(Workload::Keys, fleet.nodes().iter().map(|node| node.http.clone()))?;
    let begun = Instant::now();
    fleet.wait(load)?;
    figures.load_seconds = (begun.elapsed().as_secs_f64() * 10.0).round() / 10.0;
    let counts = clients.stop();
    figures.load_requests = counts.ok;
    figures.load_failed = counts.failed;
    figures.elections = wait_for_cluster(fleet)?.cluster.term.saturating_sub(before);
    Ok(())
}

/// Makes a node fail and recover `rounds` times. Returns the median and the maximum outage of all its keys.
fn outages(
    fleet: &Fleet,
    what: &str,
    rounds: usize,
    cause_outage: impl Fn(&Fleet, &ObservedCluster) -> Result<Vec<Duration>, DemoError>,
) -> Result<(f64, f64), DemoError> {
    let mut times = Vec::new();
    for round in 1..=rounds {
        print_step(&format!("{what} ({round} of {rounds})"));
        let before = wait_for_cluster(fleet)?;
        times.extend(cause_outage(fleet, &before)?);

        fleet.wait_until_ready()?;
        fleet.wait_until("the primaries are balanced", || {
            let observed = query_cluster(fleet)?;
            let led = fleet.nodes().iter().map(|node| observed.replicas_on(&node.name).0);
            let most = led.clone().max().unwrap_or(0);
            let fewest = led.min().unwrap_or(0);
            if most - fewest <= 1 {
                Ok(())
            } else {
                Err(ClusterError::State(format!("one node has {most} primaries, another {fewest}")))
            }
        })?;
    }
    Ok(median_and_max(times))
}

fn kill(is_leader: bool) -> impl Fn(&Fleet, &ObservedCluster) -> Result<Vec<Duration>, DemoError> {
    move |fleet, before| {
        let victim = choose_victim(fleet, before, is_leader)?;
        let probes = prepare_probes(fleet, before, victim)?;
        let since = fleet.kill(victim).unwrap_or_else(Instant::now);
        let durations = probes.run(since).ok_or_else(unserved_error)?;
        fleet.wait_until_ready()?;
        fleet.launch(victim)?;
        Ok(durations)
    }
}

fn freeze(fleet: &Fleet, before: &ObservedCluster) -> Result<Vec<Duration>, DemoError> {
    let victim = choose_victim(fleet, before, false)?;
    let probes = prepare_probes(fleet, before, victim)?;
    let since = Instant::now();
    fleet.freeze(victim, true)?;
    let durations = probes.run(since).ok_or_else(unserved_error);
    fleet.freeze(victim, false)?;
    durations
}

fn choose_victim(fleet: &Fleet, observed: &ObservedCluster, is_leader: bool) -> Result<usize, DemoError> {
    let leader = observed.cluster.leader.as_deref();
    let found = fleet.nodes().iter().rposition(|node| (leader == Some(node.name.as_str())) == is_leader);
    found.ok_or_else(|| DemoError::Unexpected("the cluster has no leader".into()))
}

fn prepare_probes(fleet: &Fleet, observed: &ObservedCluster, victim: usize) -> Result<Probes, DemoError> {
    let others = fleet.http_except(victim);
    Ok(Probes::prepare(&others, &keys_of(observed, &fleet.nodes()[victim].name))?)
}

fn unserved_error() -> DemoError {
    DemoError::Unexpected("no node serves some of the keys".into())
}

fn wait_for_cluster(fleet: &Fleet) -> Result<ObservedCluster, DemoError> {
    fleet.wait_until("a node returns its snapshot", || query_cluster(fleet))
}

fn query_cluster(fleet: &Fleet) -> Result<ObservedCluster, ClusterError> {
    ObservedCluster::query(&HttpClient::new(), &fleet.nodes()[0].http)
}

/// The median and the maximum.
fn median_and_max(mut times: Vec<Duration>) -> (f64, f64) {
    times.sort_unstable();
    let at = |index: usize| times.get(index).copied().map_or(0.0, millis);
    (at(times.len() / 2), at(times.len().saturating_sub(1)))
}

/// Median time of a write with fsync, in the directory of the nodes' disks.
fn median_fsync() -> Result<f64, DemoError> {
    let path = std::env::temp_dir().join(format!("tumen-fsync-{}", std::process::id()));
    let mut file = fs::File::create(&path)?;
    let mut times = Vec::with_capacity(FSYNCS);
    for _ in 0..FSYNCS {
        let begun = Instant::now();
        file.write_all(&[0x5a; 4096])?;
        file.sync_data()?;
        times.push(begun.elapsed());
    }
    fs::remove_file(&path)?;
    Ok(median_and_max(times).0)
}

/// Memory of a single node with many idle partitions.
fn idle_memory_mb() -> Result<Option<f64>, DemoError> {
    print_step(&format!("measuring the memory of a node with {IDLE_PARTITIONS} idle partitions"));
    let flags = ["--cluster", "bench", "--partitions", &IDLE_PARTITIONS.to_string(), "--replication", "1"];
    let mut fleet = Fleet::new(1, flags.map(str::to_owned).to_vec(), Arc::default())?;
    fleet.start()?;
    let status = fleet.id(0).and_then(|id| fs::read_to_string(format!("/proc/{id}/status")).ok());
    let resident = status.as_deref().and_then(|status| {
        let line = status.lines().find(|line| line.starts_with("VmRSS:"))?;
        line.split_whitespace().nth(1)?.parse::<f64>().ok()
    });
    fleet.destroy();
    Ok(resident.map(|kilobytes| (kilobytes / 102.4).round() / 10.0))
}
