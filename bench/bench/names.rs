//! `bench names`: throughput, latency and memory of the name registry on three nodes.
//!
//! ```text
//! caller ══ claim, 1,024 concurrently ══▶ 16 directories on three nodes ══▶ read table of each node      three processes
//! caller ── lookup ▶ its own table           others ── number of names ▶ their own tables
//! ```
//!
//! One actor on one node claims all names, so two thirds of its claims go to other nodes.

pub(in crate::bench) mod client;

use std::time::Instant;

use serde::Serialize;
use tumen_demo::millis;

use super::measuring::{print_step, resident_mb, round_to_hundredths};
use super::processes::{BenchProcess, ProcessError};
use super::protocol::{BenchCommand, Contestant, Role};

/// Number of nodes.
pub(super) const NODES: usize = 3;
/// Worker threads per process.
const THREADS: usize = 2;
/// Number of concurrent claims.
const OUTSTANDING: usize = 1024;
/// Number of timed lookups.
const LOOKUPS: u64 = 2_000_000;

/// Results.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub(crate) struct Figures {
    /// Number of nodes.
    pub(crate) nodes: usize,
    /// Number of names at the end.
    pub(crate) names: u64,
    /// Time of a lookup among 10,000 names, in nanoseconds.
    pub(crate) lookup_ns: f64,
    /// Time of a lookup among all names, in nanoseconds.
    pub(crate) lookup_ns_many: f64,
    /// Time of a lookup in a `HashMap` with 10,000 names in the same run, in nanoseconds.
    pub(crate) map_ns: f64,
    /// Time of a lookup in a `HashMap` with all names, in nanoseconds.
    pub(crate) map_ns_many: f64,
    /// Registrations per second of the first 10,000 names.
    pub(crate) registrations_per_s: f64,
    /// Registrations per second of the next 100,000 names.
    pub(crate) registrations_per_s_100k: f64,
    /// Registrations per second of the last 100,000 names.
    pub(crate) registrations_per_s_many: f64,
    /// Time from the last reply until both other nodes see all of the first 10,000 names, in milliseconds.
    pub(crate) visible_ms_10k: f64,
    /// The same time for the next 100,000 names.
    pub(crate) visible_ms_100k: f64,
    /// Total memory per name on each node, in bytes.
    pub(crate) bytes_per_name: f64,
}

/// Three nodes. The caller carries out the orders, and the others report their view.
pub(super) struct ThreeNodes {
    pub(super) caller: BenchProcess,
    /// Address of the caller.
    pub(super) address: String,
    pub(super) others: Vec<BenchProcess>,
}

impl ThreeNodes {
    pub(super) fn start() -> Result<Self, ProcessError> {
        let mut caller = BenchProcess::start(Contestant::Names, Role::Caller, THREADS, None)?;
        let address: String = caller.read_result()?;
        let mut others = Vec::new();
        for _ in 1..NODES {
            others.push(Self::join(&address)?);
        }
        let mut nodes = Self { caller, address, others };
        nodes.connect()?;
        Ok(nodes)
    }

    /// Starts another node.
    pub(super) fn join(address: &str) -> Result<BenchProcess, ProcessError> {
        let mut other = BenchProcess::start(Contestant::Names, Role::Echo, THREADS, Some(address))?;
        let _: String = other.read_result()?;
        Ok(other)
    }

    /// Waits until all nodes serve and every partition has all its replicas.
    pub(super) fn connect(&mut self) -> Result<(), ProcessError> {
        self.others.iter_mut().try_for_each(|other| other.execute::<()>(&BenchCommand::Connect))?;
        self.caller.execute::<()>(&BenchCommand::Connect)?;
        self.caller.execute::<()>(&BenchCommand::Whole { nodes: NODES })
    }

    /// Registers names. Returns the registrations per second, and the milliseconds until the other nodes see all names.
    fn register(&mut self, from: u64, count: u64) -> Result<(f64, f64), ProcessError> {
        let command = BenchCommand::Register { from, count, outstanding: OUTSTANDING };
        let took: f64 = self.caller.execute(&command)?;
        let registered_at = Instant::now();
        let names = (from + count) as usize;
        self.others.iter_mut().try_for_each(|other| other.execute::<()>(&BenchCommand::Await { names }))?;
        Ok(((count as f64 / took).round(), round_to_hundredths(millis(registered_at.elapsed()))))
    }

    fn memory(&self) -> f64 {
        let all = std::iter::once(&self.caller).chain(&self.others);
        all.map(|peer| resident_mb(peer.id()).unwrap_or_default()).sum()
    }
}

/// Runs the benchmark up to `names` names.
///
/// # Errors
/// A process cannot be started, or it fails.
pub(crate) fn measure(names: u64) -> Result<Figures, ProcessError> {
    let mut figures = Figures { nodes: NODES, names, ..Figures::default() };
    print_step("starting processes");
    let mut nodes = ThreeNodes::start()?;
    let time_lookups = |caller: &mut BenchProcess, names| {
        let times: (f64, f64) = caller.execute(&BenchCommand::LookUp { names, times: LOOKUPS })?;
        Ok::<_, ProcessError>((round_to_hundredths(times.0), round_to_hundredths(times.1)))
    };

    let before = nodes.memory();
    (figures.registrations_per_s, figures.visible_ms_10k) = nodes.register(0, 10_000)?;
    (figures.lookup_ns, figures.map_ns) = time_lookups(&mut nodes.caller, 10_000)?;
    (figures.registrations_per_s_100k, figures.visible_ms_100k) = nodes.register(10_000, 100_000)?;

    let mut registered = 110_000;
    let last = names - 100_000;
    while registered < last {
        print_step(&format!("{registered} of {names} names"));
        let count = (last - registered).min(200_000);
        nodes.register(registered, count)?;
        registered += count;
    }
    (figures.registrations_per_s_many, _) = nodes.register(registered, names - registered)?;
    (figures.lookup_ns_many, figures.map_ns_many) = time_lookups(&mut nodes.caller, names)?;

    let growth = (nodes.memory() - before) * f64::from(1 << 20);
    figures.bytes_per_name = (growth / names as f64 / NODES as f64).round();
    Ok(figures)
}
