//! Partitions avoid the nodes that are missing a kind or can't start it.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures_util::future::join_all;
use tokio::sync::watch;
use tokio::time::sleep;
use tumen::Builder;
use tumen::cluster::RebalancePolicy;
use tumen::health::Status;
use tumen::prelude::*;
use tumen::testing::TestCluster;

use crate::SECOND;
use crate::kinds::{Kind, Sums, register};

/// A worker without replicated state.
pub(crate) struct Pool;

#[derive(Serialize, Deserialize)]
pub(crate) struct Ping;

impl Message for Ping {
    type Reply = ();
}

impl Worker for Pool {
    const KIND: &'static str = "pool";
}

impl Handle<Ping> for Pool {
    async fn handle(&mut self, _: Ping, _: &mut Context<Self>) -> Result<()> {
        Ok(())
    }
}

#[derive(Default, Serialize, Deserialize)]
struct Badge;

impl Entity for Badge {
    const KIND: &'static str = "badge";
}

/// Selects the nodes and partitions in which a `Pool` doesn't start.
type Fails = fn(&str, u32) -> bool;

/// Starts a cluster with a `Pool`. The sender replaces `fails`.
async fn start_pools(
    nodes: usize,
    fails: Fails,
    setup: impl Fn(Builder) -> Builder + Send + Sync + 'static,
) -> (TestCluster, Arc<watch::Sender<Fails>>) {
    let faults = Arc::new(watch::Sender::new(fails));
    let shared = Arc::clone(&faults);
    let cluster = TestCluster::new(nodes).seed(1).start(move |node| {
        let faults = Arc::clone(&shared);
        setup(node).worker_with(
            move |place| {
                let fails = (*faults.borrow())(place.node.as_str(), place.partition().index);
                async move { if fails { Err(Error::rejected("no database")) } else { Ok(Pool) } }
            },
            |worker| worker.handles::<Ping>(),
        )
    });
    (cluster.await, faults)
}

pub(crate) async fn ping_all(node: &Node) {
    join_all((0..40).map(async |key: u32| node.call(key.to_string(), Ping).await.unwrap())).await;
}

/// The numbers of the nodes with each partition's replicas, the primary first.
fn rows(cluster: &TestCluster) -> Vec<Vec<usize>> {
    let snapshot = cluster.any_node().snapshot().unwrap();
    let number = |at: &u32| cluster.number_of(snapshot.members[*at as usize].name());
    snapshot.users().assignments.iter().map(|it| it.copies.iter().map(number).collect()).collect()
}

fn led_by(cluster: &TestCluster, number: usize) -> usize {
    rows(cluster).iter().filter(|row| row[0] == number).count()
}

fn health(cluster: &TestCluster) -> String {
    cluster.any_node().health().reasons.iter().map(ToString::to_string).collect()
}

fn health_names(cluster: &TestCluster, words: &[&str]) -> bool {
    words.iter().all(|word| health(cluster).contains(word))
}

fn is_healthy(cluster: &TestCluster) -> bool {
    cluster.any_node().health().status == Status::Healthy
}

pub(crate) async fn wait_until(cluster: &TestCluster, what: &str, holds: impl Fn() -> bool) {
    for _ in 0..400 {
        if holds() {
            return;
        }
        sleep(SECOND / 10).await;
    }
    panic!("not in time: {what}; {:?}; {}", rows(cluster), health(cluster));
}

/// Asserts that no snapshot follows for this many seconds.
async fn assert_rests(cluster: &TestCluster, seconds: u32) {
    let version = cluster.any_node().snapshot().unwrap().version;
    let before = rows(cluster);
    sleep(seconds * SECOND).await;
    assert_eq!(cluster.any_node().snapshot().unwrap().version, version, "{before:?} -> {:?}", rows(cluster));
}

#[tokio::test]
async fn partitions_leave_a_node_where_a_worker_does_not_start_and_return_once_it_is_cured() {
    let stored: &[Kind] = &[Kind::Credits];
    for (replication, kinds) in [(3, stored), (1, stored), (1, &[])] {
        let setup = move |node: Builder| register(node.replication(replication), kinds);
        let (cluster, faults) = start_pools(3, |node, _| node == "node-1", setup).await;
        assert_eq!(led_by(&cluster, 1), 0, "{replication} {kinds:?}");
        let mut sums = Sums::default();
        sums.add_and_check(&cluster.node(1), kinds).await;
        ping_all(&cluster.node(1)).await;
        wait_until(&cluster, "health", || health_names(&cluster, &["pool", "node-1", "no database"])).await;
        faults.send_replace(|_, _| false);
        wait_until(&cluster, "its share", || led_by(&cluster, 1) >= 2 && !health_names(&cluster, &["pool"]))
            .await;
        sums.add_and_check(&cluster.node(1), kinds).await;
        ping_all(&cluster.node(0)).await;
        cluster.assert_invariants();
    }
}

#[tokio::test]
async fn a_node_that_stays_broken_tries_one_partition_after_growing_pauses_even_with_manual_balancing() {
    let setup =
        |node: Builder| register(node.replication(1).rebalance(RebalancePolicy::Manual), &[Kind::Credits]);
    let (cluster, _faults) = start_pools(2, |node, _| node == "node-1", setup).await;
    wait_until(&cluster, "a trial", || led_by(&cluster, 1) > 0).await;
    assert_eq!(led_by(&cluster, 1), 1);
    ping_all(&cluster.node(0)).await;
    cluster.settle().await;
    assert_rests(&cluster, 15).await;
    assert_eq!(rows(&cluster), [[0]; 8]);
}

#[tokio::test]
async fn nothing_circles_if_a_start_fails_everywhere_or_for_one_partition() {
    let cases: [Fails; 2] = [|_, _| true, |_, partition| partition == 0];
    for fails in cases {
        let (cluster, faults) = start_pools(4, |_, _| false, |node| node.replication(2)).await;
        faults.send_replace(fails);
        cluster.restart(rows(&cluster)[0][0]).await;
        sleep(10 * SECOND).await;
        assert_rests(&cluster, 13).await;
        assert!(health_names(&cluster, &["pool", "no database"]), "{}", health(&cluster));
        faults.send_replace(|_, _| false);
        wait_until(&cluster, "the cure", || {
            is_healthy(&cluster) && (0..4).all(|it| led_by(&cluster, it) == 2)
        })
        .await;
        ping_all(&cluster.node(0)).await;
    }
}

#[tokio::test]
async fn a_node_without_kinds_gets_no_replica_and_can_call_all_kinds() {
    let kinds = &[Kind::Credits, Kind::Ledger, Kind::Wallet];
    let cluster = TestCluster::new(3).seed(2).start(|node| register(node, kinds)).await;
    let before = rows(&cluster);
    cluster.deploy(|node| node);
    let web = cluster.add_node().await;
    cluster.settle().await;
    Sums::default().add_and_check(&cluster.node(web), kinds).await;
    assert_eq!(rows(&cluster), before);
    wait_until(&cluster, "health", || is_healthy(&cluster)).await;
    assert!(!cluster.node(0).health().balance[0].1.judged);
}

#[tokio::test]
async fn nodes_without_kinds_keep_the_data_of_the_only_node_that_has_them() {
    let kinds = &[Kind::Credits, Kind::Wallet];
    let cluster =
        TestCluster::new(1).seed(2).disks().start(|node| register(node.replication(3), kinds)).await;
    let mut sums = Sums::default();
    sums.add_and_check(&cluster.node(0), kinds).await;

    cluster.deploy(|node| node.replication(3));
    cluster.add_node().await;
    cluster.add_node().await;
    cluster.settle().await;
    assert!(rows(&cluster).iter().all(|row| row.len() == 3), "{:?}", rows(&cluster));
    assert_eq!(led_by(&cluster, 0), rows(&cluster).len());

    assert!(
        !cluster
            .node(0)
            .admin()
            .full_sync_everywhere()
            .await
            .unwrap()
            .report
            .partitions
            .iter()
            .any(|it| it.differs())
    );

    cluster.lose_disk(0).await;
    cluster.deploy(|node| register(node.replication(3), kinds));
    cluster.restart(0).await;
    cluster.settle().await;
    wait_until(&cluster, "the partitions return", || led_by(&cluster, 0) == rows(&cluster).len()).await;
    sums.add_and_check(&cluster.node(0), kinds).await;
    cluster.assert_invariants();
}

#[tokio::test]
async fn primaries_avoid_a_node_that_lacks_a_worker_or_an_entity() {
    const KINDS: &[Kind] = &[Kind::Bonus, Kind::Credits, Kind::Wallet];
    let program = |node, kinds| register(node, kinds).entity::<Badge>(|entity| entity);
    for (replication, fewer) in [(3, &KINDS[..2]), (1, &KINDS[1..])] {
        let cluster = TestCluster::new(3)
            .seed(3)
            .start(move |node| program(node.replication(replication), KINDS))
            .await;
        let mut sums = Sums::default();
        sums.add_and_check(&cluster.node(0), KINDS).await;
        cluster.deploy(move |node| program(node.replication(replication), fewer));
        let lacking = cluster.add_node().await;
        cluster.settle().await;
        assert_rests(&cluster, 2).await;
        assert_eq!(led_by(&cluster, lacking), 0);
        sums.add_and_check(&cluster.node(lacking), KINDS).await;
        if replication == 1 {
            cluster.stop(1).await;
        } else {
            cluster.crash(1).await;
        }
        cluster.settle().await;
        assert_eq!(led_by(&cluster, lacking), 0);
        sums.add_and_check(&cluster.node(0), KINDS).await;
        cluster.assert_invariants();
    }
}

#[tokio::test]
async fn a_deploy_that_adds_a_kind_moves_no_data_until_it_stalls_and_health_names_what_is_lacking() {
    let program = |node: Builder, kinds| register(node.replication(1).rebuild_after(5 * SECOND), kinds);
    let old: &[Kind] = &[Kind::Credits];
    let new: &[Kind] = &[Kind::Credits, Kind::Wallet];
    let cluster = TestCluster::new(3).seed(4).disks().start(move |node| program(node, old)).await;
    let mut sums = Sums::default();
    sums.add_and_check(&cluster.node(0), old).await;
    let before = rows(&cluster);
    cluster.deploy(move |node| program(node, new));
    cluster.restart(0).await;
    cluster.settle().await;
    assert_rests(&cluster, 7).await;
    assert_eq!(led_by(&cluster, 0), before.iter().filter(|row| row[0] == 0).count());
    assert!(health_names(&cluster, &["wallet", "node-1", "node-2"]), "{}", health(&cluster));
    cluster.restart(1).await;
    cluster.settle().await;
    assert!(led_by(&cluster, 2) >= 2, "{:?}", rows(&cluster));
    wait_until(&cluster, "the last old node is avoided", || led_by(&cluster, 2) == 0).await;
    sums.add_and_check(&cluster.node(2), new).await;
    cluster.restart(2).await;
    wait_until(&cluster, "balance", || {
        rows(&cluster).iter().map(|row| row[0]).collect::<BTreeSet<_>>().len() == 3
    })
    .await;
    sums.add_and_check(&cluster.node(0), new).await;
}

#[tokio::test(start_paused = true)]
async fn twelve_shards_with_a_partition_each_are_spread_evenly_also_after_a_deploy() {
    let (cluster, _) = start_pools(3, |_, _| false, |node| node.partitions(12)).await;
    let shards_of = |number: usize| rows(&cluster).iter().filter(|row| row[0] == number).count();
    sleep(10 * SECOND).await;
    assert_eq!([0, 1, 2].map(shards_of), [4, 4, 4]);

    cluster.rolling_restart().await;
    sleep(10 * SECOND).await;
    assert_eq!([0, 1, 2].map(shards_of), [4, 4, 4]);
}
