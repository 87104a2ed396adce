//! How many fsyncs in sequence the everyday operations wait for.

use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{Instant, sleep};
use tumen::cluster::ExpectedVersion;
use tumen::prelude::*;
use tumen::testing::TestCluster;

use crate::SECOND;

const FSYNC: Duration = Duration::from_millis(25);

#[derive(Default, Serialize, Deserialize)]
struct Counter(u64);

#[tumen::entity("counter")]
impl Counter {
    fn add(&mut self) -> u64 {
        self.0 += 1;
        self.0
    }
}

#[derive(Default)]
struct Idle;

#[tumen::child("idle")]
impl Idle {
    fn ping(&mut self) {}
}

async fn start(nodes: usize) -> TestCluster {
    TestCluster::new(nodes).seed(1).disks().start(|node| node.register::<Counter>().register::<Idle>()).await
}

async fn start_slow() -> TestCluster {
    let cluster = start(3).await;
    (0..3).for_each(|number| cluster.slow_disk(number, FSYNC));
    sleep(5 * SECOND).await;
    cluster
}

#[tokio::test]
async fn concurrent_writes_of_the_configuration_share_their_commits() {
    let cluster = start_slow().await;
    let begun = Instant::now();
    let set = async |nth: usize| cluster.node(nth % 3).cluster_config().set(&format!("key-{nth}"), nth).await;
    let mut versions: Vec<_> = join_all((0..64).map(set)).await.into_iter().map(Result::unwrap).collect();
    assert!(begun.elapsed() < 9 * FSYNC, "{:?}", begun.elapsed());

    versions.sort_unstable();
    versions.dedup();
    assert_eq!(versions.len(), 64);
}

#[tokio::test]
async fn writes_that_share_a_commit_keep_their_own_conditions() {
    let cluster = start_slow().await;
    let node = cluster.node(0);
    let claim = |nth: usize| node.cluster_config().compare_and_set("owner", ExpectedVersion::Nothing, nth);
    let outcomes = join_all((0..8).map(claim)).await;

    let winners: Vec<_> = (0..8).filter(|nth| outcomes[*nth].is_ok()).collect();
    assert_eq!(winners, [node.cluster_config().get::<usize>("owner").unwrap().unwrap()]);
}

#[tokio::test]
async fn a_lone_node_does_not_wait_for_the_lease_of_its_previous_boot() {
    let cluster = start(1).await;
    for round in 1..=6 {
        assert_eq!(cluster.node(0).entity::<Counter>("a").add().await.unwrap(), 2 * round - 1);
        match round % 3 {
            0 => cluster.stop(0).await,
            1 => cluster.kill(0).await,
            _ => cluster.crash(0).await,
        }

        let begun = Instant::now();
        cluster.restart(0).await;
        cluster.node(0).ready().await.unwrap();
        assert_eq!(cluster.node(0).entity::<Counter>("a").add().await.unwrap(), 2 * round);
        assert!(begun.elapsed() < SECOND / 5, "round {round}: {:?}", begun.elapsed());
    }
    cluster.assert_invariants();
}

#[tokio::test]
async fn a_write_does_not_wait_for_the_fsync_of_another_writer() {
    let cluster = start_slow().await;
    let node = cluster.node(0);
    let write = async |key: &str, delay: Duration| {
        sleep(delay).await;
        let begun = Instant::now();
        node.entity::<Counter>(key).add().await.unwrap();
        begun.elapsed()
    };
    // The first write of a node to a partition opens a session.
    tokio::join!(write("a", Duration::ZERO), write("b", Duration::ZERO));
    sleep(SECOND / 2).await;

    let (_, later) = tokio::join!(write("a", Duration::ZERO), write("b", FSYNC / 4));
    assert!((FSYNC..FSYNC * 3 / 2).contains(&later), "{later:?}");
}

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
async fn a_power_cut_between_overlapping_fsyncs_loses_no_acknowledged_write() {
    let cluster = start_slow().await;
    let mut acknowledged = [0; 3];
    for step in 0..12 {
        let node = cluster.node(0);
        let writers = acknowledged.iter_mut().zip(0..).map(async |(last, nth)| {
            sleep(FSYNC / 3 * nth).await;
            loop {
                let count = node.entity::<Counter>(format!("key-{nth}")).add().await.unwrap();
                assert!(count > *last, "step {step}: {count} after {last}");
                *last = count;
            }
        });
        drop(tokio::time::timeout(2 * SECOND + FSYNC * step / 12, join_all(writers)).await);

        cluster.crash_all().await;
        for number in 0..3 {
            cluster.restart(number).await;
        }
        cluster.settle().await;
    }
    assert!(acknowledged.iter().all(|count| *count > 400), "{acknowledged:?}");
}

#[tokio::test]
async fn the_start_of_a_child_waits_for_two_fsyncs() {
    let cluster = start_slow().await;
    let node = cluster.node(0);
    // The first request of a node to a directory opens a session.
    node.spawn_child::<Idle>("child", ()).await.unwrap().ping().await.unwrap();
    node.terminate_child("child").await.unwrap();
    sleep(SECOND / 2).await;

    let begun = Instant::now();
    node.spawn_child::<Idle>("child", ()).await.unwrap();
    assert!((2 * FSYNC..3 * FSYNC).contains(&begun.elapsed()), "{:?}", begun.elapsed());
}
