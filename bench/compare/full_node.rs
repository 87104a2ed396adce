//! One node of `python3 bench/compare overload` whose actors share something that is full: a pool, or the node's only thread.
//! The pool is undeclared or declared. With `tenants`, 100 quiet tenants also use a fifth of the declared one.
//!
//! Calls arrive at half of the capacity for one deadline, then at the given load, and then at half again.
//! The output is that of `overload.rs`, with starts counted from the peak's. Probes of `/ready` are among its calls.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::thread;
use std::time::{Duration, SystemTime};

use serde::{Deserialize, Serialize};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};
use tumen::limits::Limit;
use tumen::{CallError, Error, Node};

use super::Result;

const KEYS: usize = 2000;
const CONNECTIONS: usize = 5;
/// Time for which a handler uses a connection.
const POOL_WORK: Duration = Duration::from_millis(100);
/// Time for which a handler keeps its thread. It sleeps, so that three nodes need no three cores.
const THREAD_WORK: Duration = Duration::from_millis(2);
/// Number of sleeps that measure the capacity of a thread.
const TRIALS: usize = 51;
const QUIET_TENANTS: usize = 100;
/// The calls of all quiet tenants together, as a share of the capacity.
const QUIET_LOAD: f64 = 0.2;

static POOL: Semaphore = Semaphore::const_new(CONNECTIONS);

/// The arguments are `pool|declared|tenants|threads LOAD SECONDS AFTER DEADLINE PORT SEED`.
pub(crate) async fn run(arguments: &[&str]) -> Result {
    let usage =
        "the arguments are `full pool|declared|tenants|threads LOAD SECONDS AFTER DEADLINE PORT SEED`";
    let [case, load, seconds, after, deadline, port, seed] = *arguments else { return Err(usage.into()) };
    let case = match case {
        "pool" => Case::UndeclaredPool,
        "declared" => Case::DeclaredPool,
        "tenants" => Case::Tenants,
        "threads" => Case::Threads,
        _ => return Err(usage.into()),
    };
    let has_pool = case != Case::Threads;
    let peak = Peak {
        case,
        load: load.parse()?,
        seconds: seconds.parse()?,
        seconds_after: after.parse()?,
        deadline: deadline.parse()?,
    };
    let deadline = Duration::from_secs_f64(peak.deadline);

    let builder = Node::builder("bench", format!("node-{port}"))
        .memory_only(true)
        .listen(format!("127.0.0.1:{port}"))
        .join((port != seed).then(|| format!("127.0.0.1:{seed}")))
        .http("127.0.0.1:0")
        .min_nodes(if has_pool { 1 } else { 3 })
        .call_deadline(deadline)
        .limit("pool", Limit::concurrent(CONNECTIONS as u32).tenant_from_key(tenant_of));
    let builder = builder.register::<InEntity>().register::<InWorker>().register::<InShard>();
    let node = builder.shards::<InShard>("set", 96, ()).start().await?;
    node.ready().await?;

    let capacity = if has_pool { CONNECTIONS as f64 / POOL_WORK.as_secs_f64() } else { thread_capacity() };
    let start = node.entity::<InEntity>("start").within(Duration::from_secs(30)).common_start().await?;
    let lead = start.duration_since(SystemTime::now());
    sleep(lead.map_err(|_| "this node was ready 5 s after another; measure on a quiet machine")?).await;

    let address = node.http_address().ok_or("the node serves no HTTP")?;
    let probes = tokio::task::spawn_blocking(move || probe(address, peak));
    let quiet = (case == Case::Tenants).then(|| tokio::spawn(arrive_quietly(node.clone(), peak, capacity)));
    let calls = tokio::spawn(arrive(node.clone(), peak, capacity, port.parse()?)).await?;
    println!("{capacity}\n{calls}\n{}", probes.await?);
    if let Some(quiet) = quiet {
        println!("{}", quiet.await?);
    }

    // The other nodes may still have calls to this one.
    sleep(Duration::from_millis(500)).await;
    Ok(())
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Case {
    UndeclaredPool,
    DeclaredPool,
    Tenants,
    Threads,
}

#[derive(Clone, Copy)]
struct Peak {
    case: Case,
    load: f64,
    seconds: f64,
    /// Time for which calls continue after the peak.
    seconds_after: f64,
    deadline: f64,
}

/// The keys of the busy tenant have no prefix.
fn tenant_of(key: &str) -> &str {
    key.split_once(':').map_or("busy", |(tenant, _)| tenant)
}

fn thread_capacity() -> f64 {
    let mut trials = [Duration::ZERO; TRIALS];
    for took in &mut trials {
        let begun = Instant::now();
        thread::sleep(THREAD_WORK);
        *took = begun.elapsed();
    }
    trials.sort_unstable();
    1.0 / trials[TRIALS / 2].as_secs_f64()
}

/// Starts calls at even intervals, whether or not replies come. Returns a line for each.
async fn arrive(node: Node, peak: Peak, capacity: f64, port: usize) -> String {
    let begun = Instant::now();
    let mut calls = JoinSet::new();
    let mut start = -peak.deadline;
    while start < peak.seconds + peak.seconds_after {
        let planned = begun + Duration::from_secs_f64(start + peak.deadline);
        if planned > Instant::now() {
            sleep_until(planned).await;
        }

        let node = node.clone();
        let number = port * KEYS / 3 + calls.len();
        calls.spawn(async move {
            let outcome = call(&node, peak, number).await;
            (start, planned.elapsed().as_secs_f64(), outcome)
        });
        start += 1.0 / capacity / if (0.0..peak.seconds).contains(&start) { peak.load } else { 0.5 };
    }

    let lines = calls
        .join_all()
        .await
        .into_iter()
        .map(|(start, took, outcome)| format!("busy {start} {took} {outcome}"));
    lines.collect::<Vec<_>>().join("\n")
}

/// Lets the quiet tenants call in turn during the peak. Returns a line for each call.
async fn arrive_quietly(node: Node, peak: Peak, capacity: f64) -> String {
    let begun = Instant::now() + Duration::from_secs_f64(peak.deadline);
    let mut calls = JoinSet::new();
    let mut start = 0.0;
    while start < peak.seconds {
        let planned = begun + Duration::from_secs_f64(start);
        sleep_until(planned).await;

        let entity = node.entity::<InEntity>(format!("{}:own", calls.len() % QUIET_TENANTS));
        calls.spawn(async move {
            let outcome = outcome_of(&entity.use_declared_pool().await);
            format!("quiet {start} {} {outcome}", planned.elapsed().as_secs_f64())
        });
        start += 1.0 / capacity / QUIET_LOAD;
    }
    calls.join_all().await.join("\n")
}

/// Returns the outcome.
async fn call(node: &Node, peak: Peak, number: usize) -> &'static str {
    let key = (number % KEYS).to_string();
    let key = key.as_str();
    let reply = match (peak.case, number % 3) {
        (Case::UndeclaredPool, _) => node.entity::<InEntity>(key).use_pool().await,
        (Case::DeclaredPool | Case::Tenants, _) => node.entity::<InEntity>(key).use_declared_pool().await,
        (Case::Threads, 0) => node.entity::<InEntity>(key).work().await,
        (Case::Threads, 1) => node.worker::<InWorker>(key).work().await,
        (Case::Threads, _) => node.shard::<InShard>("set", key).work().await,
    };
    outcome_of(&reply)
}

const fn outcome_of(reply: &tumen::Result<()>) -> &'static str {
    match reply {
        Ok(()) => "answered",
        Err(Error::Call(CallError::Overloaded)) => "refused",
        Err(Error::Call(CallError::Timeout { .. })) => "late",
        Err(_) => "failed",
    }
}

/// Probes the node until one deadline after the peak. Returns a line for each probe.
fn probe(address: SocketAddr, peak: Peak) -> String {
    let begun = Instant::now();
    let mut lines = Vec::new();
    while begun.elapsed().as_secs_f64() < peak.seconds + 2.0 * peak.deadline {
        let sent = Instant::now();
        let outcome = if is_ready(address).unwrap_or(false) { "answered" } else { "failed" };
        let start = (sent - begun).as_secs_f64() - peak.deadline;
        lines.push(format!("probe {start} {} {outcome}", sent.elapsed().as_secs_f64()));
        thread::sleep(Duration::from_millis(100));
    }
    lines.join("\n")
}

fn is_ready(address: SocketAddr) -> std::io::Result<bool> {
    let mut stream = TcpStream::connect(address)?;
    stream.set_read_timeout(Some(Duration::from_secs(5)))?;
    stream.write_all(b"GET /ready HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n")?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    Ok(response.starts_with("HTTP/1.1 200"))
}

#[derive(Default, Serialize, Deserialize)]
struct InEntity {
    calls: u64,
    start: Option<SystemTime>,
}

#[tumen::entity("entity")]
impl InEntity {
    /// Returns the time at which all nodes begin their calls. The shards are spread by then.
    fn common_start(&mut self) -> SystemTime {
        *self.start.get_or_insert_with(|| SystemTime::now() + Duration::from_secs(5))
    }

    async fn use_pool(&mut self) {
        let _connection = POOL.acquire().await;
        sleep(POOL_WORK).await;
        self.calls += 1;
    }

    #[limit("pool")]
    async fn use_declared_pool(&mut self) {
        self.use_pool().await;
    }

    fn work(&mut self) {
        thread::sleep(THREAD_WORK);
        self.calls += 1;
    }
}

#[derive(Default)]
struct InWorker;

#[tumen::worker("worker")]
impl InWorker {
    fn work(&mut self) {
        thread::sleep(THREAD_WORK);
    }
}

#[derive(Default)]
struct InShard;

#[tumen::child("shard")]
impl InShard {
    fn work(&mut self) {
        thread::sleep(THREAD_WORK);
    }
}
