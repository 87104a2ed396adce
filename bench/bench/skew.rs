//! `bench skew`: a skewed load on nodes with a pool each, with and without `rebalance_by_load`.
//!
//! ```text
//!  three nodes, for a third of a phase ─▶ five nodes, for a phase ─▶ other keys are hot, for a phase
//! ```

mod calls;
pub(super) mod nodes;
mod plot;

use std::ffi::OsString;
use std::fmt;
use std::thread::{self, sleep};
use std::time::Duration;

use serde::Serialize;

use self::calls::{Record, Second, shares};
pub(crate) use self::nodes::Actors;
use self::nodes::{Load, Order};
pub(crate) use self::plot::plot;
use super::measuring::{print_step, round_to_hundredths};
use super::processes::{BenchProcess, ProcessError};
use super::protocol::{BenchCommand, Contestant, Role};

const NODES_AT_FIRST: usize = 3;
const NODES: usize = 5;

/// The size of a run.
#[derive(Clone, Copy)]
pub(crate) struct Options {
    /// `None`: all three sorts.
    pub(crate) actors: Option<Actors>,
    /// Calls a second in each case.
    pub(crate) rate: u32,
    pub(crate) phase_s: u32,
}

/// The results of all cases.
#[derive(Debug, Serialize)]
pub(crate) struct Figures {
    rate: u32,
    phase_s: u32,
    cases: Vec<Case>,
}

#[derive(Debug, Serialize)]
struct Case {
    actors: Actors,
    by_load: bool,
    /// Number of children or partitions.
    units: usize,
    /// The phase after two nodes have joined.
    grown: Phase,
    /// The phase after the hot keys have changed.
    shifted: Phase,
    seconds: Vec<Second>,
}

#[derive(Debug, Serialize)]
struct Phase {
    /// The busiest node's share of the calls at the end, divided by the lowest possible one.
    busiest_to_bound: f64,
    /// Of the calls in the last third.
    answered_percent: f64,
    /// Mean latency of these replies.
    mean_ms: f64,
    /// Number of moves of children or primaries, by count and by load.
    moves: usize,
}

/// Runs the cases side by side, each on its own cluster. Their handlers only sleep.
///
/// # Errors
/// A child process cannot be started, or it fails.
pub(crate) fn measure(options: Options) -> Result<Figures, ProcessError> {
    let Options { actors, rate, phase_s } = options;
    print_step(&format!("{rate} calls a second to each cluster, for {} s", phase_s / 3 + 2 * phase_s));

    let mut running = Vec::new();
    for actors in actors.map_or(vec![Actors::Children, Actors::Workers, Actors::Entities], |one| vec![one]) {
        for by_load in [false, true] {
            running.push(thread::spawn(move || measure_case(Load { actors, rate, phase_s }, by_load)));
        }
    }
    // All threads end their processes before an error is returned.
    let cases: Vec<_> = running.into_iter().map(|case| case.join().expect("a case does not panic")).collect();
    Ok(Figures { rate, phase_s, cases: cases.into_iter().collect::<Result<_, _>>()? })
}

fn measure_case(load: Load, by_load: bool) -> Result<Case, ProcessError> {
    let mut servers = vec![start(0, by_load, None)?];
    let seed: String = servers[0].read_result()?;
    while servers.len() < NODES_AT_FIRST {
        let mut server = start(servers.len(), by_load, Some(&seed))?;
        server.read_result::<String>()?;
        servers.push(server);
    }
    let mut caller = start(NODES, by_load, Some(&seed))?;
    caller.read_result::<String>()?;
    caller.execute::<()>(&BenchCommand::Skew(Order::Prepare(load.actors)))?;

    let [joined_at, shifted_at, ended_at] = load.marks();
    caller.send(&BenchCommand::Skew(Order::Call(load)))?;
    sleep(Duration::from_secs(joined_at as u64));
    while servers.len() < NODES {
        servers.push(start(servers.len(), by_load, Some(&seed))?);
    }
    for server in &mut servers[NODES_AT_FIRST..] {
        server.read_result::<String>()?;
    }

    let Record { units, seconds } = caller.read_result()?;
    let grown = Phase::of(&seconds[joined_at..shifted_at]);
    let shifted = Phase::of(&seconds[shifted_at..ended_at]);
    Ok(Case { actors: load.actors, by_load, units, grown, shifted, seconds })
}

/// Starts a server, or the caller, which has the last number. Fixed names give both cases the same first places.
fn start(number: usize, by_load: bool, seed: Option<&str>) -> Result<BenchProcess, ProcessError> {
    let role = if number < NODES { Role::Echo } else { Role::Caller };
    let variables = [
        ("TUMEN_NAME", OsString::from(format!("node-{number}"))),
        ("TUMEN_REBALANCE_BY_LOAD", OsString::from(by_load.to_string())),
    ];
    BenchProcess::start_with(Contestant::Skew, role, 1, seed, &variables)
}

impl Phase {
    fn of(seconds: &[Second]) -> Self {
        let last = &seconds[seconds.len() * 2 / 3..];
        let made: u32 = last.iter().map(|second| second.made).sum();
        let answered: u32 = last.iter().map(|second| second.answered).sum();
        let took_ms: u64 = last.iter().map(|second| second.took_ms).sum();
        Self {
            busiest_to_bound: last.last().map_or(0.0, |second| second.busiest_to_bound),
            answered_percent: round_to_hundredths(100.0 * f64::from(answered) / f64::from(made.max(1))),
            mean_ms: round_to_hundredths(took_ms as f64 / f64::from(answered.max(1))),
            moves: seconds.iter().map(|second| second.moves).sum(),
        }
    }
}

impl fmt::Display for Figures {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} calls a second, {:.0} % of them to one key", self.rate, 100.0 * shares()[0])?;
        for case in &self.cases {
            write!(f, "\n{:?}, by {}", case.actors, if case.by_load { "load" } else { "count" })?;
            for (name, phase) in [("five nodes:  ", &case.grown), ("new hot keys:", &case.shifted)] {
                write!(
                    f,
                    "\n  {name} busiest node at {:.2} of the bound; {:.1} % answered, in {:.0} ms; {} moves for {}",
                    phase.busiest_to_bound, phase.answered_percent, phase.mean_ms, phase.moves, case.units
                )?;
            }
        }
        Ok(())
    }
}
