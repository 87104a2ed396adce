//! What an idle cluster sends, and how long a join and a crash take, on virtual time.

use std::collections::BTreeSet;

use tokio::time::{Instant, sleep};
use tumen::Builder;
use tumen::prelude::*;
use tumen::testing::TestCluster;

use crate::SECOND;
use crate::http_client::HttpClient;

const IDLE_SECONDS: u32 = 4;

#[derive(Default, Serialize, Deserialize)]
struct Idle;

impl Entity for Idle {
    const KIND: &'static str = "idle";
}

#[tokio::test]
async fn an_idle_member_of_a_larger_cluster_sends_no_more() {
    let small = measure(6).await;
    let large = measure(12).await;
    assert!(large <= small * 1.1, "{large} messages a second among 12 nodes, and {small} among 6");
}

#[tokio::test]
async fn idle_traffic_does_not_grow_with_the_partitions() {
    let few = idle_bytes(6).await;
    let many = idle_bytes(96).await;
    eprintln!("{few} bytes with 6 partitions, and {many} with 96");
    assert!(many <= few + few / 10);
}

/// Returns the bytes that three nodes send while they rest.
async fn idle_bytes(partitions: u32) -> u64 {
    let setup = move |node: Builder| node.partitions(partitions).entity::<Idle>(|entity| entity);
    let cluster = TestCluster::new(3).seed(1).start(setup).await;
    sleep(3 * SECOND).await;

    let sent = || (0..3).map(|number| cluster.sent_by(number)[1]).sum::<u64>();
    let before = sent();
    sleep(IDLE_SECONDS * SECOND).await;
    sent() - before
}

#[tokio::test]
async fn a_burst_of_five_joins_gives_at_most_two_versions_and_moves_no_primary_twice() {
    let setup = |node: Builder| node.partitions(64).replication(3).entity::<Idle>(|entity| entity);
    let cluster = TestCluster::new(1).seed(1).start(setup).await;
    let before = cluster.node(0).admin().current_epoch();
    for _ in 0..5 {
        cluster.add_node().await;
    }
    cluster.settle().await;
    // A further follow-up would come within this time.
    sleep(2 * SECOND).await;
    let primaries: BTreeSet<usize> = (0..200).map(|key| cluster.primary_of(key.to_string())).collect();
    assert_eq!(primaries.len(), 6);
    let versions = cluster.node(0).admin().current_epoch().0 - before.0;
    assert!(versions <= 2, "five joins made {versions} versions");

    let (_, shown) = HttpClient::of(&cluster).send("GET /partitions", "").await;
    let shown: serde_json::Value = serde_json::from_str(&shown).unwrap();
    let partitions = shown["partitions"].as_array().unwrap();
    assert_eq!(partitions.len(), 64);
    for partition in partitions {
        assert!(partition["epoch"].as_u64().unwrap() <= 2, "{partition}");
    }
    cluster.assert_invariants();
}

#[tokio::test]
async fn a_node_joins_a_single_founder_over_a_slow_link() {
    let cluster = TestCluster::new(1).seed(1).start(|node| node.entity::<Idle>(|entity| entity)).await;
    cluster.set_latency(SECOND / 20);
    let added = cluster.add_node().await;
    sleep(5 * SECOND).await;
    cluster.settle().await;
    assert!((0..100).any(|key| cluster.primary_of(key.to_string()) == added));
    cluster.assert_invariants();
}

#[tokio::test]
#[ignore = "takes minutes; prints a table, see bench/README.md"]
async fn clusters_of_up_to_100_nodes_settle() {
    for nodes in [10, 30, 100] {
        measure(nodes).await;
    }
}

/// Prints the figures of a cluster with four partitions for each node. Returns the median member's messages a second.
async fn measure(nodes: usize) -> f64 {
    let setup = move |node: Builder| node.partitions(4 * nodes as u32).entity::<Idle>(|entity| entity);
    let cluster = TestCluster::new(nodes).seed(1).start(setup).await;
    sleep(2 * SECOND).await;
    let version = cluster.any_node().admin().current_epoch();
    let before: Vec<[u64; 2]> = (0..nodes).map(|number| cluster.sent_by(number)).collect();
    sleep(IDLE_SECONDS * SECOND).await;
    let rate = |number: usize| {
        [0, 1].map(|at| (cluster.sent_by(number)[at] - before[number][at]) as f64 / f64::from(IDLE_SECONDS))
    };
    let mut rates: Vec<[f64; 2]> = (0..nodes).map(rate).collect();
    assert_eq!(cluster.any_node().admin().current_epoch(), version, "an idle cluster changes nothing");
    let (_, shown) = HttpClient::of(&cluster).send("GET /cluster", "").await;
    let shown: serde_json::Value = serde_json::from_str(&shown).unwrap();
    let leader = rates.remove(cluster.number_of(&shown["leader"].as_str().unwrap().parse().unwrap()));
    rates.sort_by(|one, other| one[0].total_cmp(&other[0]));
    let member = rates[rates.len() / 2];

    let begun = Instant::now();
    let added = cluster.add_node().await;
    cluster.settle().await;
    let join = begun.elapsed();
    let begun = Instant::now();
    cluster.crash(added).await;
    cluster.settle().await;
    let [member_rate, leader_rate] =
        [member, leader].map(|[messages, bytes]| format!("{messages:.0}/s, {bytes:.0} B/s"));
    eprintln!(
        "{nodes} nodes: member {member_rate}; leader {leader_rate}; join {join:.2?}; crash {:.2?}",
        begun.elapsed()
    );
    cluster.assert_invariants();
    member[0]
}
