//! `bench config`: time to write a cluster-wide value, compared with the disk's fsync, and time to read one.
//!
//! ```text
//! leader   ══ set_cluster_wide ══▶ its own log and those of two followers, each on disk ══▶ read here
//! follower ── the leader ═════════▶ the same ═════════════════════════════════════════════▶ read there     three processes
//! get_cluster_wide ▶ the node's own table
//! ```
//!
//! The fsync times are measured before and after the writes, with 4 KiB each, in the directory of the nodes' disks.

pub(in crate::bench) mod client;

use std::fs::File;
use std::io::Write;
use std::time::Instant;

use serde::Serialize;

use super::measuring::{Percentiles, load_average, print_step, round_to_hundredths};
use super::processes::{BenchProcess, ProcessError};
use super::protocol::{BenchCommand, Contestant, Role};

/// Number of nodes, all of which are voters.
const NODES: usize = 3;
/// Worker threads per process.
const THREADS: usize = 2;
/// Number of sequential writes per measured node.
const SETS: u64 = 500;
/// Number of writes in the concurrent measurement.
const MANY: u64 = 2_000;
/// Number of concurrent writes.
const OUTSTANDING: usize = 32;
/// Number of fsyncs per measurement.
const FSYNCS: usize = 300;
/// Number of reads per measurement.
const READS: u64 = 1_000_000;

/// Results.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub(crate) struct Figures {
    /// Number of nodes, all of them voters with a disk.
    pub(crate) nodes: usize,
    /// Load average of the machine over the minute before the benchmark.
    pub(crate) load_average: Option<f64>,
    /// Median time to write 4 KiB to the disk with fsync, in microseconds.
    pub(crate) fsync_p50_us: f64,
    /// 99th percentile of the same times.
    pub(crate) fsync_p99_us: f64,
    /// Median time on the leader from writing a value until it can be read there, in microseconds.
    pub(crate) set_p50_us: f64,
    /// 99th percentile of the same times.
    pub(crate) set_p99_us: f64,
    /// Median of the same time on a follower.
    pub(crate) set_elsewhere_p50_us: f64,
    /// 99th percentile of the same time on a follower.
    pub(crate) set_elsewhere_p99_us: f64,
    /// Ratio of the median write on the leader to the median fsync.
    pub(crate) set_in_fsyncs: f64,
    /// Writes per second on the leader, with 32 concurrent writes.
    pub(crate) sets_per_s_32: f64,
    /// Time of `get_cluster_wide::<bool>` for one of 100 keys, in nanoseconds: the median of seven rounds.
    pub(crate) read_ns: f64,
    /// The same time for one of 1,000 keys.
    pub(crate) read_ns_1000: f64,
    /// Time of `config_value` for one of 100 keys, with its version, in nanoseconds.
    pub(crate) value_ns: f64,
}

/// Reason why the benchmark failed. The child processes have exited.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ConfigError {
    /// A node failed.
    #[error(transparent)]
    Calls(#[from] ProcessError),
    /// The disk failed.
    #[error("cannot measure the fsyncs of the disk: {0}")]
    Disk(#[from] std::io::Error),
}

/// Runs the benchmark.
///
/// # Errors
/// A process cannot be started, or it fails, or the disk returns an error.
pub(crate) fn measure() -> Result<Figures, ConfigError> {
    let mut figures = Figures { nodes: NODES, load_average: load_average(), ..Figures::default() };
    print_step("starting processes");
    let mut leader = DiskNode::start(None)?;
    let address: String = leader.peer.read_result()?;
    let mut others = Vec::new();
    for _ in 1..NODES {
        let mut other = DiskNode::start(Some(&address))?;
        let _: String = other.peer.read_result()?;
        others.push(other);
    }
    for node in others.iter_mut().chain([&mut leader]) {
        node.peer.execute::<()>(&BenchCommand::Connect)?;
    }

    let mut fsync_times = measure_fsyncs()?;
    let measure_sets =
        |node: &mut DiskNode| node.peer.execute::<Percentiles>(&BenchCommand::Set { count: SETS });
    // A first run on every node excludes one-time costs from the measurement.
    others.iter_mut().chain([&mut leader]).try_for_each(|node| measure_sets(node).map(drop))?;
    let on_leader = measure_sets(&mut leader)?;
    let on_follower = measure_sets(&mut others[0])?;
    fsync_times.extend(measure_fsyncs()?);

    let fsync = Percentiles::of(fsync_times);
    figures.fsync_p50_us = fsync.p50_us;
    figures.fsync_p99_us = fsync.p99_us;
    figures.set_p50_us = on_leader.p50_us;
    figures.set_p99_us = on_leader.p99_us;
    figures.set_elsewhere_p50_us = on_follower.p50_us;
    figures.set_elsewhere_p99_us = on_follower.p99_us;
    figures.set_in_fsyncs = round_to_hundredths(on_leader.p50_us / fsync.p50_us);

    let took: f64 = leader.peer.execute(&BenchCommand::SetMany { count: MANY, outstanding: OUTSTANDING })?;
    figures.sets_per_s_32 = (MANY as f64 / took).round();

    let mut read =
        |keys, parsed| leader.peer.execute::<f64>(&BenchCommand::ReadConfig { keys, times: READS, parsed });
    figures.read_ns = round_to_hundredths(read(100, true)?);
    figures.value_ns = round_to_hundredths(read(100, false)?);
    figures.read_ns_1000 = round_to_hundredths(read(1_000, true)?);
    Ok(figures)
}

/// A node whose disk directory is deleted on drop.
struct DiskNode {
    peer: BenchProcess,
}

impl DiskNode {
    fn start(to: Option<&str>) -> Result<Self, ProcessError> {
        let part = if to.is_some() { Role::Echo } else { Role::Caller };
        Ok(Self { peer: BenchProcess::start(Contestant::Config, part, THREADS, to)? })
    }
}

impl Drop for DiskNode {
    fn drop(&mut self) {
        let id = self.peer.id();
        self.peer.kill();
        // The node may have exited before it created the directory.
        let _ = std::fs::remove_dir_all(client::data_dir_of(id));
    }
}

/// Times to write 4 KiB to the disk with fsync, in microseconds.
fn measure_fsyncs() -> Result<Vec<f64>, std::io::Error> {
    let path = std::env::temp_dir().join(format!("tumen-fsync-{}", std::process::id()));
    let mut file = File::create(&path)?;
    let mut times = Vec::with_capacity(FSYNCS);
    for _ in 0..FSYNCS {
        let begun = Instant::now();
        file.write_all(&[0x5a; 4096])?;
        file.sync_data()?;
        times.push(begun.elapsed().as_secs_f64() * 1e6);
    }
    std::fs::remove_file(&path)?;
    Ok(times)
}
