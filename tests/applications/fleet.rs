//! Pods that find each other through one name, are some milliseconds apart, and are replaced under new names.

use std::time::Duration;

use tokio::time::{Instant, sleep};
use tumen::prelude::*;
use tumen::testing::{TestCluster, TestClusterBuilder};

use crate::SECOND;
use crate::clients::{leader_first, reason};
use crate::http_client::HttpClient;

const CHILDREN: usize = 30;

struct Job;

#[tumen::child("job")]
impl Job {
    fn start(_cx: &ChildContext<Self>) -> Result<Self> {
        Ok(Self)
    }

    fn instance(&mut self, cx: &ChildContext<Self>) -> u64 {
        cx.fence().0
    }
}

async fn start(pods: TestClusterBuilder) -> TestCluster {
    let cluster = pods.fleet().start(|node| node.register::<Job>().health_interval(SECOND)).await;
    for nth in 0..CHILDREN {
        cluster.node(0).start_child::<Job>(format!("job-{nth}"), ()).await.unwrap();
    }
    cluster.set_latency(Duration::from_millis(10));
    cluster
}

/// Calls all children, and returns the fences of their instances.
async fn instances(node: &Node) -> Vec<u64> {
    let mut fences = Vec::new();
    for nth in 0..CHILDREN {
        let fence = node.child::<Job>(format!("job-{nth}")).instance().await;
        fences.push(fence.unwrap_or_else(|why| panic!("job-{nth}: {why}; {:?}", node.health().reasons)));
    }
    fences
}

async fn settle_within(cluster: &TestCluster, limit: Duration) {
    let begun = Instant::now();
    cluster.settle().await;
    assert!(begun.elapsed() < limit, "it took {:?}", begun.elapsed());
}

/// Returns the status and the caveat of a response.
async fn caveat(cluster: &TestCluster, number: usize, request: &str) -> String {
    let response = HttpClient::at(cluster, number).open(request, &[], "").await;
    let caveat = response.headers().get("x-tumen-caveat").map_or("none", |it| it.to_str().unwrap());
    format!("{} {caveat}", response.status().as_u16())
}

#[tokio::test]
async fn a_rolling_deploy_through_one_name_keeps_all_children() {
    let cluster = start(TestCluster::new(3)).await;
    for old in 0..3 {
        cluster.add_node().await;
        settle_within(&cluster, 8 * SECOND).await;
        cluster.stop(old).await;
    }

    settle_within(&cluster, 8 * SECOND).await;
    instances(&cluster.any_node()).await;
    cluster.assert_invariants();
}

#[tokio::test]
async fn new_pods_that_reach_only_each_other_found_nothing_and_say_so() {
    let cluster = start(TestCluster::new(2)).await;
    let new = [cluster.add_node().await, cluster.add_node().await];
    cluster.split(&new);
    sleep(5 * SECOND).await;

    let why = cluster.node(new[0]).not_ready().unwrap().to_string();
    assert!(why.contains("a cluster may run at") && why.contains("127.0.0.1:7000"), "{why}");
    assert_eq!(caveat(&cluster, new[0], "GET /children").await, "503 not_joined");
    assert_eq!(caveat(&cluster, new[1], "GET /partitions").await, "200 not_joined");

    cluster.heal();
    settle_within(&cluster, 8 * SECOND).await;
    instances(&cluster.node(new[0])).await;
    assert_eq!(caveat(&cluster, new[0], "GET /children").await, "200 none");

    cluster.split(&new[..1]);
    sleep(5 * SECOND).await;
    assert_eq!(caveat(&cluster, new[0], "GET /children").await, "200 cut_off");
}

#[tokio::test]
async fn children_survive_two_of_five_pods() {
    let cluster = start(TestCluster::new(5)).await;
    for number in &leader_first(&cluster, 5)[..2] {
        cluster.kill(*number).await;
    }
    cluster.add_node().await;
    let new = cluster.add_node().await;

    settle_within(&cluster, 10 * SECOND).await;
    instances(&cluster.node(new)).await;
    cluster.assert_invariants();
}

#[tokio::test]
#[ignore = "slow: .ci/system-tests runs it"]
async fn children_survive_surge_pods_that_crash_while_they_join() {
    for lifetime_ms in [400, 900, 3000] {
        let cluster = start(TestCluster::new(3)).await;
        let surge = [cluster.add_node().await, cluster.add_node().await];
        sleep(Duration::from_millis(lifetime_ms)).await;
        for number in surge {
            cluster.kill(number).await;
        }

        sleep(2 * SECOND).await;
        settle_within(&cluster, 8 * SECOND).await;
        instances(&cluster.node(0)).await;
    }
}

#[tokio::test]
async fn one_or_two_pods_are_healthy_and_a_replacement_is_ready_at_once() {
    let lone = start(TestCluster::new(1)).await;
    sleep(2 * SECOND).await;
    assert_eq!(lone.node(0).health().reasons, []);
    drop(lone);

    let cluster = start(TestCluster::new(2)).await;
    let nodes = leader_first(&cluster, 2);
    sleep(2 * SECOND).await;
    assert_eq!(cluster.node(0).health().reasons, []);

    cluster.kill(nodes[1]).await;
    sleep(2 * SECOND).await;
    assert!(reason(&cluster, nodes[0], "copies_missing").is_some());

    let new = cluster.add_node().await;
    settle_within(&cluster, 3 * SECOND).await;
    instances(&cluster.node(new)).await;
}

#[tokio::test]
#[ignore = "slow: .ci/system-tests runs it"]
async fn elections_and_the_lease_adapt_to_slow_disks() {
    let cluster = start(TestCluster::new(3).disks()).await;
    (0..3).for_each(|number| cluster.slow_disk(number, Duration::from_millis(400)));
    sleep(15 * SECOND).await;
    assert!(reason(&cluster, 0, "disk_slow").unwrap().contains("400 ms"));

    cluster.kill(leader_first(&cluster, 3)[0]).await;
    settle_within(&cluster, 20 * SECOND).await;
    sleep(5 * SECOND).await;
    let node = cluster.any_node();
    let before = instances(&node).await;
    let term = node.snapshot().unwrap().term;

    // A join takes many commits, and a change of the voters.
    cluster.add_node().await;
    for _ in 0..200 {
        sleep(SECOND / 10).await;
        assert!(node.runtime().lease_guard().is_open(), "{:?}", node.not_ready());
    }
    settle_within(&cluster, 10 * SECOND).await;
    assert_eq!(node.snapshot().unwrap().term, term);
    assert_eq!(instances(&node).await, before);
}
