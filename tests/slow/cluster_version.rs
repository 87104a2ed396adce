//! The cluster's version: when it is raised, and whom it keeps out.

use tokio::time::sleep;
use tumen::Builder;
use tumen::cluster::UpgradePolicy;
use tumen::prelude::*;
use tumen::testing::TestCluster;

use crate::http_client::HttpClient;
use crate::kinds::{Kind, Sums, register};
use crate::{SECOND, assert_fails};

const KINDS: &[Kind] = &[Kind::Credits, Kind::Wallet];

/// A node of 0.2.0, in a mode that is not the default.
fn old(node: Builder) -> Builder {
    register(node, KINDS).announce_previous_release().mode(Mode::Async)
}

fn new(node: Builder) -> Builder {
    register(node, KINDS)
}

fn manual(node: Builder) -> Builder {
    new(node).upgrade(UpgradePolicy::Manual)
}

async fn old_cluster() -> (TestCluster, Sums) {
    let cluster = TestCluster::new(3).seed(1).disks().start(old).await;
    let mut sums = Sums::default();
    sums.add_and_check(&cluster.any_node(), KINDS).await;
    (cluster, sums)
}

async fn deploy(cluster: &TestCluster, program: fn(Builder) -> Builder) {
    cluster.deploy(program);
    cluster.rolling_restart().await;
}

/// Asserts the version and the mode that all nodes have once nothing changes any more.
async fn assert_reaches(cluster: &TestCluster, version: &str, mode: Mode) {
    sleep(10 * SECOND).await;
    cluster.settle().await;
    for node in cluster.ready_nodes() {
        assert_eq!(node.admin().cluster_version().unwrap(), version);
        assert_eq!(node.snapshot().unwrap().users().spec.mode, mode);
    }
}

#[tokio::test]
async fn a_new_cluster_begins_at_this_version_and_rejects_an_older_node() {
    for program in [new, manual] {
        let cluster = TestCluster::new(3).seed(1).start(program).await;
        assert_eq!(cluster.any_node().admin().cluster_version().unwrap(), "0.3.0");
        assert_eq!(cluster.any_node().snapshot().unwrap().users().spec.mode, Mode::Strong);

        cluster.deploy(|node| new(node).announce_previous_release());
        let number = cluster.add_node().await;
        sleep(10 * SECOND).await;
        assert_eq!(cluster.node(0).snapshot().unwrap().members.len(), 3);
        assert!(cluster.node(number).snapshot().is_none());
    }
}

#[tokio::test]
async fn the_last_upgraded_node_raises_the_version_and_keeps_the_mode() {
    let (cluster, mut sums) = old_cluster().await;
    cluster.deploy(new);
    for number in 0..2 {
        cluster.restart(number).await;
        assert_reaches(&cluster, "0.2.0", Mode::Async).await;
    }
    assert_fails(cluster.node(0).admin().upgrade_cluster().await, "a newer version of tumen on node-2");

    // A stopped member still counts.
    cluster.stop(2).await;
    assert_reaches(&cluster, "0.2.0", Mode::Async).await;
    cluster.restart(2).await;
    assert_reaches(&cluster, "0.3.0", Mode::Async).await;

    sums.add_and_check(&cluster.any_node(), KINDS).await;
    cluster.crash_all().await;
    cluster.restart_all().await;
    sums.add_and_check(&cluster.any_node(), KINDS).await;
    cluster.assert_invariants();
}

#[tokio::test]
async fn a_manual_upgrade_can_be_rolled_back_until_the_command() {
    let (cluster, mut sums) = old_cluster().await;
    for program in [manual, old, manual] {
        deploy(&cluster, program).await;
        assert_reaches(&cluster, "0.2.0", Mode::Async).await;
        sums.add_and_check(&cluster.any_node(), KINDS).await;
    }
    let (_, format) = HttpClient::of(&cluster).send("GET /cluster/format", "").await;
    assert!(format.contains("run `tumen cluster upgrade` to raise"), "{format}");

    let node = cluster.any_node();
    assert!(node.admin().upgrade_cluster().await.unwrap().changed);
    assert_eq!(node.admin().cluster_version().unwrap(), "0.3.0");
    assert_reaches(&cluster, "0.3.0", Mode::Async).await;
    assert!(!node.admin().upgrade_cluster().await.unwrap().changed);
    sums.add_and_check(&node, KINDS).await;
}

#[tokio::test]
async fn the_next_leader_completes_a_raise_that_has_begun() {
    let (cluster, mut sums) = old_cluster().await;
    deploy(&cluster, manual).await;

    let leader = cluster.number_of(&cluster.any_node().snapshot().unwrap().leader);
    let node = cluster.node((leader + 1) % 3);
    let crash = async {
        while !node.snapshot().unwrap().cluster_version().is_raising() {
            sleep(SECOND / 1000).await;
        }
        cluster.kill(leader).await;
    };
    drop(tokio::join!(node.admin().upgrade_cluster(), crash));

    cluster.restart(leader).await;
    assert_reaches(&cluster, "0.3.0", Mode::Async).await;
    sums.add_and_check(&node, KINDS).await;
}

#[tokio::test]
async fn pods_that_restart_together_keep_the_version_that_the_operator_chose() {
    let cluster = TestCluster::new(2)
        .seed(1)
        .arbiter()
        .start(|node| node.announce_previous_release().mode(Mode::Async))
        .await;
    deploy(&cluster, |node| node.upgrade(UpgradePolicy::Manual)).await;
    for version in ["0.2.0", "0.3.0"] {
        cluster.kill_all().await;
        cluster.restart_all().await;
        assert_reaches(&cluster, version, Mode::Strong).await;

        cluster.upgrade().await;
        // The arbiter's copy follows within seconds.
        sleep(5 * SECOND).await;
    }
}
