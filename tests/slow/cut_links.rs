//! Nodes that run and reach others, but not each other.

use tokio::time::sleep;
use tumen::health::Status;
use tumen::kv::{Get, Put, Value};
use tumen::names::echo::{Echo, Say};
use tumen::testing::TestCluster;

use crate::SECOND;
use crate::clients::{leader_first, reason, setup, under_load};
use crate::http_client::http;

fn link(a: usize, b: usize) -> String {
    format!("the link between node-{} and node-{} is cut", a.min(b), a.max(b))
}

/// Cuts these directions between the nodes, of which 0 is the leader, under load, and heals them again.
async fn serves_through(count: usize, cuts: &[(usize, usize)]) {
    let cluster = TestCluster::new(count).seed(1).start(setup).await;
    let nodes = leader_first(&cluster, count);
    under_load(&cluster, count, async |load| {
        for (from, to) in cuts {
            cluster.cut_one_way(nodes[*from], nodes[*to]);
        }
        sleep(8 * SECOND).await;
        load.assert_served(&nodes, SECOND).await;
        for node in &nodes {
            let message = reason(&cluster, *node, "link_cut").unwrap();
            assert!(cuts.iter().all(|(a, b)| message.contains(&link(nodes[*a], nodes[*b]))), "{message}");
            assert_eq!(
                cluster.node(*node).health().reasons.len(),
                1,
                "{:?}",
                cluster.node(*node).health().reasons
            );
        }
        cluster.heal();
        sleep(4 * SECOND).await;
        load.assert_served(&nodes, SECOND / 10).await;
        for node in &nodes {
            let health = cluster.node(*node).health();
            assert_eq!(health.status, Status::Healthy, "{:?}", health.reasons);
        }
    })
    .await;
}

#[tokio::test]
async fn two_followers_serve_through_the_leader() {
    serves_through(3, &[(1, 2), (2, 1)]).await;
}

#[tokio::test]
async fn a_cut_in_one_direction_is_relayed() {
    serves_through(3, &[(1, 2)]).await;
    serves_through(3, &[(2, 1)]).await;
}

#[tokio::test]
async fn a_follower_reaches_the_leader_through_another() {
    serves_through(3, &[(0, 1), (1, 0)]).await;
}

#[tokio::test]
async fn one_of_five_nodes_reaches_only_one_follower() {
    serves_through(5, &[(1, 0), (0, 1), (1, 2), (2, 1), (3, 1)]).await;
}

#[tokio::test]
async fn another_node_relays_when_the_relay_crashes() {
    let cluster = TestCluster::new(5).seed(1).start(setup).await;
    let nodes = leader_first(&cluster, 5);
    under_load(&cluster, 5, async |load| {
        cluster.cut(nodes[1], nodes[2]);
        sleep(4 * SECOND).await;
        let message = reason(&cluster, nodes[1], "link_cut").unwrap();
        let relay = (0..5).find(|number| message.contains(&format!("node-{number} relays"))).unwrap();
        cluster.crash(relay).await;
        sleep(4 * SECOND).await;
        let others: Vec<usize> = (0..5).filter(|number| *number != relay).collect();
        load.assert_served(&others, SECOND).await;
    })
    .await;
}

#[tokio::test]
async fn a_node_that_starts_behind_a_cut_receives_its_data_and_serves_names_and_topics() {
    let cluster = TestCluster::new(3).seed(1).start(|node| setup(node).echo()).await;
    let [leader, a, b] = leader_first(&cluster, 3)[..] else { unreachable!() };
    let keys: Vec<String> = (0..40).map(|index| index.to_string()).collect();
    let value = Value { bytes: vec![7; 100].into(), content_type: String::new() };
    // One partition gets more entries than its log keeps, so that its whole state is sent.
    for round in 0..60 {
        let puts = keys.iter().map(async |key| {
            let key = if round == 0 { key } else { &keys[0] };
            let put = Put { key: key.clone().into(), value: value.clone() };
            cluster.node(leader).call(key, put).await.unwrap();
        });
        futures_util::future::join_all(puts).await;
    }
    cluster.crash(b).await;
    cluster.cut(a, b);
    cluster.restart(b).await;
    sleep(8 * SECOND).await;
    cluster.settle().await;
    let (_, views) = http(&cluster, leader, "GET /cluster/views", &[], "").await;
    assert!(views.contains(&format!(r#""disconnected":["node-{a}"]"#)), "{views}");

    let mut hosts = std::collections::BTreeSet::new();
    for (key, [one, other]) in keys.iter().zip([[a, b], [b, a]].into_iter().cycle()) {
        let one = cluster.node(one);
        let other = cluster.node(other);
        let get = || Get { key: key.clone().into() };
        assert_eq!(one.call(key, get()).await.unwrap().unwrap().value, value);
        one.read_replica(key, get(), SECOND).await.unwrap();
        let child = one.start_child::<Echo>(key, String::new()).await.unwrap();
        one.await_visible(key).await.unwrap();
        assert_eq!(child.call(&one, Say { text: "a".into() }).await.unwrap().count, 1);
        let echoed = other.call_name(key, Say { text: "b".into() }).await.unwrap();
        assert_eq!(echoed.count, 2);
        hosts.insert(echoed.node);
    }
    assert_eq!(hosts.len(), 3);
    let mut subscription = cluster.node(b).topic::<u64>("news").unwrap().subscribe();
    sleep(SECOND).await;
    cluster.node(a).topic::<u64>("news").unwrap().publish(&1).await.unwrap();
    assert!(tokio::time::timeout(SECOND, subscription.next()).await.unwrap().is_some());

    cluster.stop(b).await;
    sleep(SECOND).await;
    assert_eq!(reason(&cluster, leader, "link_cut"), None, "a node that has stopped has no links");
    cluster.assert_invariants();
}
