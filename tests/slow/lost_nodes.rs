//! An operator's ways to continue after so many nodes were lost for good that partitions have no write quorum.

use std::time::Duration;

use serde_json::Value;
use tumen::admin::ClusterSetting;
use tumen::partitions::PartitionId;
use tumen::prelude::*;
use tumen::testing::TestCluster;

use crate::SECOND;
use crate::http_client::http;
use crate::kinds::{Kind, add, register};

/// Starts a cluster with one partition, whose replicas are on the first nodes. The others only vote.
async fn start(replicas: u32, witnesses: usize, rebuild_after: Duration) -> TestCluster {
    let started = std::sync::atomic::AtomicU32::new(0);
    let setup = move |node: tumen::Builder| {
        let stores = started.fetch_add(1, std::sync::atomic::Ordering::Relaxed) < replicas;
        let node = node.partitions(1).replication(replicas).rebuild_after(rebuild_after);
        register(node.weight(u32::from(stores)), &[Kind::Credits])
    };
    let cluster = TestCluster::new(replicas as usize + witnesses).seed(1).start(setup).await;
    assert_eq!(write(&cluster).await.unwrap(), 1);
    cluster
}

async fn write(cluster: &TestCluster) -> Result<u64> {
    add(&cluster.any_node(), Kind::Credits, 1, 1).await
}

/// Crashes a node, and waits until its partitions have reacted.
async fn lose(cluster: &TestCluster, number: usize) {
    cluster.crash(number).await;
    tokio::time::sleep(5 * SECOND).await;
}

/// Crashes a node, and waits until the cluster has removed it.
async fn remove(cluster: &TestCluster, number: usize) {
    lose(cluster, number).await;
    let name = cluster.node(number).name().clone();
    while cluster.any_node().snapshot().unwrap().member(name.as_str()).is_some() {
        tokio::time::sleep(SECOND).await;
    }
    tokio::time::sleep(SECOND).await;
}

/// Returns the state of the partition, and the number of replicas that a write needs.
async fn standing(cluster: &TestCluster) -> (String, u64) {
    let asked = cluster.number_of(cluster.any_node().name());
    let (_, body) = http(cluster, asked, "GET /partitions/partition-0", &[], "").await;
    let detail: Value = serde_json::from_str(&body).unwrap();
    (detail["state"].as_str().unwrap().to_owned(), detail["write_quorum"].as_u64().unwrap())
}

/// Leaves one of three replicas: that of the primary, or another one. The second lost node is still a member.
async fn stalled(keeps_primary: bool) -> TestCluster {
    let cluster = start(3, 2, 9 * SECOND).await;
    remove(&cluster, (cluster.primary_of("any") + 1) % 3).await;
    assert_eq!(write(&cluster).await.unwrap(), 2);
    let snapshot = cluster.any_node().snapshot().unwrap();
    let mut left = snapshot.users().assignments[0].members.iter().map(|it| cluster.number_of(&it.node));
    let primary = cluster.primary_of("any");
    lose(&cluster, left.find(|number| (*number == primary) != keeps_primary).unwrap()).await;
    assert_eq!(standing(&cluster).await, ("stalled".to_owned(), 2));
    cluster
}

#[tokio::test]
async fn a_stalled_partition_continues_with_all_its_writes_once_its_loss_is_accepted() {
    for keeps_primary in [true, false] {
        let cluster = stalled(keeps_primary).await;
        let node = cluster.any_node();
        let accepted = node.admin().accept_loss(PartitionId::user(0)).await.unwrap();
        assert_eq!((accepted.survivors.len(), accepted.given_up.len()), (1, 1));
        assert_eq!(write(&cluster).await.unwrap(), 3);
        crate::assert_fails(node.admin().accept_loss(PartitionId::user(0)).await, "not lost");

        tokio::time::sleep(7 * SECOND).await;
        cluster.deploy(|node| register(node.partitions(1).replication(3), &[Kind::Credits]));
        cluster.add_node().await;
        cluster.add_node().await;
        tokio::time::sleep(5 * SECOND).await;
        assert_eq!(standing(&cluster).await, ("serving".to_owned(), 2));
        cluster.assert_invariants();
    }
}

#[tokio::test]
async fn a_write_that_waits_in_a_stalled_partition_is_answered_once_after_the_loss_is_accepted() {
    let cluster = stalled(true).await;
    let accept = async {
        tokio::time::sleep(SECOND / 2).await;
        cluster.any_node().admin().accept_loss(PartitionId::user(0)).await.unwrap();
    };
    assert_eq!(tokio::join!(write(&cluster), accept).0.unwrap(), 3);
    assert_eq!(write(&cluster).await.unwrap(), 4);
    cluster.assert_invariants();
}

#[tokio::test]
async fn a_lower_replication_ends_a_stall() {
    for keeps_primary in [true, false] {
        let cluster = stalled(keeps_primary).await;
        cluster.any_node().admin().set_cluster_setting(ClusterSetting::Replication(1)).await.unwrap();
        assert_eq!(write(&cluster).await.unwrap(), 3);
        assert_eq!(standing(&cluster).await, ("serving".to_owned(), 1));
        cluster.assert_invariants();
    }
}

#[tokio::test]
async fn the_write_quorum_follows_a_lower_replication_and_not_the_loss_of_nodes() {
    let cluster = start(5, 2, 2 * SECOND).await;
    remove(&cluster, 4).await;
    remove(&cluster, 3).await;
    assert_eq!(standing(&cluster).await, ("serving".to_owned(), 3));
    cluster.any_node().admin().set_cluster_setting(ClusterSetting::Replication(3)).await.unwrap();
    tokio::time::sleep(SECOND).await;
    assert_eq!(standing(&cluster).await, ("serving".to_owned(), 2));
    lose(&cluster, cluster.primary_of("any")).await;
    assert_eq!(write(&cluster).await.unwrap(), 2);
    cluster.assert_invariants();
}
