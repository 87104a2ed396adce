//! The floor of the write quorum, losses alongside replicas that don't count, and power failures of all nodes.

use std::sync::atomic::{AtomicU32, Ordering};

use tokio::time::{Instant, sleep};
use tumen::__cli::shapes::{LossPreview, LossState};
use tumen::Builder;
use tumen::admin::ClusterSetting;
use tumen::partitions::PartitionId;
use tumen::prelude::*;
use tumen::testing::TestCluster;

use crate::kinds::{Kind, add, register};
use crate::{SECOND, assert_fails};

const PARTITION: PartitionId = PartitionId::user(0);
/// A node that only votes.
const WITNESS: usize = 4;

fn setup(node: Builder) -> Builder {
    let node = node.partitions(1).rebuild_after(5 * SECOND).set("health_interval", "1s");
    register(node, &[Kind::Credits])
}

/// Starts three nodes with data and two that only vote. The counter is 1.
async fn with_witnesses() -> TestCluster {
    let started = AtomicU32::new(0);
    let first = move |node| setup(node).weight(u32::from(started.fetch_add(1, Ordering::Relaxed) < 3));
    let cluster = TestCluster::new(5).seed(1).disks().start(first).await;
    cluster.deploy(|node| setup(node).weight(1));
    assert_eq!(write(&cluster, 1).await.unwrap(), 1);
    cluster
}

async fn write(cluster: &TestCluster, amount: u64) -> Result<u64> {
    add(&cluster.any_node(), Kind::Credits, 1, amount).await
}

/// Waits up to a minute of simulated time for a result.
async fn until<T, E: std::fmt::Debug>(what: &str, look: impl AsyncFn() -> std::result::Result<T, E>) -> T {
    let deadline = Instant::now() + 60 * SECOND;
    loop {
        match look().await {
            Ok(found) => return found,
            Err(err) => assert!(Instant::now() < deadline, "{what}: {err:?}"),
        }
        sleep(SECOND / 4).await;
    }
}

/// Waits for a reason in the cluster's health, and returns its text.
async fn reason(cluster: &TestCluster, code: &str) -> String {
    until(code, async || {
        let reasons = cluster.any_node().health().reasons.clone();
        reasons.iter().find(|it| it.code() == code).map(ToString::to_string).ok_or(reasons)
    })
    .await
}

async fn preview(cluster: &TestCluster) -> LossPreview {
    until("a preview", async || cluster.node(WITNESS).admin().preview_loss(PARTITION).await).await
}

async fn accept_all(cluster: &TestCluster) {
    let node = cluster.node(WITNESS);
    for partition in node.admin().partitions_with_losses().await.unwrap() {
        node.admin().accept_loss(partition).await.unwrap();
    }
}

async fn stop_quickly(cluster: &TestCluster, number: usize) {
    let begun = Instant::now();
    cluster.stop(number).await;
    assert!(begun.elapsed() < 3 * SECOND, "{number} stopped after {:?}", begun.elapsed());
}

#[tokio::test]
async fn strong_acknowledges_nothing_on_one_of_three_disks() {
    for is_orderly in [true, false] {
        let cluster = with_witnesses().await;
        for number in 0..2 {
            assert_eq!(write(&cluster, 1).await.unwrap(), number as u64 + 2);
            if is_orderly {
                stop_quickly(&cluster, number).await;
            } else {
                cluster.kill(number).await;
                let name = cluster.node(number).name().clone();
                let is_removed = || cluster.any_node().snapshot().unwrap().member(name.as_str()).is_none();
                until("the node is removed", async || is_removed().then_some(()).ok_or(())).await;
            }
        }
        write(&cluster, 100).await.unwrap_err();
        reason(&cluster, "partitions_stalled").await;
        assert_eq!(preview(&cluster).await.state, LossState::Stalled);
        cluster.lose_disk(2).await;
        cluster.restart_all().await;
        assert_eq!(write(&cluster, 0).await.unwrap(), 3);
        cluster.assert_invariants();
    }
}

#[tokio::test]
async fn an_operator_lowers_the_floor_and_health_names_the_single_replica() {
    for way in ["floor", "replication", "loss"] {
        let cluster = TestCluster::new(3).seed(1).disks().start(setup).await;
        let node = cluster.node(2);
        assert_eq!(node.admin().min_replicas(), 2);
        stop_quickly(&cluster, 0).await;
        stop_quickly(&cluster, 1).await;
        reason(&cluster, "partitions_stalled").await;
        match way {
            "floor" => assert!(node.admin().set_min_replicas(Some(1)).await.unwrap().changed),
            "replication" => assert!(
                node.admin().set_cluster_setting(ClusterSetting::Replication(1)).await.unwrap().changed
            ),
            _ => assert_eq!(node.admin().accept_loss(PARTITION).await.unwrap().survivors.len(), 1),
        }
        assert_eq!(write(&cluster, 1).await.expect(way), 1);
        if way != "replication" {
            assert!(reason(&cluster, "single_replica").await.contains("partition-0"));
        }
    }
}

#[tokio::test]
async fn the_last_of_three_nodes_never_acknowledges_alone_in_a_mode_that_waits_for_replicas() {
    for (mode, kinds) in [(Mode::Strong, &[][..]), (Mode::Sync, &[]), (Mode::Async, &[Kind::Ledger])] {
        let cluster = TestCluster::new(3)
            .seed(1)
            .disks()
            .start(move |node| register(setup(node).mode(mode), kinds))
            .await;
        let node = cluster.node(2);
        assert_eq!(node.admin().min_replicas(), 2);
        assert_fails(node.admin().set_min_replicas(Some(3)).await, "expected 1 to 2");
        assert_fails(node.admin().set_min_replicas(Some(0)).await, "expected 1 to 2");

        stop_quickly(&cluster, 0).await;
        stop_quickly(&cluster, 1).await;
        let kind = kinds.first().copied().unwrap_or(Kind::Credits);
        add(&node, kind, 1, 1).await.unwrap_err();

        // The stopped nodes are no longer members by then.
        sleep(120 * SECOND).await;
        add(&node, kind, 1, 1).await.unwrap_err();
    }
}

#[tokio::test]
async fn one_of_two_nodes_writes_alone_unless_an_operator_sets_a_floor() {
    let cluster = TestCluster::new(2).seed(1).disks().start(|node| setup(node).replication(3)).await;
    assert_eq!(cluster.any_node().admin().min_replicas(), 1);
    for number in 0..2 {
        stop_quickly(&cluster, number).await;
        assert_eq!(write(&cluster, 1).await.unwrap(), number as u64 + 1);
        cluster.restart_all().await;
    }

    cluster.any_node().admin().set_min_replicas(Some(2)).await.unwrap();
    stop_quickly(&cluster, 0).await;
    write(&cluster, 1).await.unwrap_err();
}

#[tokio::test]
async fn a_node_that_stays_away_lowers_the_floor_only_if_it_has_stopped_gracefully() {
    for is_orderly in [true, false] {
        let cluster = with_witnesses().await;
        if is_orderly {
            stop_quickly(&cluster, 0).await;
        } else {
            cluster.kill(0).await;
        }
        sleep(120 * SECOND).await;

        stop_quickly(&cluster, 1).await;
        assert_eq!(write(&cluster, 1).await.is_ok(), is_orderly);
    }
}

#[tokio::test]
async fn a_strong_cluster_grows_restarts_stops_and_is_scaled_down() {
    let cluster = TestCluster::new(1).seed(1).disks().start(|node| setup(node).replication(3)).await;
    for count in 1..3 {
        assert_eq!(write(&cluster, 1).await.unwrap(), count);
        cluster.add_node().await;
        cluster.settle().await;
    }
    for number in 0..3 {
        stop_quickly(&cluster, number).await;
        write(&cluster, 1).await.unwrap();
        cluster.restart_all().await;
    }
    for number in 0..3 {
        stop_quickly(&cluster, number).await;
    }
    cluster.restart_all().await;
    for number in 0..2 {
        cluster.node(2).admin().drain_node(cluster.node(number).name().clone(), true).await.unwrap();
        cluster.stop(number).await;
        assert_eq!(write(&cluster, 1).await.unwrap(), number as u64 + 6);
    }
    cluster.assert_invariants();
}

/// Stops two nodes, whose replicas then don't count. The nodes have counted to 1, 2 and 3.
async fn with_one_counted_replica() -> TestCluster {
    let cluster = with_witnesses().await;
    cluster.any_node().admin().set_min_replicas(Some(1)).await.unwrap();
    for number in 0..2 {
        cluster.stop(number).await;
        write(&cluster, 1).await.unwrap();
    }
    cluster
}

async fn start_again(cluster: &TestCluster, number: usize) {
    cluster.restart(number).await;
    let is_member = || cluster.node(WITNESS).snapshot().unwrap().names(cluster.node(number).id());
    until("the node is a member", async || is_member().then_some(()).ok_or(())).await;
}

#[tokio::test]
async fn an_accepted_loss_continues_from_the_best_replica_even_if_it_is_not_wanted() {
    for is_wanted in [true, false] {
        let cluster = with_one_counted_replica().await;
        cluster.lose_disk(2).await;
        start_again(&cluster, 2).await;
        start_again(&cluster, 0).await;
        cluster.deploy(move |node| setup(node).weight(u32::from(is_wanted)));
        start_again(&cluster, 1).await;
        reason(&cluster, "partitions_lost").await;
        // The replica must outlast the checks for unneeded ones.
        sleep(3 * SECOND).await;
        let shown = preview(&cluster).await;
        let [best] = &shown.continues_from[..] else { panic!("{shown:?}") };
        assert_eq!((best.node.as_str(), best.counted), (cluster.node(1).name().as_str(), false));
        assert_eq!((shown.state, shown.behind.len()), (LossState::Lost, 1));
        assert_eq!(preview(&cluster).await, shown, "a preview changes nothing");
        accept_all(&cluster).await;
        cluster.settle().await;
        assert_eq!(write(&cluster, 0).await.unwrap(), 2);
        cluster.assert_invariants();
    }
}

#[tokio::test]
async fn a_better_replica_that_returns_after_an_accepted_loss_starts_again() {
    let cluster = with_one_counted_replica().await;
    cluster.kill(2).await;
    start_again(&cluster, 0).await;
    let better = cluster.node(2).name().clone();
    assert!(preview(&cluster).await.absent.contains(&better.to_string()));
    let previous = cluster.node(WITNESS).admin().accept_loss(PARTITION).await.unwrap().given_up;
    cluster.restart_all().await;
    // The next snapshot shows the replicas that count.
    cluster.stop(0).await;
    let record = cluster.node(WITNESS).snapshot().unwrap().users().assignments[0].record();
    assert!(record.life_on(&better).is_some() && !record.contains(&previous[0]), "{record:?}");
    assert_eq!(write(&cluster, 0).await.unwrap(), 1);
    cluster.assert_invariants();
}

#[tokio::test]
async fn the_replica_of_a_node_that_is_rejoining_is_not_abandoned() {
    let cluster = with_one_counted_replica().await;
    cluster.kill(2).await;
    start_again(&cluster, 0).await;
    assert_eq!(preview(&cluster).await.state, LossState::Lost);

    // The primary is connected to the returning node before the leader has admitted that node.
    cluster.restart(2).await;
    let primary = cluster.node(0);
    let returning = cluster.node(2).id().clone();
    while primary.runtime().transport().sessions().iter().all(|it| it.peer != returning) {
        sleep(SECOND / 1000).await;
    }
    assert!(!primary.snapshot().unwrap().names(&returning));
    assert_fails(primary.admin().preview_loss(PARTITION).await, "not lost");
    assert_fails(primary.admin().accept_loss(PARTITION).await, "not lost");

    cluster.restart_all().await;
    assert_eq!(write(&cluster, 0).await.unwrap(), 3);
    cluster.assert_invariants();
}

#[tokio::test]
async fn partitions_open_after_a_power_cut_that_follows_an_unacknowledged_one() {
    let cluster =
        TestCluster::new(3).seed(1).disks().start(|node| setup(node).partitions(6).mode(Mode::Sync)).await;
    for _ in 0..2 {
        cluster.crash_all().await;
        cluster.restart_all().await;
        write(&cluster, 1).await.unwrap();
    }
    let text = reason(&cluster, "writes_maybe_lost").await;
    assert!(text.contains("partition-0 to partition-5, "), "{text}");
}

#[tokio::test]
async fn health_names_the_partitions_after_a_power_cut_until_an_operator_acknowledges_it() {
    let cluster =
        TestCluster::new(3).seed(1).disks().start(|node| setup(node).partitions(6).mode(Mode::Sync)).await;
    write(&cluster, 1).await.unwrap();
    cluster.kill_all().await;
    cluster.restart_all().await;
    cluster.crash(0).await;
    cluster.restart_all().await;
    assert_eq!(cluster.any_node().admin().acknowledge_power_cut().await.unwrap(), []);

    cluster.crash_all().await;
    cluster.restart_all().await;
    cluster.kill_all().await;
    cluster.restart_all().await;
    let text = reason(&cluster, "writes_maybe_lost").await;
    assert!(text.contains("partition-0 to partition-5, "), "{text}");
    assert!(cluster.any_node().admin().acknowledge_power_cut().await.unwrap().contains(&PARTITION));
    until("the warning ends", async || {
        let reasons: Vec<_> =
            (0..3).flat_map(|number| cluster.node(number).health().reasons.clone()).collect();
        reasons.iter().all(|it| it.code() != "writes_maybe_lost").then_some(()).ok_or(reasons)
    })
    .await;
}
