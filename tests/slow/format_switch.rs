//! The switch of formats: which format a cluster begins with, and that the switch is final.

use tumen::cluster::UpgradePolicy;
use tumen::prelude::*;
use tumen::testing::TestCluster;
use tumen::{Format, SplitPolicy};

use crate::SECOND;
use crate::http_client::HttpClient;
use crate::kinds::{Kind, Sums, register};

const KINDS: &[Kind] = &[Kind::Credits, Kind::Wallet];

#[track_caller]
fn assert_format(cluster: &TestCluster, numbers: impl IntoIterator<Item = usize>, format: Format) {
    for number in numbers {
        assert_eq!(cluster.node(number).data_format(), Some(format), "node-{number}");
    }
}

#[tokio::test]
async fn a_new_cluster_has_the_newest_format_whatever_later_nodes_are_started_with() {
    let cluster = TestCluster::new(3).seed(1).start(|node| node).await;
    assert_format(&cluster, 0..3, Format::Tables);
    assert!(!cluster.node(1).upgrade_cluster().await.unwrap().changed);
    cluster.deploy(|node| node.initial_format(2));
    cluster.rolling_restart().await;
    assert_format(&cluster, 0..3, Format::Tables);
}

#[tokio::test]
async fn the_old_format_stays_until_the_switch_and_never_returns() {
    let cluster = TestCluster::new(3).seed(1).start(|node| register(node.initial_format(2), KINDS)).await;
    let mut sums = Sums::default();
    sums.add_and_check(&cluster.any_node(), KINDS).await;
    cluster.deploy(|node| register(node.upgrade(UpgradePolicy::Manual), KINDS));
    cluster.rolling_restart().await;
    assert_format(&cluster, 0..3, Format::Named);

    let node = cluster.node(2);
    let (outcome, ()) = tokio::join!(node.upgrade_cluster(), sums.add_and_check(&node, KINDS));
    assert!(outcome.unwrap().changed);
    assert_format(&cluster, 0..3, Format::Tables);
    assert!(!node.upgrade_cluster().await.unwrap().changed);
    for number in 0..3 {
        cluster.crash(number).await;
        cluster.restart(number).await;
        cluster.settle().await;
        assert_format(&cluster, 0..3, Format::Tables);
    }
    sums.add_and_check(&cluster.any_node(), KINDS).await;
    cluster.assert_invariants();
}

#[tokio::test]
async fn the_next_leader_completes_a_switch_that_has_begun() {
    let cluster = TestCluster::new(3).seed(1).old_format().start(|node| node).await;
    let before = cluster.node(0).snapshot().unwrap();
    let leader = cluster.number_of(&before.leader);
    let node = cluster.node((leader + 1) % 3);
    let crash = async {
        while node.current_epoch() == before.version {
            tokio::time::sleep(SECOND / 100).await;
        }
        assert_eq!(node.data_format(), Some(Format::Named));
        cluster.crash(leader).await;
    };
    drop(tokio::join!(node.upgrade_cluster(), crash));
    cluster.restart(leader).await;
    tokio::time::sleep(3 * SECOND).await;
    cluster.settle().await;
    assert_format(&cluster, 0..3, Format::Tables);
}

#[tokio::test]
async fn sides_keep_their_format_and_a_switch_on_one_of_them_holds_after_they_meet() {
    let available = |node: tumen::Builder| node.mode(Mode::Async).consistency(SplitPolicy::Available);
    let cluster = TestCluster::new(3).seed(1).old_format().start(available).await;
    let split = async || {
        cluster.split(&[2]);
        tokio::time::sleep(10 * SECOND).await;
        assert_eq!(cluster.node(2).snapshot().unwrap().members.len(), 1);
    };
    split().await;
    assert_format(&cluster, 0..3, Format::Named);
    assert!(cluster.node(2).upgrade_cluster().await.unwrap().changed);
    assert_format(&cluster, 0..2, Format::Named);
    cluster.heal();
    tokio::time::sleep(10 * SECOND).await;
    cluster.settle().await;
    assert_format(&cluster, 0..3, Format::Tables);
    split().await;
    assert_format(&cluster, 0..3, Format::Tables);
}

#[tokio::test]
async fn routes_and_metrics_remind_of_the_switch_while_the_cluster_is_healthy() {
    let cluster = TestCluster::new(3).seed(1).old_format().start(|node| node.health_interval(SECOND)).await;
    tokio::time::sleep(3 * SECOND).await;
    let http = HttpClient::of(&cluster);
    for (request, expected) in [
        (
            "GET /cluster/format",
            r#"{"format":2,"newest":3,"older_nodes":[],"advice":"run `tumen cluster upgrade`"#,
        ),
        ("GET /metrics", "\ntumen_data_format 2\n"),
        ("GET /health/cluster", r#""reasons":[]"#),
        ("POST /cluster/upgrade", r#""changed":true"#),
        ("POST /cluster/upgrade", r#""changed":false"#),
        (
            "GET /cluster/format",
            r#"{"format":3,"newest":3,"older_nodes":[],"advice":null,"cluster_version":"0.2.0"}"#,
        ),
        ("GET /metrics", "\ntumen_data_format 3\n"),
    ] {
        let (status, body) = http.send(request, "").await;
        assert!(status == 200 && body.contains(expected), "{request}: {status} {body}");
    }
}
