//! Checks that memory and files do not grow over millions of writes to a constant number of keys.

use std::fs;

use serde::Serialize;

use super::{Cluster, ReplicationSettings, WriteError, settings};
use crate::bench::measuring::{print_step, round_to_hundredths};
use crate::bench::protocol::BenchCommand;

/// Number of concurrent writes.
const OUTSTANDING: usize = 1024;
/// Number of parts that the writes are divided into. Memory is measured after each.
const PARTS: u64 = 20;
/// Number of parts after which memory and files should have reached their final size: half of all.
const WARM_PARTS: usize = 10;

/// Memory of one cluster under write load.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub(crate) struct MemoryRun {
    /// The replication settings.
    #[serde(flatten)]
    pub(crate) setting: ReplicationSettings,
    /// Number of writes.
    pub(crate) writes: u64,
    /// Writes per second over the whole run.
    pub(crate) per_s: f64,
    /// Measurements, one after each twentieth of the writes.
    pub(crate) seen: Vec<MemorySample>,
    /// Total memory growth of all processes in the second half of the run, in MB.
    pub(crate) growth_mb: f64,
}

/// Memory and files after a part of the writes, in MB, with the client last.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub(crate) struct MemorySample {
    /// Percentage of the writes done.
    pub(crate) percent: u64,
    /// Memory per process.
    pub(crate) rss_mb: Vec<f64>,
    /// Total size of the files with the replicas and the Raft state, per node with a disk.
    pub(crate) files_mb: Vec<f64>,
}

/// Measures each cluster with `writes` writes.
pub(super) fn measure(
    writes: u64,
    mode: Option<tumen_core::cluster::placement::snapshot::Mode>,
) -> Result<Vec<MemoryRun>, WriteError> {
    let three = settings(mode).into_iter().filter(|setting| setting.copies == super::NODES);
    three.map(|setting| measure_cluster(writes, setting)).collect()
}

fn measure_cluster(writes: u64, setting: ReplicationSettings) -> Result<MemoryRun, WriteError> {
    let mut cluster = Cluster::start(setting.clone(), &[])?;
    let mut seen = vec![take_sample(&cluster, 0)];
    let mut seconds = 0.0;
    let part = writes.div_ceil(PARTS);
    for at in 1..=PARTS {
        let command = BenchCommand::Many { outstanding: OUTSTANDING, count: part };
        let took: f64 = cluster.client.execute(&command)?;
        seconds += took;

        let now = take_sample(&cluster, at * 100 / PARTS);
        print_step(&format!(
            "{setting}: {} % of {writes}, {:.0}/s; memory {:?} MB, files {:?} MB",
            now.percent,
            part as f64 / took,
            now.rss_mb,
            now.files_mb
        ));
        seen.push(now);
    }

    let sum = |seen: &MemorySample| seen.rss_mb.iter().sum::<f64>();
    let warm = seen.get(WARM_PARTS).map_or(0.0, sum);
    let end = seen.last().map_or(0.0, sum);
    let writes = part * PARTS;
    let per_s = (writes as f64 / seconds).round();
    cluster.forget();
    Ok(MemoryRun { setting, writes, per_s, seen, growth_mb: round_to_hundredths(end - warm) })
}

fn take_sample(cluster: &Cluster, percent: u64) -> MemorySample {
    let files = cluster.data_dirs().map(|dir| {
        let files = fs::read_dir(dir).into_iter().flatten().flatten();
        let all: u64 = files.filter_map(|file| file.metadata().ok()).map(|file| file.len()).sum();
        round_to_hundredths(all as f64 / f64::from(1 << 20))
    });
    MemorySample { percent, rss_mb: cluster.memory(), files_mb: files.collect() }
}
