//! Sets become even with few moves.

use tokio::time::sleep;
use tumen::testing::TestCluster;
use tumen::{Builder, ChildSpec};

use super::{Consumer, Version, assert_at_rest, loads, orders, seen, take_moves, take_totals};
use crate::{SECOND, assert_fails};

#[tokio::test]
#[ignore = "slow: .ci/full runs it"]
async fn a_deploy_moves_a_shard_at_most_twice() {
    let cluster = Version::FIRST.start(3).await;
    for version in [Version::FIRST, Version { orders: 16, url: "second" }] {
        take_totals();
        version.deploy(&cluster).await;
        assert_at_rest(&cluster).await;

        for set in ["orders", "mails"] {
            let nodes = seen(set, |seen| seen.nodes.clone());
            assert!(take_moves(set).iter().all(|moves| *moves <= 2), "{version:?}, {set}: {nodes:?}");
        }
    }
}

#[tokio::test]
#[ignore = "slow: .ci/full runs it"]
async fn shards_avoid_a_node_on_which_they_do_not_start() {
    let version = Version { url: "not on node-2", ..Version::FIRST };
    let cluster = TestCluster::new(3).seed(1).start(version.setup()).await;
    sleep(20 * SECOND).await;
    cluster.wait_for_shards().await;
    assert!(!loads(&orders(&cluster)).contains_key("node-2"));

    let fence = seen("orders", |seen| seen.fence);
    sleep(5 * SECOND).await;
    assert_eq!(seen("orders", |seen| seen.fence), fence, "the set rests");
}

#[tokio::test]
#[ignore = "slow: .ci/full runs it"]
async fn a_single_shard_can_be_moved() {
    let cluster = Version { orders: 1, ..Version::FIRST }.start(3).await;
    let before = orders(&cluster).shards.remove(0);
    cluster.node(0).admin().move_child(&before.name).await.unwrap();
    assert_at_rest(&cluster).await;
    assert_ne!(orders(&cluster).shards[0].node, before.node);
}

#[tokio::test]
#[ignore = "slow: .ci/full runs it"]
async fn a_set_is_even_over_the_nodes_with_its_label() {
    let setup = |node: Builder| {
        let spec = ChildSpec::new().requires("gpu");
        node.partitions(1).register::<Consumer>().shards_with::<Consumer>("orders", 4, String::new(), spec)
    };
    let cluster = TestCluster::new(3).seed(1).start(setup).await;
    sleep(SECOND).await;
    assert_fails(cluster.node(0).shard::<Consumer>("orders", "ann").url().await, "gpu");

    for number in [1, 2] {
        cluster.set_labels(number, &["gpu"]);
        cluster.restart(number).await;
        cluster.wait_for_shards().await;
    }
    assert_eq!(loads(&orders(&cluster)), [("node-1".to_owned(), 2), ("node-2".to_owned(), 2)].into());
    assert_ne!(cluster.owner_of("orders", "ann"), 0);
}
