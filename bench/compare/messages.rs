//! The side of tumen, ractor and kameo in `python3 bench/compare messages`. `messages.erl` has the same roles and loads.
//!
//! Each line of the output has an actor, a load and a figure.
#![expect(clippy::print_stdout, reason = "messages.py reads the figures")]

mod adders;
mod full_node;
mod local_loads;
mod overload;
mod relays;

use std::time::{Duration, Instant};

use tokio::task::JoinSet;
use tumen::Node;

use adders::{Adder, CastAdder, InChild, InEntity, InKameo, InRactor, InStreamingWorker, InWorker};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const USAGE: &str = "the arguments are `local MILLISECONDS`, `server PORT`, `client PORT MILLISECONDS`, \
                     `idle child|entity|ractor|kameo COUNT`, `overload worker|child|entity|kameo LOAD SECONDS` or `full …`";
/// Number of calls between two readings of the clock.
const CALLS: u64 = 16;
/// Number of casts before a call waits for them, so that no mailbox grows without limit.
const CASTS: u64 = 1000;
/// Length of a large message.
const BYTES_LEN: usize = 100_000;
/// Time for an allocator to return the memory that starts have freed.
const REST: Duration = Duration::from_millis(1500);

type Result<T = ()> = std::result::Result<T, Box<dyn std::error::Error>>;

fn main() -> Result {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();

    // Each comparison has two threads in all.
    let threads = if matches!(arguments[..], ["server" | "client" | "full", ..]) { 1 } else { 2 };
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(threads).enable_all().build()?;
    match arguments[..] {
        ["local", millis] => runtime.block_on(local(Duration::from_millis(millis.parse()?))),
        ["server", port] => runtime.block_on(server(port.parse()?)),
        ["client", port, millis] => {
            runtime.block_on(client(port.parse()?, Duration::from_millis(millis.parse()?)))
        }
        ["idle", actor, count] => runtime.block_on(idle(actor, count.parse()?)),
        ["overload", actor, load, seconds] => {
            runtime.block_on(overload::run(actor, load.parse()?, seconds.parse()?))
        }
        ["full", ..] => runtime.block_on(full_node::run(&arguments[1..])),
        _ => Err(USAGE.into()),
    }
}

async fn local(turn: Duration) -> Result {
    let node = start_node(0, None).await?;
    measure_tumen(&node, turn).await?;
    local_loads::measure_tumen(&node, turn).await?;
    // Its background work must not slow the others down.
    node.stop().await;

    measure_calls_and_casts("ractor", &InRactor::start().await, turn).await;
    measure_calls_and_casts("kameo", &InKameo::start(), turn).await;
    local_loads::measure_ractor(turn).await?;
    local_loads::measure_kameo(turn).await
}

async fn server(port: u16) -> Result {
    let node = start_node(port, None).await?;
    println!("listening");
    Ok(node.run_until_signal().await?)
}

async fn client(server_port: u16, turn: Duration) -> Result {
    let node = start_node(0, Some(server_port)).await?;
    measure_tumen(&node, turn).await?;

    let streaming = node.worker::<InStreamingWorker>("key");
    println!("worker streamed-casts {}", rate(&streaming, 1, turn, cast_until).await);
    Ok(())
}

async fn idle(actor: &str, count: usize) -> Result {
    let bytes = match actor {
        "child" => {
            let node = start_node(0, None).await?;
            let start = async |number: usize| {
                node.spawn_child::<InChild>(number.to_string(), ()).await.expect("the child starts")
            };
            bytes_of_each(count, start).await?
        }
        "entity" => {
            let node = start_node(0, None).await?;
            bytes_of_each(count, async |number: usize| node.entity::<InEntity>(number.to_string())).await?
        }
        "ractor" => bytes_of_each(count, async |_| InRactor::start().await).await?,
        "kameo" => bytes_of_each(count, async |_| InKameo::start()).await?,
        _ => return Err(USAGE.into()),
    };
    println!("{actor} bytes {bytes}");
    Ok(())
}

/// A node that joins a server is a caller node, so all actors run on the server.
async fn start_node(port: u16, server_port: Option<u16>) -> Result<Node> {
    let name = if server_port.is_some() { "client" } else { "server" };
    let node = Node::builder("bench", name)
        .memory_only(true)
        .listen(format!("127.0.0.1:{port}"))
        .join(server_port.map(|port| format!("127.0.0.1:{port}")))
        .caller(server_port.is_some())
        .partitions(1)
        .replication(1)
        .register::<InWorker>()
        .register::<InStreamingWorker>()
        .register::<InChild>()
        .register::<InEntity>()
        .register::<relays::ChildRelay>()
        .start()
        .await?;
    node.ready().await?;
    Ok(node)
}

async fn measure_tumen(node: &Node, turn: Duration) -> Result {
    let child = node.spawn_child::<InChild>("name", ()).await?;
    measure_calls_and_casts("worker", &node.worker::<InWorker>("key"), turn).await;
    measure_calls_and_casts("child", &child, turn).await;
    measure_calls("entity", &node.entity::<InEntity>("key"), turn).await;
    Ok(())
}

async fn measure_calls_and_casts(actor: &str, adder: &impl CastAdder, turn: Duration) {
    measure_calls(actor, adder, turn).await;
    println!("{actor} casts {}", rate(adder, 1, turn, cast_until).await);
}

async fn measure_calls(actor: &str, adder: &impl Adder, turn: Duration) {
    for callers in [1, 64] {
        println!("{actor} calls-{callers} {}", rate(adder, callers, turn, call_until).await);
    }
}

/// Returns the messages a second. `send` returns how many it has sent, and the actor must have counted as many.
async fn rate<A, F>(adder: &A, senders: usize, turn: Duration, send: impl Fn(A, Instant) -> F) -> f64
where
    A: Adder,
    F: Future<Output = u64> + Send + 'static,
{
    let before = adder.call_add(0).await;
    let begun = Instant::now();
    let tasks: JoinSet<u64> = (0..senders).map(|_| send(adder.clone(), begun + turn)).collect();
    let sent: u64 = tasks.join_all().await.into_iter().sum();
    let elapsed = begun.elapsed();

    assert_eq!(adder.call_add(0).await - before, sent, "messages were lost or repeated");
    sent as f64 / elapsed.as_secs_f64()
}

async fn call_until(adder: impl Adder, end: Instant) -> u64 {
    let mut sent = 0;
    while Instant::now() < end {
        for _ in 0..CALLS {
            adder.call_add(1).await;
        }
        sent += CALLS;
    }
    sent
}

async fn cast_until(adder: impl CastAdder, end: Instant) -> u64 {
    let mut sent = 0;
    while Instant::now() < end {
        for _ in 0..CASTS {
            adder.cast_add(1);
        }
        adder.call_add(0).await;
        sent += CASTS;
    }
    sent
}

/// Starts `count` actors twice. Only the second growth counts, because the first includes costs that occur once.
async fn bytes_of_each<A: Adder>(count: usize, start: impl AsyncFn(usize) -> A) -> Result<f64> {
    // A kameo actor stops when its last reference is dropped.
    let mut adders = Vec::with_capacity(2 * count);
    let mut resident = [0.0; 2];
    for bytes in &mut resident {
        for _ in 0..count {
            let adder = start(adders.len()).await;
            adder.call_add(1).await;
            adders.push(adder);
        }
        tokio::time::sleep(REST).await;
        *bytes = resident_bytes()?;
    }
    Ok((resident[1] - resident[0]) / count as f64)
}

fn resident_bytes() -> Result<f64> {
    let status = std::fs::read_to_string("/proc/self/status")?;
    let kib = status.split_whitespace().skip_while(|word| *word != "VmRSS:").nth(1);
    Ok(kib.ok_or("/proc/self/status has no VmRSS")?.parse::<f64>()? * 1024.0)
}
