//! `bench pubsub`: messages from one process to eight subscribers in two others, compared with the process groups of
//! `ractor_cluster`.
//!
//! ```text
//! publisher ══64 bytes══▶ node, 4 subscribers        three processes per contestant, in turns
//!      └════════════════▶ node, 4 subscribers
//! ```
//!
//! A turn ends when each subscriber has received each message. *All acked* is one message at a time to eight actors, each of
//! which replies.

pub(in crate::bench) mod pg;
pub(in crate::bench) mod tumen_node;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use serde::Serialize;

use super::measuring::{Percentiles, load_average, median, print_step, round_to_hundredths};
use super::order_error::OrderError;
use super::processes::{BenchProcess, ProcessError};
use super::protocol::{BenchCommand, Contestant, Role};

/// Number of processes with subscribers.
const LISTENERS: usize = 2;
/// Subscribers per process.
pub(in crate::bench) const SUBSCRIBERS: usize = 4;
/// Worker threads per process.
const THREADS: usize = 1;
/// Messages per turn.
const MESSAGES: u64 = 300_000;
/// Messages per turn of `ractor_cluster`, which sends each subscriber its own message.
const MESSAGES_PG: u64 = 20_000;
/// Number of sequential calls to all members.
const ASKS: u64 = 1_000;
/// Maximum time until all subscribers have received the messages of a turn.
const RECEIVED_WITHIN: Duration = Duration::from_secs(120);

/// Results.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub(crate) struct Figures {
    /// Number of rounds. Each round measures both contestants.
    pub(crate) rounds: usize,
    /// Worker threads per process.
    pub(crate) threads: usize,
    /// Load average of the machine over the minute before the benchmark.
    pub(crate) load_average: Option<f64>,
    /// Length of a message in bytes.
    pub(crate) message_len: usize,
    /// Number of subscribers, all of them in other processes.
    pub(crate) subscribers: usize,
    /// Messages per second that reach every subscriber: the median of the rounds.
    pub(crate) broadcasts_per_s: f64,
    /// The same rate in the slowest round.
    pub(crate) broadcasts_per_s_worst: f64,
    /// Messages per second to the groups of `ractor_cluster`.
    pub(crate) pg_broadcasts_per_s: f64,
    /// Ratio of tumen's messages per second to those of `ractor_cluster`: the median of the ratios per round.
    pub(crate) ratio_to_pg: f64,
    /// Number of messages that a subscriber lost.
    pub(crate) lost: u64,
    /// Median time of a call to a group until all eight members have replied, in microseconds.
    pub(crate) all_acked_p50_us: f64,
    /// 99th percentile of the same times.
    pub(crate) all_acked_p99_us: f64,
    /// Median of the same time for the groups of `ractor_cluster`.
    pub(crate) pg_all_acked_p50_us: f64,
    /// 99th percentile of the same times.
    pub(crate) pg_all_acked_p99_us: f64,
    /// Median time from publishing a message until both nodes confirm that all subscribers have queued it, in microseconds.
    pub(crate) confirmed_p50_us: f64,
}

/// The processes of the publisher and of the subscribers.
struct BenchProcesses {
    publisher: BenchProcess,
    listeners: Vec<BenchProcess>,
    published: u64,
    lost: u64,
}

impl BenchProcesses {
    /// Starts the processes of tumen. The publisher founds the cluster, so that the subscribers' nodes serve nothing else.
    fn start_tumen() -> Result<Self, ProcessError> {
        let mut publisher = BenchProcess::start(Contestant::Topics, Role::Caller, THREADS, None)?;
        let address: String = publisher.read_result()?;
        let mut listeners = Vec::new();
        for _ in 0..LISTENERS {
            let mut listener = BenchProcess::start(Contestant::Topics, Role::Echo, THREADS, Some(&address))?;
            let _: String = listener.read_result()?;
            listeners.push(listener);
        }
        Self { publisher, listeners, published: 0, lost: 0 }.connect_all()
    }

    /// Starts the processes of `ractor_cluster`. The publisher opens the connections.
    fn start_pg() -> Result<Self, ProcessError> {
        let mut listeners = Vec::new();
        let mut addresses = Vec::new();
        for _ in 0..LISTENERS {
            let mut listener = BenchProcess::start(Contestant::Pg, Role::Echo, THREADS, None)?;
            addresses.push(listener.read_result::<String>()?);
            listeners.push(listener);
        }
        let to = addresses.join(",");
        let mut publisher = BenchProcess::start(Contestant::Pg, Role::Caller, THREADS, Some(&to))?;
        let _: String = publisher.read_result()?;
        Self { publisher, listeners, published: 0, lost: 0 }.connect_all()
    }

    fn connect_all(mut self) -> Result<Self, ProcessError> {
        self.listeners.iter_mut().try_for_each(|listener| listener.execute::<()>(&BenchCommand::Connect))?;
        self.publisher.execute::<()>(&BenchCommand::Connect)?;
        Ok(self)
    }

    /// Publishes `count` messages. Returns the messages per second.
    fn turn(&mut self, count: u64) -> Result<f64, ProcessError> {
        let begun = Instant::now();
        self.publisher.execute::<()>(&BenchCommand::Publish { count })?;
        self.published += count;
        let mut lost = 0;
        for listener in &mut self.listeners {
            lost += listener.execute::<u64>(&BenchCommand::AwaitHeard { count: self.published })?;
        }
        self.lost = lost;
        Ok(count as f64 / begun.elapsed().as_secs_f64())
    }
}

/// Runs the benchmark for `rounds` rounds.
///
/// # Errors
/// A child process cannot be started, or it fails.
pub(crate) fn measure(rounds: usize) -> Result<Figures, ProcessError> {
    let mut figures = Figures {
        rounds,
        threads: THREADS,
        load_average: load_average(),
        message_len: 64,
        subscribers: LISTENERS * SUBSCRIBERS,
        ..Figures::default()
    };

    print_step("starting processes");
    let mut ours = BenchProcesses::start_tumen()?;
    let mut pg = BenchProcesses::start_pg()?;
    ours.turn(MESSAGES / 10)?;
    pg.turn(MESSAGES_PG / 10)?;

    let mut rates = Vec::new();
    let mut pg_rates = Vec::new();
    let mut ratios = Vec::new();
    for round in 1..=rounds {
        print_step(&format!("round {round} of {rounds}"));
        let rate = ours.turn(MESSAGES)?;
        let pg_rate = pg.turn(MESSAGES_PG)?;
        rates.push(rate);
        pg_rates.push(pg_rate);
        ratios.push(rate / pg_rate);
    }

    figures.broadcasts_per_s_worst = rates.iter().copied().fold(f64::INFINITY, f64::min).round();
    figures.broadcasts_per_s = median(rates.into_iter()).round();
    figures.pg_broadcasts_per_s = median(pg_rates.into_iter()).round();
    figures.ratio_to_pg = round_to_hundredths(median(ratios.into_iter()));
    figures.lost = ours.lost;

    print_step("measuring single calls");
    let mut all = Vec::new();
    let mut pg_all = Vec::new();
    for _ in 0..rounds {
        all.push(ours.publisher.execute::<Percentiles>(&BenchCommand::AskAll { count: ASKS })?);
        pg_all.push(pg.publisher.execute::<Percentiles>(&BenchCommand::AskAll { count: ASKS })?);
    }

    let of = |times: &[Percentiles], of: fn(&Percentiles) -> f64| {
        round_to_hundredths(median(times.iter().map(of)))
    };
    figures.all_acked_p50_us = of(&all, |it| it.p50_us);
    figures.all_acked_p99_us = of(&all, |it| it.p99_us);
    figures.pg_all_acked_p50_us = of(&pg_all, |it| it.p50_us);
    figures.pg_all_acked_p99_us = of(&pg_all, |it| it.p99_us);
    figures.confirmed_p50_us =
        ours.publisher.execute::<Percentiles>(&BenchCommand::Confirm { count: ASKS })?.p50_us;
    Ok(figures)
}

/// Counters of the received and the lost messages, per subscriber in this process.
#[derive(Clone)]
pub(in crate::bench) struct MessageCounters {
    counters: Vec<Arc<MessageCounter>>,
}

#[derive(Default)]
pub(in crate::bench) struct MessageCounter {
    pub(in crate::bench) received: AtomicU64,
    pub(in crate::bench) lost: AtomicU64,
}

impl MessageCounters {
    pub(in crate::bench) fn new() -> Self {
        Self { counters: (0..SUBSCRIBERS).map(|_| Arc::default()).collect() }
    }

    pub(in crate::bench) fn each(&self) -> impl Iterator<Item = &Arc<MessageCounter>> {
        self.counters.iter()
    }

    /// Waits until each subscriber has received or lost `count` messages since the start. Returns the number of lost ones.
    pub(in crate::bench) async fn wait_until_received(&self, count: u64) -> Result<u64, OrderError> {
        let begun = Instant::now();
        let lost = |counter: &Arc<MessageCounter>| counter.lost.load(Ordering::Relaxed);
        let so_far = |counter: &Arc<MessageCounter>| counter.received.load(Ordering::Relaxed) + lost(counter);
        while self.each().any(|counter| so_far(counter) < count) {
            if begun.elapsed() > RECEIVED_WITHIN {
                let all: Vec<u64> = self.each().map(so_far).collect();
                return Err(OrderError::Failed(format!(
                    "of {count} messages the subscribers received or lost {all:?}"
                )));
            }
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        Ok(self.each().map(lost).sum())
    }
}

/// Runs `one` `count` times, sequentially, and returns the percentiles of the durations.
pub(in crate::bench) async fn timed(
    count: u64,
    mut operation: impl AsyncFnMut(u64) -> Result<(), OrderError>,
) -> Result<Percentiles, OrderError> {
    let mut times = Vec::new();
    for number in 0..count {
        let begun = Instant::now();
        operation(number).await?;
        times.push(begun.elapsed().as_secs_f64() * 1e6);
    }
    Ok(Percentiles::of(times))
}
