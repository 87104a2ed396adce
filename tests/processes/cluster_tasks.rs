//! Each form of a task through a partition, an election, a kill and a deploy, on real processes.
//!
//! Each call of the function locks a file until its future is dropped or its process exits. So the operating system detects an
//! overlap.

use std::fs::File;
use std::io::Write;
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use tumen::prelude::*;
use tumen::tasks::{ScheduledRun, TaskContext};
use tumen_harness::{Cluster, Options, PATIENCE, check, wait_until};

use crate::supervised_children::start_application_with;

/// In the working directory, which all nodes share.
const CALLS: &str = "calls.jsonl";
const OVERLAP: &str = "overlap";

/// One call of a function.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Call {
    node: String,
    token: u64,
    /// The due time of a run, or the index of a shard.
    work: u64,
}

fn begin<T>(cx: &TaskContext<T>, work: u64) -> anyhow::Result<File> {
    let lock = File::create(format!("{}.lock", cx.name()).replace('/', "-"))?;
    if lock.try_lock().is_err() {
        std::fs::write(OVERLAP, cx.name().to_string())?;
    }

    let call = Call { node: cx.node_handle().name().to_string(), token: cx.fencing_token().0, work };
    let line = serde_json::to_string(&call)? + "\n";
    File::options().create(true).append(true).open(CALLS)?.write_all(line.as_bytes())?;
    Ok(lock)
}

async fn run_until_stopped<T>(work: u64, cx: TaskContext<T>) -> anyhow::Result<()> {
    let _lock = begin(&cx, work)?;
    cx.stopping().await;
    Ok(())
}

/// Never notices the stop signal.
async fn block(cx: TaskContext) -> anyhow::Result<()> {
    let lock = begin(&cx, 0)?;
    let work = move || {
        let _lock = lock;
        std::thread::sleep(Duration::from_secs(3600));
    };
    Ok(cx.spawn_blocking(work).await?)
}

/// Completes once the test has created a file with the run's due time.
async fn run_until_released(cx: TaskContext<ScheduledRun>) -> anyhow::Result<()> {
    let due = cx.scheduled_run().due().duration_since(UNIX_EPOCH)?.as_secs();
    let _lock = begin(&cx, due)?;
    while !Path::new(&due.to_string()).exists() {
        anyhow::ensure!(!cx.is_stopping(), "interrupted");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    Ok(())
}

fn run_node(declare: fn(tumen::Builder) -> tumen::Builder) {
    tracing_subscriber::fmt().with_writer(std::io::stderr).with_ansi(false).with_env_filter("warn").init();
    std::thread::spawn(|| {
        // The end of stdin means that the test is over.
        drop(std::io::stdin().read_line(&mut String::new()));
        std::process::exit(0);
    });
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let node = Node::builder("tasks", "nameless").partitions(4).bootstrap_expect(3).env();
        // Without a grace period, a successor starts as early as it ever can.
        let node = declare(node.silence_grace(Duration::ZERO));
        node.start().await.unwrap().run_until_signal().await.unwrap();
    });
}

/// Follows the singleton, the first shard, or the present run of the schedule.
struct Trial {
    cluster: Cluster,
    is_scheduled: bool,
}

impl Trial {
    fn run(run_node: fn(&str), is_scheduled: bool) {
        let cluster = start_application_with(run_node, Options::default().proxies());
        let mut trial = Self { cluster, is_scheduled };

        trial.interrupt(Self::isolate, Self::heal);
        trial.interrupt(Cluster::kill9, Cluster::launch);
        trial.interrupt(Cluster::terminate, Cluster::launch);
        trial.elect_another_leader();

        assert_eq!(std::fs::read_to_string(trial.cluster.dir().join(OVERLAP)).ok(), None);
    }

    /// Applies a fault to the node of the present call, and checks that another node takes over the same work.
    fn interrupt(&mut self, fault: fn(&mut Cluster, usize), repair: fn(&mut Cluster, usize)) {
        let before = self.wait_for_call(|_| true);
        let host = self.cluster.number_of(&before.node);

        fault(&mut self.cluster, host);
        let after = self.wait_for_call(|call| call.node != before.node);
        assert_eq!(after.work, before.work);
        assert!(after.token > before.token, "{after:?} after {before:?}");

        self.complete(&after);
        repair(&mut self.cluster, host);
        self.wait_until_calm();
    }

    fn elect_another_leader(&mut self) {
        let leader = |trial: &Self| trial.cluster.leader(0);
        while self.cluster.number_of(&self.wait_for_call(|_| true).node) == leader(self) {
            self.interrupt(Self::isolate, Self::heal);
        }
        let before = self.wait_for_call(|_| true);
        let host = self.cluster.number_of(&before.node);
        let old_leader = leader(self);

        Self::isolate(&mut self.cluster, old_leader);
        wait_until("the old leader is lost", PATIENCE, || {
            let shown = self.cluster.try_get(host, "/cluster")?;
            check(tumen_harness::up(&shown).len() == 2, || shown.to_string())
        });
        // Any successor has begun after this time.
        std::thread::sleep(Duration::from_secs(4));

        assert_eq!(self.wait_for_call(|_| true), before);
        self.complete(&before);
    }

    /// Lets a scheduled run complete, and waits for the next one.
    fn complete(&self, run: &Call) {
        if self.is_scheduled {
            File::create(self.cluster.dir().join(run.work.to_string())).unwrap();
            self.wait_for_call(|call| call.work > run.work);
        }
    }

    /// Waits until each node has its share of the shards again.
    fn wait_until_calm(&self) {
        self.cluster.wait_until_settled();
        self.cluster.wait_for_voters(3);
        wait_until("the shards are even", PATIENCE, || {
            let shown = self.cluster.try_get(0, "/cluster/shards")?;
            let Some(shards) = shown["sets"][0]["shards"].as_array() else { return Ok(()) };
            let running = shards.iter().filter(|shard| shard["status"] == "running");
            let nodes: std::collections::BTreeSet<_> = running.map(|shard| shard["node"].as_str()).collect();
            check(nodes.len() == 3, || shown.to_string())?;
            let first = self.last_call().ok_or("no call")?;
            check(shards[0]["node"] == first.node, || shown.to_string())
        });
    }

    fn wait_for_call(&self, is_wanted: impl Fn(&Call) -> bool) -> Call {
        wait_until("the function is called", PATIENCE, || {
            let last = self.last_call();
            last.clone().filter(&is_wanted).ok_or(format!("the last call is {last:?}"))
        })
    }

    fn last_call(&self) -> Option<Call> {
        let text = std::fs::read_to_string(self.cluster.dir().join(CALLS)).ok()?;
        let mut calls = text.lines().filter_map(|line| serde_json::from_str::<Call>(line).ok());
        calls.rfind(|call| self.is_scheduled || call.work == 0)
    }

    fn isolate(cluster: &mut Cluster, number: usize) {
        cluster.cut(number, &[(number + 1) % 3, (number + 2) % 3]);
    }

    fn heal(cluster: &mut Cluster, _: usize) {
        cluster.heal();
    }
}

#[test]
fn a_singleton_task_never_overlaps() {
    Trial::run(|_| run_node(|node| node.singleton_task("importer", |cx| run_until_stopped(0, cx))), false);
}

#[test]
fn a_sharded_task_never_overlaps() {
    fn declare(node: tumen::Builder) -> tumen::Builder {
        node.sharded_task("orders", 3, |cx| run_until_stopped(cx.shard().index().into(), cx))
    }
    Trial::run(|_| run_node(declare), false);
}

#[test]
fn a_scheduled_task_never_overlaps_and_loses_no_run() {
    fn declare(node: tumen::Builder) -> tumen::Builder {
        node.scheduled_task("report", Duration::from_secs(1), run_until_released)
    }
    Trial::run(|_| run_node(declare), true);
}

#[test]
fn blocking_work_ends_with_its_process_before_a_successor_begins() {
    let run_node = |_: &str| run_node(|node| node.singleton_task("importer", block));
    let cluster = start_application_with(run_node, Options::default().proxies());
    let mut trial = Trial { cluster, is_scheduled: false };

    let faults: [fn(&mut Cluster, usize); 2] =
        [|cluster, host| cluster.node(host).terminate(), Trial::isolate];
    for fault in faults {
        let before = trial.wait_for_call(|_| true);
        let host = trial.cluster.number_of(&before.node);
        fault(&mut trial.cluster, host);
        trial.cluster.node_mut(host).wait_for_end(PATIENCE);
        trial.wait_for_call(|call| call.node != before.node);
        let log = trial.cluster.node(host).log();
        assert!(log.contains("importer") && log.contains("process exits"), "{log}");

        trial.cluster.heal();
        trial.cluster.launch(host);
        trial.wait_until_calm();
    }
    assert_eq!(std::fs::read_to_string(trial.cluster.dir().join(OVERLAP)).ok(), None);
}
