//! `bench entities`: messages to 100,000 entities in another process, in turns with the calls of `bench calls` and with
//! the same messages as methods; sent messages; activations; and the memory of a million idle entities.

pub(super) mod methods;
pub(super) mod nodes;

use serde::Serialize;

use self::nodes::{KEYS, STATE_LEN};
use super::load::LoadResult;
use super::measuring::{median, print_step, ratio, resident_mb, round_to_hundredths};
use super::processes::{ProcessError, ProcessPair};
use super::protocol::{Actor, BenchCommand, Contestant, Operation};

const IDLE_ENTITIES: u64 = 1_000_000;
/// Number of messages that entities send in one turn, and in one of its chains.
const SENT: u64 = 100_000;
const HOPS: u64 = 10;
/// Duration of one turn, in milliseconds.
const TURN_MS: u64 = 500;

/// Results, with 1,024 messages in flight and one replica. Rates and ratios are medians of the rounds.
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
    /// The same for calls through `#[tumen::worker]`.
    worker_methods_ratio: f64,
    /// The same for calls through `#[tumen::child]`.
    child_methods_ratio: f64,
    /// Sent messages per second that change their receiver, in chains of ten.
    messages_per_s: f64,
    /// Their ratio to the calls that change their entity.
    messages_ratio: f64,
    /// Calls per second that each send one such message, until all are handled.
    transfers_per_s: f64,
    /// Median time from the end of a handler to that of its message, in milliseconds. This includes the commit on three idle
    /// nodes with disks in the mode `sync`.
    message_ms: f64,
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
    let creations_per_s = touch_all()?;
    let activations_per_s = touch_all()?;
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
    let mut messages = Vec::new();
    let mut transfers = Vec::new();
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

        for (hops, rates) in [(HOPS, &mut messages), (1, &mut transfers)] {
            rates.push(
                SENT as f64 / entities.caller.execute::<f64>(&BenchCommand::Send { count: SENT, hops })?,
            );
        }
    }
    drop((workers, entities));

    print_step("methods of workers and children");
    let worker_methods_ratio = methods::measure(Actor::Worker, rounds, threads)?;
    let child_methods_ratio = methods::measure(Actor::Child, rounds, threads)?;

    print_step("one message at a time, on three nodes");
    let message_ms = round_to_hundredths(1e3 * super::tables::message_seconds(threads)?);

    let messages_ratio = median(messages.iter().zip(&writes).map(|(sent, calls)| sent / calls.rate()));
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
        worker_methods_ratio,
        child_methods_ratio,
        messages_per_s: median(messages.iter().copied()).round(),
        messages_ratio: round_to_hundredths(messages_ratio),
        transfers_per_s: median(transfers.iter().copied()).round(),
        message_ms,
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
        writeln!(
            f,
            "methods of workers {} and of children {} of hand-written messages",
            self.worker_methods_ratio, self.child_methods_ratio
        )?;
        writeln!(
            f,
            "sent messages: {:.0} k/s, {} of those calls",
            self.messages_per_s / 1e3,
            self.messages_ratio
        )?;
        writeln!(f, "calls that each send one: {:.0} k/s", self.transfers_per_s / 1e3)?;
        writeln!(f, "from a handler to that of its message, three nodes in sync: {} ms", self.message_ms)?;
        writeln!(f, "new entities: {:.0} k/s", self.creations_per_s / 1e3)?;
        writeln!(f, "activations of idle ones: {:.0} k/s", self.activations_per_s / 1e3)?;
        let bytes =
            self.bytes_per_idle_entity.map_or_else(|| "unknown".into(), |bytes| format!("{bytes} bytes"));
        write!(f, "memory for each of {idle_entities} idle entities with {state_len} bytes of state: {bytes}")
    }
}
