//! The nodes of `bench tables` and `bench indexes`. The calling node serves nothing.

use std::path::PathBuf;
use std::time::{Duration, Instant, SystemTime};

use tokio::sync::mpsc;
use tumen::collections::List;
use tumen::health::Status;
use tumen::prelude::*;
use tumen::{CallOptions, IdempotencyKey};

use crate::bench::indexes;
use crate::bench::load::for_each_number;
use crate::bench::measuring::median;
use crate::bench::order_error::OrderError;
use crate::bench::protocol::{BenchCommand, reject, reject_commands, write_result};

/// Variable with a node's data directory, whose last part is the node's name.
pub(super) const DIRECTORY: &str = "BENCH_DIRECTORY";
/// Variable with the number of partitions.
pub(super) const PARTITIONS: &str = "BENCH_PARTITIONS";
/// Variable with a node's memory budget in bytes. Empty: the default.
pub(super) const BUDGET: &str = "BENCH_BUDGET";
/// Length of a page's text in bytes.
pub(super) const PAGE_LEN: usize = 256;

/// An order to the calling node. The result is a time in seconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::bench) enum Order {
    /// Wait until the cluster is healthy.
    Settle,
    /// Give each of `rooms` lists `len` items.
    Fill { rooms: u64, len: u64 },
    /// Append an item and read the last 50, `count` times. The next list follows after `each` items.
    Append { count: u64, each: u64 },
    /// Make `count` calls with idempotency keys, and repeat the first.
    Keyed { count: u64 },
    /// Create `count` entities.
    Create { count: u64 },
    /// Write `count` pages among `pages`, in a scattered order that reaches each one before it repeats any.
    Write { count: u64, pages: u64 },
    /// Call entities in all partitions concurrently.
    CallAll,
    /// Let one message after the other go from entity to entity. The result is the median time of one.
    Relay { hops: u64 },
}

/// Passes a message on, and notes how long it took to get here. All nodes have one machine's clock.
#[derive(Default, Serialize, Deserialize)]
struct Runner(Option<Duration>);

#[tumen::entity("runner")]
impl Runner {
    fn run(&mut self, cx: &mut EntityContext<Self>, sent_at: SystemTime, left: u64) -> Result<()> {
        self.0 = Some(sent_at.elapsed().unwrap_or_default());
        let Some(left) = left.checked_sub(1) else { return Ok(()) };
        cx.send_to::<Self>(left.to_string()).run(SystemTime::now(), left)
    }

    fn took(&self) -> Option<Duration> {
        self.0
    }
}

#[derive(Default, Serialize, Deserialize)]
struct Page {
    writes: u64,
    text: String,
}

#[tumen::entity("page")]
impl Page {
    fn write(&mut self, text: String) {
        *self = Self { writes: self.writes + 1, text };
    }
}

#[derive(Default, Serialize, Deserialize)]
struct Room {
    calls: u64,
    lines: List<Line>,
}

#[derive(Serialize, Deserialize)]
struct Line {
    from: u64,
    text: String,
}

/// Appends this many lines. The reply is the number of calls so far.
#[derive(Serialize, Deserialize)]
struct Say(u64);

#[derive(Serialize, Deserialize)]
struct Latest;

impl Message for Say {
    type Reply = u64;
}

impl Message for Latest {
    type Reply = Vec<Line>;
}

impl Entity for Room {
    const KIND: &'static str = "room";
}

impl EntityHandler<Say> for Room {
    async fn handle(&mut self, Say(count): Say, _: &mut EntityContext<Self>) -> Result<u64> {
        (0..count).try_for_each(|from| self.lines.push(&Line { from, text: "x".repeat(64) }))?;
        self.calls += 1;
        Ok(self.calls)
    }
}

impl EntityAsyncQuery<Latest> for Room {
    async fn answer(&self, _: Latest) -> Result<Vec<Line>> {
        self.lines.range(self.lines.len().saturating_sub(50)..).await
    }
}

/// Runs the calling node, or with its address one that has data.
pub(in crate::bench) async fn run_commands(
    to: Option<String>,
    mut commands: mpsc::UnboundedReceiver<BenchCommand>,
) -> Result<(), OrderError> {
    let directory =
        PathBuf::from(std::env::var_os(DIRECTORY).ok_or_else(|| OrderError::failed("no data directory"))?);
    let partitions = std::env::var(PARTITIONS)
        .ok()
        .and_then(|it| it.parse().ok())
        .ok_or_else(|| OrderError::failed("no number of partitions"))?;
    let builder =
        Node::builder("bench", directory.file_name().unwrap_or_default().to_string_lossy().as_ref());
    let builder = match &to {
        Some(to) => builder.join([to]),
        None => builder.weight(0),
    };
    let builder = builder
        .listen("127.0.0.1:0")
        .data_dir(directory)
        .partitions(partitions)
        .mode(Mode::Sync)
        .min_nodes(4);
    let builder = builder.entity::<Room>(|e| e.handles::<Say>().queries::<Latest>()).register::<Runner>();
    let builder = match std::env::var(BUDGET).ok().and_then(|it| it.parse().ok()) {
        Some(budget) => builder.memory_budget(budget),
        None => builder,
    };
    let builder = indexes::nodes::register(builder);
    let node = builder.register::<Page>().start().await?;

    if to.is_some() {
        return reject_commands(node.address(), commands).await;
    }

    write_result(&Ok(node.address()))?;
    while let Some(command) = commands.recv().await {
        match command {
            BenchCommand::Tables(order) => write_result(&execute(&node, order).await)?,
            BenchCommand::Indexes(order) => indexes::nodes::answer(&node, order).await?,
            other => reject(other)?,
        }
    }
    Ok(())
}

async fn execute(node: &Node, order: Order) -> Result<f64, OrderError> {
    match order {
        Order::Settle => {
            let begun = Instant::now();
            while node.not_ready().is_some() || node.health().status != Status::Healthy {
                check(begun.elapsed() < Duration::from_secs(60), "the cluster does not become healthy")?;
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
            Ok(begun.elapsed().as_secs_f64())
        }
        Order::Fill { rooms, len } => {
            let fill = move |node, number| async move { say(&node, number % rooms, 100).await.map(drop) };
            for_each_number(node, 0..rooms * len / 100, 16, fill).await
        }
        Order::Append { count, each } => {
            let append = move |node: Node, number: u64| async move {
                say(&node, number / each, 1).await?;
                let lines = room(&node, number / each).query(Latest).await?;
                check(lines.len() == 50, "lines are missing")
            };
            for_each_number(node, 0..count, 32, append).await
        }
        Order::Keyed { count } => {
            let first = say_once(node, 0).await?;
            let keyed = |node, number| async move { say_once(&node, number).await.map(drop) };
            let seconds = for_each_number(node, 1..count, 256, keyed).await?;
            check(say_once(node, 0).await? == first, "a retry ran again").map(|()| seconds)
        }
        Order::Create { count } => {
            for_each_number(node, 0..count, 1024, |node, number| async move {
                say(&node, number, 0).await.map(drop)
            })
            .await
        }
        Order::Write { count, pages } => {
            let write = move |node: Node, number: u64| async move {
                // The factor is a prime.
                let page = node.entity::<Page>((number * 2_654_435_761 % pages).to_string());
                Ok(page.write("x".repeat(PAGE_LEN)).await?)
            };
            for_each_number(node, 0..count, 1024, write).await
        }
        Order::Relay { hops } => {
            let runner = |number: u64| node.entity::<Runner>(number.to_string());
            let begun = Instant::now();
            runner(hops).run(SystemTime::now(), hops).await?;

            let mut seconds = Vec::new();
            while (seconds.len() as u64) < hops {
                match runner(seconds.len() as u64).took().await? {
                    Some(time) => seconds.push(time.as_secs_f64()),
                    None => tokio::time::sleep(Duration::from_millis(100)).await,
                }
                check(begun.elapsed() < Duration::from_secs(120), "a sent message is missing")?;
            }
            Ok(median(seconds.into_iter()))
        }
        Order::CallAll => {
            for_each_number(
                node,
                0..256,
                256,
                |node, number| async move { say(&node, number, 0).await.map(drop) },
            )
            .await
        }
    }
}

fn room(node: &Node, number: u64) -> EntityRef<Room> {
    node.entity(number.to_string())
}

async fn say(node: &Node, number: u64, lines: u64) -> Result<u64, OrderError> {
    Ok(room(node, number).call(Say(lines)).await?)
}

/// Calls one of a thousand entities, with this number as the idempotency key.
async fn say_once(node: &Node, number: u64) -> Result<u64, OrderError> {
    let key = IdempotencyKey::new(number.to_string()).map_err(OrderError::failed)?;
    let options = CallOptions { idempotency_key: Some(key), ..node.call_options() };
    Ok(room(node, number % 1000).call_with(Say(0), options).await?)
}

fn check(holds: bool, otherwise: &str) -> Result<(), OrderError> {
    if holds { Ok(()) } else { Err(OrderError::failed(otherwise)) }
}
