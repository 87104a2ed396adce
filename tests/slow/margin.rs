//! What a cluster can lose: what it reports about that, and what keeps the margin through deploys, stops and drains.

mod storm;
mod wave_storm;

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use serde_json::Value;
use tokio::time::{Instant, sleep};
use tumen::Builder;
use tumen::admin::{ConsequenceKind, Margin};
use tumen::cluster::NodeName;
use tumen::testing::TestCluster;

use crate::http_client::http;
use crate::kinds::{AddCredits, Kind, Sums, register};
use crate::{SECOND, assert_fails};

fn setup(node: Builder) -> Builder {
    register(node, &[Kind::Credits])
}

/// Starts `count` nodes with disks. Each letter is the zone of a node, also of one that is added later. `-` stands for none.
async fn start(count: usize, zones: &str, setup: fn(Builder) -> Builder) -> TestCluster {
    let mut builder = TestCluster::new(count).seed(1).disks();
    for (number, zone) in zones.chars().enumerate().filter(|(_, zone)| *zone != '-') {
        builder = builder.zone(number, &zone.to_string());
    }
    builder.start(setup).await
}

fn names(cluster: &TestCluster, numbers: &[usize]) -> Vec<NodeName> {
    numbers.iter().map(|number| cluster.node(*number).name().clone()).collect()
}

fn leader(cluster: &TestCluster) -> usize {
    cluster.number_of(&cluster.any_node().runtime().leader().unwrap())
}

/// Waits for a margin that meets a condition.
async fn margin_within(
    cluster: &TestCluster,
    within: Duration,
    condition: impl Fn(&Margin) -> bool,
) -> Margin {
    let deadline = Instant::now() + within;
    loop {
        match cluster.any_node().admin().margin().await {
            Ok(margin) if condition(&margin) => return margin,
            other => assert!(Instant::now() < deadline, "{other:?}"),
        }
        sleep(SECOND / 4).await;
    }
}

async fn get(cluster: &TestCluster, path: &str) -> (u16, Value) {
    let (status, body) = http(cluster, 0, &format!("GET {path}"), &[], "").await;
    (status, serde_json::from_str(&body).unwrap())
}

async fn metrics(cluster: &TestCluster) -> String {
    http(cluster, leader(cluster), "GET /metrics", &[], "").await.1
}

#[tokio::test]
async fn after_a_deploy_zone_by_zone_the_cluster_survives_each_zone_again() {
    let cluster = start(9, "aaabbbccc", setup).await;
    let mut sums = Sums::default();
    sums.add_and_check(&cluster.any_node(), &[Kind::Credits]).await;

    for zone in [0..3, 3..6, 6..9] {
        join_all(zone.map(|number| cluster.stop(number))).await;
        cluster.restart_all().await;
    }
    let admin_node = cluster.any_node();
    let fullest = cluster.any_node().runtime().voters().iter().filter(|it| cluster.number_of(it) < 3).count();
    let (zone, numbers) = if fullest >= 3 { ("a", 0..3) } else { ("b", 3..6) };
    let check = admin_node.admin().ok_to_stop_zone(zone).await.unwrap();
    assert_eq!(check.consequences[0].code, ConsequenceKind::NoMajority);

    margin_within(&cluster, 60 * SECOND, |margin| margin.survives.zones == 1).await;
    join_all(numbers.map(|number| cluster.crash(number))).await;
    cluster.settle().await;
    sums.add_and_check(&cluster.any_node(), &[Kind::Credits]).await;
    cluster.any_node().put_meta("after", &1).await.unwrap();
    cluster.assert_invariants();
}

#[tokio::test]
async fn a_zone_that_is_added_later_gets_a_vote_once_it_is_stable() {
    let cluster = start(3, "aabc", setup).await;
    assert_eq!(cluster.node(0).admin().margin().await.unwrap().shortfall, None);

    cluster.add_node().await;
    sleep(8 * SECOND).await;
    assert!(!cluster.node(0).runtime().voters().contains(cluster.node(3).name()));
    assert!(metrics(&cluster).await.contains("\ntumen_margin_short 1\n"));

    let margin = margin_within(&cluster, 10 * SECOND, |margin| margin.shortfall.is_none()).await;
    assert_eq!(margin.message, "survives any 1 node, or any 1 zone");
    assert!(metrics(&cluster).await.contains("\ntumen_margin{of=\"zones\"} 1\n"));
}

#[tokio::test]
async fn a_crash_right_after_an_orderly_stop_loses_no_partition() {
    let long_key = |number: u64| format!("{number:4000}");

    // With four nodes the vote of the stopped one matters too.
    for count in [4, 5] {
        let cluster = TestCluster::new(count).seed(1).start(setup).await;
        let node = cluster.node(2);
        for key in 0..100 {
            node.call(key.to_string(), AddCredits(long_key(key), 1)).await.unwrap();
        }

        cluster.set_bandwidth(Some(500_000));
        cluster.stop(1).await;
        cluster.kill(0).await;
        cluster.set_bandwidth(None);
        cluster.settle().await;

        for key in 0..100 {
            assert_eq!(node.call(key.to_string(), AddCredits(long_key(key), 1)).await.unwrap(), 2);
        }
        cluster.assert_invariants();
    }
}

#[tokio::test]
async fn a_restart_with_a_disk_waits_for_no_copy_and_causes_none() {
    let cluster = start(5, "", setup).await;
    let before = partitions_on(&cluster, 1);

    let begun = Instant::now();
    cluster.stop(1).await;
    assert!(begun.elapsed() < SECOND, "{:?}", begun.elapsed());
    assert_eq!(partitions_on(&cluster, 1), before);
}

#[tokio::test]
async fn a_node_that_has_returned_without_its_data_counts_once_it_has_caught_up() {
    let cluster = start(3, "", setup).await;
    for key in 0..100 {
        cluster.node(0).call(key.to_string(), AddCredits(format!("{key:4000}"), 1)).await.unwrap();
    }
    let [asked, emptied, other] = [0, 1, 2].map(|step| (leader(&cluster) + step) % 3);
    let node = cluster.node(asked);
    let others = names(&cluster, &[other]);

    cluster.set_bandwidth(Some(100_000));
    cluster.lose_disk(emptied).await;
    cluster.restart(emptied).await;
    for _ in 0..30 {
        assert!(!node.admin().ok_to_stop(&others).await.is_ok_and(|check| check.ok));
        sleep(SECOND / 10).await;
    }

    cluster.set_bandwidth(None);
    margin_within(&cluster, 30 * SECOND, |margin| margin.survives.nodes == 1).await;
    assert!(node.admin().ok_to_stop(&others).await.unwrap().ok);
}

#[tokio::test]
async fn missing_and_misspelt_zones_are_reported() {
    let cluster = start(6, "aAbbc-", setup).await;
    let (_, margin) = get(&cluster, "/cluster/margin").await;
    assert_eq!(margin["survives"]["zones"], 0);
    assert_eq!(margin["zone_mistakes"][0], "no zone is set on node-5, although other nodes have one");
    assert_eq!(margin["zone_mistakes"][1], "the zones A and a differ only in case or punctuation");

    let (_, check) = get(&cluster, "/cluster/ok-to-stop?zone=c").await;
    assert_eq!(check["nodes"], serde_json::json!(["node-4", "node-5"]));
}

#[tokio::test]
async fn the_route_answers_for_nodes_and_rejects_what_it_does_not_know() {
    let cluster = start(3, "abc", setup).await;
    assert_eq!(get(&cluster, "/cluster/ok-to-stop?nodes=node-1").await.1["ok"], true);
    let (_, two) = get(&cluster, "/cluster/ok-to-stop?nodes=node-1,node-2").await;
    assert_eq!(two["ok"], false);
    assert_eq!(two["consequences"][0]["code"], "no_majority");

    for (query, status) in [
        ("", 400),
        ("?nodes=node-1&zone=a", 400),
        ("?node=node-1", 400),
        ("?nodes=", 404),
        ("?nodes=x", 404),
        ("?zone=A", 404),
    ] {
        assert_eq!(get(&cluster, &format!("/cluster/ok-to-stop{query}")).await.0, status, "{query}");
    }

    cluster.split(&[0]);
    sleep(2 * SECOND).await;
    assert_fails(cluster.node(0).admin().ok_to_stop(&[]).await, "no leader");
}

#[tokio::test]
async fn a_lost_zone_is_reported_after_its_removal_and_returns_to_its_partitions() {
    let cluster = start(6, "aabbcc", |node| setup(node).partitions(24).rebuild_after(3 * SECOND)).await;
    margin_within(&cluster, 60 * SECOND, |margin| margin.survives.zones == 1).await;
    sleep(2 * SECOND).await;
    let before = [4, 5].map(|number| partitions_on(&cluster, number));

    join_all([4, 5].map(|number| cluster.kill(number))).await;
    sleep(8 * SECOND).await;
    assert_eq!(cluster.any_node().snapshot().unwrap().members.len(), 4);
    let margin = cluster.any_node().admin().margin().await.unwrap();
    assert_eq!(margin.missing_voters.len(), 1);
    assert!(margin.shortfall.unwrap().after_loss);

    cluster.restart_all().await;
    // The previous places are a preference, which a strategy's corrections for balance may override. Chance would give
    // 12.
    let regained = [0, 1].map(|at| partitions_on(&cluster, 4 + at).intersection(&before[at]).count());
    assert!(regained[0] + regained[1] >= 20, "{regained:?} of 24");
    margin_within(&cluster, 60 * SECOND, |margin| margin.shortfall.is_none()).await;
}

#[tokio::test]
async fn the_only_relay_of_a_cut_link_may_not_stop() {
    let cluster = start(3, "abc", setup).await;
    let relay = leader(&cluster);
    let [one, other] = [1, 2].map(|offset| (relay + offset) % 3);
    cluster.cut(one, other);
    let margin = margin_within(&cluster, 30 * SECOND, |margin| margin.message.contains("the cut link")).await;
    assert_eq!((margin.survives.nodes, margin.survives.zones), (0, 0));

    let ask =
        async |number| cluster.node(relay).admin().ok_to_stop(&names(&cluster, &[number])).await.unwrap();
    assert_eq!(ask(relay).await.consequences[0].code, ConsequenceKind::LinksWithoutRelay);
    assert!(ask(one).await.ok);

    cluster.heal();
    margin_within(&cluster, 30 * SECOND, |margin| margin.survives.zones == 1).await;
}

#[tokio::test]
async fn draining_the_leader_ends_no_lease() {
    let cluster = TestCluster::new(6).seed(1).start(setup).await;
    // The start of a voter counts as a contact with a leader.
    sleep(2 * SECOND).await;

    for round in 0..4 {
        let node = cluster.node(leader(&cluster));
        let watch_leases = async {
            for _ in 0..300 {
                let lacks_lease = |number: &usize| !cluster.node(*number).runtime().lease_guard().is_open();
                assert_eq!((0..6).find(lacks_lease), None, "round {round}");
                sleep(SECOND / 200).await;
            }
        };
        tokio::join!(node.admin().drain(), watch_leases).0.unwrap();

        assert!(!node.runtime().voters().contains(node.name()));
        node.admin().undrain_node(node.name()).await.unwrap();
        cluster.settle().await;
    }
}

/// The partitions of which a node should have a replica.
fn partitions_on(cluster: &TestCluster, number: usize) -> BTreeSet<u32> {
    let partitions = cluster.any_node().admin().partitions_for_node(&format!("node-{number}")).unwrap();
    partitions.iter().map(|partition| partition.id.index).collect()
}
