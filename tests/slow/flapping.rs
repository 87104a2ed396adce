//! A node that keeps failing gets its primaries back after growing pauses.

use tokio::time::sleep;
use tumen::health::Status;
use tumen::testing::TestCluster;

use crate::SECOND;
use crate::clients::{leader_first, reason, setup, under_load};
use crate::http_client::http;

fn primaries(cluster: &TestCluster, number: usize) -> usize {
    let name = cluster.node(number).name().clone();
    cluster
        .any_node()
        .admin()
        .list_partitions()
        .iter()
        .filter(|it| it.primary_node.as_ref() == Some(&name))
        .count()
}

fn epochs(cluster: &TestCluster) -> u64 {
    cluster.any_node().admin().list_partitions().iter().map(|partition| partition.epoch.0).sum()
}

async fn flap(cluster: &TestCluster, number: usize) {
    cluster.split(&[number]);
    sleep(5 * SECOND / 2).await;
    cluster.heal();
    cluster.settle().await;
    sleep(SECOND).await;
}

#[tokio::test]
async fn only_the_first_flaps_move_partitions_and_the_node_takes_over_if_it_is_needed() {
    let cluster = TestCluster::new(3).seed(1).start(setup).await;
    let [leader, flapping, other] = leader_first(&cluster, 3)[..] else { unreachable!() };
    under_load(&cluster, 3, async |load| {
        flap(&cluster, flapping).await;
        assert!(primaries(&cluster, flapping) > 0, "one failure causes no pause");
        flap(&cluster, flapping).await;
        let before = epochs(&cluster);
        for _ in 0..4 {
            flap(&cluster, flapping).await;
        }
        assert_eq!((epochs(&cluster), primaries(&cluster, flapping)), (before, 0));
        for number in 0..3 {
            let message = reason(&cluster, number, "failback_paused").unwrap();
            let expected =
                format!("node-{flapping} has failed 6 times in a row, and gets its primaries back in ");
            let left =
                message.strip_prefix(&expected).and_then(|rest| rest.strip_suffix(" s")?.parse::<u64>().ok());
            assert!(left.is_some_and(|left| (150..=160).contains(&left)), "{message}");
        }
        load.assert_served(&[0, 1, 2], SECOND / 10).await;

        cluster.crash(leader).await;
        sleep(4 * SECOND).await;
        load.assert_served(&[flapping, other], SECOND / 10).await;
    })
    .await;
    cluster.restart(leader).await;
    cluster.settle().await;
    cluster.stop(other).await;
    cluster.stop(leader).await;
    assert_eq!(primaries(&cluster, flapping), 8);
}

#[tokio::test]
async fn a_pause_ends_by_itself_or_on_request_and_outlasts_its_leader() {
    let cluster = TestCluster::new(5).seed(1).start(|node| setup(node).partitions(10)).await;
    let [leader, crashing, ..] = leader_first(&cluster, 5)[..] else { unreachable!() };
    let crash = async || {
        cluster.crash(crashing).await;
        sleep(SECOND).await;
        cluster.restart(crashing).await;
        cluster.settle().await;
        sleep(2 * SECOND).await;
    };
    crash().await;
    crash().await;
    assert_eq!(primaries(&cluster, crashing), 0);
    sleep(10 * SECOND).await;
    assert_eq!(primaries(&cluster, crashing), 2);
    assert_eq!(cluster.node(leader).health().status, Status::Healthy);

    crash().await;
    cluster.split(&[leader]);
    cluster.settle().await;
    cluster.heal();
    cluster.settle().await;
    // The restarted node knows none of its failures, so it imposes no pause if it leads.
    if cluster.any_node().runtime().leader().as_ref() != Some(cluster.node(crashing).name()) {
        assert_eq!(primaries(&cluster, crashing), 0);
    }
    assert_eq!(http(&cluster, leader, "POST /partitions/rebalance", &[], "").await.0, 200);
    sleep(2 * SECOND).await;
    assert_eq!((primaries(&cluster, crashing), reason(&cluster, leader, "failback_paused")), (2, None));
    cluster.assert_invariants();
}

#[tokio::test]
async fn orderly_restarts_cause_no_pause() {
    let cluster = TestCluster::new(3).seed(1).start(setup).await;
    for _ in 0..3 {
        cluster.rolling_restart().await;
    }
    sleep(2 * SECOND).await;
    for number in 0..3 {
        assert!(primaries(&cluster, number) >= 2 && reason(&cluster, number, "failback_paused").is_none());
    }
}

#[tokio::test]
async fn a_paused_node_gets_no_partition_that_has_a_single_node() {
    let cluster = TestCluster::new(3).seed(1).start(|node| node.replication(1).silence_grace(SECOND)).await;
    let flapping = leader_first(&cluster, 3)[1];
    flap(&cluster, flapping).await;
    flap(&cluster, flapping).await;
    assert_eq!(primaries(&cluster, flapping), 0);
    sleep(10 * SECOND).await;
    assert!(primaries(&cluster, flapping) >= 2);
}
