//! Three nodes with one thread each get three times the calls that their handlers can answer.
//!
//! The nodes are processes of this test binary. Each reads orders from its input, and responds with a line of JSON.

use std::io::{BufRead, BufReader, Write};
use std::process::{Child, ChildStdout, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::thread;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use serde::de::DeserializeOwned;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};
use tumen::prelude::*;
use tumen::supervision::ClusterTop;
use tumen_harness::{Http, PATIENCE, check, own_process, ports, wait_until};

const SETUP: &str = "FULL_THREADS_SETUP";
const MILLI: Duration = Duration::from_millis(1);
/// A handler keeps its thread for this long. With less, an unoptimised node would mostly measure itself.
const WORK: Duration = Duration::from_millis(20);
/// Calls a second that one node would answer if only its handlers took time.
const CAPACITY_MAX: u32 = 50;
/// Number of callers on each node: enough to keep the threads busy, and too few to overload them.
const CALLERS: usize = 16;
const DEADLINE: Duration = Duration::from_secs(2);
/// The usual length of an overload, in deadlines.
const PEAK: u32 = 4;

static LEASE_LAPSES: AtomicU32 = AtomicU32::new(0);

/// Keeps the thread, and leaves the CPU to the other nodes.
fn hold_thread() {
    thread::sleep(WORK);
}

#[derive(Default, Serialize, Deserialize)]
struct AnEntity(u32);

#[tumen::entity("entity")]
impl AnEntity {
    #[http]
    fn work(&mut self) {
        hold_thread();
        self.0 += 1;
    }

    async fn work_later(&mut self) {
        sleep(5 * MILLI).await;
        hold_thread();
    }

    fn read(&self) -> u32 {
        hold_thread();
        self.0
    }
}

#[derive(Default)]
struct AWorker;

#[tumen::worker("worker")]
impl AWorker {
    fn work(&mut self) {
        hold_thread();
    }

    fn block(&mut self) {
        thread::sleep(DEADLINE / 2);
    }

    fn time_left(&mut self, cx: &mut Context<Self>) -> Duration {
        cx.deadline().unwrap().saturating_duration_since(Instant::now())
    }
}

#[derive(Default)]
struct AChild;

#[tumen::child("child")]
impl AChild {
    fn work(&mut self) {
        hold_thread();
    }
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
enum Sort {
    Entity,
    AfterAwait,
    Query,
    Worker,
    /// A shard is a child.
    Shard,
    Http,
}

#[derive(Serialize, Deserialize)]
enum Order {
    /// Answered by the number of replies within one deadline, to callers that wait for each.
    KeepBusy { sorts: Vec<Sort> },
    /// Answered by a [`Tally`].
    Offer { sorts: Vec<Sort>, capacity: u32, peak: u32 },
    /// Answered by the time that a call has left after it has waited in a socket.
    CallBlockedNode,
    /// Answered by a text that changes with each lost lease or session.
    Describe,
    /// Fills all CPUs from `spawn_blocking` until the process exits.
    Spin,
}

/// The calls of the last two deadlines of a peak, and those that failed more than one deadline after it.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Tally {
    answered: u32,
    refused_quickly: u32,
    others: u32,
    failed_later: u32,
}

fn run_node(setup: &str) {
    let [listen, http, seed]: [String; 3] = serde_json::from_str(setup).unwrap();
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let builder = Node::builder("full", format!("node-{}", std::process::id()))
        .memory_only(true)
        .join((seed != listen).then_some(seed))
        .listen(listen)
        .http(http)
        .set("http_open", "true")
        .partitions(12)
        .min_nodes(3)
        .call_deadline(DEADLINE);
    let builder = builder.register::<AnEntity>().register::<AWorker>().register::<AChild>();
    let node = runtime.block_on(async { builder.shards::<AChild>("set", 48, ()).start().await }).unwrap();

    for number in 0..100 {
        let sort = [Sort::Shard, Sort::Entity][number as usize % 2];
        wait_until("each actor answers", PATIENCE, || runtime.block_on(call(&node, sort, number)));
    }
    wait_until("three nodes vote", PATIENCE, || check(node.runtime().voters().len() == 3, String::new));
    let lease = node.runtime().lease_guard().clone();
    thread::spawn(move || {
        loop {
            LEASE_LAPSES.fetch_add(u32::from(!lease.is_open()), Ordering::Relaxed);
            thread::sleep(5 * MILLI);
        }
    });

    // The process exits with its parent.
    let mut output = std::io::stdout();
    for line in std::io::stdin().lines() {
        let order = serde_json::from_str(&line.unwrap()).unwrap();
        let answer = runtime.block_on(runtime.spawn(obey(node.clone(), order))).unwrap();
        writeln!(output, "\nanswer {answer}").unwrap();
    }
}

async fn obey(node: Node, order: Order) -> serde_json::Value {
    match order {
        Order::KeepBusy { sorts } => keep_busy(&node, &sorts).await.into(),
        Order::Offer { sorts, capacity, peak } => {
            serde_json::json!(offer(&node, &sorts, capacity, peak).await)
        }
        Order::CallBlockedNode => {
            let is_remote = |key: &String| {
                node.partition_for_key(key.as_str()).unwrap().primary_node.unwrap().as_str()
                    != node.name().as_str()
            };
            let key = (0..100).map(|number| number.to_string()).find(is_remote).unwrap();
            let worker = node.worker::<AWorker>(key.as_str());
            worker.cast().block().unwrap();
            sleep(DEADLINE / 8).await;
            serde_json::json!(worker.time_left().await.unwrap())
        }
        Order::Describe => {
            let mut sessions: Vec<u64> =
                node.runtime().transport().sessions().iter().map(|it| it.number).collect();
            sessions.sort_unstable();
            format!("{LEASE_LAPSES:?} lapses, sessions {sessions:?}").into()
        }
        Order::Spin => {
            for _ in 0..2 * thread::available_parallelism().unwrap().get() {
                tokio::task::spawn_blocking(spin);
            }
            serde_json::Value::Null
        }
    }
}

fn spin() {
    loop {
        std::hint::spin_loop();
    }
}

async fn keep_busy(node: &Node, sorts: &[Sort]) -> u32 {
    // The first replies don't count: the other nodes may not have begun.
    let counted_from = Instant::now() + DEADLINE / 2;
    let counted = counted_from..counted_from + DEADLINE;
    let mut calls = JoinSet::new();
    let mut made = 0;
    let mut answered = 0;

    while Instant::now() < counted.end {
        while calls.len() < CALLERS {
            let node = node.clone();
            let sort = sorts[made as usize % sorts.len()];
            calls.spawn(async move { call(&node, sort, std::process::id() * 700 + made).await });
            made += 1;
        }

        let result = calls.join_next().await.unwrap().unwrap();
        if result.is_ok() && counted.contains(&Instant::now()) {
            answered += 1;
        }
    }
    answered
}

/// Makes calls whether or not replies come: three times the capacity for `peak` deadlines, and then a third of it for two.
async fn offer(node: &Node, sorts: &[Sort], capacity: u32, peak: u32) -> Tally {
    let begun = Instant::now();
    let gap = Duration::from_secs(1) / capacity;
    let mut calls = JoinSet::new();
    let mut start = Duration::ZERO;
    while start < (peak + 2) * DEADLINE {
        sleep_until(begun + start).await;
        let node = node.clone();
        let sort = sorts[calls.len() % sorts.len()];
        let number = std::process::id() * 700 + calls.len() as u32;
        calls.spawn(async move { (start, call(&node, sort, number).await, (begun + start).elapsed()) });
        start += if start < peak * DEADLINE { gap / 3 } else { gap * 3 };
    }

    let mut tally = Tally::default();
    for (start, result, took) in calls.join_all().await {
        let is_answered = result.is_ok() && took <= DEADLINE;
        let is_rejected = result.is_err_and(|code| code == "overloaded");
        let is_counted = ((peak - 2) * DEADLINE..peak * DEADLINE).contains(&start);
        if is_counted && is_answered {
            tally.answered += 1;
        } else if is_counted && is_rejected && took < DEADLINE / 2 {
            tally.refused_quickly += 1;
        } else if is_counted {
            tally.others += 1;
        } else if start >= (peak + 1) * DEADLINE && !is_answered {
            tally.failed_later += 1;
        }
    }
    tally
}

/// An error is the code of the call's.
async fn call(node: &Node, sort: Sort, number: u32) -> std::result::Result<(), String> {
    let key = (number % 2000).to_string();
    let key = key.as_str();
    let result = match sort {
        Sort::Entity => node.entity::<AnEntity>(key).work().await,
        Sort::AfterAwait => node.entity::<AnEntity>(key).work_later().await,
        Sort::Query => node.entity::<AnEntity>(key).read().await.map(drop),
        Sort::Worker => node.worker::<AWorker>(key).work().await,
        Sort::Shard => node.shard::<AChild>("set", key).work().await,
        Sort::Http => return post(node, key).await,
    };
    result.map_err(|err| err.code().to_owned())
}

async fn post(node: &Node, key: &str) -> std::result::Result<(), String> {
    let mut stream = tokio::net::TcpStream::connect(node.http_address().unwrap()).await.unwrap();
    let request =
        format!("POST /entities/entity/{key}/work HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).await.unwrap();

    if response.starts_with("HTTP/1.1 20") {
        return Ok(());
    }
    Err(if response.contains("overloaded") { "overloaded".to_owned() } else { response })
}

struct Process {
    child: Child,
    output: BufReader<ChildStdout>,
    http: String,
}

impl Process {
    fn start(listen: &str, seed: &str) -> Self {
        let http = ports::take();
        let mut command = own_process::command();
        command.env(SETUP, serde_json::json!([listen, http, seed]).to_string());
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        Self { output: BufReader::new(child.stdout.take().unwrap()), child, http }
    }

    fn read<T: DeserializeOwned>(&mut self) -> T {
        let mut lines = (&mut self.output).lines().map(|line| line.unwrap());
        lines.find_map(|line| serde_json::from_str(line.strip_prefix("answer ")?).ok()).unwrap()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

fn start() -> [Process; 3] {
    let addresses = [ports::take(), ports::take(), ports::take()];
    let mut nodes = addresses.each_ref().map(|listen| Process::start(listen, &addresses[0]));
    ask::<String>(&mut nodes, &Order::Describe);
    nodes
}

fn ask<T: DeserializeOwned>(nodes: &mut [Process], order: &Order) -> Vec<T> {
    for node in &mut *nodes {
        writeln!(node.child.stdin.as_mut().unwrap(), "{}", serde_json::json!(order)).unwrap();
    }
    nodes.iter_mut().map(Process::read).collect()
}

/// Probes a node with the timeout of Kubernetes.
fn probe(address: &str, until: Instant) {
    while Instant::now() < until {
        for path in ["/health", "/ready"] {
            let answer = Http::new().get_within(Duration::from_secs(1), address, path).unwrap();
            assert_eq!(answer.status, 200, "{path}: {}", answer.text());
        }
        thread::sleep(200 * MILLI);
    }
}

/// Lets a process run for a quarter of each 100 ms, as a CPU limit of 250m does.
fn throttle(process: Pid, until: Instant) {
    while Instant::now() < until {
        kill_process(process, Signal::STOP).unwrap();
        thread::sleep(75 * MILLI);
        kill_process(process, Signal::CONT).unwrap();
        thread::sleep(25 * MILLI);
    }
}

/// Returns the calls per second that a node handles without overload. That depends on the machine's present speed.
///
/// It starts nodes of its own, so that those of the test meet their peak without knowing what a handler costs.
fn measure_capacity(sorts: &[Sort]) -> u32 {
    let answered: Vec<u32> = ask(&mut start(), &Order::KeepBusy { sorts: sorts.to_vec() });
    let capacity = answered.iter().sum::<u32>().div_ceil(3 * DEADLINE.as_secs() as u32);

    // Otherwise a node that is always slow would pass.
    assert!(capacity >= CAPACITY_MAX / 2, "without overload, a node answers only {capacity} calls a second");
    capacity
}

fn overload(nodes: &mut [Process], sorts: &[Sort], capacity: u32, peak: u32, is_throttled: bool) {
    let before: Vec<String> = ask(nodes, &Order::Describe);
    let until = Instant::now() + (peak + 2) * DEADLINE;
    let tallies: Vec<Tally> = thread::scope(|scope| {
        for (number, node) in (0..).zip(&*nodes) {
            let address = node.http.clone();
            let process = Pid::from_child(&node.child);
            scope.spawn(move || probe(&address, until));
            if is_throttled {
                // No two nodes run at the same time.
                scope.spawn(move || {
                    thread::sleep(33 * MILLI * number);
                    throttle(process, until);
                });
            }
        }
        ask(nodes, &Order::Offer { sorts: sorts.to_vec(), capacity, peak })
    });

    let sum = |part: fn(&Tally) -> u32| tallies.iter().map(part).sum::<u32>();
    let percent = 100 * sum(|it| it.answered) / (3 * capacity * 2 * DEADLINE.as_secs() as u32);
    eprintln!("{sorts:?}, capacity {capacity}: {percent} %, {tallies:?}");
    assert_eq!(ask::<String>(nodes, &Order::Describe), before);
    // An unoptimised node spends up to a third of its thread on making and rejecting the additional calls.
    assert!(percent >= 60, "it answers only {percent} % of its capacity");
    assert!(sum(|it| it.refused_quickly) > sum(|it| it.others));
    assert_eq!(sum(|it| it.failed_later), 0, "calls still fail a deadline after the peak");
}

#[test]
fn a_full_node_keeps_answering() {
    own_process::play_role(SETUP, run_node);
    let _alone = crate::alone();
    let sorts = [Sort::Http, Sort::Worker, Sort::Shard];
    let capacity = measure_capacity(&sorts);
    let mut nodes = start();

    let left: Vec<Duration> = ask(&mut nodes[..1], &Order::CallBlockedNode);
    assert!(left[0] < DEADLINE * 3 / 4, "a deadline has started anew: {left:?}");
    overload(&mut nodes, &sorts, capacity, PEAK, false);
}

#[test]
fn a_method_that_computes_after_an_await_keeps_answering() {
    own_process::play_role(SETUP, run_node);
    let _alone = crate::alone();
    let capacity = measure_capacity(&[Sort::AfterAwait]);
    // The handlers that began before the first rejection have to finish first, which takes longer on a slow machine.
    overload(&mut start(), &[Sort::AfterAwait], capacity, PEAK + 2, false);
}

#[test]
#[ignore = "it takes two minutes: .ci/full runs it"]
fn each_sort_of_call_keeps_its_rate() {
    own_process::play_role(SETUP, run_node);
    let _alone = crate::alone();
    let mut nodes = start();
    for sort in [Sort::Entity, Sort::AfterAwait, Sort::Query, Sort::Worker, Sort::Shard, Sort::Http] {
        overload(&mut nodes, &[sort], measure_capacity(&[sort]), PEAK, false);
    }
}

#[test]
fn a_cpu_limit_costs_no_lease() {
    own_process::play_role(SETUP, run_node);
    let _alone = crate::alone();
    overload(&mut start(), &[Sort::Entity], CAPACITY_MAX / 4, PEAK, true);
}

#[test]
fn work_in_spawn_blocking_fills_its_node() {
    own_process::play_role(SETUP, run_node);
    let _alone = crate::alone();
    let mut nodes = start();
    ask::<()>(&mut nodes[..1], &Order::Spin);

    wait_until("the node is fuller than an idle one", PATIENCE, || {
        let answer = Http::new().get(&nodes[1].http, "/cluster/top")?;
        let top: ClusterTop = serde_json::from_value(answer.json()).unwrap();
        let fullness = |process: &Process| {
            let name = format!("node-{}", process.child.id());
            let node = top.nodes.iter().find(|it| it.node.as_str() == name);
            node.and_then(|it| it.fullness).ok_or_else(|| format!("{name} has not answered"))
        };

        let busy = fullness(&nodes[0])?;
        let idle = fullness(&nodes[2])?;
        check(busy > idle + 0.25, || format!("{busy} beside {idle}"))
    });
}
