//! Writes and deletions during faults, deploys, rollbacks and restores. A lookup at rest equals a full scan, or is refused.

use std::cell::Cell;

use futures_util::TryStreamExt;
use futures_util::future::{join, try_join_all};
use serde_json::Value;
use tokio::time::sleep;
use tumen::prelude::*;
use tumen::testing::TestCluster;
use tumen::{Builder, Mode};

use super::builds::{ByWeight, DOUBLED, Parcel, WEIGHT, with_index};
use crate::SECOND;
use crate::http_client::http;

const PARCELS: usize = 120;
/// With it, tables move into files and a build takes several rounds.
const NOTE_LEN: usize = 12_000;
const PARTITIONS: u32 = 3;
const ENTITIES: &str = "/backup/kinds/tumen.entities";
/// The value in the index of a release is a parcel's weight times its place here.
const RELEASES: [Option<ByWeight>; 3] = [None, Some(WEIGHT), Some(DOUBLED.version(2))];

#[tokio::test]
#[ignore = "slow: .ci/system-tests runs it"]
async fn lookups_equal_a_full_scan_or_are_refused() {
    let number = |name, default| std::env::var(name).map_or(default, |it| it.parse().unwrap());
    let first: u64 = number("TUMEN_INDEX_FIRST_SEED", 1);
    let backup = back_up().await;
    for seed in first..first + number("TUMEN_INDEX_SEEDS", 1) {
        storm(seed, &backup).await;
    }
}

async fn storm(seed: u64, backup: &str) {
    let cluster = TestCluster::new(3).seed(seed).disks().start(release(1)).await;
    restore(&cluster, backup).await;
    assert_eq!(compare(&cluster).await, [1]);

    for _ in 0..3 {
        beside_writes(&cluster, cluster.random_fault()).await;
        compare(&cluster).await;

        // A deploy or a rollback, which may stop halfway.
        cluster.deploy(release(cluster.random(RELEASES.len())));
        for node in cluster.random(2)..3 {
            beside_writes(&cluster, cluster.restart(node)).await;
        }
        compare(&cluster).await;

        if cluster.random(2) == 0 {
            restore(&cluster, backup).await;
            compare(&cluster).await;
        }
    }

    cluster.deploy(release(1));
    beside_writes(&cluster, cluster.rolling_restart()).await;
    cluster.assert_indexes().await;
    assert_eq!(compare(&cluster).await, [1]);
    cluster.assert_invariants();
    cluster.crash_all().await;
}

fn release(number: usize) -> impl Fn(Builder) -> Builder + Send + Sync + 'static {
    move |node| {
        with_index(node, RELEASES[number]).partitions(PARTITIONS).mode(Mode::Strong).memory_budget(1_500_000)
    }
}

async fn beside_writes(cluster: &TestCluster, event: impl Future) {
    let has_ended = Cell::new(false);
    let writing = async {
        while !has_ended.get() {
            write(cluster).await;
            sleep(SECOND / 20).await;
        }
    };
    let happening = async {
        event.await;
        cluster.settle().await;
        has_ended.set(true);
    };
    join(writing, happening).await;
}

/// Changes a parcel, and looks it up at once. The background check would mend a wrong index before the next rest.
async fn write(cluster: &TestCluster) {
    let node = cluster.any_node();
    let key = cluster.random(PARCELS).to_string();
    let weight = cluster.random(40) as u64;
    let parcel = node.entity::<Parcel>(key.clone());
    match cluster.random(8) {
        0 => drop(node.entities::<Parcel>().delete(&key).await),
        1 => drop(parcel.expire().await),
        _ => drop(parcel.weigh(weight, NOTE_LEN).await),
    }

    let stored =
        async || node.entities::<Parcel>().get(&key).await.ok().map(|it| it.map(|parcel| parcel.weight));
    if let Some(before) = stored().await
        && let Ok(page) = WEIGHT.find(&node, ..).limit(1000).await
        && stored().await == Some(before)
    {
        let found: Vec<u64> = page.into_iter().filter(|it| it.key == key).map(|it| it.value).collect();
        assert_eq!(found, before.as_slice(), "parcel {key}");
    }
}

/// Returns the releases whose lookups are answered.
async fn compare(cluster: &TestCluster) -> Vec<u64> {
    // The last reminders fire.
    sleep(2 * SECOND).await;
    let node = cluster.any_node();
    let parcels: Vec<_> = node.entities::<Parcel>().export("").try_collect().await.unwrap();

    let mut answered = Vec::new();
    for (factor, index) in (1..).zip(RELEASES.iter().flatten()) {
        let mut scanned: Vec<_> = parcels.iter().map(|(key, it)| (factor * it.weight, key.clone())).collect();
        scanned.sort();
        let found =
            index.find(&node, ..).stream().map_ok(|it| (it.value, it.key)).try_collect::<Vec<_>>().await;
        if !matches!(found, Err(Error::IndexNotReady(_))) {
            assert_eq!(found.unwrap(), scanned);
            answered.push(factor);
        }
    }
    answered
}

/// The records of a cluster with one partition and no index.
async fn back_up() -> String {
    let cluster = TestCluster::new(1).seed(1).start(|node| with_index(node, None).partitions(1)).await;
    let node = cluster.node(0);
    let weigh = async |key: usize| node.entity::<Parcel>(key.to_string()).weigh(key as u64 % 7, 0).await;
    try_join_all((0..PARCELS).step_by(2).map(weigh)).await.unwrap();

    let lines = send(&cluster, &format!("GET {ENTITIES}/partition-0"), "").await;
    cluster.crash(0).await;
    Vec::from_iter(lines.lines().filter(|line| !line.starts_with(r#"{"end""#))).join("\n")
}

/// Empties one partition, and writes the backup over all.
async fn restore(cluster: &TestCluster, backup: &str) {
    let begun = send(cluster, "POST /restore", r#"{"backup": "monday", "overwrite": true}"#).await;
    let id = &serde_json::from_str::<Value>(&begun).unwrap()["id"];
    let emptied = cluster.random(PARTITIONS as usize);
    send(cluster, &format!("POST {ENTITIES}/partition-{emptied}/clear?restore={id}"), "{}").await;
    send(cluster, &format!("POST {ENTITIES}?restore={id}"), backup).await;
    send(cluster, "DELETE /restore", "").await;
}

async fn send(cluster: &TestCluster, request: &str, body: &str) -> String {
    let (status, reply) = http(cluster, 0, request, &[], body).await;
    assert!(status < 300, "{request}: {status} {reply}");
    reply
}
