//! Resizes by a call, a deploy and a restore.

use tokio::time::sleep;
use tumen::shards::COUNT_MAX;
use tumen::testing::TestCluster;

use super::{Consumer, Importer, Version, add_to_all, assert_at_rest, orders};
use crate::clients::reason;
use crate::{SECOND, assert_fails};

#[tokio::test]
#[ignore = "slow: .ci/full runs it"]
async fn a_command_holds_until_a_deploy_changes_the_count() {
    let cluster = Version::FIRST.start(3).await;
    cluster.node(0).admin().resize("orders", 7).await.unwrap();

    for (version, count) in
        [(Version { orders: 12, url: "second" }, 7), (Version { orders: 9, url: "second" }, 9)]
    {
        version.deploy(&cluster).await;
        assert_at_rest(&cluster).await;
        assert_eq!(orders(&cluster).count, count);
        assert_eq!(cluster.node(0).shard::<Consumer>("orders", "ann").url().await.unwrap(), version.url);
    }
}

#[tokio::test]
#[ignore = "slow: .ci/full runs it"]
async fn a_set_waits_for_its_name_and_stays_until_it_is_removed() {
    let plain = |node: tumen::Builder| node.partitions(1).register::<Consumer>().register::<Importer>();
    let cluster = TestCluster::new(3).seed(1).start(move |node| plain(node).health_interval(SECOND)).await;
    cluster.node(0).start_child::<Importer>("orders", ()).await.unwrap();

    cluster.deploy(move |node| {
        plain(node).health_interval(SECOND).shards::<Consumer>("orders", 2, String::new())
    });
    cluster.restart(2).await;
    cluster.settle().await;
    sleep(3 * SECOND).await;
    assert_fails(cluster.node(2).shard::<Consumer>("orders", "ann").url().await, "is taken");
    assert!(reason(&cluster, 0, "actor_fails_to_start").is_some());

    cluster.node(0).terminate_child("orders").await.unwrap();
    sleep(SECOND).await;
    assert_eq!(add_to_all(&cluster).await, [1, 1]);

    cluster.deploy(move |node| plain(node).health_interval(SECOND));
    cluster.restart(2).await;
    sleep(8 * SECOND).await;
    assert!(reason(&cluster, 0, "actor_undeclared").is_some());

    let node = cluster.node(0);
    node.admin().remove_shard_set("orders").await.unwrap();
    assert!(node.admin().shard_sets().is_empty());
    assert!(node.runtime().names().select_meta(b"tumen:saved/", 1).is_empty());
}

#[tokio::test]
#[ignore = "slow: .ci/full runs it"]
async fn the_largest_set_resizes_with_the_largest_arguments() {
    let setup = |node: tumen::Builder| {
        node.register::<Consumer>().shards::<Consumer>("orders", 3, "x".repeat(15_000))
    };
    let cluster = TestCluster::new(3).seed(1).start(setup).await;
    for count in [COUNT_MAX, 1000, 2] {
        cluster.node(0).admin().resize("orders", count).await.unwrap();
        assert_at_rest(&cluster).await;
    }
}
