//! The runs. Each takes its length from a variable, and prints its figures in the middle and at the end.

use std::time::Duration;

use tokio::time::sleep;
use tumen::prelude::*;
use tumen::testing::TestCluster;

use crate::application::{run_round, setup, visit};
use crate::cost::{Cost, Growth, NODES, live_bytes};

/// The bytes by which each run may grow. Bounded tables cause that: the buffers of logs, the last 65,536 dropped calls, and the
/// last 1,024 absent nodes and stores. The simulated network also keeps 2 kB of each node.
const ROUNDS_NOISE: i64 = 2 << 20;
const GENERATIONS_NOISE: i64 = 2 << 20;
const NODES_NOISE: i64 = 16 << 10;

fn setting(variable: &str, default: usize) -> usize {
    std::env::var(variable).map_or(default, |text| text.parse().unwrap())
}

/// Runs this many steps, and returns the figures of the middle and of the end.
async fn run(steps: usize, step: impl AsyncFn(usize), measure: impl AsyncFn() -> Cost) -> Growth {
    let mut costs = Vec::new();
    for half in [0..steps / 2, steps / 2..steps] {
        for nth in half.clone() {
            step(nth).await;
        }
        let cost = measure().await;
        eprintln!("soak: after {}: {cost:?}", half.end);
        costs.push(cost);
    }
    Growth { middle: costs[0], end: costs[1] }
}

/// Waits until the nodes have forgotten what they keep only for a time. They remember other nodes for an hour.
async fn rest(default_seconds: usize) {
    sleep(Duration::from_secs(setting("TUMEN_SOAK_REST", default_seconds) as u64)).await;
}

/// Raft keeps up to 160 entries. Small ones replace those with snapshots, whose number would change the bytes by megabytes.
async fn cut_raft_log(node: &Node) {
    for nth in 0..200 {
        node.cluster_config().set("filler", nth).await.unwrap();
    }
}

/// A node forgets its idle topics all at once, after thousands of new ones. This leads it to that moment.
async fn forget_idle_topics(node: &Node) {
    let prefix = format!("{:?}", node.now());
    for nth in 0..100_000 {
        let before = live_bytes();
        node.topic::<u32>(&format!("{prefix}-{nth}")).unwrap().publish(&0).await.unwrap();
        if live_bytes() < before - (1 << 20) {
            return;
        }
    }
    panic!("{} keeps all topics", node.name());
}

#[tokio::test]
async fn rounds_with_new_names_and_then_generations_of_nodes() {
    let cluster = TestCluster::new(NODES).seed(1).fleet().start(setup).await;
    // The rounds also fill the logs and rings, which the generations would fill too slowly.
    let rounds = run_rounds(&cluster).await;
    let generations = run_generations(&cluster).await;

    cluster.assert_invariants();
    rounds.assert_level(ROUNDS_NOISE);
    generations.assert_level(GENERATIONS_NOISE);
}

async fn run_rounds(cluster: &TestCluster) -> Growth {
    let round = async |nth| {
        let node = |offset| cluster.node((nth + offset) % NODES);
        run_round(&node(0), &node(1), &format!("name-{nth:06}")).await.unwrap();
    };
    let measure = async || {
        rest(120).await;
        for number in 0..NODES {
            forget_idle_topics(&cluster.node(number)).await;
        }
        Cost::of_cluster(cluster).await
    };
    run(setting("TUMEN_SOAK_ROUNDS", 5000), round, measure).await
}

async fn run_generations(cluster: &TestCluster) -> Growth {
    let generation = async |nth: usize| {
        let number = cluster.add_node().await;
        cluster.settle().await;
        visit(&cluster.node(number), &format!("name-{nth:06}")).await.unwrap();

        if nth % 2 == 1 {
            cluster.crash(number).await;
        }
        cluster.remove_node(number).await;
        cluster.settle().await;
        cluster.forget_node(number);
    };
    let measure = async || {
        cut_raft_log(&cluster.node(0)).await;
        rest(3660).await;
        Cost::of_cluster(cluster).await
    };
    run(setting("TUMEN_SOAK_GENERATIONS", 500), generation, measure).await
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_in_one_process() {
    let life = async |nth| {
        let data = tempfile::tempdir().unwrap();
        let builder = Node::builder("soak", format!("node-{nth}"))
            .listen("127.0.0.1:0")
            .http("127.0.0.1:0")
            .set("http_open", "true");
        let builder = if nth % 2 == 1 { builder.data_dir(data.path()) } else { builder.memory_only(true) };
        let node = setup(builder).start().await.unwrap();
        node.ready().await.unwrap();
        run_round(&node, &node, "name").await.unwrap();
        node.stop().await;
    };
    let measure = async || {
        sleep(Duration::from_secs(3)).await;
        Cost::of_process()
    };
    run(setting("TUMEN_SOAK_NODES", 40), life, measure).await.assert_level(NODES_NOISE);
}
