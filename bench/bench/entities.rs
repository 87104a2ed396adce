//! `bench entities`: messages to 100,000 entities in another process, in turns with the calls of `bench calls` and with
//! the same messages as methods; activations; and the memory of a million idle entities.

pub(super) mod nodes;

use serde::Serialize;

use self::nodes::{KEYS, STATE_LEN};
use super::load::LoadResult;
use super::measuring::{median, print_step, ratio, resident_mb};
use super::processes::{ProcessError, ProcessPair};
use super::protocol::{BenchCommand, Contestant, Operation};

const IDLE_ENTITIES: u64 = 1_000_000;
/// Duration of one turn, in milliseconds.
const TURN_MS: u64 = 500;

/// Results, with 1,024 messages at once and one replica. Rates and ratios are medians of the rounds.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub(crate) struct Figures {
    /// Number of entities that receive the messages.
    keys: u64,
    /// Calls per second of a worker without state, as in `bench calls`.
    worker_calls_per_s: f64,
    /// Queries per second.
    queries_per_s: f64,
    /// Their ratio to the worker's calls.
    queries_ratio: f64,
    /// Calls per second that change their entity.
    writes_per_s: f64,
    /// Their ratio to the worker's calls.
    writes_ratio: f64,
    /// Ratio of the same queries through `#[tumen::entity]` to the hand-written ones.
    method_queries_ratio: f64,
    /// The same for the calls that change their entity.
    method_writes_ratio: f64,
    /// New entities per second.
    creations_per_s: f64,
    /// Idle entities per second that are loaded, changed and deactivated again.
    activations_per_s: f64,
    /// Number of idle entities.
    idle_entities: u64,
    /// Length of each one's encoded state, in bytes.
    state_len: usize,
    /// Growth of the primary's resident memory for each of them, in bytes, with the state.
    bytes_per_idle_entity: Option<f64>,
}

/// Runs the benchmark for `rounds` rounds, with `threads` worker threads per process.
///
/// # Errors
/// A child process cannot be started, or it fails.
pub(crate) fn measure(rounds: usize, threads: usize) -> Result<Figures, ProcessError> {
    print_step("creating and waking a million entities");
    let mut idle = ProcessPair::start(Contestant::Entities, threads)?;
    let before = resident_mb(idle.echo.id());
    let mut touch_all = || {
        let command = BenchCommand::EachEntity { operation: Operation::Wake, count: IDLE_ENTITIES };
        idle.caller.execute::<f64>(&command).map(|seconds| (IDLE_ENTITIES as f64 / seconds).round())
    };
    let (creations_per_s, activations_per_s) = (touch_all()?, touch_all()?);
    let grown_mb = before.zip(resident_mb(idle.echo.id())).map(|(before, after)| after - before);
    drop(idle);

    print_step(&format!("1024 at once: {rounds} rounds"));
    let mut workers = ProcessPair::start(Contestant::Tumen, threads)?;
    let mut entities = ProcessPair::start(Contestant::Entities, threads)?;
    for operation in [Operation::Write, Operation::MethodWrite] {
        entities.caller.execute::<f64>(&BenchCommand::EachEntity { operation, count: KEYS })?;
    }
    let [mut calls, mut queries, mut writes, mut method_queries, mut method_writes]: [Vec<LoadResult>; 5] =
        Default::default();
    for round in 0..rounds {
        calls.push(workers.caller.execute(&BenchCommand::Load {
            outstanding: 1024,
            millis: TURN_MS,
            timed: false,
        })?);
        let mut turns = [
            (Operation::Query, &mut queries),
            (Operation::MethodQuery, &mut method_queries),
            (Operation::Write, &mut writes),
            (Operation::MethodWrite, &mut method_writes),
        ];
        // A turn inherits the caches of the one before it, so the order alternates.
        if round % 2 == 1 {
            turns.swap(0, 1);
            turns.swap(2, 3);
        }
        for (operation, runs) in turns {
            runs.push(entities.caller.execute(&BenchCommand::LoadEntities { operation, millis: TURN_MS })?);
        }
    }
    let rate = |runs: &[LoadResult]| median(runs.iter().map(LoadResult::rate)).round();
    Ok(Figures {
        keys: KEYS,
        worker_calls_per_s: rate(&calls),
        queries_per_s: rate(&queries),
        queries_ratio: ratio(&queries, &calls, LoadResult::rate),
        writes_per_s: rate(&writes),
        writes_ratio: ratio(&writes, &calls, LoadResult::rate),
        method_queries_ratio: ratio(&method_queries, &queries, LoadResult::rate),
        method_writes_ratio: ratio(&method_writes, &writes, LoadResult::rate),
        creations_per_s,
        activations_per_s,
        idle_entities: IDLE_ENTITIES,
        state_len: STATE_LEN,
        bytes_per_idle_entity: grown_mb.map(|mb| (mb * f64::from(1 << 20) / IDLE_ENTITIES as f64).round()),
    })
}

impl std::fmt::Display for Figures {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { keys, queries_ratio, writes_ratio, idle_entities, state_len, .. } = self;
        writeln!(f, "calls of a worker without state: {:.0} k/s", self.worker_calls_per_s / 1e3)?;
        writeln!(
            f,
            "queries of {keys} entities: {:.0} k/s, {queries_ratio} of that",
            self.queries_per_s / 1e3
        )?;
        writeln!(f, "calls that change them: {:.0} k/s, {writes_ratio} of that", self.writes_per_s / 1e3)?;
        writeln!(
            f,
            "the same as methods: queries {} and changes {} of the hand-written ones",
            self.method_queries_ratio, self.method_writes_ratio
        )?;
        writeln!(f, "new entities: {:.0} k/s", self.creations_per_s / 1e3)?;
        writeln!(f, "activations of idle ones: {:.0} k/s", self.activations_per_s / 1e3)?;
        let bytes =
            self.bytes_per_idle_entity.map_or_else(|| "unknown".into(), |bytes| format!("{bytes} bytes"));
        write!(f, "memory for each of {idle_entities} idle entities with {state_len} bytes of state: {bytes}")
    }
}
