//! Checks that the margin reports are true. Each seed draws a layout and a history, waits for the best margin, asks
//! about a random set of nodes, and kills that set.

use futures_util::future::join_all;
use tokio::time::sleep;
use tumen::admin::{ConsequenceKind, StopCheck};
use tumen::prelude::*;
use tumen::testing::TestCluster;
use tumen_core::random::SeededRng;

use super::{margin_within, names, setup};
use crate::SECOND;
use crate::kinds::{Kind, add};

const PARTITIONS: u32 = 8;
const NODES_MAX: usize = 12;
/// Number of steps in a history.
const STEPS: usize = 3;

#[tokio::test]
async fn the_response_is_true_and_the_margin_at_rest_is_the_best() {
    for seed in tumen_harness::storm_seeds(1, 40) {
        run(seed).await;
    }
}

async fn run(seed: u64) {
    let mut random = SeededRng(seed);
    let count = 3 + random.index(NODES_MAX - 2);
    let zone_count = [1, 2, 3, 3, 3, 4][random.index(6)];
    let zones: Vec<usize> = (0..NODES_MAX).map(|_| random.index(zone_count)).collect();
    let has_disks = random.index(2) == 0;
    let mode = [Mode::Sync, Mode::Strong][random.index(2)];
    eprintln!("seed {seed}: {count} nodes, zones {zones:?}, disks {has_disks}, {mode}");

    let mut builder = TestCluster::new(count).seed(seed);
    for (number, zone) in zones.iter().enumerate() {
        builder = builder.zone(number, &format!("zone-{zone}"));
    }
    let builder = if has_disks { builder.disks() } else { builder };
    let cluster = builder.start(move |node| setup(node).partitions(PARTITIONS).mode(mode)).await;

    let keys = key_of_each_partition(&cluster.any_node(), PARTITIONS);
    assert_eq!(failing_writes(&cluster, &keys, 1).await, 0);
    for _ in 0..STEPS {
        take_step(&cluster, &zones, &mut random).await;
    }
    check_rest(&cluster, &zones[..cluster.numbers().len()]).await;

    let victims = draw_victims(&cluster, &zones, &mut random);
    let check = cluster.any_node().admin().ok_to_stop(&names(&cluster, &victims)).await.unwrap();
    eprintln!("seed {seed}: {check:?}");
    join_all(victims.iter().map(|number| cluster.crash(*number))).await;
    sleep(5 * SECOND).await;

    let failing = failing_writes(&cluster, &keys, 2).await;
    assert_eq!(failing, predicted_failures(&check), "seed {seed}");
    assert_eq!(failing == 0 && do_directories_work(&cluster).await, check.ok, "seed {seed}");
    cluster.assert_invariants();
}

/// Adds a node, deploys a zone, or cuts a node off for a while.
async fn take_step(cluster: &TestCluster, zones: &[usize], random: &mut SeededRng) {
    let numbers = cluster.numbers();
    let chosen = *random.pick(&numbers);

    match random.index(3) {
        0 if numbers.len() < NODES_MAX => {
            cluster.add_node().await;
        }
        0 | 1 => {
            for number in numbers.into_iter().filter(|number| zones[*number] == zones[chosen]) {
                cluster.restart(number).await;
                cluster.settle().await;
            }
        }
        _ => {
            cluster.split(&[chosen]);
            sleep(5 * SECOND).await;
            cluster.heal();
        }
    }
    cluster.settle().await;
}

/// Checks that the margin is the best one within a minute, and that no vote moves afterwards.
async fn check_rest(cluster: &TestCluster, zones: &[usize]) {
    // Three replicas need three zones, and no zone may have a majority of the voters.
    let voters = if zones.len() < 5 { 3 } else { 5 };
    let sizes: Vec<usize> = (0..4).map(|zone| zones.iter().filter(|it| **it == zone).count()).collect();
    let has_three_zones = sizes.iter().filter(|size| **size > 0).count() >= 3;
    let has_capacity = sizes.iter().map(|size| (*size).min(voters / 2)).sum::<usize>() >= voters;
    let best = (1, usize::from(has_three_zones && has_capacity));

    margin_within(cluster, 60 * SECOND, |it| {
        (it.survives.nodes, it.survives.zones) == best && it.shortfall.is_none()
    })
    .await;

    // A move would come 10 s after the last change of a node.
    let before = cluster.any_node().runtime().voters();
    sleep(12 * SECOND).await;
    assert_eq!(cluster.any_node().runtime().voters(), before);
}

/// Draws a zone, or one to three nodes. One node always remains, through which the test calls.
fn draw_victims(cluster: &TestCluster, zones: &[usize], random: &mut SeededRng) -> Vec<usize> {
    let numbers = cluster.numbers();
    let mut victims: Vec<usize> = if random.index(2) == 0 {
        let zone = zones[*random.pick(&numbers)];
        numbers.iter().copied().filter(|number| zones[*number] == zone).collect()
    } else {
        (0..=random.index(3)).map(|_| *random.pick(&numbers)).collect()
    };
    victims.truncate(numbers.len() - 1);
    victims
}

fn predicted_failures(check: &StopCheck) -> usize {
    let failures = check.consequences.iter().map(|consequence| match consequence.code {
        ConsequenceKind::NoMajority => PARTITIONS as usize,
        ConsequenceKind::PartitionsLost | ConsequenceKind::PartitionsStalled => consequence.count,
        _ => 0,
    });
    failures.sum::<usize>().min(PARTITIONS as usize)
}

pub(super) fn key_of_each_partition(node: &Node, partitions: u32) -> Vec<u64> {
    let index_of = |key: &u64| node.partition_for_key(key.to_string()).unwrap().id.index;
    (0..partitions).map(|index| (0..10_000).find(|key| index_of(key) == index).unwrap()).collect()
}

/// Adds 1 to each key, and returns the number of failures. The other keys must reach `sum`.
async fn failing_writes(cluster: &TestCluster, keys: &[u64], sum: u64) -> usize {
    let node = cluster.any_node();
    let results = join_all(keys.iter().map(|key| add(&node, Kind::Credits, *key, 1))).await;
    for found in results.iter().flatten() {
        assert_eq!(*found, sum);
    }
    results.iter().filter(|result| result.is_err()).count()
}

/// Writes so many keys of metadata that nearly each name directory gets one.
async fn do_directories_work(cluster: &TestCluster) -> bool {
    let node = cluster.any_node();
    let writes = (0..64).map(async |number| node.put_meta(format!("key-{number}"), &number).await);
    join_all(writes).await.iter().all(Result::is_ok)
}
