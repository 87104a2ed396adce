//! Pods that find each other through one name, are some milliseconds apart, and are replaced under new names.

mod pauses;
mod throttled_disks;

use std::time::Duration;

use tokio::time::{Instant, sleep};
use tumen::prelude::*;
use tumen::testing::{TestCluster, TestClusterBuilder};
use tumen_actors::platform;
use tumen_core::cluster::placement::coordinator::RebalancePolicy;

use crate::SECOND;
use crate::clients::{leader_first, reason};
use crate::http_client::{HttpClient, http};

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
    start_with(pods, |node| node).await
}

async fn start_with(pods: TestClusterBuilder, setup: fn(tumen::Builder) -> tumen::Builder) -> TestCluster {
    let cluster = pods.fleet().start(move |node| setup(node).register::<Job>().health_interval(SECOND)).await;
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
        fences.push(fence.unwrap_or_else(|err| panic!("job-{nth}: {err}; {:?}", node.health().reasons)));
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
    let cluster = start(TestCluster::new(3).seed(1)).await;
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
    let cluster = start(TestCluster::new(2).seed(1)).await;
    let new = [cluster.add_node().await, cluster.add_node().await];
    cluster.split(&new);
    sleep(5 * SECOND).await;

    let reason = cluster.node(new[0]).not_ready().unwrap().to_string();
    assert!(reason.contains("a cluster may run at") && reason.contains("127.0.0.1:7000"), "{reason}");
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
    let cluster = start(TestCluster::new(5).seed(1)).await;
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
async fn children_survive_surge_pods_that_crash_while_they_join() {
    for lifetime_ms in [400, 900, 3000] {
        let cluster = start(TestCluster::new(3).seed(1)).await;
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
    let lone = start(TestCluster::new(1).seed(1)).await;
    sleep(2 * SECOND).await;
    assert_eq!(lone.node(0).health().reasons, []);
    drop(lone);

    let cluster = start(TestCluster::new(2).seed(1)).await;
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
async fn elections_and_the_lease_adapt_to_slow_disks() {
    let cluster = start(TestCluster::new(3).seed(1).disks()).await;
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

/// Kills all pods but three voters. The leader is among the victims.
async fn kill_all_but_a_majority(cluster: &TestCluster, pods: usize) {
    let voters = cluster.any_node().runtime().voters();
    assert_eq!(voters.len(), 5);
    let mut victims = leader_first(cluster, pods);
    victims.sort_by_key(|number| voters.contains(cluster.node(*number).name()));
    for number in &victims[..pods - 3] {
        cluster.kill(*number).await;
    }
    settle_within(cluster, 10 * SECOND).await;
}

#[tokio::test]
async fn children_survive_all_but_three_voters_of_seven_pods() {
    let cluster = start(TestCluster::new(7).seed(1)).await;
    sleep(2 * SECOND).await;

    kill_all_but_a_majority(&cluster, 7).await;
    instances(&cluster.any_node()).await;
    cluster.assert_invariants();
}

#[tokio::test]
async fn directories_follow_the_votes_even_without_a_rebalance() {
    let manual = |node: tumen::Builder| node.rebalance(RebalancePolicy::Manual);
    let cluster = start_with(TestCluster::new(8).seed(1), manual).await;
    assert_eq!(http(&cluster, 0, "POST /partitions/rebalance", &[], "").await.0, 200);
    sleep(3 * SECOND).await;
    let health = cluster.node(0).health();
    assert!(
        health.balance.iter().all(|(_, it)| it.copy_moves + it.primary_moves == 0),
        "{:?}",
        health.balance
    );

    for voter in cluster.node(0).runtime().voters().iter().take(2) {
        cluster.kill(cluster.number_of(voter)).await;
    }
    sleep(6 * SECOND).await;

    kill_all_but_a_majority(&cluster, 8).await;
    instances(&cluster.any_node()).await;
    cluster.assert_invariants();
}

#[tokio::test]
async fn lost_directories_are_listed_and_noted_in_answers_about_names() {
    let cluster = start(TestCluster::new(3).seed(1)).await;
    // With two witnesses the voters outlast the directories.
    cluster.deploy(|node| node.weight(0));
    cluster.add_node().await;
    let witness = cluster.add_node().await;
    sleep(4 * SECOND).await;
    cluster.kill(1).await;
    cluster.kill(2).await;
    sleep(4 * SECOND).await;

    let (_, lost) = http(&cluster, witness, "GET /partitions?lost=true&group=names", &[], "").await;
    // The others have kept their primary, and are stalled.
    assert!((10..=11).contains(&lost.matches(r#""lost":true"#).count()), "{lost}");
    assert_eq!(caveat(&cluster, witness, "GET /children").await, "200 names_lost");
    assert_eq!(caveat(&cluster, witness, "GET /registry/nobody").await, "503 names_lost");
    assert_eq!(caveat(&cluster, witness, "GET /partitions").await, "200 none");

    for id in tumen_core::names::directories() {
        cluster.node(0).admin().accept_loss(id).await.unwrap();
    }
    instances(&cluster.node(0)).await;
    // A partition counts as found after 2 s.
    sleep(3 * SECOND).await;
    assert_eq!(caveat(&cluster, 0, "GET /children").await, "200 none");
}

#[tokio::test]
async fn a_pod_takes_the_name_of_its_host_and_the_port_of_its_seed() {
    let pod = |_| Node::fleet("shop").join(["shop-nodes:7345"]).bootstrap_expect(1);
    let cluster = start_with(TestCluster::new(1).seed(1), pod).await;
    let node = cluster.node(0);
    assert_eq!(Some(node.name().to_string()), platform::host_name());
    assert_eq!(node.config().listen.0.port, 7345);
    instances(&node).await;
}
