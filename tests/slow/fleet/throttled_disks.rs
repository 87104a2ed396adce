//! Disks that become slow from one write to the next.

use std::time::Duration;

use tokio::time::{Instant, sleep};
use tumen::testing::TestCluster;

use super::Job;
use crate::SECOND;
use crate::clients::leader_first;

/// Returns the cluster, and its nodes with the leader first.
async fn start() -> (TestCluster, Vec<usize>) {
    let cluster = TestCluster::new(3)
        .seed(1)
        .disks()
        .start(|node| node.partitions(2).register::<Job>().singleton::<Job>("job", ()))
        .await;
    sleep(2 * SECOND).await;
    let nodes = leader_first(&cluster, 3);
    (cluster, nodes)
}

#[tokio::test]
async fn a_commit_on_throttled_disks_pauses_no_singleton() {
    // A write takes two fsyncs.
    for (slow, write_ms) in [(0..3, 500), (0..3, 1000), (0..1, 500), (1..3, 500)] {
        let (cluster, nodes) = start().await;
        let node = cluster.node(0);
        let job = node.child::<Job>("job");
        let instance = job.instance().await.unwrap();
        let term = node.snapshot().unwrap().term;

        for number in &nodes[slow.clone()] {
            cluster.slow_disk(*number, Duration::from_millis(write_ms));
        }
        let change = tokio::spawn(node.cluster_config().set("limit", 7));
        for step in 0..300 {
            sleep(SECOND / 20).await;
            for number in 0..3 {
                let has_lease = cluster.node(number).runtime().lease_guard().is_open();
                assert!(has_lease, "{slow:?} at {write_ms} ms: node {number} pauses in step {step}");
            }
        }

        // On the slowest disks the commit outlasts its caller's deadline.
        let written = change.await.unwrap();
        assert!(written.is_ok() || write_ms > 500, "{written:?}");
        assert!(node.cluster_config().get::<u32>("limit").unwrap().is_some());
        assert_eq!(job.instance().await.unwrap(), instance);
        assert_eq!(node.snapshot().unwrap().term, term);
    }
}

#[tokio::test]
async fn a_leader_that_is_cut_off_during_a_write_loses_its_lease_in_time() {
    let (cluster, nodes) = start().await;
    let leader = cluster.node(nodes[0]);
    cluster.slow_disk(nodes[0], 5 * SECOND / 2);
    tokio::spawn(leader.cluster_config().set("limit", 7));
    sleep(SECOND).await;
    assert!(leader.runtime().lease_guard().is_open());

    cluster.split(&[nodes[0]]);
    let cut_at = Instant::now();
    while leader.runtime().lease_guard().is_open() {
        assert!(cut_at.elapsed() <= leader.runtime().lease_setting().length);
        sleep(SECOND / 100).await;
    }
}
