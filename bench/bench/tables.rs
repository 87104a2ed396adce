//! `bench tables`: what grows with the data, on three nodes with disks in the mode `sync`. It measures a list at two lengths,
//! a million idempotency keys in one partition, writes within and beyond the caches, and a failover at two numbers of entities.

pub(super) mod nodes;

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::{Duration, Instant};
use std::{fmt, fs};

use serde::Serialize;

use self::nodes::{BUDGET, DIRECTORY, Order, PAGE_LEN, PARTITIONS};
use super::measuring::{median, print_step, resident_mb, round_to_hundredths};
use super::processes::{BenchProcess, ProcessError};
use super::protocol::{BenchCommand, Contestant, Role};

const MILLION: u64 = 1_000_000;
/// Number of appends that are measured. They make the long list write its state at least once.
const APPENDS: u64 = 500_000;
/// A quarter of the default budget and partitions. The caches have 28 MiB of it, which is a tenth of a million pages.
const SMALL_BUDGET: u64 = 64 << 20;
const FEW_PARTITIONS: u32 = 16;
/// Numbers of pages that fit into the caches and that don't, and of the writes that are measured.
const PAGES: [u64; 2] = [20_000, MILLION];
const WRITES: u64 = 500_000;
/// Number of failovers whose median counts, at most.
const FAILOVERS: usize = 7;

/// Results. Times of the processor and written bytes are the sums of the three nodes.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub(crate) struct Figures {
    /// Cost of one append with a read of the last 50 items, for lists that begin with 100 items and with a million.
    appends: [Cost; 2],
    /// Calls per second while one partition records a million idempotency keys. A retry of the first got its reply.
    keyed_calls_per_s: f64,
    /// Memory of the largest node afterwards, in MB.
    keys_resident_mb: f64,
    /// Scattered writes of entities per second, if they fit into the caches and if they have ten times their size.
    writes_per_s: [f64; 2],
    /// Time that the system needs to end a killed node, in milliseconds, with 100,000 entities and with a million. It frees
    /// the memory before it closes the sockets, so no other node can notice the crash earlier.
    exit_ms: [f64; 2],
    /// Time from then until all partitions have answered a write.
    failover_ms: [f64; 2],
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
struct Cost {
    cpu_us: f64,
    disk_bytes: f64,
}

/// A node that calls and leads, and three that have the data.
pub(super) struct Cluster {
    pub(super) caller: BenchProcess,
    pub(super) nodes: Vec<BenchProcess>,
    pub(super) setup: Setup,
}

/// The settings with which a cluster's processes start.
pub(super) struct Setup {
    directory: PathBuf,
    threads: usize,
    pub(super) variables: Vec<(&'static str, OsString)>,
}

/// Runs the benchmark, with `threads` worker threads per process.
///
/// # Errors
/// A child process cannot be started, or it fails.
pub(crate) fn measure(rounds: usize, threads: usize) -> Result<Figures, ProcessError> {
    let appends = |len: u64| {
        print_step(&format!("appending to lists of {len} items"));
        let mut cluster = Cluster::start(1, threads)?;
        let rooms = APPENDS.div_ceil(len);
        cluster.execute(Order::Fill { rooms, len })?;

        let before = cluster.cost();
        cluster.execute(Order::Append { count: APPENDS, each: len })?;
        let after = cluster.cost();
        let each = |total: f64| round_to_hundredths(total / APPENDS as f64);
        Ok(Cost {
            cpu_us: each(after.cpu_us - before.cpu_us),
            disk_bytes: each(after.disk_bytes - before.disk_bytes),
        })
    };
    let appends = [appends(100)?, appends(MILLION)?];

    print_step("a million calls with idempotency keys");
    let mut cluster = Cluster::start(1, threads)?;
    let keyed_calls_per_s = (MILLION as f64 / cluster.execute(Order::Keyed { count: MILLION })?).round();
    let keys_resident_mb = cluster.nodes.iter().filter_map(|node| resident_mb(node.id())).fold(0.0, f64::max);
    drop(cluster);

    let writes = |pages: u64| {
        print_step(&format!("writes to {pages} entities"));
        let mut cluster = Cluster::start_with(FEW_PARTITIONS, threads, Some(SMALL_BUDGET))?;
        cluster.execute(Order::Write { count: pages, pages })?;
        Ok((WRITES as f64 / cluster.execute(Order::Write { count: WRITES, pages })?).round())
    };
    let writes_per_s = [writes(PAGES[0])?, writes(PAGES[1])?];

    let mut pauses = [Vec::new(), Vec::new()];
    for _ in 0..rounds.min(FAILOVERS) {
        for (count, pauses) in [MILLION / 10, MILLION].into_iter().zip(&mut pauses) {
            print_step(&format!("a failover with {count} entities"));
            let mut cluster = Cluster::start(64, threads)?;
            cluster.execute(Order::Create { count })?;
            // The nodes finish writing their states.
            std::thread::sleep(Duration::from_secs(2));
            let begun = Instant::now();
            cluster.nodes[0].kill();
            pauses.push([begun.elapsed().as_secs_f64(), cluster.execute(Order::CallAll)?]);
        }
    }

    let millis = |nth: usize| {
        pauses.each_ref().map(|all| round_to_hundredths(median(all.iter().map(|it| 1e3 * it[nth]))))
    };
    let exit_ms = millis(0);
    let failover_ms = millis(1);
    Ok(Figures { appends, keyed_calls_per_s, keys_resident_mb, writes_per_s, exit_ms, failover_ms })
}

/// Returns the median time of a sent message in an idle cluster, in seconds.
///
/// # Errors
/// As [`measure`].
pub(super) fn message_seconds(threads: usize) -> Result<f64, ProcessError> {
    Cluster::start(64, threads)?.execute(Order::Relay { hops: 2000 })
}

impl Cluster {
    pub(super) fn start(partitions: u32, threads: usize) -> Result<Self, ProcessError> {
        Self::start_with(partitions, threads, None)
    }

    fn start_with(partitions: u32, threads: usize, budget: Option<u64>) -> Result<Self, ProcessError> {
        let directory = std::env::temp_dir().join(format!("tumen-bench-tables-{}", std::process::id()));
        let variables = vec![
            (PARTITIONS, OsString::from(partitions.to_string())),
            (BUDGET, budget.map(|budget| budget.to_string()).unwrap_or_default().into()),
        ];
        let setup = Setup { directory, threads, variables };

        let caller = setup.start(Role::Caller, None, "caller")?;
        let mut cluster = Self { caller, nodes: Vec::new(), setup };
        cluster.start_nodes()?;
        cluster.settle()?;
        Ok(cluster)
    }

    /// Kills all processes, and starts them with their data.
    pub(super) fn restart(&mut self) -> Result<(), ProcessError> {
        self.kill();
        self.caller = self.setup.start(Role::Caller, None, "caller")?;
        self.start_nodes()
    }

    fn start_nodes(&mut self) -> Result<(), ProcessError> {
        let address: String = self.caller.read_result()?;
        for name in ["node-1", "node-2", "node-3"] {
            let mut node = self.setup.start(Role::Echo, Some(&address), name)?;
            node.read_result::<String>()?;
            self.nodes.push(node);
        }
        Ok(())
    }

    /// Waits for up to a minute until the cluster is healthy.
    pub(super) fn settle(&mut self) -> Result<(), ProcessError> {
        self.execute(Order::Settle).map(drop)
    }

    fn kill(&mut self) {
        self.caller.kill();
        self.nodes.drain(..).for_each(|mut node| node.kill());
    }

    /// Returns the order's duration in seconds.
    fn execute(&mut self, order: Order) -> Result<f64, ProcessError> {
        self.caller.execute(&BenchCommand::Tables(order))
    }

    /// What the nodes have spent since their start. Zero where the system doesn't report it.
    fn cost(&self) -> Cost {
        let sum = |file: &str, number: fn(&str) -> Option<f64>| -> f64 {
            let read = |node: &BenchProcess| {
                number(&fs::read_to_string(format!("/proc/{}/{file}", node.id())).ok()?)
            };
            self.nodes.iter().filter_map(read).sum()
        };
        let ticks = sum("stat", |stat| {
            stat.rsplit_once(')')?
                .1
                .split_whitespace()
                .skip(11)
                .take(2)
                .map(|it| it.parse::<f64>().ok())
                .sum()
        });
        let disk_bytes =
            sum("io", |io| io.lines().find_map(|line| line.strip_prefix("write_bytes: "))?.parse().ok());
        Cost { cpu_us: 1e6 * ticks / rustix::param::clock_ticks_per_second() as f64, disk_bytes }
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.kill();
        // The system removes temporary files sooner or later.
        drop(fs::remove_dir_all(&self.setup.directory));
    }
}

impl Setup {
    fn start(&self, role: Role, to: Option<&str>, name: &str) -> Result<BenchProcess, ProcessError> {
        let mut variables = self.variables.clone();
        variables.push((DIRECTORY, self.directory.join(name).into()));
        BenchProcess::start_with(Contestant::Tables, role, self.threads, to, &variables)
    }
}

impl fmt::Display for Figures {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (len, Cost { cpu_us, disk_bytes }) in [100, MILLION].iter().zip(self.appends) {
            writeln!(
                f,
                "append and read of 50 at {len} items: {cpu_us:.0} µs of CPU, {disk_bytes:.0} bytes on the disks"
            )?;
        }
        let rate = self.keyed_calls_per_s / 1e3;
        let memory = self.keys_resident_mb;
        let [few, many] = self.failover_ms;
        writeln!(
            f,
            "a million idempotency keys in one partition: {rate:.0} k/s, {memory:.0} MB; the first is still answered"
        )?;
        let [cached, beyond] = self.writes_per_s.map(|rate| rate / 1e3);
        writeln!(
            f,
            "writes of {PAGE_LEN} bytes to entities: {cached:.0} k/s within the caches, {beyond:.0} k/s with ten times their size"
        )?;
        let [small, large] = self.exit_ms;
        writeln!(
            f,
            "a killed node has ended after {small:.1} ms with 100000 entities, {large:.1} ms with a million"
        )?;
        write!(f, "failover from then on: {few:.1} ms with 100000 entities, {many:.1} ms with a million")
    }
}
