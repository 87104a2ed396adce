//! `bench write`: the cost of a write that several replicas store before it is acknowledged.
//!
//! ```text
//! client ══ put of 64 bytes ══▶ primary ══ entries ══▶ two other replicas    three nodes and a client, each a process
//! caller ══════════════════════▶ relay  ═════════════▶ two echoes            the bare RPC, for comparison
//! ```
//!
//! The two contestants run in turns of a fraction of a second, and a ratio is the median of the ratios per round. Other load
//! on the machine thus affects both equally. The client is a separate node without replicas. Every call leaves its process,
//! which costs more than calls from a node that is primary of a third of the keys. Each process has one worker thread,
//! because there are more processes than most machines have cores.

mod bare_rpc;
pub(in crate::bench) mod client;
mod steady;

use std::ffi::OsString;
use std::fmt;
use std::fs;
use std::io::Write;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use serde::Serialize;
use tumen::config::Value;
use tumen_core::cluster::placement::snapshot::Mode;
use tumen_demo::DemoError;
use tumen_demo::fleet::Fleet;

use self::bare_rpc::BareRpc;
pub(crate) use self::steady::MemoryRun;
use super::load::LoadResult;
use super::measuring::{load_average, median, millis, print_step, ratio, resident_mb, round_to_hundredths};
use super::processes::{BenchProcess, ProcessError};
use super::protocol::{BenchCommand, Contestant, Role};

/// Number of nodes without the client.
const NODES: u32 = 3;
/// Number of partitions.
const PARTITIONS: u32 = 64;
/// Worker threads per process.
const THREADS: usize = 1;
/// Duration of one turn of a contestant.
const TURN: Duration = Duration::from_millis(500);
/// Warm-up time of each contestant.
const WARM_UP: Duration = Duration::from_millis(500);
/// Duration of the fsync measurement.
const FSYNCS: Duration = Duration::from_millis(500);

/// Results. `per_s` are writes per second at the given concurrency, as medians of the rounds.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub(crate) struct Figures {
    /// Number of rounds. Each round measures both contestants.
    pub(crate) rounds: usize,
    /// Worker threads of each process.
    pub(crate) threads: usize,
    /// Load average of the machine over the minute before the benchmark.
    pub(crate) load_average: Option<f64>,
    /// Length of a value in bytes.
    pub(crate) value_len: usize,
    /// Number of keys.
    pub(crate) keys: usize,
    /// Number of partitions.
    pub(crate) partitions: u32,
    /// Sequential writes of 4 KiB with fsync per second.
    pub(crate) fsync_per_s: f64,
    /// Results per cluster configuration.
    pub(crate) modes: Vec<Row>,
    /// Memory over many writes, if requested instead of the other figures.
    pub(crate) steady: Vec<MemoryRun>,
}

/// The replication settings of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub(crate) struct ReplicationSettings {
    /// The mode, which determines what the acknowledgement of a write guarantees.
    pub(crate) mode: String,
    /// Number of replicas.
    pub(crate) copies: u32,
    /// `true` if the replicas are stored on disks.
    pub(crate) disks: bool,
}

/// Results of one cluster and of the bare RPC. The RPC takes one hop if no other replica has to acknowledge, otherwise two.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub(crate) struct Row {
    /// The replication settings.
    #[serde(flatten)]
    pub(crate) setting: ReplicationSettings,
    /// Median time of sequential writes in microseconds.
    pub(crate) p50_us_1: f64,
    /// Median time of a write with 64 concurrent writes, in microseconds.
    pub(crate) p50_us_64: f64,
    /// 99th percentile with 64 concurrent writes, in microseconds.
    pub(crate) p99_us_64: f64,
    /// Writes per second with 64 concurrent writes.
    pub(crate) per_s_64: f64,
    /// Writes per second with 1,024 concurrent writes.
    pub(crate) per_s_1024: f64,
    /// Median time of sequential calls of the bare RPC, in microseconds.
    pub(crate) bare_p50_us_1: f64,
    /// Median time of the bare RPC with 64 concurrent calls, in microseconds.
    pub(crate) bare_p50_us_64: f64,
    /// Calls per second of the bare RPC with 64 concurrent calls.
    pub(crate) bare_per_s_64: f64,
    /// Calls per second of the bare RPC with 1,024 concurrent calls.
    pub(crate) bare_per_s_1024: f64,
    /// Ratio of the time of sequential writes to that of the bare RPC's calls.
    pub(crate) ratio_p50_1: f64,
    /// Ratio of the writes per second to the bare RPC's calls per second, with 64 concurrent ones.
    pub(crate) ratio_per_s_64: f64,
    /// The same ratio with 1,024 concurrent ones.
    pub(crate) ratio_per_s_1024: f64,
    /// Writes with fsync per second, measured just before; `null` without disks.
    pub(crate) fsync_per_s: Option<f64>,
    /// Memory of each process before the first write in MB, with the client last.
    pub(crate) rss_mb_before: Vec<f64>,
    /// Memory of each process after the last write in MB, with the client last.
    pub(crate) rss_mb_after: Vec<f64>,
}

/// Reason why the benchmark failed. The child processes have exited.
#[derive(Debug, thiserror::Error)]
pub(crate) enum WriteError {
    /// The client or the bare RPC failed.
    #[error(transparent)]
    Calls(#[from] ProcessError),
    /// A node failed.
    #[error(transparent)]
    Nodes(#[from] DemoError),
    /// The disk failed.
    #[error("cannot measure the rate of the disk: {0}")]
    Disk(#[from] std::io::Error),
}

/// Measures all modes, or only `mode`, for `rounds` rounds. With `steady`, measures the memory over that many writes
/// instead.
///
/// # Errors
/// A process cannot be started, or it fails, or the disk returns an error.
pub(crate) fn measure(rounds: usize, mode: Option<Mode>, steady: Option<u64>) -> Result<Figures, WriteError> {
    let mut figures = Figures {
        rounds,
        threads: THREADS,
        load_average: load_average(),
        value_len: client::VALUE_LEN,
        keys: client::KEYS,
        partitions: PARTITIONS,
        ..Figures::default()
    };

    if let Some(writes) = steady {
        figures.rounds = 0;
        figures.fsync_per_s = fsyncs()?;
        figures.steady = steady::measure(writes, mode)?;
        return Ok(figures);
    }

    print_step("starting processes");
    let mut one_hop = BareRpc::one_hop()?;
    let mut two_hops = BareRpc::two_hops()?;
    for setting in settings(mode) {
        let needs_two_hops = setting.copies > 1 && setting.mode != Mode::Async.show();
        let bare = if needs_two_hops { &mut two_hops } else { &mut one_hop };
        figures.modes.push(row(setting, rounds, bare)?);
    }

    let fsyncs = figures.modes.iter().filter_map(|row| row.fsync_per_s);
    figures.fsync_per_s = if fsyncs.clone().next().is_some() { median(fsyncs) } else { self::fsyncs()? };
    Ok(figures)
}

/// The cluster configurations to measure.
fn settings(mode: Option<Mode>) -> Vec<ReplicationSettings> {
    let all = [(Mode::Async, false), (Mode::Sync, false), (Mode::Sync, true), (Mode::Strong, true)];
    let wanted = all.into_iter().filter(|(this, _)| mode.is_none_or(|mode| mode == *this));
    let setting = |copies, mode: Mode, disks| ReplicationSettings { mode: mode.show(), copies, disks };
    wanted.flat_map(|(mode, disks)| [NODES, 1].map(|copies| setting(copies, mode, disks))).collect()
}

fn row(setting: ReplicationSettings, rounds: usize, bare: &mut BareRpc) -> Result<Row, WriteError> {
    print_step(&format!("{setting}: {rounds} rounds"));
    let fsync_per_s = if setting.disks { Some(fsyncs()?) } else { None };
    let mut cluster = Cluster::start(setting.clone(), &[])?;
    let mut row = Row { setting, fsync_per_s, rss_mb_before: cluster.memory(), ..Row::default() };

    let middle =
        |runs: &[LoadResult], of: fn(&LoadResult) -> f64| round_to_hundredths(median(runs.iter().map(of)));
    let rate = |runs: &[LoadResult]| median(runs.iter().map(LoadResult::rate)).round();
    for outstanding in [1, 64, 1024] {
        let (ours, theirs) = compare(&mut cluster.client, &mut bare.caller, outstanding, rounds, TURN)?;
        match outstanding {
            1 => {
                row.p50_us_1 = middle(&ours, |run| run.p50_us);
                row.bare_p50_us_1 = middle(&theirs, |run| run.p50_us);
                row.ratio_p50_1 = ratio(&ours, &theirs, |run| run.p50_us);
            }
            64 => {
                row.p50_us_64 = middle(&ours, |run| run.p50_us);
                row.p99_us_64 = middle(&ours, |run| run.p99_us);
                row.bare_p50_us_64 = middle(&theirs, |run| run.p50_us);
                row.per_s_64 = rate(&ours);
                row.bare_per_s_64 = rate(&theirs);
                row.ratio_per_s_64 = ratio(&ours, &theirs, LoadResult::rate);
            }
            _ => {
                row.per_s_1024 = rate(&ours);
                row.bare_per_s_1024 = rate(&theirs);
                row.ratio_per_s_1024 = ratio(&ours, &theirs, LoadResult::rate);
            }
        }
    }

    row.rss_mb_after = cluster.memory();
    cluster.forget();
    Ok(row)
}

/// Measures both contestants in turns, round by round.
pub(super) fn compare(
    ours: &mut BenchProcess,
    theirs: &mut BenchProcess,
    outstanding: usize,
    rounds: usize,
    time: Duration,
) -> Result<(Vec<LoadResult>, Vec<LoadResult>), ProcessError> {
    let timed = outstanding <= 64;
    let turn = |peer: &mut BenchProcess, time| {
        peer.execute::<LoadResult>(&BenchCommand::Load { outstanding, millis: millis(time), timed })
    };
    turn(ours, WARM_UP)?;
    turn(theirs, WARM_UP)?;

    let mut of_ours = Vec::new();
    let mut of_theirs = Vec::new();
    for round in 0..rounds {
        // The order alternates, because the first turn of a round meets a cooler processor and colder caches.
        if round % 2 == 0 {
            of_ours.push(turn(ours, time)?);
        }
        of_theirs.push(turn(theirs, time)?);
        if round % 2 == 1 {
            of_ours.push(turn(ours, time)?);
        }
    }
    Ok((of_ours, of_theirs))
}

/// Three nodes and a client connected to them.
pub(super) struct Cluster {
    fleet: Fleet,
    pub(super) client: BenchProcess,
    disks: bool,
}

impl Cluster {
    pub(super) fn start(
        setting: ReplicationSettings,
        variables: &[(&'static str, OsString)],
    ) -> Result<Self, WriteError> {
        let ReplicationSettings { mode, copies, disks } = setting;
        let copies = copies.to_string();
        let nodes = NODES.to_string();
        let partitions = PARTITIONS.to_string();
        let flags = [
            ["--cluster", "bench"],
            ["--partitions", &partitions],
            ["--replication", &copies],
            ["--min-nodes", &nodes],
            ["--mode", &mode],
        ];
        let flags = flags.into_iter().flatten().map(str::to_owned).collect();

        let mut fleet =
            Fleet::new(NODES, flags, Arc::default())?.with_threads(THREADS).with_variables(variables);
        if disks {
            fleet = fleet.with_disks();
        }
        fleet.start()?;

        let to = Some(fleet.nodes()[0].cluster.as_str());
        let mut client = BenchProcess::start_with(Contestant::Kv, Role::Caller, THREADS, to, variables)?;
        let _: String = client.read_result()?;
        client.execute::<()>(&BenchCommand::Connect)?;

        // After this load every partition has a client session, and every replica is valid.
        client.execute::<LoadResult>(&BenchCommand::Load {
            outstanding: 64,
            millis: millis(WARM_UP),
            timed: false,
        })?;
        Ok(Self { fleet, client, disks })
    }

    /// Memory of each process in MB, with the client last; zero if the system does not report it.
    fn memory(&self) -> Vec<f64> {
        let nodes = (0..NODES as usize).filter_map(|node| self.fleet.id(node));
        nodes.chain([self.client.id()]).map(|id| resident_mb(id).unwrap_or_default()).collect()
    }

    /// The data directories of the nodes.
    fn data_dirs(&self) -> impl Iterator<Item = PathBuf> {
        let nodes = if self.disks { self.fleet.nodes() } else { &[] };
        nodes.iter().map(|node| self.fleet.dir().join(&node.name))
    }

    pub(super) fn forget(self) {
        drop(self.client);
        self.fleet.destroy();
    }
}

impl fmt::Display for ReplicationSettings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let disks = if self.disks { ", on disks" } else { "" };
        let copies = if self.copies == 1 { "replica" } else { "replicas" };
        write!(f, "{}, {} {copies}{disks}", self.mode, self.copies)
    }
}

/// Writes of 4 KiB with fsync per second, in the directory of the nodes' disks.
fn fsyncs() -> Result<f64, std::io::Error> {
    let path = std::env::temp_dir().join(format!("tumen-fsync-{}", std::process::id()));
    let mut file = fs::File::create(&path)?;
    let begun = Instant::now();
    let mut count = 0_u32;
    while begun.elapsed() < FSYNCS {
        file.write_all(&[0x5a; 4096])?;
        file.sync_data()?;
        count += 1;
    }
    let rate = f64::from(count) / begun.elapsed().as_secs_f64();
    fs::remove_file(&path)?;
    Ok(rate.round())
}
