//! `bench tls`: the loads of `bench calls` and `bench write`, in turns with and without TLS.

use std::time::Duration;

use serde::Serialize;

use super::load::LoadResult;
use super::measuring::{median, print_step, ratio};
use super::processes::{BenchProcess, ProcessPair};
use super::protocol::Contestant;
use super::write::{Cluster, ReplicationSettings, compare};

/// Turns of each contestant in a round, and their duration. They are short, because a shared machine changes its speed
/// within a second by more than TLS costs.
const TURNS: usize = 5;
const TURN: Duration = Duration::from_millis(100);

type Error = Box<dyn std::error::Error>;

/// Results. Rates and ratios are medians of the rounds.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Figures {
    loads: Vec<Row>,
}

#[derive(Debug, Serialize)]
struct Row {
    load: &'static str,
    at_once: usize,
    plain_per_s: f64,
    tls_per_s: f64,
    ratio: f64,
}

/// Runs the benchmark for `rounds` rounds, with `threads` worker threads in the processes of the calls.
///
/// # Errors
/// A child process fails.
pub(crate) fn measure(rounds: usize, threads: usize) -> Result<Figures, Error> {
    let variables = [("TUMEN_ENCRYPTION", "always".into())];

    let mut figures = Figures::default();
    let mut add = |load, tls: &mut BenchProcess, plain: &mut BenchProcess| {
        for at_once in [64, 1024] {
            print_step(&format!("{load}, {at_once} at once: {rounds} rounds"));
            let (tls, plain) = compare(tls, plain, at_once, TURNS * rounds, TURN)?;
            let [tls_per_s, plain_per_s] =
                [&tls, &plain].map(|runs| median(runs.iter().map(LoadResult::rate)).round());
            figures.loads.push(Row {
                load,
                at_once,
                plain_per_s,
                tls_per_s,
                ratio: ratio(&tls, &plain, LoadResult::rate),
            });
        }
        Ok::<_, Error>(())
    };

    let pair = |variables| ProcessPair::start_with(Contestant::Tumen, threads, variables);
    add("calls", &mut pair(&variables)?.caller, &mut pair(&[])?.caller)?;

    for (load, mode, disks) in [("sync writes", "sync", false), ("durable writes", "strong", true)] {
        let cluster = |variables| {
            Cluster::start(ReplicationSettings { mode: mode.into(), copies: 3, disks }, variables)
        };
        let mut tls = cluster(&variables)?;
        let mut plain = cluster(&[])?;
        add(load, &mut tls.client, &mut plain.client)?;
        [tls, plain].into_iter().for_each(Cluster::forget);
    }
    Ok(figures)
}

impl std::fmt::Display for Figures {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let lines = self.loads.iter().map(|Row { load, at_once, plain_per_s, tls_per_s, ratio }| {
            let tls = tls_per_s / 1e3;
            let plain = plain_per_s / 1e3;
            format!("{load}, {at_once} at once: {tls:.0} k/s with TLS, {plain:.0} k/s without, ratio {ratio}")
        });
        f.write_str(&lines.collect::<Vec<_>>().join("\n"))
    }
}
