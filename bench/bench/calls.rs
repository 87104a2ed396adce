//! `bench calls`: a call to another process and back, compared with a bare multiplexed RPC and plain `ractor_cluster`.
//!
//! ```text
//! this process ─orders─▶ caller ══64 bytes══▶ echo      three pairs of processes, one active at a time:
//!      ▲                   │                            tumen, bare tokio, ractor_cluster
//!      └────── figures ────┘
//! ```
//!
//! The three contestants run in turns of a fraction of a second, and a ratio is the median of the ratios per round. Other
//! load on the machine thus affects all of them equally.

mod control;
mod flood;
pub(super) mod ractor_nodes;
pub(super) mod raw_rpc;
pub(super) mod tumen_nodes;

use std::time::Duration;

use serde::Serialize;

use self::control::ControlLatency;
use self::flood::FloodFigures;
use super::load::LoadResult;
use super::measuring::{load_average, median, millis, print_step, ratio, round_to_hundredths};
use super::processes::{BenchProcess, ProcessError, ProcessPair};
use super::protocol::{BenchCommand, Contestant};

/// Duration of one turn of a contestant.
const TURN: Duration = Duration::from_millis(500);
/// Warm-up time of each contestant.
const WARM_UP: Duration = Duration::from_millis(300);
/// Number of bytes copied while the control lane is measured.
const COPY_LEN: u64 = 1 << 30;
/// Duration of the flood of a frozen node: longer than a lease, and longer than a session survives without traffic.
const FLOOD: Duration = Duration::from_secs(5);

/// Results. `per_s` are calls per second at the given concurrency, as medians of the rounds.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub(crate) struct Figures {
    /// Number of rounds. Each round measures all three contestants.
    pub(crate) rounds: usize,
    /// Worker threads of each process.
    pub(crate) threads: usize,
    /// Load average of the machine over the minute before the benchmark.
    pub(crate) load_average: Option<f64>,
    /// Length of a message and of its reply, in bytes.
    pub(crate) message_len: usize,
    /// Ratio of tumen's calls per second to those of the bare RPC, with 1,024 concurrent calls.
    pub(crate) ratio_to_raw_1024: f64,
    /// The same ratio with 64 concurrent calls.
    pub(crate) ratio_to_raw_64: f64,
    /// Ratio of tumen's calls per second to those of `ractor_cluster`, with 1,024 concurrent calls.
    pub(crate) ratio_to_ractor_cluster_1024: f64,
    /// The same ratio with 64 concurrent calls.
    pub(crate) ratio_to_ractor_cluster_64: f64,
    /// Ratio of tumen's round-trip time to that of the bare RPC, for sequential calls.
    pub(crate) ratio_rtt_to_raw: f64,
    /// Median round-trip time of tumen for sequential calls, in microseconds.
    pub(crate) rtt_us: f64,
    /// Median round-trip time of the bare RPC, in microseconds.
    pub(crate) rtt_raw_us: f64,
    /// Median round-trip time of `ractor_cluster`, in microseconds.
    pub(crate) rtt_ractor_cluster_us: f64,
    /// Calls per second of tumen, from key and message to reply, with 64 concurrent calls.
    pub(crate) per_s_64: f64,
    /// Calls per second of tumen with 1,024 concurrent calls.
    pub(crate) per_s_1024: f64,
    /// Calls per second of the bare RPC with 64 concurrent calls.
    pub(crate) raw_per_s_64: f64,
    /// Calls per second of the bare RPC with 1,024 concurrent calls.
    pub(crate) raw_per_s_1024: f64,
    /// Calls per second of `ractor_cluster` with 64 concurrent calls.
    pub(crate) ractor_cluster_per_s_64: f64,
    /// Calls per second of `ractor_cluster` with 1,024 concurrent calls.
    pub(crate) ractor_cluster_per_s_1024: f64,
    /// Round trips on the control lane, idle and during a copy.
    #[serde(flatten)]
    pub(crate) control: ControlLatency,
    /// Results of the calls to a frozen node.
    #[serde(flatten)]
    pub(crate) flood: FloodFigures,
}

/// Runs the benchmark for `rounds` rounds, with `threads` worker threads per process.
///
/// # Errors
/// A child process cannot be started, or it fails.
pub(crate) fn measure(rounds: usize, threads: usize) -> Result<Figures, ProcessError> {
    let load_average = load_average();
    print_step("starting processes");
    let raw = ProcessPair::start(Contestant::Raw, threads)?;
    let plain = ProcessPair::start(Contestant::RactorCluster, threads)?;
    let mut pairs = [ProcessPair::start(Contestant::Tumen, threads)?, raw, plain];
    let mut figures = Figures { rounds, threads, load_average, message_len: 64, ..Figures::default() };

    let sequential = compare(&mut pairs, 1, rounds)?;
    let median_p50 = |runs: &Vec<LoadResult>| round_to_hundredths(median(runs.iter().map(|run| run.p50_us)));
    let [ours, raw, plain] = sequential.each_ref().map(median_p50);
    figures.rtt_us = ours;
    figures.rtt_raw_us = raw;
    figures.rtt_ractor_cluster_us = plain;
    figures.ratio_rtt_to_raw = ratio(&sequential[0], &sequential[1], |run| run.p50_us);

    for outstanding in [64, 1024] {
        let runs = compare(&mut pairs, outstanding, rounds)?;
        let rates = runs.each_ref().map(|runs| median(runs.iter().map(LoadResult::rate)).round());
        let to_raw = ratio(&runs[0], &runs[1], LoadResult::rate);
        let to_plain = ratio(&runs[0], &runs[2], LoadResult::rate);
        if outstanding == 64 {
            [figures.per_s_64, figures.raw_per_s_64, figures.ractor_cluster_per_s_64] = rates;
            figures.ratio_to_raw_64 = to_raw;
            figures.ratio_to_ractor_cluster_64 = to_plain;
        } else {
            [figures.per_s_1024, figures.raw_per_s_1024, figures.ractor_cluster_per_s_1024] = rates;
            figures.ratio_to_raw_1024 = to_raw;
            figures.ratio_to_ractor_cluster_1024 = to_plain;
        }
    }

    let [mut ours, ..] = pairs;
    print_step("measuring the control lane during a copy of 1 GiB");
    figures.control = ours.caller.execute(&BenchCommand::Control { copied: COPY_LEN })?;

    print_step("sending calls to a frozen node");
    ours.echo.freeze()?;
    figures.flood = ours.caller.execute(&BenchCommand::Flood { millis: millis(FLOOD) })?;
    Ok(figures)
}

/// Measures all pairs in turns, round by round.
fn compare(
    pairs: &mut [ProcessPair; 3],
    outstanding: usize,
    rounds: usize,
) -> Result<[Vec<LoadResult>; 3], ProcessError> {
    print_step(&format!("{outstanding} at once: {rounds} rounds"));
    let timed = outstanding == 1;
    let turn = |peer: &mut BenchProcess, time| {
        peer.execute::<LoadResult>(&BenchCommand::Load { outstanding, millis: millis(time), timed })
    };
    for pair in &mut *pairs {
        turn(&mut pair.caller, WARM_UP)?;
    }
    let mut runs: [Vec<LoadResult>; 3] = Default::default();
    for round in 0..rounds {
        // The order rotates, because the first turn of a round meets a cooler processor and colder caches.
        for step in 0..pairs.len() {
            let which = (round + step) % pairs.len();
            runs[which].push(turn(&mut pairs[which].caller, TURN)?);
        }
    }
    Ok(runs)
}
