//! Async functions that run once in the cluster: `singleton_task`, `sharded_task` and `scheduled_task`.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use tokio::time::{Instant, sleep};
use tumen::Builder;
use tumen::prelude::*;
use tumen::tasks::{ScheduledRun, TaskContext};
use tumen::testing::TestCluster;

use crate::{SECOND, assert_fails};

const PERIOD: Duration = Duration::from_secs(25);

/// Records each call of a function until its future is dropped.
#[derive(Clone, Default)]
struct Calls(Arc<Mutex<Vec<Call>>>);

#[derive(Clone, Debug)]
struct Call {
    task: String,
    node: tumen::cluster::NodeName,
    token: u64,
    begun_at: Instant,
    dropped_at: Option<Instant>,
}

struct Guard(Calls, usize);

impl Calls {
    fn begin<T>(&self, cx: &TaskContext<T>) -> Guard {
        let mut calls = self.0.lock().unwrap();
        calls.push(Call {
            task: cx.name().to_string(),
            node: cx.node_handle().name().clone(),
            token: cx.fencing_token().0,
            begun_at: Instant::now(),
            dropped_at: None,
        });
        Guard(self.clone(), calls.len() - 1)
    }

    fn all(&self) -> Vec<Call> {
        self.0.lock().unwrap().clone()
    }

    fn running(&self) -> Vec<Call> {
        self.all().into_iter().filter(|call| call.dropped_at.is_none()).collect()
    }

    fn assert_no_overlap(&self) {
        let mut last: BTreeMap<String, Call> = BTreeMap::new();
        for call in self.all() {
            let Some(previous) = last.insert(call.task.clone(), call.clone()) else { continue };
            assert!(previous.dropped_at.is_some_and(|at| at <= call.begun_at), "{previous:?} and {call:?}");
            assert!(previous.token <= call.token, "{previous:?} and {call:?}");
        }
    }
}

impl Drop for Guard {
    fn drop(&mut self) {
        self.0.0.lock().unwrap()[self.1].dropped_at = Some(Instant::now());
    }
}

async fn run_until_stopped<T>(calls: Calls, cx: TaskContext<T>) -> anyhow::Result<()> {
    let _guard = calls.begin(&cx);
    cx.stopping().await;
    Ok(())
}

/// Starts three nodes with one singleton task.
async fn start(seed: u64, adapt: fn(Builder) -> Builder) -> (TestCluster, Calls) {
    let calls = Calls::default();
    let recorded = calls.clone();
    let setup = move |node: Builder| {
        let calls = recorded.clone();
        adapt(node.partitions(1)).singleton_task("importer", move |cx| run_until_stopped(calls.clone(), cx))
    };
    let cluster = TestCluster::new(3).seed(seed).start(setup).await;
    sleep(5 * SECOND).await;
    (cluster, calls)
}

fn host(cluster: &TestCluster, calls: &Calls) -> usize {
    let running = calls.running();
    assert_eq!(running.len(), 1, "{running:?}");
    cluster.number_of(&running[0].node)
}

fn leader(cluster: &TestCluster) -> usize {
    cluster.number_of(&cluster.any_node().runtime().leader().unwrap())
}

#[tokio::test]
async fn an_isolated_node_drops_the_future_before_the_successor_begins() {
    // Without a grace period, the successor starts as soon as the lease has expired.
    let (cluster, calls) = start(1, |node| node.silence_grace(Duration::ZERO)).await;
    let first = host(&cluster, &calls);

    cluster.split(&[first]);
    sleep(10 * SECOND).await;

    assert_ne!(host(&cluster, &calls), first);
    calls.assert_no_overlap();
}

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
async fn the_future_survives_an_election() {
    let (cluster, calls) = start(2, |node| node).await;
    while leader(&cluster) == host(&cluster, &calls) {
        cluster.any_node().admin().move_child("importer").await.unwrap();
        sleep(SECOND).await;
    }
    let count = calls.all().len();
    let host = host(&cluster, &calls);
    let old_leader = leader(&cluster);

    // The slow links make the election outlast the lease.
    cluster.set_latency(Duration::from_millis(50));
    cluster.split(&[old_leader]);
    let mut has_lost_lease = false;
    for _ in 0..1000 {
        sleep(Duration::from_millis(10)).await;
        has_lost_lease |= cluster.node(host).not_ready().is_some();
    }

    assert!(has_lost_lease);
    assert_eq!(calls.all().len(), count);
    assert_eq!(calls.running().len(), 1);
}

#[tokio::test]
async fn a_deploy_moves_the_task_without_the_takeover_delay() {
    let (cluster, calls) = start(3, |node| node).await;
    cluster.rolling_restart().await;

    let all = calls.all();
    assert!(all.len() >= 2, "{all:?}");
    for pair in all.windows(2) {
        assert!(pair[1].begun_at - pair[0].dropped_at.unwrap() < SECOND, "{pair:?}");
    }
    calls.assert_no_overlap();
}

#[tokio::test]
async fn a_return_an_error_and_a_panic_restart_it_with_its_saved_state() {
    async fn misbehave(cx: TaskContext) -> anyhow::Result<()> {
        let starts: u32 = cx.saved()?.unwrap_or(0);
        cx.save(&(starts + 1)).await?;
        match starts {
            0 => Ok(()),
            1 => panic!("out of bounds"),
            2 => Err(anyhow::anyhow!("connection refused").context("cannot import")),
            _ => std::future::pending().await,
        }
    }
    let cluster = TestCluster::new(1)
        .seed(1)
        .start(|node| node.partitions(1).singleton_task("importer", misbehave))
        .await;
    sleep(20 * SECOND).await;

    let node = cluster.node(0);
    assert_eq!(node.which_children("importer", 1).unwrap()[0].restarts, 3);
    let tree = format!("{:?}", node.admin().tree(Default::default()).await);
    assert!(tree.contains("cannot import: connection refused"), "{tree}");
}

#[tokio::test]
async fn health_names_a_task_that_keeps_failing() {
    let setup =
        |node: Builder| node.partitions(1).singleton_task("importer", |_| async { Err("no database") });
    let cluster = TestCluster::new(1).seed(1).start(setup).await;
    sleep(40 * SECOND).await;

    let health = format!("{:?}", cluster.node(0).health());
    assert!(health.contains("importer"), "{health}");
    assert!(health.contains("no database"), "{health}");
}

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
async fn each_shard_runs_once_through_a_partition_and_a_resize() {
    let calls = Calls::default();
    let recorded = calls.clone();
    let setup = move |node: Builder| {
        let calls = recorded.clone();
        node.partitions(1).silence_grace(Duration::ZERO).sharded_task("orders", 6, move |cx| {
            assert!(cx.name().to_string().starts_with(&format!("orders/shard-{}", cx.shard().index())));
            run_until_stopped(calls.clone(), cx)
        })
    };
    let cluster = TestCluster::new(3).seed(4).start(setup).await;
    cluster.wait_for_shards().await;
    sleep(SECOND).await;
    assert_eq!(calls.running().len(), 6);

    cluster.split(&[0]);
    sleep(10 * SECOND).await;
    assert_eq!(calls.running().len(), 6);

    cluster.heal();
    cluster.settle().await;
    cluster.node(1).admin().resize("orders", 4).await.unwrap();
    sleep(10 * SECOND).await;
    assert_eq!(calls.running().len(), 4);
    calls.assert_no_overlap();
}

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
async fn an_interrupted_or_failed_run_is_retried_with_its_due_time() {
    type Completed = Arc<Mutex<Vec<(SystemTime, u32)>>>;

    async fn report(calls: Calls, completed: Completed, cx: TaskContext<ScheduledRun>) -> Result<()> {
        let _guard = calls.begin(&cx);
        let run = cx.scheduled_run();
        sleep(5 * SECOND).await;
        if run.attempt() == 2 {
            return Err(Error::failed("no database"));
        }
        completed.lock().unwrap().push((run.due(), run.attempt()));
        Ok(())
    }

    let calls = Calls::default();
    let completed = Completed::default();
    let shared = (calls.clone(), completed.clone());
    let setup = move |node: Builder| {
        let (calls, completed) = shared.clone();
        node.partitions(1)
            .scheduled_task("report", PERIOD, move |cx| report(calls.clone(), completed.clone(), cx))
    };
    let cluster = TestCluster::new(3).seed(5).start(setup).await;
    sleep(PERIOD + 4 * SECOND).await;

    cluster.split(&[host(&cluster, &calls)]);
    sleep(PERIOD + 10 * SECOND).await;

    let completed = completed.lock().unwrap().clone();
    let first_due = completed[0].0;
    assert_eq!(completed, [(first_due, 3), (first_due + PERIOD, 1)]);
    calls.assert_no_overlap();
}

#[tokio::test]
async fn a_watchdog_restarts_each_form_once_it_hangs() {
    async fn work_then_hang<T>(cx: TaskContext<T>) -> Result<()> {
        let _guard = cx.node_handle().resource::<Calls>()?.begin(&cx);
        for _ in 0..4 {
            sleep(SECOND).await;
            cx.progress();
        }
        std::future::pending().await
    }

    let calls = Calls::default();
    let recorded = calls.clone();
    let setup = move |node: Builder| {
        let node = node
            .partitions(1)
            .provide(recorded.clone())
            .singleton_task("importer", work_then_hang)
            .sharded_task("orders", 1, work_then_hang)
            .scheduled_task("report", SECOND, work_then_hang);
        ["importer", "orders", "report"].iter().fold(node, |node, name| node.task_watchdog(name, 2 * SECOND))
    };
    let _cluster = TestCluster::new(1).seed(1).start(setup).await;
    sleep(10 * SECOND).await;

    let all = calls.all();
    assert_eq!(all.len(), 6, "{all:?}");
    for first in &all[..3] {
        assert_eq!((first.dropped_at.unwrap() - first.begun_at).as_secs(), 6, "{first:?}");
    }
}

#[tokio::test]
async fn the_start_reports_an_invalid_declaration() {
    async fn idle<T>(_: TaskContext<T>) -> Result<()> {
        Ok(())
    }
    let node = || Node::builder("shop", "node-1").memory_only(true).listen("127.0.0.1:0");

    assert_fails(node().singleton_task("two words", idle).start().await, "has an invalid name");
    assert_fails(
        node().scheduled_task("report", "61 * * * *", idle).start().await,
        "has an invalid schedule",
    );
    assert_fails(node().singleton_task("a", idle).sharded_task("a", 2, idle).start().await, "declared twice");
    assert_fails(node().task_watchdog("importer", SECOND).start().await, "is not declared");
    assert_fails(node().echo().singleton_task("echo", idle).start().await, "echo");
}
