//! `tumen bench`: measures the figures that the documentation promises on this machine.

use std::error::Error;
use std::io::Write;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::{Parser, ValueEnum};
use comfy_table::{Table, presets};
use serde::Serialize;
use tumen::config::Value;

use tumen_core::cluster::placement::snapshot::Mode;

use crate::bench::measuring::default_threads;
use crate::bench::protocol::{Contestant, Role};
use crate::bench::{
    assign, calls, child, children, config, deploy, entities, failover, handover, indexes, names, presence,
    projections, pubsub, route, skew, streams, tables, tls, waits, write,
};

/// Run a benchmark and compare the result with a reference.
#[derive(Clone, Debug, Parser)]
#[command(version, max_term_width = 110)]
pub(crate) struct BenchArgs {
    /// Benchmark to run.
    name: Bench,
    /// Print the figures as JSON.
    #[arg(long)]
    json: bool,
    /// For `failover`: how long to run the cluster under load while counting unnecessary elections.
    #[arg(long, value_name = "TIME", default_value = "20s", value_parser = <Duration as Value>::parse_input)]
    load: Duration,
    /// For `calls`, `entities`, `indexes`, `presence`, `projections`, `pubsub`, `streams`, `tls` and `write`: how many
    /// times to run each measurement. The median is reported. Default: 9, or 5 for `pubsub` and `write`.
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=1_000))]
    rounds: Option<u32>,
    /// For `failover` and `write`: the cluster's mode, which determines when a write is acknowledged. By default,
    /// `failover` uses `async`, and `write` measures each mode in turn.
    #[arg(long, value_parser = <Mode as Value>::parse_input)]
    mode: Option<Mode>,
    /// For `write`: instead of the usual measurements, perform this many writes, such as 10000000, and check whether
    /// memory and disk usage grow.
    #[arg(long, value_name = "WRITES", value_parser = clap::value_parser!(u64).range(1_000..=1_000_000_000_000))]
    steady: Option<u64>,
    /// For `names`: number of names that are registered by the end of the run.
    #[arg(long, default_value_t = 1_000_000, value_parser = clap::value_parser!(u64).range(200_000..=20_000_000))]
    names: u64,
    /// For `indexes`: number of entities. An initial run uses a tenth of this number.
    #[arg(long, default_value_t = 1_000_000, value_parser = clap::value_parser!(u64).range(1_000..=20_000_000))]
    entities: u64,
    /// For `projections`: number of events in each round. The events come first from a single entity, and then from up
    /// to 100,000 entities.
    #[arg(long, default_value_t = 200_000, value_parser = clap::value_parser!(u64).range(100..=10_000_000))]
    events: u64,
    /// For `waits`: number of waiting queries. An earlier run uses a tenth of this number.
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u64).range(10..=400_000))]
    waits: u64,
    /// For `calls`, `deploy`, `entities`, `presence`, `projections`, `streams` and `waits`: number of worker threads per
    /// process. Default: half of the cores, because two processes run concurrently.
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=1_024))]
    threads: Option<u32>,
    /// For `deploy`: number of children that need one of their node's 5 pooled connections for 50 ms in order to start.
    /// Use 0 to skip this measurement.
    #[arg(long, default_value_t = 6_000, value_parser = clap::value_parser!(u64).range(..=20_000))]
    pooled_children: u64,
    /// For `deploy`: number of children that start without waiting for anything. Use 0 to skip this measurement.
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u64).range(..=1_000_000))]
    children: u64,
    /// For `deploy`: how long a new node must be ready before the deploy continues.
    #[arg(long, value_name = "TIME", default_value = "2s", value_parser = <Duration as Value>::parse_input)]
    min_ready: Duration,
    /// For `skew`: measure only this type of actor. Default: all three types.
    #[arg(long)]
    actors: Option<skew::Actors>,
    /// For `skew`: calls per second to each cluster. The duration of the handlers is adjusted so that five nodes are
    /// 72 % busy.
    #[arg(long, default_value_t = 360, value_parser = clap::value_parser!(u32).range(20..=1_000))]
    rate: u32,
    /// For `skew`: length of each of the two main phases. The first begins when the new nodes have joined, and the
    /// second when different keys become hot.
    #[arg(long, value_name = "SECONDS", default_value_t = 60, value_parser = clap::value_parser!(u32).range(3..=600))]
    phase: u32,
    /// For `skew`: plot the replies and the load balance over time, and write the plot to this SVG file.
    #[arg(long, value_name = "FILE")]
    plot: Option<PathBuf>,
    /// For `handover`: number of partitions.
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u32).range(3..=4_096))]
    partitions: u32,
    /// For `handover`: size of each partition in MB. The run needs three times the total size in memory.
    #[arg(long, value_name = "MB", default_value_t = 16, value_parser = clap::value_parser!(u32).range(1..=1_000))]
    partition_mb: u32,
}

/// Options of a child process of a benchmark.
#[derive(Clone, Debug, Parser)]
pub(crate) struct ChildArgs {
    /// Transport to measure.
    contestant: Contestant,
    /// Role of this process.
    part: Role,
    /// Number of worker threads.
    #[arg(long)]
    threads: u32,
    /// Address of the other process.
    #[arg(long)]
    to: Option<String>,
}

fn format_names(figures: &names::Figures) -> String {
    format!(
        "lookup: {:.0} ns with 10,000 names (a plain map: {:.0}), {:.0} ns with {} (a plain map: {:.0})\nregistrations: {:.1} k/s of 10,000, {:.1} k/s of 100,000, {:.1} k/s with {} existing names (1,024 at once)\nvisible on both other nodes {:.1} ms after the last reply for 10,000, {:.1} ms for 100,000\nmemory per name: {:.0} bytes on each of {} nodes",
        figures.lookup_ns,
        figures.map_ns,
        figures.lookup_ns_many,
        figures.names,
        figures.map_ns_many,
        figures.registrations_per_s / 1e3,
        figures.registrations_per_s_100k / 1e3,
        figures.registrations_per_s_many / 1e3,
        figures.names,
        figures.visible_ms_10k,
        figures.visible_ms_100k,
        figures.bytes_per_name,
        figures.nodes
    )
}

fn format_config(figures: &config::Figures) -> String {
    format!(
        "set on the leader: {:.0} µs (median; p99 {:.0}), {:.1} of the disk's fsyncs ({:.0} µs; p99 {:.0})\nset on another node: {:.0} µs (median; p99 {:.0})\n{:.0} sets a second, 32 at once\nread: {:.0} ns with 100 keys, {:.0} ns with 1,000; {:.0} ns without decoding\n{} nodes with disks",
        figures.set_p50_us,
        figures.set_p99_us,
        figures.set_in_fsyncs,
        figures.fsync_p50_us,
        figures.fsync_p99_us,
        figures.set_elsewhere_p50_us,
        figures.set_elsewhere_p99_us,
        figures.sets_per_s_32,
        figures.read_ns,
        figures.read_ns_1000,
        figures.value_ns,
        figures.nodes
    )
}

fn format_pubsub(figures: &pubsub::Figures) -> String {
    format!(
        "{:.1} k broadcasts/s of {} bytes to {} subscribers in other processes (slowest round {:.1}), {} lost\nractor_cluster's groups: {:.1} k/s; {:.1} times as many\nreplies of all {} members: {:.0} µs (median; p99 {:.0}); ractor_cluster's: {:.0} µs (p99 {:.0})\nall nodes confirmed: {:.0} µs\n{} rounds, {} thread per process",
        figures.broadcasts_per_s / 1e3,
        figures.message_len,
        figures.subscribers,
        figures.broadcasts_per_s_worst / 1e3,
        figures.lost,
        figures.pg_broadcasts_per_s / 1e3,
        figures.ratio_to_pg,
        figures.subscribers,
        figures.all_acked_p50_us,
        figures.all_acked_p99_us,
        figures.pg_all_acked_p50_us,
        figures.pg_all_acked_p99_us,
        figures.confirmed_p50_us,
        figures.rounds,
        figures.threads
    )
}

fn format_children(figures: &children::Figures) -> String {
    let median_text = |(median, worst): (Option<f64>, Option<f64>), most: &str| match median.zip(worst) {
        Some((median, worst)) => format!("{median:.1} ms (median; {most} {worst:.1})"),
        None => "not measured, because it did not occur in this run".to_owned(),
    };
    let kill_text = |times| median_text(times, "slowest");
    let mut text = format!(
        "starts: {:.1} k/s (1,024 at once)\nkill -9, time until the next reply:\n  a singleton: {}\n  a singleton and its directory: {}\n  all of {} children: {}\nplanned move, time without a reply: {}",
        figures.starts_per_s / 1e3,
        kill_text((figures.singleton_ms, figures.singleton_worst_ms)),
        kill_text((figures.with_directory_ms, figures.with_directory_worst_ms)),
        figures.children,
        kill_text((figures.children_ms, figures.children_worst_ms)),
        median_text((figures.move_ms, figures.move_worst_ms), "longest")
    );

    for set in &figures.shards {
        text += &format!(
            "\na set of {} shards, time until all reply:\n  after a resize: {}\n  after kill -9: {}",
            set.count,
            kill_text((set.resize_ms, set.resize_worst_ms)),
            kill_text((set.failover_ms, set.failover_worst_ms)),
        );
    }
    text
}

/// The benchmarks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Bench {
    /// Time and allocations to look up the partition, primary and epoch of a key.
    Route,
    /// Run time of each placement strategy, how many replicas it moves, and how well it balances them.
    Assign,
    /// Latency and throughput of calls between two processes, compared with a bare RPC and with plain ractor_cluster.
    /// Also the latency of control messages during a large transfer, and the memory used by calls to a frozen node.
    Calls,
    /// Queries and writes of entities, compared with `calls` and with the methods of workers and children. Also
    /// activations, and the memory per idle entity.
    Entities,
    /// How costs grow with the data: a list at two lengths, a million idempotency keys, writes to data that does and
    /// doesn't fit in the caches, and a failover with two different numbers of entities.
    Tables,
    /// Index lookups on three nodes, writes with and without the index, and the time and memory to build the index.
    Indexes,
    /// Throughput of one streamed reply and of 1,000 concurrent streams, compared with casts between the same two
    /// processes.
    Streams,
    /// CPU and memory usage while many queries wait, and the latency from a change until its waiting query returns.
    Waits,
    /// Time from a node's crash until each of its keys responds again. Also start-up time, memory usage and unnecessary
    /// elections.
    Failover,
    /// How long writes pause while primaries move, the throughput of state transfers compared with a bare socket, and
    /// the latency on the topic `control` during those transfers.
    Handover,
    /// Registrations and lookups of names on three nodes: throughput, time until other nodes see a name, and memory per
    /// name.
    Names,
    /// Time to write a cluster-wide configuration value, compared with an fsync on the same disk, and time to read a
    /// value.
    Config,
    /// Publishing to eight subscribers in two other processes, and calling all of them, compared with the groups of
    /// ractor_cluster.
    Pubsub,
    /// Latency of a presence join with 1,000 and with 10,000 existing entries, in one room and in many rooms.
    Presence,
    /// Throughput and lag of a projection, for one hot entity and for 100,000 entities.
    Projections,
    /// How fast children and shards start, and how soon they respond again after a node's crash, a move or a resize.
    Children,
    /// A rolling deploy and a surge deploy under load: failed calls, the longest pause, moves per child, and how evenly
    /// the children are spread afterwards.
    Deploy,
    /// A load with hot keys while the cluster grows from three nodes to five, with and without `rebalance_by_load`:
    /// replies, load balance and moves.
    Skew,
    /// Writes of 64 bytes on three nodes, by mode and number of replicas, compared with a bare RPC over the same number
    /// of hops and with an fsync.
    Write,
    /// The workloads of `calls` and `write`, with and without TLS.
    Tls,
}

/// Runs a benchmark that takes the numbers of rounds and of threads.
fn run_rounds<T: Serialize + ToString, E: ToString>(
    args: &BenchArgs,
    measure: impl FnOnce(usize, usize) -> Result<T, E>,
) -> ExitCode {
    let threads = args.threads.map_or_else(default_threads, |threads| threads as usize);
    match measure(args.rounds.unwrap_or(9) as usize, threads) {
        Ok(figures) => print_figures(args.json, &figures, || figures.to_string()),
        Err(error) => {
            print_error(&error.to_string());
            ExitCode::FAILURE
        }
    }
}

fn measure_skew(args: &BenchArgs) -> Result<skew::Figures, Box<dyn Error>> {
    // A wrong path should fail before the run.
    let file = args.plot.as_ref().map(std::fs::File::create).transpose();
    let file = file.map_err(|err| format!("cannot create the file of --plot: {err}"))?;

    let figures = skew::measure(skew::Options { actors: args.actors, rate: args.rate, phase_s: args.phase })?;
    if let Some(mut file) = file {
        file.write_all(skew::plot(&figures).as_bytes())?;
    }
    Ok(figures)
}

/// Runs one benchmark. `allocations` returns the number of allocations that the current thread has made.
pub(crate) fn run_bench(args: &BenchArgs, allocations: fn() -> u64) -> ExitCode {
    match args.name {
        Bench::Route => {
            let figures = route::measure(allocations);
            print_figures(args.json, &figures, || {
                format!(
                    "{:.1} ns per lookup ({:.1} to {:.1}), {} allocations, {} partitions; a snapshot with 1,024 is published in {:.3} ms",
                    figures.ns_per_lookup,
                    figures.ns_best,
                    figures.ns_worst,
                    figures.allocations,
                    figures.partitions,
                    figures.publish_ms_1024
                )
            })
        }
        Bench::Assign => match assign::measure() {
            Ok(rows) => print_figures(args.json, &rows, || format_assign(&rows)),
            Err(error) => {
                print_error(&error.to_string());
                ExitCode::FAILURE
            }
        },
        Bench::Calls => {
            let threads = args.threads.map_or_else(default_threads, |threads| threads as usize);
            match calls::measure(args.rounds.unwrap_or(9) as usize, threads) {
                Ok(figures) => print_figures(args.json, &figures, || format_calls(&figures)),
                Err(error) => {
                    print_error(&error.to_string());
                    ExitCode::FAILURE
                }
            }
        }
        Bench::Entities => run_rounds(args, entities::measure),
        Bench::Presence => run_rounds(args, presence::measure),
        Bench::Projections => {
            run_rounds(args, |rounds, threads| projections::measure(args.events, rounds, threads))
        }
        Bench::Streams => run_rounds(args, streams::measure),
        Bench::Waits => run_rounds(args, |_, threads| waits::measure(args.waits, threads)),
        Bench::Tables => run_rounds(args, tables::measure),
        Bench::Indexes => {
            run_rounds(args, |rounds, threads| indexes::measure(args.entities, rounds, threads))
        }
        Bench::Tls => run_rounds(args, tls::measure),
        Bench::Write => match write::measure(args.rounds.unwrap_or(5) as usize, args.mode, args.steady) {
            Ok(figures) => print_figures(args.json, &figures, || format_writes(&figures)),
            Err(error) => {
                print_error(&error.to_string());
                ExitCode::FAILURE
            }
        },
        Bench::Names => match names::measure(args.names) {
            Ok(figures) => print_figures(args.json, &figures, || format_names(&figures)),
            Err(error) => {
                print_error(&error.to_string());
                ExitCode::FAILURE
            }
        },
        Bench::Config => match config::measure() {
            Ok(figures) => print_figures(args.json, &figures, || format_config(&figures)),
            Err(error) => {
                print_error(&error.to_string());
                ExitCode::FAILURE
            }
        },
        Bench::Pubsub => match pubsub::measure(args.rounds.unwrap_or(5) as usize) {
            Ok(figures) => print_figures(args.json, &figures, || format_pubsub(&figures)),
            Err(error) => {
                print_error(&error.to_string());
                ExitCode::FAILURE
            }
        },
        Bench::Children => match children::measure() {
            Ok(figures) => print_figures(args.json, &figures, || format_children(&figures)),
            Err(error) => {
                print_error(&error.to_string());
                ExitCode::FAILURE
            }
        },
        Bench::Deploy => run_rounds(args, |_, threads| {
            let BenchArgs { pooled_children, children, min_ready, .. } = *args;
            deploy::measure(deploy::Options { pooled_children, children, min_ready, threads })
        }),
        Bench::Skew => run_rounds(args, |_, _| measure_skew(args)),
        Bench::Failover => match failover::measure(args.load, args.mode.unwrap_or_default()) {
            Ok(figures) => print_figures(args.json, &figures, || format_failover(&figures)),
            Err(error) => {
                print_error(&error.to_string());
                ExitCode::FAILURE
            }
        },
        Bench::Handover => {
            let partition_bytes = u64::from(args.partition_mb) << 20;
            match handover::measure(handover::Size { partitions: args.partitions, partition_bytes }) {
                Ok(figures) => print_figures(args.json, &figures, || format_handover(&figures)),
                Err(error) => {
                    print_error(&error.to_string());
                    ExitCode::FAILURE
                }
            }
        }
    }
}

/// Runs one child process of `bench calls` or `bench write`.
pub(crate) fn run_child(args: ChildArgs) -> ExitCode {
    let ChildArgs { contestant, part, threads, to } = args;
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(threads.max(1) as usize)
        .enable_all()
        .build();
    let ended = match runtime {
        Ok(runtime) => runtime.block_on(child::run(contestant, part, to)),
        Err(err) => Err(err.into()),
    };
    match ended {
        Ok(()) => ExitCode::SUCCESS,
        Err(err) => {
            print_error(&format!("the {part} of {contestant}: {err}"));
            ExitCode::FAILURE
        }
    }
}

fn format_calls(figures: &calls::Figures) -> String {
    let mut table = Table::new();
    table.load_style(presets::NOTHING).set_header(["64 bytes", "round trip", "64 at once", "1,024 at once"]);
    for (what, rtt, few, many) in [
        ("tumen", figures.rtt_us, figures.per_s_64, figures.per_s_1024),
        ("bare RPC", figures.rtt_raw_us, figures.raw_per_s_64, figures.raw_per_s_1024),
        (
            "ractor_cluster",
            figures.rtt_ractor_cluster_us,
            figures.ractor_cluster_per_s_64,
            figures.ractor_cluster_per_s_1024,
        ),
    ] {
        let rate = |rate: f64| format!("{:.0} k/s", rate / 1e3);
        table.add_row([what.to_owned(), format!("{rtt:.1} µs"), rate(few), rate(many)]);
    }

    let control = &figures.control;
    let flood = &figures.flood;
    format!(
        "{table}\ncompared with the bare RPC: {:.2} times its calls at 1,024 at once, {:.2} at 64; {:.2} times its round trip\ncompared with ractor_cluster: {:.1} times its calls at 1,024 at once, {:.1} at 64\ncontrol lane: {:.2} ms, at most {:.2} ms, alone; {:.2} ms, at most {:.2} ms, during a copy of 1 GiB ({:.2} s)\nfrozen node: {} calls ended with Overloaded {}, Timeout {}, NotReady {}, others {}; {:.1} MB more memory\n{} rounds, {} threads per process",
        figures.ratio_to_raw_1024,
        figures.ratio_to_raw_64,
        figures.ratio_rtt_to_raw,
        figures.ratio_to_ractor_cluster_1024,
        figures.ratio_to_ractor_cluster_64,
        control.control_ms_alone,
        control.control_worst_ms_alone,
        control.control_ms_during_copy,
        control.control_worst_ms_during_copy,
        control.copy_seconds,
        flood.flood_calls,
        flood.flood_overloaded,
        flood.flood_timeout,
        flood.flood_not_ready,
        flood.flood_ended_otherwise,
        flood.flood_rss_growth_mb,
        figures.rounds,
        figures.threads
    )
}

fn format_writes(figures: &write::Figures) -> String {
    let mut table = Table::new();
    table.load_style(presets::NOTHING);
    if figures.steady.is_empty() {
        table.set_header([
            "64 bytes",
            "one, p50",
            "64, p50",
            "64, p99",
            "64 at once",
            "1,024 at once",
            "bare RPC",
        ]);
        for row in &figures.modes {
            let us = |us: f64| format!("{us:.0} µs");
            let rate = |rate: f64| format!("{:.1} k/s", rate / 1e3);
            table.add_row([
                row.setting.to_string(),
                us(row.p50_us_1),
                us(row.p50_us_64),
                us(row.p99_us_64),
                rate(row.per_s_64),
                rate(row.per_s_1024),
                format!(
                    "{:.0} µs, {}, {}",
                    row.bare_p50_us_1,
                    rate(row.bare_per_s_64),
                    rate(row.bare_per_s_1024)
                ),
            ]);
        }
    } else {
        table.set_header(["", "writes", "", "MB at 10 %", "at 50 %", "at 100 %"]);
        for steady in &figures.steady {
            let at = |percent| {
                let sample = steady.seen.iter().find(|seen| seen.percent == percent);
                let text_of =
                    |list: &[f64]| list.iter().map(|mb| format!("{mb:.0}")).collect::<Vec<_>>().join(" ");
                sample
                    .map(|seen| format!("{} ({})", text_of(&seen.rss_mb), text_of(&seen.files_mb)))
                    .unwrap_or_default()
            };
            let rate = format!("{:.1} k/s", steady.per_s / 1e3);
            let name = steady.setting.to_string();
            let count = steady.writes.to_string();
            table.add_row([name, count, rate, at(10), at(50), at(100)]);
        }
    }

    format!(
        "{table}\nthe disk's own fsyncs: {:.0} a second\n{} rounds, {} thread per process, {} keys, {} partitions",
        figures.fsync_per_s, figures.rounds, figures.threads, figures.keys, figures.partitions
    )
}

fn format_failover(figures: &failover::Figures) -> String {
    let mut table = Table::new();
    table.load_style(presets::NOTHING).set_header(["ms", "median", "slowest"]);
    for (what, median, worst) in [
        ("boot to ready", figures.boot_ms, figures.boot_worst_ms),
        ("kill -9, not the leader", figures.kill_ms, figures.kill_worst_ms),
        ("kill -9, the leader", figures.leader_ms, figures.leader_worst_ms),
        ("SIGSTOP, not the leader", figures.freeze_ms, figures.freeze_worst_ms),
    ] {
        table.add_row([what.to_owned(), format!("{median:.1}"), format!("{worst:.1}")]);
    }
    let memory = figures.memory_mb.map_or_else(|| "?".to_owned(), |memory| memory.to_string());
    format!(
        "{table}\n{} nodes, {} partitions, fsync {:.2} ms, a lease of {:.0} ms\n{memory} MB of memory in a node with 1,024 idle partitions\n{} unnecessary elections in {:.0} s of load, {} requests, {} failed",
        figures.nodes,
        figures.partitions,
        figures.fsync_ms,
        figures.lease_ms,
        figures.elections,
        figures.load_seconds,
        figures.load_requests,
        figures.load_failed
    )
}

fn format_handover(figures: &handover::Figures) -> String {
    let control = &figures.control;
    format!(
        "{} primaries moved; writes paused for {:.1} ms (median), {:.1} ms (p99), {:.1} ms (longest)\nlongest time between two writes: {:.1} ms (p99), and {:.1} ms if nothing moves\nstate transfers: {:.0} MB/s, a bare socket {:.0} MB/s (ratio {:.3}), {:.0} ms for {} partitions of {:.1} MB\n{} nodes, {} writes, {} failed\nround trip on the topic `control` during the handover of {:.0} MB in {:.1} s, {} primaries: {:.2} ms (median), {:.2} ms (p99), {:.2} ms (slowest of {}); alone {:.2}, {:.2} and {:.2} ms\nthe machine was paused for {:.0} ms in total; outside of these pauses: {:.2} ms (slowest of {})",
        figures.moves,
        figures.pause_p50_ms,
        figures.pause_p99_ms,
        figures.pause_worst_ms,
        figures.gap_p99_ms,
        figures.quiet_p99_ms,
        figures.bytes_per_s / 1e6,
        figures.raw_bytes_per_s / 1e6,
        figures.ratio,
        figures.copies_ms,
        figures.partitions,
        figures.partition_mb,
        figures.nodes,
        figures.writes,
        figures.writes_failed,
        control.control_handover_mb,
        control.control_handover_s,
        control.control_moves,
        control.control_p50_ms,
        control.control_p99_ms,
        control.control_worst_ms,
        control.control_round_trips,
        control.control_alone_p50_ms,
        control.control_alone_p99_ms,
        control.control_alone_worst_ms,
        control.control_stolen_ms,
        control.control_worst_undisturbed_ms,
        control.control_round_trips - control.control_disturbed
    )
}

fn format_assign(rows: &[assign::Row]) -> String {
    let mut table = Table::new();
    table.load_style(presets::NOTHING).set_header([
        "strategy",
        "nodes",
        "event",
        "ms",
        "moved",
        "bound",
        "must",
        "primaries",
        "cold",
        "uneven",
    ]);

    for row in rows {
        let c = &row.certificate;
        table.add_row([
            row.strategy.to_owned(),
            row.size.nodes.to_string(),
            row.event.to_owned(),
            format!("{:.3}", row.ms),
            c.moved.to_string(),
            c.lower_bound.to_string(),
            row.must.map_or_else(|| "-".to_owned(), |must| must.to_string()),
            c.primary_changes.to_string(),
            c.cold_primaries.to_string(),
            format!("{} / {}", c.imbalance_primaries, c.imbalance_copies),
        ]);
    }
    table.to_string()
}

#[expect(clippy::print_stdout, reason = "the figures are the output of the command")]
fn print_figures<T: Serialize>(json: bool, figures: &T, for_people: impl FnOnce() -> String) -> ExitCode {
    if !json {
        println!("{}", for_people());
        return ExitCode::SUCCESS;
    }
    match serde_json::to_string_pretty(figures) {
        Ok(text) => {
            println!("{text}");
            ExitCode::SUCCESS
        }
        Err(error) => {
            print_error(&error.to_string());
            ExitCode::FAILURE
        }
    }
}

fn print_error(what: &impl std::fmt::Display) {
    // A closed stderr leaves no place to report the error to.
    let _ = writeln!(std::io::stderr(), "tumen: {what}");
}

#[cfg(test)]
mod tests {
    use clap::error::ErrorKind;

    use super::*;

    /// The command passes these arguments on without parsing them.
    #[test]
    fn every_released_command_line_still_parses() {
        let released = include_str!("../cli/src/commands/deploys/released_lines.txt");
        let lines: Vec<_> = released.lines().filter(|line| line.starts_with("tumen bench ")).collect();
        assert!(!lines.is_empty());

        for line in lines {
            if let Err(err) = BenchArgs::try_parse_from(line.split_whitespace().skip(1)) {
                assert_eq!(err.kind(), ErrorKind::DisplayHelp, "{line}\n{err}");
            }
        }
    }
}
