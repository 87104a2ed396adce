//! One to six pods are stopped, killed, frozen, cut off and replaced in a random order, while their arbiter has outages.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{Instant, sleep, timeout};
use tumen::testing::TestCluster;

use super::{BEAT, Job, SECOND, TRACES, WINDOW, draw, runs_within, setup, trace};

const PODS_MAX: usize = 6;

/// What a client knows about the singleton's saved count.
#[derive(Default)]
struct Ledger {
    /// The last value that was acknowledged.
    last: u64,
    /// A value that the copy has had time to receive. No loss reaches behind it, not even a stale pod's takeover.
    floor: u64,
    /// The times of all losses that the record has named.
    losses: BTreeSet<String>,
    /// Their number before the last value was drawn.
    losses_before: usize,
}

impl Ledger {
    async fn wait(&mut self, cluster: &TestCluster, time: Duration) {
        let end = Instant::now() + time;
        loop {
            let record = cluster.arbiter().record().unwrap_or_default();
            self.losses.extend(record.split(' ').find(|it| it.starts_with("loss_time=")).map(str::to_owned));
            if Instant::now() >= end {
                return;
            }
            sleep(BEAT).await;
        }
    }

    /// Draws a value through a pod, if that answers soon.
    async fn draw(&mut self, cluster: &TestCluster, pod: usize) {
        self.wait(cluster, Duration::ZERO).await;
        let losses_before = self.losses.len();
        let Ok(Ok(value)) = timeout(SECOND / 2, cluster.node(pod).child::<Job>("job").draw()).await else {
            return;
        };

        assert!(value > self.floor, "{value} after {}, which the copy had", self.floor);
        if value <= self.last {
            // The loss of a partition is named by the next renewal.
            self.wait(cluster, WINDOW / 2).await;
            assert!(
                self.losses.len() > self.losses_before,
                "{value} after {}, and no loss is named",
                self.last
            );
        }
        self.last = value;
        self.losses_before = losses_before;
    }

    /// Ends all faults, and lets the copy catch up.
    async fn calm(&mut self, cluster: &TestCluster, pods: &[usize]) {
        cluster.heal();
        cluster.arbiter().heal();
        runs_within(cluster, 6 * WINDOW).await;
        cluster.settle().await;
        runs_within(cluster, 2 * WINDOW).await;

        self.draw(cluster, pods[0]).await;
        self.floor = draw(cluster, "job").await;
        self.last = self.floor;
        self.wait(cluster, WINDOW).await;
    }
}

/// Returns one pod, all of them, or any number in between.
fn some_of(cluster: &TestCluster, pods: &[usize]) -> Vec<usize> {
    let mut chosen = pods.to_vec();
    for _ in 0..cluster.random(pods.len()) {
        chosen.remove(cluster.random(chosen.len()));
    }
    chosen
}

async fn inject_fault(cluster: &TestCluster, pods: &mut Vec<usize>) {
    let arbiter = cluster.arbiter();
    let victims = some_of(cluster, pods);
    let cut_from_arbiter = || victims.iter().for_each(|pod| arbiter.cut_off(*pod));
    let fault = cluster.random(13);
    eprintln!("fault {fault} for {victims:?} of {pods:?} at {:?}", arbiter.record());

    if pods.len() < PODS_MAX && cluster.random(2) == 0 {
        pods.push(cluster.add_node().await);
    }
    match fault {
        0 | 1 => {
            for pod in &victims {
                cluster.kill(*pod).await;
            }
            pods.retain(|pod| !victims.contains(pod));
        }
        2 => {
            cluster.stop(victims[0]).await;
            pods.retain(|pod| *pod != victims[0]);
        }
        3 => {
            victims.iter().for_each(|pod| cluster.freeze(*pod));
            cut_from_arbiter();
        }
        4 => {
            cluster.split(&victims);
            cut_from_arbiter();
        }
        5 => cluster.split(&victims),
        6 => arbiter.stop(),
        7 => arbiter.lose_answers(),
        8 => cluster.heal(),
        9 => drop(join_all(pods.drain(..).map(|pod| cluster.stop(pod))).await),
        10 => {
            cluster.kill_all().await;
            pods.clear();
        }
        _ => arbiter.heal(),
    }
    if pods.is_empty() {
        pods.push(cluster.add_node().await);
    }
}

async fn run(seed: u64) {
    let mut pods: Vec<usize> = (0..=seed as usize % PODS_MAX).collect();
    let cluster = TestCluster::new(pods.len()).seed(seed).fleet().arbiter().start(setup).await;
    let mut ledger = Ledger::default();
    eprintln!("seed {seed}");
    for step in 0..8 {
        if step % 4 == 0 {
            ledger.calm(&cluster, &pods).await;
        }
        ledger.draw(&cluster, pods[cluster.random(pods.len())]).await;

        inject_fault(&cluster, &mut pods).await;
        ledger.wait(&cluster, WINDOW * cluster.random(20) as u32 / 10).await;
        trace("job");
    }

    ledger.calm(&cluster, &pods).await;
    cluster.assert_invariants();

    cluster.kill_all().await;
    sleep(WINDOW).await;
    drop(TRACES.take());
}

#[tokio::test]
async fn no_singleton_runs_twice_and_all_pods_continue_without_an_operator() {
    for seed in tumen_harness::storm_seeds(1, 30) {
        run(seed).await;
    }
}
