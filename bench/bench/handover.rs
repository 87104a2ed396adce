//! `bench handover`: measures how writers are affected when partitions move. Nodes that return empty receive the state of
//! every replica, and primaries move to them and away again, while every partition is written to.
//!
//! ```text
//! fill ─▶ write to every partition continuously
//!     node stopped ─▶ back, empty ─▶ state transfers ─▶ primaries move to it ─▶ drained: primaries move away ─▶ ..
//!                        └ bytes/s ───────┘                 └ longest gap between two acknowledged writes ┘
//! ```
//!
//! A pause is the time between the last acknowledged write of one epoch and the first of the next. The longest gap is
//! measured over the whole time of copying, moving and draining, including times without a move.
//!
//! Two separate nodes then measure whether the topic `control` waits behind a handover: see [`control`].
//!
//! For comparison, two threads of this process copy as many bytes through a bare socket while the writes continue.

pub(in crate::bench) mod control;
mod writers;

use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::sync::Arc;
use std::time::{Duration, Instant};

use serde::Serialize;
use tumen::__cli::shapes::{Moves, Ready};
use tumen_demo::change::ObservedCluster;
use tumen_demo::cluster_error::ClusterError;
use tumen_demo::fleet::Fleet;
use tumen_demo::http_client::HttpClient;
use tumen_demo::{DemoError, millis};

use self::control::TopicLatency;
use self::writers::{WriteGaps, Writers, fill};
use super::measuring::print_step;
use super::processes::ProcessError;

/// Number of nodes.
const NODES: u32 = 3;
/// Number of rounds in which a node returns empty and is drained.
const ROUNDS: usize = 2;
/// Pause before a measurement of gaps begins.
const PAUSE: Duration = Duration::from_secs(1);
/// Maximum time for the state transfers of one round.
const REPLICAS_WITHIN: Duration = Duration::from_secs(600);
/// Polling interval.
const POLL_EVERY: Duration = Duration::from_millis(10);
/// Bytes per write to the bare socket.
const RAW_CHUNK: usize = 256 << 10;

/// Size of the cluster's data.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Size {
    /// Number of partitions.
    pub(crate) partitions: u32,
    /// Bytes of values per partition.
    pub(crate) partition_bytes: u64,
}

/// Results. Times are in milliseconds.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub(crate) struct Figures {
    /// Number of nodes, without disks. Each has a replica of every partition.
    pub(crate) nodes: u32,
    /// Number of partitions.
    pub(crate) partitions: u32,
    /// Size of each partition in MB.
    pub(crate) partition_mb: f64,
    /// Number of primaries that were moved by handovers.
    pub(crate) moves: usize,
    /// Median pause of the writes to a partition while its primary moves: from the last acknowledgement of the old primary
    /// to the first of the new one.
    pub(crate) pause_p50_ms: f64,
    /// 99th percentile of the same pauses.
    pub(crate) pause_p99_ms: f64,
    /// Maximum of the same pauses.
    pub(crate) pause_worst_ms: f64,
    /// 99th percentile of the longest gap between two acknowledged writes to such a partition, while replicas were copied
    /// and primaries moved.
    pub(crate) gap_p99_ms: f64,
    /// 99th percentile of the same gap over an equally long time without moves and copies.
    pub(crate) quiet_p99_ms: f64,
    /// Throughput of the state transfers to the empty node, in bytes per second.
    pub(crate) bytes_per_s: f64,
    /// Throughput of a bare socket during the same writes, in bytes per second.
    pub(crate) raw_bytes_per_s: f64,
    /// Ratio of the two throughputs.
    pub(crate) ratio: f64,
    /// Longest time of a round until all replicas were copied.
    pub(crate) copies_ms: f64,
    /// Total number of acknowledged writes.
    pub(crate) writes: u64,
    /// Number of failed writes.
    pub(crate) writes_failed: u64,
    /// Round trips on the topic `control` during a handover of as much data.
    #[serde(flatten)]
    pub(crate) control: TopicLatency,
}

/// Reason why the benchmark failed. The child processes have exited.
#[derive(Debug, thiserror::Error)]
pub(crate) enum HandoverError {
    /// The cluster under write load failed.
    #[error(transparent)]
    Fleet(#[from] DemoError),
    /// The two nodes that measure the topic `control` failed.
    #[error(transparent)]
    Control(#[from] ProcessError),
}

/// Runs the benchmark.
///
/// # Errors
/// A node exits unexpectedly, or a step times out.
pub(crate) fn measure(size: Size) -> Result<Figures, HandoverError> {
    let figures = measure_fleet(size)?;
    print_step("measuring the topic `control` during a handover of the same size");
    Ok(Figures { control: control::measure(size)?, ..figures })
}

fn measure_fleet(size: Size) -> Result<Figures, DemoError> {
    let partitions = size.partitions.to_string();
    let flags = ["--cluster", "bench", "--replication", "3", "--min-nodes", "3", "--mode", "sync"];
    let mut flags = flags.map(str::to_owned).to_vec();
    flags.extend(["--partitions".to_owned(), partitions]);
    let mut fleet = Fleet::new(NODES, flags, Arc::default())?;
    fleet.start()?;
    let measured = measure_on(&fleet, size);
    fleet.destroy();
    measured
}

fn measure_on(fleet: &Fleet, size: Size) -> Result<Figures, DemoError> {
    let victim = choose_victim(fleet)?;
    let others = fleet.http_except(victim);
    print_step(&format!(
        "filling {} partitions with {:.1} MB each",
        size.partitions,
        megabytes(size.partition_bytes)
    ));
    fill(&others, size)?;

    let writers = Writers::start(&others, size.partitions)?;
    let mut write_gaps = Vec::new();
    let mut rates = Vec::new();
    let mut longest_transfer = Duration::ZERO;
    let mut window = Duration::ZERO;
    for round in 1..=ROUNDS {
        print_step(&format!("killing a node and restarting it without data ({round} of {ROUNDS})"));
        fleet.kill(victim);
        fleet.wait_until_ready()?;
        fleet.wait(PAUSE)?;

        let before = query_cluster(fleet, &others[0])?;
        writers.begin_window();
        let begun = Instant::now();
        fleet.launch(victim)?;
        let took = wait_for_replicas(fleet, victim, &others)?;
        rates.push(size.partition_bytes as f64 * f64::from(size.partitions) / took.as_secs_f64());
        longest_transfer = longest_transfer.max(took);
        wait_for_primaries(fleet, victim, size.partitions / NODES)?;
        fleet.wait(PAUSE)?;
        window = window.max(begun.elapsed());
        write_gaps.extend(writers.end_window(&moved_partitions(&before, &query_cluster(fleet, &others[0])?)));

        print_step("draining the node");
        let before = query_cluster(fleet, &others[0])?;
        writers.begin_window();
        let drain = format!("/nodes/{}/drain", fleet.nodes()[victim].name);
        HttpClient::new().post(&others[0], &drain)?;
        fleet.wait(PAUSE)?;
        write_gaps.extend(writers.end_window(&moved_partitions(&before, &query_cluster(fleet, &others[0])?)));
    }

    print_step("copying the same amount over a bare socket");
    let raw = raw_copy(size.partition_bytes.saturating_mul(u64::from(size.partitions)))?;

    print_step("writing while nothing moves");
    writers.begin_window();
    fleet.wait(window.min(Duration::from_secs(20)))?;
    let all: Vec<usize> = (0..size.partitions as usize).collect();
    let quiet = writers.end_window(&all);
    let (writes, writes_failed) = writers.stop();

    rates.sort_by(f64::total_cmp);
    let rate = rates.get(rates.len() / 2).copied().unwrap_or(0.0);
    let pauses = sorted(&write_gaps, |waited| waited.cut_over);
    let gaps = sorted(&write_gaps, |waited| waited.longest);
    let quiet = sorted(&quiet, |gap| gap.longest);
    Ok(Figures {
        nodes: NODES,
        partitions: size.partitions,
        partition_mb: megabytes(size.partition_bytes),
        moves: pauses.len(),
        pause_p50_ms: percentile(&pauses, 50),
        pause_p99_ms: percentile(&pauses, 99),
        pause_worst_ms: percentile(&pauses, 100),
        gap_p99_ms: percentile(&gaps, 99),
        quiet_p99_ms: percentile(&quiet, 99),
        bytes_per_s: rate.round(),
        raw_bytes_per_s: raw.round(),
        ratio: ((rate / raw) * 1000.0).round() / 1000.0,
        copies_ms: millis(longest_transfer),
        writes,
        writes_failed,
        control: TopicLatency::default(),
    })
}

/// Chooses a node that is not the leader, because its absence has the least effect.
fn choose_victim(fleet: &Fleet) -> Result<usize, DemoError> {
    let observed = query_cluster(fleet, &fleet.nodes()[0].http)?;
    let leads = |name: &str| observed.cluster.leader.as_deref() == Some(name);
    let found = fleet.nodes().iter().rposition(|node| !leads(&node.name));
    found.ok_or_else(|| DemoError::Unexpected("all nodes are leaders".into()))
}

fn query_cluster(fleet: &Fleet, http: &str) -> Result<ObservedCluster, DemoError> {
    fleet.wait_until("a node returns its snapshot", || ObservedCluster::query(&HttpClient::new(), http))
}

/// The partitions whose primary has changed.
fn moved_partitions(before: &ObservedCluster, after: &ObservedCluster) -> Vec<usize> {
    let pairs = before.partitions.iter().zip(&after.partitions).enumerate();
    pairs.filter(|(_, (was, is))| was.primary_node != is.primary_node).map(|(index, _)| index).collect()
}

/// The time from the first observed state transfer until the node is ready with all replicas.
fn wait_for_replicas(fleet: &Fleet, victim: usize, others: &[String]) -> Result<Duration, DemoError> {
    let client = HttpClient::new();
    let mut begun = Instant::now();
    let mut seen = false;
    let until = begun + REPLICAS_WITHIN;
    while Instant::now() < until {
        fleet.wait(POLL_EVERY)?;
        let moving = client.get_json::<Moves>(&others[0], "/moves").is_ok_and(|moves| moves.count > 0);
        if moving && !std::mem::replace(&mut seen, true) {
            begun = Instant::now();
        }
        let elapsed = begun.elapsed();
        if !moving && client.get_json::<Ready>(&fleet.nodes()[victim].http, "/ready").is_ok() {
            return Ok(elapsed);
        }
    }
    let missing = "some replicas do not count for quorums".to_owned();
    Err(DemoError::Timeout { what: "the node has its replicas", within: REPLICAS_WITHIN, missing })
}

fn wait_for_primaries(fleet: &Fleet, victim: usize, wanted: u32) -> Result<(), DemoError> {
    let name = &fleet.nodes()[victim].name;
    fleet.wait_until("the node has its share of the primaries", || {
        let led =
            ObservedCluster::query(&HttpClient::new(), &fleet.nodes()[victim].http)?.replicas_on(name).0;
        if led >= wanted as usize {
            Ok(())
        } else {
            Err(ClusterError::State(format!("the node has {led} of {wanted} primaries")))
        }
    })
}

/// Copies `bytes` bytes through a local socket. Returns the throughput in bytes per second.
fn raw_copy(bytes: u64) -> Result<f64, DemoError> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let address = listener.local_addr()?;
    let reading = std::thread::Builder::new().name("raw".into()).spawn(move || -> io::Result<u64> {
        let (mut socket, _) = listener.accept()?;
        let mut buffer = vec![0; RAW_CHUNK];
        let mut read = 0;
        loop {
            match socket.read(&mut buffer)? {
                0 => return Ok(read),
                len => read += len as u64,
            }
        }
    })?;

    let begun = Instant::now();
    let mut socket = TcpStream::connect(address)?;
    let chunk = vec![0x5a; RAW_CHUNK];
    let mut left = bytes;
    while left > 0 {
        let len = left.min(RAW_CHUNK as u64);
        socket.write_all(&chunk[..usize::try_from(len).unwrap_or(RAW_CHUNK)])?;
        left -= len;
    }
    drop(socket);

    let read = reading.join().map_err(|_| DemoError::Panicked)??;
    Ok(read as f64 / begun.elapsed().as_secs_f64())
}

/// The given times of all writers in ascending order.
fn sorted(write_gaps: &[WriteGaps], of: impl Fn(&WriteGaps) -> Duration) -> Vec<Duration> {
    let mut times: Vec<Duration> = write_gaps.iter().map(of).collect();
    times.sort_unstable();
    times
}

/// A percentile of sorted times.
fn percentile(times: &[Duration], percent: usize) -> f64 {
    let at = (times.len() * percent).div_ceil(100).max(1) - 1;
    times.get(at).copied().map_or(0.0, millis)
}

fn megabytes(bytes: u64) -> f64 {
    (bytes as f64 / 104_857.6).round() / 10.0
}
