//! One to six pods are killed, frozen, cut off and replaced in a random order, while their arbiter has outages.

use tokio::time::sleep;
use tumen::testing::TestCluster;

use super::{TRACES, WINDOW, draw, runs_within, setup, trace};

const PODS_MAX: usize = 6;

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
    let fault = cluster.random(11);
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
        _ => arbiter.heal(),
    }
    if pods.is_empty() {
        pods.push(cluster.add_node().await);
    }
}

async fn run(seed: u64) {
    let mut pods: Vec<usize> = (0..=seed as usize % PODS_MAX).collect();
    let cluster = TestCluster::new(pods.len()).seed(seed).fleet().arbiter().start(setup).await;
    for _ in 0..8 {
        inject_fault(&cluster, &mut pods).await;
        sleep(WINDOW * cluster.random(20) as u32 / 10).await;
        trace("job");
    }

    cluster.heal();
    cluster.arbiter().heal();
    runs_within(&cluster, 6 * WINDOW).await;
    cluster.settle().await;
    runs_within(&cluster, 2 * WINDOW).await;
    draw(&cluster, "job").await;
    cluster.assert_invariants();

    cluster.kill_all().await;
    sleep(WINDOW).await;
    drop(TRACES.take());
}

#[tokio::test]
#[ignore = "slow: .ci/system-tests runs it"]
async fn no_singleton_runs_twice_and_all_pods_continue_without_an_operator() {
    let number = |variable| std::env::var(variable).map_or(1, |text| text.parse::<u64>().unwrap());
    let first = number("TUMEN_ARBITER_FIRST_SEED");
    for seed in first..first + number("TUMEN_ARBITER_SEEDS") {
        run(seed).await;
    }
}
