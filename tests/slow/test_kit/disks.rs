//! What a simulated disk keeps through each fault.

use tumen::prelude::*;
use tumen::testing::TestCluster;

use super::{Add, Counter, counters};

async fn add(cluster: &TestCluster, amount: u64) -> u64 {
    cluster.any_node().entity::<Counter>("a").call(Add(amount)).await.unwrap()
}

#[tokio::test]
async fn a_data_dir_is_a_simulated_disk_that_can_be_lost() {
    let parent = tempfile::tempdir().unwrap();
    let dir = parent.path().join("data");
    let cluster = TestCluster::new(1).seed(1).start(move |node| counters(node).data_dir(&dir)).await;
    add(&cluster, 5).await;
    cluster.rolling_restart().await;
    assert_eq!(add(&cluster, 0).await, 5);
    cluster.lose_disk(0).await;
    cluster.restart_all().await;
    assert_eq!(add(&cluster, 0).await, 0);
    assert_eq!(parent.path().read_dir().unwrap().count(), 0);
}

#[tokio::test]
async fn only_a_power_cut_loses_what_no_fsync_has_covered() {
    for (is_power_cut, expected) in [(false, 3), (true, 1)] {
        let cluster = TestCluster::new(3).seed(1).disks().start(|node| counters(node).mode(Mode::Sync)).await;
        add(&cluster, 1).await;
        tokio::time::sleep(crate::SECOND).await;
        (0..3).for_each(|number| cluster.stall_disk(number));
        add(&cluster, 2).await;
        if is_power_cut {
            cluster.crash_all().await;
        } else {
            cluster.kill_all().await;
        }
        cluster.restart_all().await;
        assert_eq!(add(&cluster, 0).await, expected);
    }
}

#[tokio::test]
async fn strong_keeps_every_write_through_power_cuts_of_all_nodes_and_lost_disks() {
    let cluster = TestCluster::new(3).seed(1).disks().start(|node| counters(node).mode(Mode::Strong)).await;
    for number in 0..3 {
        assert_eq!(add(&cluster, 1).await, number as u64 + 1);
        cluster.crash_all().await;
        cluster.restart_all().await;
        cluster.lose_disk(number).await;
        cluster.restart_all().await;
    }
    assert_eq!(add(&cluster, 0).await, 3);
    cluster.assert_invariants();
}

#[tokio::test]
#[should_panic(expected = "use `disks()` or `data_dir`")]
async fn a_node_without_a_disk_cannot_stall() {
    TestCluster::new(1).seed(1).start(counters).await.stall_disk(0);
}
