//! `bench indexes`: a page of an index, also with its entities, writes with and without it, and its build, on the nodes of `bench tables`.
//!
//! ```text
//!  create ─▶ restart ─▶ writes ─▶ restart with the index ─▶ build ─▶ writes ─▶ pages
//! ```
//!
//! The first restart is the reference for the time and memory of the build, and gives both sets of writes cold caches.

pub(super) mod nodes;

use std::fmt;
use std::time::Instant;

use serde::Serialize;
use serde::de::DeserializeOwned;

use self::nodes::{INDEXED, Order, PAGE_LEN};
use super::measuring::{Percentiles, median, peak_resident_mb, print_step, round_to_hundredths};
use super::processes::ProcessError;
use super::protocol::BenchCommand;
use super::tables::Cluster;

const PARTITIONS: u32 = 64;
/// Number of writes in one round, at most.
const WRITES: u64 = 100_000;
/// Number of pages that are timed.
const PAGES: u64 = 300;

/// Results for each number of entities.
#[derive(Debug, Serialize)]
pub(crate) struct Figures([AtSize; 2]);

#[derive(Debug, Serialize)]
struct AtSize {
    entities: u64,
    /// Time of a page that begins at a scattered value.
    page: Percentiles,
    /// The same with a query of each entity, for other values.
    page_with_entities: Percentiles,
    plain: Run,
    indexed: Run,
}

/// Results from one start of the nodes to the next.
#[derive(Debug, Serialize)]
struct Run {
    /// Time until the cluster is healthy and its index is built.
    start_s: f64,
    /// Highest memory of any node until then, in MB. Zero where the system doesn't report it.
    peak_mb: f64,
    /// Median rate of scattered writes that each change the indexed field.
    writes_per_s: f64,
}

/// Runs the benchmark with a tenth of `entities` and with all, and with `threads` worker threads per process.
///
/// # Errors
/// A child process cannot be started, or it fails.
pub(crate) fn measure(entities: u64, rounds: usize, threads: usize) -> Result<Figures, ProcessError> {
    Ok(Figures([measure_size(entities / 10, rounds, threads)?, measure_size(entities, rounds, threads)?]))
}

fn measure_size(entities: u64, rounds: usize, threads: usize) -> Result<AtSize, ProcessError> {
    print_step(&format!("creating {entities} entities"));
    let mut cluster = Cluster::start(PARTITIONS, threads)?;
    execute::<f64>(&mut cluster, Order::Write { first: 0, count: entities, entities })?;

    print_step("without the index");
    let plain = restart_and_write(&mut cluster, entities, rounds)?;
    print_step("with the index");
    cluster.setup.variables.push((INDEXED, "true".into()));
    let indexed = restart_and_write(&mut cluster, entities, rounds)?;

    let [page, page_with_entities]: [Percentiles; 2] =
        execute(&mut cluster, Order::Pages { count: PAGES, entities })?;
    Ok(AtSize { entities, page, page_with_entities, plain, indexed })
}

fn restart_and_write(cluster: &mut Cluster, entities: u64, rounds: usize) -> Result<Run, ProcessError> {
    let begun = Instant::now();
    cluster.restart()?;
    execute::<()>(cluster, Order::AwaitBuild)?;
    cluster.settle()?;
    let start_s = round_to_hundredths(begun.elapsed().as_secs_f64());
    let peak_mb = cluster.nodes.iter().filter_map(|node| peak_resident_mb(node.id())).fold(0.0, f64::max);

    let count = WRITES.min(entities);
    let mut rates = Vec::new();
    for round in 0..rounds as u64 {
        let seconds: f64 = execute(cluster, Order::Write { first: round * count, count, entities })?;
        rates.push(count as f64 / seconds);
    }
    Ok(Run { start_s, peak_mb, writes_per_s: median(rates.into_iter()).round() })
}

fn execute<T: DeserializeOwned>(cluster: &mut Cluster, order: Order) -> Result<T, ProcessError> {
    cluster.caller.execute(&BenchCommand::Indexes(order))
}

impl fmt::Display for Figures {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}\n{}", self.0[0], self.0[1])
    }
}

impl fmt::Display for AtSize {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { entities, page, page_with_entities, plain, indexed } = self;
        writeln!(f, "{entities} entities")?;
        for (content, times) in [("", page), (" with its entities", page_with_entities)] {
            writeln!(
                f,
                "  a page of {PAGE_LEN}{content}: {:.2} ms (median; p99 {:.2})",
                times.p50_us / 1e3,
                times.p99_us / 1e3
            )?;
        }
        writeln!(
            f,
            "  writes with an index: {:.1} k/s, {:.2} of the {:.1} k/s without",
            indexed.writes_per_s / 1e3,
            indexed.writes_per_s / plain.writes_per_s,
            plain.writes_per_s / 1e3
        )?;
        write!(
            f,
            "  a restart that builds it: {:.1} s, {:.0} MB in the largest node; without: {:.1} s, {:.0} MB",
            indexed.start_s, indexed.peak_mb, plain.start_s, plain.peak_mb
        )
    }
}
