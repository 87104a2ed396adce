//! Pods that are paused or isolated for a while.

use std::time::Duration;

use tokio::time::{Instant, sleep};
use tumen::prelude::*;
use tumen::testing::TestCluster;

use super::{CHILDREN, instances, start_with};
use crate::SECOND;
use crate::clients::{leader_first, reason};

const ROUND_TRIPS: Duration = Duration::from_millis(500);
const LEASE: Duration = Duration::from_millis(600);

#[derive(Default)]
struct Cache(u64);

#[tumen::worker("cache")]
impl Cache {
    fn hit(&mut self) -> u64 {
        self.0 += 1;
        self.0
    }
}

#[derive(Default, Serialize, Deserialize)]
struct Total(u64);

#[tumen::entity("total")]
impl Total {
    fn add(&mut self) -> u64 {
        self.0 += 1;
        self.0
    }
}

fn with_caches(node: tumen::Builder) -> tumen::Builder {
    node.partitions(16).register::<Cache>()
}

/// Starts three pods, and returns their numbers with the leader first.
async fn start(setup: fn(tumen::Builder) -> tumen::Builder) -> (TestCluster, Vec<usize>) {
    let cluster = start_with(TestCluster::new(3).seed(1), setup).await;
    sleep(2 * SECOND).await;
    let pods = leader_first(&cluster, 3);
    (cluster, pods)
}

fn key_of_each_partition(node: &Node) -> Vec<String> {
    let mut keys: Vec<String> = (0..200).map(|nth| format!("key-{nth}")).collect();
    keys.sort_by_cached_key(|key| node.partition_for_key(key).unwrap().id);
    keys.dedup_by_key(|key| node.partition_for_key(&*key).unwrap().id);
    keys
}

async fn assert_hits(node: &Node, keys: &[String], expected: u64) {
    for key in keys {
        assert_eq!(node.worker::<Cache>(key).hit().await.unwrap(), expected, "{key}");
    }
}

/// Returns the time from a fault until another pod runs a child of the victim.
async fn time_to_replace(cluster: &TestCluster, victim: usize, fault: impl Future<Output = ()>) -> Duration {
    let node = cluster.node((victim + 1) % 3);
    let host =
        |name: &String| node.lookup(name).ok().flatten().map(|holder| cluster.number_of(&holder.node.node));
    let name = (0..CHILDREN).map(|nth| format!("job-{nth}")).find(|name| host(name) == Some(victim)).unwrap();

    let begun = Instant::now();
    fault.await;
    while host(&name).is_none_or(|host| host == victim) {
        assert!(begun.elapsed() < 20 * SECOND, "{name} is not replaced");
        sleep(SECOND / 100).await;
    }
    begun.elapsed()
}

#[tokio::test]
async fn a_pause_within_the_grace_restarts_no_child_and_empties_no_worker() {
    let (cluster, _) = start(with_caches).await;
    let keys = key_of_each_partition(&cluster.node(0));
    let before = instances(&cluster.node(0)).await;
    assert_hits(&cluster.node(0), &keys, 1).await;

    for (hits, (place, pause_ms)) in (2..).zip([(1, 900), (0, 900), (1, 2900), (0, 2900)]) {
        let pods = leader_first(&cluster, 3);
        let node = cluster.node(pods[2]);
        cluster.freeze(pods[place]);
        sleep(Duration::from_millis(pause_ms)).await;
        cluster.heal();
        cluster.settle().await;

        assert_hits(&node, &keys, hits).await;
        assert_eq!(instances(&node).await, before, "after {pause_ms} ms");
    }
    cluster.assert_invariants();
}

#[tokio::test]
async fn calls_wait_for_a_silent_pod_or_its_successor_and_the_other_pods_lose_nothing() {
    let (cluster, pods) = start(with_caches).await;
    let node = cluster.node(pods[2]);
    let keys = key_of_each_partition(&node);
    assert_hits(&node, &keys, 1).await;
    let (its_own, others): (Vec<_>, Vec<_>) =
        keys.into_iter().partition(|key| cluster.primary_of(key) == pods[1]);

    for (cut, hits) in [(2 * SECOND, 2), (5 * SECOND, 1)] {
        cluster.split(&pods[1..2]);
        sleep(SECOND).await;
        assert!(reason(&cluster, pods[2], "node_silent").is_some(), "{:?}", node.health().reasons);

        let heal = async {
            sleep(cut - SECOND).await;
            cluster.heal();
        };
        tokio::join!(assert_hits(&node, &its_own, hits), instances(&node), heal);
        cluster.settle().await;
    }

    assert!(its_own.iter().filter(|key| cluster.primary_of(key) == pods[1]).count() >= 5);
    assert_hits(&node, &others, 2).await;
    cluster.assert_invariants();
}

#[tokio::test]
async fn only_the_children_of_a_silent_pod_wait_for_the_grace() {
    let (cluster, pods) =
        start(|node| node.register::<Total>().replication(2).silence_grace(2 * SECOND)).await;
    let node = cluster.node(pods[0]);
    let keys = key_of_each_partition(&node);

    let freeze_and_write = async {
        let begun = Instant::now();
        cluster.freeze(pods[1]);
        let writes = keys.iter().map(async |key| node.entity::<Total>(key).add().await.unwrap());
        futures_util::future::join_all(writes).await;
        assert!(begun.elapsed() < LEASE + ROUND_TRIPS, "the writes took {:?}", begun.elapsed());
    };
    let silent = time_to_replace(&cluster, pods[1], freeze_and_write).await;
    assert!((2 * SECOND..3 * SECOND).contains(&silent), "{silent:?}");
    cluster.heal();
    cluster.settle().await;

    let killed = time_to_replace(&cluster, pods[0], cluster.kill(pods[0])).await;
    assert!(killed < LEASE + ROUND_TRIPS, "{killed:?}");
    cluster.assert_invariants();
}
