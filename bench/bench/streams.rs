//! `bench streams`: items of streamed replies between two processes, in turns with casts of the same 64 bytes to a worker with
//! `stream_casts`. The reader checks the number of each item, and the worker counts each cast.

use std::fmt;
use std::time::{Duration, Instant};

use tokio::sync::mpsc;
use tumen::StreamTo;
use tumen::prelude::*;
use tumen::streams::ReplyStream;
use tumen_actors::task;

use super::load::{self, Caller};
use super::measuring::{median, print_step, round_to_hundredths};
use super::order_error::OrderError;
use super::processes::{ProcessError, ProcessPair};
use super::protocol::{BenchCommand, Contestant, reject, reject_commands, write_result};

/// Number of items or casts in one turn.
const ITEMS: u64 = 1_000_000;
const MANY: u64 = 1000;
const CASTS_WITHIN: Duration = Duration::from_secs(120);

type Item = [u64; 8];

/// Medians of the rounds.
#[derive(Debug, Serialize)]
pub(crate) struct Figures {
    casts_per_s: f64,
    one_stream: Rate,
    thousand_streams: Rate,
}

#[derive(Debug, Serialize)]
struct Rate {
    items_per_s: f64,
    ratio_to_casts: f64,
}

/// Runs the benchmark with `threads` worker threads per process.
///
/// # Errors
/// A child process cannot be started, or it fails.
pub(crate) fn measure(rounds: usize, threads: usize) -> Result<Figures, ProcessError> {
    let mut pair = ProcessPair::start(Contestant::Streams, threads)?;
    let mut casts = Vec::new();
    let mut one = Vec::new();
    let mut many = Vec::new();
    for round in 1..=rounds {
        print_step(&format!("round {round} of {rounds}"));
        casts.push(pair.caller.execute::<f64>(&BenchCommand::CastItems)?);
        one.push(pair.caller.execute::<f64>(&BenchCommand::ReadStreams { count: 1 })?);
        many.push(pair.caller.execute::<f64>(&BenchCommand::ReadStreams { count: MANY })?);
    }

    Ok(Figures {
        casts_per_s: median(casts.iter().copied()).round(),
        one_stream: Rate::of(&one, &casts),
        thousand_streams: Rate::of(&many, &casts),
    })
}

impl Rate {
    fn of(items: &[f64], casts: &[f64]) -> Self {
        let ratio = median(items.iter().zip(casts).map(|(items, casts)| items / casts));
        Self {
            items_per_s: median(items.iter().copied()).round(),
            ratio_to_casts: round_to_hundredths(ratio),
        }
    }
}

impl fmt::Display for Figures {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "casts to one worker: {:.0} k/s", self.casts_per_s / 1e3)?;
        for (name, rate) in [("one stream", &self.one_stream), ("1,000 streams", &self.thousand_streams)] {
            write!(
                f,
                "\n{name}: {:.0} k items/s, {:.2} of casts",
                rate.items_per_s / 1e3,
                rate.ratio_to_casts
            )?;
        }
        Ok(())
    }
}

/// Runs the calling node, or with its address the one that has the worker.
pub(super) async fn run_commands(
    to: Option<String>,
    mut commands: mpsc::UnboundedReceiver<BenchCommand>,
) -> Result<(), OrderError> {
    let builder = match &to {
        Some(to) => Node::builder("bench", "source").memory_only(true).join([to]),
        None => Node::builder("bench", "caller").memory_only(true).weight(0),
    };
    let builder = builder.listen("127.0.0.1:0").partitions(1).replication(1).min_nodes(2);
    let node = builder.register::<Source>().start().await?;
    if to.is_some() {
        return reject_commands(node.address(), commands).await;
    }

    write_result(&Ok(node.address()))?;
    let client = Client(node.worker("source"));
    while let Some(command) = commands.recv().await {
        match command {
            BenchCommand::Connect => write_result(&load::connect(&client).await)?,
            // In a task, so that casts have no more threads than streams.
            BenchCommand::CastItems => write_result(&task::spawn(client.clone().cast_items()).await?)?,
            BenchCommand::ReadStreams { count } => write_result(&client.read_streams(count).await)?,
            other => reject(other)?,
        }
    }
    Ok(())
}

#[derive(Clone)]
struct Client(tumen::WorkerRef<Source>);

impl Client {
    async fn cast_items(self) -> Result<f64, OrderError> {
        let expected = self.0.received().await? + ITEMS;
        let begun = Instant::now();
        for number in 0..ITEMS {
            if self.0.cast().accept([number; 8]).is_err() {
                self.0.cast_within(CASTS_WITHIN).accept([number; 8]).await?;
            }
            tokio::task::coop::consume_budget().await;
        }

        while self.0.received().await? != expected {
            if begun.elapsed() > CASTS_WITHIN {
                return Err(OrderError::failed("the worker has not counted each cast once"));
            }
        }
        Ok(ITEMS as f64 / begun.elapsed().as_secs_f64())
    }

    /// The time includes the calls that open the streams.
    async fn read_streams(&self, count: u64) -> Result<f64, OrderError> {
        let len = ITEMS / count;
        let begun = Instant::now();
        let mut readers = Vec::new();
        for items in task::join_all((0..count).map(|number| self.0.items(number * len, len))).await {
            readers.push(task::spawn(read_all(items?, readers.len() as u64 * len, len)));
        }
        for reader in readers {
            reader.await??;
        }
        Ok(ITEMS as f64 / begun.elapsed().as_secs_f64())
    }
}

impl Caller for Client {
    async fn call(&self, _: u64) -> Result<(), OrderError> {
        Ok(self.0.received().await.map(drop)?)
    }
}

async fn read_all(mut items: ReplyStream<Item>, first: u64, len: u64) -> Result<(), OrderError> {
    let mut expected = first;
    while let Some(item) = items.next().await {
        if item? != [expected; 8] {
            return Err(OrderError::UnexpectedReply);
        }
        expected += 1;
    }
    if expected == first + len { Ok(()) } else { Err(OrderError::UnexpectedReply) }
}

#[derive(Default)]
struct Source {
    received: u64,
}

#[tumen::worker("source", stream_casts)]
impl Source {
    fn accept(&mut self, _item: Item) {
        self.received += 1;
    }

    fn received(&self) -> u64 {
        self.received
    }

    fn items(&mut self, cx: &mut Context<Self>, first: u64, len: u64, out: StreamTo<Item>) -> Result<()> {
        cx.spawn(&out.name(), async move {
            for number in first..first + len {
                out.send([number; 8]).await?;
            }
            out.finish()
        })
    }
}
